//! Listens to what nodes send and receive, at the moment when bytes leave a node or are read by it.
//! A decision inside a node isn't a promise yet: the node doesn't send it before it is durable, and
//! may forget it until then.

use raft_model::{Boot, Incarnation, Index, LogId, Member, NodeId, PeerMatch, Term};
use raft_wire::{FRAME_HEADER_BYTES, FrameReader, HELLO_MAGIC, Kind, Party, Purpose};

use super::journal;

/// The magic number of a handshake and its length.
const GREETING_BYTES: usize = 12;

/// The size of one `PeerMatch` in a heartbeat: node, incarnation, match, boot.
const PEER_MATCH_BYTES: usize = 2 + 16 + 8 + 8;

/// Something that was heard on a connection.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Heard {
    /// The node received a handshake from the process on this machine.
    Greeted { machine: usize, party: Box<Party> },
    /// The node admits the sender of the last handshake.
    Admitted,
    /// The node sends a message of this term to the node `to`, counted from 0.
    Promise { to: usize, term: Term, what: Promise },
    /// The node answers a client.
    Answered(Answered),
    /// The node begins to receive a snapshot.
    Receives,
    /// The node bootstraps a cluster.
    Bootstraps,
    /// The node logs that it adds an empty node by `AutoJoin`.
    AddsApplicant,
    /// The node stops voting because of what another has said about its directory.
    DoubtsItself,
    /// That doubt ends.
    Recovers,
    /// Another configuration is now in force at the node.
    Changes,
    /// The node transfers leadership.
    TransfersLeadership,
    /// It does so because of the other node's priority.
    Prefers,
    /// A read from another node fails.
    ReadFailed,
    /// The node sends or receives the leader's match indexes of the members.
    Matches { term: Term, commit: Index, matches: Vec<PeerMatch> },
}

/// The promise that a message between nodes contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Promise {
    /// The sender stands for election, and so has voted for itself.
    Candidate,
    /// The sender grants its vote.
    Vote,
    /// The sender has the leader's log up to here, and it is durable.
    Durable(Index),
    /// The sender is in this term.
    Nothing,
}

/// The promise in an answer to a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Answered {
    /// This entry is committed.
    Done(LogId),
    /// The read shows the state after this entry.
    Read(Index),
}

/// The other end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Other {
    /// The node with this number, counted from 0.
    Node(usize),
    /// A client.
    Client,
    /// The process on this machine. The node receives from it.
    Machine(usize),
}

/// Listens to one direction of a connection.
#[derive(Debug)]
pub(crate) struct Tap {
    other: Other,
    is_greeted: bool,
    head: Vec<u8>,
    wanted: usize,
    /// How many bytes to skip before the next frame.
    skip: usize,
}

impl Tap {
    /// Listens to what a node sends to another node or a client, or to what it receives from a
    /// machine.
    pub(crate) fn new(other: Other) -> Tap {
        Tap { other, is_greeted: false, head: Vec::new(), wanted: GREETING_BYTES, skip: 0 }
    }

    /// The other end may turn out not to be the one that was called.
    pub(crate) const fn correct(&mut self, other: Other) {
        if !self.is_greeted {
            self.other = other;
        }
    }

    pub(crate) fn hear(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let skipped = bytes.len().min(self.skip);
            self.skip -= skipped;
            bytes = &bytes[skipped..];
            let count = bytes.len().min(self.wanted - self.head.len());
            self.head.extend_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
            if self.head.len() == self.wanted {
                self.begins();
            }
        }
    }

    /// The wanted part of a handshake or frame has arrived.
    fn begins(&mut self) {
        let wanted = if self.is_greeted { self.of_frame() } else { self.of_greeting() };
        if wanted > self.head.len() {
            self.wanted = wanted;
            return;
        }
        if self.is_greeted {
            self.frame();
            self.skip = self.length().saturating_sub(self.head.len());
        } else {
            self.greeting();
            self.is_greeted = true;
        }
        self.head.clear();
        self.wanted = FRAME_HEADER_BYTES;
    }

    fn of_greeting(&self) -> usize {
        number(&self.head[8..12]) as usize
    }

    fn length(&self) -> usize {
        number(&self.head[..4]) as usize
    }

    fn kind(&self) -> Option<Kind> {
        Kind::from_number(self.head[8])
    }

    /// How many bytes of this frame are needed.
    fn of_frame(&self) -> usize {
        let body = match self.kind() {
            Some(Kind::Heartbeat) => {
                let count = self.head.get(FRAME_HEADER_BYTES + 32..FRAME_HEADER_BYTES + 36);
                36 + count.map_or(0, |count| number(count) as usize * PEER_MATCH_BYTES)
            }
            _ if matches!(self.other, Other::Machine(_)) => 0,
            Some(Kind::Reply | Kind::AppendReply) => 25,
            Some(Kind::HeartbeatReply) => 40,
            Some(Kind::VoteReply) => 9,
            Some(Kind::PieceReply) => 49,
            Some(
                Kind::PreVote
                | Kind::PreVoteReply
                | Kind::Vote
                | Kind::Append
                | Kind::TimeoutNow
                | Kind::Piece
                | Kind::ReadIndex
                | Kind::ReadIndexReply,
            ) => 8,
            _ => 0,
        };
        self.length().min(FRAME_HEADER_BYTES + body)
    }

    fn greeting(&self) {
        let Other::Machine(machine) = self.other else { return };
        let is_hello = self.head.starts_with(&HELLO_MAGIC);
        let mut reader = match is_hello {
            true => FrameReader::accepting(),
            false => FrameReader::calling(Purpose::Peer),
        };
        let filled = reader.fill(&mut &self.head[..], self.head.len());
        debug_assert!(filled.is_ok(), "bytes in memory can be read");
        let party = match is_hello {
            true => reader.hello().ok().flatten().map(|hello| hello.party),
            false => reader.answer().ok().flatten().map(|answer| answer.party),
        };
        if let Some(party) = party {
            journal::heard(Heard::Greeted { machine, party: Box::new(party) });
        }
    }

    fn frame(&self) {
        let body = &self.head[FRAME_HEADER_BYTES..];
        let at = |from: usize| number(&body[from..from + 8]);
        if self.kind() == Some(Kind::Heartbeat) {
            let matches =
                body[36..].chunks_exact(PEER_MATCH_BYTES).filter_map(peer_match).collect();
            let (term, commit) = (Term(at(0)), Index(at(16)));
            journal::heard(Heard::Matches { term, commit, matches });
        }
        match self.other {
            Other::Client if self.kind() == Some(Kind::Reply) && body.len() == 25 => {
                let answered = match body[8] {
                    1 => Answered::Done(LogId::new(Term(at(9)), Index(at(17)))),
                    2 => Answered::Read(Index(at(9))),
                    _ => return,
                };
                journal::heard(Heard::Answered(answered));
            }
            Other::Node(to) => {
                let what = match self.kind() {
                    Some(Kind::Vote) => Promise::Candidate,
                    Some(Kind::VoteReply) if body[8] != 0 => Promise::Vote,
                    // A reply other than a conflict says how much is durable.
                    Some(Kind::AppendReply) if body[8] != 2 => Promise::Durable(Index(at(17))),
                    Some(Kind::HeartbeatReply) => Promise::Durable(Index(at(24))),
                    // The node has everything that the snapshot contains.
                    Some(Kind::PieceReply) if body[48] == 2 => Promise::Durable(Index(at(16))),
                    _ if body.len() >= 8 => Promise::Nothing,
                    _ => return,
                };
                journal::heard(Heard::Promise { to, term: Term(at(0)), what });
            }
            Other::Client | Other::Machine(_) => {}
        }
    }
}

/// Reads a little-endian number.
pub(super) fn number(field: &[u8]) -> u64 {
    field.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

fn peer_match(field: &[u8]) -> Option<PeerMatch> {
    let id = NodeId::new(number(&field[..2]) as u16)?;
    let incarnation = u128::from(number(&field[10..18])) << 64 | u128::from(number(&field[2..10]));
    let member = Member { id, incarnation: Incarnation(incarnation) };
    let (matched, boot) = (Index(number(&field[18..26])), Boot(number(&field[26..34])));
    Some(PeerMatch { member, matched, boot })
}

#[cfg(test)]
mod tests {
    use std::slice;
    use std::time::Duration;

    use bytes::{Bytes, BytesMut};
    use raft_model::{AppendReply, Body, LogTime, Round};
    use raft_wire::{encode_done, encode_goodbye, encode_message};

    use super::*;

    /// A handshake that the tap can't decode. It only has to skip the bytes.
    fn greeting() -> BytesMut {
        let mut stream = BytesMut::from(&b"\xf7RAFT\r\nH"[..]);
        stream.extend_from_slice(&20_u32.to_le_bytes());
        stream.extend_from_slice(&[0xf7; 8]);
        stream
    }

    fn heard_in_any_pieces(stream: &Bytes, other: Other, expected: &[Heard]) {
        for piece in 1..stream.len() {
            let mut tap = Tap::new(other);
            stream.chunks(piece).for_each(|bytes| tap.hear(bytes));
            assert_eq!(journal::take_heard(), expected, "in pieces of {piece}");
        }
    }

    #[test]
    fn promises_are_heard_however_the_stream_is_cut() {
        let mut stream = greeting();
        for (term, granted) in [(3, true), (4, false), (5, true)] {
            encode_message(Term(term), &Body::VoteReply { granted }, &mut stream);
        }
        let body = Body::Vote { last: LogId::ORIGIN, transfer: false };
        encode_message(Term(6), &body, &mut stream);
        encode_goodbye("it is over", &mut stream);
        let accepted = AppendReply::Accepted { matched: Index(9), durable: Index(8) };
        encode_message(Term(7), &Body::AppendReply(accepted), &mut stream);
        let conflict = AppendReply::Conflict { rejected: Index(9), hint: LogId::ORIGIN };
        encode_message(Term(7), &Body::AppendReply(conflict), &mut stream);
        let (round, matched, durable) = (Round(2), Index(9), Index(9));
        let body = Body::HeartbeatReply { round, matched, durable, pledge: Duration::ZERO };
        encode_message(Term(7), &body, &mut stream);
        let said = |term, what| Heard::Promise { to: 1, term: Term(term), what };
        let expected = [
            said(3, Promise::Vote),
            said(4, Promise::Nothing),
            said(5, Promise::Vote),
            said(6, Promise::Candidate),
            said(7, Promise::Durable(Index(8))),
            said(7, Promise::Nothing),
            said(7, Promise::Durable(Index(9))),
        ];
        heard_in_any_pieces(&stream.freeze(), Other::Node(1), &expected);
    }

    #[test]
    fn match_indexes_are_heard_where_they_are_sent_and_where_they_are_read() {
        let mut stream = greeting();
        let member =
            Member { id: NodeId::new(3).unwrap(), incarnation: Incarnation(u128::MAX - 5) };
        let matches = vec![PeerMatch { member, matched: Index(7), boot: Boot(2) }; 2];
        let (round, commit, log_time) = (Round(1), Index(6), LogTime(8));
        let body = Body::Heartbeat { round, commit, log_time, levels: matches.clone() };
        encode_message(Term(4), &body, &mut stream);
        let mut tap = Tap::new(Other::Machine(1));
        tap.hear(&stream);
        let told = Heard::Matches { term: Term(4), commit: Index(6), matches };
        assert_eq!(journal::take_heard(), slice::from_ref(&told));
        let said = Heard::Promise { to: 1, term: Term(4), what: Promise::Nothing };
        heard_in_any_pieces(&stream.freeze(), Other::Node(1), &[told, said]);
    }

    #[test]
    fn what_clients_are_told_is_heard() {
        let mut stream = greeting();
        let at = LogId::new(Term(2), Index(11));
        encode_done(5, at, b"a long answer", &mut stream);
        encode_goodbye("it is over", &mut stream);
        encode_done(6, at, b"", &mut stream);
        let done = Heard::Answered(Answered::Done(at));
        heard_in_any_pieces(&stream.freeze(), Other::Client, &[done.clone(), done]);
    }
}
