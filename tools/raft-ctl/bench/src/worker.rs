//! A worker thread of the load generator, which drives many connections from one event loop.
//!
//! Without a rate, the load is *closed-loop*: each reply frees a slot for the next request. With a
//! rate, it is *open-loop*: requests start on a fixed schedule, however slow the replies are.
//!
//! A request that is late, retried or never sent keeps its original start time. Otherwise the
//! latencies would omit exactly the periods in which the cluster was slow (coordinated omission).

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{io, thread};

use mio::Events;
use raft_client::ReplyReader;
use raft_model::Index;

use super::connection::BenchConnection;
use super::ledger::WriteLedger;
use super::overhead::{CpuSample, GeneratorOverhead, MIN_DELAY};
use super::plan::{BenchPlan, DataGenerator};
use super::pool::ConnectionPool;
use super::request::{self, AttemptError, BenchRequest, Completion};
use super::schedule::Schedule;
use super::shared::{DRAIN_TIMEOUT, SharedState};
use super::timeline::{LatencyKind, StatsRecorder};

/// How often connections are checked, opened, and resumed after a backoff.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(10);

const MAX_POLL_TIMEOUT: Duration = Duration::from_millis(20);

/// How often to poll for replies while the next request is scheduled within a millisecond. Replies
/// in that period are noticed up to this much later.
const BUSY_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The results of a thread, other than those of its [`StatsRecorder`].
#[derive(Default)]
pub(super) struct WorkerStats {
    /// The length of the measured period.
    pub(super) duration: Duration,
    pub(super) reconnect_count: u64,
    pub(super) retry_count: u64,
    /// The number of open-loop requests that were due, but hadn't been sent when the run ended.
    pub(super) unsent_count: u64,
    pub(super) overhead: GeneratorOverhead,
    /// The last entry that was acknowledged, if watchers must reach it.
    pub(super) last_index: Index,
    /// The writes, if they are to be checked.
    pub(super) ledger: WriteLedger,
}

impl WorkerStats {
    /// Merges in the results of another worker.
    pub(super) fn merge(&mut self, other: WorkerStats) {
        self.duration = self.duration.max(other.duration);
        self.reconnect_count += other.reconnect_count;
        self.retry_count += other.retry_count;
        self.unsent_count += other.unsent_count;
        self.overhead.merge(other.overhead);
        self.last_index = self.last_index.max(other.last_index);
        self.ledger.merge(other.ledger);
    }
}

/// One thread of the load generator.
pub(super) struct Worker<'a> {
    plan: &'a BenchPlan,
    shared: &'a SharedState,
    pool: ConnectionPool<'a>,
    generator: DataGenerator,
    recorder: StatsRecorder,
    stats: WorkerStats,
    /// `None` for a closed loop.
    schedule: Option<Schedule>,
    /// Modulo the connection count, the index of the connection that got the last open-loop
    /// request.
    round_robin_pos: usize,
    /// Whether the run has ended, so that nothing more is sent.
    is_draining: bool,
    /// When the last poll returned.
    woke_at: Instant,
    /// The time in the last value that was written for watchers.
    last_timestamp: Instant,
}

impl<'a> Worker<'a> {
    /// Creates a worker for the connections in `pool`.
    pub(super) fn new(
        (worker_id, pool): (u16, ConnectionPool<'a>),
        plan: &'a BenchPlan,
        shared: &'a SharedState,
        recorder: StatsRecorder,
    ) -> Worker<'a> {
        let rate_fraction = pool.connections.len() as f64 / f64::from(plan.client_count);
        // Schedule each request in the middle of its interval, so that none falls exactly on the
        // end of the run.
        let phase = (f64::from(worker_id) + 0.5) / f64::from(plan.thread_count);
        let ledger = if plan.verifies_writes {
            WriteLedger::new(plan.key_count)
        } else {
            WriteLedger::default()
        };
        Worker {
            plan,
            shared,
            pool,
            generator: DataGenerator::new(plan, rand::random()),
            recorder,
            stats: WorkerStats { ledger, ..WorkerStats::default() },
            schedule: plan
                .rate
                .map(|rate| Schedule::new(shared.window.start, rate * rate_fraction, phase)),
            round_robin_pos: 0,
            is_draining: false,
            woke_at: shared.window.start,
            last_timestamp: shared.window.start,
        }
    }

    pub(super) fn run(mut self) -> io::Result<WorkerStats> {
        let window = self.shared.window;
        let mut events = Events::with_capacity(1024);
        let mut cpu_before = None;
        let mut next_maintenance = window.start;
        let end = loop {
            let now = Instant::now();
            if cpu_before.is_none() && now >= window.warm_up_end {
                cpu_before = Some(CpuSample::now());
            }
            if now >= window.end || self.is_finished() {
                break now.min(window.end);
            }
            if now >= next_maintenance {
                next_maintenance = now + MAINTENANCE_INTERVAL;
                self.recorder.advance(now);
                self.maintain_connections(now);
            }
            self.issue_scheduled(now);
            self.poll_once(&mut events, self.poll_timeout(now))?;
        };
        self.record_wakeup(Instant::now(), Duration::ZERO);
        self.stats.overhead.cpu = cpu_before.map(|sample| sample.usage_since()).unwrap_or_default();
        self.stats.duration = end.saturating_duration_since(window.warm_up_end);
        self.recorder.end = end;
        self.recorder.advance(end);
        // A request that became due since the last iteration isn't late, so send it instead of
        // counting it as unsent.
        self.issue_scheduled(end);
        self.drain(&mut events)?;
        self.record_unsent(end);
        Ok(self.stats)
    }

    /// Waits a limited time for the requests in flight. For any that don't complete, records the
    /// elapsed time as a lower bound of their latency.
    fn drain(&mut self, events: &mut Events) -> io::Result<()> {
        self.is_draining = true;
        let mut deadline = self.woke_at + DRAIN_TIMEOUT;
        while self.in_flight_count() > 0 && self.woke_at < deadline {
            // A stall of this thread doesn't count against the cluster.
            deadline += self.poll_once(events, MAX_POLL_TIMEOUT)?;
        }
        let now = Instant::now();
        for index in 0..self.pool.connections.len() {
            self.close_connection(index, "unanswered");
            for request in self.pool.connections[index].take_retries() {
                self.recorder.record_failure();
                self.record_unfinished(request.kind(), now - request.started_at, 1);
            }
        }
        Ok(())
    }

    /// Records the requests that were scheduled but never sent. The time until `end` is a lower
    /// bound of their latency.
    fn record_unsent(&mut self, end: Instant) {
        let Some(schedule) = &mut self.schedule else { return };
        let mut unsent_count = schedule.backlog(end);
        // All workers claim requests from one total. `claim_requests` returns how many were claimed
        // before.
        if let Some(request_count) = self.plan.request_count {
            unsent_count = unsent_count
                .min(request_count.saturating_sub(self.shared.claim_requests(unsent_count)));
        }
        self.stats.unsent_count = unsent_count;
        for (scheduled_at, count) in schedule.issue_in_groups(unsent_count) {
            let kind = if self.generator.random_bool(self.plan.read_ratio) {
                LatencyKind::Read
            } else {
                LatencyKind::Write
            };
            self.record_unfinished(kind, end - scheduled_at, count);
        }
    }

    /// Records `count` requests that never completed, and the event that each watcher would have
    /// received for them.
    fn record_unfinished(&mut self, kind: LatencyKind, elapsed: Duration, count: u64) {
        self.recorder.record_latency(kind, elapsed, count);
        if self.plan.watcher_count > 0 {
            self.recorder.record_latency(
                LatencyKind::WatchEvent,
                elapsed,
                count * u64::from(self.plan.watcher_count),
            );
        }
    }

    fn is_finished(&self) -> bool {
        let is_idle = |connection: &BenchConnection| {
            connection.in_flight_count() == 0 && !connection.has_retries()
        };
        let is_stopped = self.shared.should_stop.load(Ordering::Relaxed);
        is_stopped || (self.has_started_all() && self.pool.connections.iter().all(is_idle))
    }

    fn has_started_all(&self) -> bool {
        self.plan.request_count.is_some_and(|total| self.shared.claimed_count() >= total)
    }

    fn in_flight_count(&self) -> usize {
        self.pool.connections.iter().map(BenchConnection::in_flight_count).sum()
    }

    /// Polls once, and handles every connection that is ready. Returns the preceding stall.
    fn poll_once(&mut self, events: &mut Events, timeout: Duration) -> io::Result<Duration> {
        // The poll timeout has millisecond resolution and would be rounded up. Requests would then
        // start late and appear slower.
        let truncated = Duration::from_millis(timeout.as_millis() as u64);
        let polled_at = Instant::now();
        match self.pool.poll.poll(events, Some(truncated)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => events.clear(),
            result => result?,
        }
        if truncated.is_zero() && events.is_empty() {
            thread::sleep(timeout.min(BUSY_POLL_INTERVAL));
        }
        let stall = self.record_wakeup(polled_at, timeout);
        for event in events.iter() {
            self.handle_readiness(event.token().0, event.is_read_closed() || event.is_error());
        }
        Ok(stall)
    }

    /// Records and returns the stall since the last wakeup: all the time that the thread didn't
    /// spend in an intended wait.
    fn record_wakeup(&mut self, polled_at: Instant, timeout: Duration) -> Duration {
        let now = Instant::now();
        let stall = (polled_at - self.woke_at) + (now - polled_at).saturating_sub(timeout);
        self.woke_at = now;
        let is_due = |schedule: &Schedule| schedule.backlog(now) > 0;
        // The backlog of a stall shortly before the end of the warm-up reaches into the measurement.
        if stall >= MIN_DELAY
            && now + stall >= self.shared.window.warm_up_end
            && (self.schedule.as_ref().is_none_or(is_due) || self.in_flight_count() > 0)
        {
            self.stats.overhead.record_stall(stall);
        }
        stall
    }

    /// Reads the available replies, starts as many requests as fit, and flushes once.
    fn handle_readiness(&mut self, index: usize, is_closed: bool) {
        if !self.pool.connections[index].is_open() {
            return;
        }
        // After a hang-up no further event follows, so the reader can't rely on the poller.
        let mut reader = ReplyReader::new(!is_closed);
        let now = Instant::now();
        self.recorder.advance(now);
        let mut completed_count = 0;
        let mut leader_hint = None;
        let is_usable = loop {
            let (request, reply) = match self.pool.connections[index].read_reply(&mut reader) {
                Ok(Some(received)) => received,
                Ok(None) => break true,
                Err(_) => break false,
            };
            match (request, request::interpret_reply(&reply, self.plan)) {
                (Some(request), Ok(completion)) => {
                    self.record_success(index, &request, &completion, now);
                    completed_count += 1;
                }
                (Some(request), Err(error)) => {
                    self.record_error(index, request, &error);
                    self.pool.connections[index].back_off();
                    leader_hint = error.leader_hint.or(leader_hint);
                }
                // A reply without a request belongs to the opening of the connection.
                (None, Ok(_)) => {}
                (None, Err(error)) => {
                    self.recorder.record_error(error.code);
                    leader_hint = error.leader_hint;
                    break false;
                }
            }
        };
        self.shared.completed_count.fetch_add(completed_count, Ordering::Relaxed);
        if let Some(leader) = leader_hint {
            self.pool.targets.on_leader_hint(&leader);
            self.close_for_reconnect(index);
        } else if is_usable {
            self.refill(index);
        } else {
            self.on_connection_error(index);
        }
    }

    fn record_success(
        &mut self,
        index: usize,
        request: &BenchRequest,
        completion: &Completion,
        now: Instant,
    ) {
        self.recorder.record_latency(request.kind(), now - request.started_at, 1);
        self.recorder.record_completion(completion.key_count, completion.value_bytes);
        if self.plan.uses_sessions {
            self.pool.connections[index].finish_request(request);
        }
        if self.plan.watcher_count > 0 {
            self.stats.last_index = self.stats.last_index.max(completion.index);
        }
        if self.plan.verifies_writes {
            request
                .puts(self.plan)
                .for_each(|put| self.stats.ledger.record_ack(put, completion.index));
        }
    }

    fn record_error(&mut self, index: usize, request: BenchRequest, error: &AttemptError) {
        self.recorder.record_error(error.code);
        if error.is_outcome_unknown {
            request.puts(self.plan).for_each(|put| self.stats.ledger.record_unknown_outcome(put));
        }
        if error.is_permanent {
            self.recorder.record_failure();
            self.pool.connections[index].finish_request(&request);
        } else {
            self.pool.connections[index].retry_later(request);
        }
    }

    fn flush(&mut self, index: usize) {
        if self.pool.connections[index].flush().is_err() {
            self.on_connection_error(index);
        }
    }

    /// Closes a failed connection and clears the cached leader, which may have changed.
    fn on_connection_error(&mut self, index: usize) {
        self.pool.targets.clear_leader();
        self.close_for_reconnect(index);
        self.pool.connections[index].failure_count += 1;
        self.stop_at_connection_limit(index);
    }

    /// Stops the run if the node has no room for this connection. Its requests would otherwise wait
    /// until the end, and count as latency.
    fn stop_at_connection_limit(&self, index: usize) {
        if let Some(limit) = self.pool.connection_limit(index) {
            self.shared.connection_limit.get_or_init(|| limit);
            self.shared.should_stop.store(true, Ordering::Relaxed);
        }
    }

    /// Closes a connection, which the next maintenance pass after its backoff reopens.
    fn close_for_reconnect(&mut self, index: usize) {
        self.close_connection(index, "cut");
        self.stats.reconnect_count += 1;
    }

    /// Closes a connection, and fails its in-flight requests. The report counts them under the
    /// error name `code`.
    fn close_connection(&mut self, index: usize, code: &'static str) {
        for request in self.pool.connections[index].close() {
            self.record_error(index, request, &AttemptError::unknown_outcome(code));
        }
    }

    /// Reopens closed connections, and closes connections that have timed out or go to the wrong
    /// node.
    fn maintain_connections(&mut self, now: Instant) {
        self.pool.targets.refresh();
        for index in 0..self.pool.connections.len() {
            let connection = &self.pool.connections[index];
            if !connection.is_open() || !connection.is_backoff_over(now) {
                continue;
            }
            if connection.has_connect_timed_out(now, self.plan.timeout) {
                self.on_connection_error(index);
            } else if connection.node.is_some_and(|node| self.pool.targets.should_disconnect(node))
            {
                self.close_for_reconnect(index);
            } else if connection.in_flight_count() == 0 || connection.has_retries() {
                // No readiness event signals the end of a backoff.
                self.refill(index);
            }
        }
        for index in self.pool.due_connections(now) {
            if self.pool.connect(index).is_err() {
                self.on_connection_error(index);
            }
        }
    }

    /// Sends the retries of a connection, and as many closed-loop requests as fit.
    fn refill(&mut self, index: usize) {
        let now = Instant::now();
        if !self.is_draining && now < self.shared.window.end {
            let connection = &mut self.pool.connections[index];
            self.stats.retry_count += connection.resend(now, self.plan, &mut self.generator);
            let capacity =
                if self.schedule.is_none() { connection.available_slots(now) } else { 0 };
            for _ in 0..capacity {
                let Some(key) = self.next_key() else { break };
                self.start_request(index, key, now);
            }
        }
        self.flush(index);
    }

    /// Returns the key of the next request, or `None` if all requests have started.
    fn next_key(&mut self) -> Option<u64> {
        if self.plan.request_count.is_none() && !self.plan.is_sequential {
            return Some(self.generator.random_key());
        }
        let request_count = self.plan.request_count.unwrap_or(u64::MAX);
        match self.shared.claim_requests(1) {
            request_index if request_index >= request_count => None,
            request_index if self.plan.is_sequential => Some(request_index % self.plan.key_count),
            _ => Some(self.generator.random_key()),
        }
    }

    fn start_request(&mut self, index: usize, key_number: u64, started_at: Instant) {
        // A write's value starts with a tag that identifies it. For watchers, the tag holds the
        // start time. A read has no tag.
        let value_tag = if self.generator.random_bool(self.plan.read_ratio) {
            None
        } else if self.plan.watcher_count > 0 {
            // Requests that start together need distinct tags, or their values would be equal.
            self.last_timestamp = started_at.max(self.last_timestamp + Duration::from_nanos(1));
            Some(self.shared.timestamp_tag(self.last_timestamp))
        } else {
            Some(self.generator.random_tag())
        };
        let request = BenchRequest { started_at, key_number, value_tag, seq: None };
        self.pool.connections[index].start_request(request, self.plan, &mut self.generator);
    }

    /// Starts the open-loop requests that are due. If all connections are full, the requests wait,
    /// and their latency grows.
    fn issue_scheduled(&mut self, now: Instant) {
        let Some(mut schedule) = self.schedule.take() else { return };
        let connection_count = self.pool.connections.len();
        let first_pos = self.round_robin_pos + 1;
        for _ in 0..schedule.backlog(now) {
            let Some(index) = self.next_available_connection(now) else {
                if now >= self.shared.window.warm_up_end && !self.has_started_all() {
                    let max_wait = &mut self.stats.overhead.max_queue_wait;
                    *max_wait = (now - schedule.next_time()).max(*max_wait);
                }
                break;
            };
            let Some(key) = self.next_key() else { break };
            self.start_request(index, key, schedule.issue(1));
        }
        self.schedule = Some(schedule);
        // Flush each connection that may have been given a request, at most once.
        for position in (first_pos..=self.round_robin_pos).take(connection_count) {
            self.flush(position % connection_count);
        }
    }

    fn next_available_connection(&mut self, now: Instant) -> Option<usize> {
        let connection_count = self.pool.connections.len();
        let mut positions = self.round_robin_pos + 1..self.round_robin_pos + 1 + connection_count;
        self.round_robin_pos = positions.find(|position| {
            self.pool.connections[position % connection_count].available_slots(now) > 0
        })?;
        Some(self.round_robin_pos % connection_count)
    }

    fn poll_timeout(&self, now: Instant) -> Duration {
        let remaining = self.shared.window.end.saturating_duration_since(now).min(MAX_POLL_TIMEOUT);
        match &self.schedule {
            // Requests that are due wait for a free slot, which the poll reports.
            Some(schedule) if schedule.backlog(now) > 0 => remaining.min(Duration::from_millis(1)),
            Some(schedule) => remaining.min(schedule.next_time().saturating_duration_since(now)),
            None => remaining,
        }
    }
}
