//! Batches that go to the cluster in several parts.
//!
//! If the cluster refuses one command of a direct batch, it refuses all. They are sent again in halves, one
//! after the other, until the refused command is alone. So one client's denied command doesn't fail the
//! commands of other clients of the same user.
//!
//! Of a batch of calls, the leader may execute only the first ones, and the others are sent again.

use std::collections::BTreeSet;

use raft_node::client::{Failure, Reason};
use raft_node::model::Time;
use raft_node::redis::ErrorCode;
use raft_node::wire::RefusalCode;

use super::batch::{Batch, Kind, Part};
use super::clients::{ClientId, Stage};
use super::users::UserId;
use super::{Gate, Now};

/// The message for a command whose time was used up by those before it in its batch.
const TOO_LATE: &str = "timed out behind slow scripts or commands; nothing was done";

/// A call is sent again only if `timeout / MIN_TIME_DIVISOR` is left. With less time, a script would
/// probably time out with an unknown outcome, whereas a call that isn't sent certainly has no effect.
const MIN_TIME_DIVISOR: u32 = 8;

/// What the rest of a batch inherits from it.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) user: UserId,
    pub(super) kind: Kind,
    pub(super) deadline: Time,
}

/// Whether a single command may have caused the refusal of its batch, so that the others could succeed.
pub(super) fn may_concern_one_command(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    let is_too_large = matches!(refused.reason, Reason::Node { code: RefusalCode::TooLarge, .. });
    let is_denied = failure.is_permission_denied() && !failure.is_by_unknown_user();
    // A node with full memory still accepts the deletions in the batch.
    is_too_large || is_denied || failure.is_by_full_memory()
}

impl Gate {
    /// Sends a half of a direct batch next.
    pub(super) fn send_half(&mut self, half: Batch) {
        for id in half.clients() {
            // A reply from the first half has marked the client as free, but it still has commands here.
            if let Some(client) = self.client(id) {
                client.stage = Stage::Awaiting;
            }
        }
        if let Some(user) = self.users.get_mut(half.user) {
            user.outbox.changes.push_front(half);
        }
    }

    /// Sends the calls again that the leader hasn't executed. The calls of clients that it has `served`
    /// already come last, so that one long pipeline doesn't hold up the others. The calls of a client with
    /// too many unread replies are set aside: otherwise the gate might buffer the values of a thousand keys
    /// for a client that reads none.
    ///
    /// Only a reply renews a client's deadline, so none waits for longer than the timeout.
    pub(super) fn send_rest(
        &mut self,
        Origin { user, kind, deadline }: Origin,
        mut rest: Vec<(ClientId, Part)>,
        served: &BTreeSet<ClientId>,
        now: Now,
    ) {
        // The sort is stable, so the calls of each client stay in order.
        rest.sort_by_key(|(id, _)| served.contains(id));
        let mut batch = Batch::new(self.number_batch(), user, kind, now.time + self.timeout());
        // Nobody joins, since that would mean waiting for all of these.
        batch.is_closed = true;
        let max_output = self.max_output();
        let timeout = self.timeout();
        let earliest_deadline = now.time + timeout / MIN_TIME_DIVISOR;
        // The clients that have a call left, which their later replies must follow.
        let mut waiting = BTreeSet::new();
        // The clients whose call was refused for lack of time. None of their later ones may run.
        let mut late = BTreeSet::new();
        for (id, part) in rest {
            let Some(client) = self.client(id) else { continue };
            // The client was unblocked while its attempt was under way, so the attempt isn't repeated.
            if let Some(reply) = client.take_last_reply() {
                self.end_wait(id, &reply);
                continue;
            }
            let deadline = deadline.max(client.answered + timeout);
            match (part, &mut client.stage) {
                // No earlier call of the client is left, so its known reply can go out now.
                (Part::Say(reply), _) if !waiting.contains(&id) => {
                    self.finish(id, &reply);
                    continue;
                }
                (Part::Job(job), _) if deadline < earliest_deadline || late.contains(&id) => {
                    late.insert(id);
                    self.replied(id, job, ErrorCode::Loading.reply(TOO_LATE), now);
                    continue;
                }
                // The client must read first. `send_unread` continues with these commands.
                (part, Stage::Unread(_, parts)) => parts.push(part),
                (part, stage) if client.output.len() >= max_output => {
                    *stage = Stage::Unread(kind, vec![part]);
                }
                (part, stage) => {
                    *stage = Stage::Awaiting;
                    batch.add(id, part);
                    batch.deadline = batch.deadline.min(deadline);
                }
            }
            waiting.insert(id);
        }
        if batch.commands() > 0 {
            self.users[user].outbox.queue(kind).push_back(batch);
        }
    }

    /// Sends what had to wait until the client has read its replies.
    pub(super) fn send_unread(&mut self, place: usize, now: Now) {
        let has_read = self.clients[place].output.len() < self.max_output();
        let client = &mut self.clients[place];
        if has_read && let Stage::Unread(kind, parts) = &mut client.stage {
            let id = client.id;
            let kind = *kind;
            let parts = std::mem::take(parts);
            let batch = self.new_batch(place, kind, now);
            batch.is_closed = true;
            for part in parts {
                batch.add(id, part);
            }
        }
    }
}
