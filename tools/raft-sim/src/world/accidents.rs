//! The fault `Accidents`: one mishap with disks or names hits three healthy nodes with `AutoJoin`. They are restarted
//! after every exit, and nobody else helps them. The network is calm, so the simulator knows what each could prevent.

use raft_model::{ClusterId, Index, Member};
use raft_storage::SetAside;

use super::invariants::Broken;
use super::process::Death;
use super::queue::Event;
use super::random::Random;
use super::{Fault, Scenario, World, journal};
use crate::disk::SimulatedDisk;

pub(super) const SECOND: u64 = 1_000_000_000;

/// How long each step may take. Clients of quiet worlds seldom write.
const STEP_TIMEOUT_NANOS: u64 = 600 * SECOND;

/// How long it is watched that nothing happens. That exceeds an election, and the silence before a replacement.
pub(super) const VIGIL: u64 = 10 * SECOND;

/// How many entries are at stake.
const ENTRIES: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Accident {
    /// A node returns on an old copy, and the only other one with the latest entries can tell.
    Rollback,
    /// The same, but that one was restarted, and knows only what is committed.
    RollbackAfterRestart,
    /// The same, but that one is down or cut off until the others have a leader.
    Fork,
    /// A node joins without its volume, and gets it back afterwards.
    LateVolume,
    /// A copy of an idle node runs beside it.
    Clone,
    /// An empty node of a second cluster reaches this one, while the member with its number is down.
    Stranger,
    /// A node has the directory of a second cluster with the same `ClusterId`.
    OtherHistory,
    /// See [`super::random_copies`].
    Mixed,
}

/// The three machines.
#[derive(Clone, Copy)]
struct Cast {
    victim: usize,
    witness: usize,
    /// It misses the latest entries.
    absentee: usize,
}

impl Scenario {
    pub(super) fn accident(&self) -> Option<Accident> {
        use Accident::*;
        let all = [Rollback, RollbackAfterRestart, Fork, LateVolume, Clone, Stranger, OtherHistory];
        if self.has(Fault::Copies) {
            return Some(Mixed);
        }
        self.has(Fault::Accidents).then_some(())?;
        Random::stream(self.seed, "accident").pick(&all).copied()
    }

    /// The `ClusterId` of raft.ini.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        (self.accident() == Some(Accident::OtherHistory)).then_some(ClusterId(7))
    }
}

impl World {
    /// Runs the whole world.
    pub(super) fn live_through(&mut self, accident: Accident) {
        let victim = self.faults.random.below(3) as usize;
        let witness = (victim + 1 + self.faults.random.below(2) as usize) % 3;
        let cast = Cast { victim, witness, absentee: 3 - victim - witness };
        let result = self.commit_some().and_then(|()| match accident {
            Accident::Rollback => self.roll_back_before_a_witness(cast),
            Accident::RollbackAfterRestart => self.roll_back_after_a_restart(cast),
            Accident::Fork => self.fork(cast),
            Accident::LateVolume => self.mount_late(victim),
            Accident::Clone => self.boot_a_clone(victim),
            Accident::Stranger => self.meet_a_stranger(victim),
            Accident::OtherHistory => self.meet_another_history(victim),
            Accident::Mixed => self.mix_copies(),
        });
        if let Err(text) = result {
            self.found_on_any_branch(format!("{accident:?} of node {}: {text}", victim + 1));
        }
    }

    fn roll_back_before_a_witness(&mut self, cast: Cast) -> Result<(), Broken> {
        let Cast { victim, witness, absentee } = cast;
        self.roll_back(cast)?;
        self.start(victim);
        if self.faults.random.coin() {
            // One meeting must be enough, also after a restart.
            self.pass(SECOND);
            self.kill_if_alive(witness, Death::Killed);
            self.kill_if_alive(victim, Death::PowerCut);
            self.start(victim);
            self.start(absentee);
            self.pass(VIGIL);
        } else {
            // The other two could elect a leader sooner than this one answers.
            self.hosts[witness].paused_until = self.now + self.faults.random.below(SECOND);
        }
        self.start(absentee);
        self.start(witness);
        self.recover_without_loss()
    }

    fn roll_back_after_a_restart(&mut self, cast: Cast) -> Result<(), Broken> {
        self.roll_back(cast)?;
        self.kill_if_alive(cast.witness, Death::Killed);
        self.start(cast.witness);
        self.pass(SECOND);
        if self.faults.random.coin() {
            // The witness is elected, and fails before the victim has caught up.
            self.start(cast.victim);
            self.wait_until("the witness leads", |world| world.has_leader(cast.victim))?;
            self.kill_if_alive(cast.witness, Death::Killed);
            self.pass(SECOND);
            self.kill_if_alive(cast.victim, Death::PowerCut);
            self.start(cast.victim);
            self.start(cast.absentee);
            self.pass(VIGIL);
        }
        self.recover_without_loss()
    }

    fn recover_without_loss(&mut self) -> Result<(), Broken> {
        self.recover();
        if self.is_forked {
            return Err("the log has forked, although a member has warned the copy".to_owned());
        }
        Ok(())
    }

    fn fork(&mut self, cast: Cast) -> Result<(), Broken> {
        self.roll_back(cast)?;
        match self.faults.random.coin() {
            true => self.kill_if_alive(cast.witness, Death::Killed),
            false => self.isolate(cast.witness, 3, self.now + VIGIL),
        }
        self.start(cast.victim);
        self.start(cast.absentee);
        self.wait_until("the others elect a leader", World::leader_can_commit)?;
        let absence = self.faults.random.spread(SECOND, VIGIL);
        self.pass(absence);
        self.reunite()?;
        if !matches!(self.set_aside(cast.witness)[..], [SetAside::Entries(_)]) {
            return Err("committed entries are lost, and nobody sets them aside".to_owned());
        }
        Ok(())
    }

    fn mount_late(&mut self, victim: usize) -> Result<(), Broken> {
        let old = self.ledgers.member(victim);
        self.kill_if_alive(victim, Death::Killed);
        let volume = self.copy_of(victim);
        self.empty(victim);
        self.start(victim);
        self.wait_until("the empty node joins", |world| world.is_successor(victim, old))?;
        self.kill_if_alive(victim, Death::Killed);
        self.empty(victim);
        self.put_back(victim, &volume);
        self.start(victim);
        self.see_replaced(victim, old)
    }

    fn boot_a_clone(&mut self, victim: usize) -> Result<(), Broken> {
        self.recover();
        self.pass(VIGIL);
        let copy = self.copy_of(victim);
        let spare = self.install_intruder(self.machines(), victim, &copy);
        let process = self.hosts[victim].epoch;
        self.start(spare);
        self.watch_that("the original stays, and the clone stays out", |world| {
            let votes = world.hosts[victim].raft().is_some_and(|raft| !raft.abstains());
            votes && world.hosts[victim].epoch == process && !world.has_leader(spare)
        })
    }

    fn meet_a_stranger(&mut self, victim: usize) -> Result<(), Broken> {
        self.recover();
        self.kill_if_alive(victim, Death::Killed);
        let spare = self.install_intruder(
            self.machines(),
            victim,
            &SimulatedDisk::of(&self.scenario, victim),
        );
        for node in &mut self.hosts[spare].config.nodes {
            // The network ignores this part of an address, as a stale name would.
            node.host = node.host.replace("10.0.0.", "10.0.1.");
        }
        self.start(spare);
        self.watch_that("the stranger stays out", |world| world.hosts[spare].driver().is_none())
    }

    fn meet_another_history(&mut self, victim: usize) -> Result<(), Broken> {
        self.recover();
        let mut second = World::new(&self.scenario, false);
        second.random = Random::stream(self.scenario.seed, "second cluster");
        second.commit_some()?;
        // A longer log counts as proof of membership.
        let own = self.cluster.committed();
        second.wait_until("it is ahead", |second| second.seen[victim].commit > own + ENTRIES)?;
        self.kill_if_alive(victim, Death::Killed);
        let spare = self.install_intruder(self.machines(), victim, &second.copy_of(victim));
        self.start(spare);
        self.watch_that("the two histories stay apart", |world| {
            let Some(raft) = world.hosts[spare].raft() else { return true };
            let (_, theirs) = raft.configuration();
            let mut admitted =
                world.hosts[..3].iter().flat_map(|host| host.process.admission.members());
            !admitted.any(|member| theirs.member(member).is_some()) && !world.has_leader(spare)
        })
    }

    /// Leaves the witness with the only copy of some committed entries, and the other two nodes down.
    fn roll_back(&mut self, cast: Cast) -> Result<(), Broken> {
        if self.faults.random.coin() {
            self.kill_if_alive(cast.victim, Death::Killed);
        }
        let copy = self.copy_of(cast.victim);
        self.start(cast.victim);
        self.kill_if_alive(cast.absentee, Death::Killed);
        self.commit_some()?;
        // The witness hears of the commit with the next heartbeat.
        self.pass(SECOND);
        self.kill_if_alive(cast.victim, Death::Killed);
        self.put_back(cast.victim, &copy);
        let outage = self.faults.random.below(4 * self.faults.election);
        self.pass(outage);
        Ok(())
    }

    /// Readies the spare machine to run as the victim's node, outside the usual checks.
    pub(super) fn install_intruder(
        &mut self,
        spare: usize,
        victim: usize,
        directory: &SimulatedDisk,
    ) -> usize {
        self.install_copy(spare, victim, directory);
        self.hosts[spare].is_intruder = true;
        journal::mark("world", "an intruder calls");
        spare
    }

    fn see_replaced(&mut self, victim: usize, old: Option<Member>) -> Result<(), Broken> {
        self.wait_until("the node votes again", |world| world.is_successor(victim, old))?;
        if !matches!(self.set_aside(victim)[..], [SetAside::Directory(_), ..]) {
            return Err("its old directory isn't set aside".to_owned());
        }
        self.recover();
        Ok(())
    }

    /// Whether a committed change has made the machine's node a voter in place of `old`.
    fn is_successor(&self, machine: usize, old: Option<Member>) -> bool {
        let Some(raft) = self.hosts[machine].raft() else { return false };
        let (_, members) = raft.committed_configuration();
        let new = self.ledgers.member(machine).filter(|member| Some(*member) != old);
        !members.is_joint() && new.is_some_and(|member| members.is_voter(member))
    }

    fn has_leader(&self, machine: usize) -> bool {
        self.hosts[machine].raft().is_some_and(|raft| raft.term_and_leader().1.is_some())
    }

    fn set_aside(&mut self, machine: usize) -> Vec<SetAside> {
        let disk = self.copy_of(machine);
        self.folders_on(&disk, machine)
    }

    /// Cuts the power, in half of the cases, while a start sets data aside.
    pub(super) fn interrupt_setting_aside(&mut self, machine: usize, starts_at: u64) {
        if (self.may_strike(Fault::Accidents) || self.may_strike(Fault::Copies))
            && self.faults.random.coin()
        {
            let (_, longest_sync_us) = self.scenario.sync_us;
            let at = starts_at + self.faults.random.below(30 * 1000 * longest_sync_us);
            self.plan_kill(machine, at, Death::PowerCut);
        }
    }

    /// Starts all nodes, and lets the clients finish. Then the usual checks judge what they were told.
    pub(super) fn recover(&mut self) {
        self.heal();
        self.settle();
        self.live();
    }

    fn commit_some(&mut self) -> Result<(), Broken> {
        let last = self.seen.iter().map(|seen| seen.last.index).max().unwrap_or(Index::ZERO);
        self.wait_until("entries are committed", |world| {
            let mut running =
                (0..world.machines()).filter(|machine| world.hosts[*machine].is_alive());
            world.has_formed() && running.all(|machine| world.seen[machine].commit > last + ENTRIES)
        })
    }

    fn wait_until(&mut self, what: &str, holds: impl Fn(&World) -> bool) -> Result<(), Broken> {
        self.run_until(STEP_TIMEOUT_NANOS, holds)
            .then_some(())
            .ok_or_else(|| format!("expected that {what}"))
    }

    pub(super) fn watch_that(
        &mut self,
        what: &str,
        holds: impl Fn(&World) -> bool,
    ) -> Result<(), Broken> {
        let has_failed = self.run_until(VIGIL, |world| !holds(world));
        (!has_failed).then_some(()).ok_or_else(|| format!("expected that {what}"))
    }

    pub(super) fn pass(&mut self, time: u64) {
        self.run_until(time, |_| false);
    }

    /// Returns whether the condition has come true within this time.
    pub(super) fn run_until(&mut self, time: u64, holds: impl Fn(&World) -> bool) -> bool {
        self.settle();
        let end = self.now + time;
        // The queue must not run empty.
        self.queue.push(end, Event::Trouble);
        while self.now < end && self.finding.is_none() && !holds(self) {
            self.advance();
        }
        holds(self)
    }
}
