//! Tests running nodes that find their log corrupt or unreadable.

use std::path::{Path, PathBuf};

use raft_server::driver::{DownloadKind, FatalError, NodeEvent};
use raft_storage::{AccessMode, Disk, DiskFile};
use raft_wire::{Consistency, LogRequest, ReplyBody, RequestBody, StorageKind};

use super::cluster::{Cluster, ClusterSpec};
use super::cluster_with_lagging_follower;
use super::snapshots::install_count;

impl Cluster {
    /// The first segment of a node's log.
    fn first_segment(&self, node_id: u16) -> PathBuf {
        let log_dir = Path::new("/data/log");
        let mut names = self.disks[&node_id].list(log_dir).expect("the log directory exists");
        names.retain(|name| name.ends_with(".seg"));
        log_dir.join(names.iter().min().expect("the log has a segment"))
    }

    /// Corrupts the first entries of a node's log.
    fn corrupt_log(&mut self, node_id: u16) {
        let path = self.first_segment(node_id);
        let file = self.disks[&node_id].open(&path, AccessMode::Write).expect("the segment exists");
        // The entries follow the segment's header of 4096 bytes.
        file.write_at(4096 + 200, &[0xA5; 64]).expect("failed to corrupt the segment");
    }

    /// Truncates the first segment, so that reading its entries fails.
    fn truncate_first_segment(&mut self, node_id: u16) {
        let path = self.first_segment(node_id);
        let file = self.disks[&node_id].open(&path, AccessMode::Write).expect("the segment exists");
        file.cut(4096).expect("failed to truncate the segment");
    }
}

/// A follower lags so far behind that the leader has to read entries from its disk for it. Returns
/// the leader, that follower and the third node.
fn cluster_needing_disk_reads() -> (Cluster, u16, u16, u16) {
    let spec = ClusterSpec {
        max_cache_bytes: 4 << 10,
        segment_bytes: 16 << 10,
        storage: StorageKind::Synced,
        ..ClusterSpec::default()
    };
    let (cluster, leader, lagging) = cluster_with_lagging_follower(spec);
    (cluster, leader, lagging, 6 - leader - lagging)
}

fn has_reported_read_failure(cluster: &Cluster, node: u16) -> bool {
    cluster.node_events(node).any(|event| matches!(event, NodeEvent::ReadFailed(_)))
}

#[test]
fn leader_with_unreadable_log_sends_no_bad_entries_and_transfers_leadership() {
    for inject_fault in [Cluster::corrupt_log, Cluster::truncate_first_segment] {
        let (mut cluster, old_leader, lagging, _) = cluster_needing_disk_reads();
        inject_fault(&mut cluster, old_leader);
        cluster.heal();
        cluster.converge();
        assert!(has_reported_read_failure(&cluster, old_leader));
        assert_ne!(cluster.wait_for_leader(), old_leader);
        assert_eq!(cluster.read(lagging, "k7", Consistency::Stale), "v".repeat(200));
        assert_eq!(cluster.fatal_errors, []);
    }
}

#[test]
fn leader_with_corrupt_log_and_no_successor_sends_a_snapshot_instead() {
    let (mut cluster, leader, lagging, follower) = cluster_needing_disk_reads();
    cluster.corrupt_log(leader);
    cluster.heal();
    cluster.kill(follower);
    cluster.converge();
    assert_eq!(install_count(&cluster, lagging), 1);
    assert_eq!(cluster.fatal_errors, []);
}

#[test]
fn node_exits_if_it_cannot_read_entries_that_it_has_yet_to_apply() {
    let (mut cluster, _, _, follower) = cluster_needing_disk_reads();
    cluster.kill(follower);
    cluster.start(follower);
    cluster.corrupt_log(follower);
    cluster.run_until("the node exits", |cluster| !cluster.fatal_errors.is_empty());
    let [(failed_node, FatalError::Corrupt(text))] = &cluster.fatal_errors[..] else {
        panic!("{:?}", cluster.fatal_errors);
    };
    assert_eq!(*failed_node, follower);
    assert!(text.contains("offset") && text.contains("repairs itself"), "{text}");
}

/// Requests the first log entries of `node`, as a peer under repair does, and asserts that none are
/// returned.
fn assert_log_fetch_is_empty(cluster: &mut Cluster, node: u16) {
    let behind = vec![cluster.node(node).driver.raft().log_base()];
    let reply = cluster.call(node, RequestBody::Log(LogRequest { behind, until: None }));
    let ReplyBody::Log(page) = reply else { panic!("{reply:?}") };
    assert!(page.behind.is_none() && page.entries.is_empty(), "{page:?}");
}

#[test]
fn log_download_is_reported_once_per_client() {
    let (mut cluster, leader, ..) = cluster_needing_disk_reads();
    for _ in 0..3 {
        let behind = vec![cluster.node(leader).driver.raft().log_base()];
        cluster.call(leader, RequestBody::Log(LogRequest { behind, until: None }));
    }
    let is_report =
        |event: &&NodeEvent| matches!(event, NodeEvent::Downloaded(_, DownloadKind::Log));
    assert_eq!(cluster.node_events(leader).filter(is_report).count(), 1);
}

#[test]
fn follower_reports_corruption_found_by_log_fetch_and_keeps_running() {
    for inject_fault in [Cluster::corrupt_log, Cluster::truncate_first_segment] {
        let (mut cluster, leader, lagging, follower) = cluster_needing_disk_reads();
        inject_fault(&mut cluster, follower);
        assert_log_fetch_is_empty(&mut cluster, follower);
        assert!(has_reported_read_failure(&cluster, follower));
        // Without this follower there would be no majority.
        cluster.kill(lagging);
        assert_eq!(cluster.write(leader, "k", "v"), "done");
        assert_eq!(cluster.fatal_errors, []);
    }
}

#[test]
fn leader_transfers_leadership_on_corruption_found_by_log_fetch_and_keeps_running() {
    let (mut cluster, old_leader, lagging, new_leader) = cluster_needing_disk_reads();
    cluster.kill(lagging);
    cluster.corrupt_log(old_leader);
    assert_log_fetch_is_empty(&mut cluster, old_leader);
    cluster.run_until("a new leader", |cluster| cluster.leader() == Some(new_leader));
    cluster.wait_for_leader();
    assert_eq!(cluster.write(new_leader, "k", "v"), "done");
    assert_eq!(cluster.fatal_errors, []);
}

#[test]
fn corrupt_leader_transfers_only_once_so_leadership_settles() {
    let (mut cluster, old_leader, lagging, new_leader) = cluster_needing_disk_reads();
    cluster.kill(lagging);
    cluster.corrupt_log(old_leader);
    cluster.corrupt_log(new_leader);
    for (leader, successor) in [(old_leader, new_leader), (new_leader, old_leader)] {
        assert_log_fetch_is_empty(&mut cluster, leader);
        cluster.run_until("a new leader", |cluster| cluster.leader() == Some(successor));
        cluster.wait_for_leader();
    }
    assert_log_fetch_is_empty(&mut cluster, old_leader);
    cluster.run_ms(1000);
    assert_eq!(cluster.leader(), Some(old_leader));
    assert_eq!(cluster.fatal_errors, []);
}

#[test]
fn leader_continues_if_entries_are_compacted_before_it_reads_them() {
    let (mut cluster, leader, _, _) = cluster_needing_disk_reads();
    cluster.compacted_reads.insert(leader, 1);
    cluster.heal();
    cluster.converge();
    assert!(cluster.compacted_reads.is_empty(), "the leader attempted a read");
}
