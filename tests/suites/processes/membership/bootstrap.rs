//! Tests of cluster bootstrap and of the first restarts after it.
//!
//! Empty nodes wait for all configured nodes, or with `--form` only for a quorum. One of them then
//! creates the cluster's first entry and offers it to its peers.

use std::{fs, thread};

use raft_model::Member;
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::harness::{Cluster, ClusterSpec, FakePeer, wait_for};
use rustix::process::Signal;

use super::auto_join::wait_for_pending_reason;

#[test]
fn one_or_three_nodes_bootstrap_and_serve_requests() {
    for spec in [ClusterSpec::DEFAULT, ClusterSpec::SINGLE_NODE] {
        let cluster = Cluster::start(&spec);
        let mut client = cluster.client();
        client.put_until_acked("greeting", "hello");
        assert_eq!(client.get("greeting").as_deref(), Some("hello"), "{} nodes", spec.node_count);
        assert_eq!(client.get("nothing"), None);
    }
}

#[test]
fn bootstrap_waits_for_all_nodes() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(1).wait_for_output("waiting");
    cluster.start_node(3);
    cluster.wait_for_leader();
}

#[test]
fn quorum_bootstraps_with_form_flag() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node_with(1, &["--form"]);
    cluster.start_node_with(2, &["--form"]);
    cluster.client().put_until_acked("greeting", "hello");
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
    cluster.start_node(3);
    cluster.wait_for_convergence();
}

#[test]
fn data_survives_restart_of_all_nodes() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let mut client = cluster.client();
    for number in 0..100 {
        client.put_until_acked(&format!("key-{number}"), &format!("value-{number}"));
    }
    for signal in [Signal::KILL, Signal::TERM] {
        cluster.stop_all(signal);
        cluster.start_all();
        let mut client = cluster.client();
        for number in 0..100 {
            let value = client.get(&format!("key-{number}"));
            assert_eq!(value, Some(format!("value-{number}")));
        }
    }
    cluster.wait_for_convergence();
}

#[test]
fn in_memory_nodes_bootstrap_and_log_their_storage_class() {
    let spec =
        ClusterSpec { extra_settings: "StorageClass = InMemoryStorage", ..ClusterSpec::default() };
    let mut cluster = Cluster::start(&spec);
    let mut client = cluster.client();
    client.put_until_acked("greeting", "hello");
    assert_eq!(client.get("greeting").as_deref(), Some("hello"));
    cluster.node(1).wait_for_output("InMemoryStorage");
    assert!(!cluster.data_directory(1).exists());
}

#[test]
fn clean_bootstrap_and_shutdown_log_no_errors() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::default());
    cluster.client().put_until_acked("greeting", "hello");
    assert_eq!(cluster.stop_all(Signal::TERM), [0; 3]);
    for id in cluster.ids() {
        let output = cluster.node(id).output();
        let is_problem = |line: &&str| {
            let level = line.split_whitespace().nth(1);
            level == Some("error") || level == Some("warn") && line.contains("dropped")
        };
        assert_eq!(output.lines().filter(is_problem).collect::<Vec<_>>(), [""; 0]);
    }
}

#[test]
fn form_flag_is_rejected_with_fixed_cluster_id() {
    let setting = "ClusterId = 0123456789abcdef0123456789abcdef";
    let mut cluster =
        Cluster::new(&ClusterSpec { extra_settings: setting, ..ClusterSpec::default() });
    cluster.start_node_with(1, &["--form"]);
    cluster.node(1).expect_exit(78, &["Remove ClusterId"]);
    cluster.start_all();
    cluster.wait_for_leader();
    // The flag has no effect once the cluster is bootstrapped.
    cluster.node(1).kill();
    cluster.start_node_with(1, &["--form"]);
    cluster.wait_for_convergence();
}

/// Waits until node 2 has applied this feature level.
#[track_caller]
pub(crate) fn wait_for_feature_level(cluster: &Cluster, level: u32) {
    wait_for("the feature level", || {
        cluster.status(2).filter(|status| status.feature_level == level)
    });
}

/// Starts nodes 1 and 2 with these flags. They bootstrap a cluster with node 3, which is lost at
/// that moment, and are both restarted.
pub(crate) fn bootstrap_and_lose_third(cluster: &mut Cluster, flags: &[&str]) {
    let fake_peer = FakePeer::new(cluster.address(3), init_third_node(cluster));
    let offer_thread = thread::spawn(|| fake_peer.wait_for_offer());
    cluster.start_node_with(1, flags);
    // The fake peer serves one connection at a time, which must be that of the bootstrapping node.
    wait_for("node 1 to connect to node 3", || {
        cluster.status(1).filter(|status| status.waits_for.iter().all(|node| node.id.number() != 3))
    });
    cluster.start_node_with(2, flags);
    offer_thread.join().expect("node 1 should bootstrap the cluster");
    for id in [1, 2] {
        cluster.node(id).kill();
        cluster.start_node_with(id, flags);
    }
}

#[test]
fn feature_level_is_raised_despite_node_lost_during_bootstrap() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    bootstrap_and_lose_third(&mut cluster, &[]);
    wait_for_feature_level(&cluster, FEATURE_LEVEL);
}

/// Starts node 3 on an empty directory, stops it again, and returns its identity.
fn init_third_node(cluster: &mut Cluster) -> Member {
    cluster.start_node(3);
    let status = cluster.wait_for_status(3);
    cluster.node(3).kill();
    status.node
}

/// Makes node `id` bootstrap a cluster and offer it to node 3, which never responds.
fn bootstrap_alone(cluster: &mut Cluster, id: u16, third_member: Member) {
    let fake_peer = FakePeer::new(cluster.address(3), third_member);
    cluster.start_node_with(id, &["--form"]);
    let offer = fake_peer.wait_for_offer();
    assert_eq!(offer.bootstrap().founder.number(), id);
    cluster.node(id).kill();
}

#[test]
fn one_of_two_concurrent_bootstraps_yields_despite_crash() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    let third_member = init_third_node(&mut cluster);
    bootstrap_alone(&mut cluster, 1, third_member);
    bootstrap_alone(&mut cluster, 2, third_member);
    cluster.start_node(1);
    cluster.start_node(2);
    cluster.node(2).wait_for_output("founding_given_up_for");
    cluster.node(2).kill();
    cluster.start_node(2);
    cluster.start_node(3);
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    let cluster_ids: Vec<_> = cluster.ids().map(|id| cluster.wait_for_status(id).cluster).collect();
    assert!(cluster_ids.iter().all(|id| id.is_some() && *id == cluster_ids[0]), "{cluster_ids:?}");
}

#[test]
fn leader_follows_its_voter_to_competing_bootstrap() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    let third_member = init_third_node(&mut cluster);
    bootstrap_alone(&mut cluster, 1, third_member);
    let fake_peer = FakePeer::new(cluster.address(3), third_member);
    cluster.start_node_with(2, &["--form"]);
    let connection = fake_peer.join_and_vote();
    wait_for("node 2 to write its first entry as the leader", || {
        cluster.status(2).filter(|status| status.durable.0 == 2)
    });
    cluster.node(2).kill();
    drop(connection);
    cluster.start_node(1);
    cluster.start_node(3);
    cluster.client().put_until_acked("greeting", "hello");
    cluster.start_node(2);
    cluster.wait_for_convergence();
    assert_eq!(cluster.client().get("greeting").as_deref(), Some("hello"));
}

#[test]
fn nodes_report_which_initial_member_an_election_needs() {
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.start_node_with(1, &["--form"]);
    cluster.start_node_with(2, &["--form"]);
    cluster.client().put_until_acked("greeting", "hello");
    let leader = cluster.wait_for_leader();
    let (killed, survivor) = if leader == 1 { (1, 2) } else { (2, 1) };
    cluster.node(killed).kill();
    cluster.start_node(3);
    let reason = format!(
        "no leader can be elected: that takes 2 of 3 votes, and nodes that were absent when the \
         cluster formed can't vote yet (node 3). To continue, start node {killed}"
    );
    cluster.node(survivor).wait_for_output(&reason);
    cluster.node(3).wait_for_output(&reason);
    for command in ["health", "status", "put a b --timeout 5s"] {
        let output =
            cluster.try_ctl(command).combined().split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(output.matches(&reason).count(), 1, "{command}: {output}");
    }
    // Nothing is lost, and the advice in the message works.
    cluster.start_node(killed);
    cluster.wait_for_convergence();
    assert_eq!(cluster.client().get("greeting").as_deref(), Some("hello"));
    cluster.node(killed).kill();
    cluster.client().put_until_acked("greeting", "hello again");
}

#[test]
fn renumbered_hosts_do_not_bootstrap_an_empty_cluster() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    cluster.stop_all(Signal::TERM);
    // This host is left with only the data of node 2, which raft.ini now places on another host.
    for id in [1, 3] {
        fs::remove_dir_all(cluster.data_directory(id)).expect("failed to remove the directory");
    }
    let unused = Cluster::new(&ClusterSpec::SINGLE_NODE);
    let section = |cluster: &Cluster| format!("[Node.B]\nHost = {}", cluster.address(1).0);
    cluster.replace_in_config(&section(&cluster), &section(&unused));
    for id in [1, 3] {
        cluster.start_node_with(id, &["--form"]);
    }
    for id in [1, 3] {
        wait_for_pending_reason(&cluster, id, "has the data of node 2");
    }

    // Follow the advice for a new cluster.
    fs::rename(cluster.data_directory(2), cluster.directory().join("old"))
        .expect("failed to move the directory");
    cluster.remove_member_records();
    for id in [1, 3] {
        cluster.node(id).kill();
        cluster.start_node_with(id, &["--form"]);
    }
    cluster.client_for([1, 3]).put_until_acked("greeting", "hello again");
}

#[test]
fn renumbered_node_reports_where_its_data_is() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    cluster.client().put_until_acked("greeting", "hello");
    cluster.wait_for_convergence();
    cluster.node(1).kill();
    cluster.node(2).kill();
    // The disk of the host that was node 1.
    let disk = cluster.directory().join("disk");
    fs::create_dir(&disk).expect("failed to create the directory");
    fs::rename(cluster.data_directory(1), disk.join("1")).expect("failed to move the directory");
    let (host, _) = cluster.address(2);
    let mut swapped_config = cluster.config();
    for (from, to) in [
        ("Node1 = A", "Node1 = B".to_owned()),
        ("Node2 = B", "Node2 = A".to_owned()),
        (&format!("[Node.B]\nHost = {host}"), "[Node.B]\nHost = 127.0.0.1".to_owned()),
        (&cluster.directory().join("data").display().to_string(), disk.display().to_string()),
    ] {
        assert!(swapped_config.contains(from), "{from}");
        swapped_config = swapped_config.replacen(from, &to, 1);
    }
    fs::write(cluster.directory().join("swapped.ini"), &swapped_config)
        .expect("failed to write the file");
    cluster.start_node_with_config(2, "swapped.ini", &[]);
    assert_eq!(cluster.node(2).wait(), 6);
    let output = cluster.node(2).output();
    let hint = format!(
        "{} holds the data of node 1, and no process uses it. If this host was node 1, raft.ini \
         now gives it another id (Node2 = A): correct [Nodes], and the node continues with its \
         data",
        disk.join("1").display()
    );
    assert!(output.contains(&format!(" {hint} [data_elsewhere]")), "{output}");
    assert!(output.contains("node 3 rejected this node: node 2 is"), "{output}");
    assert!(output.contains(&format!(". But {hint}")), "{output}");
    // Follow the advice in the message.
    let corrected_config =
        swapped_config.replace("Node1 = B", "Node1 = A").replace("Node2 = A", "Node2 = B");
    fs::write(cluster.directory().join("corrected.ini"), corrected_config)
        .expect("failed to write the file");
    cluster.start_node_with_config(1, "corrected.ini", &[]);
    cluster.client().put_until_acked("greeting", "hello again");
}
