//! Majorities: of one set of voters, or of two while a configuration is joint (paper, section 6).

use raft_model::{Configuration, MAX_MEMBERS, Member};

/// The voters of a configuration, prepared for counting.
///
/// A vacancy counts towards the size of its set, but never towards a majority. A set without voters
/// has no majority.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Voters {
    outgoing: Vec<Option<Member>>,
    /// Present only while the configuration is joint.
    incoming: Option<Vec<Option<Member>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tally {
    Won,
    Lost,
    Open,
}

/// Whether `holds` is true for a quorum of this configuration.
pub fn is_quorum(configuration: &Configuration, holds: impl Fn(Member) -> bool) -> bool {
    Voters::new(configuration).agree(holds)
}

impl Voters {
    pub(super) fn new(configuration: &Configuration) -> Voters {
        let set = |counts: fn(&raft_model::MemberInfo) -> bool| -> Vec<Option<Member>> {
            let members = configuration.members().iter();
            members.filter(|member| counts(member)).map(|member| member.identity()).collect()
        };
        let outgoing = set(|member| member.standing.votes_in_outgoing());
        let incoming =
            configuration.is_joint().then(|| set(|member| member.standing.votes_in_incoming()));
        Voters { outgoing, incoming }
    }

    pub(super) fn contains(&self, member: Member) -> bool {
        self.sets().any(|set| set.contains(&Some(member)))
    }

    /// The highest value that a majority of each set has reached. `value_of` gives the value of one
    /// voter. `lowest` is the value of a vacancy, and the result for an empty set.
    pub(super) fn reached<L: Copy + Ord>(&self, lowest: L, value_of: impl Fn(Member) -> L) -> L {
        let reached = self.sets().map(|set| {
            let mut values = [lowest; MAX_MEMBERS as usize];
            let values = &mut values[..set.len()];
            for (slot, voter) in values.iter_mut().zip(set) {
                *slot = voter.map_or(lowest, &value_of);
            }
            values.sort_unstable_by(|one, other| other.cmp(one));
            // In descending order, the values up to this one are the smallest majority.
            values.get(set.len() / 2).copied().unwrap_or(lowest)
        });
        reached.min().unwrap_or(lowest)
    }

    /// Whether `holds` is true for a majority of each set.
    pub(super) fn agree(&self, holds: impl Fn(Member) -> bool) -> bool {
        self.reached(false, holds)
    }

    /// The state of a vote. `vote` gives the answer of a voter, if it has answered.
    pub(super) fn tally(&self, vote: impl Fn(Member) -> Option<bool>) -> Tally {
        if self.agree(|voter| vote(voter) == Some(true)) {
            Tally::Won
        } else if self.agree(|voter| vote(voter) != Some(false)) {
            Tally::Open
        } else {
            Tally::Lost
        }
    }

    fn sets(&self) -> impl Iterator<Item = &Vec<Option<Member>>> {
        std::iter::once(&self.outgoing).chain(&self.incoming)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use raft_model::{Incarnation, MemberInfo, MemberRole, NodeId};

    use super::*;

    fn member_info(id: u16, vacant: bool, standing: MemberRole) -> MemberInfo {
        let incarnation = (!vacant).then_some(Incarnation(u128::from(id)));
        MemberInfo { id: NodeId::new(id).unwrap(), incarnation, standing, address: String::new() }
    }

    fn member(id: u16) -> Member {
        Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(u128::from(id)) }
    }

    /// Up to nine members: the role of each, whether it is vacant, and its value.
    fn members() -> impl Strategy<Value = Vec<(usize, bool, u64)>> {
        prop::collection::vec((0..8_usize, prop::bool::weighted(0.2), 0..6_u64), 0..10)
    }

    fn build(members: &[(usize, bool, u64)]) -> (Configuration, BTreeMap<Member, u64>) {
        let made = members
            .iter()
            .zip(1..)
            .map(|(&(role, vacant, _), id)| member_info(id, vacant, MemberRole::ALL[role]));
        let values = members.iter().zip(1..).map(|(&(_, _, value), id)| (member(id), value));
        (Configuration::new(made.collect()), values.collect())
    }

    /// The majority rule as in the paper: more than half of each set, one set after the other.
    fn majority(configuration: &Configuration, holds: &dyn Fn(Member) -> bool) -> bool {
        let more_than_half = |counts: &dyn Fn(&MemberInfo) -> bool| {
            let set: Vec<&MemberInfo> =
                configuration.members().iter().filter(|member| counts(member)).collect();
            let holding = set.iter().filter(|member| member.identity().is_some_and(holds)).count();
            holding * 2 > set.len()
        };
        more_than_half(&|member| member.standing.votes_in_outgoing())
            && more_than_half(&|member| member.standing.votes_in_incoming())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        #[test]
        fn what_is_reached_is_what_trying_every_index_finds(members in members()) {
            let (configuration, values) = build(&members);
            let expected = (0..6)
                .filter(|&tried| majority(&configuration, &|member| values[&member] >= tried))
                .max()
                .unwrap_or(0);
            let reached = Voters::new(&configuration).reached(0, |member| values[&member]);
            prop_assert_eq!(reached, expected);
        }

        #[test]
        fn a_vote_is_lost_exactly_when_no_further_answers_could_win_it(members in members()) {
            let (configuration, values) = build(&members);
            // Values 0 and 1 mean granted, 2 and 3 refused, others no answer yet.
            let vote = |member: Member| match values[&member] {
                0 | 1 => Some(true),
                2 | 3 => Some(false),
                _ => None,
            };
            let expected = if majority(&configuration, &|member| vote(member) == Some(true)) {
                Tally::Won
            } else if majority(&configuration, &|member| vote(member) != Some(false)) {
                Tally::Open
            } else {
                Tally::Lost
            };
            prop_assert_eq!(Voters::new(&configuration).tally(vote), expected);
        }
    }

    #[test]
    fn an_empty_configuration_has_no_majority() {
        let voters = Voters::new(&Configuration::default());
        assert_eq!(voters.reached(0, |_| 9), 0);
        assert!(!voters.agree(|_| true));
        assert_eq!(voters.tally(|_| Some(true)), Tally::Lost);
    }

    #[test]
    fn vacancies_count_in_the_size_only() {
        let members = [(1, false), (2, false), (3, true), (4, true)];
        let members = members
            .iter()
            .map(|&(id, vacant)| member_info(id, vacant, MemberRole::Voter))
            .collect();
        let voters = Voters::new(&Configuration::new(members));
        assert!(!voters.agree(|_| true), "two present of four are no majority");
    }

    #[test]
    fn a_joint_configuration_needs_both_majorities() {
        let members = vec![
            member_info(1, false, MemberRole::Voter),
            member_info(2, false, MemberRole::Outgoing),
            member_info(3, false, MemberRole::Demoted),
            member_info(4, false, MemberRole::Incoming),
            member_info(5, false, MemberRole::Incoming),
        ];
        let voters = Voters::new(&Configuration::new(members));
        let ids = |ids: &'static [u16]| move |member: Member| ids.contains(&member.id.number());
        assert!(!voters.agree(ids(&[1, 2, 3])));
        assert!(!voters.agree(ids(&[1, 4, 5])));
        assert!(voters.agree(ids(&[1, 2, 4])));
        assert!(voters.agree(ids(&[2, 3, 4, 5])));
    }
}
