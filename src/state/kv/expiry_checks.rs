//! Keys that have expired since the last entry: which queries would show them.

use raft_model::LogTime;

use super::expiry::Expiry;
use super::inspection::{Inspection, RangeQuery};
use super::lookup::Lookup;
use super::query::Query;
use super::state::State;
use crate::machine::state::CommonState;

impl State {
    /// The earliest end of a time to live, of the keys that queries show.
    #[must_use]
    pub fn next_expiry(&self) -> Option<LogTime> {
        self.live_view().next_expiry()
    }

    /// Whether the answer to `query` might show a key whose time to live had ended by `now`. An
    /// entry with this log time or a later one deletes or hides such keys.
    #[must_use]
    pub fn might_show_expired(&self, query: &[u8], now: LogTime) -> bool {
        let has_expired = |key: &&[u8]| matches!(self.live_view().expiry(key), Some(Expiry::At(expires_at)) if expires_at <= now);
        self.next_expiry().is_some_and(|expires_at| expires_at <= now)
            && referenced_keys(query).is_none_or(|keys| keys.iter().any(has_expired))
    }

    /// Whether `query` is a scan that may have to pass many hidden keys to find its first one.
    #[doc(hidden)]
    pub fn might_skip_many_hidden_keys(&self, query: &[u8]) -> bool {
        let view = self.live_view();
        view.has_hidden_keys()
            && matches!(Query::decode(query), Ok(Query::Scan(scan))
                if view.max_hidden_in_range(&scan.range()) > super::live_view::HIDDEN_SKIP_LIMIT)
    }
}

/// The only keys with a time to live that the answer to a query can show. `None` if it can show
/// others: a scan does, and so does an inspection of a range that isn't a single key.
fn referenced_keys(query: &[u8]) -> Option<Vec<&[u8]>> {
    if let Ok(Lookup { keys, .. }) = Lookup::decode(query) {
        return Some(keys);
    }
    if let Ok(Inspection { ranges, .. }) = Inspection::decode(query) {
        return ranges.iter().map(single_key).collect();
    }
    if CommonState::handles_query(query) {
        return Some(Vec::new());
    }
    match Query::decode(query).ok()? {
        Query::Get { keys } => Some(keys),
        Query::Lifetime { key } => Some(vec![key]),
        _ => None,
    }
}

/// The key of a range that can't contain any other.
fn single_key<'a>(range: &RangeQuery<'a>) -> Option<&'a [u8]> {
    (range.to.strip_suffix(b"\0") == Some(range.from)).then_some(range.from)
}
