//! Tests what `raft-ctl` learns from a node that is restarted while the majority is down.

use std::fs;

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, binary_path, isolated_command, run, wait_until,
};
use raft_test_support::certificates::write_private_file;
use rustix::process::Signal;

const SURVIVOR: u16 = 1;

/// Waits until all nodes have the same state, and then kills all but the survivor.
fn lose_majority(cluster: &mut Cluster) {
    cluster.wait_for_convergence();
    for id in [2, 3] {
        cluster.node(id).kill();
    }
}

fn restart(cluster: &mut Cluster, signal: Signal) {
    cluster.node(SURVIVOR).signal(signal);
    cluster.node(SURVIVOR).wait();
    cluster.start_node(SURVIVOR);
}

fn json_number(cluster: &Cluster, line: &str, key: &str) -> Option<f64> {
    let output = cluster.ctl(&format!("{line} --consistency stale --json"));
    let line = output.lines().last().expect("the output should have a line");
    let json: serde_json::Value = serde_json::from_str(line).expect("the line should be JSON");
    json.get(key).unwrap_or_else(|| panic!("{output}")).as_f64()
}

#[test]
fn restarted_node_serves_what_it_served_before() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    cluster.ctl("put deleted v");
    cluster.ctl("snapshot trigger");
    cluster.ctl("del deleted");
    let mut client = cluster.client();
    (0..20).for_each(|number| client.put_until_acked(&format!("key{number}"), "v"));
    let expected = cluster.ctl("export");
    assert_eq!(expected.lines().count(), 20);
    lose_majority(&mut cluster);
    for signal in [Signal::TERM, Signal::KILL] {
        restart(&mut cluster, signal);
        let output = cluster.try_ctl("export --consistency stale");
        assert_contains(&output.combined(), &["note: stale: the data may be of any age"]);
        assert_eq!(output.expect_code(0), expected, "after {signal:?}");
    }
    assert_eq!(json_number(&cluster, "get key0", "data_age_seconds"), None);
}

#[test]
fn stale_reads_state_an_age_that_grows_without_a_majority() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    cluster.ctl("put key v");
    let age = |cluster: &Cluster, line: &str| {
        json_number(cluster, &format!("-n {SURVIVOR} {line}"), "data_age_seconds")
    };
    cluster.wait_for_convergence();
    wait_until("the node knows a bound", || age(&cluster, "get key").is_some());
    lose_majority(&mut cluster);
    wait_until("the data is a second old", || age(&cluster, "get key") > Some(1.0));
    for line in ["scan", "get --prefix k", "du", "ttl key"] {
        assert!(age(&cluster, line) > Some(1.0), "{line}");
    }
    for line in ["get key", "scan", "export", "du", "ttl key"] {
        let output = cluster.try_ctl(&format!("{line} --consistency stale"));
        assert_contains(&output.combined(), &["note: stale: the data is at most "]);
    }
}

#[test]
fn admin_examines_a_secured_node_without_a_leader() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    cluster.ctl("put key v");
    cluster.ctl("snapshot trigger");
    cluster.ctl("role set root --admin");
    cluster.ctl("user add ann --role root");
    let token_file = cluster.directory().join("token");
    write_private_file(&token_file, &cluster.ctl("user token ann"));
    let as_admin = |line: &str| format!("--token-file {} {line}", token_file.display());
    cluster.ctl(&as_admin("user enable ann"));
    lose_majority(&mut cluster);
    restart(&mut cluster, Signal::TERM);

    assert_eq!(cluster.ctl(&as_admin("get key --consistency stale")), "v\n");
    // Without raft.ini, raft-ctl can't read the node's files instead.
    let (host, port) = cluster.address(SURVIVOR);
    let backup = cluster.directory().join("backup.snap");
    let save = format!("snapshot save --existing {}", backup.display());
    for line in ["log tail", "events", "explain", &save] {
        let mut command = isolated_command(&binary_path("raft-ctl"));
        command.args(["-e", &format!("{host}:{port}")]).args(as_admin(line).split(' '));
        run(&mut command).expect_code(0);
    }
    assert!(fs::metadata(backup).unwrap().len() > 0);
    assert_eq!(cluster.try_ctl("get key --consistency stale").code, 6);
}
