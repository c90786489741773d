//! Schedules the file thread's checks of the files, and tracks the damage that they have found in the
//! log. `snapshots/loss.rs` acts on it.
//!
//! A *check* looks for deleted files. The *scrub* reads all files, so slowly that no write notices.

use std::mem;
use std::time::Duration;

use raft_consensus::Input;
use raft_model::events::{HealthCode, LogEvent, RoleChangeReason};
use raft_model::{Index, Member, Time};
use raft_storage::{FileCheck, FileWork, LogDamage, LogRemedy, MetadataUpdate, StorageError};

use super::Log;
use crate::driver::consensus::{HealthProblem, NodeEvent, RaftHandle};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a check reads the small files from the device.
const THOROUGH_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A sync that queues behind one step waits for about a millisecond, even on a slow cloud disk.
const SCRUB_STEP_BYTES: u64 = 128 << 10;
const SCRUB_BYTES_PER_SECOND: f64 = (1 << 20) as f64;

/// Small files and headers count as this much.
const MIN_SCRUB_STEP_BYTES: u64 = 16 << 10;

/// The scrub rests after each pass, for this multiple of the time that it took, within these bounds.
/// It also rests first, since a start has just read most files.
const SCRUB_REST_FACTOR: u32 = 10;
const MIN_SCRUB_REST: Duration = Duration::from_secs(60);
const MAX_SCRUB_REST: Duration = Duration::from_secs(3600);

/// The checks' share of the file thread's queue.
#[derive(Debug, Default)]
pub(super) struct CheckQueue {
    /// `None` if the node keeps nothing on disk.
    check_at: Option<Time>,
    thorough_check_at: Time,
    /// Also `None` while a step is running.
    scrub_at: Option<Time>,
    /// Whether a shutdown waits for the next check to begin, or for one that has begun to end.
    last_check: Option<LastCheck>,
    /// When the scrub's current pass has begun.
    pass_started_at: Option<Time>,
    /// The last entry that may be discarded together with a damaged segment.
    discard_through: Option<Index>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LastCheck {
    Queued,
    Running,
}

impl CheckQueue {
    pub(super) fn start(now: Time) -> CheckQueue {
        let (check_at, scrub_at) = (Some(now + CHECK_INTERVAL), Some(now + MIN_SCRUB_REST));
        let thorough_check_at = now + THOROUGH_CHECK_INTERVAL;
        CheckQueue { check_at, thorough_check_at, scrub_at, ..CheckQueue::default() }
    }

    pub(super) fn next_check(&mut self, now: Time) -> Option<FileWork> {
        self.check_at.filter(|at| *at <= now)?;
        self.check_at = Some(now + CHECK_INTERVAL);
        self.last_check = self.last_check.and(Some(LastCheck::Running));
        let is_thorough = self.thorough_check_at <= now;
        if is_thorough {
            self.thorough_check_at = now + THOROUGH_CHECK_INTERVAL;
        }
        Some(FileWork::CheckFiles { is_thorough })
    }

    pub(super) fn next_discard(&mut self) -> Option<FileWork> {
        self.discard_through.take().map(|through| FileWork::DiscardDamagedLog { through })
    }

    pub(super) fn next_scrub(&mut self, now: Time) -> Option<FileWork> {
        self.scrub_at.take_if(|at| *at <= now)?;
        self.pass_started_at.get_or_insert(now);
        Some(FileWork::Scrub { budget: SCRUB_STEP_BYTES })
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.check_at.into_iter().chain(self.scrub_at).min()
    }

    fn check_now(&mut self, now: Time) {
        self.check_at = self.check_at.and(Some(now));
    }

    pub(super) fn on_scrubbed(&mut self, now: Time, bytes: u64, is_finished: bool) {
        let pause = match self.pass_started_at.take_if(|_| is_finished) {
            Some(started_at) => {
                (now.since(started_at) * SCRUB_REST_FACTOR).clamp(MIN_SCRUB_REST, MAX_SCRUB_REST)
            }
            None => Duration::from_secs_f64(
                bytes.max(MIN_SCRUB_STEP_BYTES) as f64 / SCRUB_BYTES_PER_SECOND,
            ),
        };
        self.scrub_at = Some(now + pause);
    }
}

/// What is known to be wrong with the files, apart from snapshots.
#[derive(Debug, Default)]
pub(super) struct FileDamage {
    log: Option<LogDamage>,
    /// Whether the work that `log` calls for was submitted since the last check.
    has_tried_remedy: bool,
    /// Why a small file couldn't be written again.
    rewrite_error: Option<String>,
    /// Whether a read for another node or a client has failed since the log was last found intact.
    has_read_error: bool,
    has_transferred_leadership: bool,
    /// The members' reads that have failed, each with its ticket and its first entry. They wait for
    /// the next check, since the core repeats a read at once.
    failed_reads: Vec<(Member, u64, Index)>,
    /// Until when a shutdown keeps the log open, for its last check or for a repair.
    pub(super) stop_delayed_until: Option<Time>,
    /// The latest that it may be.
    stop_deadline: Time,
}

impl Log {
    /// Checks the files at the start of a shutdown, since the memory may have the only copy of some
    /// data. The log stays open until they are intact, or until `deadline`.
    pub(crate) fn check_before_stop(&mut self, now: Time, deadline: Time) {
        let checks = &mut self.files.checks;
        checks.check_now(now);
        checks.thorough_check_at = now;
        checks.last_check = checks.check_at.and(Some(LastCheck::Queued));
        // Intact files must leave a slow disk enough time to close the log.
        self.damage.stop_delayed_until = Some(now + deadline.since(now) / 4);
        self.damage.stop_deadline = deadline;
    }

    pub(crate) fn release_stop_if_repaired(&mut self, now: Time, has_lost_snapshot: bool) {
        let damage = &mut self.damage;
        let Some(until) = damage.stop_delayed_until else { return };
        let until = if has_lost_snapshot || damage.log.is_some() || damage.rewrite_error.is_some() {
            Some(damage.stop_deadline)
        } else {
            self.files.checks.last_check.map(|_| until)
        };
        damage.stop_delayed_until = until.filter(|until| now < *until);
    }

    /// Handles everything but the lost snapshots.
    pub(super) fn on_files_checked(&mut self, consensus: &mut RaftHandle, check: &FileCheck) {
        self.files.finish_task();
        self.files.checks.last_check.take_if(|check| *check == LastCheck::Running);
        self.files.set_needs_spares(check.needs_spares);
        let mut report_repair = |detail| {
            consensus.emit_event(NodeEvent::Plain(LogEvent::FileRepaired, detail));
        };
        for name in &check.rewritten {
            report_repair(format!("the file {name} was missing or damaged, and is written again"));
        }
        let damage = &mut self.damage;
        match (mem::replace(&mut damage.log, check.log_damage.clone()), &damage.log) {
            (Some(old), None) => {
                report_repair(format!(
                    "{}; a snapshot has replaced that part of the log",
                    old.description
                ));
            }
            (old, Some(new))
                if old.as_ref().is_none_or(|old| old.description != new.description) =>
            {
                consensus.emit_event(NodeEvent::ReadFailed(new.description.clone()));
            }
            _ => {}
        }
        damage.has_tried_remedy = false;
        damage.has_read_error &= damage.log.is_some();
        damage.rewrite_error = check.rewrite_error.as_ref().map(ToString::to_string);
        for (peer, ticket, first) in mem::take(&mut damage.failed_reads) {
            consensus.handle(Input::LogRead { peer, ticket, first, entry_sizes: Vec::new() });
        }
    }

    /// Takes the next step towards a log without its damaged segment. `covered` is the last entry
    /// that may be discarded. Returns the entry that a new snapshot must cover first, if any.
    pub(crate) fn repair(&mut self, covered: Index) -> Option<Index> {
        match self.damage.log.as_ref()?.remedy {
            LogRemedy::DiscardThrough(last) if last > covered => return Some(last),
            _ if mem::replace(&mut self.damage.has_tried_remedy, true) => {}
            LogRemedy::DiscardThrough(last) => self.files.checks.discard_through = Some(last),
            LogRemedy::CloseSegment(ordinal) => {
                self.queue_metadata(MetadataUpdate::CloseSegment(ordinal));
            }
        }
        None
    }

    /// Finds out at once what the next step of a repair is.
    pub(super) fn on_segments_changed(&mut self, now: Time) {
        if self.damage.log.is_some() {
            self.files.checks.check_now(now);
        }
    }

    /// Handles a failed read on behalf of another node or a client. This node doesn't need the data
    /// itself, and may be one of the few nodes left, so it keeps running.
    ///
    /// A leader transfers leadership, because other nodes fetch their data from the leader. It does
    /// so only once: the other nodes may have corrupt data too, and a node that is rebuilding its
    /// log needs a stable leader.
    pub(super) fn on_foreign_read_error(
        &mut self,
        consensus: &mut RaftHandle,
        error: &StorageError,
    ) {
        self.damage.has_read_error = true;
        consensus.emit_event(NodeEvent::ReadFailed(error.to_string()));
        if !mem::replace(&mut self.damage.has_transferred_leadership, true)
            && consensus.is_active_leader()
        {
            consensus.transfer_leadership(RoleChangeReason::ReadFailed);
        }
    }

    pub(super) fn postpone_failed_read(&mut self, peer: Member, ticket: u64, first: Index) {
        self.damage.failed_reads.push((peer, ticket, first));
    }

    pub(crate) const fn is_full_or_corrupt(&self) -> bool {
        self.writes.is_disk_full() || self.damage.has_read_error
    }

    /// What has yet to be repaired. `lost_snapshot` describes a snapshot that is part of that.
    pub(crate) fn describe_damage(&self, lost_snapshot: Option<String>) -> Option<String> {
        let small_file = self.damage.rewrite_error.as_ref().map(|error| {
            format!("a file is missing or damaged, and can't be written again: {error}")
        });
        let log = self.damage.log.as_ref().map(|damage| damage.description.clone());
        small_file.or(log).or(lost_snapshot)
    }

    pub(crate) fn file_problem(&self, lost_snapshot: Option<String>) -> Option<HealthProblem> {
        let message = format!(
            "{}. The node is replacing the file from its memory, for which it may need free space \
             and a leader. Don't stop it until then",
            self.describe_damage(lost_snapshot)?
        );
        Some((HealthCode::BadRead, message))
    }
}
