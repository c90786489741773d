//! Notices a disk that is slow, stalled, full or damaged, and commits that don't come.

use std::mem;
use std::time::Duration;

use raft_consensus::Input;
use raft_model::{Index, Time};
use raft_storage::StorageError;
use raft_wire::StorageKind;

use super::Log;
use super::log_queue::{SLOW_SYNC, STALLED};
use crate::driver::core::{Core, Halt, Notice, Outbox, Problem, earliest};

/// A leader's commits are stalled after this time without one, or after an election timeout if that is longer.
pub(crate) const STALLED_COMMIT: Duration = Duration::from_secs(2);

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
    has_damage: bool,
    /// Since when durable entries have waited without any commit.
    uncommitted_since: Option<Time>,
}

impl DiskMonitor {
    pub(super) fn new(election_timeout: Duration) -> DiskMonitor {
        DiskMonitor {
            interval: (election_timeout / 4).min(SLOW_SYNC),
            log_waits: election_timeout.min(WAITS),
            ..DiskMonitor::default()
        }
    }

    /// The log thread has new work.
    pub(super) fn log_begun(&mut self, now: Time) {
        self.check_at = Some(now + self.interval);
    }

    pub(super) const fn log_ended(&mut self) {
        self.reported_log = false;
        self.check_at = None;
    }

    pub(super) const fn file_work_ended(&mut self) {
        self.reported_files = false;
    }

    /// A write is durable, and the core knows that.
    pub(super) fn synced(&mut self, core: &mut Core, took: Duration) {
        if took >= SLOW_SYNC {
            core.notice(Notice::SlowSync(took));
        }
        if mem::take(&mut self.reported_full) {
            core.notice(Notice::DiskHasRoom);
        }
        if core.raft().durable() > core.raft().commit() {
            self.uncommitted_since.get_or_insert(core.now());
        }
    }

    pub(super) fn found_full(&mut self, outbox: &mut Outbox, text: String) {
        if !mem::replace(&mut self.reported_full, true) {
            outbox.notice(Notice::DiskFull(text));
        }
    }

    /// The node can't read data for a client or for a damaged node. It doesn't need the data
    /// itself, and it may be one of the few nodes left, so it continues.
    ///
    /// A leader transfers leadership, because other nodes get what they need from the leader. It
    /// does so only once: the others may be damaged too, and a node that rebuilds its log needs a
    /// leader that stays.
    pub(super) fn bad_read_for_client(&mut self, core: &mut Core, error: &StorageError) {
        let is_first = !mem::replace(&mut self.has_damage, true);
        core.notice(Notice::BadRead(error.to_string()));
        if is_first && core.is_active_leader() {
            core.transfer_away("the node can't read all of its data");
        }
    }
}

impl Log {
    pub(crate) fn check_threads(&mut self, core: &mut Core) {
        self.check_log_thread(core);
        self.check_file_thread(core.outbox());
    }

    /// Tells the core how long the log thread has been busy, and ends the node if its disk is
    /// stalled.
    fn check_log_thread(&mut self, core: &mut Core) {
        let Some(age) = self.writes.stuck_for(core.now()) else { return };
        if self.monitor.check_at.is_some_and(|at| at > core.now()) {
            return;
        }
        self.monitor.check_at = Some(core.now() + self.monitor.interval);
        core.handle(Input::DiskWaiting(age));
        let Some(age) = self.writes.busy_for(core.now()) else { return };
        if age >= STALLED {
            core.outbox().halt(Halt::DiskStill(age));
        } else if age >= self.monitor.log_waits
            && !mem::replace(&mut self.monitor.reported_log, true)
        {
            core.notice(Notice::DiskWaits(age));
        }
    }

    /// Ends the node if the file thread is stalled while its result is needed. Its work may take
    /// long, but a disk that can't be read is no better than one that can't be written.
    fn check_file_thread(&mut self, outbox: &mut Outbox) {
        let Some(age) = self.files.busy_for(outbox.now()) else { return };
        if age >= STALLED && self.files.is_waited_for() {
            outbox.halt(Halt::DiskStill(age));
        } else if age >= WAITS && !mem::replace(&mut self.monitor.reported_files, true) {
            outbox.notice(Notice::DiskWaits(age));
        }
    }

    pub(super) fn next_check(&self) -> Option<Time> {
        let of_file_thread = match self.monitor.reported_files {
            false => self.files.busy_until(WAITS),
            true => self.files.busy_until(STALLED).filter(|_| self.files.is_waited_for()),
        };
        earliest([self.monitor.check_at, of_file_thread])
    }

    /// Counts the time of the threads' present work from now.
    pub(crate) fn restart_clocks(&mut self, now: Time) {
        self.writes.restart_clock(now);
        self.files.restart_clock(now);
    }

    pub(crate) fn note_commit(&mut self, core: &Core, commit: Index) {
        self.monitor.uncommitted_since = (core.raft().durable() > commit).then_some(core.now());
    }

    pub(crate) const fn is_full_or_damaged(&self) -> bool {
        self.writes.is_full() || self.monitor.has_damage
    }

    pub(crate) fn disk_problem(&self, core: &Core) -> Option<Problem> {
        if self.writes.is_full() {
            return Some(("disk_full", "the disk is full, so the log can't grow".to_owned()));
        }
        let patience = core.election_timeout().max(WAITS);
        let age = self.writes.busy_for(core.now()).filter(|age| *age >= patience)?;
        Some(("disk_still", format!("the disk has been busy with one write for {age:.1?}")))
    }

    /// This leader has committed none of its durable entries for too long. Followers with full
    /// or stuck disks still answer heartbeats, so it keeps leading.
    pub(crate) fn commit_problem(&self, core: &Core, leads_since: Time) -> Option<Problem> {
        core.raft().leads()?;
        let age = core.now().since(self.monitor.uncommitted_since?.max(leads_since));
        let is_waiting = core.raft().durable() > core.raft().commit();
        let is_stalled = is_waiting && age >= STALLED_COMMIT.max(core.election_timeout());
        is_stalled
            .then(|| ("commit_stalled", format!("no majority has stored a write for {age:.1?}")))
    }

    pub(crate) fn damage_problem(&self) -> Option<Problem> {
        let text = "the node couldn't read data that another node asked for: restart it while \
                    the others run, and it repairs itself";
        self.monitor.has_damage.then(|| ("bad_read", text.to_owned()))
    }
}

pub(crate) fn sync_problem(core: &Core) -> Option<Problem> {
    let text = "writes aren't synced: a power cut may lose some";
    (core.about().storage == StorageKind::Unsynced).then(|| ("sync_none", text.to_owned()))
}
