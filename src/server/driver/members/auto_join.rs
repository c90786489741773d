//! The rules by which a leader adds an empty node to the cluster without an operator (`AutoJoin`).
//!
//! This is a normal membership change, so safety doesn't depend on these rules. They prevent the
//! leader from starting a change that can't complete, and from replacing a member that is still
//! running.

use std::time::Duration;

use raft_consensus::{Input, Status};
use raft_model::{Member, MemberInfo, MemberRole, NodeId};

use super::MembershipManager;
use super::changes::target_with_current_addresses;
use crate::driver::consensus::{INTERNAL_REQUEST_ID, NodeEvent, RaftHandle, TokenKind};
use crate::identity::advice::{other_changing_member, unfinished_change_advice};

/// How long a member must have been out of contact before a node with another data directory may
/// replace it. A running node dials the leader at least every 2 s.
const MIN_DOWNTIME: Duration = Duration::from_secs(3);

/// A node with an empty data directory that requests to join the cluster.
#[derive(Debug)]
pub(crate) struct JoiningNode<'a> {
    pub(crate) member: Member,
    pub(crate) address: &'a str,
    /// Whether its raft.ini makes it a voter. A node that replaces a member gets that member's role instead.
    pub(crate) is_voter: bool,
}

/// Why a node can't join now. The node retries with its next handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("only the leader can add nodes, and this node isn't the leader")]
    NotLeader,
    #[error("nodes join one at a time, and {}", unfinished_change_advice(*.0))]
    ChangeInProgress(NodeId),
    #[error("only {live} of the {voters} other voters are up, and a majority is needed")]
    NoMajority { live: usize, voters: usize },
    #[error("the member with the same node id may still be running")]
    MemberMayBeRunning,
    #[error("node {0} has the same address")]
    AddressInUse(NodeId),
    #[error("the leader can't change the membership at the moment")]
    ChangeRejected,
}

impl MembershipManager {
    /// Starts the membership change that adds `joiner`, replacing any member with the same node id.
    pub(crate) fn start_auto_join(
        &mut self,
        consensus: &mut RaftHandle,
        joiner: &JoiningNode<'_>,
    ) -> Result<(), JoinError> {
        if consensus.raft().leadership_term().is_none() {
            return Err(JoinError::NotLeader);
        }
        // Advance the core's clock, since it measures the time since last contact only up to its
        // latest input.
        consensus.handle(Input::ClockUpdate);
        let status = consensus.raft().status();
        let node = joiner.member.id;
        // Ignore a pending change for `node` itself. It can no longer complete, since the node has
        // lost its directory again.
        if let Some(other) = other_changing_member(&status.configuration.1, node) {
            return Err(JoinError::ChangeInProgress(other));
        }
        check_majority_without(consensus, &status, node)?;
        self.check_member_down(consensus, &status, node)?;

        let (expected_index, configuration) = status.configuration;
        let members = target_members_with(consensus, joiner)?;
        let token = TokenKind::MembershipChange(INTERNAL_REQUEST_ID).to_token();
        consensus.handle(Input::ChangeMembership { token, expected_index, members, author: None });
        // An accepted change appends a new configuration immediately.
        let (new_index, _) = consensus.raft().configuration();
        if new_index == expected_index {
            return Err(JoinError::ChangeRejected);
        }
        self.last_auto_join_at = consensus.now();
        let address = joiner.address.to_owned();
        let is_replacement = configuration.members().iter().any(|info| info.id == node);
        consensus.emit_event(NodeEvent::AutoJoinStarted { node, address, is_replacement });
        Ok(())
    }

    /// Whether this node is the leader, has had no recent contact with `node`, and can commit
    /// without that member.
    pub(crate) fn is_member_expendable(&self, consensus: &mut RaftHandle, node: NodeId) -> bool {
        consensus.handle(Input::ClockUpdate);
        consensus.raft().has_quorum_without(node)
            && self.check_member_down(consensus, &consensus.raft().status(), node).is_ok()
    }

    /// Checks that no member with the id `node` is running, as far as this leader can tell.
    fn check_member_down(
        &self,
        consensus: &RaftHandle,
        status: &Status,
        node: NodeId,
    ) -> Result<(), JoinError> {
        // Without any contact, the downtime counts from when contact became possible: when this
        // node became leader, or when it last added a node, which may be this member.
        let observed_since = self.role_since().max(self.last_auto_join_at);
        let may_be_running = |member: Member| {
            let downtime =
                time_since_contact(status, member).unwrap_or(consensus.now().since(observed_since));
            consensus.peers().is_connected(member) || downtime < MIN_DOWNTIME
        };
        let (_, configuration) = &status.configuration;
        let with_same_id = configuration.members().iter().filter(|info| info.id == node);
        if with_same_id.filter_map(MemberInfo::identity).any(may_be_running) {
            return Err(JoinError::MemberMayBeRunning);
        }
        Ok(())
    }
}

/// Checks that a majority of the voters other than `node` is up.
fn check_majority_without(
    consensus: &RaftHandle,
    status: &Status,
    node: NodeId,
) -> Result<(), JoinError> {
    let is_live = |member: Member| {
        let is_recent = |elapsed| elapsed < consensus.election_timeout();
        let has_recent_contact = time_since_contact(status, member).is_some_and(is_recent);
        member == consensus.local_member()
            || has_recent_contact && consensus.peers().is_connected(member)
    };
    let (_, configuration) = &status.configuration;
    let members = configuration.members().iter();
    let other_voters = members.filter(|info| info.id != node && info.standing.votes());
    let voters = other_voters.clone().count();
    let live = other_voters.filter(|info| info.identity().is_some_and(is_live)).count();
    if live <= voters / 2 {
        return Err(JoinError::NoMajority { live, voters });
    }
    Ok(())
}

/// Returns the target membership with `joiner` added.
fn target_members_with(
    consensus: &RaftHandle,
    joiner: &JoiningNode<'_>,
) -> Result<Vec<MemberInfo>, JoinError> {
    let Member { id, incarnation } = joiner.member;
    // The joining node may have the former address of a member that has moved.
    let target = target_with_current_addresses(consensus).into_iter();
    let (replaced, mut members): (Vec<_>, Vec<_>) = target.partition(|info| info.id == id);
    if let Some(other) = members.iter().find(|info| info.address == joiner.address) {
        return Err(JoinError::AddressInUse(other.id));
    }
    let is_voter = if replaced.is_empty() {
        joiner.is_voter
    } else {
        replaced.iter().any(|info| info.standing.votes())
    };
    members.push(MemberInfo {
        id,
        incarnation: Some(incarnation),
        standing: if is_voter { MemberRole::Voter } else { MemberRole::Learner },
        address: joiner.address.to_owned(),
    });
    Ok(members)
}

/// The time since the leader's last contact with `member`, if there was any in its term.
fn time_since_contact(status: &Status, member: Member) -> Option<Duration> {
    status.peers.iter().find(|peer| peer.member == member)?.since_last_contact
}
