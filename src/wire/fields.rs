//! Encoding and decoding of fields that several messages share.
//!
//! Each `read_*` function takes the names of the fields that it reads, for use in error messages.
//! `reader.invalid(field, width, value)` builds the error for the field of `width` bytes that was
//! just read.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use raft_model::{
    ByteReader, DecodeError, Incarnation, Index, LogId, LogTime, Member, NodeId, PutBytes, Term,
    decode_printable,
};

use super::{MAX_COUNTER, MAX_TEXT_BYTES};

/// Reads a term, index, round or boot count: eight bytes, at most [`MAX_COUNTER`].
pub(super) fn read_counter(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<u64, DecodeError> {
    reader.bounded_u64(field, MAX_COUNTER)
}

pub(super) fn read_term(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<Term, DecodeError> {
    read_counter(reader, field).map(Term)
}

pub(super) fn read_index(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<Index, DecodeError> {
    read_counter(reader, field).map(Index)
}

/// Reads a log id: the term, then the index.
pub(super) fn read_log_id(
    reader: &mut ByteReader<'_>,
    [term_field, index_field]: [&'static str; 2],
) -> Result<LogId, DecodeError> {
    Ok(LogId { term: read_term(reader, term_field)?, index: read_index(reader, index_field)? })
}

/// Reads the id of an entry in the sender's log, and checks that its term doesn't exceed
/// `sender_term`.
pub(super) fn read_bounded_log_id(
    reader: &mut ByteReader<'_>,
    field_names: [&'static str; 2],
    sender_term: Term,
) -> Result<LogId, DecodeError> {
    let offset = reader.offset();
    let id = read_log_id(reader, field_names)?;
    if id.term > sender_term {
        let (found, bound) = (id.term.0, sender_term.0);
        return Err(DecodeError::TooLarge { field: field_names[0], offset, found, bound });
    }
    Ok(id)
}

#[inline]
pub(super) fn put_log_id(id: LogId, out: &mut BytesMut) {
    out.put_u64_le(id.term.0);
    out.put_u64_le(id.index.0);
}

/// Reads a node id, which must not be 0.
pub(super) fn read_node_id(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<NodeId, DecodeError> {
    let raw_id = reader.u16(field)?;
    NodeId::new(raw_id).ok_or_else(|| reader.invalid(field, 2, 0))
}

/// Reads a node id, where 0 means `None`.
pub(super) fn read_optional_node_id(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<Option<NodeId>, DecodeError> {
    reader.u16(field).map(NodeId::new)
}

pub(super) fn put_optional_node_id(node: Option<NodeId>, out: &mut BytesMut) {
    out.put_u16_le(node.map_or(0, NodeId::number));
}

/// Reads a node id and an incarnation.
pub(super) fn read_member(
    reader: &mut ByteReader<'_>,
    [node_field, incarnation_field]: [&'static str; 2],
) -> Result<Member, DecodeError> {
    let id = read_node_id(reader, node_field)?;
    Ok(Member { id, incarnation: Incarnation(reader.u128(incarnation_field)?) })
}

pub(super) fn put_member(member: Member, out: &mut BytesMut) {
    out.put_u16_le(member.id.number());
    out.put_u128_le(member.incarnation.0);
}

/// Reads a log time in nanoseconds.
pub(super) fn read_log_time(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<LogTime, DecodeError> {
    reader.u64(field).map(LogTime)
}

/// Reads a duration in nanoseconds.
pub(super) fn read_duration(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<Duration, DecodeError> {
    reader.u64(field).map(Duration::from_nanos)
}

pub(super) fn put_duration(duration: Duration, out: &mut BytesMut) {
    out.put_u64_le(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
}

/// Reads a presence flag and a duration, which must be 0 if the flag is unset.
pub(super) fn read_optional_duration(
    reader: &mut ByteReader<'_>,
    [present_field, field]: [&'static str; 2],
) -> Result<Option<Duration>, DecodeError> {
    let is_present = reader.bool(present_field)?;
    let nanoseconds = reader.u64(field)?;
    if !is_present && nanoseconds != 0 {
        return Err(reader.invalid(field, 8, nanoseconds));
    }
    Ok(is_present.then_some(Duration::from_nanos(nanoseconds)))
}

pub(super) fn put_optional_duration(duration: Option<Duration>, out: &mut BytesMut) {
    out.put_bool(duration.is_some());
    put_duration(duration.unwrap_or_default(), out);
}

/// Reads at most `bound` bytes with a two-byte length prefix.
pub(super) fn read_bytes<'a>(
    reader: &mut ByteReader<'a>,
    field: &'static str,
    bound: usize,
) -> Result<&'a [u8], DecodeError> {
    let offset = reader.offset();
    let length = usize::from(reader.u16(field)?);
    if length > bound {
        let (found, bound) = (length as u64, bound as u64);
        return Err(DecodeError::TooLarge { field, offset, found, bound });
    }
    reader.take(field, length)
}

/// Reads a string of at most [`MAX_TEXT_BYTES`] with a two-byte length prefix.
pub(super) fn read_text(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<String, DecodeError> {
    let start = reader.offset() + 2;
    let bytes = read_bytes(reader, field, MAX_TEXT_BYTES)?;
    decode_printable(bytes, field, start).map(str::to_owned)
}

/// Reads a string of at most 255 bytes with a one-byte length prefix.
pub(super) fn read_short_text(
    reader: &mut ByteReader<'_>,
    field: &'static str,
) -> Result<String, DecodeError> {
    reader.short_text(field, u8::MAX).map(str::to_owned)
}

/// Writes a string with a two-byte length prefix. Truncates it to [`MAX_TEXT_BYTES`], and replaces
/// control characters with spaces.
pub(super) fn put_text(text: &str, out: &mut BytesMut) {
    let start = out.len();
    out.put_u16_le(0);
    put_printable(truncate_str(text, MAX_TEXT_BYTES), out);
    let length = (out.len() - start - 2) as u16;
    out[start..start + 2].copy_from_slice(&length.to_le_bytes());
}

/// Writes a string with a one-byte length prefix. Truncates it to 255 bytes, and replaces control
/// characters with spaces.
pub(super) fn put_short_text(text: &str, out: &mut BytesMut) {
    let start = out.len();
    out.put_u8(0);
    put_printable(truncate_str(text, usize::from(u8::MAX)), out);
    out[start] = (out.len() - start - 1) as u8;
}

/// Writes `text`, replacing each control character with a space.
fn put_printable(text: &str, out: &mut BytesMut) {
    for (i, part) in text.split(char::is_control).enumerate() {
        if i > 0 {
            out.put_u8(b' ');
        }
        out.put_slice(part.as_bytes());
    }
}

/// Returns the longest prefix of `text` that fits into `max_len` bytes.
fn truncate_str(text: &str, max_len: usize) -> &str {
    let end = (0..=max_len.min(text.len())).rev().find(|&end| text.is_char_boundary(end));
    &text[..end.unwrap_or(0)]
}

/// Reads tag-length-value fields until the input ends. Tag and length take two bytes each, and tags
/// must be strictly ascending. Each field is passed to `on_field`, which ignores unknown tags.
pub(super) fn read_tagged_fields(
    reader: &mut ByteReader<'_>,
    mut on_field: impl FnMut(u16, &[u8]) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let mut last_tag = None;
    while reader.remaining() > 0 {
        let tag = reader.u16("tag")?;
        if last_tag.is_some_and(|last_tag| last_tag >= tag) {
            return Err(reader.invalid("tag", 2, u64::from(tag)));
        }
        last_tag = Some(tag);
        let value = read_bytes(reader, "tagged field", usize::from(u16::MAX))?;
        let start = reader.offset() - value.len();
        on_field(tag, value).map_err(|error| error.shifted(start))?;
    }
    Ok(())
}
