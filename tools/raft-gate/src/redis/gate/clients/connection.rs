//! The per-connection state of a Redis client.
//!
//! A request moves from `Client::input` into a batch for the cluster, unless the gate handles it
//! locally, and its reply is appended to `Client::output`. [`ClientState`] determines whether the
//! client's next request can start.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft_client::ClientAuth;
use raft_commands::redis::link::{WaitTicket, Waiter};
use raft_commands::redis::{Database, ErrorCode, Reply, RespVersion};
use raft_model::{LoginReason, Time};
use raft_state::kv::TokenHash;

use super::pipeline::PipelineState;
use super::sentinel::AwaitedRefresh;
use super::statistics::PendingRequest;
use super::subscriber::Subscriber;
use super::tracking::TrackingState;
use super::transactions::{TransactionQueue, WatchedKeys};
use crate::redis::gate::types::{BatchCommand, BatchKind, CallJob, ClientId};
use crate::redis::gate::users::UserId;
use crate::redis::resp::{ByteQueue, Request, RequestReader};

/// The capacity of [`Client::pending_requests`] that an idle connection retains.
const IDLE_REQUEST_CAPACITY: usize = 16;

/// How long a rejection keeps a client out of direct batches. A successful command doesn't lift the
/// exclusion, because a cache reads between its writes.
const DIRECT_EXCLUSION_TIME: Duration = Duration::from_secs(10);

/// The state of a client whose blocking command has not yet found any data, or has not reached a
/// leader.
#[derive(Debug, Default)]
pub(crate) struct BlockedState {
    /// The command, while the client is parked. `None` while an attempt is in flight, because a
    /// batch then owns it.
    pub(crate) job: Option<CallJob>,
    /// `None` until a leader has executed an attempt.
    pub(crate) waiter: Option<Waiter>,
    /// When the command times out; `None` if it waits forever.
    pub(crate) deadline: Option<Time>,
    /// Set if the wait must end while an attempt is in flight. The client gets this reply if that
    /// attempt finds nothing.
    pub(crate) final_reply: Option<Reply>,
    /// The error of the last attempt, if the cluster rejected it.
    pub(crate) last_rejection: Option<Reply>,
}

/// When a blocked client retries or times out, or a subscription change times out. Timers are
/// ordered by their fields, in declaration order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ClientTimer {
    pub(crate) deadline: Time,
    /// Breaks ties between equal deadlines, so that the client that blocked first is served first.
    pub(crate) ticket: WaitTicket,
    pub(crate) client: ClientId,
}

/// A connection, without its socket.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(in crate::redis::gate) id: ClientId,
    pub(crate) address: String,
    /// The address to which the client connected.
    pub(crate) local_address: String,
    /// The host name that the client requested in its TLS handshake (SNI).
    pub(crate) server_name: Option<String>,
    pub(in crate::redis::gate) is_on_sentinel_port: bool,
    pub(in crate::redis::gate) awaited_refresh: Option<AwaitedRefresh>,
    /// Whether any of the client's commands has needed the cluster.
    pub(in crate::redis::gate) uses_cluster: bool,
    /// Whether the role that the gate has last reported to the client is "replica".
    pub(in crate::redis::gate) was_told_replica: bool,
    /// The user that the client acts as.
    pub(in crate::redis::gate) user: UserId,
    /// Whether `user` was an admin at the last admin check.
    pub(in crate::redis::gate) is_admin: bool,
    /// Why the client must log in before it is served, if it must.
    pub(in crate::redis::gate) needs_login: Option<LoginReason>,
    /// The received bytes of requests that have not started yet.
    pub(crate) input: RequestReader,
    /// The encoded replies that have not been written to the socket yet.
    pub(crate) output: ByteQueue,
    /// RESP2 or RESP3.
    pub(in crate::redis::gate) version: RespVersion,
    pub(in crate::redis::gate) database: Database,
    /// The connection name that the client has set; empty if none.
    pub(in crate::redis::gate) name: Bytes,
    /// The library name and version are set with `CLIENT SETINFO`.
    pub(in crate::redis::gate) library_name: Bytes,
    pub(in crate::redis::gate) library_version: Bytes,
    /// The name of the client's most recent command.
    pub(in crate::redis::gate) last_command: &'static str,
    /// The open transaction. `Some` from `MULTI` until `EXEC` or `DISCARD`.
    pub(in crate::redis::gate) transaction: Option<TransactionQueue>,
    pub(in crate::redis::gate) watched: WatchedKeys,
    pub(in crate::redis::gate) state: ClientState,
    /// When the client last got a reply from the cluster. The timeout of resent calls is measured
    /// from this time.
    pub(in crate::redis::gate) last_reply_at: Time,
    /// `Some` while the client is blocked in a command such as `BLPOP`.
    pub(in crate::redis::gate) blocked: Option<Box<BlockedState>>,
    pub(in crate::redis::gate) subscriber: Subscriber,
    /// `Some` while `CLIENT TRACKING` is on.
    pub(in crate::redis::gate) tracker: Option<Box<TrackingState>>,
    pub(in crate::redis::gate) reply_mode: ReplyMode,
    /// The requests that have started but have no reply yet, oldest first.
    pub(in crate::redis::gate) pending_requests: VecDeque<PendingRequest>,
    /// Whether the client's last write failed with `UNKNOWN`.
    pub(in crate::redis::gate) has_unknown_outcome: bool,
    /// The client's entry in `Clients::timers`, if any. `Clients::set_timer` keeps the two in sync.
    pub(super) timer: Option<ClientTimer>,
    /// Whether the client has closed its side of the connection. Some of its input may still be
    /// unread.
    pub(in crate::redis::gate) has_hung_up: bool,
    /// When the socket first reported the end of the input.
    pub(in crate::redis::gate) input_closed_at: Option<Time>,
    /// A parsed request that must wait for the earlier ones to complete. It starts before the
    /// requests in `input`.
    pub(in crate::redis::gate) deferred_request: Option<Request>,
    /// Whether the deferred request needs a different batch kind than the earlier requests. This
    /// indicates a pipeline of mixed kinds, the rest of which then goes into one batch of kind
    /// `BatchKind::Executed`.
    pub(in crate::redis::gate) needs_other_batch_kind: bool,
    pub(in crate::redis::gate) backlog: InputBacklog,
    pub(in crate::redis::gate) pipeline: PipelineState,
    /// Set, and never cleared, once the client has sent too much without reading its replies.
    pub(in crate::redis::gate) discarding: Option<DiscardState>,
    /// Until this time the client's writes don't join direct batches (shared store transactions),
    /// because one was rejected.
    pub(in crate::redis::gate) direct_disabled_until: Time,
    /// The approximate memory usage of the requests in progress. Reset when the client is idle
    /// again.
    pub(in crate::redis::gate) in_flight_bytes: usize,
    /// The client's share of `Clients::client_memory`: the last result of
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
pub(crate) enum ReplyMode {
    #[default]
    On,
    Off,
    /// The reply to `CLIENT REPLY SKIP` itself is dropped, and then one more.
    SkipTwo,
    SkipOne,
}

/// The state of a client whose further requests are all rejected, and discarded as they arrive.
#[derive(Debug, Default)]
pub(crate) struct DiscardState {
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

/// What a connection has in progress. `Clients::finish_command` sends a reply and resets the state to
/// `Idle`.
#[derive(Debug, Default)]
pub(crate) enum ClientState {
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

/// The credentials with which a client is logging in.
#[derive(Debug)]
pub(crate) struct PendingLogin {
    /// The name of the user, if the client has sent one.
    pub(crate) name: Option<Bytes>,
    pub(crate) token_hash: TokenHash,
    /// Proves to the nodes that the gate acts for this user. `None` if the password is not a
    /// well-formed token.
    pub(crate) auth: Option<ClientAuth>,
    /// The options to apply on success, if the client logs in with `HELLO`.
    pub(crate) hello: Option<HelloOptions>,
}

/// The connection settings that `HELLO` changes.
#[derive(Debug)]
pub(crate) struct HelloOptions {
    pub(crate) version: RespVersion,
    /// The connection name from `SETNAME`, if given.
    pub(crate) name: Option<Bytes>,
}

impl BlockedState {
    /// The reply when the command times out. Nil would claim that the keys were empty, so if the
    /// last attempt was rejected, the client gets that error instead.
    pub(crate) fn take_timeout_reply(&mut self) -> Reply {
        self.last_rejection.take().unwrap_or(Reply::NullArray)
    }
}

impl Client {
    pub(crate) fn new(id: ClientId, address: String) -> Client {
        Client {
            id,
            address,
            user: UserId::GATE,
            // Redis shows this in `CLIENT LIST` before the first command.
            last_command: "NULL",
            ..Client::default()
        }
    }

    /// Appends a reply to the output. An error's code is replaced if retrying the pipeline would be
    /// unsafe.
    pub(crate) fn write_reply(&mut self, reply: &Reply) {
        if self.reply_mode == ReplyMode::On || matches!(reply, Reply::Push(_)) {
            self.pipeline.prevent_unsafe_retry(reply).encode(self.version, &mut self.output);
        }
        self.reply_mode = match self.reply_mode {
            ReplyMode::SkipTwo => ReplyMode::SkipOne,
            ReplyMode::SkipOne => ReplyMode::On,
            mode => mode,
        };
    }

    pub(crate) const fn is_idle(&self) -> bool {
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

    /// Whether the client is blocked and has no attempt in flight.
    pub(super) fn is_parked(&self) -> bool {
        self.blocked.as_ref().is_some_and(|blocked| blocked.job.is_some())
    }

    pub(crate) fn waiter(&self) -> Option<&Waiter> {
        self.blocked.as_ref()?.waiter.as_ref()
    }

    /// Closes the connection after the reply to the current command.
    pub(crate) fn quit(&mut self) {
        self.is_closing = true;
        self.input = RequestReader::default();
    }

    /// Keeps the client out of direct batches if `reply` is a rejection that would fail a whole
    /// direct batch.
    pub(super) fn record_rejection(&mut self, reply: &Reply, now: Time) {
        if reply.is_key_denied() || reply.error_code() == Some(ErrorCode::OutOfMemory) {
            self.direct_disabled_until = now + DIRECT_EXCLUSION_TIME;
        }
    }
}

impl ClientState {
    /// Takes the pending login and resets the state to `Idle`. Any other state is left unchanged.
    pub(crate) fn take_login(&mut self) -> Option<Box<PendingLogin>> {
        match std::mem::take(self) {
            ClientState::LoggingIn(login) => return Some(login),
            other => *self = other,
        }
        None
    }
}
