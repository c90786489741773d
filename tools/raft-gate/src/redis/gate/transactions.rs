//! `MULTI`, `EXEC` and `WATCH`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_node::model::{Index, LogTime};
use raft_node::redis::table::{Entry, Mode};
use raft_node::redis::{Call, Database, Mistake, Reply, Script, Watched, Words, integer};

use super::batch::Kind;
use super::calls::{After, Job, NO_SCRIPT, is_call};
use super::clients::Client;
use super::requests::{Handled, Outcome};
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
    /// For each key, the index of its last change and its expiry, as `WATCH` has found them.
    pub(super) keys: BTreeMap<Bytes, (Index, LogTime)>,
    /// About how much memory they take.
    pub(super) bytes: usize,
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
            "acl" | "client" | "command" | "config" | "info" | "raft.metrics" | "script"
        );
        if !is_call && !is_own {
            return Err(Mistake::Text(format!("{name} can't be used in a transaction")));
        }
        // The words are copied, because the originals would keep the whole input buffer alive.
        let mut words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let mut scripts = Vec::new();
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
        queue.bytes += text_bytes + size_of::<Own>() + words.len() * size_of::<Bytes>();
        queue.lacks_script |= !has_script;
        queue.writes |= mode(entry, &words) != Mode::Read;
        queue.selects |= name == "select";
        match is_call {
            true => queue.commands.push(words),
            false => queue.own.push(Own { at: queue.len(), name, words }),
        }
        if queue.is_too_long() {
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

    pub(super) fn watch(&mut self, place: usize, words: &[Bytes], now: Now) -> Handled {
        let Client { queue, watched, database, .. } = &self.clients[place];
        if queue.is_some() {
            return Ok(Reply::error("WATCH inside MULTI is not allowed").into());
        }
        let mut seen = BTreeSet::new();
        // The internal command that asks for the versions of the keys that aren't watched yet.
        let mut asked = vec![Bytes::from("raft.watch")];
        let mut new = Vec::new();
        for word in words {
            // The word is copied, because the original would keep the whole input buffer alive.
            let key = database.key(&Bytes::copy_from_slice(word))?;
            if watched.keys.contains_key(&key) {
                continue;
            }
            let is_first_mention = seen.insert(word);
            if is_first_mention {
                asked.push(word.clone());
                new.push(key);
            }
        }
        if watched.bytes + new.iter().map(Watches::bytes_of).sum::<usize>() > MAX_WATCHED_BYTES {
            return Err(Mistake::Other("a connection can watch at most 8 MiB of keys"));
        }
        if new.is_empty() {
            return Ok(Reply::OK.into());
        }
        // `WATCH` is always a read, never part of an entry. If one call of an entry wrote the key before
        // `WATCH` and another one after it, both writes would have the same index, and `EXEC` would miss
        // the second one.
        let job = Job::new(*database, asked, After::Watch(new));
        Ok(self.submit(place, Kind::Read, job, now))
    }

    pub(super) fn exec(&mut self, place: usize, now: Now) -> Handled {
        let client = &self.clients[place];
        let queue = client.queue.as_ref().ok_or(Mistake::Other("EXEC without MULTI"))?;
        let bytes = queue.bytes + client.watched.bytes;
        let kind = self.kind_for(place, if queue.writes { Kind::Executed } else { Kind::Read });
        // `take_transaction` can't be undone. So if the client has earlier commands in a batch, first make
        // sure that the transaction can join them.
        if !self.clients[place].is_free() {
            let batch = self.join(place, kind, |batch| batch.has_room_for_call(bytes), now);
            if batch.is_none() {
                return Ok(Outcome::Wait);
            }
        }
        Ok(match self.take_transaction(place)? {
            // An empty transaction without watched keys doesn't need the cluster.
            Ok(Job { call, after: After::Reply, .. })
                if call.commands.is_empty() && call.watched.is_empty() =>
            {
                Reply::Array(Vec::new()).into()
            }
            Ok(job) => self.submit(place, kind, job, now),
            Err(reply) => reply.into(),
        })
    }

    /// Ends the client's transaction. The inner error is the reply if it can't be carried out.
    pub(super) fn take_transaction(&mut self, place: usize) -> Result<Result<Job, Reply>, Mistake> {
        let client = &mut self.clients[place];
        let queue = client.queue.take().ok_or(Mistake::Other("EXEC without MULTI"))?;
        let watches = std::mem::take(&mut client.watched);
        if queue.is_broken {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return Ok(Err(Reply::Error(text.into())));
        }
        if queue.lacks_script {
            // Clients look for the error in the place of their command.
            return Ok(Err(Reply::Array(vec![NO_SCRIPT; queue.len()])));
        }
        client.begun_bytes += queue.bytes + watches.bytes;
        let watched = watches.keys.into_iter();
        let watched =
            watched.map(|(key, (mod_index, expires_at))| Watched { key, mod_index, expires_at });
        let Queue { commands, own, scripts, selects, .. } = queue;
        let database = client.database;
        let watched = watched.collect();
        Ok(Ok(Job {
            call: Call { database, is_transaction: true, is_newcomer: false, watched, commands },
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
            let reply = self.answer(place, name, words, now).unwrap_or_else(Reply::from);
            replies.insert(at.min(replies.len()), reply);
        }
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
                let state = (Index(index.cast_unsigned()), LogTime(time.cast_unsigned()));
                self.watched.keys.insert(key, state);
            }
        }
        Reply::OK
    }
}
