//! `MULTI`, `EXEC` and `WATCH`.
//!
//! The gate queues a client's commands after `MULTI`. `EXEC` sends them as one *call*, which the leader
//! executes at once. Commands of the gate itself, such as `CLIENT`, stay behind: they run when the call's
//! reply has come, and their replies are inserted into it.
//!
//! Nodes keep nothing for `WATCH`. The gate reads the versions of the keys, and sends them with the call. The
//! leader aborts the transaction if one of them differs.
//!
//! A client's *place* is its index in `Gate::clients`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_commands::redis::table::{Entry, Mode};
use raft_commands::redis::{Call, Database, Mistake, Reply, Script, Watched, Words, integer};
use raft_model::{Index, LogTime};

use super::batch::Kind;
use super::calls::{After, Job, NO_SCRIPT, is_call};
use super::clients::Client;
use super::requests::{Disposition, Handled};
use super::{Gate, Now};
use crate::redis::command::mode;

/// The most bytes of the words and scripts between `MULTI` and `EXEC`. A single command may have as many.
const MAX_TEXT_BYTES: usize = 16 << 20;

/// The most memory that the queued commands take. A short command takes about ten times its length.
const MAX_QUEUE_BYTES: usize = 64 << 20;

/// The most memory that watched keys take.
const MAX_WATCHED_BYTES: usize = 8 << 20;

/// The most commands of the gate itself in a transaction. Some of them have long replies.
const MAX_OWN: usize = 32;

/// The commands after `MULTI`.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The commands that nodes execute.
    commands: Vec<Vec<Bytes>>,
    /// The commands that the gate carries out itself.
    own: Vec<Own>,
    /// The scripts that the commands need, by digest.
    scripts: BTreeMap<Bytes, Script>,
    /// Whether a command may write, so that the transaction needs an entry.
    writes: bool,
    /// Whether a command is `SELECT`.
    selects: bool,
    /// Whether a command names a script that the gate doesn't have.
    lacks_script: bool,
    /// The length of the words and scripts.
    text_bytes: usize,
    /// About how much memory it takes.
    pub(super) bytes: usize,
    /// Whether one of them was refused, so that none will be carried out.
    pub(super) is_broken: bool,
}

/// A command of a transaction that the gate carries out itself, after the nodes have executed the others.
#[derive(Debug)]
pub(super) struct Own {
    /// Its position in the transaction, and so in the reply to `EXEC`.
    at: usize,
    name: &'static str,
    words: Vec<Bytes>,
}

/// The keys that must not change before `EXEC`.
#[derive(Debug, Default)]
pub(super) struct Watches {
    pub(super) keys: BTreeMap<Bytes, KeyVersion>,
    /// About how much memory they take.
    pub(super) bytes: usize,
}

/// A key as `WATCH` has found it.
#[derive(Debug)]
pub(super) struct KeyVersion {
    /// The entry of its last change.
    mod_index: Index,
    expires_at: LogTime,
}

/// What `EXEC` makes of a transaction.
pub(super) enum EndedTransaction {
    /// This call carries it out.
    Ready(Job),
    /// It can't be carried out, and the client gets this reply.
    Aborted(Reply),
}

impl Queue {
    pub(super) const fn len(&self) -> usize {
        self.commands.len() + self.own.len()
    }

    const fn is_too_long(&self) -> bool {
        self.text_bytes > MAX_TEXT_BYTES || self.bytes > MAX_QUEUE_BYTES || self.own.len() > MAX_OWN
    }
}

impl Watches {
    pub(super) fn clear(&mut self) {
        *self = Watches::default();
    }

    const fn bytes_of(key: &Bytes) -> usize {
        key.len() + size_of::<Watched>()
    }
}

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
    pub(super) fn queue(&mut self, place: usize, entry: &Entry, words: &[Bytes]) -> Handled {
        let is_call = is_call(entry, words);
        let name = entry.name;
        let is_own = matches!(
            name,
            "acl"
                | "client"
                | "command"
                | "config"
                | "info"
                | "raft.metrics"
                | "script"
                | "slowlog"
                | "wait"
                | "waitaof"
        );
        if !is_call && !is_own {
            return Err(Mistake::Text(format!("{name} can't be used in a transaction")));
        }
        // The words are copied, because the originals would keep the whole input buffer alive.
        let mut words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let mut scripts = Vec::new();
        // `prepare` replaces a script's text by its digest, and returns false for a digest that is unknown.
        let has_script =
            if is_call { self.prepare(entry, &mut words, &mut scripts)? } else { true };
        let queue = self.clients[place].queue.as_mut().expect("MULTI was called");
        let mut text_bytes: usize = words.iter().map(Bytes::len).sum();
        for script in scripts {
            let bytes = script.text.len();
            let is_new = queue.scripts.insert(script.digest.clone(), script).is_none();
            if is_new {
                text_bytes += bytes;
            }
        }
        queue.text_bytes += text_bytes;
        // `Own` is the larger form of a queued command, so its size serves as the overhead of both.
        queue.bytes += text_bytes + size_of::<Own>() + words.len() * size_of::<Bytes>();
        queue.lacks_script |= !has_script;
        queue.writes |= mode(entry, &words) != Mode::Read;
        queue.selects |= name == "select";
        if is_call {
            queue.commands.push(words);
        } else {
            queue.own.push(Own { at: queue.len(), name, words });
        }
        if queue.is_too_long() {
            // This frees the memory. The caller marks the queue as broken, as after any mistake.
            *queue = Queue::default();
            return Err(Mistake::Other("the transaction is too long"));
        }
        Ok(Reply::Status("QUEUED".into()).into())
    }

    pub(super) fn discard(&mut self, place: usize) -> Handled {
        let client = &mut self.clients[place];
        client.queue.take().ok_or(Mistake::Other("DISCARD without MULTI"))?;
        client.watched.clear();
        Ok(Reply::OK.into())
    }

    /// Begins `WATCH` for the keys in `words`: asks the nodes for their versions. [`Client::watch`] takes
    /// the reply.
    pub(super) fn watch(&mut self, place: usize, words: &[Bytes], now: Now) -> Handled {
        let Client { queue, watched, database, .. } = &self.clients[place];
        if queue.is_some() {
            return Ok(Reply::error("WATCH inside MULTI is not allowed").into());
        }
        let mut seen = BTreeSet::new();
        // The internal command that asks for the versions of the keys that aren't watched yet.
        let mut asked = vec![Bytes::from("raft.watch")];
        // The same keys under their names in the store, which include the database.
        let mut new_keys = Vec::new();
        for word in words {
            // The word is copied, because the original would keep the whole input buffer alive.
            let key = database.lookup_key(&Bytes::copy_from_slice(word));
            if watched.keys.contains_key(&key) {
                continue;
            }
            let is_first_mention = seen.insert(word);
            if is_first_mention {
                asked.push(word.clone());
                new_keys.push(key);
            }
        }
        let new_bytes: usize = new_keys.iter().map(Watches::bytes_of).sum();
        if watched.bytes + new_bytes > MAX_WATCHED_BYTES {
            return Err(Mistake::Other("a connection can watch at most 8 MiB of keys"));
        }
        if new_keys.is_empty() {
            return Ok(Reply::OK.into());
        }
        // `WATCH` is always a read, never part of an entry. If one call of an entry wrote the key before
        // `WATCH` and another one after it, both writes would have the same index, and `EXEC` would miss
        // the second one.
        let job = Job::new(*database, asked, After::Watch(new_keys));
        Ok(self.submit(place, Kind::Read, job, now))
    }

    /// Begins `EXEC`: adds the transaction to a batch, as one call.
    pub(super) fn exec(&mut self, place: usize, now: Now) -> Handled {
        let client = &self.clients[place];
        let queue = client.queue.as_ref().ok_or(Mistake::Other("EXEC without MULTI"))?;
        let bytes = queue.bytes + client.watched.bytes;
        let kind = self.kind_for(place, if queue.writes { Kind::Executed } else { Kind::Read });
        // `take_transaction` can't be undone. So if the client has earlier commands in a batch, first make
        // sure that the transaction can join them.
        if !self.clients[place].is_free() {
            let batch = self.join_batch(place, kind, |batch| batch.has_room_for_call(bytes), now);
            if batch.is_none() {
                return Ok(Disposition::Wait);
            }
        }
        Ok(match self.take_transaction(place)? {
            // An empty transaction without watched keys doesn't need the cluster.
            EndedTransaction::Ready(Job { call, after: After::Reply, .. })
                if call.commands.is_empty() && call.watched.is_empty() =>
            {
                Reply::Array(Vec::new()).into()
            }
            EndedTransaction::Ready(job) => self.submit(place, kind, job, now),
            EndedTransaction::Aborted(reply) => reply.into(),
        })
    }

    /// Takes the client's queued commands and watched keys, so that it is no longer in a transaction.
    pub(super) fn take_transaction(&mut self, place: usize) -> Result<EndedTransaction, Mistake> {
        let client = &mut self.clients[place];
        let queue = client.queue.take().ok_or(Mistake::Other("EXEC without MULTI"))?;
        let watches = std::mem::take(&mut client.watched);
        if queue.is_broken {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return Ok(EndedTransaction::Aborted(Reply::Error(text.into())));
        }
        if queue.lacks_script {
            // Clients look for the error in the place of their command.
            return Ok(EndedTransaction::Aborted(Reply::Array(vec![NO_SCRIPT; queue.len()])));
        }
        client.begun_bytes += queue.bytes + watches.bytes;
        let watched = watches.keys.into_iter();
        let watched = watched.map(|(key, KeyVersion { mod_index, expires_at })| Watched {
            key,
            mod_index,
            expires_at,
        });
        let Queue { commands, own, scripts, selects, .. } = queue;
        let database = client.database;
        let watched = watched.collect();
        Ok(EndedTransaction::Ready(Job {
            call: Call { database, is_transaction: true, watched, commands, ..Call::default() },
            scripts: scripts.into_values().collect(),
            after: if selects || !own.is_empty() { After::Exec(own) } else { After::Reply },
        }))
    }

    /// Does the gate's part of a transaction: applies each successful `SELECT` to the connection, runs the
    /// gate's `own` commands, and inserts their replies into `reply`.
    pub(super) fn complete_exec(
        &mut self,
        place: usize,
        call: &Call,
        own: Vec<Own>,
        reply: &mut Reply,
        now: Now,
    ) {
        // Any other reply means that the transaction has failed or was aborted.
        let Reply::Array(replies) = reply else { return };
        for (words, reply) in call.commands.iter().zip(&*replies) {
            if words[0].eq_ignore_ascii_case(b"select")
                && *reply == Reply::OK
                && let Some(Ok(database)) = integer(&words[1]).map(Database::new)
            {
                self.clients[place].database = database;
            }
        }
        for Own { at, name, words } in own {
            let words = &mut Words::new(&words[1..], call.database);
            let reply = self.answer_at_once(place, name, words, now).unwrap_or_else(Reply::from);
            replies.insert(at.min(replies.len()), reply);
        }
        self.clients[place].end_exception();
    }
}

impl Client {
    /// Remembers the versions of these keys, and returns the reply to `WATCH`. The nodes' `reply` has two
    /// integers for each key: the index of its last change, and its expiry.
    pub(super) fn watch(&mut self, keys: Vec<Bytes>, reply: Reply) -> Reply {
        let Reply::Array(states) = reply else {
            // The transaction must not run unprotected.
            self.pipeline.has_failed_watch = true;
            return reply;
        };
        for (key, state) in keys.into_iter().zip(states.chunks(2)) {
            if let [Reply::Integer(index), Reply::Integer(time)] = state {
                self.watched.bytes += Watches::bytes_of(&key);
                let mod_index = Index(index.cast_unsigned());
                let expires_at = LogTime(time.cast_unsigned());
                self.watched.keys.insert(key, KeyVersion { mod_index, expires_at });
            }
        }
        Reply::OK
    }
}
