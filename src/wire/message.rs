//! Encoding and decoding of the Raft messages that peers exchange. `Piece` is InstallSnapshot,
//! which carries one chunk of a snapshot.

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{
    AppendEntries, AppendEntriesReply, Batch, BatchError, Boot, ByteReader, DecodeError,
    ENTRY_HEADER_BYTES, Index, LogTime, MAX_MEMBERS, MessageBody, PeerMatch, PutBytes, ReadIndexId,
    Round, Term,
};

use super::append::encode_append_header;
use super::snapshot::{put_chunk, put_chunk_reply, read_chunk, read_chunk_reply};
use super::{Frame, FrameBuilder, FrameKind, WireError, fields};

/// The encoded size of one `PeerMatch` in a heartbeat: node id, incarnation, match index, boot
/// count.
pub(super) const PEER_MATCH_BYTES: usize = 2 + 16 + 8 + 8;

/// The offset of the term in an encoded entry.
const ENTRY_TERM_OFFSET: usize = 20;

// Wire tags of the `AppendEntriesReply` variants.
const TAG_ACCEPTED: u8 = 1;
const TAG_CONFLICT: u8 = 2;
const TAG_BUSY: u8 = 3;

// The names of log id fields, for error messages.
const LAST_LOG_ID_FIELDS: [&str; 2] = ["last term", "last index"];
const PREV_LOG_ID_FIELDS: [&str; 2] = ["previous term", "previous index"];

/// Appends a Raft message to `out` as a frame.
///
/// For an [`AppendEntries`], only the start of the frame is written. The caller must send the bytes
/// of the batch immediately afterwards, which avoids copying them. A batch that may exceed one
/// frame must first be split with [`split_append`](super::split_append).
pub fn encode_message(term: Term, body: &MessageBody, out: &mut BytesMut) {
    if let MessageBody::Append(append) = body {
        return encode_append_header(term, append, out);
    }
    let frame = FrameBuilder::start(frame_kind(body), out);
    out.put_u64_le(term.0);
    match body {
        MessageBody::PreVote { candidate_term, last } => {
            out.put_u64_le(candidate_term.0);
            fields::put_log_id(*last, out);
        }
        MessageBody::PreVoteReply { candidate_term, granted } => {
            out.put_u64_le(candidate_term.0);
            out.put_bool(*granted);
        }
        MessageBody::Vote { last, transfer } => {
            fields::put_log_id(*last, out);
            out.put_bool(*transfer);
        }
        MessageBody::VoteReply { granted } => out.put_bool(*granted),
        MessageBody::AppendReply(reply) => put_append_reply(reply, out),
        MessageBody::Heartbeat { round, commit, log_time, levels: peer_matches } => {
            out.put_u64_le(round.0);
            out.put_u64_le(commit.0);
            out.put_u64_le(log_time.0);
            put_peer_matches(peer_matches, out);
        }
        MessageBody::HeartbeatReply { round, matched, durable, pledge: lease_grant } => {
            out.put_u64_le(round.0);
            out.put_u64_le(matched.0);
            out.put_u64_le(durable.0);
            fields::put_duration(*lease_grant, out);
        }
        MessageBody::Piece(chunk) => put_chunk(chunk, out),
        MessageBody::PieceReply(reply) => put_chunk_reply(reply, out),
        MessageBody::ReadIndex(request_id) => encode_read_index_id(*request_id, out),
        MessageBody::ReadIndexReply { question: request_id, confirmed } => {
            encode_read_index_id(*request_id, out);
            let (index, log_time) = confirmed.unwrap_or((Index::ZERO, LogTime(0)));
            out.put_bool(confirmed.is_some());
            out.put_u64_le(index.0);
            out.put_u64_le(log_time.0);
        }
        MessageBody::TimeoutNow | MessageBody::Append(_) => {}
    }
    frame.finish(out);
}

const fn frame_kind(body: &MessageBody) -> FrameKind {
    match body {
        MessageBody::PreVote { .. } => FrameKind::PreVote,
        MessageBody::PreVoteReply { .. } => FrameKind::PreVoteReply,
        MessageBody::Vote { .. } => FrameKind::Vote,
        MessageBody::VoteReply { .. } => FrameKind::VoteReply,
        MessageBody::Append(_) => FrameKind::Append,
        MessageBody::AppendReply(_) => FrameKind::AppendReply,
        MessageBody::Heartbeat { .. } => FrameKind::Heartbeat,
        MessageBody::HeartbeatReply { .. } => FrameKind::HeartbeatReply,
        MessageBody::TimeoutNow => FrameKind::TimeoutNow,
        MessageBody::Piece(_) => FrameKind::Piece,
        MessageBody::PieceReply(_) => FrameKind::PieceReply,
        MessageBody::ReadIndex(_) => FrameKind::ReadIndex,
        MessageBody::ReadIndexReply { .. } => FrameKind::ReadIndexReply,
    }
}

fn encode_read_index_id(id: ReadIndexId, out: &mut BytesMut) {
    out.put_u64_le(id.boot.0);
    out.put_u64_le(id.number);
}

fn put_append_reply(reply: &AppendEntriesReply, out: &mut BytesMut) {
    match reply {
        AppendEntriesReply::Accepted { matched, durable } => {
            put_progress(TAG_ACCEPTED, *matched, *durable, out)
        }
        AppendEntriesReply::Busy { matched, durable } => {
            put_progress(TAG_BUSY, *matched, *durable, out)
        }
        AppendEntriesReply::Conflict { rejected, hint } => {
            out.put_u8(TAG_CONFLICT);
            out.put_u64_le(rejected.0);
            fields::put_log_id(*hint, out);
        }
    }
}

fn put_progress(result_tag: u8, matched: Index, durable: Index, out: &mut BytesMut) {
    out.put_u8(result_tag);
    out.put_u64_le(matched.0);
    out.put_u64_le(durable.0);
}

fn put_peer_matches(peer_matches: &[PeerMatch], out: &mut BytesMut) {
    out.put_u32_le(peer_matches.len() as u32);
    for peer in peer_matches {
        fields::put_member(peer.member, out);
        out.put_u64_le(peer.matched.0);
        out.put_u64_le(peer.boot.0);
    }
}

/// Decodes a frame that carries a Raft message. Returns the sender's term and the message body.
pub(super) fn decode(frame: &Frame) -> Result<(Term, MessageBody), WireError> {
    let mut reader = frame.body_reader();
    let term = frame.map_body_error(fields::read_term(&mut reader, "term"))?;
    let body = match frame.kind() {
        FrameKind::Append => MessageBody::Append(read_append(frame, term, &mut reader)?),
        FrameKind::Piece => MessageBody::Piece(read_chunk(frame, term, &mut reader)?),
        kind => frame.map_body_error(read_body(kind, term, &mut reader))?,
    };
    frame.map_body_error(reader.finish())?;
    Ok((term, body))
}

fn read_body(
    kind: FrameKind,
    term: Term,
    reader: &mut ByteReader<'_>,
) -> Result<MessageBody, DecodeError> {
    Ok(match kind {
        FrameKind::PreVote => MessageBody::PreVote {
            candidate_term: fields::read_term(reader, "candidate term")?,
            last: fields::read_bounded_log_id(reader, LAST_LOG_ID_FIELDS, term)?,
        },
        FrameKind::PreVoteReply => MessageBody::PreVoteReply {
            candidate_term: fields::read_term(reader, "candidate term")?,
            granted: reader.bool("granted")?,
        },
        FrameKind::Vote => MessageBody::Vote {
            last: fields::read_bounded_log_id(reader, LAST_LOG_ID_FIELDS, term)?,
            transfer: reader.bool("transfer")?,
        },
        FrameKind::VoteReply => MessageBody::VoteReply { granted: reader.bool("granted")? },
        FrameKind::AppendReply => MessageBody::AppendReply(read_append_reply(term, reader)?),
        FrameKind::Heartbeat => MessageBody::Heartbeat {
            round: Round(fields::read_counter(reader, "round")?),
            commit: fields::read_index(reader, "commit index")?,
            log_time: fields::read_log_time(reader, "log time")?,
            levels: read_peer_matches(reader)?,
        },
        FrameKind::HeartbeatReply => {
            let round = Round(fields::read_counter(reader, "round")?);
            let (matched, durable) = read_progress(reader)?;
            let lease_grant = fields::read_duration(reader, "pledge")?;
            MessageBody::HeartbeatReply { round, matched, durable, pledge: lease_grant }
        }
        FrameKind::TimeoutNow => MessageBody::TimeoutNow,
        FrameKind::PieceReply => MessageBody::PieceReply(read_chunk_reply(term, reader)?),
        FrameKind::ReadIndex => MessageBody::ReadIndex(decode_read_index_id(reader)?),
        FrameKind::ReadIndexReply => MessageBody::ReadIndexReply {
            question: decode_read_index_id(reader)?,
            confirmed: read_confirmed_index(reader)?,
        },
        other => unreachable!("{other} is not a Raft message"),
    })
}

fn decode_read_index_id(reader: &mut ByteReader<'_>) -> Result<ReadIndexId, DecodeError> {
    let boot = Boot(fields::read_counter(reader, "boot")?);
    Ok(ReadIndexId { boot, number: fields::read_counter(reader, "number")? })
}

/// Reads a confirmation flag, then the read index and log time, which must be zero if the flag is
/// unset.
fn read_confirmed_index(
    reader: &mut ByteReader<'_>,
) -> Result<Option<(Index, LogTime)>, DecodeError> {
    let is_confirmed = reader.bool("confirmed")?;
    let index = fields::read_index(reader, "index")?;
    let log_time = fields::read_log_time(reader, "log time")?;
    match (is_confirmed, index.0.max(log_time.0)) {
        (true, _) => Ok(Some((index, log_time))),
        (false, 0) => Ok(None),
        (false, found) => Err(reader.invalid("index", 16, found)),
    }
}

fn read_append_reply(
    term: Term,
    reader: &mut ByteReader<'_>,
) -> Result<AppendEntriesReply, DecodeError> {
    match reader.u8("result")? {
        TAG_ACCEPTED => {
            let (matched, durable) = read_progress(reader)?;
            Ok(AppendEntriesReply::Accepted { matched, durable })
        }
        TAG_CONFLICT => {
            let rejected = fields::read_index(reader, "rejected index")?;
            let hint = fields::read_bounded_log_id(reader, ["hint term", "hint index"], term)?;
            Ok(AppendEntriesReply::Conflict { rejected, hint })
        }
        TAG_BUSY => {
            let (matched, durable) = read_progress(reader)?;
            Ok(AppendEntriesReply::Busy { matched, durable })
        }
        other => Err(reader.invalid("result", 1, u64::from(other))),
    }
}

/// Reads a follower's match index and durable index, and checks that `durable <= matched`.
fn read_progress(reader: &mut ByteReader<'_>) -> Result<(Index, Index), DecodeError> {
    let matched = fields::read_index(reader, "matched index")?;
    let offset = reader.offset();
    let durable = fields::read_index(reader, "durable index")?;
    if durable > matched {
        let (found, bound) = (durable.0, matched.0);
        return Err(DecodeError::TooLarge { field: "durable index", offset, found, bound });
    }
    Ok((matched, durable))
}

fn read_peer_matches(reader: &mut ByteReader<'_>) -> Result<Vec<PeerMatch>, DecodeError> {
    let count = reader.count("peer matches", MAX_MEMBERS, PEER_MATCH_BYTES)?;
    let mut peer_matches = Vec::with_capacity(count);
    for _ in 0..count {
        peer_matches.push(PeerMatch {
            member: fields::read_member(reader, ["peer node", "peer incarnation"])?,
            matched: fields::read_index(reader, "peer match")?,
            boot: Boot(fields::read_counter(reader, "peer boot")?),
        });
    }
    Ok(peer_matches)
}

fn read_append(
    frame: &Frame,
    term: Term,
    reader: &mut ByteReader<'_>,
) -> Result<AppendEntries, WireError> {
    let prev =
        frame.map_body_error(fields::read_bounded_log_id(reader, PREV_LOG_ID_FIELDS, term))?;
    let commit = frame.map_body_error(fields::read_index(reader, "commit index"))?;
    if reader.remaining() == 0 {
        return Ok(AppendEntries { prev, commit, batch: None });
    }
    let start = reader.offset();
    // The entries may stay cached for days, and must not keep the receive buffer alive. That also
    // lets the next read reuse the buffer.
    let entries = Bytes::copy_from_slice(&frame.take_remaining(reader));
    let batch = frame.map_entries_error(start, Batch::parse(entries))?;
    let first = batch.first();
    if first.index != prev.index.next() || first.term < prev.term {
        let error = BatchError::Sequence { offset: 0, previous: prev, found: first };
        return frame.map_entries_error(start, Err(error));
    }
    let (found, bound) = (batch.last().term.0, term.0);
    if found > bound {
        let last_entry_offset = start + batch.bytes_len() - batch.entry_bytes(batch.len() - 1);
        let (field, offset) = ("entry term", last_entry_offset + ENTRY_TERM_OFFSET);
        return frame.map_body_error(Err(DecodeError::TooLarge { field, offset, found, bound }));
    }
    Ok(AppendEntries { prev, commit, batch: Some(batch) })
}

const _: () = assert!(ENTRY_TERM_OFFSET + 8 <= ENTRY_HEADER_BYTES);
