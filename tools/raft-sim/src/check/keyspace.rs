//! What the commands of the workers do, written without the node's code.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_node::kv::MapKind;
use raft_node::model::{Index, LogTime};
use raft_node::redis::{Call, Outcome, Reply, Wait};

/// The keys of the workers, as of an entry.
#[derive(Clone, Debug, Default)]
pub(super) struct Keyspace {
    keys: BTreeMap<Bytes, Value>,
    index: Index,
    time: LogTime,
}

/// A list, or a counter: a string, or a hash with one field.
#[derive(Clone, Debug, Default)]
struct Value {
    jobs: VecDeque<Bytes>,
    count: i64,
    written: Index,
    expires_at: Option<LogTime>,
}

impl Keyspace {
    /// Goes on to an entry, or to the time of a read.
    pub(super) fn advance(&mut self, index: Index, time: LogTime) {
        (self.index, self.time) = (index, self.time.max(time));
        self.keys.retain(|_, value| value.expires_at.is_none_or(|end| end > self.time));
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    pub(super) fn increment(&mut self, key: &[u8]) -> i64 {
        let value = self.write(key);
        value.count += 1;
        value.count
    }

    pub(super) fn call(&mut self, call: &Call) -> Outcome {
        if !call.is_transaction {
            return self.command(&call.commands[0]).map_or_else(Outcome::Wait, Outcome::Reply);
        }
        if call.watched.iter().any(|it| self.watch(&it.key) != (it.mod_index, it.expires_at)) {
            return Outcome::Reply(Reply::NullArray);
        }
        let reply = |words: &Vec<Bytes>| self.command(words).unwrap_or(Reply::NullArray);
        Outcome::Reply(Reply::Array(call.commands.iter().map(reply).collect()))
    }

    fn command(&mut self, words: &[Bytes]) -> Result<Reply, Wait> {
        let key = &words[1];
        Ok(match &words[0][..] {
            b"RPUSH" => Reply::count(self.push(key, &words[2..])),
            b"LPOP" => self.pop(key).map_or(Reply::Null, Reply::Bulk),
            b"BLPOP" => return self.pop_or_wait(&words[1..words.len() - 1]),
            b"LMOVE" => self.pop(key).map_or(Reply::Null, |job| {
                self.push(&words[2], std::slice::from_ref(&job));
                Reply::Bulk(job)
            }),
            b"LRANGE" => {
                let jobs = self.keys.get(key).into_iter().flat_map(|list| &list.jobs);
                Reply::Array(jobs.cloned().map(Reply::Bulk).collect())
            }
            b"INCR" | b"HINCRBY" => Reply::Integer(self.increment(key)),
            b"GET" | b"HGET" => {
                let digits = self.keys.get(key).map(|value| value.count.to_string().into());
                digits.map_or(Reply::Null, Reply::Bulk)
            }
            b"EXISTS" => Reply::count(words[1..].iter().filter(|key| self.has(key)).count()),
            b"PEXPIRE" => {
                let ms = String::from_utf8_lossy(&words[2]).parse().expect("it is a number");
                let end = self.time + Duration::from_millis(ms);
                let found = self.keys.get_mut(key).map(|value| value.expires_at = Some(end));
                Reply::Integer(found.is_some().into())
            }
            b"RAFT.WATCH" => {
                let (written, end) = self.watch(key);
                Reply::Array([written.0, end.0].map(|it| Reply::Integer(it.cast_signed())).into())
            }
            name => unreachable!("no worker sends {}", name.escape_ascii()),
        })
    }

    fn watch(&self, key: &[u8]) -> (Index, LogTime) {
        let value = self.keys.get(key);
        value.map(|it| (it.written, it.expires_at.unwrap_or_default())).unwrap_or_default()
    }

    fn write(&mut self, key: &[u8]) -> &mut Value {
        let value = self.keys.entry(Bytes::copy_from_slice(key)).or_default();
        value.written = self.index;
        value
    }

    fn push(&mut self, key: &[u8], jobs: &[Bytes]) -> usize {
        let list = self.write(key);
        list.jobs.extend(jobs.iter().cloned());
        list.jobs.len()
    }

    fn pop(&mut self, key: &[u8]) -> Option<Bytes> {
        let list = self.write(key);
        let job = list.jobs.pop_front();
        if list.jobs.is_empty() {
            self.keys.remove(key);
        }
        job
    }

    fn pop_or_wait(&mut self, keys: &[Bytes]) -> Result<Reply, Wait> {
        let popped = keys.iter().find_map(|key| Some([key.clone(), self.pop(key)?]));
        let wait = || Wait { kind: MapKind::List, keys: keys.into(), timeout: None, retry: vec![] };
        popped.map(|pair| Reply::Array(pair.map(Reply::Bulk).into())).ok_or_else(wait)
    }
}
