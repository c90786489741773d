//! A batch: commands of many clients of one user that go to the cluster together.
//!
//! One entry of the log, synced once, carries many changes, and one request all reads that have arrived
//! meanwhile. That is where the speed comes from.
//!
//! A *direct* batch is one transaction of the store, to which each command adds *steps*. All other batches
//! consist of *calls*: Redis commands that the leader executes.
//!
//! A batch grows in its user's outbox until it is sent. It keeps a [`BatchItem`] for each command. The cluster
//! answers steps and calls in their order, so the slots tell which answer is for which client:
//!
//! ```text
//! slots:   client 1: Call | client 1: Known | client 2: Call
//! calls:   GET a          |                 | GET b
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_commands::redis::report::ReportRequest;
use raft_commands::redis::{self, Database, Reply, Script};
use raft_model::Time;
use raft_state::kv::{MAX_STEPS, TransactionBuilder};

use super::calls::{CallJob, Continuation};
use super::clients::ClientId;
use super::users::UserId;
use crate::redis::command::{CommandSize, CommandSteps, ExpectedResponse};

/// The most bytes that go together. A single command may be longer.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// The most commands that go together, with those that the gate answers itself.
const MAX_BATCH_COMMANDS: usize = 1024;

/// How the cluster carries out a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum BatchKind {
    /// As one transaction of the store.
    #[default]
    Direct,
    /// The leader executes its calls, and an entry gets their effects.
    Executed,
    /// The leader executes its calls, which change nothing.
    Read,
    /// Like `Read`, with a shorter timeout. It is for `INFO` and the check for an admin, which can do
    /// without the answer.
    Info,
}

#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// Identifies the batch, so that a client can add further commands to it.
    pub(super) id: u64,
    pub(super) user: UserId,
    /// When its oldest command times out.
    pub(super) deadline: Time,
    /// Until when it waits for more commands, if another batch is in flight.
    pub(super) linger_deadline: Time,
    pub(crate) kind: BatchKind,
    /// The session's name and the sequence number, if a client has chosen them with `RAFT.ONCE`. Such a
    /// batch has only that command.
    pub(crate) session_seq: Option<(Bytes, u64)>,
    /// What is sent if the batch is direct.
    pub(crate) transaction: TransactionBuilder,
    /// What is sent otherwise.
    pub(crate) calls: redis::Batch,
    /// The report that `calls` asks for if the nodes turn out to support that.
    pub(crate) report_request: ReportRequest,
    /// One for each command, in the order in which they were added.
    pub(super) items: Vec<BatchItem>,
    /// Whether nothing else may be added.
    pub(super) is_closed: bool,
    /// Whether only its first client may add to it.
    pub(super) is_exclusive: bool,
    /// Changes of subscriptions are numbered. The batch isn't sent until the leader has confirmed those up to
    /// this number. The outbox sets it once, when it finds unconfirmed ones.
    pub(super) awaited_confirmation: Option<u64>,
    /// The digests of the scripts in `calls`, so that each script is sent once.
    script_digests: BTreeSet<Bytes>,
    /// How many steps were added to `transaction`.
    step_count: usize,
    /// About how long the added commands, scripts and known replies are together.
    bytes: usize,
}

/// One command of a batch: its client, and how its reply is made.
#[derive(Debug)]
pub(super) struct BatchItem {
    pub(super) client: ClientId,
    pub(super) source: ReplySource,
}

/// Where the reply to a command comes from.
#[derive(Debug)]
pub(super) enum ReplySource {
    /// The gate has the reply already, but must send it after the replies to the client's earlier commands.
    Local(Reply),
    /// From the answers to the next steps of the transaction. The command is kept, so that the leader can
    /// execute it if the cluster refuses the transaction.
    Steps { steps: CommandSteps, database: Database, args: Vec<Bytes> },
    /// From the answers to all steps, for a command of `RAFT.ONCE`. The gate first checks that they are as
    /// expected, because the client may have used the number for another command before.
    Sequenced(ExpectedResponse),
    /// From the outcome of the next call. Its scripts are kept, in case the call must go into another batch.
    Call(Continuation, Vec<Script>),
}

/// A command as it is added to a batch of calls, or taken out of one.
#[derive(Debug)]
pub(super) enum BatchCommand {
    /// The gate has answered it. Nothing is sent, and the reply only keeps its place in the order.
    LocalReply(Reply),
    /// A call for the leader, with what the gate needs to handle its outcome.
    Job(CallJob),
}

impl BatchItem {
    /// How many of the answers to a transaction belong to it.
    pub(super) const fn step_count(&self) -> usize {
        match &self.source {
            ReplySource::Steps { steps, .. }
            | ReplySource::Sequenced(ExpectedResponse { steps, .. }) => steps.count,
            ReplySource::Local(_) | ReplySource::Call(..) => 0,
        }
    }
}

impl Batch {
    pub(super) fn new(id: u64, user: UserId, kind: BatchKind, deadline: Time) -> Batch {
        Batch { id, user, kind, deadline, ..Batch::default() }
    }

    /// How many commands it holds.
    pub(crate) const fn command_count(&self) -> usize {
        self.items.len()
    }

    /// The clients of all commands.
    pub(super) fn clients(&self) -> impl Iterator<Item = ClientId> {
        self.items.iter().map(|item| item.client)
    }

    /// Whether a command with so many steps and bytes still fits.
    pub(super) const fn has_capacity(&self, steps: usize, bytes: usize) -> bool {
        let is_within_limits =
            self.items.len() < MAX_BATCH_COMMANDS && self.bytes + bytes <= MAX_BATCH_BYTES;
        !self.is_closed && self.step_count + steps <= MAX_STEPS && is_within_limits
    }

    /// Whether a call of this size still fits.
    pub(super) const fn has_capacity_for_call(&self, bytes: usize) -> bool {
        // Calls add no steps to the transaction.
        let steps = 0;
        self.has_capacity(steps, bytes)
    }

    /// Whether the batch is still open and within its limits, so that a small command may fit.
    pub(super) const fn can_grow(&self) -> bool {
        let bytes = 0;
        self.has_capacity_for_call(bytes)
    }

    /// Whether more than half of the steps or commands are used. A client with a pipeline then begins a new
    /// batch, because its later commands probably wouldn't fit into this one.
    pub(super) const fn is_half_full(&self) -> bool {
        self.step_count > MAX_STEPS / 2 || self.items.len() > MAX_BATCH_COMMANDS / 2
    }

    /// How many bytes a call with these scripts adds.
    pub(super) fn call_size(&self, call_bytes: usize, scripts: &[Script]) -> usize {
        let new_scripts =
            scripts.iter().filter(|script| !self.script_digests.contains(&script.digest));
        call_bytes + new_scripts.map(|script| script.text.len()).sum::<usize>()
    }

    /// Adds a command whose steps are in the transaction already.
    pub(super) fn add_steps(&mut self, client: ClientId, source: ReplySource, size: CommandSize) {
        self.items.push(BatchItem { client, source });
        self.step_count += size.steps;
        self.bytes += size.bytes;
    }

    /// Adds a call, or a reply that must follow those to the client's earlier commands.
    pub(super) fn add(&mut self, client: ClientId, command: BatchCommand) {
        let source = match command {
            BatchCommand::LocalReply(reply) => {
                self.bytes += reply.payload_len();
                ReplySource::Local(reply)
            }
            BatchCommand::Job(CallJob { call, scripts, continuation }) => {
                self.bytes += self.call_size(call.encoded_len(), &scripts);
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

    /// The clients that have a blocking command, such as `BLPOP`, here. It is always the client's last call.
    pub(super) fn blocking_clients(&self) -> Vec<ClientId> {
        let may_block =
            |item: &&BatchItem| matches!(item.source, ReplySource::Call(Continuation::Block(_), _));
        self.items.iter().filter(may_block).map(|item| item.client).collect()
    }

    /// Removes a client's last command, which must be a call. Returns false if the client has none here.
    pub(super) fn withdraw(&mut self, client: ClientId) -> bool {
        let Some(item_index) = self.items.iter().rposition(|item| item.client == client) else {
            return false;
        };
        // Slots with a known reply have no call, so the call's position may be lower than the slot's.
        let call_index = self.items[..item_index]
            .iter()
            .filter(|item| matches!(item.source, ReplySource::Call(..)))
            .count();
        self.items.remove(item_index);
        self.calls.calls.remove(call_index);
        true
    }

    /// Takes a batch apart. The commands of a direct one become calls.
    pub(super) fn into_commands(self) -> impl Iterator<Item = (ClientId, BatchCommand)> {
        let mut calls = self.calls.calls.into_iter();
        self.items.into_iter().map(move |BatchItem { client, source }| match source {
            ReplySource::Local(reply) => (client, BatchCommand::LocalReply(reply)),
            ReplySource::Call(continuation, scripts) => {
                let call = calls.next().expect("each slot has its call");
                (client, BatchCommand::Job(CallJob { call, scripts, continuation }))
            }
            ReplySource::Steps { database, args, .. } => {
                (client, BatchCommand::Job(CallJob::new(database, args, Continuation::Reply)))
            }
            ReplySource::Sequenced(_) => unreachable!("a numbered transaction stays whole"),
        })
    }

    /// Whether several commands share a transaction of the store, so that the refusal of one fails all.
    pub(super) fn is_shared_transaction(&self) -> bool {
        self.items.iter().filter(|item| item.step_count() > 0).count() > 1
    }
}
