//! Tests that `health`, `status`, `members` and the metrics show members that run, but can't be
//! relied on.

use std::time::Duration;

use raft_test_cluster::harness::{
    CONVERGING, Cluster, ClusterSpec, DropRule, assert_contains, make_leader, wait_for_recovery,
    wait_until,
};

use crate::identity::wait_for_health;
use crate::membership::auto_join::bootstrap_cluster;
use crate::membership::failover::ProxiedCluster;

const SPEC: ClusterSpec = ClusterSpec { election_timeout: "1s", ..ClusterSpec::DEFAULT };

/// Starts a healthy cluster whose leader is node 1.
fn start_cluster() -> ProxiedCluster {
    let proxied = ProxiedCluster::start(SPEC);
    wait_for_recovery(&proxied.cluster, CONVERGING);
    make_leader(&proxied.cluster, 1);
    wait_for_recovery(&proxied.cluster, CONVERGING);
    proxied
}

fn wait_for_mtu_explanation(cluster: &Cluster) {
    let expected = "arrive at node 3, and large ones don't";
    wait_until(expected, || cluster.try_ctl("explain --json").stdout.contains(expected));
}

#[test]
fn follower_that_gets_only_small_messages_is_reported() {
    let ProxiedCluster { faults, cluster, .. } = &start_cluster();
    faults.set_drop_rule(Some(DropRule::LargeEntriesFor(3)));
    cluster.client().put_until_acked("large", &"v".repeat(4000));
    wait_for_health(cluster, &[r#""code":"out_of_sync","node":3"#]);
    wait_until("the diagnosis", || {
        cluster.client().put_until_acked("small", "v");
        let health = cluster.try_ctl("health --json");
        health.code == 1 && health.stdout.contains("large ones don't")
    });
    let wait_for_output = |line: &str, is_expected: fn(&str) -> bool| {
        wait_until(line, || {
            let output = cluster.try_ctl(line);
            output.code == 0 && is_expected(&output.stdout)
        });
    };
    wait_for_output("members ls", |text| {
        text.contains("OUT OF SYNC") && text.contains("tolerates no failure")
    });
    wait_for_output("status --json", |text| text.contains(r#""in_sync":false"#));
    wait_for_output("metrics", |text| {
        text.lines()
            .any(|line| line.starts_with("raft_tolerated_failures{") && line.ends_with(" 0"))
    });
    wait_for_mtu_explanation(cluster);

    faults.set_drop_rule(None);
    wait_for_recovery(cluster, CONVERGING);
}

#[test]
#[ignore = "needs tools/test"]
fn lost_large_messages_are_explained_although_they_depose_each_leader() {
    let ProxiedCluster { faults, cluster, .. } = &mut start_cluster();
    faults.set_drop_rule(Some(DropRule::LargeEntriesFor(3)));
    cluster.client().put_until_acked("large", &"v".repeat(4000));
    cluster.node(2).kill();
    wait_for_mtu_explanation(cluster);
}

#[test]
fn one_way_partition_is_named() {
    let ProxiedCluster { faults, cluster, .. } = &start_cluster();
    faults.set_drop_rule(Some(DropRule::From(3)));
    wait_for_health(cluster, &[r#""code":"out_of_sync","node":3"#, "in one direction only"]);
}

#[test]
fn missing_link_between_followers_is_named_before_and_after_the_leader_stops() {
    let mut proxied = start_cluster();
    proxied.faults.set_drop_rule(Some(DropRule::Between(2, 3)));
    // The proxy acknowledges keepalive probes, so the idle connections wouldn't time out.
    proxied.cluster.node(3).kill();
    proxied.start_node(3, &[]);
    let link = r#""code":"link_down","node":3,"message":"node 3: node 2 has no connection to it"#;
    wait_until("node 3 to be in sync", || {
        proxied.cluster.ctl("members ls").contains("failure of 1")
    });
    wait_for_health(&proxied.cluster, &[link]);
    proxied.cluster.node(1).kill();
    let health = wait_for_health(&proxied.cluster, &["there is no leader", link]);
    assert_eq!(health.matches("link_down").count(), 1, "{health}");
}

#[test]
fn large_entry_on_a_slow_link_causes_no_election() {
    let ProxiedCluster { faults, cluster, .. } = &start_cluster();
    let term = cluster.wait_for_leader_status().term;
    // The proxy forwards at most 64 KiB at a time, so the entry takes over two election timeouts.
    faults.set_delay(Duration::from_millis(150));
    std::fs::write(cluster.directory().join("value"), vec![b'v'; 1_000_000]).expect("a file");
    cluster.ctl(&format!("put --timeout 60s large --file {}/value", cluster.directory().display()));
    faults.set_delay(Duration::ZERO);
    assert_eq!(cluster.wait_for_leader_status().term, term);
}

#[test]
fn node_option_does_not_make_the_other_members_look_down() {
    let cluster = bootstrap_cluster(&ClusterSpec::STABLE_LEADER);
    wait_for_recovery(&cluster, CONVERGING);
    assert_contains(&cluster.ctl("-n 2 members ls"), &["3 of 3 voters up"]);
    assert_contains(&cluster.ctl("-n 2 status"), &["voters 3/3 up"]);
    let json = cluster.ctl("-n 2 status --json");
    assert!(json.contains(r#""id":2"#) && json.matches(r#""id":"#).count() == 1, "{json}");

    let follower = cluster.wait_for_leader_status().node.id.number() % 3 + 1;
    let metrics = cluster.ctl(&format!("-n {follower} metrics"));
    assert_eq!(metrics.matches("raft_up{").count(), 1, "{metrics}");
    let report = cluster.ctl(&format!("-n {follower} report"));
    assert_contains(&report, &["voters 3/3 up"]);
    let has_no_leader = |line: &str| line.contains("no_leader") && line.ends_with(" 1");
    assert!(!metrics.lines().any(has_no_leader), "{metrics}");
}
