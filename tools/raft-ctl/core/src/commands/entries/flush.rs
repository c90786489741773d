//! Sums up the deletions of a `FLUSHALL` or `FLUSHDB`. The log doesn't say which of the two it was.
//!
//! A flush deletes keys in ascending order, a page at a time, and marks the end of each page.

use raft_commands::redis::link::FLUSH_CHANNEL;
use raft_state::kv::{Effect, Executed};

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

/// The effects, each with its key and whether it continues a *run*: deletions in ascending order. A run
/// that ends with a mark is a page of a flush. Any other effect is a run of its own.
pub(super) fn effects_in_runs<'a>(
    executed: &Executed<'a>,
) -> impl Iterator<Item = (&'a [u8], Effect<'a>, bool)> {
    let mut just_deleted: Option<&[u8]> = None;
    executed.effects().map(move |(key, effect)| {
        let is_deletion = matches!(effect, Effect::Delete | Effect::Expire);
        let continues_run = just_deleted
            .is_some_and(|previous| is_deletion && previous < key || is_flush_mark(key, effect));
        just_deleted = is_deletion.then_some(key);
        (key, effect, continues_run)
    })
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
