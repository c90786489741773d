//! The replies that nodes send to clients, and their encoding.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{ByteReader, DecodeError, Index, LogId, LogTime, NodeId, SnapshotId, Term};

use super::log_page::{self, LogPage};
use super::{Frame, FrameBuilder, FrameKind, RejectionCode, StatusReply, fields, snapshot, status};

// Wire tags of the `ReplyBody` variants.
pub(super) const TAG_WRITE_RESULT: u8 = 1;
const TAG_READ_RESULT: u8 = 2;
const TAG_REJECTED: u8 = 3;
const TAG_UNKNOWN_OUTCOME: u8 = 4;
const TAG_STATUS: u8 = 5;
const TAG_TRANSFERRED: u8 = 6;
const TAG_PONG: u8 = 7;
const TAG_SNAPSHOTS: u8 = 8;
const TAG_SNAPSHOT_CHUNK: u8 = 9;
const TAG_MEMBERS: u8 = 10;
const TAG_LOG: u8 = 11;
const TAG_READ_PART: u8 = 12;
const TAG_EVENTS: u8 = 13;
const TAG_COMPACTED: u8 = 14;

/// The maximum number of snapshots in one reply.
const MAX_SNAPSHOTS: u32 = 64;

/// The reply to a [`Request`](super::Request).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The id of the request.
    pub id: u64,
    /// The result of the request.
    pub body: ReplyBody,
}

/// The result of a request. A write has one of three outcomes: applied (`Done`), rejected
/// (`Refused`) or `Unknown`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplyBody {
    /// The result of a write: the command is durable, and was applied as the entry `at`.
    Done {
        /// The id of the command's log entry.
        at: LogId,
        /// The state machine's response, in its own encoding.
        #[doc(alias = "response")]
        answer: Bytes,
    },
    /// The result of a read.
    Answer {
        /// The last entry whose effect the read sees.
        read_index: Index,
        /// The log time that a new entry would carry, as far as the node knows. Unless the read was
        /// stale, the response contains no key that had expired by then.
        log_time: LogTime,
        /// The time since the node's last contact with a leader. Zero on the leader itself, and
        /// `None` if there has been no contact since startup.
        #[doc(alias = "last_contact")]
        heard_ago: Option<Duration>,
        /// The state machine's response, in its own encoding.
        #[doc(alias = "response")]
        answer: Bytes,
    },
    /// The request was rejected. It has no effect, now or later.
    #[doc(alias = "Rejected")]
    Refused {
        /// The reason.
        code: RejectionCode,
        /// The leader, if the node knows it.
        leader: Option<LeaderHint>,
        /// A human-readable reason.
        text: String,
    },
    /// The outcome is unknown: the command may or may not be applied.
    Unknown {
        /// A human-readable reason.
        text: String,
    },
    /// The node's status.
    Status(Box<StatusReply>),
    /// Leadership was transferred.
    Transferred {
        /// The new leader.
        leader: NodeId,
        /// The new leader's term.
        term: Term,
    },
    /// The reply to a ping.
    Pong,
    /// The node's retained snapshots, newest first. In reply to `TakeSnapshot`, only the new
    /// snapshot.
    Snapshots(Vec<RetainedSnapshot>),
    /// A chunk of a snapshot file.
    #[doc(alias = "SnapshotChunk")]
    Piece(Bytes),
    /// The requested membership change is complete, or is committed and will finish automatically.
    /// The node's status shows its progress.
    Members {
        /// The log index of the configuration.
        index: Index,
    },
    /// A page of entries from the node's log.
    Log(LogPage),
    /// One part of a multi-part read result. More replies follow, ending with an
    /// [`Answer`](ReplyBody::Answer). All parts have the same read index.
    Part {
        /// The last entry whose effect the read sees.
        read_index: Index,
        /// The log time that a new entry would have carried at the time of the read.
        log_time: LogTime,
        /// The time between the node's last contact with a leader and the read.
        heard_ago: Option<Duration>,
        /// The state machine's response, in its own encoding.
        answer: Bytes,
    },
    /// Watch events: changes to the watched keys. More replies to the request follow.
    Events {
        /// All changes up to and including this index have been sent. Some changes of the next
        /// entry may be included.
        through: Index,
        /// The events, in the state machine's encoding. There may be none.
        events: Bytes,
    },
    /// Compacted: the watch ends because the node no longer retains the changes that it needs next.
    #[doc(alias = "Compacted")]
    Gone {
        /// The first entry whose changes the node still retains.
        first: Index,
    },
}

/// A snapshot that is durable and verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetainedSnapshot {
    /// Identifies the snapshot.
    pub id: SnapshotId,
    /// The log time of the snapshot's last entry.
    pub log_time: LogTime,
}

/// The leader and its address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderHint {
    /// The leader's node id.
    pub id: NodeId,
    /// The leader's term.
    pub term: Term,
    /// The leader's address, as `host:port`.
    pub address: String,
}

impl Reply {
    /// Appends this reply to `out` as a frame.
    ///
    /// # Panics
    ///
    /// If the response is too large for a frame.
    pub fn encode(&self, out: &mut BytesMut) {
        let id = self.id;
        match &self.body {
            ReplyBody::Done { at, answer } => encode_write_reply(id, *at, answer, out),
            ReplyBody::Answer { read_index, log_time, heard_ago, answer } => {
                encode_read_reply(id, *read_index, *log_time, *heard_ago, answer, out);
            }
            ReplyBody::Refused { code, leader, text } => {
                encode_rejection(id, *code, leader.as_ref(), text, out);
            }
            ReplyBody::Unknown { text } => {
                let frame = start_reply(id, TAG_UNKNOWN_OUTCOME, out);
                fields::put_text(text, out);
                frame.finish(out);
            }
            ReplyBody::Status(reply) => {
                let frame = start_reply(id, TAG_STATUS, out);
                status::encode(reply, out);
                frame.finish(out);
            }
            ReplyBody::Transferred { leader, term } => {
                let frame = start_reply(id, TAG_TRANSFERRED, out);
                out.put_u16_le(leader.number());
                out.put_u64_le(term.0);
                frame.finish(out);
            }
            ReplyBody::Pong => start_reply(id, TAG_PONG, out).finish(out),
            ReplyBody::Snapshots(snapshots) => {
                let frame = start_reply(id, TAG_SNAPSHOTS, out);
                out.put_u32_le(snapshots.len() as u32);
                for snapshot in snapshots {
                    snapshot.id.encode(out);
                    out.put_u64_le(snapshot.log_time.0);
                }
                frame.finish(out);
            }
            ReplyBody::Piece(bytes) => {
                let frame = start_reply(id, TAG_SNAPSHOT_CHUNK, out);
                out.put_slice(bytes);
                frame.finish(out);
            }
            ReplyBody::Members { index } => {
                let frame = start_reply(id, TAG_MEMBERS, out);
                out.put_u64_le(index.0);
                frame.finish(out);
            }
            ReplyBody::Log(page) => {
                let frame = start_reply(id, TAG_LOG, out);
                log_page::put_page(page, out);
                frame.finish(out);
            }
            ReplyBody::Part { read_index, log_time, heard_ago, answer } => {
                let frame = start_read_part(id, *read_index, *log_time, *heard_ago, out);
                out.put_slice(answer);
                frame.finish(false, out);
            }
            ReplyBody::Events { through, events } => {
                let frame = start_events_reply(id, out);
                out.put_slice(events);
                frame.finish(*through, out);
            }
            ReplyBody::Gone { first } => {
                let frame = start_reply(id, TAG_COMPACTED, out);
                out.put_u64_le(first.0);
                frame.finish(out);
            }
        }
    }
}

/// Appends a [`ReplyBody::Done`] frame to `out`, from a borrowed response.
///
/// # Panics
///
/// If the response is too large for a frame.
pub fn encode_write_reply(id: u64, entry_id: LogId, response: &[u8], out: &mut BytesMut) {
    let frame = start_write_reply(id, entry_id, out);
    out.put_slice(response);
    frame.finish(out);
}

/// Starts a [`ReplyBody::Done`] frame. The caller appends the response to `out` and then finishes
/// the frame.
///
/// ```
/// use bytes::{BufMut, BytesMut};
/// use raft_model::{Index, LogId, Term};
/// use raft_wire::{encode_write_reply, start_write_reply};
///
/// let at = LogId::new(Term(7), Index(812));
/// let mut out = BytesMut::new();
/// let frame = start_write_reply(1, at, &mut out);
/// out.put_slice(b"made in place");
/// frame.finish(&mut out);
///
/// let mut same = BytesMut::new();
/// encode_write_reply(1, at, b"made in place", &mut same);
/// assert_eq!(out, same);
/// ```
#[inline]
pub fn start_write_reply(id: u64, entry_id: LogId, out: &mut BytesMut) -> FrameBuilder {
    let frame = start_reply(id, TAG_WRITE_RESULT, out);
    fields::put_log_id(entry_id, out);
    frame
}

/// Appends a [`ReplyBody::Answer`] frame to `out`, from a borrowed response.
///
/// # Panics
///
/// If the response is too large for a frame.
pub fn encode_read_reply(
    id: u64,
    read_index: Index,
    log_time: LogTime,
    since_leader_contact: Option<Duration>,
    response: &[u8],
    out: &mut BytesMut,
) {
    let frame = start_read_reply(id, read_index, log_time, since_leader_contact, out);
    out.put_slice(response);
    frame.finish(out);
}

/// Starts a [`ReplyBody::Answer`] frame, like [`start_write_reply`].
pub fn start_read_reply(
    id: u64,
    read_index: Index,
    log_time: LogTime,
    since_leader_contact: Option<Duration>,
    out: &mut BytesMut,
) -> FrameBuilder {
    let frame = start_reply(id, TAG_READ_RESULT, out);
    put_read_header(read_index, log_time, since_leader_contact, out);
    frame
}

/// Builds the frame for one part of a read result. The frame becomes a [`ReplyBody::Part`], or a
/// [`ReplyBody::Answer`] if it turns out to be the last part.
#[must_use]
#[derive(Debug)]
pub struct ReadPartBuilder {
    frame: FrameBuilder,
    tag_offset: usize,
}

/// Starts the frame for one part of a read result, like [`start_write_reply`].
pub fn start_read_part(
    id: u64,
    read_index: Index,
    log_time: LogTime,
    since_leader_contact: Option<Duration>,
    out: &mut BytesMut,
) -> ReadPartBuilder {
    let frame = start_reply(id, TAG_READ_PART, out);
    let tag_offset = out.len() - 1;
    put_read_header(read_index, log_time, since_leader_contact, out);
    ReadPartBuilder { frame, tag_offset }
}

impl ReadPartBuilder {
    /// Finishes the frame, as a [`ReplyBody::Answer`] if `is_last` is set.
    ///
    /// # Panics
    ///
    /// If the response is too large for a frame.
    pub fn finish(self, is_last: bool, out: &mut BytesMut) {
        out[self.tag_offset] = if is_last { TAG_READ_RESULT } else { TAG_READ_PART };
        self.frame.finish(out);
    }
}

/// Appends the fields that precede the response in a read reply.
fn put_read_header(
    read_index: Index,
    log_time: LogTime,
    since_leader_contact: Option<Duration>,
    out: &mut BytesMut,
) {
    out.put_u64_le(read_index.0);
    out.put_u64_le(log_time.0);
    fields::put_optional_duration(since_leader_contact, out);
}

/// Builds a [`ReplyBody::Events`] frame. Its `through` index is filled in last, since it is only
/// known once all events are written.
#[must_use]
#[derive(Debug)]
pub struct EventsReplyBuilder {
    frame: FrameBuilder,
    through_offset: usize,
}

/// Starts a [`ReplyBody::Events`] frame. The caller appends the events to `out` and then finishes
/// the frame.
pub fn start_events_reply(id: u64, out: &mut BytesMut) -> EventsReplyBuilder {
    let frame = start_reply(id, TAG_EVENTS, out);
    let through_offset = out.len();
    out.put_u64_le(0);
    EventsReplyBuilder { frame, through_offset }
}

impl EventsReplyBuilder {
    /// Finishes the frame. `through` is the last entry whose changes have all been sent, counting
    /// this frame.
    ///
    /// # Panics
    ///
    /// If the events are too large for a frame.
    pub fn finish(self, through: Index, out: &mut BytesMut) {
        out[self.through_offset..self.through_offset + 8].copy_from_slice(&through.0.to_le_bytes());
        self.frame.finish(out);
    }
}

/// Appends a [`ReplyBody::Refused`] frame to `out`.
pub fn encode_rejection(
    id: u64,
    code: RejectionCode,
    leader: Option<&LeaderHint>,
    text: &str,
    out: &mut BytesMut,
) {
    let frame = start_reply(id, TAG_REJECTED, out);
    out.put_u16_le(code as u16);
    fields::put_optional_node_id(leader.map(|leader| leader.id), out);
    out.put_u64_le(leader.map_or(0, |leader| leader.term.0));
    fields::put_short_text(leader.map_or("", |leader| &leader.address), out);
    fields::put_text(text, out);
    frame.finish(out);
}

#[inline]
fn start_reply(id: u64, tag: u8, out: &mut BytesMut) -> FrameBuilder {
    let frame = FrameBuilder::start(FrameKind::Reply, out);
    out.put_u64_le(id);
    out.put_u8(tag);
    frame
}

/// Decodes the body of a reply frame.
pub(super) fn decode(frame: &Frame) -> Result<Reply, DecodeError> {
    let mut reader = frame.body_reader();
    let id = reader.u64("request id")?;
    let body = match reader.u8("outcome")? {
        TAG_WRITE_RESULT => ReplyBody::Done {
            at: fields::read_log_id(&mut reader, ["entry term", "entry index"])?,
            answer: frame.take_remaining(&mut reader),
        },
        TAG_READ_RESULT => ReplyBody::Answer {
            read_index: fields::read_index(&mut reader, "read index")?,
            log_time: fields::read_log_time(&mut reader, "log time")?,
            heard_ago: fields::read_optional_duration(
                &mut reader,
                ["has leader contact", "time since leader contact"],
            )?,
            answer: frame.take_remaining(&mut reader),
        },
        TAG_REJECTED => read_rejection(&mut reader)?,
        TAG_UNKNOWN_OUTCOME => ReplyBody::Unknown { text: fields::read_text(&mut reader, "text")? },
        TAG_STATUS => ReplyBody::Status(Box::new(status::decode(&mut reader)?)),
        TAG_TRANSFERRED => ReplyBody::Transferred {
            leader: fields::read_node_id(&mut reader, "leader")?,
            term: fields::read_term(&mut reader, "leader term")?,
        },
        TAG_PONG => ReplyBody::Pong,
        TAG_SNAPSHOTS => ReplyBody::Snapshots(read_snapshots(&mut reader)?),
        TAG_SNAPSHOT_CHUNK => ReplyBody::Piece(frame.take_remaining(&mut reader)),
        TAG_MEMBERS => {
            ReplyBody::Members { index: fields::read_index(&mut reader, "configuration index")? }
        }
        TAG_LOG => ReplyBody::Log(log_page::read_page(frame, &mut reader)?),
        TAG_READ_PART => ReplyBody::Part {
            read_index: fields::read_index(&mut reader, "read index")?,
            log_time: fields::read_log_time(&mut reader, "log time")?,
            heard_ago: fields::read_optional_duration(
                &mut reader,
                ["has leader contact", "time since leader contact"],
            )?,
            answer: frame.take_remaining(&mut reader),
        },
        TAG_EVENTS => ReplyBody::Events {
            through: fields::read_index(&mut reader, "last index")?,
            events: frame.take_remaining(&mut reader),
        },
        TAG_COMPACTED => ReplyBody::Gone { first: fields::read_index(&mut reader, "first index")? },
        other => return Err(reader.invalid("outcome", 1, u64::from(other))),
    };
    reader.finish()?;
    Ok(Reply { id, body })
}

fn read_snapshots(reader: &mut ByteReader<'_>) -> Result<Vec<RetainedSnapshot>, DecodeError> {
    let count = reader.count("snapshots", MAX_SNAPSHOTS, snapshot::SNAPSHOT_ID_BYTES + 8)?;
    let mut snapshots = Vec::with_capacity(count);
    for _ in 0..count {
        let id = SnapshotId::decode(reader)?;
        let log_time = fields::read_log_time(reader, "snapshot time")?;
        snapshots.push(RetainedSnapshot { id, log_time });
    }
    Ok(snapshots)
}

fn read_rejection(reader: &mut ByteReader<'_>) -> Result<ReplyBody, DecodeError> {
    let raw_code = reader.u16("rejection code")?;
    let code = RejectionCode::from_number(raw_code)
        .ok_or_else(|| reader.invalid("rejection code", 2, u64::from(raw_code)))?;
    let leader = fields::read_optional_node_id(reader, "leader")?;
    let term = fields::read_term(reader, "leader term")?;
    if leader.is_none() && term != Term::ZERO {
        return Err(reader.invalid("leader term", 8, term.0));
    }
    let address = fields::read_short_text(reader, "leader address")?;
    if leader.is_none() && !address.is_empty() {
        return Err(reader.invalid("leader address", address.len(), 0));
    }
    let text = fields::read_text(reader, "text")?;
    Ok(ReplyBody::Refused { code, leader: leader.map(|id| LeaderHint { id, term, address }), text })
}
