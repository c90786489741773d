//! How a cluster forms, and its first starts.

use std::{fs, thread};

use raft_model::Member;
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{Cluster, Pretender, Shape, wait_for};
use rustix::process::Signal;

#[test]
fn three_nodes_or_one_alone_form_a_cluster_elect_a_leader_and_keep_what_is_put() {
    for shape in [Shape::USUAL, Shape::LONE] {
        let cluster = Cluster::start(&shape);
        let mut client = cluster.client();
        client.put_until_done("greeting", "hello");
        assert_eq!(client.get("greeting").as_deref(), Some("hello"), "{} nodes", shape.nodes);
        assert_eq!(client.get("nothing"), None);
    }
}

#[test]
fn a_new_cluster_waits_for_all_of_its_nodes_and_says_for_whom() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(1).wait_for_output("waiting");
    cluster.start_node(3);
    cluster.wait_for_leader();
}

#[test]
fn a_quorum_forms_a_cluster_where_it_is_told_to() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node_with(1, &["--form"]);
    cluster.start_node_with(2, &["--form"]);
    cluster.client().put_until_done("greeting", "hello");
    wait_for_level(&cluster, FEATURE_LEVEL);
    cluster.start_node(3);
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn all_nodes_come_back_with_all_they_had() {
    let mut cluster = Cluster::start(&Shape::default());
    let mut client = cluster.client();
    for number in 0..100 {
        client.put_until_done(&format!("key-{number}"), &format!("value-{number}"));
    }
    for signal in [Signal::KILL, Signal::TERM] {
        cluster.end_all(signal);
        cluster.start_all();
        let mut client = cluster.client();
        for number in 0..100 {
            let value = client.get(&format!("key-{number}"));
            assert_eq!(value, Some(format!("value-{number}")));
        }
    }
    cluster.wait_until_all_have_caught_up();
}

#[test]
fn nodes_without_a_disk_form_a_cluster_and_say_that_they_keep_nothing() {
    let shape = Shape { cluster: "StorageClass = InMemoryStorage", ..Shape::default() };
    let mut cluster = Cluster::start(&shape);
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    cluster.node(1).wait_for_output("InMemoryStorage");
    assert!(!cluster.data_directory(1).exists());
}

#[test]
fn nodes_that_form_and_stop_together_give_no_reason_to_worry() {
    let mut cluster = Cluster::elected(&Shape::default());
    cluster.client().put_until_done("greeting", "hello");
    assert_eq!(cluster.end_all(Signal::TERM), [0; 3]);
    for id in cluster.ids() {
        let output = cluster.node(id).output();
        let is_worrying = |line: &&str| {
            let level = line.split_whitespace().nth(1);
            level == Some("error") || level == Some("warn") && line.contains("dropped")
        };
        assert_eq!(output.lines().filter(is_worrying).collect::<Vec<_>>(), [""; 0]);
    }
}

#[test]
fn a_quorum_does_not_form_a_cluster_whose_id_is_fixed() {
    let line = "ClusterId = 0123456789abcdef0123456789abcdef";
    let mut cluster = Cluster::new(&Shape { cluster: line, ..Shape::default() });
    cluster.start_node_with(1, &["--form"]);
    cluster.node(1).ends_with(78, &["Remove ClusterId"]);
    cluster.start_all();
    cluster.wait_for_leader();
    // The flag has no effect once the cluster has formed.
    cluster.node(1).kill();
    cluster.start_node_with(1, &["--form"]);
    cluster.wait_until_all_have_caught_up();
}

/// Waits until node 2 has applied this feature level.
#[track_caller]
pub(crate) fn wait_for_level(cluster: &Cluster, level: u32) {
    wait_for("the feature level", || cluster.status(2).filter(|it| it.feature_level == level));
}

/// Starts nodes 1 and 2 with these flags. They bootstrap a cluster with node 3, which is lost at
/// that moment, and are both restarted.
pub(crate) fn bootstrap_and_lose_third(cluster: &mut Cluster, flags: &[&str]) {
    let third = Pretender::new(cluster.address(3), empty_third(cluster));
    let offered = thread::spawn(|| third.wait_for_offer());
    cluster.start_node_with(1, flags);
    // The pretender has one connection at a time, which must be the founder's.
    wait_for("node 1 to meet node 3", || {
        cluster.status(1).filter(|it| it.waits_for.iter().all(|node| node.id.number() != 3))
    });
    cluster.start_node_with(2, flags);
    offered.join().expect("node 1 bootstraps the cluster");
    for id in [1, 2] {
        cluster.node(id).kill();
        cluster.start_node_with(id, flags);
    }
}

#[test]
fn a_cluster_that_loses_a_node_as_it_forms_gets_its_feature_level() {
    let mut cluster = Cluster::new(&Shape::default());
    bootstrap_and_lose_third(&mut cluster, &[]);
    wait_for_level(&cluster, FEATURE_LEVEL);
}

/// The identity of node 3, which is empty. It doesn't run afterwards.
fn empty_third(cluster: &mut Cluster) -> Member {
    cluster.start_node(3);
    let status = cluster.wait_for_status(3);
    cluster.node(3).kill();
    status.node
}

/// Makes node `id` found a cluster and offer it to node 3, which never answers.
fn bootstrap_alone(cluster: &mut Cluster, id: u16, third: Member) {
    let pretender = Pretender::new(cluster.address(3), third);
    cluster.start_node_with(id, &["--form"]);
    let offer = pretender.wait_for_offer();
    assert_eq!(offer.bootstrap().founder.number(), id);
    cluster.node(id).kill();
}

#[test]
fn of_two_that_bootstrapped_at_the_same_time_one_gives_way_even_if_it_crashes_meanwhile() {
    let mut cluster = Cluster::new(&Shape::default());
    let third = empty_third(&mut cluster);
    bootstrap_alone(&mut cluster, 1, third);
    bootstrap_alone(&mut cluster, 2, third);
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("founding_given_up_for");
    cluster.node(2).kill();
    cluster.start_node(2);
    cluster.start_node(3);
    cluster.client().put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
    let clusters: Vec<_> = cluster.ids().map(|id| cluster.wait_for_status(id).cluster).collect();
    assert!(clusters.iter().all(|id| id.is_some() && *id == clusters[0]), "{clusters:?}");
}

#[test]
fn a_leader_whose_voter_went_over_to_another_bootstrap_follows_it() {
    let mut cluster = Cluster::new(&Shape::default());
    let third = empty_third(&mut cluster);
    bootstrap_alone(&mut cluster, 1, third);
    let pretender = Pretender::new(cluster.address(3), third);
    cluster.start_node_with(2, &["--form"]);
    let call = pretender.joins_and_votes();
    wait_for("node 2 to write its first entry as the leader", || {
        cluster.status(2).filter(|status| status.durable.0 == 2)
    });
    cluster.node(2).kill();
    drop(call);
    cluster.start_node(1);
    cluster.start_node(3);
    cluster.client().put_until_done("greeting", "hello");
    cluster.start_node(2);
    cluster.wait_until_all_have_caught_up();
    assert_eq!(cluster.client().get("greeting").as_deref(), Some("hello"));
}

#[test]
fn nodes_that_can_not_elect_a_leader_without_an_initial_member_say_whom_they_lack() {
    let mut cluster = Cluster::new(&Shape::default());
    cluster.start_node_with(1, &["--form"]);
    cluster.start_node_with(2, &["--form"]);
    cluster.client().put_until_done("greeting", "hello");
    let leader = cluster.wait_for_leader();
    let (gone, left) = if leader == 1 { (1, 2) } else { (2, 1) };
    cluster.node(gone).kill();
    cluster.start_node(3);
    let why = format!(
        "no leader can be elected: that takes 2 of 3 votes, and nodes that were absent when the \
         cluster formed can't vote yet (node 3). To continue, start node {gone}"
    );
    cluster.node(left).wait_for_output(&why);
    cluster.node(3).wait_for_output(&why);
    for command in ["health", "status", "put a b --timeout 5s"] {
        let told = cluster.try_ctl(command).all().split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(told.matches(&why).count(), 1, "{command}: {told}");
    }
    // Nothing is lost, and the advice in the message works.
    cluster.start_node(gone);
    cluster.wait_until_all_have_caught_up();
    assert_eq!(cluster.client().get("greeting").as_deref(), Some("hello"));
    cluster.node(gone).kill();
    cluster.client().put_until_done("greeting", "hello again");
}

#[test]
fn a_node_that_is_given_another_number_is_told_where_its_data_lies() {
    let mut cluster = Cluster::start(&Shape::default());
    cluster.client().put_until_done("greeting", "hello");
    cluster.wait_until_all_have_caught_up();
    cluster.node(1).kill();
    cluster.node(2).kill();
    // The disk of the host that was node 1.
    let disk = cluster.directory().join("disk");
    fs::create_dir(&disk).expect("a directory can be made");
    fs::rename(cluster.data_directory(1), disk.join("1")).expect("the node has ended");
    let (host, _) = cluster.address(2);
    let mut swapped = cluster.config();
    for (from, to) in [
        ("Node1 = A", "Node1 = B".to_owned()),
        ("Node2 = B", "Node2 = A".to_owned()),
        (&format!("[Node.B]\nHost = {host}"), "[Node.B]\nHost = 127.0.0.1".to_owned()),
        (&cluster.directory().join("data").display().to_string(), disk.display().to_string()),
    ] {
        assert!(swapped.contains(from), "{from}");
        swapped = swapped.replacen(from, &to, 1);
    }
    fs::write(cluster.directory().join("swapped.ini"), &swapped).expect("a file can be written");
    cluster.start_node_from(2, "swapped.ini", &[]);
    assert_eq!(cluster.node(2).wait(), 6);
    let output = cluster.node(2).output();
    let found = format!(
        "{} holds the data of node 1, and no process uses it. If this host was node 1, raft.ini \
         now gives it another number (Node2 = A): correct [Nodes], and the node continues with its \
         data",
        disk.join("1").display()
    );
    assert!(output.contains(&format!("data_elsewhere detail=\"{found}\"")), "{output}");
    assert!(output.contains("node 3 refuses this node: node 2 is"), "{output}");
    assert!(output.contains(&format!(". But {found}")), "{output}");
    // As the message advises.
    let corrected = swapped.replace("Node1 = B", "Node1 = A").replace("Node2 = A", "Node2 = B");
    fs::write(cluster.directory().join("corrected.ini"), corrected).expect("it can be written");
    cluster.start_node_from(1, "corrected.ini", &[]);
    cluster.client().put_until_done("greeting", "hello again");
}
