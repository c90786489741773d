//! A *worker* is a simulated client that sends the nodes what a gate would: requests that the leader's executor
//! runs. It speaks either for [Redis](super::redis) or for [etcd](super::etcd). This file has what both share:
//! the life of a request, and retries.
//!
//! A worker has one request in flight at a time. `clients.rs` carries it to the cluster, and calls this file:
//!
//! 1. [`SimClient::next_worker_request`] chooses the request. A write gets the next number of the worker's session.
//! 2. [`SimClient::handle_worker_result`] records the answer or the failure.
//! 3. That may plan a retry: the next request is then the same write with the same number. The cluster must not
//!    execute it twice.
//!
//! All workers record their requests and answers in one [`BatchHistory`]. When the world ends, that record is
//! compared with a replay of the committed log.

use raft_client::{ClientError, ClientRequest, RejectionReason};
use raft_commands::redis::Call;
use raft_model::Index;
use raft_wire::{RejectionCode, ReplyBody};

use super::etcd::{EtcdOp, EtcdWorker};
use super::redis::RedisWorker;
use super::{CallPurpose, SimClient};
use crate::check::redis_batches::{BatchHistory, RequestId};
use crate::simulation::random::Random;
use crate::simulation::recorder;
use crate::simulation::scenario::{Fault, Scenario};

/// Of a thousand answered writes, how many are retried as if the answer had been lost.
const RETRY_ACKED_PERMILLE: u64 = 50;

/// Of a thousand writes of unknown outcome, how many are retried. The worker abandons the others.
const RETRY_UNKNOWN_PERMILLE: u64 = 800;

const NANOS_PER_MICROSECOND: u64 = 1000;

/// What the request in flight asks for. The worker gets this back together with the answer.
#[derive(Clone, Debug)]
pub(super) enum WorkerOp {
    /// A batch of Redis commands that may write, or a write of etcd's API.
    Write(SequencedWrite),
    /// A batch of these Redis commands, which only read.
    Read(Vec<Call>),
    /// An increment of a shared key by a plain command of the store, which bypasses the executor.
    Increment,
    /// Any other request of a worker of etcd.
    Etcd(EtcdOp),
}

/// A write with a number in the worker's session, which lets the cluster recognise a retry.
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
    /// The write that the next request sends again.
    planned_retry: Option<SequencedWrite>,
}

/// Whose requests a worker sends, and its state for drawing them.
#[derive(Debug)]
pub(super) enum WorkerProtocol {
    Redis(RedisWorker),
    Etcd(Box<EtcdWorker>),
}

impl Worker {
    /// Creates the worker of the client with this index.
    pub(super) fn new(scenario: &Scenario, index: usize) -> Worker {
        // The workers of etcd are the last of all clients.
        let first_etcd_index = scenario.total_clients() - scenario.worker_count_for(Fault::Etcd);
        let protocol = if index < first_etcd_index {
            WorkerProtocol::Redis(RedisWorker::new(index))
        } else {
            WorkerProtocol::Etcd(Box::new(EtcdWorker::new(scenario, index)))
        };
        let rng = Random::stream(scenario.seed, &format!("worker {index}"));
        Worker { rng, protocol, planned_retry: None }
    }

    /// Now and then plans to send an answered write again, as if its answer had been lost.
    /// Returns whether it has planned that.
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
    pub(super) fn worker(&mut self) -> &mut Worker {
        self.worker.as_mut().expect("it is a worker")
    }

    /// Draws the worker's next request.
    pub(super) fn next_worker_request(
        &mut self,
        batches: &mut BatchHistory,
    ) -> (ClientRequest, CallPurpose) {
        if let Some(write) = self.worker().planned_retry.take() {
            let request = write.request.clone();
            // The answer may be that of the first attempt, from an entry of any age.
            return (
                request,
                CallPurpose::Work { work: WorkerOp::Write(write), min_index: Index::ZERO },
            );
        }
        let Some((session_name, _)) = self.session.clone() else {
            // The worker has no session, so this request begins one.
            return self.open_session_request();
        };
        match self.worker().protocol {
            WorkerProtocol::Redis(_) => self.next_redis_request(session_name, batches),
            WorkerProtocol::Etcd(_) => self.next_etcd_request(session_name, &mut batches.etcd),
        }
    }

    /// Returns the id of the write that the client library (`self.numbering`) has just numbered. The library
    /// keeps its counter to itself, so `self.seq` counts along. Call this once for each such write.
    pub(super) fn next_write_id(&mut self, session_name: Vec<u8>) -> RequestId {
        let seq = self.next_seq;
        self.next_seq += 1;
        (session_name, seq)
    }

    /// Records how the request in flight has ended. A wrong answer becomes the client's finding.
    pub(super) fn handle_worker_result(
        &mut self,
        now_nanos: u64,
        op: WorkerOp,
        min_index: Index,
        result: Result<ReplyBody, ClientError>,
        batches: &mut BatchHistory,
    ) {
        let body = match result {
            Ok(body) => body,
            Err(error) => return self.handle_worker_error(op, &error, batches),
        };
        self.count_response(now_nanos / NANOS_PER_MICROSECOND);
        let response_index = match self.worker().protocol {
            WorkerProtocol::Redis(_) => self.handle_redis_response(now_nanos, op, body, batches),
            WorkerProtocol::Etcd(_) => self.handle_etcd_response(op, body, &mut batches.etcd),
        };
        self.violation = response_index.and_then(|index| check_freshness(index, min_index)).err();
    }

    /// Takes the failure of a request. A write of unknown outcome is usually retried, unless the feature level
    /// forbids it. Any other request is dropped.
    fn handle_worker_error(
        &mut self,
        op: WorkerOp,
        error: &ClientError,
        batches: &mut BatchHistory,
    ) {
        self.check_rejection(error);
        let WorkerOp::Write(write) = op else { return };
        // The refusal of a retry proves nothing, since an earlier attempt may have taken effect.
        let has_no_effect = matches!(error, ClientError::Refused(_)) && !write.is_retry;
        if error.is_session_ended() {
            // The write can't be retried without its session. The next request begins a new one.
            self.session = None;
        } else if has_no_effect {
            batches.rejected.insert(write.id);
            self.maybe_end_session();
        } else if is_feature_level_error(error) {
            // The level may never rise. A worker that kept retrying would never be served.
        } else if self.worker().rng.permille(RETRY_UNKNOWN_PERMILLE) {
            self.worker().plan_retry(write);
        }
    }

    /// Workers send only valid requests, so a node that calls one bad or unsupported is a finding. The
    /// exception is a cluster that hasn't reached the request's feature level yet.
    fn check_rejection(&mut self, error: &ClientError) {
        if let ClientError::Refused(rejection) = error
            && let RejectionReason::Node {
                code: RejectionCode::Unsupported | RejectionCode::BadRequest,
                text,
            } = &rejection.reason
            && !error.may_have_crashed_node()
        {
            if is_feature_level_error(error) {
                recorder::mark("world", "a batch comes before its level");
            } else {
                self.violation = Some(format!("a worker's request is refused: {text}"));
            }
        }
    }
}

/// Fails if an answer shows the state of an entry before `min_index`.
fn check_freshness(index: Index, min_index: Index) -> Result<(), String> {
    if index < min_index {
        return Err(format!(
            "a request is answered as of entry {index}, after one as of {min_index}"
        ));
    }
    Ok(())
}

/// Whether a request was refused because the cluster hasn't reached its feature level.
fn is_feature_level_error(error: &ClientError) -> bool {
    let ClientError::Refused(rejection) = error else { return false };
    // Other refusals have the same codes on the wire.
    matches!(&rejection.reason, RejectionReason::Node { text, .. } if text.contains("needs feature level"))
}
