//! A *worker* is a simulated client that sends the nodes what a gate would: requests that the leader's executor
//! runs. It speaks either for [Redis](super::redis) or for [etcd](super::etcd). This file has what both share:
//! the life of a request, and retries.
//!
//! A worker has one request in flight at a time. `clients.rs` carries it to the cluster, and calls this file:
//!
//! 1. [`Client::draw_work`] chooses the request. A write gets the next number of the worker's session.
//! 2. [`Client::handle_work_result`] records the answer or the failure.
//! 3. That may plan a retry: the next request is then the same write with the same number. The cluster must not
//!    execute it twice.
//!
//! All workers record their requests and answers in one [`Batches`]. When the world ends, that record is
//! compared with a replay of the committed log.

use raft_client::{Ask, Failure, Reason};
use raft_commands::redis::Call;
use raft_model::Index;
use raft_wire::{RefusalCode, ReplyBody};

use super::etcd::{EtcdWork, EtcdWorker};
use super::redis::RedisWorker;
use super::{Client, Purpose};
use crate::check::batches::{Batches, RequestId};
use crate::world::journal;
use crate::world::random::Random;
use crate::world::scenario::{Fault, Scenario};

/// Of a thousand answered writes, how many are retried as if the answer had been lost.
const RETRY_ANSWERED_PERMILLE: u64 = 50;

/// Of a thousand writes of unknown outcome, how many are retried. The worker abandons the others.
const RETRY_UNKNOWN_PERMILLE: u64 = 800;

const NANOS_PER_MICROSECOND: u64 = 1000;

/// What the request in flight asks for. The worker gets this back together with the answer.
#[derive(Clone, Debug)]
pub(super) enum Work {
    /// A batch of Redis commands that may write, or a write of etcd's API.
    Write(NumberedWrite),
    /// A batch of these Redis commands, which only read.
    Read(Vec<Call>),
    /// An increment of a shared key by a plain command of the store, which bypasses the executor.
    Increment,
    /// Any other request of a worker of etcd.
    Etcd(EtcdWork),
}

/// A write with a number in the worker's session, which lets the cluster recognise a retry.
#[derive(Clone, Debug)]
pub(super) struct NumberedWrite {
    /// The encoded request, which a retry sends again.
    pub(super) ask: Ask,
    pub(super) id: RequestId,
    /// Whether the worker has sent this write before, so that it may already have taken effect.
    pub(super) is_retry: bool,
}

/// The state that a [`Client`] has only if it is a worker.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) random: Random,
    pub(super) protocol: Protocol,
    /// The write that the next request sends again.
    planned_retry: Option<NumberedWrite>,
}

/// Whose requests a worker sends, and its state for drawing them.
#[derive(Debug)]
pub(super) enum Protocol {
    Redis(RedisWorker),
    Etcd(Box<EtcdWorker>),
}

impl Worker {
    /// Creates the worker of the client with this index.
    pub(super) fn new(scenario: &Scenario, index: usize) -> Worker {
        // The workers of etcd are the last of all clients.
        let first_of_etcd = scenario.all_clients() - scenario.workers_of(Fault::Etcd);
        let protocol = if index < first_of_etcd {
            Protocol::Redis(RedisWorker::new(index))
        } else {
            Protocol::Etcd(Box::new(EtcdWorker::new(scenario, index)))
        };
        let random = Random::stream(scenario.seed, &format!("worker {index}"));
        Worker { random, protocol, planned_retry: None }
    }

    /// Now and then plans to send an answered write again, as if its answer had been lost.
    /// Returns whether it has planned that.
    pub(super) fn maybe_retry_answered(&mut self, write: NumberedWrite) -> bool {
        let will_retry = self.random.permille(RETRY_ANSWERED_PERMILLE);
        if will_retry {
            self.plan_retry(write);
        }
        will_retry
    }

    fn plan_retry(&mut self, mut write: NumberedWrite) {
        write.is_retry = true;
        self.planned_retry = Some(write);
    }
}

impl Client {
    pub(super) fn worker(&mut self) -> &mut Worker {
        self.worker.as_mut().expect("it is a worker")
    }

    /// Draws the worker's next request.
    pub(super) fn draw_work(&mut self, batches: &mut Batches) -> (Ask, Purpose) {
        if let Some(write) = self.worker().planned_retry.take() {
            let ask = write.ask.clone();
            // The answer may be that of the first attempt, from an entry of any age.
            return (ask, Purpose::Work { work: Work::Write(write), min_index: Index::ZERO });
        }
        let Some((session_name, _)) = self.session.clone() else {
            // The worker has no session, so this request begins one.
            return self.draw_opening();
        };
        match self.worker().protocol {
            Protocol::Redis(_) => self.draw_redis(session_name, batches),
            Protocol::Etcd(_) => self.draw_etcd(session_name, &mut batches.revisions),
        }
    }

    /// Returns the id of the write that the client library (`self.numbering`) has just numbered. The library
    /// keeps its counter to itself, so `self.number` counts along. Call this once for each such write.
    pub(super) fn take_request_id(&mut self, session_name: Vec<u8>) -> RequestId {
        let number = self.number;
        self.number += 1;
        (session_name, number)
    }

    /// Records how the request in flight has ended. A wrong answer becomes the client's finding.
    pub(super) fn handle_work_result(
        &mut self,
        now_nanos: u64,
        work: Work,
        min_index: Index,
        result: Result<ReplyBody, Failure>,
        batches: &mut Batches,
    ) {
        let body = match result {
            Ok(body) => body,
            Err(failure) => return self.handle_work_failure(work, &failure, batches),
        };
        self.count_answer(now_nanos / NANOS_PER_MICROSECOND);
        let answered_as_of = match self.worker().protocol {
            Protocol::Redis(_) => self.handle_redis_answer(now_nanos, work, body, batches),
            Protocol::Etcd(_) => self.handle_etcd_answer(work, body, &mut batches.revisions),
        };
        self.finding = answered_as_of.and_then(|index| check_freshness(index, min_index)).err();
    }

    /// Takes the failure of a request. A write of unknown outcome is usually retried, unless the feature level
    /// forbids it. Any other request is dropped.
    fn handle_work_failure(&mut self, work: Work, failure: &Failure, batches: &mut Batches) {
        self.check_refusal(failure);
        let Work::Write(write) = work else { return };
        // The refusal of a retry proves nothing, since an earlier attempt may have taken effect.
        let has_no_effect = matches!(failure, Failure::Refused(_)) && !write.is_retry;
        if failure.is_by_end_of_session() {
            // The write can't be retried without its session. The next request begins a new one.
            self.session = None;
        } else if has_no_effect {
            batches.refused.insert(write.id);
            self.maybe_end_session();
        } else if lacks_feature_level(failure) {
            // The level may never rise. A worker that kept retrying would never be served.
        } else if self.worker().random.permille(RETRY_UNKNOWN_PERMILLE) {
            self.worker().plan_retry(write);
        }
    }

    /// Workers send only valid requests, so a node that calls one bad or unsupported is a finding. The
    /// exception is a cluster that hasn't reached the request's feature level yet.
    fn check_refusal(&mut self, failure: &Failure) {
        if let Failure::Refused(refused) = failure
            && let Reason::Node { code: RefusalCode::Unsupported | RefusalCode::BadRequest, text } =
                &refused.reason
            && !failure.may_have_ended_node()
        {
            if lacks_feature_level(failure) {
                journal::mark("world", "a batch comes before its level");
            } else {
                self.finding = Some(format!("a worker's request is refused: {text}"));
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
fn lacks_feature_level(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    // Other refusals have the same codes on the wire.
    matches!(&refused.reason, Reason::Node { text, .. } if text.contains("needs feature level"))
}
