//! The environment of the fault `Flows`: the links, the disks, the state machine and the writers.
//! Rates are scaled down, so that a run moves some ten megabytes, but times are real.

use std::fmt;
use std::time::Duration;

use super::{Fault, Pace, Route, SLOW_MACHINE_NAME, Scenario, ScenarioOverrides, WriterPlan};
use crate::simulation::random::Random;

/// The range of the bottleneck's capacity, in bytes a second.
const CAPACITY: (u64, u64) = (300_000, 5_000_000);

/// Writes are so large that the capacity is at most this many a second.
const MAX_WRITE_RATE: u64 = 2500;

/// From this capacity on, a gate's batch takes under 200 ms, as the guarantees require.
const MIN_GATE_CAPACITY: u64 = 1_500_000;

/// A flood's rejections take about a twentieth of the leader's link.
const LINK_BYTES_PER_FLOOD_WRITE: u64 = 500;
const MAX_FLOOD_RATE: u64 = 8000;

const MAX_LARGE_BYTES: u64 = 900 << 10;

const SECOND: u64 = 1_000_000_000;

/// The speed of everything that a write passes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    /// The bytes a second that a node can send to each of the others at once.
    pub(crate) link_rate: u64,
    pub(crate) disk_rate: u64,
    pub(crate) round_trip: Duration,
    pub(crate) sync_time: Duration,
    /// How many of every ten syncs are slow, and their duration.
    pub(crate) slow_syncs: (u64, Duration),
    /// How long a custom state machine takes for each entry. `None` for the store.
    pub(crate) entry_time: Option<Duration>,
}

#[derive(Clone, Debug)]
pub(crate) struct FlowPlan {
    pub(crate) conditions: Conditions,
    /// The conditions during the first seconds of the load, if they change.
    pub(crate) earlier: Option<Conditions>,
    pub(crate) writers: Vec<WriterPlan>,
    /// The bytes and entries of the write window, if it isn't the adaptive one.
    pub(crate) fixed_window: Option<(u64, u64)>,
    /// Whether the nodes and gates gather commit groups.
    pub(crate) gathers: bool,
    /// The time between the writes of a client whose timeout is too short, if there is one.
    pub(crate) flood_interval: Option<u64>,
    /// The size of one writer's occasional large writes, which must all succeed.
    pub(crate) large_bytes: Option<u64>,
}

impl Conditions {
    fn generate(rng: &mut Random, has_custom_machine: bool) -> Conditions {
        let micros = |rng: &mut Random, min, max| Duration::from_micros(rng.log_uniform(min, max));
        let capacity = rng.log_uniform(CAPACITY.0, CAPACITY.1);
        let other_rate = capacity * rng.log_uniform(1, 100);
        let (link_rate, disk_rate) =
            if rng.flip_coin() { (capacity, other_rate) } else { (other_rate, capacity) };
        let (sync_time, slow_syncs) = match rng.below(4) {
            0 => (micros(rng, 50_000, 220_000), (0, Duration::ZERO)),
            1 => (micros(rng, 1000, 20_000), (rng.between(1, 3), micros(rng, 60_000, 300_000))),
            _ => (micros(rng, 200, 50_000), (0, Duration::ZERO)),
        };
        let round_trip = if rng.permille(300) { (5000, 150_000) } else { (200, 2000) };
        let round_trip = micros(rng, round_trip.0, round_trip.1);
        let entry_time = has_custom_machine.then(|| micros(rng, 200, 30_000));
        Conditions { link_rate, disk_rate, round_trip, sync_time, slow_syncs, entry_time }
    }

    /// The bytes a second that the links and disks could take if syncs took no time.
    pub(crate) fn capacity(&self) -> u64 {
        self.link_rate.min(self.disk_rate)
    }

    /// How long a small write takes on an idle cluster.
    pub(crate) fn commit_time(&self) -> Duration {
        self.sync_time + 2 * self.round_trip + self.entry_time.unwrap_or_default()
    }

    fn longest_sync(&self) -> Duration {
        self.sync_time.max(self.slow_syncs.1)
    }
}

impl FlowPlan {
    pub(super) const fn new(conditions: Conditions, writers: Vec<WriterPlan>) -> FlowPlan {
        let (earlier, fixed_window, flood_interval, large_bytes) = (None, None, None, None);
        FlowPlan {
            conditions,
            earlier,
            writers,
            fixed_window,
            gathers: true,
            flood_interval,
            large_bytes,
        }
    }

    fn generate(seed: u64) -> FlowPlan {
        let mut rng = Random::stream(seed, "flow plan");
        let has_custom_machine = rng.permille(150);
        let conditions = Conditions::generate(&mut rng, has_custom_machine);
        let earlier = rng.permille(300).then(|| Conditions::generate(&mut rng, has_custom_machine));
        let count = rng.between(1, 3);
        let writers = (0..count).map(|_| generate_writer(&mut rng, &conditions)).collect();
        let mut plan = FlowPlan { earlier, ..FlowPlan::new(conditions, writers) };
        match rng.below(8) {
            _ if has_custom_machine => {}
            0 => plan.add_flood(),
            1 => plan.add_large_writes_to_a_crowd(&mut rng),
            _ => {}
        }
        plan
    }

    fn add_flood(&mut self) {
        let rate = (self.conditions.link_rate / LINK_BYTES_PER_FLOOD_WRITE).min(MAX_FLOOD_RATE);
        self.flood_interval = Some(SECOND / rate);
    }

    /// Replaces the writers with many connections, which together have two seconds' worth of small
    /// writes in flight, and one that sends a large write every few seconds.
    fn add_large_writes_to_a_crowd(&mut self, rng: &mut Random) {
        let capacity = self.conditions.capacity();
        let bytes = rng.log_uniform(capacity / 500, capacity / 200);
        let connections = rng.between(64, 256);
        let depth = (2 * capacity / bytes).div_ceil(connections);
        let large_bytes = (capacity / rng.between(6, 12)).min(MAX_LARGE_BYTES);
        self.writers = vec![
            WriterPlan::new(Route::Direct, bytes, connections, depth, 0),
            WriterPlan::new(Route::Direct, large_bytes, 1, 1, 3 * SECOND),
        ];
        self.large_bytes = Some(large_bytes);
    }
}

fn generate_writer(rng: &mut Random, conditions: &Conditions) -> WriterPlan {
    let capacity = conditions.capacity();
    let route = match rng.below(8) {
        _ if conditions.entry_time.is_some() => Route::Direct,
        0 => Route::Executor,
        1 => Route::Etcd,
        2 | 3 => Route::Mixed,
        4 if capacity >= MIN_GATE_CAPACITY => Route::Gate,
        _ => Route::Direct,
    };
    let bytes = rng.log_uniform(capacity / MAX_WRITE_RATE, (capacity / 16).min(48 << 10));
    // Together, the connections have 0.1 to 3 seconds' worth of writes in flight.
    let in_flight = (capacity * rng.log_uniform(100, 3000) / 1000 / bytes).max(1);
    let connections = rng.log_uniform(1, in_flight.min(32));
    let depth = if connections > 16 && rng.flip_coin() { 1 } else { in_flight / connections };
    WriterPlan::new(route, bytes, connections, depth, 0)
}

impl Scenario {
    pub(crate) fn gathers_writes(&self) -> bool {
        self.flows.as_ref().is_none_or(|plan| plan.gathers)
    }

    pub(super) fn with_flows(self, overrides: &ScenarioOverrides) -> Scenario {
        let plan = match self.faults[..] {
            [Fault::Flows] => FlowPlan::generate(self.seed),
            [Fault::Groups] => FlowPlan::generate_for_groups(self.seed),
            _ => return self,
        };
        let scenario = self.with_default_settings();
        let phases = plan.earlier.iter().chain([&plan.conditions]);
        let longest_sync = phases.map(Conditions::longest_sync).max().unwrap_or_default();
        // An election needs several syncs, so an operator would raise the timeout.
        let has_slow_syncs = longest_sync > scenario.election_timeout / 4;
        Scenario {
            machine_name: plan.conditions.entry_time.map(|_| SLOW_MACHINE_NAME),
            flows: Some(plan),
            duration: overrides.duration.unwrap_or(Duration::from_secs(12)),
            election_timeout: scenario.election_timeout * if has_slow_syncs { 6 } else { 1 },
            ..scenario
        }
    }
}

impl fmt::Display for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Conditions { link_rate, disk_rate, round_trip, sync_time, .. } = self;
        write!(f, "links of {} KB/s and {round_trip:.1?}, ", link_rate / 1000)?;
        write!(f, "disks of {} KB/s with syncs of {sync_time:.1?}", disk_rate / 1000)?;
        if let (count @ 1.., time) = self.slow_syncs {
            write!(f, " ({count} in ten of {time:.0?})")?;
        }
        self.entry_time.map_or(Ok(()), |time| write!(f, ", entries of {time:.1?}"))
    }
}

impl fmt::Display for FlowPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.earlier.map_or(Ok(()), |earlier| write!(f, "{earlier}, and then "))?;
        write!(f, "{}", self.conditions)?;
        for WriterPlan { route, bytes, connections, depth, pace, is_earlier } in &self.writers {
            let when = if *is_earlier { "earlier, " } else { "" };
            write!(f, "; {when}{connections} x {depth} {route:?} writes of {bytes} bytes")?;
            match *pace {
                Pace::Interval(0) | Pace::Thinking(0) => {}
                Pace::Interval(time) => write!(f, " every {:.1?}", Duration::from_nanos(time))?,
                Pace::Thinking(time) => write!(f, " after {:.1?}", Duration::from_nanos(time))?,
            }
        }
        self.flood_interval.map_or(Ok(()), |time| write!(f, "; a flood of {}/s", SECOND / time))
    }
}
