//! Follows the leader in *rounds*. Each one stores what was committed since the last.

use std::mem;
use std::time::Duration;

use raft_model::{Index, Time};

use super::copier::LogCopier;
use super::environment::{ArchiverEvent, LogHead};
use super::source::{EntryLookup, LogSource};
use super::state::ArchiverState;
use super::tail::ArchiveTail;
use super::{Archiver, retention};
use crate::file_name::EntryFingerprint;
use crate::log_file::TARGET_FILE_BYTES;
use crate::{ArchiveError, FileName};

/// After a round with so many bytes, the next one comes sooner. At full load, the leader's log holds only
/// the entries of about a second.
const BUSY_BYTES: usize = TARGET_FILE_BYTES / 2;
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// How often an idle cluster gets a file without entries. That proves that nothing has happened until
/// then, and that the target still works.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// A round that is later than this counts as an interruption, like a failure.
const MAX_ROUND_LATENESS: Duration = Duration::from_secs(5);

/// The next round must see a later log time.
const MIN_ROUND_DELAY: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct LogShipper {
    /// The last round and when it began, if it has succeeded.
    last_round: Option<(LogSource, Time)>,
    /// When this process has last stored a log file.
    last_stored_at: Option<Time>,
    /// The log time of the last round, successful or not.
    last_log_ms: Option<u64>,
    /// Whether the last round has missed an archived entry. A leader that was just deposed lacks some, too.
    suspects_rollback: bool,
}

/// What a round knows of the archive.
enum ResumePoint {
    /// The last round has archived all up to this front.
    PreviousHead(LogHead),
    /// There was an interruption, so it has listed the archive.
    ListedTail(Option<Box<ArchiveTail>>),
}

/// How the end of the archive relates to the cluster's log.
enum LogContinuity {
    /// The log continues this file. The fingerprint is that of its last entry.
    Contiguous(FileName, Option<EntryFingerprint>),
    /// The log begins later, or the timeline is new.
    Detached(Option<FileName>),
    /// Only the archive has this entry.
    Diverged(Index),
}

impl LogShipper {
    /// Stores everything that the leader has applied by now. Returns the pause until the next call.
    pub(super) fn run_round(&mut self, archiver: &Archiver) -> Result<Duration, ArchiveError> {
        let started_at = archiver.io.now();
        let (mut source, resume_point) = self.start_round(archiver, started_at)?;
        let head = source.head;
        // Log time stands still on a leader without a quorum. Another node may lead by now.
        let previous_ms = self.last_log_ms.replace(head.timestamp.log_ms);
        let has_quorum = previous_ms.is_some_and(|previous_ms| previous_ms < head.timestamp.log_ms);
        let needs_idle_file = has_quorum
            && self.last_stored_at.is_none_or(|time| started_at.since(time) >= IDLE_INTERVAL);
        let archive_end = check_continuity(archiver, &mut source, resume_point)?;
        let was_suspected = mem::replace(
            &mut self.suspects_rollback,
            matches!(archive_end, LogContinuity::Diverged(_)),
        );

        let (target, _) = archiver.current_timeline();
        let mut copier = LogCopier { archiver, target, source };
        let stored_bytes = match archive_end {
            LogContinuity::Contiguous(archive_end, _) if archive_end.last != head.last => {
                write_or_reclaim(&mut copier, |copier| copier.catch_up(archive_end))?
            }
            LogContinuity::Contiguous(archive_end, fingerprint) if needs_idle_file => {
                copier.store_idle_file(archive_end, fingerprint)?
            }
            LogContinuity::Contiguous(..) => 0,
            LogContinuity::Detached(archive_end) => write_or_reclaim(&mut copier, |copier| {
                copier.skip_to_head(archive_end).map(|()| 0)
            })?,
            LogContinuity::Diverged(lost_index) if was_suspected && has_quorum => {
                return Ok(start_timeline(archiver, lost_index));
            }
            LogContinuity::Diverged(_) if was_suspected => return Err(ArchiveError::NoLeader),
            LogContinuity::Diverged(_) => return Ok(BUSY_INTERVAL),
        };
        archiver.lock().full_since = None;
        if stored_bytes > 0 {
            self.last_stored_at = Some(started_at);
        }
        if has_quorum {
            archiver.lock().complete_at = Some((started_at, head.timestamp));
        } else if previous_ms.is_some() {
            return Err(ArchiveError::NoLeader);
        }
        self.last_round = Some((copier.source, started_at));
        let is_urgent = stored_bytes >= BUSY_BYTES || !has_quorum;
        let normal_interval = archiver.config.interval;
        let interval = if is_urgent { normal_interval.min(BUSY_INTERVAL) } else { normal_interval };
        Ok(interval.saturating_sub(archiver.io.now().since(started_at)).max(MIN_ROUND_DELAY))
    }

    fn start_round(
        &mut self,
        archiver: &Archiver,
        now: Time,
    ) -> Result<(LogSource, ResumePoint), ArchiveError> {
        let is_recent =
            |time: Time| now.since(time) <= archiver.config.interval + MAX_ROUND_LATENESS;
        let (leader, resume_point) = match self.last_round.take() {
            Some((source, time)) if is_recent(time) && !archiver.state().needs_tail_refresh => {
                (source.leader, ResumePoint::PreviousHead(source.head))
            }
            _ => (
                archiver.find_leader()?,
                ResumePoint::ListedTail(ArchiveTail::list(archiver)?.map(Box::new)),
            ),
        };
        Ok((LogSource::new(leader)?, resume_point))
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
    if matches!(resume_point, ResumePoint::PreviousHead(previous) if (previous.last, previous.last_time) == (last, last_time))
        && let Some(fingerprint) = last_file.tag.fingerprint()
    {
        return Ok(LogContinuity::Contiguous(last_file, Some(fingerprint)));
    }
    // After an interruption, the next entries may follow another that has taken the place of the last one.
    let is_trusted = matches!(resume_point, ResumePoint::PreviousHead(_)) || last_file.last == last;
    Ok(match source.find_last_entry(&last_file)? {
        EntryLookup::Found(fingerprint) => LogContinuity::Contiguous(last_file, Some(fingerprint)),
        EntryLookup::Compacted if last_file.last == compacted && is_trusted => {
            LogContinuity::Contiguous(last_file, None)
        }
        EntryLookup::Compacted => LogContinuity::Detached(Some(last_file)),
        EntryLookup::Absent => LogContinuity::Diverged(last_file.last.index),
    })
}

/// If the target is too full for a write, this tries to make room for the next round.
fn write_or_reclaim(
    copier: &mut LogCopier<'_>,
    write: impl FnOnce(&mut LogCopier<'_>) -> Result<usize, ArchiveError>,
) -> Result<usize, ArchiveError> {
    let result = write(copier);
    if result.as_ref().is_err_and(ArchiveError::is_storage_full) {
        retention::reclaim_space(copier)?;
    }
    result
}

/// Returns the pause until its first round.
fn start_timeline(archiver: &Archiver, lost_index: Index) -> Duration {
    let timeline = archiver.state().timeline + 1;
    *archiver.lock() = ArchiverState::for_timeline(timeline);
    archiver.io.emit_event(ArchiverEvent::RolledBack { lost: lost_index, timeline });
    BUSY_INTERVAL
}
