//! Tests that the history checker detects a stale read. A history is the record of all client calls
//! and their results; see recorder.rs.

use raft_client::Client;
use raft_sim::check::{CheckKind, CheckReport, Freshness};
use raft_state::kv::Operation;
use raft_test_cluster::harness::{Cluster, ClusterSpec, wait_until};

use crate::load::recorder::Recorder;

const KEY: &[u8] = b"key";

/// Makes a node miss an acknowledged write and then serve a read while it is alone. Records the
/// read with `freshness`, and checks the history.
fn check_read_from_lagging_node(freshness: Freshness) -> CheckReport {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let recorder = Recorder::new();
    let mut client = cluster.library_client();
    put(&recorder, &mut client, b"old");
    cluster.wait_for_convergence();
    cluster.node(3).kill();
    put(&recorder, &mut client, b"new");
    cluster.node(1).kill();
    cluster.node(2).kill();
    cluster.start_node(3);
    let mut stale_client = cluster.stale_client_for([3]);
    wait_until("node 3 to respond", || {
        recorder.get_with_freshness(&mut stale_client, 2, &[KEY], freshness)
    });
    cluster.start_all();
    recorder.check(&mut client, KEY)
}

fn put(recorder: &Recorder, client: &mut Client, value: &[u8]) {
    let operation = Operation::Put { key: KEY, value };
    wait_until("the put to succeed", || recorder.write(client, 1, operation));
}

#[test]
fn stale_read_is_legal_when_requested() {
    let report = check_read_from_lagging_node(Freshness::Stale);
    assert!(report.is_legal(), "{report}");
}

#[test]
fn stale_read_recorded_as_fresh_is_a_violation() {
    let report = check_read_from_lagging_node(Freshness::Fresh);
    let checks: Vec<CheckKind> =
        report.violations.iter().map(|violation| violation.check).collect();
    assert!(checks.contains(&CheckKind::RealTime), "{report}");
}
