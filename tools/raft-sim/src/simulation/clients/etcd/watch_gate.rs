//! A simulated gate that serves watches to a few [`WatchClient`]s. It runs the real [`WatchFeed`]
//! of `raft-gate`, which implements the watch logic without sockets or clocks.
//!
//! The gate has no connection of its own. It belongs to a worker, which forwards the gate's
//! requests to the nodes one at a time. Each request is a [`GateTask`], and moves through three
//! fields:
//!
//! 1. `pending`: the feed or a client needs a response from the cluster.
//! 2. `in_flight`: [`WatchGate::next_request`] has picked the task at random and given it to the
//!    worker.
//! 3. `completed`: [`WatchGate::handle_response`] has received the response, or the request has
//!    failed.
//!
//! A later random step delivers the result to the feed. So the feed sees its jobs overlap and
//! complete out of order, as they do on a real gate's connections, although the worker has only one
//! request in flight.

use std::fmt;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use prost::Message;
use raft_client::ClientRequest;
use raft_commands::etcd::error::{EtcdError, NO_LEADER, TIMED_OUT};
use raft_commands::etcd::messages::ResponseHeader;
use raft_commands::etcd::{EtcdResponse, KeySpan, PollResponse};
use raft_gate::simulation::watch::{
    Backlog, FeedJob, JobRequest, JobResult, Quota, Serial, WatchFeed, access_check_request,
};
use raft_model::{Index, Time};
use raft_wire::{Consistency, ReplyBody};

use super::watch_client::WatchClient;
use crate::check::etcd_history::{EtcdHistory, EtcdObservation};
use crate::simulation::random::Random;
use crate::simulation::scenario::Scenario;

/// The share of the worker's requests that go to the gate while it has pending tasks.
const GATE_REQUEST_PERMILLE: u64 = 850;

/// The share of responses that the gate drops, as if its connection had broken.
const RESPONSE_LOSS_PERMILLE: u64 = 20;

/// The maximum number of steps that the gate and its clients take before each worker request.
const MAX_STEPS_PER_REQUEST: u64 = 16;

const MAX_CLIENTS: u64 = 3;

/// The size range of an outbox, which buffers a stream's messages for its client. Outboxes are
/// small, so that slow clients fall behind.
const OUTBOX_BYTES: (u64, u64) = (128, 16 << 10);

/// The range by which the feed's clock advances per request. That clock only paces notifications.
/// It runs faster than simulated time, so that a short run covers their long intervals.
const CLOCK_STEP_MS: (u64, u64) = (5, 5_000);

/// Work for which the gate must query the cluster.
enum GateTask {
    /// A poll for changes, or a repeated access check for watched keys.
    FeedJob(FeedJob),
    /// The client of this stream wants to watch these keys. The gate must check its access first.
    CreateWatch(Serial, KeySpan),
    /// The client of this stream has requested a progress notification, which needs the cluster's
    /// revision.
    Progress(Serial),
}

/// The cluster's response to a task.
enum TaskResponse {
    /// The response to a poll.
    Changes(PollResponse),
    /// The response to any other task. These tasks are all access checks, whose header carries the
    /// revision.
    Header(ResponseHeader),
}

pub(super) struct WatchGate {
    rng: Random,
    /// The feed's own clock: see [`CLOCK_STEP_MS`].
    now: Time,
    /// A restart of the gate replaces the feed.
    feed: WatchFeed,
    /// The gate's limit on the number of watches. It is never reached here.
    quota: Arc<Quota>,
    /// Counts and limits the bytes in all outboxes.
    backlog: Arc<Backlog>,
    clients: Vec<WatchClient>,
    pending: Vec<GateTask>,
    /// The task of the latest request, until its response arrives or the next request starts.
    in_flight: Option<GateTask>,
    /// The id of the gate's latest request. Ids are consecutive and start at 1.
    last_request_id: u64,
    /// The tasks whose results haven't been delivered to the feed yet.
    completed: Vec<(GateTask, Result<TaskResponse, EtcdError>)>,
}

impl WatchGate {
    /// Creates the gate for the client with this index. Only the last worker has one.
    pub(super) fn for_client(scenario: &Scenario, client_index: usize) -> Option<WatchGate> {
        if client_index + 1 != scenario.total_clients() {
            return None;
        }
        let mut rng = Random::stream(scenario.seed, "watches of etcd");
        let outbox_bytes = rng.log_uniform(OUTBOX_BYTES.0, OUTBOX_BYTES.1) as usize;
        let backlog_bytes = outbox_bytes * rng.log_uniform(1, 16) as usize;
        let backlog = Arc::new(Backlog::new(backlog_bytes, outbox_bytes));
        let mut feed = WatchFeed::new(Arc::clone(&backlog));
        let mut clients = Vec::new();
        for _ in 0..rng.between(1, MAX_CLIENTS) {
            let mut client = WatchClient::connect(&mut feed, &mut rng);
            client.add_watch(&mut rng, Index::ZERO);
            clients.push(client);
        }
        Some(WatchGate {
            rng,
            now: Time::ZERO,
            feed,
            quota: Quota::new(usize::MAX),
            backlog,
            clients,
            pending: Vec::new(),
            in_flight: None,
            last_request_id: 0,
            completed: Vec::new(),
        })
    }

    /// Runs a few random steps of the gate and its clients. Returns the gate's next request and its
    /// id, or `None` if the worker should send a request of its own.
    pub(super) fn next_request(
        &mut self,
        history: &mut EtcdHistory,
    ) -> Option<(ClientRequest, u64)> {
        // The worker doesn't report errors, so a task that is still in flight has failed.
        if let Some(task) = self.in_flight.take() {
            self.completed.push((task, Err(TIMED_OUT)));
        }
        self.now = self.now
            + Duration::from_millis(self.rng.log_uniform(CLOCK_STEP_MS.0, CLOCK_STEP_MS.1));
        for _ in 0..self.rng.between(1, MAX_STEPS_PER_REQUEST) {
            self.step(history);
            self.collect_tasks();
        }
        if !self.rng.permille(GATE_REQUEST_PERMILLE) {
            return None;
        }
        let task = remove_random(&mut self.pending, &mut self.rng)?;
        let request = task.to_request();
        self.in_flight = Some(task);
        self.last_request_id += 1;
        Some((request, self.last_request_id))
    }

    /// Handles the response to request `request_id`. Returns the log index that the response
    /// reflects.
    pub(super) fn handle_response(
        &mut self,
        request_id: u64,
        body: ReplyBody,
        history: &mut EtcdHistory,
    ) -> Result<Index, String> {
        let ReplyBody::Answer { read_index, answer: payload, .. } = body else {
            return Err(format!("unexpected response to a gate's query: {body:?}"));
        };
        // Ignore a response to an earlier request: its task has already been treated as timed out.
        let Some(task) = self.in_flight.take_if(|_| request_id == self.last_request_id) else {
            return Ok(read_index);
        };
        let response =
            if let GateTask::FeedJob(FeedJob { request: JobRequest::Poll(poll), .. }) = &task {
                let changes = PollResponse::decode(payload).map_err(|error| error.to_string())?;
                super::mark_previous_values(&changes);
                history.record(read_index, EtcdObservation::Polled(poll.clone(), changes.clone()));
                TaskResponse::Changes(changes)
            } else {
                let header = EtcdResponse::parse(payload)
                    .and_then(|payload| payload.into_result().ok()?.header);
                TaskResponse::Header(header.ok_or("a gate's access check failed")?)
            };
        let is_lost = self.rng.permille(RESPONSE_LOSS_PERMILLE);
        self.completed.push((task, if is_lost { Err(TIMED_OUT) } else { Ok(response) }));
        Ok(read_index)
    }

    /// Performs one random action. Actions that create tasks are rare, because each worker request
    /// carries only one task, so tasks would otherwise pile up.
    fn step(&mut self, history: &mut EtcdHistory) {
        let WatchGate { feed, rng, clients, .. } = self;
        let client_index = rng.below(clients.len() as u64) as usize;
        let client = &mut clients[client_index];
        match rng.below(1000) {
            0..20 => client.add_watch(rng, history.last_observed_index()),
            20..26 => client.cancel_random_watch(feed, rng),
            26..36 => self.pending.push(GateTask::Progress(client.stream_id)),
            // The client's connection breaks.
            36..39 => {
                feed.close_stream(client.stream_id);
                client.resume(feed);
            }
            // The client disconnects permanently, and a new client replaces it.
            39 => {
                feed.close_stream(client.stream_id);
                *client = WatchClient::connect(feed, rng);
            }
            40 => self.restart(history),
            41..500 => self.deliver_random_result(),
            _ => {
                if client.should_read(rng) {
                    client.read_responses(feed, history);
                }
            }
        }
    }

    /// Shuts down or kills the gate. Its clients resume their watches on a new instance.
    fn restart(&mut self, history: &mut EtcdHistory) {
        let is_graceful = self.rng.flip_coin();
        if is_graceful {
            // Unlike a kill, a graceful shutdown lets the clients read their last messages.
            for client in &mut self.clients {
                // Clients resume after any error, so this needn't be the error that a real shutdown
                // sends.
                self.feed.end_stream(client.stream_id, NO_LEADER);
                client.read_responses(&mut self.feed, history);
            }
        }
        self.feed = WatchFeed::new(Arc::clone(&self.backlog));
        self.pending.clear();
        self.completed.clear();
        for client in &mut self.clients {
            client.resume(&mut self.feed);
        }
    }

    /// Adds new tasks from the feed and the clients to `pending`.
    fn collect_tasks(&mut self) {
        while let Some(job) = self.feed.next_job(Waker::noop()) {
            self.pending.push(GateTask::FeedJob(job));
        }
        for client in &mut self.clients {
            if let Some(watch) = client.start_access_check() {
                let span = KeySpan { key: watch.key.clone(), range_end: watch.range_end.clone() };
                self.pending.push(GateTask::CreateWatch(client.stream_id, span));
            }
        }
    }

    /// Delivers the result of a random completed task to the feed.
    fn deliver_random_result(&mut self) {
        let Some(completed) = remove_random(&mut self.completed, &mut self.rng) else { return };
        match completed {
            (GateTask::FeedJob(job), response) => {
                let result = to_job_result(&job.request, response);
                self.feed.finish_job(job, result, self.now);
            }
            (GateTask::CreateWatch(stream_id, _), Ok(TaskResponse::Header(header))) => {
                self.feed.observe_header(&header);
                // The stream may have ended meanwhile.
                let client = self.clients.iter_mut().find(|client| client.stream_id == stream_id);
                if let Some(client) = client {
                    let revision = header.revision.cast_unsigned();
                    client.create_watch(&mut self.feed, revision, self.quota.try_acquire());
                }
            }
            (GateTask::Progress(stream_id), Ok(TaskResponse::Header(header))) => {
                self.feed.observe_header(&header);
                self.feed.request_progress(stream_id, header.revision.cast_unsigned());
            }
            // The access check for a client's request has failed. The gate retries it until it
            // succeeds.
            (task, _) => self.pending.push(task),
        }
    }
}

impl fmt::Debug for WatchGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchGate")
            .field("last_request_id", &self.last_request_id)
            .finish_non_exhaustive()
    }
}

impl GateTask {
    /// Builds the request to the cluster: either a poll or an access check.
    fn to_request(&self) -> ClientRequest {
        let span = match self {
            GateTask::FeedJob(job) => match &job.request {
                JobRequest::Poll(poll) => return ClientRequest::poll(poll),
                // The worker may read all keys, so checking one range is enough.
                JobRequest::CheckAccess(spans) => spans.first().cloned(),
            },
            GateTask::CreateWatch(_, span) => Some(span.clone()),
            // An access check without keys still returns the revision.
            GateTask::Progress(_) => None,
        };
        ClientRequest::etcd_read(&access_check_request(span), Consistency::Linearizable)
            .expect("the request is small")
    }
}

/// Converts a response into the feed's result type. A single access check is used for all of the
/// job's key ranges.
fn to_job_result(request: &JobRequest, response: Result<TaskResponse, EtcdError>) -> JobResult {
    match (request, response) {
        (JobRequest::Poll(_), Ok(TaskResponse::Changes(changes))) => JobResult::Poll(Ok(changes)),
        (JobRequest::Poll(_), Err(error)) => JobResult::Poll(Err(error)),
        (JobRequest::CheckAccess(spans), Ok(TaskResponse::Header(header))) => {
            JobResult::CheckAccess(vec![Ok(header); spans.len()])
        }
        (JobRequest::CheckAccess(spans), Err(error)) => {
            JobResult::CheckAccess(vec![Err(error); spans.len()])
        }
        (_, Ok(_)) => unreachable!("a response is decoded according to its request"),
    }
}

fn remove_random<T>(items: &mut Vec<T>, rng: &mut Random) -> Option<T> {
    // Consume a random number even if there are no items. Skipping it would change the run of every
    // seed.
    let position = rng.below(items.len() as u64) as usize;
    (!items.is_empty()).then(|| items.swap_remove(position))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::simulation::{Fault, ScenarioOverrides, run};

    #[test]
    fn watch_workload_reaches_all_markers_and_is_deterministic() {
        let mut missing_markers = BTreeSet::from([
            "sends a watch of etcd events",
            "notifies a watch of etcd",
            "tells a stream of watches its progress",
            "resumes a watch of etcd",
            "ends a watch of etcd as compacted",
        ]);
        let faults = Some(vec![Fault::Etcd, Fault::Crashes]);
        let overrides = ScenarioOverrides {
            faults,
            duration: Some(Duration::from_secs(4)),
            ..ScenarioOverrides::default()
        };
        let scenarios = (0..300).map(|seed| Scenario::generate(seed, &overrides));
        for scenario in scenarios.filter(|scenario| scenario.has_fault(Fault::Etcd)) {
            let report = run(&scenario, false);
            assert_eq!(report.violation, None, "seed {}", scenario.seed);
            missing_markers.retain(|marker| !report.markers.contains_key(marker));
            if missing_markers.is_empty() {
                // Check determinism, because the feed uses hash maps, whose iteration order differs
                // between runs.
                let rerun = run(&scenario, false);
                assert_eq!((rerun.trace_hash, rerun.markers), (report.trace_hash, report.markers));
                return;
            }
        }
        panic!("no run reached {missing_markers:?}");
    }
}
