//! Tests that log time never runs faster than real time, so that nothing expires early, and that a
//! restart of an idle cluster doesn't set it back.

use std::time::Duration;

use raft_commands::etcd::lease_session_name;
use raft_model::{LogTime, Time};
use raft_server::driver::DriverInput;
use raft_state::kv::{Command, ExpiryPolicy, Operation, SessionHeader, SessionId};
use raft_wire::RequestBody;

use super::cluster::{Cluster, ClusterSpec, id};
use super::permissions::{command, write};

const TTL: Duration = Duration::from_secs(60);

/// A follower learns the log time from heartbeats, so it may be this far behind.
const HEARTBEAT_SLACK: Duration = Duration::from_millis(30);

/// The log time that a crash may cost, as docs/guide/guarantees.md states it.
const MAX_CRASH_LOSS: Duration = Duration::from_secs(5);

/// A moment in log time and in real time.
#[derive(Clone, Copy)]
struct Moment(LogTime, Time);

fn current_moment(cluster: &mut Cluster) -> Moment {
    let leader = cluster.wait_for_leader();
    Moment(cluster.node(leader).driver.raft().log_time(), cluster.now)
}

/// Asserts that log time has advanced by at least `expected`, but by no more than real time.
#[track_caller]
fn assert_log_time_advanced(cluster: &mut Cluster, start: Moment, expected: Duration) {
    let end = current_moment(cluster);
    let (advance, real) = (Duration::from_nanos(end.0.0 - start.0.0), end.1.since(start.1));
    assert!(advance + HEARTBEAT_SLACK >= expected, "{advance:?} instead of {expected:?}");
    assert!(advance <= real, "{advance:?} within {real:?}");
}

fn put_with_ttl() -> RequestBody {
    write(Operation::PutFor { key: b"token", value: b"x", lifetime: ExpiryPolicy::TimeToLive(TTL) })
}

const fn session_id(name: &[u8]) -> SessionId<'_> {
    SessionId { name, opened_at: LogTime(5) }
}

fn open_session(name: &[u8], timeout: Option<Duration>) -> RequestBody {
    command(Command::OpenSession { id: session_id(name), timeout })
}

/// Starts a cluster, makes one write, and leaves the cluster idle. Returns the cluster, its leader,
/// and the moment of the write.
fn idle_cluster(spec: ClusterSpec, request: RequestBody, idle_ms: u32) -> (Cluster, u16, Moment) {
    let (mut cluster, leader) = Cluster::start_and_settle(spec);
    cluster.wait_for_upgrade(leader);
    assert_eq!(cluster.request(leader, request), "done");
    let written_at = current_moment(&mut cluster);
    cluster.run_ms(idle_ms);
    (cluster, leader, written_at)
}

/// Stops the nodes gracefully at the same time.
fn stop_nodes(cluster: &mut Cluster, nodes: &[u16]) {
    nodes.iter().for_each(|node| cluster.stop(*node, Duration::from_secs(5)));
    cluster.run_until("the nodes have stopped", |cluster| {
        std::mem::take(&mut cluster.stopped_nodes).into_iter().for_each(|node| cluster.kill(node));
        nodes.iter().all(|node| !cluster.nodes.contains_key(node))
    });
}

#[test]
fn clean_stop_of_all_nodes_keeps_log_time() {
    for node_count in [1, 3] {
        let spec = ClusterSpec { node_count, ..ClusterSpec::default() };
        let (mut cluster, _, written_at) = idle_cluster(spec, put_with_ttl(), 4000);
        let nodes = Vec::from_iter(1..=node_count);
        stop_nodes(&mut cluster, &nodes);
        // A second stop, without a leader in between, changes nothing.
        nodes.iter().for_each(|node| cluster.start(*node));
        stop_nodes(&mut cluster, &nodes);
        nodes.iter().for_each(|node| cluster.start(*node));
        assert_log_time_advanced(&mut cluster, written_at, Duration::from_secs(4));
    }
}

#[test]
fn clean_stop_of_one_node_after_another_keeps_log_time() {
    for leader_position in 0..3 {
        let (mut cluster, leader, written_at) =
            idle_cluster(ClusterSpec::default(), put_with_ttl(), 2000);
        let mut order = cluster.peers(leader);
        order.insert(leader_position, leader);
        for node in &order {
            stop_nodes(&mut cluster, &[*node]);
            cluster.run_ms(2000);
        }
        // The node that stopped first knows the earliest time, and tries to lead.
        order[..2].iter().for_each(|node| cluster.start(*node));
        cluster.handle(order[0], DriverInput::Campaign);
        assert_log_time_advanced(&mut cluster, written_at, Duration::from_secs(4));
    }
}

#[test]
fn crash_of_all_nodes_costs_a_bounded_log_time() {
    let lock = Command::Change {
        session: Some(SessionHeader { id: session_id(b"holder"), number: 1, lowest: 1 }),
        operation: Operation::PutFor { key: b"lock", value: b"x", lifetime: ExpiryPolicy::Session },
    };
    for (node_count, request) in [
        (1, put_with_ttl()),
        (3, put_with_ttl()),
        (3, command(lock)),
        (1, open_session(b"worker", Some(TTL))),
        (1, open_session(&lease_session_name(7), Some(TTL))),
    ] {
        let spec = ClusterSpec { node_count, ..ClusterSpec::default() };
        let (mut cluster, leader, written_at) = idle_cluster(spec, request, 2000);
        let idle_index = cluster.applied_index(leader);
        cluster.run_ms(13_500);
        assert_eq!(cluster.applied_index(leader), idle_index + 2, "one entry in each interval");
        (1..=node_count).for_each(|node| cluster.kill(node));
        (1..=node_count).for_each(|node| cluster.start(node));
        let expected = Duration::from_millis(15_500) - MAX_CRASH_LOSS;
        assert_log_time_advanced(&mut cluster, written_at, expected);
    }
}

#[test]
fn idle_cluster_without_ttls_writes_nothing() {
    // A gate holds such a session, only to detect retries.
    let (mut cluster, leader, written_at) =
        idle_cluster(ClusterSpec::default(), open_session(b"gate", None), 2000);
    let idle_index = cluster.applied_index(leader);
    cluster.run_ms(6000);
    let follower = cluster.peers(leader)[0];
    stop_nodes(&mut cluster, &[follower]);
    cluster.run_ms(100);
    assert_eq!(cluster.applied_index(leader), idle_index);

    let running = Vec::from_iter(cluster.nodes.keys().copied());
    stop_nodes(&mut cluster, &running);
    running.iter().for_each(|node| cluster.start(*node));
    assert_log_time_advanced(&mut cluster, written_at, Duration::from_secs(8));
}

#[test]
fn log_time_of_clean_stop_is_ignored_after_entries_of_another_leader() {
    let (mut cluster, leader, _) =
        idle_cluster(ClusterSpec::default(), open_session(b"gate", None), 4000);
    let [stopped, crashed] = cluster.peers(leader)[..] else { panic!("there are two followers") };
    stop_nodes(&mut cluster, &[stopped]);
    // These two continue from the time of the last entry, which is seconds earlier.
    [leader, crashed].into_iter().for_each(|node| cluster.kill(node));
    [leader, crashed].into_iter().for_each(|node| cluster.start(node));
    let leader = cluster.wait_for_leader();
    cluster.start(stopped);
    let written_at = current_moment(&mut cluster);
    assert_eq!(cluster.request(leader, put_with_ttl()), "done");
    cluster.converge();
    cluster.run_ms(5);

    (1..=3).for_each(|node| cluster.kill(node));
    (1..=3).for_each(|node| cluster.start(node));
    cluster.handle(stopped, DriverInput::Campaign);
    assert_eq!(cluster.wait_for_leader(), stopped);
    assert_log_time_advanced(&mut cluster, written_at, Duration::ZERO);
}

#[test]
fn new_leader_does_not_jump_to_later_log_time_of_earlier_term() {
    let (mut cluster, first_leader) = Cluster::start_and_settle(ClusterSpec::default());
    // Only heartbeats carry this advance of log time, so the restarted nodes lose it.
    cluster.run_ms(3000);
    cluster.isolate(first_leader);
    for follower in (1..=3).filter(|node| *node != first_leader) {
        cluster.kill(follower);
    }
    for follower in (1..=3).filter(|node| *node != first_leader) {
        cluster.start(follower);
    }
    cluster.isolate(first_leader);
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|id| id != first_leader)
    });
    let restarted_leader = cluster.wait_for_leader();
    cluster.heal();
    let sent_at = cluster.now;
    assert_eq!(cluster.write(restarted_leader, "lock", "taken"), "done");
    let granted_at = cluster.node(restarted_leader).driver.state().log_time();
    cluster.converge();

    cluster.call(restarted_leader, RequestBody::Transfer(Some(id(first_leader))));
    assert_eq!(cluster.wait_for_leader(), first_leader);
    assert_eq!(cluster.write(first_leader, "later", "written"), "done");
    let final_time = cluster.node(first_leader).driver.state().log_time();
    assert!(Duration::from_nanos(final_time.0 - granted_at.0) <= cluster.now.since(sent_at));
}
