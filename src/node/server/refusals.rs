//! Which nodes refuse this one to protect the data, and whether they are enough for it to exit.

use std::collections::BTreeMap;

use crate::model::NodeId;

/// The latest refusals, and which leaders the other nodes follow.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The nodes that refuse this one, and why.
    texts: BTreeMap<NodeId, String>,
    /// The leader of each node.
    leaders: BTreeMap<NodeId, NodeId>,
}

impl Refusals {
    pub(super) fn refused(&mut self, by: NodeId, text: &str) {
        self.texts.insert(by, text.to_owned());
    }

    pub(super) fn accepted(&mut self, by: NodeId) {
        self.texts.remove(&by);
    }

    pub(super) fn follows(&mut self, node: NodeId, leader: NodeId) {
        self.leaders.insert(node, leader);
    }

    /// Forgets which leader a disconnected node followed.
    pub(super) fn is_gone(&mut self, node: NodeId) {
        self.leaders.remove(&node);
    }

    /// Forgets all refusals, since this node has become a member.
    pub(super) fn forget(&mut self) {
        self.texts.clear();
    }

    /// Returns one of the refusals if more than half of `voters` refuse this node. If this node has
    /// no leader, the followers of a leader that refuses it count as refusing: under that leader
    /// this node can't take part, and only an operator can change that.
    pub(super) fn by_most(&self, voters: &[NodeId], is_led: bool) -> Option<(NodeId, &str)> {
        let refusal = |voter: &NodeId| {
            let leader = self.leaders.get(voter).filter(|_| !is_led);
            let refused = |by: &NodeId| self.texts.get(by).map(|text| (*by, text.as_str()));
            refused(voter).or_else(|| leader.and_then(refused))
        };
        let refusing = voters.iter().filter(|voter| refusal(voter).is_some()).count();
        let is_enough = refusing > voters.len() / 2;
        voters.iter().find_map(refusal).filter(|_| is_enough)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: impl IntoIterator<Item = u16>) -> Vec<NodeId> {
        numbers.into_iter().map(|number| NodeId::new(number).unwrap()).collect()
    }

    #[test]
    fn most_voters_hold_a_node_back_and_fewer_do_not() {
        let (all, mut refusals) = (ids(1..=5), Refusals::default());
        refusals.refused(all[0], "one");
        refusals.refused(all[2], "three");
        assert_eq!(refusals.by_most(&all, false), None);
        refusals.refused(all[3], "four");
        assert_eq!(refusals.by_most(&all, false), Some((all[0], "one")));
        refusals.accepted(all[2]);
        assert_eq!(refusals.by_most(&all, false), None);
        assert_eq!(refusals.by_most(&all[2..4], false), None, "half of them aren't most");
    }

    #[test]
    fn who_follows_a_leader_that_refuses_counts_where_the_node_has_none() {
        let (all, mut refusals) = (ids(1..=5), Refusals::default());
        refusals.refused(all[3], "a copy");
        refusals.follows(all[0], all[3]);
        assert_eq!(refusals.by_most(&all, false), None);
        refusals.follows(all[1], all[3]);
        assert_eq!(refusals.by_most(&all, false), Some((all[3], "a copy")));
        assert_eq!(refusals.by_most(&all, true), None);
        refusals.follows(all[1], all[2]);
        assert_eq!(refusals.by_most(&all, false), None, "that one lets it in");
        refusals.follows(all[1], all[3]);
        refusals.is_gone(all[1]);
        assert_eq!(refusals.by_most(&all, false), None);
    }
}
