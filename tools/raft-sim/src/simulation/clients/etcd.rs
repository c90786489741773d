//! The etcd workload. A worker sends etcd API requests, as a gate does for Kubernetes. It compares
//! and writes keys, some with a lease, lists them with pagination and at past revisions, compacts,
//! and polls for changes. It also makes *native* writes, through the store's own API, to some of
//! the same keys.
//!
//! The worker has one request in flight at a time. `worker.rs` gets it from
//! [`SimClient::next_etcd_request`] and passes the response to [`SimClient::handle_etcd_response`].
//! Both record their observations in [`EtcdHistory`], which all etcd workers share, and which is
//! checked against a replay of the log at the end of the run. A revision is a log index. Throughout
//! this file, `latest` is the highest revision that any etcd worker has seen.
//!
//! One worker per run also hosts a [`WatchGate`], and interleaves that gate's requests with its
//! own.

mod watch_client;
mod watch_gate;

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use raft_client::ClientRequest;
use raft_commands::etcd::error::COMPACTED;
use raft_commands::etcd::messages::{
    CompactionRequest, Compare, CompareTarget, DeleteRangeRequest, EventType, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use raft_commands::etcd::{
    EtcdResponse, KeySpan, PollRequest, PollResponse, Request, lease_session_name,
};
use raft_model::{Index, LogTime};
use raft_state::kv::{Command, ExpiryPolicy, Operation, SessionId};
use raft_wire::{Consistency, ReplyBody};

use self::watch_gate::WatchGate;
use super::worker::{SequencedWrite, WorkerOp, WorkerProtocol};
use super::{CallPurpose, SimClient};
use crate::check::etcd_history::{ETCD_ONLY_PREFIX, EtcdHistory, EtcdObservation, MIXED_PREFIX};
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::scenario::Scenario;

/// The number of keys per prefix that etcd requests write: "y0" to "y4" ([`MIXED_PREFIX`]) and "z0"
/// to "z4" ([`ETCD_ONLY_PREFIX`]). Native writes use twice as many keys, but only the prefix "y".
const KEYS_PER_PREFIX: u64 = 5;

/// The `key` and `range_end` of reads and polls: both prefixes, the prefix "y", the prefix "z"
/// (listed twice to double its weight; "{" follows "z"), and a single key.
const KEY_RANGES: [(&str, &str); 5] = [("y", "\0"), ("y", "z"), ("z", "{"), ("z", "{"), ("z1", "")];

/// The size of each client's private range of value ids and lease ids.
const IDS_PER_CLIENT: u64 = 1_000_000;

/// A historical read, poll or compaction goes back by fewer than this many revisions.
const MAX_REVISIONS_BACK: u64 = 300;

/// The padding range for large values. About a hundred such values fill a poll response.
const LARGE_PADDING_BYTES: (u64, u64) = (8 << 10, 12 << 10);

/// The bounds of a lease's TTL.
const MIN_LEASE_MS: u64 = 1000;
const MAX_LEASE_MS: u64 = 2000;

/// The kinds of requests that the worker sends on its own behalf.
#[derive(Clone, Copy)]
enum RequestKind {
    NativeWrite,
    /// Grants or revokes a lease.
    Lease,
    Poll,
    Read(Consistency),
    /// A transaction or a compaction. Only these requests get a sequence number in the worker's
    /// session.
    SequencedWrite,
}

/// An in-flight operation other than a sequenced write.
#[derive(Clone, Debug)]
pub(super) enum EtcdOp {
    Read(Request),
    Poll(PollRequest),
    /// A native write, or a lease grant or revocation. The log replay shows its effect, so the
    /// response isn't recorded.
    Native,
    /// A request on behalf of the worker's gate, which matches the response by this id.
    GateRequest(u64),
}

/// The etcd-specific state of a worker.
#[derive(Debug)]
pub(super) struct EtcdWorker {
    rng: Random,
    /// The share of requests that are native writes.
    native_permille: u64,
    /// The share of sequenced writes that are compactions.
    compaction_permille: u64,
    /// The minimum and maximum padding of a value.
    padding_bytes: (u64, u64),
    /// The id at the start of the most recent value. It makes each value unique within the run.
    last_value_id: u64,
    /// The most recent lease, which may no longer exist. A lease is a session, so its full id
    /// includes its opening time.
    lease_id: i64,
    lease_opened_at: LogTime,
    /// The log time of the last read. The next lease is opened at that time.
    log_time: LogTime,
    /// The last key that a read returned, and its `mod_revision` at the time. Conditional updates
    /// compare against these.
    last_read_key: Bytes,
    last_read_mod_revision: i64,
    /// A key to which a native write gave a TTL. While this is set, the next etcd request is a
    /// sequenced write that puts the key, and so races with its expiry.
    expiring_key: Option<Bytes>,
    /// The request for the next page, if the last read was truncated. The next read sends it.
    next_page: Option<RangeRequest>,
    /// The revision at which to resume polling.
    next_poll_from: u64,
    /// The gate whose requests this worker forwards, if any.
    gate: Option<WatchGate>,
}

impl EtcdWorker {
    pub(super) fn new(scenario: &Scenario, client_index: usize) -> EtcdWorker {
        // This stream doesn't depend on `client_index`, so all clients of a run get the same rates.
        let mut shared_rng = Random::stream(scenario.seed, "calls of etcd");
        let first_id = (client_index as u64 + 1) * IDS_PER_CLIENT;
        // In some runs, the nodes retain more changes than one poll can return, and large values
        // fill that history. Without compactions, such a poll is served from the change journal.
        // After a compaction, it is served from the recent log entries.
        let has_long_history = scenario.has_long_history();
        let never_compacts = has_long_history && shared_rng.flip_coin();
        EtcdWorker {
            rng: Random::stream(scenario.seed, &format!("calls of etcd by {client_index}")),
            native_permille: shared_rng.log_uniform(2, 200),
            compaction_permille: if never_compacts { 0 } else { shared_rng.log_uniform(2, 100) },
            padding_bytes: if has_long_history { LARGE_PADDING_BYTES } else { (1, 64) },
            last_value_id: first_id,
            lease_id: first_id.cast_signed(),
            lease_opened_at: LogTime(0),
            log_time: LogTime(0),
            last_read_key: "z0".into(),
            last_read_mod_revision: 0,
            expiring_key: None,
            next_page: None,
            next_poll_from: 0,
            gate: WatchGate::for_client(scenario, client_index),
        }
    }

    fn choose_request_kind(&mut self, history: &EtcdHistory) -> RequestKind {
        // Native writes start only after the first etcd write has succeeded. Until then, the
        // cluster may be at a feature level at which keys have no creation index, which the model
        // requires.
        let allows_native = history.last_write_index > Index::ZERO;
        let is_native = allows_native && self.rng.permille(self.native_permille);
        let etcd_kind = if self.expiring_key.is_some() {
            RequestKind::SequencedWrite
        } else {
            match self.rng.below(100) {
                0..4 => RequestKind::Lease,
                4..20 => RequestKind::Poll,
                20..30 => RequestKind::Read(Consistency::Stale),
                30..35 => RequestKind::Read(Consistency::Lease),
                35..60 => RequestKind::Read(Consistency::Linearizable),
                _ => RequestKind::SequencedWrite,
            }
        };
        if is_native { RequestKind::NativeWrite } else { etcd_kind }
    }

    fn random_key(&mut self) -> Bytes {
        let prefix = if self.rng.flip_coin() { MIXED_PREFIX } else { ETCD_ONLY_PREFIX };
        format!("{prefix}{}", self.rng.below(KEYS_PER_PREFIX)).into()
    }

    fn next_value(&mut self) -> Bytes {
        self.last_value_id += 1;
        let padding = self.rng.log_uniform(self.padding_bytes.0, self.padding_bytes.1);
        format!("{}{}", self.last_value_id, "e".repeat(padding as usize)).into()
    }

    fn random_key_range(&mut self) -> KeySpan {
        let (key, range_end) = KEY_RANGES[self.rng.below(KEY_RANGES.len() as u64) as usize];
        KeySpan { key: key.into(), range_end: range_end.into() }
    }

    /// Returns a revision up to `latest`, biased towards recent ones.
    fn random_revision(&mut self, latest: Index) -> u64 {
        (latest.0 + 1).saturating_sub(self.rng.log_uniform(1, MAX_REVISIONS_BACK)).max(1)
    }

    /// Generates a range read. In the etcd API, revision 0 means the current revision, and limit 0
    /// means no limit.
    fn random_range_request(&mut self, latest: Index) -> RangeRequest {
        let KeySpan { key, range_end } = self.random_key_range();
        let is_historical = latest > Index::ZERO && self.rng.permille(700);
        let revision = if is_historical { self.random_revision(latest).cast_signed() } else { 0 };
        let limit = if self.rng.flip_coin() { self.rng.between(1, 4).cast_signed() } else { 0 };
        RangeRequest { key, range_end, revision, limit, ..RangeRequest::default() }
    }

    fn put_op(&mut self, key: Bytes) -> RequestOp {
        let has_lease = self.rng.permille(250);
        let lease = if has_lease { self.lease_id } else { 0 };
        let value = self.next_value();
        let prev_kv = self.rng.flip_coin();
        let put = PutRequest { key, value, lease, prev_kv, ..PutRequest::default() };
        RequestOp { request_put: Some(put), ..RequestOp::default() }
    }

    fn delete_op(&mut self, key: Bytes, range_end: Bytes) -> RequestOp {
        let delete = DeleteRangeRequest { key, range_end, prev_kv: self.rng.flip_coin() };
        RequestOp { request_delete_range: Some(delete), ..RequestOp::default() }
    }

    /// Generates a transaction or a compaction.
    fn random_write(&mut self, latest: Index) -> Request {
        if let Some(key) = self.expiring_key.take() {
            return Request::from_operation(self.put_op(key));
        }
        if latest > Index::ZERO && self.rng.permille(self.compaction_permille) {
            let revision = self.random_revision(latest).cast_signed();
            return Request {
                compaction: Some(CompactionRequest { revision }),
                ..Request::default()
            };
        }
        let key = self.random_key();
        let mut txn = TxnRequest::default();
        // A put always comes first, because it fails if its lease is gone, and the model can't roll
        // back earlier operations.
        txn.success = match self.rng.below(100) {
            0..40 => vec![self.put_op(key)],
            40..50 => vec![self.delete_op(key, Bytes::new())],
            50..55 => vec![self.delete_op(key, "z3".into())],
            55..70 => vec![self.put_op("z2".into()), self.delete_op("y2".into(), "y4".into())],
            70..80 => vec![self.put_op(key), range_op(self.random_range_request(latest))],
            // A Kubernetes-style update: put the key if it is unchanged, and otherwise read it.
            _ => {
                let key = self.last_read_key.clone();
                let mod_revision = self.last_read_mod_revision;
                let target = CompareTarget::Mod.into();
                txn.compare =
                    vec![Compare { target, key: key.clone(), mod_revision, ..Compare::default() }];
                txn.failure =
                    vec![range_op(RangeRequest { key: key.clone(), ..RangeRequest::default() })];
                vec![self.put_op(key)]
            }
        };
        Request { txn: Some(txn), ..Request::default() }
    }

    /// Generates a write through the store's native API, to keys that etcd requests also write.
    fn random_native_write(&mut self) -> ClientRequest {
        let key = format!("{MIXED_PREFIX}{}", self.rng.below(2 * KEYS_PER_PREFIX));
        let key = key.as_bytes();
        let value = self.next_value();
        let value = &value[..];
        let expiry = ExpiryPolicy::TimeToLive(Duration::from_millis(self.rng.log_uniform(1, 100)));
        let operation = match self.rng.below(4) {
            0 => Operation::Put { key, value },
            1 => Operation::Delete { key },
            _ => {
                self.expiring_key = Some(Bytes::copy_from_slice(key));
                Operation::PutFor { key, value, lifetime: expiry }
            }
        };
        ClientRequest::command(&Command::Change { session: None, operation })
            .expect("the request is small")
    }

    /// Generates a request that either revokes the worker's lease, or grants a new lease and lets
    /// the old one expire.
    fn random_lease_request(&mut self) -> ClientRequest {
        let should_revoke = self.rng.permille(300);
        if !should_revoke {
            self.lease_id += 1;
            self.lease_opened_at = self.log_time;
        }
        let id =
            SessionId { name: &lease_session_name(self.lease_id), opened_at: self.lease_opened_at };
        let timeout = Some(Duration::from_millis(self.rng.between(MIN_LEASE_MS, MAX_LEASE_MS)));
        let command = if should_revoke {
            Command::CloseSession(id)
        } else {
            Command::OpenSession { id, timeout }
        };
        ClientRequest::command(&command).expect("the request is small")
    }

    /// Generates a poll. Most polls resume where the previous one stopped, and some go back to an
    /// earlier revision.
    fn random_poll(&mut self, latest: Index) -> PollRequest {
        let from = match self.rng.below(10) {
            // A poll from 0 starts at the earliest entry whose changes the node still has.
            0 => 0,
            1..4 => self.random_revision(latest),
            _ => self.next_poll_from,
        };
        let spans = (0..self.rng.between(1, 2)).map(|_| self.random_key_range()).collect();
        PollRequest {
            from,
            spans,
            prev_kv: self.rng.permille(800),
            is_synced: self.rng.flip_coin(),
            with_origins: false,
        }
    }

    /// Handles the response to a read that was served at `read_index`, and prepares the next page and
    /// the next conditional update. `last_write_index` is the index of the last acknowledged write.
    fn handle_read_response(
        &mut self,
        request: &Request,
        etcd_response: &EtcdResponse,
        read_index: Index,
        last_write_index: Index,
    ) {
        let range_request =
            request.txn.as_ref().and_then(|txn| txn.success[0].request_range.as_ref());
        let range_request = range_request.expect("a read has one range");
        if etcd_response.message == COMPACTED.message {
            recorder::mark("world", "a revision is compacted");
        }
        let range_response = etcd_response.txn.iter().flat_map(|txn| &txn.responses).next();
        let Some(range_response) =
            range_response.and_then(|response| response.response_range.as_ref())
        else {
            return;
        };
        let last_write = last_write_index.min(read_index).0.cast_signed();
        let is_historical = (1..last_write).contains(&range_request.revision);
        if is_historical {
            recorder::mark("world", "an earlier revision is read");
        }
        let Some(last_kv) = range_response.kvs.last() else { return };
        self.last_read_key = last_kv.key.clone();
        self.last_read_mod_revision = last_kv.mod_revision;
        // The next page starts just after the last key, and is read at the same revision as this
        // page.
        self.next_page = range_response.more.then(|| RangeRequest {
            key: [&last_kv.key[..], &[0]].concat().into(),
            revision: if range_request.revision == 0 {
                read_index.0.cast_signed()
            } else {
                range_request.revision
            },
            ..range_request.clone()
        });
    }

    /// Handles a poll response: records where to resume, and sets coverage markers for rare cases.
    fn handle_poll_response(&mut self, changes: &PollResponse) {
        let applied = changes.header.as_ref().map_or(0, |header| header.revision.cast_unsigned());
        if changes.compact_revision == 0 && changes.through < applied {
            recorder::mark("world", "a poll is cut short");
        }
        // After a "compacted" response, the next poll starts at the earliest entry whose changes
        // the node still has.
        self.next_poll_from = changes.compact_revision.max(changes.through + 1);
        mark_previous_values(changes);
    }
}

/// Sets the coverage markers for the previous values that a worker or its gate has polled.
fn mark_previous_values(changes: &PollResponse) {
    for event in &changes.events {
        let Some(previous) = &event.prev_kv else { continue };
        recorder::mark("world", "a previous value is polled");
        if event.r#type() == EventType::Delete && previous.lease != 0 {
            recorder::mark("world", "the end of a leased key is polled");
        }
    }
}

impl SimClient {
    fn etcd_worker(&mut self) -> &mut EtcdWorker {
        let WorkerProtocol::Etcd(etcd) = &mut self.worker_mut().protocol else {
            unreachable!("the client is an etcd worker")
        };
        etcd
    }

    /// Returns the worker's next request, which is either its gate's or its own.
    pub(super) fn next_etcd_request(
        &mut self,
        session_name: Vec<u8>,
        history: &mut EtcdHistory,
    ) -> (ClientRequest, CallPurpose) {
        let etcd = self.etcd_worker();
        let latest = history.last_observed_index();
        // The response must reflect at least the entry at this index.
        let mut min_index = Index::ZERO;
        if let Some((client_request, request_id)) =
            etcd.gate.as_mut().and_then(|gate| gate.next_request(history))
        {
            return (
                client_request,
                CallPurpose::Worker {
                    op: WorkerOp::Etcd(EtcdOp::GateRequest(request_id)),
                    min_index,
                },
            );
        }
        let (client_request, op) = match etcd.choose_request_kind(history) {
            RequestKind::NativeWrite => (etcd.random_native_write(), EtcdOp::Native),
            RequestKind::Lease => (etcd.random_lease_request(), EtcdOp::Native),
            RequestKind::Poll => {
                let poll = etcd.random_poll(latest);
                (ClientRequest::poll(&poll), EtcdOp::Poll(poll))
            }
            RequestKind::Read(consistency) => {
                if consistency != Consistency::Stale {
                    min_index = latest;
                }
                let range =
                    etcd.next_page.take().unwrap_or_else(|| etcd.random_range_request(latest));
                let request = Request::from_operation(range_op(range));
                (
                    ClientRequest::etcd_read(&request, consistency).expect("the request is small"),
                    EtcdOp::Read(request),
                )
            }
            RequestKind::SequencedWrite => {
                let request = etcd.random_write(latest);
                let client_request = self.sequencer.build_request(|session_header| {
                    ClientRequest::etcd_write(session_header, &request)
                });
                let client_request = client_request.expect("the request is small");
                let id = self.next_write_id(session_name);
                history.sent_writes.insert(id.clone(), request);
                let write = SequencedWrite { request: client_request.clone(), id, is_retry: false };
                return (
                    client_request,
                    CallPurpose::Worker { op: WorkerOp::Write(write), min_index: latest },
                );
            }
        };
        (client_request, CallPurpose::Worker { op: WorkerOp::Etcd(op), min_index })
    }

    /// Records a response and plans any follow-up requests. Returns the log index that the response
    /// reflects.
    pub(super) fn handle_etcd_response(
        &mut self,
        op: WorkerOp,
        body: ReplyBody,
        history: &mut EtcdHistory,
    ) -> Result<Index, String> {
        let decode = |response| EtcdResponse::parse(response).ok_or("malformed etcd response");
        let (index, observation) = match (op, body) {
            (WorkerOp::Write(write), ReplyBody::Done { at, answer: response }) => {
                if write.is_retry {
                    recorder::mark("world", "a transaction is repeated");
                }
                let id = write.id.clone();
                self.worker_mut().maybe_retry_acked(write);
                history.last_write_index = history.last_write_index.max(at.index);
                (at.index, EtcdObservation::Executed(id, decode(response)?))
            }
            (
                WorkerOp::Etcd(EtcdOp::Read(request)),
                ReplyBody::Answer { read_index, log_time, answer: response, .. },
            ) => {
                let etcd = self.etcd_worker();
                let response = decode(response)?;
                etcd.log_time = log_time;
                etcd.handle_read_response(
                    &request,
                    &response,
                    read_index,
                    history.last_write_index,
                );
                (read_index, EtcdObservation::Read(request, response))
            }
            (WorkerOp::Etcd(EtcdOp::Poll(poll)), ReplyBody::Answer { answer: response, .. }) => {
                let changes = PollResponse::decode(response).map_err(|error| error.to_string())?;
                self.etcd_worker().handle_poll_response(&changes);
                let applied =
                    changes.header.as_ref().ok_or("a poll response has no header")?.revision;
                (Index(applied.cast_unsigned()), EtcdObservation::Polled(poll, changes))
            }
            (WorkerOp::Etcd(EtcdOp::GateRequest(request_id)), body) => {
                let gate = self
                    .etcd_worker()
                    .gate
                    .as_mut()
                    .expect("the request came from this worker's gate");
                return gate.handle_response(request_id, body, history);
            }
            (WorkerOp::Etcd(EtcdOp::Native), ReplyBody::Done { at, .. }) => return Ok(at.index),
            (op, body) => return Err(format!("unexpected response to {op:?}: {body:?}")),
        };
        history.record(index, observation);
        Ok(index)
    }
}

fn range_op(range: RangeRequest) -> RequestOp {
    RequestOp { request_range: Some(range), ..RequestOp::default() }
}
