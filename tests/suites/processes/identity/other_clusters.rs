//! A second cluster with the same name: staging, or one that was formed without the volumes.

use raft_test_cluster::harness::{Shape, assert_contains, lead};

use super::*;
use crate::auto_join::{AUTOMATIC, formed, lose_directory, wait_for_reason};
use crate::members::member_infos;
use crate::restore::save;

const DEFAULT_NAME: Shape = Shape { name: "raft", ..AUTOMATIC };
const WITH_ID: &str = "AutoJoin = True\nClusterId = 00112233445566778899aabbccddeeff";

/// Staging's node 3 reaches production's leader as `host_of` that, while production's node 3 is down.
fn assert_staging_stays_out(shape: &Shape, host_of: fn(String) -> String, reason: &str) {
    let mut production = formed(shape);
    lead(&production, 1);
    write_keys(&production, "real");
    let members = member_infos(&production);
    production.node(3).kill();
    let mut staging = Cluster::new(&DEFAULT_NAME);
    let (host, port) = production.address(1);
    let host = format!("--set=Node.A.Host={}", host_of(host.to_string()));
    staging.start_node_with(3, &[&host, &format!("--set=Node.A.Port={port}")]);
    wait_for_reason(&staging, 3, reason);
    assert_eq!(member_infos(&production), members);
    assert!(!production.try_ctl("health").out.contains("data_lost"));

    // Its own node gets in, even at another address.
    fs::remove_dir_all(production.data_directory(3)).expect("it can be removed");
    let port = production.another_port().to_string();
    production.start_node_with(3, &["--port", &port]);
    production.node(3).wait_for_output("has joined");
    assert_eq!(count_keys(&production, "real"), WRITES);
}

#[test]
fn a_stranger_is_told_by_its_addresses() {
    // Another spelling that leads to the same place, as a stale name does.
    let alias = |host| format!("::ffff:{host}");
    assert_staging_stays_out(&DEFAULT_NAME, alias, "none of this cluster's addresses");
}

#[test]
fn a_stranger_is_told_by_the_cluster_id_that_it_lacks() {
    let shape = Shape { cluster: WITH_ID, ..DEFAULT_NAME };
    assert_staging_stays_out(&shape, |host| host, "lacks this cluster's ClusterId");
}

fn boot_without_volumes(cluster: &mut Cluster, flags: &[&str]) {
    cluster.ids().for_each(|id| cluster.node(id).kill());
    for id in cluster.ids() {
        cluster.start_node_with(id, &[&["--data", &format!("beneath-{id}")], flags].concat());
    }
}

fn mount(cluster: &mut Cluster, id: u16) {
    cluster.node(id).kill();
    cluster.start_node(id);
}

fn assert_histories_stay_apart(shape: &Shape) {
    let mut cluster = formed(shape);
    write_keys(&cluster, "real");
    cluster.wait_until_all_have_caught_up();
    boot_without_volumes(&mut cluster, &[]);
    cluster.client().put_until_done("stray", "value");
    lead(&cluster, 2);
    mount(&mut cluster, 1);
    let health = wait_for_health(&cluster, &["of node 1, ", "of node 2 and node 3, "]);
    assert_contains(&health, &["other_cluster", " old, with 10", " old, with 1 key", "mount the"]);
    assert!(!health.contains("data_lost") && !health.contains("empty"), "{health}");
    assert_contains(&cluster.try_ctl("members replace 1 --yes").errors, &["another cluster"]);
    cluster.node(2).wait_for_output("other_cluster");
    assert_eq!(cluster.wait_for_status(1).leader, None);

    mount(&mut cluster, 2);
    mount(&mut cluster, 3);
    lead(&cluster, 1);
    assert_eq!([count_keys(&cluster, "real"), count_keys(&cluster, "stray")], [WRITES, 0]);
}

#[test]
fn health_shows_both_clusters_after_a_boot_without_the_volumes() {
    assert_histories_stay_apart(&AUTOMATIC);
}

#[test]
fn two_histories_with_one_cluster_id_stay_apart() {
    assert_histories_stay_apart(&Shape { cluster: WITH_ID, ..Shape::USUAL });
}

#[test]
fn a_damaged_node_is_not_repaired_from_another_history() {
    let mut cluster = formed(&Shape { cluster: WITH_ID, ..Shape::USUAL });
    boot_without_volumes(&mut cluster, &[]);
    lead(&cluster, 2);
    fs::remove_dir_all(cluster.data_directory(1).join("log")).unwrap();
    mount(&mut cluster, 1);
    cluster.node(1).wait_for_output("it isn't in the same cluster");
}

#[test]
fn nodes_that_may_not_form_a_cluster_still_join_and_restore_one() {
    let mut cluster = formed(&AUTOMATIC);
    write_keys(&cluster, "real");
    let backup = save(&cluster, "raft.snap");
    cluster.reconfigure("AutoJoin", "FormCluster = False\nAutoJoin");
    lose_directory(&mut cluster, 3);
    cluster.start_node(3);
    wait_for_role(&cluster, 3, MemberRole::Voter);

    boot_without_volumes(&mut cluster, &[]);
    cluster.ids().for_each(|id| wait_for_reason(&cluster, id, "FormCluster is off"));
    wait_for_health(&cluster, &["not_formed", "mount the volumes", "--restore"]);
    boot_without_volumes(&mut cluster, &["--restore", &backup]);
    assert_eq!(count_keys(&cluster, "real"), WRITES);
}
