//! Failover drills: one fault at a time hits the leader of a healthy cluster, so the expected
//! reaction and its deadline are known. A simulation with drills has no other faults.
//!
//! ```text
//! SimEvent::Drill                                          SimEvent::Drill
//!      |---- the fault lasts ----|---- the cluster recovers ----|---- the next fault ...
//! ```
//!
//! [`Simulation::start_drill`] injects the fault. Until the next drill, [`Simulation::check_drill`]
//! inspects the cluster after every event, using the rules in [`Simulation::drill_violation`]. All
//! times are in nanoseconds of simulated time.

use std::ops::Range;
use std::time::Duration;

use raft_consensus::Input;
use raft_model::{LogTime, Term};

use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::process::CrashKind;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Scenario, Simulation, SimulationPhase};

/// The duration of a drill's fault, in election timeouts.
const FAULT_DURATION_IN_TIMEOUTS: u64 = 8;

/// The minimum time from the end of a fault to the next drill. It is enough to re-establish all
/// connections.
const RECOVERY_NANOS: u64 = 5_000_000_000;

/// How long the messages and syncs of an election may take on the slowest disks, in nanoseconds.
const ELECTION_ALLOWANCE_NANOS: u64 = 60_000_000;

/// The fault of a drill.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DrillKind {
    /// The leader's process is killed.
    Crash,
    /// The leader's process dies without its peers noticing, and restarts immediately.
    Restart,
    /// The leader's host loses power.
    PowerLoss,
    /// A firewall rejects all connections between the leader and its followers.
    Firewall,
    /// All connections of the leader break, but its port stays open.
    Reset,
    /// The link between the leader and one follower repeatedly drops or rejects packets.
    FlappingLink,
    /// All followers pause until the leader almost steps down. Then all of the leader's links
    /// repeatedly drop packets.
    FlappingLeader,
}

const DRILL_KINDS: [DrillKind; 7] = [
    DrillKind::Crash,
    DrillKind::Restart,
    DrillKind::PowerLoss,
    DrillKind::Firewall,
    DrillKind::Reset,
    DrillKind::FlappingLink,
    DrillKind::FlappingLeader,
];

/// A drill, and what the cluster has done in it so far.
#[derive(Clone, Copy, Debug)]
struct Drill {
    kind: DrillKind,
    started_at: u64,
    /// The leader's term when the drill started.
    old_term: u64,
    /// How long it took until a new leader had committed an entry of its own term. `None` while
    /// none has.
    failover_nanos: Option<u64>,
    /// The increase in the highest term of any node.
    election_count: u64,
}

#[derive(Debug)]
pub(crate) struct DrillState {
    rng: Random,
    /// The drill that is being checked. `None` before the first, after the last, and if one was
    /// skipped.
    current: Option<Drill>,
    /// The earlier drills, whose failover times the tests check.
    completed: Vec<Drill>,
}

impl DrillState {
    pub(crate) fn new(scenario: &Scenario) -> DrillState {
        DrillState {
            rng: Random::stream(scenario.seed, "drill"),
            current: None,
            completed: Vec::new(),
        }
    }
}

/// What a broken link does with packets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OutageMode {
    /// Packets are dropped silently.
    Drop,
    /// The sender gets an error at once.
    Reject,
}

/// A period during which the link between two hosts is down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkOutage {
    /// The ids of the two hosts. Both directions fail.
    link: (usize, usize),
    until: u64,
    mode: OutageMode,
}

impl Simulation {
    /// Schedules the next drill, if drills are enabled, after `delay` plus up to one election
    /// timeout.
    pub(crate) fn schedule_drill(&mut self, delay: u64) {
        if self.scenario.has_fault(Fault::Drills) {
            let delay = delay + self.drills.rng.below(self.faults.election_timeout);
            self.queue.push(self.now + delay, SimEvent::Drill);
        }
    }

    /// Whether any node's last entry is outside the leader's log, so that it must catch up from a
    /// snapshot. Such a cluster isn't healthy yet: the simulation may slow down the transfer, and a
    /// new leader may need that node.
    fn any_node_needs_snapshot(&self) -> bool {
        let Some(leader) = self.leader_raft() else { return false };
        let nodes = &self.observed[..self.scenario.initial_nodes];
        nodes.iter().any(|node| leader.log_id_at(node.last_id.index).is_none())
    }

    /// Finishes the current drill and starts the next one, which is skipped if the cluster isn't
    /// healthy.
    pub(crate) fn start_drill(&mut self) {
        self.drills.completed.extend(self.drills.current.take());
        let now = self.now;
        let duration = FAULT_DURATION_IN_TIMEOUTS * self.faults.election_timeout;
        let has_time = now + duration <= self.scenario.duration.as_nanos() as u64;
        if self.phase != SimulationPhase::Faulty || !has_time || self.scenario.initial_nodes < 3 {
            return;
        }
        self.schedule_drill(duration + RECOVERY_NANOS);
        let Some(leader) = self.leader_host().filter(|_| self.has_ready_leader()) else { return };
        if self.any_node_needs_snapshot() {
            return;
        }
        let kind = DRILL_KINDS[self.drills.rng.below(DRILL_KINDS.len() as u64) as usize];
        let old_term = self.observed[leader].term.0;
        self.drills.current = Some(Drill {
            kind,
            started_at: now,
            old_term,
            failover_nanos: None,
            election_count: 0,
        });
        self.log_event(Some(leader), || format!("leads at the start of the drill {kind:?}"));
        recorder::mark("world", "drill");
        self.inject_drill_fault(kind, leader, now + duration);
    }

    /// Injects the fault of a drill on the host `leader`, from now until `end`.
    fn inject_drill_fault(&mut self, kind: DrillKind, leader: usize, end: u64) {
        let now = self.now;
        let peers: Vec<usize> =
            (0..self.scenario.initial_nodes).filter(|node| *node != leader).collect();
        match kind {
            DrillKind::Crash | DrillKind::Restart | DrillKind::PowerLoss => {
                // The peers of a killed process see its connections close, whereas a power loss is
                // silent. So `Restart`, which the peers must not notice, also uses a power loss.
                let crash_kind = if kind == DrillKind::Crash {
                    CrashKind::ProcessKill
                } else {
                    CrashKind::PowerLoss
                };
                self.kill(leader, crash_kind);
                let restart_at = if kind == DrillKind::Restart { now } else { end };
                self.queue.push(restart_at, SimEvent::StartProcess { host_id: leader });
            }
            DrillKind::Firewall => {
                self.schedule_outages(leader, &peers, now..end, OutageMode::Reject)
            }
            // An outage without duration only breaks the existing connections.
            DrillKind::Reset => self.schedule_outages(leader, &peers, now..now, OutageMode::Reject),
            DrillKind::FlappingLink => {
                let peer = peers[self.drills.rng.below(peers.len() as u64) as usize];
                let should_reject = self.drills.rng.permille(500);
                let mode = if should_reject { OutageMode::Reject } else { OutageMode::Drop };
                self.schedule_flapping(leader, &[peer], now..end, mode);
            }
            DrillKind::FlappingLeader => {
                self.pause_until_quorum_timeout(&peers);
                let flaps_from = now + 2 * self.faults.election_timeout;
                self.schedule_flapping(leader, &peers, flaps_from..end, OutageMode::Drop);
            }
        }
    }

    /// Pauses the followers so that they respond at about the time when their leader would step
    /// down.
    fn pause_until_quorum_timeout(&mut self, followers: &[usize]) {
        let heartbeat = self.scenario.heartbeat_interval.as_nanos() as u64;
        let until = self.now + self.faults.election_timeout - self.faults.rng.below(heartbeat);
        for follower in followers {
            self.hosts[*follower].paused_until = until;
        }
    }

    /// Schedules outages of the links from `host_id` to `peers` within `period`, with random
    /// durations and gaps.
    fn schedule_flapping(
        &mut self,
        host_id: usize,
        peers: &[usize],
        period: Range<u64>,
        mode: OutageMode,
    ) {
        let election_timeout = self.faults.election_timeout;
        let mut at = period.start;
        while at < period.end {
            let until = period
                .end
                .min(at + self.drills.rng.log_uniform(election_timeout / 20, 3 * election_timeout));
            self.schedule_outages(host_id, peers, at..until, mode);
            at = until + self.drills.rng.log_uniform(election_timeout / 4, 3 * election_timeout);
        }
    }

    /// Schedules one outage of each link from `host_id` to `peers`.
    fn schedule_outages(
        &mut self,
        host_id: usize,
        peers: &[usize],
        period: Range<u64>,
        mode: OutageMode,
    ) {
        for peer in peers {
            let outage = LinkOutage { link: (host_id, *peer), until: period.end, mode };
            self.queue.push(period.start, SimEvent::Outage(outage));
        }
    }

    pub(crate) fn start_outage(&mut self, outage: LinkOutage) {
        let LinkOutage { link: (a, b), until, mode } = outage;
        if mode == OutageMode::Reject {
            self.network.borrow_mut().reject_connections(a, b, until);
            self.log_event(None, || format!("rejects connections between {} and {}", a + 1, b + 1));
        } else {
            self.cut_link(a, b, until);
            self.cut_link(b, a, until);
        }
    }

    /// Updates the current drill after an event, and reports any violation.
    pub(crate) fn check_drill(&mut self) {
        let Some(mut drill) = self.drills.current else { return };
        let highest_term =
            self.observed.iter().map(|observed| observed.term.0).max().unwrap_or_default();
        drill.election_count =
            drill.election_count.max(highest_term.saturating_sub(drill.old_term));
        let leader_term = self.leader_raft().and_then(|raft| raft.leadership_term());
        let has_new_leader = leader_term.is_some_and(|term| term.0 > drill.old_term);
        let elapsed = self.now - drill.started_at;
        if drill.failover_nanos.is_none() && has_new_leader && self.has_ready_leader() {
            drill.failover_nanos = Some(elapsed);
            self.log_event(None, || format!("a new leader commits after {elapsed} ns"));
        }
        self.drills.current = Some(drill);
        if let Some(message) = self.drill_violation(drill, elapsed) {
            let elapsed = Duration::from_nanos(elapsed);
            self.report_violation(format!("drill {:?}, after {elapsed:?}: {message}", drill.kind));
        }
    }

    /// Returns the term and the current log time of a leader whose links flap. Its log time stops
    /// whenever it loses contact with a quorum. This clones the Raft core, which would be too slow
    /// for every iteration of every simulation.
    pub(crate) fn flapping_leader_log_time(&self, host_id: usize) -> Option<(Term, LogTime)> {
        self.drills.current.filter(|drill| drill.kind == DrillKind::FlappingLeader)?;
        let term = self.hosts[host_id].raft()?.leadership_term()?;
        let core = self.probe_core(host_id, self.local_time(host_id), Input::ClockUpdate)?;
        Some((term, core.log_time()))
    }

    /// Checks that an event loop iteration didn't advance a flapping leader's log time, since
    /// clocks stand still during an iteration.
    pub(crate) fn check_log_time(&mut self, host_id: usize, before: Option<(Term, LogTime)>) {
        let Some((term_before, before)) = before else { return };
        let Some((term, after)) = self.flapping_leader_log_time(host_id) else { return };
        if term == term_before && after > before {
            let jump = Duration::from_nanos(after.0 - before.0);
            self.report_violation(format!(
                "node {}: its log time jumps ahead by {jump:?}",
                host_id + 1
            ));
        }
    }

    /// Returns the rule that the cluster has violated `elapsed` nanoseconds into this drill, if
    /// any.
    fn drill_violation(&self, drill: Drill, elapsed: u64) -> Option<&'static str> {
        let election_timeout = self.faults.election_timeout;
        let has_leases = self.scenario.lease_reads;
        // How long the followers may wait before they start an election.
        let allowed_wait = match drill.kind {
            // Such a leader may be replaced or not, so there is no rule.
            DrillKind::FlappingLeader => return None,
            // A majority can still reach the leader.
            DrillKind::Reset | DrillKind::FlappingLink => {
                return (drill.election_count > 0).then_some("a working leader is deposed");
            }
            // A closed port shows at once that the leader is gone. Only its lease is a reason to wait.
            DrillKind::Crash | DrillKind::Firewall if !has_leases => 0,
            DrillKind::Crash | DrillKind::Firewall | DrillKind::Restart | DrillKind::PowerLoss => {
                election_timeout
            }
        };
        // Followers grant the lease for an election timeout from the last heartbeat. This allows for a
        // heartbeat that came up to two intervals before the drill.
        let lease_remaining =
            election_timeout - 2 * self.scenario.heartbeat_interval.as_nanos() as u64;
        if drill.election_count > 1 {
            Some("the failover took more than one election")
        } else if drill.election_count > 0 && has_leases && elapsed < lease_remaining {
            Some("an election started during the leader's lease")
        } else {
            let is_late =
                drill.failover_nanos.is_none() && elapsed > allowed_wait + ELECTION_ALLOWANCE_NANOS;
            is_late.then_some("no new leader has committed")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::ScenarioOverrides;

    /// Runs a few simulations with the timings of raft.ini, and returns their drills.
    /// `DRILL_SEEDS=100` runs more.
    fn run_drills(lease_reads: bool) -> Vec<Drill> {
        let seed_count = std::env::var("DRILL_SEEDS")
            .map_or(2, |value| value.parse().expect("DRILL_SEEDS is a number"));
        let run = |seed: u64| {
            let scenario = Scenario {
                initial_nodes: if seed.is_multiple_of(2) { 3 } else { 5 },
                client_count: 2,
                duration: Duration::from_secs(200),
                faults: vec![Fault::Drills],
                election_timeout: Duration::from_millis(500),
                heartbeat_interval: Duration::from_millis(50),
                think_nanos: 300_000_000,
                lease_reads,
                ..Scenario::generate(
                    seed,
                    &ScenarioOverrides { faults: Some(Vec::new()), ..ScenarioOverrides::default() },
                )
            };
            let mut sim = Simulation::new(&scenario, false);
            sim.run_to_completion();
            assert_eq!(sim.violation, None, "seed {seed}");
            sim.drills.completed.clone()
        };
        (0..seed_count).flat_map(run).collect()
    }

    /// Returns the median and maximum time until a new leader committed, in milliseconds.
    fn failover_times(drills: &[Drill], kind: DrillKind) -> (u64, u64) {
        let drills: Vec<&Drill> = drills.iter().filter(|drill| drill.kind == kind).collect();
        let mut times_ms: Vec<u64> =
            drills.iter().map(|drill| drill.failover_nanos.unwrap_or(0) / 1_000_000).collect();
        times_ms.sort_unstable();
        let elections: u64 = drills.iter().map(|drill| drill.election_count).sum();
        let count = times_ms.len();
        let median = times_ms[count / 2];
        let max = times_ms[count - 1];
        println!("{kind:?}: {count} drills, {elections} elections, {median} ms, at most {max} ms");
        (median, max)
    }

    #[test]
    fn crashed_leader_is_replaced_immediately_and_silent_leader_after_one_timeout() {
        let drills = run_drills(false);
        let [crash, restart, power_loss, ..] =
            DRILL_KINDS.map(|kind| failover_times(&drills, kind));
        let (median, max) = crash;
        assert!(median <= 30 && max <= 50, "{crash:?}");
        let (median, max) = restart;
        assert!(median <= 50 && max < 450, "{restart:?}");
        let (median, max) = power_loss;
        assert!((450..=525).contains(&median) && max <= 550, "{power_loss:?}");
    }

    #[test]
    fn closed_port_does_not_speed_up_failover_with_leases() {
        let drills = run_drills(true);
        for kind in [DrillKind::Crash, DrillKind::Firewall] {
            let (median, max) = failover_times(&drills, kind);
            assert!(median >= 450 && max <= 550, "{kind:?}: {median}, {max}");
        }
    }
}
