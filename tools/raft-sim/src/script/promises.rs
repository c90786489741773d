//! What a message says about its sender's disk.

use raft_model::{AppendReply, Body, ChunkReply, Index, Member, Message, Receipt};

use super::host::Host;

/// What this message says about the sender's disk and isn't true. `host` is the sender, at the
/// moment when the message leaves.
#[must_use]
pub fn broken_promise(host: &Host, message: &Message) -> Option<&'static str> {
    let hard = host.disk.hard_state;
    let has_voted = |candidate: Member| (hard.term, hard.vote) == (message.term, Some(candidate));
    let is_durable =
        |index: Index| host.entry(index).is_none_or(|entry| host.disk.holds(entry.header.id));
    let is_kept = match &message.body {
        Body::Vote { .. } => has_voted(host.me()),
        Body::VoteReply { granted: true } => has_voted(message.to),
        Body::PieceReply(ChunkReply { snapshot, receipt: Receipt::Done }) => {
            host.disk.holds(snapshot.last)
        }
        Body::AppendReply(
            AppendReply::Accepted { durable, .. } | AppendReply::Busy { durable, .. },
        )
        | Body::HeartbeatReply { durable, .. } => is_durable(*durable),
        _ => true,
    };
    if hard.term < message.term {
        Some("it names a term that isn't durable")
    } else {
        (!is_kept).then_some("it promises what isn't durable")
    }
}
