//! The connected members: the frames for them, and what was read from disk for them.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::recent::Recent;
use crate::model::{
    Batch, Chunk, Index, LogId, Member, Message, NodeId, SnapshotId, Span, Term, Time,
};
use crate::wire::{encode_append_head, encode_follows, encode_message, split_append};

/// How long a leader waits before it checks again for members that have arrived.
const ARRIVALS_INTERVAL: Duration = Duration::from_secs(1);

/// The members that are connected.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    connected: BTreeMap<Member, Peer>,
    /// A buffer for the heads of frames.
    heads: BytesMut,
    /// Whether frames were made that may not have been written yet.
    has_unsent: bool,
    /// When to check whether members have arrived for which the configuration must change.
    check_arrivals_at: Option<Time>,
}

#[derive(Debug)]
struct Peer {
    /// Its address, as its hello says.
    address: String,
    /// The highest feature level that it supports.
    supports: u32,
    /// This turn's frames that are sent before entries.
    urgent: BytesMut,
    /// The entries that were last read from disk for it.
    read: Option<Batch>,
    /// The chunk of a snapshot that was last read for it.
    chunk: Option<Chunk>,
}

/// What [`crate::raft::Output::Replicate`] asks for: the entries of `span` for one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EntriesFor {
    pub(crate) to: Member,
    pub(crate) term: Term,
    /// The entry before the span.
    pub(crate) prev: LogId,
    pub(crate) commit: Index,
    pub(crate) span: Span,
}

impl Peers {
    /// There is a new connection to a member. Frames for an earlier one are dropped.
    pub(crate) fn connect(&mut self, peer: Member, address: String, supports: u32) {
        let state = Peer { address, supports, urgent: BytesMut::new(), read: None, chunk: None };
        self.connected.insert(peer, state);
    }

    pub(crate) fn disconnect(&mut self, peer: Member) {
        self.connected.remove(&peer);
    }

    pub(crate) fn is_connected(&self, peer: Member) -> bool {
        self.connected.contains_key(&peer)
    }

    /// The highest feature level that a member supports, if it is connected.
    pub(crate) fn supports(&self, peer: Member) -> Option<u32> {
        self.connected.get(&peer).map(|state| state.supports)
    }

    /// The highest feature level that all connected members support.
    pub(crate) fn lowest_level(&self) -> Option<u32> {
        self.connected.values().map(|state| state.supports).min()
    }

    /// The address of the member with this id, if it is connected.
    pub(crate) fn address(&self, id: NodeId) -> Option<&str> {
        let mut peers = self.connected.iter().filter(|(peer, _)| peer.id == id);
        peers.next().map(|(_, peer)| peer.address.as_str())
    }

    /// The connected members and their addresses.
    pub(crate) fn connected(&self) -> impl Iterator<Item = (Member, &str)> {
        self.connected.iter().map(|(member, peer)| (*member, peer.address.as_str()))
    }

    /// A member may have arrived: the leader checks in this turn.
    pub(crate) fn check_arrivals(&mut self) {
        self.check_arrivals_at = Some(Time::ZERO);
    }

    /// The leader checks again after a while.
    pub(crate) fn check_arrivals_later(&mut self, now: Time) {
        self.check_arrivals_at = Some(now + ARRIVALS_INTERVAL);
    }

    /// Whether the leader must check now. Returns true once.
    pub(crate) fn is_arrivals_check_due(&mut self, now: Time) -> bool {
        self.check_arrivals_at.take_if(|at| *at <= now).is_some()
    }

    /// When the next check is due.
    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.check_arrivals_at
    }

    /// Sends a message without entries. Returns whether the member is connected.
    pub(crate) fn send(&mut self, message: &Message) -> bool {
        let Some(peer) = self.connected.get_mut(&message.to) else { return false };
        encode_message(message.term, &message.body, &mut peer.urgent);
        true
    }

    /// Calls `encode` for each connected member, to append a frame for it.
    pub(crate) fn send_to_all(&mut self, encode: impl Fn(&mut BytesMut)) {
        for peer in self.connected.values_mut() {
            encode(&mut peer.urgent);
        }
    }

    /// Tells `peer`, or all members but the leader, which leader this node follows, with the
    /// leader's address. Does nothing if the leader isn't connected.
    pub(crate) fn tell_leader(&mut self, leader: Member, peer: Option<Member>) {
        let Some(Peer { address, .. }) = self.connected.get(&leader) else { return };
        let address = address.clone();
        for (member, state) in &mut self.connected {
            if *member != leader && peer.is_none_or(|peer| peer == *member) {
                encode_follows(leader, &address, &mut state.urgent);
            }
        }
    }

    /// Takes the frames that are sent before entries, for one member that has some.
    pub(crate) fn take_urgent(&mut self) -> Option<(Member, Bytes)> {
        let waiting = |(_, peer): &(&Member, &mut Peer)| !peer.urgent.is_empty();
        let (member, peer) = self.connected.iter_mut().find(waiting)?;
        self.has_unsent = true;
        Some((*member, peer.urgent.split().freeze()))
    }

    /// Whether frames were made since this was last called.
    pub(crate) fn have_unsent_frames(&mut self) -> bool {
        mem::take(&mut self.has_unsent)
    }

    /// Keeps the entries that were read from disk for a member, until others are read for it.
    /// Returns the length of each.
    pub(crate) fn keep_read(&mut self, peer: Member, batch: Batch) -> Vec<u32> {
        let lengths = (0..batch.len()).map(|position| batch.entry_bytes(position) as u32).collect();
        if let Some(state) = self.connected.get_mut(&peer) {
            state.read = Some(batch);
        }
        lengths
    }

    /// Keeps the chunk of a snapshot that was read for a member.
    pub(crate) fn keep_chunk(&mut self, peer: Member, chunk: Chunk) {
        if let Some(state) = self.connected.get_mut(&peer) {
            state.chunk = Some(chunk);
        }
    }

    /// Takes the chunk that was kept for a member, cut to `length` bytes. `None` if another one was
    /// kept, or none.
    pub(crate) fn take_chunk(
        &mut self,
        peer: Member,
        snapshot: SnapshotId,
        offset: u64,
        length: u64,
    ) -> Option<Chunk> {
        let chunk = self.connected.get_mut(&peer)?.chunk.take()?;
        let length = usize::try_from(length).ok().filter(|length| *length <= chunk.bytes.len())?;
        let is_it = chunk.snapshot == snapshot && chunk.offset == offset;
        is_it.then(|| Chunk { bytes: chunk.bytes.slice(..length), ..chunk })
    }

    /// Makes the frames that bring entries to a member. `give` gets the head and the entries of each. All
    /// receivers share the bytes of the entries; only the heads differ.
    pub(crate) fn frames(
        &mut self,
        recent: &Recent,
        entries: EntriesFor,
        mut give: impl FnMut(Bytes, Bytes),
    ) {
        let EntriesFor { to, term, prev, commit, span } = entries;
        let Some(peer) = self.connected.get_mut(&to) else { return };
        if recent.holds(span.first) {
            peer.read = None;
        }
        let read = peer.read.as_ref().and_then(|batch| batch.slice(span.first, span.last));
        let are_in_memory = recent.holds(span.first)
            || read.as_ref().is_some_and(|batch| batch.first().index == span.first);
        if !are_in_memory {
            // They were read for an earlier connection. On the new one, the core first asks which
            // entries the member has.
            return;
        }
        self.has_unsent = true;
        let mut at = prev;
        for chunk in read.into_iter().chain(recent.slices(span)) {
            let Some(chunk) = chunk.slice(at.index.next(), span.last) else { continue };
            assert!(
                chunk.first().index == at.index.next(),
                "the entries of {span:?} are in memory"
            );
            let last = chunk.last();
            for append in split_append(at, commit, chunk) {
                encode_append_head(term, &append, &mut self.heads);
                let head = self.heads.split().freeze();
                let entries = append.batch.expect("a piece of a batch has entries").bytes();
                give(head, entries);
            }
            at = last;
        }
        assert!(at.index == span.last, "the entries of {span:?} are in memory");
    }
}
