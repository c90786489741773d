//! Quorum arithmetic, implemented independently of the code under test.

use raft_model::{Configuration, MemberInfo, MemberRole};

/// Whether `predicate` holds for a majority of each voter set. A joint configuration has an old and
/// a new set. `MemberRole` documents which roles vote in which.
pub(crate) fn is_quorum(
    configuration: &Configuration,
    predicate: impl Fn(&MemberInfo) -> bool,
) -> bool {
    let is_joint = configuration.members().iter().any(|member| {
        matches!(member.standing, MemberRole::Incoming | MemberRole::Outgoing | MemberRole::Demoted)
    });
    let is_old_voter = |member: &&MemberInfo| {
        matches!(
            member.standing,
            MemberRole::Voter
                | MemberRole::Leaving
                | MemberRole::Retiring
                | MemberRole::Outgoing
                | MemberRole::Demoted
        )
    };
    let is_new_voter =
        |member: &&MemberInfo| matches!(member.standing, MemberRole::Voter | MemberRole::Incoming);
    let has_majority = |voters: Vec<&MemberInfo>| {
        let count = voters.iter().filter(|member| predicate(member)).count();
        count > voters.len() / 2
    };
    has_majority(configuration.members().iter().filter(is_old_voter).collect())
        && (!is_joint
            || has_majority(configuration.members().iter().filter(is_new_voter).collect()))
}

#[cfg(test)]
mod tests {
    use raft_model::{Incarnation, NodeId};

    use super::*;

    fn build_configuration(roles: &[MemberRole]) -> Configuration {
        let member = |(role, id): (&MemberRole, u16)| MemberInfo {
            id: NodeId::new(id).unwrap(),
            incarnation: Some(Incarnation(id.into())),
            standing: *role,
            address: format!("host{id}:1"),
        };
        Configuration::new(roles.iter().zip(1..).map(member).collect())
    }

    fn ids_form_quorum(roles: &[MemberRole], ids: &[u16]) -> bool {
        is_quorum(&build_configuration(roles), |member| ids.contains(&member.id.number()))
    }

    #[test]
    fn simple_configuration_needs_majority_of_voters() {
        use MemberRole::{Joining, Learner, Leaving, Voter};
        let roles = [Voter, Voter, Leaving, Learner, Joining];
        assert!(ids_form_quorum(&roles, &[1, 3]));
        assert!(!ids_form_quorum(&roles, &[1, 4, 5]));
    }

    #[test]
    fn joint_configuration_needs_majority_of_both_sets() {
        use MemberRole::{Demoted, Incoming, Outgoing, Voter};
        let roles = [Voter, Outgoing, Demoted, Incoming, Incoming];
        assert!(ids_form_quorum(&roles, &[1, 2, 4]));
        assert!(!ids_form_quorum(&roles, &[1, 2, 3]), "only one of the three new voters");
        assert!(!ids_form_quorum(&roles, &[1, 4, 5]), "only one of the three old voters");
    }
}
