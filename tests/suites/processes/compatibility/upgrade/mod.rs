//! Tests of rolling upgrades from each past release, while clients of both versions use the
//! cluster. `gate/compatibility.rs` does the same with users and the gate.
//!
//! The cluster's feature level rises only when all nodes support the higher level.

pub(crate) mod interfaces;
mod max_feature_level;

use raft_client::{ClientError, RejectionReason};
use raft_state::kv::{Action, FEATURE_LEVEL, TransactionBuilder};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, ProcessOutput, Release, ReleaseCheckout,
    assert_contains, isolated_command, make_leader, run, wait_for, wait_until,
};
use raft_wire::RejectionCode;

use crate::ctl::collections::{self, ALL_TYPES_EXPORT, export, import};
use crate::identity::wait_for_health;
use crate::load::Load;
use crate::membership::bootstrap::wait_for_feature_level;

/// A transaction that needs a higher feature level than version 0.1 has.
const NEWER_LEVEL_TXN: &str = "if version(greeting) >= 1; then put newer yes";

/// An import record with a collection, which needs version 0.8 or later.
const LIST_RECORD: &str = r#"{"key":"list","type":"list","elements":["a"]}"#;

/// The `raft-ctl` of a past release, and the number of writes that it has made.
struct OldClient<'a> {
    build: &'a ReleaseCheckout,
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

/// Sends a write that needs a higher feature level than version 0.1 has. Returns the reason if it
/// is rejected.
fn try_newer_write(cluster: &Cluster) -> Option<RejectionReason> {
    let mut builder = TransactionBuilder::default();
    builder.then_do(&Action::Replace { key: b"newest", value: b"yes" });
    let transaction = builder.transaction().expect("the transaction is within the size limit");
    match cluster.retrying_client().transact(&transaction) {
        Err(ClientError::Refused(rejection)) => Some(rejection.reason),
        Err(ClientError::Unknown(error)) => {
            panic!("unknown outcome without a leader failure: {error}")
        }
        Ok(_) => None,
    }
}

/// Runs `NEWER_LEVEL_TXN` with the current `raft-ctl`.
fn run_newer_txn(cluster: &Cluster) -> ProcessOutput {
    run(cluster.ctl_command("txn --json").arg(NEWER_LEVEL_TXN))
}

#[track_caller]
fn assert_newer_commands_rejected(cluster: &Cluster) {
    assert_contains(&run_newer_txn(cluster).expect_code(2), &["\"unsupported\""]);
    let reason = try_newer_write(cluster);
    let is_unsupported =
        matches!(reason, Some(RejectionReason::Node { code: RejectionCode::Unsupported, .. }));
    assert!(is_unsupported, "{reason:?}");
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
fn rolling_upgrade_enables_new_commands_only_after_last_node() {
    ReleaseCheckout::built_since(Release::V0_1).for_each(check_rolling_upgrade);
}

fn check_rolling_upgrade(build: &ReleaseCheckout) {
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
                build.release.feature_level()
            );
            let has_collections = build.release >= Release::V0_8;
            assert_eq!(import(&cluster, LIST_RECORD).code, if has_collections { 0 } else { 2 });
            if build.release == Release::V0_1 {
                assert_newer_commands_rejected(&cluster);
            }
        }
    }
    restart_from_snapshot(&mut cluster, &old_client, 3, NodeVersion::Current, 1);
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
    wait_until("the new commands", || try_newer_write(&cluster).is_none());
    run_newer_txn(&cluster).expect_code(0);
    import(&cluster, LIST_RECORD).expect_code(0);
    assert_same_state(&cluster);
    old_client.run_all_commands(&cluster);
    old_client.share_session_of_current_client(&cluster);
    load.wait_for_writes(30);
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();

    cluster.node(1).shut_down();
    cluster.start_node_with_binary(1, &build.raft_binary());
    if build.release.feature_level() < FEATURE_LEVEL {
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
    for build in ReleaseCheckout::built_since(Release::V0_1) {
        let mut cluster = Cluster::new(&ClusterSpec::default());
        cluster.start_node(1);
        cluster.start_node(2);
        cluster.start_node_with_binary(3, &build.raft_binary());
        cluster.node(1).wait_for_output("serving");
        cluster.node(3).kill();
        // Only the node that bootstrapped the cluster is certain to have connected to all other
        // nodes.
        make_leader(&cluster, 1);
        wait_for_feature_level(&cluster, build.release.feature_level());
        cluster.start_node_with_binary(3, &build.raft_binary());
        cluster.client().put_until_acked("greeting", "hello");
        cluster.wait_for_convergence();
    }
}

#[test]
#[ignore = "needs the git history and --full"]
fn node_that_does_not_support_feature_level_is_not_added() {
    let releases = ReleaseCheckout::unpacked_since(Release::V0_1).map(|checkout| checkout.release);
    let outdated = releases.filter(|release| release.feature_level() < FEATURE_LEVEL);
    for build in outdated.map(ReleaseCheckout::built) {
        let mut cluster = Cluster::new(&ClusterSpec::default());
        cluster.start_node_with(1, &["--form"]);
        cluster.start_node_with(2, &["--form"]);
        wait_for_feature_level(&cluster, FEATURE_LEVEL);
        cluster.try_ctl("members rm 3 --yes");
        let mut old_command = isolated_command(&build.raft_binary());
        old_command.args(["-c", "raft.ini", "-n", "3", "--join"]);
        let _old_node = cluster.launch(old_command, "the old node");
        let (host, port) = cluster.address(3);
        let output = cluster.try_ctl(&format!("members add {host}:{port} --yes --json")).stdout;
        assert_contains(&output, &[r#""code":"unsupported""#, "node 3 supports"]);
        assert_eq!(cluster.wait_for_leader_status().configuration.members().len(), 2);
    }
}

#[test]
#[ignore = "needs the git history and --full"]
fn health_names_the_rejection_of_a_node_that_was_downgraded_too_late() {
    let build = ReleaseCheckout::built(Release::V0_9);
    let mut cluster = Cluster::start(&ClusterSpec::default());
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
    cluster.wait_for_convergence();
    // Without a snapshot, the old release doesn't find the feature level at startup.
    cluster.node(3).kill();
    cluster.start_node_with_binary(3, &build.raft_binary());
    let health = wait_for_health(&cluster, &[r#""code":"rejected","node":3"#, "feature level is"]);
    assert!(!health.contains("replaying"), "{health}");
}

#[test]
#[ignore = "needs the git history and --full"]
fn old_client_gets_no_response_it_cannot_decode() {
    let build = ReleaseCheckout::built(Release::V0_1);
    let cluster = Cluster::start(&ClusterSpec::SINGLE_NODE);
    wait_until("the new commands", || try_newer_write(&cluster).is_none());
    let (mut inner, mut outer) = (TransactionBuilder::default(), TransactionBuilder::default());
    inner.then_do(&Action::Get { key: b"newest" });
    outer.then_do(&Action::Nested(
        inner.transaction().expect("the transaction is within the size limit"),
    ));
    let mut client = cluster.retrying_client();
    client.open_session(b"newer").expect("failed to open the session");
    client
        .transact(&outer.transaction().expect("the transaction is within the size limit"))
        .expect("the transaction failed");
    let outcomes = ["1", "2"].map(|seq| {
        let mut command = build.raft_ctl(&cluster);
        run(command.args(["--client-id", "newer", "--seq", seq, "outcome", "--json"])).stdout
    });
    let is_unsupported = |outcome: &String| outcome.contains("\"code\":\"unsupported\"");
    assert_eq!(
        outcomes.iter().filter(|outcome| is_unsupported(outcome)).count(),
        1,
        "{outcomes:?}"
    );
}

#[test]
#[ignore = "needs the git history and --full"]
fn an_old_client_reads_a_collection_as_an_empty_value() {
    for build in [Release::V0_1, Release::V0_4].map(ReleaseCheckout::built) {
        let cluster = collections::start_single_node();
        import(&cluster, ALL_TYPES_EXPORT).expect_code(0);
        let old_client = OldClient { build, write_count: 0 };
        let exported = old_client.ctl(&cluster, &["export"]);
        for key in ["hash", "list", "set", "zset", "stream"] {
            assert_eq!(old_client.ctl(&cluster, &["get", key]), "\n");
            assert_contains(&exported, &[&format!(r#"{{"key":"{key}","value":"","#)]);
            assert_eq!(run(build.raft_ctl(&cluster).args(["incr", key])).code, 2);
        }
        assert_eq!(export(&cluster), ALL_TYPES_EXPORT);
    }
}
