//! A thread of the load generator: many connections in one event loop.
//!
//! Without a rate, the load is *closed-loop*: each reply makes room for the next request. With one, it is
//! *open-loop*: requests begin on a fixed schedule, however slow the replies are.
//!
//! A request that is late, retried or never sent keeps its start time. Otherwise the latencies would omit
//! the very moments in which the cluster was slow.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{io, thread};

use mio::{Events, Poll, Token};
use raft_client::{Greeting, ReplyReader};
use raft_model::{Index, StartNumber};
use rustix::time::{ClockId, clock_gettime};

use super::cluster::Cluster;
use super::connection::Connection;
use super::ledger::Ledger;
use super::plan::{Maker, Plan};
use super::request::{self, Fault, Request, Success};
use super::schedule::Schedule;
use super::session::Session;
use super::shared::{DRAIN_TIME, Shared};
use super::targets::Targets;
use super::timeline::{Kind, Recorder};

/// How often connections are checked, opened, and resumed after a pause.
const UPKEEP_INTERVAL: Duration = Duration::from_millis(10);

/// The longest wait of the event loop.
const MAX_WAIT: Duration = Duration::from_millis(20);

/// How often to look for replies while the next request is due within a millisecond. Replies in
/// that time are seen up to this much later.
const SHORTEST_WAIT: Duration = Duration::from_micros(100);

/// The results of a thread, other than those of its [`Recorder`].
#[derive(Default)]
pub(super) struct Tally {
    /// How long it has measured.
    pub(super) measured: Duration,
    pub(super) reconnects: u64,
    pub(super) retries: u64,
    pub(super) unsent: u64,
    /// The share of the window in which the thread was running.
    pub(super) busy_share: f64,
    /// The last entry that was acknowledged, if watchers must reach it.
    pub(super) last_index: Index,
    /// The writes, if they are to be checked.
    pub(super) ledger: Ledger,
}

impl Tally {
    /// Adds the results of another thread.
    pub(super) fn add(&mut self, other: Tally) {
        self.measured = self.measured.max(other.measured);
        self.reconnects += other.reconnects;
        self.retries += other.retries;
        self.unsent += other.unsent;
        self.busy_share = self.busy_share.max(other.busy_share);
        self.last_index = self.last_index.max(other.last_index);
        self.ledger.add(other.ledger);
    }
}

/// One thread of the load generator.
pub(super) struct Load<'a> {
    plan: &'a Plan,
    shared: &'a Shared,
    greeting: Greeting,
    targets: Targets<'a>,
    connections: Vec<Connection>,
    maker: Maker,
    poll: Poll,
    recorder: Recorder,
    tally: Tally,
    /// Only an open loop has one.
    schedule: Option<Schedule>,
    /// The connection that got the last open-loop request, modulo their number.
    turn: usize,
    /// Whether the run has ended, so that nothing more is sent.
    is_draining: bool,
}

impl<'a> Load<'a> {
    /// Creates the thread of this number, with its share of the connections.
    pub(super) fn new(
        number: u16,
        plan: &'a Plan,
        cluster: &'a Cluster,
        shared: &'a Shared,
        recorder: Recorder,
    ) -> io::Result<Load<'a>> {
        let count = plan.clients / plan.threads + u16::from(number < plan.clients % plan.threads);
        let connection = |index| {
            let session = shared.opened_at.map(|opened_at| Session::new(opened_at, plan));
            Connection::new(Token(index), plan.depth, session)
        };
        let share = f64::from(count) / f64::from(plan.clients);
        // Each request is due in the middle of its interval, so none is due at the very end.
        let lead = (f64::from(number) + 0.5) / f64::from(plan.threads);
        let ledger = if plan.check { Ledger::of(plan.keys) } else { Ledger::default() };
        Ok(Load {
            plan,
            shared,
            greeting: Greeting::new(None, StartNumber(rand::random())).with(&cluster.access),
            targets: Targets::new(cluster, plan.route()),
            connections: (0..usize::from(count)).map(connection).collect(),
            maker: Maker::new(plan, rand::random()),
            poll: Poll::new()?,
            recorder,
            tally: Tally { ledger, ..Tally::default() },
            schedule: plan.rate.map(|rate| Schedule::new(shared.window.start, rate * share, lead)),
            turn: 0,
            is_draining: false,
        })
    }

    pub(super) fn run(mut self) -> io::Result<Tally> {
        let window = self.shared.window;
        let mut events = Events::with_capacity(1024);
        let mut cpu_before = None;
        let mut upkeep_at = window.start;
        let end = loop {
            let now = Instant::now();
            if cpu_before.is_none() && now >= window.measured_from {
                cpu_before = Some((cpu_time(), now));
            }
            if now >= window.end || self.is_finished() {
                break now.min(window.end);
            }
            if now >= upkeep_at {
                upkeep_at = now + UPKEEP_INTERVAL;
                self.recorder.advance(now);
                self.keep_connections(now);
            }
            self.issue_due(now);
            self.poll_once(&mut events, self.wait(now))?;
        };
        if let Some((cpu, at)) = cpu_before {
            let wall = at.elapsed().as_secs_f64().max(1e-9);
            self.tally.busy_share = cpu_time().saturating_sub(cpu).as_secs_f64() / wall;
        }
        self.tally.measured = end.saturating_duration_since(window.measured_from);
        self.recorder.end = end;
        self.recorder.advance(end);
        // A request that became due since the last round isn't late.
        self.issue_due(end);
        self.drain(&mut events)?;
        self.record_unsent(end);
        Ok(self.tally)
    }

    /// Gives the requests in flight some time to end. The others took at least until then.
    fn drain(&mut self, events: &mut Events) -> io::Result<()> {
        self.is_draining = true;
        let deadline = Instant::now() + DRAIN_TIME;
        while self.under_way() > 0 && Instant::now() < deadline {
            self.poll_once(events, MAX_WAIT)?;
        }
        let now = Instant::now();
        for index in 0..self.connections.len() {
            self.close(index, "unanswered");
            for request in self.connections[index].take_retries() {
                self.record_unfinished(request.kind(), now - request.start, 1);
            }
        }
        Ok(())
    }

    /// Records the requests that were due and never sent. They took at least until the end.
    fn record_unsent(&mut self, end: Instant) {
        let Some(schedule) = &mut self.schedule else { return };
        let mut unsent = schedule.backlog(end);
        if let Some(requests) = self.plan.requests {
            unsent = unsent.min(requests.saturating_sub(self.shared.claim(unsent)));
        }
        self.tally.unsent = unsent;
        for (due_at, count) in schedule.take_groups(unsent) {
            let kind =
                if self.maker.chance(self.plan.read_ratio) { Kind::Read } else { Kind::Write };
            self.record_unfinished(kind, end - due_at, count);
        }
    }

    fn record_unfinished(&mut self, kind: Kind, waited: Duration, count: u64) {
        self.recorder.latency(kind, waited, count);
        if self.plan.watchers > 0 {
            self.recorder.latency(Kind::Event, waited, count * u64::from(self.plan.watchers));
        }
    }

    fn is_finished(&self) -> bool {
        let is_idle =
            |connection: &Connection| connection.under_way() == 0 && !connection.has_retries();
        let have_all_begun = self.plan.requests.is_some_and(|all| self.shared.claimed() >= all);
        let is_stopped = self.shared.stop.load(Ordering::Relaxed);
        is_stopped || (have_all_begun && self.connections.iter().all(is_idle))
    }

    fn under_way(&self) -> usize {
        self.connections.iter().map(Connection::under_way).sum()
    }

    /// Polls once, and serves every connection that has events.
    fn poll_once(&mut self, events: &mut Events, wait: Duration) -> io::Result<()> {
        // The poll's timeout is in milliseconds and would be rounded up. Then requests would begin
        // late, and seem to take longer.
        let whole = Duration::from_millis(wait.as_millis() as u64);
        match self.poll.poll(events, Some(whole)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            result => result?,
        }
        if whole.is_zero() && events.is_empty() {
            thread::sleep(wait.min(SHORTEST_WAIT));
        }
        for event in events.iter() {
            self.serve(event.token().0, event.is_read_closed() || event.is_error());
        }
        Ok(())
    }

    /// Reads replies, begins as many requests as fit, and writes once.
    fn serve(&mut self, index: usize, has_ended: bool) {
        if !self.connections[index].is_connected() {
            return;
        }
        let mut reader = ReplyReader::new(!has_ended);
        let now = Instant::now();
        self.recorder.advance(now);
        let mut done = 0;
        let mut named_leader = None;
        let is_usable = loop {
            let (request, reply) = match self.connections[index].reply(&mut reader) {
                Ok(Some(replied)) => replied,
                Ok(None) => break true,
                Err(_) => break false,
            };
            match (request, request::outcome(&reply, self.plan)) {
                (Some(request), Ok(success)) => {
                    self.record_success(index, &request, &success, now);
                    done += 1;
                }
                (Some(request), Err(fault)) => {
                    self.record_fault(index, request, &fault);
                    self.connections[index].pause();
                    named_leader = fault.leader.or(named_leader);
                }
                // These answer the opening of the session.
                (None, Ok(_)) => {}
                (None, Err(fault)) => {
                    self.recorder.error(fault.code);
                    named_leader = fault.leader;
                    break false;
                }
            }
        };
        self.shared.done.fetch_add(done, Ordering::Relaxed);
        if let Some(leader) = named_leader {
            self.targets.told(&leader);
            self.lose(index);
        } else if is_usable {
            self.refill(index);
        } else {
            self.fail(index);
        }
    }

    fn record_success(&mut self, index: usize, request: &Request, success: &Success, now: Instant) {
        self.recorder.latency(request.kind(), now - request.start, 1);
        self.recorder.done(success.keys);
        if self.plan.session {
            self.connections[index].finish(request);
        }
        if self.plan.watchers > 0 {
            self.tally.last_index = self.tally.last_index.max(success.at);
        }
        if self.plan.check {
            request.puts(self.plan).for_each(|put| self.tally.ledger.done(put, success.at));
        }
    }

    fn record_fault(&mut self, index: usize, request: Request, fault: &Fault) {
        self.recorder.error(fault.code);
        if fault.is_in_doubt {
            request.puts(self.plan).for_each(|put| self.tally.ledger.doubt(put));
        }
        if fault.is_final {
            self.connections[index].finish(&request);
        } else {
            self.connections[index].retry_later(request);
        }
    }

    fn write(&mut self, index: usize) {
        if self.connections[index].write().is_err() {
            self.fail(index);
        }
    }

    /// Closes a connection that has failed. Another node may lead by now.
    fn fail(&mut self, index: usize) {
        self.targets.forget_leader();
        self.lose(index);
    }

    /// Closes a connection, to open it again.
    fn lose(&mut self, index: usize) {
        self.close(index, "cut");
        self.tally.reconnects += 1;
    }

    /// Closes a connection. The requests in flight on it have failed with this code.
    fn close(&mut self, index: usize, code: &'static str) {
        for request in self.connections[index].close() {
            self.record_fault(index, request, &Fault::unknown(code));
        }
    }

    /// Opens closed connections, and closes those that have timed out or lead to the wrong node.
    fn keep_connections(&mut self, now: Instant) {
        self.targets.update();
        for index in 0..self.connections.len() {
            let connection = &self.connections[index];
            if !connection.may_act(now) {
                continue;
            }
            if !connection.is_connected() {
                self.connect(index);
            } else if connection.is_overdue(now, self.plan.timeout) {
                self.fail(index);
            } else if connection.node.is_some_and(|node| self.targets.is_obsolete(node)) {
                self.lose(index);
            } else if connection.under_way() == 0 || connection.has_retries() {
                // No event would end the poll after a pause.
                self.refill(index);
            }
        }
    }

    fn connect(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        let connect =
            |to| connection.connect(to, &self.greeting, self.poll.registry(), self.plan.timeout);
        if self.targets.next().and_then(connect).is_err() {
            self.fail(index);
        }
    }

    /// Sends the retries of a connection, and as many closed-loop requests as fit.
    fn refill(&mut self, index: usize) {
        let now = Instant::now();
        if !self.is_draining && now < self.shared.window.end {
            let connection = &mut self.connections[index];
            self.tally.retries += connection.resend(now, self.plan, &mut self.maker);
            let room = if self.schedule.is_none() { connection.room(now) } else { 0 };
            for _ in 0..room {
                let Some(key) = self.next_key() else { break };
                self.begin(index, key, now);
            }
        }
        self.write(index);
    }

    /// The key of the next request, unless all requests have begun.
    fn next_key(&mut self) -> Option<u64> {
        let Some(requests) = self.plan.requests else { return Some(self.maker.choose()) };
        match self.shared.claim(1) {
            number if number >= requests => None,
            number if self.plan.is_sequential => Some(number),
            _ => Some(self.maker.choose()),
        }
    }

    fn begin(&mut self, index: usize, key: u64, start: Instant) {
        let mark = if self.maker.chance(self.plan.read_ratio) {
            None
        } else if self.plan.watchers > 0 {
            Some(self.shared.stamp(start))
        } else {
            Some(self.maker.mark())
        };
        let request = Request { start, key, mark, number: None };
        self.connections[index].begin(request, self.plan, &mut self.maker);
    }

    /// Begins the open-loop requests that are due. If all connections are full, the requests wait, and
    /// their latency grows.
    fn issue_due(&mut self, now: Instant) {
        let Some(mut schedule) = self.schedule.take() else { return };
        let count = self.connections.len();
        let first = self.turn + 1;
        for _ in 0..schedule.backlog(now) {
            let Some(index) = self.next_with_room(now) else { break };
            let Some(key) = self.next_key() else { break };
            self.begin(index, key, schedule.take(1));
        }
        self.schedule = Some(schedule);
        for turn in (first..=self.turn).take(count) {
            self.write(turn % count);
        }
    }

    fn next_with_room(&mut self, now: Instant) -> Option<usize> {
        let count = self.connections.len();
        let mut turns = self.turn + 1..self.turn + 1 + count;
        self.turn = turns.find(|turn| self.connections[turn % count].room(now) > 0)?;
        Some(self.turn % count)
    }

    /// How long the poll may wait.
    fn wait(&self, now: Instant) -> Duration {
        let left = self.shared.window.end.saturating_duration_since(now).min(MAX_WAIT);
        match &self.schedule {
            // Requests that are due wait for a free slot, which the poll reports.
            Some(schedule) if schedule.backlog(now) > 0 => left.min(Duration::from_millis(1)),
            Some(schedule) => left.min(schedule.next_time().saturating_duration_since(now)),
            None => left,
        }
    }
}

/// The processor time that this thread has used.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}
