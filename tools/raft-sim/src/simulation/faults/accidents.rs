//! The fault `Accidents`: a single operational accident with disks or host names hits three healthy
//! nodes that use `AutoJoin`. The nodes are restarted after every exit, but no operator intervenes.
//! The network is reliable, so the simulator knows which damage each node could have prevented.
//!
//! See `docs/internals/rollback-protocol.md` for how nodes detect copies and forks, and quarantine
//! data.
//!
//! Times are in nanoseconds. The three nodes run on hosts 0, 1 and 2. `start_process` does nothing
//! if the host's process is already running.

use raft_model::{ClusterId, Index, Member};
use raft_storage::Quarantine;

use crate::disk::SimulatedDisk;
use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::process::CrashKind;
use crate::simulation::invariants::CheckError;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Scenario, Simulation};

pub(super) const SECOND: u64 = 1_000_000_000;

/// The timeout for each step. It is long because clients in low-traffic simulations rarely write.
const STEP_TIMEOUT_NANOS: u64 = 600 * SECOND;

/// How long to observe the cluster to confirm that nothing changes. It exceeds both an election and
/// the silence after which a member is replaced.
pub(super) const OBSERVATION_NANOS: u64 = 10 * SECOND;

/// The number of committed entries that an accident puts at risk.
const ENTRIES_AT_RISK: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Accident {
    /// A node restarts from an old copy of its directory, and the only other node with the latest
    /// entries (the survivor) can detect that.
    Rollback,
    /// Like `Rollback`, but the survivor was restarted and knows only what is committed.
    RollbackAfterRestart,
    /// Like `Rollback`, but the survivor is down or partitioned until the other nodes have elected
    /// a leader.
    Fork,
    /// A node joins without its volume, and gets it back afterwards.
    LateVolume,
    /// A clone of an idle node runs alongside the original.
    Clone,
    /// An empty node of another cluster connects while the member with the same node id is down.
    ForeignNode,
    /// A node has the directory of a second cluster with the same `ClusterId`, but with another
    /// history.
    ForeignHistory,
    /// See [`super::random_copies`].
    RandomCopies,
}

/// The host id for each role in an accident.
#[derive(Clone, Copy)]
struct AccidentRoles {
    /// The node that the accident hits.
    victim: usize,
    /// The only other node that has the latest entries.
    survivor: usize,
    /// The node that misses the latest entries.
    absentee: usize,
}

impl Scenario {
    pub(crate) fn accident(&self) -> Option<Accident> {
        use Accident::*;
        let accidents =
            [Rollback, RollbackAfterRestart, Fork, LateVolume, Clone, ForeignNode, ForeignHistory];
        if self.has_fault(Fault::Copies) {
            return Some(RandomCopies);
        }
        self.has_fault(Fault::Accidents).then_some(())?;
        Random::stream(self.seed, "accident").pick(&accidents).copied()
    }

    /// Returns the `ClusterId` to set in raft.ini. For `ForeignHistory`, both clusters get the same
    /// arbitrary id.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        (self.accident() == Some(Accident::ForeignHistory)).then_some(ClusterId(7))
    }
}

impl Simulation {
    /// Runs the whole simulation for this accident.
    pub(crate) fn run_accident(&mut self, accident: Accident) {
        let victim = self.faults.rng.below(3) as usize;
        let survivor = (victim + 1 + self.faults.rng.below(2) as usize) % 3;
        // The host ids add up to 3.
        let roles = AccidentRoles { victim, survivor, absentee: 3 - victim - survivor };
        let result = self.wait_for_commits().and_then(|()| match accident {
            Accident::Rollback => self.run_rollback(roles),
            Accident::RollbackAfterRestart => self.run_rollback_after_restart(roles),
            Accident::Fork => self.run_fork(roles),
            Accident::LateVolume => self.run_late_volume(victim),
            Accident::Clone => self.run_clone(victim),
            Accident::ForeignNode => self.run_foreign_node(victim),
            Accident::ForeignHistory => self.run_foreign_history(victim),
            Accident::RandomCopies => self.run_random_copies(),
        });
        if let Err(message) = result {
            self.report_violation_even_if_forked(format!(
                "{accident:?} of node {}: {message}",
                victim + 1
            ));
        }
    }

    fn run_rollback(&mut self, roles: AccidentRoles) -> Result<(), CheckError> {
        let AccidentRoles { victim, survivor, absentee } = roles;
        self.roll_back_victim(roles)?;
        self.start_process(victim);
        if self.faults.rng.flip_coin() {
            // One contact with the survivor must be enough, even if the victim restarts afterwards.
            self.run_for(SECOND);
            self.kill_if_alive(survivor, CrashKind::ProcessKill);
            self.kill_if_alive(victim, CrashKind::PowerLoss);
            self.start_process(victim);
            self.start_process(absentee);
            self.run_for(OBSERVATION_NANOS);
        } else {
            // The other two nodes could elect a leader before the survivor responds.
            let pause = self.faults.rng.below(SECOND);
            self.hosts[survivor].paused_until = self.now + pause;
            self.start_process(absentee);
            // Wait here, because `recover_without_loss` would end the pause early.
            self.run_for(pause);
        }
        // Start whichever of these nodes is down.
        self.start_process(absentee);
        self.start_process(survivor);
        self.recover_without_loss()
    }

    fn run_rollback_after_restart(&mut self, roles: AccidentRoles) -> Result<(), CheckError> {
        self.roll_back_victim(roles)?;
        self.kill_if_alive(roles.survivor, CrashKind::ProcessKill);
        self.start_process(roles.survivor);
        self.run_for(SECOND);
        if self.faults.rng.flip_coin() {
            // The survivor is elected, and fails before the victim has caught up. The absentee is
            // down and the victim's log is behind, so the victim's leader can only be the survivor.
            self.start_process(roles.victim);
            self.wait_until("the survivor leads", |sim| sim.knows_leader(roles.victim))?;
            self.kill_if_alive(roles.survivor, CrashKind::ProcessKill);
            self.run_for(SECOND);
            self.kill_if_alive(roles.victim, CrashKind::PowerLoss);
            self.start_process(roles.victim);
            self.start_process(roles.absentee);
            self.run_for(OBSERVATION_NANOS);
        }
        self.recover_without_loss()
    }

    fn recover_without_loss(&mut self) -> Result<(), CheckError> {
        self.heal_and_drain_clients();
        if self.is_forked {
            return Err(
                "the log forked, although a member had warned the rolled-back node".to_owned()
            );
        }
        Ok(())
    }

    fn run_fork(&mut self, roles: AccidentRoles) -> Result<(), CheckError> {
        self.roll_back_victim(roles)?;
        if self.faults.rng.flip_coin() {
            self.kill_if_alive(roles.survivor, CrashKind::ProcessKill)
        } else {
            self.isolate(roles.survivor, 3, self.now + OBSERVATION_NANOS)
        }
        self.start_process(roles.victim);
        self.start_process(roles.absentee);
        self.wait_until("the others elect a leader", Simulation::has_ready_leader)?;
        let downtime = self.faults.rng.log_uniform(SECOND, OBSERVATION_NANOS);
        self.run_for(downtime);
        self.reconverge()?;
        if !matches!(self.list_quarantines(roles.survivor)[..], [Quarantine::Entries(_)]) {
            return Err("committed entries were lost without being quarantined".to_owned());
        }
        Ok(())
    }

    fn run_late_volume(&mut self, victim: usize) -> Result<(), CheckError> {
        let old_member = self.ledgers.member(victim);
        self.kill_if_alive(victim, CrashKind::ProcessKill);
        let volume = self.copy_directory(victim);
        self.wipe_directory(victim);
        self.start_process(victim);
        self.wait_until("the empty node joins", |sim| sim.has_replaced_member(victim, old_member))?;
        self.kill_if_alive(victim, CrashKind::ProcessKill);
        self.wipe_directory(victim);
        self.restore_directory(victim, &volume);
        self.start_process(victim);
        self.expect_replaced(victim, old_member)
    }

    fn run_clone(&mut self, victim: usize) -> Result<(), CheckError> {
        self.heal_and_drain_clients();
        self.run_for(OBSERVATION_NANOS);
        let copy = self.copy_directory(victim);
        let clone_host = self.install_intruder(self.node_count(), victim, &copy);
        // A host's generation changes whenever its process dies.
        let generation = self.hosts[victim].generation;
        self.start_process(clone_host);
        self.expect_stable("the original keeps running and the clone is rejected", |sim| {
            let is_voting = sim.hosts[victim].raft().is_some_and(|raft| !raft.is_abstaining());
            is_voting && sim.hosts[victim].generation == generation && !sim.knows_leader(clone_host)
        })
    }

    fn run_foreign_node(&mut self, victim: usize) -> Result<(), CheckError> {
        self.heal_and_drain_clients();
        self.kill_if_alive(victim, CrashKind::ProcessKill);
        let foreign_host = self.install_intruder(
            self.node_count(),
            victim,
            &SimulatedDisk::for_host(&self.scenario, victim),
        );
        for node in &mut self.hosts[foreign_host].config.nodes {
            // The simulated network ignores this octet, so the address acts like a stale host name.
            node.host = node.host.replace("10.0.0.", "10.0.1.");
        }
        self.start_process(foreign_host);
        self.expect_stable("the foreign node is rejected", |sim| {
            sim.hosts[foreign_host].driver().is_none()
        })
    }

    fn run_foreign_history(&mut self, victim: usize) -> Result<(), CheckError> {
        self.heal_and_drain_clients();
        let mut foreign = Simulation::new(&self.scenario, false);
        foreign.rng = Random::stream(self.scenario.seed, "second cluster");
        foreign.wait_for_commits()?;
        // A longer log counts as proof of membership.
        let local_commit = self.checker.commit_index();
        foreign.wait_until("the foreign cluster is ahead", |foreign| {
            foreign.observed[victim].commit > local_commit + ENTRIES_AT_RISK
        })?;
        self.kill_if_alive(victim, CrashKind::ProcessKill);
        let foreign_host =
            self.install_intruder(self.node_count(), victim, &foreign.copy_directory(victim));
        self.start_process(foreign_host);
        self.expect_stable("the two histories stay apart", |sim| {
            let Some(raft) = sim.hosts[foreign_host].raft() else { return true };
            let (_, foreign_config) = raft.configuration();
            let mut admitted =
                sim.hosts[..3].iter().flat_map(|host| host.process.admission.admitted_members());
            !admitted.any(|member| foreign_config.member(member).is_some())
                && !sim.knows_leader(foreign_host)
        })
    }

    /// Leaves the survivor with the only copy of some committed entries, and the other two nodes
    /// down.
    fn roll_back_victim(&mut self, roles: AccidentRoles) -> Result<(), CheckError> {
        // Copy the directory of either a stopped or a running node.
        if self.faults.rng.flip_coin() {
            self.kill_if_alive(roles.victim, CrashKind::ProcessKill);
        }
        let copy = self.copy_directory(roles.victim);
        self.start_process(roles.victim);
        self.kill_if_alive(roles.absentee, CrashKind::ProcessKill);
        self.wait_for_commits()?;
        // The survivor learns of the commit from the next heartbeat.
        self.run_for(SECOND);
        self.kill_if_alive(roles.victim, CrashKind::ProcessKill);
        self.restore_directory(roles.victim, &copy);
        let outage = self.faults.rng.below(4 * self.faults.election_timeout);
        self.run_for(outage);
        Ok(())
    }

    /// Prepares `clone_host` to run as an *intruder*: a process that has the victim's node id and
    /// is exempt from the usual checks. Returns `clone_host`.
    pub(super) fn install_intruder(
        &mut self,
        clone_host: usize,
        victim: usize,
        directory: &SimulatedDisk,
    ) -> usize {
        self.install_copy(clone_host, victim, directory);
        self.hosts[clone_host].is_intruder = true;
        recorder::mark("world", "an intruder calls");
        clone_host
    }

    fn expect_replaced(
        &mut self,
        victim: usize,
        old_member: Option<Member>,
    ) -> Result<(), CheckError> {
        self.wait_until("the node votes again", |sim| sim.has_replaced_member(victim, old_member))?;
        if !matches!(self.list_quarantines(victim)[..], [Quarantine::Directory(_), ..]) {
            return Err("the node's old directory wasn't quarantined".to_owned());
        }
        self.heal_and_drain_clients();
        Ok(())
    }

    /// Whether a committed membership change has made the host's node a voter in place of
    /// `old_member`.
    fn has_replaced_member(&self, host_id: usize, old_member: Option<Member>) -> bool {
        let Some(raft) = self.hosts[host_id].raft() else { return false };
        let (_, configuration) = raft.committed_configuration();
        let new_member = self.ledgers.member(host_id).filter(|member| Some(*member) != old_member);
        !configuration.is_joint() && new_member.is_some_and(|member| configuration.is_voter(member))
    }

    fn knows_leader(&self, host_id: usize) -> bool {
        self.hosts[host_id].raft().is_some_and(|raft| raft.term_and_leader().1.is_some())
    }

    fn list_quarantines(&mut self, host_id: usize) -> Vec<Quarantine> {
        let disk = self.copy_directory(host_id);
        self.quarantines_on(&disk, host_id)
    }

    /// In half of the cases, schedules a power loss for when a starting node is quarantining data.
    pub(crate) fn maybe_interrupt_quarantine(&mut self, host_id: usize, starts_at: u64) {
        if (self.is_fault_active(Fault::Accidents) || self.is_fault_active(Fault::Copies))
            && self.faults.rng.flip_coin()
        {
            let (_, max_sync_us) = self.scenario.sync_latency_us;
            // Within the time of 30 slow syncs, converted to nanoseconds.
            let at = starts_at + self.faults.rng.below(30 * 1000 * max_sync_us);
            self.schedule_kill(host_id, at, CrashKind::PowerLoss);
        }
    }

    /// Ends all faults, starts all nodes and lets the clients finish. The usual checks then verify
    /// the clients' responses. The nodes keep running, so an accident can follow on the idle
    /// cluster.
    pub(super) fn heal_and_drain_clients(&mut self) {
        self.heal();
        self.process_network_events();
        self.run_to_completion();
    }

    /// Waits until all running nodes have committed more than `ENTRIES_AT_RISK` new entries.
    fn wait_for_commits(&mut self) -> Result<(), CheckError> {
        let last_index = self
            .observed
            .iter()
            .map(|observed| observed.last_id.index)
            .max()
            .unwrap_or(Index::ZERO);
        self.wait_until("entries are committed", |sim| {
            let mut running =
                (0..sim.node_count()).filter(|host_id| sim.hosts[*host_id].is_alive());
            sim.is_bootstrapped()
                && running
                    .all(|host_id| sim.observed[host_id].commit > last_index + ENTRIES_AT_RISK)
        })
    }

    fn wait_until(
        &mut self,
        description: &str,
        condition: impl Fn(&Simulation) -> bool,
    ) -> Result<(), CheckError> {
        self.run_until(STEP_TIMEOUT_NANOS, condition)
            .then_some(())
            .ok_or_else(|| format!("expected that {description}"))
    }

    /// Fails unless `condition` holds throughout the next `OBSERVATION_NANOS`.
    pub(super) fn expect_stable(
        &mut self,
        description: &str,
        condition: impl Fn(&Simulation) -> bool,
    ) -> Result<(), CheckError> {
        let has_failed = self.run_until(OBSERVATION_NANOS, |sim| !condition(sim));
        (!has_failed).then_some(()).ok_or_else(|| format!("expected that {description}"))
    }

    pub(crate) fn run_for(&mut self, duration: u64) {
        self.run_until(duration, |_| false);
    }

    /// Runs until `condition` holds or `duration` has passed. Returns whether the condition holds.
    pub(crate) fn run_until(
        &mut self,
        duration: u64,
        condition: impl Fn(&Simulation) -> bool,
    ) -> bool {
        self.process_network_events();
        let deadline = self.now + duration;
        // The queue must not run empty, so schedule a wake-up. This event injects nothing in a
        // run without random faults, or after the faults have ended.
        self.queue.push(deadline, SimEvent::FollowUpFault);
        while self.now < deadline && self.violation.is_none() && !condition(self) {
            self.advance();
        }
        condition(self)
    }
}
