//! Tests of whole clusters without sockets, threads or clocks. The drivers exchange real frames and
//! write to in-memory disks, one millisecond at a time. The harness is in cluster.rs.

#![allow(clippy::unwrap_used, reason = "this is test code")]

mod access;
mod apply_budget;
mod archiver;
mod basic;
mod cluster;
mod custom_machine;
mod direct_writes;
mod disk_full;
mod disk_stall;
mod etcd;
mod etcd_leases;
mod execution;
mod expired_keys;
mod feature_levels;
mod heavy_entries;
mod large_replies;
mod leadership_transfer;
mod log_corruption;
mod log_replay;
mod log_time;
mod lost_files;
mod machine_wrapper;
mod mass_expiry;
mod membership;
mod memory;
mod metrics;
mod overload;
mod peer_health;
mod permissions;
mod preferred_leader;
mod reads;
mod reply_memory;
mod required_permissions;
mod restarts;
mod scans;
mod serde_machine;
mod session_ownership;
mod snapshots;
mod staleness;
mod volume;
mod watches;

use self::cluster::{Cluster, ClusterSpec};

/// Starts three nodes, and isolates one while the leader commits a hundred entries. Returns the
/// cluster, the leader and the lagging follower.
fn cluster_with_lagging_follower(spec: ClusterSpec) -> (Cluster, u16, u16) {
    let (mut cluster, leader) = Cluster::start_and_elect(spec);
    let lagging = if leader == 1 { 2 } else { 1 };
    cluster.isolate(lagging);
    for n in 0..100 {
        assert_eq!(cluster.write(leader, &format!("k{n}"), &"v".repeat(200)), "done");
    }
    (cluster, leader, lagging)
}
