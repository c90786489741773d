//! Encodes the response to a standalone `Range` request (one that is not part of a client's
//! transaction) chunk by chunk, as the gate reads it.
//!
//! The response shares all but the shortest values with the store, so a range of any size needs
//! little more memory than its keys. Concatenated, the chunks are identical to the complete encoded
//! [`EtcdResponse`]:
//!
//! ```text
//! { header, txn { succeeded, responses { response_range { header, kvs ..., more, count } } } }
//! '-------------------------- head ----------------------------'           '--- tail ---'
//! ```

use std::{mem, vec};

use bytes::{BufMut, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, message};
use raft_state::kv::effect::EXECUTED_RESPONSE_TAG;

use super::EtcdResponse;
use super::messages::{KeyValue, RangeResponse, ResponseHeader, TxnResponse};
use super::{RESPONSE_RANGE_TAG, RESPONSE_TXN_TAG, RESPONSES_TAG};

/// The field number of `kvs` in a [`RangeResponse`].
const KVS_TAG: u32 = 2;

/// A chunk is complete once it reaches this length. Key-value pairs are never split.
const CHUNK_BYTES: usize = 256 << 10;

/// The part of a range response that has not been sent yet.
#[derive(Debug)]
pub struct ChunkedRange {
    /// The bytes before the first key. Empty once the first chunk has been written.
    head: Vec<u8>,
    kvs: vec::IntoIter<KeyValue>,
    /// The bytes after the last key.
    tail: Vec<u8>,
    remaining_bytes: usize,
    owned_bytes: usize,
}

impl ChunkedRange {
    /// `header` is the header of the outer response. `owned_bytes` is the memory used by `range`,
    /// excluding what it shares with the store.
    pub(super) fn new(
        header: Option<ResponseHeader>,
        range: RangeResponse,
        owned_bytes: usize,
    ) -> ChunkedRange {
        let range_bytes = range.encoded_len();
        let operation_bytes = field_len(RESPONSE_RANGE_TAG, range_bytes);
        let txn_without_responses = TxnResponse { succeeded: true, ..TxnResponse::default() };
        let txn_bytes =
            txn_without_responses.encoded_len() + field_len(RESPONSES_TAG, operation_bytes);

        let mut head = vec![EXECUTED_RESPONSE_TAG];
        EtcdResponse { header, ..EtcdResponse::default() }.encode_raw(&mut head);
        let remaining_bytes = head.len() + field_len(RESPONSE_TXN_TAG, txn_bytes);
        encode_field_header(RESPONSE_TXN_TAG, txn_bytes, &mut head);
        txn_without_responses.encode_raw(&mut head);
        encode_field_header(RESPONSES_TAG, operation_bytes, &mut head);
        encode_field_header(RESPONSE_RANGE_TAG, range_bytes, &mut head);

        let RangeResponse { header, kvs, more, count } = range;
        RangeResponse { header, ..RangeResponse::default() }.encode_raw(&mut head);
        let tail = RangeResponse { more, count, ..RangeResponse::default() }.encode_to_vec();
        ChunkedRange { head, kvs: kvs.into_iter(), tail, remaining_bytes, owned_bytes }
    }

    /// Appends the next chunk.
    pub fn write_next_chunk(&mut self, out: &mut BytesMut) {
        let start = out.len();
        out.put_slice(&mem::take(&mut self.head));
        while out.len() - start < CHUNK_BYTES
            && let Some(kv) = self.kvs.next()
        {
            out.reserve(message::encoded_len(KVS_TAG, &kv) + self.tail.len());
            message::encode(KVS_TAG, &kv, out);
        }
        if self.kvs.as_slice().is_empty() {
            out.put_slice(&mem::take(&mut self.tail));
        }
        self.remaining_bytes -= out.len() - start;
    }

    /// Returns the total length of the remaining chunks.
    #[must_use]
    pub const fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    /// Returns the approximate memory usage, excluding values shared with the store.
    #[must_use]
    pub const fn owned_bytes(&self) -> usize {
        self.owned_bytes
    }
}

/// Returns the encoded length of a protobuf field that holds a message of `message_bytes` bytes.
fn field_len(tag: u32, message_bytes: usize) -> usize {
    key_len(tag) + encoded_len_varint(message_bytes as u64) + message_bytes
}

/// Appends the key and length prefix of a protobuf message field.
fn encode_field_header(tag: u32, message_bytes: usize, out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(message_bytes as u64, out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::messages::ResponseOp;

    #[test]
    fn concatenated_chunks_equal_the_complete_response() {
        let header = |revision| Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let make_kv = |len: &usize| KeyValue { value: vec![7; *len].into(), ..KeyValue::default() };
        for (value_lens, chunk_count) in [(&[][..], 1), (&[1 << 20], 1), (&[100_000; 7], 3)] {
            let kvs = value_lens.iter().map(make_kv).collect();
            let range = RangeResponse { header: header(8), kvs, more: true, count: 99 };
            let operation =
                ResponseOp { response_range: Some(range.clone()), ..ResponseOp::default() };
            let txn =
                Some(TxnResponse { header: None, succeeded: true, responses: vec![operation] });
            let expected =
                EtcdResponse { header: header(9), txn, ..EtcdResponse::default() }.encode_to_vec();

            let mut chunked_range = ChunkedRange::new(header(9), range, 0);
            let mut out = BytesMut::new();
            for _ in 0..chunk_count {
                // The extra byte is the `EXECUTED_RESPONSE_TAG` tag.
                assert_eq!(chunked_range.remaining_bytes(), 1 + expected.len() - out.len());
                assert_ne!(chunked_range.remaining_bytes(), 0);
                chunked_range.write_next_chunk(&mut out);
            }
            assert_eq!(chunked_range.remaining_bytes(), 0);
            assert!(out == [&[EXECUTED_RESPONSE_TAG][..], &expected].concat());
        }
    }
}
