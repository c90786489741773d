//! Sums up the deletions of a `FLUSHALL` or `FLUSHDB`. The log doesn't say which of the two it was.
//!
//! A flush deletes keys in ascending order, a page at a time, and marks the end of each page.

use raft_node::kv::Effect;
use raft_node::redis::link::FLUSH_CHANNEL;

use super::style::Style;
use crate::output;

pub(super) struct Flush {
    keys: u64,
    first: Vec<u8>,
    last: Vec<u8>,
}

pub(super) fn is_flush_mark(key: &[u8], effect: Effect<'_>) -> bool {
    matches!(effect, Effect::Publish(_)) && key == FLUSH_CHANNEL
}

impl Flush {
    pub(super) fn of(deleted: &[&[u8]]) -> Flush {
        let [first, last] =
            [deleted.first(), deleted.last()].map(|key| key.copied().unwrap_or_default().to_vec());
        Flush { keys: deleted.len() as u64, first, last }
    }

    pub(super) fn is_continued_by(&self, page: &Flush) -> bool {
        self.keys > 0 && self.last < page.first
    }

    pub(super) fn extend(&mut self, page: Flush) {
        self.keys += page.keys;
        self.last = page.last;
    }

    pub(super) fn text(&self, style: Style<'_>) -> String {
        let [first, last] = [&self.first, &self.last].map(|key| style.half().quoted(key));
        let deleted = match self.keys {
            0 => "no keys".to_owned(),
            1 => first,
            keys => format!("{} keys, {first} to {last}", output::count(keys)),
        };
        format!("FLUSHALL/FLUSHDB {deleted}")
    }
}
