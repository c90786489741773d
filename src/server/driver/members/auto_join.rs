//! The rules by which a leader makes an empty node a member without an operator (`AutoJoin`).
//!
//! The change itself is an ordinary one, so safety doesn't depend on these rules. They keep the leader
//! from beginning a change that can't end, and from replacing a member that still works.

use std::time::Duration;

use raft_consensus::{Input, Status};
use raft_model::{Member, MemberInfo, MemberRole, NodeId};

use super::Members;
use super::changes::goal_with_present_addresses;
use crate::driver::core::{Core, Notice, OWN, TokenKind};
use crate::identity::remedy::{other_change, unfinished_change};

/// How long a member must have been silent before another directory may take its place. A running node
/// calls the leader at least every 2 s.
const MIN_SILENCE: Duration = Duration::from_secs(3);

/// A node with an empty directory that asks to become a member.
#[derive(Debug)]
pub(crate) struct Applicant<'a> {
    pub(crate) member: Member,
    pub(crate) address: &'a str,
    /// Whether its raft.ini makes it a voter. A node that replaces a member gets that member's role instead.
    pub(crate) votes: bool,
}

/// Why an applicant isn't added now. It asks again with its next hello.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum JoinRefusal {
    #[error("the leader decides that, and this node doesn't lead")]
    NotLeader,
    #[error("nodes join one at a time, and {}", unfinished_change(*.0))]
    OtherChange(NodeId),
    #[error("only {live} of the {voters} other voters are up, and a majority is needed")]
    NoMajority { live: usize, voters: usize },
    #[error("the member with its number may still be running")]
    MemberMayRun,
    #[error("node {0} has the same address")]
    AddressTaken(NodeId),
    #[error("the leader can't change the members at the moment")]
    NotNow,
}

impl Members {
    /// Begins the change that makes the applicant a member, in place of the one with its number.
    pub(crate) fn add_applicant(
        &mut self,
        core: &mut Core,

        applicant: &Applicant<'_>,
    ) -> Result<(), JoinRefusal> {
        if core.raft().leads().is_none() {
            return Err(JoinRefusal::NotLeader);
        }
        // The core measures silences up to the time of its last input.
        core.handle(Input::Clock);
        let status = core.raft().status();
        let node = applicant.member.id;
        // A change that concerns `node` itself can't end any more: the node has lost its directory again.
        if let Some(other) = other_change(&status.configuration.1, node) {
            return Err(JoinRefusal::OtherChange(other));
        }
        check_majority_without(core, &status, node)?;
        self.check_silence_of(core, &status, node)?;

        let (expected, configuration) = status.configuration;
        let members = goal_with(core, applicant)?;
        let token = TokenKind::Change(OWN).token();
        core.handle(Input::ChangeMembers { token, expected, members });
        let (index, _) = core.raft().configuration();
        if index == expected {
            return Err(JoinRefusal::NotNow);
        }
        self.applicant_added_at = core.now();
        let address = applicant.address.to_owned();
        let replaces = configuration.members().iter().any(|info| info.id == node);
        core.notice(Notice::ApplicantAdded { node, address, replaces });
        Ok(())
    }

    /// Whether this node leads, has long heard nobody with the number `node`, and commits without that member.
    pub(crate) fn can_spare_member(&self, core: &mut Core, node: NodeId) -> bool {
        core.handle(Input::Clock);
        core.raft().has_quorum_without(node)
            && self.check_silence_of(core, &core.raft().status(), node).is_ok()
    }

    /// Checks that no member with the number `node` is running, as far as this leader can tell.
    fn check_silence_of(
        &self,
        core: &Core,
        status: &Status,
        node: NodeId,
    ) -> Result<(), JoinRefusal> {
        // A member can't have been heard before this node led, or before it was added.
        let listening_since = self.role_since().max(self.applicant_added_at);
        let may_run = |member: Member| {
            let silence = heard_ago(status, member).unwrap_or(core.now().since(listening_since));
            core.peers().is_connected(member) || silence < MIN_SILENCE
        };
        let (_, configuration) = &status.configuration;
        let with_number = configuration.members().iter().filter(|info| info.id == node);
        if with_number.filter_map(MemberInfo::identity).any(may_run) {
            return Err(JoinRefusal::MemberMayRun);
        }
        Ok(())
    }
}

/// Checks that a majority of the voters other than `node` is up.
fn check_majority_without(core: &Core, status: &Status, node: NodeId) -> Result<(), JoinRefusal> {
    let is_live = |member: Member| {
        let is_recent = |ago| ago < core.election_timeout();
        let is_heard = heard_ago(status, member).is_some_and(is_recent);
        member == core.me() || is_heard && core.peers().is_connected(member)
    };
    let (_, configuration) = &status.configuration;
    let members = configuration.members().iter();
    let others = members.filter(|info| info.id != node && info.standing.votes());
    let voters = others.clone().count();
    let live = others.filter(|info| info.identity().is_some_and(is_live)).count();
    if live <= voters / 2 {
        return Err(JoinRefusal::NoMajority { live, voters });
    }
    Ok(())
}

/// The members once the applicant is one of them.
fn goal_with(core: &Core, applicant: &Applicant<'_>) -> Result<Vec<MemberInfo>, JoinRefusal> {
    let Member { id, incarnation } = applicant.member;
    // The applicant may have the former address of a member that has moved.
    let all = goal_with_present_addresses(core).into_iter();
    let (replaced, mut members): (Vec<_>, Vec<_>) = all.partition(|info| info.id == id);
    if let Some(other) = members.iter().find(|info| info.address == applicant.address) {
        return Err(JoinRefusal::AddressTaken(other.id));
    }
    let votes = match replaced.is_empty() {
        true => applicant.votes,
        false => replaced.iter().any(|info| info.standing.votes()),
    };
    members.push(MemberInfo {
        id,
        incarnation: Some(incarnation),
        standing: if votes { MemberRole::Voter } else { MemberRole::Learner },
        address: applicant.address.to_owned(),
    });
    Ok(members)
}

/// How long ago the leader has heard a member, if it has in its term.
fn heard_ago(status: &Status, member: Member) -> Option<Duration> {
    status.peers.iter().find(|peer| peer.member == member)?.heard_ago
}
