//! The fault `AutoJoins`: all nodes enable `AutoJoin` and always start with the same command line,
//! so a node with an empty directory (a *joiner*) asks the leader to add it.

use std::collections::BTreeSet;
use std::mem;

use raft_model::{Configuration, Member, MemberInfo, MemberRole, NodeId};

use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::HostState;
use crate::simulation::host::process::CrashKind;
use crate::simulation::invariants::CheckError;
use crate::simulation::invariants::tap::ObservedEvent;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Scenario, Simulation, SimulationPhase};

/// How long a wiped majority is observed at the end. Bootstrapping with `--form` takes a second.
const WIPED_MAJORITY_NANOS: u64 = 5_000_000_000;

/// The probability, in permille, that followers crash when an empty node starts.
const CRASH_PERMILLE: u64 = 300;

/// Who changes the membership in a simulation with `AutoJoin`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AutoJoinMode {
    /// Only leaders change it.
    Unattended,
    /// Leaders and operators compete.
    WithOperators,
    /// Only operators may change it, because the nodes allow TLS but none presents a certificate.
    WithoutCertificates,
}

impl Scenario {
    /// `None` if the nodes don't have `AutoJoin`.
    pub(crate) fn auto_join_mode(&self) -> Option<AutoJoinMode> {
        let mode = match Random::stream(self.seed, "attendance").below(10) {
            0..7 => AutoJoinMode::Unattended,
            7..9 => AutoJoinMode::WithOperators,
            _ => AutoJoinMode::WithoutCertificates,
        };
        self.has_fault(Fault::AutoJoins).then_some(mode)
    }

    pub(crate) fn has_operators(&self) -> bool {
        self.has_fault(Fault::Changes) && !self.is_unattended()
    }

    fn is_unattended(&self) -> bool {
        self.auto_join_mode() == Some(AutoJoinMode::Unattended)
    }
}

/// What a leader knew after its last event loop iteration.
#[derive(Debug, Default)]
pub(crate) struct LeaderView {
    configuration: Configuration,
    /// The leader itself, and the members that were connected to it.
    reachable: BTreeSet<Member>,
}

impl Simulation {
    /// Returns the time window for a host's first start. In half of the simulations with
    /// `AutoJoin`, the spare nodes join a running cluster. Otherwise they compete to join as soon
    /// as it is bootstrapped.
    pub(crate) fn first_start_window(&self, host_id: usize) -> u64 {
        let scenario = &self.scenario;
        let is_joiner = scenario.has_fault(Fault::AutoJoins) && host_id >= scenario.initial_nodes;
        if is_joiner && Random::stream(scenario.seed, "late applicants").flip_coin() {
            return scenario.duration.as_nanos() as u64 / 2;
        }
        self.start_window()
    }

    /// Called when a node has started. If it isn't a member, this may crash the voters that it
    /// needs to join.
    pub(crate) fn maybe_disrupt_join(&mut self, host_id: usize) {
        let is_active = self.is_fault_active(Fault::AutoJoins) && self.is_bootstrapped();
        if is_active
            && self.is_known_non_member(host_id)
            && self.faults.rng.permille(CRASH_PERMILLE)
        {
            // Several followers must crash for the leader to lose its majority.
            for victim in 0..self.node_count() {
                let is_follower = victim != host_id && Some(victim) != self.leader_host();
                if is_follower && self.faults.rng.flip_coin() {
                    self.schedule_kill(victim, self.now, CrashKind::ProcessKill);
                }
            }
        }
    }

    /// Checks the membership changes that a leader made in its last iteration.
    pub(crate) fn check_auto_join(
        &mut self,
        host_id: usize,
        events: &[ObservedEvent],
    ) -> Result<(), CheckError> {
        let was_logged = events.contains(&ObservedEvent::AutoJoinStarted);
        match self.scenario.auto_join_mode() {
            Some(AutoJoinMode::WithoutCertificates) if was_logged => {
                Err("a node without a certificate is added, although TLS is on".to_owned())
            }
            Some(AutoJoinMode::Unattended) => {
                let view = self.leader_view(host_id);
                let stored = &mut self.hosts[host_id].process.leader_view;
                match (mem::replace(stored, view), stored) {
                    (Some(before), Some(after)) => {
                        check_automatic_change(&before, after, was_logged)
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    fn leader_view(&self, host_id: usize) -> Option<LeaderView> {
        let driver = self.hosts[host_id].driver()?;
        driver.raft().leadership_term()?;
        let status = driver.status();
        let connected = status.peers.iter().filter(|peer| peer.connected);
        let reachable = connected.map(|peer| peer.member).chain([status.node]).collect();
        Some(LeaderView { configuration: status.configuration, reachable })
    }

    /// Whether a running node that must join automatically isn't a member yet.
    pub(crate) fn has_waiting_joiner(&self) -> bool {
        let is_waiting =
            |host_id: usize| !self.hosts[host_id].is_retired() && !self.is_member(host_id);
        self.scenario.is_unattended() && (0..self.node_count()).any(is_waiting)
    }

    /// After all other checks, stops the last node and restarts the others with empty directories.
    /// They must wait for the last node instead of bootstrapping a new cluster.
    pub(crate) fn check_wiped_majority(&mut self) {
        if !self.scenario.is_unattended() || self.violation.is_some() {
            return;
        }
        assert_eq!(self.phase, SimulationPhase::Finished);
        recorder::mark("world", "majority emptied");
        for host_id in 0..self.hosts.len() {
            self.kill_if_alive(host_id, CrashKind::ProcessKill);
            self.hosts[host_id].state = HostState::Retired("it stays down".to_owned());
        }
        // Drop the events of clients and gates, which would report that they aren't served.
        self.queue = Default::default();
        let wiped_hosts = 0..self.node_count() - 1;
        wiped_hosts.clone().for_each(|host_id| self.wipe_and_restart(host_id));
        let deadline = self.now + WIPED_MAJORITY_NANOS;
        // The queue must not run empty.
        self.queue.push(deadline, SimEvent::CheckRecovery);
        while self.now < deadline && self.violation.is_none() {
            self.advance();
            // A node has a driver only once it belongs to a cluster.
            if wiped_hosts.clone().any(|host_id| self.hosts[host_id].driver().is_some()) {
                self.report_violation(
                    "empty nodes bootstrapped a second cluster without the node that has data"
                        .to_owned(),
                );
            }
        }
    }
}

/// Checks a membership change that no operator requested. `was_logged` is whether the leader logged
/// an automatic join.
fn check_automatic_change(
    before: &LeaderView,
    after: &LeaderView,
    was_logged: bool,
) -> Result<(), CheckError> {
    let members = after.configuration.members();
    let target_members = after.configuration.target_members();
    for info in before.configuration.members() {
        if !target_members.iter().any(|target_member| target_member.id == info.id) {
            return Err(format!("node {} was removed without a request", info.id));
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
    if !was_logged {
        return Err(format!("node {} is added without an event", added.id));
    }
    check_other_voters(before, after, added.id)
}

/// Checks that the leader was connected to a majority of the voters other than `added`.
fn check_other_voters(
    before: &LeaderView,
    after: &LeaderView,
    added: NodeId,
) -> Result<(), CheckError> {
    let members = before.configuration.members().iter();
    let other_voters = members.filter(|info| info.id != added && info.standing.votes());
    let (reachable, unreachable): (Vec<Member>, Vec<Member>) = other_voters
        .filter_map(MemberInfo::identity)
        .partition(|voter| before.reachable.contains(voter) || after.reachable.contains(voter));
    if reachable.len() <= unreachable.len() {
        return Err(format!(
            "node {added} is added while {} of the other voters are down",
            unreachable.len()
        ));
    }
    Ok(())
}
