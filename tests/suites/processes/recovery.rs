//! A majority is lost for good. These tests follow the procedure of docs/lost-majority.md.

use std::fs;
use std::path::{Path, PathBuf};

use raft_model::{Epoch, Index, MemberRole};
use raft_test_cluster::harness::{
    Cluster, NOTHING_STAYS, Shape, assert_contains, copy, field, wait_for,
};
use raft_wire::StatusReply;

use crate::snapshots::{KEYS, compact_logs, put_many};

const FIVE: Shape = Shape { nodes: 5, ..Shape::USUAL };

/// All files of a directory and their bytes.
fn bytes_of(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("it is a directory") {
        let path = entry.expect("it is readable").path();
        match path.is_dir() {
            true => found.extend(bytes_of(&path)),
            false => found.push((path.clone(), fs::read(&path).expect("it can be read"))),
        }
    }
    found.sort();
    found
}

/// Kills nodes and removes their directories. A copy of each directory remains.
pub(crate) fn lose(cluster: &mut Cluster, ids: &[u16]) {
    for id in ids {
        cluster.node(*id).kill();
    }
    for id in ids {
        let directory = cluster.data_directory(*id);
        copy(&directory, &cluster.directory().join(format!("copy-{id}")));
        fs::remove_dir_all(directory).expect("it can be removed");
    }
}

/// The status of the nodes, once all have applied the same entries.
#[track_caller]
fn settled(cluster: &Cluster, ids: &[u16]) -> Vec<StatusReply> {
    wait_for("the nodes to have the same entries", || {
        let all: Vec<StatusReply> = ids.iter().filter_map(|id| cluster.status(*id)).collect();
        let is_settled = all.len() == ids.len()
            && all.iter().all(|one| one.commit == one.applied)
            && all.iter().all(|one| (one.applied, one.last) == (all[0].applied, all[0].last));
        is_settled.then_some(all)
    })
}

#[test]
fn two_of_five_go_on_without_the_others_and_what_they_held_is_there() {
    let mut cluster = Cluster::start(&FIVE);
    let mut client = cluster.client();
    for number in 0..50 {
        client.put_until_done(&format!("key-{number}"), "old");
    }
    cluster.wait_until_all_have_caught_up();
    cluster.node(2).kill();
    // Node 2 misses these.
    for number in 0..20 {
        client.put_until_done(&format!("key-{number}"), "new");
    }
    let all = settled(&cluster, &[1, 3, 4, 5]);
    lose(&mut cluster, &[3, 4, 5]);

    // The tool refuses to work while a node is running.
    let refused = cluster.try_ctl("recover plan --json data/1 data/2").expect(6);
    assert!(refused.contains("\"code\":\"in_use\""), "{refused}");
    cluster.node(1).shut_down();
    let before = [1, 2].map(|id| bytes_of(&cluster.data_directory(id)));
    let shown = cluster.ctl("recover plan data/1 data/2");
    let plan = cluster.ctl("recover plan --json data/1 data/2");
    let hash = field(&plan, "hash").expect("a plan has one");
    assert_contains(&shown, &[hash, "epoch 1 ends, epoch 2 begins", "given up for good", "lost"]);
    assert_contains(&plan, &["\"base\":1,", "\"may_lose\":true", "\"epoch\":2,"]);
    let refused = cluster.try_ctl("recover apply --plan 0123 data/1 data/2 --json").expect(6);
    assert!(refused.contains("\"code\":\"plan_changed\""), "{refused}");
    let apply = format!("recover apply --plan {hash} data/1 data/2");
    cluster.ctl(&format!("{apply} --dry-run"));
    assert!([1, 2].map(|id| bytes_of(&cluster.data_directory(id))) == before, "it was changed");

    let applied = cluster.ctl(&apply);
    assert!(applied.contains("start raft on nodes 1 and 2"), "{applied}");
    // Doing it again does no harm.
    let again = cluster.ctl(&apply);
    assert!(again.contains("was begun before"), "{again}");
    cluster.start_node(1);
    cluster.start_node(2);
    for status in settled(&cluster, &[1, 2]) {
        assert_eq!(status.epoch, Epoch(2));
        assert!(status.last > all[0].last);
    }
    let stored = client.scan();
    for number in 0..50 {
        let value = if number < 20 { "new" } else { "old" };
        assert_eq!(stored.get(&format!("key-{number}")).map(String::as_str), Some(value));
    }
    client.put_until_done("greeting", "hello");

    let status = cluster.ctl("status");
    assert!(status.contains(" epoch 2  leader "), "{status}");

    // A lost node that comes back with its old directory is refused, says why, and stops.
    copy(&cluster.directory().join("copy-4"), &cluster.data_directory(4));
    cluster.start_node(4);
    cluster.node(4).ends_with(
        6,
        &["epoch 2 of this cluster was begun without this node", "add the node again"],
    );
    client.put_until_done("greeting", "hello again");
    let statuses = settled(&cluster, &[1, 2]);
    let voters = statuses[0].configuration.members();
    assert!(voters.len() == 2 && voters.iter().all(|member| member.standing == MemberRole::Voter));

    // The new epoch outlives restarts and snapshots.
    cluster.ctl("snapshot trigger");
    for id in [1, 2] {
        cluster.node(id).kill();
        cluster.start_node(id);
    }
    assert_eq!(client.get("greeting").as_deref(), Some("hello again"));
    settled(&cluster, &[1, 2]);

    // New nodes can join it.
    fs::remove_dir_all(cluster.data_directory(4)).expect("it can be removed");
    cluster.start_node_with(4, &["--join"]);
    cluster.wait_for_status(4);
    let (host, port) = cluster.address(4);
    cluster.ctl(&format!("members add {host}:{port}"));
    cluster.node(4).kill();
    cluster.start_node(4);
    assert!(settled(&cluster, &[1, 2, 4]).iter().all(|status| status.epoch == Epoch(2)));
}

#[test]
fn hosts_that_share_nothing_but_a_plan_go_on_and_who_was_far_behind_is_sent_the_state() {
    let mut cluster = Cluster::start_with(&FIVE, NOTHING_STAYS);
    cluster.client().put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
    cluster.node(2).kill();
    let mut pipeline = cluster.pipeline("loader");
    for _ in 0..2 {
        put_many(&mut pipeline, KEYS, 20_000);
        cluster.ctl("snapshot trigger");
    }
    // Node 1 removes the entries that node 2 needs.
    compact_logs(&cluster, &[1], Index(100));
    settled(&cluster, &[1, 3, 4, 5]);
    let expected = cluster.client().scan();
    lose(&mut cluster, &[3, 4, 5]);
    cluster.node(1).kill();

    // On each host.
    for id in [1, 2] {
        cluster.ctl(&format!("recover survey data/{id} --save node-{id}.json"));
    }
    // On one of them.
    let plan = cluster.ctl("recover plan node-1.json node-2.json --save plan.json --json");
    let hash = field(&plan, "hash").expect("a plan has one");
    // On each of them.
    for id in [1, 2] {
        let applied =
            cluster.ctl(&format!("recover apply --plan {hash} --from plan.json data/{id}"));
        assert!(applied.contains("the same command with --from, on node"), "{applied}");
    }
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("snapshot_installed");
    assert!(settled(&cluster, &[1, 2]).iter().all(|status| status.epoch == Epoch(2)));
    assert!(cluster.client().scan() == expected, "what node 1 held is there");
    cluster.client().put_until_done("greeting", "hello");
    // A restart loads the state that was received.
    cluster.node(2).kill();
    cluster.start_node(2);
    cluster.client().put_until_done("greeting", "hello again");
    settled(&cluster, &[1, 2]);
}

#[test]
fn nothing_is_given_up_while_a_majority_is_left_or_one_of_the_lost_answers() {
    let mut cluster = Cluster::start(&Shape::default());
    cluster.client().put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
    cluster.node(1).kill();
    cluster.node(2).kill();
    let refused = cluster.try_ctl("recover plan data/1 data/2 --json").expect(6);
    assert!(refused.contains("\"code\":\"not_lost\""), "{refused}");
    assert!(refused.contains("2 of 3 voters survive"), "{refused}");
    let refused = cluster.try_ctl("recover plan data/1 --json").expect(6);
    assert!(refused.contains("something listens"), "{refused}");
    assert!(refused.contains("node 3"), "{refused}");
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn one_of_the_planned_for_that_was_forgotten_stops_and_comes_in_when_the_plan_is_applied() {
    let mut cluster = Cluster::start(&FIVE);
    cluster.client().put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
    lose(&mut cluster, &[3, 4, 5]);
    cluster.node(1).kill();
    cluster.node(2).kill();
    let plan = cluster.ctl("recover plan data/1 data/2 --save plan.json --json");
    let hash = field(&plan, "hash").expect("a plan has one");
    cluster.ctl(&format!("recover apply --plan {hash} --from plan.json data/1"));
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(2).ends_with(6, &["run `raft-ctl recover apply`"]);
    // It has run since the plan was made, and holds the same entries.
    cluster.ctl(&format!("recover apply --plan {hash} --from plan.json data/2"));
    cluster.start_node(2);
    cluster.client().put_until_done("greeting", "hello again");
    settled(&cluster, &[1, 2]);
}
