//! Checks Raft's safety properties after each step of an *exploration* (a run of the model
//! checker), and tracks the history that these checks need.

use raft_model::Index;

use super::event::{LIMIT_KIND_COUNT, LimitKind};
use super::node_states::{NodeView, ReadOutcome};
use super::packed_log::PackedLog;

/// The highest term that an exploration can reach.
pub(super) const MAX_TERM: usize = 7;

/// The maximum number of reads in an exploration.
pub(super) const MAX_READS: usize = 2;

/// A summary of the path that led to a cluster state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(super) struct SafetyHistory {
    /// All entries that were ever committed.
    committed: PackedLog,
    /// For each term, the highest index that was newly committed in that term.
    commit_index_by_term: [u8; MAX_TERM + 1],
    /// The id of each term's leader, or 0 if the term had none.
    leader_by_term: [u8; MAX_TERM + 1],
    /// The number of events so far, for each kind that the exploration limits, such as crashes or
    /// reads.
    event_counts: [u8; LIMIT_KIND_COUNT],
    /// Indexed by `read id - 1`.
    reads: [ReadStatus; MAX_READS],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
enum ReadStatus {
    #[default]
    NotRequested,
    /// Holds the commit index at the time of the request. The read must include that entry.
    Pending(u8),
    Completed,
}

impl SafetyHistory {
    /// Derives the history before the exploration from the initial node states.
    pub(super) fn from_nodes(nodes: &[&NodeView]) -> SafetyHistory {
        let mut history = SafetyHistory::default();
        for node in nodes {
            let committed = node.log.prefix(node.commit_index);
            if committed.starts_with(history.committed) {
                history.committed = committed;
                history.commit_index_by_term[node.term.0 as usize] = node.commit_index.0 as u8;
            }
            if node.is_leader {
                history.leader_by_term[node.term.0 as usize] = node.node_index + 1;
            }
        }
        history
    }

    /// Returns the number of events of this kind so far.
    pub(super) const fn event_count(&self, kind: LimitKind) -> u8 {
        self.event_counts[kind as usize]
    }

    /// Counts an event. For a read, also records the current commit index, which the read must
    /// include.
    pub(super) fn record_event(&mut self, kind: LimitKind) {
        if kind == LimitKind::Read {
            self.reads[usize::from(self.event_count(kind))] =
                ReadStatus::Pending(self.committed.last_index().0 as u8);
        }
        self.event_counts[kind as usize] += 1;
    }

    /// Checks that each completed read includes all entries that were committed before it was
    /// requested.
    pub(super) fn check_read_outcomes(&mut self, outcomes: &[ReadOutcome]) -> Result<(), String> {
        for (read_id, read_index) in outcomes {
            let read = &mut self.reads[usize::from(*read_id) - 1];
            let previous = std::mem::replace(read, ReadStatus::Completed);
            if let (ReadStatus::Pending(commit_index), Some(read_index)) = (previous, read_index)
                && read_index.0 < commit_index.into()
            {
                return Err(format!(
                    "a read was served at entry {read_index}, although entry {commit_index} was \
                     committed before the client requested it"
                ));
            }
        }
        Ok(())
    }

    /// Checks the cluster after one node has stepped from the state `before` to `after`. `nodes`
    /// holds all nodes after the step.
    pub(super) fn check_step(
        &mut self,
        before: &NodeView,
        after: &NodeView,
        nodes: &[&NodeView],
    ) -> Result<(), String> {
        let node_id = after.node_index + 1;
        if after.log != before.log
            && let Some(other) =
                nodes.iter().find(|other| !after.log.satisfies_log_matching(other.log))
        {
            let other = other.node_index + 1;
            return Err(format!(
                "the logs of nodes {node_id} and {other} differ before a common entry"
            ));
        }
        if after.is_leader && !(before.is_leader && before.term == after.term) {
            let leader = &mut self.leader_by_term[after.term.0 as usize];
            if *leader != 0 && *leader != node_id {
                return Err(format!("nodes {leader} and {node_id} both lead term {}", after.term));
            }
            *leader = node_id;
            // Leader Completeness: a new leader holds all entries committed in earlier terms.
            let earlier_commit = self.commit_index_by_term[..after.term.0 as usize].iter().max();
            let committed_earlier = earlier_commit.map_or(PackedLog::default(), |last_index| {
                self.committed.prefix(Index((*last_index).into()))
            });
            if !after.log.starts_with(committed_earlier) {
                return Err(format!(
                    "node {node_id} leads term {} without an entry that was committed before",
                    after.term
                ));
            }
        }
        if after.commit_index > before.commit_index {
            self.check_commit(before, after, nodes)
        } else {
            Ok(())
        }
    }

    /// Checks and records that a node's commit index has advanced.
    fn check_commit(
        &mut self,
        before: &NodeView,
        after: &NodeView,
        nodes: &[&NodeView],
    ) -> Result<(), String> {
        let (node_id, commit_index) = (after.node_index + 1, after.commit_index);
        let prefix = after.log.prefix(commit_index);
        if self.committed.starts_with(prefix) {
            return Ok(());
        }
        if !prefix.starts_with(self.committed) {
            return Err(format!(
                "node {node_id} commits entries up to {commit_index} that conflict with entries \
                 committed before"
            ));
        }
        // The entries must be durable on a majority of both the outgoing and the incoming voters.
        // The masks have one bit per node.
        let holders = nodes.iter().filter(|node| node.durable_log.starts_with(prefix));
        let holder_mask = holders.fold(0_u8, |mask, node| mask | 1 << node.node_index);
        for voter_mask in before.voter_masks {
            if (holder_mask & voter_mask).count_ones() * 2 <= voter_mask.count_ones() {
                return Err(format!(
                    "node {node_id} commits entry {commit_index} without a quorum of disks"
                ));
            }
        }
        let later_leader = nodes
            .iter()
            .find(|node| node.is_leader && node.term > after.term && !node.log.starts_with(prefix));
        if let Some(later_leader) = later_leader {
            let (leader, term) = (later_leader.node_index + 1, later_leader.term);
            return Err(format!(
                "node {node_id} commits entry {commit_index}, which the leader of term {term}, \
                 node {leader}, lacks"
            ));
        }
        self.committed = prefix;
        self.commit_index_by_term[after.term.0 as usize] = commit_index.0 as u8;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{LogId, Term};

    use super::*;

    /// Creates the view of one of three voters. `log` holds the term of each entry, all durable.
    fn node_view(
        node_index: u8,
        term: u64,
        is_leader: bool,
        log: &[u64],
        commit_index: u64,
    ) -> NodeView {
        let ids = log.iter().zip(1..).map(|(term, index)| LogId::new(Term(*term), Index(index)));
        let log = PackedLog::new(ids);
        let (term, commit_index, voter_masks) = (Term(term), Index(commit_index), [0b111; 2]);
        NodeView { node_index, term, is_leader, log, durable_log: log, commit_index, voter_masks }
    }

    fn check_step(
        history: &mut SafetyHistory,
        before: &NodeView,
        nodes: &[NodeView],
    ) -> Result<(), String> {
        history.check_step(
            before,
            &nodes[usize::from(before.node_index)],
            &nodes.iter().collect::<Vec<_>>(),
        )
    }

    #[test]
    fn detects_second_leader_in_term_after_first_stepped_down() {
        let mut history = SafetyHistory::default();
        let followers = [0, 1, 2].map(|node_index| node_view(node_index, 1, false, &[0], 0));
        let mut first = followers;
        first[0] = node_view(0, 1, true, &[0, 1], 0);
        assert_eq!(check_step(&mut history, &followers[0], &first), Ok(()));
        let mut second = followers;
        second[2] = node_view(2, 1, true, &[0, 1], 0);
        let violation = check_step(&mut history, &followers[2], &second).unwrap_err();
        assert_eq!(violation, "nodes 1 and 3 both lead term 1");
    }

    #[test]
    fn committed_entries_must_be_durable_on_quorum_and_never_lost() {
        let mut history = SafetyHistory::default();
        let mut nodes =
            [0, 1, 2].map(|node_index| node_view(node_index, 1, node_index == 0, &[0, 1, 1], 0));
        (nodes[1].durable_log, nodes[2].durable_log) = (PackedLog::default(), PackedLog::default());
        let before = nodes[0];
        nodes[0].commit_index = Index(3);
        let violation = check_step(&mut history.clone(), &before, &nodes).unwrap_err();
        assert_eq!(violation, "node 1 commits entry 3 without a quorum of disks");
        nodes[1].durable_log = nodes[1].log;
        assert_eq!(check_step(&mut history, &before, &nodes), Ok(()));
        let follower = node_view(2, 2, false, &[0, 1], 0);
        nodes[2] = node_view(2, 2, true, &[0, 1, 2], 0);
        let violation = check_step(&mut history.clone(), &follower, &nodes).unwrap_err();
        assert_eq!(violation, "node 3 leads term 2 without an entry that was committed before");
        nodes[2] = node_view(2, 2, false, &[0, 1, 2], 3);
        let violation = check_step(&mut history, &follower, &nodes).unwrap_err();
        assert_eq!(
            violation,
            "node 3 commits entries up to 3 that conflict with entries committed before"
        );
    }

    #[test]
    fn read_must_include_entries_committed_before_it() {
        let mut history = SafetyHistory::from_nodes(&[&node_view(0, 1, true, &[0, 1, 1], 3)]);
        history.record_event(LimitKind::Read);
        assert_eq!(history.clone().check_read_outcomes(&[(1, Some(Index(3)))]), Ok(()));
        assert_eq!(history.clone().check_read_outcomes(&[(1, None)]), Ok(()));
        assert!(
            history.check_read_outcomes(&[(1, Some(Index(2)))]).unwrap_err().contains("entry 3")
        );
    }
}
