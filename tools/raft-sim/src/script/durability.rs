//! Checks that a message depends only on state that is durable on the sender's disk.

use raft_model::{
    AppendEntriesReply, Index, InstallSnapshotReply, Member, Message, MessageBody, SnapshotProgress,
};

use super::host::ScriptHost;

/// Returns a violation if `message` claims a term, vote or log entry that isn't durable. `host` is
/// the sender at the moment of sending.
#[must_use]
pub fn find_durability_violation(host: &ScriptHost, message: &Message) -> Option<&'static str> {
    let hard_state = host.disk.hard_state;
    let has_voted =
        |candidate: Member| (hard_state.term, hard_state.vote) == (message.term, Some(candidate));
    let is_durable =
        |index: Index| host.entry(index).is_none_or(|entry| host.disk.contains(entry.header.id));
    let is_claim_durable = match &message.body {
        MessageBody::Vote { .. } => has_voted(host.local_member()),
        MessageBody::VoteReply { granted: true } => has_voted(message.to),
        MessageBody::PieceReply(InstallSnapshotReply {
            snapshot,
            receipt: SnapshotProgress::Done,
        }) => host.disk.contains(snapshot.last),
        MessageBody::AppendReply(
            AppendEntriesReply::Accepted { durable, .. } | AppendEntriesReply::Busy { durable, .. },
        )
        | MessageBody::HeartbeatReply { durable, .. } => is_durable(*durable),
        _ => true,
    };
    if hard_state.term < message.term {
        Some("the message has a term that isn't durable")
    } else {
        (!is_claim_durable).then_some("the message claims a vote or entry that isn't durable")
    }
}
