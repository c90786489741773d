//! The operator: a client that changes the members, based on the last configuration that it has
//! read.

use std::collections::BTreeMap;

use raft_client::ClientRequest;
use raft_model::{Configuration, Index, Member, MemberInfo, MemberRole, NodeId};
use raft_wire::{ReplyBody, StatusReply};

use super::random::Random;
use super::scenario::{Fault, Scenario};

/// What an operator knows of the members.
#[derive(Clone, Debug)]
pub(super) struct Operator {
    /// The configuration that it has read, until it has requested a change of it.
    last_configuration: Option<(Index, Configuration)>,
    /// The last known incarnation of each node, and its address.
    nodes: BTreeMap<NodeId, (Member, String)>,
    /// The least number of voters that it leaves.
    min_voters: usize,
    /// How many of a thousand calls concern the members.
    request_permille: u64,
    /// Whether it repairs what is wrong before it does anything else.
    pub(super) repairs_first: bool,
}

impl Operator {
    /// All operators of a world are equally active: usually they ask now and then, but in a quarter
    /// of the worlds again and again, so that they ask each new leader at once.
    pub(super) fn new(scenario: &Scenario) -> Operator {
        let is_eager = Random::stream(scenario.seed, "operators").permille(250);
        let request_permille = if is_eager { 700 } else { 150 };
        let min = if scenario.has_fault(Fault::Wipes) { 3 } else { 1 };
        Operator {
            last_configuration: None,
            nodes: BTreeMap::new(),
            min_voters: min,
            request_permille,
            repairs_first: false,
        }
    }

    /// A node has started.
    pub(super) fn on_node_started(&mut self, member: Member, address: &str) {
        self.nodes.insert(member.id, (member, address.to_owned()));
    }

    /// A node has ended and won't start again.
    pub(super) fn on_node_retired(&mut self, member: Member) {
        self.nodes.retain(|_, (known, _)| *known != member);
    }

    /// How many of a thousand calls concern the members.
    pub(super) const fn request_permille(&self) -> u64 {
        if self.repairs_first { 500 } else { self.request_permille }
    }

    /// Chooses the next request: read the members, or change them if they are known.
    pub(super) fn next_request(&mut self, rng: &mut Random) -> ClientRequest {
        let Some((expected_index, configuration)) = self.last_configuration.take() else {
            return ClientRequest::status();
        };
        if rng.permille(100) {
            // The members may have been changed by the time of the request.
            self.last_configuration = Some((expected_index, configuration.clone()));
        }
        let mut members = configuration.target_members();
        let is_repaired = (self.repairs_first || rng.permille(500)) && self.repair(&mut members);
        if !is_repaired {
            members = configuration.target_members();
            self.randomize_members(&mut members, &configuration, rng);
        }
        if self.ensure_min_voters(&mut members, rng) {
            ClientRequest::change_members(expected_index, Configuration::new(members))
        } else {
            ClientRequest::status()
        }
    }

    /// The operator receives the members.
    pub(super) fn handle_response(&mut self, body: &ReplyBody) {
        if let ReplyBody::Status(status) = body {
            let StatusReply { configuration_index, configuration, .. } = status.as_ref();
            let is_bootstrapped = !configuration.members().is_empty();
            self.last_configuration =
                is_bootstrapped.then(|| (*configuration_index, configuration.clone()));
        }
    }

    /// Replaces members by the present incarnations of their nodes, and updates all addresses. That
    /// happens in one step: two nodes that have exchanged their addresses can't be changed one by
    /// one, and a leader may not know whom to call. Returns whether there was anything to repair.
    fn repair(&self, members: &mut Vec<MemberInfo>) -> bool {
        let mut is_repaired = false;
        for (member, address) in self.nodes.values() {
            let is_listed = members.iter().any(|info| info.identity() == Some(*member));
            let Some(position) = members.iter().position(|info| {
                if is_listed { info.identity() == Some(*member) } else { info.id == member.id }
            }) else {
                continue;
            };
            let (id, incarnation) = (member.id, Some(member.incarnation));
            let info =
                MemberInfo { id, incarnation, address: address.clone(), ..members[position] };
            let (count, has_moved) = (members.len(), members[position].address != *address);
            members.retain(|other| other.id != id);
            is_repaired |= !is_listed || members.len() + 1 < count || has_moved;
            members.push(info);
        }
        is_repaired
    }

    /// Changes who votes, by one voter or at random. Some nodes are added, and some removed.
    fn randomize_members(
        &self,
        members: &mut Vec<MemberInfo>,
        configuration: &Configuration,
        rng: &mut Random,
    ) {
        if rng.permille(300) {
            self.add_random_node(members, configuration, rng);
        }
        if rng.permille(200) && members.len() > 1 {
            members.remove(rng.below(members.len() as u64) as usize);
        }
        if *members != configuration.target_members() && rng.permille(500) {
            return;
        }
        let changes_many = rng.permille(400);
        let chosen = rng.below(members.len() as u64) as usize;
        for (position, member) in members.iter_mut().enumerate() {
            let should_toggle = if changes_many { rng.permille(500) } else { position == chosen };
            member.standing = match (member.standing, should_toggle) {
                (MemberRole::Voter, true) => MemberRole::Learner,
                (MemberRole::Learner, true) => MemberRole::Voter,
                (role, _) => role,
            };
        }
    }

    /// Adds a node that isn't a member.
    fn add_random_node(
        &self,
        members: &mut Vec<MemberInfo>,
        configuration: &Configuration,
        rng: &mut Random,
    ) {
        let is_listed = |id: NodeId| members.iter().any(|info| info.id == id);
        let is_candidate = |(member, _): &&(Member, String)| {
            !is_listed(member.id) && !configuration.was_removed(*member)
        };
        let candidates: Vec<&(Member, String)> = self.nodes.values().filter(is_candidate).collect();
        let Some((member, address)) = rng.pick(&candidates) else { return };
        let role = if rng.permille(700) { MemberRole::Voter } else { MemberRole::Learner };
        let (id, incarnation) = (member.id, Some(member.incarnation));
        members.push(MemberInfo { id, incarnation, standing: role, address: address.clone() });
    }

    /// Makes sure that there are enough voters, if there are enough nodes. A request without any
    /// voter is refused, which is worth trying only now and then.
    fn ensure_min_voters(&self, members: &mut [MemberInfo], rng: &mut Random) -> bool {
        if self.min_voters <= 1 && rng.permille(100) {
            return true;
        }
        let is_voter = |member: &&MemberInfo| member.standing == MemberRole::Voter;
        let voters = members.iter().filter(is_voter).count();
        let missing = self.min_voters.saturating_sub(voters);
        let non_voters = members.iter_mut().filter(|member| member.standing != MemberRole::Voter);
        let promoted =
            non_voters.take(missing).map(|member| member.standing = MemberRole::Voter).count();
        promoted == missing
    }
}
