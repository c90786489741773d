//! Quorum checks for simple and joint configurations.

use raft_model::{Configuration, Member, MemberInfo};

/// Whether the members selected by `is_present` are a majority of each voter set, and so could
/// commit entries on their own. A vacancy counts as an absent voter.
pub(super) fn is_quorum(
    configuration: &Configuration,
    is_present: impl Fn(Member) -> bool,
) -> bool {
    voter_sets(configuration).into_iter().all(|voters| is_majority(&voters, &is_present))
}

/// Whether the members selected by `is_present` are a majority of at least one voter set. That may
/// have been enough if the joint configuration wasn't committed.
pub(super) fn may_have_committed(
    configuration: &Configuration,
    is_present: impl Fn(Member) -> bool,
) -> bool {
    voter_sets(configuration).into_iter().any(|voters| is_majority(&voters, &is_present))
}

fn is_majority(voters: &[&MemberInfo], is_present: &impl Fn(Member) -> bool) -> bool {
    let present_count =
        voters.iter().filter(|member| member.identity().is_some_and(is_present)).count();
    present_count > voters.len() / 2
}

/// Returns the outgoing and incoming voters, which are the same unless the configuration is joint.
fn voter_sets(configuration: &Configuration) -> [Vec<&MemberInfo>; 2] {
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

    fn configuration(roles: &[MemberRole]) -> Configuration {
        let member = |(i, role): (usize, &MemberRole)| MemberInfo {
            id: NodeId::new(i as u16 + 1).unwrap(),
            incarnation: Some(Incarnation(i as u128 + 1)),
            standing: *role,
            address: String::new(),
        };
        Configuration::new(roles.iter().enumerate().map(member).collect())
    }

    #[test]
    fn quorum_needs_strict_majority_and_ignores_learners() {
        let four_voters = configuration(&[Voter; 4]);
        assert!(!is_quorum(&four_voters, |member| member.id.number() <= 2));
        assert!(is_quorum(&four_voters, |member| member.id.number() <= 3));
        let with_learner = configuration(&[Voter, Learner, Learner]);
        assert!(is_quorum(&with_learner, |member| member.id.number() == 1));
        assert!(!is_quorum(&with_learner, |member| member.id.number() > 1));
    }

    #[test]
    fn joint_quorum_needs_both_sets_but_either_may_have_committed() {
        let joint = configuration(&[Voter, Outgoing, Outgoing, Incoming, Incoming]);
        let is_old_voter = |member: Member| member.id.number() <= 3;
        assert!(!is_quorum(&joint, is_old_voter) && may_have_committed(&joint, is_old_voter));
        assert!(is_quorum(&joint, |member| [1, 2, 4].contains(&member.id.number())));
        assert!(!may_have_committed(&joint, |member| member.id.number() == 1));
    }
}
