//! A wire tap that observes the bytes that nodes write to and read from their sockets. The checks
//! use the wire because a decision inside a node isn't binding yet: the node doesn't send it before
//! it is durable, and may lose it until then.
//!
//! Each direction of a connection starts with a hello, followed by frames. The byte offsets in this
//! file follow `docs/specs/wire-protocol.md`.

use raft_model::{Boot, Incarnation, Index, LogId, Member, NodeId, PeerMatch, Term};
use raft_wire::{
    ConnectionKind, FRAME_HEADER_BYTES, FrameKind, FrameReader, HELLO_MAGIC, PeerInfo,
};

use crate::simulation::report::recorder;

/// The size of the magic number and the length field of a handshake.
const HELLO_HEADER_BYTES: usize = 12;

/// The size of one `PeerMatch` in a heartbeat: node, incarnation, match, boot.
const PEER_MATCH_BYTES: usize = 2 + 16 + 8 + 8;

/// An event observed on a node's connections or in its log output.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum ObservedEvent {
    /// The node received a handshake from the process on this host. `progress_of` is the
    /// incarnation whose acknowledged entries the handshake reports, if any. `is_in_doubt` is whether
    /// the sender declares that it may have lost state.
    HelloReceived {
        host_id: usize,
        peer: Box<PeerInfo>,
        progress_of: Option<Incarnation>,
        is_in_doubt: bool,
    },
    /// The node admitted the sender of the last handshake.
    PeerAdmitted,
    /// The node sent a message in this term to the node with the zero-based index `to`.
    MessageSent { to: usize, term: Term, claim: DurabilityClaim },
    /// The node sent entries from `first` on, and said that they follow another entry than they do.
    GapSent { prev: Index, first: Index },
    /// The node responded to a client.
    ResponseSent(ObservedResponse),
    /// The node started receiving a snapshot.
    SnapshotReceiving,
    /// The node bootstrapped a cluster.
    Bootstrapped,
    /// The node started its consensus core, at startup or after it had joined a cluster.
    StartedServing,
    /// The node started adding an empty node through `AutoJoin`.
    AutoJoinStarted,
    /// The node stopped voting because of a peer's report about its directory.
    DoubtRaised,
    /// The node resumed voting.
    DoubtCleared,
    /// A new configuration took effect on the node.
    ConfigurationChanged,
    /// The node is transferring leadership.
    LeadershipTransfer,
    /// The node is transferring leadership because the target has a higher priority.
    PriorityTransfer,
    /// A read from another node failed.
    ReadFailed,
    /// The node sent or received the leader's match indexes for the members.
    MatchIndexes { term: Term, commit: Index, matches: Vec<PeerMatch> },
}

/// The state that a Raft message implies is durable on its sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DurabilityClaim {
    /// The sender is campaigning, and so has voted for itself.
    SelfVote,
    /// The sender grants its vote.
    Vote,
    /// The sender has durably stored the leader's log up to this index.
    Durable(Index),
    /// The message implies only the sender's term.
    TermOnly,
}

/// The log position that a client response claims is committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ObservedResponse {
    /// The write was committed as this entry.
    Write(LogId),
    /// The read reflects the state after this entry.
    Read(Index),
}

/// The direction and remote end of the traffic that a tap observes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TapDirection {
    /// Outbound, to the node with this zero-based index.
    ToNode(usize),
    /// Outbound, to a client.
    ToClient,
    /// Inbound, from the process on this host.
    FromHost(usize),
}

/// Observes one direction of a connection.
#[derive(Debug)]
pub(crate) struct WireTap {
    direction: TapDirection,
    has_seen_hello: bool,
    buffer: Vec<u8>,
    /// The length that `buffer` must reach before it is processed.
    needed_len: usize,
    /// How many bytes to skip before the next frame.
    skip_len: usize,
}

impl WireTap {
    pub(crate) fn new(direction: TapDirection) -> WireTap {
        WireTap {
            direction,
            has_seen_hello: false,
            buffer: Vec::new(),
            needed_len: HELLO_HEADER_BYTES,
            skip_len: 0,
        }
    }

    /// Updates the remote end, which may differ from the one that was dialed. It has no effect
    /// after the handshake.
    pub(crate) const fn update_peer(&mut self, direction: TapDirection) {
        if !self.has_seen_hello {
            self.direction = direction;
        }
    }

    pub(crate) fn observe(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let skipped_len = bytes.len().min(self.skip_len);
            self.skip_len -= skipped_len;
            bytes = &bytes[skipped_len..];
            let copy_len = bytes.len().min(self.needed_len - self.buffer.len());
            self.buffer.extend_from_slice(&bytes[..copy_len]);
            bytes = &bytes[copy_len..];
            if self.buffer.len() == self.needed_len {
                self.process_buffer();
            }
        }
    }

    /// Called when the needed prefix of a handshake or frame is in the buffer.
    fn process_buffer(&mut self) {
        let needed_len =
            if self.has_seen_hello { self.frame_prefix_len() } else { self.hello_len() };
        if needed_len > self.buffer.len() {
            self.needed_len = needed_len;
            return;
        }
        if self.has_seen_hello {
            self.decode_frame();
            self.skip_len = self.frame_len().saturating_sub(self.buffer.len());
        } else {
            self.decode_hello();
            self.has_seen_hello = true;
        }
        self.buffer.clear();
        self.needed_len = FRAME_HEADER_BYTES;
    }

    fn hello_len(&self) -> usize {
        decode_uint_le(&self.buffer[8..12]) as usize
    }

    fn frame_len(&self) -> usize {
        decode_uint_le(&self.buffer[..4]) as usize
    }

    fn frame_kind(&self) -> Option<FrameKind> {
        FrameKind::from_number(self.buffer[8])
    }

    /// Returns the number of leading bytes of this frame that the tap needs.
    fn frame_prefix_len(&self) -> usize {
        let body_len = match self.frame_kind() {
            Some(FrameKind::Heartbeat) => {
                // The 36 fixed bytes end with the number of `PeerMatch` records that follow.
                let count = self.buffer.get(FRAME_HEADER_BYTES + 32..FRAME_HEADER_BYTES + 36);
                36 + count.map_or(0, |count| decode_uint_le(count) as usize * PEER_MATCH_BYTES)
            }
            // Of the inbound frames, only heartbeats matter. For the outbound ones, these lengths
            // cover the fields that `decode_frame` reads.
            _ if matches!(self.direction, TapDirection::FromHost(_)) => 0,
            Some(FrameKind::Reply | FrameKind::AppendReply) => 25,
            Some(FrameKind::HeartbeatReply) => 40,
            Some(FrameKind::VoteReply) => 9,
            Some(FrameKind::PieceReply) => 49,
            Some(FrameKind::Append) => 52,
            // These frames are needed only for the term at their start.
            Some(
                FrameKind::PreVote
                | FrameKind::PreVoteReply
                | FrameKind::Vote
                | FrameKind::TimeoutNow
                | FrameKind::Piece
                | FrameKind::ReadIndex
                | FrameKind::ReadIndexReply,
            ) => 8,
            _ => 0,
        };
        self.frame_len().min(FRAME_HEADER_BYTES + body_len)
    }

    fn decode_hello(&self) {
        let TapDirection::FromHost(host_id) = self.direction else { return };
        let is_hello = self.buffer.starts_with(&HELLO_MAGIC);
        let mut reader = if is_hello {
            FrameReader::inbound()
        } else {
            FrameReader::outbound(ConnectionKind::Peer)
        };
        let result = reader.fill(&mut &self.buffer[..], self.buffer.len());
        debug_assert!(result.is_ok(), "bytes in memory can be read");
        let peer = if is_hello {
            reader.read_hello().ok().flatten().map(|hello| hello.party)
        } else {
            reader.read_hello_reply().ok().flatten().map(|reply| reply.party)
        };
        if let Some(peer) = peer {
            let progress_of = reader
                .identity()
                .known_progress
                .filter(|(_, known)| known.matched > Index::ZERO)
                .map(|(incarnation, _)| incarnation);
            recorder::record_event(ObservedEvent::HelloReceived {
                host_id,
                peer: Box::new(peer),
                progress_of,
                is_in_doubt: reader
                    .identity()
                    .state
                    .as_ref()
                    .is_some_and(|state| state.is_in_doubt),
            });
        }
    }

    fn decode_frame(&self) {
        let body = &self.buffer[FRAME_HEADER_BYTES..];
        let u64_at = |offset: usize| decode_uint_le(&body[offset..offset + 8]);
        if self.frame_kind() == Some(FrameKind::Heartbeat) {
            // The body has: term (8), round (8), commit (8), log time (8), count (4), matches.
            let matches =
                body[36..].chunks_exact(PEER_MATCH_BYTES).filter_map(decode_peer_match).collect();
            let (term, commit) = (Term(u64_at(0)), Index(u64_at(16)));
            recorder::record_event(ObservedEvent::MatchIndexes { term, commit, matches });
        }
        match self.direction {
            TapDirection::ToClient
                if self.frame_kind() == Some(FrameKind::Reply) && body.len() == 25 =>
            {
                // The kind of the reply follows the 8-byte request id.
                let response = match body[8] {
                    1 => ObservedResponse::Write(LogId::new(Term(u64_at(9)), Index(u64_at(17)))),
                    2 => ObservedResponse::Read(Index(u64_at(9))),
                    _ => return,
                };
                recorder::record_event(ObservedEvent::ResponseSent(response));
            }
            TapDirection::ToNode(to) => {
                if self.frame_kind() == Some(FrameKind::Append) && body.len() == 52 {
                    // The index of the preceding entry, and the one in the first entry's header.
                    let (prev, first) = (Index(u64_at(16)), Index(u64_at(44)));
                    if first != prev.next() {
                        recorder::record_event(ObservedEvent::GapSent { prev, first });
                    }
                }
                // Each body starts with the 8-byte term. In a vote or append reply, the result byte
                // follows.
                let claim = match self.frame_kind() {
                    Some(FrameKind::Vote) => DurabilityClaim::SelfVote,
                    Some(FrameKind::VoteReply) if body[8] != 0 => DurabilityClaim::Vote,
                    // Every reply except a conflict (2) reports the durable index.
                    Some(FrameKind::AppendReply) if body[8] != 2 => {
                        DurabilityClaim::Durable(Index(u64_at(17)))
                    }
                    Some(FrameKind::HeartbeatReply) => DurabilityClaim::Durable(Index(u64_at(24))),
                    // The snapshot transfer is complete (2), so the node has all entries that the
                    // snapshot covers.
                    Some(FrameKind::PieceReply) if body[48] == 2 => {
                        DurabilityClaim::Durable(Index(u64_at(16)))
                    }
                    _ if body.len() >= 8 => DurabilityClaim::TermOnly,
                    _ => return,
                };
                recorder::record_event(ObservedEvent::MessageSent {
                    to,
                    term: Term(u64_at(0)),
                    claim,
                });
            }
            TapDirection::ToClient | TapDirection::FromHost(_) => {}
        }
    }
}

pub(crate) fn decode_uint_le(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte))
}

fn decode_peer_match(bytes: &[u8]) -> Option<PeerMatch> {
    let id = NodeId::new(decode_uint_le(&bytes[..2]) as u16)?;
    let incarnation = u128::from(decode_uint_le(&bytes[10..18])) << 64
        | u128::from(decode_uint_le(&bytes[2..10]));
    let member = Member { id, incarnation: Incarnation(incarnation) };
    let (matched, boot) =
        (Index(decode_uint_le(&bytes[18..26])), Boot(decode_uint_le(&bytes[26..34])));
    Some(PeerMatch { member, matched, boot })
}

#[cfg(test)]
mod tests {
    use std::slice;
    use std::time::Duration;

    use bytes::{Bytes, BytesMut};
    use raft_model::{
        AppendEntries, AppendEntriesReply, BatchBuilder, EntryHeader, EntryKind, LogTime,
        MessageBody, Round,
    };
    use raft_wire::{encode_goodbye, encode_message, encode_write_reply};

    use super::*;

    /// A handshake that the tap can't decode. It only has to skip the bytes.
    fn dummy_hello() -> BytesMut {
        let mut stream = BytesMut::from(&b"\xf7RAFT\r\nH"[..]);
        stream.extend_from_slice(&20_u32.to_le_bytes());
        stream.extend_from_slice(&[0xf7; 8]);
        stream
    }

    fn assert_events_for_all_chunk_sizes(
        stream: &Bytes,
        direction: TapDirection,
        expected: &[ObservedEvent],
    ) {
        for chunk_size in 1..stream.len() {
            let mut tap = WireTap::new(direction);
            stream.chunks(chunk_size).for_each(|bytes| tap.observe(bytes));
            assert_eq!(recorder::take_events(), expected, "in chunks of {chunk_size}");
        }
    }

    #[test]
    fn claims_are_observed_for_any_chunk_size() {
        let mut stream = dummy_hello();
        for (term, granted) in [(3, true), (4, false), (5, true)] {
            encode_message(Term(term), &MessageBody::VoteReply { granted }, &mut stream);
        }
        let body = MessageBody::Vote { last: LogId::ORIGIN, transfer: false };
        encode_message(Term(6), &body, &mut stream);
        encode_goodbye("it is over", &mut stream);
        let accepted = AppendEntriesReply::Accepted { matched: Index(9), durable: Index(8) };
        encode_message(Term(7), &MessageBody::AppendReply(accepted), &mut stream);
        let conflict = AppendEntriesReply::Conflict { rejected: Index(9), hint: LogId::ORIGIN };
        encode_message(Term(7), &MessageBody::AppendReply(conflict), &mut stream);
        let (round, matched, durable) = (Round(2), Index(9), Index(9));
        let body = MessageBody::HeartbeatReply { round, matched, durable, pledge: Duration::ZERO };
        encode_message(Term(7), &body, &mut stream);
        let sent = |term, claim| ObservedEvent::MessageSent { to: 1, term: Term(term), claim };
        let expected = [
            sent(3, DurabilityClaim::Vote),
            sent(4, DurabilityClaim::TermOnly),
            sent(5, DurabilityClaim::Vote),
            sent(6, DurabilityClaim::SelfVote),
            sent(7, DurabilityClaim::Durable(Index(8))),
            sent(7, DurabilityClaim::TermOnly),
            sent(7, DurabilityClaim::Durable(Index(9))),
        ];
        assert_events_for_all_chunk_sizes(&stream.freeze(), TapDirection::ToNode(1), &expected);
    }

    #[test]
    fn match_indexes_are_observed_in_both_directions() {
        let mut stream = dummy_hello();
        let member =
            Member { id: NodeId::new(3).unwrap(), incarnation: Incarnation(u128::MAX - 5) };
        let matches = vec![PeerMatch { member, matched: Index(7), boot: Boot(2) }; 2];
        let (round, commit, log_time) = (Round(1), Index(6), LogTime(8));
        let body = MessageBody::Heartbeat { round, commit, log_time, levels: matches.clone() };
        encode_message(Term(4), &body, &mut stream);
        let mut tap = WireTap::new(TapDirection::FromHost(1));
        tap.observe(&stream);
        let match_event = ObservedEvent::MatchIndexes { term: Term(4), commit: Index(6), matches };
        assert_eq!(recorder::take_events(), slice::from_ref(&match_event));
        let sent =
            ObservedEvent::MessageSent { to: 1, term: Term(4), claim: DurabilityClaim::TermOnly };
        assert_events_for_all_chunk_sizes(
            &stream.freeze(),
            TapDirection::ToNode(1),
            &[match_event, sent],
        );
    }

    #[test]
    fn entries_that_do_not_follow_their_predecessor_are_observed() {
        let (mut stream, term, first) = (dummy_hello(), Term(2), Index(8));
        let (id, mut builder) = (LogId::new(term, first), BatchBuilder::default());
        builder.push(EntryHeader { kind: EntryKind::NOOP, id, time: LogTime(0) }, b"");
        let batch = builder.take().unwrap();
        for prev in [7, 5].map(|index| LogId::new(term, Index(index))) {
            let append = AppendEntries { prev, commit: Index(1), batch: Some(batch.clone()) };
            encode_message(term, &MessageBody::Append(append), &mut stream);
            stream.extend_from_slice(&batch.bytes());
        }
        let sent = ObservedEvent::MessageSent { to: 1, term, claim: DurabilityClaim::TermOnly };
        let expected = [sent.clone(), ObservedEvent::GapSent { prev: Index(5), first }, sent];
        assert_events_for_all_chunk_sizes(&stream.freeze(), TapDirection::ToNode(1), &expected);
    }

    #[test]
    fn client_responses_are_observed() {
        let mut stream = dummy_hello();
        let id = LogId::new(Term(2), Index(11));
        encode_write_reply(5, id, b"a long answer", &mut stream);
        encode_goodbye("it is over", &mut stream);
        encode_write_reply(6, id, b"", &mut stream);
        let event = ObservedEvent::ResponseSent(ObservedResponse::Write(id));
        assert_events_for_all_chunk_sizes(
            &stream.freeze(),
            TapDirection::ToClient,
            &[event.clone(), event],
        );
    }
}
