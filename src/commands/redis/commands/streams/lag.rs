//! Computes the `entries-read` and `lag` of a consumer group, which `XINFO` reports.
//!
//! Positions in the stream's map would always give the exact lag. This module follows Redis
//! instead, which derives the lag from counters, and reports it as unknown when `XDEL` has left
//! gaps that the counters can't account for.
//!
//! The lag is the stream's `entries_added` minus the group's `entries_read`. The only record that a
//! stream keeps of deleted entries is their greatest id, `max_deleted_id`.

use super::id::StreamId;
use super::layout::GroupProgress;
use super::stream::StreamHandle;

impl GroupProgress {
    /// Records that the group has delivered its next entry, `id`.
    pub(super) fn advance(&mut self, stream: &StreamHandle, id: StreamId) {
        // Incrementing the counter is wrong if entries were trimmed or deleted before the group
        // read them.
        let may_have_skipped_entries = self.last_delivered_id < stream.first_id
            || may_have_gap_from(stream, self.last_delivered_id);
        self.entries_read = match self.entries_read {
            Some(entries_read) if !may_have_skipped_entries => Some(entries_read.saturating_add(1)),
            _ => entries_added_up_to(stream, id),
        };
        self.last_delivered_id = id;
    }

    /// Returns the number of entries that the group has yet to deliver, if known.
    pub(super) fn lag(&self, stream: &StreamHandle) -> Option<i64> {
        let is_entirely_unread = self.last_delivered_id < stream.first_id
            && stream.meta.max_deleted_id < stream.first_id;
        if stream.len == 0 || is_entirely_unread {
            return Some(stream.len as i64);
        }
        let entries_read = match self.entries_read {
            Some(entries_read) if !may_have_gap_from(stream, self.last_delivered_id) => {
                entries_read
            }
            _ => entries_added_up_to(stream, self.last_delivered_id)?,
        };
        Some(stream.meta.entries_added - entries_read)
    }
}

/// Returns whether `XDEL` may have deleted an entry at or after `id` that came after the stream's
/// first entry.
fn may_have_gap_from(stream: &StreamHandle, id: StreamId) -> bool {
    stream.len > 0 && stream.meta.max_deleted_id >= stream.first_id.max(id)
}

/// Returns the number of entries ever added up to and including `id`, if the stream's counters
/// determine it.
fn entries_added_up_to(stream: &StreamHandle, id: StreamId) -> Option<i64> {
    let meta = &stream.meta;
    let is_at_end = id == meta.last_id || (stream.len == 0 && id < meta.last_id);
    if meta.entries_added == 0 || is_at_end {
        return Some(meta.entries_added);
    }
    // Otherwise, the count is known only at the start of a stream without gaps.
    let is_at_start = id < meta.last_id && id <= stream.first_id;
    let has_gap = meta.max_deleted_id >= stream.first_id;
    if !is_at_start || has_gap {
        return None;
    }
    let removed_before_first = (meta.entries_added - stream.len as i64).max(0);
    Some(removed_before_first + i64::from(id == stream.first_id))
}
