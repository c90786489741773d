//! Adds and removes one member, in one call.

use std::thread;
use std::time::Duration;

use raft_model::{
    Configuration, Index, MAX_ADDRESS_BYTES, MAX_MEMBERS, MemberInfo, MemberRole, NodeId,
};
use raft_wire::{RefusalCode, StatusReply, StatusRole};

use super::{Client, Doubt, Endpoint, Failure, Options, Reason};

/// The pause between two questions for the leader's status.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Client {
    /// Makes the node at this endpoint a voter, and waits until it has caught up and votes. The node must
    /// run, and wait to join. A node that votes already is no error.
    ///
    /// # Errors
    ///
    /// [`Failure::Unknown`] if the change isn't complete within [`Options::timeout`]. The cluster goes on with
    /// it. Call this again to keep waiting, or [`Client::remove_member`] to undo it.
    pub fn add_member(&mut self, endpoint: &Endpoint) -> Result<(), Failure> {
        self.as_one_call(|client| {
            let leader = client.leader_status()?;
            // A node that was added may not know the client's token yet, so it isn't asked again.
            if is_joining_at(endpoint, &leader) {
                return client.reach_members(&leader, leader.configuration.goal());
            }
            let newcomer = client.identify(endpoint, leader.feature_level)?;
            client.reach_members(&leader, with_voter(&leader, &newcomer)?)
        })
    }

    /// Removes a member, which may be the leader, and waits until that is complete. A node that isn't a member is
    /// no error.
    ///
    /// # Errors
    ///
    /// The leader refuses a change that leaves no running majority. After [`Failure::Unknown`], call this again.
    pub fn remove_member(&mut self, node: NodeId) -> Result<(), Failure> {
        self.as_one_call(|client| {
            let leader = client.leader_status()?;
            let mut goal = leader.configuration.goal();
            goal.retain(|member| member.id != node);
            client.reach_members(&leader, goal)
        })
    }

    /// The status of a new node, which must support this feature level.
    fn identify(
        &self,
        endpoint: &Endpoint,
        needed_level: u32,
    ) -> Result<Box<StatusReply>, Failure> {
        let endpoints = vec![endpoint.clone()];
        let alone = Options { endpoints, fixed: true, ..self.options().clone() };
        let mut client = Client::with(alone.with(self.dispatcher.access()));
        let status = client.within(self.time_left(), Client::status)?;
        if client.node_feature_level().is_some_and(|level| level < needed_level) {
            return Err(refusal(RefusalCode::Unsupported, "the new node's version is too old"));
        }
        Ok(status)
    }

    /// Begins the change to these members, unless it is under way, and waits for its end.
    fn reach_members(
        &mut self,
        leader: &StatusReply,
        goal: Vec<MemberInfo>,
    ) -> Result<(), Failure> {
        let goal = Configuration::new(goal);
        let mut begun = leader.configuration_index;
        if !are_same(&leader.configuration.goal(), goal.members()) {
            begun = self.change_members(begun, goal.clone())?;
        }
        self.wait_for_members(begun, goal.members())
            .map_err(|doubt| Failure::unknown(doubt, Vec::new()))
    }

    fn wait_for_members(&mut self, begun: Index, goal: &[MemberInfo]) -> Result<(), Doubt> {
        while let Ok(leader) = self.leader_status() {
            // A deposed leader may show an earlier configuration.
            if (begun..=leader.commit).contains(&leader.configuration_index) {
                if are_same(leader.configuration.members(), goal) {
                    return Ok(());
                }
                if !are_same(&leader.configuration.goal(), goal) {
                    return Err(Doubt::Node(
                        "another change of members has followed this one".to_owned(),
                    ));
                }
            }
            thread::sleep(POLL_INTERVAL.min(self.time_left()));
        }
        Err(Doubt::TimedOut(self.options().timeout))
    }

    /// Asks the nodes until one says that it leads. It must be part of [one call](Client::as_one_call).
    fn leader_status(&mut self) -> Result<Box<StatusReply>, Failure> {
        while !self.time_left().is_zero() {
            let status = self.status()?;
            if status.role == StatusRole::Leader {
                return Ok(status);
            }
            self.dispatcher.finder.lost();
            let hint = self.named_leader(&status).map(|endpoint| (status.term, endpoint));
            self.dispatcher.finder.redirected(hint);
            thread::sleep(POLL_INTERVAL.min(self.time_left()));
        }
        Err(Failure::refused(Reason::NoLeader, Vec::new()))
    }

    fn named_leader(&self, status: &StatusReply) -> Option<Endpoint> {
        let id = status.leader?;
        if let Some(known) = self.options().endpoint_of(id) {
            return Some(known.clone());
        }
        let member = status.configuration.members().iter().find(|member| member.id == id)?;
        Some(Endpoint { node: Some(id), ..Endpoint::parse(&member.address).ok()? })
    }

    fn time_left(&self) -> Duration {
        self.end_within(self.options().timeout).since(self.clock.now())
    }
}

fn is_joining_at(endpoint: &Endpoint, leader: &StatusReply) -> bool {
    let address = endpoint.address.to_string();
    let mut members = leader.configuration.members().iter();
    members.any(|member| member.standing == MemberRole::Joining && member.address == address)
}

/// The future members of the leader's cluster, with the newcomer as a voter.
fn with_voter(leader: &StatusReply, newcomer: &StatusReply) -> Result<Vec<MemberInfo>, Failure> {
    let id = newcomer.node.id;
    let unfit = |reason| Err(refusal(RefusalCode::BadMembers, &format!("node {id} {reason}")));
    if newcomer.cluster.is_some() && newcomer.cluster != leader.cluster {
        return unfit("is a member of another cluster");
    }
    let mut goal = leader.configuration.goal();
    goal.retain(|member| member.identity() != Some(newcomer.node));
    if goal.iter().any(|member| member.id == id) {
        return unfit(
            "is already a member, with a different data directory: remove that one first",
        );
    }
    if goal.len() >= MAX_MEMBERS as usize {
        return unfit("would exceed the limit of members");
    }
    if newcomer.address.len() > usize::from(MAX_ADDRESS_BYTES) {
        return unfit("has an address that is too long");
    }
    let incarnation = Some(newcomer.node.incarnation);
    goal.push(MemberInfo {
        id,
        incarnation,
        standing: MemberRole::Voter,
        address: newcomer.address.clone(),
    });
    Ok(goal)
}

/// Addresses don't count, since the cluster records it when a node moves.
fn are_same(one: &[MemberInfo], other: &[MemberInfo]) -> bool {
    let without_address = |member: &MemberInfo| (member.id, member.incarnation, member.standing);
    one.iter().map(without_address).eq(other.iter().map(without_address))
}

fn refusal(code: RefusalCode, reason: &str) -> Failure {
    let text = format!("{reason}; nothing was changed");
    Failure::refused(Reason::Node { code, text }, Vec::new())
}
