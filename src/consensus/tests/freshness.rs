//! Tests of the probes with which a follower learns how current it is.

use raft_model::ReadIndexId;

use super::*;
use crate::ConfirmedCommit;

fn response(question: ReadIndexId, index: u64) -> MessageBody {
    MessageBody::ReadIndexReply { question, confirmed: Some((Index(index), LogTime(0))) }
}

#[test]
fn confirmation_dates_from_the_probe_and_ignores_foreign_responses() {
    let mut node = TestNode::with_log(Config::new(member(1)), &[1]);
    node.advance(Duration::from_millis(2));
    node.receive(2, 1, heartbeat(1));
    node.raft.confirm_commit();
    let sent_at = node.now;
    node.advance(Duration::from_millis(5));
    let probe = ReadIndexId::for_probe(Boot(1), sent_at);
    assert!(node.has_sent(2, &MessageBody::ReadIndex(probe)));
    assert_eq!(node.raft.confirmed_commit(), None, "a heartbeat confirms nothing");

    node.receive(2, 1, response(probe, 7));
    let later = node.now + Duration::from_millis(1);
    for (from, boot, at) in [(2, 1, Time::ZERO), (2, 1, later), (2, 0, node.now), (3, 1, node.now)]
    {
        node.receive(from, 1, response(ReadIndexId::for_probe(Boot(boot), at), 9));
    }
    assert_eq!(
        node.raft.confirmed_commit(),
        Some(ConfirmedCommit { index: Index(7), at: sent_at })
    );
}
