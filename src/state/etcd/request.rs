//! The protobuf messages between a gate and a node, for etcd's API.
//!
//! - A [`Request`] has a client's transaction, compaction or query about leases, and gets an [`EtcdResponse`]. The gate
//!   wraps a plain `Range`, `Put` or `DeleteRange` in a transaction; such an operation is called *lone*.
//! - A [`PollRequest`] asks for the events that the gate's watches need, and gets [`PollResponse`].
//!
//! A revision is the index of a log entry. A lease is a session, whose name has the lease's id.

use bytes::Bytes;
use prost::Message;

use super::TxnLimit;
use super::error::EtcdError;
use super::leases::{Lease, LeaseQuery};
use super::messages::{
    CompactionRequest, Event, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use super::raw_protobuf::{find_field, raw_fields, seek_to_field};
use crate::kv::effect::EXECUTED_RESPONSE;
use crate::kv::{Expiry, KeyRange, LEASE_PREFIX, MAX_KEY_BYTES};

/// The longest request of a client, as in etcd.
pub const MAX_REQUEST_BYTES: usize = 1536 << 10;

/// A request that is longer than this isn't decoded on the event loop, since it may have tens of thousands of
/// operations.
pub const MAX_INLINE_REQUEST_BYTES: usize = 32 << 10;

/// The field number of `txn` in a [`Request`].
const TXN_TAG: u32 = 1;

/// The most fields of an encoded [`Request`]. It has six; the rest is room for those of later gates.
const MAX_REQUEST_FIELDS: usize = 8;

/// The most ranges of a [`PollRequest`].
pub const MAX_SPANS: usize = 256;

/// The longest encoded [`PollRequest`].
const MAX_POLL_BYTES: usize = 16 << 10;

/// Each span is a field of a [`PollRequest`], and it has three others.
const MAX_POLL_FIELDS: usize = MAX_SPANS + 3;

/// The numbers of `header` and `txn` in an [`EtcdResponse`], of `responses` in a [`TxnResponse`], and of `response_range` in
/// one of those.
const RESPONSE_HEADER_TAG: u32 = 1;
pub const RESPONSE_TXN_TAG: u32 = 4;
pub const RESPONSES_TAG: u32 = 3;
pub const RESPONSE_RANGE_TAG: u32 = 1;

/// A session's name has the id of its lease in so many hexadecimal digits.
const LEASE_ID_DIGITS: usize = 16;

crate::messages! {
    /// A transaction or a compaction. A lone range, put or deletion is a transaction of one operation.
    Request {
        1 txn: Option<TxnRequest> [message, optional],
        2 compaction: Option<CompactionRequest> [message, optional],
        /// Whether the client has sent a lone operation, and no transaction. A lone deletion that is too large for
        /// one entry deletes only its first keys.
        3 is_standalone: bool [bool],
        /// A query about one lease, in place of a transaction or a compaction.
        10 lease: Option<LeaseQuery> [message, optional],
        /// A query for the ids of all leases, in place of a transaction or a compaction.
        11 lists_leases: bool [bool],
        /// The gate's [`TxnLimit`], or 0 for the default. Earlier nodes ignore it.
        12 max_txn_ops: u32 [uint32],
    }

    /// The answer to a [`Request`].
    EtcdResponse {
        /// The revision and the term of the entry, or of the state that was read.
        1 header: Option<ResponseHeader> [message, optional],
        /// The code of a [`EtcdError`], or 0. After a problem nothing has changed.
        2 code: u32 [uint32],
        /// The text of that problem.
        3 text: String [string],
        /// The response to a transaction. It has no header of its own. The headers of its operations have only a
        /// revision, as in etcd.
        4 txn: Option<TxnResponse> [message, optional],
        /// Whether a lone deletion has left keys. Then the gate sends it again.
        5 is_partial: bool [bool],
        10 lease: Option<Lease> [message, optional],
        /// The ids of the leases, for `lists_leases`.
        11 leases: Vec<i64> [int64, repeated],
    }

    /// A request for the changes from the entry `from` on. The node answers as soon as it has applied that
    /// entry, whatever the entry has changed, or else after 200 ms.
    PollRequest {
        /// The first entry. 0 means as far back as the node knows the changes of these keys.
        1 from: u64 [uint64],
        /// The keys, of which the node leaves out those that the user may not read.
        2 spans: Vec<KeySpan> [message, repeated],
        /// Whether each event is to have the previous value of its key.
        3 prev_kv: bool [bool],
        /// Whether the watches that the poll serves are up to date. Then the node ignores compactions, since
        /// one may have happened between two polls, and must not cancel such watches.
        4 is_synced: bool [bool],
    }

    /// Keys, as [`to_key_range`] reads them.
    KeySpan {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
    }

    /// The answer to a [`PollRequest`].
    PollResponse {
        /// The last entry that the node has applied.
        1 header: Option<ResponseHeader> [message, optional],
        /// All changes from `from` through `through`, in order.
        2 events: Vec<Event> [message, repeated],
        3 from: u64 [uint64],
        /// The last entry that the events cover; the next poll begins after it. It is `from - 1` if there is no
        /// new entry.
        4 through: u64 [uint64],
        /// If it isn't 0, the node doesn't know the changes that were asked for, only those from this entry on.
        5 compact_revision: u64 [uint64],
        /// Users and roles have been the same since this entry. When this index rises, the gate
        /// checks the rights of its watches again.
        6 permissions_index: u64 [uint64],
    }
}

impl PollRequest {
    /// Reads a poll from outside. `None` if it is malformed or beyond the limits.
    #[must_use]
    pub fn parse(encoded: Bytes) -> Option<PollRequest> {
        if encoded.len() > MAX_POLL_BYTES || raw_fields(&encoded).count() > MAX_POLL_FIELDS {
            return None;
        }
        let poll = PollRequest::decode(encoded).ok()?;
        let max_key_bytes = MAX_KEY_BYTES as usize;
        // The end is exclusive, so a span that includes a longest key ends at that key plus a zero byte.
        let is_valid = |span: &KeySpan| {
            span.key.len() <= max_key_bytes && span.range_end.len() <= max_key_bytes + 1
        };
        poll.spans.iter().all(is_valid).then_some(poll)
    }
}

impl Request {
    /// Reads a request from outside. `None` if it is malformed, or far beyond the limits.
    #[must_use]
    pub fn parse(encoded: Bytes) -> Option<Request> {
        // Check the size before decoding, because decoding can take a hundred times the encoded length.
        for (position, (tag, field)) in raw_fields(&encoded).enumerate() {
            if position >= MAX_REQUEST_FIELDS {
                return None;
            }
            // Protobuf merges repeated occurrences of a message field, so several transactions could exceed the
            // limit together. Hence a transaction is accepted only as the first field.
            if tag == TXN_TAG && (position > 0 || !TxnLimit::MAX.allows(field)) {
                return None;
            }
        }
        Request::decode(encoded).ok()
    }

    /// The request for a lone operation.
    #[must_use]
    pub fn from_operation(operation: RequestOp) -> Request {
        let txn = TxnRequest { success: vec![operation], ..TxnRequest::default() };
        Request { txn: Some(txn), is_standalone: true, ..Request::default() }
    }

    /// Whether it is what [`Request::from_operation`] makes of a range.
    pub fn is_standalone_range(&self) -> bool {
        let Some(txn) = self.txn.as_ref().filter(|_| self.is_standalone) else { return false };
        txn.compare.is_empty()
            && matches!(&txn.success[..], [operation] if operation.request_range.is_some())
    }

    /// Whether the request is read-only, whichever branches it takes.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        let is_read = |operation: &RequestOp| {
            operation.request_put.is_none() && operation.request_delete_range.is_none()
        };
        let transactions = self.txn.iter().flat_map(TxnRequest::self_and_nested);
        self.compaction.is_none() && transactions.flat_map(TxnRequest::operations).all(is_read)
    }
}

impl TxnRequest {
    /// The operations of both branches.
    pub fn operations(&self) -> impl Iterator<Item = &RequestOp> {
        self.success.iter().chain(&self.failure)
    }

    /// This transaction and all within it.
    #[must_use]
    pub fn self_and_nested(&self) -> Vec<&TxnRequest> {
        let nested = self.operations().filter_map(|operation| operation.request_txn.as_ref());
        std::iter::once(self).chain(nested.flat_map(TxnRequest::self_and_nested)).collect()
    }
}

/// The beginning of an encoded `RangeResponse`, without its header.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RangeResponsePrefix {
    pub bytes: Bytes,
    /// How many more bytes the response has.
    pub remaining_bytes: usize,
}

impl EtcdResponse {
    /// Reads what a node has answered. `None` if it isn't such an answer.
    #[must_use]
    pub fn parse(response: Bytes) -> Option<EtcdResponse> {
        let encoded = response.strip_prefix(&[EXECUTED_RESPONSE])?;
        EtcdResponse::decode(response.slice_ref(encoded)).ok()
    }

    /// Like [`EtcdResponse::parse`], for the answer to a lone range, or its first parts. Returns the `RangeResponse`
    /// separately, so that the gate can forward a long one without decoding it.
    #[must_use]
    pub fn parse_range(response: Bytes) -> Option<(EtcdResponse, RangeResponsePrefix)> {
        let encoded = response.strip_prefix(&[EXECUTED_RESPONSE])?;
        let mut unread = encoded;
        if seek_to_field(&mut unread, RESPONSE_TXN_TAG).is_none() {
            // Only a problem has no range.
            let error_response =
                EtcdResponse::parse(response).filter(|response| response.code != 0)?;
            return Some((error_response, RangeResponsePrefix::default()));
        }
        seek_to_field(&mut unread, RESPONSES_TAG)?;
        let range_bytes = seek_to_field(&mut unread, RESPONSE_RANGE_TAG)?;
        let range = unread.get(..range_bytes).unwrap_or(unread);
        let remaining_bytes = range_bytes - range.len();
        // Skip the response's header. It is the first field: one byte for the tag, then a length and the content.
        let mut rest = range.get(1..)?;
        ResponseHeader::decode_length_delimited(&mut rest).ok()?;
        let header = ResponseHeader::decode(find_field(encoded, RESPONSE_HEADER_TAG)?).ok();
        let prefix = RangeResponsePrefix { bytes: response.slice_ref(rest), remaining_bytes };
        Some((EtcdResponse { header, ..EtcdResponse::default() }, prefix))
    }

    /// Turns an answer that reports a problem into an error.
    pub fn into_result(self) -> Result<EtcdResponse, EtcdError> {
        if self.code == 0 { Ok(self) } else { Err(EtcdError::from_raw_code(self.code, self.text)) }
    }
}

impl From<EtcdError> for EtcdResponse {
    fn from(EtcdError { code, message }: EtcdError) -> EtcdResponse {
        EtcdResponse { code: code as u32, text: message.into_owned(), ..EtcdResponse::default() }
    }
}

/// The keys that a request means by `key` and `range_end`.
#[must_use]
pub fn to_key_range(key: &[u8], range_end: &[u8]) -> KeyRange {
    match range_end {
        // As in etcd, an empty end means the one key, and a zero byte means all keys from it on.
        [] => KeyRange::key(key),
        [0] => KeyRange::between(key, b""),
        end => KeyRange::between(key, end),
    }
}

/// The name of the session that is this lease.
#[must_use]
pub fn lease_session_name(lease: i64) -> Vec<u8> {
    [LEASE_PREFIX, format!("{lease:0LEASE_ID_DIGITS$x}").as_bytes()].concat()
}

/// The id of the lease to which a key with this expiry is attached. As in etcd, 0 means no lease.
#[must_use]
pub fn attached_lease_id(expiry: Expiry<'_>) -> i64 {
    let Expiry::WithSession(name) = expiry else { return 0 };
    let Some(digits) = name.strip_prefix(LEASE_PREFIX) else { return 0 };
    // Only what `session_name` makes is a lease, so that no two sessions have the same id.
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if digits.len() != LEASE_ID_DIGITS || !digits.iter().all(is_digit) {
        return 0;
    }
    let digits = str::from_utf8(digits).expect("they are ASCII");
    u64::from_str_radix(digits, 16).expect("they are 64 bits").cast_signed()
}
