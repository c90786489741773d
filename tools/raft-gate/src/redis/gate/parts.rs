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

use raft_client::{Failure, Reason};
use raft_commands::redis::{ErrorCode, Reply};
use raft_model::Time;
use raft_wire::{RefusalCause, RefusalCode};

use super::batch::{Batch, Command, Kind};
use super::clients::{Activity, Client, ClientId};
use super::users::UserId;
use super::{Gate, Now};

/// The message for a command whose time was used up by those before it in its batch.
const TOO_LATE: &str = "timed out behind slow scripts or commands; nothing was done";

/// A call is sent again only if `timeout / MIN_TIME_DIVISOR` is left. With less time, a script would
/// probably time out with an unknown outcome, whereas a call that isn't sent certainly has no effect.
const MIN_TIME_DIVISOR: u32 = 8;

/// For how long a refusal keeps a client out of direct batches. A success doesn't end that: a cache reads between
/// its writes.
const EXCLUSION_TIME: Duration = Duration::from_secs(10);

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
    // A node without room for more data still accepts the deletions in the batch.
    let lacks_room = failure.cause().is_some_and(RefusalCause::is_lack_of_room);
    is_too_large || is_denied || lacks_room
}

impl Client {
    /// Keeps the client out of direct batches if this reply is a refusal that would fail a whole one.
    pub(super) fn note_refusal(&mut self, reply: &Reply, now: Time) {
        if reply.is_key_denied() || reply.error_code() == Some(ErrorCode::OutOfMemory) {
            self.direct_again_at = now + EXCLUSION_TIME;
        }
    }
}

impl Gate {
    /// Sends the commands of a refused direct batch again, for the leader to execute.
    pub(super) fn send_as_calls(&mut self, batch: Batch, now: Now) {
        let origin = Origin { user: batch.user, kind: Kind::Executed, deadline: batch.deadline };
        self.send_rest(origin, batch.into_commands().collect(), &BTreeSet::new(), now);
    }

    /// Sends the calls again that the leader hasn't executed. The calls of clients that it has `served`
    /// already come last, so that one long pipeline doesn't hold up the others. The calls of a client with
    /// too many unread replies are set aside: otherwise the gate might buffer the values of a thousand keys
    /// for a client that reads none.
    ///
    /// Only a reply renews a client's deadline, so none waits for longer than the timeout.
    pub(super) fn send_rest(
        &mut self,
        origin: Origin,
        mut rest: Vec<(ClientId, Command)>,
        served: &BTreeSet<ClientId>,
        now: Now,
    ) {
        let Origin { user, kind, .. } = origin;
        // The sort is stable, so the calls of each client stay in order.
        rest.sort_by_key(|(id, _)| served.contains(id));
        let mut batch = Batch::new(self.number_batch(), user, kind, now.time + self.timeout());
        // Nobody joins, since that would mean waiting for all of these.
        batch.is_closed = true;
        let max_output = self.max_output();
        let timeout = self.timeout();
        let min_useful_deadline = now.time + timeout / MIN_TIME_DIVISOR;
        // The clients that have a call left, which their later replies must follow.
        let mut with_calls_left = BTreeSet::new();
        // The clients whose call was refused for lack of time. None of their later ones may run.
        let mut late = BTreeSet::new();
        for (id, command) in rest {
            let Some(client) = self.client(id) else { continue };
            // The command is the attempt of a blocked client, such as a `BLPOP`, whose wait was ended
            // meanwhile. So it isn't repeated.
            if let Some(reply) = client.take_final_reply() {
                self.end_wait(id, &reply);
                continue;
            }
            let deadline = origin.deadline.max(client.answered_at + timeout);
            match (command, &mut client.activity) {
                // No earlier call of the client is left, so its known reply can go out now.
                (Command::Answered(reply), _) if !with_calls_left.contains(&id) => {
                    self.finish(id, &reply);
                    continue;
                }
                // Too little time is left, so the call is refused.
                (Command::Job(job), _) if deadline < min_useful_deadline || late.contains(&id) => {
                    late.insert(id);
                    self.finish_call(id, job, ErrorCode::Loading.reply(TOO_LATE), now);
                    continue;
                }
                // The client must read first. `send_unread` continues with these commands.
                (command, Activity::Unread { commands, .. }) => commands.push(command),
                (command, activity) if client.output.len() >= max_output => {
                    *activity = Activity::Unread { kind, commands: vec![command] };
                }
                (command, activity) => {
                    *activity = Activity::Awaiting;
                    batch.add(id, command);
                    batch.deadline = batch.deadline.min(deadline);
                }
            }
            with_calls_left.insert(id);
        }
        if batch.commands() > 0 {
            self.users[user].outbox.queue(kind).push_back(batch);
        }
    }

    /// Sends the commands that `send_rest` has set aside, if the client has read enough of its replies by
    /// now. `place` is the client's index in `Gate::clients`.
    pub(super) fn send_unread(&mut self, place: usize, now: Now) {
        let has_read = self.clients[place].output.len() < self.max_output();
        let client = &mut self.clients[place];
        if has_read && let Activity::Unread { kind, commands } = &mut client.activity {
            let id = client.id;
            let kind = *kind;
            let commands = std::mem::take(commands);
            let batch = self.new_batch(place, kind, now);
            batch.is_closed = true;
            for command in commands {
                batch.add(id, command);
            }
        }
    }
}
