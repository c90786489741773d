//! Opens a data directory, on a real, an in-memory or a simulated disk.
//!
//! The entry points are `open`, which chooses the disk from the configuration, and `open_on_disk`.
//! Both call `open_and_recover`, which runs all startup steps and uses `open_storage` to read the
//! log and the state.
//!
//! A custom state machine that has its own files stores a bookmark, and can resume from it instead
//! of loading a snapshot.

use std::path::{self, Path, PathBuf};
use std::time::{Duration, Instant};

use raft_consensus::InitialState;
use raft_model::events::{LogEvent, log_event};
use raft_model::{
    Boot, BootstrapEntry, ClusterId, Epoch, Incarnation, LogTime, Member, PermissionEntries,
    Provenance, SnapshotId, StoredCommit,
};
use raft_ops::config::{Config, IniSettings, NodeConfig, StorageClass, SyncPolicy};
use raft_state::machine::custom::{describe_machine, split_machine_name};
use raft_storage::{
    Disk, EmptyDirectory, FileSystemType, LoadedSnapshot, MemoryDisk, OpenOptions, OpenOutcome,
    PendingQuarantine, Quarantine, QuarantineReason, RealDisk, RecoveredStorage, RecoveryReport,
    SnapshotSink, StorageDirectory, StorageError, SyncMode,
};
use raft_wire::RetainedSnapshot;

use super::custom_machine::{self, ResumeDecision};
use super::restore::{BackupFile, RestoreInfo, initial_snapshot};
use crate::driver::{MachineState, MachineType, SnapshotLoader, check_last_applied};
use crate::exit::{ExitReason, storage_error_to_exit};
use crate::identity::advice::describe_quarantine;
use crate::io_trait::DiskWorkers;

/// An open data directory.
pub enum DataDirectory {
    /// The directory has no log: the node isn't in a cluster yet.
    Blank(BlankDirectory),
    /// The directory has a log.
    Bootstrapped(Box<BootstrappedDirectory>),
}

impl DataDirectory {
    /// The node that the directory belongs to, with its incarnation.
    #[must_use]
    pub fn member(&self) -> Member {
        match self {
            DataDirectory::Blank(blank) => blank.member,
            DataDirectory::Bootstrapped(bootstrapped) => bootstrapped.member,
        }
    }

    pub(crate) fn machine_type(&self) -> MachineType {
        match self {
            DataDirectory::Blank(blank) => blank.machine_type.clone(),
            DataDirectory::Bootstrapped(bootstrapped) => bootstrapped.machine.0.machine_type(),
        }
    }
}

/// Stores the first entry of a log.
type StoreBootstrapFn =
    dyn FnOnce(&BootstrapEntry, Epoch) -> Result<BootstrappedDirectory, StorageError>;

/// A data directory without a log.
pub struct BlankDirectory {
    pub(crate) member: Member,
    pub(crate) boot: Boot,
    /// The snapshot from which the new cluster is restored.
    pub(crate) restore_info: Option<RestoreInfo>,
    machine_type: MachineType,
    store_bootstrap: Box<StoreBootstrapFn>,
}

impl BlankDirectory {
    /// Durably stores `bootstrap` as the first log entry, together with the restored state if there
    /// is one. `epoch` is the cluster's current epoch.
    pub(crate) fn bootstrap(
        self,
        bootstrap: &BootstrapEntry,
        epoch: Epoch,
    ) -> Result<BootstrappedDirectory, StorageError> {
        (self.store_bootstrap)(bootstrap, epoch)
    }

    /// Calls `callback` once the first entry is durable, before the node serves anyone.
    pub(crate) fn on_bootstrap(self, callback: impl FnOnce() + 'static) -> BlankDirectory {
        let store = self.store_bootstrap;
        let store_bootstrap: Box<StoreBootstrapFn> =
            Box::new(move |bootstrap, epoch| store(bootstrap, epoch).inspect(|_| callback()));
        BlankDirectory { store_bootstrap, ..self }
    }
}

/// A data directory with a log: its recovered state, and the workers that perform its I/O.
pub struct BootstrappedDirectory {
    pub(crate) member: Member,
    pub(crate) cluster: ClusterId,
    pub(crate) epoch: Epoch,
    pub(crate) initial_state: InitialState,
    /// The durable state of the rollback protocol; see docs/internals/rollback-protocol.md.
    pub(crate) provenance: Provenance,
    pub(crate) stored_commit: StoredCommit,
    pub(crate) pending_quarantine: Option<QuarantineReason>,
    /// The state of the newest snapshot, or an empty one.
    pub(crate) machine: MachineState,
    /// The last log entries that change users and roles.
    pub(crate) permission_entries: PermissionEntries,
    /// The intact snapshots, newest first.
    pub(crate) snapshots: Vec<RetainedSnapshot>,
    pub(crate) log_bytes: u64,
    pub(crate) segment_count: usize,
    /// The cluster's first entry, kept for nodes that don't have it yet.
    pub(crate) bootstrap: BootstrapEntry,
    pub(crate) workers: DiskWorkers,
}

/// The result of opening a data directory.
pub(crate) struct OpenedDirectory {
    pub(crate) data_dir: DataDirectory,
    pub(crate) path: Option<PathBuf>,
    pub(crate) unsupported_file_system: Option<FileSystemType>,
    pub(crate) recovery_notes: Vec<String>,
    pub(crate) elapsed: Duration,
}

/// Why `--restore` can't be used with `InMemoryStorage`.
const IN_MEMORY_RESTORE_ERROR: &str = "--restore doesn't work with InMemoryStorage, which keeps \
                                       nothing on disk; nothing was started: remove --restore or \
                                       StorageClass, or load the keys with `raft-ctl import`";

/// Opens the data directory of `node`. `random` provides the incarnation and salts of a new
/// directory. `restore_path` is the snapshot file from which to restore a new cluster.
pub(crate) fn open(
    settings: &IniSettings,
    node: &NodeConfig,
    machine_type: MachineType,
    random: (u128, u64),
    restore_path: Option<&Path>,
) -> Result<OpenedDirectory, ExitReason> {
    let config = &settings.config;
    let started_at = Instant::now();
    let (result, path) = match config.cluster.storage_class {
        StorageClass::File => {
            let path = absolute_data_path(config, node);
            let type_and_sink = (machine_type, SnapshotLoader::background_sink as SinkFactory);
            let options = OpenOptions {
                maps_all_appends: settings.maps_all_appends,
                ..open_options(config, node, random)
            };
            (
                open_and_recover(RealDisk, config, options, &path, restore_path, type_and_sink),
                Some(path),
            )
        }
        StorageClass::Memory if restore_path.is_some() => {
            return Err(ExitReason::Configuration(IN_MEMORY_RESTORE_ERROR.to_owned()));
        }
        StorageClass::Memory => {
            (open_on_disk(MemoryDisk::default(), config, node, machine_type, random, None), None)
        }
    };
    let (data_dir, report) = result?;
    let recovery_notes = describe_recovery(&report, path.is_none());
    let unsupported_file_system = path.as_deref().and_then(FileSystemType::find_unsupported);
    Ok(OpenedDirectory {
        data_dir,
        path,
        unsupported_file_system,
        recovery_notes,
        elapsed: started_at.elapsed(),
    })
}

/// Opens the data directory of `node` on `disk`, without spawning threads. `restore_path` refers to
/// the same disk.
pub fn open_on_disk<D: Disk>(
    disk: D,
    config: &Config,
    node: &NodeConfig,
    machine_type: MachineType,
    random: (u128, u64),
    restore_path: Option<&Path>,
) -> Result<(DataDirectory, RecoveryReport), ExitReason> {
    let directory = config.data_directory(node);
    open_and_recover(
        disk,
        config,
        open_options(config, node, random),
        &directory,
        restore_path,
        (machine_type, SnapshotLoader::sink),
    )
}

/// The absolute path of the data directory of `node`, which makes messages unambiguous.
pub(crate) fn absolute_data_path(config: &Config, node: &NodeConfig) -> PathBuf {
    let directory = config.data_directory(node);
    // This fails only if there is no working directory.
    path::absolute(&directory).unwrap_or(directory)
}

/// Creates the sink into which a snapshot is loaded.
type SinkFactory = fn(&MachineType) -> Box<dyn SnapshotSink>;

/// Completes any pending quarantine, opens the storage, handles `--restore`, and validates the
/// result.
fn open_and_recover<D: Disk>(
    disk: D,
    config: &Config,
    options: OpenOptions,
    directory: &Path,
    restore_path: Option<&Path>,
    (machine_type, make_sink): (MachineType, SinkFactory),
) -> Result<(DataDirectory, RecoveryReport), ExitReason> {
    let backup = restore_path.map(|path| BackupFile::open(&disk, path)).transpose()?;
    finish_pending_quarantine(&disk, directory, &options, &machine_type)?;
    // With an in-memory log, the node is a new member after every restart.
    let can_resume = config.cluster.storage_class == StorageClass::File;
    let (outcome, resumed_state) =
        open_storage(&disk, directory, &options, &machine_type, make_sink, can_resume)?;
    if let Some(custom_instance) = machine_type.custom_machine() {
        let is_restoring = backup.is_some();
        custom_machine::prepare(
            custom_instance,
            &outcome,
            &disk,
            directory,
            can_resume,
            is_restoring,
        )?;
    }
    let has_resumed = resumed_state.is_some();
    let (data_dir, report) = match outcome {
        OpenOutcome::Empty(empty_dir) => {
            let mut report = empty_dir.report().clone();
            let loaded = backup.map(|backup| backup.load(config.cluster.cluster_id, &machine_type));
            let (restore_info, state) = match loaded.transpose()? {
                Some((restore_info, state, note)) => {
                    report.notes.push(note);
                    (Some(restore_info), Some(state))
                }
                None => (None, None),
            };
            (
                DataDirectory::Blank(blank_directory(empty_dir, machine_type, restore_info, state)),
                report,
            )
        }
        OpenOutcome::Recovered(recovered) => {
            let mut report = recovered.report.clone();
            if let Some(backup) = backup {
                backup.check_already_restored(directory, &recovered.bootstrap)?;
                report.notes.push(ALREADY_RESTORED_NOTE.to_owned());
            }
            (
                DataDirectory::Bootstrapped(Box::new(bootstrapped_directory(
                    *recovered,
                    &machine_type,
                    resumed_state,
                ))),
                report,
            )
        }
    };
    if let (DataDirectory::Bootstrapped(bootstrapped), Some(expected)) =
        (&data_dir, config.cluster.cluster_id)
        && bootstrapped.cluster != expected
    {
        return Err(ExitReason::Rejected(format!(
            "the data directory belongs to cluster {}, and raft.ini says ClusterId = {expected}; \
             nothing was changed: give the node its own directory, or remove the line",
            bootstrapped.cluster
        )));
    }
    if let DataDirectory::Bootstrapped(bootstrapped) = &data_dir
        && !has_resumed
        && let Some(newest) = bootstrapped.snapshots.first()
    {
        check_last_applied(&bootstrapped.machine, newest.id.last, newest.log_time)
            .map_err(ExitReason::Corrupt)?;
    }
    Ok((data_dir, report))
}

/// Quarantines data, by moving it to `set-aside/`, if the previous run requested it.
fn finish_pending_quarantine<D: Disk>(
    disk: &D,
    directory: &Path,
    options: &OpenOptions,
    machine_type: &MachineType,
) -> Result<(), ExitReason> {
    let pending =
        PendingQuarantine::find(disk.clone(), directory, options).map_err(storage_error_to_exit)?;
    let Some(pending) = pending else { return Ok(()) };
    if let Some(custom_instance) = machine_type.custom_machine() {
        // An on-disk state machine has applied the entries that are being quarantined.
        custom_instance.revoke_bookmark().map_err(|error| ExitReason::Panic(error.to_string()))?;
    }
    let quarantine = pending.execute().map_err(storage_error_to_exit)?;
    let detail = describe_quarantine(&quarantine);
    if let Quarantine::Directory(_) = quarantine {
        log_event!(LogEvent::DirectorySetAside; detail);
    } else {
        log_event!(LogEvent::EntriesSetAside; detail);
    }
    Ok(())
}

/// Opens the directory. If an on-disk state machine can resume, also returns its state; otherwise
/// loads the newest snapshot.
fn open_storage<D: Disk>(
    disk: &D,
    directory: &Path,
    options: &OpenOptions,
    machine_type: &MachineType,
    make_sink: SinkFactory,
    can_resume: bool,
) -> Result<(OpenOutcome<D>, Option<MachineState>), ExitReason> {
    let open = |make_sink: SinkFactory| -> Result<OpenOutcome<D>, ExitReason> {
        let outcome = StorageDirectory::open(disk.clone(), directory, options.clone(), &mut || {
            make_sink(machine_type)
        });
        let outcome = outcome.map_err(storage_error_to_exit)?;
        if let OpenOutcome::Recovered(recovered) = &outcome {
            check_machine_type(directory, &recovered.bootstrap, machine_type)?;
        }
        Ok(outcome)
    };
    let custom_instance = match machine_type.custom_machine() {
        Some(custom_instance) if can_resume && custom_machine::has_bookmark(&*custom_instance)? => {
            custom_instance
        }
        _ => return Ok((open(make_sink)?, None)),
    };
    // Recover only the log at first, since resuming needs no snapshot.
    let outcome = open(|_| Box::new(SnapshotLoader::Skipped))?;
    let decision = custom_machine::evaluate_bookmark(custom_instance, &outcome, directory)?;
    let OpenOutcome::Recovered(mut recovered) = outcome else { return Ok((outcome, None)) };
    match decision {
        ResumeDecision::Resume(state) => {
            let applied = state.0.common().applied();
            recovered.initial_state.applied = applied.index;
            recovered.report.snapshot = None;
            recovered.report.notes.push(format!("the state machine resumes after entry {applied}"));
            Ok((OpenOutcome::Recovered(recovered), Some(state)))
        }
        ResumeDecision::Rebuild { reason } => {
            let mut report = recovered.report.clone();
            report.notes.push(format!("the state machine is rebuilt, because {reason}"));
            // Falling back to an older snapshot is only possible while opening, so close and reopen
            // the directory.
            drop(recovered);
            let mut reopened = open(make_sink)?;
            if let OpenOutcome::Recovered(recovered) = &mut reopened {
                report.notes.append(&mut recovered.report.notes);
                report.snapshot = recovered.report.snapshot;
                recovered.report = report;
            }
            Ok((reopened, None))
        }
    }
}

/// Rejects a directory that was written by a different state machine. A directory with a snapshot
/// has already been rejected when the snapshot was loaded.
fn check_machine_type(
    directory: &Path,
    bootstrap: &BootstrapEntry,
    expected: &MachineType,
) -> Result<(), ExitReason> {
    match split_machine_name(&bootstrap.bootstrap().settings) {
        Ok((stored_name, _)) if stored_name != expected.name => {
            Err(ExitReason::Configuration(format!(
                "{}: this directory has the log of {}, and this program runs {}; nothing was \
                 changed: start the program that wrote it, or give this one its own DataDirectory",
                directory.display(),
                describe_machine(stored_name),
                describe_machine(expected.name)
            )))
        }
        _ => Ok(()),
    }
}

/// The options with which the data directory of `node` is opened.
pub(crate) fn open_options(
    config: &Config,
    node: &NodeConfig,
    (incarnation, seed): (u128, u64),
) -> OpenOptions {
    OpenOptions {
        node: node.id,
        incarnation: Incarnation(incarnation.max(1)),
        seed,
        segment_bytes: config.storage.segment_size,
        sync: match config.storage.sync {
            SyncPolicy::Always => SyncMode::Always,
            SyncPolicy::None => SyncMode::Deferred,
        },
        maps_all_appends: false,
        min_free_bytes: config.storage.min_free_space,
    }
}

/// Reported when a node is started with `--restore` after the cluster has been restored.
const ALREADY_RESTORED_NOTE: &str = "this cluster was already restored from the --restore file: \
                                     the flag has no effect any more and can be removed";

fn blank_directory<D: Disk>(
    empty_dir: Box<EmptyDirectory<D>>,
    machine_type: MachineType,
    restore_info: Option<RestoreInfo>,
    restored_state: Option<MachineState>,
) -> BlankDirectory {
    let identity = empty_dir.identity();
    BlankDirectory {
        member: Member { id: identity.node, incarnation: identity.incarnation },
        boot: empty_dir.boot(),
        restore_info,
        machine_type: machine_type.clone(),
        store_bootstrap: Box::new(move |bootstrap, epoch| {
            // A node that joins in a later epoch gets the state from the leader.
            let is_first_epoch = epoch == bootstrap.bootstrap().epoch;
            let recovered = match restored_state.filter(|_| is_first_epoch) {
                Some(state) => empty_dir.restore(initial_snapshot(state, bootstrap), bootstrap),
                None => empty_dir.bootstrap_in_epoch(bootstrap, epoch),
            };
            recovered.map(|recovered| bootstrapped_directory(recovered, &machine_type, None))
        }),
    }
}

fn bootstrapped_directory<D: Disk>(
    recovered: RecoveredStorage<D>,
    machine_type: &MachineType,
    resumed_state: Option<MachineState>,
) -> BootstrappedDirectory {
    let RecoveredStorage {
        identity,
        bootstrap,
        initial_state,
        mut writer,
        mut file_worker,
        snapshot,
        ..
    } = recovered;
    let snapshots = retained_snapshots(
        snapshot.as_ref(),
        &initial_state.snapshots,
        recovered.older_snapshot_time,
    );
    let machine = resumed_state.unwrap_or_else(|| snapshot_state_or_empty(machine_type, snapshot));
    let mut lineage_writer = writer.lineage_writer();
    BootstrappedDirectory {
        bootstrap,
        member: Member { id: identity.node, incarnation: identity.incarnation },
        cluster: recovered.cluster,
        epoch: recovered.epoch,
        initial_state,
        provenance: recovered.provenance,
        stored_commit: recovered.stored_commit,
        pending_quarantine: recovered.pending_quarantine,
        machine,
        permission_entries: recovered.permissions,
        snapshots,
        log_bytes: recovered.log_bytes,
        segment_count: recovered.segment_count,
        workers: DiskWorkers {
            log: Box::new(move |work| writer.perform(work)),
            files: Box::new(move |work| file_worker.perform(work)),
            lineage: Box::new(move |work| lineage_writer.perform(work)),
        },
    }
}

/// Returns the state loaded from `snapshot`, or an empty state if there is no snapshot.
pub fn snapshot_state_or_empty(
    machine_type: &MachineType,
    snapshot: Option<LoadedSnapshot>,
) -> MachineState {
    snapshot.map_or_else(
        || machine_type.empty(),
        |snapshot| SnapshotLoader::extract_state(snapshot.sink),
    )
}

/// The retained snapshots, as reported to clients.
pub fn retained_snapshots(
    newest: Option<&LoadedSnapshot>,
    snapshots: &[SnapshotId],
    older_time: Option<LogTime>,
) -> Vec<RetainedSnapshot> {
    let Some(LoadedSnapshot { id, head, .. }) = newest else { return Vec::new() };
    let older_time = older_time.unwrap_or(LogTime(0));
    let log_time = |snapshot: &SnapshotId| if snapshot == id { head.time } else { older_time };
    snapshots
        .iter()
        .map(|snapshot| RetainedSnapshot { id: *snapshot, log_time: log_time(snapshot) })
        .collect()
}

/// Describes the recovery for the operator, one fact per line.
fn describe_recovery(report: &RecoveryReport, in_memory: bool) -> Vec<String> {
    let mut lines = Vec::new();
    if in_memory {
        lines.push(
            "InMemoryStorage: no data survives a restart; a restarted node is a new member"
                .to_owned(),
        );
        return lines;
    }
    if let Some(snapshot) = &report.snapshot {
        lines
            .push(format!("snapshot at entry {} ({} bytes) loaded", snapshot.last, snapshot.bytes));
    }
    if report.segments_read > 0 {
        lines.push(format!(
            "{} in {}, {} bytes read; the last stop was {}",
            pluralize(report.entry_count, "entry", "entries"),
            pluralize(report.segments_read as u64, "segment", "segments"),
            report.bytes_read,
            if report.clean_shutdown { "clean" } else { "a crash" }
        ));
    }
    if let Some(torn_tail) = &report.torn_tail {
        let entries = match torn_tail.entries {
            Some((first, last)) => format!(" (entries {first}..{last})"),
            None => String::new(),
        };
        lines.push(format!(
            "{} bytes of an unfinished block were cut off {} at offset {:#x}{entries}; none of \
             them was ever acknowledged",
            torn_tail.bytes, torn_tail.segment, torn_tail.offset
        ));
    }
    lines.extend(report.notes.iter().cloned());
    lines
}

/// Formats a count with its noun: `1 entry`, `2 entries`.
pub(crate) fn pluralize(count: u64, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}
