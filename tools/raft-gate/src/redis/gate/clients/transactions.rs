//! A connection's queued commands and watched keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_commands::redis::table::{CommandMode, CommandSpec};
use raft_commands::redis::{ArgError, Call, Reply, Script, WatchedKey};
use raft_model::{Index, LogTime};

use super::connection::Client;
use crate::redis::command::effective_mode;
use crate::redis::gate::types::{CallJob, Continuation, LocalCommand, NO_SCRIPT};

/// The maximum total size of the arguments and scripts between `MULTI` and `EXEC`. A single command
/// has the same limit.
const MAX_PAYLOAD_BYTES: usize = 16 << 20;

/// The memory limit for queued commands. A short command uses about ten times its length.
const MAX_QUEUE_BYTES: usize = 64 << 20;

/// The maximum number of local commands in a transaction. Some of them have large replies.
const MAX_LOCAL_COMMANDS: usize = 32;

/// The commands queued after `MULTI`.
#[derive(Debug, Default)]
pub(crate) struct TransactionQueue {
    /// The commands that nodes execute.
    commands: Vec<Vec<Bytes>>,
    /// The commands that the gate executes locally.
    local_commands: Vec<LocalCommand>,
    /// The scripts that the commands need, by digest.
    scripts: BTreeMap<Bytes, Script>,
    /// Whether any command may write, so that the transaction needs a log entry.
    pub(crate) has_write: bool,
    has_select: bool,
    /// Whether a command names a script that the gate doesn't have.
    has_unknown_script: bool,
    /// The total size of the arguments and scripts.
    payload_bytes: usize,
    /// The queue's approximate memory usage.
    pub(crate) memory_bytes: usize,
    /// Whether a command was rejected, so that none will be executed.
    pub(crate) is_poisoned: bool,
}

/// The keys that must not change before `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct WatchedKeys {
    pub(crate) keys: BTreeMap<Bytes, KeyVersion>,
    /// The approximate memory usage of `keys`.
    pub(crate) memory_bytes: usize,
}

/// The version of a key at the time of `WATCH`.
#[derive(Debug)]
pub(crate) struct KeyVersion {
    /// The log index of the key's last modification.
    mod_index: Index,
    expires_at: LogTime,
}

/// The result of closing a transaction with `EXEC`.
pub(crate) enum PreparedTransaction {
    /// This call executes the transaction.
    Ready(CallJob),
    /// The transaction can't be executed, and the client gets this reply.
    Aborted(Reply),
}

impl TransactionQueue {
    /// Adds a command, which the nodes execute if `is_call`. `scripts` is `None` if the command
    /// names a script that the gate doesn't have.
    pub(crate) fn push(
        &mut self,
        spec: &CommandSpec,
        args: Vec<Bytes>,
        is_call: bool,
        scripts: Option<Vec<Script>>,
    ) -> Result<(), ArgError> {
        let name = spec.name;
        let mut payload_bytes: usize = args.iter().map(Bytes::len).sum();
        self.has_unknown_script |= scripts.is_none();
        for script in scripts.into_iter().flatten() {
            let script_bytes = script.text.len();
            let is_new = self.scripts.insert(script.digest.clone(), script).is_none();
            if is_new {
                payload_bytes += script_bytes;
            }
        }
        self.payload_bytes += payload_bytes;
        // `LocalCommand` is the larger of the two forms of a queued command, so its size serves as
        // the overhead of both.
        self.memory_bytes +=
            payload_bytes + size_of::<LocalCommand>() + args.len() * size_of::<Bytes>();
        self.has_write |= effective_mode(spec, &args) != CommandMode::Read;
        self.has_select |= name == "select";
        if is_call {
            self.commands.push(args);
        } else {
            self.local_commands.push(LocalCommand { position: self.len(), name, args });
        }
        if self.is_too_long() {
            // This frees the memory. The caller poisons the transaction, as after any error.
            *self = TransactionQueue::default();
            return Err(ArgError::Other("the transaction is too long"));
        }
        Ok(())
    }

    pub(crate) const fn len(&self) -> usize {
        self.commands.len() + self.local_commands.len()
    }

    const fn is_too_long(&self) -> bool {
        self.payload_bytes > MAX_PAYLOAD_BYTES
            || self.memory_bytes > MAX_QUEUE_BYTES
            || self.local_commands.len() > MAX_LOCAL_COMMANDS
    }
}

impl WatchedKeys {
    pub(crate) fn clear(&mut self) {
        *self = WatchedKeys::default();
    }

    pub(crate) const fn entry_size(key: &Bytes) -> usize {
        key.len() + size_of::<WatchedKey>()
    }
}

impl Client {
    /// Takes the client's queued commands and watched keys, so that it is no longer in a transaction.
    pub(crate) fn take_transaction(&mut self) -> Result<PreparedTransaction, ArgError> {
        let queue = self.transaction.take().ok_or(ArgError::Other("EXEC without MULTI"))?;
        let watches = std::mem::take(&mut self.watched);
        if queue.is_poisoned {
            let message = "EXECABORT Transaction discarded because of previous errors.";
            return Ok(PreparedTransaction::Aborted(Reply::Error(message.into())));
        }
        if queue.has_unknown_script {
            // Clients look for the error at the position of their command.
            return Ok(PreparedTransaction::Aborted(Reply::Array(vec![NO_SCRIPT; queue.len()])));
        }
        self.in_flight_bytes += queue.memory_bytes + watches.memory_bytes;
        let watched = watches.keys.into_iter();
        let watched = watched.map(|(key, KeyVersion { mod_index, expires_at })| WatchedKey {
            key,
            mod_index,
            expires_at,
        });
        let TransactionQueue { commands, local_commands, scripts, has_select, .. } = queue;
        let database = self.database;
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

    /// Remembers the versions of these keys, and returns the reply to `WATCH`. The nodes' `reply` has two
    /// integers for each key: the index of its last change, and its expiry.
    pub(crate) fn finish_watch(&mut self, keys: Vec<Bytes>, reply: Reply) -> Reply {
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
