//! Machines whose directory is lost or deleted. Their nodes return empty and wait until an operator
//! adds them, as new members with their old numbers.

use raft_model::{Configuration, Index, Member, MemberInfo};
use raft_server::Begin;

use super::branches::DirectoryView;
use super::host::State;
use super::invariants::Seen;
use super::majorities::decides;
use super::process::Death;
use super::queue::Event;
use super::{Fault, Phase, World, journal};

impl World {
    /// The operators see a node start.
    pub(super) fn is_seen(&mut self, machine: usize) {
        let host = &self.hosts[machine];
        let Some(member) = self.ledgers.member(machine).filter(|_| !host.is_copy) else { return };
        let address = host.address();
        self.operators().for_each(|operator| operator.sees(member, &address));
    }

    /// Plans to delete the directories of members whose removal has become final since the last
    /// call.
    pub(super) fn find_removed_members(&mut self) {
        let committed = self.cluster.configurations.committed().map(|(index, _)| index);
        if committed == Some(self.members_at) {
            return;
        }
        self.members_at = committed.unwrap_or(Index::ZERO);
        for machine in 0..self.machines() {
            let Some(member) = self.ledgers.member(machine) else { continue };
            if self.cluster.configurations.was_removed(member) && !self.hosts[machine].is_thrown {
                self.hosts[machine].is_thrown = true;
                let length = self.length();
                self.queue.push(self.now + length, Event::Renew { machine, member });
            }
        }
    }

    /// A node has opened its directory, which belongs to this member. If that is a new one, the files
    /// that named the last one have disappeared, one after the other, or were set aside.
    pub(super) fn begins_as(&mut self, machine: usize, member: Member) {
        if self.ledgers.member(machine).is_some_and(|known| known != member) {
            self.hosts[machine].directory.lacks_promises = false;
            self.hosts[machine].is_thrown = false;
            if self.scenario.loses_members() {
                self.backups.remove(&machine);
            }
            self.ledgers.is_over(machine);
            self.seen[machine] = Seen::default();
        }
        self.ledgers.begins(machine, member);
    }

    /// Whether the node of this machine certainly isn't a member.
    pub(super) fn is_no_member(&self, machine: usize) -> bool {
        let member = self.ledgers.member(machine);
        let configurations = &self.cluster.configurations;
        self.scenario.has(Fault::Changes)
            && member.is_some_and(|member| !configurations.is_member(member))
    }

    /// Whether a refused node returns empty. If so, this plans it.
    pub(super) fn comes_back_empty(&mut self, machine: usize) -> bool {
        let may_come = self.phase == Phase::Faulty && machine < self.machines();
        let Some(member) = self.ledgers.member(machine).filter(|_| may_come) else { return false };
        if !self.is_no_member(machine) {
            return false;
        }
        let at = self.now + self.length();
        // If its membership isn't settled, the node may be admitted the next time.
        match self.cluster.configurations.may_be_member(member) {
            true => self.queue.push(at, Event::Start { machine }),
            false => self.queue.push(at, Event::Renew { machine, member }),
        }
        true
    }

    /// Empties a machine if it still has the directory of this member, and starts it again.
    pub(super) fn renew(&mut self, machine: usize, member: Member) {
        if self.phase != Phase::Faulty || self.ledgers.member(machine) != Some(member) {
            return;
        }
        self.kill_if_alive(machine, Death::Killed);
        self.throw_away(machine);
    }

    /// Deletes the directory of a machine, which no process uses. Its node returns as a new member.
    pub(super) fn throw_away(&mut self, machine: usize) {
        journal::mark("world", "comes back empty");
        self.hosts[machine].state = State::Off;
        self.begin_as_joiner(machine);
        let length = if self.phase == Phase::Faulty { self.length() } else { 0 };
        self.queue.push(self.now + length, Event::Start { machine });
    }

    /// Whether operators replace a node whose directory is unusable: they do as long as they are
    /// there.
    pub(super) fn will_be_replaced(&self, machine: usize) -> bool {
        let are_there = matches!(self.phase, Phase::Faulty | Phase::Healed);
        self.scenario.loses_members() && are_there && machine < self.machines()
    }

    /// A node has ended because its directory is unusable. Its operators repair that if they can.
    pub(super) fn is_given_up(&mut self, machine: usize) -> bool {
        let anew = self.will_be_replaced(machine);
        let Some(member) = self.ledgers.member(machine).filter(|_| anew) else { return false };
        if self.phase == Phase::Faulty {
            let at = self.now + self.length();
            self.queue.push(at, Event::Renew { machine, member });
        } else {
            self.throw_away(machine);
        }
        true
    }

    /// In a world with member changes, any member may lose its directory, but only one at a time:
    /// the others have everything committed and decide without it. The next one may lose its
    /// directory when no configuration counts on the last one any more.
    pub(super) fn wipe_a_member(&mut self) {
        let machines = self.machines() as u64;
        let machine = self.faults.random.below(machines) as usize;
        let Some(member) = self.ledgers.member(machine) else { return };
        if !self.has_formed() || !self.can_do_without(member) {
            return;
        }
        self.crash(machine, Death::Killed);
        if self.hosts[machine].state != State::Off {
            return;
        }
        let is_member = self.cluster.configurations.may_be_member(member);
        journal::mark("world", if is_member { "member wiped" } else { "stranger wiped" });
        self.begin_as_joiner(machine);
    }

    /// The machine begins with an empty directory and waits to be added.
    fn begin_as_joiner(&mut self, machine: usize) {
        self.empty(machine);
        self.update_addresses(machine);
        (self.hosts[machine].begin, self.hosts[machine].is_thrown) = (Begin::Join(None), false);
    }

    /// A member's machine that may lose durable data: the one that has already lost something, or
    /// any.
    pub(super) fn draw_frail(&mut self) -> Option<usize> {
        let machines = self.machines();
        let machine = match (0..machines).find(|machine| self.is_frail(*machine)) {
            Some(machine) => machine,
            None => self.faults.random.below(machines as u64) as usize,
        };
        self.may_be_frail(machine).then_some(machine)
    }

    /// Whether a machine may lose durable data, because the others can do without it.
    pub(super) fn may_be_frail(&self, machine: usize) -> bool {
        self.ledgers.member(machine).is_some_and(|member| {
            self.cluster.configurations.may_be_member(member) && self.can_do_without(member)
        })
    }

    /// Whether the node of a machine may have lost something, or may be displaced by its
    /// clone, while it may still be a member.
    fn is_frail(&self, machine: usize) -> bool {
        let has_copy = self.spare.is_some_and(|spare| {
            !self.hosts[spare].is_gone() && self.hosts[spare].number() == machine
        });
        let Some(member) = self.ledgers.member(machine) else { return false };
        let was_removed = self.cluster.configurations.was_removed(member);
        (self.hosts[machine].may_end || has_copy) && !was_removed
    }

    /// Whether each set of voters has a majority without this member, in every configuration that
    /// may be in force or follows from one. No member with a lost directory may be listed there,
    /// and no other member may lose data.
    fn can_do_without(&self, member: Member) -> bool {
        let is_other = |machine: &usize| self.ledgers.member(*machine) != Some(member);
        if (0..self.machines()).filter(is_other).any(|machine| self.is_frail(machine)) {
            return false;
        }
        self.cluster.configurations.all().all(|configuration| {
            let mut configured = configuration.members().iter().filter_map(|info| info.identity());
            let is_whole = configured.all(|configured| !self.ledgers.is_past(configured));
            let stays = |info: &MemberInfo| info.identity() != Some(member);
            let goal = Configuration::new(configuration.goal());
            is_whole && decides(configuration, stays) && decides(&goal, stays)
        })
    }

    /// A machine loses everything on its disk. No process uses it.
    pub(super) fn empty(&mut self, machine: usize) {
        let host = &mut self.hosts[machine];
        host.disk.wipe();
        (host.may_end, host.lacks_file, host.astray) = (false, false, 0);
        host.directory = DirectoryView::default();
        if self.scenario.loses_members() {
            // The directory of an earlier incarnation is never restored.
            self.backups.remove(&machine);
        }
        self.ledgers.is_over(machine);
        self.seen[machine] = Seen::default();
        self.note(Some(machine), || "has lost its directory".to_owned());
    }

    /// Whether the node of a machine is a member, according to the leader.
    pub(super) fn is_member(&self, machine: usize) -> bool {
        let Some(leader) = self.leading() else { return false };
        let (_, configuration) = leader.configuration();
        let member = self.ledgers.member(machine);
        member.is_some_and(|member| configuration.member(member).is_some())
    }

    /// Whether operators have something to repair: the leader has a member whose directory is lost,
    /// or an outdated address of one. A node that was away may not know the nodes that could tell
    /// the leader.
    pub(super) fn needs_repair(&self) -> bool {
        if !self.scenario.has(Fault::Changes) {
            return false;
        }
        let Some(leader) = self.leading() else { return true };
        leader.configuration().1.members().iter().any(|member| self.is_wrong(member))
    }

    fn is_wrong(&self, info: &MemberInfo) -> bool {
        let Some(member) = info.identity() else { return false };
        let machine = usize::from(info.id.number()) - 1;
        let is_elsewhere = self.ledgers.member(machine) == Some(member)
            && self.hosts[machine].address() != info.address;
        is_elsewhere || self.ledgers.is_past(member)
    }

    /// The number of machines with nodes. A copy of a directory runs on a machine after these.
    pub(super) const fn machines(&self) -> usize {
        self.scenario.nodes + self.scenario.spares
    }
}
