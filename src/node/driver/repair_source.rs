//! Entries for a damaged node that repairs its log, and for the continuous backup.

use bytes::Bytes;

use super::disk_reads::{Borrower, DiskRead, Reader, Source};
use super::{ClientId, Download, Driver};
use crate::model::{Batch, LogId};
use crate::raft::Refusal;
use crate::wire::{LogPart, LogQuestion, Reply, ReplyBody};

/// The most bytes of entries in one reply. A single entry may be longer.
const PART_BYTES: u64 = 1 << 20;

/// The most reads of the log that may wait for damaged nodes.
const MAX_READS: usize = 64;

impl Driver {
    /// Reads entries for a damaged node.
    pub(super) fn read_log_for(&mut self, client: ClientId, request: u64, question: &LogQuestion) {
        if self.files.reads.of_entries_for_clients() >= MAX_READS {
            return self.refuse(client, request, Refusal::Busy);
        }
        let until = question.until;
        let Some(prev) = self.first_held(&question.behind, until) else {
            return self.tell_log_part(client, request, None, Bytes::new());
        };
        let (first, last) = (prev.index.next(), until.unwrap_or(self.raft.last()).index);
        if first > last {
            return self.tell_log_part(client, request, Some(prev), Bytes::new());
        }
        self.note_download_part(client, Download::Log);
        let reader = Reader::Borrower(Borrower { client, request, prev, until });
        let source = Source::Entries { first, last };
        self.files.reads.push(DiskRead { reader, source, max_bytes: PART_BYTES });
    }

    /// Sends the entries that were read. `None` if the log on disk doesn't hold them.
    pub(super) fn lend(&mut self, borrower: Borrower, batch: Option<&Batch>) {
        let Borrower { client, request, prev, until } = borrower;
        // The log may have changed since the read began. The reply must describe one state of it.
        let is_held = |batch: &Batch| self.raft.id(batch.last().index) == Some(batch.last());
        let held = self.first_held(&[prev], until).filter(|_| batch.is_none_or(is_held));
        let entries = batch.filter(|_| held.is_some()).map(Batch::bytes);
        self.tell_log_part(client, request, held, entries.unwrap_or_default());
    }

    /// The entries can't be read. The answer is the same as if the log didn't hold them.
    pub(super) fn lend_nothing(&mut self, borrower: Borrower) {
        self.tell_log_part(borrower.client, borrower.request, None, Bytes::new());
    }

    /// The first of `candidates` that the log holds. `None` if it doesn't hold `until`.
    fn first_held(&self, candidates: &[LogId], until: Option<LogId>) -> Option<LogId> {
        let is_held = |id: &LogId| self.raft.id(id.index) == Some(*id);
        if !until.as_ref().is_none_or(is_held) {
            return None;
        }
        candidates.iter().copied().find(is_held)
    }

    fn tell_log_part(
        &mut self,
        client: ClientId,
        request: u64,
        prev: Option<LogId>,
        entries: Bytes,
    ) {
        let (term, _) = self.raft.term_and_leader();
        let part = LogPart {
            term,
            leads: self.leadership.leads == Some(term),
            base: self.raft.base(),
            last: self.raft.last(),
            behind: prev,
            entries,
        };
        self.reply(client, Reply { id: request, body: ReplyBody::Log(part) });
    }
}
