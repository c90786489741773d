//! Tests the execution of Redis commands.
//!
//! A request holds a batch of calls, each a single command or a transaction. The leader runs
//! batches on its executor thread, and then logs their effects.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use raft_commands::redis::{
    Batch, Call, CallOutcome, MEMORY_FULL, NOT_PERMITTED, Reply, VOLUME_FULL,
};
use raft_model::{Configuration, Index, LogTime};
use raft_server::driver::ClientId;
use raft_state::kv::effect::{EXECUTE_REDIS_TAG, EffectLog};
use raft_state::kv::{
    Effect, Event, EventKind, ExecutedCommand, KeyRange, MAPS_LEVEL, PermissionChange, Role,
    SessionHeader, SessionId,
};
use raft_wire::{Consistency, ReplyBody, RequestBody, StorageKind};

use super::access::{self, ALICE, ROOT};
use super::cluster::{CLIENT, Cluster, ClusterSpec, voter};
use super::permissions::{encoded, permission_request, watch};
use super::snapshots::{frequent_snapshots, install_count};

/// Encodes a batch from text. Semicolons separate calls, commas the commands of a transaction, and
/// spaces the arguments.
fn encode_batch(text: &str) -> Vec<u8> {
    let split_args =
        |command: &str| command.split(' ').map(|arg| Bytes::from(arg.to_owned())).collect();
    let call = |call: &str| Call {
        is_transaction: call.contains(", "),
        commands: call.split(", ").map(split_args).collect(),
        ..Call::default()
    };
    Batch { calls: text.split("; ").map(call).collect(), ..Batch::default() }.encode()
}

/// A write request. `session` is the time at which the session was opened, and the sequence number.
fn sequenced_write(session: Option<(LogTime, u64)>, text: &str) -> RequestBody {
    let session_header = session.map(|(opened_at, seq)| SessionHeader {
        id: SessionId { name: b"s", opened_at },
        number: seq,
        lowest: 1,
    });
    RequestBody::Write(encoded(|out| {
        out.put_u8(EXECUTE_REDIS_TAG);
        SessionHeader::encode(session_header.as_ref(), out);
        out.put_slice(&encode_batch(text));
    }))
}

pub(super) fn redis_write(text: &str) -> RequestBody {
    sequenced_write(None, text)
}

pub(super) fn redis_read(text: &str) -> RequestBody {
    redis_read_with(Consistency::Linearizable, text)
}

fn redis_read_with(consistency: Consistency, text: &str) -> RequestBody {
    RequestBody::Read {
        consistency,
        query: [&[EXECUTE_REDIS_TAG][..], &encode_batch(text)].concat().into(),
    }
}

pub(super) fn redis_cluster(spec: ClusterSpec) -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::start_and_settle(spec);
    cluster.run_until("maps are supported", |cluster| cluster.feature_level(leader) >= MAPS_LEVEL);
    (cluster, leader)
}

/// Waits for the replies to a batch.
#[track_caller]
pub(super) fn wait_for_replies(cluster: &mut Cluster, request_id: u64) -> Vec<Reply> {
    cluster.wait_for_reply(request_id);
    let parts =
        cluster.received_replies(request_id).into_iter().map(|into_reply| match into_reply.body {
            ReplyBody::Part { answer: response, .. }
            | ReplyBody::Done { answer: response, .. }
            | ReplyBody::Answer { answer: response, .. } => response,
            other => panic!("{other:?}"),
        });
    let outcomes = CallOutcome::decode_all(&parts.collect::<Vec<_>>().concat().into());
    let into_reply = |outcome| {
        if let CallOutcome::Reply(into_reply) = outcome { into_reply } else { Reply::NullArray }
    };
    outcomes.expect("invalid batch response").into_iter().map(into_reply).collect()
}

#[track_caller]
fn call_as(cluster: &mut Cluster, client: ClientId, node_id: u16, body: RequestBody) -> Vec<Reply> {
    let request = cluster.send_as(client, node_id, 0, body);
    wait_for_replies(cluster, request)
}

/// Sends a batch, and returns the reply to its last call.
#[track_caller]
pub(super) fn call(cluster: &mut Cluster, node_id: u16, body: RequestBody) -> Reply {
    call_as(cluster, CLIENT, node_id, body).pop().expect("a call was executed")
}

/// Sends a request, and leaves its job unfinished.
pub(super) fn start_stalled_job(cluster: &mut Cluster, leader: u16, body: RequestBody) -> u64 {
    cluster.stalled_executors.insert(leader);
    let request = cluster.send(leader, 0, body);
    cluster.run_until("a job", |cluster| cluster.node(leader).executor_job.is_some());
    request
}

#[test]
fn batch_sees_uncommitted_entries_but_is_invisible_until_committed() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    cluster.stalled_log_threads.extend(cluster.peers(leader));
    let put = cluster.send_put(leader, "k", "a");
    let append = cluster.send(leader, 0, redis_write("APPEND k b"));
    cluster.run_ms(10);
    let get = cluster.send(leader, 0, redis_write("GET k"));
    assert_eq!(call(&mut cluster, leader, redis_read("GET k")), Reply::Null);
    cluster.run_ms(10);
    assert_eq!([put, append, get].map(|request| cluster.outcome(request)), [None, None, None]);
    cluster.stalled_log_threads.clear();
    assert_eq!(wait_for_replies(&mut cluster, get), [Reply::bulk("ab")]);
}

#[test]
fn stalled_job_blocks_writes_but_keeps_leadership() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    assert_eq!(cluster.write(leader, "k", "a"), "done");
    let append = start_stalled_job(&mut cluster, leader, redis_write("APPEND k b"));
    let put = cluster.send_put(leader, "k", "c");
    cluster.run_ms(1500);
    assert_eq!((cluster.leader(), cluster.outcome(put)), (Some(leader), None));
    assert_eq!(call(&mut cluster, leader, redis_read("GET k")), Reply::bulk("a"));
    cluster.stalled_executors.clear();
    assert_eq!(wait_for_replies(&mut cluster, append), [Reply::Integer(2)]);
    assert_eq!(cluster.wait_for_outcome(put), "done");
    assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), "c");
}

#[test]
fn retry_in_the_same_job_gets_no_entry_of_its_own() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    let last_index = |cluster: &mut Cluster| cluster.node(leader).driver.raft().last_log_id().index;
    let index = last_index(&mut cluster);
    let push = sequenced_write(Some((LogTime(5), 1)), "rpush l a");
    let bodies = [push.clone(), push, redis_write("rpush l b")];
    let requests = bodies.map(|body| cluster.send(leader, 0, body));
    let replies = requests.map(|id| wait_for_replies(&mut cluster, id));
    assert_eq!(replies, [1, 1, 2].map(|len| vec![Reply::Integer(len)]));
    assert_eq!(last_index(&mut cluster), index + 2);
    cluster.converge();
}

#[test]
fn job_is_rerun_if_log_changed_meanwhile() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    cluster.stalled_executors.insert(leader);
    let requests =
        ["APPEND k a", "APPEND k b"].map(|text| cluster.send(leader, 0, redis_write(text)));
    cluster.run_until("a job", |cluster| cluster.node(leader).executor_job.is_some());
    let members = Configuration::new([leader, leader % 3 + 1].map(voter).into());
    cluster.call(leader, RequestBody::ChangeMembers { expected: Index(1), members });
    cluster.stalled_executors.clear();
    assert_eq!(
        requests.map(|request| wait_for_replies(&mut cluster, request)),
        [[1], [2]].map(|lengths| lengths.map(Reply::Integer))
    );
    assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), "ab");
}

#[test]
fn job_from_earlier_term_has_no_effect() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    let append = start_stalled_job(&mut cluster, leader, redis_write("APPEND k old"));
    cluster.call(leader, RequestBody::Transfer(None));
    let new_leader = cluster.wait_for_leader();
    assert_eq!(cluster.write(new_leader, "k", "new"), "done");
    cluster.stalled_executors.clear();
    assert_eq!(cluster.wait_for_outcome(append), "not_leader");
    assert_eq!(cluster.read(new_leader, "k", Consistency::Linearizable), "new");
}

#[test]
fn deposed_leader_discards_state_prepared_for_replaced_entries() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    cluster.isolate(leader);
    for _ in 0..5 {
        cluster.send(leader, 0, redis_write("RPUSH jobs lost"));
    }
    cluster.run_until("another leader", |cluster| {
        cluster.leader().is_some_and(|new_leader| new_leader != leader)
    });
    let new_leader = cluster.wait_for_leader();
    assert_eq!(call(&mut cluster, new_leader, redis_write("RPUSH jobs kept")), Reply::Integer(1));
    cluster.heal();
    cluster.converge();
    let jobs = call(&mut cluster, leader, redis_read("LRANGE jobs 0 -1"));
    assert_eq!(jobs, Reply::Array(vec![Reply::bulk("kept")]));
}

#[test]
fn retry_gets_original_large_reply_from_leader_that_installed_a_snapshot() {
    let (mut cluster, leader) = redis_cluster(frequent_snapshots());
    let (lagging, large_value) = (leader % 3 + 1, "x".repeat(50_000));
    cluster.isolate(lagging);
    call(&mut cluster, leader, redis_write(&format!("RPUSH jobs {large_value} second")));
    let pop =
        sequenced_write(Some((cluster.node(leader).driver.state().log_time(), 1)), "LPOP jobs");
    let duplicates = [(); 2].map(|()| cluster.send(leader, 0, pop.clone()));
    assert_eq!(
        duplicates.map(|request| wait_for_replies(&mut cluster, request)),
        [(); 2].map(|()| [Reply::bulk(large_value.clone())])
    );
    for _ in 0..200 {
        assert_eq!(cluster.write(leader, "filler", &large_value[..5000]), "done");
    }
    cluster.heal();
    cluster.converge();
    assert_eq!(install_count(&cluster, lagging), 1);
    cluster.call(leader, RequestBody::Transfer(Some(super::cluster::id(lagging))));
    assert_eq!(cluster.wait_for_leader(), lagging);
    assert_eq!(call(&mut cluster, lagging, pop), Reply::bulk(large_value));
    assert_eq!(call(&mut cluster, lagging, redis_read("LLEN jobs")), Reply::Integer(1));
}

#[test]
fn key_expiring_during_job_keeps_its_fields_and_expiry() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    call(&mut cluster, leader, redis_write("HSET h a 1; PEXPIRE h 100"));
    let set = start_stalled_job(&mut cluster, leader, redis_write("HSET h b 2; HLEN h"));
    cluster.run_ms(200);
    cluster.stalled_executors.clear();
    assert_eq!(wait_for_replies(&mut cluster, set), [1, 2].map(Reply::Integer));
    assert_eq!(call(&mut cluster, leader, redis_read("EXISTS h")), Reply::Integer(0));
}

#[test]
fn expired_keys_are_absent_even_if_too_many_for_one_entry() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    let sets: Vec<String> = (0..1500).map(|index| format!("SET k{index:04} v PX 100")).collect();
    call(&mut cluster, leader, redis_write(&sets.join(", ")));
    cluster.run_ms(100);
    let replies = call_as(
        &mut cluster,
        CLIENT,
        leader,
        redis_write("APPEND k1499 new; TTL k1499; GET k1498"),
    );
    assert_eq!(replies, [Reply::Integer(3), Reply::Integer(-1), Reply::Null]);
    assert_eq!(call(&mut cluster, leader, redis_read("DBSIZE")), Reply::Integer(1));
}

#[test]
fn large_read_runs_on_executor_and_streams_its_response() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    assert_eq!(cluster.write(leader, "k", &"v".repeat(50_000)), "done");
    let large_read =
        start_stalled_job(&mut cluster, leader, redis_read(&format!("MGET{}", " k".repeat(200))));
    assert_eq!(cluster.write(leader, "k", "other"), "done");
    cluster.stalled_executors.clear();
    assert!(
        wait_for_replies(&mut cluster, large_read)
            == [Reply::Array(vec![Reply::bulk("v".repeat(50_000)); 200])]
    );
    // The header, and 34 parts of up to six values.
    assert_eq!(cluster.received_replies(large_read).len(), 35);
}

#[test]
fn call_too_large_for_an_entry_is_rejected_and_earlier_calls_apply() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    let copies: Vec<String> = (0..140).map(|index| format!("COPY k big{index}")).collect();
    let calls = format!("SETRANGE k 60000 x; {}", copies.join(", "));
    assert_eq!(
        call_as(&mut cluster, CLIENT, leader, redis_write(&calls)),
        [Reply::Integer(60_001)]
    );
    let rejection = "the command writes more than an entry of the log can hold; nothing was done";
    assert_eq!(
        call(&mut cluster, leader, redis_write(&copies.join(", "))),
        Reply::error(rejection)
    );
    assert_eq!(call(&mut cluster, leader, redis_read("DBSIZE")), Reply::Integer(1));
}

#[test]
fn no_client_can_send_effects() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    let mut log = EffectLog::default();
    log.push(b"k", Effect::Put(b"v"));
    let effects = RequestBody::Write(ExecutedCommand::encode(None, b"", &log).into());
    assert_eq!(cluster.request(leader, effects), "bad_request");
    assert_eq!(
        cluster.request(leader, RequestBody::Write(vec![EXECUTE_REDIS_TAG, 0, 1].into())),
        "bad_request"
    );
}

#[test]
fn each_call_is_authorized_as_of_the_end_of_the_log() {
    let (mut cluster, leader) = access::cluster_with_auth(ClusterSpec::default());
    let denied = Reply::Error(NOT_PERMITTED.into());
    let calls = redis_write("RPUSH a/b/q x; RPUSH a/b/q y, RPUSH a/q y; GET secret; LLEN a/b/q");
    let expected = [Reply::Integer(1), denied.clone(), denied.clone(), Reply::Integer(1)];
    assert_eq!(call_as(&mut cluster, ALICE, leader, calls), expected);
    assert_eq!(
        call_as(&mut cluster, ALICE, leader, redis_read("GET a/k; GET k")),
        [Reply::Null, denied.clone()]
    );
    assert_eq!(
        cluster.request(leader, redis_read("GET a/k")),
        "unsupported",
        "the client is anonymous"
    );
    // The request is admitted, but the role change is appended to the log first.
    let push = cluster.send_as(ALICE, leader, 0, redis_write("RPUSH a/b/q z"));
    let change =
        permission_request(&PermissionChange::SetRole { name: "alice", role: Role::default() });
    cluster.send_as(ROOT, leader, 0, change);
    assert_eq!(wait_for_replies(&mut cluster, push), [denied]);
}

#[test]
fn full_memory_rejects_only_calls_that_add_data() {
    let (max_memory, storage) = (Some(28 << 20), StorageKind::Synced);
    let (mut cluster, leader) = redis_cluster(ClusterSpec {
        max_cache_bytes: 256 << 10,
        storage,
        max_memory,
        ..ClusterSpec::default()
    });
    let (push, oom_error) =
        (redis_write(&format!("RPUSH q {}", "v".repeat(60_000))), Reply::Error(MEMORY_FULL.into()));
    let push_count =
        (0..100).take_while(|_| call(&mut cluster, leader, push.clone()) != oom_error).count();
    assert!((40..60).contains(&push_count), "{push_count}");
    assert_eq!(call(&mut cluster, leader, redis_read("LLEN q")), Reply::count(push_count));
    let lock = redis_write("SET lock me NX PX 5000, GET lock");
    assert_eq!(call(&mut cluster, leader, lock), Reply::Array(vec![Reply::OK, Reply::bulk("me")]));
    let shrinking_reply = call(&mut cluster, leader, redis_write("LTRIM q 5 -1, RPUSH done x"));
    assert_eq!(shrinking_reply, Reply::Array(vec![Reply::OK, Reply::Integer(1)]));
}

/// Repeats a command with an increasing index and a value until it is rejected, and then with ever
/// shorter values. Returns the number of bytes accepted, and the rejection.
fn write_until_full(cluster: &mut Cluster, leader: u16, command: &str) -> (usize, Reply) {
    let mut length = 60_000;
    let mut accepted_bytes = 0;
    for index in 0..1000 {
        match call(
            cluster,
            leader,
            redis_write(&format!("{command} {index} {}", "v".repeat(length))),
        ) {
            rejection @ Reply::Error(_) if length == 1 => return (accepted_bytes, rejection),
            Reply::Error(_) => length /= 2,
            _ => accepted_bytes += length,
        }
    }
    panic!("the limit was never reached");
}

/// `used_memory` as a percentage of `maxmemory`.
fn used_percent(cluster: &mut Cluster, leader: u16) -> i64 {
    let Reply::Array(items) = call(cluster, leader, redis_read("RAFT.KEYSPACE")) else { panic!() };
    let Some(Reply::Array(memory)) = items.last() else { panic!("{items:?}") };
    let [Reply::Integer(used), Reply::Integer(max)] = memory[..] else { panic!("{memory:?}") };
    100 * used / max
}

/// Some kinds of write may exceed the limit by a reserve. See "Reserves" in docs/guide/reference/limits.md.
#[test]
fn memory_and_disk_keep_tiered_reserves_for_hashes_and_locks() {
    for (memory_mib, volume_mib, error) in [(28, 1024, MEMORY_FULL), (1024, 30, VOLUME_FULL)] {
        let (max_memory, storage) = (Some(memory_mib << 20), StorageKind::Synced);
        let (mut cluster, leader) = redis_cluster(ClusterSpec {
            max_cache_bytes: 256 << 10,
            storage,
            max_memory,
            ..ClusterSpec::single_node()
        });
        cluster.usable_bytes.insert(leader, volume_mib << 20);
        cluster.run_ms(1100);
        assert!(used_percent(&mut cluster, leader) < 90);
        let (_, rejection) = write_until_full(&mut cluster, leader, "RPUSH jobs");
        assert_eq!(rejection, Reply::Error(error.into()));
        assert!((99..=101).contains(&used_percent(&mut cluster, leader)));
        let (hash_bytes, _) = write_until_full(&mut cluster, leader, "HSET unacked");
        assert!((3_000_000..3_500_000).contains(&hash_bytes), "{hash_bytes}");
        assert_eq!(call(&mut cluster, leader, redis_write("SET lock me NX PX 5000")), Reply::OK);
        let moved_element = call(&mut cluster, leader, redis_write("LMOVE jobs active LEFT LEFT"));
        assert_eq!(moved_element, Reply::bulk("0"));

        // Space freed by a deletion goes back to the reserve, even within the same batch.
        let freeing_batch =
            redis_write("DEL lock; HSET unacked more 1; HDEL unacked 0; RPUSH jobs more");
        let request = cluster.send(leader, 0, freeing_batch);
        let [success, oom_error] = [Reply::Integer(1), rejection];
        assert_eq!(
            wait_for_replies(&mut cluster, request),
            [success.clone(), oom_error.clone(), success, oom_error]
        );

        let mut bytes_after_restarts = 0;
        for restart in 0..3 {
            cluster.kill(leader);
            cluster.start(leader);
            cluster.wait_for_leader();
            cluster.run_ms(1100);
            bytes_after_restarts +=
                write_until_full(&mut cluster, leader, &format!("HSET unacked{restart}")).0;
        }
        assert!(
            bytes_after_restarts < 3_500_000,
            "restarts must not each grant a new reserve: {bytes_after_restarts}"
        );
        assert_eq!(call(&mut cluster, leader, redis_write("SET later me NX PX 5000")), Reply::OK);
    }
}

#[test]
fn recent_entries_do_not_use_up_the_reserves() {
    let (max_memory, storage) = (Some(28 << 20), StorageKind::Synced);
    let (mut cluster, leader) = redis_cluster(ClusterSpec {
        max_cache_bytes: 8 << 20,
        storage,
        max_memory,
        ..ClusterSpec::single_node()
    });
    let value = "v".repeat(60_000);
    for _ in 0..150 {
        assert_eq!(cluster.write(leader, "page", &value), "done");
    }
    assert!(used_percent(&mut cluster, leader) > 118, "estimated memory use exceeds all reserves");
    assert_eq!(call(&mut cluster, leader, redis_write("HSET unacked job 1")), Reply::Integer(1));
    assert_eq!(call(&mut cluster, leader, redis_write("SET lock me NX PX 5000")), Reply::OK);
}

#[test]
fn watch_reports_net_effect_of_executed_entry_per_key() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    assert_eq!(cluster.write(leader, "old", "v"), "done");
    let watch = cluster.send(leader, 0, watch(&KeyRange::all()));
    call(
        &mut cluster,
        leader,
        redis_write("INCR n; INCR n; SET brief v; DEL brief old; HSET h f v"),
    );
    cluster.run_until("events", |cluster| cluster.received_replies(watch).len() > 1);
    let ReplyBody::Events { events, .. } = &cluster.received_replies(watch)[1].body else {
        panic!()
    };
    let events: Vec<_> = Event::decode_all(events)
        .unwrap()
        .into_iter()
        .map(|event| (event.key, event.kind))
        .collect();
    let put = |value: &'static [u8]| EventKind::Put { version: 1, value: value.into() };
    assert_eq!(events, [(&b"h"[..], put(b"")), (b"n", put(b"2")), (b"old", EventKind::Deleted)]);
}

#[test]
fn write_waiting_for_executor_times_out() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    cluster.stalled_executors.insert(leader);
    let large_read = redis_read(&format!("MGET{}", " k".repeat(10_000)));
    start_stalled_job(&mut cluster, leader, large_read);
    let (queued_write, sent_at) =
        (cluster.send(leader, 50, redis_write("APPEND k a")), cluster.now);
    assert_eq!(cluster.wait_for_outcome(queued_write), "timed_out");
    assert!(cluster.now.since(sent_at) <= Duration::from_millis(52));
}

#[test]
fn read_waiting_for_executor_times_out_with_reason() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    call(&mut cluster, leader, redis_write("HSET h f v, PEXPIRE h 50"));
    start_stalled_job(&mut cluster, leader, redis_write("APPEND k a"));
    cluster.run_ms(100);
    for text in [format!("MGET{}", " k".repeat(10_000)), "HGET h f".to_owned()] {
        let request = cluster.send(leader, 50, redis_read(&text));
        cluster.run_ms(60);
        assert_eq!(cluster.outcome(request).as_deref(), Some("timed_out"));
        let ReplyBody::Refused { text, .. } = cluster.wait_for_reply(request) else {
            unreachable!()
        };
        assert!(text.contains("slow scripts or commands"), "{text}");
    }
}

#[test]
fn no_job_starts_while_large_replies_await_commit() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    assert_eq!(cluster.write(leader, "k", &"v".repeat(50_000)), "done");
    cluster.stalled_log_threads.extend(cluster.peers(leader));
    let index_before = cluster.node(leader).driver.raft().last_log_id().index;
    let requests = [(); 3]
        .map(|()| cluster.send(leader, 0, redis_write(&format!("MGET{}", " k".repeat(400)))));
    cluster.run_ms(20);
    assert_eq!(cluster.node(leader).driver.raft().last_log_id().index, index_before.next());
    cluster.stalled_log_threads.clear();
    assert_eq!(wait_for_replies(&mut cluster, requests[0]).len(), 1);
}

#[test]
fn stale_read_does_not_wait_for_deletion_of_expired_key() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    call(&mut cluster, leader, redis_write("HSET h f v, PEXPIRE h 50"));
    cluster.isolate(leader);
    cluster.run_ms(100);
    let stale_read = redis_read_with(Consistency::Stale, "HGET h f");
    assert_eq!(call(&mut cluster, leader, stale_read), Reply::bulk("v"));
}

#[test]
fn stopping_leader_rejects_writes_waiting_for_a_job() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    let append = start_stalled_job(&mut cluster, leader, redis_write("APPEND k b"));
    let put = cluster.send_put(leader, "k", "c");
    cluster.run_ms(1);
    cluster.stop(leader, Duration::from_secs(5));
    cluster.run_ms(50);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.stalled_executors.clear();
    assert_eq!([append, put].map(|request| cluster.wait_for_outcome(request)), ["stopping"; 2]);
}

#[test]
fn reply_too_large_to_cache_does_not_share_its_entry() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    assert_eq!(cluster.write(leader, "k", &"v".repeat(50_000)), "done");
    let session = Some((cluster.node(leader).driver.state().log_time(), 1));
    let request = sequenced_write(session, &format!("INCR n; INCR n, MGET{}", " k".repeat(200)));
    for _ in 0..2 {
        assert!(call_as(&mut cluster, CLIENT, leader, request.clone()) == [Reply::Integer(1)]);
    }
    assert_eq!(call(&mut cluster, leader, redis_read("GET n")), Reply::bulk("1"));
}

#[test]
fn long_job_times_out_writes_pauses_log_time_and_shows_in_health() {
    let (mut cluster, leader) = redis_cluster(ClusterSpec::default());
    let log_time_before = cluster.node(leader).driver.raft().log_time();
    let append = start_stalled_job(&mut cluster, leader, redis_write("APPEND k b"));
    let queued_write = cluster.send(leader, 500, redis_write("APPEND k c"));
    cluster.run_ms(2100);
    assert_eq!(cluster.wait_for_outcome(queued_write), "timed_out");
    let log_time_elapsed =
        Duration::from_nanos(cluster.node(leader).driver.raft().log_time().0 - log_time_before.0);
    assert!(
        log_time_elapsed <= Duration::from_millis(220),
        "two election timeouts, not {log_time_elapsed:?}"
    );
    let ReplyBody::Status(status) = cluster.call(leader, RequestBody::Status) else { panic!() };
    assert!(status.reasons.iter().any(|reason| reason.code == "writes_blocked"));
    cluster.stalled_executors.clear();
    assert_eq!(wait_for_replies(&mut cluster, append), [Reply::Integer(1)]);
}
