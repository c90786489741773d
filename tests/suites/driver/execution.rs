//! Batches of Redis commands that the leader executes.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use raft_commands::redis::{
    Batch, Call, CallOutcome, MEMORY_FULL, NOT_PERMITTED, Reply, VOLUME_FULL,
};
use raft_model::{Configuration, Index, LogTime};
use raft_server::driver::ClientId;
use raft_state::kv::effect::{EXECUTE, EffectLog};
use raft_state::kv::{
    Effect, Event, EventKind, Executed, KeyRange, MAPS_LEVEL, PermissionChange, Role, SessionId,
    SessionPart,
};
use raft_wire::{Consistency, ReplyBody, RequestBody, StorageKind};

use super::access::{self, ALICE, ROOT};
use super::cluster::{CLIENT, Cluster, Shape, voter};
use super::permissions::{changed, encoded, watch};
use super::snapshots::{installs, often};

/// Calls have semicolons between them, the commands of a transaction commas, and words spaces.
fn batch(text: &str) -> Vec<u8> {
    let words = |command: &str| command.split(' ').map(|it| Bytes::from(it.to_owned())).collect();
    let call = |call: &str| Call {
        is_transaction: call.contains(", "),
        commands: call.split(", ").map(words).collect(),
        ..Call::default()
    };
    Batch { calls: text.split("; ").map(call).collect(), ..Batch::default() }.encode()
}

fn numbered(session: Option<(LogTime, u64)>, text: &str) -> RequestBody {
    let part = session.map(|(opened_at, number)| SessionPart {
        id: SessionId { name: b"s", opened_at },
        number,
        lowest: 1,
    });
    RequestBody::Write(encoded(|out| {
        out.put_u8(EXECUTE);
        SessionPart::encode(part.as_ref(), out);
        out.put_slice(&batch(text));
    }))
}

pub(super) fn write(text: &str) -> RequestBody {
    numbered(None, text)
}

pub(super) fn read(text: &str) -> RequestBody {
    read_with(Consistency::Linearizable, text)
}

fn read_with(consistency: Consistency, text: &str) -> RequestBody {
    RequestBody::Read { consistency, query: [&[EXECUTE][..], &batch(text)].concat().into() }
}

pub(super) fn ready(shape: Shape) -> (Cluster, u16) {
    let (mut cluster, leader) = Cluster::settled(shape);
    cluster.until("maps are supported", |it| it.feature_level(leader) >= MAPS_LEVEL);
    (cluster, leader)
}

/// Waits for the replies to a batch.
#[track_caller]
pub(super) fn replies(cluster: &mut Cluster, request: u64) -> Vec<Reply> {
    cluster.reply(request);
    let parts = cluster.streamed(request).into_iter().map(|reply| match reply.body {
        ReplyBody::Part { answer, .. }
        | ReplyBody::Done { answer, .. }
        | ReplyBody::Answer { answer, .. } => answer,
        other => panic!("{other:?}"),
    });
    let outcomes = CallOutcome::decode_all(&parts.collect::<Vec<_>>().concat().into());
    let reply =
        |outcome| if let CallOutcome::Reply(reply) = outcome { reply } else { Reply::NullArray };
    outcomes.expect("it is a batch's answer").into_iter().map(reply).collect()
}

#[track_caller]
fn call_as(cluster: &mut Cluster, client: ClientId, number: u16, body: RequestBody) -> Vec<Reply> {
    let request = cluster.ask_as(client, number, 0, body);
    replies(cluster, request)
}

#[track_caller]
pub(super) fn call(cluster: &mut Cluster, number: u16, body: RequestBody) -> Reply {
    call_as(cluster, CLIENT, number, body).pop().expect("a call was executed")
}

/// Sends a request, and leaves its job unfinished.
fn begin(cluster: &mut Cluster, leader: u16, body: RequestBody) -> u64 {
    cluster.executing.insert(leader);
    let request = cluster.ask(leader, 0, body);
    cluster.until("a job", |it| it.node(leader).job.is_some());
    request
}

#[test]
fn a_batch_sees_uncommitted_entries_and_nobody_sees_it_before_its_commit() {
    let (mut cluster, leader) = ready(Shape::default());
    cluster.still.extend(cluster.others(leader));
    let put = cluster.put(leader, "k", "a");
    let first = cluster.ask(leader, 0, write("APPEND k b"));
    cluster.run(10);
    let second = cluster.ask(leader, 0, write("GET k"));
    assert_eq!(call(&mut cluster, leader, read("GET k")), Reply::Null);
    cluster.run(10);
    assert_eq!([put, first, second].map(|it| cluster.outcome(it)), [None, None, None]);
    cluster.still.clear();
    assert_eq!(replies(&mut cluster, second), [Reply::bulk("ab")]);
}

#[test]
fn other_writes_wait_for_a_job_and_the_leader_goes_on_leading() {
    let (mut cluster, leader) = ready(Shape::default());
    assert_eq!(cluster.write(leader, "k", "a"), "done");
    let append = begin(&mut cluster, leader, write("APPEND k b"));
    let put = cluster.put(leader, "k", "c");
    cluster.run(1500);
    assert_eq!((cluster.leader(), cluster.outcome(put)), (Some(leader), None));
    assert_eq!(call(&mut cluster, leader, read("GET k")), Reply::bulk("a"));
    cluster.executing.clear();
    assert_eq!(replies(&mut cluster, append), [Reply::Integer(2)]);
    assert_eq!(cluster.wait_for(put), "done");
    assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), "c");
}

#[test]
fn a_job_whose_log_has_changed_is_executed_again() {
    let (mut cluster, leader) = ready(Shape::default());
    cluster.executing.insert(leader);
    let requests = ["APPEND k a", "APPEND k b"].map(|it| cluster.ask(leader, 0, write(it)));
    cluster.until("a job", |it| it.node(leader).job.is_some());
    let members = Configuration::new([leader, leader % 3 + 1].map(voter).into());
    cluster.call(leader, RequestBody::ChangeMembers { expected: Index(1), members });
    cluster.executing.clear();
    assert_eq!(
        requests.map(|it| replies(&mut cluster, it)),
        [[1], [2]].map(|it| it.map(Reply::Integer))
    );
    assert_eq!(cluster.read(leader, "k", Consistency::Linearizable), "ab");
}

#[test]
fn a_job_of_an_earlier_leadership_has_no_effect() {
    let (mut cluster, leader) = ready(Shape::default());
    let append = begin(&mut cluster, leader, write("APPEND k old"));
    cluster.call(leader, RequestBody::Transfer(None));
    let next = cluster.elect();
    assert_eq!(cluster.write(next, "k", "new"), "done");
    cluster.executing.clear();
    assert_eq!(cluster.wait_for(append), "not_leader");
    assert_eq!(cluster.read(next, "k", Consistency::Linearizable), "new");
}

#[test]
fn a_former_leader_adopts_nothing_that_it_has_prepared_for_replaced_entries() {
    let (mut cluster, leader) = ready(Shape::default());
    cluster.isolate(leader);
    for _ in 0..5 {
        cluster.ask(leader, 0, write("RPUSH jobs lost"));
    }
    cluster.until("another leader", |it| it.leader().is_some_and(|next| next != leader));
    let next = cluster.elect();
    assert_eq!(call(&mut cluster, next, write("RPUSH jobs kept")), Reply::Integer(1));
    cluster.heal();
    cluster.converge();
    let jobs = call(&mut cluster, leader, read("LRANGE jobs 0 -1"));
    assert_eq!(jobs, Reply::Array(vec![Reply::bulk("kept")]));
}

#[test]
fn a_repeated_request_gets_its_first_reply_also_a_long_one_from_a_leader_that_got_a_snapshot() {
    let (mut cluster, leader) = ready(often());
    let (away, long) = (leader % 3 + 1, "x".repeat(50_000));
    cluster.isolate(away);
    call(&mut cluster, leader, write(&format!("RPUSH jobs {long} second")));
    let pop = numbered(Some((cluster.node(leader).driver.state().log_time(), 1)), "LPOP jobs");
    let twice = [(); 2].map(|()| cluster.ask(leader, 0, pop.clone()));
    assert_eq!(
        twice.map(|it| replies(&mut cluster, it)),
        [(); 2].map(|()| [Reply::bulk(long.clone())])
    );
    for _ in 0..200 {
        assert_eq!(cluster.write(leader, "filler", &long[..5000]), "done");
    }
    cluster.heal();
    cluster.converge();
    assert_eq!(installs(&cluster, away), 1);
    cluster.call(leader, RequestBody::Transfer(Some(super::cluster::id(away))));
    assert_eq!(cluster.elect(), away);
    assert_eq!(call(&mut cluster, away, pop), Reply::bulk(long));
    assert_eq!(call(&mut cluster, away, read("LLEN jobs")), Reply::Integer(1));
}

#[test]
fn a_key_that_expires_during_a_job_keeps_its_fields_and_its_end() {
    let (mut cluster, leader) = ready(Shape::default());
    call(&mut cluster, leader, write("HSET h a 1; PEXPIRE h 100"));
    let set = begin(&mut cluster, leader, write("HSET h b 2; HLEN h"));
    cluster.run(200);
    cluster.executing.clear();
    assert_eq!(replies(&mut cluster, set), [1, 2].map(Reply::Integer));
    assert_eq!(call(&mut cluster, leader, read("EXISTS h")), Reply::Integer(0));
}

#[test]
fn expired_keys_are_absent_also_if_they_are_too_many_for_one_entry() {
    let (mut cluster, leader) = ready(Shape::default());
    let sets: Vec<String> = (0..1500).map(|it| format!("SET k{it:04} v PX 100")).collect();
    call(&mut cluster, leader, write(&sets.join(", ")));
    cluster.run(100);
    let replies =
        call_as(&mut cluster, CLIENT, leader, write("APPEND k1499 new; TTL k1499; GET k1498"));
    assert_eq!(replies, [Reply::Integer(3), Reply::Integer(-1), Reply::Null]);
    assert_eq!(call(&mut cluster, leader, read("DBSIZE")), Reply::Integer(1));
}

#[test]
fn a_long_read_runs_beside_the_event_loop_and_its_answer_comes_in_parts() {
    let (mut cluster, leader) = ready(Shape::default());
    assert_eq!(cluster.write(leader, "k", &"v".repeat(50_000)), "done");
    let long = begin(&mut cluster, leader, read(&format!("MGET{}", " k".repeat(200))));
    assert_eq!(cluster.write(leader, "k", "other"), "done");
    cluster.executing.clear();
    assert!(
        replies(&mut cluster, long) == [Reply::Array(vec![Reply::bulk("v".repeat(50_000)); 200])]
    );
    // The head, and 34 parts of up to six values.
    assert_eq!(cluster.streamed(long).len(), 35);
}

#[test]
fn what_no_entry_can_hold_is_refused_and_the_calls_before_it_stay() {
    let (mut cluster, leader) = ready(Shape::default());
    let copies: Vec<String> = (0..140).map(|it| format!("COPY k big{it}")).collect();
    let calls = format!("SETRANGE k 60000 x; {}", copies.join(", "));
    assert_eq!(call_as(&mut cluster, CLIENT, leader, write(&calls)), [Reply::Integer(60_001)]);
    let refusal = "the command writes more than an entry of the log can hold; nothing was done";
    assert_eq!(call(&mut cluster, leader, write(&copies.join(", "))), Reply::error(refusal));
    assert_eq!(call(&mut cluster, leader, read("DBSIZE")), Reply::Integer(1));
}

#[test]
fn no_client_can_send_effects() {
    let (mut cluster, leader) = ready(Shape::default());
    let mut log = EffectLog::default();
    log.push(b"k", Effect::Put(b"v"));
    let effects = RequestBody::Write(Executed::encode(None, b"", &log).into());
    assert_eq!(cluster.request(leader, effects), "bad_request");
    assert_eq!(
        cluster.request(leader, RequestBody::Write(vec![EXECUTE, 0, 1].into())),
        "bad_request"
    );
}

#[test]
fn each_call_needs_its_rights_as_of_the_end_of_the_log() {
    let (mut cluster, leader) = access::cluster(Shape::default());
    let denied = Reply::Error(NOT_PERMITTED.into());
    let calls = write("RPUSH a/b/q x; RPUSH a/b/q y, RPUSH a/q y; GET secret; LLEN a/b/q");
    let expected = [Reply::Integer(1), denied.clone(), denied.clone(), Reply::Integer(1)];
    assert_eq!(call_as(&mut cluster, ALICE, leader, calls), expected);
    assert_eq!(
        call_as(&mut cluster, ALICE, leader, read("GET a/k; GET k")),
        [Reply::Null, denied.clone()]
    );
    assert_eq!(cluster.request(leader, read("GET a/k")), "unsupported", "it is no user");
    // The request is admitted, and the change of the role gets its entry first.
    let push = cluster.ask_as(ALICE, leader, 0, write("RPUSH a/b/q z"));
    let change = changed(&PermissionChange::SetRole { name: "alice", role: Role::default() });
    cluster.ask_as(ROOT, leader, 0, change);
    assert_eq!(replies(&mut cluster, push), [denied]);
}

#[test]
fn without_memory_only_calls_that_add_data_are_refused() {
    let (max_memory, storage) = (Some(28 << 20), StorageKind::Synced);
    let (mut cluster, leader) =
        ready(Shape { recent_bytes: 256 << 10, storage, max_memory, ..Shape::default() });
    let (push, full) =
        (write(&format!("RPUSH q {}", "v".repeat(60_000))), Reply::Error(MEMORY_FULL.into()));
    let pushed = (0..100).take_while(|_| call(&mut cluster, leader, push.clone()) != full).count();
    assert!((40..60).contains(&pushed), "{pushed}");
    assert_eq!(call(&mut cluster, leader, read("LLEN q")), Reply::count(pushed));
    let lock = write("SET lock me NX PX 5000, GET lock");
    assert_eq!(call(&mut cluster, leader, lock), Reply::Array(vec![Reply::OK, Reply::bulk("me")]));
    let shrinks = call(&mut cluster, leader, write("LTRIM q 5 -1, RPUSH done x"));
    assert_eq!(shrinks, Reply::Array(vec![Reply::OK, Reply::Integer(1)]));
}

/// Repeats a command with a rising number and a value until it is refused, and then with ever shorter values.
/// Returns the bytes that were accepted, and the refusal.
fn flood(cluster: &mut Cluster, leader: u16, command: &str) -> (usize, Reply) {
    let mut length = 60_000;
    let mut accepted = 0;
    for number in 0..1000 {
        match call(cluster, leader, write(&format!("{command} {number} {}", "v".repeat(length)))) {
            refusal @ Reply::Error(_) if length == 1 => return (accepted, refusal),
            Reply::Error(_) => length /= 2,
            _ => accepted += length,
        }
    }
    panic!("there is no limit");
}

/// `used_memory` in percent of `maxmemory`.
fn used_percent(cluster: &mut Cluster, leader: u16) -> i64 {
    let Reply::Array(items) = call(cluster, leader, read("RAFT.KEYSPACE")) else { panic!() };
    let Some(Reply::Array(memory)) = items.last() else { panic!("{items:?}") };
    let [Reply::Integer(used), Reply::Integer(max)] = memory[..] else { panic!("{memory:?}") };
    100 * used / max
}

#[test]
fn pushes_leave_room_for_records_and_records_for_locks_in_memory_and_on_the_volume() {
    for (memory_mib, volume_mib, error) in [(28, 1024, MEMORY_FULL), (1024, 30, VOLUME_FULL)] {
        let (max_memory, storage) = (Some(memory_mib << 20), StorageKind::Synced);
        let (mut cluster, leader) =
            ready(Shape { recent_bytes: 256 << 10, storage, max_memory, ..Shape::lone() });
        cluster.usable_bytes.insert(leader, volume_mib << 20);
        cluster.run(1100);
        assert!(used_percent(&mut cluster, leader) < 90);
        let (_, refusal) = flood(&mut cluster, leader, "RPUSH jobs");
        assert_eq!(refusal, Reply::Error(error.into()));
        assert!((99..=101).contains(&used_percent(&mut cluster, leader)));
        let (recorded, _) = flood(&mut cluster, leader, "HSET unacked");
        assert!((3_000_000..3_500_000).contains(&recorded), "{recorded}");
        assert_eq!(call(&mut cluster, leader, write("SET lock me NX PX 5000")), Reply::OK);
        let moved = call(&mut cluster, leader, write("LMOVE jobs active LEFT LEFT"));
        assert_eq!(moved, Reply::bulk("0"));

        // What a deletion frees belongs to the reserve, also within its batch.
        let freeing = write("DEL lock; HSET unacked more 1; HDEL unacked 0; RPUSH jobs more");
        let request = cluster.ask(leader, 0, freeing);
        let [one, full] = [Reply::Integer(1), refusal];
        assert_eq!(replies(&mut cluster, request), [one.clone(), full.clone(), one, full]);

        let mut after_restarts = 0;
        for start in 0..3 {
            cluster.kill(leader);
            cluster.start(leader);
            cluster.elect();
            cluster.run(1100);
            after_restarts += flood(&mut cluster, leader, &format!("HSET unacked{start}")).0;
        }
        assert!(after_restarts < 3_500_000, "each start grants a reserve: {after_restarts}");
        assert_eq!(call(&mut cluster, leader, write("SET later me NX PX 5000")), Reply::OK);
    }
}

#[test]
fn recent_entries_do_not_use_up_the_reserves() {
    let (max_memory, storage) = (Some(28 << 20), StorageKind::Synced);
    let (mut cluster, leader) =
        ready(Shape { recent_bytes: 8 << 20, storage, max_memory, ..Shape::lone() });
    let value = "v".repeat(60_000);
    for _ in 0..150 {
        assert_eq!(cluster.write(leader, "page", &value), "done");
    }
    assert!(used_percent(&mut cluster, leader) > 118, "the need is above all reserves");
    assert_eq!(call(&mut cluster, leader, write("HSET unacked job 1")), Reply::Integer(1));
    assert_eq!(call(&mut cluster, leader, write("SET lock me NX PX 5000")), Reply::OK);
}

#[test]
fn a_watch_tells_what_an_executed_entry_leaves_of_each_key() {
    let (mut cluster, leader) = ready(Shape::default());
    assert_eq!(cluster.write(leader, "old", "v"), "done");
    let watch = cluster.ask(leader, 0, watch(&KeyRange::all()));
    call(&mut cluster, leader, write("INCR n; INCR n; SET brief v; DEL brief old; HSET h f v"));
    cluster.until("events", |it| it.streamed(watch).len() > 1);
    let ReplyBody::Events { events, .. } = &cluster.streamed(watch)[1].body else { panic!() };
    let events: Vec<_> =
        Event::decode_all(events).unwrap().into_iter().map(|it| (it.key, it.kind)).collect();
    let put = |value: &'static [u8]| EventKind::Put { version: 1, value: value.into() };
    assert_eq!(events, [(&b"h"[..], put(b"")), (b"n", put(b"2")), (b"old", EventKind::Deleted)]);
}

#[test]
fn a_request_that_gets_no_job_in_time_is_refused() {
    let (mut cluster, leader) = ready(Shape::default());
    cluster.executing.insert(leader);
    let long = read(&format!("MGET{}", " k".repeat(10_000)));
    begin(&mut cluster, leader, long);
    let (late, since) = (cluster.ask(leader, 50, write("APPEND k a")), cluster.now);
    assert_eq!(cluster.wait_for(late), "timed_out");
    assert!(cluster.now.since(since) <= Duration::from_millis(52));
}

#[test]
fn a_read_that_waits_for_the_executor_is_refused_in_time_with_the_reason() {
    let (mut cluster, leader) = ready(Shape::default());
    call(&mut cluster, leader, write("HSET h f v, PEXPIRE h 50"));
    begin(&mut cluster, leader, write("APPEND k a"));
    cluster.run(100);
    for text in [format!("MGET{}", " k".repeat(10_000)), "HGET h f".to_owned()] {
        let request = cluster.ask(leader, 50, read(&text));
        cluster.run(60);
        assert_eq!(cluster.outcome(request).as_deref(), Some("timed_out"));
        let ReplyBody::Refused { text, .. } = cluster.reply(request) else { unreachable!() };
        assert!(text.contains("slow scripts or commands"), "{text}");
    }
}

#[test]
fn no_job_begins_while_long_replies_wait_for_their_commit() {
    let (mut cluster, leader) = ready(Shape::default());
    assert_eq!(cluster.write(leader, "k", &"v".repeat(50_000)), "done");
    cluster.still.extend(cluster.others(leader));
    let before = cluster.node(leader).driver.raft().last().index;
    let requests =
        [(); 3].map(|()| cluster.ask(leader, 0, write(&format!("MGET{}", " k".repeat(400)))));
    cluster.run(20);
    assert_eq!(cluster.node(leader).driver.raft().last().index, before.next());
    cluster.still.clear();
    assert_eq!(replies(&mut cluster, requests[0]).len(), 1);
}

#[test]
fn a_stale_read_does_not_wait_for_a_leader_to_delete_what_has_expired() {
    let (mut cluster, leader) = ready(Shape::default());
    call(&mut cluster, leader, write("HSET h f v, PEXPIRE h 50"));
    cluster.isolate(leader);
    cluster.run(100);
    let stale = read_with(Consistency::Stale, "HGET h f");
    assert_eq!(call(&mut cluster, leader, stale), Reply::bulk("v"));
}

#[test]
fn a_leader_that_shuts_down_answers_the_writes_that_wait_for_a_job() {
    let (mut cluster, leader) = ready(Shape::default());
    let append = begin(&mut cluster, leader, write("APPEND k b"));
    let put = cluster.put(leader, "k", "c");
    cluster.run(1);
    cluster.stop(leader, Duration::from_secs(5));
    cluster.run(50);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.executing.clear();
    assert_eq!([append, put].map(|it| cluster.wait_for(it)), ["stopping"; 2]);
}

#[test]
fn a_reply_that_is_too_long_to_remember_does_not_share_its_entry() {
    let (mut cluster, leader) = ready(Shape::default());
    assert_eq!(cluster.write(leader, "k", &"v".repeat(50_000)), "done");
    let session = Some((cluster.node(leader).driver.state().log_time(), 1));
    let both = numbered(session, &format!("INCR n; INCR n, MGET{}", " k".repeat(200)));
    for _ in 0..2 {
        assert!(call_as(&mut cluster, CLIENT, leader, both.clone()) == [Reply::Integer(1)]);
    }
    assert_eq!(call(&mut cluster, leader, read("GET n")), Reply::bulk("1"));
}

#[test]
fn behind_a_long_job_writes_time_out_log_time_stands_still_and_health_says_so() {
    let (mut cluster, leader) = ready(Shape::default());
    let before = cluster.node(leader).driver.raft().log_time();
    let append = begin(&mut cluster, leader, write("APPEND k b"));
    let held = cluster.ask(leader, 500, write("APPEND k c"));
    cluster.run(2100);
    assert_eq!(cluster.wait_for(held), "timed_out");
    let counted = Duration::from_nanos(cluster.node(leader).driver.raft().log_time().0 - before.0);
    assert!(counted <= Duration::from_millis(220), "two election timeouts, not {counted:?}");
    let ReplyBody::Status(status) = cluster.call(leader, RequestBody::Status) else { panic!() };
    assert!(status.reasons.iter().any(|reason| reason.code == "writes_blocked"));
    cluster.executing.clear();
    assert_eq!(replies(&mut cluster, append), [Reply::Integer(1)]);
}
