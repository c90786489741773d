//! How a *worker*, a simulated client that sends batches of Redis commands, waits after its `BLPOP` has found
//! nothing. It does what a gate does for a blocked client. It turns its connection into a *link*, on which the
//! leader sends notices, and registers there as a waiter:
//!
//! ```text
//! worker                               leader          the worker's state afterwards
//!   |--- Update::Open ------------------>|             Opening
//!   |<-- Answer -------------------------|
//!   |--- Update::Change, with a waiter ->|             Registering
//!   |<-- Answer -------------------------|             Registered
//!   |<-- Events without notices ---------|             Registered (a heartbeat, any number of times)
//!   |<-- Events with Notice::Wake -------|             the wait ends
//! ```
//!
//! The wait also ends if the node refuses or ends the link, or when the worker's alarm goes off. In each case
//! the worker closes the connection, and its next batch of writes pops from the keys that it has waited for.
//! It sends no other request while it waits.
//!
//! The purpose is to find lost wake-ups. The last key of the `BLPOP` is the worker's *mailbox*: a list with a
//! fresh name, for which no other client ever waits. Other workers push to it. So if the mailbox has an element
//! and the leader sends a heartbeat instead of waking this worker, the check at the end of the world fails.

use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::{
    InterestChange, LinkNotification, LinkUpdate, WaitTicket, Waiter, WakeCondition,
};
use raft_commands::redis::{Call, CallOutcome, Database, WaitCondition};
use raft_model::Index;
use raft_wire::{Consistency, Reply, ReplyBody, RequestBody};

use super::SimClient;
use crate::check::redis_batches::{BatchHistory, RedisObservation};
use crate::simulation::recorder;

/// The bounds of the time after which a worker gives up waiting.
const MIN_WAIT_NANOS: u64 = 20_000_000;
const MAX_WAIT_NANOS: u64 = 1_000_000_000;

/// [`LinkUpdate::Open`] names the entry after which the link begins. The leader takes an index beyond its log to
/// mean its last applied entry.
const FROM_NOW: Index = Index(u64::MAX);

/// A wait in progress. It is in `SimClient::list_wait` from [`SimClient::wait_if_blocked`] to [`SimClient::finish_wait`].
#[derive(Debug)]
pub(super) struct ListWait {
    /// What the worker registers with the leader: the keys, and the ticket by which a wake-up names it.
    waiter: Waiter,
    mailbox: Bytes,
    /// The id of the request that opens the link. Ids rise, so a reply with a lower one isn't about this link.
    open_request_id: u64,
    state: WaitState,
}

/// How far the exchange at the top of this file has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WaitState {
    /// The request that opens the link has no answer yet.
    Opening,
    /// The request that registers the waiter has no answer yet.
    Registering,
    /// The leader knows the waiter, and must wake it when its mailbox gets an element.
    Registered,
}

impl ListWait {
    /// Takes a heartbeat, which says that the leader has applied the entry `applied_index`. If the leader knows the
    /// waiter and hasn't woken it, the mailbox must be empty after that entry. This records that claim.
    fn record_heartbeat(&self, applied_index: Index, batches: &mut BatchHistory) {
        if self.state == WaitState::Registered {
            batches.record(applied_index, RedisObservation::NotWoken(self.mailbox.clone()));
        }
    }
}

impl SimClient {
    /// Begins to wait if a command of an answered batch has blocked. The entry `executed_at` has executed the
    /// batch, with these outcomes. `now` is in nanoseconds.
    pub(super) fn wait_if_blocked(
        &mut self,
        now: u64,
        executed_at: Index,
        outcomes: &[CallOutcome],
        batches: &mut BatchHistory,
    ) {
        let Some((position, wait)) = first_blocked(outcomes) else { return };
        let Some(mailbox) = wait.keys.last().cloned() else { return };
        let waiter = Waiter {
            // The leader wakes the waiters for a key in the order of their tickets.
            ticket: WaitTicket(executed_at, position),
            condition: WakeCondition::List,
            attempt_index: executed_at,
            keys: wait.keys.clone(),
        };
        // From now on, other workers push to the mailbox.
        batches.mailboxes.push(mailbox.clone());

        let open_request_id = self.send_update(&LinkUpdate::Open(FROM_NOW));
        self.list_wait =
            Some(ListWait { waiter, mailbox, open_request_id, state: WaitState::Opening });

        // This replaces the usual pause between two requests. It also ends a wait whose connection has broken.
        let wait_nanos = self.worker().rng.log_uniform(MIN_WAIT_NANOS, MAX_WAIT_NANOS);
        self.timer.set(now + wait_nanos);
    }

    /// Ends the wait, if there is one, and plans to pop from its keys. The client calls this whenever its alarm
    /// goes off, before it draws the next request.
    pub(super) fn finish_wait(&mut self, batches: &mut BatchHistory) {
        let Some(ListWait { waiter, mailbox, .. }) = self.list_wait.take() else { return };
        batches.mailboxes.retain(|other| *other != mailbox);
        // Dropping the connection closes the link, so the leader forgets the waiter.
        self.connection = None;
        let pop = |key| Call::single(Database::default(), vec![Bytes::from("LPOP"), key]);
        self.plan_calls(waiter.keys.into_iter().map(pop));
    }

    /// Takes a reply that arrives while the client has no ordinary request in flight. Unless the reply is about
    /// the link of the present wait, it is ignored.
    pub(super) fn handle_link_reply(&mut self, now: u64, reply: Reply, batches: &mut BatchHistory) {
        let Some(wait) = &mut self.list_wait else { return };
        if reply.id < wait.open_request_id {
            return;
        }
        match reply.body {
            ReplyBody::Answer { .. } if reply.id == wait.open_request_id => {
                wait.state = WaitState::Registering;
                let registration =
                    LinkUpdate::Change(vec![InterestChange::Wait(wait.waiter.clone())]);
                self.send_update(&registration);
            }
            // The only other request on the link is the registration.
            ReplyBody::Answer { .. } => wait.state = WaitState::Registered,
            ReplyBody::Events { through, events } => {
                match LinkNotification::decode_all(&events).as_deref() {
                    Ok([]) => wait.record_heartbeat(through, batches),
                    Ok([LinkNotification::Wake(ticket)]) if *ticket == wait.waiter.ticket => {
                        recorder::mark("world", "a worker is woken");
                        self.finish_wait_early(now, batches);
                    }
                    unexpected => {
                        // This is a finding, which ends the world.
                        self.violation = Some(format!("a waiting worker is told {unexpected:?}"));
                        self.finish_wait_early(now, batches);
                    }
                }
            }
            // The node has refused or ended the link, usually because it doesn't lead any more.
            _ => self.finish_wait_early(now, batches),
        }
    }

    /// Ends the wait before its time, and makes the worker draw its next request at once.
    fn finish_wait_early(&mut self, now: u64, batches: &mut BatchHistory) {
        self.finish_wait(batches);
        self.timer.set(now);
    }

    /// Sends an update on the client's connection, `self.connection`, and returns the id of that request. If the
    /// connection is broken, the update is lost, and the worker waits for its alarm.
    fn send_update(&mut self, update: &LinkUpdate) -> u64 {
        self.request_id += 1;
        let request_id = self.request_id;
        let Some(connection) = &mut self.connection else { return request_id };
        // On the wire, an update travels as the query of a scan.
        let query = update.encode().into();
        let body = RequestBody::Scan { consistency: Consistency::Lease, query };
        let timeout = Duration::from_nanos(MAX_WAIT_NANOS);
        connection.channel.queue_request(request_id, timeout, body);
        let error = connection.flush();
        if error.is_some() {
            self.connection = None;
        }
        request_id
    }
}

/// The first call of a batch that has blocked: its position in the batch, and what it waits for.
fn first_blocked(outcomes: &[CallOutcome]) -> Option<(u32, &WaitCondition)> {
    outcomes.iter().zip(0..).find_map(|(outcome, position)| match outcome {
        CallOutcome::Wait(wait) => Some((position, wait)),
        CallOutcome::Reply(_) => None,
    })
}
