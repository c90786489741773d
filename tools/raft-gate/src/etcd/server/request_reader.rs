//! Reads the messages that a client sends in a call, in gRPC or JSON.
//!
//! The body arrives in chunks of any length. They are collected in a buffer, which counts against
//! the gate's memory budget, until it holds a complete message. Once the client has started a
//! message, it must finish it within a time limit, or its connection is closed.

use std::fmt::Display;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use prost::Message;
use raft_commands::etcd::error::{Code, EtcdError, REQUEST_TOO_LARGE, TOO_MANY_REQUESTS};

use super::body::IncomingBody;
use super::connection::ClientConnection;
use super::{Protocol, grpc, json};
use crate::etcd::api::MessageStream;
use crate::etcd::json_codec::JsonCodec;
use crate::etcd::quota::Permit;

/// How much of a rejected body is read and discarded, so that the client sees the error. Most JSON
/// clients send the whole request before they read.
const MAX_DISCARDED_BYTES: usize = 64 << 20;

pub(super) fn malformed_request(error: impl Display) -> EtcdError {
    EtcdError::new(Code::InvalidArgument, format!("the request can't be read: {error}"))
}

/// The receiving half of a call.
pub(super) struct RequestReader {
    conn: Arc<ClientConnection>,
    protocol: Protocol,
    body: IncomingBody,
    /// Whether the client waits for `100 Continue` before it sends the body. hyper sends that on
    /// the first read of the body, which therefore clears this flag.
    expects_continue: bool,
    /// The received bytes that haven't been decoded yet.
    buffer: BytesMut,
    /// How far the buffer was searched for the end of a JSON object. It must be reset whenever the buffer is
    /// discarded.
    scanner: json::ObjectScanner,
    /// The reservation for the buffer. It outlasts a message that is taken from the buffer, and so covers
    /// that message until the next read or the end of the call.
    memory_permit: Option<Permit>,
}

impl RequestReader {
    pub(super) fn new(
        conn: Arc<ClientConnection>,
        protocol: Protocol,
        body: Incoming,
        expects_continue: bool,
    ) -> RequestReader {
        RequestReader {
            conn,
            protocol,
            body: IncomingBody::Direct(body),
            expects_continue,
            buffer: BytesMut::new(),
            scanner: json::ObjectScanner::default(),
            memory_permit: None,
        }
    }

    /// The length of the body, if the client has declared it.
    pub(super) fn content_length(&self) -> Option<u64> {
        self.body.content_length()
    }

    /// Reads the request of a unary call.
    pub(super) async fn read_unary<Req: Message + JsonCodec + 'static>(
        &mut self,
    ) -> Result<Req, EtcdError> {
        let _time_limit = self.conn.start_time_limit();
        let txn_limit = self.conn.shared.api.txn_limit;
        let request = match self.protocol {
            Protocol::Grpc => {
                self.next_message().await?.ok_or_else(|| malformed_request("it has no message"))?
            }
            // Clients may send nothing in place of an empty object.
            Protocol::Json => {
                json::decode(&self.read_to_end().await?, txn_limit)?.unwrap_or_default()
            }
        };
        // After a gate was paused, its sockets hold calls that the clients have abandoned and
        // retried at another gate. Executing them late is harmful: a Patroni call could delete the
        // key of a primary that is still running. Yielding lets hyper continue reading, notice that
        // the client has disconnected, and drop the call.
        tokio::task::yield_now().await;
        Ok(request)
    }

    /// The remaining messages of a stream.
    pub(super) fn into_messages<Req: Message + JsonCodec + 'static>(
        mut self,
    ) -> MessageStream<Req> {
        if self.protocol == Protocol::Grpc {
            self.body = self.body.read_ahead(&self.conn.shared.read_ahead_memory);
        }
        let read_next = |reader: Option<RequestReader>| async move {
            let mut reader = reader?;
            let request = reader.next_message().await.transpose()?;
            // An error is the last item.
            let next_state = request.is_ok().then_some(reader);
            Some((request, next_state))
        };
        stream::unfold(Some(self), read_next).fuse().boxed()
    }

    /// Reads the next message of a stream. No time limit applies until the client starts the
    /// message.
    pub(super) async fn next_message<Req: Message + JsonCodec + 'static>(
        &mut self,
    ) -> Result<Option<Req>, EtcdError> {
        let txn_limit = self.conn.shared.api.txn_limit;
        let mut time_limit = None;
        loop {
            if let Some(length) = self.first_message_len()? {
                // A split allocates, and most messages arrive alone.
                let bytes = if length == self.buffer.len() {
                    std::mem::take(&mut self.buffer).freeze()
                } else {
                    self.buffer.split_to(length).freeze()
                };
                return match self.protocol {
                    Protocol::Grpc => grpc::decode(bytes, txn_limit).map(Some),
                    Protocol::Json => json::decode(&bytes, txn_limit),
                };
            }
            if self.is_between_messages() {
                // The stream may now be idle for long, and should hold no memory meanwhile.
                self.free_buffer();
            } else if time_limit.is_none() {
                time_limit = Some(self.conn.start_time_limit());
            }
            let has_more = self.read_more().await?;
            if !has_more {
                // The body has ended. In JSON, whitespace may be left over; the decoder rejects an
                // incomplete object.
                self.scanner = json::ObjectScanner::default();
                let rest = std::mem::take(&mut self.buffer);
                return match self.protocol {
                    Protocol::Json => json::decode(&rest, txn_limit),
                    Protocol::Grpc if rest.is_empty() => Ok(None),
                    Protocol::Grpc => Err(malformed_request("it ends within a message")),
                };
            }
        }
    }

    fn is_between_messages(&self) -> bool {
        match self.protocol {
            Protocol::Grpc => self.buffer.is_empty(),
            // A newline may follow an object.
            Protocol::Json => self.buffer.trim_ascii_start().is_empty(),
        }
    }

    fn free_buffer(&mut self) {
        self.buffer = BytesMut::new();
        self.scanner = json::ObjectScanner::default();
        self.memory_permit = None;
    }

    /// The length of the first message in the buffer, if all of it has arrived.
    fn first_message_len(&mut self) -> Result<Option<usize>, EtcdError> {
        match self.protocol {
            Protocol::Grpc => grpc::first_message_len(&self.buffer),
            Protocol::Json => {
                let length = self.scanner.first_object_len(&self.buffer);
                let min_len = length.unwrap_or(self.buffer.len());
                if min_len > json::MAX_REQUEST_BYTES { Err(REQUEST_TOO_LARGE) } else { Ok(length) }
            }
        }
    }

    /// Reads a JSON body to its end. A body whose declared length is too large is rejected without
    /// being read.
    async fn read_to_end(&mut self) -> Result<Bytes, EtcdError> {
        let declared_len =
            usize::try_from(self.content_length().unwrap_or(0)).unwrap_or(usize::MAX);
        while declared_len.max(self.buffer.len()) <= json::MAX_REQUEST_BYTES {
            let has_more = self.read_more().await?;
            if !has_more {
                return Ok(std::mem::take(&mut self.buffer).freeze());
            }
        }
        Err(REQUEST_TOO_LARGE)
    }

    /// Appends the next chunk of the body to the buffer. Returns `false` at the end of the body.
    async fn read_more(&mut self) -> Result<bool, EtcdError> {
        self.expects_continue = false;
        let Some(chunk) = self.body.next_chunk().await? else { return Ok(false) };
        // The chunk is copied. Otherwise a long-lived key would keep the connection's whole buffer
        // alive.
        self.buffer.extend_from_slice(&chunk);
        // Release the old reservation first, or the buffer would be counted twice.
        self.memory_permit = None;
        self.memory_permit =
            Some(self.conn.shared.reserve_memory(self.buffer.len()).ok_or(TOO_MANY_REQUESTS)?);
        Ok(true)
    }

    /// Discards the rest of a rejected request.
    pub(super) async fn discard(mut self) {
        self.free_buffer();
        // A gRPC client reads while it sends, and one that awaits `100 Continue` sends nothing.
        if self.protocol == Protocol::Grpc || self.expects_continue {
            return;
        }
        let _time_limit = self.conn.start_time_limit();
        let mut discarded_bytes = 0;
        while discarded_bytes < MAX_DISCARDED_BYTES {
            let Ok(Some(chunk)) = self.body.next_chunk().await else { return };
            discarded_bytes += chunk.len();
        }
    }
}
