//! The fault `Copies`: rounds of rollbacks, clones of one or all nodes, power cuts, partitions and replaced members,
//! in any order. After each round the clones stop, and the nodes must reach one log by themselves.

use raft_consensus::Raft;
use raft_model::{Configuration, LogId, MemberInfo};

use super::accidents::{SECOND, VIGIL};
use super::host::{Host, State};
use super::invariants::Broken;
use super::majorities::decides;
use super::process::Death;
use super::{World, journal};

/// With more rounds, a node might reach its limit of quarantined folders.
const ROUNDS: usize = 2;

/// How long the nodes may take to reach one log, in nanoseconds.
const REUNION_NANOS: u64 = 120 * SECOND;

impl World {
    pub(super) fn mix_copies(&mut self) -> Result<(), Broken> {
        if self.faults.random.permille(200) {
            return self.rehearse_restore();
        }
        for _ in 0..ROUNDS {
            (0..self.machines()).for_each(|machine| self.take_image(machine));
            let mut losses = 0;
            for _ in 0..self.faults.random.between(3, 10) {
                losses += self.strike_with_copies();
                // Only one copy at a time is sure to cost no write.
                self.branches.has_unexposed_voter |= losses > 1;
                // The checks of one history don't follow the clones of this world, which may become members.
                self.is_forked |= losses > 1 || self.hosts.iter().any(|host| host.is_intruder);
                let pause = self.faults.random.spread(SECOND / 50, 4 * SECOND);
                self.pass(pause);
            }
            if !self.reunite()? {
                return Ok(());
            }
            self.branches.begin_again();
        }
        if !self.is_forked {
            self.recover();
        }
        Ok(())
    }

    /// Returns how many directories were lost or doubled.
    fn strike_with_copies(&mut self) -> usize {
        let nodes = self.machines();
        let machine = self.faults.random.below(nodes as u64) as usize;
        match self.faults.random.below(14) {
            0 => self.take_image(machine),
            1 | 2 => self.switch_off(machine),
            3 | 4 => self.start(machine),
            5 => {
                let until = self.now + self.faults.random.spread(SECOND, VIGIL);
                self.isolate(machine, self.hosts.len(), until);
            }
            6 | 7 => return self.restore_image(machine),
            8..=10 => return self.swap_majority(machine),
            11 => return self.boot_clones(&[machine]),
            12 => return self.boot_clones(&Vec::from_iter(0..nodes)),
            _ if self.has_one_log() => {
                self.switch_off(machine);
                self.empty(machine);
                self.start(machine);
                return 1;
            }
            _ => {}
        }
        0
    }

    fn take_image(&mut self, machine: usize) {
        if self.hosts[machine].raft().is_some() {
            let image = self.copy_of(machine);
            self.backups.insert(machine, image);
        }
    }

    fn switch_off(&mut self, machine: usize) {
        let death = if self.faults.random.coin() { Death::PowerCut } else { Death::Killed };
        self.note(Some(machine), || format!("goes down: {death:?}"));
        self.kill_if_alive(machine, death);
    }

    fn restore_image(&mut self, machine: usize) -> usize {
        let Some(image) = self.backups.get(&machine).cloned() else { return 0 };
        self.switch_off(machine);
        self.put_back(machine, &image);
        self.start(machine);
        1
    }

    /// The victim serves with half of the others, and then on its image with the other half. Forks seldom come by chance.
    fn swap_majority(&mut self, victim: usize) -> usize {
        let nodes = self.machines();
        let others = Vec::from_iter((1..nodes).map(|step| (victim + step) % nodes));
        let (first, second) = others.split_at(others.len() / 2);
        second.iter().for_each(|machine| self.switch_off(*machine));
        for _ in 0..self.faults.random.between(1, 3) {
            // Each restart may cost the first half another term.
            self.switch_off(first[0]);
            first.iter().chain([&victim]).for_each(|machine| self.start(*machine));
            let time = self.faults.random.between(SECOND, 5 * SECOND);
            self.pass(time);
        }
        first.iter().for_each(|machine| self.switch_off(*machine));
        second.iter().for_each(|machine| self.start(*machine));
        self.restore_image(victim)
    }

    /// Boots images of these nodes on an isolated network, from which they later reach the originals.
    fn boot_clones(&mut self, originals: &[usize]) -> usize {
        self.stop_clones();
        let nodes = self.machines();
        let opens_at =
            self.now + self.faults.random.spread(SECOND / 100, 4 * SECOND) * originals.len() as u64;
        for &original in originals {
            let Some(image) = self.backups.get(&original).cloned() else { continue };
            let clone = self.install_intruder(nodes + original, original, &image);
            // One direction connects two clones. The other leads to the original.
            let later = originals.iter().filter(|other| **other > original);
            self.network
                .borrow_mut()
                .routes
                .extend(later.map(|other| ((clone, *other), nodes + other)));
            self.isolate(clone, nodes, opens_at);
            self.start(clone);
        }
        originals.len()
    }

    /// Clones of all nodes must not disturb a healthy cluster.
    fn rehearse_restore(&mut self) -> Result<(), Broken> {
        let all = Vec::from_iter(0..self.machines());
        let is_idle = self.faults.random.coin();
        self.clients
            .iter_mut()
            .for_each(|client| (client.is_done, client.transfers_leadership) = (is_idle, false));
        self.visitors.iter_mut().for_each(|visitor| visitor.is_done = is_idle);
        self.pass(VIGIL);
        all.iter().for_each(|machine| self.take_image(*machine));
        self.boot_clones(&all);
        journal::mark("world", "all nodes are cloned");
        let serves =
            |host: &Host| host.raft().is_some_and(Raft::is_serving) && !host.directory.was_in_doubt;
        (0..3).try_for_each(|_| {
            self.watch_that("the originals keep serving", |world| {
                world.originals().iter().all(serves)
            })
        })
    }

    /// An operator stops the processes that `health` names as second claimants.
    pub(super) fn stop_clones(&mut self) {
        self.network.borrow_mut().routes.clear();
        for clone in self.machines()..self.hosts.len() {
            self.kill_if_alive(clone, Death::Killed);
            if !self.hosts[clone].is_gone() {
                self.gone(clone, "an operator has stopped it".to_owned());
            }
        }
    }

    /// Starts all nodes. They must reach one log, which has all that a serving majority had committed. Returns false if
    /// they need an operator instead, and say so.
    pub(super) fn reunite(&mut self) -> Result<bool, Broken> {
        self.stop_clones();
        self.pass(VIGIL);
        let kept = self.sole_serving_leader().and_then(|leader| leader.id(leader.commit()));
        self.note(None, || format!("all nodes return to {kept:?}"));
        (0..self.machines()).for_each(|machine| self.start(machine));
        if !self.run_until(REUNION_NANOS, World::has_one_log) {
            return self.check_operator_is_needed().map(|()| false);
        }
        let last = self.sole_serving_leader().map_or(LogId::ORIGIN, Raft::last);
        match kept.filter(|kept| !self.branches.may_hold(last, *kept)) {
            Some(kept) => {
                Err(format!("a returning node has made a serving majority discard {kept}"))
            }
            None => Ok(true),
        }
    }

    fn originals(&self) -> &[Host] {
        &self.hosts[..self.machines()]
    }

    fn serving_leaders(&self) -> impl Iterator<Item = &Raft> {
        self.originals()
            .iter()
            .filter_map(Host::raft)
            .filter(|raft| raft.leads().is_some() && raft.is_serving())
    }

    fn sole_serving_leader(&self) -> Option<&Raft> {
        self.serving_leaders().next().filter(|_| self.serving_leaders().count() == 1)
    }

    /// Whether all members that still exist serve under one leader.
    fn has_one_log(&self) -> bool {
        let Some(leader) = self.sole_serving_leader() else { return false };
        let (_, members) = leader.configuration();
        let follows = |host: &Host| {
            let raft =
                host.raft().filter(|raft| raft.is_serving() && !host.process.view.is_in_doubt);
            raft.is_some_and(|raft| raft.term_and_leader() == leader.term_and_leader())
        };
        if self.scenario.accident().is_some() {
            return !members.is_prepared()
                && !members.is_joint()
                && self.originals().iter().all(follows);
        }
        members.members().iter().filter_map(|info| self.host_of(info)).all(follows)
    }

    fn host_of(&self, info: &MemberInfo) -> Option<&Host> {
        let machine = (0..self.machines())
            .find(|machine| self.ledgers.member(*machine) == info.identity())?;
        Some(&self.hosts[machine]).filter(|host| !matches!(host.state, State::Gone(_)))
    }

    /// Only a person can choose between two sides that both have a majority or both lack one, or give up a voter.
    fn check_operator_is_needed(&self) -> Result<(), Broken> {
        let reports = |host: &Host, code| {
            host.driver().is_some_and(|it| it.status().reasons.iter().any(|it| it.code == code))
        };
        let is_reported = |code| self.originals().iter().any(|host| reports(host, code));
        let rafts = || self.originals().iter().filter_map(Host::raft);
        let has_lost_voter = |members: &Configuration| {
            members
                .members()
                .iter()
                .any(|info| info.standing.votes() && self.host_of(info).is_none())
        };
        let has_majority = |raft: &Raft| {
            decides(raft.configuration().1, |info| {
                let other = self.host_of(info).and_then(Host::raft);
                other.is_some_and(|other| self.branches.surely_holds(raft.last(), other.last()))
            })
        };
        let is_needed = match self.serving_leaders().count() {
            0 if rafts().any(|raft| has_lost_voter(raft.configuration().1)) => true,
            0 => is_reported("forked") && !rafts().any(has_majority),
            1 => false,
            _ => is_reported("forked"),
        };
        if is_needed {
            journal::mark("world", "copies need an operator");
            return Ok(());
        }
        let describe = |host: &Host| {
            let status = host.driver().map(|driver| driver.status());
            format!(
                "{:?} {:?}",
                host.state,
                status.map(|it| (it.role, it.term, it.last, it.reasons))
            )
        };
        Err(format!(
            "the nodes don't reach one log: {}",
            Vec::from_iter(self.originals().iter().map(describe)).join("; ")
        ))
    }
}
