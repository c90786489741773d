//! Replies of nodes to clients.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{ByteReader, Index, LogId, LogTime, Malformed, NodeId, SnapshotId, Term};

use super::log_part::{self, LogPart};
use super::{Frame, Kind, OpenFrame, RefusalCode, StatusReply, chunk, fields, status};

const DONE: u8 = 1;
const ANSWER: u8 = 2;
const REFUSED: u8 = 3;
const UNKNOWN: u8 = 4;
const STATUS: u8 = 5;
const TRANSFERRED: u8 = 6;
const PONG: u8 = 7;
const SNAPSHOTS: u8 = 8;
const CHUNK: u8 = 9;
const MEMBERS: u8 = 10;
const LOG: u8 = 11;
const PART: u8 = 12;
const EVENTS: u8 = 13;
const GONE: u8 = 14;

/// The most snapshots in one reply.
const MAX_SNAPSHOTS: u32 = 64;

/// The reply to a [`Request`](super::Request).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The id of the request.
    pub id: u64,
    /// The result of the request.
    pub body: ReplyBody,
}

/// The result of a request. A write ends in one of three ways: done, refused or unknown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplyBody {
    /// The command was carried out, durably, by the entry `at`.
    Done {
        /// The id of that entry.
        at: LogId,
        /// The state machine's answer, in its own encoding.
        answer: Bytes,
    },
    /// The result of a read.
    Answer {
        /// The last entry whose effect the read sees.
        read_index: Index,
        /// The log time that a new entry would carry, as far as the node knows. Unless the read was
        /// stale, the answer shows no key that had expired by then.
        log_time: LogTime,
        /// How long ago the node last heard from a leader. Zero on the leader itself, `None` if it
        /// hasn't heard from one since its start.
        heard_ago: Option<Duration>,
        /// The state machine's answer, in its own encoding.
        answer: Bytes,
    },
    /// The request was refused. It has no effect, now or later.
    Refused {
        /// The reason.
        code: RefusalCode,
        /// The leader, if the node knows it.
        leader: Option<LeaderHint>,
        /// The reason, for people.
        text: String,
    },
    /// The node can't tell whether the command was or will be carried out.
    Unknown {
        /// The reason, for people.
        text: String,
    },
    /// The state of the node.
    Status(Box<StatusReply>),
    /// Leadership was transferred.
    Transferred {
        /// The new leader.
        leader: NodeId,
        /// The term in which it leads.
        term: Term,
    },
    /// The answer to a ping.
    Pong,
    /// The snapshots that the node keeps, the newest first. Or the one that it was asked to take.
    Snapshots(Vec<KeptSnapshot>),
    /// Bytes of a snapshot file.
    Piece(Bytes),
    /// The wanted change of members is complete, or is committed and continues by itself. The
    /// status shows how far it is.
    Members {
        /// The log index of the configuration.
        index: Index,
    },
    /// Entries of the node's log.
    Log(LogPart),
    /// A part of the result of a read. More replies to the request follow, up to an
    /// [`Answer`](ReplyBody::Answer). All have the same read index.
    Part {
        /// The last entry whose effect the read sees.
        read_index: Index,
        /// The log time that a new entry would have carried at the time of the read.
        log_time: LogTime,
        /// How long before the read the node had last heard from a leader.
        heard_ago: Option<Duration>,
        /// The state machine's answer, in its own encoding.
        answer: Bytes,
    },
    /// Changes of the keys that are watched. More replies to the request follow.
    Events {
        /// All changes by entries up to this one were sent. Some changes by the next entry may be
        /// included.
        through: Index,
        /// The events, in the state machine's encoding. There may be none.
        events: Bytes,
    },
    /// The watch ends, because this node no longer remembers what the next entries changed.
    Gone {
        /// The first entry whose changes it still remembers.
        first: Index,
    },
}

/// A snapshot that is durable and verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeptSnapshot {
    /// Identifies the snapshot.
    pub id: SnapshotId,
    /// The log time of its last entry.
    pub log_time: LogTime,
}

/// The leader and its address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderHint {
    /// The number of the leader.
    pub id: NodeId,
    /// The term in which it leads.
    pub term: Term,
    /// The leader's address, as `host:port`.
    pub address: String,
}

impl Reply {
    /// Appends the frame of this reply to `out`.
    ///
    /// # Panics
    ///
    /// If the answer is too long for a frame.
    pub fn encode(&self, out: &mut BytesMut) {
        let id = self.id;
        match &self.body {
            ReplyBody::Done { at, answer } => encode_done(id, *at, answer, out),
            ReplyBody::Answer { read_index, log_time, heard_ago, answer } => {
                encode_answer(id, *read_index, *log_time, *heard_ago, answer, out);
            }
            ReplyBody::Refused { code, leader, text } => {
                encode_refused(id, *code, leader.as_ref(), text, out);
            }
            ReplyBody::Unknown { text } => {
                let frame = begin(id, UNKNOWN, out);
                fields::put_text(text, out);
                frame.seal(out);
            }
            ReplyBody::Status(reply) => {
                let frame = begin(id, STATUS, out);
                status::put(reply, out);
                frame.seal(out);
            }
            ReplyBody::Transferred { leader, term } => {
                let frame = begin(id, TRANSFERRED, out);
                out.put_u16_le(leader.number());
                out.put_u64_le(term.0);
                frame.seal(out);
            }
            ReplyBody::Pong => begin(id, PONG, out).seal(out),
            ReplyBody::Snapshots(snapshots) => {
                let frame = begin(id, SNAPSHOTS, out);
                out.put_u32_le(snapshots.len() as u32);
                for snapshot in snapshots {
                    snapshot.id.encode(out);
                    out.put_u64_le(snapshot.log_time.0);
                }
                frame.seal(out);
            }
            ReplyBody::Piece(bytes) => {
                let frame = begin(id, CHUNK, out);
                out.put_slice(bytes);
                frame.seal(out);
            }
            ReplyBody::Members { index } => {
                let frame = begin(id, MEMBERS, out);
                out.put_u64_le(index.0);
                frame.seal(out);
            }
            ReplyBody::Log(part) => {
                let frame = begin(id, LOG, out);
                log_part::put_part(part, out);
                frame.seal(out);
            }
            ReplyBody::Part { read_index, log_time, heard_ago, answer } => {
                let frame = open_part(id, *read_index, *log_time, *heard_ago, out);
                out.put_slice(answer);
                frame.seal(false, out);
            }
            ReplyBody::Events { through, events } => {
                let frame = open_events(id, out);
                out.put_slice(events);
                frame.seal(*through, out);
            }
            ReplyBody::Gone { first } => {
                let frame = begin(id, GONE, out);
                out.put_u64_le(first.0);
                frame.seal(out);
            }
        }
    }
}

/// Appends the frame of [`ReplyBody::Done`] to `out`, without owning the answer.
///
/// # Panics
///
/// If the answer is too long for a frame.
pub fn encode_done(id: u64, at: LogId, answer: &[u8], out: &mut BytesMut) {
    let frame = open_done(id, at, out);
    out.put_slice(answer);
    frame.seal(out);
}

/// Begins the frame of a [`ReplyBody::Done`]. The caller appends the answer to `out` and then seals
/// the frame.
///
/// ```
/// use bytes::{BufMut, BytesMut};
/// use raft_model::{Index, LogId, Term};
/// use raft_wire::{encode_done, open_done};
///
/// let at = LogId::new(Term(7), Index(812));
/// let mut out = BytesMut::new();
/// let frame = open_done(1, at, &mut out);
/// out.put_slice(b"made in place");
/// frame.seal(&mut out);
///
/// let mut same = BytesMut::new();
/// encode_done(1, at, b"made in place", &mut same);
/// assert_eq!(out, same);
/// ```
#[inline]
pub fn open_done(id: u64, at: LogId, out: &mut BytesMut) -> OpenFrame {
    let frame = begin(id, DONE, out);
    fields::put_log_id(at, out);
    frame
}

/// Appends the frame of [`ReplyBody::Answer`] to `out`, without owning the answer.
///
/// # Panics
///
/// If the answer is too long for a frame.
pub fn encode_answer(
    id: u64,
    read_index: Index,
    log_time: LogTime,
    heard_ago: Option<Duration>,
    answer: &[u8],
    out: &mut BytesMut,
) {
    let frame = open_answer(id, read_index, log_time, heard_ago, out);
    out.put_slice(answer);
    frame.seal(out);
}

/// Begins the frame of a [`ReplyBody::Answer`], as [`open_done`] does.
pub fn open_answer(
    id: u64,
    read_index: Index,
    log_time: LogTime,
    heard_ago: Option<Duration>,
    out: &mut BytesMut,
) -> OpenFrame {
    let frame = begin(id, ANSWER, out);
    put_moment(read_index, log_time, heard_ago, out);
    frame
}

/// An unfinished frame with a part of the result of a read. It becomes a [`ReplyBody::Part`], or an
/// [`ReplyBody::Answer`] if it turns out to be the last one.
#[must_use]
#[derive(Debug)]
pub struct OpenPart {
    frame: OpenFrame,
    outcome_at: usize,
}

/// Begins a frame with a part of the result of a read, as [`open_done`] does.
pub fn open_part(
    id: u64,
    read_index: Index,
    log_time: LogTime,
    heard_ago: Option<Duration>,
    out: &mut BytesMut,
) -> OpenPart {
    let frame = begin(id, PART, out);
    let outcome_at = out.len() - 1;
    put_moment(read_index, log_time, heard_ago, out);
    OpenPart { frame, outcome_at }
}

impl OpenPart {
    /// Completes the frame. The last one is an [`ReplyBody::Answer`].
    ///
    /// # Panics
    ///
    /// If the answer is too long for a frame.
    pub fn seal(self, is_last: bool, out: &mut BytesMut) {
        out[self.outcome_at] = if is_last { ANSWER } else { PART };
        self.frame.seal(out);
    }
}

/// Appends the index and time of a read.
fn put_moment(
    read_index: Index,
    log_time: LogTime,
    heard_ago: Option<Duration>,
    out: &mut BytesMut,
) {
    out.put_u64_le(read_index.0);
    out.put_u64_le(log_time.0);
    fields::put_duration_or_none(heard_ago, out);
}

/// An unfinished frame of [`ReplyBody::Events`]. Up to which entry everything was sent is known
/// only when all its events are written.
#[must_use]
#[derive(Debug)]
pub struct OpenEvents {
    frame: OpenFrame,
    through_at: usize,
}

/// Begins the frame of a [`ReplyBody::Events`]. The caller appends the events to `out` and then
/// seals the frame.
pub fn open_events(id: u64, out: &mut BytesMut) -> OpenEvents {
    let frame = begin(id, EVENTS, out);
    let through_at = out.len();
    out.put_u64_le(0);
    OpenEvents { frame, through_at }
}

impl OpenEvents {
    /// Completes the frame. With it, all changes by entries up to `through` were sent.
    ///
    /// # Panics
    ///
    /// If the events are too long for a frame.
    pub fn seal(self, through: Index, out: &mut BytesMut) {
        out[self.through_at..self.through_at + 8].copy_from_slice(&through.0.to_le_bytes());
        self.frame.seal(out);
    }
}

/// Appends the frame of [`ReplyBody::Refused`] to `out`.
pub fn encode_refused(
    id: u64,
    code: RefusalCode,
    leader: Option<&LeaderHint>,
    text: &str,
    out: &mut BytesMut,
) {
    let frame = begin(id, REFUSED, out);
    out.put_u16_le(code as u16);
    fields::put_node_or_none(leader.map(|leader| leader.id), out);
    out.put_u64_le(leader.map_or(0, |leader| leader.term.0));
    fields::put_short_text(leader.map_or("", |leader| &leader.address), out);
    fields::put_text(text, out);
    frame.seal(out);
}

#[inline]
fn begin(id: u64, outcome: u8, out: &mut BytesMut) -> OpenFrame {
    let frame = OpenFrame::begin(Kind::Reply, out);
    out.put_u64_le(id);
    out.put_u8(outcome);
    frame
}

/// Reads the body of a reply's frame.
pub(super) fn decode(frame: &Frame) -> Result<Reply, Malformed> {
    let mut reader = frame.reader();
    let id = reader.u64("request id")?;
    let body = match reader.u8("outcome")? {
        DONE => ReplyBody::Done {
            at: fields::log_id(&mut reader, ["entry term", "entry index"])?,
            answer: frame.rest(&mut reader),
        },
        ANSWER => ReplyBody::Answer {
            read_index: fields::index(&mut reader, "read index")?,
            log_time: fields::log_time(&mut reader, "log time")?,
            heard_ago: fields::duration_or_none(&mut reader, ["heard at all", "heard ago"])?,
            answer: frame.rest(&mut reader),
        },
        REFUSED => read_refused(&mut reader)?,
        UNKNOWN => ReplyBody::Unknown { text: fields::text(&mut reader, "text")? },
        STATUS => ReplyBody::Status(Box::new(status::read(&mut reader)?)),
        TRANSFERRED => ReplyBody::Transferred {
            leader: fields::node(&mut reader, "leader")?,
            term: fields::term(&mut reader, "leader term")?,
        },
        PONG => ReplyBody::Pong,
        SNAPSHOTS => ReplyBody::Snapshots(read_snapshots(&mut reader)?),
        CHUNK => ReplyBody::Piece(frame.rest(&mut reader)),
        MEMBERS => ReplyBody::Members { index: fields::index(&mut reader, "configuration index")? },
        LOG => ReplyBody::Log(log_part::read_part(frame, &mut reader)?),
        PART => ReplyBody::Part {
            read_index: fields::index(&mut reader, "read index")?,
            log_time: fields::log_time(&mut reader, "log time")?,
            heard_ago: fields::duration_or_none(&mut reader, ["heard at all", "heard ago"])?,
            answer: frame.rest(&mut reader),
        },
        EVENTS => ReplyBody::Events {
            through: fields::index(&mut reader, "last index")?,
            events: frame.rest(&mut reader),
        },
        GONE => ReplyBody::Gone { first: fields::index(&mut reader, "first index")? },
        other => return Err(reader.invalid("outcome", 1, u64::from(other))),
    };
    reader.finish()?;
    Ok(Reply { id, body })
}

fn read_snapshots(reader: &mut ByteReader<'_>) -> Result<Vec<KeptSnapshot>, Malformed> {
    let count = reader.count("snapshots", MAX_SNAPSHOTS, chunk::SNAPSHOT_BYTES + 8)?;
    let mut snapshots = Vec::with_capacity(count);
    for _ in 0..count {
        let id = SnapshotId::decode(reader)?;
        let log_time = fields::log_time(reader, "snapshot time")?;
        snapshots.push(KeptSnapshot { id, log_time });
    }
    Ok(snapshots)
}

fn read_refused(reader: &mut ByteReader<'_>) -> Result<ReplyBody, Malformed> {
    let number = reader.u16("refusal code")?;
    let code = RefusalCode::from_number(number)
        .ok_or_else(|| reader.invalid("refusal code", 2, u64::from(number)))?;
    let leader = fields::node_or_none(reader, "leader")?;
    let term = fields::term(reader, "leader term")?;
    if leader.is_none() && term != Term::ZERO {
        return Err(reader.invalid("leader term", 8, term.0));
    }
    let address = fields::short_text(reader, "leader address")?;
    if leader.is_none() && !address.is_empty() {
        return Err(reader.invalid("leader address", address.len(), 0));
    }
    let text = fields::text(reader, "text")?;
    Ok(ReplyBody::Refused { code, leader: leader.map(|id| LeaderHint { id, term, address }), text })
}
