//! Entries that the leader holds for a commit group.

use raft_model::{AppendEntries, AppendEntriesReply, EntryKind};

use super::leadership_transfer::leader;
use super::*;
use crate::RequestToken;

impl TestNode {
    /// Appends an entry without polling.
    fn append_one(&mut self) {
        let mut permit = self.raft.start_run(self.now).unwrap();
        self.raft.append(&mut permit, EntryKind::COMMAND, 50).unwrap();
    }

    /// Polls, and returns the last entry that is stored, and the last that was sent to anyone.
    fn stored_and_sent(&mut self) -> (u64, u64) {
        self.drain_outputs();
        let sent = self.outputs.iter().filter_map(|output| match output {
            Output::SendAppendEntries { range, .. } => Some(range.last.0),
            _ => None,
        });
        (self.raft.durable_index().0, sent.max().unwrap_or(1))
    }
}

fn leader_that_holds_entry_2() -> TestNode {
    let mut node = leader(0);
    let accepted = AppendEntriesReply::Accepted { matched: Index(1), durable: Index(1) };
    node.receive(2, 1, MessageBody::AppendReply(accepted));
    node.append_one();
    node.raft.hold_entries_after(Index(1));
    assert_eq!(node.stored_and_sent(), (1, 1));
    node
}

#[test]
fn held_entry_is_neither_stored_nor_sent_until_it_is_released() {
    let mut node = leader_that_holds_entry_2();
    node.advance(Duration::from_millis(100));
    assert_eq!(node.stored_and_sent(), (1, 1));
    node.raft.hold_entries_after(Index(2));
    assert_eq!(node.stored_and_sent(), (2, 2));
}

#[test]
fn hold_ends_with_the_next_entry() {
    let mut node = leader_that_holds_entry_2();
    node.append_one();
    assert_eq!(node.stored_and_sent(), (3, 3));
}

#[test]
fn hold_ends_with_the_leadership() {
    let mut node = leader_that_holds_entry_2();
    node.receive(2, 2, heartbeat(0));
    assert_eq!(node.stored_and_sent(), (2, 1));
}

#[test]
fn read_index_commits_what_a_follower_knows_to_match() {
    let mut node = TestNode::with_log(Config::new(member(1)), &[1, 1, 1]);
    let prev = LogId::new(Term(1), Index(2));
    node.receive(2, 2, MessageBody::Append(AppendEntries { prev, commit: Index(1), batch: None }));
    node.handle(Input::Read { token: RequestToken(1), allow_lease: false });
    let question = node.outputs.iter().find_map(|output| match output {
        Output::Send(Message { body: MessageBody::ReadIndex(question), .. }) => Some(*question),
        _ => None,
    });
    let confirmed = Some((Index(3), LogTime(0)));
    node.receive(2, 2, MessageBody::ReadIndexReply { question: question.unwrap(), confirmed });
    assert_eq!(node.raft.commit_index(), Index(2));
}
