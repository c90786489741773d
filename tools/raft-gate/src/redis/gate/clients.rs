//! The per-connection state of a Redis client, on which the other submodules of `gate` operate.
//!
//! A request moves from `Client::input` into a batch for the cluster, unless the gate handles it
//! locally, and its reply is appended to `Client::output`. [`ClientState`] determines whether the
//! client's next request can start.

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
use super::sentinel::AwaitedRefresh;
use super::statistics::PendingRequest;
use super::tracking::TrackingState;
use super::transactions::{TransactionQueue, WatchedKeys};
use super::users::UserId;
use crate::redis::resp::{ByteQueue, Request, RequestReader};

/// The capacity of [`Client::pending_requests`] that an idle connection retains.
const IDLE_REQUEST_CAPACITY: usize = 16;

/// Identifies a connection. `slot`, the index in `Gate::clients`, is reused after the connection
/// closes. `serial` is never reused, so a late reply can't reach the wrong client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct ClientId {
    pub(crate) slot: usize,
    pub(crate) serial: u64,
}

/// When a blocked client retries or times out, or a subscription change times out. Timers are
/// ordered by their fields, in declaration order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ClientTimer {
    pub(super) deadline: Time,
    /// Breaks ties between equal deadlines, so that the client that blocked first is served first.
    pub(super) ticket: WaitTicket,
    pub(super) client: ClientId,
}

/// A connection, without its socket.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) id: ClientId,
    pub(crate) address: String,
    /// The address to which the client connected.
    pub(crate) local_address: String,
    /// The host name that the client requested in its TLS handshake (SNI).
    pub(crate) server_name: Option<String>,
    pub(super) is_on_sentinel_port: bool,
    pub(super) awaited_refresh: Option<AwaitedRefresh>,
    /// Whether any of the client's commands has needed the cluster.
    pub(super) uses_cluster: bool,
    /// The user that the client acts as.
    pub(super) user: UserId,
    /// Whether `user` was an admin at the last admin check.
    pub(super) is_admin: bool,
    /// Whether the client must log in before it is served.
    pub(super) needs_login: bool,
    /// The received bytes of requests that have not started yet.
    pub(crate) input: RequestReader,
    /// The encoded replies that have not been written to the socket yet.
    pub(crate) output: ByteQueue,
    /// RESP2 or RESP3.
    pub(super) version: RespVersion,
    pub(super) database: Database,
    /// The connection name that the client has set; empty if none.
    pub(super) name: Bytes,
    /// The library name and version are set with `CLIENT SETINFO`.
    pub(super) library_name: Bytes,
    pub(super) library_version: Bytes,
    /// The name of the client's most recent command.
    pub(super) last_command: &'static str,
    /// The open transaction. `Some` from `MULTI` until `EXEC` or `DISCARD`.
    pub(super) transaction: Option<TransactionQueue>,
    pub(super) watched: WatchedKeys,
    pub(super) state: ClientState,
    /// When the client last got a reply from the cluster. The timeout of resent calls is measured
    /// from this time.
    pub(super) last_reply_at: Time,
    /// `Some` while the client is blocked in a command such as `BLPOP`.
    pub(super) blocked: Option<Box<BlockedState>>,
    pub(super) subscriber: Subscriber,
    /// `Some` while `CLIENT TRACKING` is on.
    pub(super) tracker: Option<Box<TrackingState>>,
    pub(super) reply_mode: ReplyMode,
    /// The requests that have started but have no reply yet, oldest first.
    pub(super) pending_requests: VecDeque<PendingRequest>,
    /// Whether the client's last write failed with `UNKNOWN`.
    pub(super) has_unknown_outcome: bool,
    /// The client's entry in `Gate::timers`, if any. `Gate::set_timer` keeps the two in sync.
    pub(super) timer: Option<ClientTimer>,
    /// Whether the client has closed its side of the connection. Some of its input may still be
    /// unread.
    pub(super) has_hung_up: bool,
    /// When the socket first reported the end of the input.
    pub(super) input_closed_at: Option<Time>,
    /// A parsed request that must wait for the earlier ones to complete. It starts before the
    /// requests in `input`.
    pub(super) deferred_request: Option<Request>,
    /// Whether the deferred request needs a different batch kind than the earlier requests. This
    /// indicates a pipeline of mixed kinds, the rest of which then goes into one batch of kind
    /// `BatchKind::Executed`.
    pub(super) needs_other_batch_kind: bool,
    pub(crate) backlog: InputBacklog,
    pub(super) pipeline: PipelineState,
    /// Set, and never cleared, once the client has sent too much without reading its replies.
    pub(super) discarding: Option<DiscardState>,
    /// Until this time the client's writes don't join direct batches (shared store transactions),
    /// because one was [rejected](super::resend).
    pub(super) direct_disabled_until: Time,
    /// The approximate memory usage of the requests in progress. Reset when the client is idle
    /// again.
    pub(super) in_flight_bytes: usize,
    /// The client's share of `Gate::client_memory`: the last result of
    /// [`Client::trim_and_measure`], plus the messages published since.
    pub(super) memory_bytes: usize,
    /// The memory usage of the client's socket.
    pub(crate) socket_bytes: usize,
    /// Whether the connection closes once all replies are sent, because the client has quit or has
    /// stopped sending.
    pub(crate) is_closing: bool,
    /// Whether the gate is closing the connection to make the client reconnect.
    pub(crate) must_reconnect: bool,
    /// Whether the connection closes immediately, because of `CLIENT KILL` or because the client
    /// would miss messages.
    pub(crate) is_killed: bool,
}

/// The mode set by `CLIENT REPLY`. Messages and invalidations are sent in every mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ReplyMode {
    #[default]
    On,
    Off,
    /// The reply to `CLIENT REPLY SKIP` itself is dropped, and then one more.
    SkipTwo,
    SkipOne,
}

/// The state of a client whose further requests are all rejected, and discarded as they arrive.
#[derive(Debug, Default)]
pub(super) struct DiscardState {
    /// The number of discarded requests that have not received their error reply yet.
    pub(super) pending_errors: usize,
}

/// What remains in a connection's input buffer after it has been served.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum InputBacklog {
    /// Nothing, or an incomplete request.
    #[default]
    Empty,
    /// Possibly more requests. The client has used up its quota for this iteration, or must read
    /// its replies first.
    Yielded,
    /// Possibly more requests, which can start only after the requests in progress have completed.
    Waiting,
}

/// What a connection has in progress. `Gate::finish_command` sends a reply and resets the state to
/// `Idle`.
#[derive(Debug, Default)]
pub(super) enum ClientState {
    /// Nothing is in progress, so the next request can start.
    #[default]
    Idle,
    /// The client's commands are in the batch with this id. More may be added until the batch is
    /// sent.
    InBatch(u64),
    /// The next requests must wait, and can't join a batch. The client is blocked, is changing its
    /// subscriptions, or has a command in progress that later commands must not be batched with.
    Suspended,
    /// The leader has executed only some of the client's commands, and the client has too many
    /// unread replies. Once it has read them, the remaining `commands` are sent in a batch of this
    /// `kind`.
    Throttled { kind: BatchKind, commands: Vec<BatchCommand> },
    /// The cluster is verifying the client's token.
    LoggingIn(Box<PendingLogin>),
}

impl ClientState {
    /// Takes the pending login and resets the state to `Idle`. Any other state is left unchanged.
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

    /// Appends a reply to the output. An error's code is replaced if retrying the pipeline would be
    /// unsafe.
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

    /// Whether the connection has no request that is in progress or waiting to start.
    pub(crate) fn is_drained(&self) -> bool {
        self.is_idle() && self.deferred_request.is_none() && self.backlog == InputBacklog::Empty
    }

    /// Frees the buffer space of parsed input and sent output, and returns the connection's
    /// approximate memory usage.
    pub(super) fn trim_and_measure(&mut self) -> usize {
        self.input.compact();
        self.output.compact();
        if self.pending_requests.is_empty() {
            self.pending_requests.shrink_to(IDLE_REQUEST_CAPACITY);
        }
        let transaction_bytes =
            self.transaction.as_ref().map_or(0, |transaction| transaction.memory_bytes);
        let deferred_bytes = self.deferred_request.as_ref().map_or(0, Request::memory_bytes);
        let buffer_bytes =
            self.input.memory_bytes() + self.output.memory_bytes() + self.socket_bytes;
        buffer_bytes
            + deferred_bytes
            + self.in_flight_bytes
            + transaction_bytes
            + self.watched.memory_bytes
            + self.subscriber.memory_bytes()
            + self.tracker.as_ref().map_or(0, |tracker| tracker.unsent.bytes)
    }
}
