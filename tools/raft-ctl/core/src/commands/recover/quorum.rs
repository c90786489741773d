//! Majorities: of the voters, or of both sets of voters in a joint configuration.

use raft_model::{Configuration, Member, MemberInfo};

/// Whether the members that `are_there` could have committed entries by themselves, as a majority
/// of each set. A vacancy counts as a voter that is absent.
pub(super) fn decides(members: &Configuration, are_there: impl Fn(Member) -> bool) -> bool {
    halves(members).into_iter().all(|half| is_majority(&half, &are_there))
}

/// Whether they are a majority of at least one set. That may have been enough if the joint
/// configuration wasn't committed.
pub(super) fn may_have_decided(
    members: &Configuration,
    are_there: impl Fn(Member) -> bool,
) -> bool {
    halves(members).into_iter().any(|half| is_majority(&half, &are_there))
}

fn is_majority(half: &[&MemberInfo], are_there: &impl Fn(Member) -> bool) -> bool {
    let there = half.iter().filter(|member| member.identity().is_some_and(are_there)).count();
    there > half.len() / 2
}

fn halves(configuration: &Configuration) -> [Vec<&MemberInfo>; 2] {
    let members = || configuration.members().iter();
    [
        members().filter(|member| member.standing.votes_in_outgoing()).collect(),
        members().filter(|member| member.standing.votes_in_incoming()).collect(),
    ]
}

#[cfg(test)]
mod tests {
    use raft_model::MemberRole::{self, Incoming, Learner, Outgoing, Voter};
    use raft_model::{Incarnation, NodeId};

    use super::*;

    fn members(roles: &[MemberRole]) -> Configuration {
        let member = |(at, role): (usize, &MemberRole)| MemberInfo {
            id: NodeId::new(at as u16 + 1).unwrap(),
            incarnation: Some(Incarnation(at as u128 + 1)),
            standing: *role,
            address: String::new(),
        };
        Configuration::new(roles.iter().enumerate().map(member).collect())
    }

    #[test]
    fn half_is_no_majority_and_learners_count_for_nothing() {
        let four = members(&[Voter; 4]);
        assert!(!decides(&four, |member| member.id.number() <= 2));
        assert!(decides(&four, |member| member.id.number() <= 3));
        let with_learner = members(&[Voter, Learner, Learner]);
        assert!(decides(&with_learner, |member| member.id.number() == 1));
        assert!(!decides(&with_learner, |member| member.id.number() > 1));
    }

    #[test]
    fn of_a_joint_configuration_both_sets_decide_and_each_alone_may_have() {
        let joint = members(&[Voter, Outgoing, Outgoing, Incoming, Incoming]);
        let old = |member: Member| member.id.number() <= 3;
        assert!(!decides(&joint, old) && may_have_decided(&joint, old));
        assert!(decides(&joint, |member| [1, 2, 4].contains(&member.id.number())));
        assert!(!may_have_decided(&joint, |member| member.id.number() == 1));
    }
}
