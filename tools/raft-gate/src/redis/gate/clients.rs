//! What the gate knows of each client's connection. The other files of `gate` work on this state.
//!
//! A request moves from `Client::input` into a batch for the cluster, unless the gate answers it itself, and
//! its reply is added to `Client::output`. [`Activity`] says whether the client's next request can begin.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_commands::redis::link::Ticket;
use raft_commands::redis::{Database, Reply, Version};
use raft_model::Time;

use super::batch::{Command, Kind};
use super::login::Login;
use super::pipeline::Pipeline;
use super::pubsub::Subscriber;
use super::statistics::Unanswered;
use super::tracking::Tracker;
use super::transactions::{Queue, Watches};
use super::users::UserId;
use super::waiting::Blocked;
use crate::redis::resp::{Buffer, Reader, Request};

/// An idle connection keeps room for so many [`Client::unanswered`] requests.
const KEPT_REQUESTS: usize = 16;

/// Identifies a connection. Its `place`, the index among the gate's clients, is reused after it has ended.
/// Its `number` never is, so a late reply can't reach the wrong client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct ClientId {
    pub(crate) place: usize,
    pub(crate) number: u64,
}

/// When a blocked client retries or times out, or a change of subscriptions times out. Timers sort by their
/// fields, in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Timer {
    pub(super) due: Time,
    /// Among timers that are due together, this lets the client that has blocked first be served first.
    pub(super) ticket: Ticket,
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
    pub(crate) input: Reader,
    /// The encoded replies that aren't written to its socket yet.
    pub(crate) output: Buffer,
    /// RESP2 or RESP3.
    pub(super) version: Version,
    pub(super) database: Database,
    /// The name that it has given itself; empty if none.
    pub(super) name: Bytes,
    /// What it has reported with `CLIENT SETINFO`.
    pub(super) library_name: Bytes,
    pub(super) library_version: Bytes,
    /// The name of the command that it has sent last.
    pub(super) last_command: &'static str,
    /// Its transaction. `Some` from `MULTI` until `EXEC` or `DISCARD`.
    pub(super) queue: Option<Queue>,
    pub(super) watched: Watches,
    pub(super) activity: Activity,
    /// When it last got a reply from the cluster. Its calls that are sent again time out from then on.
    pub(super) answered_at: Time,
    /// Its blocking command, such as `BLPOP`, while that waits.
    pub(super) blocked: Option<Box<Blocked>>,
    pub(super) subscriber: Subscriber,
    /// `Some` while `CLIENT TRACKING` is on.
    pub(super) tracker: Option<Box<Tracker>>,
    pub(super) reply_mode: ReplyMode,
    /// Its requests that have begun, the oldest first.
    pub(super) unanswered: VecDeque<Unanswered>,
    /// Whether its last write has ended with `UNKNOWN`.
    pub(super) has_unknown_outcome: bool,
    /// Its entry in `Gate::timers`, if it has one. `Gate::set_timer` keeps the two in step.
    pub(super) timer: Option<Timer>,
    /// Whether it has closed its side of the connection. What it has sent may still be unread.
    pub(super) has_hung_up: bool,
    /// A request that was parsed, but must wait until those before it are done. It begins before `input`.
    pub(super) deferred: Option<Request>,
    /// Whether the deferred request needs another kind of batch than the earlier ones. That shows a pipeline
    /// which mixes kinds, whose rest then goes into one executed batch.
    pub(super) has_changed_kind: bool,
    pub(crate) backlog: Backlog,
    pub(super) pipeline: Pipeline,
    /// Set, and never cleared, once the client has sent too much without reading its replies.
    pub(super) discarding: Option<Discarding>,
    /// Until then the leader executes all its writes, because one was [refused](super::parts).
    pub(super) direct_again_at: Time,
    /// About how much memory its requests under way take. It is reset when the client is free again.
    pub(super) begun_bytes: usize,
    /// Its share of `Gate::held_bytes`: the last result of [`Client::weigh`], plus later published messages.
    pub(super) held_bytes: usize,
    /// The memory that its socket takes.
    pub(crate) socket_bytes: usize,
    /// Whether the connection ends when everything is answered: the client has said so, or has
    /// stopped sending.
    pub(crate) is_ending: bool,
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
pub(super) struct Discarding {
    /// How many requests were dropped, and haven't got their error yet.
    pub(super) owed_errors: usize,
}

/// What is left in a connection's input after its turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Backlog {
    /// Nothing, or a part of a request.
    #[default]
    Empty,
    /// Perhaps more requests. The client has had its turn, or must read its replies first.
    NextTurn,
    /// Perhaps more requests. They can begin only when those that are under way are answered.
    Waits,
}

/// What a connection has under way. `Gate::finish` gives it a reply, and sets it back to `Free`.
#[derive(Debug, Default)]
pub(super) enum Activity {
    /// Nothing: the next request can begin.
    #[default]
    Free,
    /// Its commands are in the batch of this number. More may be added before that is sent.
    InBatch(u64),
    /// Its next requests wait, and can't join a batch. It is blocked, changes its subscriptions, or has a
    /// command under way that later ones must not accompany.
    Awaiting,
    /// The leader has executed only some of its commands, and the client has too many unread replies. Once
    /// it has read them, the remaining `commands` are sent in a batch of this `kind`.
    Unread { kind: Kind, commands: Vec<Command> },
    /// The cluster is asked who the client is.
    Login(Box<Login>),
}

impl Activity {
    /// Takes the login and frees the connection. Any other activity continues.
    pub(super) fn login(&mut self) -> Option<Box<Login>> {
        match std::mem::take(self) {
            Activity::Login(taken) => return Some(taken),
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
    pub(super) fn reply(&mut self, reply: &Reply) {
        if self.reply_mode == ReplyMode::On || matches!(reply, Reply::Push(_)) {
            self.pipeline.prevent_unsafe_retry(reply).encode(self.version, &mut self.output);
        }
        self.reply_mode = match self.reply_mode {
            ReplyMode::SkipTwo => ReplyMode::SkipOne,
            ReplyMode::SkipOne => ReplyMode::On,
            lasting => lasting,
        };
    }

    pub(super) const fn is_free(&self) -> bool {
        matches!(self.activity, Activity::Free)
    }

    /// Whether nothing of this connection is under way or waits to begin.
    pub(crate) fn is_done(&self) -> bool {
        self.is_free() && self.deferred.is_none() && self.backlog == Backlog::Empty
    }

    /// Frees the memory of what was parsed and sent, and returns about how much the connection takes.
    pub(super) fn weigh(&mut self) -> usize {
        self.input.release();
        self.output.release();
        if self.unanswered.is_empty() {
            self.unanswered.shrink_to(KEPT_REQUESTS);
        }
        let queue = self.queue.as_ref().map_or(0, |queue| queue.bytes);
        let deferred = self.deferred.as_ref().map_or(0, Request::held_bytes);
        let buffers = self.input.held_bytes() + self.output.held_bytes() + self.socket_bytes;
        buffers
            + deferred
            + self.begun_bytes
            + queue
            + self.watched.bytes
            + self.subscriber.held_bytes()
            + self.tracker.as_ref().map_or(0, |tracker| tracker.unsent.bytes)
    }
}
