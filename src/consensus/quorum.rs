//! Quorum calculations: a majority of one voter set, or of both sets in a joint configuration
//! (paper, section 6).

use std::fmt;

use raft_model::{Configuration, MAX_MEMBERS, Member};

/// The voter sets of a configuration.
///
/// A vacancy (`None`, an initial member that hasn't joined yet) counts towards the size of its set,
/// but never towards a majority. An empty set has no majority.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct VoterSets {
    /// The only voter set, or the old one (C_old) while the configuration is joint.
    outgoing: Vec<Option<Member>>,
    /// The new voter set (C_new). Present only while the configuration is joint.
    incoming: Option<Vec<Option<Member>>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum VoteResult {
    Won,
    Lost,
    Pending,
}

/// Whether `predicate` is true for a quorum of this configuration.
pub fn is_quorum(configuration: &Configuration, predicate: impl Fn(Member) -> bool) -> bool {
    VoterSets::new(configuration).has_quorum(predicate)
}

/// How many voters of each set meet some condition. It displays as `3 of 5`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoterCount {
    /// The count and the size of each voter set.
    sets: Vec<(usize, usize)>,
}

impl VoterCount {
    /// Counts the voters for which `predicate` is true.
    pub fn new(configuration: &Configuration, predicate: impl Fn(Member) -> bool) -> VoterCount {
        let count = |set: &Vec<Option<Member>>| {
            (set.iter().flatten().filter(|voter| predicate(**voter)).count(), set.len())
        };
        VoterCount { sets: VoterSets::new(configuration).sets().map(count).collect() }
    }

    /// Formats the majority of each set: `3`, or `2 and 3`.
    #[must_use]
    pub fn format_majority(&self) -> String {
        let majorities = self.sets.iter().map(|(_, size)| (size / 2 + 1).to_string());
        majorities.collect::<Vec<_>>().join(" and ")
    }
}

impl fmt::Display for VoterCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels = if self.sets.len() == 1 { ["", ""] } else { [" old and ", " new"] };
        let mut sets = self.sets.iter().zip(labels);
        sets.try_for_each(|((count, size), label)| write!(f, "{count} of {size}{label}"))
    }
}

impl VoterSets {
    pub(super) fn new(configuration: &Configuration) -> VoterSets {
        let collect_set = |is_in_set: fn(&raft_model::MemberInfo) -> bool| -> Vec<Option<Member>> {
            let members = configuration.members().iter();
            members.filter(|member| is_in_set(member)).map(|member| member.identity()).collect()
        };
        let outgoing = collect_set(|member| member.standing.votes_in_outgoing());
        let incoming = configuration
            .is_joint()
            .then(|| collect_set(|member| member.standing.votes_in_incoming()));
        VoterSets { outgoing, incoming }
    }

    pub(super) fn contains(&self, member: Member) -> bool {
        self.sets().any(|set| set.contains(&Some(member)))
    }

    /// The highest value that a majority of each set has reached, such as the commit index for
    /// match indexes. `min_value` is the value of a vacancy, and the result for an empty set.
    pub(super) fn quorum_value<T: Copy + Ord>(
        &self,
        min_value: T,
        voter_value: impl Fn(Member) -> T,
    ) -> T {
        let majority_values = self.sets().map(|set| {
            let mut values = [min_value; MAX_MEMBERS as usize];
            let values = &mut values[..set.len()];
            for (slot, voter) in values.iter_mut().zip(set) {
                *slot = voter.map_or(min_value, &voter_value);
            }
            values.sort_unstable_by(|a, b| b.cmp(a));
            // In descending order, the values up to this one are the smallest majority.
            values.get(set.len() / 2).copied().unwrap_or(min_value)
        });
        majority_values.min().unwrap_or(min_value)
    }

    /// Whether `predicate` is true for a majority of each set.
    pub(super) fn has_quorum(&self, predicate: impl Fn(Member) -> bool) -> bool {
        // Since `false < true`, a majority reaches `true` exactly if the predicate holds for it.
        self.quorum_value(false, predicate)
    }

    /// Tallies an election. `vote` returns whether a voter granted its vote, or `None` if it hasn't
    /// responded.
    pub(super) fn vote_result(&self, vote: impl Fn(Member) -> Option<bool>) -> VoteResult {
        if self.has_quorum(|voter| vote(voter) == Some(true)) {
            VoteResult::Won
        } else if self.has_quorum(|voter| vote(voter) != Some(false)) {
            VoteResult::Pending
        } else {
            VoteResult::Lost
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

    fn member_info(id: u16, is_vacant: bool, role: MemberRole) -> MemberInfo {
        let incarnation = (!is_vacant).then_some(Incarnation(u128::from(id)));
        MemberInfo {
            id: NodeId::new(id).unwrap(),
            incarnation,
            standing: role,
            address: String::new(),
        }
    }

    fn member(id: u16) -> Member {
        Member { id: NodeId::new(id).unwrap(), incarnation: Incarnation(u128::from(id)) }
    }

    #[test]
    fn voter_count_lists_both_sets_of_a_joint_configuration() {
        use MemberRole::{Incoming, Learner, Outgoing, Voter};
        let roles = [Outgoing, Voter, Voter, Incoming, Incoming, Learner];
        let members = (1..).zip(roles).map(|(id, role)| member_info(id, id == 5, role));
        let count =
            VoterCount::new(&Configuration::new(members.collect()), |voter| voter != member(1));
        assert_eq!(count.to_string(), "2 of 3 old and 3 of 4 new");
        assert_eq!(count.format_majority(), "2 and 3");
    }

    /// Up to nine members, each as (index into `MemberRole::ALL`, whether it is vacant, value).
    fn arb_members() -> impl Strategy<Value = Vec<(usize, bool, u64)>> {
        prop::collection::vec((0..8_usize, prop::bool::weighted(0.2), 0..6_u64), 0..10)
    }

    fn build_configuration(
        members: &[(usize, bool, u64)],
    ) -> (Configuration, BTreeMap<Member, u64>) {
        let infos = members
            .iter()
            .zip(1..)
            .map(|(&(role, is_vacant, _), id)| member_info(id, is_vacant, MemberRole::ALL[role]));
        let values = members.iter().zip(1..).map(|(&(_, _, value), id)| (member(id), value));
        (Configuration::new(infos.collect()), values.collect())
    }

    /// A direct implementation of the paper's rule: more than half of each set.
    fn reference_has_quorum(
        configuration: &Configuration,
        predicate: &dyn Fn(Member) -> bool,
    ) -> bool {
        let more_than_half = |is_in_set: &dyn Fn(&MemberInfo) -> bool| {
            let set: Vec<&MemberInfo> =
                configuration.members().iter().filter(|member| is_in_set(member)).collect();
            let matching_count =
                set.iter().filter(|member| member.identity().is_some_and(predicate)).count();
            matching_count * 2 > set.len()
        };
        more_than_half(&|member| member.standing.votes_in_outgoing())
            && more_than_half(&|member| member.standing.votes_in_incoming())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        #[test]
        fn quorum_value_matches_brute_force(members in arb_members()) {
            let (configuration, values) = build_configuration(&members);
            let expected = (0..6)
                .filter(|&index| reference_has_quorum(&configuration, &|member| values[&member] >= index))
                .max()
                .unwrap_or(0);
            let actual = VoterSets::new(&configuration).quorum_value(0, |member| values[&member]);
            prop_assert_eq!(actual, expected);
        }

        #[test]
        fn vote_is_lost_exactly_when_remaining_responses_cannot_win_it(members in arb_members()) {
            let (configuration, values) = build_configuration(&members);
            // Values 0 and 1 mean granted, 2 and 3 rejected, and the rest no response yet.
            let vote = |member: Member| match values[&member] {
                0 | 1 => Some(true),
                2 | 3 => Some(false),
                _ => None,
            };
            let expected = if reference_has_quorum(&configuration, &|member| vote(member) == Some(true)) {
                VoteResult::Won
            } else if reference_has_quorum(&configuration, &|member| vote(member) != Some(false)) {
                VoteResult::Pending
            } else {
                VoteResult::Lost
            };
            prop_assert_eq!(VoterSets::new(&configuration).vote_result(vote), expected);
        }
    }

    #[test]
    fn an_empty_configuration_has_no_majority() {
        let voters = VoterSets::new(&Configuration::default());
        assert_eq!(voters.quorum_value(0, |_| 9), 0);
        assert!(!voters.has_quorum(|_| true));
        assert_eq!(voters.vote_result(|_| Some(true)), VoteResult::Lost);
    }

    #[test]
    fn vacancies_count_only_towards_set_size() {
        let members = [(1, false), (2, false), (3, true), (4, true)];
        let members = members
            .iter()
            .map(|&(id, is_vacant)| member_info(id, is_vacant, MemberRole::Voter))
            .collect();
        let voters = VoterSets::new(&Configuration::new(members));
        assert!(!voters.has_quorum(|_| true), "two of four voters are not a majority");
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
        let voters = VoterSets::new(&Configuration::new(members));
        let is_one_of =
            |ids: &'static [u16]| move |member: Member| ids.contains(&member.id.number());
        assert!(!voters.has_quorum(is_one_of(&[1, 2, 3])));
        assert!(!voters.has_quorum(is_one_of(&[1, 4, 5])));
        assert!(voters.has_quorum(is_one_of(&[1, 2, 4])));
        assert!(voters.has_quorum(is_one_of(&[2, 3, 4, 5])));
    }
}
