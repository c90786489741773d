//! Begins what a client asks for.

use bytes::Bytes;
use raft_node::kv::MAX_STEPS;
use raft_node::model::Time;

use super::batch::{AfterChange, AfterLookup, ChangeSlot, Changes, LookupSlot, Lookups};
use super::clients::Stage;
use super::program::Source;
use super::walk::{self, Area, Task, Walk};
use super::{Gate, NOT_LOGGED_IN, Now};
use crate::redis::command::{
    Command, Entry, Mistake, QUOTED_BYTES, Words, direct, find, parse, quoted,
};
use crate::redis::resp::{MAX_REQUEST_BYTES, MAX_WORDS, Reply, Request};

/// The error is a request that must wait until the commands before it are done.
type Begun = Result<(), Request>;

/// What a command with words of its own returns.
pub(super) type Handled = Result<Outcome, Mistake>;

/// How a request goes on.
pub(super) enum Outcome {
    /// The reply is known.
    Reply(Reply),
    /// The cluster was asked, or the reply was given already.
    Begun,
    /// It must wait until the commands before it are done.
    Wait,
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Outcome {
        Outcome::Reply(reply)
    }
}

impl Gate {
    /// Begins a request, or gives it back if the client's earlier commands must be done first.
    pub(super) fn begin(&mut self, place: usize, request: Request, now: Now) -> Begun {
        let outcome = match &request {
            Request::Words(words) => self.carry_out(place, words, now),
            Request::TooLarge => {
                self.give_up_transaction(place);
                let has_dropped = self.clients[place].dropped.is_some();
                Ok(if has_dropped { Reply::error(UNREAD) } else { too_large() }.into())
            }
            Request::Malformed(error) => {
                Ok(Reply::error(format_args!("Protocol error: {error}")).into())
            }
        };
        let reply = match outcome {
            Ok(Outcome::Reply(reply)) => reply,
            Ok(Outcome::Begun) => return self.begun(place, request),
            Ok(Outcome::Wait) => return Err(request),
            Err(mistake) => {
                self.give_up_transaction(place);
                mistake.into()
            }
        };
        if !self.clients[place].is_free() {
            return self.reply_later(place, request, reply);
        }
        let client = &mut self.clients[place];
        if let Request::Malformed(error) = &request {
            log::debug!(client = client.address.as_str(), reason:% = error; "protocol_error");
            client.is_ending = true;
        }
        if matches!(reply, Reply::Error(_)) {
            self.counters.errors += 1;
            let is_watch = matches!(&request, Request::Words(words) if is_watch(words));
            client.pipeline.has_failed_watch |= is_watch && client.queue.is_none();
        }
        client.reply(&reply);
        Ok(())
    }

    /// Replies once the client's earlier commands are done: together with them, if these are changes.
    fn reply_later(&mut self, place: usize, request: Request, reply: Reply) -> Begun {
        let id = self.clients[place].id;
        if matches!(request, Request::Malformed(_)) {
            return Err(request);
        }
        if let Stage::Gathering(gathered) = &mut self.clients[place].stage {
            gathered.push(Source::One(Command::Answer(reply)));
        } else if let Some(batch) = self.open_changes(place) {
            batch.say(id, reply);
        } else {
            return Err(request);
        }
        self.begun(place, request)
    }

    fn begun(&mut self, place: usize, request: Request) -> Begun {
        let client = &mut self.clients[place];
        client.begun_bytes += request.held_bytes();
        if let Stage::Gathering(gathered) = &mut client.stage {
            gathered.requests.push(request);
        }
        Ok(())
    }

    /// The changes that have the client's earlier commands and weren't sent yet.
    fn open_changes(&mut self, place: usize) -> Option<&mut Changes> {
        let Stage::InBatch(number) = self.clients[place].stage else { return None };
        self.outbox(place).changes.iter_mut().find(|batch| batch.number == number)
    }

    /// A transaction that is being gathered won't be carried out, since one of its commands was refused.
    fn give_up_transaction(&mut self, place: usize) {
        if let Some(queue) = &mut self.clients[place].queue {
            queue.is_broken = true;
        }
    }

    fn carry_out(&mut self, place: usize, words: &[Bytes], now: Now) -> Handled {
        let (Some(entry), rest) = (find(&words[0]), &words[1..]) else {
            self.give_up_transaction(place);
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
        if client.queue.is_some() && !is_immediate(entry.name) {
            return Ok(self.queue(place, entry, rest).into());
        }
        if let Some(refusal) = client.pipeline.refusal()
            && entry.needs_cluster()
            && !client.queue.as_ref().is_some_and(|queue| queue.is_broken)
        {
            if entry.name == "exec" {
                client.queue = None;
                client.watched.clear();
            }
            return Ok(refusal.into());
        }
        if matches!(entry.name, "exec" | "discard" | "unwatch" | "reset")
            && std::mem::take(&mut client.pipeline.has_failed_watch)
        {
            self.give_up_transaction(place);
        }
        let outcome = self.dispatch(place, entry, rest, now);
        if matches!(outcome, Ok(Outcome::Begun)) {
            self.clients[place].pipeline.begin(entry.writes || entry.name == "exec");
        }
        outcome
    }

    fn dispatch(
        &mut self,
        place: usize,
        entry: &'static Entry,
        rest: &[Bytes],
        now: Now,
    ) -> Handled {
        let client = &self.clients[place];
        let database = client.database;
        let is_next = match entry.name {
            "eval" | "evalsha" => client.is_free() || client.is_gathering(),
            // Their replies can come with those to earlier changes.
            "multi" | "exec" | "discard" => {
                client.is_free() || client.is_gathering() || self.open_changes(place).is_some()
            }
            _ => client.is_free(),
        };
        match parse(entry, rest, database)? {
            Some(command) => Ok(self.command(place, command, now)),
            None if !is_next => Ok(Outcome::Wait),
            None => self.other(place, entry.name, &mut Words::new(rest, database), now),
        }
    }

    /// Begins a command that reads or changes keys.
    pub(super) fn command(&mut self, place: usize, command: Command, now: Now) -> Outcome {
        if let Some(reply) = self.check_size(&command) {
            return reply.into();
        }
        if self.clients[place].is_gathering() && !matches!(command, Command::Answer(_)) {
            return self.program(place, Source::One(command));
        }
        match command {
            Command::Answer(reply) => reply.into(),
            Command::Get { key } => self.look_up(place, vec![key], true, AfterLookup::Value, now),
            Command::MultiGet { keys } => self.look_up(place, keys, true, AfterLookup::Values, now),
            Command::Length { .. }
            | Command::GetRange { .. }
            | Command::Token { value: Some(_), .. } => {
                self.look_up(place, command.keys(), true, AfterLookup::Execute(command), now)
            }
            Command::Exists { .. }
            | Command::Type { .. }
            | Command::TimeToLive { .. }
            | Command::Token { .. } => {
                self.look_up(place, command.keys(), false, AfterLookup::Execute(command), now)
            }
            Command::Delete { keys } if keys.len() > MAX_STEPS => {
                self.walk(place, Task::Delete { keys, existed: 0 }, Area::default(), now)
            }
            command => self.change(place, command, now),
        }
    }

    /// Adds a command to the changes that are gathered, or lets it run as a program.
    fn change(&mut self, place: usize, command: Command, now: Now) -> Outcome {
        let (steps, bytes) = command.size();
        if let Some(reply) = check_steps(steps) {
            return reply.into();
        }
        let Some(at) = self.changes_for(place, steps, bytes, now) else { return Outcome::Wait };
        let client = &mut self.clients[place];
        let outbox = &mut self.users[client.user].outbox;
        let batch = &mut outbox.changes[at];
        let direct = match direct(&command, now.wall, &mut batch.transaction) {
            Ok(Some(direct)) => direct,
            Ok(None) => {
                outbox.drop_empty_changes();
                return self.program(place, Source::One(command));
            }
            // The key and the value were checked.
            Err(error) => return Reply::error(error).into(),
        };
        batch.use_room(steps, bytes);
        let then = AfterChange::Tell(direct.told);
        batch.slots.push(ChangeSlot { client: client.id, steps: direct.steps, then });
        client.stage = Stage::InBatch(batch.number);
        Outcome::Begun
    }

    /// The changes to which a client may add: those that have its earlier commands, or if it has none,
    /// the last ones. `None` if the client must wait.
    pub(super) fn changes_for(
        &mut self,
        place: usize,
        steps: usize,
        bytes: usize,
        now: Now,
    ) -> Option<usize> {
        let client = &self.clients[place];
        let changes = &mut self.users[client.user].outbox.changes;
        if let Stage::InBatch(number) = client.stage {
            let at = changes.iter().position(|batch| batch.number == number)?;
            return changes[at].has_room(steps, bytes).then_some(at);
        }
        let has_more = client.input.buffered() > 0;
        let fits =
            |batch: &Changes| batch.has_room(steps, bytes) && !(has_more && batch.is_half_full());
        if client.was_denied || !changes.back().is_some_and(fits) {
            let mut next = Changes::new(self.next_batch, client.user, now.time);
            (next.is_closed, next.is_full) = (client.was_denied, client.was_denied);
            changes.push_back(next);
            self.next_batch += 1;
        }
        Some(changes.len() - 1)
    }

    /// The changes that a client joins which has no earlier commands.
    pub(super) fn begin_changes(
        &mut self,
        place: usize,
        steps: usize,
        bytes: usize,
        now: Now,
    ) -> &mut Changes {
        let at = self.changes_for(place, steps, bytes, now);
        &mut self.outbox(place).changes[at.expect("the client has no other commands")]
    }

    /// New changes that no other client joins. Their time counts from `since`.
    pub(super) fn changes_alone(&mut self, place: usize, since: Time) -> &mut Changes {
        let mut alone = Changes::new(self.number_batch(), self.clients[place].user, since);
        (alone.is_closed, alone.is_full) = (true, true);
        let changes = &mut self.outbox(place).changes;
        changes.push_back(alone);
        changes.back_mut().expect("it was just added")
    }

    /// Adds keys to those that are looked up next.
    pub(super) fn look_up(
        &mut self,
        place: usize,
        keys: Vec<Bytes>,
        with_values: bool,
        then: AfterLookup,
        now: Now,
    ) -> Outcome {
        let is_fitting =
            |batch: &Lookups| batch.with_values == with_values && batch.has_room(keys.len());
        let client = &self.clients[place];
        let lookups = &self.users[client.user].outbox.lookups;
        let at = match client.stage {
            Stage::InBatch(number) => {
                let at = lookups.iter().position(|batch| batch.number == number);
                match at.filter(|at| is_fitting(&lookups[*at])) {
                    Some(at) => at,
                    None => return Outcome::Wait,
                }
            }
            _ => match lookups.iter().rposition(|batch| !batch.is_rest && is_fitting(batch)) {
                Some(at) => at,
                None => self.new_lookups(place, now.time, with_values),
            },
        };
        self.add_lookup(place, at, keys, then);
        Outcome::Begun
    }

    pub(super) fn new_lookups(&mut self, place: usize, since: Time, with_values: bool) -> usize {
        let (number, user) = (self.number_batch(), self.clients[place].user);
        let lookups = &mut self.outbox(place).lookups;
        lookups.push_back(Lookups::new(number, user, since, with_values));
        lookups.len() - 1
    }

    pub(super) fn add_lookup(
        &mut self,
        place: usize,
        at: usize,
        keys: Vec<Bytes>,
        then: AfterLookup,
    ) {
        let client = &mut self.clients[place];
        let batch = &mut self.users[client.user].outbox.lookups[at];
        batch.slots.push_back(LookupSlot { client: client.id, keys: keys.len(), then });
        batch.keys.extend(keys);
        if !client.has_program() {
            client.stage = Stage::InBatch(batch.number);
        }
    }

    /// Begins to go through many keys, once the client's earlier commands are done.
    pub(super) fn walk(&mut self, place: usize, task: Task, area: Area, now: Now) -> Outcome {
        if !self.clients[place].is_free() {
            return Outcome::Wait;
        }
        let mut walk = Box::new(Walk { task, area, since: now.time, has_deleted: false });
        let next = walk.begin();
        self.advance_walk(place, walk, next, now);
        Outcome::Begun
    }

    /// Does what a walk needs next.
    pub(super) fn advance_walk(
        &mut self,
        place: usize,
        mut walk: Box<Walk>,
        next: walk::Next,
        now: Now,
    ) {
        walk.since = now.time;
        let id = self.clients[place].id;
        match next {
            walk::Next::Done(reply) => return self.finish(id, &reply),
            walk::Next::Page => self.outbox(place).pages.push_back((id, now.time)),
            walk::Next::Delete(keys) => {
                let bytes = keys.iter().map(Bytes::len).sum();
                let steps = keys.len();
                let batch = self.begin_changes(place, steps, bytes, now);
                direct(&Command::Delete { keys }, now.wall, &mut batch.transaction)
                    .expect("the keys are those of the cluster");
                batch.use_room(steps, bytes);
                let then = AfterChange::Continue;
                batch.slots.push(ChangeSlot { client: id, steps, then });
            }
        }
        self.clients[place].stage = Stage::Walk(walk);
    }

    /// Refuses a value that no node accepts.
    pub(super) fn check_size(&self, command: &Command) -> Option<Reply> {
        self.check_value(command.longest_value())
    }

    /// Refuses a value of so many bytes if no node accepts it. Otherwise a node would refuse it with
    /// all commands that go together with it.
    pub(super) fn check_value(&self, bytes: usize) -> Option<Reply> {
        let most = self.settings.max_value_bytes.unwrap_or(u64::MAX);
        (bytes as u64 > most).then(|| {
            Reply::error(format!("the value has {bytes} bytes; MaxValueSize allows {most}"))
        })
    }
}

/// Refuses a command that needs more steps than a transaction can have.
pub(super) fn check_steps(steps: usize) -> Option<Reply> {
    let refuse = || Reply::error(format_args!("a command can change at most {MAX_STEPS} keys"));
    (steps > MAX_STEPS).then(refuse)
}

/// The reply to a client that must log in before it uses this command.
fn login_needed(name: &str) -> Reply {
    let abort = if name == "exec" { "EXECABORT Transaction discarded because of: " } else { "" };
    Reply::Error(format!("{abort}{NOT_LOGGED_IN}").into())
}

/// The error for the requests of a client that has sent too much without reading.
const UNREAD: &str = "the pipeline is too long; this command and all later ones of this connection \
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
    matches!(name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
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
