//! Looks up keys and their expiry times in the cluster. Keys expire by log time, which may differ
//! from Unix time.

use raft_client::{Client, ClientError, InspectedKey};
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
