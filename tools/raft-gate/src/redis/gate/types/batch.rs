//! Batches: commands from many clients of one user that are sent to the cluster together.
//!
//! One log entry, synced once, carries many writes, and one request carries all reads that have
//! accumulated. This batching is what makes the gate fast.
//!
//! A *direct* batch is a single store transaction, to which each command adds *steps*. All other
//! batches consist of calls.
//!
//! A batch grows in its user's outbox until it is sent. It keeps a [`BatchItem`] for each command.
//! The cluster responds to steps and calls in order, so the items map each response to its client:
//!
//! ```text
//! items:   client 1: Call | client 1: Local | client 2: Call
//! calls:   GET a          |                 | GET b
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis;
use raft_commands::redis::{Database, Reply, Script};
use raft_model::Time;
use raft_state::kv::{MAX_STEPS, TransactionBuilder};

use super::ClientId;
use super::job::{CallJob, Continuation};
use crate::cluster::MAX_SMALL_WRITE_BYTES;
use crate::redis::command::{CommandSize, CommandSteps, ExpectedResponse};
use crate::redis::gate::users::UserId;

/// The maximum size of a batch. A single command may exceed it.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// The maximum number of commands in a batch, including those that the gate handles locally.
const MAX_BATCH_COMMANDS: usize = 1024;

/// How the cluster executes a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum BatchKind {
    /// The batch is a single store transaction.
    #[default]
    Direct,
    /// The leader executes the calls, and writes their effects to a log entry.
    Executed,
    /// The leader executes the calls, which are read-only.
    Read,
    /// Like `Read`, with a shorter timeout. Used for `INFO` and the admin check, which can proceed
    /// without a response.
    Info,
}

/// Commands of different weights don't share a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BatchWeight {
    Light,
    Bulk,
    Slow,
}

impl BatchWeight {
    pub(crate) const fn new(is_bulk: bool, slow_call_time: Option<Duration>) -> BatchWeight {
        match slow_call_time {
            Some(_) => BatchWeight::Slow,
            None if is_bulk => BatchWeight::Bulk,
            None => BatchWeight::Light,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// Identifies the batch, so that a client can add further commands to it.
    pub(in crate::redis::gate) id: u64,
    pub(in crate::redis::gate) user: UserId,
    /// When the oldest command times out.
    pub(in crate::redis::gate) deadline: Time,
    /// When a write batch stops waiting for more commands, which it does only while another batch
    /// is in flight. A read batch then stops waiting for an ordinary connection.
    pub(in crate::redis::gate) linger_deadline: Time,
    /// When a light write batch was sent, and with how many commands.
    pub(in crate::redis::gate) departure: Option<(Time, u64)>,
    pub(crate) kind: BatchKind,
    /// The session's name and the sequence number, if a client has chosen them with `RAFT.ONCE`,
    /// the gate's command for exactly-once writes. Such a batch has only that command.
    pub(crate) session_seq: Option<(Bytes, u64)>,
    /// The payload of a direct batch.
    pub(crate) transaction: TransactionBuilder,
    /// The payload of any other batch.
    pub(crate) calls: redis::Batch,
    /// One item per command, in insertion order.
    pub(in crate::redis::gate) items: Vec<BatchItem>,
    /// Whether the batch is for large commands, large replies and long pipelines. Those have batches
    /// of their own, so that a flood of them doesn't delay the other clients.
    pub(crate) is_bulk: bool,
    /// When an express batch skipped these calls.
    pub(in crate::redis::gate) skipped_at: Option<Time>,
    /// If the batch is for calls that are known to be slow, how long the slowest takes.
    pub(crate) slow_call_time: Option<Duration>,
    /// Whether nothing else may be added.
    pub(in crate::redis::gate) is_closed: bool,
    /// Whether only the client that started the batch may add to it.
    pub(in crate::redis::gate) is_exclusive: bool,
    /// The batch isn't sent until the leader has confirmed all subscription changes up to this
    /// sequence number. The outbox sets it once, when it finds unconfirmed changes.
    pub(in crate::redis::gate) awaited_confirmation: Option<u64>,
    /// The digests of the scripts in `calls`, so that each script is sent once.
    script_digests: BTreeSet<Bytes>,
    /// How many steps were added to `transaction`.
    step_count: usize,
    /// The approximate total size of the commands, scripts and local replies.
    total_bytes: usize,
}

/// One command of a batch: its client, and the source of its reply.
#[derive(Debug)]
pub(crate) struct BatchItem {
    pub(crate) client: ClientId,
    pub(crate) source: ReplySource,
}

/// Where the reply to a command comes from.
#[derive(Debug)]
pub(crate) enum ReplySource {
    /// The gate has the reply already, but must send it after the replies to the client's earlier commands.
    Local(Reply),
    /// The responses to the next steps of the transaction. The command is kept so that the leader
    /// can execute it if the cluster rejects the transaction.
    Steps { steps: CommandSteps, database: Database, args: Vec<Bytes> },
    /// The responses to all steps, for a `RAFT.ONCE` command. The gate first checks that they are
    /// as expected, because the client may already have used the sequence number for a different
    /// command.
    Sequenced(ExpectedResponse),
    /// The outcome of the next call, and what the gate does with it. The scripts are kept in case
    /// the call must move to another batch.
    Call(Continuation, Vec<Script>),
}

/// A command as it is added to a batch of calls, or taken out of one.
#[derive(Debug)]
pub(crate) enum BatchCommand {
    /// The gate has handled the command locally. Nothing is sent; the reply is queued only to
    /// preserve the order.
    LocalReply(Reply),
    /// A call for the leader, with what the gate needs to handle its outcome.
    Job(CallJob),
}

impl BatchItem {
    /// The number of transaction steps that belong to this command.
    pub(crate) const fn step_count(&self) -> usize {
        match &self.source {
            ReplySource::Steps { steps, .. }
            | ReplySource::Sequenced(ExpectedResponse { steps, .. }) => steps.count,
            ReplySource::Local(_) | ReplySource::Call(..) => 0,
        }
    }
}

impl Batch {
    pub(crate) fn new(id: u64, user: UserId, kind: BatchKind, deadline: Time) -> Batch {
        Batch { id, user, kind, deadline, ..Batch::default() }
    }

    pub(crate) const fn command_count(&self) -> usize {
        self.items.len()
    }

    pub(crate) const fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    /// The clients of all commands.
    pub(crate) fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.items.iter().map(|item| item.client)
    }

    /// Whether a command with the given number of steps and bytes still fits.
    pub(crate) const fn has_capacity(&self, step_count: usize, bytes: usize) -> bool {
        let is_within_limits =
            self.items.len() < MAX_BATCH_COMMANDS && self.total_bytes + bytes <= MAX_BATCH_BYTES;
        !self.is_closed && self.step_count + step_count <= MAX_STEPS && is_within_limits
    }

    /// Whether a new command for `other` could have joined this batch instead.
    pub(crate) fn is_same_class(&self, other: &Batch) -> bool {
        (self.kind, self.weight()) == (other.kind, other.weight())
    }

    pub(crate) const fn weight(&self) -> BatchWeight {
        BatchWeight::new(self.is_bulk, self.slow_call_time)
    }

    /// Whether a call of this size still fits.
    pub(crate) const fn has_capacity_for_call(&self, bytes: usize) -> bool {
        // Calls add no steps to the transaction.
        let step_count = 0;
        self.has_capacity(step_count, bytes)
    }

    /// Whether the batch is still open and within its limits, so that a small command may fit.
    pub(crate) const fn can_grow(&self) -> bool {
        let bytes = 0;
        self.has_capacity_for_call(bytes)
    }

    /// Whether more than half of the step or command limit is used. A pipelining client then starts
    /// a new batch, because its later commands probably wouldn't fit into this one.
    pub(crate) const fn is_half_full(&self) -> bool {
        self.step_count > MAX_STEPS / 2 || self.items.len() > MAX_BATCH_COMMANDS / 2
    }

    /// How many bytes a call with these scripts adds.
    pub(crate) fn call_size(&self, call_bytes: usize, scripts: &[Script]) -> usize {
        let new_scripts =
            scripts.iter().filter(|script| !self.script_digests.contains(&script.digest));
        call_bytes + new_scripts.map(|script| script.text.len()).sum::<usize>()
    }

    /// Adds a command whose steps are in the transaction already.
    pub(crate) fn add_steps(&mut self, client: ClientId, source: ReplySource, size: CommandSize) {
        self.items.push(BatchItem { client, source });
        self.step_count += size.steps;
        self.total_bytes += size.bytes;
        self.is_bulk |= size.bytes > MAX_SMALL_WRITE_BYTES;
    }

    /// Adds a call, or a local reply that must follow the replies to the client's earlier commands.
    pub(crate) fn add(&mut self, client: ClientId, command: BatchCommand) {
        let source = match command {
            BatchCommand::LocalReply(reply) => {
                self.total_bytes += reply.payload_len();
                ReplySource::Local(reply)
            }
            BatchCommand::Job(CallJob { call, scripts, continuation }) => {
                let call_bytes = call.encoded_len();
                self.total_bytes += self.call_size(call_bytes, &scripts);
                self.is_bulk |= call_bytes > MAX_SMALL_WRITE_BYTES;
                for script in &scripts {
                    let is_new = self.script_digests.insert(script.digest.clone());
                    if is_new {
                        self.calls.scripts.push(script.clone());
                    }
                }
                self.calls.calls.push(call);
                ReplySource::Call(continuation, scripts)
            }
        };
        self.items.push(BatchItem { client, source });
    }

    /// The clients that have a blocking command, such as `BLPOP`, in this batch. A blocking command
    /// is always its client's last call.
    pub(crate) fn blocking_clients(&self) -> Vec<ClientId> {
        let may_block =
            |item: &&BatchItem| matches!(item.source, ReplySource::Call(Continuation::Block(_), _));
        self.items.iter().filter(may_block).map(|item| item.client).collect()
    }

    /// Removes a client's last command, which must be a call. Returns false if the client has none here.
    pub(crate) fn remove_last_call(&mut self, client: ClientId) -> bool {
        let Some(item_index) = self.items.iter().rposition(|item| item.client == client) else {
            return false;
        };
        // Items with a local reply have no call, so the call's index may be lower than the item's.
        let call_index = self.items[..item_index]
            .iter()
            .filter(|item| matches!(item.source, ReplySource::Call(..)))
            .count();
        self.items.remove(item_index);
        self.calls.calls.remove(call_index);
        true
    }

    /// Splits the batch into its commands. The commands of a direct batch become calls.
    pub(crate) fn into_commands(self) -> impl Iterator<Item = (ClientId, BatchCommand)> {
        let mut calls = self.calls.calls.into_iter();
        self.items.into_iter().map(move |BatchItem { client, source }| match source {
            ReplySource::Local(reply) => (client, BatchCommand::LocalReply(reply)),
            ReplySource::Call(continuation, scripts) => {
                let call = calls.next().expect("each call item has a matching call");
                (client, BatchCommand::Job(CallJob { call, scripts, continuation }))
            }
            ReplySource::Steps { database, args, .. } => {
                (client, BatchCommand::Job(CallJob::new(database, args, Continuation::Reply)))
            }
            ReplySource::Sequenced(_) => unreachable!("a RAFT.ONCE transaction is never split"),
        })
    }

    /// Whether several commands share a store transaction, so that rejecting one fails them all.
    pub(crate) fn is_shared_transaction(&self) -> bool {
        self.items.iter().filter(|item| item.step_count() > 0).count() > 1
    }
}
