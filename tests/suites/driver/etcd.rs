//! The calls of etcd: earlier revisions, polls, limits and rights.

mod history;
mod memory;

use std::time::Duration;

use bytes::{BufMut, Bytes};
use prost::Message;
use raft_commands::etcd::messages::{
    CompactionRequest, Compare, CompareTarget, DeleteRangeRequest, KeyValue, PutRequest,
    RangeRequest, RequestOp, SortTarget, TxnRequest,
};
use raft_commands::etcd::problem::{
    COMPACTED, Code, DUPLICATE_KEY, FUTURE_REVISION, LEASE_NOT_FOUND, NO_SPACE, Problem, TOO_LARGE,
    TOO_MANY_OPS,
};
use raft_commands::etcd::{
    self, Answer, Changes, Environment, Poll, ReadLimits, ReadOutcome, Request, Span, session_name,
};
use raft_model::{Index, LogId};
use raft_server::driver::ClientId;
use raft_state::kv::effect::EXECUTE_ETCD;
use raft_state::kv::{Command, PermissionChange, Role, SessionId, SessionPart, State};
use raft_wire::{Consistency, Reply, ReplyBody, RequestBody, StorageKind};

use super::access::{self, ALICE, ROOT};
use super::cluster::{CLIENT, Cluster, Shape, id};
use super::permissions::{changed, command, encoded};
use super::snapshots::{installs, often};

fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

/// "a" is one key, and "a..c" a range.
fn span(keys: &str) -> (Bytes, Bytes) {
    let (key, end) = keys.split_once("..").unwrap_or((keys, ""));
    (bytes(key), bytes(end))
}

pub(super) fn put_with(key: &str, value: &str, lease: i64) -> RequestOp {
    let put = PutRequest { key: bytes(key), value: bytes(value), lease, ..PutRequest::default() };
    RequestOp { request_put: Some(put), ..RequestOp::default() }
}

pub(super) fn put(key: &str, value: &str) -> RequestOp {
    put_with(key, value, 0)
}

pub(super) fn delete(keys: &str) -> RequestOp {
    let (key, range_end) = span(keys);
    let request_delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv: false });
    RequestOp { request_delete_range, ..RequestOp::default() }
}

fn range(keys: &str, revision: i64, limit: i64) -> RequestOp {
    let (key, range_end) = span(keys);
    let range = RangeRequest { key, range_end, revision, limit, ..RangeRequest::default() };
    RequestOp { request_range: Some(range), ..RequestOp::default() }
}

pub(super) fn txn(success: Vec<RequestOp>) -> Request {
    Request { txn: Some(TxnRequest { success, ..TxnRequest::default() }), ..Request::default() }
}

pub(super) fn body(request: &Request, session: Option<SessionPart<'_>>) -> RequestBody {
    let all = encoded(|out| {
        out.put_u8(EXECUTE_ETCD);
        if !request.is_read() {
            SessionPart::encode(session.as_ref(), out);
        }
        out.put_slice(&request.encode_to_vec());
    });
    match request.is_read() {
        true => RequestBody::Read { consistency: Consistency::Linearizable, query: all },
        false => RequestBody::Write(all),
    }
}

fn poll(keys: &str, from: i64, is_in_step: bool) -> RequestBody {
    let (key, range_end) = span(keys);
    let spans = vec![Span { key, range_end }];
    let poll = Poll { from: from.cast_unsigned(), spans, prev_kv: true, is_in_step };
    let query = [&[EXECUTE_ETCD][..], &poll.encode_to_vec()].concat().into();
    RequestBody::Scan { consistency: Consistency::Lease, query }
}

fn fits_event_loop(state: &State, request: &Request) -> bool {
    let limits = ReadLimits { is_on_event_loop: true, memory_bytes: usize::MAX };
    !matches!(etcd::read(state, request, limits), ReadOutcome::Slow)
}

fn shown(it: &KeyValue) -> String {
    format!("{}={}", it.key.escape_ascii(), it.value.escape_ascii())
}

/// Each event with what the key was before, if that is told.
fn events(changes: &Changes) -> Vec<String> {
    let events = changes.events.iter().map(|it| {
        let before = it.prev_kv.iter().map(|it| format!(" was {}", it.value.escape_ascii()));
        let now = it.kv.iter().map(|kv| format!("{:?} {}", it.r#type(), shown(kv)));
        now.chain(before).collect()
    });
    events.collect()
}

/// A client and the node that it asks.
pub(super) struct Etcd {
    pub(super) cluster: Cluster,
    pub(super) node: u16,
    pub(super) client: ClientId,
}

impl Etcd {
    pub(super) fn of((mut cluster, node): (Cluster, u16)) -> Etcd {
        cluster.until("the level", |it| it.feature_level(node) >= etcd::LEVEL);
        Etcd { cluster, node, client: CLIENT }
    }

    pub(super) fn start(shape: Shape) -> Etcd {
        Etcd::of(Cluster::settled(shape))
    }

    pub(super) fn ask(&mut self, body: RequestBody) -> u64 {
        self.cluster.ask_as(self.client, self.node, 0, body)
    }

    #[track_caller]
    fn joined(&mut self, request: u64) -> Bytes {
        let is_last = |it: &Reply| !matches!(it.body, ReplyBody::Part { .. });
        self.cluster.until("an answer", |it| it.streamed(request).iter().any(is_last));
        let parts = self.cluster.streamed(request).into_iter().map(|reply| match reply.body {
            ReplyBody::Part { answer, .. }
            | ReplyBody::Done { answer, .. }
            | ReplyBody::Answer { answer, .. } => answer,
            other => panic!("{other:?}"),
        });
        parts.collect::<Vec<_>>().concat().into()
    }

    #[track_caller]
    pub(super) fn call(&mut self, request: &Request) -> Result<Answer, Problem> {
        let request = self.ask(body(request, None));
        Answer::read(self.joined(request)).expect("it is an answer").checked()
    }

    /// Returns the revision.
    #[track_caller]
    pub(super) fn write(&mut self, operations: Vec<RequestOp>) -> i64 {
        self.call(&txn(operations)).ok().and_then(|it| it.header).expect("it is done").revision
    }

    /// The keys of an answer, then the count.
    #[track_caller]
    pub(super) fn range(
        &mut self,
        keys: &str,
        revision: i64,
        limit: i64,
    ) -> Result<String, Problem> {
        let answer = self.call(&Request::of(range(keys, revision, limit)))?;
        let range =
            answer.txn.and_then(|mut it| it.responses.pop()?.response_range).expect("it is one");
        let keys: Vec<String> = range.kvs.iter().map(shown).collect();
        Ok(format!("{} of {}", keys.join(" "), range.count))
    }

    fn compact(&mut self, revision: i64) -> Result<(), Problem> {
        let compaction = Some(CompactionRequest { revision });
        self.call(&Request { compaction, ..Request::default() }).map(drop)
    }

    #[track_caller]
    fn changes(&mut self, request: u64) -> Changes {
        Changes::decode(self.joined(request)).expect("they are changes")
    }

    #[track_caller]
    fn poll(&mut self, keys: &str, from: i64) -> Changes {
        let request = self.ask(poll(keys, from, false));
        self.changes(request)
    }

    pub(super) fn grant(&mut self, lease: i64, seconds: u64) {
        let opened_at = self.cluster.node(self.node).driver.state().log_time();
        let id = SessionId { name: &session_name(lease), opened_at };
        let timeout = Some(Duration::from_secs(seconds));
        let request = self.ask(command(Command::OpenSession { id, timeout }));
        assert_eq!(self.cluster.wait_for(request), "done");
    }
}

#[test]
fn a_node_that_got_a_snapshot_knows_no_earlier_revision_and_repeats_no_transaction() {
    let mut etcd = Etcd::start(often());
    let (leader, away) = (etcd.node, etcd.node % 3 + 1);
    let first = etcd.write(vec![put("a", "1")]);
    etcd.cluster.converge();
    etcd.cluster.isolate(away);
    let opened_at = etcd.cluster.node(leader).driver.state().log_time();
    let session = SessionPart { id: SessionId { name: b"s", opened_at }, number: 1, lowest: 1 };
    let numbered = body(&txn(vec![range("a", 0, 0), put("a", "2")]), Some(session));
    let request = etcd.ask(numbered.clone());
    let answer = etcd.joined(request);
    for _ in 0..200 {
        assert_eq!(etcd.cluster.write(leader, "filler", &"v".repeat(5000)), "done");
    }
    etcd.cluster.heal();
    etcd.cluster.converge();
    assert_eq!(installs(&etcd.cluster, away), 1);
    etcd.cluster.call(leader, RequestBody::Transfer(Some(id(away))));
    etcd.node = etcd.cluster.elect();
    assert_eq!(etcd.range("a", first, 0), Err(COMPACTED));
    assert!(etcd.poll("a", first).compact_revision > first.cast_unsigned());
    let request = etcd.ask(numbered);
    assert_eq!(etcd.joined(request), answer);
    let installed = etcd.cluster.applied(away).0.cast_signed();
    // The journal still covers the keys that it has covered before the snapshot.
    assert_eq!(etcd.cluster.write(away, "a", "3"), "done");
    assert_eq!(etcd.range("a", installed, 0).unwrap(), "a=2 of 1");
}

#[test]
fn a_poll_waits_for_its_entry_and_tells_the_end_of_a_lease_with_the_previous_value() {
    let mut etcd = Etcd::start(Shape::default());
    assert_eq!(etcd.call(&txn(vec![put("b", "x"), put_with("a", "1", 7)])), Err(LEASE_NOT_FOUND));
    etcd.grant(7, 2);
    let first = etcd.write(vec![put_with("a", "1", 7)]);
    let idle = etcd.poll("a", first + 1000);
    assert_eq!((idle.through, idle.events.len()), (first.cast_unsigned() + 999, 0));
    let waiting = etcd.ask(poll("a..z", first + 1, false));
    etcd.cluster.run(50);
    assert_eq!(etcd.cluster.outcome(waiting), None);
    let second = etcd.write(vec![put("b", "2")]);
    assert_eq!(events(&etcd.changes(waiting)), ["Put b=2"]);
    etcd.cluster.run(3000);
    let ended = etcd.poll("a..z", second + 1);
    assert_eq!(events(&ended), ["Delete a= was 1"]);
    assert_eq!(ended.events[0].prev_kv.as_ref().unwrap().lease, 7);
    assert_eq!(etcd.range("a..z", second, 0).unwrap(), "a=1 b=2 of 2");
}

#[test]
fn a_range_in_the_entry_that_ends_a_lease_has_the_revision_of_that_entry() {
    let mut etcd = Etcd::start(Shape::lone());
    etcd.grant(7, 60);
    etcd.write(vec![put_with("a", "1", 7)]);
    let (most, request) = (u64::MAX, txn(vec![range("a", 0, 0), put("b", "2")]));
    let environment = Environment {
        max_value_bytes: most,
        max_bytes: most,
        max_bytes_for_locks: most,
        memory_bytes: usize::MAX,
    };
    for (seconds, count, revisions_before) in [(1, 1, 1), (61, 0, 0)] {
        let mut state = etcd.cluster.node(1).store().view();
        let id = LogId::new(state.applied().term, state.applied().index.next());
        let at = (id, state.log_time() + Duration::from_secs(seconds));
        let done = etcd::execute(&mut state, at, (None, None), &request, &environment);
        let answer = Answer::read(done.answer.unwrap().into()).unwrap();
        let found = answer.txn.unwrap().responses.remove(0).response_range.unwrap();
        let revision = id.index.0.cast_signed() - revisions_before;
        assert_eq!((found.count, found.header.unwrap().revision), (count, revision));
    }
}

#[test]
fn long_answers_to_polls_end_with_a_whole_entry() {
    let mut etcd = Etcd::start(Shape { recent_bytes: 64 << 20, ..Shape::default() });
    let long = "v".repeat(50_000);
    let entry = |name| (0..100).map(|it| put(&format!("{name}{it}"), &long)).collect();
    let [first, second] = ["a", "b"].map(|name| etcd.write(entry(name)));
    let changes = etcd.poll("a..z", first);
    assert_eq!((changes.events.len(), changes.through), (100, second.cast_unsigned() - 1));
}

#[test]
fn an_entry_with_too_many_bytes_of_events_counts_as_compacted() {
    let mut etcd = Etcd::start(Shape { recent_bytes: 256 << 20, ..Shape::lone() });
    let long = "v".repeat(60_000);
    for part in 0..12 {
        etcd.write((0..100).map(|it| put(&format!("k{part}/{it}"), &long)).collect());
    }
    let before = etcd.write(vec![put("k", "1")]);
    let deletion = etcd.write(vec![delete("k..l")]);
    let changes = etcd.poll("k..l", before);
    assert_eq!(
        (events(&changes), changes.through),
        (vec!["Put k=1".into()], before.cast_unsigned())
    );
    assert_eq!(etcd.poll("k..l", deletion).compact_revision, deletion.cast_unsigned() + 1);
    assert_eq!(events(&etcd.poll("k", deletion)), ["Delete k= was 1"]);
}

#[test]
fn short_requests_that_are_much_work_leave_the_event_loop_and_share_no_job() {
    let mut etcd = Etcd::start(Shape::lone());
    let (long, keys) = ("v".repeat(60_000), (0..100).map(|it| format!("k{it}")));
    etcd.write(keys.clone().map(|key| put(&key, &long)).collect());
    etcd.write(keys.clone().map(|key| put(&format!("{key}/"), &long)).collect());
    let mut state = etcd.cluster.node(1).store().view();
    let mut sorted = range("k..l", 0, 1);
    sorted.request_range.as_mut().unwrap().set_sort_target(SortTarget::Value);
    let (key, range_end) = span("k..l");
    let mut compare = Compare { key, range_end, value: bytes(&long), ..Compare::default() };
    compare.set_target(CompareTarget::Value);
    let txn_of = |compare| Some(TxnRequest { compare: vec![compare], ..TxnRequest::default() });
    for request in [Request::of(sorted), Request { txn: txn_of(compare), ..Request::default() }] {
        assert!(!fits_event_loop(&state, &request));
        assert!(etcd.call(&request).is_ok());
    }
    let mut touches: Vec<RequestOp> = keys.map(|key| put(&key, "")).collect();
    touches.iter_mut().for_each(|it| it.request_put.as_mut().unwrap().ignore_value = true);
    let at = (LogId::new(state.applied().term, state.applied().index.next()), state.log_time());
    let most = u64::MAX;
    let environment = Environment {
        max_value_bytes: most,
        max_bytes: most,
        max_bytes_for_locks: most,
        memory_bytes: usize::MAX,
    };
    assert!(etcd::execute(&mut state, at, (None, None), &txn(touches), &environment).is_enough);
}

#[test]
fn the_polls_of_others_leave_room_for_the_first_one_of_a_client() {
    let mut etcd = Etcd::start(Shape::lone());
    let first = etcd.write(vec![put("a", "1")]);
    for client in 0..16 * 256 {
        etcd.cluster.ask_as(ClientId(1000 + client % 16), 1, 0, poll("a", first + 1000, false));
    }
    etcd.cluster.run(20);
    assert_eq!(events(&etcd.poll("a", first)), ["Put a=1"]);
}

#[test]
fn a_transaction_that_fails_after_its_first_change_leaves_nothing() {
    let mut etcd = Etcd::start(Shape::default());
    let first = etcd.write(vec![put("a", "1")]);
    etcd.compact(first).unwrap();
    let failing =
        [(range("a", first - 1, 0), COMPACTED), (put("b", &"v".repeat(2 << 20)), TOO_LARGE)];
    for (operation, problem) in failing {
        // The second is executed on what the first has left in the same job.
        let failed = etcd.ask(body(&txn(vec![put("a", "2"), operation]), None));
        let next = etcd.call(&txn(vec![range("a", 0, 0), delete("c")])).unwrap().txn.unwrap();
        assert_eq!(shown(&next.responses[0].response_range.as_ref().unwrap().kvs[0]), "a=1");
        assert_eq!(Answer::read(etcd.joined(failed)).unwrap().checked(), Err(problem));
    }
    assert_eq!(events(&etcd.poll("a..z", first)), ["Put a=1"]);
}

#[test]
fn only_a_lone_deletion_is_split_if_no_entry_holds_it() {
    let mut etcd = Etcd::start(Shape::default());
    for part in 0..17 {
        etcd.write((0..128).map(|it| put(&format!("{:k>4096}", part * 128 + it), "")).collect());
    }
    assert_eq!(etcd.call(&txn(vec![delete("a..z")])).unwrap_err().code, Code::ResourceExhausted);
    let parts = [(); 2].map(|()| etcd.call(&Request::of(delete("a..z"))).unwrap());
    assert_eq!(parts.each_ref().map(|it| it.is_partial), [true, false]);
    let deleted =
        |it: Answer| it.txn.unwrap().responses.remove(0).response_delete_range.unwrap().deleted;
    assert_eq!(parts.map(deleted).iter().sum::<i64>(), 17 * 128);
}

#[test]
fn without_memory_new_keys_are_refused_but_not_those_of_leases() {
    let (max_memory, storage) = (Some(28 << 20), StorageKind::Synced);
    let mut etcd =
        Etcd::start(Shape { recent_bytes: 256 << 10, storage, max_memory, ..Shape::default() });
    etcd.grant(7, 60);
    for length in [60_000, 1000] {
        let value = "v".repeat(length);
        let mut puts =
            (0..200).map(|it| etcd.call(&Request::of(put(&format!("{length}/{it}"), &value))));
        assert_eq!(puts.find_map(Result::err), Some(NO_SPACE));
    }
    etcd.write(vec![put_with("lock", &"v".repeat(1000), 7)]);
    etcd.write(vec![delete("6..7")]);
    etcd.write(vec![put("k", &"v".repeat(60_000))]);
}

#[test]
fn a_call_needs_the_rights_for_both_branches_and_a_poll_tells_only_what_may_be_read() {
    let mut etcd = Etcd::of(access::cluster(Shape::default()));
    etcd.client = ROOT;
    etcd.grant(7, 60);
    let first = etcd.write(vec![put("a/k", "1"), put("secret", "1")]);
    etcd.client = ALICE;
    etcd.write(vec![range("a/k", 0, 0), put("a/b/k", "2")]);
    let compare = vec![Compare { key: bytes("secret"), ..Compare::default() }];
    let nested = |txn| RequestOp { request_txn: Some(txn), ..RequestOp::default() };
    for operation in [
        range("a/..b", 0, 0),
        put("a/k", "2"),
        put_with("a/b/k", "2", 7),
        delete("a/k"),
        nested(TxnRequest { compare, ..TxnRequest::default() }),
        nested(TxnRequest { failure: vec![put("secret", "2")], ..TxnRequest::default() }),
    ] {
        let request = etcd.ask(body(&Request::of(operation.clone()), None));
        assert_eq!(etcd.cluster.wait_for(request), "unsupported", "{operation:?}");
    }
    let compaction = Some(CompactionRequest { revision: first });
    let request = etcd.ask(body(&Request { compaction, ..Request::default() }, None));
    assert_eq!(etcd.cluster.wait_for(request), "unsupported");

    let before = etcd.poll("a..z", first);
    assert_eq!(events(&before), ["Put a/k=1", "Put a/b/k=2"]);
    assert_eq!(etcd.poll("a..z", first).rights, before.rights);
    let change = changed(&PermissionChange::SetRole { name: "alice", role: Role::default() });
    assert_eq!(access::ask(&mut etcd.cluster, ROOT, etcd.node, change), "done");
    let after = etcd.poll("a..z", first);
    assert!(after.events.is_empty() && after.rights != before.rights);
}

#[test]
fn a_gate_may_raise_the_limit_of_operations_only_up_to_that_of_the_node() {
    let mut etcd = Etcd::start(Shape::lone());
    let mut call = |max_txn_ops, operations| {
        let answer = etcd.call(&Request { max_txn_ops, ..txn(operations) })?;
        Ok(answer.txn.expect("it is a transaction").responses.len())
    };
    let puts = |count| (0..count).map(|number| put(&format!("k{number}"), "")).collect::<Vec<_>>();
    assert_eq!(call(0, puts(128)), Ok(128));
    assert_eq!(call(0, puts(129)), Err(TOO_MANY_OPS));
    assert_eq!(call(200, puts(201)), Err(TOO_MANY_OPS));
    assert_eq!(call(u32::MAX, puts(16_385)), Err(TOO_MANY_OPS));
    let deletes = (0..8191).map(|number| delete(&format!("j{number}")));
    let mixed: Vec<_> = deletes.chain(puts(8192)).collect();
    assert_eq!(call(16_384, [&mixed[..], &[put("j77", "")]].concat()), Err(DUPLICATE_KEY));
    assert_eq!(call(16_384, [&mixed[..], &[put("j", "")]].concat()), Ok(16_384));
}

#[test]
fn a_read_of_many_operations_leaves_the_event_loop_even_if_it_finds_no_key() {
    let mut etcd = Etcd::start(Shape::lone());
    let many = Request { max_txn_ops: 3000, ..txn(vec![range("a", 0, 0); 3000]) };
    let long = txn(vec![range(&"a".repeat(4000), 0, 0); 10]);
    for request in [many, long] {
        etcd.cluster.executing.insert(1);
        let request = etcd.ask(body(&request, None));
        etcd.cluster.until("a job", |cluster| cluster.node(1).job.is_some());
        etcd.cluster.executing.clear();
        assert_eq!(Answer::read(etcd.joined(request)).map(|answer| answer.code), Some(0));
    }
}

#[test]
fn a_change_whose_execution_outlasts_its_timeout_is_still_answered() {
    const TIMEOUT_MS: u32 = 100;
    let mut etcd = Etcd::start(Shape::default());
    let leader = etcd.node;
    etcd.write(vec![put("k1", ""), put("k2", "")]);
    etcd.cluster.executing.insert(leader);
    let deletion = body(&Request::of(delete("k..l")), None);
    let request = etcd.cluster.ask_as(CLIENT, leader, TIMEOUT_MS, deletion);
    etcd.cluster.run(3 * TIMEOUT_MS);
    etcd.cluster.executing.clear();
    let responses = Answer::read(etcd.joined(request)).unwrap().txn.unwrap().responses;
    assert_eq!(responses[0].response_delete_range.as_ref().unwrap().deleted, 2);
}

#[test]
fn a_write_sent_as_a_read_is_refused_and_so_are_countless_operations() {
    let mut etcd = Etcd::start(Shape::default());
    let query = [&[EXECUTE_ETCD][..], &Request::of(put("a", "1")).encode_to_vec()].concat().into();
    let read = RequestBody::Read { consistency: Consistency::Stale, query };
    let nested = txn(vec![RequestOp::default(); 100_000]).txn;
    let countless = Request::of(RequestOp { request_txn: nested, ..RequestOp::default() });
    let twice = Request::of(range("a", 0, 0)).encode_to_vec().repeat(2);
    let query = [&[EXECUTE_ETCD][..], &twice].concat().into();
    let merged = RequestBody::Read { consistency: Consistency::Stale, query };
    for body in [read, body(&countless, None), merged] {
        assert_eq!(etcd.cluster.request(etcd.node, body), "bad_request");
    }
}
