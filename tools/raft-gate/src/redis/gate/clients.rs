//! What the gate knows of each connection.

use bytes::Bytes;
use raft_node::model::Time;
use raft_node::redis::link::Ticket;
use raft_node::redis::{Database, Reply, Version};

use super::batch::{Kind, Part};
use super::login::Login;
use super::pipeline::Pipeline;
use super::pubsub::Subscriber;
use super::transactions::{Queue, Watches};
use super::users::UserId;
use super::waiting::Blocked;
use crate::redis::resp::{Buffer, Reader, Request};

/// Identifies a connection. Its `place`, the index among the gate's clients, is reused after it has ended.
/// Its `number` never is, so a late reply can't reach the wrong client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct ClientId {
    pub(crate) place: usize,
    pub(crate) number: u64,
}

/// When a blocked client retries or times out, or a change of subscriptions times out. The ticket orders
/// timers with the same time, so that the client that has blocked first is served first.
pub(super) type Timer = (Time, Ticket, ClientId);

/// A connection, without its socket.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) id: ClientId,
    pub(crate) address: String,
    /// The address to which it has connected.
    pub(crate) local_address: String,
    /// The user as which it acts.
    pub(super) user: UserId,
    /// Whether that user was an admin at the last command that depends on it.
    pub(super) is_admin: bool,
    /// Whether it must log in first.
    pub(super) needs_login: bool,
    pub(crate) input: Reader,
    pub(crate) output: Buffer,
    pub(super) version: Version,
    pub(super) database: Database,
    pub(super) name: Bytes,
    /// The library that the client uses, and its version, as it says.
    pub(super) library: (Bytes, Bytes),
    /// The name of the command that it has sent last.
    pub(super) last_command: &'static str,
    /// The commands after `MULTI`.
    pub(super) queue: Option<Queue>,
    pub(super) watched: Watches,
    pub(super) stage: Stage,
    /// When it last got a reply from the cluster.
    pub(super) answered: Time,
    /// Its blocking command, such as `BLPOP`, while that waits.
    pub(super) blocked: Option<Box<Blocked>>,
    pub(super) subscriber: Subscriber,
    pub(super) timer: Option<Timer>,
    /// Whether it has closed its side of the connection. What it has sent may still be unread.
    pub(super) has_hung_up: bool,
    /// The next request, which waits until those before it are done.
    pub(super) held: Option<Request>,
    /// Whether the held request waits because it needs another kind of batch than the earlier ones.
    pub(super) has_changed_kind: bool,
    pub(crate) backlog: Backlog,
    pub(super) pipeline: Pipeline,
    /// `Some` once the client has sent too much without reading: all its further requests are refused. The
    /// number counts those that were discarded and are still owed their error.
    pub(super) dropped: Option<usize>,
    /// Whether its last command was denied. Then others don't share an entry with its next changes: if
    /// the cluster refuses one command of an entry, all of them must be sent again.
    pub(super) was_denied: bool,
    /// About how much memory the requests take that are under way.
    pub(super) begun_bytes: usize,
    /// About how much memory the connection took when it was weighed last.
    pub(super) held_bytes: usize,
    /// The memory that its socket takes.
    pub(crate) socket_bytes: usize,
    /// Whether the connection ends when everything is answered: the client has said so, or has
    /// stopped sending.
    pub(crate) is_ending: bool,
    /// Whether it ends at once, because of `CLIENT KILL` or since it would miss messages.
    pub(crate) is_killed: bool,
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

/// What a connection does.
#[derive(Debug, Default)]
pub(super) enum Stage {
    /// Nothing: the next request can begin.
    #[default]
    Free,
    /// Its commands are in the batch of this number. More may be added before that is sent.
    InBatch(u64),
    /// Its commands are in a batch, and its next ones wait for their end.
    Awaiting,
    /// The client has too many unread replies. Once it has read them, these remaining commands are sent in
    /// a batch of this kind.
    Unread(Kind, Vec<Part>),
    /// The cluster is asked who the client is.
    Login(Box<Login>),
}

impl Stage {
    /// Takes the login and frees the connection. Other stages stay.
    pub(super) fn login(&mut self) -> Option<Box<Login>> {
        match std::mem::take(self) {
            Stage::Login(taken) => return Some(taken),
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

    pub(super) fn reply(&mut self, reply: &Reply) {
        self.pipeline.screen(reply).encode(self.version, &mut self.output);
    }

    pub(super) const fn is_free(&self) -> bool {
        matches!(self.stage, Stage::Free)
    }

    /// Whether nothing of this connection is under way or waits to begin.
    pub(crate) fn is_done(&self) -> bool {
        self.is_free() && self.held.is_none() && self.backlog == Backlog::Empty
    }

    /// Frees the memory of what was parsed and sent, and returns about how much the connection takes.
    pub(super) fn weigh(&mut self) -> usize {
        self.input.release();
        self.output.release();
        let queue = self.queue.as_ref().map_or(0, |queue| queue.bytes);
        let held = self.held.as_ref().map_or(0, Request::held_bytes);
        let buffers = self.input.held_bytes() + self.output.held_bytes() + self.socket_bytes;
        buffers
            + held
            + self.begun_bytes
            + queue
            + self.watched.bytes
            + self.subscriber.held_bytes()
    }
}
