//! Begins a client's request: checks it, and then answers it, queues it after `MULTI`, or adds it to a batch.
//!
//! A client may pipeline requests, and must get the replies in their order. So while it has commands under
//! way, a further request either joins their batch, if that isn't sent yet, or is given back to the caller,
//! who begins it again later. A client is *free* if it has nothing under way.
//!
//! A client's *place* is its index in `Gate::clients`. An `Entry` is a command's row in the table of
//! commands.

use std::mem::take;

use bytes::Bytes;
use raft_commands::redis::table::Entry;
use raft_commands::redis::{Mistake, QUOTED_BYTES, Reply, Words, quoted};

use super::batch::{Batch, Command, Kind, ReplySource};
use super::calls::is_call;
use super::clients::Client;
use super::rights::depends_on_admin;
use super::{Gate, NOT_LOGGED_IN, Now};
use crate::redis::command::{Direct, find};
use crate::redis::resp::{MAX_REQUEST_BYTES, MAX_WORDS, Request};

/// The error is a request that must wait until the commands before it are done.
type Begun = Result<(), Request>;

/// The result of a command's handler. The error is a mistake in the command, which the client is told.
pub(super) type Handled = Result<Disposition, Mistake>;

/// How a request goes on.
pub(super) enum Disposition {
    /// The reply is known.
    Reply(Reply),
    /// The cluster was asked, or the reply was given already.
    Begun,
    /// It must wait until the commands before it are done.
    Wait,
}

impl From<Reply> for Disposition {
    fn from(reply: Reply) -> Disposition {
        Disposition::Reply(reply)
    }
}

impl Gate {
    /// Begins a request, or gives it back if the client's earlier commands must be done first.
    pub(super) fn begin(&mut self, place: usize, request: Request, now: Now) -> Begun {
        let words = if let Request::Words(words) = &request { &words[..] } else { &[] };
        let entry = words.first().and_then(|name| find(name));
        let entry = entry.filter(|entry| self.offers(place, entry.name, words));
        let unanswered = entry.map(|entry| self.statistics.begin(entry, words, now.time));
        self.clients[place].unanswered.push_back(unanswered.unwrap_or_default());
        let begun = self.try_to_begin(place, entry, request, now);
        let client = &mut self.clients[place];
        if begun.is_err() {
            client.unanswered.pop_back();
        } else if entry.is_none_or(|entry| entry.name != "client") {
            client.end_exception();
        }
        begun
    }

    /// `entry` is the request's command, if it names a known one.
    fn try_to_begin(
        &mut self,
        place: usize,
        entry: Option<&Entry>,
        mut request: Request,
        now: Now,
    ) -> Begun {
        let held_bytes = request.held_bytes();
        let outcome = match &mut request {
            Request::Words(words) => self.carry_out(place, entry, words, now),
            Request::TooLarge => {
                self.break_transaction(place);
                // This variant also stands for each discarded request of a pipeline that is too long.
                let is_discarded = self.clients[place].discarding.is_some();
                let error =
                    if is_discarded { Reply::error(PIPELINE_TOO_LONG) } else { too_large() };
                Ok(error.into())
            }
            Request::Malformed(error) => {
                Ok(Reply::error(format_args!("Protocol error: {error}")).into())
            }
        };
        let reply = match outcome {
            Ok(Disposition::Reply(reply)) => reply,
            Ok(Disposition::Begun) => return self.count_under_way(place, held_bytes),
            Ok(Disposition::Wait) => return Err(request),
            Err(mistake) => {
                self.break_transaction(place);
                mistake.into()
            }
        };
        let client = &mut self.clients[place];
        // The client may send `EXEC` without looking at the reply to `WATCH`. So a failed `WATCH` is
        // remembered, and aborts that transaction.
        if matches!(reply, Reply::Error(_)) {
            let is_watch = matches!(&request, Request::Words(words) if is_watch(words));
            client.pipeline.has_failed_watch |= is_watch && client.queue.is_none();
        }
        if !client.is_free() {
            return self.reply_later(place, request, reply);
        }
        if let Request::Malformed(error) = &request {
            log::debug!(client = client.address.as_str(), reason:% = error; "protocol_error");
            client.is_ending = true;
        }
        self.counters.errors += u64::from(matches!(reply, Reply::Error(_)));
        client.reply(&reply);
        self.count_reply(place, &reply);
        self.audit_denial(place, &reply);
        Ok(())
    }

    /// Puts a known reply into the batch with the client's earlier commands, so that it follows theirs.
    /// Gives the request back if that batch was sent, or if the request will end the connection.
    fn reply_later(&mut self, place: usize, request: Request, reply: Reply) -> Begun {
        let id = self.clients[place].id;
        match self.unsent_batch(place) {
            Some(batch) if !matches!(request, Request::Malformed(_)) => {
                batch.add(id, Command::Answered(reply));
                self.count_under_way(place, request.held_bytes())
            }
            _ => Err(request),
        }
    }

    /// Counts the memory of a request that is now under way. It always returns `Ok`.
    fn count_under_way(&mut self, place: usize, held_bytes: usize) -> Begun {
        let client = &mut self.clients[place];
        client.uses_cluster = true;
        client.begun_bytes += held_bytes;
        Ok(())
    }

    /// If the client is inside `MULTI`, makes its `EXEC` fail, because one of the commands was refused.
    pub(super) fn break_transaction(&mut self, place: usize) {
        if let Some(queue) = &mut self.clients[place].queue {
            queue.is_broken = true;
        }
    }

    /// Checks whether a command may run now, and if so, begins it. `words` has its name and its arguments.
    /// A command that has begun may have taken them.
    fn carry_out(
        &mut self,
        place: usize,
        entry: Option<&Entry>,
        words: &mut Vec<Bytes>,
        now: Now,
    ) -> Handled {
        let Some(entry) = entry else {
            self.break_transaction(place);
            return Ok(unknown_command(words).into());
        };
        if !entry.takes(words.len()) {
            return Err(Mistake::Count(entry.name));
        }
        let client = &mut self.clients[place];
        if client.needs_login && !matches!(entry.name, "auth" | "hello" | "quit" | "reset") {
            return Ok(login_needed(entry.name).into());
        }
        client.last_command = entry.name;
        // In RESP2, a subscribed client may use only a few commands.
        if let Some(reply) = client.reply_as_subscriber(entry.name, &words[1..]) {
            return Ok(reply.into());
        }
        // This comes before the queueing below: the command is queued or run when the nodes have answered.
        if depends_on_admin(entry.name, words) {
            return Ok(self.ask_about_admin(place, words, now));
        }
        // `RAFT.ONCE session number EXEC` ends a transaction, too.
        let is_exec = entry.name == "exec"
            || (entry.name == "raft.once" && words[3].eq_ignore_ascii_case(b"exec"));
        // After `MULTI`, commands are only queued.
        if client.queue.is_some() && !is_exec && !is_immediate(entry.name) {
            return self.queue(place, entry, words);
        }
        // An earlier command of the pipeline has failed, so none may follow it to the cluster. A broken
        // transaction sends nothing, and gets its own error.
        if let Some(refusal) = client.pipeline.refusal()
            && (is_exec || needs_cluster(entry, words))
            && !client.queue.as_ref().is_some_and(|queue| queue.is_broken)
        {
            if is_exec {
                client.queue = None;
                client.watched.clear();
            }
            return Ok(refusal.into());
        }
        // After a failed `WATCH`, the transaction would run unprotected, so it is aborted.
        let ends_watches = is_exec || matches!(entry.name, "discard" | "unwatch" | "reset");
        if ends_watches && client.pipeline.has_failed_watch {
            client.pipeline.has_failed_watch = false;
            self.break_transaction(place);
        }
        let outcome = self.dispatch(place, entry, words, now);
        if matches!(outcome, Ok(Disposition::Begun)) {
            let may_change = entry.writes() || is_exec;
            self.clients[place].pipeline.note_sent(may_change);
        }
        outcome
    }

    /// Chooses who answers a command: the store, the leader's executor, or the gate itself.
    fn dispatch(
        &mut self,
        place: usize,
        entry: &Entry,
        words: &mut Vec<Bytes>,
        now: Now,
    ) -> Handled {
        let client = &self.clients[place];
        let is_free = client.is_free();
        let rest = &mut Words::new(&words[1..], client.database);
        // `SET`, `INCR`, `DEL` and `EXPIRE` become steps of a transaction of the store, unless the rest of
        // the pipeline goes to the executor anyway.
        if let Some(command) = Direct::parse(entry.name, rest)?
            && client.direct_again_at <= now.time
            && self.kind_for(place, Kind::Direct) == Kind::Direct
        {
            return self.begin_direct(place, &command, words, now);
        }
        match entry.name {
            "multi" => self.multi(place),
            "exec" => self.exec(place, now),
            "discard" => self.discard(place),
            "watch" => self.watch(place, &words[1..], now),
            // These needn't wait for the client's earlier commands. `begin` puts their replies in order.
            "ping" | "echo" | "select" => {
                self.answer_at_once(place, entry.name, rest, now).map(Disposition::Reply)
            }
            // Nor does this, which rueidis puts before each read of its pipelines.
            "client" if words[1].eq_ignore_ascii_case(b"caching") => {
                self.answer_at_once(place, entry.name, rest, now).map(Disposition::Reply)
            }
            // `RAFT.ONCE` needs a batch of its own, so it is among the commands of the gate below.
            _ if needs_cluster(entry, words) && entry.name != "raft.once" => {
                self.begin_call(place, entry, words, now)
            }
            // The gate's other commands may change the connection, so its earlier ones must be done.
            _ if !is_free => Ok(Disposition::Wait),
            name => self.run_own_command(place, name, rest, now),
        }
    }

    /// Adds a command to a direct batch, as steps of its transaction.
    fn begin_direct(
        &mut self,
        place: usize,
        command: &Direct,
        words: &mut Vec<Bytes>,
        now: Now,
    ) -> Handled {
        command.check_value(self.settings.max_value_bytes)?;
        let Client { id, database, .. } = self.clients[place];
        let logged_words = self.logs_all_commands().then(|| words.clone());
        let size = command.size();
        let fits = |batch: &Batch| batch.has_room(size.steps, size.bytes);
        let Some(batch) = self.join_batch(place, Kind::Direct, fits, now) else {
            return Ok(Disposition::Wait);
        };
        let source = match command.add(now.wall, &mut batch.transaction) {
            Ok(steps) => ReplySource::Steps { steps, database, words: take(words) },
            // A value that is longer than any entry.
            Err(error) => ReplySource::Known(Reply::error(error)),
        };
        batch.add_steps(id, source, size);
        if let Some(words) = logged_words {
            self.log_quick_command(place, &words[0], &words[1..]);
        }
        Ok(Disposition::Begun)
    }
}

/// Whether only the cluster can carry out a command.
fn needs_cluster(entry: &Entry, words: &[Bytes]) -> bool {
    // Nodes execute these inside transactions and scripts. Elsewhere the gate answers them itself.
    let is_local = matches!(entry.name, "ping" | "echo" | "select" | "time" | "unwatch");
    (is_call(entry, words) && !is_local) || matches!(entry.name, "watch" | "raft.once")
}

/// The reply to a client that must log in before it uses this command.
fn login_needed(name: &str) -> Reply {
    let abort = if name == "exec" { "EXECABORT Transaction discarded because of: " } else { "" };
    Reply::Error(format!("{abort}{NOT_LOGGED_IN}").into())
}

/// The error for the requests of a client that has sent too much without reading.
const PIPELINE_TOO_LONG: &str = "the pipeline is too long; this command and all later ones of this connection \
                      were not carried out. Read the replies before you send more";

fn is_watch(words: &[Bytes]) -> bool {
    words.len() > 1 && words[0].eq_ignore_ascii_case(b"watch")
}

fn too_large() -> Reply {
    let text = "a request can have at most";
    Reply::error(format_args!("{text} {MAX_REQUEST_BYTES} bytes and {MAX_WORDS} words"))
}

/// Whether a command takes effect at once, also after `MULTI`.
fn is_immediate(name: &str) -> bool {
    matches!(name, "discard" | "multi" | "watch" | "quit" | "reset")
}

fn unknown_command(words: &[Bytes]) -> Reply {
    let mut text = format!("unknown command '{}', with args beginning with: ", quoted(&words[0]));
    for word in &words[1..] {
        if text.len() >= QUOTED_BYTES {
            break;
        }
        text.push_str(&format!("'{}' ", quoted(word)));
    }
    Reply::error(text)
}
