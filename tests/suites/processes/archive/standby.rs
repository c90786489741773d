//! Tests a standby (a set of learners in another region), following docs/guide/how-to/restore.md.

use raft_model::MemberRole;
use raft_test_cluster::harness::{Cluster, ClusterSpec, assert_contains, json_string_field};

use super::{Archive, json_u64, wait_for_first_report};
use crate::membership::auto_join::wait_for_role;
use crate::membership::members::{change_members, node_address, start_joining_node, voter_ids};
use crate::recovery::destroy_nodes;

const STANDBY_NODES: [u16; 3] = [4, 5, 6];

/// Starts three voters, and three learners that have all entries.
fn start_two_regions() -> Cluster {
    let mut cluster =
        Cluster::start_and_elect(&ClusterSpec { spare_count: 3, ..ClusterSpec::DEFAULT });
    for id in STANDBY_NODES {
        start_joining_node(&mut cluster, id);
        change_members(&cluster, &["add", &node_address(&cluster, id), "--learner-only"]);
        wait_for_role(&cluster, id, MemberRole::Learner);
    }
    cluster.client().put_until_acked("replicated", "yes");
    cluster.wait_for_convergence();
    cluster
}

#[test]
fn standby_takes_over_from_lost_region_with_all_replicated_writes() {
    let mut cluster = start_two_regions();
    STANDBY_NODES.into_iter().for_each(|id| cluster.node(id).shut_down());
    cluster.client().put_until_acked("never-replicated", "yes");
    let archive = Archive::local();
    // The archiver must discover the other members through node 1.
    let _archiver =
        archive.start_archiver(&cluster, &format!("--endpoints {}", node_address(&cluster, 1)));
    wait_for_first_report(&cluster);
    destroy_nodes(&mut cluster, &[1, 2, 3]);

    let plan = cluster.ctl("recover plan --json data/4 data/5 data/6");
    let hash = json_string_field(&plan, "hash").expect("the plan should have a hash");
    cluster.ctl(&format!("recover apply --plan {hash} data/4 data/5 data/6"));
    STANDBY_NODES.into_iter().for_each(|id| cluster.start_node(id));
    assert_eq!(voter_ids(&cluster), STANDBY_NODES);
    let mut client = cluster.client_for(STANDBY_NODES);
    client.put_until_acked("served", "yes");
    assert_eq!(Vec::from_iter(client.scan().into_keys()), ["replicated", "served"]);

    // The archive continues, and still has the write that the standby missed.
    archive.wait_until_caught_up(&cluster);
    let last_index = json_u64(&archive.periods(&cluster)[0], "last_index");
    assert_contains(
        &archive.run(&cluster, &format!("export --until {last_index}")).expect_code(0),
        &["never"],
    );
    assert_eq!(archive.run(&cluster, "export never").expect_code(0), "");
    archive.run(&cluster, "verify").expect_code(0);
}

#[test]
fn planned_region_switchover_loses_nothing() {
    let mut cluster = start_two_regions();
    change_members(&cluster, &["promote", "4", "5", "6"]);
    cluster.client().put_until_acked("meanwhile", "yes");
    change_members(&cluster, &["demote", "1", "2", "3"]);
    destroy_nodes(&mut cluster, &[1, 2, 3]);
    let mut client = cluster.client_for(STANDBY_NODES);
    client.put_until_acked("served", "yes");
    assert_eq!(Vec::from_iter(client.scan().into_keys()), ["meanwhile", "replicated", "served"]);
}
