//! `MULTI`, `EXEC` and `WATCH`.
//!
//! The gate queues a client's commands after `MULTI`. `EXEC` sends them as one *call*, which the
//! leader executes atomically. Local commands, such as `CLIENT`, stay on the gate: they run when
//! the call's reply arrives, and their replies are inserted into it.
//!
//! Nodes keep no state for `WATCH`. The gate reads the versions of the keys, and sends them with
//! the call. The leader aborts the transaction if any version differs.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_commands::redis::table::CommandSpec;
use raft_commands::redis::{ArgError, Reply};

use super::{Calls, is_call};
use crate::redis::gate::clients::{
    Client, Clients, PreparedTransaction, TransactionQueue, WatchedKeys,
};
use crate::redis::gate::environment::Environment;
use crate::redis::gate::outbox::Outboxes;
use crate::redis::gate::types::{
    Batch, BatchKind, CallJob, Continuation, Disposition, HandlerResult,
};

/// The memory limit for a connection's watched keys.
const MAX_WATCHED_BYTES: usize = 8 << 20;

impl Calls {
    /// Adds a command to the client's open transaction.
    pub(crate) fn queue_command(
        &mut self,
        slot: usize,
        spec: &CommandSpec,
        args: &[Bytes],
        clients: &mut Clients,
        env: &Environment,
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
            if is_call { self.prepare_command(spec, &mut args, &mut scripts, env)? } else { true };
        let queue = clients[slot].transaction.as_mut().expect("MULTI was called");
        queue.push(spec, args, is_call, are_scripts_known.then_some(scripts))?;
        Ok(Reply::Status("QUEUED".into()).into())
    }
}

pub(crate) fn handle_multi(client: &mut Client) -> HandlerResult {
    if client.transaction.is_some() {
        return Ok(Reply::error("MULTI calls can not be nested").into());
    }
    client.transaction = Some(TransactionQueue::default());
    Ok(Reply::OK.into())
}

pub(crate) fn handle_discard(client: &mut Client) -> HandlerResult {
    client.transaction.take().ok_or(ArgError::Other("DISCARD without MULTI"))?;
    client.watched.clear();
    Ok(Reply::OK.into())
}

/// Starts `WATCH` for the keys in `args` by querying the nodes for their versions.
/// [`Client::finish_watch`] handles the reply.
pub(crate) fn handle_watch(
    slot: usize,
    args: &[Bytes],
    clients: &mut Clients,
    outboxes: &mut Outboxes,
    env: &Environment,
) -> HandlerResult {
    let Client { transaction, watched, database, .. } = &clients[slot];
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
    Ok(outboxes.submit(slot, BatchKind::Read, job, clients, env))
}

/// Starts `EXEC`: adds the transaction to a batch, as one call.
pub(crate) fn handle_exec(
    slot: usize,
    clients: &mut Clients,
    outboxes: &mut Outboxes,
    env: &Environment,
) -> HandlerResult {
    let client = &clients[slot];
    let queue = client.transaction.as_ref().ok_or(ArgError::Other("EXEC without MULTI"))?;
    let call_bytes = queue.memory_bytes + client.watched.memory_bytes;
    let preferred_kind = if queue.has_write { BatchKind::Executed } else { BatchKind::Read };
    let kind = outboxes.choose_batch_kind(slot, preferred_kind, clients);
    // `take_transaction` can't be undone. So if the client has earlier commands in a batch, first make
    // sure that the transaction can join them.
    let fits = |batch: &Batch| batch.has_capacity_for_call(call_bytes);
    if !clients[slot].is_idle()
        && outboxes.join_batch(slot, kind, (call_bytes, None), fits, clients, env).is_none()
    {
        return Ok(Disposition::Deferred);
    }
    Ok(match clients[slot].take_transaction()? {
        // An empty transaction without watched keys doesn't need the cluster.
        PreparedTransaction::Ready(CallJob { call, continuation: Continuation::Reply, .. })
            if call.commands.is_empty() && call.watched.is_empty() =>
        {
            Reply::Array(Vec::new()).into()
        }
        PreparedTransaction::Ready(job) => outboxes.submit(slot, kind, job, clients, env),
        PreparedTransaction::Aborted(reply) => reply.into(),
    })
}
