//! Checks that the identity, hard state, log and snapshots of a data directory are consistent.
//!
//! The identity file, the hard state and each segment header all record the cluster id and its
//! epoch.

use raft_model::{BootstrapEntry, ClusterId, Epoch, Index, LogId};

use super::collect_configurations;
use crate::directory::layout::DirectoryLayout;
use crate::metadata::hard_state::HardStateRecord;
use crate::metadata::identity::DirectoryIdentity;
use crate::metadata::lineage::durable_commit;
use crate::snapshot::{self, SnapshotListing, SnapshotSelection};
use crate::startup::log_recovery::ScannedLog;
use crate::{AccessMode, Corruption, Disk, StorageError};

/// Checks that the identity file and the hard state name the same node and incarnation.
pub(crate) fn check_owner(
    layout: &DirectoryLayout,
    identity: &DirectoryIdentity,
    hard_state_owner: &DirectoryIdentity,
) -> Result<(), StorageError> {
    let owner = (identity.node, identity.incarnation);
    if owner == (hard_state_owner.node, hard_state_owner.incarnation) {
        return Ok(());
    }
    let node = hard_state_owner.node;
    let reason = format!("it belongs to node {node}, or to another incarnation than the identity");
    Err(layout.corruption(&layout.hard_state, 0, reason).into())
}

/// Checks that identity, hard state and log belong to the same cluster and epoch. They may differ
/// if a crash has interrupted one of these:
///
/// - a bootstrap: the log then holds the bootstrap entry and nothing else;
/// - a restore: the log is then empty and starts after the restored state;
/// - an epoch change, which starts with the log.
pub(super) fn check_cluster(
    layout: &DirectoryLayout,
    identity: &DirectoryIdentity,
    record: &HardStateRecord,
    log: &ScannedLog,
) -> Result<(), StorageError> {
    let cluster_in_log = log_cluster(log);
    if cluster_in_log == identity.cluster && cluster_in_log == record.identity.cluster {
        return Ok(());
    }
    if identity.cluster != cluster_in_log
        && (is_freshly_bootstrapped(log) || is_freshly_restored(identity, log))
    {
        return Ok(());
    }
    // Each value is (cluster, epoch). An epoch change updates the log, then the hard state, and
    // then the identity.
    if let (Some(in_identity), Some(in_hard_state), Some(in_log)) =
        (identity.cluster, record.identity.cluster, cluster_in_log)
        && (in_identity.0, in_hard_state.0) == (in_hard_state.0, in_log.0)
        && in_identity.1 <= in_hard_state.1
        && in_hard_state.1 <= in_log.1
    {
        return Ok(());
    }
    let reason = format!(
        "its cluster is {}, that of the hard state {}, that of the log {}",
        format_cluster(identity.cluster),
        format_cluster(record.identity.cluster),
        format_cluster(cluster_in_log)
    );
    Err(layout.corruption(&layout.identity, 0, reason).into())
}

fn format_cluster(cluster: Option<(ClusterId, Epoch)>) -> String {
    cluster.map_or("none".to_owned(), |(cluster, epoch)| format!("{cluster} (epoch {epoch})"))
}

pub(crate) fn log_cluster(log: &ScannedLog) -> Option<(ClusterId, Epoch)> {
    log.segments.last().and_then(|segment| segment.header.identity.cluster)
}

fn is_freshly_bootstrapped(log: &ScannedLog) -> bool {
    let bootstrap = log.bootstrap.as_ref().map(BootstrapEntry::bootstrap);
    let (Some(bootstrap), Some((cluster, epoch))) = (bootstrap, log_cluster(log)) else {
        return false;
    };
    // A node that joined after an epoch change has a bootstrap entry of an earlier epoch.
    bootstrap.cluster == cluster && bootstrap.epoch <= epoch && log.map.last().index == Index(1)
}

fn is_freshly_restored(identity: &DirectoryIdentity, log: &ScannedLog) -> bool {
    let base = log.map.base();
    let is_empty = log.segments.len() == 1 && log.map.last() == base;
    identity.cluster.is_none() && base != LogId::ORIGIN && is_empty
}

/// Returns the cluster that an interrupted restore was creating, if any. In no other case can a
/// node have a snapshot without belonging to a cluster.
pub(super) fn find_interrupted_restore<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    snapshots: &SnapshotListing,
    log: &ScannedLog,
) -> Result<Option<(ClusterId, Epoch)>, StorageError> {
    let Some(last) = snapshots.complete.first().filter(|_| log.segments.is_empty()) else {
        return Ok(None);
    };
    if let Ok(file) = snapshot::open(disk, layout, *last, AccessMode::ReadDirect)?
        && file.header().founding.bootstrap().restored.is_some()
    {
        return Ok(Some((file.header().cluster, file.header().epoch)));
    }
    let reason = "there is a snapshot but no log, and the node is part of no cluster".to_owned();
    Err(layout.corruption(&layout.snapshot(*last), 0, reason).into())
}

/// Checks that the log starts at index 1, or at an entry that the loaded snapshot covers.
pub(crate) fn check_snapshot_coverage(
    layout: &DirectoryLayout,
    selection: &SnapshotSelection,
    log: &ScannedLog,
) -> Result<(), StorageError> {
    let base = log.map.base();
    let Some(first) = log.segments.first() else { return Ok(()) };
    let corruption = |reason: String, last| {
        let corruption = layout.corruption(&layout.log.join(&first.name), 0, reason);
        Err(Corruption { entries: Some((Index(1), last)), ..corruption }.into())
    };
    if base == LogId::ORIGIN && log.bootstrap.is_none() {
        return corruption("the bootstrap entry is missing".to_owned(), None);
    }
    let snapshot_index = selection.loaded.as_ref().map(|loaded| loaded.id.last.index);
    if base.index > snapshot_index.unwrap_or(Index(0)) {
        let reason = format!("the log begins after {base}, and no snapshot reaches that far");
        return corruption(reason, Some(base.index));
    }
    Ok(())
}

/// Returns a committed entry that the log has lost, although its end looks like that after a crash.
/// Fails if the node is the only voter, since it would then elect itself and go on without it.
pub(super) fn find_lost_commit<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    record: &HardStateRecord,
    selection: &SnapshotSelection,
    log: &ScannedLog,
) -> Result<Option<LogId>, StorageError> {
    let snapshot_last = selection.loaded.as_ref().map(|loaded| loaded.id.last);
    let last = snapshot_last.filter(|last| !log.map.contains(*last)).unwrap_or(log.map.last());
    let committed = durable_commit(disk, layout, record);
    if committed <= last {
        return Ok(None);
    }
    let configuration = collect_configurations(log, selection).pop();
    let members = configuration.iter().flat_map(|(_, configuration)| configuration.members());
    let voters = members.filter(|info| info.standing.votes()).map(|info| info.id);
    if voters.eq([record.identity.node]) {
        return Err(StorageError::LostWrites { path: layout.root.clone(), last, committed });
    }
    Ok(Some(committed))
}
