//! Reads the cluster identity from the node's data directory, so that `--gate` can pin the gate to
//! that cluster.
//!
//! Otherwise the gate would stay with the first cluster that serves it. That may be an empty
//! cluster, which the other hosts bootstrapped while their volumes weren't mounted. The node itself
//! can't be queried, because it responds only after it has loaded its data.

use std::path::Path;

use raft_model::{Bootstrap, BootstrapEntry, ClusterId, Index};
use raft_server::may_be_undecided;
use raft_storage::{Inspector, RealDisk};

#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterIdentity {
    pub(super) id: ClusterId,
    /// The history id: the hash of the bootstrap entry, the first in the cluster's log. `None` if
    /// that entry is corrupt.
    pub(super) history_id: Option<u128>,
}

/// Returns the cluster that this data directory belongs to. `None` if the node hasn't settled on
/// one yet, or if the directory can't be read, which the node itself reports.
pub(super) fn read(directory: &Path) -> Option<ClusterIdentity> {
    let inspector = Inspector::open(RealDisk, directory).ok()?;
    let (id, _) = inspector.metadata().ok()?.identity.cluster?;
    let history_id = read_bootstrap_entry(&inspector).map(|entry| entry.history_id().hash);
    (!is_bootstrap_undecided(&inspector)).then_some(ClusterIdentity { id, history_id })
}

/// The bootstrap entry, from a snapshot or else from the log.
fn read_bootstrap_entry(inspector: &Inspector<RealDisk>) -> Option<BootstrapEntry> {
    let mut snapshots = inspector.snapshots().ok()?.into_iter();
    if let Some((_, header)) = snapshots.find_map(|snapshot| snapshot.metadata.ok()) {
        return Some(header.founding);
    }
    let first_index = BootstrapEntry::ID.index;
    let mut decoded = None;
    let scan_result = inspector.for_each_entry(first_index, first_index, &mut |entry| {
        let bootstrap = Bootstrap::decode(&entry.payload).ok();
        decoded = bootstrap.map(|bootstrap| BootstrapEntry::make(bootstrap, entry.header.time));
        false
    });
    scan_result.ok().and(decoded)
}

/// Whether the cluster is so new that the node may still leave it for a competing one.
fn is_bootstrap_undecided(inspector: &Inspector<RealDisk>) -> bool {
    // This check saves reading a long log.
    if inspector.snapshots().is_ok_and(|snapshots| !snapshots.is_empty()) {
        return false;
    }
    let mut is_undecided = true;
    let scan_result =
        inspector.for_each_entry(BootstrapEntry::ID.index, Index(u64::MAX), &mut |entry| {
            is_undecided = may_be_undecided(entry.header.id);
            is_undecided
        });
    scan_result.is_ok() && is_undecided
}
