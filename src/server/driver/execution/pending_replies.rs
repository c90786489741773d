//! Holds the replies to writes that the executor thread has run, until their entries are applied.
//!
//! Every read needs to know how much memory these replies use, so their sizes are kept as running
//! totals.

use std::collections::VecDeque;

use bytes::BytesMut;
use raft_model::LogId;

/// Replies in log order, so stale ones, which will never be taken, come first.
#[derive(Debug, Default)]
pub(super) struct PendingReplies {
    replies: VecDeque<PendingReply>,
    frame_bytes: usize,
    memory_bytes: usize,
}

#[derive(Debug)]
pub(super) struct PendingReply {
    pub(super) entry: LogId,
    pub(super) frames: BytesMut,
    /// The memory used by the state that the job prepared for the entry.
    pub(super) copied_bytes: usize,
}

impl PendingReply {
    /// Whether the reply's entry can still be applied after the entry `applied`.
    fn can_apply_after(&self, applied: LogId) -> bool {
        self.entry.index > applied.index && self.entry.term >= applied.term
    }

    fn memory_bytes(&self) -> usize {
        self.frames.len() + self.copied_bytes
    }
}

impl PendingReplies {
    pub(super) fn push(&mut self, reply: PendingReply) {
        self.frame_bytes += reply.frames.len();
        self.memory_bytes += reply.memory_bytes();
        self.replies.push_back(reply);
    }

    pub(super) fn take(&mut self, entry: LogId) -> Option<BytesMut> {
        let position = self.replies.iter().position(|reply| reply.entry == entry)?;
        self.remove(position)
    }

    /// Drops the replies whose entries can't follow `applied`.
    pub(super) fn remove_stale(&mut self, applied: LogId) {
        while self.replies.front().is_some_and(|reply| !reply.can_apply_after(applied)) {
            self.remove(0);
        }
    }

    /// The total encoded size of the replies.
    pub(super) const fn frame_bytes(&self) -> usize {
        self.frame_bytes
    }

    /// The memory retained for the entries that can follow `applied`.
    pub(super) fn memory_bytes_after(&self, applied: LogId) -> usize {
        let stale = self.replies.iter().take_while(|reply| !reply.can_apply_after(applied));
        self.memory_bytes - stale.map(PendingReply::memory_bytes).sum::<usize>()
    }

    fn remove(&mut self, position: usize) -> Option<BytesMut> {
        let reply = self.replies.remove(position)?;
        self.frame_bytes -= reply.frames.len();
        self.memory_bytes -= reply.memory_bytes();
        Some(reply.frames)
    }
}

#[cfg(test)]
mod tests {
    use raft_model::{Index, Term};

    use super::*;

    #[test]
    fn totals_exclude_taken_and_stale_replies() {
        let id = |term, index| LogId::new(Term(term), Index(index));
        let mut replies = PendingReplies::default();
        // Each reply retains 11 bytes: 1 of frames and 10 of copied state.
        for entry in [id(1, 5), id(1, 6), id(1, 9), id(2, 8)] {
            replies.push(PendingReply { entry, frames: BytesMut::zeroed(1), copied_bytes: 10 });
        }
        assert_eq!(replies.memory_bytes_after(id(1, 4)), 44);
        assert!(replies.take(id(1, 6)).is_some());
        assert_eq!(replies.memory_bytes_after(id(1, 6)), 22);
        replies.remove_stale(id(2, 7));
        assert_eq!(replies.memory_bytes_after(id(2, 7)), 11);
        assert_eq!(replies.frame_bytes(), 1);
    }
}
