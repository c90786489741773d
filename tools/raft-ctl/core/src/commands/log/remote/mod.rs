//! The log of a running node, read over the network.
//!
//! The node keeps no state for a reader, so it compacts its log as usual, and needs no leader. The
//! reader holds at most two pages.

mod connection;
mod history;
mod pages;
mod time_search;

use std::ops::RangeInclusive;
use std::thread;
use std::time::{Duration, Instant};

use raft_model::{Batch, ClockOffsets, EntryHeader, EntryKind, Index, LogId, SnapshotId};
use raft_wire::StatusReply;

use self::connection::{NodeConnection, RETRY_DELAY};
use self::history::ReadHistory;
pub(super) use self::pages::Page;
use self::pages::{PageCursor, log_changed_error};
use super::source::{Discontinuity, SourceItem};
use crate::codes::ErrorCode;
use crate::commands::entries::{EntryDate, NodeEntry};
use crate::context::Context;
use crate::error::CliError;
use crate::node_directory::announce;
use crate::spool::SpoolFile;

/// How long to wait for the node to store its last entries, and to learn of their commit.
const SETTLE_WAIT: Duration = Duration::from_secs(1);

/// How much of the log is searched for a clock offset at a time.
const SEARCH_STEP_BYTES: u64 = 512 << 10;

/// A view of a node's log, from `base` to `end`.
pub(super) struct RemoteLog {
    node: NodeConnection,
    pub(super) status: Box<StatusReply>,
    pub(super) base: LogId,
    pub(super) end: LogId,
    pub(super) commit: Index,
    /// The hash of the cluster's first entry.
    pub(super) history_hash: Option<u128>,
    offsets: ClockOffsets,
    /// The last entry of the read for which `offsets` were collected.
    dated_up_to: Option<Index>,
    history: ReadHistory,
}

impl RemoteLog {
    pub(super) fn open(context: Context) -> Result<RemoteLog, CliError> {
        let global = context.global.clone();
        let mut node = NodeConnection::new(context);
        let status = node.status()?;
        let id = status.node.id;
        let is_other_node =
            |wanted: &&String| wanted.parse() != Ok(id.number()) && wanted.as_str() != status.label;
        if let Some(wanted) = global.node.as_ref().filter(is_other_node) {
            return Err(wrong_cluster_error(format!("{} is node {id}, not {wanted}", node.name())));
        }
        let (base, end, commit) = (LogId::ORIGIN, LogId::ORIGIN, Index::ZERO);
        let (offsets, dated_up_to, history) = Default::default();
        let history_hash = node.history_hash();
        let mut log = RemoteLog {
            node,
            status,
            base,
            end,
            commit,
            history_hash,
            offsets,
            dated_up_to,
            history,
        };
        let (status, base, end) = log.query_view()?;
        log.set_view(status, base, end);
        log.history.settle(base.index);
        let StatusReply { cluster_name, last, durable, .. } = &*log.status;
        let text = format!("reading {} of cluster {cluster_name:?} over the network", log.name());
        announce(&text, &global);
        if !log.status.disk_ok && durable < last {
            let first = durable.next();
            log::warn!("entries {first}..{last} aren't on the node's disk, and are left out");
        }
        Ok(log)
    }

    pub(super) fn name(&self) -> String {
        format!("node {} at {}", self.status.node.id, self.node.address())
    }

    /// Estimates how many entries have this size together. The result is at least 1.
    pub(super) fn entries_in(&self, bytes: u64) -> u64 {
        let count = self.status.last.0.saturating_sub(self.status.first.0).saturating_add(1);
        (bytes / (self.status.log_bytes / count).max(1)).max(1)
    }

    /// Lists the node's snapshots, newest first.
    pub(super) fn snapshots(&mut self) -> Result<Vec<SnapshotId>, CliError> {
        self.node.snapshots()
    }

    pub(super) fn download_snapshot(&self, id: SnapshotId) -> Result<SpoolFile, CliError> {
        self.node.download(self.status.node.id, id)
    }

    /// Reads at full speed from now on.
    pub(super) const fn stop_pacing(&mut self) {
        self.node.stop_pacing();
    }

    /// Extends the view to the node's newest entries. After an error, the view is unchanged.
    pub(super) fn advance(&mut self) -> Result<Option<Discontinuity>, CliError> {
        self.node.stop_pacing();
        let (status, base, end) = self.query_view()?;
        let node = &mut self.node;
        let discontinuity = self.history.find_discontinuity(base, |id| node.contains(id))?;
        // The comparison is valid only if the log has stayed the same meanwhile.
        if !node.contains(end)? || node.base != base {
            return Err(log_changed_error(node));
        }
        self.set_view(status, base, end);
        if let Some(Discontinuity { first_new, .. }) = discontinuity {
            self.history.settle(first_new.previous().max(base.index));
            self.dated_up_to = None;
        }
        self.history.record_commit(self.commit);
        self.offsets.forget_before(base);
        Ok(discontinuity)
    }

    fn set_view(&mut self, status: Box<StatusReply>, base: LogId, end: LogId) {
        // A restarted node may know of fewer commits than before.
        self.commit = self.commit.max(status.commit.min(end.index));
        (self.status, self.base, self.end) = (status, base, end);
    }

    /// Returns the status, and then the first and last id of the log on disk. In this order, the
    /// status' commit index is valid for that log.
    fn query_view(&mut self) -> Result<(Box<StatusReply>, LogId, LogId), CliError> {
        let deadline = self.node.deadline();
        loop {
            let (status, last_stored) = self.settled_status()?;
            self.node.find_any(Vec::new())?;
            let base = self.node.base;
            let end_index = last_stored.min(self.node.last.index).max(base.index);
            if let Some(end) = self.node.find_id(end_index)? {
                return Ok((status, base, end));
            }
            self.node.check_deadline(deadline)?;
        }
    }

    /// Gives the node a moment to store and commit the entries that it has now. Returns its status,
    /// and the last of these entries that it has stored.
    fn settled_status(&mut self) -> Result<(Box<StatusReply>, Index), CliError> {
        let mut status = self.checked_status()?;
        let (last, deadline) = (status.last, Instant::now() + SETTLE_WAIT);
        let is_pending = |status: &StatusReply| {
            let last = last.min(status.last);
            status.durable < last || (status.leader.is_some() && status.commit < last)
        };
        while is_pending(&status) && Instant::now() < deadline {
            thread::sleep(RETRY_DELAY);
            status = self.checked_status()?;
        }
        let last_stored = last.min(status.durable);
        Ok((status, last_stored))
    }

    /// Fails unless the node is in the same cluster as at first.
    fn checked_status(&mut self) -> Result<Box<StatusReply>, CliError> {
        let status = self.node.status()?;
        if status.cluster.is_none() {
            let message = format!("{} has no log: it isn't in a cluster yet", self.name());
            return Err(CliError::new(ErrorCode::NotFormed, message)
                .hint("`raft-ctl status` shows what it is waiting for"));
        }
        let hashes = self.history_hash.zip(self.node.history_hash());
        if (status.cluster, status.epoch) != (self.status.cluster, self.status.epoch)
            || hashes.is_some_and(|(first, current)| first != current)
        {
            let message = format!("{} is now in another cluster, or a recovered one", self.name());
            return Err(CliError::new(ErrorCode::WrongCluster, message)
                .hint("run the command again to read its new log"));
        }
        Ok(status)
    }

    /// Passes the pages of `range` to `visit`, without looking for their dates.
    pub(super) fn read_pages(
        &mut self,
        range: RangeInclusive<Index>,
        mut visit: impl FnMut(&Page),
    ) -> Result<(), CliError> {
        let (first, last) = range.into_inner();
        let mut cursor = PageCursor::new(first, self.end);
        while let Some(page) = cursor.next_page(&mut self.node)? {
            let is_last = page.last_index() >= last;
            match page {
                Page::Entries(batch) => {
                    batch.slice(first, last).into_iter().for_each(|it| visit(&Page::Entries(it)))
                }
                Page::Compacted { first, last: compacted } => {
                    visit(&Page::Compacted { first, last: compacted.min(last) })
                }
            }
            if is_last {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn read<E: From<CliError>>(
        &mut self,
        range: RangeInclusive<Index>,
        visit: &mut dyn FnMut(SourceItem<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let first = self.base.index.next().max(*range.start());
        let last = self.end.index.min(*range.end());
        if first > last {
            return Ok(());
        }
        self.history.start_read(first);
        let mut needs_offset = self.dated_up_to != Some(first.previous());
        if needs_offset {
            self.offsets = self.applied_offsets(first);
        }
        let mut cursor = PageCursor::new(first, self.end);
        let mut upcoming = self.next_page(&mut cursor);
        while let Some(page) = upcoming? {
            // A leader records its clock offset a little after the first entry that it applies to.
            upcoming = self.next_page(&mut cursor);
            match &page {
                Page::Entries(batch) => {
                    if let Some(entry) = batch.iter().next().filter(|_| needs_offset) {
                        // Without the offset, the entries are still worth showing.
                        let _ = self.search_offset(entry.header());
                    }
                    needs_offset = false;
                    self.visit_entries(batch, last, visit)?;
                }
                Page::Compacted { first, last: last_compacted } => {
                    let last = last.min(*last_compacted);
                    needs_offset = true;
                    self.history.settle(last);
                    visit(SourceItem::Compacted { first: *first, last })?;
                }
            }
            if page.last_index() >= last {
                break;
            }
        }
        Ok(())
    }

    /// The offsets that the node knows, if none can be missing between them and entry `first`.
    fn applied_offsets(&mut self, first: Index) -> ClockOffsets {
        // The status is older than the offsets. The reader itself sees those from `first` on.
        if self.status.applied < first.previous() {
            return ClockOffsets::default();
        }
        self.node.clock_offsets()
    }

    fn visit_entries<E>(
        &mut self,
        batch: &Batch,
        last: Index,
        visit: &mut dyn FnMut(SourceItem<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for entry in batch.iter().take_while(|entry| entry.id().index <= last) {
            let is_committed = entry.id().index <= self.commit;
            let date = EntryDate::new(entry.header(), self.offsets.unix_nanos(entry.header()));
            self.dated_up_to = Some(entry.id().index);
            self.history.record_entry(entry.id(), is_committed);
            visit(SourceItem::Entry(NodeEntry { entry, date, is_committed, location: None }))?;
        }
        Ok(())
    }

    /// Reads a page, and records its clock offsets.
    fn next_page(&mut self, cursor: &mut PageCursor) -> Result<Option<Page>, CliError> {
        let page = cursor.next_page(&mut self.node)?;
        if let Some(Page::Entries(batch)) = &page {
            for entry in batch.iter() {
                self.offsets.observe(&entry);
            }
        }
        Ok(page)
    }

    /// Looks for the clock offset of the first entry that is read. Every checkpoint repeats the
    /// offset, so the search ends at the nearest one on each side, or with the entry's term.
    fn search_offset(&mut self, entry: EntryHeader) -> Result<(), CliError> {
        let ends_search = |page: &Page| match page {
            Page::Entries(batch) => batch
                .metadata()
                .iter()
                .any(|other| other.kind == EntryKind::CHECKPOINT || other.id.term != entry.id.term),
            Page::Compacted { .. } => true,
        };
        let step = self.entries_in(SEARCH_STEP_BYTES);
        let (mut searched_from, mut is_done) = (entry.id.index, false);
        while !is_done
            && searched_from.previous() > self.base.index
            && self.offsets.unix_nanos(entry).is_none()
        {
            let first = Index(searched_from.0.saturating_sub(step)).max(self.base.index.next());
            let Some(end) = self.node.find_id(searched_from.previous())? else { break };
            let mut cursor = PageCursor::new(first, end);
            while let Some(page) = self.next_page(&mut cursor)? {
                is_done |= ends_search(&page);
            }
            searched_from = first;
        }
        let mut cursor = PageCursor::new(entry.id.index, self.end);
        while self.offsets.unix_nanos(entry).is_none()
            && self.next_page(&mut cursor)?.is_some_and(|page| !ends_search(&page))
        {}
        Ok(())
    }
}

fn wrong_cluster_error(message: String) -> CliError {
    CliError::new(ErrorCode::WrongCluster, message)
        .hint("check that --config or --endpoints names the right cluster and node")
}
