//! The protobuf messages that carry etcd requests between the gate and a node.
//!
//! - A [`Request`] contains a client's transaction, compaction or lease query, and gets one
//!   response. The gate wraps a standalone `Range`, `Put` or `DeleteRange` in a
//!   transaction.
//! - A [`PollRequest`] requests the events for the gate's watches. Its response is
//!   [`PollResponse`].
//!
//! An etcd revision is the index of a log entry. An etcd lease is a session whose name contains the
//! lease id.

use bytes::Bytes;
use prost::Message;

use super::TxnLimit;
use super::error::EtcdError;
use super::leases::{Lease, LeaseQuery};
use super::messages::{
    CompactionRequest, Event, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use super::raw_protobuf::{find_field, raw_fields, seek_to_field};
use crate::kv::effect::EXECUTED_RESPONSE_TAG;
use crate::kv::{Expiry, KeyRange, LEASE_PREFIX, MAX_KEY_BYTES};

/// The maximum size of a client request, as in etcd.
pub const MAX_REQUEST_BYTES: usize = 1536 << 10;

/// The maximum size of a request that is decoded on the event loop. A larger one may contain tens
/// of thousands of operations.
pub const MAX_INLINE_REQUEST_BYTES: usize = 32 << 10;

/// The field number of `txn` in a [`Request`].
const REQUEST_TXN_TAG: u32 = 1;

/// The maximum number of fields in an encoded [`Request`]. Seven are defined; the rest is headroom
/// for newer gates.
const MAX_REQUEST_FIELDS: usize = 8;

/// The maximum number of key ranges in a [`PollRequest`].
pub const MAX_POLL_SPANS: usize = 256;

/// The maximum size of an encoded [`PollRequest`].
const MAX_POLL_BYTES: usize = 16 << 10;

/// An encoded [`PollRequest`] has one field per key range, plus three others.
const MAX_POLL_FIELDS: usize = MAX_POLL_SPANS + 3;

/// The field number of `header` in an `EtcdResponse`.
const RESPONSE_HEADER_TAG: u32 = 1;
/// The field number of `txn` in an `EtcdResponse`.
pub const RESPONSE_TXN_TAG: u32 = 4;
/// The field number of `responses` in a [`TxnResponse`].
pub const RESPONSES_TAG: u32 = 3;
/// The field number of `response_range` in a `ResponseOp`.
pub const RESPONSE_RANGE_TAG: u32 = 1;

/// The number of hex digits of the lease id in a session name.
const LEASE_ID_DIGITS: usize = 16;

crate::messages! {
    /// A transaction, compaction or lease query. A standalone range, put or delete is sent as a
    /// transaction with one operation.
    Request {
        1 txn: Option<TxnRequest> [message, optional],
        2 compaction: Option<CompactionRequest> [message, optional],
        /// Whether the client sent a standalone operation rather than a transaction. A standalone
        /// delete that is too large for one entry deletes only the first keys of its range.
        3 is_standalone: bool [bool],
        /// A query about one lease, in place of a transaction or a compaction.
        10 lease: Option<LeaseQuery> [message, optional],
        /// A query for the ids of all leases, in place of a transaction or a compaction.
        11 lists_leases: bool [bool],
        /// The gate's [`TxnLimit`], or 0 for the default.
        12 max_txn_ops: u32 [uint32],
        /// Whether this delete continues a partial one, and so needn't be atomic.
        13 is_continuation: bool [bool],
    }

    /// The response to a [`Request`].
    EtcdResponse {
        /// The revision and the term of the entry, or of the state that was read.
        1 header: Option<ResponseHeader> [message, optional],
        /// The status code of an [`EtcdError`], or 0 on success. A failed request changes nothing.
        2 code: u32 [uint32],
        /// The error message.
        3 message: String [string],
        /// The response to a transaction. It has no header of its own. The headers of its operations have only a
        /// revision, as in etcd.
        4 txn: Option<TxnResponse> [message, optional],
        /// Whether a standalone delete left keys in its range. If so, the gate resends the request.
        5 is_partial: bool [bool],
        10 lease: Option<Lease> [message, optional],
        /// The ids of the leases, for `lists_leases`.
        11 leases: Vec<i64> [int64, repeated],
    }

    /// A long poll for the changes starting at log index `from`. The node responds as soon as it
    /// has applied that entry, whichever keys the entry changed, or after 200 ms at the latest.
    PollRequest {
        /// The first log index. 0 means the oldest index for which the node retains the changes to
        /// these keys.
        1 from: u64 [uint64],
        /// The key ranges. The node omits keys that the user may not read.
        2 spans: Vec<KeySpan> [message, repeated],
        /// Whether each event should include the previous value of its key.
        3 prev_kv: bool [bool],
        /// Whether the watches served by this poll are caught up. If so, the node ignores
        /// compactions, because a compaction between two polls must not cancel such watches.
        4 is_synced: bool [bool],
        /// Whether the response should have `origins`.
        5 with_origins: bool [bool],
    }

    /// A key range in etcd's notation; see [`to_key_range`].
    KeySpan {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
    }

    /// The response to a [`PollRequest`].
    PollResponse {
        /// The last entry that the node has applied.
        1 header: Option<ResponseHeader> [message, optional],
        /// All changes from `from` through `through`, in order.
        2 events: Vec<Event> [message, repeated],
        /// The first log index that the events cover.
        3 from: u64 [uint64],
        /// The last log index that the events cover; the next poll starts after it. Equals
        /// `from - 1` if there is no new entry.
        4 through: u64 [uint64],
        /// If nonzero, the requested changes are unavailable: the node retains only those starting
        /// at this index.
        5 compact_revision: u64 [uint64],
        /// The log index since which users and roles are unchanged. When it increases, the gate
        /// rechecks the permissions of its watches.
        6 permissions_index: u64 [uint64],
        /// One for each of the `events`, if the poll has asked for them.
        7 origins: Vec<ChangeOrigin> [message, repeated],
    }

    /// When a change was made and by whom, as far as the node still knows.
    ChangeOrigin {
        /// The leader's wall clock.
        1 unix_nanos: Option<u64> [uint64, optional],
        /// Absent for an expiry, and while permissions are off.
        2 user: Option<String> [string, optional],
    }
}

impl PollRequest {
    /// Decodes an untrusted poll. Returns `None` if it is malformed or exceeds the limits.
    #[must_use]
    pub fn parse(encoded: Bytes) -> Option<PollRequest> {
        if encoded.len() > MAX_POLL_BYTES || raw_fields(&encoded).count() > MAX_POLL_FIELDS {
            return None;
        }
        let poll = PollRequest::decode(encoded).ok()?;
        let max_key_bytes = MAX_KEY_BYTES as usize;
        // The end is exclusive, so a range that includes a maximum-length key ends at that key plus
        // a zero byte.
        let is_valid = |span: &KeySpan| {
            span.key.len() <= max_key_bytes && span.range_end.len() <= max_key_bytes + 1
        };
        poll.spans.iter().all(is_valid).then_some(poll)
    }
}

impl Request {
    /// Decodes an untrusted request. Returns `None` if it is malformed or far exceeds the limits.
    #[must_use]
    pub fn parse(encoded: Bytes) -> Option<Request> {
        // Check the size first, because the decoded request can be a hundred times larger than its
        // encoding.
        for (position, (tag, field)) in raw_fields(&encoded).enumerate() {
            if position >= MAX_REQUEST_FIELDS {
                return None;
            }
            // Protobuf merges repeated occurrences of a message field, so several transactions could exceed the
            // limit together. Hence a transaction is accepted only as the first field.
            if tag == REQUEST_TXN_TAG && (position > 0 || !TxnLimit::MAX.allows(field)) {
                return None;
            }
        }
        Request::decode(encoded).ok()
    }

    /// Wraps a standalone operation in a request.
    #[must_use]
    pub fn from_operation(operation: RequestOp) -> Request {
        let txn = TxnRequest { success: vec![operation], ..TxnRequest::default() };
        Request { txn: Some(txn), is_standalone: true, ..Request::default() }
    }

    /// Whether this is a standalone range request, as built by [`Request::from_operation`].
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

    /// Returns this transaction and all transactions nested in it, at any depth.
    #[must_use]
    pub fn self_and_nested(&self) -> Vec<&TxnRequest> {
        let nested = self.operations().filter_map(|operation| operation.request_txn.as_ref());
        std::iter::once(self).chain(nested.flat_map(TxnRequest::self_and_nested)).collect()
    }
}

/// The first bytes of an encoded `RangeResponse`, excluding its header.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RangeResponsePrefix {
    pub bytes: Bytes,
    /// The number of bytes of the response that follow `bytes`.
    pub remaining_bytes: usize,
}

impl EtcdResponse {
    /// Decodes a node's response. Returns `None` if it isn't a valid response to an etcd request.
    #[must_use]
    pub fn parse(response: Bytes) -> Option<EtcdResponse> {
        let encoded = response.strip_prefix(&[EXECUTED_RESPONSE_TAG])?;
        EtcdResponse::decode(response.slice_ref(encoded)).ok()
    }

    /// Like `parse`, for the response to a standalone range request, which may still be incomplete.
    /// Returns the encoded `RangeResponse` separately, so that the gate can forward a large one
    /// without decoding it.
    #[must_use]
    pub fn parse_range(response: Bytes) -> Option<(EtcdResponse, RangeResponsePrefix)> {
        let encoded = response.strip_prefix(&[EXECUTED_RESPONSE_TAG])?;
        let mut unread = encoded;
        if seek_to_field(&mut unread, RESPONSE_TXN_TAG).is_none() {
            // Only an error response contains no range.
            let error_response =
                EtcdResponse::parse(response).filter(|response| response.code != 0)?;
            return Some((error_response, RangeResponsePrefix::default()));
        }
        seek_to_field(&mut unread, RESPONSES_TAG)?;
        let range_len = seek_to_field(&mut unread, RESPONSE_RANGE_TAG)?;
        let received = unread.get(..range_len).unwrap_or(unread);
        let remaining_bytes = range_len - received.len();
        // Skip the header of the `RangeResponse`. It is the first field: one byte for the tag, then
        // a length and the content.
        let mut after_header = received.get(1..)?;
        ResponseHeader::decode_length_delimited(&mut after_header).ok()?;
        let header = ResponseHeader::decode(find_field(encoded, RESPONSE_HEADER_TAG)?).ok();
        let prefix =
            RangeResponsePrefix { bytes: response.slice_ref(after_header), remaining_bytes };
        Some((EtcdResponse { header, ..EtcdResponse::default() }, prefix))
    }

    /// Converts an error response into an `Err`.
    pub fn into_result(self) -> Result<EtcdResponse, EtcdError> {
        if self.code == 0 {
            Ok(self)
        } else {
            Err(EtcdError::from_raw_code(self.code, self.message))
        }
    }
}

impl From<EtcdError> for EtcdResponse {
    fn from(EtcdError { code, message, .. }: EtcdError) -> EtcdResponse {
        EtcdResponse { code: code as u32, message: message.into_owned(), ..EtcdResponse::default() }
    }
}

/// Converts etcd's `key` and `range_end` pair to a key range.
#[must_use]
pub fn to_key_range(key: &[u8], range_end: &[u8]) -> KeyRange {
    match range_end {
        // As in etcd, an empty `range_end` means just `key`, and a zero byte means all keys >=
        // `key`.
        [] => KeyRange::key(key),
        [0] => KeyRange::between(key, b""),
        end => KeyRange::between(key, end),
    }
}

/// The name of the session that implements a lease.
#[must_use]
pub fn lease_session_name(lease_id: i64) -> Vec<u8> {
    [LEASE_PREFIX, format!("{lease_id:0LEASE_ID_DIGITS$x}").as_bytes()].concat()
}

/// The id of the lease to which a key with this expiry is attached. As in etcd, 0 means no lease.
#[must_use]
pub fn attached_lease_id(expiry: Expiry<'_>) -> i64 {
    let Expiry::WithSession(name) = expiry else { return 0 };
    let Some(digits) = name.strip_prefix(LEASE_PREFIX) else { return 0 };
    // Accept only the exact format of `lease_session_name`, so that no two sessions map to the same
    // lease id.
    let is_hex_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if digits.len() != LEASE_ID_DIGITS || !digits.iter().all(is_hex_digit) {
        return 0;
    }
    let digits = str::from_utf8(digits).expect("hex digits are ASCII");
    u64::from_str_radix(digits, 16).expect("16 hex digits fit in a u64").cast_signed()
}
