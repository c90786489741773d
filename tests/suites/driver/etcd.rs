//! Tests etcd requests: reads at earlier revisions, polls, limits and permissions.
//!
//! The tests stand in for the gate, which serves watches by polling a node for changes. Writes and
//! expensive reads run as jobs on the node's executor thread.

mod history;
mod memory;

use std::time::Duration;

use bytes::{BufMut, Bytes};
use prost::Message;
use raft_commands::etcd::error::{
    COMPACTED, Code, DUPLICATE_KEY, EtcdError, FUTURE_REVISION, LEASE_NOT_FOUND, NO_SPACE,
    REQUEST_TOO_LARGE, TOO_MANY_OPS,
};
use raft_commands::etcd::messages::{
    CompactionRequest, Compare, CompareTarget, DeleteRangeRequest, KeyValue, PutRequest,
    RangeRequest, RequestOp, SortTarget, TxnRequest,
};
use raft_commands::etcd::{
    self, EtcdResponse, KeySpan, PollRequest, PollResponse, ReadLimits, ReadOutcome, Request,
    WriteLimits, lease_session_name,
};
use raft_model::{Index, LogId};
use raft_server::driver::ClientId;
use raft_state::kv::effect::EXECUTE_ETCD_TAG;
use raft_state::kv::{Command, PermissionChange, Role, SessionHeader, SessionId, State};
use raft_wire::{Consistency, Reply, ReplyBody, RequestBody, StorageKind};

use super::access::{self, ALICE, ROOT};
use super::cluster::{CLIENT, Cluster, ClusterSpec, id};
use super::permissions::{command, encoded, permission_request};
use super::snapshots::{frequent_snapshots, install_count};

fn bytes(text: &str) -> Bytes {
    text.to_owned().into()
}

/// "a" is one key, and "a..c" a range.
fn parse_range(keys: &str) -> (Bytes, Bytes) {
    let (key, end) = keys.split_once("..").unwrap_or((keys, ""));
    (bytes(key), bytes(end))
}

pub(super) fn put_with_lease(key: &str, value: &str, lease: i64) -> RequestOp {
    let put = PutRequest { key: bytes(key), value: bytes(value), lease, ..PutRequest::default() };
    RequestOp { request_put: Some(put), ..RequestOp::default() }
}

pub(super) fn put(key: &str, value: &str) -> RequestOp {
    put_with_lease(key, value, 0)
}

pub(super) fn delete(keys: &str) -> RequestOp {
    let (key, range_end) = parse_range(keys);
    let request_delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv: false });
    RequestOp { request_delete_range, ..RequestOp::default() }
}

/// A range read. A `revision` of 0 means the latest, and a `limit` of 0 means no limit.
pub(super) fn range(keys: &str, revision: i64, limit: i64) -> RequestOp {
    let (key, range_end) = parse_range(keys);
    let range = RangeRequest { key, range_end, revision, limit, ..RangeRequest::default() };
    RequestOp { request_range: Some(range), ..RequestOp::default() }
}

pub(super) fn txn(success: Vec<RequestOp>) -> Request {
    Request { txn: Some(TxnRequest { success, ..TxnRequest::default() }), ..Request::default() }
}

pub(super) fn request_body(request: &Request, session: Option<SessionHeader<'_>>) -> RequestBody {
    let payload = encoded(|out| {
        out.put_u8(EXECUTE_ETCD_TAG);
        if !request.is_read_only() {
            SessionHeader::encode(session.as_ref(), out);
        }
        out.put_slice(&request.encode_to_vec());
    });
    if request.is_read_only() {
        RequestBody::Read { consistency: Consistency::Linearizable, query: payload }
    } else {
        RequestBody::Write(payload)
    }
}

fn poll_request(keys: &str, from_revision: i64, is_synced: bool) -> RequestBody {
    let (key, range_end) = parse_range(keys);
    let spans = vec![KeySpan { key, range_end }];
    let poll = PollRequest {
        from: from_revision.cast_unsigned(),
        spans,
        prev_kv: true,
        is_synced,
        with_origins: false,
    };
    let query = [&[EXECUTE_ETCD_TAG][..], &poll.encode_to_vec()].concat().into();
    RequestBody::Scan { consistency: Consistency::Lease, query }
}

fn fits_event_loop(state: &State, request: &Request) -> bool {
    let limits = ReadLimits { is_on_event_loop: true, memory_bytes: usize::MAX };
    !matches!(etcd::read(state, request, limits), ReadOutcome::NeedsExecutor)
}

fn format_kv(kv: &KeyValue) -> String {
    format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii())
}

/// Formats each event, with the key's previous value if the event includes it.
fn format_events(changes: &PollResponse) -> Vec<String> {
    let events = changes.events.iter().map(|event| {
        let previous =
            event.prev_kv.iter().map(|prev_kv| format!(" was {}", prev_kv.value.escape_ascii()));
        let current = event.kv.iter().map(|kv| format!("{:?} {}", event.r#type(), format_kv(kv)));
        current.chain(previous).collect()
    });
    events.collect()
}

/// A cluster, and the client and node through which a test sends etcd requests.
pub(super) struct EtcdClient {
    pub(super) cluster: Cluster,
    pub(super) node_id: u16,
    pub(super) client: ClientId,
}

impl EtcdClient {
    pub(super) fn new((mut cluster, node_id): (Cluster, u16)) -> EtcdClient {
        cluster.run_until("etcd is supported", |cluster| cluster.feature_level(node_id) > 0);
        EtcdClient { cluster, node_id, client: CLIENT }
    }

    pub(super) fn start(spec: ClusterSpec) -> EtcdClient {
        EtcdClient::new(Cluster::start_and_settle(spec))
    }

    pub(super) fn send(&mut self, body: RequestBody) -> u64 {
        self.cluster.send_as(self.client, self.node_id, 0, body)
    }

    #[track_caller]
    fn wait_for_response(&mut self, request_id: u64) -> Bytes {
        let is_last = |reply: &Reply| !matches!(reply.body, ReplyBody::Part { .. });
        self.cluster.run_until("a response", |cluster| {
            cluster.received_replies(request_id).iter().any(is_last)
        });
        let parts =
            self.cluster.received_replies(request_id).into_iter().map(|reply| match reply.body {
                ReplyBody::Part { answer: response, .. }
                | ReplyBody::Done { answer: response, .. }
                | ReplyBody::Answer { answer: response, .. } => response,
                other => panic!("{other:?}"),
            });
        parts.collect::<Vec<_>>().concat().into()
    }

    #[track_caller]
    pub(super) fn call(&mut self, request: &Request) -> Result<EtcdResponse, EtcdError> {
        let request_id = self.send(request_body(request, None));
        EtcdResponse::parse(self.wait_for_response(request_id))
            .expect("invalid response")
            .into_result()
    }

    /// Runs `operations` as one transaction, and returns its revision.
    #[track_caller]
    pub(super) fn write(&mut self, operations: Vec<RequestOp>) -> i64 {
        self.call(&txn(operations))
            .ok()
            .and_then(|response| response.header)
            .expect("the transaction failed")
            .revision
    }

    /// Reads a range, and formats it as the key-value pairs followed by the total count.
    #[track_caller]
    pub(super) fn range(
        &mut self,
        keys: &str,
        revision: i64,
        limit: i64,
    ) -> Result<String, EtcdError> {
        let response = self.call(&Request::from_operation(range(keys, revision, limit)))?;
        let range = response
            .txn
            .and_then(|mut txn| txn.responses.pop()?.response_range)
            .expect("expected a range response");
        let pairs: Vec<String> = range.kvs.iter().map(format_kv).collect();
        Ok(format!("{} of {}", pairs.join(" "), range.count))
    }

    fn compact(&mut self, revision: i64) -> Result<(), EtcdError> {
        let compaction = Some(CompactionRequest { revision });
        self.call(&Request { compaction, ..Request::default() }).map(drop)
    }

    #[track_caller]
    fn wait_for_changes(&mut self, request_id: u64) -> PollResponse {
        PollResponse::decode(self.wait_for_response(request_id)).expect("invalid poll response")
    }

    #[track_caller]
    fn poll(&mut self, keys: &str, from_revision: i64) -> PollResponse {
        let request_id = self.send(poll_request(keys, from_revision, false));
        self.wait_for_changes(request_id)
    }

    pub(super) fn grant_lease(&mut self, lease_id: i64, ttl_secs: u64) {
        let opened_at = self.cluster.node(self.node_id).driver.state().log_time();
        let id = SessionId { name: &lease_session_name(lease_id), opened_at };
        let timeout = Some(Duration::from_secs(ttl_secs));
        let request = self.send(command(Command::OpenSession { id, timeout }));
        assert_eq!(self.cluster.wait_for_outcome(request), "done");
    }
}

#[test]
fn installed_snapshot_drops_old_revisions_but_deduplicates_transactions() {
    let mut etcd = EtcdClient::start(frequent_snapshots());
    let (leader, lagging) = (etcd.node_id, etcd.node_id % 3 + 1);
    let first_revision = etcd.write(vec![put("a", "1")]);
    etcd.cluster.converge();
    etcd.cluster.isolate(lagging);
    let opened_at = etcd.cluster.node(leader).driver.state().log_time();
    let session = SessionHeader { id: SessionId { name: b"s", opened_at }, number: 1, lowest: 1 };
    let sequenced_txn = request_body(&txn(vec![range("a", 0, 0), put("a", "2")]), Some(session));
    let request_id = etcd.send(sequenced_txn.clone());
    let response = etcd.wait_for_response(request_id);
    for _ in 0..200 {
        assert_eq!(etcd.cluster.write(leader, "filler", &"v".repeat(5000)), "done");
    }
    etcd.cluster.heal();
    etcd.cluster.converge();
    assert_eq!(install_count(&etcd.cluster, lagging), 1);
    etcd.cluster.call(leader, RequestBody::Transfer(Some(id(lagging))));
    etcd.node_id = etcd.cluster.wait_for_leader();
    assert_eq!(etcd.range("a", first_revision, 0), Err(COMPACTED));
    assert!(etcd.poll("a", first_revision).compact_revision > first_revision.cast_unsigned());
    let request_id = etcd.send(sequenced_txn);
    assert_eq!(etcd.wait_for_response(request_id), response);
    let snapshot_revision = etcd.cluster.applied_index(lagging).0.cast_signed();
    // The change journal still covers the keys that it covered before the snapshot.
    assert_eq!(etcd.cluster.write(lagging, "a", "3"), "done");
    assert_eq!(etcd.range("a", snapshot_revision, 0).unwrap(), "a=2 of 1");
}

#[test]
fn poll_waits_for_its_entry_and_reports_lease_expiry_with_previous_value() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    assert_eq!(
        etcd.call(&txn(vec![put("b", "x"), put_with_lease("a", "1", 7)])),
        Err(LEASE_NOT_FOUND)
    );
    etcd.grant_lease(7, 2);
    let first_revision = etcd.write(vec![put_with_lease("a", "1", 7)]);
    let future_poll = etcd.poll("a", first_revision + 1000);
    assert_eq!(
        (future_poll.through, future_poll.events.len()),
        (first_revision.cast_unsigned() + 999, 0)
    );
    let pending_poll = etcd.send(poll_request("a..z", first_revision + 1, false));
    etcd.cluster.run_ms(50);
    assert_eq!(etcd.cluster.outcome(pending_poll), None);
    let second_revision = etcd.write(vec![put("b", "2")]);
    assert_eq!(format_events(&etcd.wait_for_changes(pending_poll)), ["Put b=2"]);
    etcd.cluster.run_ms(3000);
    let after_expiry = etcd.poll("a..z", second_revision + 1);
    assert_eq!(format_events(&after_expiry), ["Delete a= was 1"]);
    assert_eq!(after_expiry.events[0].prev_kv.as_ref().unwrap().lease, 7);
    assert_eq!(etcd.range("a..z", second_revision, 0).unwrap(), "a=1 b=2 of 2");
}

#[test]
fn range_in_entry_that_expires_a_lease_has_that_revision() {
    let mut etcd = EtcdClient::start(ClusterSpec::single_node());
    etcd.grant_lease(7, 60);
    etcd.write(vec![put_with_lease("a", "1", 7)]);
    let (unlimited, request) = (u64::MAX, txn(vec![range("a", 0, 0), put("b", "2")]));
    let limits = WriteLimits {
        max_value_bytes: unlimited,
        max_bytes: unlimited,
        max_bytes_for_locks: unlimited,
        memory_bytes: usize::MAX,
    };
    // The range has the previous revision, unless its own entry has expired the 60 s lease.
    for (elapsed_secs, expected_count, revision_lag) in [(1, 1, 1), (61, 0, 0)] {
        let mut state = etcd.cluster.node(1).store().view();
        let id = LogId::new(state.applied().term, state.applied().index.next());
        let entry_position = (id, state.log_time() + Duration::from_secs(elapsed_secs));
        let execution = etcd::execute(&mut state, entry_position, (None, None), &request, &limits);
        let response = EtcdResponse::parse(execution.response.unwrap().into()).unwrap();
        let range_response = response.txn.unwrap().responses.remove(0).response_range.unwrap();
        let revision = id.index.0.cast_signed() - revision_lag;
        assert_eq!(
            (range_response.count, range_response.header.unwrap().revision),
            (expected_count, revision)
        );
    }
}

#[test]
fn large_poll_response_ends_at_an_entry_boundary() {
    let mut etcd =
        EtcdClient::start(ClusterSpec { max_cache_bytes: 64 << 20, ..ClusterSpec::default() });
    let large_value = "v".repeat(50_000);
    let large_puts =
        |name| (0..100).map(|index| put(&format!("{name}{index}"), &large_value)).collect();
    let [first_revision, second_revision] = ["a", "b"].map(|name| etcd.write(large_puts(name)));
    let changes = etcd.poll("a..z", first_revision);
    assert_eq!((changes.events.len(), changes.through), (100, second_revision.cast_unsigned() - 1));
}

#[test]
fn entry_with_oversized_events_counts_as_compacted() {
    let mut etcd =
        EtcdClient::start(ClusterSpec { max_cache_bytes: 256 << 20, ..ClusterSpec::single_node() });
    let large_value = "v".repeat(60_000);
    for batch in 0..12 {
        etcd.write((0..100).map(|index| put(&format!("k{batch}/{index}"), &large_value)).collect());
    }
    let put_revision = etcd.write(vec![put("k", "1")]);
    let delete_revision = etcd.write(vec![delete("k..l")]);
    let changes = etcd.poll("k..l", put_revision);
    assert_eq!(
        (format_events(&changes), changes.through),
        (vec!["Put k=1".into()], put_revision.cast_unsigned())
    );
    assert_eq!(
        etcd.poll("k..l", delete_revision).compact_revision,
        delete_revision.cast_unsigned() + 1
    );
    assert_eq!(format_events(&etcd.poll("k", delete_revision)), ["Delete k= was 1"]);
}

#[test]
fn small_but_expensive_requests_run_on_executor_in_separate_jobs() {
    let mut etcd = EtcdClient::start(ClusterSpec::single_node());
    let (large_value, keys) = ("v".repeat(60_000), (0..100).map(|index| format!("k{index}")));
    etcd.write(keys.clone().map(|key| put(&key, &large_value)).collect());
    etcd.write(keys.clone().map(|key| put(&format!("{key}/"), &large_value)).collect());
    let mut state = etcd.cluster.node(1).store().view();
    let mut sorted_range = range("k..l", 0, 1);
    sorted_range.request_range.as_mut().unwrap().set_sort_target(SortTarget::Value);
    let (key, range_end) = parse_range("k..l");
    let mut compare = Compare { key, range_end, value: bytes(&large_value), ..Compare::default() };
    compare.set_target(CompareTarget::Value);
    let txn_with = |compare| Some(TxnRequest { compare: vec![compare], ..TxnRequest::default() });
    for request in [
        Request::from_operation(sorted_range),
        Request { txn: txn_with(compare), ..Request::default() },
    ] {
        assert!(!fits_event_loop(&state, &request));
        assert!(etcd.call(&request).is_ok());
    }
    let mut touches: Vec<RequestOp> = keys.map(|key| put(&key, "")).collect();
    touches.iter_mut().for_each(|op| op.request_put.as_mut().unwrap().ignore_value = true);
    let entry_position =
        (LogId::new(state.applied().term, state.applied().index.next()), state.log_time());
    let unlimited = u64::MAX;
    let limits = WriteLimits {
        max_value_bytes: unlimited,
        max_bytes: unlimited,
        max_bytes_for_locks: unlimited,
        memory_bytes: usize::MAX,
    };
    assert!(
        etcd::execute(&mut state, entry_position, (None, None), &txn(touches), &limits)
            .should_yield
    );
}

#[test]
fn first_poll_of_client_is_admitted_despite_polls_of_other_clients() {
    let mut etcd = EtcdClient::start(ClusterSpec::single_node());
    let first_revision = etcd.write(vec![put("a", "1")]);
    // 16 clients with 256 pending polls each.
    for client in 0..16 * 256 {
        etcd.cluster.send_as(
            ClientId(1000 + client % 16),
            1,
            0,
            poll_request("a", first_revision + 1000, false),
        );
    }
    etcd.cluster.run_ms(20);
    assert_eq!(format_events(&etcd.poll("a", first_revision)), ["Put a=1"]);
}

#[test]
fn transaction_failing_after_its_first_write_has_no_effect() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    let first_revision = etcd.write(vec![put("a", "1")]);
    etcd.compact(first_revision).unwrap();
    let failing_operations = [
        (range("a", first_revision - 1, 0), COMPACTED),
        (put("b", &"v".repeat(2 << 20)), REQUEST_TOO_LARGE),
    ];
    for (operation, error) in failing_operations {
        // The second request runs in the same job, on the state that the first leaves behind.
        let failed_request = etcd.send(request_body(&txn(vec![put("a", "2"), operation]), None));
        let next_response =
            etcd.call(&txn(vec![range("a", 0, 0), delete("c")])).unwrap().txn.unwrap();
        assert_eq!(
            format_kv(&next_response.responses[0].response_range.as_ref().unwrap().kvs[0]),
            "a=1"
        );
        assert_eq!(
            EtcdResponse::parse(etcd.wait_for_response(failed_request)).unwrap().into_result(),
            Err(error)
        );
    }
    assert_eq!(format_events(&etcd.poll("a..z", first_revision)), ["Put a=1"]);
}

#[test]
fn only_standalone_delete_is_split_if_too_large_for_one_entry() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    for batch in 0..17 {
        etcd.write(
            (0..128).map(|index| put(&format!("{:k>4096}", batch * 128 + index), "")).collect(),
        );
    }
    assert_eq!(etcd.call(&txn(vec![delete("a..z")])).unwrap_err().code, Code::ResourceExhausted);
    let responses = [(); 2].map(|()| etcd.call(&Request::from_operation(delete("a..z"))).unwrap());
    assert_eq!(responses.each_ref().map(|response| response.is_partial), [true, false]);
    let deleted_count = |response: EtcdResponse| {
        response.txn.unwrap().responses.remove(0).response_delete_range.unwrap().deleted
    };
    assert_eq!(responses.map(deleted_count).iter().sum::<i64>(), 17 * 128);
}

#[test]
fn delete_that_cannot_be_atomic_takes_short_steps() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    for batch in 0..800 {
        etcd.write((0..128).map(|index| put(&format!("k{}", batch * 128 + index), "")).collect());
    }
    let mut delete_some = |is_continuation| {
        let request = Request { is_continuation, ..Request::from_operation(delete("a..z")) };
        let response = etcd.call(&request).unwrap();
        let deleted = response.txn.unwrap().responses.remove(0).response_delete_range.unwrap();
        (deleted.deleted, response.is_partial)
    };
    assert_eq!(delete_some(false), (8192, true));
    assert_eq!(delete_some(true), (8192, true));
    assert_eq!(delete_some(false), (800 * 128 - 2 * 8192, false));
}

#[test]
fn full_memory_rejects_new_keys_unless_they_have_a_lease() {
    let (max_memory, storage) = (Some(28 << 20), StorageKind::Synced);
    let mut etcd = EtcdClient::start(ClusterSpec {
        max_cache_bytes: 256 << 10,
        storage,
        max_memory,
        ..ClusterSpec::default()
    });
    etcd.grant_lease(7, 60);
    for length in [60_000, 1000] {
        let value = "v".repeat(length);
        let mut puts = (0..200).map(|index| {
            etcd.call(&Request::from_operation(put(&format!("{length}/{index}"), &value)))
        });
        assert_eq!(puts.find_map(Result::err), Some(NO_SPACE));
    }
    etcd.write(vec![put_with_lease("lock", &"v".repeat(1000), 7)]);
    etcd.write(vec![delete("6..7")]);
    etcd.write(vec![put("k", &"v".repeat(60_000))]);
}

#[test]
fn txn_needs_permissions_for_both_branches_and_poll_omits_unreadable_keys() {
    let mut etcd = EtcdClient::new(access::cluster_with_auth(ClusterSpec::default()));
    etcd.client = ROOT;
    etcd.grant_lease(7, 60);
    let first_revision = etcd.write(vec![put("a/k", "1"), put("secret", "1")]);
    etcd.client = ALICE;
    etcd.write(vec![range("a/k", 0, 0), put("a/b/k", "2")]);
    let compare = vec![Compare { key: bytes("secret"), ..Compare::default() }];
    let nested = |txn| RequestOp { request_txn: Some(txn), ..RequestOp::default() };
    for operation in [
        range("a/..b", 0, 0),
        put("a/k", "2"),
        put_with_lease("a/b/k", "2", 7),
        delete("a/k"),
        nested(TxnRequest { compare, ..TxnRequest::default() }),
        nested(TxnRequest { failure: vec![put("secret", "2")], ..TxnRequest::default() }),
    ] {
        let request = etcd.send(request_body(&Request::from_operation(operation.clone()), None));
        assert_eq!(etcd.cluster.wait_for_outcome(request), "unsupported", "{operation:?}");
    }
    let compaction = Some(CompactionRequest { revision: first_revision });
    let request = etcd.send(request_body(&Request { compaction, ..Request::default() }, None));
    assert_eq!(etcd.cluster.wait_for_outcome(request), "unsupported");

    let initial_poll = etcd.poll("a..z", first_revision);
    assert_eq!(format_events(&initial_poll), ["Put a/k=1", "Put a/b/k=2"]);
    assert_eq!(etcd.poll("a..z", first_revision).permissions_index, initial_poll.permissions_index);
    let change =
        permission_request(&PermissionChange::SetRole { name: "alice", role: Role::default() });
    assert_eq!(access::request_as(&mut etcd.cluster, ROOT, etcd.node_id, change), "done");
    let later_poll = etcd.poll("a..z", first_revision);
    assert!(
        later_poll.events.is_empty()
            && later_poll.permissions_index != initial_poll.permissions_index
    );
}

#[test]
fn gate_can_raise_operation_limit_only_up_to_node_limit() {
    let mut etcd = EtcdClient::start(ClusterSpec::single_node());
    let mut call = |max_txn_ops, operations| {
        let response = etcd.call(&Request { max_txn_ops, ..txn(operations) })?;
        Ok(response.txn.expect("expected a transaction response").responses.len())
    };
    let puts = |count| (0..count).map(|index| put(&format!("k{index}"), "")).collect::<Vec<_>>();
    assert_eq!(call(0, puts(128)), Ok(128));
    assert_eq!(call(0, puts(129)), Err(TOO_MANY_OPS));
    assert_eq!(call(200, puts(201)), Err(TOO_MANY_OPS));
    assert_eq!(call(u32::MAX, puts(16_385)), Err(TOO_MANY_OPS));
    let deletes = (0..8191).map(|index| delete(&format!("j{index}")));
    let mixed_operations: Vec<_> = deletes.chain(puts(8192)).collect();
    assert_eq!(
        call(16_384, [&mixed_operations[..], &[put("j77", "")]].concat()),
        Err(DUPLICATE_KEY)
    );
    assert_eq!(call(16_384, [&mixed_operations[..], &[put("j", "")]].concat()), Ok(16_384));
}

#[test]
fn large_read_runs_on_executor_even_if_it_finds_no_key() {
    let mut etcd = EtcdClient::start(ClusterSpec::single_node());
    let many_ops = Request { max_txn_ops: 3000, ..txn(vec![range("a", 0, 0); 3000]) };
    let long_keys = txn(vec![range(&"a".repeat(4000), 0, 0); 10]);
    for request in [many_ops, long_keys] {
        etcd.cluster.stalled_executors.insert(1);
        let request = etcd.send(request_body(&request, None));
        etcd.cluster.run_until("a job", |cluster| cluster.node(1).executor_job.is_some());
        etcd.cluster.stalled_executors.clear();
        assert_eq!(
            EtcdResponse::parse(etcd.wait_for_response(request)).map(|response| response.code),
            Some(0)
        );
    }
}

#[test]
fn write_whose_execution_outlasts_its_timeout_still_gets_a_response() {
    const TIMEOUT_MS: u32 = 100;
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    let leader = etcd.node_id;
    etcd.write(vec![put("k1", ""), put("k2", "")]);
    etcd.cluster.stalled_executors.insert(leader);
    let deletion = request_body(&Request::from_operation(delete("k..l")), None);
    let request = etcd.cluster.send_as(CLIENT, leader, TIMEOUT_MS, deletion);
    etcd.cluster.run_ms(3 * TIMEOUT_MS);
    etcd.cluster.stalled_executors.clear();
    let responses =
        EtcdResponse::parse(etcd.wait_for_response(request)).unwrap().txn.unwrap().responses;
    assert_eq!(responses[0].response_delete_range.as_ref().unwrap().deleted, 2);
}

#[test]
fn write_sent_as_read_and_oversized_requests_are_rejected() {
    let mut etcd = EtcdClient::start(ClusterSpec::default());
    let query = [&[EXECUTE_ETCD_TAG][..], &Request::from_operation(put("a", "1")).encode_to_vec()]
        .concat()
        .into();
    let read = RequestBody::Read { consistency: Consistency::Stale, query };
    let nested = txn(vec![RequestOp::default(); 100_000]).txn;
    let oversized =
        Request::from_operation(RequestOp { request_txn: nested, ..RequestOp::default() });
    let duplicated = Request::from_operation(range("a", 0, 0)).encode_to_vec().repeat(2);
    let query = [&[EXECUTE_ETCD_TAG][..], &duplicated].concat().into();
    let merged = RequestBody::Read { consistency: Consistency::Stale, query };
    for body in [read, request_body(&oversized, None), merged] {
        assert_eq!(etcd.cluster.request(etcd.node_id, body), "bad_request");
    }
}
