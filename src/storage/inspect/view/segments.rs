//! Adds segments to a `LogView`, and detects segments that are missing or belong to another log.
//!
//! A view is a read-only index of a log that may be corrupt, or in use by a running node. A
//! *segment* is a log file, which holds *blocks* of entries. Its *ordinal* is its sequence number,
//! and its header's `prev` is the entry before it. The view's `runs` index the intact entries read
//! so far.

use std::ops::Range;
use std::sync::Arc;

use raft_model::{Incarnation, Index, LogId, NodeId};

use super::runs::RunIndex;
use super::{LogView, ViewSegment, retry_on_race};
use crate::disk::page::PageError;
use crate::log::block::{BLOCK_HEADER_BYTES, BlockHeader};
use crate::log::listing::{LogListing, SegmentEnd, SegmentFile, missing_after};
use crate::log::scan::ReadWindow;
use crate::log::segment::{BLOCK_ALIGNMENT, FIRST_BLOCK_OFFSET, SegmentHeader};
use crate::startup::log_recovery::describe_missing;
use crate::{AccessMode, Corruption, DirectoryIdentity, Disk, SegmentSummary, StorageError};

/// The maximum number of files that a view keeps open. The usual per-process limit is 1,024, and a
/// tool may compare two logs.
const MAX_PINNED_FILES: usize = 400;

/// A removed file occupies disk space while it is open. A reader that waits for its user may
/// therefore pin only this fraction of the free space, or it could fill the node's disk.
const FREE_BYTES_PER_PINNED_BYTE: u64 = 10;

impl<D: Disk> LogView<D> {
    /// Reads `files`, which follow the segments already in the view. If `is_live`, a running node
    /// may remove files, so the oldest are *pinned*: kept open, so that they stay readable.
    pub(super) fn add_segments(
        &mut self,
        files: &[SegmentFile],
        is_live: bool,
    ) -> Result<(), StorageError> {
        let pinned = if is_live { self.pin_files(files)? } else { Vec::new() };
        for (position, file) in files.iter().enumerate() {
            let next = files.get(position + 1);
            if let Some(header) = self.usable_header(file)? {
                self.push_segment(file, header, pinned.get(position).cloned());
                self.add_blocks(SegmentEnd::new(file, next))?;
            }
            if let Some(next) = next.filter(|next| !next.follows(file)) {
                let gap_end = next.header.ok().map(|header| header.prev);
                self.add_missing_segments(file.ordinal.saturating_add(1)..next.ordinal, gap_end);
            }
        }
        Ok(())
    }

    /// Continues reading from the end of the view. Returns `false` if the view's last segment is
    /// gone.
    pub(super) fn add_new_blocks(&mut self) -> Result<bool, StorageError> {
        self.access = AccessMode::Read;
        self.is_tailing = true;
        let mut listing =
            retry_on_race(|| LogListing::read(&self.disk, &self.layout, self.access))?;
        listing.take_obsolete();
        let Some(last) = self.segments.last() else { return Ok(false) };
        let is_last = |file: &SegmentFile| file.header.is_ok_and(|header| header == last.header);
        let Some(position) = listing.segments.iter().position(is_last) else { return Ok(false) };
        let (current, later) = (&listing.segments[position], &listing.segments[position + 1..]);
        if later.first().is_some_and(|next| !next.follows(current)) {
            return Ok(false);
        }
        let sealed_count = self.segments.len() - 1;
        self.segments.drain(..sealed_count);
        self.add_blocks(SegmentEnd::new(current, later.first()))?;
        self.add_segments(later, true)?;
        self.torn_tail = None;
        Ok(true)
    }

    /// Reports missing segments if the hard state's *floor*, the position up to which the log is
    /// known to be durable, lies in a segment after `last`.
    pub(super) fn check_last_segment(&mut self, last: Option<&SegmentFile>) {
        let Some(record) = &self.hard_state_record else { return };
        if let Some(ordinals) = missing_after(last, record) {
            self.add_missing_segments(ordinals, None);
        }
    }

    /// Opens the oldest segments, which a running node removes first.
    fn pin_files(&self, files: &[SegmentFile]) -> Result<Vec<Arc<D::File>>, StorageError> {
        let free_bytes = self.disk.free_bytes(&self.layout.log).unwrap_or(0);
        let mut budget_bytes = free_bytes / FREE_BYTES_PER_PINNED_BYTE;
        let mut pinned = Vec::new();
        for file in files.iter().take(MAX_PINNED_FILES) {
            let file_bytes = file.header.map_or(0, |header| header.file_bytes);
            let Some(remaining) = budget_bytes.checked_sub(file_bytes) else { break };
            budget_bytes = remaining;
            pinned.push(self.open_file(&file.name, AccessMode::Read)?);
        }
        Ok(pinned)
    }

    /// Returns a header with which the segment's blocks can be read, unless they belong to another
    /// log.
    fn usable_header(&mut self, file: &SegmentFile) -> Result<Option<SegmentHeader>, StorageError> {
        let owner = self.hard_state_record.as_ref().map(|record| &record.identity);
        let headers = self.segments.iter().map(|segment| &segment.header);
        let previous = headers.rev().find(|header| header.identity != unknown_identity());
        let reason = match file.checked_header(owner, previous) {
            Ok(header) => return Ok(Some(header)),
            Err(reason) => reason,
        };
        let first = if self.segments.is_empty() { file.first_index } else { self.runs.last.next() };
        let entries = (first > Index::ZERO).then_some((first, None));
        self.add_corruption(&file.name, 0, reason, entries);
        match file.header {
            Ok(_) | Err(PageError::WrongSegment { .. }) => Ok(None),
            Err(_) => self.rebuild_header(file),
        }
    }

    /// Reconstructs a corrupt segment header from the first block.
    fn rebuild_header(&self, file: &SegmentFile) -> Result<Option<SegmentHeader>, StorageError> {
        let handle = self.open_file(&file.name, self.access)?;
        let mut window = ReadWindow::new(&*handle, self.layout.log.join(&file.name))?;
        let file_bytes = window.length();
        let bytes = window.get(FIRST_BLOCK_OFFSET, BLOCK_HEADER_BYTES)?;
        let Some(salt) = BlockHeader::extract_salt(bytes) else { return Ok(None) };
        Ok(BlockHeader::decode(bytes, salt, FIRST_BLOCK_OFFSET).map(|block| SegmentHeader {
            identity: unknown_identity(),
            ordinal: file.ordinal,
            prev: block.prev,
            salt,
            file_bytes,
            alignment: BLOCK_ALIGNMENT,
            reset: false,
            is_reused: block.digest.is_some(),
        }))
    }

    fn push_segment(
        &mut self,
        file: &SegmentFile,
        header: SegmentHeader,
        pinned_file: Option<Arc<D::File>>,
    ) {
        if self.segments.is_empty() {
            self.runs = RunIndex::new(header.prev);
        }
        self.runs.set_last(header.prev.index);
        let summary = SegmentSummary {
            name: file.name.clone(),
            ordinal: header.ordinal,
            before: header.prev,
            reset: header.reset,
            file_bytes: header.file_bytes,
            end: FIRST_BLOCK_OFFSET,
            blocks: 0,
            entries: None,
            entry_count: 0,
        };
        self.segments.push(ViewSegment { summary, header, pinned_file });
    }

    /// Records missing segments as corruption of the log directory. `gap_end` is their last entry,
    /// if known.
    fn add_missing_segments(&mut self, ordinals: Range<u64>, gap_end: Option<LogId>) {
        self.record_lost_blocks(gap_end);
        let first = self.runs.last.next();
        let entries = Some((first, gap_end.map(|last| last.index).filter(|last| *last >= first)));
        self.add_corruption("", 0, describe_missing(&ordinals), entries);
    }

    /// Records that blocks are lost. `gap_end` is their last entry, if known. If the term changed
    /// within the gap, they may have overwritten entries that the view still has.
    pub(super) fn record_lost_blocks(&mut self, gap_end: Option<LogId>) {
        let latest_term = self.hard_state_record.as_ref().map(|record| record.hard_state.term);
        let term_after = gap_end.map(|last| last.term).or(latest_term);
        self.may_have_stale_entries |= term_after != self.runs.term_at(self.runs.last);
    }

    /// Records corruption in the file `name`. An empty name stands for the log directory. `entries`
    /// is the first affected index and, if known, the last.
    pub(super) fn add_corruption(
        &mut self,
        name: &str,
        offset: u64,
        reason: String,
        entries: Option<(Index, Option<Index>)>,
    ) {
        let path = self.layout.log.join(name);
        let corruption = Corruption { entries, ..self.layout.corruption(&path, offset, reason) };
        // Each `advance` rediscovers corruption at the very end, so skip duplicates.
        if self.corruptions.last() != Some(&corruption) {
            self.corruptions.push(corruption);
        }
        self.runs.break_run();
        self.follows_corruption = true;
    }
}

/// A placeholder for the identity in a corrupt header.
fn unknown_identity() -> DirectoryIdentity {
    let node = NodeId::new(1).expect("1 is a valid node id");
    DirectoryIdentity { node, incarnation: Incarnation(0), cluster: None }
}
