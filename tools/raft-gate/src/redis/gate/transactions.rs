//! `MULTI`, `EXEC` and `WATCH`.
//!
//! The gate queues a client's commands after `MULTI`. `EXEC` sends them as one *call*, which the
//! leader executes atomically. Local commands, such as `CLIENT`, stay on the gate: they run when
//! the call's reply arrives, and their replies are inserted into it.
//!
//! Nodes keep no state for `WATCH`. The gate reads the versions of the keys, and sends them with
//! the call. The leader aborts the transaction if any version differs.
//!
//! A client's *slot* is its index in `Gate::clients`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft_commands::redis::table::{CommandMode, CommandSpec};
use raft_commands::redis::{
    ArgError, Args, Call, Database, Reply, Script, WatchedKey, parse_integer,
};
use raft_model::{Index, LogTime};

use super::batch::BatchKind;
use super::calls::{CallJob, Continuation, NO_SCRIPT, is_call};
use super::clients::Client;
use super::requests::{Disposition, HandlerResult};
use super::{ClockReading, Gate};
use crate::redis::command::effective_mode;

/// The maximum total size of the arguments and scripts between `MULTI` and `EXEC`. A single command
/// has the same limit.
const MAX_PAYLOAD_BYTES: usize = 16 << 20;

/// The memory limit for queued commands. A short command uses about ten times its length.
const MAX_QUEUE_BYTES: usize = 64 << 20;

/// The memory limit for a connection's watched keys.
const MAX_WATCHED_BYTES: usize = 8 << 20;

/// The maximum number of local commands in a transaction. Some of them have large replies.
const MAX_LOCAL_COMMANDS: usize = 32;

/// The commands queued after `MULTI`.
#[derive(Debug, Default)]
pub(super) struct TransactionQueue {
    /// The commands that nodes execute.
    commands: Vec<Vec<Bytes>>,
    /// The commands that the gate executes locally.
    local_commands: Vec<LocalCommand>,
    /// The scripts that the commands need, by digest.
    scripts: BTreeMap<Bytes, Script>,
    /// Whether any command may write, so that the transaction needs a log entry.
    has_write: bool,
    has_select: bool,
    /// Whether a command names a script that the gate doesn't have.
    has_unknown_script: bool,
    /// The total size of the arguments and scripts.
    payload_bytes: usize,
    /// The queue's approximate memory usage.
    pub(super) memory_bytes: usize,
    /// Whether a command was rejected, so that none will be executed.
    pub(super) is_poisoned: bool,
}

/// A command of a transaction that the gate executes locally, after the nodes have executed the
/// other commands.
#[derive(Debug)]
pub(super) struct LocalCommand {
    /// The position in the transaction, and therefore in the reply to `EXEC`.
    position: usize,
    name: &'static str,
    args: Vec<Bytes>,
}

/// The keys that must not change before `EXEC`.
#[derive(Debug, Default)]
pub(super) struct WatchedKeys {
    pub(super) keys: BTreeMap<Bytes, KeyVersion>,
    /// The approximate memory usage of `keys`.
    pub(super) memory_bytes: usize,
}

/// The version of a key at the time of `WATCH`.
#[derive(Debug)]
pub(super) struct KeyVersion {
    /// The log index of the key's last modification.
    mod_index: Index,
    expires_at: LogTime,
}

/// The result of closing a transaction with `EXEC`.
pub(super) enum PreparedTransaction {
    /// This call executes the transaction.
    Ready(CallJob),
    /// The transaction can't be executed, and the client gets this reply.
    Aborted(Reply),
}

impl TransactionQueue {
    pub(super) const fn len(&self) -> usize {
        self.commands.len() + self.local_commands.len()
    }

    const fn is_too_long(&self) -> bool {
        self.payload_bytes > MAX_PAYLOAD_BYTES
            || self.memory_bytes > MAX_QUEUE_BYTES
            || self.local_commands.len() > MAX_LOCAL_COMMANDS
    }
}

impl WatchedKeys {
    pub(super) fn clear(&mut self) {
        *self = WatchedKeys::default();
    }

    const fn entry_size(key: &Bytes) -> usize {
        key.len() + size_of::<WatchedKey>()
    }
}

impl Gate {
    pub(super) fn handle_multi(&mut self, slot: usize) -> HandlerResult {
        let client = &mut self.clients[slot];
        if client.transaction.is_some() {
            return Ok(Reply::error("MULTI calls can not be nested").into());
        }
        client.transaction = Some(TransactionQueue::default());
        Ok(Reply::OK.into())
    }

    /// Adds a command to the client's open transaction.
    pub(super) fn queue_command(
        &mut self,
        slot: usize,
        spec: &CommandSpec,
        args: &[Bytes],
    ) -> HandlerResult {
        let is_call = is_call(spec, args);
        let name = spec.name;
        let is_local = matches!(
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
        if !is_call && !is_local {
            return Err(ArgError::Formatted(format!("{name} can't be used in a transaction")));
        }
        // The arguments are copied, because the originals would keep the whole input buffer alive.
        let mut args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let mut scripts = Vec::new();
        // `prepare_command` replaces a script's text with its digest, and returns false for an
        // unknown digest.
        let are_scripts_known =
            if is_call { self.prepare_command(spec, &mut args, &mut scripts)? } else { true };
        let queue = self.clients[slot].transaction.as_mut().expect("MULTI was called");
        let mut payload_bytes: usize = args.iter().map(Bytes::len).sum();
        for script in scripts {
            let script_bytes = script.text.len();
            let is_new = queue.scripts.insert(script.digest.clone(), script).is_none();
            if is_new {
                payload_bytes += script_bytes;
            }
        }
        queue.payload_bytes += payload_bytes;
        // `LocalCommand` is the larger of the two forms of a queued command, so its size serves as
        // the overhead of both.
        queue.memory_bytes +=
            payload_bytes + size_of::<LocalCommand>() + args.len() * size_of::<Bytes>();
        queue.has_unknown_script |= !are_scripts_known;
        queue.has_write |= effective_mode(spec, &args) != CommandMode::Read;
        queue.has_select |= name == "select";
        if is_call {
            queue.commands.push(args);
        } else {
            queue.local_commands.push(LocalCommand { position: queue.len(), name, args });
        }
        if queue.is_too_long() {
            // This frees the memory. The caller poisons the transaction, as after any error.
            *queue = TransactionQueue::default();
            return Err(ArgError::Other("the transaction is too long"));
        }
        Ok(Reply::Status("QUEUED".into()).into())
    }

    pub(super) fn handle_discard(&mut self, slot: usize) -> HandlerResult {
        let client = &mut self.clients[slot];
        client.transaction.take().ok_or(ArgError::Other("DISCARD without MULTI"))?;
        client.watched.clear();
        Ok(Reply::OK.into())
    }

    /// Starts `WATCH` for the keys in `args` by querying the nodes for their versions.
    /// [`Client::finish_watch`] handles the reply.
    pub(super) fn handle_watch(
        &mut self,
        slot: usize,
        args: &[Bytes],
        now: ClockReading,
    ) -> HandlerResult {
        let Client { transaction, watched, database, .. } = &self.clients[slot];
        if transaction.is_some() {
            return Ok(Reply::error("WATCH inside MULTI is not allowed").into());
        }
        let mut seen_keys = BTreeSet::new();
        // The internal command that asks for the versions of the keys that aren't watched yet.
        let mut version_query = vec![Bytes::from("raft.watch")];
        // The same keys under their names in the store, which include the database.
        let mut new_keys = Vec::new();
        for arg in args {
            // The argument is copied, because the original would keep the whole input buffer alive.
            let key = database.to_store_key_unchecked(&Bytes::copy_from_slice(arg));
            if watched.keys.contains_key(&key) {
                continue;
            }
            let is_first_occurrence = seen_keys.insert(arg);
            if is_first_occurrence {
                version_query.push(arg.clone());
                new_keys.push(key);
            }
        }
        let new_bytes: usize = new_keys.iter().map(WatchedKeys::entry_size).sum();
        if watched.memory_bytes + new_bytes > MAX_WATCHED_BYTES {
            return Err(ArgError::Other("a connection can watch at most 8 MiB of keys"));
        }
        if new_keys.is_empty() {
            return Ok(Reply::OK.into());
        }
        // `WATCH` is always a read, never part of an entry. If one call of an entry wrote the key before
        // `WATCH` and another one after it, both writes would have the same index, and `EXEC` would miss
        // the second one.
        let job = CallJob::new(*database, version_query, Continuation::Watch(new_keys));
        Ok(self.submit(slot, BatchKind::Read, job, now))
    }

    /// Starts `EXEC`: adds the transaction to a batch, as one call.
    pub(super) fn handle_exec(&mut self, slot: usize, now: ClockReading) -> HandlerResult {
        let client = &self.clients[slot];
        let queue = client.transaction.as_ref().ok_or(ArgError::Other("EXEC without MULTI"))?;
        let call_bytes = queue.memory_bytes + client.watched.memory_bytes;
        let kind = self.choose_batch_kind(
            slot,
            if queue.has_write { BatchKind::Executed } else { BatchKind::Read },
        );
        // `take_transaction` can't be undone. So if the client has earlier commands in a batch, first make
        // sure that the transaction can join them.
        if !self.clients[slot].is_idle() {
            let batch =
                self.join_batch(slot, kind, |batch| batch.has_capacity_for_call(call_bytes), now);
            if batch.is_none() {
                return Ok(Disposition::Deferred);
            }
        }
        Ok(match self.take_transaction(slot)? {
            // An empty transaction without watched keys doesn't need the cluster.
            PreparedTransaction::Ready(CallJob {
                call, continuation: Continuation::Reply, ..
            }) if call.commands.is_empty() && call.watched.is_empty() => {
                Reply::Array(Vec::new()).into()
            }
            PreparedTransaction::Ready(job) => self.submit(slot, kind, job, now),
            PreparedTransaction::Aborted(reply) => reply.into(),
        })
    }

    /// Takes the client's queued commands and watched keys, so that it is no longer in a transaction.
    pub(super) fn take_transaction(
        &mut self,
        slot: usize,
    ) -> Result<PreparedTransaction, ArgError> {
        let client = &mut self.clients[slot];
        let queue = client.transaction.take().ok_or(ArgError::Other("EXEC without MULTI"))?;
        let watches = std::mem::take(&mut client.watched);
        if queue.is_poisoned {
            let message = "EXECABORT Transaction discarded because of previous errors.";
            return Ok(PreparedTransaction::Aborted(Reply::Error(message.into())));
        }
        if queue.has_unknown_script {
            // Clients look for the error at the position of their command.
            return Ok(PreparedTransaction::Aborted(Reply::Array(vec![NO_SCRIPT; queue.len()])));
        }
        client.in_flight_bytes += queue.memory_bytes + watches.memory_bytes;
        let watched = watches.keys.into_iter();
        let watched = watched.map(|(key, KeyVersion { mod_index, expires_at })| WatchedKey {
            key,
            mod_index,
            expires_at,
        });
        let TransactionQueue { commands, local_commands, scripts, has_select, .. } = queue;
        let database = client.database;
        let watched = watched.collect();
        Ok(PreparedTransaction::Ready(CallJob {
            call: Call { database, is_transaction: true, watched, commands, ..Call::default() },
            scripts: scripts.into_values().collect(),
            continuation: if has_select || !local_commands.is_empty() {
                Continuation::Exec(local_commands)
            } else {
                Continuation::Reply
            },
        }))
    }

    /// Performs the gate's part of a transaction: applies each successful `SELECT` to the
    /// connection, runs the `local_commands`, and inserts their replies into `reply`.
    pub(super) fn complete_exec(
        &mut self,
        slot: usize,
        call: &Call,
        local_commands: Vec<LocalCommand>,
        reply: &mut Reply,
        now: ClockReading,
    ) {
        // Any other reply means that the transaction has failed or was aborted.
        let Reply::Array(replies) = reply else { return };
        for (args, reply) in call.commands.iter().zip(&*replies) {
            if args[0].eq_ignore_ascii_case(b"select")
                && *reply == Reply::OK
                && let Some(Ok(database)) = parse_integer(&args[1]).map(Database::new)
            {
                self.clients[slot].database = database;
            }
        }
        for LocalCommand { position, name, args } in local_commands {
            let args = &mut Args::new(&args[1..], call.database);
            let reply = self.execute_immediately(slot, name, args, now).unwrap_or_else(Reply::from);
            replies.insert(position.min(replies.len()), reply);
        }
        self.clients[slot].clear_caching_override();
    }
}

impl Client {
    /// Remembers the versions of these keys, and returns the reply to `WATCH`. The nodes' `reply` has two
    /// integers for each key: the index of its last change, and its expiry.
    pub(super) fn finish_watch(&mut self, keys: Vec<Bytes>, reply: Reply) -> Reply {
        let Reply::Array(versions) = reply else {
            // The transaction must not run unprotected.
            self.pipeline.has_failed_watch = true;
            return reply;
        };
        for (key, version) in keys.into_iter().zip(versions.chunks(2)) {
            if let [Reply::Integer(index), Reply::Integer(expiry)] = version {
                self.watched.memory_bytes += WatchedKeys::entry_size(&key);
                let mod_index = Index(index.cast_unsigned());
                let expires_at = LogTime(expiry.cast_unsigned());
                self.watched.keys.insert(key, KeyVersion { mod_index, expires_at });
            }
        }
        Reply::OK
    }
}
