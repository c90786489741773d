//! Disks that fill up or stall, and power failures.

use raft_test_cluster::harness::{Cluster, Image, Shape, lead, wait_until};
use rustix::process::Signal;

use crate::load::Load;

/// How many power failures the test simulates. `RAFT_POWER_CUTS=50` asks for more.
const POWER_CUTS: u32 = 3;

/// Gives each node its own file system.
fn on_images(cluster: &Cluster, mebibytes: u64) -> Vec<Image> {
    cluster.ids().map(|id| Image::mount(&cluster.data_directory(id), mebibytes)).collect()
}

#[test]
#[ignore = "needs root"]
fn the_power_goes_under_all_nodes_at_once_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::new(&Shape::default());
    let images = on_images(&cluster, 160);
    let cuts = std::env::var("RAFT_POWER_CUTS").ok().and_then(|cuts| cuts.parse().ok());
    cluster.start_all();
    cluster.wait_for_leader();
    let load = Load::start(&cluster, 4);
    for cut in 0..cuts.unwrap_or(POWER_CUTS) {
        load.wait_for_writes(40 + 17 * u64::from(cut % 7));
        Image::cut_power(&images);
        for id in cluster.ids() {
            // A node that has nothing to write doesn't notice.
            if cluster.runs(id) {
                cluster.node(id).kill();
            }
        }
        images.iter().for_each(Image::remount);
        cluster.start_all();
    }
    load.wait_for_writes(20);
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
    cluster.end_all(Signal::KILL);
}

#[test]
#[ignore = "needs root"]
fn a_full_ext4_refuses_by_name_hands_over_and_goes_on_with_room() {
    let (mut cluster, image) = Cluster::start_on(&Shape::USUAL, Image::mount);
    let mut client = cluster.client();
    client.put_until_done("greeting", "hello");
    cluster.fill(&image);
    for number in 0..10 {
        client.put_until_done(&format!("key-{number}"), "small");
    }
    assert!(cluster.runs(1), "it waits for room");
    // The node also starts without free space, repeatedly, and votes.
    for _ in 0..2 {
        cluster.node(1).kill();
        cluster.start_node(1);
        cluster.node(1).wait_for_output("the log takes no entries until there is room");
        wait_until("its vote", || {
            lead(&cluster, 2);
            lead(&cluster, 3);
            cluster.node(1).output().contains(" voted candidate=")
        });
    }
    client.put_until_done("greeting", "hello to two");
    image.make_room();
    cluster.node(1).wait_for_output("disk_has_room");
    cluster.wait_until_all_have_caught_up();
    client.put_until_done("greeting", "hello again");
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_stands_still_under_a_leader_costs_the_leadership_and_under_a_follower_nothing() {
    let (mut cluster, image) = Cluster::start_on(&Shape::USUAL, Image::mount);
    let load = Load::start(&cluster, 2);
    for leads in [true, false] {
        lead(&cluster, if leads { 1 } else { 2 });
        load.wait_for_writes(10);
        image.freeze();
        if leads {
            cluster.wait_for_successor(1);
        }
        load.wait_for_writes(20);
        image.thaw();
        load.wait_for_writes(10);
        assert!(cluster.runs(1), "it goes on without a restart");
    }
    load.stop_and_check(&cluster);
    cluster.wait_until_all_have_caught_up();
    cluster.node(1).kill();
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_stands_still_for_too_long_ends_the_node_with_a_code_of_its_own() {
    let (mut cluster, image) = Cluster::start_on(&Shape::USUAL, Image::mount);
    lead(&cluster, 2);
    let load = Load::running(&cluster);
    image.freeze();
    cluster.node(1).wait_for_output("the disk has not finished an operation");
    // The process can't end while a thread of it waits for the disk.
    image.thaw();
    assert_eq!(cluster.node(1).wait(), 76);
    cluster.start_node(1);
    cluster.wait_until_all_have_caught_up();
    load.stop_and_check(&cluster);
    cluster.node(1).kill();
}
