//! A thread of the load generator: many connections in one event loop.
//!
//! Without a rate, the load is *closed-loop*: each reply makes room for the next request. With one, it is
//! *open-loop*: requests begin on a fixed schedule, however slow the replies are.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use mio::{Events, Poll, Token};
use raft_node::client::{Greeting, ReplyReader};
use raft_node::model::{Index, LogId, StartNumber};
use raft_node::wire::ReplyBody;
use rustix::time::{ClockId, clock_gettime};

use super::cluster::Cluster;
use super::connection::{Connection, Slot};
use super::ledger::Ledger;
use super::limits::{microseconds, record};
use super::plan::{Maker, Plan};
use super::targets::Targets;
use crate::explain;

/// How long requests in flight at the end may take to be counted.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The longest wait of the event loop.
const MAX_WAIT: Duration = Duration::from_millis(20);

/// How often to look for replies while the next request is due within a millisecond. Replies in
/// that time are seen up to this much later.
const SHORTEST_WAIT: Duration = Duration::from_micros(100);

/// Which keys the requests use.
pub(super) enum Keys {
    /// Keys chosen according to the plan.
    Drawn,
    /// Each key once.
    Each(Arc<AtomicU64>),
}

/// The times that delimit the measurement.
#[derive(Clone, Copy)]
pub(super) struct Window {
    /// The first requests begin.
    pub(super) start: Instant,
    /// Requests that finish from here on are counted.
    pub(super) measured_from: Instant,
    /// No more requests begin.
    pub(super) end: Instant,
}

/// State that the threads share with the main thread.
#[derive(Default)]
pub(super) struct Watch {
    /// The number of requests done so far.
    pub(super) done: AtomicU64,
    /// Whether the threads must stop.
    pub(super) stop: AtomicBool,
}

/// The results of a thread.
pub(super) struct Seen {
    pub(super) reads: Histogram<u64>,
    pub(super) writes: Histogram<u64>,
    /// Requests done within the window.
    pub(super) done: u64,
    pub(super) errors: BTreeMap<&'static str, u64>,
    pub(super) reconnects: u64,
    pub(super) unsent: u64,
    /// The share of the window in which the thread was running.
    pub(super) busy_share: f64,
    /// The writes, if they are to be checked.
    pub(super) ledger: Ledger,
}

impl Default for Seen {
    fn default() -> Seen {
        Seen {
            reads: microseconds(),
            writes: microseconds(),
            done: 0,
            errors: BTreeMap::new(),
            reconnects: 0,
            unsent: 0,
            busy_share: 0.0,
            ledger: Ledger::default(),
        }
    }
}

impl Seen {
    /// Records the latency of a request that has ended or timed out.
    fn record_latency(&mut self, slot: &Slot, now: Instant) {
        let histogram = if slot.put.is_none() { &mut self.reads } else { &mut self.writes };
        record(histogram, now.saturating_duration_since(slot.start));
    }

    /// Records a request that took effect in this entry, or that read the state as of it.
    fn record_done(&mut self, slot: &Slot, at: Index, now: Instant, window: &Window) {
        self.ledger.done(slot, at);
        if now >= window.measured_from {
            self.record_latency(slot, now);
            self.done += u64::from(now <= window.end);
        }
    }

    /// Counts a request with an unknown outcome as this error.
    fn record_unknown(&mut self, slot: &Slot, code: &'static str) {
        *self.errors.entry(code).or_default() += 1;
        self.ledger.doubt(slot);
    }

    /// Adds the results of another thread.
    pub(super) fn add(&mut self, other: Seen) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.done += other.done;
        for (code, count) in other.errors {
            *self.errors.entry(code).or_default() += count;
        }
        self.reconnects += other.reconnects;
        self.unsent += other.unsent;
        self.busy_share = self.busy_share.max(other.busy_share);
        self.ledger.add(other.ledger);
    }

    /// The latencies of reads and writes together.
    pub(super) fn both(&self) -> Histogram<u64> {
        let mut both = self.reads.clone();
        both += &self.writes;
        both
    }
}

/// One thread of the load generator.
pub(super) struct Load {
    plan: Plan,
    window: Window,
    keys: Keys,
    greeting: Greeting,
    targets: Targets,
    connections: Vec<Connection>,
    maker: Maker,
    poll: Poll,
    seen: Seen,
    /// The number of open-loop requests that have begun.
    issued: u64,
    /// How many requests per second this thread has to begin.
    rate: Option<f64>,
    /// The connection that gets the next open-loop request.
    next_connection: usize,
    watch: Arc<Watch>,
    /// Whether no more requests begin: all keys of [`Keys::Each`] have been used, or the time is over.
    exhausted: bool,
}

impl Load {
    /// Creates a thread with this many of the connections.
    pub(super) fn new(
        plan: &Plan,
        window: Window,
        keys: Keys,
        cluster: &Cluster,
        connections: u16,
        watch: Arc<Watch>,
    ) -> io::Result<Load> {
        let greeting = Greeting::new(None, StartNumber(rand::random())).with(&cluster.access);
        let connections = (0..connections)
            .map(|number| Connection::new(Token(usize::from(number)), plan.depth))
            .collect::<Vec<_>>();
        let ledger = if plan.check { Ledger::of(plan.keys) } else { Ledger::default() };
        let rate = plan.rate.map(|rate| rate * connections.len() as f64 / f64::from(plan.clients));
        Ok(Load {
            plan: plan.clone(),
            window,
            keys,
            greeting,
            targets: cluster.targets.clone(),
            connections,
            maker: Maker::new(plan, rand::random()),
            poll: Poll::new()?,
            seen: Seen { ledger, ..Seen::default() },
            issued: 0,
            rate,
            next_connection: 0,
            watch,
            exhausted: false,
        })
    }

    pub(super) fn run(mut self) -> io::Result<Seen> {
        let mut events = Events::with_capacity(1024);
        let mut cpu_before = None;
        loop {
            let now = Instant::now();
            if cpu_before.is_none() && now >= self.window.measured_from {
                cpu_before = Some((cpu_time(), now));
            }
            if now >= self.window.end || self.is_finished() {
                break;
            }
            self.connect(now);
            self.issue_due(now);
            self.poll_once(&mut events, self.wait(now))?;
        }
        if let Some((cpu, at)) = cpu_before {
            let wall = at.elapsed().as_secs_f64().max(1e-9);
            self.seen.busy_share = cpu_time().saturating_sub(cpu).as_secs_f64() / wall;
        }
        // A request that became due since the last round isn't late.
        self.issue_due(Instant::now());
        self.seen.unsent = self.due(self.window.end).saturating_sub(self.issued);
        // From here on no request begins, and those in flight get some time to end.
        self.exhausted = true;
        let deadline = Instant::now() + DRAIN_TIME;
        while self.under_way() > 0 && Instant::now() < deadline {
            self.poll_once(&mut events, MAX_WAIT)?;
        }
        self.give_up(Instant::now());
        Ok(self.seen)
    }

    /// Counts unanswered requests as failed. They took at least until now.
    fn give_up(&mut self, now: Instant) {
        for slot in self.connections.iter_mut().flat_map(Connection::close) {
            self.seen.record_unknown(&slot, "unanswered");
            if now >= self.window.measured_from {
                self.seen.record_latency(&slot, now);
            }
        }
    }

    fn is_finished(&self) -> bool {
        let is_stopped = self.watch.stop.load(Ordering::Relaxed);
        is_stopped || (self.exhausted && self.under_way() == 0)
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
        let connection = &mut self.connections[index];
        if !connection.is_connected() {
            return;
        }
        let mut reader = ReplyReader::new(!has_ended);
        let now = Instant::now();
        let mut done = 0;
        let mut has_failed = false;
        let mut named_leader = None;
        let is_open = loop {
            match connection.reply(&mut reader) {
                Ok(Some((slot, ReplyBody::Done { at: LogId { index, .. }, .. })))
                | Ok(Some((slot, ReplyBody::Answer { read_index: index, .. }))) => {
                    self.seen.record_done(&slot, index, now, &self.window);
                    done += 1;
                }
                Ok(Some((_, ReplyBody::Refused { code, leader, text }))) => {
                    *self.seen.errors.entry(explain::name_of(code, &text)).or_default() += 1;
                    has_failed = true;
                    named_leader = leader.or(named_leader);
                }
                Ok(Some((slot, _))) => {
                    self.seen.record_unknown(&slot, "unknown");
                    has_failed = true;
                }
                Ok(None) => break true,
                Err(_) => break false,
            }
        };
        self.watch.done.fetch_add(done, Ordering::Relaxed);
        if has_failed {
            connection.pause();
        }
        if let Some(leader) = named_leader {
            self.targets.told(&leader);
            self.lose(index);
        } else if is_open {
            self.refill(index, now);
            self.write(index);
        } else {
            self.fail(index);
        }
    }

    fn write(&mut self, index: usize) {
        if self.connections[index].write().is_err() {
            self.fail(index);
        }
    }

    /// Closes a connection that has failed. Another node may lead by now.
    fn fail(&mut self, index: usize) {
        self.targets.leader = None;
        self.lose(index);
    }

    /// Closes a connection. The requests in flight on it have failed.
    fn lose(&mut self, index: usize) {
        for slot in self.connections[index].close() {
            self.seen.record_unknown(&slot, "cut");
        }
        self.seen.reconnects += 1;
    }

    /// Closes the connections that have timed out, and opens those that are closed.
    fn connect(&mut self, now: Instant) {
        for index in 0..self.connections.len() {
            if self.connections[index].is_overdue(now, self.plan.timeout) {
                self.fail(index);
            }
            let connection = &mut self.connections[index];
            if !connection.may_act(now) {
                continue;
            }
            if !connection.is_connected() {
                let target = self.targets.next(self.plan.needs_leader());
                let registry = self.poll.registry();
                if target.and_then(|to| connection.connect(to, &self.greeting, registry)).is_err() {
                    self.fail(index);
                }
            } else if self.rate.is_none() && connection.is_ready() && connection.under_way() == 0 {
                // No event would end the poll after a pause.
                self.refill(index, now);
                self.write(index);
            }
        }
    }

    /// Begins as many closed-loop requests as fit.
    fn refill(&mut self, index: usize, now: Instant) {
        if self.rate.is_some() || self.exhausted || now >= self.window.end {
            return;
        }
        if !self.connections[index].may_act(now) {
            return;
        }
        let start = Instant::now();
        while self.connections[index].has_room() {
            let Some(number) = self.next_key() else { return };
            self.connections[index].begin(number, start, &self.plan, &mut self.maker);
        }
    }

    fn next_key(&mut self) -> Option<u64> {
        match &self.keys {
            Keys::Drawn => Some(self.maker.choose()),
            Keys::Each(next) => {
                let number = next.fetch_add(1, Ordering::Relaxed);
                self.exhausted = number >= self.plan.keys;
                (!self.exhausted).then_some(number)
            }
        }
    }

    /// How many open-loop requests are due at `now`.
    fn due(&self, now: Instant) -> u64 {
        let Some(rate) = self.rate else { return 0 };
        (now.saturating_duration_since(self.window.start).as_secs_f64() * rate) as u64
    }

    /// Begins the open-loop requests that are due. The latency of each counts from its scheduled
    /// time.
    fn issue_due(&mut self, now: Instant) {
        let Some(rate) = self.rate else { return };
        let due = self.due(now.min(self.window.end));
        let count = self.connections.len();
        'requests: while self.issued < due {
            let offset = Duration::from_secs_f64((self.issued + 1) as f64 / rate);
            for _ in 0..count {
                self.next_connection = (self.next_connection + 1) % count;
                let index = self.next_connection;
                if self.connections[index].has_room() && self.connections[index].may_act(now) {
                    let Some(number) = self.next_key() else { return };
                    let start = self.window.start + offset;
                    self.connections[index].begin(number, start, &self.plan, &mut self.maker);
                    self.issued += 1;
                    continue 'requests;
                }
            }
            // All connections are full: the requests wait, and their latency grows.
            break;
        }
        for index in 0..count {
            self.write(index);
        }
    }

    /// How long the poll may wait.
    fn wait(&self, now: Instant) -> Duration {
        let left = self.window.end.saturating_duration_since(now).min(MAX_WAIT);
        match self.rate {
            // Requests that are due wait for a free slot, which the poll reports.
            Some(_) if self.issued < self.due(now) => left.min(Duration::from_millis(1)),
            Some(rate) => {
                let next = Duration::from_secs_f64((self.issued + 1) as f64 / rate);
                left.min((self.window.start + next).saturating_duration_since(now))
            }
            None => left,
        }
    }
}

/// The processor time that this thread has used.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}
