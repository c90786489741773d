//! Tests of a core that starts with a stored commit.

use raft_model::AppendEntries;

use super::*;

/// A node with entries of the terms 1, 2, 2, which had stored this entry as committed.
fn restarted_node(term: u64, index: u64) -> TestNode {
    let mut node = TestNode::with_log(Config::new(member(1)), &[1, 2, 2]);
    node.raft.restore_commit(LogId::new(Term(term), Index(index)));
    node.handle(Input::Tick);
    node
}

#[test]
fn stored_commit_is_applied_only_if_the_log_holds_that_entry() {
    for ((term, index), expected) in
        [((2, 2), Some(2)), ((2, 3), Some(3)), ((3, 2), None), ((2, 4), None), ((3, 4), None)]
    {
        let applied = restarted_node(term, index).outputs.iter().find_map(|output| match output {
            Output::Apply(range) => Some(range.last.0),
            _ => None,
        });
        assert_eq!(applied, expected, "entry {index} of term {term}");
    }
}

/// Fork detection compares a leader's entries with the committed ones until then.
#[test]
fn stored_commit_counts_for_the_term_only_once_it_has_matched_the_leader() {
    let mut node = restarted_node(2, 3);
    node.receive(2, 2, heartbeat(3));
    assert!(!node.raft.has_committed_in_term());
    let (prev, commit) = (LogId::new(Term(2), Index(3)), Index(3));
    node.receive(2, 2, MessageBody::Append(AppendEntries { prev, commit, batch: None }));
    assert!(node.raft.has_committed_in_term());
}
