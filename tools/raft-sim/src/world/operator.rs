//! The operator: a client that changes the members, based on the last configuration that it has
//! read.

use std::collections::BTreeMap;

use raft_client::Ask;
use raft_model::{Configuration, Index, Member, MemberInfo, MemberRole, NodeId};
use raft_wire::{ReplyBody, StatusReply};

use super::random::Random;
use super::scenario::{Fault, Scenario};

/// What an operator knows of the members.
#[derive(Clone, Debug)]
pub(super) struct Operator {
    /// The configuration that it has read, until it has requested a change of it.
    seen: Option<(Index, Configuration)>,
    /// The last known incarnation of each node, and its address.
    nodes: BTreeMap<NodeId, (Member, String)>,
    /// The least number of voters that it leaves.
    least: usize,
    /// How many of a thousand calls concern the members.
    eagerness: u64,
    /// Whether it repairs what is wrong before it does anything else.
    pub(super) is_careful: bool,
}

impl Operator {
    /// All operators of a world are equally active: usually they ask now and then, but in a quarter
    /// of the worlds again and again, so that they ask each new leader at once.
    pub(super) fn new(scenario: &Scenario) -> Operator {
        let is_eager = Random::stream(scenario.seed, "operators").permille(250);
        let eagerness = if is_eager { 700 } else { 150 };
        let least = if scenario.has(Fault::Wipes) { 3 } else { 1 };
        Operator { seen: None, nodes: BTreeMap::new(), least, eagerness, is_careful: false }
    }

    /// A node has started.
    pub(super) fn sees(&mut self, member: Member, address: &str) {
        self.nodes.insert(member.id, (member, address.to_owned()));
    }

    /// A node has ended and won't start again.
    pub(super) fn sees_no_more(&mut self, member: Member) {
        self.nodes.retain(|_, (seen, _)| *seen != member);
    }

    /// How many of a thousand calls concern the members.
    pub(super) const fn eagerness(&self) -> u64 {
        if self.is_careful { 500 } else { self.eagerness }
    }

    /// Chooses the next request: read the members, or change them if they are known.
    pub(super) fn draw(&mut self, random: &mut Random) -> Ask {
        let Some((expected, configuration)) = self.seen.take() else { return Ask::status() };
        if random.permille(100) {
            // The members may have been changed by the time of the request.
            self.seen = Some((expected, configuration.clone()));
        }
        let mut members = configuration.goal();
        let is_repaired = (self.is_careful || random.permille(500)) && self.repair(&mut members);
        if !is_repaired {
            members = configuration.goal();
            self.others(&mut members, &configuration, random);
        }
        match self.leave_enough(&mut members, random) {
            true => Ask::change_members(expected, Configuration::new(members)),
            false => Ask::status(),
        }
    }

    /// The operator receives the members.
    pub(super) fn handle_answer(&mut self, body: &ReplyBody) {
        if let ReplyBody::Status(status) = body {
            let StatusReply { configuration_index, configuration, .. } = status.as_ref();
            let has_formed = !configuration.members().is_empty();
            self.seen = has_formed.then(|| (*configuration_index, configuration.clone()));
        }
    }

    /// Replaces members by the present incarnations of their nodes, and updates all addresses. That
    /// happens in one step: two nodes that have exchanged their addresses can't be changed one by
    /// one, and a leader may not know whom to call. Returns whether there was anything to repair.
    fn repair(&self, members: &mut Vec<MemberInfo>) -> bool {
        let mut is_repaired = false;
        for (member, address) in self.nodes.values() {
            let is_listed = members.iter().any(|info| info.identity() == Some(*member));
            let Some(place) = members.iter().position(|info| match is_listed {
                true => info.identity() == Some(*member),
                false => info.id == member.id,
            }) else {
                continue;
            };
            let (id, incarnation) = (member.id, Some(member.incarnation));
            let info = MemberInfo { id, incarnation, address: address.clone(), ..members[place] };
            let (count, is_elsewhere) = (members.len(), members[place].address != *address);
            members.retain(|other| other.id != id);
            is_repaired |= !is_listed || members.len() + 1 < count || is_elsewhere;
            members.push(info);
        }
        is_repaired
    }

    /// Changes who votes, by one voter or at random. Some nodes are added, and some removed.
    fn others(
        &self,
        members: &mut Vec<MemberInfo>,
        configuration: &Configuration,
        random: &mut Random,
    ) {
        if random.permille(300) {
            self.take_in(members, configuration, random);
        }
        if random.permille(200) && members.len() > 1 {
            members.remove(random.below(members.len() as u64) as usize);
        }
        if *members != configuration.goal() && random.permille(500) {
            return;
        }
        let is_any = random.permille(400);
        let chosen = random.below(members.len() as u64) as usize;
        for (place, member) in members.iter_mut().enumerate() {
            let changes = if is_any { random.permille(500) } else { place == chosen };
            member.standing = match (member.standing, changes) {
                (MemberRole::Voter, true) => MemberRole::Learner,
                (MemberRole::Learner, true) => MemberRole::Voter,
                (role, _) => role,
            };
        }
    }

    /// Adds a node that isn't a member.
    fn take_in(
        &self,
        members: &mut Vec<MemberInfo>,
        configuration: &Configuration,
        random: &mut Random,
    ) {
        let is_listed = |id: NodeId| members.iter().any(|info| info.id == id);
        let waits = |(member, _): &&(Member, String)| {
            !is_listed(member.id) && !configuration.was_removed(*member)
        };
        let waiting: Vec<&(Member, String)> = self.nodes.values().filter(waits).collect();
        let Some((member, address)) = random.pick(&waiting) else { return };
        let standing = if random.permille(700) { MemberRole::Voter } else { MemberRole::Learner };
        let (id, incarnation) = (member.id, Some(member.incarnation));
        members.push(MemberInfo { id, incarnation, standing, address: address.clone() });
    }

    /// Makes sure that there are enough voters, if there are enough nodes. A request without any
    /// voter is refused, which is worth trying only now and then.
    fn leave_enough(&self, members: &mut [MemberInfo], random: &mut Random) -> bool {
        if self.least <= 1 && random.permille(100) {
            return true;
        }
        let votes = |member: &&MemberInfo| member.standing == MemberRole::Voter;
        let voters = members.iter().filter(votes).count();
        let lacking = self.least.saturating_sub(voters);
        let others = members.iter_mut().filter(|member| member.standing != MemberRole::Voter);
        let promoted =
            others.take(lacking).map(|member| member.standing = MemberRole::Voter).count();
        promoted == lacking
    }
}
