//! Opening a data directory, on a real, an in-memory or a simulated disk.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path, PathBuf};
use std::time::{Duration, Instant};

use raft_consensus::Restored;
use raft_model::log_target;
use raft_model::{
    Boot, BootstrapEntry, ClusterId, Epoch, Incarnation, LogTime, Member, PermissionEntries,
    Provenance, SnapshotId,
};
use raft_ops::config::{Config, Node, StorageClass, SyncPolicy};
use raft_state::machine::own::{describe as describe_machine, split_name};
use raft_storage::{
    Directory, Disk, ErrorClass, Judgement, LoadedSnapshot, MemoryDisk, OpenOptions, Opened,
    RealDisk, Recovered, RecoveryReport, SetAside, SettingAside, SnapshotSink, StorageError,
    SyncMode, Unformed,
};
use raft_wire::KeptSnapshot;
use rustix::process::geteuid;

use super::own_machine::{self, Verdict};
use super::restore::{Backup, Restores, beginning};
use crate::advice::with_advice;
use crate::driver::{Loading, MachineState, MachineType, check_end};
use crate::exit::Exit;
use crate::identity::remedy::describe_set_aside;
use crate::outside::Workers;

/// An open data directory.
pub enum Store {
    /// It has no log: the node is in no cluster yet.
    Unformed(BlankStore),
    /// It has a log.
    Formed(Box<Formed>),
}

impl Store {
    /// The node that the directory belongs to, with its incarnation.
    #[must_use]
    pub fn member(&self) -> Member {
        match self {
            Store::Unformed(blank) => blank.member,
            Store::Formed(formed) => formed.member,
        }
    }

    pub(crate) fn machine_type(&self) -> MachineType {
        match self {
            Store::Unformed(blank) => blank.machine.clone(),
            Store::Formed(formed) => formed.machine.0.machine_type(),
        }
    }
}

/// Stores the first entry of a log.
type StoreBootstrap = dyn FnOnce(&BootstrapEntry, Epoch) -> Result<Formed, StorageError>;

/// A data directory without a log.
pub struct BlankStore {
    pub(crate) member: Member,
    pub(crate) boot: Boot,
    /// The snapshot that the new cluster is to restore.
    pub(crate) restores: Option<Restores>,
    machine: MachineType,
    store_bootstrap: Box<StoreBootstrap>,
}

impl BlankStore {
    /// Makes `bootstrap` the durable first entry of the log, with the restored state if there is
    /// one. `epoch` is the cluster's present epoch.
    pub(crate) fn bootstrap(
        self,
        bootstrap: &BootstrapEntry,
        epoch: Epoch,
    ) -> Result<Formed, StorageError> {
        (self.store_bootstrap)(bootstrap, epoch)
    }
}

/// A data directory with a log, and the functions that work on it.
pub struct Formed {
    pub(crate) member: Member,
    pub(crate) cluster: ClusterId,
    pub(crate) epoch: Epoch,
    pub(crate) restored: Restored,
    pub(crate) provenance: Provenance,
    pub(crate) judgement: Option<Judgement>,
    /// The state of the newest snapshot, or an empty one.
    pub(crate) machine: MachineState,
    /// No later entry of the log changes users and roles.
    pub(crate) permissions: PermissionEntries,
    /// The intact snapshots, the newest first.
    pub(crate) snapshots: Vec<KeptSnapshot>,
    pub(crate) log_bytes: u64,
    pub(crate) segments: usize,
    /// The cluster's first entry, for nodes that haven't got it yet.
    pub(crate) bootstrap: BootstrapEntry,
    pub(crate) workers: Workers,
}

/// The result of opening a data directory.
pub(crate) struct Opening {
    pub(crate) store: Store,
    pub(crate) directory: Option<PathBuf>,
    pub(crate) recovery: Vec<String>,
    pub(crate) took: Duration,
}

/// Why `--restore` can't be used with `InMemoryStorage`.
const NOTHING_IS_KEPT: &str = "--restore doesn't work with InMemoryStorage, which keeps nothing \
                               on disk; nothing was started: remove --restore or StorageClass, or \
                               load the keys with `raft-ctl import`";

/// Opens the data directory of `node`. `random` gives a new directory its incarnation and the
/// salts. `restore` is the snapshot file that a new cluster is to begin with.
pub(crate) fn open(
    config: &Config,
    node: &Node,
    machine: MachineType,
    random: (u128, u64),
    restore: Option<&Path>,
) -> Result<Opening, Exit> {
    let begun = Instant::now();
    let (opened, directory) = match config.cluster.storage_class {
        StorageClass::File => {
            let directory = whole_directory(config, node);
            let from = (directory.as_path(), restore);
            let machine = (machine, Loading::sink_on_thread as Sink);
            (open_into(RealDisk, config, node, random, from, machine), Some(directory))
        }
        StorageClass::Memory if restore.is_some() => {
            return Err(Exit::Configuration(NOTHING_IS_KEPT.to_owned()));
        }
        StorageClass::Memory => {
            (open_on(MemoryDisk::default(), config, node, machine, random, None), None)
        }
    };
    let (store, report) = opened?;
    let recovery = describe(&report, directory.is_none());
    Ok(Opening { store, directory, recovery, took: begun.elapsed() })
}

/// Opens the data directory of `node` on this disk, without any thread. The file to restore is on
/// the same disk.
pub fn open_on<D: Disk>(
    disk: D,
    config: &Config,
    node: &Node,
    machine: MachineType,
    random: (u128, u64),
    restore: Option<&Path>,
) -> Result<(Store, RecoveryReport), Exit> {
    let directory = config.data_directory(node);
    open_into(disk, config, node, random, (&directory, restore), (machine, Loading::sink))
}

/// The absolute path of the data directory of `node`, so that a reader of a message can find it.
pub(crate) fn whole_directory(config: &Config, node: &Node) -> PathBuf {
    let directory = config.data_directory(node);
    // This fails only if there is no working directory.
    path::absolute(&directory).unwrap_or(directory)
}

/// Creates what a snapshot is loaded into.
type Sink = fn(&MachineType) -> Box<dyn SnapshotSink>;

fn open_into<D: Disk>(
    disk: D,
    config: &Config,
    node: &Node,
    random: (u128, u64),
    (directory, restore): (&Path, Option<&Path>),
    (machine, sink): (MachineType, Sink),
) -> Result<(Store, RecoveryReport), Exit> {
    let backup = restore.map(|path| Backup::open(&disk, path)).transpose()?;
    let options = options(config, node, random);
    set_aside(&disk, directory, &options, &machine)?;
    // With a log in memory, each start is a new member.
    let may_resume = config.cluster.storage_class == StorageClass::File;
    let (opened, resumed) = open_or_resume(&disk, directory, &options, &machine, sink, may_resume)?;
    if let Some(instance) = machine.instance() {
        own_machine::prepare(instance, &opened, &disk, directory, may_resume)?;
    }
    let has_resumed = resumed.is_some();
    let (store, report) = match opened {
        Opened::Unformed(unformed) => {
            let mut report = unformed.report().clone();
            let loaded = backup.map(|backup| backup.load(config.cluster.cluster_id, &machine));
            let (restores, state) = match loaded.transpose()? {
                Some((restores, state, about)) => {
                    report.notes.push(about);
                    (Some(restores), Some(state))
                }
                None => (None, None),
            };
            (Store::Unformed(blank(unformed, machine, restores, state)), report)
        }
        Opened::Formed(recovered) => {
            let mut report = recovered.report.clone();
            if let Some(backup) = backup {
                backup.check_done(directory, &recovered.bootstrap)?;
                report.notes.push(DONE.to_owned());
            }
            (Store::Formed(Box::new(formed(*recovered, &machine, resumed))), report)
        }
    };
    if let (Store::Formed(formed), Some(wanted)) = (&store, config.cluster.cluster_id)
        && formed.cluster != wanted
    {
        return Err(Exit::Refused(format!(
            "the data directory belongs to cluster {}, and raft.ini says ClusterId = {wanted}; \
             nothing was changed: give the node its own directory, or remove the line",
            formed.cluster
        )));
    }
    if let Store::Formed(formed) = &store
        && !has_resumed
        && let Some(newest) = formed.snapshots.first()
    {
        check_end(&formed.machine, newest.id.last, newest.log_time).map_err(Exit::Corrupt)?;
    }
    Ok((store, report))
}

/// Sets data aside if the last run has decided so.
fn set_aside<D: Disk>(
    disk: &D,
    directory: &Path,
    options: &OpenOptions,
    machine: &MachineType,
) -> Result<(), Exit> {
    let due = SettingAside::find(disk.clone(), directory, options).map_err(exit_of)?;
    let Some(due) = due else { return Ok(()) };
    if let Some(instance) = machine.instance() {
        // A machine on disk has applied those entries.
        instance.revoke_bookmark().map_err(|failure| Exit::Panic(failure.to_string()))?;
    }
    let folder = due.finish().map_err(exit_of)?;
    let detail = describe_set_aside(&folder);
    match folder {
        SetAside::Directory(_) => {
            log::warn!(target: log_target::NODE, detail; "directory_set_aside")
        }
        SetAside::Entries(_) => log::error!(target: log_target::NODE, detail; "entries_set_aside"),
    }
    Ok(())
}

/// Opens the directory. Returns the state of a machine on disk that resumes; otherwise the newest snapshot is loaded.
fn open_or_resume<D: Disk>(
    disk: &D,
    directory: &Path,
    options: &OpenOptions,
    machine: &MachineType,
    sink: Sink,
    may_resume: bool,
) -> Result<(Opened<D>, Option<MachineState>), Exit> {
    let open = |sink: Sink| -> Result<Opened<D>, Exit> {
        let opened =
            Directory::open(disk.clone(), directory, options.clone(), &mut || sink(machine));
        let opened = opened.map_err(exit_of)?;
        if let Opened::Formed(recovered) = &opened {
            check_machine(directory, &recovered.bootstrap, machine)?;
        }
        Ok(opened)
    };
    let instance = match machine.instance() {
        Some(instance) if may_resume && own_machine::has_bookmark(&*instance)? => instance,
        _ => return Ok((open(sink)?, None)),
    };
    let opened = open(|_| Box::new(Loading::Skipped))?;
    let verdict = own_machine::judge(instance, &opened, directory)?;
    let Opened::Formed(mut recovered) = opened else { return Ok((opened, None)) };
    match verdict {
        Verdict::Resume(state) => {
            let applied = state.0.common().applied();
            recovered.restored.applied = applied.index;
            recovered.report.snapshot = None;
            recovered.report.notes.push(format!("the state machine resumes after entry {applied}"));
            Ok((Opened::Formed(recovered), Some(state)))
        }
        Verdict::Rebuild { reason } => {
            let mut report = recovered.report.clone();
            report.notes.push(format!("the state machine is rebuilt, because {reason}"));
            // Only a start can fall back to an older snapshot, so the directory is closed and opened again.
            drop(recovered);
            let mut reopened = open(sink)?;
            if let Opened::Formed(recovered) = &mut reopened {
                report.notes.append(&mut recovered.report.notes);
                report.snapshot = recovered.report.snapshot;
                recovered.report = report;
            }
            Ok((reopened, None))
        }
    }
}

/// Refuses the directory of another state machine. If it has a snapshot, loading that has refused it.
fn check_machine(
    directory: &Path,
    bootstrap: &BootstrapEntry,
    own: &MachineType,
) -> Result<(), Exit> {
    match split_name(&bootstrap.bootstrap().settings) {
        Ok((found, _)) if found != own.name => Err(Exit::Configuration(format!(
            "{}: this directory has the log of {}, and this program runs {}; nothing was changed: \
             start the program that wrote it, or give this one its own DataDirectory",
            directory.display(),
            describe_machine(found),
            describe_machine(own.name)
        ))),
        _ => Ok(()),
    }
}

/// The options with which the data directory of `node` is opened.
pub(crate) fn options(config: &Config, node: &Node, random: (u128, u64)) -> OpenOptions {
    OpenOptions {
        node: node.id,
        incarnation: Incarnation(random.0.max(1)),
        seed: random.1,
        segment_bytes: config.storage.segment_size,
        sync: match config.storage.sync {
            SyncPolicy::Always => SyncMode::Always,
            SyncPolicy::None => SyncMode::Rarely,
        },
        min_free_bytes: config.storage.min_free_space,
    }
}

/// The note of a start with `--restore` after the cluster was restored.
const DONE: &str = "this cluster was already restored from the file of --restore: the flag has no \
                    effect any more and can be removed";

fn blank<D: Disk>(
    unformed: Box<Unformed<D>>,
    machine: MachineType,
    restores: Option<Restores>,
    restored_state: Option<MachineState>,
) -> BlankStore {
    let identity = unformed.identity();
    BlankStore {
        member: Member { id: identity.node, incarnation: identity.incarnation },
        boot: unformed.boot(),
        restores,
        machine: machine.clone(),
        store_bootstrap: Box::new(move |bootstrap, epoch| {
            // A node that joins in a later epoch gets the state from the leader.
            let is_first_epoch = epoch == bootstrap.bootstrap().epoch;
            let recovered = match restored_state.filter(|_| is_first_epoch) {
                Some(state) => unformed.restore(beginning(state, bootstrap), bootstrap),
                None => unformed.bootstrap_in(bootstrap, epoch),
            };
            recovered.map(|recovered| formed(recovered, &machine, None))
        }),
    }
}

fn formed<D: Disk>(
    recovered: Recovered<D>,
    machine: &MachineType,
    resumed: Option<MachineState>,
) -> Formed {
    let Recovered { identity, bootstrap, restored, mut writer, mut files, snapshot, .. } =
        recovered;
    let snapshots = kept_snapshots(snapshot.as_ref(), &restored.snapshots, recovered.older_time);
    let machine = resumed.unwrap_or_else(|| loaded(machine, snapshot));
    Formed {
        bootstrap,
        member: Member { id: identity.node, incarnation: identity.incarnation },
        cluster: recovered.cluster,
        epoch: recovered.epoch,
        restored,
        provenance: recovered.provenance,
        judgement: recovered.judgement,
        machine,
        permissions: recovered.permissions,
        snapshots,
        log_bytes: recovered.log_bytes,
        segments: recovered.segments,
        workers: Workers {
            log: Box::new(move |work| writer.perform(work)),
            files: Box::new(move |work| files.perform(work)),
        },
    }
}

/// The state of the snapshot, or else the empty one.
pub fn loaded(machine: &MachineType, snapshot: Option<LoadedSnapshot>) -> MachineState {
    snapshot.map_or_else(|| machine.empty(), |snapshot| Loading::machine(snapshot.sink))
}

/// The snapshots as clients see them.
pub fn kept_snapshots(
    newest: Option<&LoadedSnapshot>,
    snapshots: &[SnapshotId],
    older_time: Option<LogTime>,
) -> Vec<KeptSnapshot> {
    let Some(LoadedSnapshot { id, head, .. }) = newest else { return Vec::new() };
    let older_time = older_time.unwrap_or(LogTime(0));
    let time = |kept: &SnapshotId| if kept == id { head.time } else { older_time };
    snapshots.iter().map(|kept| KeptSnapshot { id: *kept, log_time: time(kept) }).collect()
}

/// Describes the recovery for the operator, in one line for each fact.
fn describe(report: &RecoveryReport, in_memory: bool) -> Vec<String> {
    let mut lines = Vec::new();
    if in_memory {
        lines.push(
            "InMemoryStorage: no data survives a restart; a restarted node is a new member"
                .to_owned(),
        );
        return lines;
    }
    if let Some(loaded) = &report.snapshot {
        lines.push(format!("snapshot at entry {} ({} bytes) loaded", loaded.last, loaded.bytes));
    }
    if report.segments_read > 0 {
        lines.push(format!(
            "{} in {}, {} bytes read; the last stop was {}",
            counted(report.entries, "entry", "entries"),
            counted(report.segments_read as u64, "segment", "segments"),
            report.bytes_read,
            if report.clean { "clean" } else { "a crash" }
        ));
    }
    if let Some(torn) = &report.torn {
        let entries = match torn.entries {
            Some((first, last)) => format!(" (entries {first}..{last})"),
            None => String::new(),
        };
        lines.push(format!(
            "{} bytes of an unfinished block were cut off {} at offset {:#x}{entries}; none of \
             them was ever acknowledged",
            torn.bytes, torn.segment, torn.offset
        ));
    }
    lines.extend(report.notes.iter().cloned());
    lines
}

/// Formats a number of things: `1 entry`, `2 entries`.
pub(crate) fn counted(number: u64, one: &str, more: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { more })
}

/// The remedy where a directory can't be made or read.
const FILE_IN_THE_WAY: &str = "nothing was changed: a file has the name of a directory that the \
                               node needs. Move that file, or give the node another DataDirectory";

pub(crate) fn exit_of(error: StorageError) -> Exit {
    if let StorageError::Disk { action, path, source } = &error {
        match source.kind() {
            io::ErrorKind::PermissionDenied => {
                return Exit::Configuration(denied(action, path, source));
            }
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
                return Exit::Configuration(format!("{error}; {FILE_IN_THE_WAY}"));
            }
            _ => {}
        }
    }
    let text = with_advice(&error);
    match error.class() {
        ErrorClass::Disk | ErrorClass::NoSpace => Exit::Disk(text),
        ErrorClass::InUse => Exit::InUse(text),
        ErrorClass::Corrupt => Exit::Corrupt(text),
        ErrorClass::Identity => Exit::Refused(text),
        ErrorClass::Memory => match error {
            StorageError::SourceFailed(_) => Exit::Panic(text),
            _ => Exit::Memory(text),
        },
        ErrorClass::Configuration => match error {
            StorageError::Newer { .. } => Exit::Newer(text),
            _ => Exit::Configuration(text),
        },
    }
}

/// Explains files that belong to another user. The disk is fine; typically raft-ctl was run as
/// root.
fn denied(action: &str, path: &Path, source: &io::Error) -> String {
    // A file that can't be examined is in a directory that can.
    let found = path.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)));
    let owner = found.map_or_else(String::new, |(path, found)| {
        format!("{} belongs to user {}, and ", path.display(), found.uid())
    });
    format!(
        "can't {action} {}: {source}; {owner}this process runs as user {}. Nothing was lost: give all of \
         the data directory to the user that the node runs as (`chown -R`), and run raft-ctl on it \
         as that user",
        path.display(),
        geteuid().as_raw()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_another_user_are_no_failure_of_the_disk_and_their_owner_is_told() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR"));
        let source = io::ErrorKind::PermissionDenied.into();
        let missing = path.join("there is no such file");
        let exit = exit_of(StorageError::Disk { action: "open", path: missing, source });
        assert_eq!(exit.code(), 78);
        let owner = fs::metadata(path).unwrap().uid();
        let told = format!("{} belongs to user {owner}, and", path.display());
        assert!(exit.to_string().contains(&told), "{exit}");
    }

    #[test]
    fn a_file_in_the_place_of_a_directory_is_no_failure_of_the_disk() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for path in [file.path().to_owned(), file.path().join("1")] {
            let source = RealDisk.create_directory(&path).unwrap_err();
            let exit = exit_of(StorageError::Disk { action: "make the directory", path, source });
            assert_eq!(exit.code(), 78, "{exit}");
            assert!(!exit.to_string().contains("disk failed"), "{exit}");
        }
    }
}
