//! Finds the cluster to which the gate of `--gate` is bound: the one in its node's data directory.
//!
//! Otherwise the gate would stay with the first cluster that serves it. That may be an empty one, which the
//! other hosts have formed while their volumes weren't mounted. The node itself can't be asked, because it
//! answers only after it has read its data.

use std::path::Path;

use raft_model::{Bootstrap, BootstrapEntry, ClusterId, Index};
use raft_server::may_be_undecided;
use raft_storage::{Inspection, RealDisk};

#[derive(Clone, Copy, Debug)]
pub(super) struct OwnCluster {
    pub(super) id: ClusterId,
    /// The hash of its history, unless the bootstrap entry is damaged.
    pub(super) history: Option<u128>,
}

/// The cluster of this data directory. `None` if the node has yet to choose one, or if the directory can't be
/// read, which the node reports.
pub(super) fn read(directory: &Path) -> Option<OwnCluster> {
    let inspection = Inspection::open(RealDisk, directory).ok()?;
    let (id, _) = inspection.meta().ok()?.identity.cluster?;
    let history = bootstrap_entry(&inspection).map(|entry| entry.history().hash);
    (!may_be_given_up(&inspection)).then_some(OwnCluster { id, history })
}

/// The bootstrap entry, from a snapshot or else from the log.
fn bootstrap_entry(inspection: &Inspection<RealDisk>) -> Option<BootstrapEntry> {
    let mut snapshots = inspection.snapshots().ok()?.into_iter();
    if let Some((_, head)) = snapshots.find_map(|snapshot| snapshot.about.ok()) {
        return Some(head.founding);
    }
    let first = BootstrapEntry::ID.index;
    let mut found = None;
    let read = inspection.entries(first, first, &mut |entry| {
        let bootstrap = Bootstrap::decode(&entry.payload).ok();
        found = bootstrap.map(|bootstrap| BootstrapEntry::make(bootstrap, entry.header.time));
        false
    });
    read.ok().and(found)
}

/// Whether the cluster is so new that the node may still leave it for a competing one.
fn may_be_given_up(inspection: &Inspection<RealDisk>) -> bool {
    // This check saves reading a long log.
    if inspection.snapshots().is_ok_and(|snapshots| !snapshots.is_empty()) {
        return false;
    }
    let mut is_undecided = true;
    let read = inspection.entries(BootstrapEntry::ID.index, Index(u64::MAX), &mut |entry| {
        is_undecided = may_be_undecided(entry.header.id);
        is_undecided
    });
    read.is_ok() && is_undecided
}
