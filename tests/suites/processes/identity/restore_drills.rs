//! Tests in which clones of all nodes run on an isolated network, as in a restore drill, and then
//! gain access to the real nodes.

use raft_test_cluster::harness::{ClusterSpec, FaultInjector, FaultProxy, make_leader};
use rustix::process::Signal;

use super::*;
use crate::membership::auto_join::bootstrap_cluster;

/// Returns the idle real cluster and a cluster of its clones, which have elected node 3 in a higher
/// term.
fn cluster_and_clones() -> (Cluster, Cluster) {
    // Isolation is simulated by pausing the real nodes. The long election timeout lets their leader
    // survive the pause.
    let mut real =
        bootstrap_cluster(&ClusterSpec { election_timeout: "60s", ..ClusterSpec::DEFAULT });
    make_leader(&real, 1);
    write_keys(&real, "kept");
    wait_until("the checkpoint after the last write", || {
        let leader_status = real.wait_for_leader_status();
        leader_status.state_hash_index == leader_status.last
    });
    real.wait_for_convergence();
    real.ids().for_each(|id| real.node(id).freeze());
    let mut clones = Cluster::new(&ClusterSpec::STABLE_LEADER);
    copy_directory(&real.directory().join("data"), &clones.directory().join("data"));
    clones.start_all();
    make_leader(&clones, 3);
    clones.wait_for_convergence();
    real.ids().for_each(|id| real.node(id).signal(Signal::CONT));
    (real, clones)
}

/// Kills clone `id` and forwards its address to the real node `id`.
fn reroute(clones: &mut Cluster, real: &Cluster, id: u16) -> FaultProxy {
    clones.node(id).kill();
    FaultInjector::default().start_proxy(clones.address(id), real.address(id))
}

#[test]
fn rejected_clones_do_not_disturb_the_real_cluster() {
    let (mut real, mut clones) = cluster_and_clones();
    for id in [1, 2] {
        let _proxy = reroute(&mut clones, &real, id);
        // This event reports that a second process uses a member's identity.
        real.node(id).wait_for_output("second_claimant");
    }
    write_keys(&real, "later");
    for id in real.ids() {
        let output = real.node(id).output();
        assert!(!output.contains("[regressed]") && !output.contains("[suspended]"), "{output}");
        make_leader(&real, id);
    }
    assert_eq!(count_keys(&real, ""), 2 * KEY_COUNT);
}

#[test]
fn neither_side_yields_while_both_serve() {
    let (mut real, mut clones) = cluster_and_clones();
    write_keys(&clones, "rehearsed");
    // Without the original, no probe can reveal that the other node 3 is a clone. The real log is
    // still a prefix of the clone's log.
    real.node(3).kill();
    let _proxy = reroute(&mut clones, &real, 1);
    wait_for_health(&real, &[r#""code":"forked""#, "Both sides serve", "Stop the nodes"]);
    write_keys(&real, "later");
    clones.client_for([3]).put_until_acked("still", "serving");
    drop(clones);
    real.start_node(3);
    make_leader(&real, 3);
    assert_eq!(
        ["kept", "later", "rehearsed"].map(|prefix| count_keys(&real, prefix)),
        [KEY_COUNT, KEY_COUNT, 0]
    );
    wait_until("the fork warning to clear", || !real.try_ctl("health").stdout.contains("forked"));
}
