//! Point-in-time recovery: loads a full backup and replays log files up to a restore point.
//!
//! A *recovery window* is a full backup with the contiguous entries after it. It ends at a gap or a
//! hole.
//!
//! A log file's name says that it covers the entries in `(after, last]`. A *restore point* is an
//! index or a wall-clock time, and `point.cmp_moment(..)` is `Less` if the point is before the
//! entry.

use std::cmp::Ordering;
use std::io::ErrorKind;
use std::ops::ControlFlow;

use raft_model::log_target;
use raft_model::{Index, LogTime};

use super::chronology::LocatedPoint;
use super::entry_time::EntryTimeResolver;
use super::error::{ArchiveError, FileError, FileErrorKind};
use super::file_name::FileName;
use super::log_file::LogFile;
use super::reader::{Decrypt, LogFileReader};
use super::replayer::{Replayable, Replayer};
use super::timeline::Timeline;
use super::timestamp::{DualTimestamp, RestorePoint};

#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RestoreOutcome {
    pub timeline: u32,
    /// The last restored entry, and when it was created.
    pub index: Index,
    pub timestamp: DualTimestamp,
    /// The log time at the restore point, if that is after the last restored entry.
    pub idle_until: Option<LogTime>,
    /// Whether the next entry's time is uncertain, and may be before the requested time.
    pub may_lack_entries: bool,
}

/// An in-progress replay of the log files after a full backup.
struct LogReplay<'a, M> {
    replayer: &'a mut Replayer<M>,
    point: LocatedPoint,
    time_resolver: EntryTimeResolver<'a>,
    outcome: RestoreOutcome,
    file_errors: Vec<FileError>,
}

/// Brings the replayer to the state at `until`, or else to the newest state. `progress` receives
/// the number of log files read so far and the number needed.
pub fn restore<M: Replayable>(
    timelines: &[Timeline],
    until: Option<RestorePoint>,
    decryptor: &dyn Decrypt,
    replayer: &mut Replayer<M>,
    progress: &mut dyn FnMut(usize, usize),
) -> Result<RestoreOutcome, ArchiveError> {
    let timeline = Timeline::select(timelines, until)?;
    let chronology = &timeline.chronology;
    let point = match until {
        Some(point) => timeline.locate(point)?.expect("the chosen timeline contains the point"),
        None => newest_point(timeline)?,
    };
    if until.is_none() && timelines.iter().any(|later| later.number() > timeline.number()) {
        log::warn!(target: log_target::ARCHIVE,
            "the nodes were rolled back after this state, and the newer timeline has no full \
             backup"
        );
    }
    let backup = load_full_backup(timeline, &point, replayer)?;
    let outcome = RestoreOutcome {
        timeline: timeline.number(),
        index: backup.last.index,
        timestamp: chronology.reading_of(&backup).timestamp,
        idle_until: None,
        may_lack_entries: false,
    };
    let replay = LogReplay {
        replayer,
        point,
        time_resolver: EntryTimeResolver::new(chronology),
        outcome,
        file_errors: Vec::new(),
    };
    let mut restored = replay.replay_logs(timeline, decryptor, progress)?;
    let end_time = chronology.time_of(&point.window.last_file);
    if let RestorePoint::Time(time) = until.unwrap_or(RestorePoint::Time(end_time)) {
        restored.idle_until =
            Some(restored.timestamp.log_time() + time.since(restored.timestamp.wall));
    }
    Ok(restored)
}

/// Returns the end of the newest recovery window. Fails if a hole follows it, so that it isn't
/// mistaken for the newest archived state.
fn newest_point(timeline: &Timeline) -> Result<LocatedPoint, ArchiveError> {
    let Timeline { catalog, chronology, .. } = timeline;
    let newest = catalog.recovery_windows().pop().expect("the timeline has a full backup");
    let last_index = newest.last_file.last.index;
    if let Some((first_missing, next_file)) =
        catalog.holes().into_iter().find(|(first_missing, _)| *first_missing == last_index.next())
    {
        let file_errors = vec![FileError::hole(first_missing, &next_file)];
        let last_restorable = Some((last_index, chronology.time_of(&newest.last_file)));
        return Err(ArchiveError::Unrestorable {
            point: RestorePoint::Entry(first_missing),
            file_errors,
            last_restorable,
        });
    }
    if catalog.gaps.iter().any(|gap| gap.last.index > last_index) {
        log::warn!(target: log_target::ARCHIVE,
            "a gap follows entry {last_index}, and the entries after it can't be restored without \
             a full backup"
        );
    }
    Ok(LocatedPoint::entry(last_index, newest))
}

/// Whether `point` is before, at or after the end of a file.
fn cmp_file(timeline: &Timeline, point: &LocatedPoint, name: &FileName) -> Ordering {
    point.cmp_moment(name.last.index, timeline.chronology.reading_of(name).timestamp)
}

/// Loads the last full backup before `point`. If it is invalid, falls back to earlier ones.
fn load_full_backup<M: Replayable>(
    timeline: &Timeline,
    point: &LocatedPoint,
    replayer: &mut Replayer<M>,
) -> Result<FileName, ArchiveError> {
    let is_before_point = |backup: &&FileName| {
        point.window.indexes().contains(&backup.last.index)
            && cmp_file(timeline, point, backup).is_ge()
    };
    let mut file_errors = Vec::new();
    let mut backups = timeline.catalog.full_backups.iter().rev().filter(is_before_point).peekable();
    while let Some(backup) = backups.next() {
        let has_fallback = backups.peek().is_some();
        let error = match replayer.load(&timeline.target, backup) {
            Ok(Ok(())) => return Ok(*backup),
            Ok(Err(error)) => error,
            Err(error) if has_fallback && error.is_storage_error(ErrorKind::PermissionDenied) => {
                FileError::new(FileErrorKind::Missing, backup, "this user may not read it")
            }
            Err(error) => return Err(error),
        };
        log::warn!(target: log_target::ARCHIVE, "{error}");
        file_errors.push(error);
    }
    Err(ArchiveError::Unrestorable { point: point.point, file_errors, last_restorable: None })
}

impl<M: Replayable> LogReplay<'_, M> {
    fn replay_logs(
        mut self,
        timeline: &Timeline,
        decryptor: &dyn Decrypt,
        progress: &mut dyn FnMut(usize, usize),
    ) -> Result<RestoreOutcome, ArchiveError> {
        let point @ LocatedPoint { window, .. } = self.point;
        if point.cmp_moment(self.outcome.index, self.outcome.timestamp).is_le() {
            return Ok(self.outcome);
        }
        let later_logs = timeline.catalog.logs_from(self.outcome.index).copied();
        let names: Vec<FileName> =
            later_logs.filter(|name| name.after <= window.last_file.last.index).collect();
        let reaches_point = |name: &FileName| cmp_file(timeline, &point, name).is_le();
        let needed_file_count = names.iter().position(reaches_point).unwrap_or(names.len());
        let mut reader = LogFileReader::new(&timeline.target, decryptor, &names);
        while let Some(result) = reader.next_from(self.outcome.index)? {
            progress(names.len() - reader.unread_file_count(), needed_file_count);
            match result {
                // Another archiver's file may have the same entries.
                Err(error) => self.file_errors.push(error),
                Ok(file) if file.name.last.index < self.outcome.index => {}
                Ok(file) if self.replayer.can_apply(&file.name) => {
                    if self.replay_file(&file)?.is_break() {
                        return Ok(self.outcome);
                    }
                }
                Ok(_) => break,
            }
        }
        if self.outcome.index < window.last_file.last.index {
            return Err(self.unrestorable_error());
        }
        // The window ended while the archiver was catching up, so its end time is too late.
        Ok(RestoreOutcome { may_lack_entries: true, ..self.outcome })
    }

    /// Applies a file's entries up to the restore point. Returns `Break` once the point is reached.
    fn replay_file(&mut self, file: &LogFile) -> Result<ControlFlow<()>, ArchiveError> {
        self.time_resolver.start_file(file);
        let mut next_outcome = self.outcome;
        for entry in file.iter().filter(|entry| entry.id().index > self.outcome.index) {
            let index = entry.id().index;
            // An entry's wall-clock time is only known within bounds. Restore the entry only if it
            // certainly isn't after the point.
            let bounds = self.time_resolver.resolve(entry, file);
            let cmp_time =
                |time| self.point.cmp_moment(index, DualTimestamp::new(time, entry.time()));
            if cmp_time(bounds.latest).is_lt() {
                next_outcome.may_lack_entries = cmp_time(bounds.earliest).is_ge();
                break;
            }
            next_outcome.index = index;
            next_outcome.timestamp = DualTimestamp::new(bounds.latest, entry.time());
        }
        if let Err(error) = self.replayer.advance(file, next_outcome.index)? {
            self.file_errors.push(error);
            return Err(self.unrestorable_error());
        }
        self.outcome = next_outcome;
        let last_index = file.name.last.index;
        let complete_until =
            DualTimestamp { wall: self.time_resolver.finish_file(file), ..file.name.timestamp };
        let has_reached_point = next_outcome.index < last_index
            || self.point.cmp_moment(last_index, complete_until).is_le();
        Ok(if has_reached_point { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }

    fn unrestorable_error(&mut self) -> ArchiveError {
        let last_restorable = Some((self.outcome.index, self.outcome.timestamp.wall));
        ArchiveError::Unrestorable {
            point: self.point.point,
            file_errors: std::mem::take(&mut self.file_errors),
            last_restorable,
        }
    }
}
