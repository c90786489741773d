//! Tests a leader that gets more writes than its disks or its state machine can take. The simulator
//! tests finite links, with real clients and gates.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::events::OverloadedResource;
use raft_model::{Index, LogTime, Time};
use raft_server::driver::{ClientId, ClientIdentity, DriverInput, MachineType, NodeEvent};
use raft_state::kv::{
    Command, ExpiryPolicy, Operation, PermissionChange, Response, SessionHeader, SessionId,
};
use raft_wire::{Consistency, ReplyBody, Request, RequestBody};

use super::access::{ALICE, ROOT, cluster_with_auth};
use super::cluster::{CLIENT, Cluster, ClusterSpec};
use super::execution::{redis_read, redis_write, start_stalled_job};
use super::permissions::{command, permission_request, token, write};
use crate::machine_wrapper::{self, NotesMachine};

const OTHER: ClientId = ClientId(10);

/// The slow disks store one block of up to 256 KiB in this time, which makes 100 large writes a
/// second.
const SYNC_MS: u32 = 20;
const LARGE: usize = 100_000;

/// Too large for the headroom of the window.
const MEDIUM: usize = 2000;

fn put(key: &str, value_bytes: usize) -> RequestBody {
    write(Operation::Put { key: key.as_bytes(), value: &vec![b'v'; value_bytes] })
}

const fn session_id(opened_at: u64) -> SessionId<'static> {
    SessionId { name: b"job", opened_at: LogTime(opened_at) }
}

fn numbered_put(opened_at: u64, number: u64, value_bytes: usize) -> RequestBody {
    let session = Some(SessionHeader { id: session_id(opened_at), number, lowest: 1 });
    let operation = Operation::Put { key: b"a/b/1", value: &vec![b'v'; value_bytes] };
    command(Command::Change { session, operation })
}

fn large_writes() -> ClusterSpec {
    let (max_unpersisted_bytes, max_value_bytes, segment_bytes) = (64 << 20, 1 << 20, 4 << 20);
    ClusterSpec { max_unpersisted_bytes, max_value_bytes, segment_bytes, ..ClusterSpec::default() }
}

fn start_cluster() -> (Cluster, u16) {
    Cluster::start_and_settle(large_writes())
}

fn last_index(cluster: &mut Cluster, node: u16) -> Index {
    cluster.node(node).driver.raft().last_log_id().index
}

fn stall_followers(cluster: &mut Cluster, leader: u16) {
    cluster.stalled_log_threads.extend(cluster.peers(leader));
}

fn run_one_slow_sync(cluster: &mut Cluster) {
    cluster.stalled_log_threads.extend([1, 2, 3]);
    cluster.run_ms(SYNC_MS - 1);
    cluster.stalled_log_threads.clear();
    cluster.step();
}

fn overloaded_resource(cluster: &mut Cluster, leader: u16) -> Option<OverloadedResource> {
    let driver = &cluster.node(leader).driver;
    let resource = driver.metrics().overloaded_resource;
    let has_reason = driver.status().reasons.iter().any(|reason| reason.code == "overloaded");
    assert_eq!(has_reason, resource.is_some());
    assert_eq!(driver.unready_reason(), None);
    resource
}

/// Clients that each repeat one request with a timeout of a second.
struct Flood {
    body: RequestBody,
    requests: BTreeMap<ClientId, Option<u64>>,
    outcomes: BTreeMap<String, u64>,
}

impl Flood {
    fn new(client_count: u64, body: RequestBody) -> Flood {
        let requests = (1000..1000 + client_count).map(|id| (ClientId(id), None)).collect();
        Flood { body, requests, outcomes: BTreeMap::new() }
    }

    fn resend(&mut self, cluster: &mut Cluster, leader: u16) {
        for (client, request) in &mut self.requests {
            if let Some(id) = *request {
                let Some(outcome) = cluster.outcome(id) else { continue };
                *self.outcomes.entry(outcome).or_default() += 1;
                cluster.replies.remove(&id);
            }
            // A new connection isn't shed for the sake of its order.
            cluster.disconnect_client(leader, *client);
            *request = Some(cluster.send_as(*client, leader, 1000, self.body.clone()));
        }
    }
}

/// Sends a request whenever the previous one is done, and keeps the longest wait.
#[derive(Default)]
struct Bystander {
    pending: Option<(u64, Time)>,
    longest_wait: Duration,
}

impl Bystander {
    fn resend(&mut self, cluster: &mut Cluster, leader: u16, body: &RequestBody) {
        if let Some((id, sent_at)) = self.pending {
            self.longest_wait = self.longest_wait.max(cluster.now.since(sent_at));
            let Some(outcome) = cluster.outcome(id) else { return };
            assert_eq!(outcome, "done");
        }
        self.pending = Some((cluster.send(leader, 0, body.clone()), cluster.now));
    }
}

#[test]
fn slow_disks_stay_busy_and_small_writes_stay_quick() {
    let (mut cluster, leader) = start_cluster();
    let term = cluster.node(leader).driver.raft().leadership_term();
    let (mut flood, mut bystander) = (Flood::new(1000, put("k", LARGE)), Bystander::default());
    for _ in 0..4000 / SYNC_MS {
        flood.resend(&mut cluster, leader);
        bystander.resend(&mut cluster, leader, &put("small", 10));
        run_one_slow_sync(&mut cluster);
    }
    assert_eq!(flood.outcomes.keys().collect::<Vec<_>>(), ["busy", "done"]);
    assert!(flood.outcomes["done"] >= 320, "{:?}", flood.outcomes);
    assert!(bystander.longest_wait < Duration::from_secs(1), "{:?}", bystander.longest_wait);
    assert_eq!(overloaded_resource(&mut cluster, leader), Some(OverloadedResource::Disk));
    assert!(cluster.node(leader).driver.metrics().shed_writes >= flood.outcomes["busy"]);

    // Only the acknowledged writes have taken effect.
    let ids: Vec<u64> = flood.requests.values().flatten().copied().collect();
    let late_count = ids.into_iter().filter(|id| cluster.wait_for_outcome(*id) == "done").count();
    let ReplyBody::Done { answer, .. } = cluster.call(leader, put("k", 1)) else { panic!() };
    let version = flood.outcomes["done"] + late_count as u64 + 1;
    assert_eq!(Response::decode(&answer), Ok(Response::Put { version }));

    cluster.run_ms(2000);
    assert_eq!(overloaded_resource(&mut cluster, leader), None);
    assert_eq!(cluster.node(leader).driver.raft().leadership_term(), term);
    let endings = cluster.node_events(leader).filter_map(|event| match event {
        NodeEvent::Overload(overload) => Some(overload.has_ended),
        _ => None,
    });
    assert_eq!(endings.collect::<Vec<_>>(), [false, true]);
}

#[test]
fn renewal_passes_the_commands_of_a_slow_state_machine() {
    let machine_type = MachineType::of::<NotesMachine>;
    let (mut cluster, leader) =
        Cluster::start_and_elect(ClusterSpec { machine_type, ..ClusterSpec::default() });
    cluster.wait_for_upgrade(leader);
    let mut flood = Flood::new(1000, RequestBody::Write(machine_wrapper::command(0, b"n").into()));
    let renewal = command(Command::OpenSession { id: session_id(5), timeout: None });
    let mut bystander = Bystander::default();
    let started_at = cluster.now;
    while cluster.now.since(started_at) < Duration::from_secs(5) {
        flood.resend(&mut cluster, leader);
        bystander.resend(&mut cluster, leader, &renewal);
        // Each entry of the job takes 10 ms.
        let committed = cluster.node(leader).driver.raft().commit_index();
        cluster.stalled_executors.insert(leader);
        cluster.run_ms(10 * (committed.0 - cluster.applied_index(leader).0) as u32);
        cluster.stalled_executors.clear();
        cluster.step();
    }
    assert_eq!(flood.outcomes.keys().collect::<Vec<_>>(), ["busy", "done"]);
    assert!(bystander.longest_wait < Duration::from_secs(1), "{:?}", bystander.longest_wait);
    assert_eq!(overloaded_resource(&mut cluster, leader), Some(OverloadedResource::StateMachine));
}

#[test]
fn one_stall_is_no_overload() {
    let (mut cluster, leader) = start_cluster();
    assert_eq!(cluster.write(leader, "k", "v"), "done");
    stall_followers(&mut cluster, leader);
    let request = cluster.send(leader, 0, put("k", 1));
    cluster.run_ms(4000);
    cluster.stalled_log_threads.clear();
    assert_eq!(cluster.wait_for_outcome(request), "done");
    assert_eq!(overloaded_resource(&mut cluster, leader), None);
}

#[test]
fn no_write_overtakes_the_retry_of_a_shed_write() {
    let (mut cluster, leader) = start_cluster();
    stall_followers(&mut cluster, leader);
    cluster.send_as(OTHER, leader, 0, put("large", 300_000));
    let shed = cluster.send(leader, 500, put("k", 1));
    let waiting = cluster.send(leader, 5000, put("k", 2));
    assert_eq!([shed, waiting].map(|id| cluster.wait_for_outcome(id)), ["busy", "busy"]);
    cluster.stalled_log_threads.clear();
    cluster.converge();
    // The client had sent this one before it learned of the rejections.
    let on_its_way = cluster.send(leader, 0, put("k", 3));
    assert_eq!(cluster.wait_for_outcome(on_its_way), "busy");
    // Writes for the executor have no order, so they aren't shed.
    let unordered = cluster.send(leader, 0, redis_write("HSET h f v"));
    assert_eq!(cluster.wait_for_outcome(unordered), "done");

    for (id, value_bytes) in [(shed, 1), (waiting, 2), (on_its_way, 3)] {
        cluster.replies.remove(&id);
        let request = Request { id, timeout_ms: 0, body: put("k", value_bytes) };
        cluster.handle(leader, DriverInput::Request { client: CLIENT, request });
    }
    assert_eq!([shed, waiting, on_its_way].map(|id| cluster.wait_for_outcome(id)), ["done"; 3]);
    assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), "vvv");
}

#[test]
fn waiting_writes_are_bounded_and_leave_room_for_small_ones() {
    let (mut cluster, leader) = start_cluster();
    stall_followers(&mut cluster, leader);
    let body = put("k", 1 << 20);
    let ids: Vec<u64> = (0..100)
        .map(|n| cluster.send_as(ClientId(1000 + n / 10), leader, 0, body.clone()))
        .collect();
    assert!(!cluster.node(leader).driver.can_accept_requests(ClientId(1000)));
    let small = cluster.send(leader, 0, put("small", 2000));
    cluster.step();
    // One write is in the log, and 63 wait.
    assert_eq!(ids.iter().filter(|id| cluster.outcome(**id).is_none()).count(), 64);
    cluster.stalled_log_threads.clear();
    assert_eq!(cluster.wait_for_outcome(small), "done");
    assert_eq!(cluster.outcome(ids[2]), None);
}

#[test]
fn waiting_write_is_dropped_only_if_its_client_has_given_up() {
    for (waited_ms, expected) in [(1, &*"v".repeat(MEDIUM)), (500, "absent")] {
        let (mut cluster, leader) = start_cluster();
        stall_followers(&mut cluster, leader);
        cluster.send(leader, 0, put("large", 300_000));
        cluster.send_as(OTHER, leader, 0, put("k", MEDIUM));
        cluster.run_ms(waited_ms);
        cluster.disconnect_client(leader, OTHER);
        cluster.stalled_log_threads.clear();
        assert_eq!(cluster.write(leader, "later", "long enough"), "done");
        assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), expected);
    }
}

#[test]
fn deposed_leader_rejects_waiting_writes_but_not_joined_retries() {
    let (mut cluster, leader) = start_cluster();
    cluster.isolate(leader);
    let [first, retry] = [(); 2].map(|()| cluster.send(leader, 0, numbered_put(5, 1, 300_000)));
    let waiting = cluster.send(leader, 0, put("k", MEDIUM));
    let outcomes = [first, retry, waiting].map(|id| cluster.wait_for_outcome(id));
    assert_eq!(outcomes, ["unknown", "unknown", "no_leader"]);
}

#[test]
fn retry_joins_the_entry_of_its_earlier_attempt() {
    // The short write comes straight from the receive buffer, and the longest fills the window.
    for value_bytes in [1, 10_000, 300_000] {
        let (mut cluster, leader) = start_cluster();
        stall_followers(&mut cluster, leader);
        let body = numbered_put(5, 1, value_bytes);
        let first = cluster.send(leader, 50, body.clone());
        assert_eq!(cluster.wait_for_outcome(first), "unknown");
        let index = last_index(&mut cluster, leader);
        let impatient = cluster.send(leader, 50, body.clone());
        let retries =
            [CLIENT, OTHER].map(|client| cluster.send_as(client, leader, 0, body.clone()));
        assert_eq!(cluster.wait_for_outcome(impatient), "unknown");
        cluster.stalled_log_threads.clear();
        for retry in retries {
            let reply = cluster.wait_for_reply(retry);
            assert!(matches!(reply, ReplyBody::Done { at, .. } if at.index == index), "{reply:?}");
        }
        assert_eq!(last_index(&mut cluster, leader), index, "{value_bytes}");
    }
}

#[test]
fn retry_of_a_waiting_write_is_not_replicated() {
    // A retry that waits behind another write finds its earlier attempt applied.
    for retry_waits_longer in [false, true] {
        let (mut cluster, leader) = start_cluster();
        stall_followers(&mut cluster, leader);
        cluster.send(leader, 0, put("large", 300_000));
        let index = last_index(&mut cluster, leader);
        let first = cluster.send(leader, 0, numbered_put(5, 1, 1));
        if retry_waits_longer {
            cluster.send_as(OTHER, leader, 0, put("larger", 1 << 20));
        }
        let retry = cluster.send_as(OTHER, leader, 0, numbered_put(5, 1, 1));
        cluster.stalled_log_threads.clear();
        assert_eq!(cluster.wait_for_reply(retry), cluster.wait_for_reply(first));
        assert_eq!(last_index(&mut cluster, leader), index + 1 + u64::from(retry_waits_longer));
    }
}

#[test]
fn different_write_with_a_used_number_is_rejected() {
    // The first write is in the log, or waits for the window. In the last case, it is applied
    // while the others still wait.
    for (bytes_before, bytes_between) in [(1, 1), (300_000, 1), (300_000, 1 << 20)] {
        let (mut cluster, leader) =
            Cluster::start_and_settle(ClusterSpec { max_cache_bytes: 8 << 20, ..large_writes() });
        stall_followers(&mut cluster, leader);
        cluster.send(leader, 0, put("before", bytes_before));
        let first = cluster.send(leader, 0, numbered_put(5, 1, 1));
        cluster.send_as(OTHER, leader, 0, put("between", bytes_between));
        let later =
            [2, 2, 1].map(|bytes| cluster.send_as(OTHER, leader, 0, numbered_put(5, 1, bytes)));
        cluster.stalled_log_threads.clear();
        assert_eq!(cluster.wait_for_outcome(first), "done");
        let outcomes = later.map(|request| cluster.wait_for_outcome(request));
        assert_eq!(outcomes, ["bad_request", "bad_request", "done"]);

        // Now it is applied. A retry must not get a response by joining the other write's entry.
        stall_followers(&mut cluster, leader);
        let later = [2, 2, 1].map(|bytes| cluster.send(leader, 0, numbered_put(5, 1, bytes)));
        cluster.stalled_log_threads.clear();
        let outcomes = later.map(|request| cluster.wait_for_outcome(request));
        assert_eq!(outcomes, ["bad_request", "bad_request", "done"]);
    }
}

#[test]
fn write_of_another_user_session_or_number_joins_nothing() {
    let (mut cluster, leader) = cluster_with_auth(large_writes());
    cluster.authenticate(OTHER, leader, &ClientIdentity::Token(token("both")));
    stall_followers(&mut cluster, leader);
    for (client, body, new_entries) in [
        (ALICE, numbered_put(5, 1, 1), 1),
        (OTHER, numbered_put(5, 1, 1), 1),
        (ALICE, numbered_put(6, 1, 1), 1),
        (ALICE, numbered_put(5, 2, 1), 1),
        (ALICE, numbered_put(5, 1, 1), 0),
    ] {
        let index = last_index(&mut cluster, leader);
        cluster.send_as(client, leader, 0, body);
        assert_eq!(last_index(&mut cluster, leader), index + new_entries);
    }
}

#[test]
fn renewal_with_a_short_timeout_may_wait_its_turn() {
    let (mut cluster, leader) = start_cluster();
    // The log takes 200 ms for each write, and so the window grows to 500 ms.
    let run_slow_commit = |cluster: &mut Cluster| {
        stall_followers(cluster, leader);
        cluster.run_ms(200);
        cluster.stalled_log_threads.clear();
        cluster.run_ms(2);
    };
    cluster.send_as(OTHER, leader, 0, put("k", 1));
    run_slow_commit(&mut cluster);
    stall_followers(&mut cluster, leader);
    cluster.send_as(OTHER, leader, 0, put("larger", 1 << 20));
    cluster.run_ms(300);
    let renewal = cluster.send(leader, 1000, put("k", 1));
    run_slow_commit(&mut cluster);
    assert_eq!(cluster.wait_for_outcome(renewal), "done");
}

#[test]
fn write_that_would_time_out_in_the_log_is_rejected_although_the_window_has_room() {
    let (mut cluster, leader) = start_cluster();
    stall_followers(&mut cluster, leader);
    cluster.send_as(OTHER, leader, 0, put("k", 1));
    cluster.run_ms(120);
    let index = last_index(&mut cluster, leader);
    let hasty = cluster.send(leader, 100, put("k", 1));
    assert_eq!(cluster.wait_for_outcome(hasty), "busy");
    let patient = cluster.send_as(OTHER, leader, 1000, put("k", 1));
    assert_eq!(last_index(&mut cluster, leader), index + 1);
    cluster.stalled_log_threads.clear();
    assert_eq!(cluster.wait_for_outcome(patient), "done");
}

#[test]
fn client_is_served_again_after_a_long_stall() {
    let (mut cluster, leader) = start_cluster();
    stall_followers(&mut cluster, leader);
    cluster.send_as(OTHER, leader, 0, put("large", 300_000));
    let shed = cluster.send(leader, 1000, put("k", MEDIUM));
    cluster.run_ms(3000);
    assert_eq!(cluster.wait_for_outcome(shed), "busy");
    cluster.stalled_log_threads.clear();
    cluster.converge();
    let later = cluster.send(leader, 1000, put("k", 1));
    assert_eq!(cluster.wait_for_outcome(later), "done");
}

#[test]
fn distant_quorum_is_no_overload() {
    let (mut cluster, leader) = start_cluster();
    assert_eq!(cluster.write(leader, "k", "v"), "done");
    for _ in 0..30 {
        stall_followers(&mut cluster, leader);
        let request = cluster.send(leader, 0, put("k", 1));
        cluster.run_ms(150);
        cluster.stalled_log_threads.clear();
        assert_eq!(cluster.wait_for_outcome(request), "done");
    }
    assert_eq!(overloaded_resource(&mut cluster, leader), None);
}

#[test]
fn waiting_write_keeps_its_turn_through_a_permission_change() {
    let (mut cluster, leader) = cluster_with_auth(large_writes());
    stall_followers(&mut cluster, leader);
    cluster.send_as(ALICE, leader, 0, put("a/b/1", 300_000));
    let change = permission_request(&PermissionChange::Enable { by: "root" });
    let requests = [(ROOT, change), (ALICE, put("a/b/1", 1000))]
        .map(|(client, body)| cluster.send_as(client, leader, 0, body));
    cluster.stalled_log_threads.clear();
    assert_eq!(requests.map(|id| cluster.wait_for_outcome(id)), ["done"; 2]);
}

#[test]
fn write_that_would_be_rejected_does_not_wait() {
    let (mut cluster, leader) = cluster_with_auth(large_writes());
    stall_followers(&mut cluster, leader);
    cluster.send_as(ALICE, leader, 0, put("a/b/1", 300_000));
    let requests = [put("forbidden", 1), put("a/b/1", 2 << 20)]
        .map(|body| cluster.send_as(ALICE, leader, 0, body));
    cluster.step();
    assert_eq!(requests.map(|id| cluster.outcome(id).unwrap()), ["unsupported", "too_large"]);
}

#[test]
fn rejections_of_a_long_pipeline_are_short() {
    let (mut cluster, leader) = start_cluster();
    stall_followers(&mut cluster, leader);
    cluster.send_as(OTHER, leader, 0, put("large", 300_000));
    let ids = [(); 100].map(|()| cluster.send(leader, 500, put("k", 1)));
    assert_eq!(ids.map(|id| cluster.wait_for_outcome(id)), ["busy"; 100]);
    let [first, last] = [ids[0], ids[99]].map(|id| match cluster.wait_for_reply(id) {
        ReplyBody::Refused { text, .. } => text,
        other => panic!("{other:?}"),
    });
    assert!(first.contains("nothing was written") && last == "overloaded", "{first}, {last}");
}

#[test]
fn session_outlasts_a_stall_of_the_followers_disks() {
    let (mut cluster, leader) = start_cluster();
    let renewal = |cluster: &mut Cluster| {
        let open =
            Command::OpenSession { id: session_id(5), timeout: Some(Duration::from_secs(3)) };
        cluster.send(leader, 1000, command(open))
    };
    let opening = renewal(&mut cluster);
    assert_eq!(cluster.wait_for_outcome(opening), "done");
    let put = Operation::PutFor { key: b"lock", value: b"held", lifetime: ExpiryPolicy::Session };
    let session = Some(SessionHeader { id: session_id(5), number: 1, lowest: 1 });
    assert_eq!(
        cluster.request(leader, command(Command::Change { session, operation: put })),
        "done"
    );
    stall_followers(&mut cluster, leader);
    for _ in 0..8 {
        cluster.run_ms(1000);
        renewal(&mut cluster);
    }
    cluster.stalled_log_threads.clear();
    cluster.run_ms(100);
    assert_eq!(cluster.read(leader, "lock", Consistency::Linearizable), "held");
}

#[test]
fn write_that_waits_for_the_executor_does_not_block_direct_writes() {
    let (mut cluster, leader) = start_cluster();
    assert_eq!(cluster.request(leader, put("k", 50_000)), "done");
    start_stalled_job(&mut cluster, leader, redis_read(&format!("MGET{}", " k".repeat(200))));
    cluster.send_as(OTHER, leader, 0, redis_write(&format!("HSET h f {}", "v".repeat(900_000))));
    assert_eq!(cluster.request(leader, put("k", MEDIUM)), "done");
}

#[test]
fn lone_small_writes_do_not_starve_the_executor() {
    let (mut cluster, leader) = start_cluster();
    let (mut flood, mut bystander) = (Flood::new(3000, put("k", 1000)), Bystander::default());
    let large = redis_write(&format!("HSET h f {}", "v".repeat(MEDIUM)));
    for _ in 0..3000 / SYNC_MS {
        flood.resend(&mut cluster, leader);
        bystander.resend(&mut cluster, leader, &large);
        run_one_slow_sync(&mut cluster);
    }
    assert!(bystander.longest_wait < Duration::from_secs(1), "{:?}", bystander.longest_wait);
}
