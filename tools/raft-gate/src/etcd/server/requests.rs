//! Reads the messages that a client sends in a call.

use std::fmt::Display;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use prost::Message;
use raft_node::etcd::problem::{BUSY, Code, Problem, TOO_LARGE};

use super::body::Body;
use super::connection::Peer;
use super::{Protocol, grpc, json};
use crate::etcd::api::Messages;
use crate::etcd::fields::Json;
use crate::etcd::quota::Permit;

/// How much of a refused body is read and dropped, so that the client sees the refusal. Most clients of
/// the JSON API send everything before they read.
const MAX_DROPPED_BYTES: usize = 64 << 20;

pub(super) fn malformed(error: impl Display) -> Problem {
    Problem::new(Code::InvalidArgument, format!("the request can't be read: {error}"))
}

/// The direction of a call from the client to the gate.
pub(super) struct Requests {
    peer: Arc<Peer>,
    protocol: Protocol,
    body: Body,
    /// Whether the client waits for `100 Continue`, which the first read sends.
    awaits_continue: bool,
    /// What has arrived of the next messages.
    buffer: BytesMut,
    scanner: json::Scanner,
    /// The memory of the buffer, and then of the message that was read from it.
    memory: Option<Permit>,
}

impl Requests {
    pub(super) fn new(
        peer: Arc<Peer>,
        protocol: Protocol,
        body: Incoming,
        awaits_continue: bool,
    ) -> Requests {
        Requests {
            peer,
            protocol,
            body: Body::Direct(body),
            awaits_continue,
            buffer: BytesMut::new(),
            scanner: json::Scanner::default(),
            memory: None,
        }
    }

    /// The length of the body, if the client has told it.
    pub(super) fn length(&self) -> Option<u64> {
        self.body.length()
    }

    /// The message of a call that has only one.
    pub(super) async fn only<Q: Message + Json + 'static>(&mut self) -> Result<Q, Problem> {
        let _deadline = self.peer.deadline();
        let limit = self.peer.shared.api.txn_limit;
        let request = match self.protocol {
            Protocol::Grpc => self.next().await?.ok_or_else(|| malformed("it has no message"))?,
            // Clients may send nothing in place of an empty object.
            Protocol::Json => json::decode(&self.whole_body().await?, limit)?.unwrap_or_default(),
        };
        // A gate that stood still finds calls that their clients have since repeated at another one.
        // Carried out so late, one of Patroni's could delete the key of a leader that goes on. During this
        // pause hyper notices that the client has left, and drops the call.
        tokio::task::yield_now().await;
        Ok(request)
    }

    /// The remaining messages of a stream.
    pub(super) fn all<Q: Message + Json + 'static>(mut self) -> Messages<Q> {
        if self.protocol == Protocol::Grpc {
            self.body = self.body.read_ahead(&self.peer.shared.read_ahead_bytes);
        }
        let next = |requests: Option<Requests>| async move {
            let mut requests = requests?;
            let request = requests.next().await.transpose()?;
            // An error is the last item.
            let rest = request.is_ok().then_some(requests);
            Some((request, rest))
        };
        stream::unfold(Some(self), next).fuse().boxed()
    }

    /// The next message of a stream. The client may take any time to begin one.
    pub(super) async fn next<Q: Message + Json + 'static>(&mut self) -> Result<Option<Q>, Problem> {
        let limit = self.peer.shared.api.txn_limit;
        let mut deadline = None;
        loop {
            if let Some(length) = self.first_length()? {
                // A split allocates, and most messages arrive alone.
                let bytes = match length == self.buffer.len() {
                    true => std::mem::take(&mut self.buffer).freeze(),
                    false => self.buffer.split_to(length).freeze(),
                };
                return match self.protocol {
                    Protocol::Grpc => grpc::decode(bytes, limit).map(Some),
                    Protocol::Json => json::decode(&bytes, limit),
                };
            }
            if self.is_between_messages() {
                self.free_buffer();
            } else if deadline.is_none() {
                deadline = self.peer.deadline();
            }
            let has_more = self.read_more().await?;
            if !has_more {
                self.scanner = json::Scanner::default();
                let rest = std::mem::take(&mut self.buffer);
                return match self.protocol {
                    Protocol::Json => json::decode(&rest, limit),
                    Protocol::Grpc if rest.is_empty() => Ok(None),
                    Protocol::Grpc => Err(malformed("it ends within a message")),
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
        self.scanner = json::Scanner::default();
        self.memory = None;
    }

    /// The length of the first message in the buffer, if all of it has arrived.
    fn first_length(&mut self) -> Result<Option<usize>, Problem> {
        match self.protocol {
            Protocol::Grpc => grpc::first_length(&self.buffer),
            Protocol::Json => {
                let length = self.scanner.first_length(&self.buffer);
                let least_bytes = length.unwrap_or(self.buffer.len());
                if least_bytes > json::MAX_REQUEST_BYTES { Err(TOO_LARGE) } else { Ok(length) }
            }
        }
    }

    async fn whole_body(&mut self) -> Result<Bytes, Problem> {
        let announced = usize::try_from(self.length().unwrap_or(0)).unwrap_or(usize::MAX);
        while announced.max(self.buffer.len()) <= json::MAX_REQUEST_BYTES {
            let has_more = self.read_more().await?;
            if !has_more {
                return Ok(std::mem::take(&mut self.buffer).freeze());
            }
        }
        Err(TOO_LARGE)
    }

    /// Adds the next piece of the body to the buffer. Returns whether there was one.
    async fn read_more(&mut self) -> Result<bool, Problem> {
        self.awaits_continue = false;
        let Some(piece) = self.body.next_piece().await? else { return Ok(false) };
        // The piece is copied. As a slice, a key that is kept would keep the connection's buffer alive.
        self.buffer.extend_from_slice(&piece);
        // The old reservation ends first, or the buffer would count twice.
        self.memory = None;
        self.memory = Some(self.peer.shared.reserve(self.buffer.len()).ok_or(BUSY)?);
        Ok(true)
    }

    /// Drops the rest of a request that is refused.
    pub(super) async fn discard(mut self) {
        self.free_buffer();
        // A gRPC client reads while it sends, and one that awaits `100 Continue` sends nothing.
        if self.protocol == Protocol::Grpc || self.awaits_continue {
            return;
        }
        let _deadline = self.peer.deadline();
        let mut dropped_bytes = 0;
        while dropped_bytes < MAX_DROPPED_BYTES {
            let Ok(Some(piece)) = self.body.next_piece().await else { return };
            dropped_bytes += piece.len();
        }
    }
}
