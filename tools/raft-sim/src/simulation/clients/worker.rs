//! A *worker* is a simulated client that sends the same requests as the gate. The leader runs them
//! on its executor thread. A worker uses either the [Redis](super::redis) or the
//! [etcd](super::etcd) workload. This module holds what both share: the request lifecycle and
//! retries.
//!
//! A worker has one request in flight at a time. `SimClient` sends it to the cluster, and calls
//! into this module:
//!
//! 1. [`SimClient::next_worker_request`] chooses the request. A write gets the session's next
//!    sequence number.
//! 2. [`SimClient::handle_worker_result`] records the response or the error.
//! 3. If that plans a retry, the next request is the same write with the same sequence number. The
//!    cluster must not execute it twice.
//!
//! All workers record their requests and responses in a shared [`RedisBatchHistory`], which is checked
//! against a replay of the committed log at the end of the run.

use raft_client::{ClientError, ClientRequest, RejectionReason};
use raft_commands::redis::Call;
use raft_model::Index;
use raft_wire::{RejectionCode, ReplyBody};

use super::etcd::{EtcdOp, EtcdWorker};
use super::redis::RedisWorker;
use super::{CallPurpose, SimClient};
use crate::check::redis_batches::{RedisBatchHistory, RequestId};
use crate::simulation::random::Random;
use crate::simulation::scenario::{Fault, Scenario};

/// The share of acknowledged writes that are retried as if the response had been lost.
const RETRY_ACKED_PERMILLE: u64 = 50;

/// The share of writes with an unknown outcome that are retried. The rest are abandoned.
const RETRY_UNKNOWN_PERMILLE: u64 = 800;

const NANOS_PER_MICROSECOND: u64 = 1000;

/// A worker's in-flight operation, which is passed back to the worker with the response.
#[derive(Clone, Debug)]
pub(super) enum WorkerOp {
    /// A batch of Redis commands that may write, or an etcd write.
    Write(SequencedWrite),
    /// A read-only batch of Redis commands.
    Read(Vec<Call>),
    /// An increment of a shared key by a native store command, which bypasses the executor.
    Increment,
    /// Any other request from an etcd worker.
    Etcd(EtcdOp),
}

/// A write with a sequence number in the worker's session, which lets the cluster deduplicate
/// retries.
#[derive(Clone, Debug)]
pub(super) struct SequencedWrite {
    /// The encoded request, which a retry sends again.
    pub(super) request: ClientRequest,
    pub(super) id: RequestId,
    /// Whether the worker has sent this write before, so that it may already have taken effect.
    pub(super) is_retry: bool,
}

/// The state that a [`SimClient`] has only if it is a worker.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) rng: Random,
    pub(super) protocol: WorkerProtocol,
    /// The write to resend as the next request.
    planned_retry: Option<SequencedWrite>,
}

/// The protocol that a worker uses, with the state of its request generator.
#[derive(Debug)]
pub(super) enum WorkerProtocol {
    Redis(RedisWorker),
    Etcd(Box<EtcdWorker>),
}

impl Worker {
    /// Creates the worker of the client with this index.
    pub(super) fn new(scenario: &Scenario, client_index: usize) -> Worker {
        // The etcd workers have the highest client indexes.
        let first_etcd_index = scenario.total_clients() - scenario.worker_count_for(Fault::Etcd);
        let protocol = if client_index < first_etcd_index {
            WorkerProtocol::Redis(RedisWorker::new(client_index))
        } else {
            WorkerProtocol::Etcd(Box::new(EtcdWorker::new(scenario, client_index)))
        };
        let rng = Random::stream(scenario.seed, &format!("worker {client_index}"));
        Worker { rng, protocol, planned_retry: None }
    }

    /// Occasionally plans to resend an acknowledged write, as if its response had been lost.
    /// Returns whether a retry was planned.
    pub(super) fn maybe_retry_acked(&mut self, write: SequencedWrite) -> bool {
        let will_retry = self.rng.permille(RETRY_ACKED_PERMILLE);
        if will_retry {
            self.plan_retry(write);
        }
        will_retry
    }

    fn plan_retry(&mut self, mut write: SequencedWrite) {
        write.is_retry = true;
        self.planned_retry = Some(write);
    }
}

impl SimClient {
    pub(super) fn worker_mut(&mut self) -> &mut Worker {
        self.worker.as_mut().expect("the client is a worker")
    }

    pub(super) fn next_worker_request(
        &mut self,
        history: &mut RedisBatchHistory,
    ) -> (ClientRequest, CallPurpose) {
        if let Some(write) = self.worker_mut().planned_retry.take() {
            let request = write.request.clone();
            // The cluster may return the response to the first attempt, which can be arbitrarily
            // old.
            return (
                request,
                CallPurpose::Worker { op: WorkerOp::Write(write), min_index: Index::ZERO },
            );
        }
        let Some((session_name, _)) = self.session.clone() else {
            // The worker has no session, so open one first.
            return self.open_session_request();
        };
        match self.worker_mut().protocol {
            WorkerProtocol::Redis(_) => self.next_redis_request(session_name, history),
            WorkerProtocol::Etcd(_) => self.next_etcd_request(session_name, &mut history.etcd),
        }
    }

    /// Returns the id of the write to which the client library (`self.sequencer`) has just assigned
    /// a sequence number. The library's counter is private, so `self.next_seq` mirrors it. Call
    /// this exactly once per sequenced write.
    pub(super) fn next_write_id(&mut self, session_name: Vec<u8>) -> RequestId {
        let seq = self.next_seq;
        self.next_seq += 1;
        (session_name, seq)
    }

    /// Records the result of the in-flight request. The response must reflect at least the entry
    /// `min_index`. An incorrect response is stored as the client's violation.
    pub(super) fn handle_worker_result(
        &mut self,
        now_nanos: u64,
        op: WorkerOp,
        min_index: Index,
        result: Result<ReplyBody, ClientError>,
        history: &mut RedisBatchHistory,
    ) {
        let body = match result {
            Ok(body) => body,
            Err(error) => return self.handle_worker_error(op, &error, history),
        };
        self.count_response(now_nanos / NANOS_PER_MICROSECOND);
        let response_index = match self.worker_mut().protocol {
            WorkerProtocol::Redis(_) => self.handle_redis_response(now_nanos, op, body, history),
            WorkerProtocol::Etcd(_) => self.handle_etcd_response(op, body, &mut history.etcd),
        };
        self.violation = response_index.and_then(|index| check_freshness(index, min_index)).err();
    }

    /// Handles a failed request. A write with an unknown outcome is usually retried, unless the
    /// feature level is too low for it. Any other request is dropped.
    fn handle_worker_error(
        &mut self,
        op: WorkerOp,
        error: &ClientError,
        history: &mut RedisBatchHistory,
    ) {
        self.check_rejection(error);
        let WorkerOp::Write(write) = op else { return };
        // A rejected retry proves nothing, since an earlier attempt may have taken effect.
        let has_no_effect = matches!(error, ClientError::Refused(_)) && !write.is_retry;
        if error.is_session_ended() {
            // The write can't be retried without its session. The next request opens a new session.
            self.session = None;
        } else if has_no_effect {
            history.rejected_requests.insert(write.id);
            self.maybe_end_session();
        } else if self.worker_mut().rng.permille(RETRY_UNKNOWN_PERMILLE) {
            self.worker_mut().plan_retry(write);
        }
    }

    /// Reports a violation if a node rejects a request as invalid or unsupported, since workers
    /// send only valid requests.
    fn check_rejection(&mut self, error: &ClientError) {
        if let ClientError::Refused(rejection) = error
            && let RejectionReason::Node {
                code: RejectionCode::Unsupported | RejectionCode::BadRequest,
                text,
            } = &rejection.reason
            && !error.may_have_crashed_node()
        {
            self.violation = Some(format!("a worker's valid request was rejected: {text}"));
        }
    }
}

/// Fails if a response reflects a log index before `min_index`.
fn check_freshness(index: Index, min_index: Index) -> Result<(), String> {
    if index < min_index {
        return Err(format!(
            "stale response: it reflects entry {index}, but an earlier response reflected entry \
             {min_index}"
        ));
    }
    Ok(())
}
