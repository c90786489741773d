//! The fault `AutoJoins`: all nodes have `AutoJoin`, and always start with the same command line.

use std::collections::BTreeSet;
use std::mem;

use raft_model::{Configuration, Member, MemberInfo, MemberRole, NodeId};

use super::host::State;
use super::invariants::Broken;
use super::process::Death;
use super::queue::Event;
use super::random::Random;
use super::tap::Heard;
use super::{Fault, Phase, Scenario, World, journal};

/// How long an empty majority is watched at the end, in nanoseconds. `--form` takes a second.
const EMPTY_MAJORITY_TIME: u64 = 5_000_000_000;

/// Of a thousand starts of an empty node, how many come with crashes of followers.
const CRASH_PERMILLE: u64 = 300;

/// Who changes the members in a world with this fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Attendance {
    /// Only leaders do.
    Unattended,
    /// Leaders and operators compete.
    Attended,
    /// Only operators may: the nodes allow TLS, and none shows a certificate.
    WithoutCertificates,
}

impl Scenario {
    /// `None` if the nodes don't have `AutoJoin`.
    pub(super) fn attendance(&self) -> Option<Attendance> {
        let drawn = match Random::stream(self.seed, "attendance").below(10) {
            0..7 => Attendance::Unattended,
            7..9 => Attendance::Attended,
            _ => Attendance::WithoutCertificates,
        };
        self.has(Fault::AutoJoins).then_some(drawn)
    }

    pub(super) fn has_operators(&self) -> bool {
        self.has(Fault::Changes) && !self.is_unattended()
    }

    fn is_unattended(&self) -> bool {
        self.attendance() == Some(Attendance::Unattended)
    }
}

/// What a leader knew after its last turn.
#[derive(Debug, Default)]
pub(crate) struct LeaderView {
    configuration: Configuration,
    /// The leader itself, and the members that were connected to it.
    reached: BTreeSet<Member>,
}

impl World {
    /// The time within which a machine has its first start. In half of the worlds with `AutoJoin`, the nodes
    /// that wait come to a running cluster. Otherwise they compete as soon as it has formed.
    pub(super) fn first_start_window(&self, machine: usize) -> u64 {
        let scenario = &self.scenario;
        let applies = scenario.has(Fault::AutoJoins) && machine >= scenario.nodes;
        if applies && Random::stream(scenario.seed, "late applicants").coin() {
            return scenario.time.as_nanos() as u64 / 2;
        }
        self.all_started_by()
    }

    /// A node has started. If it isn't a member, the voters that it needs may fail just now.
    pub(super) fn trouble_an_applicant(&mut self, machine: usize) {
        let may_strike = self.may_strike(Fault::AutoJoins) && self.has_formed();
        if may_strike && self.is_no_member(machine) && self.faults.random.permille(CRASH_PERMILLE) {
            // It takes several to leave the leader without a majority.
            for victim in 0..self.machines() {
                let is_follower = victim != machine && Some(victim) != self.leader();
                if is_follower && self.faults.random.coin() {
                    self.plan_kill(victim, self.now, Death::Killed);
                }
            }
        }
    }

    /// Checks what a leader has done to the members in its last turn.
    pub(super) fn check_auto_join(
        &mut self,
        machine: usize,
        heard: &[Heard],
    ) -> Result<(), Broken> {
        let is_announced = heard.contains(&Heard::AddsApplicant);
        match self.scenario.attendance() {
            Some(Attendance::WithoutCertificates) if is_announced => {
                Err("a node without a certificate is added, although TLS is on".to_owned())
            }
            Some(Attendance::Unattended) => {
                let view = self.leader_view(machine);
                let stored = &mut self.hosts[machine].process.leader_view;
                match (mem::replace(stored, view), stored) {
                    (Some(before), Some(after)) => check_change(&before, after, is_announced),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    fn leader_view(&self, machine: usize) -> Option<LeaderView> {
        let driver = self.hosts[machine].driver()?;
        driver.raft().leads()?;
        let status = driver.status();
        let connected = status.peers.iter().filter(|peer| peer.connected);
        let reached = connected.map(|peer| peer.member).chain([status.node]).collect();
        Some(LeaderView { configuration: status.configuration, reached })
    }

    /// Whether a running node that must join by itself is no member yet.
    pub(super) fn has_waiting_applicant(&self) -> bool {
        let waits = |machine: usize| !self.hosts[machine].is_gone() && !self.is_member(machine);
        self.scenario.is_unattended() && (0..self.machines()).any(waits)
    }

    /// After all other checks, the last node goes down and the others return empty. They must wait for it.
    pub(super) fn empty_the_majority(&mut self) {
        if !self.scenario.is_unattended() || self.finding.is_some() {
            return;
        }
        assert_eq!(self.phase, Phase::Over);
        journal::mark("world", "majority emptied");
        for machine in 0..self.hosts.len() {
            self.kill_if_alive(machine, Death::Killed);
            self.hosts[machine].state = State::Gone("it stays down".to_owned());
        }
        // Clients and gates would complain that nobody serves them.
        self.queue = Default::default();
        let emptied = 0..self.machines() - 1;
        emptied.clone().for_each(|machine| self.throw_away(machine));
        let end = self.now + EMPTY_MAJORITY_TIME;
        // The queue must not run empty.
        self.queue.push(end, Event::CheckUp);
        while self.now < end && self.finding.is_none() {
            self.advance();
            if emptied.clone().any(|machine| self.hosts[machine].driver().is_some()) {
                self.found(
                    "empty nodes form a second cluster without the node that has data".to_owned(),
                );
            }
        }
    }
}

/// Checks a change that no operator has asked for. `is_announced` says whether the leader has logged one.
fn check_change(before: &LeaderView, after: &LeaderView, is_announced: bool) -> Result<(), Broken> {
    let members = after.configuration.members();
    let goal = after.configuration.goal();
    for info in before.configuration.members() {
        if !goal.iter().any(|kept| kept.id == info.id) {
            return Err(format!("node {} is removed, though nobody has asked for that", info.id));
        }
    }
    let is_joining =
        |info: &&MemberInfo| matches!(info.standing, MemberRole::Joining | MemberRole::Incoming);
    if members.iter().filter(is_joining).count() > 1 {
        return Err("several nodes join at the same time".to_owned());
    }
    let mut identities = members.iter().filter_map(MemberInfo::identity);
    let Some(added) = identities.find(|member| before.configuration.member(*member).is_none())
    else {
        return Ok(());
    };
    if !is_announced {
        return Err(format!("node {} is added without an event", added.id));
    }
    check_other_voters(before, after, added.id)
}

/// Checks that the leader was connected to a majority of the voters other than `added`.
fn check_other_voters(
    before: &LeaderView,
    after: &LeaderView,
    added: NodeId,
) -> Result<(), Broken> {
    let members = before.configuration.members().iter();
    let others = members.filter(|info| info.id != added && info.standing.votes());
    let (up, down): (Vec<Member>, Vec<Member>) = others
        .filter_map(MemberInfo::identity)
        .partition(|voter| before.reached.contains(voter) || after.reached.contains(voter));
    if up.len() <= down.len() {
        return Err(format!(
            "node {added} is added while {} of the other voters are down",
            down.len()
        ));
    }
    Ok(())
}
