//! The leader's end of the link to a gate. A link is a request that never completes, so that the
//! leader can keep streaming replies to it.
//!
//! ```text
//! gate                                   leader
//!   |--- LinkUpdate::Open ------------------>|   names the last entry whose messages the gate has
//!   |--- LinkUpdate::Restore --------------->|   repeats what the previous leader knew
//!   |--- LinkUpdate::Change ---------------->|   a client blocks, subscribes or leaves
//!   |<-- notifications, as replies to Open --|   messages, changed keys, wake-ups, rejections
//! ```
//!
//! Each *update* is a separate request, and the gate waits for its response before it sends the
//! next. Messages aren't queued: a link is a cursor into the history of applied entries.
//!
//! When the leader wakes a client that is blocked on a list, it reserves one element for that
//! client, so that the same element wakes no other client. This reservation is a *claim*, and
//! [`waiters`](super::waiters) tracks it. The gate releases the claim with an update after it has
//! retried the client's command. If the claim expires instead, the gate is probably stuck. Its
//! clients then get no claims until its next update, so that they can't delay the clients of other
//! gates.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use raft_commands::redis::link::{InterestChange, LinkNotification, Topic, Waiter};
use raft_model::Index;
use raft_server::driver::{ClientId, Clients, Requester};
use raft_state::kv::{AccessRight, KeyRange};
use raft_wire::{Reply, ReplyBody};

use super::HubContext;
use super::notifications::{EncodedNotifications, encode_batch};
use super::topics::SubscribedTopics;
use crate::history::AppliedBatch;

#[derive(Debug)]
pub(super) struct GateLink {
    /// The gate's connection.
    pub(super) client: ClientId,
    /// The id of the request that opened the link. All notifications are replies to this request.
    pub(super) open_request_id: u64,
    /// The gate's user; `None` if permissions aren't checked.
    pub(super) requester: Option<Arc<Requester>>,
    /// The subscriptions of the gate's clients.
    pub(super) topics: SubscribedTopics,
    /// The cursor: all messages up to this entry have been sent.
    delivered_through: Index,
    /// Whether the gate is still restoring its subscriptions. The cursor doesn't advance meanwhile,
    /// since it would skip their messages.
    is_restoring: bool,
    pending_update: Option<PendingUpdate>,
    /// Whether the link is in the work queue of the hub.
    is_scheduled: bool,
    /// Whether a claim has expired since the gate's last update.
    is_unresponsive: bool,
}

/// An update that hasn't been acknowledged yet.
#[derive(Debug)]
pub(super) struct PendingUpdate {
    pub(super) request_id: u64,
    pub(super) changes: Vec<InterestChange>,
    /// The update is due when the cursor has reached this entry.
    due_after: Index,
}

impl GateLink {
    pub(super) fn new(
        client: ClientId,
        open_request_id: u64,
        requester: Option<Arc<Requester>>,
        delivered_through: Index,
    ) -> GateLink {
        GateLink {
            client,
            open_request_id,
            requester,
            topics: SubscribedTopics::default(),
            delivered_through,
            is_restoring: true,
            pending_update: None,
            is_scheduled: false,
            is_unresponsive: false,
        }
    }

    /// Adds the link to the hub's queue, unless it is there already.
    pub(super) fn schedule(&mut self, queue: &mut VecDeque<ClientId>) {
        if !self.is_scheduled {
            self.is_scheduled = true;
            queue.push_back(self.client);
        }
    }

    /// Records that the hub has removed the link from its queue.
    pub(super) const fn on_dequeued(&mut self) {
        self.is_scheduled = false;
    }

    pub(super) const fn on_claim_expired(&mut self) {
        self.is_unresponsive = true;
    }

    /// Whether elements are reserved for the woken clients of this gate.
    pub(super) const fn can_hold_claims(&self) -> bool {
        !self.is_unresponsive
    }
}

/// Updates, from the gate to the leader.
impl GateLink {
    pub(super) const fn has_pending_update(&self) -> bool {
        self.pending_update.is_some()
    }

    /// Stores an update until it is due. `last_applied` is the applied index when the update
    /// arrived.
    pub(super) fn queue_update(
        &mut self,
        request_id: u64,
        changes: Vec<InterestChange>,
        last_applied: Index,
    ) {
        // A subscription change must take effect in order with the messages. Waiter changes don't
        // have to wait for earlier messages.
        let has_subscription_change =
            changes.iter().any(|change| matches!(change, InterestChange::Subscribers(..)));
        let due_after =
            if self.is_restoring || has_subscription_change { last_applied } else { Index::ZERO };
        self.pending_update = Some(PendingUpdate { request_id, changes, due_after });
        self.is_unresponsive = false;
    }

    pub(super) fn is_update_due(&self) -> bool {
        self.pending_update
            .as_ref()
            .is_some_and(|update| self.delivered_through >= update.due_after)
    }

    pub(super) const fn take_update(&mut self) -> Option<PendingUpdate> {
        self.pending_update.take()
    }

    pub(super) const fn finish_restoring(&mut self) {
        self.is_restoring = false;
    }
}

/// Notifications, from the leader to the gate.
impl GateLink {
    /// Whether there are entries whose messages can be sent now.
    pub(super) fn is_lagging(&self, last_applied: Index) -> bool {
        !self.is_restoring && self.delivered_through < last_applied
    }

    /// Advances the cursor past `batch` if the batch is next in line and has nothing for this gate.
    /// Returns whether the batch was skipped.
    pub(super) fn try_skip_batch(&mut self, batch: &AppliedBatch, has_messages: bool) -> bool {
        let may_get_messages = has_messages && !self.topics.is_empty();
        let may_get_notifications =
            may_get_messages || self.is_restoring || self.topics.has_key_tracking();
        if may_get_notifications || self.delivered_through.next() != batch.first_index() {
            return false;
        }
        self.delivered_through = batch.last_index();
        true
    }

    /// Sends at most one reply, and advances the cursor. Returns the cost in steps.
    pub(super) fn send_messages(&mut self, context: &mut HubContext<'_>) -> usize {
        if self.topics.is_empty() {
            self.delivered_through = context.history.last_index();
            return 1;
        }
        let next_index = self.delivered_through.next();
        let Some(batch) = context.history.batch_containing(next_index) else {
            // The entry has been evicted from the history.
            self.delivered_through = context.history.last_index();
            self.send_notification(&LinkNotification::Gap, context.clients);
            return 1;
        };
        let EncodedNotifications { payload, through, steps } =
            encode_batch(self, batch, self.delivered_through, context.keyspace_flags_after(batch));
        self.delivered_through = through;
        // A gate with client-side caching only responds to a write once this link has reported the
        // write's entry, so it also needs empty replies.
        if !payload.is_empty() || self.topics.has_key_tracking() {
            self.send_encoded(payload, context.clients);
        }
        steps
    }

    /// Sends a reply without notifications, which shows that the leader is alive and reports the
    /// cursor.
    pub(super) fn send_heartbeat(&self, clients: &mut Clients) {
        self.send_encoded(Vec::new(), clients);
    }

    pub(super) fn send_notification(&self, notification: &LinkNotification, clients: &mut Clients) {
        let mut encoded = Vec::new();
        notification.encode(&mut encoded);
        self.send_encoded(encoded, clients);
    }

    /// Sends one reply with these encoded notifications and the cursor.
    pub(super) fn send_encoded(&self, encoded: Vec<u8>, clients: &mut Clients) {
        let body =
            ReplyBody::Events { through: self.delivered_through, events: Bytes::from(encoded) };
        clients.send_stream_reply(self.client, |out| {
            Reply { id: self.open_request_id, body }.encode(out)
        });
    }
}

/// The permissions of the gate's user.
impl GateLink {
    pub(super) fn can_wait(&self, waiter: &Waiter) -> bool {
        waiter.keys.iter().all(|key| self.can_read_key(key))
    }

    pub(super) fn can_read_key(&self, key: &[u8]) -> bool {
        self.requester
            .as_ref()
            .is_none_or(|requester| requester.permits_key(AccessRight::Read, key))
    }

    pub(super) fn can_subscribe(&self, topic: &Topic) -> bool {
        let Some(requester) = &self.requester else { return true };
        match topic.pattern_prefix() {
            // Permission is checked for each key when the key changes.
            _ if topic.kind.is_tracking() => true,
            // A pattern needs read permission for all channels that it could match.
            Some(prefix) => {
                requester.check_range(AccessRight::Read, &KeyRange::prefix(prefix)).is_ok()
            }
            None => requester.permits_key(AccessRight::Read, &topic.name),
        }
    }
}
