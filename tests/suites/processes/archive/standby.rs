//! A standby in another region: the recipe of docs/standby.md.

use raft_model::MemberRole;
use raft_test_cluster::harness::{Cluster, Shape, assert_contains, field};

use super::{Archive, HAS_REPORTED, number};
use crate::auto_join::wait_for_role;
use crate::members::{change, place, start_empty, voters};
use crate::recovery::lose;

const STANDBY: [u16; 3] = [4, 5, 6];

/// Three voters, and three learners that have all entries.
fn two_regions() -> Cluster {
    let mut cluster = Cluster::elected(&Shape { spares: 3, ..Shape::USUAL });
    for id in STANDBY {
        start_empty(&mut cluster, id);
        change(&cluster, &["add", &place(&cluster, id), "--learner-only"]);
        wait_for_role(&cluster, id, MemberRole::Learner);
    }
    cluster.client().put_until_done("replicated", "yes");
    cluster.wait_until_all_have_caught_up();
    cluster
}

#[test]
fn the_standby_takes_over_from_a_lost_region_with_all_that_has_reached_it() {
    let mut cluster = two_regions();
    STANDBY.into_iter().for_each(|id| cluster.node(id).shut_down());
    cluster.client().put_until_done("never-replicated", "yes");
    let archive = Archive::local();
    // It must learn the other members from this one.
    let mut archiver = archive.follow(&cluster, &format!("--endpoints {}", place(&cluster, 1)));
    archiver.wait_for_output(HAS_REPORTED);
    lose(&mut cluster, &[1, 2, 3]);

    let plan = cluster.ctl("recover plan --json data/4 data/5 data/6");
    let hash = field(&plan, "hash").expect("a plan has one");
    cluster.ctl(&format!("recover apply --plan {hash} data/4 data/5 data/6"));
    STANDBY.into_iter().for_each(|id| cluster.start_node(id));
    assert_eq!(voters(&cluster), STANDBY);
    let mut client = cluster.client_of(STANDBY);
    client.put_until_done("served", "yes");
    assert_eq!(Vec::from_iter(client.scan().into_keys()), ["replicated", "served"]);

    // The archive goes on, and still has the write that the standby has missed.
    archive.wait_until_complete(&cluster);
    let end = number(&archive.periods(&cluster)[0], "last_index");
    assert_contains(&archive.run(&cluster, &format!("export --until {end}")).expect(0), &["never"]);
    assert_eq!(archive.run(&cluster, "export never").expect(0), "");
    archive.run(&cluster, "verify").expect(0);
}

#[test]
fn a_planned_change_of_regions_loses_nothing() {
    let mut cluster = two_regions();
    change(&cluster, &["promote", "4", "5", "6"]);
    cluster.client().put_until_done("meanwhile", "yes");
    change(&cluster, &["demote", "1", "2", "3"]);
    lose(&mut cluster, &[1, 2, 3]);
    let mut client = cluster.client_of(STANDBY);
    client.put_until_done("served", "yes");
    assert_eq!(Vec::from_iter(client.scan().into_keys()), ["meanwhile", "replicated", "served"]);
}
