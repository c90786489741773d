//! Tests of whole clusters without sockets, threads or clocks. The drivers exchange real frames and
//! write to disks in memory, one millisecond at a time.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod access;
mod age;
mod backlog;
mod bad_reads;
mod cases;
mod cluster;
mod endings;
mod etcd;
mod etcd_leases;
mod execution;
mod expired_keys;
mod figures;
mod heavy_entries;
mod log_time;
mod machine_wrapper;
mod mass_expiry;
mod members;
mod memory;
mod own_machine;
mod owners;
mod permissions;
mod preference;
mod reads;
mod reply_memory;
mod room;
mod scans;
mod snapshots;
mod still;
mod volume;
mod watches;

use self::cluster::{Cluster, Shape};

/// A cluster of three nodes, one of which was cut off while the leader committed a hundred entries.
/// Returns the leader and the node that lags.
fn cluster_with_one_that_lags(shape: Shape) -> (Cluster, u16, u16) {
    let (mut cluster, leader) = Cluster::elected(shape);
    let away = if leader == 1 { 2 } else { 1 };
    cluster.isolate(away);
    for n in 0..100 {
        assert_eq!(cluster.write(leader, &format!("k{n}"), &"v".repeat(200)), "done");
    }
    (cluster, leader, away)
}
