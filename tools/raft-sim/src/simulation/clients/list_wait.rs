//! Waits for a list element after a `BLPOP` has blocked. A worker does what the gate does for a
//! blocked client. It turns its connection into a *link*, on which the leader pushes notifications,
//! and registers a waiter on that link:
//!
//! ```text
//! worker                                    leader   the worker's state afterwards
//!   |--- LinkUpdate::Open ------------------->|      Opening
//!   |<-- response ----------------------------|
//!   |--- LinkUpdate::Change, with a waiter -->|      Registering
//!   |<-- response ----------------------------|      Registered
//!   |<-- Events without notifications --------|      Registered (any number of heartbeats)
//!   |<-- Events with LinkNotification::Wake --|      the wait ends
//! ```
//!
//! The wait also ends if the node rejects or closes the link, or when the worker's timer fires. In
//! each case the worker closes the connection, and its next write batch pops from the keys that it
//! waited for. It sends no other request while it waits.
//!
//! The purpose is to detect lost wake-ups. The last key of the `BLPOP` is the worker's *mailbox*: a
//! uniquely named list that other workers push to, but that no other client ever waits for. So if
//! the mailbox has an element and the leader sends a heartbeat instead of waking this worker, the
//! check at the end of the run fails.

use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::{
    InterestChange, LinkNotification, LinkUpdate, WaitTicket, Waiter, WakeCondition,
};
use raft_commands::redis::{Call, CallOutcome, Database, WaitCondition};
use raft_model::Index;
use raft_wire::{Consistency, Reply, ReplyBody, RequestBody};

use super::SimClient;
use crate::check::redis_batches::{RedisBatchHistory, RedisObservation};
use crate::simulation::report::recorder;

/// The bounds of the wait timeout.
const MIN_WAIT_NANOS: u64 = 20_000_000;
const MAX_WAIT_NANOS: u64 = 1_000_000_000;

/// [`LinkUpdate::Open`] carries the index after which the link starts. The leader interprets an
/// index beyond its log as its last applied index.
const FROM_NOW: Index = Index(u64::MAX);

/// A wait in progress. The client holds it from [`SimClient::wait_if_blocked`] until
/// [`SimClient::finish_list_wait`].
#[derive(Debug)]
pub(super) struct ListWait {
    /// The registration that is sent to the leader: the keys, and the ticket that identifies the
    /// waiter in a wake-up.
    waiter: Waiter,
    mailbox: Bytes,
    /// The id of the request that opens the link. Ids increase, so a reply with a lower id doesn't
    /// belong to this link.
    open_request_id: u64,
    state: WaitState,
}

/// The progress of the exchange shown in the module documentation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WaitState {
    /// Waiting for the response to the request that opens the link.
    Opening,
    /// Waiting for the response to the request that registers the waiter.
    Registering,
    /// The leader has registered the waiter, and must wake it when its mailbox gets an element.
    Registered,
}

impl ListWait {
    /// Records what a heartbeat implies: if the leader has registered the waiter and hasn't woken
    /// it, the mailbox must be empty at `applied_index`.
    fn record_heartbeat(&self, applied_index: Index, history: &mut RedisBatchHistory) {
        if self.state == WaitState::Registered {
            history.record(applied_index, RedisObservation::NotWoken(self.mailbox.clone()));
        }
    }
}

impl SimClient {
    /// Starts a wait if a command has blocked in the batch that was executed at index
    /// `executed_at`. `now` is in nanoseconds.
    pub(super) fn wait_if_blocked(
        &mut self,
        now: u64,
        executed_at: Index,
        outcomes: &[CallOutcome],
        history: &mut RedisBatchHistory,
    ) {
        let Some((position, condition)) = first_blocked(outcomes) else { return };
        let Some(mailbox) = condition.keys.last().cloned() else { return };
        let waiter = Waiter {
            // The leader wakes the waiters for a key in the order of their tickets.
            ticket: WaitTicket(executed_at, position),
            condition: WakeCondition::List,
            attempt_index: executed_at,
            keys: condition.keys.clone(),
        };
        // From now on, other workers push to the mailbox.
        history.mailboxes.push(mailbox.clone());

        let open_request_id = self.send_link_update(&LinkUpdate::Open(FROM_NOW));
        self.list_wait =
            Some(ListWait { waiter, mailbox, open_request_id, state: WaitState::Opening });

        // This timeout replaces the usual think time between requests. It also ends a wait whose
        // connection has broken.
        let wait_nanos = self.worker_mut().rng.log_uniform(MIN_WAIT_NANOS, MAX_WAIT_NANOS);
        self.timer.set(now + wait_nanos);
    }

    /// Finishes the current wait, if any, and plans a pop from each of its keys. The client calls
    /// this whenever its timer fires, before it generates the next request.
    pub(super) fn finish_list_wait(&mut self, history: &mut RedisBatchHistory) {
        let Some(ListWait { waiter, mailbox, .. }) = self.list_wait.take() else { return };
        history.mailboxes.retain(|other| *other != mailbox);
        // Dropping the connection closes the link, so the leader removes the waiter.
        self.connection = None;
        let pop = |key| Call::single(Database::default(), vec![Bytes::from("LPOP"), key]);
        self.plan_calls(waiter.keys.into_iter().map(pop));
    }

    /// Handles a reply that arrives while no regular request is in flight. Replies that don't
    /// belong to the current wait's link are ignored.
    pub(super) fn handle_link_reply(
        &mut self,
        now: u64,
        reply: Reply,
        history: &mut RedisBatchHistory,
    ) {
        let Some(wait) = &mut self.list_wait else { return };
        if reply.id < wait.open_request_id {
            return;
        }
        match reply.body {
            ReplyBody::Answer { .. } if reply.id == wait.open_request_id => {
                wait.state = WaitState::Registering;
                let registration =
                    LinkUpdate::Change(vec![InterestChange::Wait(wait.waiter.clone())]);
                self.send_link_update(&registration);
            }
            // The only other request on the link is the registration.
            ReplyBody::Answer { .. } => wait.state = WaitState::Registered,
            ReplyBody::Events { through, events } => {
                match LinkNotification::decode_all(&events).as_deref() {
                    Ok([]) => wait.record_heartbeat(through, history),
                    Ok([LinkNotification::Wake(ticket)]) if *ticket == wait.waiter.ticket => {
                        // Count this case for coverage; see markers.rs.
                        recorder::mark("world", "a worker is woken");
                        self.finish_list_wait_early(now, history);
                    }
                    unexpected => {
                        self.violation = Some(format!(
                            "a waiting worker received unexpected notifications: {unexpected:?}"
                        ));
                        self.finish_list_wait_early(now, history);
                    }
                }
            }
            // The node has rejected or closed the link, usually because it is no longer the leader.
            _ => self.finish_list_wait_early(now, history),
        }
    }

    /// Finishes the wait before its timeout, and schedules the worker's next request immediately.
    fn finish_list_wait_early(&mut self, now: u64, history: &mut RedisBatchHistory) {
        self.finish_list_wait(history);
        self.timer.set(now);
    }

    /// Sends an update on the client's connection, and returns the request id. If the connection is
    /// broken, the update is lost and the wait times out.
    fn send_link_update(&mut self, update: &LinkUpdate) -> u64 {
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

/// Returns the position of the first blocked call in a batch, and what that call waits for.
fn first_blocked(outcomes: &[CallOutcome]) -> Option<(u32, &WaitCondition)> {
    outcomes.iter().zip(0..).find_map(|(outcome, position)| match outcome {
        CallOutcome::Wait(wait) => Some((position, wait)),
        CallOutcome::Reply(_) | CallOutcome::Skipped => None,
    })
}
