//! Membership changes by joint consensus, from any set of voters and learners to any other
//! (dissertation, chapter 4; paper, section 6).
//!
//! - A change that leaves the set of voters as it is takes one entry. It may add or remove learners
//!   and change addresses.
//! - Any other change is first *prepared*: new voters receive the log as learners.
//! - When all of them have caught up, the leader makes the configuration *joint*: decisions need a
//!   majority of both the old and the new voters.
//! - When the joint configuration is committed, the leader appends the final one, without the old
//!   voters.
//!
//! Each step is a log entry that encodes all remaining steps, so a new leader can continue the
//! change from its log alone.

use raft_model::events::RoleChangeReason;
use raft_model::{
    Configuration, ConfigurationEntry, ENTRY_HEADER_BYTES, EntryKind, Index, MAX_ADDRESS_BYTES,
    MAX_MEMBERS, Member, MemberInfo, MemberRole, NodeId,
};

use super::core::{Raft, Role};
use super::interface::{Output, RaftError, RequestToken};
use super::replication::LeaderState;

/// Why a membership change was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MembershipChangeError {
    /// The leader hasn't committed the first entry of its term yet.
    #[error(
        "the leader hasn't committed entry {first}, the first of its term, but only up to {commit}"
    )]
    NoCommitInTerm {
        /// The index of the first entry of the leader's term.
        first: Index,
        commit: Index,
    },
    /// The leader was elected less than an election timeout ago, and too few of the future voters
    /// have responded so far.
    #[error(
        "the leader is new, and only {live} of the {voters} future voters have responded so far"
    )]
    LivenessUnknown {
        /// The number of future voters that have responded.
        live: usize,
        voters: usize,
    },
    /// Another membership change is in progress.
    #[error("another membership change is in progress, at entry {index}")]
    InProgress {
        /// The log index of that change's latest configuration.
        index: Index,
    },
    /// The configuration that the caller has seen is not the current one.
    #[error(
        "the members have changed: the current configuration is entry {found}, not entry \
         {expected}"
    )]
    StaleConfiguration {
        /// The log index of the configuration that the caller has seen.
        expected: Index,
        /// The log index of the current configuration.
        found: Index,
    },
    /// There would be no voters.
    #[error("there would be no voters")]
    NoVoters,
    /// A majority of the future voters is live, but writes would have to wait for some to catch up.
    #[error("only {in_sync} of the {voters} future voters are in sync, so writes would stop")]
    OutOfSync { in_sync: usize, voters: usize },
    /// Too few of the future voters are live. Members that aren't in the cluster yet count as live,
    /// because the change waits for them.
    #[error("only {live} of the {voters} future voters can be reached, and {needed} are needed")]
    NoLiveQuorum {
        /// The number of future voters that responded within an election timeout.
        live: usize,
        voters: usize,
        /// The size of a majority.
        needed: usize,
    },
    /// A member with the same node id and incarnation was removed earlier.
    #[error("node {id} was a member before, and needs a new data directory", id = .0.id)]
    PreviouslyRemoved(Member),
    /// A node id may be listed twice only as a voter and a learner, with different incarnations.
    #[error(
        "node {0} may be listed twice only as a voter and a learner with different data directories"
    )]
    DuplicateNodeId(NodeId),
    /// Two node ids have the same address.
    #[error("nodes {0} and {1} have the same address")]
    DuplicateAddress(NodeId, NodeId),
    /// A member has no address, or one that is too long.
    #[error("the address of node {0} is empty or longer than {MAX_ADDRESS_BYTES} bytes")]
    InvalidAddress(NodeId),
    /// A member has no incarnation, and isn't an existing vacancy.
    #[error("node {0} has no incarnation")]
    MissingIncarnation(NodeId),
    /// A member is neither a voter nor a learner.
    #[error("node {0} would be neither a voter nor a learner")]
    InvalidRole(NodeId),
    /// There would be too many members during the change, including those that are leaving.
    #[error("the change needs {members} members, and at most {MAX_MEMBERS} are allowed")]
    TooManyMembers { members: usize },
}

impl Raft {
    /// Changes the membership to `target`, if the current configuration is at `expected_index`.
    pub(super) fn change_membership(
        &mut self,
        token: RequestToken,
        expected_index: Index,
        target: Vec<MemberInfo>,
        author: Option<String>,
    ) {
        match self.plan_change(expected_index, target) {
            Err(reason) => self.outputs.push_back(Output::Rejected { token, reason }),
            Ok(None) => {
                let index = self.configurations.current_index();
                self.outputs.push_back(Output::MembershipUnchanged { token, index });
            }
            Ok(Some(next)) => self.append_configuration(Some(token), next, author),
        }
    }

    /// Returns the first configuration of the change to `target`, or `None` if `target` is already
    /// in effect or a change to it is in progress.
    fn plan_change(
        &self,
        expected: Index,
        mut target: Vec<MemberInfo>,
    ) -> Result<Option<Configuration>, RaftError> {
        let Role::Leader(leader_state) = &self.role else {
            return Err(RaftError::NotLeader(self.leader()));
        };
        if leader_state.transfer.is_some() {
            return Err(RaftError::TransferInProgress);
        }
        self.check_change_allowed(leader_state)?;
        let current = self.configurations.current();
        target.sort_by_key(|member| (member.id, member.incarnation));
        if target == current.target_members() {
            return Ok(None);
        }
        let found = self.configurations.current_index();
        if current.is_joint() {
            return Err(MembershipChangeError::InProgress { index: found }.into());
        }
        if expected != found {
            return Err(MembershipChangeError::StaleConfiguration { expected, found }.into());
        }
        validate_target(&target, current)?;
        self.check_live_quorum(leader_state, &target)?;
        let mut members = prepared_members(current, &target);
        if members.len() > MAX_MEMBERS as usize {
            return Err(MembershipChangeError::TooManyMembers { members: members.len() }.into());
        }
        if self.can_enter_joint(leader_state, &members) {
            members = joint_members(&members);
        }
        Ok(Some(current.transition_to(members)))
    }

    /// Checks that the leader may append a configuration. At most one may be uncommitted at a time.
    /// Until a leader has committed an entry of its own term, it can't know whether an earlier
    /// leader's configuration is committed. That was the bug in single-server changes that Ongaro
    /// reported in July 2015.
    pub(super) fn check_change_allowed(
        &self,
        leader_state: &LeaderState,
    ) -> Result<(), MembershipChangeError> {
        let (first, commit) = (leader_state.term_start_index, self.commit_index);
        let index = self.configurations.current_index();
        if commit < first {
            Err(MembershipChangeError::NoCommitInTerm { first, commit })
        } else if commit < index {
            Err(MembershipChangeError::InProgress { index })
        } else {
            Ok(())
        }
    }

    /// Checks that a majority of the future voters is live and keeps up with the commits. New
    /// members count as such, because the change waits for them.
    fn check_live_quorum(
        &self,
        leader_state: &LeaderState,
        target: &[MemberInfo],
    ) -> Result<(), MembershipChangeError> {
        let election_timeout = self.config.election_timeout;
        let (mut live, mut unknown, mut voters) = (0, 0, 0);
        let mut lagging = 0;
        for info in target.iter().filter(|info| info.standing == MemberRole::Voter) {
            voters += 1;
            let Some(member) = info.identity() else { continue };
            match leader_state.peer(member) {
                Some(progress) if progress.is_live(self.now, election_timeout) => {
                    live += 1;
                    // The change waits for a learner that it promotes.
                    lagging += usize::from(
                        self.configurations.voters().contains(member)
                            && progress.match_index < self.commit_index
                            && self.is_lagging(progress),
                    );
                }
                Some(progress)
                    if progress.is_awaiting_first_response(self.now, election_timeout) =>
                {
                    unknown += 1
                }
                Some(_) => {}
                // The leader tracks no progress for itself or for a new member.
                None => live += 1,
            }
        }
        let needed = voters / 2 + 1;
        if live - lagging >= needed {
            Ok(())
        } else if live >= needed {
            Err(MembershipChangeError::OutOfSync { in_sync: live - lagging, voters })
        } else if live + unknown >= needed {
            Err(MembershipChangeError::LivenessUnknown { live, voters })
        } else {
            Err(MembershipChangeError::NoLiveQuorum { live, voters, needed })
        }
    }

    /// Whether all joining members have caught up and a majority of the future voters is live.
    fn can_enter_joint(&self, leader_state: &LeaderState, members: &[MemberInfo]) -> bool {
        let election_timeout = self.config.election_timeout;
        let mut joining = members.iter().filter(|info| info.standing == MemberRole::Joining);
        let are_caught_up = joining.all(|info| {
            // The leader can itself be a joining member, if the previous configuration demoted it
            // and this change promotes it again.
            let is_local = info.identity() == Some(self.config.local_member);
            let progress = info.identity().and_then(|member| leader_state.peer(member));
            is_local
                || progress
                    .is_some_and(|progress| progress.has_caught_up(self.now, election_timeout))
        });
        let target: Vec<MemberInfo> = members.iter().filter_map(MemberInfo::after_change).collect();
        are_caught_up && self.check_live_quorum(leader_state, &target).is_ok()
    }

    /// Takes the next step of a membership change, if possible. A leader that is no longer a voter
    /// after the change transfers leadership to a voter.
    pub(super) fn advance_membership_change(&mut self) {
        let Role::Leader(leader_state) = &self.role else { return };
        if self.check_change_allowed(leader_state).is_err() {
            return;
        }
        let current = self.configurations.current();
        let is_transferring = leader_state.transfer.is_some();
        let members = if current.is_joint() && !is_transferring {
            current.target_members()
        } else if current.is_prepared() && !is_transferring {
            if !self.can_enter_joint(leader_state, current.members()) {
                return;
            }
            joint_members(current.members())
        } else if !self.is_voter() {
            return self.yield_leadership(RoleChangeReason::Removed);
        } else {
            return;
        };
        let next = current.transition_to(members);
        self.append_configuration(None, next, None);
    }

    /// Appends a configuration, which takes effect immediately.
    pub(super) fn append_configuration(
        &mut self,
        token: Option<RequestToken>,
        next: Configuration,
        author: Option<String>,
    ) {
        let entry = Box::new(ConfigurationEntry::new(next.clone(), author));
        let bytes = (ENTRY_HEADER_BYTES + entry.encode().len()) as u64;
        let index = self.append_as_leader(token, EntryKind::CONFIGURATION, bytes, Some(entry));
        self.push_configuration(index, next);
    }
}

/// Validates the target members, regardless of their runtime state. `target` must be sorted.
fn validate_target(
    target: &[MemberInfo],
    current: &Configuration,
) -> Result<(), MembershipChangeError> {
    for info in target {
        if !matches!(info.standing, MemberRole::Voter | MemberRole::Learner) {
            return Err(MembershipChangeError::InvalidRole(info.id));
        }
        if info.address.is_empty() || info.address.len() > usize::from(MAX_ADDRESS_BYTES) {
            return Err(MembershipChangeError::InvalidAddress(info.id));
        }
        match info.identity() {
            None if find_member(current.members(), info).is_none() => {
                return Err(MembershipChangeError::MissingIncarnation(info.id));
            }
            Some(member) if current.was_removed(member) => {
                return Err(MembershipChangeError::PreviouslyRemoved(member));
            }
            _ => {}
        }
        for other in target.iter().filter(|other| !std::ptr::eq(*other, info)) {
            if other.id == info.id {
                let is_same_incarnation = other.incarnation == info.incarnation;
                if is_same_incarnation || other.standing == info.standing {
                    return Err(MembershipChangeError::DuplicateNodeId(info.id));
                }
            } else if other.address == info.address {
                return Err(MembershipChangeError::DuplicateAddress(info.id, other.id));
            }
        }
    }
    let mut voters = target.iter().filter(|info| info.standing == MemberRole::Voter);
    if !voters.any(|info| info.incarnation.is_some()) {
        return Err(MembershipChangeError::NoVoters);
    }
    Ok(())
}

/// The members of the prepared configuration, the first step of a change to `target`. The voters
/// are unchanged, but the roles record what follows: `Joining` members will be promoted, `Retiring`
/// ones demoted, and `Leaving` ones removed.
fn prepared_members(current: &Configuration, target: &[MemberInfo]) -> Vec<MemberInfo> {
    let mut members: Vec<MemberInfo> = Vec::with_capacity(target.len());
    for member in current.members() {
        let target_member = find_member(target, member);
        let role = match (
            member.standing.votes(),
            target_member.map(|target_member| target_member.standing),
        ) {
            (true, Some(MemberRole::Voter)) => MemberRole::Voter,
            (true, Some(_)) => MemberRole::Retiring,
            (true, None) => MemberRole::Leaving,
            (false, Some(MemberRole::Voter)) => MemberRole::Joining,
            (false, Some(_)) => MemberRole::Learner,
            (false, None) => continue,
        };
        let address =
            target_member.map_or(&member.address, |target_member| &target_member.address).clone();
        members.push(MemberInfo { standing: role, address, ..member.clone() });
    }
    for new_member in target
        .iter()
        .filter(|target_member| find_member(current.members(), target_member).is_none())
    {
        let role = match new_member.standing {
            MemberRole::Voter => MemberRole::Joining,
            other => other,
        };
        members.push(MemberInfo { standing: role, ..new_member.clone() });
    }
    members
}

/// The members of the joint configuration that follows a prepared one.
fn joint_members(prepared: &[MemberInfo]) -> Vec<MemberInfo> {
    let members = prepared.iter().map(|member| {
        let role = match member.standing {
            MemberRole::Joining => MemberRole::Incoming,
            MemberRole::Leaving => MemberRole::Outgoing,
            MemberRole::Retiring => MemberRole::Demoted,
            other => other,
        };
        MemberInfo { standing: role, ..member.clone() }
    });
    members.collect()
}

fn find_member<'a>(members: &'a [MemberInfo], needle: &MemberInfo) -> Option<&'a MemberInfo> {
    members.iter().find(|member| (member.id, member.incarnation) == (needle.id, needle.incarnation))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft_model::Incarnation;

    use super::*;

    /// Generates up to eight voters and learners, each with one of two incarnations. Usable as a
    /// target, or as a configuration with no change in progress.
    fn arb_members() -> impl Strategy<Value = Vec<MemberInfo>> {
        let arb_member = |id: u16| {
            (0..4_u8, 0..2_u128).prop_map(move |(role, raw_incarnation)| {
                let role = match role {
                    0 | 1 => MemberRole::Voter,
                    2 => MemberRole::Learner,
                    _ => return None,
                };
                let id = NodeId::new(id).unwrap();
                let incarnation = Some(Incarnation(raw_incarnation));
                Some(MemberInfo {
                    id,
                    incarnation,
                    standing: role,
                    address: format!("host{id}:{raw_incarnation}"),
                })
            })
        };
        (1..9_u16)
            .map(arb_member)
            .collect::<Vec<_>>()
            .prop_map(|members| members.into_iter().flatten().collect())
    }

    fn voter_set(
        members: &[MemberInfo],
        is_in_set: fn(MemberRole) -> bool,
    ) -> Vec<(NodeId, Option<Incarnation>)> {
        let voters = members.iter().filter(|member| is_in_set(member.standing));
        let mut set: Vec<_> = voters.map(|member| (member.id, member.incarnation)).collect();
        set.sort_unstable();
        set
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2048))]

        #[test]
        fn each_step_changes_one_voter_set_and_the_last_reaches_the_target(
            initial in arb_members(),
            target in arb_members(),
        ) {
            let set_predicates = [MemberRole::votes_in_outgoing, MemberRole::votes_in_incoming];
            let current = Configuration::new(initial);
            let initial_voters = voter_set(current.members(), MemberRole::votes);
            let prepared = current.transition_to(prepared_members(&current, &target));
            prop_assert!(!prepared.is_joint());
            for is_in_set in set_predicates {
                prop_assert_eq!(voter_set(prepared.members(), is_in_set), initial_voters.clone());
            }
            prop_assert_eq!(prepared.target_members(), target.clone());
            let joint = prepared.transition_to(joint_members(prepared.members()));
            prop_assert!(!joint.is_prepared());
            prop_assert_eq!(voter_set(joint.members(), MemberRole::votes_in_outgoing), initial_voters.clone());
            let target_voters = voter_set(&target, MemberRole::votes);
            prop_assert_eq!(voter_set(joint.members(), MemberRole::votes_in_incoming), target_voters.clone());
            prop_assert_eq!(joint.is_joint(), initial_voters != target_voters);
            let final_config = joint.transition_to(joint.target_members());
            prop_assert_eq!(final_config.members(), target.as_slice());
            prop_assert!(!final_config.is_joint() && !final_config.is_prepared());
            let removed = current.members().iter().filter(|member| find_member(&target, member).is_none());
            prop_assert_eq!(removed.count(), final_config.removed().len());
        }
    }
}
