//! The `entries-read` and the `lag` of a consumer group, which `XINFO` shows.
//!
//! Ranks in the map would always give the exact lag. But this follows Redis, which derives it from
//! counters, and reports it as unknown when `XDEL` has left gaps that the counters can't account
//! for.
//!
//! The counters are the stream's `entries_added` and the group's `entries_read`, and the lag is their difference.
//! Of the deleted entries, the stream remembers only the greatest id, `max_deleted_id`.

use super::id::StreamId;
use super::layout::GroupProgress;
use super::stream::StreamHandle;

impl GroupProgress {
    /// Records that the group has delivered its next entry, which has this id.
    pub(super) fn advance(&mut self, stream: &StreamHandle, id: StreamId) {
        let may_have_skipped = self.last_delivered_id < stream.first_id
            || may_have_gap_from(stream, self.last_delivered_id);
        self.entries_read = match self.entries_read {
            Some(entries_read) if !may_have_skipped => Some(entries_read.saturating_add(1)),
            _ => entries_added_up_to(stream, id),
        };
        self.last_delivered_id = id;
    }

    /// How many entries the group has yet to deliver, if that is known.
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

/// Whether `XDEL` may have deleted an entry with this id or a greater one, after the stream's first
/// entry.
fn may_have_gap_from(stream: &StreamHandle, id: StreamId) -> bool {
    stream.len > 0 && stream.meta.max_deleted_id >= stream.first_id.max(id)
}

/// How many entries the stream has ever had up to this id, if its counters tell.
fn entries_added_up_to(stream: &StreamHandle, id: StreamId) -> Option<i64> {
    let meta = &stream.meta;
    let is_at_end = id == meta.last_id || (stream.len == 0 && id < meta.last_id);
    if meta.entries_added == 0 || is_at_end {
        return Some(meta.entries_added);
    }
    // Otherwise the count is known only at the beginning of a stream without gaps.
    let is_at_start = id < meta.last_id && id <= stream.first_id;
    let has_gap = meta.max_deleted_id >= stream.first_id;
    if !is_at_start || has_gap {
        return None;
    }
    let removed_before_first = (meta.entries_added - stream.len as i64).max(0);
    Some(removed_before_first + i64::from(id == stream.first_id))
}
