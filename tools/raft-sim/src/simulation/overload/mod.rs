//! Overloads: one resource of every node becomes slow, and clients offer many times its capacity.
//!
//! The load comes from *sources*: native clients, and a gate with its Redis clients. *Bystanders*
//! are clients with few, small writes. All of them record their writes in one [`LoadHistory`].
//!
//! If the overload is the only fault, [`promises`] runs the simulation and checks throughput and
//! latency. Otherwise the overload lasts for a few seconds among the other faults, and only the
//! outcomes of the writes are checked. Times are in nanoseconds.

mod flooder;
pub(super) mod flows;
pub(super) mod groups;
pub(super) mod history;
mod native;
mod operator;
mod promises;
mod requests;
pub(super) mod slow_machine;

use std::time::Duration;

use raft_client::LeaderInfo;

use self::history::LoadHistory;
use super::clients::connection::Timer;
use super::event_queue::SimEvent;
use super::host::sim_io::SharedNetwork;
use super::invariants::CheckError;
use super::network::EgressLimit;
use super::random::Random;
use super::report::recorder;
use super::scenario::{Bottleneck, OverloadPlan, Route, Scenario, WriterPlan};
use super::{Simulation, gates};

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1_000_000_000;

/// How many times the capacity the clients offer, whatever responses they get.
const LOAD_FACTOR: u64 = 11;

/// The mean time between two writes of a bystander.
pub(super) const BYSTANDER_INTERVAL: u64 = 400 * MILLISECOND;

/// The delay from an event to the run of the source that handles it.
const WAKE_DELAY: u64 = 50_000;

/// A socket's send buffer holds what its host's link carries in this time, or the minimum size.
const SEND_BUFFER_TIME: u64 = 50 * MILLISECOND;
const MIN_SEND_BUFFER_BYTES: u64 = 16 << 10;

/// Which clients send new writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LoadLevel {
    /// Only the bystanders.
    Calm,
    /// The bystanders, and the writers from before a change of the load.
    Earlier,
    /// The bystanders and all other writers.
    Overloaded,
    /// None.
    Stopped,
}

impl LoadLevel {
    pub(super) fn includes(self, writer: &WriterPlan) -> bool {
        self == if writer.is_earlier { LoadLevel::Earlier } else { LoadLevel::Overloaded }
    }
}

pub(super) struct LoadContext<'a> {
    pub(super) now: u64,
    pub(super) level: LoadLevel,
    pub(super) network: &'a SharedNetwork,
    pub(super) leader: Option<LeaderInfo>,
    pub(super) history: &'a mut LoadHistory,
}

/// The clients of a gate.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "store"), expect(dead_code))]
pub(super) struct GateLoad {
    pub(super) writers: Option<WriterPlan>,
    pub(super) has_bystander: bool,
    pub(super) timeout: Duration,
}

/// A process that sends writes. Its sockets belong to `SocketOwner::Load` with its index.
pub(super) trait LoadSource {
    /// Notes an event on a socket. A run follows.
    fn on_readiness(&mut self, _connection_id: usize) {}

    /// Handles responses and timeouts, and sends the writes that are due. Returns when to run next.
    fn run(&mut self, context: &mut LoadContext<'_>) -> Option<u64>;
}

/// The times at which a client sends. With an interval of zero, a write is always due.
pub(super) struct Arrivals {
    mean_interval: u64,
    next_at: u64,
    rng: Random,
}

impl Arrivals {
    pub(super) const fn new(mean_interval: u64, mut rng: Random) -> Arrivals {
        let next_at = if mean_interval == 0 { 0 } else { rng.below(mean_interval) };
        Arrivals { mean_interval, next_at, rng }
    }

    /// Returns whether a write is due, and if so, chooses the time of the next one.
    pub(super) const fn take_due(&mut self, now: u64) -> bool {
        let is_due = now >= self.next_at;
        if is_due && self.mean_interval > 0 {
            self.next_at = now + self.mean_interval / 2 + self.rng.below(self.mean_interval);
        }
        is_due
    }

    /// Lets the writer think before its next write. Returns when that is due, if it does.
    pub(super) fn think(&mut self, writer: &WriterPlan, now: u64) -> Option<u64> {
        let time = writer.think_time(&mut self.rng);
        (time > 0).then_some(now + time)
    }

    /// When the next write is due. `None` if only a response can allow another one.
    pub(super) fn deadline(&self) -> Option<u64> {
        (self.mean_interval > 0).then_some(self.next_at)
    }
}

/// The sources of a simulation, which has none without an overload.
pub(super) struct Load {
    sources: Vec<(Box<dyn LoadSource>, Timer)>,
    level: LoadLevel,
    pub(super) history: LoadHistory,
}

impl Load {
    pub(super) fn new(scenario: &Scenario) -> Load {
        let mut sources = Vec::new();
        if let Some(plan) = scenario.overload {
            // Native and Redis clients each offer half of the load, if there are both.
            let kind_count = u64::from(plan.has_native_load) + u64::from(plan.has_redis_load);
            let interval = plan.write_nanos * kind_count / LOAD_FACTOR;
            sources = native::create_sources(scenario, plan, interval);
            if scenario.runs_store() && (plan.has_redis_load || plan.is_alone) {
                let (route, bytes) = (Route::Gate, plan.write_bytes);
                let writers = WriterPlan::new(route, bytes, u64::MAX, 1, interval);
                let load = GateLoad {
                    writers: plan.has_redis_load.then_some(writers),
                    has_bystander: plan.is_alone,
                    timeout: plan.timeout,
                };
                sources.extend(gates::create_load_source(scenario, load, sources.len()));
            }
        }
        if let Some(plan) = &scenario.flows {
            sources = flows::create_sources(scenario, plan);
        }
        let sources = sources.into_iter().map(|source| (source, Timer::default())).collect();
        Load { sources, level: LoadLevel::Calm, history: LoadHistory::default() }
    }
}

impl Simulation {
    /// Schedules an overload that comes among other faults.
    pub(super) fn schedule_overload(&mut self) {
        if self.scenario.overload.is_none_or(|plan| plan.is_alone) {
            return;
        }
        let mut rng = Random::stream(self.scenario.seed, "overload time");
        let heal_at = self.scenario.duration.as_nanos() as u64;
        let start_at = rng.between(heal_at / 8, heal_at / 2);
        let end_at = (start_at + rng.between(2 * SECOND, 5 * SECOND)).min(heal_at - 1);
        self.queue.push(start_at, SimEvent::StartOverload);
        self.queue.push(end_at, SimEvent::EndOverload);
        self.set_load_level(LoadLevel::Calm);
    }

    pub(super) fn start_overload(&mut self) {
        recorder::mark("world", "overloaded among faults");
        self.set_bottleneck(self.scenario.overload);
        self.set_load_level(LoadLevel::Overloaded);
    }

    pub(super) fn end_overload(&mut self) {
        self.set_bottleneck(None);
        self.set_load_level(LoadLevel::Stopped);
    }

    /// Slows the links or the disks down, or restores their speed. A slow state machine is always
    /// slow.
    fn set_bottleneck(&mut self, plan: Option<OverloadPlan>) {
        let nanos_per_byte = |bottleneck| {
            let plan = plan.filter(|plan| plan.bottleneck == bottleneck)?;
            Some(plan.write_nanos / plan.write_bytes)
        };
        self.limit_links(nanos_per_byte(Bottleneck::Link), 0);
        for host in &self.hosts {
            host.disk.limit_throughput(nanos_per_byte(Bottleneck::Disk).unwrap_or_default());
        }
    }

    /// Makes the leader's link take this long for each byte of a write, which it carries once for
    /// each follower.
    fn limit_links(&mut self, nanos_per_byte: Option<u64>, round_trip: u64) {
        let follower_count = self.scenario.initial_nodes.saturating_sub(1).max(1) as u64;
        self.network.borrow_mut().egress_limit = nanos_per_byte.map(|nanos| {
            let nanos_per_byte = (nanos / follower_count).max(1);
            let buffer_bytes =
                ((SEND_BUFFER_TIME + round_trip) / nanos_per_byte).max(MIN_SEND_BUFFER_BYTES);
            EgressLimit { nanos_per_byte, send_buffer_bytes: buffer_bytes as usize }
        });
    }

    fn set_load_level(&mut self, level: LoadLevel) {
        self.log_event(None, || format!("the load is now {level:?}"));
        self.load.level = level;
        (0..self.load.sources.len()).for_each(|index| self.schedule_load_source(index, self.now));
    }

    pub(super) fn wake_load_source(&mut self, index: usize, connection_id: usize) {
        self.load.sources[index].0.on_readiness(connection_id);
        self.schedule_load_source(index, self.now);
    }

    /// Runs a source whose timer has fired, unless the timer has been reset since.
    pub(super) fn on_load_timer(&mut self, index: usize, timer_generation: u64) {
        if self.load.sources[index].1.generation != timer_generation {
            return;
        }
        self.steps += 1;
        let leader = self.visible_leader();
        let Load { sources, level, history } = &mut self.load;
        let (source, timer) = &mut sources[index];
        timer.clear();
        let (now, level, network) = (self.now, *level, &self.network);
        if let Some(at) = source.run(&mut LoadContext { now, level, network, leader, history }) {
            self.schedule_load_source(index, at);
        }
    }

    fn schedule_load_source(&mut self, index: usize, at: u64) {
        let at = at.max(self.now) + WAKE_DELAY;
        if let Some(timer_generation) = self.load.sources[index].1.set_if_earlier(at) {
            self.queue.push(at, SimEvent::LoadTimer { index, timer_generation });
        }
    }

    /// Compares the outcomes that the sources were told with the committed log.
    pub(super) fn check_load_outcomes(&self) -> Result<(), CheckError> {
        if self.scenario.overload.is_none() {
            return Ok(());
        }
        let history = &self.load.history;
        history.check_outcomes(&history.find_in_log(self.committed_entries()))
    }
}
