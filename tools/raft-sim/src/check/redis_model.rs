//! A reference model of the Redis commands that the simulator's *workers* send. Workers are clients
//! that use lists as queues of *jobs*, and a few counters. The model shares no code with the node.
//!
//! `redis_batches.rs` replays the committed log on the model. It calls [`RedisModel::advance`] for
//! each entry, and then [`RedisModel::execute_call`] for each command or transaction that the entry
//! executed. Workers always use a key with the same type and a command in the same form, so the
//! model checks neither types nor syntax.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::{Call, CallOutcome, Reply, WaitCondition};
use raft_model::{Index, LogTime};
use raft_state::kv::MapKind;

/// The workers' keys as of one log entry.
#[derive(Clone, Debug, Default)]
pub(super) struct RedisModel {
    keys: BTreeMap<Bytes, ModelValue>,
    /// The entry that is being replayed, and its log time.
    index: Index,
    log_time: LogTime,
}

/// A list uses only `jobs`. A string, or a hash with its one field, is a counter and uses only
/// `count`.
#[derive(Clone, Debug, Default)]
struct ModelValue {
    jobs: VecDeque<Bytes>,
    count: i64,
    /// The index of the entry that last wrote the key.
    mod_index: Index,
    expires_at: Option<LogTime>,
}

impl RedisModel {
    /// Moves the model to an entry, or to the time of a read, and drops the keys that have expired
    /// by then.
    pub(super) fn advance(&mut self, index: Index, log_time: LogTime) {
        self.index = index;
        self.log_time = self.log_time.max(log_time);
        self.keys.retain(|_, value| value.expires_at.is_none_or(|expiry| expiry > self.log_time));
    }

    pub(super) fn contains_key(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    pub(super) fn increment(&mut self, key: &[u8]) -> i64 {
        let value = self.value_for_write(key);
        value.count += 1;
        value.count
    }

    /// Runs a single command, or a transaction.
    pub(super) fn execute_call(&mut self, call: &Call) -> CallOutcome {
        if !call.is_transaction {
            return match self.execute_command(&call.commands[0]) {
                Ok(reply) => CallOutcome::Reply(reply),
                Err(wait) => CallOutcome::Wait(wait),
            };
        }
        for watched in &call.watched {
            let has_changed =
                self.watch_state(&watched.key) != (watched.mod_index, watched.expires_at);
            if has_changed {
                // This is the reply of an aborted `EXEC`.
                return CallOutcome::Reply(Reply::NullArray);
            }
        }
        // As in Redis, a blocking command doesn't wait inside a transaction.
        let reply = |args: &Vec<Bytes>| self.execute_command(args).unwrap_or(Reply::NullArray);
        CallOutcome::Reply(Reply::Array(call.commands.iter().map(reply).collect()))
    }

    /// Runs a command. `Err` means that it blocks.
    fn execute_command(&mut self, args: &[Bytes]) -> Result<Reply, WaitCondition> {
        let key = &args[1];
        Ok(match &args[0][..] {
            b"RPUSH" => Reply::count(self.push(key, &args[2..])),
            b"LPOP" => self.pop(key).map_or(Reply::Null, Reply::Bulk),
            // The last argument is the timeout.
            b"BLPOP" => return self.pop_or_wait(&args[1..args.len() - 1]),
            // Workers move only from the left end to the right end.
            b"LMOVE" => match self.pop(key) {
                Some(job) => {
                    self.push(&args[2], std::slice::from_ref(&job));
                    Reply::Bulk(job)
                }
                None => Reply::Null,
            },
            // Workers only request the whole list.
            b"LRANGE" => {
                let jobs = self.keys.get(key).into_iter().flat_map(|list| &list.jobs);
                Reply::Array(jobs.cloned().map(Reply::Bulk).collect())
            }
            b"INCR" | b"HINCRBY" => Reply::Integer(self.increment(key)),
            b"GET" | b"HGET" => {
                let digits = self.keys.get(key).map(|value| value.count.to_string().into());
                digits.map_or(Reply::Null, Reply::Bulk)
            }
            b"EXISTS" => {
                Reply::count(args[1..].iter().filter(|key| self.contains_key(key)).count())
            }
            // Setting an expiry doesn't count as a write, so `mod_index` is unchanged.
            b"PEXPIRE" => {
                let ttl_ms =
                    String::from_utf8_lossy(&args[2]).parse().expect("the TTL is a number");
                let expiry = self.log_time + Duration::from_millis(ttl_ms);
                let Some(value) = self.keys.get_mut(key) else { return Ok(Reply::Integer(0)) };
                value.expires_at = Some(expiry);
                Reply::Integer(1)
            }
            // A gate implements `WATCH` with this read, and later sends both numbers with the
            // transaction.
            b"RAFT.WATCH" => {
                let (mod_index, expires_at) = self.watch_state(key);
                let numbers = [mod_index.0, expires_at.0];
                Reply::Array(numbers.map(|number| Reply::Integer(number.cast_signed())).into())
            }
            name => unreachable!("no worker sends {}", name.escape_ascii()),
        })
    }

    /// Returns what `WATCH` compares: the key's modification index and expiry. The index is zero
    /// for an absent key, and the expiry is zero if there is none.
    fn watch_state(&self, key: &[u8]) -> (Index, LogTime) {
        match self.keys.get(key) {
            Some(value) => (value.mod_index, value.expires_at.unwrap_or_default()),
            None => (Index::default(), LogTime::default()),
        }
    }

    /// Returns the key's value for modification, and marks it as written by the current entry.
    /// Creates the key if it is absent.
    fn value_for_write(&mut self, key: &[u8]) -> &mut ModelValue {
        let value = self.keys.entry(Bytes::copy_from_slice(key)).or_default();
        value.mod_index = self.index;
        value
    }

    fn push(&mut self, key: &[u8], jobs: &[Bytes]) -> usize {
        let list = self.value_for_write(key);
        list.jobs.extend(jobs.iter().cloned());
        list.jobs.len()
    }

    /// Pops the first job. An empty list is deleted, so popping from an absent key leaves it
    /// absent.
    fn pop(&mut self, key: &[u8]) -> Option<Bytes> {
        let list = self.value_for_write(key);
        let job = list.jobs.pop_front();
        if list.jobs.is_empty() {
            self.keys.remove(key);
        }
        job
    }

    /// `BLPOP`: pops from the first of these lists that has a job, or else blocks on all of them.
    fn pop_or_wait(&mut self, keys: &[Bytes]) -> Result<Reply, WaitCondition> {
        for key in keys {
            if let Some(job) = self.pop(key) {
                let key_and_job = [key.clone(), job];
                return Ok(Reply::Array(key_and_job.map(Reply::Bulk).into()));
            }
        }
        Err(WaitCondition {
            kind: MapKind::List,
            keys: keys.into(),
            timeout: None,
            retry_command: vec![],
        })
    }
}
