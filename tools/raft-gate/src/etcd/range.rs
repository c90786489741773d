//! The call Range. Its keys stay as the node has encoded them, and those of a long range arrive part by part.
//!
//! The ranges of a user share one connection to a node. One that turns out to be long keeps that connection for
//! itself, so it can be read as slowly as its client takes it.

use std::io;

use bytes::Bytes;
use raft_client::{Ask, RemainingParts};
use raft_commands::etcd::problem::Problem;
use raft_commands::etcd::{Answer, RangeStart, Request};
use raft_wire::{Consistency, ReplyBody};

use super::api::Call;
use super::failure::unreadable;
use super::messages::{Headed, RangeRequest, RequestOp};
use super::retries::Size;

/// A range of up to this length is collected whole. For a longer one, a new connection is little extra work.
const MAX_JOINED_BYTES: usize = 4 << 20;

/// The response to a range.
pub(super) struct Range {
    pub(super) headed: Headed,
    /// Its other fields in protobuf, as far as they have arrived.
    pub(super) arrived: Bytes,
    pub(super) missing: Missing,
}

/// What the node still has to send of a response.
pub(super) struct Missing {
    bytes: usize,
    parts: RemainingParts,
}

impl Call {
    pub(super) async fn range(&self, request: RangeRequest) -> Result<Range, Problem> {
        let upstream = self.upstream().await?;
        let (client, max_joined_bytes) = match request.range_end.is_empty() {
            // A single key shares the connection of the writes, and must not take it away.
            true => (&upstream.client, usize::MAX),
            false => (&upstream.bulk, MAX_JOINED_BYTES),
        };
        let range = RequestOp { request_range: Some(request), ..RequestOp::default() };
        let request = Request::of(range);
        let ask = || Ask::etcd_read(&request, Consistency::Linearizable);
        let attempt = |ask| client.ask_in_parts(ask, max_joined_bytes);
        let reply = self.attempt_until_answered(client, ask, attempt, Size::Small).await;
        let (reply, parts) = reply.map_err(|failure| self.problem(failure))?;
        let (ReplyBody::Answer { answer, .. } | ReplyBody::Part { answer, .. }) = reply else {
            return Err(unreadable());
        };
        let (answer, start) = Answer::read_range(answer).ok_or_else(unreadable)?;
        let header = self.completed(answer).await?.header;
        let RangeStart { bytes: arrived, missing_bytes, .. } = start;
        let missing = Missing { bytes: missing_bytes, parts };
        Ok(Range { headed: Headed { header }, arrived, missing })
    }
}

impl Range {
    /// The length of all fields but the header.
    pub(super) fn field_bytes(&self) -> usize {
        self.arrived.len() + self.missing.bytes
    }

    pub(super) const fn is_whole(&self) -> bool {
        self.missing.bytes == 0
    }

    /// Reads all that is missing. The caller has reserved the memory.
    pub(super) async fn complete(&mut self) -> io::Result<()> {
        let mut fields = Vec::with_capacity(self.field_bytes());
        fields.extend_from_slice(&self.arrived);
        while let Some(part) = self.missing.next().await? {
            fields.extend_from_slice(&part);
        }
        self.arrived = fields.into();
        Ok(())
    }
}

impl Missing {
    /// The next part. It is `None` only after exactly as many bytes as the node has announced.
    pub(super) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if self.bytes == 0 {
            return Ok(None);
        }
        let mut part = self.parts.next().await?;
        // A later version may add fields to its answer after the response.
        part.truncate(self.bytes);
        self.bytes -= part.len();
        Ok(Some(part))
    }
}
