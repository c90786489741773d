//! The protobuf between the gate and a node: requests of etcd, polls, and answers.

use bytes::{Bytes, BytesMut};
use prost::Message;
use raft_commands::etcd::messages::{KeyValue, PutRequest, RangeRequest, RequestOp};
use raft_commands::etcd::{
    self, Answer, Environment, MAX_SPANS, Poll, ReadLimits, ReadOutcome, Request,
};
use raft_commands::redis::Local;
use raft_model::{EntryKind, LogId};

/// Small, so that short inputs reach the limits.
const ENVIRONMENT: Environment = Environment {
    max_value_bytes: 256,
    max_bytes: 4096,
    max_bytes_for_locks: 8192,
    memory_bytes: 64 << 10,
};

/// Reads the input as each kind of message, and executes it if it is a request.
pub fn etcd_node(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);
    if let Some(poll) = Poll::read(input.clone()) {
        // The limit counts all fields, and a poll may omit its three others.
        assert!(poll.spans.len() <= MAX_SPANS + 3);
    }
    let _ = Answer::read(input.clone());
    let _ = Answer::read_range(input.clone());
    if let Some(request) = Request::read(input) {
        assert_eq!(Request::read(request.encode_to_vec().into()).as_ref(), Some(&request));
        run(&request);
    }
}

fn run(request: &Request) {
    let mut local = Local::new(Box::new(()));
    // The second put of `a` gives reads at earlier revisions something to undo.
    for key in ["a", "b", "c", "a"] {
        let put = PutRequest { key: key.into(), value: "1".into(), ..PutRequest::default() };
        let put = RequestOp { request_put: Some(put), ..RequestOp::default() };
        assert_eq!(execute(&mut local, &Request::of(put)).code, 0);
    }
    let before = all_keys(&local);
    if request.is_read() {
        read(&local, request);
    }
    let is_refused = execute(&mut local, request).checked().is_err();
    if is_refused || request.is_read() {
        assert_eq!(all_keys(&local), before, "{request:?} has changed keys");
    }
}

/// Executes a request as a leader does, and applies its entry as a follower does.
fn execute(local: &mut Local, request: &Request) -> Answer {
    let mut state = local.machine.view();
    let applied = local.machine.applied();
    let entry = (LogId::new(applied.term, applied.index.next()), local.log_time);
    let execution = etcd::execute(&mut state, entry, (None, None), request, &ENVIRONMENT);
    let (_, stored_answer) = local.apply(EntryKind::COMMAND, &execution.command);
    assert_eq!(local.machine.state_hash(), state.state_hash(), "the effects aren't all");
    let answer = execution.answer.map_or(stored_answer, Bytes::from);
    Answer::read(answer).expect("the gate can read a node's answer")
}

fn read(local: &Local, request: &Request) -> Answer {
    let limits = ReadLimits { is_on_event_loop: false, memory_bytes: usize::MAX };
    let answer = match etcd::read(&local.machine.view(), request, limits) {
        ReadOutcome::Whole(answer) => Bytes::from(answer),
        ReadOutcome::InParts(mut parts) => {
            let mut answer = BytesMut::new();
            while parts.left_bytes() > 0 {
                parts.put_next(&mut answer);
            }
            answer.freeze()
        }
        other => panic!("{other:?}"),
    };
    Answer::read(answer).expect("the gate can read a node's answer")
}

fn all_keys(local: &Local) -> Vec<KeyValue> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let all = RequestOp { request_range: Some(all), ..RequestOp::default() };
    let mut txn = read(local, &Request::of(all)).txn.expect("the range is valid");
    txn.responses.remove(0).response_range.expect("it was a range").kvs
}
