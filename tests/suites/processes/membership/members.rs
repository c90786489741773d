//! Tests that add, remove, replace and move members by the procedures of docs/guide/how-to/membership.md, while
//! clients write.
//!
//! Exit code 6 means that a node was removed or rejected, or that `raft-ctl` rejected an unsafe
//! change.

use std::fs;

use raft_model::{Member, MemberInfo, MemberRole};
use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, EXPANDED_CONFIG_FILE, ProcessOutput, assert_contains,
    make_leader, wait_for, wait_for_recovery, wait_until,
};

use crate::load::Load;

/// Three initial members, and two spare nodes that a test can add.
pub(crate) const WITH_SPARES: ClusterSpec = ClusterSpec { spare_count: 2, ..ClusterSpec::DEFAULT };

/// Runs `raft-ctl members` with these arguments.
fn try_change_members(cluster: &Cluster, args: &[&str]) -> ProcessOutput {
    cluster.try_ctl(&format!("members {}", args.join(" ")))
}

/// Runs `raft-ctl members`, which must succeed, and returns its output.
#[track_caller]
pub(crate) fn change_members(cluster: &Cluster, args: &[&str]) -> String {
    try_change_members(cluster, args).expect_code(0)
}

/// Starts a node that waits to be added. Returns its identity.
pub(crate) fn start_joining_node(cluster: &mut Cluster, id: u16) -> Member {
    cluster.start_node_with(id, &["--join"]);
    wait_for_identity(cluster, id)
}

pub(crate) fn node_address(cluster: &Cluster, id: u16) -> String {
    let (host, port) = cluster.address(id);
    format!("{host}:{port}")
}

/// The members of the leader's configuration.
pub(crate) fn member_infos(cluster: &Cluster) -> Vec<MemberInfo> {
    cluster.wait_for_leader_status().configuration.members().to_vec()
}

pub(crate) fn voter_ids(cluster: &Cluster) -> Vec<u16> {
    let voters =
        member_infos(cluster).into_iter().filter(|member| member.standing == MemberRole::Voter);
    voters.map(|member| member.id.number()).collect()
}

/// Waits until a node responds, and returns its identity: its id and its incarnation.
pub(crate) fn wait_for_identity(cluster: &Cluster, id: u16) -> Member {
    cluster.wait_for_status(id).node
}

/// Waits until the configuration contains this port for a node.
fn wait_for_address_update(cluster: &Cluster, id: u16, port: u16) {
    let (host, _) = cluster.address(id);
    let new_address = format!("{host}:{port}");
    wait_until("the configuration to contain the new address", || {
        // Query all nodes, because the moved node may be the leader and the test doesn't use its
        // new port.
        let mut statuses = cluster.ids().filter_map(|other| cluster.status(other));
        let has_new_address = |member: &MemberInfo| member.address == new_address;
        statuses.any(|status| status.configuration.members().iter().any(has_new_address))
    });
}

#[test]
fn cluster_grows_from_three_to_five_under_load() {
    let mut cluster = Cluster::start(&WITH_SPARES);
    let load = Load::start_and_warm_up(&cluster);
    for id in [4, 5] {
        start_joining_node(&mut cluster, id);
        change_members(&cluster, &["add", &node_address(&cluster, id)]);
        load.wait_for_writes(50);
    }
    assert_eq!(voter_ids(&cluster), [1, 2, 3, 4, 5]);
    // Five nodes survive the loss of any two.
    let leader = cluster.wait_for_leader();
    let follower = if leader == 1 { 2 } else { 1 };
    cluster.node(leader).kill();
    cluster.node(follower).kill();
    load.wait_for_writes(50);
    cluster.start_all();
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
}

#[test]
fn node_joins_through_single_seed_address() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec { spare_count: 1, ..WITH_SPARES });
    let config_file = cluster.write_single_node_config(4);
    let seed = node_address(&cluster, 2);
    cluster.start_node_with_config(4, &config_file, &["--join", &seed]);
    let hint = format!("members add {}", node_address(&cluster, 4));
    cluster.node(4).wait_for_output(&hint);
    change_members(&cluster, &["add", &node_address(&cluster, 4), "--learner-only"]);
    wait_for("node 4 to receive the configuration", || {
        let status = cluster.status(4)?;
        (status.configuration.members().len() == 4).then_some(())
    });
    change_members(&cluster, &["promote", "4"]);
    assert_eq!(voter_ids(&cluster), [1, 2, 3, 4]);
    change_members(&cluster, &["demote", "4"]);
    assert_eq!(voter_ids(&cluster), [1, 2, 3]);
    change_members(&cluster, &["rm", "4"]);
    assert_eq!(member_infos(&cluster).len(), 3);
}

#[test]
fn non_member_waits_with_join_flag_and_exits_without_it() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec { spare_count: 1, ..WITH_SPARES });
    cluster.start_node(4);
    let hint = format!("members add {}", node_address(&cluster, 4));
    cluster.node(4).expect_exit(6, &[&hint]);
    cluster.start_node_with(4, &["--join"]);
    cluster.node(4).wait_for_output(&hint);
    assert!(cluster.is_running(4));
    // The node was started with `--join`, so it must not suggest that flag.
    assert!(!cluster.node(4).output().contains("start it with --join"));
    assert_eq!(member_infos(&cluster).len(), 3);
}

#[test]
fn repeated_add_fails_while_node_is_down_and_completes_after_restart() {
    let mut cluster = Cluster::start_and_elect(&WITH_SPARES);
    start_joining_node(&mut cluster, 4);
    let address = node_address(&cluster, 4);
    change_members(&cluster, &["add", &address, "--learner-only"]);
    cluster.node(4).kill();
    let retry = try_change_members(&cluster, &["add", &address, "--timeout", "5s"]);
    assert_ne!(retry.code, 0);
    assert_contains(&retry.stderr, &[&format!("node 4 was added at {address} before")]);
    cluster.start_node(4);
    wait_for_identity(&cluster, 4);
    change_members(&cluster, &["add", &address]);
    assert_eq!(voter_ids(&cluster), [1, 2, 3, 4]);
}

#[test]
fn lost_host_is_replaced_under_load() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let load = Load::start_and_warm_up(&cluster);
    let old_member = wait_for_identity(&cluster, 3);
    cluster.node(3).kill();
    let old_dir = cluster.directory().join("old");
    fs::rename(cluster.data_directory(3), &old_dir).expect("failed to move the directory");
    load.wait_for_writes(50);
    let new_member = start_joining_node(&mut cluster, 3);
    assert_ne!(old_member, new_member);
    assert_contains(&cluster.try_ctl("health").expect_code(1), &["data_lost"]);
    change_members(&cluster, &["replace", "3"]);
    load.wait_for_writes(50);
    let identities: Vec<Option<Member>> =
        member_infos(&cluster).iter().map(MemberInfo::identity).collect();
    assert!(
        identities.contains(&Some(new_member)) && !identities.contains(&Some(old_member)),
        "{identities:?}"
    );
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
    // If the lost directory reappears, a node that uses it is rejected.
    cluster.node(3).kill();
    fs::remove_dir_all(cluster.data_directory(3)).expect("failed to remove the directory");
    fs::rename(&old_dir, cluster.data_directory(3)).expect("failed to move the directory");
    cluster.start_node(3);
    assert_eq!(cluster.node(3).wait(), 6);
    cluster.client().put_until_acked("after", "all");
}

#[test]
fn node_restarted_at_new_address_is_rediscovered() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let load = Load::start_and_warm_up(&cluster);
    cluster.node(2).kill();
    let port = cluster.allocate_port();
    cluster.start_node_with(2, &["--port", &port.to_string()]);
    wait_for_address_update(&cluster, 2, port);
    // The other nodes use the new address even after they restart.
    cluster.node(3).kill();
    cluster.start_node(3);
    cluster.node(1).kill();
    wait_for("nodes 2 and 3 to elect a leader", || cluster.status(3)?.leader);
    cluster.start_node(1);
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
    wait_for("all nodes to be up, despite the old address in raft.ini", || {
        cluster.try_ctl("status --json").stdout.matches("\"up\":true").nth(2).map(drop)
    });
}

/// Returns a cluster of nodes 2, 3 and 4, led by node 4. Node 3 is down and doesn't know node 4.
fn reconfigure_while_node_3_is_down() -> Cluster {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec { spare_count: 1, ..WITH_SPARES });
    // A node that hasn't joined a cluster yet would dial all nodes anyway.
    wait_for("node 3 to know a leader", || cluster.status(3)?.leader);
    cluster.node(3).kill();
    start_joining_node(&mut cluster, 4);
    change_members(&cluster, &["add", &node_address(&cluster, 4)]);
    change_members(&cluster, &["rm", "1"]);
    assert_eq!(voter_ids(&cluster), [2, 3, 4]);
    make_leader(&cluster, 4);
    cluster
}

#[test]
fn moved_node_finds_leader_added_while_it_was_down() {
    let mut cluster = reconfigure_while_node_3_is_down();
    let port = cluster.allocate_port();
    // The raft.ini of node 3 doesn't list node 4, so node 3 must learn of it from node 2.
    cluster.start_node_with(3, &["--port", &port.to_string()]);
    wait_for_address_update(&cluster, 3, port);
    cluster.node(2).kill();
    cluster.client().put_until_acked("by", "3 and 4");
}

#[test]
fn moved_node_dials_new_member_that_needs_its_vote() {
    let mut cluster = reconfigure_while_node_3_is_down();
    cluster.node(1).expect_exit(6, &["was removed"]);
    cluster.node(2).kill();
    cluster.node(4).kill();
    cluster.start_node(4);
    let port = cluster.allocate_port();
    // Node 3 can learn of node 4 only from this configuration file.
    cluster.start_node_with_config(3, EXPANDED_CONFIG_FILE, &["--port", &port.to_string()]);
    wait_for_address_update(&cluster, 3, port);
    cluster.client().put_until_acked("by", "3 and 4");
}

#[test]
fn removed_leader_completes_change_and_transfers_leadership() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let load = Load::start_and_warm_up(&cluster);
    change_members(&cluster, &["rm", &leader.to_string()]);
    let remaining: Vec<u16> = [1, 2, 3].into_iter().filter(|id| *id != leader).collect();
    cluster.wait_for_successor(leader);
    load.wait_for_writes(50);
    assert_eq!(voter_ids(&cluster), remaining);
    load.stop_and_check(&cluster);
    // The removed node is notified, and the cluster is healthy although raft.ini still lists it.
    assert_eq!(cluster.node(leader).wait(), 6);
    wait_until("the leadership transfer to be logged", || {
        remaining
            .iter()
            .any(|id| cluster.node(*id).output().contains("the leader transfers leadership"))
    });
    wait_for_recovery(&cluster, CONVERGING);
    cluster.client().put_until_acked("still", "led");
}

#[test]
fn all_members_are_replaced_in_one_change() {
    let mut cluster = Cluster::start(&ClusterSpec { node_count: 1, spare_count: 3, ..WITH_SPARES });
    let load = Load::start_and_warm_up(&cluster);
    let addresses: Vec<String> = [2, 3, 4].map(|id| node_address(&cluster, id)).to_vec();
    for id in [2, 3, 4] {
        start_joining_node(&mut cluster, id);
    }
    let addresses = addresses.join(" ");
    let refusal = try_change_members(&cluster, &["set", &addresses]);
    assert_eq!(refusal.code, 2, "{refusal:?}");
    assert_contains(&refusal.stderr, &["--yes", "node 1 at", "would be removed permanently"]);
    assert_eq!(voter_ids(&cluster), [1]);
    change_members(&cluster, &["set", "--yes", &addresses]);
    assert_eq!(cluster.node(1).wait(), 6, "the node should exit as removed");
    load.wait_for_writes(50);
    assert_eq!(voter_ids(&cluster), [2, 3, 4]);
    load.stop_and_check(&cluster);
}

#[test]
fn membership_change_survives_leader_kill() {
    let mut cluster = Cluster::start(&WITH_SPARES);
    let leader = cluster.wait_for_leader();
    let load = Load::start(&cluster, 2);
    start_joining_node(&mut cluster, 4);
    change_members(&cluster, &["add", &node_address(&cluster, 4), "--no-wait"]);
    cluster.node(leader).kill();
    // Repeating the command waits for the change.
    change_members(&cluster, &["add", &node_address(&cluster, 4)]);
    assert_eq!(voter_ids(&cluster), [1, 2, 3, 4]);
    load.wait_for_writes(50);
    load.stop_and_check(&cluster);
}

#[test]
fn concurrent_membership_changes_succeed_after_retry() {
    let mut cluster =
        Cluster::start_and_elect(&ClusterSpec { spare_count: 2, ..ClusterSpec::STABLE_LEADER });
    let load = Load::start(&cluster, 2);
    for id in [4, 5] {
        start_joining_node(&mut cluster, id);
    }
    let results = std::thread::scope(|scope| {
        let add = |id| {
            let cluster = &cluster;
            scope.spawn(move || try_change_members(cluster, &["add", &node_address(cluster, id)]))
        };
        [add(4), add(5)].map(|thread| thread.join().expect("the client thread panicked"))
    });
    // Each change succeeds (0), fails temporarily (4) or is rejected (6).
    assert!(results.iter().all(|output| [0, 4, 6].contains(&output.code)), "{results:?}");
    // Retry any change that was rejected.
    for id in [4, 5] {
        change_members(&cluster, &["add", &node_address(&cluster, id)]);
    }
    assert_eq!(voter_ids(&cluster), [1, 2, 3, 4, 5]);
    load.stop_and_check(&cluster);
}

#[test]
fn change_without_reachable_majority_is_rejected_with_counts() {
    let mut cluster = Cluster::start(&ClusterSpec::STABLE_LEADER);
    let leader = cluster.wait_for_leader();
    let dead = if leader == 3 { 2 } else { 3 };
    cluster.node(dead).kill();
    let (leader, dead) = (leader.to_string(), dead.to_string());
    let rejection = wait_for("the leader to notice", || {
        change_members(&cluster, &["set", &leader, &dead, "--dry-run"]);
        Some(try_change_members(&cluster, &["set", "--yes", &leader, &dead]))
            .filter(|output| output.code == 6)
    });
    let expected = "only 1 of the 2 future voters can be reached, and 2 are needed";
    assert_contains(&rejection.stderr, &[expected]);
    assert_eq!(voter_ids(&cluster), [1, 2, 3]);
}

#[test]
fn dry_run_previews_change_without_applying_it() {
    let cluster = Cluster::start_and_elect(&ClusterSpec::default());
    let by_id = change_members(&cluster, &["rm", "3", "--dry-run", "--json"]);
    let counts = r#""voters_before":3,"voters_after":2,"tolerated_before":1,"tolerated_after":0"#;
    assert!(by_id.contains(counts), "{by_id}");
    let by_address =
        change_members(&cluster, &["rm", &node_address(&cluster, 3), "--dry-run", "--json"]);
    assert_eq!(by_address, by_id, "an address and an id should select the same member");
    for (target, code, expected) in [("2", 0, "node 2"), ("9", 2, "node 9 isn't a member")] {
        let output = cluster.try_ctl(&format!("transfer-leader {target} --dry-run"));
        assert!(output.code == code && output.combined().contains(expected), "{output:?}");
    }
    assert_eq!(voter_ids(&cluster), [1, 2, 3]);
}

#[test]
fn restarted_in_memory_node_rejoins_as_new_member() {
    let spec =
        ClusterSpec { extra_settings: "StorageClass = InMemoryStorage", ..ClusterSpec::default() };
    let mut cluster = Cluster::start(&spec);
    let load = Load::start_and_warm_up(&cluster);
    for id in [1, 2, 3] {
        let old_member = wait_for_identity(&cluster, id);
        cluster.node(id).kill();
        cluster.start_node(id);
        let new_member = wait_for_identity(&cluster, id);
        assert_ne!(old_member, new_member);
        wait_for("the node to become a voter again", || {
            let members = member_infos(&cluster);
            let member = members.iter().find(|member| member.identity() == Some(new_member))?;
            (members.len() == 3 && member.standing == MemberRole::Voter).then_some(())
        });
        load.wait_for_writes(50);
    }
    load.stop_and_check(&cluster);
    cluster.wait_for_convergence();
}
