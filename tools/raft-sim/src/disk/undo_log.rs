//! The undo log of a simulated disk. Each operation takes effect at once, but has a later
//! completion time. A crash uses this log to revert the operations that would have completed after
//! it.

use super::directory::{DirChange, DirEntries, DirState};
use super::file::{FileState, PAGE_SIZE, Page};

/// An executed operation: when it ran, and how to undo it.
#[derive(Clone, Debug)]
pub(super) struct UndoEntry {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) undo: UndoAction,
}

#[derive(Clone, Debug)]
pub(super) enum UndoAction {
    /// Bytes were written to the cache. `masks` holds the previous `(dirty, stale)` sector masks of
    /// each touched page; see `Page`.
    Write {
        file_id: u32,
        offset: u64,
        old_bytes: Vec<u8>,
        masks: Vec<(u8, u8)>,
        extends_file: bool,
    },
    /// Dirty sectors were written to the device, or pages were changed in another way.
    PageUpdate { file_id: u32, before: Vec<(u32, Page)>, had_writeback_error: bool },
    /// A cheaper form of `PageUpdate` for an ordinary sync. It saves only the previous
    /// `[dirty, corrupt]` masks of each page, and the device's bytes in the dirty sectors.
    FileSync { file_id: u32, masks: Vec<(u32, [u8; 2])>, device_bytes: Vec<u8> },
    /// The whole file was saved, because its length changed or a rare fault hit it.
    FileUpdate { file_id: u32, before: Box<FileState> },
    /// Directory entries were changed.
    DirUpdate { dir_id: u32, before: DirChange },
    /// A directory was synced.
    DirSync { dir_id: u32, durable: DirEntries, pending: Vec<DirChange> },
    /// A directory was created.
    CreateDir { dir_id: u32 },
}

impl UndoAction {
    pub(super) fn file_id(&self) -> Option<u32> {
        match self {
            UndoAction::Write { file_id, .. }
            | UndoAction::PageUpdate { file_id, .. }
            | UndoAction::FileSync { file_id, .. }
            | UndoAction::FileUpdate { file_id, .. } => Some(*file_id),
            _ => None,
        }
    }

    pub(super) fn is_sync(&self) -> bool {
        matches!(
            self,
            UndoAction::FileSync { .. }
                | UndoAction::PageUpdate { .. }
                | UndoAction::DirSync { .. }
        )
    }

    /// Undoes the operation. If it is a write that didn't extend the file, its first `keep_len`
    /// bytes are kept.
    pub(super) fn apply(
        self,
        files: &mut [FileState],
        directories: &mut [DirState],
        keep_len: usize,
    ) {
        match self {
            UndoAction::Write { file_id, offset, old_bytes, masks, extends_file } => {
                let file = &mut files[file_id as usize];
                let keep_len = if extends_file { 0 } else { keep_len.min(old_bytes.len()) };
                undo_write(file, offset, &old_bytes, &masks, keep_len);
            }
            UndoAction::PageUpdate { file_id, before, had_writeback_error } => {
                let file = &mut files[file_id as usize];
                file.has_writeback_error = had_writeback_error;
                for (page_index, page) in before {
                    if page.dirty_mask != 0 {
                        file.dirty_pages.push(page_index);
                    }
                    *file.page_mut(page_index as usize) = page;
                }
            }
            UndoAction::FileSync { file_id, masks, device_bytes } => {
                let file = &mut files[file_id as usize];
                let mut saved_bytes = &device_bytes[..];
                for (page_index, [dirty, corrupt]) in masks {
                    let page = file.page_mut(page_index as usize);
                    (page.dirty_mask, page.corrupt_mask) = (dirty, corrupt);
                    let target = page.device_mut();
                    for range in super::file::sector_ranges(dirty) {
                        let (sector, rest) = saved_bytes.split_at(range.len());
                        target[range].copy_from_slice(sector);
                        saved_bytes = rest;
                    }
                    file.dirty_pages.push(page_index);
                }
            }
            UndoAction::FileUpdate { file_id, before } => {
                let file = &mut files[file_id as usize];
                let (map_count, handle_count, busy_until) =
                    (file.map_count, file.handle_count, file.busy_until);
                *file = FileState { map_count, handle_count, busy_until, ..*before };
            }
            UndoAction::DirUpdate { dir_id, before } => {
                let directory = &mut directories[dir_id as usize];
                super::directory::apply_change(&mut directory.entries, &before);
                directory.pending_changes.pop();
            }
            UndoAction::DirSync { dir_id, durable, pending } => {
                let directory = &mut directories[dir_id as usize];
                directory.durable_entries = durable;
                directory.pending_changes = pending;
            }
            UndoAction::CreateDir { dir_id } => directories[dir_id as usize].exists = false,
        }
    }
}

/// Restores the bytes that a write replaced, except for the first `keep_len` bytes.
fn undo_write(
    file: &mut FileState,
    offset: u64,
    old_bytes: &[u8],
    masks: &[(u8, u8)],
    keep_len: usize,
) {
    let (start, end) = (offset as usize, offset as usize + old_bytes.len());
    for (page_index, (dirty, stale)) in (start / PAGE_SIZE..).zip(masks) {
        let chunk_start = start.max(page_index * PAGE_SIZE);
        let chunk_end = end.min((page_index + 1) * PAGE_SIZE);
        let page = file.page_mut(page_index);
        let restore_start = (start + keep_len).clamp(chunk_start, chunk_end);
        page.cache_mut()
            [restore_start - page_index * PAGE_SIZE..chunk_end - page_index * PAGE_SIZE]
            .copy_from_slice(&old_bytes[restore_start - start..chunk_end - start]);
        if restore_start == chunk_start {
            (page.dirty_mask, page.stale_mask) = (*dirty, *stale);
        }
    }
    file.prune_dirty_pages();
}
