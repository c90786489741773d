//! Drills: one fault at a time hits the leader of a healthy cluster, so it is known what must follow, and how
//! soon. A world with drills has no other faults.
//!
//! ```text
//! Event::Drill                                             Event::Drill
//!      |---- the fault lasts ----|---- the cluster recovers ----|---- the next fault ...
//! ```
//!
//! [`World::drill`] causes the fault. Until the next drill, [`World::check_drill`] looks at the cluster after
//! every event, and [`World::violation`] has the rules. All times are in nanoseconds of simulated time, and
//! `self.faults.election` is the election timeout.

use std::ops::Range;
use std::time::Duration;

use raft_consensus::Input;
use raft_model::{LogTime, Term};

use super::process::Death;
use super::queue::Event;
use super::random::Random;
use super::{Fault, Phase, Scenario, World, journal};

/// For how many election timeouts the fault of a drill lasts.
const FAULT_TIMEOUTS: u64 = 8;

/// The least time from the end of a fault to the next drill, in nanoseconds. All connections come back in it.
const RECOVERY_TIME: u64 = 5_000_000_000;

/// How long the messages and syncs of an election may take on the slowest disks, in nanoseconds.
const ELECTION_ALLOWANCE: u64 = 60_000_000;

/// The fault of a drill.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// The leader's process is killed.
    Crash,
    /// The leader's process ends unnoticed, and is started again at once.
    Restart,
    /// The leader's machine loses its power.
    Silence,
    /// A firewall rejects all connections between the leader and its followers.
    Firewall,
    /// All connections of the leader break, but its port stays open.
    Reset,
    /// The link between the leader and one follower drops or rejects packets again and again.
    FlappingLink,
    /// All followers pause until the leader nearly gives up. Then all its links drop packets again and again.
    FlappingLeader,
}

const KINDS: [Kind; 7] = [
    Kind::Crash,
    Kind::Restart,
    Kind::Silence,
    Kind::Firewall,
    Kind::Reset,
    Kind::FlappingLink,
    Kind::FlappingLeader,
];

/// A drill, and what the cluster has done in it so far.
#[derive(Clone, Copy, Debug)]
struct Drill {
    kind: Kind,
    began_at: u64,
    /// The leader's term when the drill began.
    old_term: u64,
    /// How long it took until a new leader had committed an entry of its own term. `None` while none has.
    failover_nanos: Option<u64>,
    /// By how much the highest term of any node has risen.
    elections: u64,
}

#[derive(Debug)]
pub(super) struct Drills {
    random: Random,
    /// The drill that is being checked. `None` before the first, after the last, and if one was skipped.
    present: Option<Drill>,
    /// The earlier drills, whose times the tests below look at.
    done: Vec<Drill>,
}

impl Drills {
    pub(super) fn new(scenario: &Scenario) -> Drills {
        Drills { random: Random::stream(scenario.seed, "drill"), present: None, done: Vec::new() }
    }
}

/// What a broken link does with packets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Packets {
    /// They vanish, and the sender notices nothing.
    Dropped,
    /// The sender gets an error at once.
    Rejected,
}

/// A time in which the link between two machines doesn't work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    /// The two machines. Both directions fail.
    link: (usize, usize),
    until: u64,
    packets: Packets,
}

impl World {
    /// In a world with drills, schedules the next one: after `pause`, and up to an election timeout later.
    pub(super) fn plan_drill(&mut self, pause: u64) {
        if self.scenario.has(Fault::Drills) {
            let pause = pause + self.drills.random.below(self.faults.election);
            self.queue.push(self.now + pause, Event::Drill);
        }
    }

    /// Whether a node's last entry is outside the leader's log, so that it must catch up by a snapshot. Such a
    /// cluster isn't healthy yet: the world may slow the transfer down, and a new leader may need that node.
    fn some_node_needs_snapshot(&self) -> bool {
        let Some(leader) = self.leading() else { return false };
        let nodes = &self.seen[..self.scenario.nodes];
        nodes.iter().any(|node| leader.id(node.last.index).is_none())
    }

    /// Ends the present drill and begins the next one. That one is skipped if the cluster isn't healthy.
    pub(super) fn drill(&mut self) {
        self.drills.done.extend(self.drills.present.take());
        let now = self.now;
        let length = FAULT_TIMEOUTS * self.faults.election;
        let has_time = now + length <= self.scenario.time.as_nanos() as u64;
        if self.phase != Phase::Faulty || !has_time || self.scenario.nodes < 3 {
            return;
        }
        self.plan_drill(length + RECOVERY_TIME);
        let Some(leader) = self.leader().filter(|_| self.leader_can_commit()) else { return };
        if self.some_node_needs_snapshot() {
            return;
        }
        let kind = KINDS[self.drills.random.below(KINDS.len() as u64) as usize];
        let old_term = self.seen[leader].term.0;
        self.drills.present =
            Some(Drill { kind, began_at: now, old_term, failover_nanos: None, elections: 0 });
        self.note(Some(leader), || format!("leads at the start of the drill {kind:?}"));
        journal::mark("world", "drill");
        self.cause_drill_fault(kind, leader, now + length);
    }

    /// Causes the fault of a drill at the machine `leader`, from now until `end`.
    fn cause_drill_fault(&mut self, kind: Kind, leader: usize, end: u64) {
        let now = self.now;
        let others: Vec<usize> = (0..self.scenario.nodes).filter(|node| *node != leader).collect();
        match kind {
            Kind::Crash | Kind::Restart | Kind::Silence => {
                // The peers of a killed process see its connections close. A power cut tells them nothing.
                let death = if kind == Kind::Crash { Death::Killed } else { Death::PowerCut };
                self.kill(leader, death);
                let restart_at = if kind == Kind::Restart { now } else { end };
                self.queue.push(restart_at, Event::Start { machine: leader });
            }
            Kind::Firewall => self.plan_outages(leader, &others, now..end, Packets::Rejected),
            // An outage without duration only breaks the existing connections.
            Kind::Reset => self.plan_outages(leader, &others, now..now, Packets::Rejected),
            Kind::FlappingLink => {
                let other = others[self.drills.random.below(others.len() as u64) as usize];
                let rejects = self.drills.random.permille(500);
                let packets = if rejects { Packets::Rejected } else { Packets::Dropped };
                self.flap(leader, &[other], now..end, packets);
            }
            Kind::FlappingLeader => {
                self.pause_nearly_too_long(&others);
                let flaps_from = now + 2 * self.faults.election;
                self.flap(leader, &others, flaps_from..end, Packets::Dropped);
            }
        }
    }

    /// Pauses followers so that they answer about when their leader would step down.
    fn pause_nearly_too_long(&mut self, followers: &[usize]) {
        let heartbeat = self.scenario.heartbeat_interval.as_nanos() as u64;
        let until = self.now + self.faults.election - self.faults.random.below(heartbeat);
        for follower in followers {
            self.hosts[*follower].paused_until = until;
        }
    }

    /// Plans outages of the links from `machine` to `others` within `time`, with random lengths and gaps.
    fn flap(&mut self, machine: usize, others: &[usize], time: Range<u64>, packets: Packets) {
        let election = self.faults.election;
        let mut at = time.start;
        while at < time.end {
            let until = time.end.min(at + self.drills.random.spread(election / 20, 3 * election));
            self.plan_outages(machine, others, at..until, packets);
            at = until + self.drills.random.spread(election / 4, 3 * election);
        }
    }

    /// Plans one outage of each link from `machine` to `others`.
    fn plan_outages(
        &mut self,
        machine: usize,
        others: &[usize],
        time: Range<u64>,
        packets: Packets,
    ) {
        for other in others {
            let outage = Outage { link: (machine, *other), until: time.end, packets };
            self.queue.push(time.start, Event::Outage(outage));
        }
    }

    pub(super) fn begin_outage(&mut self, outage: Outage) {
        let Outage { link: (one, other), until, packets } = outage;
        if packets == Packets::Rejected {
            self.network.borrow_mut().reject(one, other, until);
            self.note(None, || format!("rejects the link of {} and {}", one + 1, other + 1));
        } else {
            self.cut(one, other, until);
            self.cut(other, one, until);
        }
    }

    /// Updates the present drill after an event, and reports a finding if the cluster has broken a rule.
    pub(super) fn check_drill(&mut self) {
        let Some(mut drill) = self.drills.present else { return };
        let highest_term = self.seen.iter().map(|seen| seen.term.0).max().unwrap_or_default();
        drill.elections = drill.elections.max(highest_term.saturating_sub(drill.old_term));
        let leader_term = self.leading().and_then(|raft| raft.leads());
        let has_new_leader = leader_term.is_some_and(|term| term.0 > drill.old_term);
        let lasted = self.now - drill.began_at;
        if drill.failover_nanos.is_none() && has_new_leader && self.leader_can_commit() {
            drill.failover_nanos = Some(lasted);
            self.note(None, || format!("a new leader commits after {lasted} ns"));
        }
        self.drills.present = Some(drill);
        if let Some(text) = self.violation(drill, lasted) {
            let lasted = Duration::from_nanos(lasted);
            self.found(format!("drill {:?}, after {lasted:?}: {text}", drill.kind));
        }
    }

    /// The term and the present log time of a leader whose links flap. Its log time stops whenever it hears
    /// no quorum. This copies the core, which would take too long in every turn of every world.
    pub(super) fn flapping_log_time(&self, machine: usize) -> Option<(Term, LogTime)> {
        self.drills.present.filter(|drill| drill.kind == Kind::FlappingLeader)?;
        let term = self.hosts[machine].raft()?.leads()?;
        let core = self.core_after(machine, self.time_at(machine), Input::Clock)?;
        Some((term, core.log_time()))
    }

    /// Checks that a turn hasn't advanced such a leader's log time: the clocks stand still during a turn.
    pub(super) fn check_log_time(&mut self, machine: usize, before: Option<(Term, LogTime)>) {
        let Some((term_before, before)) = before else { return };
        let Some((term, after)) = self.flapping_log_time(machine) else { return };
        if term == term_before && after > before {
            let jump = Duration::from_nanos(after.0 - before.0);
            self.found(format!("node {}: its log time jumps ahead by {jump:?}", machine + 1));
        }
    }

    /// The rule that the cluster has broken, `lasted` nanoseconds into this drill, if it has broken one.
    fn violation(&self, drill: Drill, lasted: u64) -> Option<&'static str> {
        let election = self.faults.election;
        let has_leases = self.scenario.lease_reads;
        // How long the followers may wait before they begin an election.
        let allowed_wait = match drill.kind {
            // Such a leader may be replaced or not, so there is no rule.
            Kind::FlappingLeader => return None,
            // A majority can still reach the leader.
            Kind::Reset | Kind::FlappingLink => {
                return (drill.elections > 0).then_some("a working leader is deposed");
            }
            // A closed port shows at once that the leader is gone. Only its lease is a reason to wait.
            Kind::Crash | Kind::Firewall if !has_leases => 0,
            Kind::Crash | Kind::Firewall | Kind::Restart | Kind::Silence => election,
        };
        // Followers grant the lease for an election timeout from the last heartbeat. This allows for a
        // heartbeat that came up to two intervals before the drill.
        let lease_remaining = election - 2 * self.scenario.heartbeat_interval.as_nanos() as u64;
        if drill.elections > 1 {
            Some("it takes more than one election")
        } else if drill.elections > 0 && has_leases && lasted < lease_remaining {
            Some("an election begins while the leader has its lease")
        } else {
            let is_late =
                drill.failover_nanos.is_none() && lasted > allowed_wait + ELECTION_ALLOWANCE;
            is_late.then_some("no new leader has committed")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::Choices;

    /// The drills of some worlds with the timings of raft.ini. `DRILL_SEEDS=100` runs more.
    fn drills(lease_reads: bool) -> Vec<Drill> {
        let seeds = std::env::var("DRILL_SEEDS").map_or(2, |text| text.parse().expect("a number"));
        let run = |seed: u64| {
            let scenario = Scenario {
                nodes: if seed.is_multiple_of(2) { 3 } else { 5 },
                clients: 2,
                time: Duration::from_secs(200),
                faults: vec![Fault::Drills],
                election_timeout: Duration::from_millis(500),
                heartbeat_interval: Duration::from_millis(50),
                think: 300_000_000,
                lease_reads,
                ..Scenario::draw(seed, &Choices { faults: Some(Vec::new()), ..Choices::default() })
            };
            let mut world = World::new(&scenario, false);
            world.live();
            assert_eq!(world.finding, None, "seed {seed}");
            world.drills.done.clone()
        };
        (0..seeds).flat_map(run).collect()
    }

    /// The median and the longest time until a new leader had committed, in milliseconds.
    fn times(drills: &[Drill], kind: Kind) -> (u64, u64) {
        let drills: Vec<&Drill> = drills.iter().filter(|drill| drill.kind == kind).collect();
        let mut times: Vec<u64> =
            drills.iter().map(|drill| drill.failover_nanos.unwrap_or(0) / 1_000_000).collect();
        times.sort_unstable();
        let elections: u64 = drills.iter().map(|drill| drill.elections).sum();
        let count = times.len();
        let median = times[count / 2];
        let most = times[count - 1];
        println!("{kind:?}: {count} drills, {elections} elections, {median} ms, at most {most} ms");
        (median, most)
    }

    #[test]
    fn a_crashed_leader_is_replaced_at_once_and_a_silent_one_after_one_timeout() {
        let drills = drills(false);
        let [crash, restart, silence, ..] = KINDS.map(|kind| times(&drills, kind));
        let (median, most) = crash;
        assert!(median <= 30 && most <= 50, "{crash:?}");
        let (median, most) = restart;
        assert!(median <= 50 && most < 450, "{restart:?}");
        let (median, most) = silence;
        assert!((450..=525).contains(&median) && most <= 550, "{silence:?}");
    }

    #[test]
    fn with_leases_a_closed_port_saves_no_time() {
        let drills = drills(true);
        for kind in [Kind::Crash, Kind::Firewall] {
            let (median, most) = times(&drills, kind);
            assert!(median >= 450 && most <= 550, "{kind:?}: {median}, {most}");
        }
    }
}
