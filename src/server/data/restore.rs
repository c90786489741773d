//! `--restore`: a new cluster that begins with the state of a snapshot file.

use std::path::{Path, PathBuf};

use raft_model::log_target;
use raft_model::{BootstrapEntry, ClusterId, SnapshotId};
use raft_state::machine::settings::Settings;
use raft_storage::{
    Beginning, Disk, Refusal, SnapshotFault, SnapshotFile, SnapshotSink, StorageError,
};

use super::continuation::continued_index;
use crate::advice::{is_wrong_name, with_advice};
use crate::driver::{Loading, MachineState, MachineType, check_end};
use crate::exit::Exit;

/// From this feature level on, a restored cluster skips the indexes that the lost one may have used. A
/// node of an earlier version would continue right after the backup, so then all must.
const SKIPPING_LEVEL: u32 = 10;

/// A snapshot file outside of a data directory. Its header and footer are valid.
pub(crate) struct Backup<D: Disk> {
    path: PathBuf,
    file: SnapshotFile<D>,
}

/// The state with which a new cluster begins.
#[derive(Clone, Debug)]
pub(crate) struct Restores {
    /// The snapshot. All nodes must restore the same one.
    pub(crate) id: SnapshotId,
    /// The replicated settings in the snapshot.
    pub(crate) settings: Vec<u8>,
}

impl<D: Disk> Backup<D> {
    pub(crate) fn open(disk: &D, path: &Path) -> Result<Backup<D>, Exit> {
        let opened = SnapshotFile::open(disk, path).map_err(|error| unreadable(path, error))?;
        let file = opened.map_err(|fault| bad(path, fault))?;
        Ok(Backup { path: path.to_owned(), file })
    }

    /// Reads and verifies the whole file. `wanted` is the id of the new cluster, if raft.ini sets
    /// one.
    pub(crate) fn load(
        self,
        wanted: Option<ClusterId>,
        machine: &MachineType,
    ) -> Result<(Restores, MachineState, String), Exit> {
        let Backup { path, file } = self;
        let (id, head) = (file.id(), file.head().clone());
        if wanted == Some(head.cluster) {
            return Err(Exit::Configuration(format!(
                "{}: this snapshot is from cluster {}, and raft.ini sets the same ClusterId; \
                 nothing was restored. The new cluster must have another id, so that it can \
                 recognise nodes of the old one: remove ClusterId from raft.ini",
                path.display(),
                head.cluster
            )));
        }
        let mut sink = Loading::sink(machine);
        let read = file.read(&mut |payload| sink.take(payload));
        let read = read.map_err(|error| unreadable(&path, error))?;
        let finished = read.and_then(|()| Ok(sink.finish()?));
        finished.map_err(|fault| bad(&path, fault))?;
        let machine = Loading::machine(sink);
        check_end(&machine, head.last, head.time)
            .map_err(|what| bad(&path, SnapshotFault::Damaged { offset: 0, what }))?;
        let size = match machine.0.machine_type().name {
            None => format!(", {} keys", machine.0.usage().keys),
            Some(_) => String::new(),
        };
        let about = format!(
            "restoring {}: the state of cluster {} at entry {}{size}",
            path.display(),
            head.cluster,
            id.last,
        );
        let restores = Restores { id, settings: machine.0.common().settings().encode() };
        Ok((restores, machine, about))
    }

    /// Checks that a cluster that already exists was restored from this file. `bootstrap` is its
    /// first entry.
    pub(crate) fn check_done(
        &self,
        directory: &Path,
        bootstrap: &BootstrapEntry,
    ) -> Result<(), Exit> {
        let bootstrap = bootstrap.bootstrap();
        if bootstrap.restored == Some(self.file.id()) {
            return Ok(());
        }
        Err(Exit::Refused(format!(
            "{}: this directory belongs to cluster {}, which wasn't restored from {}; nothing was \
             changed. --restore creates a new cluster in empty directories: give every node an \
             empty one, or start this node without --restore",
            directory.display(),
            bootstrap.cluster,
            self.path.display()
        )))
    }
}

/// What the cluster of this bootstrap entry begins with, given the state of its backup. All nodes come
/// to the same result, since the entry has the founder's wall time.
pub(super) fn beginning(mut machine: MachineState, bootstrap: &BootstrapEntry) -> Beginning {
    let first = Settings::decode_first(&bootstrap.bootstrap().settings);
    if first.is_ok_and(|(_, level)| level >= Some(SKIPPING_LEVEL)) {
        let index = continued_index(machine.0.common().applied().index, bootstrap.time());
        machine = machine.continue_at(index);
    } else {
        let detail = "a node of a version before 0.9 takes part in the restore, so revisions and \
                      fencing tokens of the lost cluster will be used again";
        log::warn!(target: log_target::NODE, detail; "indexes_reused");
    }
    let last = machine.0.common().applied();
    let time = machine.0.common().log_time();
    let source = Box::new(machine.0.image(machine.0.state_hash()));
    let sink: Box<dyn SnapshotSink> = Box::new(Loading::Loaded(machine));
    Beginning { last, time, source, sink }
}

fn unreadable(path: &Path, error: StorageError) -> Exit {
    let path = path.display();
    match error {
        StorageError::Disk { source, .. } if is_wrong_name(&source) => {
            Exit::Configuration(format!(
                "{path}: {source}; nothing was restored: give --restore a file that `raft-ctl \
                 snapshot save` has written"
            ))
        }
        StorageError::Disk { action, source, .. } => Exit::Disk(format!(
            "can't {action} {path}: {source}; nothing was restored: check the kernel log, and use \
             another copy of the file"
        )),
        StorageError::Newer { .. } => Exit::Newer(with_advice(&error)),
        other => Exit::Disk(other.to_string()),
    }
}

fn bad(path: &Path, fault: SnapshotFault) -> Exit {
    let path = path.display();
    if let SnapshotFault::Refused(newer @ Refusal::Newer { .. }) = fault {
        return Exit::Newer(format!(
            "{path}: {newer}; nothing was restored: use the newer version that wrote the file"
        ));
    }
    if let SnapshotFault::Refused(Refusal::Unreadable(why)) = fault {
        return Exit::Configuration(format!("{path}: {why}; nothing was restored"));
    }
    Exit::Corrupt(format!(
        "{path}: {fault}; nothing was restored: use another copy of the file, and check it with \
         `raft-ctl snapshot verify {path}`"
    ))
}
