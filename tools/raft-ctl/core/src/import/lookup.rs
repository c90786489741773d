//! Looks up given keys in the cluster, together with the time at which they expire.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use raft_client::{Client, ClientError, InspectedKey, KeyExpiry};
use raft_model::LogTime;
use raft_state::kv::{Inspection, KeyRange, RangeQuery};

use super::source::now_ms;

/// The most keys of a lookup. The request fits even if all have the greatest length.
pub(super) const MAX_KEYS: usize = 256;

const NANOS_PER_MILLISECOND: u64 = 1_000_000;

/// What a lookup returns in addition to the versions and lives of keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LookupMode {
    WithValues,
    KeysOnly,
}

pub(super) struct LookupResult {
    /// An element for each key that was asked for; `None` if it doesn't exist.
    pub(super) keys: Vec<Option<InspectedKey>>,
    /// The cluster's time when it answered.
    pub(super) log_time: LogTime,
    /// The timeout of a session that has none of its own.
    default_session_timeout: Duration,
}

/// Looks up at most [`MAX_KEYS`] keys with one request.
pub(super) fn inspect_keys<'a>(
    client: &mut Client,
    keys: impl Iterator<Item = &'a [u8]>,
    mode: LookupMode,
) -> Result<LookupResult, ClientError> {
    let keys_only = mode == LookupMode::KeysOnly;
    let single_keys: Vec<_> = keys.map(KeyRange::key).collect();
    let ranges =
        single_keys.iter().map(|key| RangeQuery { keys_only, ..range_query(key) }).collect();
    let response = client.inspect(&Inspection { ranges, sessions: Vec::new() })?;
    Ok(LookupResult {
        keys: response.answer.ranges.into_iter().map(|mut range| range.keys.pop()).collect(),
        log_time: response.log_time,
        default_session_timeout: response.answer.session_timeout,
    })
}

/// How many keys the cluster has in these ranges.
pub(super) fn count_keys(client: &mut Client, ranges: &[KeyRange]) -> Result<u64, ClientError> {
    let count_query =
        |range| RangeQuery { limit: 1, keys_only: true, is_counted: true, ..range_query(range) };
    let ranges = ranges.iter().map(count_query).collect();
    let response = client.inspect(&Inspection { ranges, sessions: Vec::new() })?;
    Ok(response.answer.ranges.iter().map(|range| range.count).sum())
}

fn range_query(range: &KeyRange) -> RangeQuery<'_> {
    RangeQuery::new(range.start(), range.end().unwrap_or_default())
}

/// Converts a log time to this machine's clock, in milliseconds since 1970. `now` is the current log
/// time. A time in the past becomes the present.
pub(super) fn to_unix_ms(time: LogTime, now: LogTime) -> i64 {
    let from_now_ms = time.0.saturating_sub(now.0) / NANOS_PER_MILLISECOND;
    now_ms() + from_now_ms.cast_signed()
}

/// When each of these keys expires, in milliseconds since 1970, or `None` if it is permanent. Keys that
/// don't exist are left out. A key of a session expires when its session would without another request.
pub(crate) fn expiry_times(
    client: &mut Client,
    keys: &[&[u8]],
) -> Result<HashMap<Vec<u8>, Option<i64>>, ClientError> {
    let mut expiry_times = HashMap::new();
    // Many keys share a session, which is looked up only once.
    let mut session_expiries = HashMap::new();
    for chunk in keys.chunks(MAX_KEYS) {
        let lookup = inspect_keys(client, chunk.iter().copied(), LookupMode::KeysOnly)?;
        for InspectedKey { key, life, .. } in lookup.keys.into_iter().flatten() {
            let expires_at_ms = match life {
                KeyExpiry::Permanent => None,
                KeyExpiry::Until(expiry) => Some(to_unix_ms(expiry, lookup.log_time)),
                KeyExpiry::WithSession(name) => Some(match session_expiries.entry(name) {
                    Entry::Occupied(occupied) => *occupied.get(),
                    Entry::Vacant(vacant) => {
                        let default_timeout = lookup.default_session_timeout;
                        let expires_at_ms =
                            session_expiry_ms(client, vacant.key(), default_timeout)?;
                        *vacant.insert(expires_at_ms)
                    }
                }),
            };
            expiry_times.insert(key, expires_at_ms);
        }
    }
    Ok(expiry_times)
}

/// When a session expires if it gets no further request. For one that has ended, that is now.
fn session_expiry_ms(
    client: &mut Client,
    name: &[u8],
    default_timeout: Duration,
) -> Result<i64, ClientError> {
    let response = client.session_state(name)?;
    let Some(session) = response.answer.filter(|session| !session.is_closed()) else {
        return Ok(now_ms());
    };
    let timeout = session.timeout.unwrap_or(default_timeout);
    let timeout_nanos = timeout.as_nanos().try_into().unwrap_or(u64::MAX);
    let expiry = LogTime(session.active_at.0.saturating_add(timeout_nanos));
    Ok(to_unix_ms(expiry, response.log_time))
}
