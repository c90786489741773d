//! Tests how the leader raises the cluster's feature level.

use raft_model::feature_level::MIN_FEATURE_LEVEL;
use raft_model::{Boot, Configuration, Index, MemberInfo, MemberRole};
use raft_server::driver::{DriverInput, RequestError};
use raft_state::kv::FEATURE_LEVEL;
use raft_test_cluster::driver_setup::id;
use raft_wire::RequestBody;

use super::cluster::{Cluster, ClusterSpec, member, voter};
use super::execution::{redis_write, start_stalled_job};
use super::membership::wait_for_members;

const PREVIOUS_LEVEL: u32 = FEATURE_LEVEL - 1;

/// Returns the leader of a cluster whose nodes also run at the previous level. Node 3 is down.
fn start_without_node_3(initial_level: u32) -> (Cluster, u16) {
    let spec = ClusterSpec { lowest_level: PREVIOUS_LEVEL, initial_level, ..Default::default() };
    let mut cluster = Cluster::new(spec);
    cluster.kill(3);
    let leader = cluster.wait_for_leader();
    (cluster, leader)
}

fn check_newest_level(cluster: &mut Cluster, node_id: u16) -> Result<(), RequestError> {
    cluster.node(node_id).driver.check_feature_level(FEATURE_LEVEL)
}

#[test]
fn first_write_waits_for_lowest_level_but_not_for_absent_member() {
    let mut cluster = Cluster::new(ClusterSpec::default());
    cluster.kill(3);
    cluster.run_until("the leader's first commit", |cluster| {
        cluster.leader().is_some_and(|leader| cluster.applied_index(leader) >= Index(2))
    });
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.feature_level(leader), 0);
    assert_eq!(cluster.write(leader, "k", "v"), "done");
    assert_eq!(cluster.feature_level(leader), MIN_FEATURE_LEVEL);
}

#[test]
fn write_for_the_executor_waits_for_lowest_level() {
    let mut cluster = Cluster::new(ClusterSpec::default());
    cluster.kill(3);
    cluster.run_until("a leader", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    start_stalled_job(&mut cluster, leader, redis_write("HSET h f v"));
    assert_eq!(cluster.feature_level(leader), MIN_FEATURE_LEVEL);
}

#[test]
fn newer_request_is_rejected_until_older_member_is_upgraded() {
    let (mut cluster, leader) = start_without_node_3(0);
    let (peer, boot, address) = (member(3), Boot(1), "host3:3111".to_owned());
    let (max_feature_level, max_memory) = (PREVIOUS_LEVEL, None);
    let input = DriverInput::PeerConnected { peer, boot, address, max_feature_level, max_memory };
    // A disconnected member may run any version.
    for input in [input, DriverInput::PeerDisconnected(peer)] {
        cluster.handle(leader, input);
        cluster.run_ms(5000);
        assert_eq!(cluster.feature_level(leader), PREVIOUS_LEVEL);
        assert_eq!(cluster.write(leader, "k", "v"), "done");
        let error = check_newest_level(&mut cluster, leader).unwrap_err();
        assert!(matches!(error, RequestError::FeatureLevelTooLow { .. }), "{error}");
    }
    let error = check_newest_level(&mut cluster, 3 - leader).unwrap_err();
    assert!(matches!(error, RequestError::WithLeader { .. }), "{error}");
    cluster.start(3);
    cluster.wait_for_upgrade(leader);
    assert!(check_newest_level(&mut cluster, leader).is_ok());
    cluster.converge();
}

#[test]
fn one_member_pins_the_level() {
    let (mut cluster, leader) = start_without_node_3(0);
    let pin = |level| DriverInput::MaxFeatureLevel { node: id(3), level };
    cluster.handle(leader, pin(Some(PREVIOUS_LEVEL)));
    cluster.start(3);
    cluster.run_ms(5000);
    assert_eq!(cluster.feature_level(leader), PREVIOUS_LEVEL);
    cluster.handle(leader, pin(None));
    cluster.wait_for_upgrade(leader);
}

#[test]
fn level_rises_only_when_learners_support_it() {
    let (mut cluster, leader) = start_without_node_3(0);
    cluster.run_ms(20);
    let learner = MemberInfo { standing: MemberRole::Learner, ..voter(3) };
    let members = Configuration::new(vec![voter(1), voter(2), learner]);
    cluster.call(leader, RequestBody::ChangeMembers { expected: Index(1), members });
    wait_for_members(&mut cluster, leader, &[1, 2, 3]);
    cluster.run_ms(5000);
    assert_eq!(cluster.feature_level(leader), PREVIOUS_LEVEL);
    cluster.start(3);
    cluster.wait_for_upgrade(leader);
}

#[test]
fn cluster_starts_at_level_of_initial_members_even_if_one_is_down() {
    for level in [PREVIOUS_LEVEL, FEATURE_LEVEL] {
        let (mut cluster, leader) = start_without_node_3(level);
        cluster.run_ms(20);
        assert_eq!(cluster.feature_level(leader), level);
        cluster.run_ms(5000);
        assert_eq!(cluster.feature_level(leader), level, "the level must not rise further");
    }
}
