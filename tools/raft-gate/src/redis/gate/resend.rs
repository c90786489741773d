//! Resends the commands of a batch that the cluster rejected or only partly executed. Called by the
//! response handler.
//!
//! A direct batch is a single store transaction, so if the cluster rejects one command, it rejects
//! them all. The commands are then resent as calls, which the leader checks individually. The
//! rejected client's next writes are sent as calls from the start, so that they cost nobody a
//! second round trip.
//!
//! Any other batch consists of calls. The leader may stop partway, for example when the replies are
//! large. The remaining calls are then resent, and so are those that an express batch has skipped.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_client::{ClientError, RejectionReason};
use raft_model::Time;
use raft_wire::{RejectionCause, RejectionCode};

use super::Gate;
use super::clients::ClientState;
use super::types::{Batch, BatchCommand, BatchKind, ClientId, behind_others_reply};
use super::users::UserId;

/// The properties that resent commands inherit from their original batch.
#[derive(Clone, Copy)]
pub(super) struct ResendContext {
    pub(super) user: UserId,
    pub(super) kind: BatchKind,
    pub(super) deadline: Time,
    pub(super) linger_deadline: Time,
    /// Whether the commands are reads that wait for their turn, instead of going express.
    is_bulk_read: bool,
    skipped_at: Option<Time>,
}

impl ResendContext {
    pub(super) fn of(batch: &Batch) -> ResendContext {
        let Batch { user, kind, deadline, linger_deadline, is_bulk, skipped_at, .. } = *batch;
        let is_bulk_read = is_bulk && matches!(kind, BatchKind::Read | BatchKind::Info);
        ResendContext { user, kind, deadline, linger_deadline, is_bulk_read, skipped_at }
    }

    pub(super) const fn as_executed(self) -> ResendContext {
        ResendContext {
            kind: BatchKind::Executed,
            linger_deadline: Time::ZERO,
            is_bulk_read: false,
            skipped_at: None,
            ..self
        }
    }
}

/// The commands that must follow a call which an express batch has skipped, including that call.
#[derive(Default)]
pub(super) struct SkippedCommands {
    commands: Vec<(ClientId, BatchCommand)>,
    clients: BTreeSet<ClientId>,
}

impl SkippedCommands {
    #[inline]
    pub(super) fn has_client(&self, id: ClientId) -> bool {
        !self.commands.is_empty() && self.clients.contains(&id)
    }

    pub(super) fn push(&mut self, id: ClientId, command: BatchCommand) {
        self.clients.insert(id);
        self.commands.push((id, command));
    }

    /// Returns the commands of the other clients.
    pub(super) fn take_their_commands(
        &mut self,
        commands: impl Iterator<Item = (ClientId, BatchCommand)>,
    ) -> Vec<(ClientId, BatchCommand)> {
        let (theirs, others) = commands.partition::<Vec<_>, _>(|(id, _)| self.has_client(*id));
        self.commands.extend(theirs);
        others
    }
}

impl Gate {
    pub(super) fn resend_skipped(&mut self, context: ResendContext, skipped: SkippedCommands) {
        if !skipped.commands.is_empty() {
            let skipped_at = Some(self.env.now());
            let context = ResendContext { is_bulk_read: true, skipped_at, ..context };
            self.resend_together(context, skipped.commands, None);
        }
    }

    /// Resends the commands of a rejected direct batch, for the leader to execute.
    pub(super) fn resend_as_calls(&mut self, batch: Batch) {
        let context = ResendContext::of(&batch).as_executed();
        self.resend_remaining(context, batch.into_commands().collect(), &BTreeSet::new());
    }

    /// Resends the calls that the leader hasn't executed. The calls of `served_clients` come last,
    /// so that one long pipeline doesn't delay other clients. The calls of a client with too many
    /// unread replies are held back; otherwise the gate might buffer the values of a thousand keys
    /// for a client that reads none.
    ///
    /// Only a reply extends a client's deadline, so no client waits longer than the timeout.
    pub(super) fn resend_remaining(
        &mut self,
        context: ResendContext,
        mut remaining: Vec<(ClientId, BatchCommand)>,
        served_clients: &BTreeSet<ClientId>,
    ) {
        // The sort is stable, so the calls of each client stay in order.
        remaining.sort_by_key(|(id, _)| served_clients.contains(id));
        let (mut slow_clients, mut slowest) = (BTreeSet::new(), None);
        for (id, command) in remaining.iter().filter(|_| context.kind == BatchKind::Executed) {
            if let BatchCommand::Job(job) = command
                && let Some(time) = self.outboxes.slow_calls.expected_time(job)
            {
                slow_clients.insert(*id);
                slowest = slowest.max(Some(time));
            }
        }
        let slow = remaining.extract_if(.., |(id, _)| slow_clients.contains(id)).collect();
        self.resend_together(context, remaining, None);
        if slowest.is_some() {
            self.resend_together(context, slow, slowest);
        }
    }

    fn resend_together(
        &mut self,
        context: ResendContext,
        remaining: Vec<(ClientId, BatchCommand)>,
        slow_call_time: Option<Duration>,
    ) {
        let ResendContext { user, kind, .. } = context;
        let (now, timeout) = (self.env.now(), self.env.timeout());
        let mut batch = Batch::new(self.outboxes.allocate_batch_id(), user, kind, now + timeout);
        // No other command may join, since it would have to wait for all of these calls.
        batch.is_closed = true;
        (batch.slow_call_time, batch.skipped_at) = (slow_call_time, context.skipped_at);
        (batch.is_bulk, batch.linger_deadline) = (context.is_bulk_read, context.linger_deadline);
        let max_output_bytes = self.clients.max_output_bytes();
        let min_useful_deadline = now + self.env.min_useful_time();
        // The clients that still have a pending call, which their later replies must follow.
        let mut pending_clients = BTreeSet::new();
        // The clients whose call was rejected for lack of time. None of their later calls may run.
        let mut timed_out_clients = BTreeSet::new();
        for (id, command) in remaining {
            let Some(client) = self.clients.client_mut(id) else { continue };
            // The command is an attempt of a blocking command, such as `BLPOP`, whose client has
            // been unblocked in the meantime. So it isn't resent.
            if let Some(reply) = client.take_final_reply() {
                self.blocking().end_wait(id, &reply);
                continue;
            }
            let deadline = context.deadline.max(client.last_reply_at + timeout);
            match (command, &mut client.state) {
                // The client has no earlier pending call, so its local reply can be sent now.
                (BatchCommand::LocalReply(reply), _) if !pending_clients.contains(&id) => {
                    self.finish_command(id, &reply);
                    continue;
                }
                // Too little time remains, so the call is rejected.
                (BatchCommand::Job(job), _)
                    if deadline < min_useful_deadline || timed_out_clients.contains(&id) =>
                {
                    timed_out_clients.insert(id);
                    self.finish_call(id, job, behind_others_reply(kind));
                    continue;
                }
                // The client must read its replies first. `resume_throttled` sends these commands
                // later.
                (command, ClientState::Throttled { commands, .. }) => commands.push(command),
                (command, state) if client.output.len() >= max_output_bytes => {
                    *state = ClientState::Throttled { kind, commands: vec![command] };
                    // Other blocked clients must not wait for this one.
                    if let Some(waiter) = client.waiter() {
                        self.registries[user].remove_waiter(waiter.ticket);
                    }
                }
                (command, state) => {
                    *state = ClientState::Suspended;
                    batch.add(id, command);
                    batch.deadline = batch.deadline.min(deadline);
                }
            }
            pending_clients.insert(id);
        }
        if batch.command_count() > 0 {
            self.outboxes.push(batch);
        }
    }
}

/// Whether a single command may have caused the rejection of its batch, so that the other commands
/// could succeed.
pub(super) fn may_be_command_specific(error: &ClientError) -> bool {
    let ClientError::Refused(rejection) = error else { return false };
    let is_too_large =
        matches!(rejection.reason, RejectionReason::Node { code: RejectionCode::TooLarge, .. });
    let is_denied = error.is_permission_denied() && !error.is_unknown_user();
    // A node that has no capacity for more data still accepts the deletions in the batch.
    let is_out_of_space = error.cause().is_some_and(RejectionCause::is_out_of_space);
    is_too_large || is_denied || is_out_of_space
}
