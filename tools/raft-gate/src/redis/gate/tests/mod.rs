//! The test harness: the gate's state machine, which is backed by an in-memory store instead of a
//! cluster.

mod admin;
mod blocking;
mod commands;
mod consumers;
mod differential;
mod limits;
mod order;
mod overload;
mod pipelines;
mod probes;
mod replica_role;
mod scripts;
mod tracking;
mod transactions;
mod users;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_client::{
    ClientAuth, ClientError, RejectedError, RejectionReason, UnknownOutcomeError,
    UnknownOutcomeReason,
};
use raft_commands::lua::ThreadRunner;
use raft_commands::redis::{AbortError, LocalExecutor, Reply, ScriptEngine, ScriptInvocation};
use raft_model::{EntryKind, LogTime, Time};
use raft_state::kv::{Command, TransactionBuilder};
use raft_wire::{RejectionCode, ReplyBody};

use super::types::ClientId;
use super::{Batch, BatchKind, ClockReading, Gate, GateSettings, UserId, WorkItem};
use crate::login_policy::LoginPolicy;

/// Replaces Lua in tests that run thousands of scripts. A script is a list of commands separated by
/// `&`, each with comma-separated arguments. It returns the commands' replies.
struct FakeScriptEngine;

impl ScriptEngine for FakeScriptEngine {
    fn run(
        &mut self,
        script: &ScriptInvocation<'_>,
        call: &mut dyn FnMut(&[Bytes]) -> Result<Reply, AbortError>,
    ) -> Result<Reply, AbortError> {
        let replies = script.source.split(|byte| *byte == b'&').map(|command| {
            call(&Vec::from_iter(command.split(|byte| *byte == b',').map(Bytes::copy_from_slice)))
        });
        replies.collect::<Result<_, _>>().map(Reply::Array)
    }
}

/// A gate, and an in-memory node that executes its requests synchronously.
struct Harness {
    gate: Gate,
    node: LocalExecutor,
    /// The node stops after this many calls, so that the gate must resend the rest.
    max_calls_per_batch: usize,
    /// The cached `RAFT.ONCE` responses, by session name and sequence number.
    once_responses: BTreeMap<(Bytes, u64), ReplyBody>,
    now: ClockReading,
}

impl Harness {
    fn new() -> Harness {
        let now =
            ClockReading { time: Time::from_nanos(1_000_000_000), unix_millis: 1_700_000_000_000 };
        let settings = GateSettings {
            timeout: Duration::from_secs(3),
            max_value_bytes: Some(1 << 20),
            max_client_memory: 512 << 20,
            allows_flush: true,
            login_policy: LoginPolicy::Automatic,
            auth: ClientAuth::new(),
            port: 6379,
            sentinel: Default::default(),
            etcd_metrics: None,
        };
        let mut gate = Gate::new(settings, now);
        gate.clients.number_from_one();
        let mut node = LocalExecutor::new(Box::new(ThreadRunner::new()));
        node.log_time = LogTime(now.time.as_nanos());
        Harness {
            gate,
            node,
            max_calls_per_batch: usize::MAX,
            once_responses: BTreeMap::new(),
            now,
        }
    }

    fn with_client() -> (Harness, ClientId) {
        let mut harness = Harness::new();
        let client = harness.connect();
        (harness, client)
    }

    fn connect(&mut self) -> ClientId {
        self.gate.connect("test".to_owned())
    }

    /// Advances the clocks, including log time, without firing the gate's timers.
    fn advance_clock(&mut self, duration: Duration) {
        self.node.advance_time(duration);
        self.now.time = self.now.time + duration;
        self.now.unix_millis += duration.as_millis() as i64;
    }

    /// Advances the clocks, and then fires the gate's timeouts and timers.
    fn advance_time(&mut self, duration: Duration) {
        self.advance_clock(duration);
        self.gate.handle_timeouts(self.now);
    }

    /// Sends bytes from a client, runs all resulting work, and returns the client's replies.
    fn send(&mut self, client: ClientId, bytes: &[u8]) -> String {
        self.feed(client, bytes);
        self.run_and_read(client)
    }

    /// Runs all pending work, and returns the client's replies.
    fn run_and_read(&mut self, client: ClientId) -> String {
        while self.step() {}
        self.read_replies(client)
    }

    /// Takes the replies that a client has received so far.
    fn read_replies(&mut self, client: ClientId) -> String {
        self.gate.clients[client.slot].on_caught_up();
        self.take_output(client)
    }

    /// Like `read_replies`, but the gate isn't notified that the replies were written, so the
    /// pipeline continues.
    fn take_output(&mut self, client: ClientId) -> String {
        String::from_utf8_lossy(&self.gate.clients[client.slot].output.split()).into_owned()
    }

    /// Sends a command, and returns its reply.
    fn call(&mut self, client: ClientId, args: &[&str]) -> String {
        self.send(client, &encode_request(args))
    }

    /// Delivers bytes from a client and starts its requests. The node executes nothing yet.
    fn feed(&mut self, client: ClientId, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.gate
                .clients
                .receive(client.slot, &mut bytes, &mut [0; 1 << 12], self.now.time)
                .unwrap();
            self.gate.serve(client.slot, self.now);
            self.serve_woken();
        }
    }

    /// Buffers these bytes, and serves the client for a single iteration.
    fn serve_once(&mut self, client: ClientId, mut bytes: &[u8]) {
        self.gate.clients[client.slot].input.fill(&mut bytes, &mut [0; 1 << 16]).unwrap();
        self.gate.serve(client.slot, self.now);
    }

    /// Executes `work`, and delivers the response to the gate.
    fn complete(&mut self, work: WorkItem) {
        let response = self.execute(&work);
        self.gate.handle_response(work, Ok(response), self.now);
    }

    /// Executes one work item. Returns whether there was one.
    fn step(&mut self) -> bool {
        self.serve_woken();
        let Some(work) = self.next_work() else { return false };
        let result = self.authorize(&work).map(|()| self.execute(&work));
        self.gate.handle_response(work, result, self.now);
        self.serve_woken();
        true
    }

    /// Takes the next work item of any user.
    fn next_work(&mut self) -> Option<WorkItem> {
        let users =
            [vec![UserId::GATE], self.gate.users_with_unsent_batches(UserId::GATE)].concat();
        users.into_iter().find_map(|user| {
            let work =
                self.gate.poll_write(user, |_| Some(0)).or_else(|| self.gate.poll_read(user));
            work.inspect(|work| assert_eq!(work.user(), user))
        })
    }

    /// Serves each client that the gate has woken.
    fn serve_woken(&mut self) {
        while let Some(client) = self.gate.clients.pop_woken() {
            if self.gate.clients.client_mut(client).is_some() {
                self.gate.serve(client.slot, self.now);
            }
        }
    }

    /// Executes a work item on the node, and returns the response.
    fn execute(&mut self, work: &WorkItem) -> ReplyBody {
        let permissions = self.node.machine.permissions();
        let user = self.gate.clients.users().get(work.user()).filter(|_| permissions.is_enabled());
        self.node.env.roles = user.and_then(|user| permissions.user_roles(&user.name));
        let response = match work {
            WorkItem::Batch(batch @ Batch { session_seq: Some(session_seq), .. }) => {
                if !self.once_responses.contains_key(session_seq) {
                    let response = self.commit(batch);
                    self.once_responses.insert(session_seq.clone(), response);
                }
                return self.once_responses[session_seq].clone();
            }
            WorkItem::Batch(
                batch @ Batch { kind: BatchKind::Direct | BatchKind::Executed, .. },
            ) => {
                return self.commit(batch);
            }
            WorkItem::Batch(batch) => self.node.read(&self.truncated_calls(batch)),
            WorkItem::Logins(logins) => {
                let mut query = Vec::new();
                let mut response = BytesMut::new();
                logins.query.encode(&mut query);
                self.node.machine.query(&query, &mut response).unwrap();
                response.freeze()
            }
        };
        let read_index = self.node.machine.applied().index;
        let log_time = self.node.log_time;
        ReplyBody::Answer {
            read_index,
            log_time,
            heard_ago: Some(Duration::ZERO),
            answer: response,
        }
    }

    fn truncated_calls(&self, batch: &Batch) -> raft_commands::redis::Batch {
        let mut calls = batch.calls.clone();
        calls.calls.truncate(self.max_calls_per_batch);
        calls
    }

    fn commit(&mut self, batch: &Batch) -> ReplyBody {
        if batch.kind == BatchKind::Direct {
            return self.transact(&batch.transaction);
        }
        let (at, response) = self.node.execute(None, &self.truncated_calls(batch));
        ReplyBody::Done { at, answer: response }
    }

    fn transact(&mut self, transaction: &TransactionBuilder) -> ReplyBody {
        let mut command = Vec::new();
        let transaction = transaction.transaction().unwrap();
        Command::Transact { session: None, transaction }.encode(&mut command);
        let (at, response) = self.node.apply(EntryKind::COMMAND, &command);
        ReplyBody::Done { at, answer: response }
    }

    /// Runs all pending batches, and returns their kinds.
    fn run_batches(&mut self) -> Vec<BatchKind> {
        let mut kinds = Vec::new();
        while let Some(WorkItem::Batch(batch)) = self.next_work() {
            kinds.push(batch.kind);
            self.complete(WorkItem::Batch(batch));
            self.serve_woken();
        }
        kinds
    }
}

/// Sends the requests of each case, and asserts the replies. In the expected text, spaces stand for
/// line endings.
#[track_caller]
fn check_replies(harness: &mut Harness, client: ClientId, cases: &[(&str, &str)]) {
    for (command, expected) in cases {
        let actual =
            harness.send(client, &encode_pipeline(command)).trim_end().replace("\r\n", " ");
        assert_eq!(actual, *expected, "{command}");
    }
}

/// Encodes a request as a RESP array.
fn encode_request(args: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend(format!("${}\r\n{arg}\r\n", arg.len()).bytes());
    }
    bytes
}

/// Encodes semicolon-separated requests with space-separated arguments.
fn encode_pipeline(text: &str) -> Vec<u8> {
    text.split("; ")
        .flat_map(|command| encode_request(&command.split(' ').collect::<Vec<_>>()))
        .collect()
}

fn concat_args<'a>(prefix: &[&'a str], rest: &'a [String]) -> Vec<&'a str> {
    prefix.iter().copied().chain(rest.iter().map(String::as_str)).collect()
}

fn rejected_error(reason: RejectionReason) -> ClientError {
    ClientError::Refused(Box::new(RejectedError { reason, tried: Vec::new() }))
}

fn denied_error(text: &str) -> ClientError {
    rejected_error(RejectionReason::Node {
        code: RejectionCode::Unsupported,
        text: text.to_owned(),
    })
}

/// The cluster has no memory for more data.
fn memory_full_error() -> ClientError {
    let text = "no memory is left for more data: x; nothing was written".to_owned();
    rejected_error(RejectionReason::Node { code: RejectionCode::DiskFull, text })
}

/// The cluster's response was lost.
fn unknown_outcome_error() -> ClientError {
    let reason = UnknownOutcomeReason::TimedOut(Duration::from_secs(3));
    ClientError::Unknown(Box::new(UnknownOutcomeError { doubt: reason, tried: Vec::new() }))
}
