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

pub(super) struct Requests {
    peer: Arc<Peer>,
    protocol: Protocol,
    body: Body,
    /// Whether the client waits for `100 Continue`, which the first read sends.
    awaits_sign: bool,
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
        awaits_sign: bool,
    ) -> Requests {
        let (buffer, scanner, memory) = Default::default();
        Requests { peer, protocol, body: Body::Direct(body), awaits_sign, buffer, scanner, memory }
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
            // A newline may follow an object.
            let is_json = self.protocol == Protocol::Json;
            if self.buffer.is_empty() || is_json && self.buffer.trim_ascii_start().is_empty() {
                (self.buffer, self.scanner, self.memory) = Default::default();
            } else if deadline.is_none() {
                deadline = self.peer.deadline();
            }
            if !self.read_more().await? {
                self.scanner = json::Scanner::default();
                return match std::mem::take(&mut self.buffer) {
                    rest if is_json => json::decode(&rest, limit),
                    rest if rest.is_empty() => Ok(None),
                    _ => Err(malformed("it ends within a message")),
                };
            }
        }
    }

    fn first_length(&mut self) -> Result<Option<usize>, Problem> {
        match self.protocol {
            Protocol::Grpc => grpc::first_length(&self.buffer),
            Protocol::Json => match self.scanner.first_length(&self.buffer) {
                length if length.unwrap_or(self.buffer.len()) > json::MAX_REQUEST_BYTES => {
                    Err(TOO_LARGE)
                }
                length => Ok(length),
            },
        }
    }

    async fn whole_body(&mut self) -> Result<Bytes, Problem> {
        let told = usize::try_from(self.length().unwrap_or(0)).unwrap_or(usize::MAX);
        while told.max(self.buffer.len()) <= json::MAX_REQUEST_BYTES {
            if !self.read_more().await? {
                return Ok(std::mem::take(&mut self.buffer).freeze());
            }
        }
        Err(TOO_LARGE)
    }

    /// Adds the next piece of the body to the buffer. Returns whether there was one.
    async fn read_more(&mut self) -> Result<bool, Problem> {
        self.awaits_sign = false;
        let Some(piece) = self.body.next_piece().await? else { return Ok(false) };
        // A copy lets go of the connection's buffer, which a key that a watch keeps would hold.
        self.buffer.extend_from_slice(&piece);
        self.memory = None;
        self.memory = Some(self.peer.shared.reserve(self.buffer.len()).ok_or(BUSY)?);
        Ok(true)
    }

    /// Drops the rest of a request that is refused.
    pub(super) async fn discard(mut self) {
        (self.buffer, self.memory) = Default::default();
        let (mut dropped, _deadline) = (0, self.peer.deadline());
        while self.protocol == Protocol::Json
            && !self.awaits_sign
            && dropped < MAX_DROPPED_BYTES
            && let Ok(Some(piece)) = self.body.next_piece().await
        {
            dropped += piece.len();
        }
    }
}
