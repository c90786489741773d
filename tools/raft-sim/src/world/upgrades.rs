//! Nodes of an earlier version, which operators upgrade one by one while faults happen.
//!
//! The sources of that version aren't here: such a node is one that supports only an earlier feature
//! level. What it couldn't read must never reach it, unless it is added to the cluster too late.

use raft_model::{EntryKind, EntryRef, Member};
use raft_server::driver::Driver;
use raft_state::kv::{Executed, FEATURE_LEVEL, FeatureLevel, MAPS_LEVEL, level_of_command};
use raft_storage::LogWork;

use super::host::State;
use super::invariants::Broken;
use super::process::Death;
use super::queue::Event;
use super::random::Random;
use super::{Fault, Phase, World, journal};

impl World {
    /// Plans when each node of the earlier version is upgraded. Some keep it as long as there are
    /// faults.
    pub(super) fn plan_upgrades(&mut self) {
        let mut random = Random::stream(self.scenario.seed, "times of upgrades");
        let time = self.scenario.time.as_nanos() as u64 / 100 * random.between(10, 150);
        for machine in 0..self.machines() {
            if self.hosts[machine].feature_level < FEATURE_LEVEL {
                self.queue.push(random.below(time), Event::Upgrade { machine });
            }
        }
    }

    /// An operator replaces the program on a machine and restarts the node.
    pub(super) fn upgrade(&mut self, machine: usize) {
        if self.phase != Phase::Faulty || self.hosts[machine].feature_level == FEATURE_LEVEL {
            return;
        }
        journal::mark("world", "upgraded");
        self.note(Some(machine), || "gets the new version".to_owned());
        self.hosts[machine].feature_level = FEATURE_LEVEL;
        let is_up = self.hosts[machine].state == State::Up;
        match is_up && self.faults.random.permille(500) {
            true => self.stop(machine),
            false => self.crash(machine, Death::Killed),
        }
    }

    /// The highest feature level that the node with this machine's number supports. A copy of its
    /// directory runs with the same program.
    pub(super) fn program_of(&self, machine: usize) -> u32 {
        self.hosts[self.hosts[machine].number()].feature_level
    }

    /// Whether the process of a machine is of the earlier version.
    pub(super) fn runs_earlier_version(&mut self, machine: usize) -> bool {
        let server = self.hosts[machine].server.as_mut();
        server.is_some_and(|server| server.outside().feature_level < FEATURE_LEVEL)
    }

    /// A node gives its log thread some work. A leader must write no command of a higher feature
    /// level than the cluster's, and must not raise that above what a member supports.
    pub(super) fn check_levels(&self, machine: usize, work: &LogWork) -> Result<(), Broken> {
        let LogWork::Write { batches, .. } = work else { return Ok(()) };
        let driver = self.hosts[machine].driver().filter(|_| self.scenario.has(Fault::Upgrades));
        let Some(driver) = driver else { return Ok(()) };
        let is_own = |entry: &EntryRef<'_>| driver.raft().leads() == Some(entry.id().term);
        let mut own = batches.iter().flat_map(|batch| batch.iter()).filter(is_own);
        own.try_for_each(|entry| self.check_level(driver, &entry))
    }

    fn check_level(&self, driver: &Driver, entry: &EntryRef<'_>) -> Result<(), Broken> {
        let (id, reached) = (entry.id(), driver.state().feature_level());
        match entry.kind() {
            _ if Executed::of(*entry).is_some() => match reached {
                MAPS_LEVEL.. => Ok(()),
                _ => Err(format!("{id} was executed, and the cluster has feature level {reached}")),
            },
            EntryKind::COMMAND => match level_of_command(entry.payload(), u64::MAX) {
                Ok(level) if level <= reached => Ok(()),
                Ok(level) => Err(format!(
                    "{id} needs feature level {level}, and the cluster has reached {reached}"
                )),
                Err(error) => Err(format!("{id} can't be read: {error}")),
            },
            EntryKind::USER_COMMAND if reached < 6 => {
                Err(format!("{id} names a user, and the cluster has feature level {reached}"))
            }
            EntryKind::FEATURE_LEVEL => {
                let raised = FeatureLevel::decode(entry.payload());
                let level = raised.map_err(|error| error.to_string())?.level;
                let configuration = driver.raft().configuration_as_of(id.index);
                let members =
                    configuration.iter().flat_map(|(_, configuration)| configuration.members());
                let older = members.filter_map(|info| info.identity()).find(|member| {
                    self.machine_of(*member).is_some_and(|it| self.program_of(it) < level)
                });
                older.map_or(Ok(()), |member| {
                    let id = member.id;
                    Err(format!("the feature level rises to {level}, too high for node {id}"))
                })
            }
            _ => Ok(()),
        }
    }

    /// A node of the earlier version that was added after the feature level had been raised ends at
    /// the entry that raised it, and is upgraded.
    pub(super) fn end_for_level(&mut self, machine: usize) {
        let Some(server) = self.hosts[machine].server.as_mut() else { return };
        let supported = server.outside().feature_level;
        if server.driver().is_none_or(|driver| driver.state().feature_level() <= supported) {
            return;
        }
        journal::mark("world", "too old for an entry");
        self.note(Some(machine), || "is too old for an entry that it has got".to_owned());
        let number = self.hosts[machine].number();
        self.hosts[number].feature_level = FEATURE_LEVEL;
        self.crash(machine, Death::Killed);
    }

    /// Whether the cluster has the newest feature level, unless a member is missing that would have
    /// to support it.
    pub(super) fn has_newest_level(&self, leader: usize) -> bool {
        let Some(driver) = self.hosts[leader].driver() else { return false };
        let (_, configuration) = driver.raft().configuration();
        let is_there = |member| self.machine_of(member).is_some_and(|machine| self.is_up(machine));
        let is_missing =
            configuration.members().iter().any(|info| !info.identity().is_some_and(is_there));
        is_missing || driver.state().feature_level() == FEATURE_LEVEL
    }

    /// The machine that has this member's own directory.
    fn machine_of(&self, member: Member) -> Option<usize> {
        let machine = usize::from(member.id.number()) - 1;
        (self.ledgers.member(machine) == Some(member)).then_some(machine)
    }
}
