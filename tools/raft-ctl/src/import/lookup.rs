//! Reads given keys of the cluster with the time that they have left.

use std::collections::HashMap;
use std::time::Duration;

use raft_node::client::{Client, Failure, InspectedKey, KeyLife, Seen};
use raft_node::kv::{Inspection, KeyRange, RangeQuery};
use raft_node::model::LogTime;

use super::source::now_ms;

/// The most keys of a lookup. The request fits even if all have the greatest length.
pub(super) const MAX_KEYS: usize = 256;

/// Each key that was asked for, if it exists.
type Found = Seen<Vec<Option<InspectedKey>>>;

/// Also returns the timeout of a session that has none of its own.
pub(super) fn keys<'a>(
    client: &mut Client,
    keys: impl Iterator<Item = &'a [u8]>,
    keys_only: bool,
) -> Result<(Found, Duration), Failure> {
    let keys: Vec<_> = keys.map(KeyRange::key).collect();
    let ranges = keys.iter().map(|it| RangeQuery { keys_only, ..query(it) }).collect();
    let Seen { read_index, log_time, heard_ago, answer } =
        client.inspect(&Inspection { ranges, sessions: Vec::new() })?;
    let found = answer.ranges.into_iter().map(|mut range| range.keys.pop()).collect();
    Ok((Seen { read_index, log_time, heard_ago, answer: found }, answer.session_timeout))
}

fn query(keys: &KeyRange) -> RangeQuery<'_> {
    RangeQuery::new(keys.from(), keys.to().unwrap_or_default())
}

/// How many keys the cluster has in these ranges.
pub(super) fn count(client: &mut Client, ranges: &[KeyRange]) -> Result<u64, Failure> {
    let counted = |it| RangeQuery { limit: 1, keys_only: true, is_counted: true, ..query(it) };
    let ranges = ranges.iter().map(counted).collect();
    let found = client.inspect(&Inspection { ranges, sessions: Vec::new() })?;
    Ok(found.answer.ranges.iter().map(|range| range.count).sum())
}

/// A log time on the wall clock, in milliseconds since 1970. The log time is `now`.
pub(super) fn wall_ms(time: LogTime, now: LogTime) -> i64 {
    now_ms() + (time.0.saturating_sub(now.0) / 1_000_000).cast_signed()
}

/// When those of these keys that exist expire, in milliseconds since 1970. A key of a session does
/// when the session would without another request.
pub(crate) fn deadlines(
    client: &mut Client,
    all: &[&[u8]],
) -> Result<HashMap<Vec<u8>, Option<i64>>, Failure> {
    let (mut deadlines, mut sessions) = (HashMap::new(), HashMap::new());
    for some in all.chunks(MAX_KEYS) {
        let (seen, usual_timeout) = keys(client, some.iter().copied(), true)?;
        for InspectedKey { key, life, .. } in seen.answer.into_iter().flatten() {
            let deadline = match life {
                KeyLife::Permanent => None,
                KeyLife::Until(end) => Some(wall_ms(end, seen.log_time)),
                KeyLife::WithSession(name) => Some(match sessions.get(&name) {
                    Some(&end) => end,
                    None => {
                        let end = end_of_session(client, &name, usual_timeout)?;
                        *sessions.entry(name).or_insert(end)
                    }
                }),
            };
            deadlines.insert(key, deadline);
        }
    }
    Ok(deadlines)
}

fn end_of_session(
    client: &mut Client,
    name: &[u8],
    usual_timeout: Duration,
) -> Result<i64, Failure> {
    let seen = client.session_state(name)?;
    let end = seen.answer.filter(|state| !state.is_closed()).map_or(0, |state| {
        let timeout = state.timeout.unwrap_or(usual_timeout).as_nanos();
        state.active_at.0.saturating_add(timeout.try_into().unwrap_or(u64::MAX))
    });
    Ok(wall_ms(LogTime(end), seen.log_time))
}
