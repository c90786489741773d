//! Hosts whose data directory is lost or deleted. Their nodes restart empty and wait for a
//! simulated operator to add them as new members with their old node ids.
//!
//! `Simulation::ledgers` records which member each host's directory belongs to, and *retires* a
//! member whose directory is lost. A host is *tainted* if its directory was wiped or corrupted, or
//! is a copy. A *clone* is a second process on such a copy. The phase is `Faulty` while faults are
//! being injected, and then `Healed`.

use raft_model::{Configuration, Index, Member, MemberInfo};
use raft_server::BootstrapMode;

use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::HostState;
use crate::simulation::host::process::CrashKind;
use crate::simulation::invariants::ObservedState;
use crate::simulation::invariants::forks::DirectoryView;
use crate::simulation::invariants::quorum::is_quorum;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation, SimulationPhase};

impl Simulation {
    pub(crate) fn notify_operators_of_start(&mut self, host_id: usize) {
        let host = &self.hosts[host_id];
        let Some(member) = self.ledgers.member(host_id).filter(|_| !host.is_clone) else { return };
        let address = host.address();
        self.operators().for_each(|operator| operator.on_node_started(member, &address));
    }

    /// Schedules a wipe of each member whose removal was committed since the last call.
    pub(crate) fn schedule_removed_member_wipes(&mut self) {
        let committed_index = self.checker.configurations.committed().map(|(index, _)| index);
        if committed_index == Some(self.checked_config_index) {
            return;
        }
        self.checked_config_index = committed_index.unwrap_or(Index::ZERO);
        for host_id in 0..self.node_count() {
            let Some(member) = self.ledgers.member(host_id) else { continue };
            if self.checker.configurations.was_removed(member)
                && !self.hosts[host_id].is_wipe_scheduled
            {
                self.hosts[host_id].is_wipe_scheduled = true;
                let delay = self.choose_fault_duration();
                self.queue.push(self.now + delay, SimEvent::Reprovision { host_id, member });
            }
        }
    }

    /// Called when a node has opened its directory, which belongs to `member`. If that is a new
    /// member, the files that identified the previous one were lost one by one, or quarantined.
    pub(crate) fn on_directory_opened(&mut self, host_id: usize, member: Member) {
        if self.ledgers.member(host_id).is_some_and(|previous| previous != member) {
            self.hosts[host_id].directory.lacks_acked_state = false;
            self.hosts[host_id].is_wipe_scheduled = false;
            if self.scenario.may_lose_members() {
                self.backups.remove(&host_id);
            }
            self.ledgers.retire(host_id);
            self.observed[host_id] = ObservedState::default();
        }
        self.ledgers.set_member(host_id, member);
    }

    /// Whether the checker's record of configurations shows that this host's node isn't a member.
    /// Always false without membership changes. This isn't the negation of `is_member`, which
    /// consults the leader.
    pub(crate) fn is_known_non_member(&self, host_id: usize) -> bool {
        let member = self.ledgers.member(host_id);
        let configurations = &self.checker.configurations;
        self.scenario.has_fault(Fault::Changes)
            && member.is_some_and(|member| !configurations.is_member(member))
    }

    /// Schedules a rejected non-member to try again, with an empty directory unless it may still
    /// become a member. Returns whether it did.
    pub(crate) fn try_schedule_rejoin(&mut self, host_id: usize) -> bool {
        let may_rejoin = self.phase == SimulationPhase::Faulty && host_id < self.node_count();
        let Some(member) = self.ledgers.member(host_id).filter(|_| may_rejoin) else {
            return false;
        };
        if !self.is_known_non_member(host_id) {
            return false;
        }
        let at = self.now + self.choose_fault_duration();
        // If its membership isn't settled, the node may be admitted the next time.
        if self.checker.configurations.may_be_member(member) {
            self.queue.push(at, SimEvent::StartProcess { host_id })
        } else {
            self.queue.push(at, SimEvent::Reprovision { host_id, member })
        }
        true
    }

    /// Wipes and restarts a host if it still has the directory of `member`. After the faults, that
    /// happens only if a cancelled change has removed `member`, and kept the lost one that it was to
    /// replace.
    pub(crate) fn reprovision(&mut self, host_id: usize, member: Member) {
        let configurations = &self.checker.configurations;
        let is_needed = configurations.was_removed(member)
            && configurations
                .possibly_active()
                .flat_map(Configuration::members)
                .any(|info| info.id == member.id && self.is_stale_member(info));
        let may_wipe = self.phase == SimulationPhase::Faulty || is_needed;
        if !may_wipe || self.ledgers.member(host_id) != Some(member) {
            return;
        }
        self.kill_if_alive(host_id, CrashKind::ProcessKill);
        self.wipe_and_restart(host_id);
    }

    /// Deletes a host's directory, which no process may be using. The node returns as a new member.
    pub(super) fn wipe_and_restart(&mut self, host_id: usize) {
        recorder::mark("world", "comes back empty");
        self.hosts[host_id].state = HostState::Stopped;
        self.reset_as_joiner(host_id);
        let delay =
            if self.phase == SimulationPhase::Faulty { self.choose_fault_duration() } else { 0 };
        self.queue.push(self.now + delay, SimEvent::StartProcess { host_id });
    }

    /// Called when a node has exited because its directory is unusable. Returns whether operators
    /// replace the node.
    pub(crate) fn try_replace_node(&mut self, host_id: usize) -> bool {
        let will_replace = self.scenario.may_lose_members() && host_id < self.node_count();
        let Some(member) = self.ledgers.member(host_id).filter(|_| will_replace) else {
            return false;
        };
        if self.phase == SimulationPhase::Faulty {
            let at = self.now + self.choose_fault_duration();
            self.queue.push(at, SimEvent::Reprovision { host_id, member });
        } else {
            self.resume_operators();
            self.wipe_and_restart(host_id);
        }
        true
    }

    /// Wipes a member in a simulation with membership changes. Any member may lose its directory,
    /// but only one at a time, so the others have all committed entries and form a quorum. The next
    /// wipe must wait until no configuration depends on the previously wiped member.
    pub(super) fn wipe_random_member(&mut self) {
        let node_count = self.node_count() as u64;
        let host_id = self.faults.rng.below(node_count) as usize;
        let Some(member) = self.ledgers.member(host_id) else { return };
        if !self.is_bootstrapped() || !self.can_tolerate_loss(member) {
            return;
        }
        // The restart is only scheduled, so the wipe below precedes it.
        self.crash_and_restart(host_id, CrashKind::ProcessKill);
        if self.hosts[host_id].state != HostState::Stopped {
            return;
        }
        let may_be_member = self.checker.configurations.may_be_member(member);
        recorder::mark("world", if may_be_member { "member wiped" } else { "stranger wiped" });
        self.reset_as_joiner(host_id);
    }

    /// Wipes the host, and configures its node to wait until it is added.
    fn reset_as_joiner(&mut self, host_id: usize) {
        self.wipe_directory(host_id);
        self.update_configured_addresses(host_id);
        (self.hosts[host_id].bootstrap_mode, self.hosts[host_id].is_wipe_scheduled) =
            (BootstrapMode::Join(None), false);
    }

    /// Chooses a member's host that may lose durable data: the one that is already degraded, or
    /// else a random one.
    pub(super) fn choose_expendable_host(&mut self) -> Option<usize> {
        let node_count = self.node_count();
        let host_id = match (0..node_count).find(|host_id| self.is_degraded(*host_id)) {
            Some(host_id) => host_id,
            None => self.faults.rng.below(node_count as u64) as usize,
        };
        self.is_expendable(host_id).then_some(host_id)
    }

    /// Whether a host may lose durable data because the cluster can tolerate its loss.
    pub(super) fn is_expendable(&self, host_id: usize) -> bool {
        self.ledgers.member(host_id).is_some_and(|member| {
            self.checker.configurations.may_be_member(member) && self.can_tolerate_loss(member)
        })
    }

    /// Whether a host's node may still be a member although it may have lost data or be displaced
    /// by its clone.
    fn is_degraded(&self, host_id: usize) -> bool {
        let has_clone = self.clone_host.is_some_and(|clone_host| {
            !self.hosts[clone_host].is_retired() && self.hosts[clone_host].node_index() == host_id
        });
        let Some(member) = self.ledgers.member(host_id) else { return false };
        let was_removed = self.checker.configurations.was_removed(member);
        (self.hosts[host_id].is_tainted || has_clone) && !was_removed
    }

    /// Whether each voter set has a majority without this member, in every configuration that may
    /// be in effect and in the target of each. In addition, none of them may list a member whose
    /// directory is lost, and no other member may be degraded.
    fn can_tolerate_loss(&self, member: Member) -> bool {
        let is_other = |host_id: &usize| self.ledgers.member(*host_id) != Some(member);
        if (0..self.node_count()).filter(is_other).any(|host_id| self.is_degraded(host_id)) {
            return false;
        }
        self.checker.configurations.possibly_active().all(|configuration| {
            let mut members = configuration.members().iter().filter_map(|info| info.identity());
            let is_intact = members.all(|configured| !self.ledgers.is_retired(configured));
            let is_remaining = |info: &MemberInfo| info.identity() != Some(member);
            let target = Configuration::new(configuration.target_members());
            is_intact && is_quorum(configuration, is_remaining) && is_quorum(&target, is_remaining)
        })
    }

    /// Erases a host's disk, which no process may be using.
    pub(super) fn wipe_directory(&mut self, host_id: usize) {
        let host = &mut self.hosts[host_id];
        host.disk.wipe();
        (host.is_tainted, host.has_lost_file, host.misdirected_writes) = (false, false, 0);
        host.directory = DirectoryView::default();
        if self.scenario.may_lose_members() {
            // A backup of the erased directory is never restored.
            self.backups.remove(&host_id);
        }
        self.ledgers.retire(host_id);
        self.observed[host_id] = ObservedState::default();
        self.log_event(Some(host_id), || "has lost its directory".to_owned());
    }

    /// Whether a host's node is a member, according to the leader.
    pub(crate) fn is_member(&self, host_id: usize) -> bool {
        let Some(leader) = self.leader_raft() else { return false };
        let (_, configuration) = leader.configuration();
        let member = self.ledgers.member(host_id);
        member.is_some_and(|member| configuration.member(member).is_some())
    }

    /// Whether operators must repair the leader's configuration, because it has a member whose
    /// directory is lost or whose address is stale. A node that was offline may not know any node
    /// that could pass its new address to the leader.
    pub(crate) fn needs_membership_repair(&self) -> bool {
        if !self.scenario.has_fault(Fault::Changes) {
            return false;
        }
        let Some(leader) = self.leader_raft() else { return true };
        leader.configuration().1.members().iter().any(|member| self.is_stale_member(member))
    }

    fn is_stale_member(&self, info: &MemberInfo) -> bool {
        let Some(member) = info.identity() else { return false };
        let host_id = usize::from(info.id.number()) - 1;
        let has_moved = self.ledgers.member(host_id) == Some(member)
            && self.hosts[host_id].address() != info.address;
        has_moved || self.ledgers.is_retired(member)
    }

    /// Returns the number of hosts that run original nodes. Clones run on the hosts after these.
    pub(crate) const fn node_count(&self) -> usize {
        self.scenario.initial_nodes + self.scenario.spare_nodes
    }
}
