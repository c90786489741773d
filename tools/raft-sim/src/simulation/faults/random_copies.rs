//! The fault `Copies`: rounds of rollbacks, clones of one or all nodes, power losses, partitions
//! and member replacements, in random order. After each round the clones are stopped, and the nodes
//! must converge to one log without help.
//!
//! An *image* is a copy of a data directory; `Simulation::backups` holds each host's latest one. A
//! *rollback* restarts a node from its old image, and a *clone* runs an image alongside the
//! original. Either can fork the log.
//!
//! The clone of host `n` runs on host `node_count + n` as an *intruder*, a process that is exempt
//! from the usual checks.

use raft_consensus::Raft;
use raft_model::{Configuration, LogId, MemberInfo};

use super::accidents::{OBSERVATION_NANOS, SECOND};
use crate::simulation::Simulation;
use crate::simulation::host::process::CrashKind;
use crate::simulation::host::{HostState, SimHost};
use crate::simulation::invariants::CheckError;
use crate::simulation::invariants::quorum::is_quorum;
use crate::simulation::report::recorder;

/// With more rounds, a node might reach its limit of quarantine directories.
const ROUND_COUNT: usize = 2;

const CONVERGENCE_TIMEOUT_NANOS: u64 = 120 * SECOND;

impl Simulation {
    pub(super) fn run_random_copies(&mut self) -> Result<(), CheckError> {
        if self.faults.rng.permille(200) {
            return self.run_restore_rehearsal();
        }
        self.forks.may_admit_intruders = true;
        for _ in 0..ROUND_COUNT {
            (0..self.node_count()).for_each(|host_id| self.take_image(host_id));
            let mut affected_directories = 0;
            for _ in 0..self.faults.rng.between(3, 10) {
                affected_directories += self.inject_copy_fault();
                // Writes are guaranteed to survive only one lost or copied directory at a time.
                // After a second one, the checks must tolerate a fork.
                self.forks.has_undetected_copy_voted |= affected_directories > 1;
                self.is_forked |= affected_directories > 1;
                let delay = self.faults.rng.log_uniform(SECOND / 50, 4 * SECOND);
                self.run_for(delay);
            }
            if !self.reconverge()? {
                return Ok(());
            }
            let leader = self.sole_serving_leader().expect("the nodes share one log");
            self.forks.reset(leader.last_log_id().term);
        }
        if !self.is_forked {
            self.heal_and_drain_clients();
        }
        Ok(())
    }

    /// Injects one random fault. Returns the number of directories that were lost or duplicated.
    fn inject_copy_fault(&mut self) -> usize {
        let node_count = self.node_count();
        let host_id = self.faults.rng.below(node_count as u64) as usize;
        match self.faults.rng.below(14) {
            0 => self.take_image(host_id),
            1 | 2 => self.crash_with_random_kind(host_id),
            3 | 4 => self.start_process(host_id),
            5 => {
                let until = self.now + self.faults.rng.log_uniform(SECOND, OBSERVATION_NANOS);
                self.isolate(host_id, self.hosts.len(), until);
            }
            6 | 7 => return self.restore_image(host_id),
            8..=10 => return self.swap_majority(host_id),
            11 => return self.start_clones(&[host_id]),
            12 => return self.start_clones(&Vec::from_iter(0..node_count)),
            _ if self.has_single_log() => {
                self.crash_with_random_kind(host_id);
                self.wipe_directory(host_id);
                self.start_process(host_id);
                return 1;
            }
            _ => {}
        }
        0
    }

    fn take_image(&mut self, host_id: usize) {
        if self.hosts[host_id].raft().is_some() {
            let image = self.copy_directory(host_id);
            self.backups.insert(host_id, image);
        }
    }

    fn crash_with_random_kind(&mut self, host_id: usize) {
        let crash_kind =
            if self.faults.rng.flip_coin() { CrashKind::PowerLoss } else { CrashKind::ProcessKill };
        self.log_event(Some(host_id), || format!("goes down: {crash_kind:?}"));
        self.kill_if_alive(host_id, crash_kind);
    }

    /// Restarts a node from its image, if it has one. Returns the number of restored directories.
    fn restore_image(&mut self, host_id: usize) -> usize {
        let Some(image) = self.backups.get(&host_id).cloned() else { return 0 };
        self.crash_with_random_kind(host_id);
        self.restore_directory(host_id, &image);
        self.start_process(host_id);
        1
    }

    /// Runs the victim with half of its peers, and then from its old image with the other half.
    /// This provokes a fork, which rarely happens by chance.
    fn swap_majority(&mut self, victim: usize) -> usize {
        let node_count = self.node_count();
        let peers = Vec::from_iter((1..node_count).map(|offset| (victim + offset) % node_count));
        let (first_half, second_half) = peers.split_at(peers.len() / 2);
        second_half.iter().for_each(|host_id| self.crash_with_random_kind(*host_id));
        for _ in 0..self.faults.rng.between(1, 3) {
            // Each restart may cost the first half another term.
            self.crash_with_random_kind(first_half[0]);
            first_half.iter().chain([&victim]).for_each(|host_id| self.start_process(*host_id));
            let duration = self.faults.rng.between(SECOND, 5 * SECOND);
            self.run_for(duration);
        }
        first_half.iter().for_each(|host_id| self.crash_with_random_kind(*host_id));
        second_half.iter().for_each(|host_id| self.start_process(*host_id));
        self.restore_image(victim)
    }

    /// Starts images of these nodes on an isolated network, from which they later reach the
    /// originals. Returns the number of nodes.
    fn start_clones(&mut self, originals: &[usize]) -> usize {
        self.stop_clones();
        let node_count = self.node_count();
        let isolated_until = self.now
            + self.faults.rng.log_uniform(SECOND / 100, 4 * SECOND) * originals.len() as u64;
        for &original in originals {
            let Some(image) = self.backups.get(&original).cloned() else { continue };
            let clone = self.install_intruder(node_count + original, original, &image);
            // Between two clones, dialing in one direction reaches the clone, and in the other
            // direction the original.
            let later_originals = originals.iter().filter(|other| **other > original);
            self.network
                .borrow_mut()
                .route_overrides
                .extend(later_originals.map(|other| ((clone, *other), node_count + other)));
            self.isolate(clone, node_count, isolated_until);
            self.start_process(clone);
        }
        originals.len()
    }

    /// Checks that clones of all nodes don't disturb a healthy cluster.
    fn run_restore_rehearsal(&mut self) -> Result<(), CheckError> {
        let host_ids = Vec::from_iter(0..self.node_count());
        let is_idle = self.faults.rng.flip_coin();
        self.clients
            .iter_mut()
            .for_each(|client| (client.is_done, client.transfers_leadership) = (is_idle, false));
        self.auth_clients.iter_mut().for_each(|auth_client| auth_client.is_done = is_idle);
        self.run_for(OBSERVATION_NANOS);
        host_ids.iter().for_each(|host_id| self.take_image(*host_id));
        self.start_clones(&host_ids);
        recorder::mark("world", "all nodes are cloned");
        let is_serving = |host: &SimHost| {
            host.raft().is_some_and(Raft::is_serving) && !host.directory.was_in_doubt
        };
        (0..3).try_for_each(|_| {
            self.expect_stable("the originals keep serving", |sim| {
                sim.original_hosts().iter().all(is_serving)
            })
        })
    }

    /// Stops all clones, as an operator would after `health` has reported them as duplicate
    /// processes.
    pub(crate) fn stop_clones(&mut self) {
        self.network.borrow_mut().route_overrides.clear();
        for clone in self.node_count()..self.hosts.len() {
            self.kill_if_alive(clone, CrashKind::ProcessKill);
            if !self.hosts[clone].is_retired() {
                self.retire_host(clone, "stopped by an operator".to_owned());
            }
        }
    }

    /// Starts all nodes, which must converge to one log with every entry that a serving majority
    /// had committed. Returns false if they correctly report that they need an operator instead.
    pub(crate) fn reconverge(&mut self) -> Result<bool, CheckError> {
        self.stop_clones();
        self.run_for(OBSERVATION_NANOS);
        let committed =
            self.sole_serving_leader().and_then(|leader| leader.log_id_at(leader.commit_index()));
        self.log_event(None, || format!("all nodes return to {committed:?}"));
        (0..self.node_count()).for_each(|host_id| self.start_process(host_id));
        if !self.run_until(CONVERGENCE_TIMEOUT_NANOS, Simulation::has_single_log) {
            return self.check_operator_is_needed().map(|()| false);
        }
        let last = self.sole_serving_leader().map_or(LogId::ORIGIN, Raft::last_log_id);
        match committed.filter(|committed| !self.forks.may_contain(last, *committed)) {
            Some(committed) => {
                Err(format!("a returning node has made a serving majority discard {committed}"))
            }
            None => Ok(true),
        }
    }

    fn original_hosts(&self) -> &[SimHost] {
        &self.hosts[..self.node_count()]
    }

    fn serving_leaders(&self) -> impl Iterator<Item = &Raft> {
        self.original_hosts()
            .iter()
            .filter_map(SimHost::raft)
            .filter(|raft| raft.leadership_term().is_some() && raft.is_serving())
    }

    fn sole_serving_leader(&self) -> Option<&Raft> {
        self.serving_leaders().next().filter(|_| self.serving_leaders().count() == 1)
    }

    /// Whether all members that still exist serve under one leader.
    fn has_single_log(&self) -> bool {
        let Some(leader) = self.sole_serving_leader() else { return false };
        let (_, configuration) = leader.configuration();
        let is_following = |host: &SimHost| {
            let raft =
                host.raft().filter(|raft| raft.is_serving() && !host.process.view.is_in_doubt);
            raft.is_some_and(|raft| raft.term_and_leader() == leader.term_and_leader())
        };
        if self.scenario.accident().is_some() {
            return !configuration.is_prepared()
                && !configuration.is_joint()
                && self.original_hosts().iter().all(is_following);
        }
        configuration.members().iter().filter_map(|info| self.find_host(info)).all(is_following)
    }

    fn find_host(&self, info: &MemberInfo) -> Option<&SimHost> {
        let host_id = (0..self.node_count())
            .find(|host_id| self.ledgers.member(*host_id) == info.identity())?;
        Some(&self.hosts[host_id]).filter(|host| !matches!(host.state, HostState::Retired(_)))
    }

    /// Checks that a failure to converge is justified. Only an operator can give up a lost voter,
    /// or choose between two sides of a fork that both have a majority or both lack one.
    fn check_operator_is_needed(&self) -> Result<(), CheckError> {
        let has_health_reason = |host: &SimHost, code| {
            host.driver()
                .is_some_and(|node| node.status().reasons.iter().any(|reason| reason.code == code))
        };
        let is_reported =
            |code| self.original_hosts().iter().any(|host| has_health_reason(host, code));
        let rafts = || self.original_hosts().iter().filter_map(SimHost::raft);
        let has_lost_voter = |configuration: &Configuration| {
            configuration
                .members()
                .iter()
                .any(|info| info.standing.votes() && self.find_host(info).is_none())
        };
        let has_majority = |raft: &Raft| {
            is_quorum(raft.configuration().1, |info| {
                let other = self.find_host(info).and_then(SimHost::raft);
                other.is_some_and(|other| {
                    self.forks.must_contain(raft.last_log_id(), other.last_log_id())
                })
            })
        };
        let is_needed = match self.serving_leaders().count() {
            0 if rafts().any(|raft| has_lost_voter(raft.configuration().1)) => true,
            0 => is_reported("forked") && !rafts().any(has_majority),
            1 => false,
            _ => is_reported("forked"),
        };
        if is_needed {
            recorder::mark("world", "copies need an operator");
            return Ok(());
        }
        let describe = |host: &SimHost| {
            let status = host.driver().map(|driver| driver.status());
            format!(
                "{:?} {:?}",
                host.state,
                status.map(|reply| (reply.role, reply.term, reply.last, reply.reasons))
            )
        };
        Err(format!(
            "the nodes don't converge to one log: {}",
            Vec::from_iter(self.original_hosts().iter().map(describe)).join("; ")
        ))
    }
}
