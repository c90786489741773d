//! Changes of members, from any set of voters and learners to any other (dissertation, chapter 4;
//! paper, section 6).
//!
//! - A change that leaves the set of voters as it is takes one entry. It may add or remove learners
//!   and change addresses.
//! - Any other change is first *prepared*: new voters receive the log as learners.
//! - When all of them have caught up, the leader makes the configuration *joint*: decisions need a
//!   majority of both the old and the new voters.
//! - When the joint configuration is committed, the leader appends the final one, without the old
//!   voters.
//!
//! Each step is a log entry that says everything that is left to do. So the next leader can
//! continue the change without asking anybody.

use raft_model::{
    Configuration, ENTRY_HEADER_BYTES, EntryKind, Index, MAX_ADDRESS_BYTES, MAX_MEMBERS, Member,
    MemberInfo, MemberRole, NodeId,
};

use super::core::{Raft, Role};
use super::io::{Output, Refusal, Token};
use super::replication::Leading;

/// Why a membership change was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeRefusal {
    /// The leader hasn't committed the first entry of its term yet.
    #[error(
        "the leader hasn't committed entry {first}, the first of its term, but only up to {commit}"
    )]
    NotInTerm {
        /// The index of the first entry of its term.
        first: Index,
        commit: Index,
    },
    /// The leader was elected less than an election timeout ago, and hasn't heard enough of the
    /// future voters yet.
    #[error("the leader is new, and has heard only {live} of the {voters} future voters yet")]
    NotHeard {
        /// How many of them it has heard.
        live: usize,
        voters: usize,
    },
    /// Another change is under way.
    #[error("another change of members is under way, at entry {index}")]
    UnderWay {
        /// The log index of that change's latest configuration.
        index: Index,
    },
    /// The caller has seen another configuration than the one in force.
    #[error("the members have changed: entry {found} is in force, not entry {expected}")]
    OtherInForce {
        /// The log index of the configuration that the caller has seen.
        expected: Index,
        /// The log index of the configuration in force.
        found: Index,
    },
    /// There would be no voters.
    #[error("there would be no voters")]
    NoVoters,
    /// Too few of the future voters are live. Members that aren't in the cluster yet count as live,
    /// because the change waits for them.
    #[error("only {live} of the {voters} future voters can be reached, and {needed} are needed")]
    NoLiveQuorum {
        /// How many of them were heard within an election timeout.
        live: usize,
        voters: usize,
        /// How many of them are a majority.
        needed: usize,
    },
    /// The same id and incarnation were a member before.
    #[error("node {id} was a member before, and needs a new data directory", id = .0.id)]
    UsedBefore(Member),
    /// A node id may be listed twice only as a voter and a learner, with different incarnations.
    #[error(
        "node {0} may be listed twice only as a voter and a learner with different data directories"
    )]
    ListedTwice(NodeId),
    /// Two node ids have the same address.
    #[error("nodes {0} and {1} have the same address")]
    SameAddress(NodeId, NodeId),
    /// A member has no address, or one that is too long.
    #[error("the address of node {0} is empty or longer than {MAX_ADDRESS_BYTES} bytes")]
    BadAddress(NodeId),
    /// A member has no incarnation, and isn't a vacancy already.
    #[error("node {0} has no incarnation")]
    NoIncarnation(NodeId),
    /// A member is neither a voter nor a learner.
    #[error("node {0} would be neither a voter nor a learner")]
    NoGoal(NodeId),
    /// There would be too many members during the change, including those that are leaving.
    #[error("the change needs {members} members, and at most {MAX_MEMBERS} are allowed")]
    TooManyMembers { members: usize },
}

impl Raft {
    /// Changes the members to `goal`, if the configuration at `expected` is in force.
    pub(super) fn change_members(&mut self, token: Token, expected: Index, goal: Vec<MemberInfo>) {
        match self.plan_change(expected, goal) {
            Err(reason) => self.outputs.push_back(Output::Refused { token, reason }),
            Ok(None) => {
                let index = self.configurations.index();
                self.outputs.push_back(Output::Unchanged { token, index });
            }
            Ok(Some(next)) => self.append_configuration(Some(token), next),
        }
    }

    /// The first configuration on the way to `goal`. `None` if `goal` is reached, or a change to it
    /// is under way.
    fn plan_change(
        &self,
        expected: Index,
        mut goal: Vec<MemberInfo>,
    ) -> Result<Option<Configuration>, Refusal> {
        let Role::Leader(leading) = &self.role else {
            return Err(Refusal::NotLeader(self.leader()));
        };
        if leading.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        self.may_change(leading)?;
        let current = self.configurations.current();
        goal.sort_by_key(|member| (member.id, member.incarnation));
        if goal == current.goal() {
            return Ok(None);
        }
        let found = self.configurations.index();
        if current.is_joint() {
            return Err(ChangeRefusal::UnderWay { index: found }.into());
        }
        if expected != found {
            return Err(ChangeRefusal::OtherInForce { expected, found }.into());
        }
        check_goal(&goal, current)?;
        self.check_live(leading, &goal)?;
        let mut members = prepared(current, &goal);
        if members.len() > MAX_MEMBERS as usize {
            return Err(ChangeRefusal::TooManyMembers { members: members.len() }.into());
        }
        if self.have_caught_up(leading, &members) {
            members = joint(&members);
        }
        Ok(Some(current.followed_by(members)))
    }

    /// Whether the leader may append a configuration. At most one may be uncommitted at a time.
    /// Before a leader has committed an entry of its own term, it can't know whether a
    /// configuration of an earlier leader is committed. That was the bug in single-server changes
    /// that Ongaro reported in July 2015.
    pub(super) fn may_change(&self, leading: &Leading) -> Result<(), ChangeRefusal> {
        let (first, commit) = (leading.term_start, self.commit);
        let index = self.configurations.index();
        if commit < first {
            Err(ChangeRefusal::NotInTerm { first, commit })
        } else if commit < index {
            Err(ChangeRefusal::UnderWay { index })
        } else {
            Ok(())
        }
    }

    /// Whether a majority of the future voters is live. New members count as live, because the
    /// change waits for them.
    fn check_live(&self, leading: &Leading, goal: &[MemberInfo]) -> Result<(), ChangeRefusal> {
        let election_timeout = self.config.election_timeout;
        let (mut live, mut unheard, mut voters) = (0, 0, 0);
        for info in goal.iter().filter(|info| info.standing == MemberRole::Voter) {
            voters += 1;
            let Some(member) = info.identity() else { continue };
            match leading.peer(member) {
                Some(progress) if progress.is_live(self.now, election_timeout) => live += 1,
                Some(progress) if progress.is_unheard(self.now, election_timeout) => unheard += 1,
                Some(_) => {}
                None => live += 1,
            }
        }
        let needed = voters / 2 + 1;
        if live >= needed {
            Ok(())
        } else if live + unheard >= needed {
            Err(ChangeRefusal::NotHeard { live, voters })
        } else {
            Err(ChangeRefusal::NoLiveQuorum { live, voters, needed })
        }
    }

    /// Whether all joining members have caught up and a majority of the future voters is live.
    fn have_caught_up(&self, leading: &Leading, members: &[MemberInfo]) -> bool {
        let election_timeout = self.config.election_timeout;
        let mut joining = members.iter().filter(|info| info.standing == MemberRole::Joining);
        let joining = joining.all(|info| {
            // A leader can be a joining member itself, if the last configuration took its vote away
            // and this change gives it back.
            let leads = info.identity() == Some(self.config.me);
            let progress = info.identity().and_then(|member| leading.peer(member));
            leads
                || progress
                    .is_some_and(|progress| progress.has_caught_up(self.now, election_timeout))
        });
        let goal: Vec<MemberInfo> = members.iter().filter_map(MemberInfo::at_its_goal).collect();
        joining && self.check_live(leading, &goal).is_ok()
    }

    /// Takes the next step of a change of members, if that is possible now. A leader that has no
    /// vote once the change is over transfers its leadership to a voter.
    pub(super) fn continue_change(&mut self) {
        let Role::Leader(leading) = &self.role else { return };
        if self.may_change(leading).is_err() {
            return;
        }
        let current = self.configurations.current();
        let is_transferring = leading.transfer.is_some();
        let members = if current.is_joint() && !is_transferring {
            current.goal()
        } else if current.is_prepared() && !is_transferring {
            if !self.have_caught_up(leading, current.members()) {
                return;
            }
            joint(current.members())
        } else if !self.is_voter() {
            return self.yield_leadership("this node is no longer a voter");
        } else {
            return;
        };
        let next = current.followed_by(members);
        self.append_configuration(None, next);
    }

    /// Appends a configuration. It is in force at once.
    pub(super) fn append_configuration(&mut self, token: Option<Token>, next: Configuration) {
        let mut payload = Vec::new();
        next.encode(&mut payload);
        let bytes = (ENTRY_HEADER_BYTES + payload.len()) as u64;
        let entered = Some(Box::new(next.clone()));
        let index = self.append_own(token, EntryKind::CONFIGURATION, bytes, entered);
        self.enter_configuration(index, next);
    }
}

/// Checks everything about a wanted set of members that doesn't depend on their state. `goal` is
/// ordered.
fn check_goal(goal: &[MemberInfo], current: &Configuration) -> Result<(), ChangeRefusal> {
    for info in goal {
        if !matches!(info.standing, MemberRole::Voter | MemberRole::Learner) {
            return Err(ChangeRefusal::NoGoal(info.id));
        }
        if info.address.is_empty() || info.address.len() > usize::from(MAX_ADDRESS_BYTES) {
            return Err(ChangeRefusal::BadAddress(info.id));
        }
        match info.identity() {
            None if find(current.members(), info).is_none() => {
                return Err(ChangeRefusal::NoIncarnation(info.id));
            }
            Some(member) if current.was_removed(member) => {
                return Err(ChangeRefusal::UsedBefore(member));
            }
            _ => {}
        }
        for other in goal.iter().filter(|other| !std::ptr::eq(*other, info)) {
            if other.id == info.id {
                let is_same = other.incarnation == info.incarnation;
                if is_same || other.standing == info.standing {
                    return Err(ChangeRefusal::ListedTwice(info.id));
                }
            } else if other.address == info.address {
                return Err(ChangeRefusal::SameAddress(info.id, other.id));
            }
        }
    }
    let mut voters = goal.iter().filter(|info| info.standing == MemberRole::Voter);
    if !voters.any(|info| info.incarnation.is_some()) {
        return Err(ChangeRefusal::NoVoters);
    }
    Ok(())
}

/// The members of the prepared configuration, with which a change to `goal` begins. It has the same
/// voters as before.
fn prepared(current: &Configuration, goal: &[MemberInfo]) -> Vec<MemberInfo> {
    let mut members: Vec<MemberInfo> = Vec::with_capacity(goal.len());
    for member in current.members() {
        let goal = find(goal, member);
        let standing = match (member.standing.votes(), goal.map(|goal| goal.standing)) {
            (true, Some(MemberRole::Voter)) => MemberRole::Voter,
            (true, Some(_)) => MemberRole::Retiring,
            (true, None) => MemberRole::Leaving,
            (false, Some(MemberRole::Voter)) => MemberRole::Joining,
            (false, Some(_)) => MemberRole::Learner,
            (false, None) => continue,
        };
        let address = goal.map_or(&member.address, |goal| &goal.address).clone();
        members.push(MemberInfo { standing, address, ..member.clone() });
    }
    for new in goal.iter().filter(|goal| find(current.members(), goal).is_none()) {
        let standing = match new.standing {
            MemberRole::Voter => MemberRole::Joining,
            other => other,
        };
        members.push(MemberInfo { standing, ..new.clone() });
    }
    members
}

/// The members of the joint configuration that follows a prepared one.
fn joint(prepared: &[MemberInfo]) -> Vec<MemberInfo> {
    let entered = prepared.iter().map(|member| {
        let standing = match member.standing {
            MemberRole::Joining => MemberRole::Incoming,
            MemberRole::Leaving => MemberRole::Outgoing,
            MemberRole::Retiring => MemberRole::Demoted,
            other => other,
        };
        MemberInfo { standing, ..member.clone() }
    });
    entered.collect()
}

fn find<'a>(members: &'a [MemberInfo], wanted: &MemberInfo) -> Option<&'a MemberInfo> {
    members.iter().find(|member| (member.id, member.incarnation) == (wanted.id, wanted.incarnation))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft_model::Incarnation;

    use super::*;

    /// Up to eight nodes, each with one of two incarnations: a wanted set of members, or a
    /// configuration without a change.
    fn members() -> impl Strategy<Value = Vec<MemberInfo>> {
        let member = |id: u16| {
            (0..4_u8, 0..2_u128).prop_map(move |(standing, number)| {
                let standing = match standing {
                    0 | 1 => MemberRole::Voter,
                    2 => MemberRole::Learner,
                    _ => return None,
                };
                let id = NodeId::new(id).unwrap();
                let incarnation = Some(Incarnation(number));
                Some(MemberInfo {
                    id,
                    incarnation,
                    standing,
                    address: format!("host{id}:{number}"),
                })
            })
        };
        (1..9_u16)
            .map(member)
            .collect::<Vec<_>>()
            .prop_map(|members| members.into_iter().flatten().collect())
    }

    fn set(
        members: &[MemberInfo],
        votes: fn(MemberRole) -> bool,
    ) -> Vec<(NodeId, Option<Incarnation>)> {
        let voters = members.iter().filter(|member| votes(member.standing));
        let mut set: Vec<_> = voters.map(|member| (member.id, member.incarnation)).collect();
        set.sort_unstable();
        set
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2048))]

        #[test]
        fn each_step_changes_one_set_of_voters_and_the_last_is_what_was_asked_for(
            now in members(),
            goal in members(),
        ) {
            let both = [MemberRole::votes_in_outgoing, MemberRole::votes_in_incoming];
            let current = Configuration::new(now);
            let voters = set(current.members(), MemberRole::votes);
            let prepared = current.followed_by(prepared(&current, &goal));
            prop_assert!(!prepared.is_joint());
            for votes in both {
                prop_assert_eq!(set(prepared.members(), votes), voters.clone());
            }
            prop_assert_eq!(prepared.goal(), goal.clone());
            let joint = prepared.followed_by(joint(prepared.members()));
            prop_assert!(!joint.is_prepared());
            prop_assert_eq!(set(joint.members(), MemberRole::votes_in_outgoing), voters.clone());
            let to_be = set(&goal, MemberRole::votes);
            prop_assert_eq!(set(joint.members(), MemberRole::votes_in_incoming), to_be.clone());
            prop_assert_eq!(joint.is_joint(), voters != to_be);
            let over = joint.followed_by(joint.goal());
            prop_assert_eq!(over.members(), goal.as_slice());
            prop_assert!(!over.is_joint() && !over.is_prepared());
            let gone = current.members().iter().filter(|member| find(&goal, member).is_none());
            prop_assert_eq!(gone.count(), over.removed().len());
        }
    }
}
