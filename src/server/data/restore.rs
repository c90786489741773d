//! Implements `--restore`, which bootstraps a new cluster from a snapshot file.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use raft_model::events::{LogEvent, log_event};
use raft_model::quoting::shell_quote_path;
use raft_model::{BootstrapEntry, ClusterId, SnapshotId};
use raft_state::machine::settings::Settings;
use raft_storage::{
    Disk, FileFormat, PayloadError, RestoreState, SnapshotFile, SnapshotFileError, SnapshotSink,
    StorageError,
};

use super::continuation::continuation_index;
use crate::advice::{format_with_advice, is_path_error};
use crate::driver::{MachineState, MachineType, SnapshotLoader, check_last_applied};
use crate::exit::ExitReason;

/// The feature level from which a restored cluster skips the indexes that the lost cluster may have
/// used, since clients use indexes as revisions and fencing tokens. A cluster whose stored bootstrap
/// entry has a lower level has continued right after the backup's index, and so must a late member.
const INDEX_SKIP_FEATURE_LEVEL: u32 = 10;

/// A snapshot file outside of a data directory. Its header and footer are valid.
pub(crate) struct BackupFile<D: Disk> {
    path: PathBuf,
    file: SnapshotFile<D>,
}

/// Describes the snapshot from which a new cluster is restored.
#[derive(Clone, Debug)]
pub(crate) struct RestoreInfo {
    /// The snapshot. All nodes must restore the same one.
    pub(crate) id: SnapshotId,
    /// The replicated settings in the snapshot.
    pub(crate) settings: Vec<u8>,
}

impl<D: Disk> BackupFile<D> {
    pub(crate) fn open(disk: &D, path: &Path) -> Result<BackupFile<D>, ExitReason> {
        // A pipe has the size 0, so it would look like a truncated snapshot.
        if path.metadata().is_ok_and(|file| file.file_type().is_fifo()) {
            return Err(ExitReason::Configuration(format!(
                "{}: a snapshot can't be read from a pipe; nothing was restored: save it to a \
                 file first",
                path.display()
            )));
        }
        let opened =
            SnapshotFile::open(disk, path).map_err(|error| read_error_to_exit(path, error))?;
        let file = opened.map_err(|file_error| match FileFormat::of_file(disk, path) {
            None | Some(FileFormat::Snapshot) => snapshot_error_to_exit(path, file_error),
            Some(format) => ExitReason::Configuration(format!(
                "{} isn't a snapshot: it is {format}; nothing was restored: {}",
                path.display(),
                format.advice()
            )),
        })?;
        Ok(BackupFile { path: path.to_owned(), file })
    }

    /// Reads and verifies the whole file. Also returns a note for the operator. `new_cluster_id` is
    /// the cluster id in raft.ini, if it sets one.
    pub(crate) fn load(
        self,
        new_cluster_id: Option<ClusterId>,
        machine_type: &MachineType,
    ) -> Result<(RestoreInfo, MachineState, String), ExitReason> {
        let BackupFile { path, file } = self;
        let (id, header) = (file.id(), file.header().clone());
        if new_cluster_id == Some(header.cluster) {
            return Err(ExitReason::Configuration(format!(
                "{}: this snapshot is from cluster {}, and raft.ini sets the same ClusterId; \
                 nothing was restored. The new cluster must have another id, so that it can \
                 recognise nodes of the old one: remove ClusterId from raft.ini",
                path.display(),
                header.cluster
            )));
        }
        let mut sink = SnapshotLoader::sink(machine_type);
        let read_result = file.read(&mut |payload| sink.take(payload));
        let read_result = read_result.map_err(|error| read_error_to_exit(&path, error))?;
        let load_result = read_result.and_then(|()| Ok(sink.finish()?));
        load_result.map_err(|file_error| snapshot_error_to_exit(&path, file_error))?;
        let machine = SnapshotLoader::extract_state(sink);
        check_last_applied(&machine, header.last, header.time).map_err(|detail| {
            snapshot_error_to_exit(&path, SnapshotFileError::Damaged { offset: 0, what: detail })
        })?;
        let key_count_note = match machine.0.machine_type().name {
            None => format!(", {} keys", machine.0.usage().key_count),
            Some(_) => String::new(),
        };
        let note = format!(
            "restoring {}: the state of cluster {} at entry {}{key_count_note}",
            path.display(),
            header.cluster,
            id.last,
        );
        let restore_info = RestoreInfo { id, settings: machine.0.common().settings().encode() };
        Ok((restore_info, machine, note))
    }

    /// Checks that a cluster that already exists was restored from this file. `bootstrap` is its
    /// first entry.
    pub(crate) fn check_already_restored(
        &self,
        directory: &Path,
        bootstrap: &BootstrapEntry,
    ) -> Result<(), ExitReason> {
        let bootstrap = bootstrap.bootstrap();
        if bootstrap.restored == Some(self.file.id()) {
            return Ok(());
        }
        Err(ExitReason::Rejected(format!(
            "{}: this directory belongs to cluster {}, which wasn't restored from {}; nothing was \
             changed. --restore creates a new cluster in empty directories: give every node a \
             new one, or start this node without --restore",
            directory.display(),
            bootstrap.cluster,
            self.path.display()
        )))
    }
}

/// Builds the new cluster's initial snapshot from the state in the backup. All nodes compute the
/// same result, because the wall-clock time comes from the bootstrap entry.
pub(super) fn initial_snapshot(
    mut machine: MachineState,
    bootstrap: &BootstrapEntry,
) -> RestoreState {
    let initial_settings = Settings::decode_bootstrap(&bootstrap.bootstrap().settings);
    if initial_settings.is_ok_and(|(_, level)| level >= Some(INDEX_SKIP_FEATURE_LEVEL)) {
        let index = continuation_index(machine.0.common().applied().index, bootstrap.time());
        machine = machine.advance_to(index);
    } else {
        let detail = "the restore began at a feature level below 10, so revisions and \
                      fencing tokens of the lost cluster will be reused";
        log_event!(LogEvent::IndexesReused; detail);
    }
    let last_applied = machine.0.common().applied();
    let time = machine.0.common().log_time();
    let source = Box::new(machine.0.snapshot_image(machine.0.state_hash()));
    let sink: Box<dyn SnapshotSink> = Box::new(SnapshotLoader::Loaded(machine));
    RestoreState { last: last_applied, time, source, sink }
}

fn read_error_to_exit(path: &Path, error: StorageError) -> ExitReason {
    let path = path.display();
    match error {
        StorageError::Disk { source, .. } if is_path_error(&source) => {
            ExitReason::Configuration(format!(
                "{path}: {source}; nothing was restored: give --restore a file that `raft-ctl \
                 snapshot save` has written"
            ))
        }
        StorageError::Disk { action, source, .. } => ExitReason::Disk(format!(
            "can't {action} {path}: {source}; nothing was restored: check the kernel log, and use \
             another copy of the file"
        )),
        StorageError::UnsupportedFormat { .. } => {
            ExitReason::UpgradeRequired(format_with_advice(&error))
        }
        other => ExitReason::Disk(other.to_string()),
    }
}

fn snapshot_error_to_exit(path: &Path, file_error: SnapshotFileError) -> ExitReason {
    let (path, quoted_path) = (path.display(), shell_quote_path(path));
    if let SnapshotFileError::Refused(newer @ PayloadError::UnsupportedFormat { .. }) = file_error {
        return ExitReason::UpgradeRequired(format!(
            "{path}: {newer}; nothing was restored: use the newer version that wrote the file"
        ));
    }
    if let SnapshotFileError::Refused(PayloadError::Incompatible(reason)) = file_error {
        return ExitReason::Configuration(format!("{path}: {reason}; nothing was restored"));
    }
    ExitReason::Corrupt(format!(
        "{path}: {file_error}; nothing was restored: use another copy of the file, and check it \
         with `raft-ctl snapshot verify {quoted_path}`"
    ))
}
