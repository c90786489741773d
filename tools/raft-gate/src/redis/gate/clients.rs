//! What the gate knows of each connection.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_node::model::Time;

use super::batch::Lookups;
use super::login::Login;
use super::pipeline::Pipeline;
use super::program::{Gathered, Program, Queued};
use super::users::UserId;
use super::walk::Walk;
use crate::redis::command::{Database, Record};
use crate::redis::resp::{Buffer, Reader, Reply, Request, Version};

/// A connection. Its place may be used again, but never its number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct ClientId {
    pub(crate) place: usize,
    pub(crate) number: u64,
}

/// A connection, without its socket.
#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) id: ClientId,
    pub(crate) address: String,
    /// The user as which it acts.
    pub(super) user: UserId,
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
    /// The keys that must not change before `EXEC`, as they were.
    pub(super) watched: Vec<(Bytes, Option<Record>)>,
    pub(super) stage: Stage,
    /// The next requests, which wait until those before them are done.
    pub(super) held: VecDeque<Request>,
    /// How many of them aren't gathered with others, since together they were refused.
    pub(super) singles: usize,
    pub(crate) backlog: Backlog,
    pub(super) pipeline: Pipeline,
    /// How many requests were dropped and wait for their error, if the client has sent too much without
    /// reading. All later ones are refused, too.
    pub(super) dropped: Option<usize>,
    /// Whether its last command was denied. Then others don't share an entry with its next changes: if
    /// the cluster refuses one command of an entry, all of them must be sent again.
    pub(super) was_denied: bool,
    /// About how much memory the requests take that are under way.
    pub(super) begun_bytes: usize,
    /// The memory for the values found so far, if the keys of a command come in several answers.
    pub(super) found_bytes: usize,
    /// About how much memory the connection took when it was weighed last.
    pub(super) held_bytes: usize,
    /// The memory that its socket takes.
    pub(crate) socket_bytes: usize,
    /// Whether the connection ends when everything is answered: the client has said so, or has
    /// stopped sending.
    pub(crate) is_ending: bool,
}

/// What has arrived from a connection and wasn't begun.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Backlog {
    /// Nothing, or a part of a request.
    #[default]
    Empty,
    /// Perhaps more requests. The client has had its turn, or must read its replies first.
    NextTurn,
    /// Perhaps more requests, after those that are under way.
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
    /// What it sends now begins together, at the end of its turn.
    Gathering(Box<Gathered>),
    /// A program needs to see keys, or commits what it has done.
    Program(Box<Program>),
    /// A command goes through many keys.
    Walk(Box<Walk>),
    /// These keys are looked up once the client has read its replies.
    Unread(Box<Lookups>),
    /// The cluster is asked who the client is.
    Login(Box<Login>),
}

/// Each of these takes what a stage of its kind holds, and frees the connection. Other stages stay.
impl Stage {
    pub(super) fn program(&mut self) -> Option<Box<Program>> {
        match std::mem::take(self) {
            Stage::Program(taken) => return Some(taken),
            other => *self = other,
        }
        None
    }

    pub(super) fn unread(&mut self) -> Option<Box<Lookups>> {
        match std::mem::take(self) {
            Stage::Unread(taken) => return Some(taken),
            other => *self = other,
        }
        None
    }

    pub(super) fn login(&mut self) -> Option<Box<Login>> {
        match std::mem::take(self) {
            Stage::Login(taken) => return Some(taken),
            other => *self = other,
        }
        None
    }

    pub(super) fn walk(&mut self) -> Option<Box<Walk>> {
        match std::mem::take(self) {
            Stage::Walk(taken) => return Some(taken),
            other => *self = other,
        }
        None
    }
}

/// The commands after `MULTI`.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) commands: Vec<Queued>,
    pub(super) bytes: usize,
    /// Whether one of them was refused, so that none will be carried out.
    pub(super) is_broken: bool,
}

impl Client {
    pub(super) fn new(id: ClientId, address: String, needs_login: bool) -> Client {
        let (user, last_command) = (UserId::GATE, "NULL");
        Client { id, address, user, needs_login, last_command, ..Client::default() }
    }

    pub(super) fn reply(&mut self, reply: &Reply) {
        self.pipeline.screen(reply).encode(self.version, &mut self.output);
    }

    pub(super) const fn is_free(&self) -> bool {
        matches!(self.stage, Stage::Free)
    }

    pub(super) const fn is_gathering(&self) -> bool {
        matches!(self.stage, Stage::Gathering(_))
    }

    pub(super) const fn has_program(&self) -> bool {
        matches!(self.stage, Stage::Program(_))
    }

    /// The keys that are looked up once the client has read its replies.
    pub(super) fn unread(&mut self, since: Time, with_values: bool) -> &mut Lookups {
        if !matches!(self.stage, Stage::Unread(_)) {
            self.stage = Stage::Unread(Box::new(Lookups::new(0, self.user, since, with_values)));
        }
        let Stage::Unread(lookups) = &mut self.stage else { unreachable!("it was just set") };
        lookups
    }

    /// Whether nothing of this connection is under way or waits to begin.
    pub(crate) fn is_done(&self) -> bool {
        self.is_free() && self.held.is_empty() && self.backlog == Backlog::Empty
    }

    /// Frees the memory of what was parsed and sent, and returns about how much the connection takes.
    pub(super) fn weigh(&mut self) -> usize {
        self.input.release();
        self.output.release();
        let stage = match &self.stage {
            Stage::Program(program) => program.held_bytes(),
            Stage::Walk(walk) => walk.held_bytes(),
            Stage::Free
            | Stage::InBatch(_)
            | Stage::Gathering(_)
            | Stage::Unread(_)
            | Stage::Login(_) => 0,
        };
        let watched: usize = self.watched.iter().map(|(key, _)| key.len()).sum();
        let queue = self.queue.as_ref().map_or(0, |queue| queue.bytes);
        let held = self.held.iter().map(Request::held_bytes).sum::<usize>();
        let buffers = self.input.held_bytes() + self.output.held_bytes() + self.socket_bytes;
        buffers + held + self.begun_bytes + self.found_bytes + queue + watched + stage
    }
}
