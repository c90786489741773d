//! Tests of recovery from a permanently lost majority, following docs/guide/how-to/recovery.md.
//!
//! The survivors start a new epoch that excludes the lost nodes. Exit code 6 means that a command
//! or a node was rejected.

mod backups;
mod lone_node;
pub(crate) mod restore;
mod revisions;

use std::fs;
use std::path::{Path, PathBuf};

use raft_model::{Epoch, Index, MemberRole};
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, NO_LOG_RETENTION, assert_contains, copy_directory, json_string_field,
    wait_for,
};
use raft_wire::StatusReply;

use crate::storage::snapshots::{KEY_COUNT, compact_logs, put_many};

const FIVE_NODES: ClusterSpec = ClusterSpec { node_count: 5, ..ClusterSpec::DEFAULT };

/// Returns the paths and contents of all files under `directory`.
fn read_all_files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("failed to read the directory") {
        let path = entry.expect("failed to read a directory entry").path();
        if path.is_dir() {
            files.extend(read_all_files(&path))
        } else {
            files.push((path.clone(), fs::read(&path).expect("failed to read the file")))
        }
    }
    files.sort();
    files
}

/// Kills the nodes `ids` and removes their data directories, keeping a copy of each in `copy-ID`.
pub(crate) fn destroy_nodes(cluster: &mut Cluster, ids: &[u16]) {
    for id in ids {
        cluster.node(*id).kill();
    }
    for id in ids {
        let directory = cluster.data_directory(*id);
        copy_directory(&directory, &cluster.directory().join(format!("copy-{id}")));
        fs::remove_dir_all(directory).expect("failed to remove the directory");
    }
}

/// Waits until the nodes `ids` have applied the same entries, and returns their statuses.
#[track_caller]
fn wait_until_converged(cluster: &Cluster, ids: &[u16]) -> Vec<StatusReply> {
    wait_for("the nodes to have the same entries", || {
        let statuses: Vec<StatusReply> = ids.iter().filter_map(|id| cluster.status(*id)).collect();
        let has_converged = statuses.len() == ids.len()
            && statuses.iter().all(|status| status.commit == status.applied)
            && statuses.iter().all(|status| {
                (status.applied, status.last) == (statuses[0].applied, statuses[0].last)
            });
        has_converged.then_some(statuses)
    })
}

#[test]
fn two_survivors_of_five_recover_with_their_data() {
    let mut cluster = Cluster::start(&FIVE_NODES);
    let mut client = cluster.client();
    for number in 0..50 {
        client.put_until_acked(&format!("key-{number}"), "old");
    }
    cluster.wait_for_convergence();
    cluster.node(2).kill();
    // Node 2 misses these writes.
    for number in 0..20 {
        client.put_until_acked(&format!("key-{number}"), "new");
    }
    let old_statuses = wait_until_converged(&cluster, &[1, 3, 4, 5]);
    destroy_nodes(&mut cluster, &[3, 4, 5]);

    // The command is rejected while a node is running.
    let error = cluster.try_ctl("recover plan --json data/1 data/2").expect_code(6);
    assert!(error.contains("\"code\":\"in_use\""), "{error}");
    cluster.node(1).shut_down();
    let files_before = [1, 2].map(|id| read_all_files(&cluster.data_directory(id)));
    let plan_text = cluster.ctl("recover plan data/1 data/2");
    let plan = cluster.ctl("recover plan --json data/1 data/2");
    let plan_hash = json_string_field(&plan, "hash").expect("the plan should have a hash");
    assert_contains(
        &plan_text,
        &[plan_hash, "epoch 1 ends, epoch 2 begins", "permanently removed", "lost"],
    );
    assert_contains(&plan, &["\"base\":1,", "\"may_lose\":true", "\"epoch\":2,"]);
    let committed = serde_json::from_str::<serde_json::Value>(&plan).unwrap()["committed"].as_u64();
    assert!(committed >= Some(old_statuses[0].applied.0), "{plan}");
    let error = cluster.try_ctl("recover apply --plan 0123 data/1 data/2 --json").expect_code(6);
    assert!(error.contains("\"code\":\"plan_changed\""), "{error}");
    let apply_command = format!("recover apply --plan {plan_hash} data/1 data/2");
    cluster.ctl(&format!("{apply_command} --dry-run"));
    assert!(
        [1, 2].map(|id| read_all_files(&cluster.data_directory(id))) == files_before,
        "the data directories were modified"
    );

    let apply_output = cluster.ctl(&apply_command);
    assert!(apply_output.contains("start raft on nodes 1 and 2"), "{apply_output}");
    // Applying the plan is idempotent.
    let retry_output = cluster.ctl(&apply_command);
    assert!(retry_output.contains("was already started"), "{retry_output}");
    cluster.start_node(1);
    cluster.start_node(2);
    for status in wait_until_converged(&cluster, &[1, 2]) {
        assert_eq!(status.epoch, Epoch(2));
        assert!(status.last > old_statuses[0].last);
    }
    let stored = client.scan();
    for number in 0..50 {
        let value = if number < 20 { "new" } else { "old" };
        assert_eq!(stored.get(&format!("key-{number}")).map(String::as_str), Some(value));
    }
    client.put_until_acked("greeting", "hello");

    let status = cluster.ctl("status");
    assert!(status.contains(" epoch 2  leader "), "{status}");

    // A lost node that returns with its old directory is rejected, logs the reason, and exits.
    copy_directory(&cluster.directory().join("copy-4"), &cluster.data_directory(4));
    cluster.start_node(4);
    cluster.node(4).expect_exit(
        6,
        &["epoch 2 of this cluster was started without this node", "add the node again"],
    );
    client.put_until_acked("greeting", "hello again");
    let statuses = wait_until_converged(&cluster, &[1, 2]);
    let voters = statuses[0].configuration.members();
    assert!(voters.len() == 2 && voters.iter().all(|member| member.standing == MemberRole::Voter));

    // The new epoch survives restarts and snapshots.
    cluster.ctl("snapshot trigger");
    for id in [1, 2] {
        cluster.node(id).kill();
        cluster.start_node(id);
    }
    assert_eq!(client.get("greeting").as_deref(), Some("hello again"));
    wait_until_converged(&cluster, &[1, 2]);

    // New nodes can join the recovered cluster.
    fs::remove_dir_all(cluster.data_directory(4)).expect("failed to remove the directory");
    cluster.start_node_with(4, &["--join"]);
    cluster.wait_for_status(4);
    let (host, port) = cluster.address(4);
    cluster.ctl(&format!("members add {host}:{port}"));
    cluster.node(4).kill();
    cluster.start_node(4);
    assert!(
        wait_until_converged(&cluster, &[1, 2, 4]).iter().all(|status| status.epoch == Epoch(2))
    );
}

#[test]
fn separate_hosts_recover_from_shared_plan_and_lagging_node_gets_snapshot() {
    let mut cluster = Cluster::start_with(&FIVE_NODES, NO_LOG_RETENTION);
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    cluster.node(2).kill();
    let mut pipeline = cluster.pipeline("loader");
    for _ in 0..2 {
        put_many(&mut pipeline, KEY_COUNT, 20_000);
        cluster.ctl("snapshot trigger");
    }
    // Node 1 removes the entries that node 2 needs.
    compact_logs(&cluster, &[1], Index(100));
    wait_until_converged(&cluster, &[1, 3, 4, 5]);
    let expected = cluster.client().scan();
    destroy_nodes(&mut cluster, &[3, 4, 5]);
    cluster.node(1).kill();

    // The operator surveys each host.
    for id in [1, 2] {
        cluster.ctl(&format!("recover survey data/{id} --save node-{id}.json"));
    }
    // The plan is created on one host.
    let plan = cluster.ctl("recover plan node-1.json node-2.json --save plan.json --json");
    let plan_hash = json_string_field(&plan, "hash").expect("the plan should have a hash");
    // The plan is applied on each host.
    for id in [1, 2] {
        let apply_output =
            cluster.ctl(&format!("recover apply --plan {plan_hash} --from plan.json data/{id}"));
        assert!(apply_output.contains("the same command with --from, on node"), "{apply_output}");
    }
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("snapshot_installed");
    assert!(wait_until_converged(&cluster, &[1, 2]).iter().all(|status| status.epoch == Epoch(2)));
    assert!(cluster.client().scan() == expected, "data of node 1 was lost");
    cluster.client().put_until_acked("greeting", "hello");
    // A restart loads the state that was received.
    cluster.node(2).kill();
    cluster.start_node(2);
    cluster.client().put_until_acked("greeting", "hello again");
    wait_until_converged(&cluster, &[1, 2]);
}

#[test]
fn recovery_is_rejected_if_majority_survives_or_lost_node_responds() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    cluster.node(1).kill();
    cluster.node(2).kill();
    let error = cluster.try_ctl("recover plan data/1 data/2 --json").expect_code(6);
    assert!(error.contains("\"code\":\"not_lost\""), "{error}");
    assert!(error.contains("2 of 3 voters survive"), "{error}");
    let error = cluster.try_ctl("recover plan data/1 --json").expect_code(6);
    assert!(error.contains("something listens"), "{error}");
    assert!(error.contains("node 3"), "{error}");
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.wait_for_convergence();
}

#[test]
fn survivor_without_applied_plan_exits_and_rejoins_once_it_is_applied() {
    let mut cluster = Cluster::start(&FIVE_NODES);
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    destroy_nodes(&mut cluster, &[3, 4, 5]);
    cluster.node(1).kill();
    cluster.node(2).kill();
    let plan = cluster.ctl("recover plan data/1 data/2 --save plan.json --json");
    let plan_hash = json_string_field(&plan, "hash").expect("the plan should have a hash");
    cluster.ctl(&format!("recover apply --plan {plan_hash} --from plan.json data/1"));
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(2).expect_exit(6, &["run `raft-ctl recover apply`"]);
    // Node 2 has run since the plan was created, but still has the same entries.
    cluster.ctl(&format!("recover apply --plan {plan_hash} --from plan.json data/2"));
    cluster.start_node(2);
    cluster.client().put_until_acked("greeting", "hello again");
    wait_until_converged(&cluster, &[1, 2]);
}
