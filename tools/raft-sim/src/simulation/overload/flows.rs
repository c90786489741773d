//! The fault `Flows`: checks that flow control costs no throughput, in any environment.
//!
//! A seed consists of several runs in the same environment:
//!
//! 1. The *oracle* tries ever smaller fixed windows, until one keeps the guarantees for overloads.
//!    If none does, the seed is skipped.
//! 2. With its own window, the cluster must keep them too, at nearly the oracle's throughput. No
//!    writer may starve, and a leadership transfer must succeed.
//! 3. It must reject nothing if the writers send less than half of what the oracle achieved.

use std::ops::Range;
use std::time::Duration;

use super::flooder::Flooder;
use super::history::{LoadWrite, Outcome};
use super::promises::{
    MAX_BYSTANDER_LATENCY, MAX_WAIT, check_bystanders, check_sessions, check_unknown_outcomes,
    ensure,
};
use super::{GateLoad, LoadLevel, LoadSource, MILLISECOND, SECOND, native};
use crate::disk::FirstSync;
use crate::simulation::invariants::CheckError;
use crate::simulation::network::NetworkConditions;
use crate::simulation::report::recorder;
use crate::simulation::scenario::{Conditions, FlowPlan, Pace, Route, Scenario, WriterPlan};
use crate::simulation::{RunReport, Simulation, gates};

const MIN_THROUGHPUT_PERCENT: u64 = 75;
const LIGHT_LOAD_PERCENT: u64 = 45;

/// A writer starves with less than this fraction of what it gets from the oracle. The shares do vary,
/// since a window that holds all pipelines serves them by their depths.
const MIN_SHARE_DIVISOR: u64 = 20;

/// With fewer writes, the oracle has nearly starved the writer too.
const MIN_COMPARED_WRITES: u64 = 60;

/// The fixed windows hold what the bottleneck takes in these times.
const WINDOW_MILLIS: [u64; 7] = [1000, 700, 500, 350, 200, 100, 40];

/// A window that only just keeps the guarantee may have been lucky with the order of slow syncs.
const ORACLE_LATENCY: u64 = MAX_BYSTANDER_LATENCY * 7 / 10;

/// How long the load lasts under the earlier conditions, and then until the measurement.
const EARLIER_TIME: u64 = 4 * SECOND;
const ADAPTATION_TIME: u64 = 6 * SECOND;

/// A fixed window only has to fill.
const FILL_TIME: u64 = 2 * SECOND;

/// The clients' default.
const TIMEOUT: Duration = Duration::from_secs(5);

/// About what an entry has besides its value.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// The writer of each source, by its position in the plan. `None` for a bystander.
fn writers_of_sources(plan: &FlowPlan) -> impl Iterator<Item = Option<usize>> {
    let writers = plan.writers.iter().enumerate().flat_map(|(position, writer)| {
        let count = if writer.route == Route::Gate { 1 } else { writer.connections };
        (0..count).map(move |_| Some(position))
    });
    [None; native::BYSTANDER_COUNT].into_iter().chain(writers)
}

pub(super) fn create_sources(scenario: &Scenario, plan: &FlowPlan) -> Vec<Box<dyn LoadSource>> {
    let writers = writers_of_sources(plan).map(|position| Some(plan.writers[position?]));
    let create = |(index, writer): (usize, Option<WriterPlan>)| match writer {
        Some(WriterPlan { route: Route::Gate, .. }) => {
            let load = GateLoad { writers: writer, has_bystander: true, timeout: TIMEOUT };
            gates::create_load_source(scenario, load, index)
        }
        _ => Some(native::create_source(scenario, index, writer, TIMEOUT)),
    };
    let mut sources: Vec<_> = writers.enumerate().filter_map(create).collect();
    if let Some(interval) = plan.flood_interval {
        sources.push(Box::new(Flooder::new(scenario, sources.len(), interval)));
    }
    sources
}

/// One run.
struct Trial {
    sim: Simulation,
    /// When the throughput was measured.
    period: Range<u64>,
    /// Whether the guarantees held during that time.
    guarantees: Result<(), CheckError>,
}

pub(in crate::simulation) fn run(
    scenario: &Scenario,
    plan: &FlowPlan,
    is_verbose: bool,
) -> RunReport {
    let oracle = match find_oracle(scenario, plan) {
        Ok(oracle) => oracle,
        Err(last) => {
            recorder::mark("world", "flows skipped");
            return last.into_report();
        }
    };
    let (target, light_plan) = (oracle.throughput(), oracle.light_plan());
    let (window, oracle_counts) = (oracle.plan().fixed_window, oracle.counts_by_writer());
    drop(oracle);
    let light = Trial::run(scenario, light_plan, false);
    let rejections = light.check_no_rejections().and(light.guarantees.clone());
    if light.sim.violation.is_some() {
        return light.sim.into_report();
    }
    drop(light);
    let mut real = Trial::run(scenario, plan.clone(), is_verbose);
    let percent = 100 * real.throughput() / target;
    let summary = format!("{percent} % of the {target} B/s of the fixed window {window:?}");
    let throughput = ensure(percent >= MIN_THROUGHPUT_PERCENT, || format!("only {summary}"));
    let shares = real.check_shares(&oracle_counts).and(real.check_large_writes());
    let transfer = real.check_transfer();
    let checks = [throughput, shares, real.guarantees, rejections, transfer];
    let broken = Vec::from_iter(checks.into_iter().filter_map(Result::err));
    real.sim.log_event(None, || format!("the throughput is {summary}"));
    if broken.is_empty() {
        recorder::mark("world", "flows compared");
    } else {
        real.sim.report_violation(format!("flows: {}", broken.join("; ")));
    }
    real.sim.into_report()
}

/// Returns the run with the largest window that keeps the guarantees, or else the last simulation.
fn find_oracle(scenario: &Scenario, plan: &FlowPlan) -> Result<Trial, Box<Simulation>> {
    let mut last = None;
    for millis in WINDOW_MILLIS {
        let bytes = plan.conditions.capacity() * millis / 1000;
        let entry_time = plan.conditions.entry_time.unwrap_or_default().as_nanos() as u64;
        let entries = (millis * MILLISECOND).checked_div(entry_time).unwrap_or(u64::MAX).max(1);
        let fixed_window = Some((bytes, entries));
        let plan = FlowPlan { earlier: None, fixed_window, flood_interval: None, ..plan.clone() };
        let trial = Trial::run(scenario, plan, false);
        match (&trial.sim.violation, &trial.guarantees) {
            (Some(_), _) => return Err(Box::new(trial.sim)),
            (None, Ok(())) if trial.throughput() > 0 => return Ok(trial),
            (None, _) => last = Some(Box::new(trial.sim)),
        }
    }
    Err(last.expect("there are windows"))
}

impl Trial {
    fn run(scenario: &Scenario, plan: FlowPlan, is_verbose: bool) -> Trial {
        let (conditions, is_fixed) = (plan.conditions, plan.fixed_window.is_some());
        let scenario = Scenario { flows: Some(plan.clone()), ..scenario.clone() };
        let mut sim = Simulation::new(&scenario, is_verbose);
        sim.start_flows(plan.earlier.unwrap_or(conditions));
        sim.set_load_level(LoadLevel::Overloaded);
        if plan.earlier.is_some() {
            sim.run_for(EARLIER_TIME);
            sim.set_conditions(conditions);
            sim.wait_until_log_is_applied();
        }
        sim.run_for(if is_fixed { FILL_TIME } else { ADAPTATION_TIME });
        let max_latency = if is_fixed { ORACLE_LATENCY } else { MAX_BYSTANDER_LATENCY };
        let start = sim.now;
        let guarantees = sim.measure(max_latency, is_fixed);
        Trial { sim, period: start..start + scenario.duration.as_nanos() as u64, guarantees }
    }

    fn plan(&self) -> &FlowPlan {
        self.sim.scenario.flows.as_ref().expect("the scenario has flows")
    }

    /// The writers' writes that were acknowledged during the measurement.
    fn acknowledged(&self) -> impl Iterator<Item = &LoadWrite> {
        self.sim.load.history.writes.iter().filter(|write| match write.result {
            Some((Outcome::Acknowledged, at)) => {
                self.period.contains(&at) && !write.kind.is_from_bystander()
            }
            _ => false,
        })
    }

    /// In bytes a second. If the state machine is busier than the link and the disk, an entry counts
    /// as the bytes that they could take in its time.
    fn throughput(&self) -> u64 {
        let size = |write: &LoadWrite| write.kind.padding_bytes() + ENTRY_OVERHEAD_BYTES;
        let conditions = self.plan().conditions;
        let entry_nanos = conditions.entry_time.unwrap_or_default().as_nanos() as u64;
        let of_entries = self.acknowledged().count() as u64 * entry_nanos * conditions.capacity();
        let of_bytes = self.acknowledged().map(size).sum::<u64>() * SECOND;
        of_bytes.max(of_entries) / (self.period.end - self.period.start)
    }

    /// How many of each writer's writes were acknowledged during the measurement.
    fn counts_by_writer(&self) -> Vec<u64> {
        let writers = Vec::from_iter(writers_of_sources(self.plan()));
        let mut counts = vec![0; self.plan().writers.len()];
        self.acknowledged()
            .filter_map(|write| writers[write.client.0])
            .for_each(|it| counts[it] += 1);
        counts
    }

    fn check_shares(&self, oracle_counts: &[u64]) -> Result<(), CheckError> {
        let counts = self.counts_by_writer();
        let is_fair = |(count, best): (&u64, &u64)| {
            *count >= best / MIN_SHARE_DIVISOR || *best < MIN_COMPARED_WRITES
        };
        ensure(counts.iter().zip(oracle_counts).all(is_fair), || {
            format!("the writers complete {counts:?} writes, instead of {oracle_counts:?}")
        })
    }

    fn check_large_writes(&self) -> Result<(), CheckError> {
        let is_failed = |write: &&LoadWrite| {
            Some(write.kind.padding_bytes()) == self.plan().large_bytes
                && self.period.contains(&write.sent_at)
                && write.outcome() != Some(Outcome::Acknowledged)
        };
        let failed = self.sim.load.history.writes.iter().find(is_failed);
        failed.map_or(Ok(()), |write| Err(format!("the large {write:?} fails")))
    }

    fn check_transfer(&mut self) -> Result<(), CheckError> {
        self.sim.set_load_level(LoadLevel::Overloaded);
        self.sim.run_for(FILL_TIME);
        self.sim.check_transfer()
    }

    /// The plan in which each writer sends less than half as often as in this run.
    fn light_plan(&self) -> FlowPlan {
        let mut plan = FlowPlan { fixed_window: None, ..self.plan().clone() };
        let duration = self.period.end - self.period.start;
        for (writer, count) in plan.writers.iter_mut().zip(self.counts_by_writer()) {
            writer.pace = Pace::Interval(duration * 100 / (count * LIGHT_LOAD_PERCENT).max(1));
        }
        plan
    }

    /// The client library hides most rejections by retrying, so this asks the nodes.
    fn check_no_rejections(&self) -> Result<(), CheckError> {
        let drivers = self.sim.hosts.iter().filter_map(|host| host.driver());
        let shed_count: u64 = drivers.map(|driver| driver.metrics().shed_writes).sum();
        ensure(shed_count == 0, || format!("under a light load, {shed_count} writes are shed"))?;
        let mut writes = self.sim.load.history.writes.iter();
        let failed = writes.find(|write| write.outcome() != Some(Outcome::Acknowledged));
        failed.map_or(Ok(()), |write| Err(format!("under a light load, {write:?} fails")))
    }
}

impl Simulation {
    /// Waits for a leader, and until the clients have connected and opened their sessions.
    pub(super) fn start_flows(&mut self, conditions: Conditions) {
        if !self.run_until(MAX_WAIT, Simulation::has_ready_leader) {
            self.report_violation("flows: no leader is elected".to_owned());
        }
        self.set_conditions(conditions);
        self.set_load_level(LoadLevel::Calm);
        self.run_for(2 * SECOND);
    }

    fn set_conditions(&mut self, conditions: Conditions) {
        self.log_event(None, || format!("the conditions are now: {conditions}"));
        let Conditions { link_rate, disk_rate, round_trip, sync_time, slow_syncs, .. } = conditions;
        let vary = |time: u128| (time as u64 * 9 / 10, time as u64 * 11 / 10);
        self.network.borrow_mut().conditions = NetworkConditions {
            delay_nanos: vary(round_trip.as_nanos() / 2),
            window_bytes: 16 << 20,
            ..NetworkConditions::BASELINE
        };
        self.limit_links(Some(SECOND / link_rate), round_trip.as_nanos() as u64);
        for host in &self.hosts {
            host.disk.limit_throughput(SECOND / disk_rate);
            host.disk.set_first_sync(FirstSync {
                latency_us: vary(sync_time.as_micros()),
                slow_per_ten: slow_syncs.0,
                slow_us: slow_syncs.1.as_micros() as u64,
            });
        }
        self.scenario.flows.iter_mut().for_each(|plan| plan.conditions = conditions);
    }

    /// No window can withdraw the entries that it admitted before the conditions changed.
    fn wait_until_log_is_applied(&mut self) {
        let last = self.leader_raft().map(|raft| raft.last_log_id().index);
        self.run_until(MAX_WAIT, |sim| {
            sim.observed.iter().any(|it| Some(it.applied.index) >= last)
        });
    }

    /// Keeps up the load for the scenario's duration, and checks the guarantees for the writes of
    /// that time.
    fn measure(&mut self, max_latency: u64, may_end_early: bool) -> Result<(), CheckError> {
        let (term, first) = (self.highest_term(), self.load.history.writes.len());
        let end = self.now + self.scenario.duration.as_nanos() as u64;
        while self.now < end && self.violation.is_none() {
            self.run_for(SECOND.min(end - self.now));
            if may_end_early {
                let writes = self.load.history.writes[first..].iter().copied();
                let finished = Vec::from_iter(writes.filter(|write| write.result.is_some()));
                check_bystanders(&finished, max_latency)?;
            }
        }
        self.set_load_level(LoadLevel::Stopped);
        self.run_until(MAX_WAIT, |sim| sim.load.history.is_idle());
        let writes = &self.load.history.writes[first..];
        ensure(self.highest_term() == term, || "there was an election".to_owned())?;
        check_bystanders(writes, max_latency)?;
        check_sessions(writes)?;
        check_unknown_outcomes(writes)
    }
}
