//! Fuzzes the protobuf messages between the gate and a node: requests, watch polls and responses.

use bytes::{Bytes, BytesMut};
use prost::Message;
use raft_commands::etcd::messages::{KeyValue, PutRequest, RangeRequest, RequestOp};
use raft_commands::etcd::{
    self, EtcdResponse, MAX_POLL_SPANS, PollRequest, ReadLimits, ReadOutcome, Request, WriteLimits,
};
use raft_commands::redis::LocalExecutor;
use raft_model::{EntryKind, LogId};

/// Low limits, so that short inputs reach them.
const WRITE_LIMITS: WriteLimits = WriteLimits {
    max_value_bytes: 256,
    max_bytes: 4096,
    max_bytes_for_locks: 8192,
    memory_bytes: 64 << 10,
};

/// Decodes the input as each kind of message, and executes it if it is a request.
pub fn etcd_node(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);
    if let Some(poll) = PollRequest::parse(input.clone()) {
        // The limit counts all fields, and a poll may omit its three other fields.
        assert!(poll.spans.len() <= MAX_POLL_SPANS + 3);
    }
    let _ = EtcdResponse::parse(input.clone());
    let _ = EtcdResponse::parse_range(input.clone());
    if let Some(request) = Request::parse(input) {
        assert_eq!(Request::parse(request.encode_to_vec().into()).as_ref(), Some(&request));
        check_request(&request);
    }
}

fn check_request(request: &Request) {
    let mut executor = LocalExecutor::new(Box::new(()));
    // The second put of `a` gives reads at earlier revisions something to undo.
    for key in ["a", "b", "c", "a"] {
        let put = PutRequest { key: key.into(), value: "1".into(), ..PutRequest::default() };
        let put = RequestOp { request_put: Some(put), ..RequestOp::default() };
        assert_eq!(execute(&mut executor, &Request::from_operation(put)).code, 0);
    }
    let keys_before = all_keys(&executor);
    if request.is_read_only() {
        read(&executor, request);
    }
    let is_rejected = execute(&mut executor, request).into_result().is_err();
    if is_rejected || request.is_read_only() {
        assert_eq!(all_keys(&executor), keys_before, "{request:?} has changed keys");
    }
}

/// Executes a request as a leader does, and applies its entry as a follower does.
fn execute(executor: &mut LocalExecutor, request: &Request) -> EtcdResponse {
    let mut state = executor.machine.view();
    let applied = executor.machine.applied();
    let id_and_time = (LogId::new(applied.term, applied.index.next()), executor.log_time);
    let execution = etcd::execute(&mut state, id_and_time, (None, None), request, &WRITE_LIMITS);
    let (_, stored_response) = executor.apply(EntryKind::COMMAND, &execution.command);
    assert_eq!(
        executor.machine.state_hash(),
        state.state_hash(),
        "the logged effects are incomplete"
    );
    let response = execution.response.map_or(stored_response, Bytes::from);
    EtcdResponse::parse(response).expect("the gate must be able to decode the response")
}

fn read(executor: &LocalExecutor, request: &Request) -> EtcdResponse {
    let limits = ReadLimits { is_on_event_loop: false, memory_bytes: usize::MAX };
    let response = match etcd::read(&executor.machine.view(), request, limits) {
        ReadOutcome::Complete(response) => Bytes::from(response),
        ReadOutcome::Chunked(mut chunks) => {
            let mut response = BytesMut::new();
            while chunks.remaining_bytes() > 0 {
                chunks.write_next_chunk(&mut response);
            }
            response.freeze()
        }
        other => panic!("{other:?}"),
    };
    EtcdResponse::parse(response).expect("the gate must be able to decode the response")
}

fn all_keys(executor: &LocalExecutor) -> Vec<KeyValue> {
    let full_range =
        RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let full_range = RequestOp { request_range: Some(full_range), ..RequestOp::default() };
    let mut txn =
        read(executor, &Request::from_operation(full_range)).txn.expect("the range is valid");
    txn.responses.remove(0).response_range.expect("expected a range response").kvs
}
