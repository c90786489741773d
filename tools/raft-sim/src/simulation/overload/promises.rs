//! Runs an overload in an otherwise healthy cluster, and checks what the clients are promised. The
//! checks know nothing about how the nodes admit writes.
//!
//! The bystanders write throughout. After a calm period, which shows their normal latency, the load
//! starts. It is in its steady state once the first writes may have timed out, and stays there for
//! the scenario's duration. Then the backlog drains, and the latency must return to normal.

use std::ops::Range;
use std::time::Duration;

use raft_model::Term;

use super::history::{LoadHistory, LoadWrite, Outcome, WriteKind};
use super::{LoadLevel, MILLISECOND, SECOND};
use crate::simulation::Simulation;
use crate::simulation::invariants::CheckError;
use crate::simulation::report::recorder;
use crate::simulation::scenario::{Bottleneck, OverloadPlan};

const MIN_LOAD_FACTOR: u64 = 10;
const MIN_THROUGHPUT_PERCENT: u64 = 80;
const MAX_UNKNOWN_PERCENT: usize = 1;
pub(super) const MAX_BYSTANDER_LATENCY: u64 = SECOND;

/// How soon after the drain the latency must be normal.
const RECOVERY_TIME: u64 = 2 * SECOND;

/// How long the bystanders' latency is measured, before the load and after the recovery.
const SAMPLE_TIME: u64 = 2 * SECOND;

/// A normal latency is at most twice the highest before the load, plus this.
const LATENCY_TOLERANCE: u64 = 20 * MILLISECOND;

/// Acknowledgements come in batches, so a shorter steady state shows no rate.
const MIN_STEADY_TIME: u64 = 4 * SECOND;

/// The limit for the bootstrap and for the drain.
pub(super) const MAX_WAIT: u64 = 60 * SECOND;

/// The periods of a run.
struct Periods {
    calm: Range<u64>,
    steady: Range<u64>,
    /// `None` if the backlog didn't drain.
    recovered: Option<Range<u64>>,
}

impl Simulation {
    pub(in crate::simulation) fn run_lone_overload(&mut self, plan: OverloadPlan) {
        if !self.run_until(MAX_WAIT, Simulation::has_ready_leader) {
            return self.report_violation("overload: no leader is elected".to_owned());
        }
        self.set_bottleneck(Some(plan));
        self.set_load_level(LoadLevel::Calm);
        // The clients connect and open their sessions.
        self.run_period(2 * SECOND);
        let calm = self.run_period(SAMPLE_TIME);
        let term = self.highest_term();
        self.set_load_level(LoadLevel::Overloaded);
        self.run_period(plan.timeout.as_nanos() as u64);
        let steady = self.run_period(self.scenario.duration.as_nanos() as u64);
        self.set_load_level(LoadLevel::Calm);
        let recovered = self.run_until(MAX_WAIT, Simulation::is_backlog_drained).then(|| {
            self.log_event(None, || "the backlog has drained".to_owned());
            self.run_period(RECOVERY_TIME);
            self.run_period(SAMPLE_TIME)
        });
        self.set_load_level(LoadLevel::Stopped);
        self.run_until(MAX_WAIT, |sim| sim.load.history.is_idle());
        self.check_promises(plan, &Periods { calm, steady, recovered }, term);
        if self.violation.is_none() {
            self.end_overload();
            self.heal();
            self.run_to_completion();
        }
    }

    fn run_period(&mut self, duration: u64) -> Range<u64> {
        let start = self.now;
        self.run_until(duration, |_| false);
        start..self.now
    }

    pub(super) fn highest_term(&self) -> Option<Term> {
        self.observed.iter().map(|observed| observed.term).max()
    }

    /// Whether every write has an outcome, and the leader has applied its whole log.
    fn is_backlog_drained(&self) -> bool {
        let leader = self.observed.iter().find(|observed| observed.leader_term.is_some());
        self.load.history.is_idle() && leader.is_some_and(|leader| leader.applied == leader.last_id)
    }

    /// Reports all the promises that were broken. `term` is the term before the load.
    fn check_promises(&mut self, plan: OverloadPlan, periods: &Periods, term: Option<Term>) {
        if self.violation.is_some() {
            return;
        }
        let history = &self.load.history;
        let positions = history.find_in_log(self.committed_entries());
        let (offered, acknowledged) = percent_of_capacity(history, plan, &periods.steady);
        let results = [
            check_throughput(offered, acknowledged, &periods.steady),
            check_unknown_outcomes(&history.writes),
            check_sessions(&history.writes),
            check_bystanders(&history.writes, MAX_BYSTANDER_LATENCY),
            history.check_order(&positions),
            ensure(self.highest_term() == term, || "there was an election".to_owned()),
            check_recovery(history, plan, periods),
        ];
        let latency = Duration::from_nanos(max_bystander_latency(history, &(0..self.now)));
        self.log_event(None, || {
            format!(
                "{offered} % of the capacity was offered and {acknowledged} % acknowledged; \
                 bystanders waited up to {latency:?}"
            )
        });
        let broken = Vec::from_iter(results.into_iter().filter_map(Result::err));
        if !broken.is_empty() {
            return self.report_violation(format!("overload: {}", broken.join("; ")));
        }
        let marker = match plan.bottleneck {
            Bottleneck::Link => "overloaded link",
            Bottleneck::Disk => "overloaded disk",
            Bottleneck::StateMachine => "overloaded state machine",
        };
        recorder::mark("world", marker);
    }
}

pub(super) fn ensure(holds: bool, describe: impl FnOnce() -> String) -> Result<(), CheckError> {
    if holds { Ok(()) } else { Err(describe()) }
}

/// Returns the load that was offered during `period`, and the load that was acknowledged.
fn percent_of_capacity(
    history: &LoadHistory,
    plan: OverloadPlan,
    period: &Range<u64>,
) -> (u64, u64) {
    let percent = |is_counted: &dyn Fn(&LoadWrite) -> bool| {
        let writes = history.writes.iter().filter(|write| is_counted(write));
        let cost: u64 = writes.map(|write| plan.cost_nanos(write.kind.padding_bytes())).sum();
        100 * cost / (period.end - period.start).max(1)
    };
    let is_acknowledged = |write: &LoadWrite| match write.result {
        Some((Outcome::Acknowledged, at)) => period.contains(&at),
        _ => false,
    };
    (percent(&|write| period.contains(&write.sent_at)), percent(&is_acknowledged))
}

fn check_throughput(
    offered: u64,
    acknowledged: u64,
    steady: &Range<u64>,
) -> Result<(), CheckError> {
    if steady.end - steady.start < MIN_STEADY_TIME {
        return Ok(());
    }
    ensure(acknowledged > MIN_THROUGHPUT_PERCENT, || {
        format!("only {acknowledged} % of the capacity is acknowledged")
    })?;
    ensure(offered >= 100 * MIN_LOAD_FACTOR, || {
        format!("the simulator's clients offer only {offered} % of the capacity")
    })
}

pub(super) fn check_unknown_outcomes(writes: &[LoadWrite]) -> Result<(), CheckError> {
    let is_unknown = |write: &&LoadWrite| matches!(write.outcome(), None | Some(Outcome::Unknown));
    let (unknown, total) = (writes.iter().filter(is_unknown).count(), writes.len());
    ensure(100 * unknown < MAX_UNKNOWN_PERCENT * total, || {
        format!("{unknown} of {total} writes have an unknown outcome")
    })
}

pub(super) fn check_sessions(writes: &[LoadWrite]) -> Result<(), CheckError> {
    let lost = writes.iter().find(|write| write.outcome() == Some(Outcome::SessionLost));
    lost.map_or(Ok(()), |write| Err(format!("client {:?} lost its session", write.client)))
}

pub(super) fn check_bystanders(writes: &[LoadWrite], max_latency: u64) -> Result<(), CheckError> {
    let mut writes = writes.iter().filter(|write| write.kind.is_from_bystander());
    writes.try_for_each(|write| {
        let is_served = write.outcome() == Some(Outcome::Acknowledged);
        ensure(is_served && latency(write) <= max_latency, || {
            let [sent_at, latency] = [write.sent_at, latency(write)].map(Duration::from_nanos);
            let (client, outcome) = (write.client, write.outcome().unwrap_or(Outcome::Unknown));
            format!("bystander {client:?} wrote at {sent_at:?}: {outcome:?} after {latency:?}")
        })
    })
}

fn check_recovery(
    history: &LoadHistory,
    plan: OverloadPlan,
    periods: &Periods,
) -> Result<(), CheckError> {
    let recovered = periods.recovered.as_ref().ok_or("the backlog doesn't drain")?;
    let [before, after] =
        [&periods.calm, recovered].map(|period| max_bystander_latency(history, period));
    // A bystander may happen to wait for another one's write.
    let tolerance = LATENCY_TOLERANCE + plan.cost_nanos(WriteKind::Bystander.padding_bytes());
    ensure(after <= 2 * before + tolerance, || {
        let [before, after] = [before, after].map(Duration::from_nanos);
        format!("the latency is {after:?} after the drain, but was {before:?} before the load")
    })
}

/// Returns the highest latency of the bystanders' writes that were sent during `period`.
fn max_bystander_latency(history: &LoadHistory, period: &Range<u64>) -> u64 {
    let writes = history.writes.iter().filter(|write| write.kind.is_from_bystander());
    writes.filter(|write| period.contains(&write.sent_at)).map(latency).max().unwrap_or_default()
}

fn latency(write: &LoadWrite) -> u64 {
    write.result.map_or(MAX_WAIT, |(_, at)| at - write.sent_at)
}
