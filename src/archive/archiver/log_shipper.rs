//! Ships the leader's log to the archive in *rounds*. Each round stores the entries committed since
//! the previous one. The *head* is the newest end of the leader's applied log, and the *tail* is
//! the end of the archive.
//!
//! A round first checks that the cluster still has the last archived entry, by its fingerprint. If
//! not, the nodes were rolled back, and a new timeline starts.

use std::mem;
use std::time::Duration;

use raft_model::{Index, Time, log_target};

use super::Archiver;
use super::copier::LogCopier;
use super::environment::{ArchiverEvent, LogHead};
use super::source::{EntryLookup, LogSource};
use super::state::ArchiverState;
use super::tail::ArchiveTail;
use crate::file_name::EntryFingerprint;
use crate::log_file::TARGET_FILE_BYTES;
use crate::{ArchiveError, FileName};

/// After a round that stores this many bytes, the next round starts sooner. At full load, the
/// leader's log holds only about a second of entries.
const BUSY_ROUND_BYTES: usize = TARGET_FILE_BYTES / 2;
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// How often an empty log file is stored for an idle cluster. It proves that nothing was written
/// until then, and that the target still works.
const IDLE_FILE_INTERVAL: Duration = Duration::from_secs(30);

/// A round that is delayed by more than this counts as an interruption, as a failure does.
const MAX_ROUND_LATENESS: Duration = Duration::from_secs(5);

/// The minimum delay between rounds, so that the next round sees a later log time.
const MIN_ROUND_DELAY: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct LogShipper {
    /// The source and start time of the last round, if it succeeded.
    last_round: Option<(LogSource, Time)>,
    /// When this process last stored a log file.
    last_stored_at: Option<Time>,
    /// The log time of the last round, successful or not.
    last_log_ms: Option<u64>,
    /// Whether the leader lacked an archived entry in the last round. That alone doesn't prove a
    /// rollback: a just-deposed leader lacks entries too.
    suspects_rollback: bool,
}

/// The position in the archive from which a round resumes.
enum ResumePoint {
    /// The previous round archived everything up to this log head.
    PreviousHead(LogHead),
    /// There was an interruption, so the end of the archive was listed again.
    ListedTail(Option<Box<ArchiveTail>>),
}

/// How the end of the archive relates to the cluster's log.
enum LogContinuity {
    /// The log continues this file. The fingerprint belongs to the file's last entry.
    Contiguous(FileName, Option<EntryFingerprint>),
    /// The log starts after the end of the archive, or the timeline is new.
    Detached(Option<FileName>),
    /// The archive has this entry, but the cluster doesn't.
    Diverged(Index),
}

impl LogShipper {
    /// Stores all entries that the leader has applied so far. Returns the delay until the next
    /// call.
    pub(super) fn run_round(&mut self, archiver: &Archiver) -> Result<Duration, ArchiveError> {
        let started_at = archiver.io.now();
        let (mut source, resume_point) = self.start_round(archiver, started_at)?;
        let head = source.head;
        // Log time stops on a leader without a quorum, which may have been deposed. So the leader
        // is known to have a quorum only if its log time has advanced since the previous round. The
        // first round has nothing to compare with.
        let previous_log_ms = self.last_log_ms.replace(head.timestamp.log_ms);
        let has_quorum =
            previous_log_ms.is_some_and(|previous_log_ms| previous_log_ms < head.timestamp.log_ms);
        let needs_idle_file = has_quorum
            && self.last_stored_at.is_none_or(|time| started_at.since(time) >= IDLE_FILE_INTERVAL);
        let continuity = check_continuity(archiver, &mut source, resume_point)?;
        let was_suspected = mem::replace(
            &mut self.suspects_rollback,
            matches!(continuity, LogContinuity::Diverged(_)),
        );

        let (target, _) = archiver.current_timeline();
        let mut copier = LogCopier { archiver, target, source };
        let stored_bytes = match continuity {
            LogContinuity::Contiguous(last_file, _) if last_file.last != head.last => {
                copier.catch_up(last_file).inspect_err(|error| report_if_full(archiver, error))?
            }
            LogContinuity::Contiguous(last_file, fingerprint) if needs_idle_file => {
                copier.store_idle_file(last_file, fingerprint)?
            }
            LogContinuity::Contiguous(..) => 0,
            LogContinuity::Detached(last_file) => {
                copier
                    .skip_to_head(last_file)
                    .inspect_err(|error| report_if_full(archiver, error))?;
                0
            }
            // A rollback is certain only if it is seen in two consecutive rounds, and the leader
            // has a quorum.
            LogContinuity::Diverged(lost_index) if was_suspected && has_quorum => {
                return Ok(start_timeline(archiver, lost_index));
            }
            LogContinuity::Diverged(_) if was_suspected => return Err(ArchiveError::NoLeader),
            LogContinuity::Diverged(_) => return Ok(BUSY_INTERVAL),
        };
        archiver.lock_state().is_target_full = false;
        if stored_bytes > 0 {
            self.last_stored_at = Some(started_at);
        }
        if has_quorum {
            archiver.lock_state().complete_at = Some((started_at, head.timestamp));
        } else if previous_log_ms.is_some() {
            return Err(ArchiveError::NoLeader);
        }
        self.last_round = Some((copier.source, started_at));
        let is_urgent = stored_bytes >= BUSY_ROUND_BYTES || !has_quorum;
        let normal_interval = archiver.config.shipping_interval;
        let interval = if is_urgent { normal_interval.min(BUSY_INTERVAL) } else { normal_interval };
        Ok(interval.saturating_sub(archiver.io.now().since(started_at)).max(MIN_ROUND_DELAY))
    }

    fn start_round(
        &mut self,
        archiver: &Archiver,
        now: Time,
    ) -> Result<(LogSource, ResumePoint), ArchiveError> {
        let is_recent =
            |time: Time| now.since(time) <= archiver.config.shipping_interval + MAX_ROUND_LATENESS;
        let (leader, resume_point) = match self.last_round.take() {
            Some((source, time)) if is_recent(time) && !archiver.state().needs_tail_refresh => {
                (source.leader, ResumePoint::PreviousHead(source.head))
            }
            _ => (
                archiver.find_leader()?,
                ResumePoint::ListedTail(ArchiveTail::list(archiver)?.map(Box::new)),
            ),
        };
        Ok((LogSource::new(archiver, leader)?, resume_point))
    }
}

fn check_continuity(
    archiver: &Archiver,
    source: &mut LogSource,
    resume_point: ResumePoint,
) -> Result<LogContinuity, ArchiveError> {
    if let ResumePoint::ListedTail(Some(tail)) = &resume_point {
        if let Some(lost_index) = tail.find_lost_entry(source)? {
            return Ok(LogContinuity::Diverged(lost_index));
        }
        tail.adopt(archiver);
    }
    let Some(last_file) = archiver.state().last_file else {
        return Ok(LogContinuity::Detached(None));
    };
    let LogHead { last, last_time, compacted, .. } = source.head;
    // If the log head hasn't changed since the previous round, no lookup is needed.
    if matches!(resume_point, ResumePoint::PreviousHead(previous) if (previous.last, previous.last_time) == (last, last_time))
        && let Some(fingerprint) = last_file.tag.fingerprint()
    {
        return Ok(LogContinuity::Contiguous(last_file, Some(fingerprint)));
    }
    // A compacted entry has no fingerprint to compare, only its id. That isn't enough after an
    // interruption if newer entries exist: they may follow a different entry that has replaced the
    // last archived one.
    let is_id_sufficient =
        matches!(resume_point, ResumePoint::PreviousHead(_)) || last_file.last == last;
    Ok(match source.find_last_entry(&last_file)? {
        EntryLookup::Found(fingerprint) => LogContinuity::Contiguous(last_file, Some(fingerprint)),
        EntryLookup::Compacted if last_file.last == compacted && is_id_sufficient => {
            LogContinuity::Contiguous(last_file, None)
        }
        EntryLookup::Compacted => LogContinuity::Detached(Some(last_file)),
        EntryLookup::Absent => LogContinuity::Diverged(last_file.last.index),
    })
}

/// Raises the alarm if `error` says that the target is full.
fn report_if_full(archiver: &Archiver, error: &ArchiveError) {
    if error.is_storage_full() {
        archiver.lock_state().is_target_full = true;
        log::warn!(target: log_target::ARCHIVE,
            "{} is full: add space. A lower --keep frees only files before the newest full backup",
            archiver.archive
        );
    }
}

/// Starts a new timeline after a rollback. Returns the delay until its first round.
fn start_timeline(archiver: &Archiver, lost_index: Index) -> Duration {
    let timeline = archiver.state().timeline + 1;
    *archiver.lock_state() = ArchiverState::for_timeline(timeline);
    archiver.io.emit_event(ArchiverEvent::RolledBack { lost_index, timeline });
    BUSY_INTERVAL
}
