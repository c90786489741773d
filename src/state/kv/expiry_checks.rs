//! Checks whether a query could be affected by expired keys. The state's clock only advances when
//! an entry is applied, so a key whose TTL has elapsed since the last entry is still visible.

use raft_model::LogTime;

use super::expiry::Expiry;
use super::inspection::{Inspection, RangeQuery};
use super::lookup::Lookup;
use super::query::Query;
use super::state::State;
use crate::machine::state::CommonState;

impl State {
    /// The earliest expiry time among the keys that are visible to queries.
    #[must_use]
    pub fn next_expiry(&self) -> Option<LogTime> {
        self.live_view().next_expiry()
    }

    /// Whether the response to `query` might include a key whose TTL has elapsed by `now`. Applying
    /// an entry with a log time >= `now` deletes or hides such keys.
    #[must_use]
    pub fn might_show_expired(&self, query: &[u8], now: LogTime) -> bool {
        let has_expired = |key: &&[u8]| matches!(self.live_view().expiry(key), Some(Expiry::At(expires_at)) if expires_at <= now);
        self.next_expiry().is_some_and(|expires_at| expires_at <= now)
            && referenced_keys(query).is_none_or(|keys| keys.iter().any(has_expired))
    }

    /// Whether `query` is a scan that may have to skip many hidden (expired but not yet deleted)
    /// keys before it finds a visible one.
    #[doc(hidden)]
    pub fn might_skip_many_hidden_keys(&self, query: &[u8]) -> bool {
        let view = self.live_view();
        view.has_hidden_keys()
            && matches!(Query::decode(query), Ok(Query::Scan(scan))
                if view.max_hidden_in_range(&scan.range()) > super::live_view::HIDDEN_SKIP_LIMIT)
    }
}

/// The keys whose TTL can affect the response to `query`. Returns `None` if they can't be listed,
/// as for a scan or an inspection of a multi-key range.
fn referenced_keys(query: &[u8]) -> Option<Vec<&[u8]>> {
    if let Ok(Lookup { keys, .. }) = Lookup::decode(query) {
        return Some(keys);
    }
    if let Ok(Inspection { ranges, .. }) = Inspection::decode(query) {
        return ranges.iter().map(single_key).collect();
    }
    // Queries about sessions and users read no keys.
    if CommonState::is_common_query(query) {
        return Some(Vec::new());
    }
    match Query::decode(query).ok()? {
        Query::Get { keys } => Some(keys),
        Query::Lifetime { key } => Some(vec![key]),
        _ => None,
    }
}

/// Returns the key if `range` covers exactly one possible key, that is, if `to` is `from` plus a
/// zero byte.
fn single_key<'a>(range: &RangeQuery<'a>) -> Option<&'a [u8]> {
    (range.to.strip_suffix(b"\0") == Some(range.from)).then_some(range.from)
}
