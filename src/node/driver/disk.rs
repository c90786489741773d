//! What the log thread and the file thread report, and the check that the disk isn't stalled.

use std::mem;
use std::time::Duration;

use super::disk_reads::{Reader, Source};
use super::log::{Finished, SLOW_SYNC, STALLED};
use super::{Driver, Halt, Notice};
use crate::model::{Batch, Time};
use crate::node::advice::with_advice;
use crate::raft::Input;
use crate::storage::{ErrorClass, FileReport, LogDone, LogReport, Rotated, StorageError};

/// An operation that has taken this long is reported once, while it still runs. One of the log
/// thread is reported after an election timeout, if that is shorter: a leader then gives up.
const WAITS: Duration = Duration::from_secs(1);

/// When the disk is checked next, and which of its problems were reported.
#[derive(Debug, Default)]
pub(super) struct DiskMonitor {
    /// How often the core is told that the log thread is busy.
    interval: Duration,
    /// After what time a notice says that the log thread is busy.
    log_waits: Duration,
    /// When the log thread is checked next.
    check_at: Option<Time>,
    /// Whether a notice says that the log thread has been busy for long.
    reported_log: bool,
    /// Whether a notice says that the disk is full.
    reported_full: bool,
    /// Whether a notice says that the file thread has been busy for long.
    reported_files: bool,
    /// Whether the node couldn't read entries or a snapshot for a client or another node.
    pub(super) has_damage: bool,
}

impl DiskMonitor {
    pub(super) fn new(election_timeout: Duration) -> DiskMonitor {
        DiskMonitor {
            interval: (election_timeout / 4).min(SLOW_SYNC),
            log_waits: election_timeout.min(WAITS),
            ..DiskMonitor::default()
        }
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.check_at
    }

    /// The log thread has new work.
    pub(super) fn log_begun(&mut self, now: Time) {
        self.check_at = Some(now + self.interval);
    }
}

impl Driver {
    pub(super) fn log_done(&mut self, report: LogReport, took: Duration) {
        self.files.want_spares(report.spares_wanted);
        self.facts.log_done(&report);
        if matches!(report.done, LogDone::Written { rotated, .. } if rotated != Rotated::No) {
            self.want_outlines();
        }
        self.snapshots.schedule.log_done(&report);
        // Without the time in which the process was paused.
        let took = self.log.busy_for(self.now).map_or(took, |age| age.min(took));
        let finished = self.log.finished(self.now, report, took);
        if let Finished::Reset(_) = finished {
            self.files.remove_void();
        }
        if let Finished::Written(seq) | Finished::Reset(seq) = finished {
            self.figures.syncs.record(took);
            if took >= SLOW_SYNC {
                self.notice(Notice::SlowSync(took));
            }
            if mem::take(&mut self.disk.reported_full) {
                self.notice(Notice::DiskHasRoom);
            }
            self.core(Input::Persisted(seq));
            if self.raft.durable() > self.raft.commit() {
                self.facts.uncommitted_since.get_or_insert(self.now);
            }
        }
        self.disk.reported_log = false;
        self.disk.check_at = None;
    }

    /// Has the finished segments outlined if the machine is on disk, since it resumes without them.
    pub(super) fn want_outlines(&mut self) {
        self.files.wants_outline =
            self.replica.machine.as_own().is_some_and(|machine| machine.is_on_disk());
    }

    pub(super) fn log_full(&mut self, text: String) {
        if let Some(seq) = self.log.found_full(self.now) {
            self.core(Input::VotePersisted(seq));
        }
        self.refuse_snapshots_of_full_log();
        self.disk.reported_log = false;
        self.disk.check_at = None;
        if !mem::replace(&mut self.disk.reported_full, true) {
            self.notice(Notice::DiskFull(text));
        }
    }

    pub(super) fn file_done(&mut self, report: FileReport) {
        self.disk.reported_files = false;
        match report {
            FileReport::SpareReady => self.files.spare_done(self.now, true),
            FileReport::SpareBegun => self.files.continue_spare(self.now),
            FileReport::NoRoomForSpare(error) => {
                self.files.spare_done(self.now, false);
                self.notice(Notice::NoSpare(error.to_string()));
            }
            FileReport::Space(space) => self.space_measured(space),
            FileReport::Outlined { more } => {
                self.files.other_done();
                self.files.wants_outline |= more;
            }
            FileReport::Entries { ticket, batch } => self.entries_read(ticket, batch),
            FileReport::NotHeld { ticket } => self.entries_not_held(ticket),
            FileReport::Unreadable { ticket, error } => self.read_failed(ticket, &error),
            report => self.snapshot_work_done(report),
        }
    }

    fn entries_read(&mut self, ticket: u64, batch: Batch) {
        match self.files.read_done(ticket).reader {
            Reader::Machine => self.replica.applying.fetched(batch),
            Reader::Peer { peer, ticket } => {
                let first = batch.first().index;
                let bytes = self.peers.keep_read(peer, batch);
                self.core(Input::LogRead { peer, ticket, first, bytes });
            }
            Reader::Borrower(borrower) => self.lend(borrower, Some(&batch)),
            Reader::Client { .. } => unreachable!("clients read only snapshots"),
        }
    }

    /// The log doesn't hold the entries that were to be read.
    fn entries_not_held(&mut self, ticket: u64) {
        let read = self.files.read_done(ticket);
        match (read.reader, read.source) {
            (Reader::Borrower(borrower), _) => self.lend(borrower, None),
            (Reader::Machine, Source::Entries { first, .. }) => {
                if first <= self.replica.applying.applied() {
                    // A snapshot was installed meanwhile, and the log has restarted after it.
                    return self.replica.applying.not_fetched();
                }
                let text = format!("entry {first} is committed, but the log doesn't hold it");
                self.end(Halt::Corrupt(text));
            }
            // The log was compacted or replaced meanwhile. Until the core hears that, it asks for no other
            // entries for this member.
            (Reader::Peer { peer, ticket }, Source::Entries { first, .. }) => {
                self.core(Input::LogRead { peer, ticket, first, bytes: Vec::new() });
            }
            _ => {}
        }
    }

    fn read_failed(&mut self, ticket: u64, error: &StorageError) {
        match self.files.read_done(ticket).reader {
            Reader::Borrower(borrower) => {
                self.bad_read_for_client(error);
                self.lend_nothing(borrower);
            }
            Reader::Client { client, request } => {
                self.bad_read_for_client(error);
                self.tell_snapshot_gone(client, request);
            }
            Reader::Machine | Reader::Peer { .. } => self.bad_read(error),
        }
    }

    /// The node can't read data that its cluster needs, or the data is damaged. Nothing of it is
    /// used. The node ends and repairs itself at its next start. A leader first transfers
    /// leadership, which needs none of that data.
    fn bad_read(&mut self, error: &StorageError) {
        if self.leadership.leads.is_some() && !self.stopping.is_stopping() {
            self.notice(Notice::BadRead(error.to_string()));
        }
        let text = with_advice(error);
        self.end(match error.class() {
            ErrorClass::Corrupt => Halt::Corrupt(text),
            _ => Halt::Disk(text),
        });
    }

    /// The node can't read data for a client or for a damaged node. It doesn't need the data
    /// itself, and it may be one of the few nodes left, so it continues.
    ///
    /// A leader transfers leadership, because other nodes get what they need from the leader. It
    /// does so only once: the others may be damaged too, and a node that rebuilds its log needs a
    /// leader that stays.
    fn bad_read_for_client(&mut self, error: &StorageError) {
        let is_first = !mem::replace(&mut self.disk.has_damage, true);
        self.notice(Notice::BadRead(error.to_string()));
        if is_first && self.leadership.leads.is_some() && !self.stopping.is_stopping() {
            self.transfer_away("the node can't read all of its data");
        }
    }

    /// Tells the core how long the log thread has been busy, and ends the node if its disk is
    /// stalled.
    pub(super) fn check_log_thread(&mut self) {
        let Some(age) = self.log.stuck_for(self.now) else { return };
        if self.disk.check_at.is_some_and(|at| at > self.now) {
            return;
        }
        self.disk.check_at = Some(self.now + self.disk.interval);
        self.core(Input::DiskWaiting(age));
        let Some(age) = self.log.busy_for(self.now) else { return };
        if age >= STALLED {
            self.halt(Halt::DiskStill(age));
        } else if age >= self.disk.log_waits && !mem::replace(&mut self.disk.reported_log, true) {
            self.notice(Notice::DiskWaits(age));
        }
    }

    /// Ends the node if the file thread is stalled while its result is needed. Its work may take
    /// long, but a disk that can't be read is no better than one that can't be written.
    pub(super) fn check_file_thread(&mut self) {
        let Some(age) = self.files.busy_for(self.now) else { return };
        if age >= STALLED && self.files.is_waited_for() {
            self.halt(Halt::DiskStill(age));
        } else if age >= WAITS && !mem::replace(&mut self.disk.reported_files, true) {
            self.notice(Notice::DiskWaits(age));
        }
    }

    /// The process was paused, and with it the other threads. The pause doesn't count as time that
    /// their work takes.
    pub fn was_away(&mut self, now: Time) {
        self.log.restart_clock(now);
        self.files.restart_clock(now);
        if self.runs_own_machine() {
            self.execution.restart_clock(now);
            self.snapshots.thread.restart_clock(now);
        }
    }

    /// When the file thread is checked next.
    pub(super) fn file_thread_deadline(&self) -> Option<Time> {
        match self.disk.reported_files {
            false => self.files.busy_until(WAITS),
            true => self.files.busy_until(STALLED).filter(|_| self.files.is_waited_for()),
        }
    }
}
