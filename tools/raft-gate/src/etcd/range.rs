//! etcd's Range call. The key-value pairs stay encoded as the node sent them, and a long range is
//! streamed in parts.
//!
//! All range requests of a user share one connection to a node. A range that turns out to be long
//! takes that connection over, so it can be read as slowly as its client consumes it.

use std::io;

use bytes::Bytes;
use raft_client::{AsyncClient, RemainingParts};
use raft_commands::etcd::error::EtcdError;
use raft_commands::etcd::{EtcdResponse, RangeResponsePrefix, Request};
use raft_wire::{Consistency, ReplyBody};

use super::api::CallContext;
use super::errors::invalid_response_error;
use super::messages::{HeaderOnlyResponse, RangeRequest, RequestOp};

/// A range up to this size is buffered completely. A longer one takes over the shared connection,
/// and the cost of opening a replacement is small compared with such a transfer.
const MAX_BUFFERED_BYTES: usize = 4 << 20;

/// A range response whose payload is still encoded, and may not have arrived completely.
pub(super) struct EncodedRange {
    pub(super) head: HeaderOnlyResponse,
    /// The protobuf encoding of the fields after the header, as far as it has arrived.
    pub(super) received: Bytes,
    pub(super) remainder: RangeRemainder,
}

/// The part of a range response that the node has yet to send.
pub(super) struct RangeRemainder {
    remaining_bytes: usize,
    parts: RemainingParts,
}

impl CallContext {
    pub(super) async fn range(&self, request: RangeRequest) -> Result<EncodedRange, EtcdError> {
        let (is_serializable, is_single_key) = (request.serializable, request.range_end.is_empty());
        let range = RequestOp { request_range: Some(request), ..RequestOp::default() };
        let request = Request::from_operation(range);
        let read = |consistency| self.read_range(&request, is_single_key, consistency);
        if is_serializable {
            // Boxed, so that the common path doesn't carry this large future.
            return Box::pin(self.read_serializable(read)).await;
        }
        read(Consistency::Linearizable).await
    }

    async fn read_range(
        &self,
        request: &Request,
        is_single_key: bool,
        consistency: Consistency,
    ) -> Result<EncodedRange, EtcdError> {
        let upstream = self.upstream_with(consistency).await?;
        let (client, max_buffered_bytes) = if is_single_key {
            // A single-key read shares the connection used for writes, and must not take it over.
            (&upstream.client, usize::MAX)
        } else {
            (&upstream.bulk_client, MAX_BUFFERED_BYTES)
        };
        let attempt =
            |client, request| AsyncClient::execute_streaming(client, request, max_buffered_bytes);
        let (reply, parts) =
            self.send_read(&upstream, client, request, consistency, attempt).await?;
        let (ReplyBody::Answer { answer: response, .. } | ReplyBody::Part { answer: response, .. }) =
            reply
        else {
            return Err(invalid_response_error());
        };
        let (response, prefix) =
            EtcdResponse::parse_range(response).ok_or_else(invalid_response_error)?;
        let header = self.finalize_read(response, consistency).await?.header;
        let RangeResponsePrefix { bytes: received, remaining_bytes, .. } = prefix;
        let remainder = RangeRemainder { remaining_bytes, parts };
        Ok(EncodedRange { head: HeaderOnlyResponse { header }, received, remainder })
    }
}

impl EncodedRange {
    /// The encoded length of all fields except the header.
    pub(super) fn payload_len(&self) -> usize {
        self.received.len() + self.remainder.remaining_bytes
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.remainder.remaining_bytes == 0
    }

    /// Reads the rest of the response. The caller must have reserved the memory.
    pub(super) async fn read_to_end(&mut self) -> io::Result<()> {
        let mut fields = Vec::with_capacity(self.payload_len());
        fields.extend_from_slice(&self.received);
        while let Some(part) = self.remainder.next_part().await? {
            fields.extend_from_slice(&part);
        }
        self.received = fields.into();
        Ok(())
    }
}

impl RangeRemainder {
    /// Returns the next part, or `None` after exactly as many bytes as the node announced.
    pub(super) async fn next_part(&mut self) -> io::Result<Option<Bytes>> {
        if self.remaining_bytes == 0 {
            return Ok(None);
        }
        let mut part = self.parts.next().await?;
        // A later version of the node may append fields after the range response.
        part.truncate(self.remaining_bytes);
        self.remaining_bytes -= part.len();
        Ok(Some(part))
    }
}
