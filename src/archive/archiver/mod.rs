//! The archiver, which continuously copies a cluster's data to an archive on a *target* (the backup
//! storage). It has no local state: the file names in the archive show where to resume.
//!
//! Each task has its own thread, so that no task delays the newest entries:
//!
//! - `log_shipper` stores the entries that the leader has committed;
//! - `full_backups` stores snapshots;
//! - `audit` checks that the target still has all files needed to restore the current state;
//! - `merge` combines small files;
//! - `retention` deletes expired files;
//! - a final task reports the shared `state` to the nodes.

mod audit;
mod copier;
mod dating;
mod environment;
mod file_sizes;
mod full_backups;
mod log_shipper;
mod merge;
mod retention;
mod retention_period;
mod source;
mod state;
mod tail;

use std::io::{ErrorKind, Write};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use raft_model::log_target;
use raft_model::{Index, LogId};

pub use self::environment::{ArchiverEvent, ArchiverIo, ByteSink, LeaderConnection, LogHead};
use self::file_sizes::FileSizes;
use self::full_backups::FullBackupScheduler;
use self::log_shipper::LogShipper;
use self::merge::LogMerger;
use self::retention_period::RetentionPeriod;
use self::state::ArchiverState;
use super::file_name::{FileTag, hour_directory};
use super::target::ListedFile;
use super::{
    ArchiveError, ArchiveTarget, Catalog, ClusterHash, DualTimestamp, FULL_BACKUP_DIR, FileKind,
    FileName, KeySetId, WallTime,
};

/// The initial and the maximum retry delay. The delay doubles after each failure.
type Backoff = (Duration, Duration);

/// For tasks that are cheap to retry.
const SHORT_BACKOFF: Backoff = (Duration::from_millis(100), Duration::from_secs(1));

/// For expensive tasks: each full backup attempt, for example, makes all nodes take a snapshot.
const LONG_BACKOFF: Backoff = (Duration::from_secs(2), Duration::from_secs(300));

/// How many hourly directories are listed in parallel. Each may have thousands of files.
const PARALLEL_LISTINGS: usize = 8;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub struct ArchiverConfig {
    /// How often the new entries are stored.
    pub shipping_interval: Duration,
    pub full_backup_interval: Duration,
    /// With `None`, the period that the archive records applies.
    pub retention_period: Option<Duration>,
    /// The number of small files that are merged into one. A value below 2 disables merging.
    pub files_per_merge: usize,
    /// Identifies the public keys for which files are encrypted. `None` without encryption.
    pub key_set: Option<KeySetId>,
    /// Whether an encrypted archive may be continued without encryption.
    pub allows_plaintext: bool,
    /// Identifies this archiver process. Chosen at random on each start.
    pub id: u32,
}

/// A task that runs until it hits a fatal error.
pub type ArchiverTask = fn(&Archiver) -> ArchiveError;

/// The context that all tasks share. After `Archiver::start`, the caller runs each of
/// `Archiver::TASKS` on its own thread.
pub struct Archiver {
    io: Box<dyn ArchiverIo>,
    archive: ArchiveTarget,
    config: ArchiverConfig,
    cluster_hash: ClusterHash,
    state: Mutex<ArchiverState>,
    sizes: Mutex<FileSizes>,
    retention_period: Mutex<RetentionPeriod>,
}

impl Archiver {
    pub const TASKS: [ArchiverTask; 6] = [
        Archiver::ship_log,
        |archiver| archiver.run_task(LONG_BACKOFF, FullBackupScheduler::store_if_due),
        |archiver| archiver.run_task(SHORT_BACKOFF, |(), archiver| audit::run(archiver)),
        |archiver| archiver.run_task(LONG_BACKOFF, LogMerger::merge_next),
        |archiver| archiver.run_task(LONG_BACKOFF, |(), archiver| retention::run(archiver)),
        |archiver| archiver.run_task(SHORT_BACKOFF, |(), archiver| Ok(archiver.report_status())),
    ];

    /// Waits for the cluster, and checks that this archiver may continue the archive.
    pub fn start(
        io: Box<dyn ArchiverIo>,
        archive: ArchiveTarget,
        config: ArchiverConfig,
    ) -> Result<Archiver, ArchiveError> {
        let cluster_hash = with_retries(&*io, SHORT_BACKOFF, || io.find_leader())?.cluster_hash();
        let archiver = Archiver {
            io,
            archive,
            config,
            cluster_hash,
            state: Mutex::default(),
            sizes: Mutex::default(),
            retention_period: Mutex::default(),
        };
        let last_index =
            with_retries(&*archiver.io, SHORT_BACKOFF, || tail::check_archive(&archiver))?;
        archiver.io.emit_event(ArchiverEvent::Started { after: last_index });
        Ok(archiver)
    }

    /// Makes the archiver report the archive as broken until there is a full backup, even though
    /// the archive looks new.
    pub fn expect_full_backup(&self) {
        self.lock_state().had_full_backup = true;
    }

    /// Runs the log shipping task until it hits a fatal error.
    pub fn ship_log(&self) -> ArchiveError {
        self.run_task(SHORT_BACKOFF, |shipper: &mut LogShipper, archiver| {
            let delay = shipper.run_round(archiver);
            delay.inspect_err(|_| archiver.lock_state().last_failure_at = Some(archiver.io.now()))
        })
    }

    /// Stores one full backup now, regardless of the schedule. [`Archiver::ship_log`] must be
    /// running concurrently.
    pub fn store_full_backup(&self) -> Result<(), ArchiveError> {
        // Wait until the log shipper has caught up with the committed entries.
        full_backups::wait_until(self, |state| state.complete_at.is_some())?;
        full_backups::store(self, || audit::refresh(self)).map(drop)
    }

    /// Runs `step` in a loop, with retries. Each call returns the delay until the next.
    fn run_task<T: Default>(
        &self,
        backoff: Backoff,
        step: fn(&mut T, &Archiver) -> Result<Duration, ArchiveError>,
    ) -> ArchiveError {
        let mut task_state = T::default();
        loop {
            let delay = with_retries(&*self.io, backoff, || step(&mut task_state, self));
            if let Err(error) = delay.and_then(|delay| self.io.sleep(delay)) {
                return error;
            }
        }
    }

    /// Sends the status to the nodes, without retries: a node that misses a report gets the next
    /// one.
    fn report_status(&self) -> Duration {
        self.io.report_status(&|| self.state().status(&self.config, self.io.now()));
        if self.lock_state().poll_caught_up(&self.config, self.io.now()) {
            self.io.emit_event(ArchiverEvent::CaughtUp);
        }
        REPORT_INTERVAL.min(2 * self.config.shipping_interval)
    }

    fn lock_state(&self) -> MutexGuard<'_, ArchiverState> {
        self.state.lock().expect("the state mutex isn't poisoned")
    }

    fn lock_sizes(&self) -> MutexGuard<'_, FileSizes> {
        self.sizes.lock().expect("the sizes mutex isn't poisoned")
    }

    fn lock_retention_period(&self) -> MutexGuard<'_, RetentionPeriod> {
        self.retention_period.lock().expect("the retention mutex isn't poisoned")
    }

    /// Returns a copy of the shared state.
    fn state(&self) -> ArchiverState {
        *self.lock_state()
    }

    /// Updates the shared state, unless the archiver has moved on from `target`'s timeline in the
    /// meantime.
    fn update_state(&self, target: &ArchiveTarget, update: impl FnOnce(&mut ArchiverState)) {
        let mut state = self.lock_state();
        if state.timeline == target.timeline() {
            update(&mut state);
        }
    }

    /// Returns the current timeline's target and state.
    fn current_timeline(&self) -> (ArchiveTarget, ArchiverState) {
        let state = self.state();
        (self.archive.with_timeline(state.timeline), state)
    }

    fn find_leader(&self) -> Result<Box<dyn LeaderConnection>, ArchiveError> {
        let leader = self.io.find_leader()?;
        self.check_cluster(leader.cluster_hash())?;
        Ok(leader)
    }

    /// Fails if `actual` identifies another cluster. A new, empty cluster must never cause a lost
    /// cluster's archive to expire.
    fn check_cluster(&self, actual: ClusterHash) -> Result<(), ArchiveError> {
        if actual == self.cluster_hash {
            Ok(())
        } else {
            Err(ArchiveError::ClusterMismatch(self.archive.to_string()))
        }
    }

    /// Builds the name of a file that covers the entries in `(after, last]`.
    fn file_name(
        &self,
        kind: FileKind,
        after: Index,
        last: LogId,
        timestamp: DualTimestamp,
        tag: FileTag,
    ) -> FileName {
        let key_set = self.config.key_set.filter(|_| kind.has_content());
        FileName { kind, after, last, timestamp, cluster_hash: self.cluster_hash, tag, key_set }
    }

    /// Stores the bytes that `produce` writes to its sink. The file only becomes visible once all
    /// of them are durable.
    fn store_file(
        &self,
        target: &ArchiveTarget,
        name: &FileName,
        produce: impl FnOnce(ByteSink<'_>) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let write_error = |error| target.write_error(name, error);
        let mut upload = target.create(name).map_err(write_error)?;
        // The originals in a merged file are encrypted already.
        if name.is_encrypted() && !name.tag.is_merged() {
            upload = self.io.encrypt(upload).map_err(write_error)?;
        }
        produce(&mut |bytes| upload.write_all(bytes).map_err(write_error))?;
        let bytes = upload.finish().map_err(write_error)?;
        self.lock_sizes().record(name, bytes, self.io.now());
        Ok(())
    }

    /// Stores an empty marker file that refers to a full backup.
    fn store_marker(
        &self,
        target: &ArchiveTarget,
        kind: FileKind,
        backup: &FileName,
    ) -> Result<(), ArchiveError> {
        let marker =
            self.file_name(kind, backup.after, backup.last, backup.timestamp, FileTag::NONE);
        self.store_file(target, &marker, |_| Ok(()))
    }

    /// Lists this cluster's files in a directory. Skips an unreadable hour before the newest full
    /// backup, since the current state doesn't depend on it.
    fn list_files(
        &self,
        target: &ArchiveTarget,
        directory: &str,
    ) -> Result<Vec<ListedFile>, ArchiveError> {
        let mut files = match target.list_with_sizes(directory) {
            Err(error) if error.is_storage_error(ErrorKind::PermissionDenied) => {
                let names = names_of(&self.list_backup_files(target)?);
                let newest = names.iter().rfind(|name| name.kind == FileKind::FullBackup);
                let first_hour = newest.map(|backup| hour_directory(backup.timestamp.wall));
                if first_hour.is_none_or(|hour| directory >= hour.as_str()) {
                    return Err(error);
                }
                log::warn!(target: log_target::ARCHIVE,
                    "{error}; skipping it, since it is older than the newest full backup"
                );
                Vec::new()
            }
            result => result?,
        };
        files.retain(|file| file.name.cluster_hash == self.cluster_hash);
        Ok(files)
    }

    /// Lists the full backups and their markers. Fails if the archive belongs to another cluster.
    fn list_backup_files(&self, target: &ArchiveTarget) -> Result<Vec<ListedFile>, ArchiveError> {
        let mut files = target.list_with_sizes(FULL_BACKUP_DIR)?;
        let backups = Catalog::from_names(names_of(&files)).full_backups;
        backups.iter().try_for_each(|backup| self.check_cluster(backup.cluster_hash))?;
        files.retain(|file| file.name.cluster_hash == self.cluster_hash);
        Ok(files)
    }

    /// Lists the log files and gaps that end with the entry `min_index` or later, in the hours from
    /// `since` onward. If a clock was set back, only a listing without `since` finds all of them.
    fn list_logs(
        &self,
        target: &ArchiveTarget,
        since: Option<WallTime>,
        min_index: Index,
    ) -> Result<Vec<ListedFile>, ArchiveError> {
        let first_hour = since.map(hour_directory).unwrap_or_default();
        let mut hours = target.list_hour_directories()?;
        hours.retain(|hour| *hour >= first_hour);
        let is_wanted =
            |file: &ListedFile| file.name.last.index >= min_index && !file.name.is_step_marker();
        let mut files = Vec::new();
        for hours in hours.chunks(PARALLEL_LISTINGS) {
            let listings = target.parallel_map(hours, |hour| self.list_files(target, hour))?;
            files.extend(listings.into_iter().flatten().filter(is_wanted));
        }
        Ok(files)
    }

    /// Returns the names of the files that aren't known to be damaged.
    fn intact_names(&self, files: &[ListedFile]) -> Vec<FileName> {
        let sizes = self.lock_sizes();
        files
            .iter()
            .filter(|file| sizes.find_damage(file).is_none())
            .map(|file| file.name)
            .collect()
    }
}

fn names_of(files: &[ListedFile]) -> Vec<FileName> {
    files.iter().map(|file| file.name).collect()
}

/// Retries `attempt` with backoff until it succeeds or fails with a fatal error.
fn with_retries<T>(
    io: &dyn ArchiverIo,
    (mut backoff, max_backoff): Backoff,
    mut attempt: impl FnMut() -> Result<T, ArchiveError>,
) -> Result<T, ArchiveError> {
    loop {
        match attempt() {
            Err(error) if !error.is_fatal() => {
                log::warn!(target: log_target::ARCHIVE, "{error}; trying again")
            }
            result => return result,
        }
        io.sleep(backoff)?;
        backoff = (2 * backoff).min(max_backoff);
    }
}
