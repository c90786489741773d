//! Assertions about `raft-ctl health`. A test names the problems that it has caused, so that no
//! other problem goes unnoticed while it waits.

use super::{Cluster, wait_until};

/// The health reasons that last until the running members have connected, elected a leader and
/// caught up.
pub const CONVERGING: &[&str] = &[
    "node_down",
    "never_seen",
    "link_down",
    "no_leader",
    "no_quorum",
    "entries_missing",
    "out_of_sync",
    "lagging",
    "replaying",
];

/// The further reasons that last until all nodes have accepted a member that had lost its data.
pub const REJOINING: &[&str] = &["data_lost", "rejected", "not_formed"];

/// The reasons that a single slow sync causes while it is pending.
const DISK_STALL: &[&str] = &["disk_still", "disk_bad", "commit_stalled"];

/// Asserts that the cluster is healthy now, apart from the effects of a slow disk.
#[track_caller]
pub fn assert_healthy(cluster: &Cluster) {
    wait_for_recovery(cluster, &[]);
}

/// Waits until the cluster is healthy. Fails at once on any health reason that isn't `expected`.
///
/// Other tests on the same host can slow the disk down. So `slow_sync` is ignored, and once the
/// disk has been slow, a stall and the election that it may cause are waited out.
#[track_caller]
pub fn wait_for_recovery(cluster: &Cluster, expected: &[&str]) {
    let mut unexpected_report = None;
    let mut excused = Vec::new();
    wait_until("the cluster to be healthy", || {
        let report = cluster.try_ctl("health --json").combined();
        print!("{report}");
        let mut codes: Vec<&str> = if report.contains(r#""healthy":"#) {
            report.split(r#""code":""#).skip(1).filter_map(|rest| rest.split('"').next()).collect()
        } else {
            vec!["node_down"]
        };
        if codes.contains(&"slow_sync") || codes.contains(&"disk_still") {
            excused = [CONVERGING, DISK_STALL].concat();
        }
        codes.retain(|code| *code != "slow_sync");
        if !codes.iter().all(|code| expected.contains(code) || excused.contains(code)) {
            unexpected_report = Some(report.clone());
        }
        codes.is_empty() || unexpected_report.is_some()
    });
    if let Some(report) = unexpected_report {
        panic!("health has other reasons than {expected:?}: {report}");
    }
}
