//! Encodes the answer to a lone range part by part, while the gate reads it.
//!
//! The response shares all but the shortest values with the store. So a range of any size costs a node little more
//! than its keys. The parts together are the same bytes as the whole encoded [`Answer`]:
//!
//! ```text
//! Answer { header, txn { succeeded, responses { response_range { header, kvs ..., more, count } } } }
//! '------------------------------ head -------------------------------'          '--- tail ---'
//! ```

use std::{mem, vec};

use bytes::{BufMut, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, message};
use raft_state::kv::effect::EXECUTED_ANSWER;

use super::Answer;
use super::messages::{KeyValue, RangeResponse, ResponseHeader, TxnResponse};
use super::{ANSWER_TXN_TAG, RESPONSE_RANGE_TAG, RESPONSES_TAG};

/// The field number of `kvs` in a [`RangeResponse`].
const KVS_TAG: u32 = 2;

/// A part ends with the key that takes it to this length.
const PART_BYTES: usize = 256 << 10;

/// What is left of the answer to a lone range.
#[derive(Debug)]
pub struct RangeParts {
    /// It is empty after the first part.
    head: Vec<u8>,
    kvs: vec::IntoIter<KeyValue>,
    tail: Vec<u8>,
    left_bytes: usize,
    own_bytes: usize,
}

impl RangeParts {
    /// `header` is that of the answer. `own_bytes` is the memory of `range` without what it shares with the store.
    pub(super) fn new(
        header: Option<ResponseHeader>,
        range: RangeResponse,
        own_bytes: usize,
    ) -> RangeParts {
        let range_bytes = range.encoded_len();
        let operation_bytes = field_bytes(RESPONSE_RANGE_TAG, range_bytes);
        let txn_without_responses = TxnResponse { succeeded: true, ..TxnResponse::default() };
        let txn_bytes =
            txn_without_responses.encoded_len() + field_bytes(RESPONSES_TAG, operation_bytes);

        let mut head = vec![EXECUTED_ANSWER];
        Answer { header, ..Answer::default() }.encode_raw(&mut head);
        let left_bytes = head.len() + field_bytes(ANSWER_TXN_TAG, txn_bytes);
        begin_field(ANSWER_TXN_TAG, txn_bytes, &mut head);
        txn_without_responses.encode_raw(&mut head);
        begin_field(RESPONSES_TAG, operation_bytes, &mut head);
        begin_field(RESPONSE_RANGE_TAG, range_bytes, &mut head);

        let RangeResponse { header, kvs, more, count } = range;
        RangeResponse { header, ..RangeResponse::default() }.encode_raw(&mut head);
        let tail = RangeResponse { more, count, ..RangeResponse::default() }.encode_to_vec();
        RangeParts { head, kvs: kvs.into_iter(), tail, left_bytes, own_bytes }
    }

    /// Appends the next part.
    pub fn put_next(&mut self, out: &mut BytesMut) {
        let start = out.len();
        out.put_slice(&mem::take(&mut self.head));
        while out.len() - start < PART_BYTES
            && let Some(key) = self.kvs.next()
        {
            out.reserve(message::encoded_len(KVS_TAG, &key) + self.tail.len());
            message::encode(KVS_TAG, &key, out);
        }
        if self.kvs.as_slice().is_empty() {
            out.put_slice(&mem::take(&mut self.tail));
        }
        self.left_bytes -= out.len() - start;
    }

    /// The length of the parts that are still to come.
    #[must_use]
    pub const fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// About how much memory it takes, without the values that it shares with the store.
    #[must_use]
    pub const fn own_bytes(&self) -> usize {
        self.own_bytes
    }
}

/// The length of a field that holds a message of this length.
fn field_bytes(tag: u32, message_bytes: usize) -> usize {
    key_len(tag) + encoded_len_varint(message_bytes as u64) + message_bytes
}

/// Appends what precedes the message in such a field.
fn begin_field(tag: u32, message_bytes: usize, out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(message_bytes as u64, out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::messages::ResponseOp;

    #[test]
    fn the_parts_together_are_the_whole_answer() {
        let header = |revision| Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let key = |bytes: &usize| KeyValue { value: vec![7; *bytes].into(), ..KeyValue::default() };
        for (lengths, expected_parts) in [(&[][..], 1), (&[1 << 20], 1), (&[100_000; 7], 3)] {
            let kvs = lengths.iter().map(key).collect();
            let range = RangeResponse { header: header(8), kvs, more: true, count: 99 };
            let operation =
                ResponseOp { response_range: Some(range.clone()), ..ResponseOp::default() };
            let txn =
                Some(TxnResponse { header: None, succeeded: true, responses: vec![operation] });
            let whole = Answer { header: header(9), txn, ..Answer::default() }.encode_to_vec();

            let mut parts = RangeParts::new(header(9), range, 0);
            let mut out = BytesMut::new();
            for _ in 0..expected_parts {
                assert_eq!(parts.left_bytes(), 1 + whole.len() - out.len());
                assert_ne!(parts.left_bytes(), 0);
                parts.put_next(&mut out);
            }
            assert_eq!(parts.left_bytes(), 0);
            assert!(out == [&[EXECUTED_ANSWER][..], &whole].concat());
        }
    }
}
