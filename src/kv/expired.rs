//! Keys that have expired and that no entry has deleted yet: which queries would show them.

use super::inspection::{Inspection, RangeQuery};
use super::lifetime::KeyEnd;
use super::lookup::Lookup;
use super::query::Query;
use super::state::State;
use crate::machine::state::Common;
use crate::model::LogTime;

impl State {
    /// The earliest end of a time to live. No other key expires before it.
    #[must_use]
    pub fn next_expiry(&self) -> Option<LogTime> {
        self.machine.expirations.due()
    }

    /// Whether the answer to `query` might show a key whose time to live had ended by `now`. An
    /// entry with this log time or a later one deletes such keys.
    #[must_use]
    pub fn might_show_expired(&self, query: &[u8], now: LogTime) -> bool {
        let has_expired =
            |key: &&[u8]| matches!(self.key_end(key), Some(KeyEnd::At(end)) if end <= now);
        self.next_expiry().is_some_and(|end| end <= now)
            && named_keys(query).is_none_or(|keys| keys.iter().any(has_expired))
    }
}

/// The only keys with a time to live that the answer to a query can show. `None` if it can show
/// others: a scan does, and so does an inspection of a range that isn't a single key.
fn named_keys(query: &[u8]) -> Option<Vec<&[u8]>> {
    if let Ok(Lookup { keys, .. }) = Lookup::decode(query) {
        return Some(keys);
    }
    if let Ok(Inspection { ranges, .. }) = Inspection::decode(query) {
        return ranges.iter().map(only_key).collect();
    }
    if Common::answers(query) {
        return Some(Vec::new());
    }
    match Query::decode(query).ok()? {
        Query::Get { keys } => Some(keys),
        Query::Lifetime { key } => Some(vec![key]),
        _ => None,
    }
}

/// The key of a range that can't contain any other.
fn only_key<'a>(range: &RangeQuery<'a>) -> Option<&'a [u8]> {
    (range.to.strip_suffix(b"\0") == Some(range.from)).then_some(range.from)
}
