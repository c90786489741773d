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

/// The most memory that they take. A short command takes about ten times its length.
const MAX_QUEUE_BYTES: usize = 64 << 20;

/// The most memory that watched keys take.
const MAX_WATCHED_BYTES: usize = 8 << 20;

/// The most commands of the gate itself in a transaction. Some of them have long replies.
const MAX_OWN: usize = 32;

/// The commands after `MULTI`.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// Those that nodes execute.
    commands: Vec<Vec<Bytes>>,
    own: Vec<Own>,
    scripts: BTreeMap<Bytes, Script>,
    writes: bool,
    selects: bool,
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
    /// The place of its reply.
    at: usize,
    name: &'static str,
    words: Vec<Bytes>,
}

/// The keys that must not change before `EXEC`, as they were.
#[derive(Debug, Default)]
pub(super) struct Watches {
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
        let (is_call, name) = (is_call(entry, words), entry.name);
        let is_own = matches!(
            name,
            "acl" | "client" | "command" | "config" | "info" | "raft.metrics" | "script"
        );
        if !is_call && !is_own {
            return Err(Mistake::Text(format!("{name} can't be used in a transaction")));
        }
        // The request's own words would keep its whole memory.
        let mut words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let mut scripts = Vec::new();
        let has_script = !is_call || self.prepare(entry, &mut words, &mut scripts)?;
        let queue = self.clients[place].queue.as_mut().expect("MULTI was called");
        let mut text_bytes: usize = words.iter().map(Bytes::len).sum();
        for script in scripts {
            let bytes = script.text.len();
            text_bytes += queue.scripts.insert(script.digest.clone(), script).map_or(bytes, |_| 0);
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
        let (mut keys, mut asked) = (BTreeSet::new(), vec![Bytes::from("raft.watch")]);
        let mut new = Vec::new();
        for word in words {
            // A request's words would keep its whole memory.
            let key = database.key(&Bytes::copy_from_slice(word))?;
            if !watched.keys.contains_key(&key) && keys.insert(word) {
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
        // Never in an entry: a later call of the same entry could change a key and leave its index.
        Ok(self.submit(place, Kind::Read, Job::new(*database, asked, After::Watch(new)), now))
    }

    pub(super) fn exec(&mut self, place: usize, now: Now) -> Handled {
        let client = &self.clients[place];
        let queue = client.queue.as_ref().ok_or(Mistake::Other("EXEC without MULTI"))?;
        let bytes = queue.bytes + client.watched.bytes;
        let kind = self.kind_for(place, if queue.writes { Kind::Executed } else { Kind::Read });
        // It can't be put back once it is taken, so it must be sure of its room.
        if !self.clients[place].is_free()
            && self.join(place, kind, |batch| batch.has_room(0, bytes), now).is_none()
        {
            return Ok(Outcome::Wait);
        }
        Ok(match self.take_transaction(place)? {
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
        let (database, watched) = (client.database, watched.collect());
        Ok(Ok(Job {
            call: Call { database, is_transaction: true, is_newcomer: false, watched, commands },
            scripts: scripts.into_values().collect(),
            after: if selects || !own.is_empty() { After::Exec(own) } else { After::Reply },
        }))
    }

    /// Does what a transaction has for the gate, if the nodes have executed their part.
    pub(super) fn complete_exec(
        &mut self,
        place: usize,
        call: &Call,
        own: Vec<Own>,
        reply: &mut Reply,
        now: Now,
    ) {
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
    /// Takes what the nodes have said of these keys, and returns the reply to `WATCH`.
    pub(super) fn watch(&mut self, keys: Vec<Bytes>, reply: Reply) -> Reply {
        let Reply::Array(states) = reply else {
            // The transaction must not run without it.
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
