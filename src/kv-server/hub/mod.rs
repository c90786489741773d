//! The leader's side of Redis' blocking commands, pub/sub and client tracking.
//!
//! Each gate keeps one [link] to the leader, over which it reports its blocked clients
//! ([`waiters`]) and its subscriptions ([`topics`]). The hub tells the gate when to wake a client,
//! and passes on published messages and changed keys ([`notices`]).
//!
//! Nothing of this is in the log, and no message is queued. A link is a position in the
//! [`ChangeHistory`], which every node has, so a gate continues at the next leader where it left the
//! previous one.
//!
//! The life of a link:
//!
//! 1. The gate *opens* it, and names the last entry whose messages it has.
//! 2. The gate *restores* the waiters and subscriptions that it had at the previous leader.
//!    Messages wait meanwhile.
//! 3. From its first ordinary update on, the link follows the history. Whenever it may have
//!    something to do, it is *scheduled*, and [`NotificationHub::process_pending`] serves it.
//! 4. It *ends* with its connection, with this node's leadership, or with a change of its user's
//!    rights. Its waiters and subscriptions are then removed one by one.
//!
//! The hub runs on the event loop. So its work is cut into small pieces, each of which returns its
//! cost in *steps*.

mod link;
mod notices;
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

/// The most memory that the waiters of all links may take, as their `weight` estimates it.
const MAX_WAITER_WEIGHT: usize = 64 << 20;

/// The work of one turn, about 2 ms. A step is about one lookup. The last piece of work may exceed
/// this.
const STEPS_PER_ITERATION: usize = 8192;

/// Carrying out a change takes a step for this much of its weight.
const WEIGHT_PER_STEP: usize = 64;

/// The work of removing one subscription.
const UNSUBSCRIBE_STEPS: usize = 4;

/// Each link hears from the leader this often within an election timeout.
const HEARTBEATS_PER_ELECTION_TIMEOUT: u32 = 4;

/// After this many election timeouts of silence, a gate looks for a new leader.
const MAX_SILENT_ELECTION_TIMEOUTS: u128 = 2;

#[derive(Debug, Default)]
pub(super) struct NotificationHub {
    /// The open links, by the connection of their gate.
    links: BTreeMap<ClientId, GateLink>,
    /// The links that may have something to do, in the order in which they are served. A link that
    /// has ended may still be listed.
    scheduled: VecDeque<ClientId>,
    /// The links that have ended, and whose waiters and subscriptions are still to be removed.
    closed_links: Vec<(ClientId, SubscribedTopics)>,
    waiters: WaiterRegistry,
    subscribers: SubscriptionTotals,
    next_heartbeat: Time,
    /// What is left of [`STEPS_PER_ITERATION`].
    remaining_steps: usize,
}

/// What the hub uses of the node.
pub(super) struct HubContext<'a> {
    pub(super) now: Time,
    pub(super) clients: &'a mut Clients,
    pub(super) state: &'a State,
    pub(super) history: &'a ChangeHistory,
    pub(super) election_timeout: Duration,
}

/// What the node calls.
impl NotificationHub {
    /// How many clients subscribe to each topic, and how many wait for an element of each key.
    pub(super) fn client_counts(&self) -> (Subscriptions, ClientCounts) {
        (self.subscribers.counts.clone(), self.waiters.demand_by_key.clone())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.links.is_empty() && self.closed_links.is_empty()
    }

    /// Handles a gate's request. The caller has checked that this node leads. `requester` is the
    /// gate's user, or `None` if permissions aren't checked.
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
                // A gate that has no position yet names a future entry.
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
        // The clean-up of the client's earlier link would remove the waiters of the new one.
        let is_cleaning_up = self.closed_links.iter().any(|(client, _)| *client == link.client);
        if is_full || is_cleaning_up {
            context.clients.reject(link.client, link.open_request_id, &RequestError::Busy);
            return;
        }
        context.acknowledge(link.client, link.open_request_id);
        self.links.insert(link.client, link);
    }

    /// Looks at the batch of entries that the history has just got.
    pub(super) fn on_applied(&mut self, context: &mut HubContext<'_>) {
        if self.links.is_empty() {
            return;
        }
        let Some(batch) = context.history.latest_batch() else { return };
        let has_published = self.process_effects(batch);
        let may_notify =
            !batch.notifications.is_off() || !context.notifications_after(batch).is_off();
        let has_messages = has_published || may_notify;
        // A key can also vanish without an effect: when it expires, or another kind of client
        // deletes it.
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
        // This can't wait, since a short history may not keep the batch.
        self.process_pending(context);
    }

    /// Tells the waiters which keys the Redis commands of a batch have changed. Returns whether any
    /// of these commands has published a message.
    fn process_effects(&mut self, batch: &AppliedBatch) -> bool {
        let mut has_messages = false;
        let mut previous_key: &[u8] = &[];
        let effects = batch
            .entries()
            .filter_map(ExecutedCommand::from_entry)
            .flat_map(|executed| executed.effects());
        for (key, effect) in effects {
            if matches!(effect, Effect::Publish(_)) {
                has_messages = true;
            } else if !self.waiters.is_empty() && key != previous_key {
                // A command often has many effects on one key, and one lookup is enough for them.
                previous_key = key;
                self.waiters.mark_changed(key);
            }
        }
        has_messages
    }

    /// Begins a turn of the event loop, and sends heartbeats if they are due.
    pub(super) fn tick(&mut self, context: &mut HubContext<'_>) {
        self.remaining_steps = STEPS_PER_ITERATION;
        if context.now < self.next_heartbeat {
            return;
        }
        self.next_heartbeat =
            context.now + context.election_timeout / HEARTBEATS_PER_ELECTION_TIMEOUT;
        for link in self.links.values() {
            if context.clients.can_stream(link.client) {
                link.send_heartbeat(context.clients);
            }
        }
    }

    /// Does as much as this turn allows, and returns whether that was anything.
    pub(super) fn process_pending(&mut self, context: &mut HubContext<'_>) -> bool {
        let steps_before = self.remaining_steps;
        while self.remaining_steps > 0 && self.has_work(context.now) {
            // One piece of each kind, so that none starves the others.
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
            || self.waiters.expired_claim(now).is_some()
    }

    /// When the hub needs its next turn.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        let work_deadline = self.has_work(now).then_some(now);
        let heartbeat_deadline = (!self.links.is_empty()).then_some(self.next_heartbeat);
        [work_deadline, heartbeat_deadline, self.waiters.deadline()].into_iter().flatten().min()
    }

    /// Schedules the link of this client, if it has one: its connection may have room again.
    pub(super) fn resume(&mut self, client: ClientId) {
        if let Some(link) = self.links.get_mut(&client) {
            link.schedule(&mut self.scheduled);
        }
    }

    /// Ends the links whose users have other rights now. Their gates then register everything again.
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

    /// Ends all links, and leaves an empty hub. Returns the old one, so that the caller can free it
    /// on another thread.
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

    /// Ends the link of this client, if it has one.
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

/// The pieces of work. Each returns its steps: 0 or 1 if it has found nothing to do.
impl NotificationHub {
    /// Sends some messages to the next scheduled link, or carries out its update if that is due.
    fn serve_next_link(&mut self, context: &mut HubContext<'_>) -> usize {
        let Some(client) = self.scheduled.pop_front() else { return 0 };
        let Some(link) = self.links.get_mut(&client) else { return 1 };
        link.on_dequeued();
        let is_lagging = link.is_lagging(context.history.last_index());
        if is_lagging && !link.is_update_due() {
            // The link is resumed when its connection has room again.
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

    /// Applies the changes of an update, tells the gate which of them are refused, and answers it.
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
        self.links[&client].send_notices(rejections, context.clients);
        context.acknowledge(client, request_id);
        steps
    }

    /// Carries out one change of an update. The error is the notice that refuses it.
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
                // If the client waits again after a wake-up, this ends its claim.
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

    /// Removes one waiter or subscription of a link that has ended.
    fn clean_up_next(&mut self) -> usize {
        let Some((client, topics)) = self.closed_links.last_mut() else { return 0 };
        if let Some(waiter) = self.waiters.first_for_link(*client) {
            return self.waiters.remove(waiter);
        }
        if let Some(topic) = topics.first_topic() {
            let old_count = topics.set_subscriber_count(&topic, 0);
            self.subscribers.update_count(&topic, old_count, 0);
        } else {
            self.closed_links.pop();
        }
        UNSUBSCRIBE_STEPS
    }

    /// Ends a claim that has expired, or wakes a waiter whose key is ready.
    fn wake_next(&mut self, context: &mut HubContext<'_>) -> usize {
        if let Some(waiter) = self.waiters.expired_claim(context.now) {
            if let Some(link) = self.links.get_mut(&waiter.link) {
                link.on_claim_expired();
            }
            return self.waiters.remove(waiter);
        }
        let WakeOutcome { woken, steps } = self.waiters.wake_next(context.state, context.now);
        let Some(waiter) = woken else { return steps };
        let link = self.links.get(&waiter.link);
        if let Some(link) = link {
            link.send_notice(&LinkNotification::Wake(waiter.ticket), context.clients);
        }
        // Reserve no element for a gate that probably won't fetch it.
        if !link.is_some_and(GateLink::can_hold_claims) {
            self.waiters.remove(waiter);
        }
        steps
    }
}

impl HubContext<'_> {
    /// The keyspace notifications that were on after a batch of the history.
    fn notifications_after(&self, batch: &AppliedBatch) -> NotificationFlags {
        match self.history.batch_containing(batch.last_index().next()) {
            Some(next) => next.notifications,
            None => NotificationFlags::from_store(self.state.live_view().store),
        }
    }

    /// Answers an update. The answer has the milliseconds of silence after which the gate should
    /// look for a new leader.
    fn acknowledge(&mut self, client: ClientId, request_id: u64) {
        let silence_ms = MAX_SILENT_ELECTION_TIMEOUTS * self.election_timeout.as_millis();
        let silence_ms = u32::try_from(silence_ms).unwrap_or(u32::MAX);
        let index = self.history.last_index();
        let log_time = self.state.log_time();
        self.clients.reply(client, |out| {
            let frame = start_read_reply(request_id, index, log_time, Some(Duration::ZERO), out);
            out.extend_from_slice(&silence_ms.to_le_bytes());
            frame.finish(out);
        });
    }
}
