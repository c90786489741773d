//! What the gate knows of each client's connection. The other files of `gate` work on this state.
//!
//! A request moves from `Client::input` into a batch for the cluster, unless the gate answers it itself, and
//! its reply is added to `Client::output`. [`ClientState`] says whether the client's next request can begin.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_commands::redis::link::WaitTicket;
use raft_commands::redis::{Database, Reply, RespVersion};
use raft_model::Time;

use super::batch::{BatchCommand, BatchKind};
use super::blocking::BlockedState;
use super::login::PendingLogin;
use super::pipeline::PipelineState;
use super::pubsub::Subscriber;
use super::statistics::PendingRequest;
use super::tracking::TrackingState;
use super::transactions::{TransactionQueue, WatchedKeys};
use super::users::UserId;
use crate::redis::resp::{ByteQueue, Request, RequestReader};

/// An idle connection keeps room for so many [`Client::pending_requests`] requests.
const IDLE_REQUEST_CAPACITY: usize = 16;

/// Identifies a connection. Its `place`, the index among the gate's clients, is reused after it has ended.
/// Its `number` never is, so a late reply can't reach the wrong client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct ClientId {
    pub(crate) slot: usize,
    pub(crate) serial: u64,
}

/// When a blocked client retries or times out, or a change of subscriptions times out. Timers sort by their
/// fields, in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ClientTimer {
    pub(super) deadline: Time,
    /// Among timers that are due together, this lets the client that has blocked first be served first.
    pub(super) ticket: WaitTicket,
    pub(super) client: ClientId,
}

/// A connection, without its socket.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) id: ClientId,
    pub(crate) address: String,
    /// The address to which it has connected.
    pub(crate) local_address: String,
    /// The host name that it has asked for in its TLS handshake.
    pub(crate) server_name: Option<String>,
    pub(super) is_on_sentinel_port: bool,
    /// Whether one of its commands has needed the cluster.
    pub(super) uses_cluster: bool,
    /// The user as which it acts.
    pub(super) user: UserId,
    /// Whether that user was an admin at the last command that depends on it.
    pub(super) is_admin: bool,
    /// Whether it must log in first.
    pub(super) needs_login: bool,
    /// What it has sent, as far as the gate has read and not yet begun it.
    pub(crate) input: RequestReader,
    /// The encoded replies that aren't written to its socket yet.
    pub(crate) output: ByteQueue,
    /// RESP2 or RESP3.
    pub(super) version: RespVersion,
    pub(super) database: Database,
    /// The name that it has given itself; empty if none.
    pub(super) name: Bytes,
    /// What it has reported with `CLIENT SETINFO`.
    pub(super) library_name: Bytes,
    pub(super) library_version: Bytes,
    /// The name of the command that it has sent last.
    pub(super) last_command: &'static str,
    /// Its transaction. `Some` from `MULTI` until `EXEC` or `DISCARD`.
    pub(super) transaction: Option<TransactionQueue>,
    pub(super) watched: WatchedKeys,
    pub(super) state: ClientState,
    /// When it last got a reply from the cluster. Its calls that are sent again time out from then on.
    pub(super) last_reply_at: Time,
    /// Its blocking command, such as `BLPOP`, while that waits.
    pub(super) blocked: Option<Box<BlockedState>>,
    pub(super) subscriber: Subscriber,
    /// `Some` while `CLIENT TRACKING` is on.
    pub(super) tracker: Option<Box<TrackingState>>,
    pub(super) reply_mode: ReplyMode,
    /// Its requests that have begun, the oldest first.
    pub(super) pending_requests: VecDeque<PendingRequest>,
    /// Whether its last write has ended with `UNKNOWN`.
    pub(super) has_unknown_outcome: bool,
    /// Its entry in `Gate::timers`, if it has one. `Gate::set_timer` keeps the two in step.
    pub(super) timer: Option<ClientTimer>,
    /// Whether it has closed its side of the connection. What it has sent may still be unread.
    pub(super) has_hung_up: bool,
    /// A request that was parsed, but must wait until those before it are done. It begins before `input`.
    pub(super) deferred_request: Option<Request>,
    /// Whether the deferred request needs another kind of batch than the earlier ones. That shows a pipeline
    /// which mixes kinds, whose rest then goes into one executed batch.
    pub(super) needs_other_batch_kind: bool,
    pub(crate) backlog: InputBacklog,
    pub(super) pipeline: PipelineState,
    /// Set, and never cleared, once the client has sent too much without reading its replies.
    pub(super) discarding: Option<DiscardState>,
    /// Until then the leader executes all its writes, because one was [refused](super::resend).
    pub(super) direct_disabled_until: Time,
    /// About how much memory its requests under way take. It is reset when the client is free again.
    pub(super) in_flight_bytes: usize,
    /// Its share of `Gate::client_memory`: the last result of [`Client::trim_and_measure`], plus later published messages.
    pub(super) memory_bytes: usize,
    /// The memory that its socket takes.
    pub(crate) socket_bytes: usize,
    /// Whether the connection ends when everything is answered: the client has said so, or has
    /// stopped sending.
    pub(crate) is_closing: bool,
    /// Whether the gate ends the connection so that the client goes on with a new one.
    pub(crate) must_reconnect: bool,
    /// Whether it ends at once, because of `CLIENT KILL` or since it would miss messages.
    pub(crate) is_killed: bool,
}

/// What `CLIENT REPLY` has chosen. Messages and invalidations are sent in every mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Off,
    /// The reply to `CLIENT REPLY SKIP` itself is dropped, and then one more.
    SkipTwo,
    SkipOne,
}

/// The state of a client whose further requests are all refused, and dropped as they arrive.
#[derive(Debug, Default)]
pub(super) struct DiscardState {
    /// How many requests were dropped, and haven't got their error yet.
    pub(super) pending_errors: usize,
}

/// What is left in a connection's input after its turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum InputBacklog {
    /// Nothing, or a part of a request.
    #[default]
    Empty,
    /// Perhaps more requests. The client has had its turn, or must read its replies first.
    Yielded,
    /// Perhaps more requests. They can begin only when those that are under way are answered.
    Waiting,
}

/// What a connection has under way. `Gate::finish_command` gives it a reply, and sets it back to `Idle`.
#[derive(Debug, Default)]
pub(super) enum ClientState {
    /// Nothing: the next request can begin.
    #[default]
    Idle,
    /// Its commands are in the batch of this number. More may be added before that is sent.
    InBatch(u64),
    /// Its next requests wait, and can't join a batch. It is blocked, changes its subscriptions, or has a
    /// command under way that later ones must not accompany.
    Suspended,
    /// The leader has executed only some of its commands, and the client has too many unread replies. Once
    /// it has read them, the remaining `commands` are sent in a batch of this `kind`.
    Throttled { kind: BatchKind, commands: Vec<BatchCommand> },
    /// The cluster is asked who the client is.
    LoggingIn(Box<PendingLogin>),
}

impl ClientState {
    /// Takes the login and frees the connection. Any other activity continues.
    pub(super) fn take_login(&mut self) -> Option<Box<PendingLogin>> {
        match std::mem::take(self) {
            ClientState::LoggingIn(login) => return Some(login),
            other => *self = other,
        }
        None
    }
}

impl Client {
    pub(super) fn new(id: ClientId, address: String, needs_login: bool) -> Client {
        Client {
            id,
            address,
            user: UserId::GATE,
            needs_login,
            // Redis shows this in `CLIENT LIST` before the first command.
            last_command: "NULL",
            ..Client::default()
        }
    }

    /// Adds a reply to the output. An error gets another code if a retry of the pipeline would be unsafe.
    pub(super) fn write_reply(&mut self, reply: &Reply) {
        if self.reply_mode == ReplyMode::On || matches!(reply, Reply::Push(_)) {
            self.pipeline.prevent_unsafe_retry(reply).encode(self.version, &mut self.output);
        }
        self.reply_mode = match self.reply_mode {
            ReplyMode::SkipTwo => ReplyMode::SkipOne,
            ReplyMode::SkipOne => ReplyMode::On,
            mode => mode,
        };
    }

    pub(super) const fn is_idle(&self) -> bool {
        matches!(self.state, ClientState::Idle)
    }

    /// Whether nothing of this connection is under way or waits to begin.
    pub(crate) fn is_drained(&self) -> bool {
        self.is_idle() && self.deferred_request.is_none() && self.backlog == InputBacklog::Empty
    }

    /// Frees the memory of what was parsed and sent, and returns about how much the connection takes.
    pub(super) fn trim_and_measure(&mut self) -> usize {
        self.input.compact();
        self.output.compact();
        if self.pending_requests.is_empty() {
            self.pending_requests.shrink_to(IDLE_REQUEST_CAPACITY);
        }
        let transaction = self.transaction.as_ref().map_or(0, |transaction| transaction.bytes);
        let deferred = self.deferred_request.as_ref().map_or(0, Request::memory_bytes);
        let buffers = self.input.memory_bytes() + self.output.memory_bytes() + self.socket_bytes;
        buffers
            + deferred
            + self.in_flight_bytes
            + transaction
            + self.watched.bytes
            + self.subscriber.memory_bytes()
            + self.tracker.as_ref().map_or(0, |tracker| tracker.unsent.bytes)
    }
}
