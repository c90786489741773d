//! Batches that go to the cluster in several parts.
//!
//! If the cluster refuses one command of a direct batch, it refuses all. They are sent again in halves, one
//! after the other, until the refused command is alone. So a client that may not do something leaves the others
//! alone that act as the same user.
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

/// What the rest of a batch inherits from it.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) user: UserId,
    pub(super) kind: Kind,
    pub(super) deadline: Time,
}

/// Whether perhaps only one of several commands was refused.
pub(super) fn is_about_one(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    let is_too_large = matches!(refused.reason, Reason::Node { code: RefusalCode::TooLarge, .. });
    let is_denied = failure.is_permission_denied() && !failure.is_by_unknown_user();
    // Without memory, deletions still work.
    is_too_large || is_denied || failure.is_by_full_memory()
}

impl Gate {
    /// Sends a half of a direct batch next.
    pub(super) fn send_half(&mut self, half: Batch) {
        for id in half.clients() {
            // The replies to its commands in the first half have freed it.
            if let Some(client) = self.client(id) {
                client.stage = Stage::Awaiting;
            }
        }
        if let Some(user) = self.users.get_mut(half.user) {
            user.outbox.changes.push_front(half);
        }
    }

    /// Sends the calls again that the leader has left. Those of the clients that it has `served` come last, so
    /// that no pipeline holds up others. Clients that must read their replies first are taken out: otherwise
    /// the values of a thousand keys could be sent to a client that reads none.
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
        // With less time than this for a script, its outcome would be unknown.
        let earliest_deadline = now.time + timeout / 8;
        // The clients that have a call left, which their later replies must follow.
        let mut waiting = BTreeSet::new();
        // Those whose call was refused for lack of time. None of their later ones may run.
        let mut late = BTreeSet::new();
        for (id, part) in rest {
            let Some(client) = self.client(id) else { continue };
            if let Some(reply) = client.take_last_reply() {
                self.end_wait(id, &reply);
                continue;
            }
            let deadline = deadline.max(client.answered + timeout);
            match (part, &mut client.stage) {
                (Part::Say(reply), _) if !waiting.contains(&id) => {
                    self.finish(id, &reply);
                    continue;
                }
                (Part::Job(job), _) if deadline < earliest_deadline || late.contains(&id) => {
                    late.insert(id);
                    self.replied(id, job, ErrorCode::Loading.reply(TOO_LATE), now);
                    continue;
                }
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
            parts.into_iter().for_each(|part| batch.add(id, part));
        }
    }
}
