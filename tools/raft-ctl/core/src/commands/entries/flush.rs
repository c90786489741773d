//! Summarizes the deletions of a `FLUSHALL` or `FLUSHDB`. The log doesn't record which of the two
//! it was.
//!
//! A flush deletes keys in ascending order, a page at a time, and marks the end of each page.

use raft_commands::redis::link::FLUSH_CHANNEL;
use raft_state::kv::{Effect, ExecutedCommand};

use super::style::LineStyle;
use crate::output;

pub(super) struct FlushSummary {
    key_count: u64,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
}

pub(super) fn is_flush_marker(key: &[u8], effect: Effect<'_>) -> bool {
    matches!(effect, Effect::Publish(_)) && key == FLUSH_CHANNEL
}

/// Yields each effect with its key, and whether it continues a *run* of deletions in ascending key
/// order. A run that ends with a flush marker is one page of a flush. Any other effect is a run of
/// its own.
pub(super) fn effects_in_runs<'a>(
    executed: &ExecutedCommand<'a>,
) -> impl Iterator<Item = (&'a [u8], Effect<'a>, bool)> {
    let mut last_deleted: Option<&[u8]> = None;
    executed.effects().map(move |(key, effect)| {
        let is_deletion = matches!(effect, Effect::Delete | Effect::Expire);
        let continues_run = last_deleted
            .is_some_and(|previous| is_deletion && previous < key || is_flush_marker(key, effect));
        last_deleted = is_deletion.then_some(key);
        (key, effect, continues_run)
    })
}

impl FlushSummary {
    pub(super) fn from_keys(deleted_keys: &[&[u8]]) -> FlushSummary {
        let [first_key, last_key] = [deleted_keys.first(), deleted_keys.last()]
            .map(|key| key.copied().unwrap_or_default().to_vec());
        FlushSummary { key_count: deleted_keys.len() as u64, first_key, last_key }
    }

    pub(super) fn is_continued_by(&self, page: &FlushSummary) -> bool {
        self.key_count > 0 && self.last_key < page.first_key
    }

    pub(super) fn extend(&mut self, page: FlushSummary) {
        self.key_count += page.key_count;
        self.last_key = page.last_key;
    }

    pub(super) fn to_text(&self, style: LineStyle<'_>) -> String {
        let [first, last] =
            [&self.first_key, &self.last_key].map(|key| style.half_width().quote(key));
        let deleted_keys = match self.key_count {
            0 => "no keys".to_owned(),
            1 => first,
            count => format!("{} keys, {first} to {last}", output::format_count(count)),
        };
        format!("FLUSHALL/FLUSHDB {deleted_keys}")
    }
}
