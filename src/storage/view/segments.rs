//! Adds segments to a view, and finds those that are missing or don't belong to the log.

use std::ops::Range;
use std::sync::Arc;

use raft_model::{Incarnation, Index, LogId, NodeId};

use super::blocks::Ending;
use super::runs::Runs;
use super::{LogView, Segment, retry_if_overtaken};
use crate::block::{BLOCK_HEAD_BYTES, BlockHead};
use crate::listing::{Listing, SegmentFile};
use crate::page::PageFault;
use crate::recover::describe_missing;
use crate::scan::Window;
use crate::segment::{BLOCK_ALIGNMENT, FIRST_BLOCK, SegmentHead};
use crate::{Access, Corruption, Disk, Identity, SegmentSummary, StorageError};

/// The most files that a view keeps open. A process may usually have 1,024, and may compare two logs.
const MAX_PINNED_FILES: usize = 400;

/// An open file keeps its space. So a reader that waits for its user may hold only this fraction of
/// what is free, or it could fill the node's disk.
const FREE_BYTES_PER_PINNED_BYTE: u64 = 10;

impl<D: Disk> LogView<D> {
    /// Reads these segments, which follow those of the view.
    pub(super) fn add_segments(
        &mut self,
        files: &[SegmentFile],
        is_live: bool,
    ) -> Result<(), StorageError> {
        let pinned = if is_live { self.pin(files)? } else { Vec::new() };
        for (position, file) in files.iter().enumerate() {
            let next = files.get(position + 1);
            if let Some(head) = self.usable_head(file)? {
                self.begin_segment(file, head, pinned.get(position).cloned());
                self.add_blocks(Ending::of(file, next))?;
            }
            if let Some(next) = next.filter(|next| !next.follows(file)) {
                let until = next.head.ok().map(|head| head.before);
                self.add_missing(file.ordinal.saturating_add(1)..next.ordinal, until);
            }
        }
        Ok(())
    }

    /// Reads on from the end of the view. Returns false if its last segment is gone.
    pub(super) fn add_new_blocks(&mut self) -> Result<bool, StorageError> {
        self.access = Access::Read;
        self.is_following = true;
        let mut listing =
            retry_if_overtaken(|| Listing::read(&self.disk, &self.layout, self.access))?;
        listing.take_void();
        let Some(last) = self.segments.last() else { return Ok(false) };
        let is_last = |file: &SegmentFile| file.head.is_ok_and(|head| head == last.head);
        let Some(position) = listing.segments.iter().position(is_last) else { return Ok(false) };
        let (current, later) = (&listing.segments[position], &listing.segments[position + 1..]);
        if later.first().is_some_and(|next| !next.follows(current)) {
            return Ok(false);
        }
        let finished = self.segments.len() - 1;
        self.segments.drain(..finished);
        self.add_blocks(Ending::of(current, later.first()))?;
        self.add_segments(later, true)?;
        self.torn = None;
        Ok(true)
    }

    /// Checks that the hard state knows of no segment after `last`.
    pub(super) fn check_last_segment(&mut self, last: Option<&SegmentFile>) {
        let Some(record) = &self.record else { return };
        let floor = record.floor.ordinal;
        match last {
            Some(last) if floor > last.ordinal => {
                self.add_missing(last.ordinal + 1..floor + 1, None)
            }
            None if floor > 0 || record.identity.cluster.is_some() => {
                self.add_missing(floor..floor + 1, None);
            }
            _ => {}
        }
    }

    /// Opens the oldest segments, which a running node removes first.
    fn pin(&self, files: &[SegmentFile]) -> Result<Vec<Arc<D::File>>, StorageError> {
        let free_bytes = self.disk.free_bytes(&self.layout.log).unwrap_or(0);
        let mut allowed_bytes = free_bytes / FREE_BYTES_PER_PINNED_BYTE;
        let mut pinned = Vec::new();
        for file in files.iter().take(MAX_PINNED_FILES) {
            let file_bytes = file.head.map_or(0, |head| head.file_bytes);
            let Some(left) = allowed_bytes.checked_sub(file_bytes) else { break };
            allowed_bytes = left;
            pinned.push(self.open_named(&file.name, Access::Read)?);
        }
        Ok(pinned)
    }

    /// The head with which the blocks of a segment can be read, unless they are those of another log.
    fn usable_head(&mut self, file: &SegmentFile) -> Result<Option<SegmentHead>, StorageError> {
        let owner = self.record.as_ref().map(|record| &record.identity);
        let heads = self.segments.iter().map(|segment| &segment.head);
        let previous = heads.rev().find(|head| head.identity != unknown_identity());
        let what = match file.checked_head(owner, previous) {
            Ok(head) => return Ok(Some(head)),
            Err(what) => what,
        };
        let first = if self.segments.is_empty() { file.first } else { self.runs.last.next() };
        let entries = (first > Index::ZERO).then_some((first, None));
        self.add_damage(&file.name, 0, what, entries);
        match file.head {
            Ok(_) | Err(PageFault::OtherSegment { .. }) => Ok(None),
            Err(_) => self.rebuild_head(file),
        }
    }

    /// Makes up for a damaged head with what the first block says.
    fn rebuild_head(&self, file: &SegmentFile) -> Result<Option<SegmentHead>, StorageError> {
        let opened = self.open_named(&file.name, self.access)?;
        let mut window = Window::new(&*opened, self.layout.log.join(&file.name))?;
        let file_bytes = window.length();
        let bytes = window.get(FIRST_BLOCK, BLOCK_HEAD_BYTES)?;
        let Some(salt) = BlockHead::salt_in(bytes) else { return Ok(None) };
        Ok(BlockHead::decode(bytes, salt, FIRST_BLOCK).map(|block| SegmentHead {
            identity: unknown_identity(),
            ordinal: file.ordinal,
            before: block.before,
            salt,
            file_bytes,
            alignment: BLOCK_ALIGNMENT,
            reset: false,
        }))
    }

    fn begin_segment(
        &mut self,
        file: &SegmentFile,
        head: SegmentHead,
        pinned: Option<Arc<D::File>>,
    ) {
        if self.segments.is_empty() {
            self.runs = Runs::after(head.before);
        }
        self.runs.end_at(head.before.index);
        let summary = SegmentSummary {
            name: file.name.clone(),
            ordinal: head.ordinal,
            before: head.before,
            reset: head.reset,
            file_bytes: head.file_bytes,
            end: FIRST_BLOCK,
            blocks: 0,
            entries: None,
            entry_count: 0,
        };
        self.segments.push(Segment { summary, head, pinned });
    }

    fn add_missing(&mut self, ordinals: Range<u64>, until: Option<LogId>) {
        self.note_lost_blocks(until);
        let first = self.runs.last.next();
        let entries = Some((first, until.map(|last| last.index).filter(|last| *last >= first)));
        self.add_damage("", 0, describe_missing(&ordinals), entries);
    }

    /// Blocks are lost, after which the log ended with `until`. Only another leader replaces entries.
    pub(super) fn note_lost_blocks(&mut self, until: Option<LogId>) {
        let latest_term = self.record.as_ref().map(|record| record.hard_state.term);
        let term_after = until.map(|last| last.term).or(latest_term);
        self.may_have_stale_entries |= term_after != self.runs.term_at(self.runs.last);
    }

    /// Notes damage in the file of this name. An empty name is the log's directory.
    pub(super) fn add_damage(
        &mut self,
        name: &str,
        offset: u64,
        what: String,
        entries: Option<(Index, Option<Index>)>,
    ) {
        let path = self.layout.log.join(name);
        let damage = Corruption { entries, ..self.layout.damage(&path, offset, what) };
        // Each advance finds damage at the very end again.
        if self.damage.last() != Some(&damage) {
            self.damage.push(damage);
        }
        self.runs.interrupt();
        self.follows_damage = true;
    }
}

impl SegmentFile {
    pub(super) fn follows(&self, previous: &SegmentFile) -> bool {
        previous.ordinal.checked_add(1) == Some(self.ordinal)
    }
}

/// Stands in for the identity in a damaged head.
fn unknown_identity() -> Identity {
    let node = NodeId::new(1).expect("it is the number of a node");
    Identity { node, incarnation: Incarnation(0), cluster: None }
}
