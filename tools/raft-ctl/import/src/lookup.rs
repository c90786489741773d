//! Looks up keys and their expiry times in the cluster. Keys expire by log time, which may differ
//! from Unix time.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use raft_client::{Client, ClientError, InspectedKey, KeyExpiry};
use raft_model::LogTime;
use raft_state::kv::{Inspection, KeyRange, RangeQuery};

use super::source::now_ms;

/// The maximum number of keys per lookup. The request fits even if every key has the maximum
/// length.
pub(super) const MAX_KEYS_PER_LOOKUP: usize = 256;

const NANOS_PER_MILLISECOND: u64 = 1_000_000;

/// Whether a lookup returns values in addition to versions and expiry times.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LookupMode {
    WithValues,
    KeysOnly,
}

pub(super) struct LookupResult {
    /// One element per requested key, which is `None` if the key doesn't exist.
    pub(super) keys: Vec<Option<InspectedKey>>,
    /// The cluster's log time when it responded.
    pub(super) log_time: LogTime,
    /// The timeout of a session that has none of its own.
    default_session_timeout: Duration,
}

/// Looks up at most [`MAX_KEYS_PER_LOOKUP`] keys with one request.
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

/// Converts a log time to Unix milliseconds on this host's clock. `now` is the current log time. A
/// time in the past is clamped to the present.
pub(super) fn to_unix_ms(time: LogTime, now: LogTime) -> i64 {
    let from_now_ms = time.0.saturating_sub(now.0) / NANOS_PER_MILLISECOND;
    now_ms() + from_now_ms.cast_signed()
}

/// Returns each key's expiry time in Unix milliseconds, or `None` for a permanent key. Missing keys
/// are omitted. A session's key expires when the session would if it received no further request.
pub(crate) fn expiry_times(
    client: &mut Client,
    keys: &[&[u8]],
) -> Result<HashMap<Vec<u8>, Option<i64>>, ClientError> {
    let mut expiry_times = HashMap::new();
    // Many keys share a session, which is looked up only once.
    let mut session_expiries = HashMap::new();
    for chunk in keys.chunks(MAX_KEYS_PER_LOOKUP) {
        let lookup = inspect_keys(client, chunk.iter().copied(), LookupMode::KeysOnly)?;
        for InspectedKey { key, life: key_expiry, .. } in lookup.keys.into_iter().flatten() {
            let expires_at_ms = match key_expiry {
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

/// Returns when a session expires if it receives no further request, or the current time if it has
/// already ended.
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
