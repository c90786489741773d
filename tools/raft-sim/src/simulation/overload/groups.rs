//! The fault `Groups`: checks that gathering commit groups never hurts, and helps where it should.
//!
//! A seed consists of two runs in the same environment, without and with gathering. If the load
//! changes, the comparison begins at that moment.

use std::time::Duration;

use super::history::Outcome;
use super::promises::{MAX_WAIT, ensure};
use super::{LoadLevel, SECOND};
use crate::simulation::invariants::CheckError;
use crate::simulation::report::recorder;
use crate::simulation::scenario::{FlowPlan, Pace, Scenario};
use crate::simulation::{RunReport, Simulation};

const MIN_THROUGHPUT_PERCENT: u64 = 95;
const MAX_MEDIAN_PERCENT: u64 = 110;
const MIN_GAIN_PERCENT: u64 = 125;

/// The durations of the earlier load and of the measurement, in commits.
const EARLIER_COMMITS: u32 = 400;
const MEASURED_COMMITS: u32 = 1000;

/// About what a simulated client needs for its next write, and an entry for its way.
const TURNAROUND: Duration = Duration::from_micros(200);

struct Measurement {
    /// When each write was acknowledged, as a percentage of the run, and its latency.
    writes: Vec<(u64, u64)>,
}

pub(in crate::simulation) fn run(
    scenario: &Scenario,
    plan: &FlowPlan,
    is_verbose: bool,
) -> RunReport {
    let (sim, without) = measure(scenario, FlowPlan { gathers: false, ..plan.clone() }, false);
    if sim.violation.is_some() {
        return sim.into_report();
    }
    drop(sim);
    let (mut sim, with) = measure(scenario, plan.clone(), is_verbose);
    match compare(plan, &without, &with) {
        Ok(summary) => sim.log_event(None, || summary),
        Err(message) => sim.report_violation(format!("groups: {message}")),
    }
    sim.into_report()
}

fn measure(scenario: &Scenario, plan: FlowPlan, is_verbose: bool) -> (Simulation, Measurement) {
    let conditions = plan.conditions;
    let commits = |count| (conditions.commit_time() + TURNAROUND).saturating_mul(count);
    let mut sim = Simulation::new(&Scenario { flows: Some(plan), ..scenario.clone() }, is_verbose);
    sim.start_flows(conditions);
    sim.set_load_level(LoadLevel::Earlier);
    sim.run_for(commits(EARLIER_COMMITS).as_nanos() as u64);
    let (start, first) = (sim.now, sim.load.history.writes.len());
    let duration = commits(MEASURED_COMMITS).as_nanos() as u64;
    sim.set_load_level(LoadLevel::Overloaded);
    sim.run_for(duration);
    sim.set_load_level(LoadLevel::Stopped);
    sim.run_until(MAX_WAIT, |sim| sim.load.history.is_idle());
    let writes = sim.load.history.writes[first..].iter().filter_map(|write| match write.result {
        Some((Outcome::Acknowledged, at)) if !write.kind.is_from_bystander() => {
            Some((100 * (at - start) / duration, at - write.sent_at))
        }
        _ => None,
    });
    let measurement = Measurement { writes: writes.collect() };
    (sim, measurement)
}

/// Returns a summary if gathering has done no harm, and has helped as it should.
fn compare(
    plan: &FlowPlan,
    without: &Measurement,
    with: &Measurement,
) -> Result<String, CheckError> {
    ensure(without.count_from(50) > 0, || "no write succeeds".to_owned())?;
    let [throughput, late_throughput] =
        [0, 50].map(|percent| 100 * with.count_from(percent) / without.count_from(percent));
    let median = 100 * with.median() / without.median();
    let summary = format!(
        "gathering has {throughput} % of the throughput ({late_throughput} % in the second half), \
         and {median} % of the median latency"
    );
    let is_harmless = throughput >= MIN_THROUGHPUT_PERCENT && median <= MAX_MEDIAN_PERCENT;
    ensure(is_harmless, || summary.clone())?;
    let has_gained = late_throughput >= MIN_GAIN_PERCENT;
    ensure(has_gained || !should_gain(plan), || format!("no gain: {summary}"))?;
    if has_gained {
        recorder::mark("world", "groups gained");
    }
    recorder::mark("world", "groups compared");
    Ok(summary)
}

/// Whether several clients each wait for their only write, and a flush is most of its latency.
fn should_gain(plan: &FlowPlan) -> bool {
    let mut writers = plan.writers.iter().filter(|writer| !writer.is_earlier);
    let (Some(writer), None) = (writers.next(), writers.next()) else { return false };
    let conditions = plan.conditions;
    let transfer = Duration::from_nanos((writer.bytes + 200) * SECOND / conditions.capacity());
    let per_write = 2 * transfer + conditions.entry_time.unwrap_or_default();
    let rest = TURNAROUND + 2 * conditions.round_trip + per_write * writer.connections as u32;
    (writer.pace, writer.depth) == (Pace::Thinking(0), 1)
        && writer.connections > 1
        && conditions.slow_syncs.0 == 0
        && 4 * rest < conditions.sync_time
}

impl Measurement {
    fn count_from(&self, percent: u64) -> u64 {
        self.writes.iter().filter(|(at, _)| (percent..100).contains(at)).count() as u64
    }

    fn median(&self) -> u64 {
        let mut latencies = Vec::from_iter(self.writes.iter().map(|(_, latency)| *latency));
        latencies.sort_unstable();
        latencies.get(latencies.len() / 2).copied().unwrap_or_default()
    }
}
