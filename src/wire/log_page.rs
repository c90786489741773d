//! The request and reply with which a node that has lost log entries fetches them from another
//! node.

use bytes::{BufMut, Bytes, BytesMut};
use raft_model::{ByteReader, DecodeError, LogId, PutBytes, Term};

use super::{Frame, fields};

/// The maximum number of anchors (candidate starting positions) in a request for log entries.
pub const MAX_LOG_ANCHORS: usize = 128;

/// A request for entries from a node's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRequest {
    /// The anchors: candidate ids of the entry that precedes the first requested one, at most
    /// [`MAX_LOG_ANCHORS`]. The node uses the first anchor that is in its log.
    #[doc(alias = "anchors")]
    pub behind: Vec<LogId>,
    /// If set, the node returns entries only if its log contains this entry, and returns none
    /// beyond it.
    pub until: Option<LogId>,
}

/// A page of entries from a node's log, with the node's state at the time of the read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogPage {
    /// The node's term.
    pub term: Term,
    /// Whether the node is the leader of `term`.
    #[doc(alias = "is_leader")]
    pub leads: bool,
    /// The id of the entry that precedes the first entry in the node's log.
    pub base: LogId,
    /// The id of the last entry in the node's log, durable or not.
    pub last: LogId,
    /// The matching anchor: the id of the entry that precedes `entries`. `None` if the log contains
    /// none of the ids in [`LogRequest::behind`], or lacks [`LogRequest::until`].
    #[doc(alias = "anchor")]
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
    // Each anchor takes 16 bytes: a term and an index.
    let count = reader.count("anchors", MAX_LOG_ANCHORS as u32, 16)?;
    let mut anchors = Vec::with_capacity(count);
    for _ in 0..count {
        anchors.push(fields::read_log_id(reader, ["anchor term", "anchor index"])?);
    }
    let until = read_optional_log_id(reader, ["has until", "until term", "until index"])?;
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
        leads: reader.bool("is leader")?,
        base: fields::read_log_id(reader, ["base term", "base index"])?,
        last: fields::read_log_id(reader, ["last term", "last index"])?,
        behind: read_optional_log_id(reader, ["has anchor", "anchor term", "anchor index"])?,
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
