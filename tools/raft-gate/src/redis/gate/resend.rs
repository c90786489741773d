//! Batches that go to the cluster in several parts. The handler of the cluster's answer calls this.
//!
//! A *direct* batch is one transaction of the store, so if the cluster refuses one command, it refuses all.
//! They are then sent again as calls, which the leader judges one by one. The refused client's next writes are
//! calls from the start, so they cost nobody a second round trip.
//!
//! Any other batch has *calls*, which the leader executes. It may stop after the first ones, for example when
//! their replies are long. The others are the *rest*, and are sent again.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_client::{ClientError, RejectionReason};
use raft_commands::redis::{ErrorCode, Reply};
use raft_model::Time;
use raft_wire::{RejectionCause, RejectionCode};

use super::batch::{Batch, BatchCommand, BatchKind};
use super::clients::{Client, ClientId, ClientState};
use super::users::UserId;
use super::{ClockReading, Gate};

/// The message for a command whose time was used up by those before it in its batch.
const TIMED_OUT_IN_BATCH: &str = "timed out behind slow scripts or commands; nothing was done";

/// A call is sent again only if `timeout / MIN_TIME_DIVISOR` is left. With less time, a script would
/// probably time out with an unknown outcome, whereas a call that isn't sent certainly has no effect.
const MIN_TIME_DIVISOR: u32 = 8;

/// For how long a refusal keeps a client out of direct batches. A success doesn't end that: a cache reads between
/// its writes.
const DIRECT_EXCLUSION_TIME: Duration = Duration::from_secs(10);

/// What the rest of a batch inherits from it.
#[derive(Clone, Copy)]
pub(super) struct ResendContext {
    pub(super) user: UserId,
    pub(super) kind: BatchKind,
    pub(super) deadline: Time,
}

/// Whether a single command may have caused the refusal of its batch, so that the others could succeed.
pub(super) fn may_be_command_specific(error: &ClientError) -> bool {
    let ClientError::Refused(rejection) = error else { return false };
    let is_too_large =
        matches!(rejection.reason, RejectionReason::Node { code: RejectionCode::TooLarge, .. });
    let is_denied = error.is_permission_denied() && !error.is_unknown_user();
    // A node without room for more data still accepts the deletions in the batch.
    let is_out_of_space = error.cause().is_some_and(RejectionCause::is_out_of_space);
    is_too_large || is_denied || is_out_of_space
}

impl Client {
    /// Keeps the client out of direct batches if this reply is a refusal that would fail a whole one.
    pub(super) fn record_rejection(&mut self, reply: &Reply, now: Time) {
        if reply.is_key_denied() || reply.error_code() == Some(ErrorCode::OutOfMemory) {
            self.direct_disabled_until = now + DIRECT_EXCLUSION_TIME;
        }
    }
}

impl Gate {
    /// Sends the commands of a refused direct batch again, for the leader to execute.
    pub(super) fn resend_as_calls(&mut self, batch: Batch, now: ClockReading) {
        let context =
            ResendContext { user: batch.user, kind: BatchKind::Executed, deadline: batch.deadline };
        self.resend_remaining(context, batch.into_commands().collect(), &BTreeSet::new(), now);
    }

    /// Sends the calls again that the leader hasn't executed. The calls of clients that it has `served_clients`
    /// already come last, so that one long pipeline doesn't hold up the others. The calls of a client with
    /// too many unread replies are set aside: otherwise the gate might buffer the values of a thousand keys
    /// for a client that reads none.
    ///
    /// Only a reply renews a client's deadline, so none waits for longer than the timeout.
    pub(super) fn resend_remaining(
        &mut self,
        context: ResendContext,
        mut remaining: Vec<(ClientId, BatchCommand)>,
        served_clients: &BTreeSet<ClientId>,
        now: ClockReading,
    ) {
        let ResendContext { user, kind, .. } = context;
        // The sort is stable, so the calls of each client stay in order.
        remaining.sort_by_key(|(id, _)| served_clients.contains(id));
        let mut batch = Batch::new(self.allocate_batch_id(), user, kind, now.time + self.timeout());
        // Nobody joins, since that would mean waiting for all of these.
        batch.is_closed = true;
        let max_output = self.max_output();
        let timeout = self.timeout();
        let min_useful_deadline = now.time + timeout / MIN_TIME_DIVISOR;
        // The clients that have a call left, which their later replies must follow.
        let mut pending_clients = BTreeSet::new();
        // The clients whose call was refused for lack of time. None of their later ones may run.
        let mut timed_out_clients = BTreeSet::new();
        for (id, command) in remaining {
            let Some(client) = self.client_mut(id) else { continue };
            // The command is the attempt of a blocked client, such as a `BLPOP`, whose wait was ended
            // meanwhile. So it isn't repeated.
            if let Some(reply) = client.take_final_reply() {
                self.end_wait(id, &reply);
                continue;
            }
            let deadline = context.deadline.max(client.last_reply_at + timeout);
            match (command, &mut client.state) {
                // No earlier call of the client is left, so its known reply can go out now.
                (BatchCommand::LocalReply(reply), _) if !pending_clients.contains(&id) => {
                    self.finish_command(id, &reply);
                    continue;
                }
                // Too little time is left, so the call is refused.
                (BatchCommand::Job(job), _)
                    if deadline < min_useful_deadline || timed_out_clients.contains(&id) =>
                {
                    timed_out_clients.insert(id);
                    self.finish_call(id, job, ErrorCode::Loading.reply(TIMED_OUT_IN_BATCH), now);
                    continue;
                }
                // The client must read first. `send_unread` continues with these commands.
                (command, ClientState::Throttled { commands, .. }) => commands.push(command),
                (command, state) if client.output.len() >= max_output => {
                    *state = ClientState::Throttled { kind, commands: vec![command] };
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
            self.users[user].outbox.queue_mut(kind).push_back(batch);
        }
    }

    /// Sends the commands that `send_rest` has set aside, if the client has read enough of its replies by
    /// now. `slot` is the client's index in `Gate::clients`.
    pub(super) fn resume_throttled(&mut self, slot: usize, now: ClockReading) {
        let has_output_capacity = self.clients[slot].output.len() < self.max_output();
        let client = &mut self.clients[slot];
        if has_output_capacity && let ClientState::Throttled { kind, commands } = &mut client.state
        {
            let id = client.id;
            let kind = *kind;
            let commands = std::mem::take(commands);
            let batch = self.new_batch(slot, kind, now);
            batch.is_closed = true;
            for command in commands {
                batch.add(id, command);
            }
        }
    }
}
