//! The state machine of this node, and the committed entries on their way to it from memory or
//! disk.

use super::checkpoints::{Checkpoints, is_change};
use super::disk_reads::{DiskRead, Reader, Source};
use super::heavy_entries::HeavyEntry;
use super::proposals::Outcome;
use super::recent::Recent;
use super::refusal::RequestRefusal;
use super::service::Service;
use super::turn::Budget;
use super::{Driver, Notice};
use crate::machine::apply::Applied;
use crate::model::{Batch, EntryKind, EntryRef, Index, Span};
use crate::raft::Input;

/// How many bytes of entries are read from disk at a time.
const READ_BYTES: u64 = 4 << 20;

/// What a change copies of a kept state in addition to its own bytes: the page of its key, and the
/// tree's nodes above it.
const COPIED_BYTES: u64 = 2048;

/// An entry with more changes mostly adds elements to one collection, and they share their pages.
const MAX_COPYING_CHANGES: usize = 2048;

/// The state machine and everything that moves with it.
#[derive(Debug)]
pub(super) struct Replica {
    pub(super) machine: Box<dyn Service>,
    /// The entries that the state machine applies next.
    pub(super) applying: Applying,
    pub(super) heavy: Option<HeavyEntry>,
    /// How many bytes all entries so far would have copied if a snapshot or a scan had always kept an
    /// earlier state.
    pub(super) copied: u64,
    /// The checkpoints at which the members compare their states.
    pub(super) checkpoints: Checkpoints,
}

/// The committed entries that the state machine hasn't applied yet.
#[derive(Debug, Default)]
pub(crate) struct Applying {
    /// The last entry that was applied.
    applied: Index,
    /// The last entry that may be applied.
    committed: Index,
    /// Entries that were read from disk.
    fetched: Option<Batch>,
    /// Whether entries are being read from disk.
    is_reading: bool,
    /// The last entry of the log when the node started, or the lowest that the log was cut to since.
    last_at_start: Index,
}

/// Where the next entries are.
#[derive(Debug)]
pub(crate) enum Next {
    /// In memory.
    Entries(Batch),
    /// On disk, to be read by this.
    OnDisk(DiskRead),
    /// There are none, or they are being read.
    Nothing,
}

impl Applying {
    pub(crate) fn new(applied: Index, last_at_start: Index) -> Applying {
        Applying { applied, committed: applied, last_at_start, ..Applying::default() }
    }

    /// The entries of `span` are committed.
    pub(crate) fn extend(&mut self, span: Span) {
        assert!(span.first == self.committed.next(), "committed entries come in order");
        self.committed = span.last;
    }

    /// The next entries to apply, at most `most` of them.
    pub(crate) fn next(&mut self, recent: &Recent, most: usize) -> Next {
        if self.applied == self.committed || most == 0 {
            return Next::Nothing;
        }
        let first = self.applied.next();
        let last = self.committed.min(self.applied + most as u64);
        if recent.holds(first) {
            let entries = recent.slices(Span { first, last }).next();
            return Next::Entries(entries.expect("the first entry is in memory"));
        }
        if let Some(entries) = self.fetched.as_ref().and_then(|batch| batch.slice(first, last)) {
            return Next::Entries(entries);
        }
        self.fetched = None;
        if self.is_reading {
            return Next::Nothing;
        }
        self.is_reading = true;
        let last = recent.first().map_or(self.committed, |memory| memory.previous());
        let source = Source::Entries { first, last: last.min(self.committed) };
        Next::OnDisk(DiskRead { reader: Reader::Machine, source, max_bytes: READ_BYTES })
    }

    pub(crate) fn applied_to(&mut self, index: Index) {
        assert!(index == self.applied.next() && index <= self.committed, "in order, once");
        self.applied = index;
    }

    /// Entries were read from disk.
    pub(crate) fn fetched(&mut self, batch: Batch) {
        self.is_reading = false;
        self.fetched = Some(batch);
    }

    /// The entries won't be read from disk, because the log no longer holds them.
    pub(crate) fn not_fetched(&mut self) {
        self.is_reading = false;
    }

    /// The state machine has got the state as of `index`. The entries up to there won't be applied.
    pub(crate) fn jump_to(&mut self, index: Index) {
        assert!(index > self.applied, "the state never goes back");
        self.applied = index;
        self.committed = index;
    }

    /// The last entry that was applied.
    pub(crate) const fn applied(&self) -> Index {
        self.applied
    }

    /// The last entry that may be applied.
    pub(crate) const fn committed(&self) -> Index {
        self.committed
    }

    /// Whether the state machine can apply entries now, or a read of some has to begin.
    pub(crate) fn has_entries(&self, recent: &Recent) -> bool {
        let first = self.applied.next();
        self.applied < self.committed
            && (recent.holds(first)
                || self.fetched.as_ref().is_some_and(|batch| batch.entry(first).is_some())
                || !self.is_reading)
    }

    pub(crate) const fn last_at_start(&self) -> Index {
        self.last_at_start
    }

    /// Entries after `last` are no longer in the log, so the node needn't catch up with them.
    pub(crate) fn log_ends_at(&mut self, last: Index) {
        self.last_at_start = self.last_at_start.min(last);
    }

    /// Whether entries are left that were in the log when the node started.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.applied < self.last_at_start
    }
}

impl Driver {
    /// Whether the event loop may apply the next entry, and waits for no other thread.
    pub(super) fn may_apply(&self) -> bool {
        !self.runs_own_machine() && !self.is_loading_in_place() && self.unprepared_entry().is_none()
    }

    /// Applies as many entries as this turn allows. Returns whether there were any.
    pub(super) fn apply_some(&mut self) -> bool {
        let before = self.replica.applying.applied();
        while self.budget.apply_bytes > 0 && self.may_apply() {
            match self.replica.applying.next(&self.recent, self.budget.apply_steps) {
                Next::Entries(entries) => {
                    if !self.apply(&entries) {
                        return false;
                    }
                }
                Next::OnDisk(read) => self.files.reads.push(read),
                Next::Nothing => break,
            }
        }
        if self.replica.applying.applied() == before {
            return false;
        }
        self.forget_applied_heavy_entry();
        self.announce_applied();
        true
    }

    /// Tells the core and the waiting reads how far the state has got.
    pub(super) fn announce_applied(&mut self) {
        let applied = self.replica.applying.applied();
        self.core(Input::Applied(applied));
        self.requests.reads.applied(applied);
        self.requests.reads.release(self.replica.machine.next_expiry());
    }

    /// Applies as many of these entries as this turn allows, up to a heavy one. Returns whether
    /// the node can go on.
    fn apply(&mut self, entries: &Batch) -> bool {
        let mut changes = 0;
        for entry in entries.iter() {
            if self.set_aside_if_heavy(entry, entries) {
                break;
            }
            match self.replica.machine.apply(entry) {
                Ok((applied, steps)) => {
                    self.entry_applied(entry, applied, steps, None);
                    self.budget.apply_steps = self.budget.apply_steps.saturating_sub(steps);
                    // One step is the entry itself.
                    changes += steps.saturating_sub(1).clamp(1, MAX_COPYING_CHANGES);
                }
                Err(halt) => {
                    // No read is answered either: a panic may have left half a change.
                    self.budget = Budget::default();
                    self.halt(halt);
                    return false;
                }
            }
            if self.budget.apply_steps == 0 {
                break;
            }
        }
        let applied = entries.slice(entries.first().index, self.replica.applying.applied());
        // The very first one may be heavy.
        let Some(applied) = applied else { return true };
        let copied = applied.bytes_len() as u64 + changes as u64 * COPIED_BYTES;
        self.replica.copied += copied;
        if let Some(pace) = &mut self.snapshots.schedule.pace {
            pace.writes_copied(copied);
        }
        // First, so that no watch learns of a change after its permission has ended.
        self.review_access();
        let (machine, mut host) = self.streams();
        machine.applied(&mut host, &applied);
        self.budget.apply_bytes = self.budget.apply_bytes.saturating_sub(applied.bytes_len());
        true
    }

    /// Answers the client of an applied entry, and does what else follows from it. Without `job_answer`, the
    /// machine still has the answer.
    #[inline(always)]
    pub(super) fn entry_applied(
        &mut self,
        entry: EntryRef<'_>,
        applied: Applied,
        steps: usize,
        job_answer: Option<&[u8]>,
    ) {
        let id = entry.id();
        self.replica.applying.applied_to(id.index);
        self.replica.checkpoints.applied(entry.kind(), self.now);
        self.replica.checkpoints.count_bytes(entry.bytes().len());
        let time = self.state().log_time();
        self.snapshots.schedule.count_steps(steps);
        self.snapshots.schedule.applied(entry.bytes().len(), is_change(entry.kind()), time);
        match self.requests.proposals.applied(id) {
            Some(Outcome::Applied(waiter)) if entry.kind() == EntryKind::CONFIGURATION => {
                self.members_are(waiter, id.index);
            }
            Some(Outcome::Applied(waiter)) => match applied {
                Applied::Answered { id } => self.done(waiter, id, job_answer),
                _ => self.done(waiter, id, job_answer),
            },
            Some(Outcome::Replaced(waiter)) => {
                self.figures.failed_writes += 1;
                self.clients.refuse(waiter.client, waiter.request, &RequestRefusal::Replaced);
            }
            None => {}
        }
        match applied {
            Applied::Point { report, snapshot } => {
                self.reached_checkpoint(report);
                // A node may need a snapshot where the leader wants none.
                let schedule = &self.snapshots.schedule;
                if snapshot || schedule.is_tried_again(self.now) || schedule.is_overdue() {
                    self.begin_snapshot(id, time, report.hash);
                }
            }
            Applied::Settings => self.notice(Notice::Settings),
            Applied::FeatureLevel(level) => self.notice(Notice::FeatureLevel(level)),
            // A new cluster's leader can't raise the feature level until this entry is committed.
            Applied::Nothing if entry.kind() == EntryKind::NOOP => self.peers.check_arrivals(),
            Applied::Nothing | Applied::Answered { .. } => {}
        }
    }
}
