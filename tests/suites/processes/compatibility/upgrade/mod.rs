//! Tests of rolling upgrades from the previous release, while clients of both versions use the
//! cluster. `gate/compatibility.rs` does the same with users and the gate, and `older_clusters.rs`
//! starts from the data of earlier releases.
//!
//! The cluster's feature level rises only when all nodes support the higher level.

pub(crate) mod interfaces;
mod max_feature_level;
mod older_clusters;

use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, PreviousRelease, make_leader, run, wait_for,
};

use crate::load::Load;
use crate::membership::bootstrap::wait_for_feature_level;

/// The `raft-ctl` of the previous release, and the number of writes that it has made.
struct OldClient<'a> {
    build: &'a PreviousRelease,
    write_count: u32,
}

impl OldClient<'_> {
    /// Runs a command, which must succeed, and returns what it printed.
    #[track_caller]
    fn ctl(&self, cluster: &Cluster, args: &[&str]) -> String {
        wait_for("the cluster to serve an old client", || {
            let output = run(self.build.raft_ctl(cluster).args(args));
            // During a leader change, a request may be rejected (4) or have an unknown outcome (5).
            assert!(matches!(output.code, 0 | 4 | 5), "{args:?}: {output:?}");
            (output.code == 0).then_some(output.stdout)
        })
    }

    /// Runs each kind of command, and checks that every write takes effect exactly once.
    #[track_caller]
    fn run_all_commands(&mut self, cluster: &Cluster) {
        self.write_count += 1;
        let seq = self.write_count.to_string();
        self.ctl(cluster, &["--client-id", "old", "--seq", &seq, "incr", "old"]);
        let value = self.ctl(cluster, &["get", "old", "--raw"]);
        assert_eq!(value.trim_end(), self.write_count.to_string());
        self.ctl(cluster, &["status", "--json"]);
        self.ctl(cluster, &["members", "ls", "--json"]);
        self.ctl(cluster, &["session", "ls", "--json"]);
        self.ctl(cluster, &["snapshot", "trigger", "--json"]);
        self.ctl(cluster, &["snapshot", "ls", "--json"]);
        self.ctl(cluster, &["export"]);
    }

    /// Opens a session with the current library, renews it, and repeats its first write.
    #[track_caller]
    fn share_session_of_current_client(&self, cluster: &Cluster) {
        let mut client = cluster.retrying_client();
        client.open_session(b"shared").expect("failed to open the session");
        let sum = client.increment(b"shared", 1).expect("the increment failed").answer.value;
        self.ctl(cluster, &["session", "open", "shared"]);
        let output = self.ctl(cluster, &["--client-id", "shared", "--seq", "1", "incr", "shared"]);
        assert_eq!(output.trim_end(), sum.to_string());
    }
}

/// Checks that all nodes have the same state hash at a checkpoint that covers all entries committed
/// so far.
#[track_caller]
pub(crate) fn assert_same_state(cluster: &Cluster) {
    let commit_index = cluster.wait_for_leader_status().commit;
    let hashes = wait_for("all nodes to reach the same checkpoint", || {
        // Triggering a snapshot appends a checkpoint.
        cluster.try_ctl("snapshot trigger");
        let statuses: Vec<_> = cluster.ids().map(|id| cluster.wait_for_status(id)).collect();
        let checkpoint_index = statuses[0].state_hash_index;
        let is_reached = checkpoint_index >= commit_index
            && statuses.iter().all(|status| status.state_hash_index == checkpoint_index);
        is_reached.then(|| statuses.iter().map(|status| status.state_hash).collect::<Vec<_>>())
    });
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "the states differ: {hashes:x?}");
}

/// The two versions of `raft`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NodeVersion {
    Old,
    Current,
}

/// Restarts node `id` with `version`. While the node is down, `leader` writes and compacts enough
/// of its log that the node must install a snapshot written by the leader's version.
#[track_caller]
fn restart_from_snapshot(
    cluster: &mut Cluster,
    old_client: &OldClient<'_>,
    id: u16,
    version: NodeVersion,
    leader: u16,
) {
    make_leader(cluster, leader);
    let last_index = cluster.wait_for_status(id).last;
    cluster.node(id).shut_down();
    let (mut client, large_value) = (cluster.client(), "x".repeat(1 << 20));
    for _ in 0..17 {
        client.put_until_acked("large", &large_value);
    }
    wait_for("the log to be compacted", || {
        old_client.ctl(cluster, &["snapshot", "trigger"]);
        (cluster.status(leader)?.first > last_index.next()).then_some(())
    });
    match version {
        NodeVersion::Old => cluster.start_node_with_binary(id, &old_client.build.raft_binary()),
        NodeVersion::Current => cluster.start_node(id),
    }
    cluster.node(id).wait_for_output("snapshot_installed");
    cluster.wait_until_all_respond();
}

#[test]
#[ignore = "needs the git history"]
fn rolling_upgrade_raises_the_level_only_after_last_node() {
    let build = PreviousRelease::built();
    // The long election timeout keeps the leader stable while a request is in flight.
    let mut cluster =
        Cluster::new(&ClusterSpec { election_timeout: "2s", ..ClusterSpec::default() });
    cluster.append_config(NO_LOG_RETENTION);
    for id in cluster.ids() {
        cluster.start_node_with_binary(id, &build.raft_binary());
    }
    cluster.wait_for_leader();
    let load = Load::start(&cluster, 2);
    let mut old_client = OldClient { build, write_count: 0 };
    old_client.run_all_commands(&cluster);
    old_client.ctl(&cluster, &["put", "greeting", "hello"]);

    // Until the last node is upgraded, any node can be downgraded.
    for (id, version, leader) in [
        (1, NodeVersion::Current, 3),
        (2, NodeVersion::Old, 1),
        (1, NodeVersion::Old, 3),
        (1, NodeVersion::Current, 2),
        (2, NodeVersion::Current, 3),
    ] {
        restart_from_snapshot(&mut cluster, &old_client, id, version, leader);
        for leader in [id, 3] {
            make_leader(&cluster, leader);
            load.wait_for_writes(30);
            old_client.run_all_commands(&cluster);
            old_client.share_session_of_current_client(&cluster);
            assert_same_state(&cluster);
            assert_eq!(
                cluster.wait_for_status(leader).feature_level,
                PreviousRelease::FEATURE_LEVEL
            );
        }
    }
    restart_from_snapshot(&mut cluster, &old_client, 3, NodeVersion::Current, 1);
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
    assert_same_state(&cluster);
    old_client.run_all_commands(&cluster);
    old_client.share_session_of_current_client(&cluster);
    load.wait_for_writes(30);
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();

    cluster.node(1).shut_down();
    cluster.start_node_with_binary(1, &build.raft_binary());
    if PreviousRelease::FEATURE_LEVEL < FEATURE_LEVEL {
        // From now on, an old node exits at startup without changing anything.
        assert_eq!(cluster.node(1).wait(), 78);
    } else {
        assert_same_state(&cluster);
        cluster.node(1).shut_down();
    }
    cluster.start_node(1);
    cluster.wait_for_convergence();
}

#[test]
#[ignore = "needs the git history"]
fn mixed_version_cluster_bootstraps_at_older_feature_level() {
    let build = PreviousRelease::built();
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.start_node_with_binary(3, &build.raft_binary());
    cluster.node(1).wait_for_output("serving");
    cluster.node(3).kill();
    // Only the node that bootstrapped the cluster is certain to have connected to all other
    // nodes.
    make_leader(&cluster, 1);
    wait_for_feature_level(&cluster, PreviousRelease::FEATURE_LEVEL);
    cluster.start_node_with_binary(3, &build.raft_binary());
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
}
