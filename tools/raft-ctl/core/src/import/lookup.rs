//! Looks up given keys in the cluster, together with the time at which they expire.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use raft_client::{Client, Failure, InspectedKey, KeyLife};
use raft_model::LogTime;
use raft_state::kv::{Inspection, KeyRange, RangeQuery};

use super::source::now_ms;

/// The most keys of a lookup. The request fits even if all have the greatest length.
pub(super) const MAX_KEYS: usize = 256;

const NANOS_PER_MILLISECOND: u64 = 1_000_000;

/// What a lookup returns in addition to the versions and lives of keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    Values,
    NoValues,
}

pub(super) struct Lookup {
    /// An element for each key that was asked for; `None` if it doesn't exist.
    pub(super) keys: Vec<Option<InspectedKey>>,
    /// The cluster's time when it answered.
    pub(super) log_time: LogTime,
    /// The timeout of a session that has none of its own.
    default_session_timeout: Duration,
}

/// Looks up at most [`MAX_KEYS`] keys with one request.
pub(super) fn keys<'a>(
    client: &mut Client,
    keys: impl Iterator<Item = &'a [u8]>,
    wanted: Wanted,
) -> Result<Lookup, Failure> {
    let keys_only = wanted == Wanted::NoValues;
    let single_keys: Vec<_> = keys.map(KeyRange::key).collect();
    let ranges = single_keys.iter().map(|key| RangeQuery { keys_only, ..query_of(key) }).collect();
    let seen = client.inspect(&Inspection { ranges, sessions: Vec::new() })?;
    Ok(Lookup {
        keys: seen.answer.ranges.into_iter().map(|mut range| range.keys.pop()).collect(),
        log_time: seen.log_time,
        default_session_timeout: seen.answer.session_timeout,
    })
}

/// How many keys the cluster has in these ranges.
pub(super) fn count(client: &mut Client, ranges: &[KeyRange]) -> Result<u64, Failure> {
    let counting =
        |range| RangeQuery { limit: 1, keys_only: true, is_counted: true, ..query_of(range) };
    let ranges = ranges.iter().map(counting).collect();
    let seen = client.inspect(&Inspection { ranges, sessions: Vec::new() })?;
    Ok(seen.answer.ranges.iter().map(|range| range.count).sum())
}

fn query_of(keys: &KeyRange) -> RangeQuery<'_> {
    RangeQuery::new(keys.from(), keys.to().unwrap_or_default())
}

/// Converts a log time to this machine's clock, in milliseconds since 1970. `now` is the current log
/// time. A time in the past becomes the present.
pub(super) fn wall_ms(time: LogTime, now: LogTime) -> i64 {
    let from_now_ms = time.0.saturating_sub(now.0) / NANOS_PER_MILLISECOND;
    now_ms() + from_now_ms.cast_signed()
}

/// When each of these keys expires, in milliseconds since 1970, or `None` if it is permanent. Keys that
/// don't exist are left out. A key of a session expires when its session would without another request.
pub(crate) fn deadlines(
    client: &mut Client,
    all_keys: &[&[u8]],
) -> Result<HashMap<Vec<u8>, Option<i64>>, Failure> {
    let mut deadlines = HashMap::new();
    // Many keys share a session, which is looked up only once.
    let mut session_deadlines = HashMap::new();
    for chunk in all_keys.chunks(MAX_KEYS) {
        let lookup = keys(client, chunk.iter().copied(), Wanted::NoValues)?;
        for InspectedKey { key, life, .. } in lookup.keys.into_iter().flatten() {
            let deadline_ms = match life {
                KeyLife::Permanent => None,
                KeyLife::Until(deadline) => Some(wall_ms(deadline, lookup.log_time)),
                KeyLife::WithSession(name) => Some(match session_deadlines.entry(name) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(unknown) => {
                        let default_timeout = lookup.default_session_timeout;
                        let deadline_ms =
                            session_deadline_ms(client, unknown.key(), default_timeout)?;
                        *unknown.insert(deadline_ms)
                    }
                }),
            };
            deadlines.insert(key, deadline_ms);
        }
    }
    Ok(deadlines)
}

/// When a session expires if it gets no further request. For one that has ended, that is now.
fn session_deadline_ms(
    client: &mut Client,
    name: &[u8],
    default_timeout: Duration,
) -> Result<i64, Failure> {
    let seen = client.session_state(name)?;
    let Some(session) = seen.answer.filter(|session| !session.is_closed()) else {
        return Ok(now_ms());
    };
    let timeout = session.timeout.unwrap_or(default_timeout);
    let timeout_nanos = timeout.as_nanos().try_into().unwrap_or(u64::MAX);
    let deadline = LogTime(session.active_at.0.saturating_add(timeout_nanos));
    Ok(wall_ms(deadline, seen.log_time))
}
