//! Reads the cluster's committed entries for the archiver.
//!
//! A node's log may end with entries that are never committed. So each request specifies a
//! committed entry by index and term, and the node only sends the entries leading up to that exact
//! entry.

use std::ops::Range;

use bytes::BytesMut;
use raft_model::{Batch, ClockOffset, EntryRef, Index, LogId, LogTime, Term, Time};
use raft_wire::{LogPage, LogRequest, MAX_LOG_ANCHORS};

use super::Archiver;
use super::environment::{LeaderConnection, LogHead};
use crate::file_name::EntryFingerprint;
use crate::log_dates::clock_offset;
use crate::log_file::TARGET_FILE_BYTES;
use crate::timestamp::log_time_ms;
use crate::{ArchiveError, FileKind, FileName};

const ENTRIES_UNAVAILABLE: ArchiveError =
    ArchiveError::Transient("the leader doesn't send the entries that the archive needs");

pub(super) const ROLLED_BACK: ArchiveError =
    ArchiveError::Transient("the nodes seem to have been rolled back");

/// A leader's log, up to a fixed head.
pub(super) struct LogSource {
    pub(super) leader: Box<dyn LeaderConnection>,
    pub(super) head: LogHead,
    /// The leader reported the head within this time on the monotonic clock.
    pub(super) head_read: Range<Time>,
}

/// Whether the cluster has a given entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryLookup {
    Found(EntryFingerprint),
    /// The index has been compacted, so the entry can't be checked.
    Compacted,
    /// The cluster has a different entry at that index, or none.
    Absent,
}

impl EntryLookup {
    /// Fails if the entry is absent. Otherwise returns its fingerprint (part of its checksum), or
    /// `None` if it has been compacted.
    pub(super) fn ensure_not_rolled_back(self) -> Result<Option<EntryFingerprint>, ArchiveError> {
        match self {
            EntryLookup::Found(fingerprint) => Ok(Some(fingerprint)),
            EntryLookup::Compacted => Ok(None),
            EntryLookup::Absent => Err(ROLLED_BACK),
        }
    }
}

impl LogSource {
    pub(super) fn connect(archiver: &Archiver) -> Result<LogSource, ArchiveError> {
        LogSource::new(archiver, archiver.find_leader()?)
    }

    pub(super) fn new(
        archiver: &Archiver,
        mut leader: Box<dyn LeaderConnection>,
    ) -> Result<LogSource, ArchiveError> {
        let requested_at = archiver.io.now();
        let head = leader.log_head()?;
        Ok(LogSource { leader, head, head_read: requested_at..archiver.io.now() })
    }

    /// Looks up the last entry of a file. Without a fingerprint, only the log time distinguishes it
    /// from another entry.
    pub(super) fn find_last_entry(&mut self, file: &FileName) -> Result<EntryLookup, ArchiveError> {
        self.find_entry(file.last, |actual, entry| match file.tag.fingerprint() {
            Some(archived) => actual == archived,
            None if file.kind == FileKind::FullBackup => {
                log_time_ms(entry.time()) == file.timestamp.log_ms
            }
            None => log_time_ms(entry.time()) <= file.timestamp.log_ms,
        })
    }

    /// Fails if the nodes have been rolled back since they reported the entry `id` with this log
    /// time. Returns its fingerprint and the clock offset that it records, unless it is compacted.
    pub(super) fn confirm_entry(
        &mut self,
        id: LogId,
        time: LogTime,
    ) -> Result<(Option<EntryFingerprint>, Option<ClockOffset>), ArchiveError> {
        let mut offset = None;
        let lookup = self.find_entry(id, |_, entry| {
            offset = clock_offset(entry);
            entry.time() == time
        })?;
        Ok((lookup.ensure_not_rolled_back()?, offset))
    }

    /// Looks up the entry `id`. It only counts as found if `is_match` accepts it, since terms and
    /// indexes are reused after a rollback.
    pub(super) fn find_entry(
        &mut self,
        id: LogId,
        is_match: impl FnOnce(EntryFingerprint, EntryRef<'_>) -> bool,
    ) -> Result<EntryLookup, ArchiveError> {
        if id.index <= self.head.compacted.index {
            return Ok(EntryLookup::Compacted);
        }
        if id.index > self.head.last.index {
            return Ok(EntryLookup::Absent);
        }
        // A request must specify the preceding entry, whose term the archiver doesn't know, so try
        // all possible terms.
        let terms = (self.head.compacted.term.0..=id.term.0).rev();
        let mut candidates =
            terms.map(|term| LogId::new(Term(term), id.index.previous())).peekable();
        while candidates.peek().is_some() {
            let page = self.request_log(candidates.by_ref().take(MAX_LOG_ANCHORS).collect(), id)?;
            if page.behind.is_some() {
                let entries = Batch::parse(page.entries).map_err(|_| ENTRIES_UNAVAILABLE)?;
                let entry = entries.entry(id.index).ok_or(ENTRIES_UNAVAILABLE)?;
                let fingerprint = EntryFingerprint::from_entry(entry);
                return Ok(if is_match(fingerprint, entry) {
                    EntryLookup::Found(fingerprint)
                } else {
                    EntryLookup::Absent
                });
            }
            // No candidate matched, so check whether the node has the entry at all.
            let probe = self.request_log(vec![id], id)?;
            if id.index <= probe.base.index {
                return Ok(EntryLookup::Compacted);
            }
            if probe.behind.is_none() {
                return Ok(EntryLookup::Absent);
            }
        }
        if id.term < self.head.compacted.term {
            Ok(EntryLookup::Absent)
        } else {
            Err(ENTRIES_UNAVAILABLE)
        }
    }

    /// Fetches the entries for one file: at least one, and none beyond `last`.
    pub(super) fn fetch_entries(
        &mut self,
        mut after: LogId,
        last: Index,
    ) -> Result<Batch, ArchiveError> {
        let mut bytes = BytesMut::new();
        while after.index < last && bytes.len() < TARGET_FILE_BYTES {
            let first = after.index.next();
            let page = self.request_log(vec![after], self.head.last)?;
            let batch =
                Batch::parse(page.entries).ok().filter(|batch| batch.first().index == first);
            let entries =
                batch.and_then(|batch| batch.slice(first, last)).ok_or(ENTRIES_UNAVAILABLE)?;
            bytes.extend_from_slice(&entries.bytes());
            after = entries.last();
        }
        Batch::parse(bytes.freeze()).map_err(|_| ENTRIES_UNAVAILABLE)
    }

    /// Requests the entries after one of `predecessors`, up to `until`. In the response, `behind`
    /// is the predecessor that matched, if any.
    fn request_log(
        &mut self,
        predecessors: Vec<LogId>,
        until: LogId,
    ) -> Result<LogPage, ArchiveError> {
        self.leader.read_log(LogRequest { behind: predecessors, until: Some(until) })
    }
}
