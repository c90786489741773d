//! Majorities, computed independently of the nodes' own arithmetic.

use raft_model::{Configuration, MemberInfo, MemberRole};

/// Whether `has` is true for a majority of each set of voters.
pub(super) fn decides(configuration: &Configuration, has: impl Fn(&MemberInfo) -> bool) -> bool {
    let is_joint = configuration.members().iter().any(|member| {
        matches!(member.standing, MemberRole::Incoming | MemberRole::Outgoing | MemberRole::Demoted)
    });
    let before = |member: &&MemberInfo| {
        matches!(
            member.standing,
            MemberRole::Voter
                | MemberRole::Leaving
                | MemberRole::Retiring
                | MemberRole::Outgoing
                | MemberRole::Demoted
        )
    };
    let after =
        |member: &&MemberInfo| matches!(member.standing, MemberRole::Voter | MemberRole::Incoming);
    let majority = |voters: Vec<&MemberInfo>| {
        let count = voters.iter().filter(|member| has(member)).count();
        count > voters.len() / 2
    };
    majority(configuration.members().iter().filter(before).collect())
        && (!is_joint || majority(configuration.members().iter().filter(after).collect()))
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, NodeId};

    use super::*;

    fn members(roles: &[MemberRole]) -> Configuration {
        let member = |(role, number): (&MemberRole, u16)| MemberInfo {
            id: NodeId::new(number).unwrap(),
            incarnation: Some(Incarnation(number.into())),
            standing: *role,
            address: format!("host{number}:1"),
        };
        Configuration::new(roles.iter().zip(1..).map(member).collect())
    }

    fn decide(roles: &[MemberRole], ids: &[u16]) -> bool {
        decides(&members(roles), |member| ids.contains(&member.id.number()))
    }

    #[test]
    fn a_majority_of_the_only_voters_decides() {
        use MemberRole::{Joining, Learner, Leaving, Voter};
        let roles = [Voter, Voter, Leaving, Learner, Joining];
        assert!(decide(&roles, &[1, 3]));
        assert!(!decide(&roles, &[1, 4, 5]));
    }

    #[test]
    fn while_there_are_two_sets_each_of_them_decides() {
        use MemberRole::{Demoted, Incoming, Outgoing, Voter};
        let roles = [Voter, Outgoing, Demoted, Incoming, Incoming];
        assert!(decide(&roles, &[1, 2, 4]));
        assert!(!decide(&roles, &[1, 2, 3]), "one of the three that are to vote");
        assert!(!decide(&roles, &[1, 4, 5]), "one of the three that have voted");
    }
}
