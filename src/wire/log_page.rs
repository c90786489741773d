//! Parts of a node's log, sent to a node that has lost them.

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{ByteReader, DecodeError, LogId, PutBytes, Term};

use super::{Frame, fields};

/// The most positions that a request for entries can name.
pub const MAX_LOG_ANCHORS: usize = 128;

/// A request for entries of a node's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRequest {
    /// Possible ids of the entry before the first one wanted, at most [`MAX_LOG_ANCHORS`]. The node uses
    /// the first one that its log holds.
    pub behind: Vec<LogId>,
    /// If this is set, only a node whose log holds this entry may answer with entries, and only
    /// with those up to it.
    pub until: Option<LogId>,
}

/// Entries of a node's log, and the state of that node at the same moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogPage {
    /// The node's term.
    pub term: Term,
    /// Whether the node leads in that term.
    pub leads: bool,
    /// The id of the entry before the first one of its log.
    pub base: LogId,
    /// The id of the last entry of its log, durable or not.
    pub last: LogId,
    /// The id of the entry before the first one in `entries`. `None` if the log holds none of the
    /// ids in [`LogRequest::behind`], or not the one in [`LogRequest::until`].
    pub behind: Option<LogId>,
    /// Consecutive entries: as many as are on disk and fit into one reply.
    pub entries: Bytes,
}

pub(super) fn put_request(request: &LogRequest, out: &mut BytesMut) {
    out.put_u32_le(request.behind.len() as u32);
    for anchor in &request.behind {
        fields::put_log_id(*anchor, out);
    }
    put_optional_log_id(request.until, out);
}

pub(super) fn read_request(reader: &mut ByteReader<'_>) -> Result<LogRequest, DecodeError> {
    let count = reader.count("places", MAX_LOG_ANCHORS as u32, 16)?;
    let mut anchors = Vec::with_capacity(count);
    for _ in 0..count {
        anchors.push(fields::read_log_id(reader, ["place term", "place index"])?);
    }
    let until = read_optional_log_id(reader, ["until at all", "until term", "until index"])?;
    Ok(LogRequest { behind: anchors, until })
}

pub(super) fn put_page(page: &LogPage, out: &mut BytesMut) {
    out.put_u64_le(page.term.0);
    out.put_bool(page.leads);
    fields::put_log_id(page.base, out);
    fields::put_log_id(page.last, out);
    put_optional_log_id(page.behind, out);
    out.put_slice(&page.entries);
}

pub(super) fn read_page(
    frame: &Frame,
    reader: &mut ByteReader<'_>,
) -> Result<LogPage, DecodeError> {
    Ok(LogPage {
        term: fields::read_term(reader, "term")?,
        leads: reader.bool("leads")?,
        base: fields::read_log_id(reader, ["base term", "base index"])?,
        last: fields::read_log_id(reader, ["last term", "last index"])?,
        behind: read_optional_log_id(reader, ["behind at all", "behind term", "behind index"])?,
        entries: frame.take_remaining(reader),
    })
}

fn put_optional_log_id(id: Option<LogId>, out: &mut BytesMut) {
    out.put_bool(id.is_some());
    fields::put_log_id(id.unwrap_or(LogId::ORIGIN), out);
}

fn read_optional_log_id(
    reader: &mut ByteReader<'_>,
    [present_field, term_field, index_field]: [&'static str; 3],
) -> Result<Option<LogId>, DecodeError> {
    let is_present = reader.bool(present_field)?;
    let id = fields::read_log_id(reader, [term_field, index_field])?;
    if !is_present && id != LogId::ORIGIN {
        return Err(reader.invalid(index_field, 8, id.index.0));
    }
    Ok(is_present.then_some(id))
}
