//! Tests that a restored or recovered cluster never reuses a revision or fencing token of the lost
//! cluster.
//!
//! Both are log indexes, so the new cluster skips ahead. The tests check revisions through the
//! gate.

use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, json_string_field, number_after,
};

use crate::gate::Gate;
use crate::gate::etcd::EtcdClient;
use crate::recovery::destroy_nodes;
use crate::recovery::restore::save_backup;

/// "kept" in base64.
const SURVIVING_KEY: &str = "a2VwdA==";

/// Writes `key` `count` times, and returns the index of the last write.
fn put_repeatedly(cluster: &Cluster, key: &str, count: usize) -> u64 {
    let mut client = cluster.client();
    (0..count).for_each(|_| client.put_until_acked(key, "value"));
    number_after(&cluster.ctl(&format!("get {key} --json")), "\"mod_index\":")
}

/// Checks that the key `response` still has `surviving_revision`, and that revisions up to
/// `lost_revision` count as compacted. Returns the revision of a new write.
#[track_caller]
fn assert_continues_above(cluster: &Cluster, surviving_revision: u64, lost_revision: u64) -> u64 {
    let revision = put_repeatedly(cluster, "new", 1);
    assert!(revision > lost_revision, "{revision} after {lost_revision}");
    // Revisions must stay exactly representable as `f64`.
    assert!(revision < 1 << f64::MANTISSA_DIGITS);
    let gate = Gate::start(cluster);
    let mut etcd = EtcdClient::connect(&gate);
    let response = etcd.call("kv/range", &format!(r#"{{"key":"{SURVIVING_KEY}"}}"#));
    assert_eq!(
        json_string_field(&response, "mod_revision"),
        Some(&*surviving_revision.to_string()),
        "{response}"
    );
    for old_revision in [surviving_revision, lost_revision] {
        let range = etcd
            .call("kv/range", &format!(r#"{{"key":"{SURVIVING_KEY}","revision":{old_revision}}}"#));
        assert_contains(&range, &["has been compacted"]);
        let mut watch = EtcdClient::connect(&gate);
        let request = format!(
            r#"{{"create_request":{{"key":"{SURVIVING_KEY}","start_revision":{old_revision}}}}}"#
        );
        watch.send("watch", &request);
        watch.wait_for("compact_revision");
    }
    revision
}

#[test]
fn each_restore_continues_above_all_earlier_revisions() {
    let original = Cluster::start(&ClusterSpec::SINGLE_NODE);
    let surviving_revision = put_repeatedly(&original, "kept", 1);
    let backup = save_backup(&original, "raft.snap");
    let mut lost_revision = put_repeatedly(&original, "lost", 50);
    for _ in 0..2 {
        let mut restored = Cluster::new(&ClusterSpec::SINGLE_NODE);
        restored.start_node_with(1, &["--restore", &backup]);
        assert_continues_above(&restored, surviving_revision, lost_revision);
        lost_revision = put_repeatedly(&restored, "lost", 50);
    }
}

#[test]
fn recovered_cluster_continues_above_revisions_of_lost_majority() {
    let mut cluster = Cluster::start(&ClusterSpec::default());
    let surviving_revision = put_repeatedly(&cluster, "kept", 1);
    cluster.wait_for_convergence();
    cluster.node(1).kill();
    let lost_revision = put_repeatedly(&cluster, "lost", 50);
    // The gate keeps running through the recovery, since the cluster keeps its id.
    let gate = Gate::start(&cluster);
    let mut watch = EtcdClient::connect(&gate);
    watch.send("watch", &format!(r#"{{"create_request":{{"key":"{SURVIVING_KEY}"}}}}"#));
    watch.wait_for("created");
    destroy_nodes(&mut cluster, &[2, 3]);
    let plan = cluster.ctl("recover plan --json data/1");
    let hash = json_string_field(&plan, "hash").expect("the plan should have a hash");
    cluster.ctl(&format!("recover apply --plan {hash} data/1"));
    cluster.start_node(1);
    let revision = assert_continues_above(&cluster, surviving_revision, lost_revision);
    watch.wait_for("compact_revision");

    cluster.node(1).kill();
    cluster.start_node(1);
    assert!(
        put_repeatedly(&cluster, "new", 1) < revision + 100,
        "only the first start skips indexes"
    );
}
