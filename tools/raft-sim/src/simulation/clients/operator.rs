//! A simulated operator: a client that requests membership changes, based on the last configuration
//! that it read.

use std::collections::BTreeMap;

use raft_client::ClientRequest;
use raft_model::{Configuration, Index, Member, MemberInfo, MemberRole, NodeId};
use raft_wire::{ReplyBody, StatusReply};

use crate::simulation::random::Random;
use crate::simulation::scenario::{Fault, Scenario};

/// An operator's knowledge of the membership.
#[derive(Clone, Debug)]
pub(crate) struct Operator {
    /// The configuration that the operator last read, until it requests a change based on it.
    last_configuration: Option<(Index, Configuration)>,
    /// The last known identity of each node, including its incarnation, and its address.
    nodes: BTreeMap<NodeId, (Member, String)>,
    /// The minimum number of voters that a change must leave.
    min_voters: usize,
    /// The share of the client's calls that concern the membership, in permille.
    request_permille: u64,
    /// Whether the operator repairs the membership before it makes any other change.
    pub(crate) repairs_first: bool,
}

impl Operator {
    /// Creates an operator. All operators of a simulation are equally active. Usually their
    /// requests are occasional, but in a quarter of the simulations they are so frequent that each
    /// new leader gets one immediately.
    pub(crate) fn new(scenario: &Scenario) -> Operator {
        let is_eager = Random::stream(scenario.seed, "operators").permille(250);
        let request_permille = if is_eager { 700 } else { 150 };
        let min_voters = if scenario.has_fault(Fault::Wipes) { 3 } else { 1 };
        Operator {
            last_configuration: None,
            nodes: BTreeMap::new(),
            min_voters,
            request_permille,
            repairs_first: false,
        }
    }

    pub(crate) fn on_node_started(&mut self, member: Member, address: &str) {
        self.nodes.insert(member.id, (member, address.to_owned()));
    }

    /// Removes a node that has exited and won't restart.
    pub(crate) fn on_node_retired(&mut self, member: Member) {
        self.nodes.retain(|_, (known, _)| *known != member);
    }

    /// Returns the share of calls that concern the membership, in permille.
    pub(super) const fn request_permille(&self) -> u64 {
        if self.repairs_first { 500 } else { self.request_permille }
    }

    /// Chooses the next request: a read of the membership or, if that is known, a change.
    pub(crate) fn next_request(&mut self, rng: &mut Random) -> ClientRequest {
        let Some((expected_index, configuration)) = self.last_configuration.take() else {
            return ClientRequest::status();
        };
        if rng.permille(100) {
            // Keep the configuration, so that the next request may be based on a stale one.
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

    /// Records the configuration from a status response.
    pub(super) fn handle_response(&mut self, body: &ReplyBody) {
        if let ReplyBody::Status(status) = body {
            let StatusReply { configuration_index, configuration, .. } = status.as_ref();
            let is_bootstrapped = !configuration.members().is_empty();
            self.last_configuration =
                is_bootstrapped.then(|| (*configuration_index, configuration.clone()));
        }
    }

    /// Replaces members with the current incarnations of their nodes, and updates all addresses.
    /// This must be a single change: two nodes that have swapped addresses can't be updated one at
    /// a time, and a leader may not know which address to dial. Returns whether anything needed
    /// repair.
    fn repair(&self, members: &mut Vec<MemberInfo>) -> bool {
        let mut has_changed = false;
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
            let (old_len, has_moved) = (members.len(), members[position].address != *address);
            members.retain(|other| other.id != id);
            // If more than one member was just removed, the node was listed with several
            // incarnations.
            has_changed |= !is_listed || members.len() + 1 < old_len || has_moved;
            members.push(info);
        }
        has_changed
    }

    /// Promotes or demotes one member or a random subset, and sometimes adds or removes a node.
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
        let chosen_position = rng.below(members.len() as u64) as usize;
        for (position, member) in members.iter_mut().enumerate() {
            let should_toggle =
                if changes_many { rng.permille(500) } else { position == chosen_position };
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

    /// Promotes members until there are `min_voters` voters, and returns whether that succeeded.
    /// Occasionally skips this, to test that a request without voters is rejected.
    fn ensure_min_voters(&self, members: &mut [MemberInfo], rng: &mut Random) -> bool {
        if self.min_voters <= 1 && rng.permille(100) {
            return true;
        }
        let is_voter = |member: &&MemberInfo| member.standing == MemberRole::Voter;
        let voter_count = members.iter().filter(is_voter).count();
        let missing_count = self.min_voters.saturating_sub(voter_count);
        let non_voters = members.iter_mut().filter(|member| member.standing != MemberRole::Voter);
        let promoted_count = non_voters
            .take(missing_count)
            .map(|member| member.standing = MemberRole::Voter)
            .count();
        promoted_count == missing_count
    }
}
