//! `MULTI`, `EXEC` and `WATCH`.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_node::kv::{Action, MAX_STEPS, TransactionBuilder};
use raft_node::model::Malformed;

use super::batch::{AfterChange, AfterLookup, ChangeSlot};
use super::clients::{Queue, Stage};
use super::program::{Queued, Source};
use super::requests::{Handled, Outcome};
use super::{Gate, Now};
use crate::redis::command::{
    Command, Direct, Entry, Mistake, Record, Words, check_offset, direct, parse,
};
use crate::redis::resp::Reply;

/// The most memory that commands between `MULTI` and `EXEC` take. An entry of the log takes less.
const MAX_QUEUE_BYTES: usize = 8 << 20;

impl Gate {
    pub(super) fn multi(&mut self, place: usize) -> Handled {
        let client = &mut self.clients[place];
        if client.queue.is_some() {
            return Ok(Reply::error("MULTI calls can not be nested").into());
        }
        client.queue = Some(Queue::default());
        Ok(Reply::OK.into())
    }

    /// Adds a command to the transaction that is being gathered.
    pub(super) fn queue(&mut self, place: usize, entry: &'static Entry, words: &[Bytes]) -> Reply {
        // The request's own words would keep its whole memory.
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let bytes: usize = words.iter().map(|word| word.len() + size_of::<Bytes>()).sum();
        // A mistaken command is only answered when the transaction is carried out.
        let command = self.queued(place, entry, &words);
        let command = command.unwrap_or_else(|mistake| match mistake.is_limit() {
            true => Some(Queued::Refused(mistake.into())),
            false => Some(Queued::Command(Command::Answer(mistake.into()))),
        });
        let (too_long, bytes) = match &command {
            Some(Queued::Command(command)) => (self.check_size(command), bytes),
            Some(Queued::Script(script)) => (None, script.bytes()),
            Some(Queued::Refused(_)) => (None, bytes),
            None => (None, 0),
        };
        let bytes = bytes + size_of::<Queued>();
        let client = &mut self.clients[place];
        let queue = client.queue.as_mut().expect("MULTI was called");
        if let Some(reply) = too_long {
            queue.is_broken = true;
            return reply;
        }
        let Some(command) = command else {
            queue.is_broken = true;
            return Reply::error(format!("{} can't be used in a transaction", entry.name));
        };
        if queue.bytes + bytes > MAX_QUEUE_BYTES {
            queue.is_broken = true;
            queue.commands = Vec::new();
            return Reply::error("the transaction is too long");
        }
        queue.bytes += bytes;
        queue.commands.push(command);
        Reply::Status("QUEUED".into())
    }

    /// Reads a command of a transaction. `None`: it can't be in one.
    fn queued(
        &mut self,
        place: usize,
        entry: &'static Entry,
        words: &[Bytes],
    ) -> Result<Option<Queued>, Mistake> {
        let database = self.clients[place].database;
        match parse(entry, words, database)? {
            None if matches!(entry.name, "eval" | "evalsha") => {
                let words = &mut Words::new(words, database);
                let script = self.invocation(place, entry.name == "eval", words)?;
                Ok(Some(script.map_or_else(Queued::Refused, Queued::Script)))
            }
            None => Ok(None),
            Some(command) => {
                Ok(Some(check_offset(&command).map_or(Queued::Command(command), Queued::Refused)))
            }
        }
    }

    pub(super) fn discard(&mut self, place: usize) -> Handled {
        let client = &mut self.clients[place];
        client.queue.take().ok_or(Mistake::Other("DISCARD without MULTI"))?;
        client.watched.clear();
        Ok(Reply::OK.into())
    }

    pub(super) fn watch(&mut self, place: usize, words: &mut Words<'_>, now: Now) -> Handled {
        if self.clients[place].queue.is_some() {
            return Ok(Reply::error("WATCH inside MULTI is not allowed").into());
        }
        let watched = &self.clients[place].watched;
        let is_new = |key: &&Bytes| watched.iter().all(|(other, _)| other != *key);
        // A request's words would keep its whole memory.
        let keys = words.keys()?;
        let copies = keys.iter().filter(is_new).map(|key| Bytes::copy_from_slice(key));
        let keys: BTreeSet<Bytes> = copies.collect();
        if watched.len() + keys.len() > MAX_STEPS {
            let text = format!("a connection can watch at most {MAX_STEPS} keys");
            return Ok(Reply::error(text).into());
        }
        if keys.is_empty() {
            return Ok(Reply::OK.into());
        }
        Ok(self.look_up(place, keys.into_iter().collect(), false, AfterLookup::Watch, now))
    }

    pub(super) fn exec(&mut self, place: usize, now: Now) -> Handled {
        let client = &mut self.clients[place];
        let queue = client.queue.take().ok_or(Mistake::Other("EXEC without MULTI"))?;
        if queue.is_broken {
            client.watched.clear();
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return Ok(Reply::Error(text.into()).into());
        }
        if queue.commands.is_empty() && client.watched.is_empty() {
            return Ok(Reply::Array(Vec::new()).into());
        }
        let whole = match client.is_gathering() {
            false => Whole::new(&client.watched, &queue.commands, now.wall),
            true => Ok(None),
        };
        let is_begun = match whole {
            Ok(Some(whole)) => self.exec_directly(place, whole, now),
            Ok(None) => {
                let keys = queue.commands.iter().map(|command| command.keys().len()).sum();
                if self.takes_program(place, keys) {
                    return Ok(self.program(place, Source::Queue(queue.commands)));
                }
                false
            }
            Err(error) => return Ok(Reply::error(error).into()),
        };
        if is_begun {
            return Ok(Outcome::Begun);
        }
        self.clients[place].queue = Some(queue);
        Ok(Outcome::Wait)
    }

    /// Sends a transaction as it is. Returns false if it must wait for the client's earlier commands.
    fn exec_directly(&mut self, place: usize, whole: Whole, now: Now) -> bool {
        let Whole { transaction, nests, commands, size, bytes } = whole;
        let client = self.clients[place].id;
        let number = if nests {
            // A step of an entry can't have steps that have steps.
            if !self.clients[place].is_free() {
                return false;
            }
            let batch = self.changes_alone(place, now.time);
            batch.transaction = transaction;
            let then = AfterChange::TellAll(commands);
            batch.slots.push(ChangeSlot { client, steps: usize::MAX, then });
            batch.number
        } else {
            let Some(at) = self.changes_for(place, size, bytes, now) else { return false };
            let batch = &mut self.outbox(place).changes[at];
            let nested = transaction.transaction().expect("it was checked");
            batch.transaction.then_do(&Action::Nested(nested));
            batch.use_room(size, bytes);
            let then = AfterChange::TellStep(commands);
            batch.slots.push(ChangeSlot { client, steps: 1, then });
            batch.number
        };
        let client = &mut self.clients[place];
        client.watched.clear();
        client.stage = Stage::InBatch(number);
        true
    }
}

/// A transaction that the cluster can carry out as it is.
struct Whole {
    transaction: TransactionBuilder,
    /// Whether some of its steps have steps themselves.
    nests: bool,
    commands: Vec<Direct>,
    /// How much room it needs in an entry.
    size: usize,
    bytes: usize,
}

impl Whole {
    /// `None` if a command must see keys first, or there are too many of them.
    fn new(
        watched: &[(Bytes, Option<Record>)],
        queued: &[Queued],
        wall: i64,
    ) -> Result<Option<Whole>, Malformed> {
        let mut transaction = TransactionBuilder::default();
        for (key, record) in watched {
            transaction.require(&Record::unchanged(key, record.as_ref()));
        }
        let mut commands = Vec::with_capacity(queued.len());
        let (mut size, mut bytes) = (watched.len(), 0);
        for command in queued {
            let Queued::Command(command) = command else { return Ok(None) };
            let (steps, own) = command.size();
            (size, bytes) = (size + steps, bytes + own);
            if size > MAX_STEPS {
                return Ok(None);
            }
            let Some(direct) = direct(command, wall, &mut transaction)? else { return Ok(None) };
            commands.push(direct);
        }
        let has_steps = |action| matches!(action, Action::Nested(_));
        let nests = transaction.transaction()?.actions(true).any(has_steps);
        Ok(Some(Whole { transaction, nests, commands, size, bytes }))
    }
}
