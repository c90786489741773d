//! The fault `Upgrades`: operators upgrade nodes of an earlier version one by one, amid other
//! faults.
//!
//! The code of the earlier version isn't available here, so an old node is modelled as one that
//! supports only the feature level before the current `FEATURE_LEVEL`. Such a node must never
//! receive data that it couldn't read, unless it joins the cluster after the level was raised.

use raft_model::feature_level::MIN_FEATURE_LEVEL;
use raft_model::{EntryKind, EntryRef, Member};
use raft_server::driver::Driver;
use raft_state::kv::{
    ExecutedCommand, FEATURE_LEVEL, FeatureLevel, PermissionChange, required_feature_level,
};
use raft_storage::LogWork;
use raft_wire::VersionRange;

use crate::simulation::event_queue::SimEvent;
use crate::simulation::host::HostState;
use crate::simulation::host::process::CrashKind;
use crate::simulation::invariants::CheckError;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Fault, Simulation, SimulationPhase};

/// The feature level of an old node.
pub(crate) const PREVIOUS_LEVEL: u32 = FEATURE_LEVEL - 1;

impl Simulation {
    /// Schedules the upgrade of each old node. Some nodes keep the earlier version until the faults
    /// end.
    pub(crate) fn schedule_upgrades(&mut self) {
        let mut rng = Random::stream(self.scenario.seed, "times of upgrades");
        // The window is 10% to 150% of the time during which faults are injected.
        let window = self.scenario.duration.as_nanos() as u64 / 100 * rng.between(10, 150);
        for host_id in 0..self.node_count() {
            if self.hosts[host_id].feature_level < FEATURE_LEVEL {
                self.queue.push(rng.below(window), SimEvent::Upgrade { host_id });
            }
        }
    }

    /// Replaces the binary on a host and restarts the node.
    pub(crate) fn upgrade(&mut self, host_id: usize) {
        if self.phase != SimulationPhase::Faulty
            || self.hosts[host_id].feature_level == FEATURE_LEVEL
        {
            return;
        }
        recorder::mark("world", "upgraded");
        self.log_event(Some(host_id), || "gets the new version".to_owned());
        self.hosts[host_id].feature_level = FEATURE_LEVEL;
        let is_running = self.hosts[host_id].state == HostState::Running;
        if is_running && self.faults.rng.permille(500) {
            self.request_shutdown(host_id)
        } else {
            self.crash_and_restart(host_id, CrashKind::ProcessKill)
        }
    }

    /// Returns the feature levels that this host's node supports. A clone runs the same binary as
    /// its original.
    pub(crate) fn supported_feature_levels(&self, host_id: usize) -> VersionRange {
        let has_old_nodes = self.scenario.has_fault(Fault::Upgrades);
        VersionRange {
            lowest: if has_old_nodes { PREVIOUS_LEVEL } else { MIN_FEATURE_LEVEL },
            highest: self.hosts[self.hosts[host_id].node_index()].feature_level,
        }
    }

    pub(crate) fn runs_earlier_version(&mut self, host_id: usize) -> bool {
        let server = self.hosts[host_id].server.as_mut();
        server.is_some_and(|server| server.io().feature_levels.highest < FEATURE_LEVEL)
    }

    /// Checks the entries that a node submits to its log thread. A leader must not write a command
    /// above the cluster's feature level, nor raise that level above what a member supports.
    pub(crate) fn check_feature_levels(
        &self,
        host_id: usize,
        work: &LogWork,
    ) -> Result<(), CheckError> {
        let LogWork::Write { batches, .. } = work else { return Ok(()) };
        let driver =
            self.hosts[host_id].driver().filter(|_| self.scenario.has_fault(Fault::Upgrades));
        let Some(driver) = driver else { return Ok(()) };
        let is_created_here =
            |entry: &EntryRef<'_>| driver.raft().leadership_term() == Some(entry.id().term);
        let mut created_entries =
            batches.iter().flat_map(|batch| batch.iter()).filter(is_created_here);
        created_entries.try_for_each(|entry| self.check_entry_feature_level(driver, &entry))
    }

    fn check_entry_feature_level(
        &self,
        driver: &Driver,
        entry: &EntryRef<'_>,
    ) -> Result<(), CheckError> {
        let (id, cluster_level) = (entry.id(), driver.state().feature_level());
        let check_required = |required: Result<u32, String>| match required {
            Ok(level) if level <= cluster_level => Ok(()),
            Ok(level) => Err(format!(
                "{id} needs feature level {level}, but the cluster has level {cluster_level}"
            )),
            Err(error) => Err(format!("{id} can't be read: {error}")),
        };
        match entry.kind() {
            EntryKind::COMMAND | EntryKind::USER_COMMAND | EntryKind::PERMISSIONS
                if cluster_level < PREVIOUS_LEVEL =>
            {
                Err(format!("{id} is a write, but the cluster has feature level {cluster_level}"))
            }
            _ if ExecutedCommand::from_entry(*entry).is_some() => Ok(()),
            EntryKind::COMMAND => check_required(
                required_feature_level(entry.payload(), u64::MAX).map_err(|it| it.to_string()),
            ),
            EntryKind::PERMISSIONS => check_required(
                PermissionChange::decode_entry(entry.payload())
                    .map(|(change, _)| change.required_feature_level())
                    .map_err(|it| it.to_string()),
            ),
            EntryKind::FEATURE_LEVEL => {
                let decoded = FeatureLevel::decode(entry.payload());
                let level = decoded.map_err(|error| error.to_string())?.level;
                let configuration = driver.raft().configuration_as_of(id.index);
                let members =
                    configuration.iter().flat_map(|(_, configuration)| configuration.members());
                let outdated = members.filter_map(|info| info.identity()).find(|member| {
                    self.find_host_id(*member).is_some_and(|host_id| {
                        self.supported_feature_levels(host_id).highest < level
                    })
                });
                outdated.map_or(Ok(()), |member| {
                    let id = member.id;
                    Err(format!("the feature level rises to {level}, too high for node {id}"))
                })
            }
            _ => Ok(()),
        }
    }

    /// Handles an old node that joined after the feature level was raised. It exits at the entry
    /// that raised the level, and is upgraded.
    pub(crate) fn upgrade_if_too_old(&mut self, host_id: usize) {
        let Some(server) = self.hosts[host_id].server.as_mut() else { return };
        let supported_level = server.io().feature_levels.highest;
        if server.driver().is_none_or(|driver| driver.state().feature_level() <= supported_level) {
            return;
        }
        recorder::mark("world", "too old for an entry");
        self.log_event(Some(host_id), || "is too old for an entry that it received".to_owned());
        let node_index = self.hosts[host_id].node_index();
        self.hosts[node_index].feature_level = FEATURE_LEVEL;
        self.crash_and_restart(host_id, CrashKind::ProcessKill);
    }

    /// Whether the cluster has reached the newest feature level. Also true if a member is down,
    /// since every member has to support the level.
    pub(crate) fn has_newest_feature_level(&self, leader: usize) -> bool {
        let Some(driver) = self.hosts[leader].driver() else { return false };
        let (_, configuration) = driver.raft().configuration();
        let is_running =
            |member| self.find_host_id(member).is_some_and(|host_id| self.is_running(host_id));
        let is_any_member_down =
            configuration.members().iter().any(|info| !info.identity().is_some_and(is_running));
        is_any_member_down || driver.state().feature_level() == FEATURE_LEVEL
    }

    /// Returns the host that has this member's original directory.
    fn find_host_id(&self, member: Member) -> Option<usize> {
        let host_id = usize::from(member.id.number()) - 1;
        (self.ledgers.member(host_id) == Some(member)).then_some(host_id)
    }
}
