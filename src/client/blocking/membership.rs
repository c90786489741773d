//! Membership changes that add or remove one member and wait for completion.

use std::thread;
use std::time::Duration;

use raft_model::{
    Configuration, Index, MAX_ADDRESS_BYTES, MAX_MEMBERS, MemberInfo, MemberRole, NodeId,
};
use raft_wire::{RejectionCode, StatusReply, StatusRole};

use crate::{Client, ClientError, Endpoint, Options, RejectionReason, UnknownOutcomeReason};

/// The interval at which the leader's status is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Client {
    /// Adds the node at `endpoint` as a voter, and waits until it has caught up and been promoted.
    /// The node must be running and waiting to join. Succeeds if the node is already a voter.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unknown`] if the change isn't complete within [`Options::timeout`]. The
    /// cluster continues the change. Call this again to keep waiting, or [`Client::remove_member`]
    /// to undo it.
    pub fn add_member(&mut self, endpoint: &Endpoint) -> Result<(), ClientError> {
        self.with_shared_deadline(|client| {
            let leader_status = client.leader_status()?;
            // A node that was already added may not know the client's token yet, so don't query it
            // again.
            if is_joining_at(endpoint, &leader_status) {
                return client.change_members_and_wait(
                    &leader_status,
                    leader_status.configuration.target_members(),
                );
            }
            let new_node = client.fetch_new_node_status(endpoint, leader_status.feature_level)?;
            client.change_members_and_wait(
                &leader_status,
                members_with_voter(&leader_status, &new_node)?,
            )
        })
    }

    /// Removes a member, which may be the leader, and waits for the change to complete. Succeeds if
    /// the node isn't a member.
    ///
    /// # Errors
    ///
    /// The leader rejects a change that would leave no live majority. After
    /// [`ClientError::Unknown`], call this again.
    pub fn remove_member(&mut self, node: NodeId) -> Result<(), ClientError> {
        self.with_shared_deadline(|client| {
            let leader_status = client.leader_status()?;
            let mut target = leader_status.configuration.target_members();
            target.retain(|member| member.id != node);
            client.change_members_and_wait(&leader_status, target)
        })
    }

    /// Fetches the status of a new node, and checks that it supports feature level
    /// `required_level`.
    fn fetch_new_node_status(
        &self,
        endpoint: &Endpoint,
        required_level: u32,
    ) -> Result<Box<StatusReply>, ClientError> {
        let endpoints = vec![endpoint.clone()];
        let options = Options { endpoints, fixed: true, ..self.options().clone() };
        let mut client = Client::from_setup(options.with_auth(self.dispatcher.auth()));
        let status = client.with_time_limit(self.time_remaining(), Client::status)?;
        if client.node_feature_level().is_some_and(|level| level < required_level) {
            return Err(rejection(RejectionCode::Unsupported, "the new node's version is too old"));
        }
        Ok(status)
    }

    /// Starts a membership change to `target` unless it is already in progress, and waits for it to
    /// complete.
    fn change_members_and_wait(
        &mut self,
        leader_status: &StatusReply,
        target: Vec<MemberInfo>,
    ) -> Result<(), ClientError> {
        let target = Configuration::new(target);
        let mut start_index = leader_status.configuration_index;
        if !is_same_membership(&leader_status.configuration.target_members(), target.members()) {
            start_index = self.change_members(start_index, target.clone())?;
        }
        self.wait_for_members(start_index, target.members())
            .map_err(|unknown_reason| ClientError::unknown(unknown_reason, Vec::new()))
    }

    fn wait_for_members(
        &mut self,
        start_index: Index,
        target: &[MemberInfo],
    ) -> Result<(), UnknownOutcomeReason> {
        while let Ok(leader_status) = self.leader_status() {
            // A deposed leader may report an earlier configuration.
            if (start_index..=leader_status.commit).contains(&leader_status.configuration_index) {
                if is_same_membership(leader_status.configuration.members(), target) {
                    return Ok(());
                }
                if !is_same_membership(&leader_status.configuration.target_members(), target) {
                    return Err(UnknownOutcomeReason::Node(
                        "another membership change has superseded this one".to_owned(),
                    ));
                }
            }
            thread::sleep(POLL_INTERVAL.min(self.time_remaining()));
        }
        Err(UnknownOutcomeReason::TimedOut(self.options().timeout))
    }

    /// Polls the nodes until one reports that it is the leader. Must run under a [shared
    /// deadline](Client::with_shared_deadline).
    fn leader_status(&mut self) -> Result<Box<StatusReply>, ClientError> {
        while !self.time_remaining().is_zero() {
            let status = self.status()?;
            if status.role == StatusRole::Leader {
                return Ok(status);
            }
            // Move on to another node, preferably the leader that this one reports.
            self.dispatcher.finder.on_failure();
            let hint = self.leader_endpoint(&status).map(|endpoint| (status.term, endpoint));
            self.dispatcher.finder.on_redirect(hint);
            thread::sleep(POLL_INTERVAL.min(self.time_remaining()));
        }
        Err(ClientError::rejected(RejectionReason::NoLeader, Vec::new()))
    }

    fn leader_endpoint(&self, status: &StatusReply) -> Option<Endpoint> {
        let leader_id = status.leader?;
        if let Some(endpoint) = self.options().find_endpoint(leader_id) {
            return Some(endpoint.clone());
        }
        let member = status.configuration.members().iter().find(|member| member.id == leader_id)?;
        Some(Endpoint { node: Some(leader_id), ..Endpoint::parse(&member.address).ok()? })
    }

    fn time_remaining(&self) -> Duration {
        self.deadline_after(self.options().timeout).since(self.clock.now())
    }
}

/// Whether the node at `endpoint` is already a joining member.
fn is_joining_at(endpoint: &Endpoint, leader_status: &StatusReply) -> bool {
    let address = endpoint.address.to_string();
    let mut members = leader_status.configuration.members().iter();
    members.any(|member| member.standing == MemberRole::Joining && member.address == address)
}

/// Returns the cluster's target membership, with `new_node` added as a voter.
fn members_with_voter(
    leader_status: &StatusReply,
    new_node: &StatusReply,
) -> Result<Vec<MemberInfo>, ClientError> {
    let id = new_node.node.id;
    let reject = |reason| Err(rejection(RejectionCode::BadMembers, &format!("node {id} {reason}")));
    if new_node.cluster.is_some() && new_node.cluster != leader_status.cluster {
        return reject("is a member of another cluster");
    }
    let mut target = leader_status.configuration.target_members();
    target.retain(|member| member.identity() != Some(new_node.node));
    if target.iter().any(|member| member.id == id) {
        return reject(
            "is already a member, with a different data directory: remove that one first",
        );
    }
    if target.len() >= MAX_MEMBERS as usize {
        return reject("would exceed the member limit");
    }
    if new_node.address.len() > usize::from(MAX_ADDRESS_BYTES) {
        return reject("has an address that is too long");
    }
    let incarnation = Some(new_node.node.incarnation);
    target.push(MemberInfo {
        id,
        incarnation,
        standing: MemberRole::Voter,
        address: new_node.address.clone(),
    });
    Ok(target)
}

/// Compares two member lists. Addresses are ignored, because the cluster updates them when a node
/// moves.
fn is_same_membership(left: &[MemberInfo], right: &[MemberInfo]) -> bool {
    let without_address = |member: &MemberInfo| (member.id, member.incarnation, member.standing);
    left.iter().map(without_address).eq(right.iter().map(without_address))
}

fn rejection(code: RejectionCode, reason: &str) -> ClientError {
    let text = format!("{reason}; nothing was changed");
    ClientError::rejected(RejectionReason::Node { code, text }, Vec::new())
}
