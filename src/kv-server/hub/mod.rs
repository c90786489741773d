//! The notification *hub*: the leader's side of Redis blocking commands, pub/sub and client
//! tracking.
//!
//! Each gate keeps one [link] to the leader: a long-lived stream for which it registers its blocked
//! clients ([`waiters`]) and its subscriptions ([`topics`]). The hub notifies the gate when to wake
//! a client, and forwards published messages and changed keys ([`notifications`]).
//!
//! None of this state is in the log, and messages are never queued. A link is a position in the
//! [`ChangeHistory`] of recently applied entries, which every node has, so after a leader change a
//! gate resumes where it left off.
//!
//! The lifecycle of a link:
//!
//! 1. The gate *opens* the link, and names the last entry whose messages it has received.
//! 2. The gate *restores* the waiters and subscriptions that it had at the previous leader.
//!    Messages are held back meanwhile.
//! 3. From its first regular update on, the link follows the history. Whenever it may have work, it
//!    is *scheduled*, and [`NotificationHub::process_pending`] serves it.
//! 4. The link is *closed* when its connection closes, this node loses leadership, or its user's
//!    permissions change. Its waiters and subscriptions are then removed incrementally.
//!
//! The hub runs on the event loop, so its work is split into small units, each of which returns its
//! cost in *steps*.

mod link;
mod notifications;
mod subscribers;
#[cfg(test)]
mod tests;
mod topics;
mod waiters;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use raft_commands::redis::link::{InterestChange, LinkNotification, LinkRejection, LinkUpdate};
use raft_commands::redis::notifications::NotificationFlags;
use raft_commands::redis::{ClientCounts, Subscriptions};
use raft_model::Time;
use raft_server::driver::{ClientId, Clients, RequestError, Requester};
use raft_state::kv::{ChangeKind, Effect, ExecutedCommand, State};
use raft_wire::start_read_reply;

use self::link::{GateLink, PendingUpdate};
use self::subscribers::SubscriptionTotals;
use self::topics::SubscribedTopics;
use self::waiters::{WaiterId, WaiterRegistry, WakeOutcome};
use super::history::{AppliedBatch, ChangeHistory};

const MAX_LINKS: usize = 1024;

/// The memory limit for the waiters of all links, measured by their `weight` (estimated size in
/// bytes).
const MAX_WAITER_WEIGHT: usize = 64 << 20;

/// The work budget of one event loop iteration, about 2 ms. A step is about one lookup. The last
/// unit of work may overshoot the budget.
const STEPS_PER_ITERATION: usize = 8192;

/// Applying one change of a gate's update (a waiter or a subscription) costs
/// `weight / WEIGHT_PER_STEP` steps.
const WEIGHT_PER_STEP: usize = 64;

/// The cost of removing one subscription.
const UNSUBSCRIBE_STEPS: usize = 4;

/// How many heartbeats the leader sends on each link per election timeout.
const HEARTBEATS_PER_ELECTION_TIMEOUT: u32 = 4;

/// After this many election timeouts of silence, a gate looks for a new leader.
const MAX_SILENT_ELECTION_TIMEOUTS: u128 = 2;

#[derive(Debug, Default)]
pub(super) struct NotificationHub {
    /// The open links, keyed by the gate's connection.
    links: BTreeMap<ClientId, GateLink>,
    /// The links that may have work, in the order in which they are served. May still contain
    /// closed links.
    scheduled: VecDeque<ClientId>,
    /// The closed links whose waiters and subscriptions have yet to be removed.
    closed_links: Vec<(ClientId, SubscribedTopics)>,
    waiters: WaiterRegistry,
    subscribers: SubscriptionTotals,
    next_heartbeat_at: Time,
    /// The unspent part of [`STEPS_PER_ITERATION`].
    remaining_steps: usize,
}

/// The parts of the node that the hub uses.
pub(super) struct HubContext<'a> {
    pub(super) now: Time,
    pub(super) clients: &'a mut Clients,
    pub(super) state: &'a State,
    pub(super) history: &'a ChangeHistory,
    pub(super) election_timeout: Duration,
}

/// The entry points that the node calls.
impl NotificationHub {
    /// Returns the number of subscribers per topic, and the number of clients waiting for an
    /// element per key.
    pub(super) fn client_counts(&self) -> (Subscriptions, ClientCounts) {
        (self.subscribers.counts.clone(), self.waiters.demand_by_key.clone())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.links.is_empty() && self.closed_links.is_empty()
    }

    /// Handles an update from a gate. The caller has checked that this node is the leader.
    /// `requester` is the gate's user, or `None` if permissions aren't checked.
    pub(super) fn handle_update(
        &mut self,
        context: &mut HubContext<'_>,
        (client, request_id): (ClientId, u64),
        update: LinkUpdate,
        requester: Option<Arc<Requester>>,
    ) {
        let completes_restore = matches!(update, LinkUpdate::Change(_));
        match (update, self.links.get_mut(&client)) {
            (LinkUpdate::Open(delivered_through), None) => {
                // A gate without a position yet sends a future index.
                let delivered_through = delivered_through.min(context.history.last_index());
                self.open_link(
                    context,
                    GateLink::new(client, request_id, requester, delivered_through),
                );
            }
            (LinkUpdate::Restore(changes) | LinkUpdate::Change(changes), Some(link))
                if !link.has_pending_update() =>
            {
                link.queue_update(request_id, changes, context.history.last_index());
                if completes_restore {
                    link.finish_restoring();
                }
                link.requester = requester;
                link.schedule(&mut self.scheduled);
            }
            _ => context.clients.reject(client, request_id, &RequestError::LinkOutOfOrder),
        }
    }

    fn open_link(&mut self, context: &mut HubContext<'_>, link: GateLink) {
        let is_full = self.links.len() + self.closed_links.len() >= MAX_LINKS;
        // Cleaning up the client's previous link would also remove the waiters of the new link.
        let is_cleaning_up = self.closed_links.iter().any(|(client, _)| *client == link.client);
        if is_full || is_cleaning_up {
            context.clients.reject(link.client, link.open_request_id, &RequestError::Busy);
            return;
        }
        context.acknowledge(link.client, link.open_request_id);
        self.links.insert(link.client, link);
    }

    /// Processes the batch of entries that was just added to the history.
    pub(super) fn on_applied(&mut self, context: &mut HubContext<'_>) {
        if self.links.is_empty() {
            return;
        }
        let Some(batch) = context.history.latest_batch() else { return };
        let has_published = self.process_effects(batch);
        let may_emit_keyspace_events =
            !batch.keyspace_flags.is_off() || !context.keyspace_flags_after(batch).is_off();
        let has_messages = has_published || may_emit_keyspace_events;
        // A key can also disappear without a Redis command's effect: when it expires, or when a
        // non-Redis client deletes it.
        if self.waiters.wakes_on_deletion() {
            for change in batch.changes_from(batch.first_index()) {
                if change.kind != ChangeKind::ExpiryChanged {
                    self.waiters.mark_changed(change.key);
                }
            }
        }
        for link in self.links.values_mut() {
            if !link.try_skip_batch(batch, has_messages) {
                link.schedule(&mut self.scheduled);
            }
        }
        // Process the batch now, since a small history may evict it soon.
        self.process_pending(context);
    }

    /// Marks the keys that the batch's Redis commands changed, so that their waiters are checked.
    /// Returns whether any of the commands published a message.
    fn process_effects(&mut self, batch: &AppliedBatch) -> bool {
        let mut has_published = false;
        let mut previous_key: &[u8] = &[];
        let effects = batch
            .entries()
            .filter_map(ExecutedCommand::from_entry)
            .flat_map(|executed| executed.effects());
        for (key, effect) in effects {
            if matches!(effect, Effect::Publish(_)) {
                has_published = true;
            } else if !self.waiters.is_empty() && key != previous_key {
                // A command often has many effects on one key, and one lookup is enough for them.
                previous_key = key;
                self.waiters.mark_changed(key);
            }
        }
        has_published
    }

    /// Refills the budget at the start of an event loop iteration, and sends heartbeats if they are
    /// due.
    pub(super) fn tick(&mut self, context: &mut HubContext<'_>) {
        self.remaining_steps = STEPS_PER_ITERATION;
        if context.now < self.next_heartbeat_at {
            return;
        }
        self.next_heartbeat_at =
            context.now + context.election_timeout / HEARTBEATS_PER_ELECTION_TIMEOUT;
        for link in self.links.values() {
            if context.clients.can_stream(link.client) {
                link.send_heartbeat(context.clients);
            }
        }
    }

    /// Processes pending work until this iteration's budget is used up. Returns whether any work
    /// was done.
    pub(super) fn process_pending(&mut self, context: &mut HubContext<'_>) -> bool {
        let steps_before = self.remaining_steps;
        while self.remaining_steps > 0 && self.has_work(context.now) {
            // Do one unit of each kind of work, so that no kind starves the others.
            let mut steps = self.serve_next_link(context);
            steps += self.clean_up_next();
            steps += self.wake_next(context);
            self.remaining_steps = self.remaining_steps.saturating_sub(steps);
        }
        self.remaining_steps < steps_before
    }

    fn has_work(&self, now: Time) -> bool {
        !self.scheduled.is_empty()
            || !self.closed_links.is_empty()
            || self.waiters.has_work()
            || self.waiters.expired_claim_holder(now).is_some()
    }

    /// Returns when the hub next needs to run.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        let work_deadline = self.has_work(now).then_some(now);
        let heartbeat_deadline = (!self.links.is_empty()).then_some(self.next_heartbeat_at);
        [work_deadline, heartbeat_deadline, self.waiters.deadline()].into_iter().flatten().min()
    }

    /// Schedules the client's link, if any, because its connection may accept replies again.
    pub(super) fn resume_client(&mut self, client: ClientId) {
        if let Some(link) = self.links.get_mut(&client) {
            link.schedule(&mut self.scheduled);
        }
    }

    /// Closes the links whose users' permissions have changed. Their gates then register everything
    /// again.
    pub(super) fn reauthorize_links(&mut self, clients: &mut Clients, state: &State) {
        let mut stale_links = Vec::new();
        for link in self.links.values() {
            let requester = clients.requester(link.client, state.permissions());
            if link.requester != Some(requester) {
                stale_links.push(link.client);
            }
        }
        for client in stale_links {
            self.close_link(client, clients, &RequestError::RightsChanged);
        }
    }

    /// Closes all links and resets the hub. Returns the old hub, so that the caller can drop it on
    /// another thread.
    pub(super) fn close_all_links(
        &mut self,
        clients: &mut Clients,
        rejection: &RequestError,
    ) -> NotificationHub {
        while let Some((client, _)) = self.links.first_key_value() {
            self.close_link(*client, clients, rejection);
        }
        mem::take(self)
    }

    /// Closes the client's link, if it has one.
    pub(super) fn close_link(
        &mut self,
        client: ClientId,
        clients: &mut Clients,
        rejection: &RequestError,
    ) {
        let Some(mut link) = self.links.remove(&client) else { return };
        clients.close_stream(client, link.open_request_id, rejection);
        if let Some(update) = link.take_update() {
            clients.reject(client, update.request_id, rejection);
        }
        self.closed_links.push((client, link.topics));
    }
}

/// The units of work. Each returns its cost in steps, which is 0 or 1 if there was nothing to do.
impl NotificationHub {
    /// Sends some messages on the next scheduled link, or applies the link's pending update if that
    /// is due.
    fn serve_next_link(&mut self, context: &mut HubContext<'_>) -> usize {
        let Some(client) = self.scheduled.pop_front() else { return 0 };
        let Some(link) = self.links.get_mut(&client) else { return 1 };
        link.on_dequeued();
        let is_lagging = link.is_lagging(context.history.last_index());
        if is_lagging && !link.is_update_due() {
            // The link is resumed once its connection accepts replies again.
            if !context.clients.can_stream(client) {
                return 1;
            }
            let steps = link.send_messages(context);
            link.schedule(&mut self.scheduled);
            return steps;
        }

        let Some(update) = link.take_update() else { return 1 };
        if is_lagging {
            // The link's messages continue after the update.
            link.schedule(&mut self.scheduled);
        }
        self.apply_update(context, client, update)
    }

    /// Applies the changes in an update, notifies the gate of any rejected changes, and
    /// acknowledges the update.
    fn apply_update(
        &mut self,
        context: &mut HubContext<'_>,
        client: ClientId,
        update: PendingUpdate,
    ) -> usize {
        let PendingUpdate { request_id, changes, .. } = update;
        let mut rejections = Vec::new();
        let mut steps = 1;
        for change in changes {
            steps += change.weight() / WEIGHT_PER_STEP;
            if let Err(rejection) = self.apply_change(client, change) {
                rejection.encode(&mut rejections);
            }
        }
        self.links[&client].send_encoded(rejections, context.clients);
        context.acknowledge(client, request_id);
        steps
    }

    /// Applies one change from an update. On failure, returns the rejection to send to the gate.
    fn apply_change(
        &mut self,
        client: ClientId,
        change: InterestChange,
    ) -> Result<(), LinkNotification> {
        let Some(link) = self.links.get_mut(&client) else { return Ok(()) };
        match change {
            InterestChange::CancelWait(ticket) => {
                self.waiters.remove(WaiterId { link: client, ticket });
            }
            InterestChange::Wait(waiter) => {
                // If a woken client waits again, this releases its claim.
                self.waiters.remove(WaiterId { link: client, ticket: waiter.ticket });
                if !link.can_wait(&waiter) {
                    return Err(LinkNotification::WaitRejected(
                        waiter.ticket,
                        LinkRejection::PermissionDenied,
                    ));
                }
                if self.waiters.weight() + waiter.weight() > MAX_WAITER_WEIGHT {
                    return Err(LinkNotification::WaitRejected(waiter.ticket, LinkRejection::Full));
                }
                self.waiters.insert(client, waiter);
            }
            InterestChange::Subscribers(topic, count) => {
                let is_new = count > 0 && link.topics.subscriber_count(&topic) == 0;
                if is_new && !link.can_subscribe(&topic) {
                    return Err(LinkNotification::TopicRejected(
                        topic,
                        LinkRejection::PermissionDenied,
                    ));
                }
                if is_new && !self.subscribers.has_capacity_for(&topic) {
                    return Err(LinkNotification::TopicRejected(topic, LinkRejection::Full));
                }
                let old_count = link.topics.set_subscriber_count(&topic, count);
                self.subscribers.update_count(&topic, old_count, count);
            }
        }
        Ok(())
    }

    /// Removes one waiter or subscription of a closed link.
    fn clean_up_next(&mut self) -> usize {
        let Some((client, topics)) = self.closed_links.last_mut() else { return 0 };
        if let Some(waiter_id) = self.waiters.first_for_link(*client) {
            return self.waiters.remove(waiter_id);
        }
        if let Some(topic) = topics.first_topic() {
            let old_count = topics.set_subscriber_count(&topic, 0);
            self.subscribers.update_count(&topic, old_count, 0);
        } else {
            self.closed_links.pop();
        }
        UNSUBSCRIBE_STEPS
    }

    /// Releases an expired claim, or wakes a waiter whose key is ready.
    fn wake_next(&mut self, context: &mut HubContext<'_>) -> usize {
        if let Some(waiter_id) = self.waiters.expired_claim_holder(context.now) {
            if let Some(link) = self.links.get_mut(&waiter_id.link) {
                link.on_claim_expired();
            }
            return self.waiters.remove(waiter_id);
        }
        let WakeOutcome { woken, steps } = self.waiters.wake_next(context.state, context.now);
        let Some(waiter_id) = woken else { return steps };
        let link = self.links.get(&waiter_id.link);
        if let Some(link) = link {
            link.send_notification(&LinkNotification::Wake(waiter_id.ticket), context.clients);
        }
        // Don't reserve an element for a gate that probably won't fetch it.
        if !link.is_some_and(GateLink::can_hold_claims) {
            self.waiters.remove(waiter_id);
        }
        steps
    }
}

impl HubContext<'_> {
    /// Returns the keyspace notification setting that was in effect after `batch`.
    fn keyspace_flags_after(&self, batch: &AppliedBatch) -> NotificationFlags {
        match self.history.batch_containing(batch.last_index().next()) {
            Some(next) => next.keyspace_flags,
            None => NotificationFlags::from_store(self.state.live_view().store),
        }
    }

    /// Acknowledges an update. The response holds the milliseconds of silence after which the gate
    /// should look for a new leader.
    fn acknowledge(&mut self, client: ClientId, request_id: u64) {
        let max_silence_ms = MAX_SILENT_ELECTION_TIMEOUTS * self.election_timeout.as_millis();
        let max_silence_ms = u32::try_from(max_silence_ms).unwrap_or(u32::MAX);
        let index = self.history.last_index();
        let log_time = self.state.log_time();
        self.clients.reply(client, |out| {
            let frame = start_read_reply(request_id, index, log_time, Some(Duration::ZERO), out);
            out.extend_from_slice(&max_silence_ms.to_le_bytes());
            frame.finish(out);
        });
    }
}
