//! Sends entries to other members, from memory or from disk.

use std::collections::BTreeMap;

use bytes::BytesMut;
use raft_consensus::Input;
use raft_model::{Batch, Index, LogId, Member, Span, Term};
use raft_wire::{encode_append_head, split_append};

use super::Log;
use crate::driver::core::Core;

#[derive(Debug, Default)]
pub(super) struct Replication {
    /// The entries that were last read from disk for each member, during its present connection.
    from_disk: BTreeMap<Member, Batch>,
    /// A buffer for the heads of frames.
    heads: BytesMut,
}

/// What [`raft_consensus::Output::Replicate`] asks for: the entries of `span` for one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EntriesFor {
    pub(crate) to: Member,
    pub(crate) term: Term,
    /// The entry before the span.
    pub(crate) prev: LogId,
    pub(crate) commit: Index,
    pub(crate) span: Span,
}

impl Log {
    /// Sends entries to a member. All receivers share the bytes of the entries; only the heads differ.
    pub(crate) fn replicate(&mut self, core: &mut Core, entries: EntriesFor) {
        let EntriesFor { to, term, prev, commit, span } = entries;
        if !core.peers().is_connected(to) {
            return;
        }
        let Replication { from_disk, heads } = &mut self.replication;
        if self.recent.holds(span.first) {
            from_disk.remove(&to);
        }
        let read = from_disk.get(&to).and_then(|batch| batch.slice(span.first, span.last));
        let are_in_memory = self.recent.holds(span.first)
            || read.as_ref().is_some_and(|batch| batch.first().index == span.first);
        if !are_in_memory {
            // They were read for an earlier connection. On the new one, the core first asks which
            // entries the member has.
            return;
        }
        let mut at = prev;
        for chunk in read.into_iter().chain(self.recent.slices(span)) {
            let Some(chunk) = chunk.slice(at.index.next(), span.last) else { continue };
            assert!(
                chunk.first().index == at.index.next(),
                "the entries of {span:?} are in memory"
            );
            let last = chunk.last();
            for append in split_append(at, commit, chunk) {
                encode_append_head(term, &append, heads);
                let head = heads.split().freeze();
                let entries = append.batch.expect("a piece of a batch has entries").bytes();
                core.send_entries(to, head, entries);
            }
            at = last;
        }
        assert!(at.index == span.last, "the entries of {span:?} are in memory");
    }

    /// Keeps the entries that were read from disk for a member, and tells the core their lengths.
    pub(super) fn read_for_peer_done(
        &mut self,
        core: &mut Core,
        peer: Member,
        ticket: u64,
        batch: Batch,
    ) {
        let first = batch.first().index;
        let bytes = (0..batch.len()).map(|position| batch.entry_bytes(position) as u32).collect();
        if core.peers().is_connected(peer) {
            self.replication.from_disk.insert(peer, batch);
        }
        core.handle(Input::LogRead { peer, ticket, first, bytes });
    }

    pub(crate) fn peer_connected(&mut self, peer: Member) {
        self.replication.from_disk.remove(&peer);
    }

    pub(crate) fn peer_disconnected(&mut self, peer: Member) {
        self.replication.from_disk.remove(&peer);
        self.files.reads.drop_for_peer(peer);
    }
}
