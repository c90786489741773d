//! The leader's side of Redis' blocking commands, pub/sub and client tracking.
//!
//! Each gate keeps one [link] to the leader, over which it reports its blocked clients
//! ([`waiters`]) and its subscriptions ([`topics`]). The hub tells the gate when to wake a client,
//! and passes on published messages and changed keys ([`notices`]).
//!
//! Nothing of this is in the log, and no message is queued. A link is a position in the
//! [`History`], which every node has, so a gate continues at the next leader where it left the
//! previous one.
//!
//! The life of a link:
//!
//! 1. The gate *opens* it, and names the last entry whose messages it has.
//! 2. The gate *restores* the waiters and subscriptions that it had at the previous leader.
//!    Messages wait meanwhile.
//! 3. From its first ordinary update on, the link follows the history. Whenever it may have
//!    something to do, it is *scheduled*, and [`Hub::work`] serves it.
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

use raft_commands::redis::link::{Change, Notice, Refusal, Update};
use raft_commands::redis::notifications::Notifications;
use raft_commands::redis::{Counts, Subscriptions};
use raft_model::Time;
use raft_server::driver::{ClientId, Clients, RequestRefusal, Requester};
use raft_state::kv::{ChangeKind, Effect, Executed, State};
use raft_wire::open_answer;

use self::link::{Link, PendingUpdate};
use self::subscribers::Subscribers;
use self::topics::Topics;
use self::waiters::{WaiterId, Waiters, WakeOutcome};
use super::history::{AppliedBatch, History};

const MAX_LINKS: usize = 1024;

/// The most memory that the waiters of all links may take, as their `weight` estimates it.
const MAX_WAITER_WEIGHT: usize = 64 << 20;

/// The work of one turn, about 2 ms. A step is about one lookup. The last piece of work may exceed
/// this.
const TURN_STEPS: usize = 8192;

/// Carrying out a change takes a step for this much of its weight.
const WEIGHT_PER_STEP: usize = 64;

/// The work of removing one subscription.
const UNSUBSCRIBE_STEPS: usize = 4;

/// Each link hears from the leader this often within an election timeout.
const HEARTBEATS_PER_ELECTION_TIMEOUT: u32 = 4;

/// After this many election timeouts of silence, a gate looks for a new leader.
const SILENT_ELECTION_TIMEOUTS: u128 = 2;

#[derive(Debug, Default)]
pub(super) struct Hub {
    /// The open links, by the connection of their gate.
    links: BTreeMap<ClientId, Link>,
    /// The links that may have something to do, in the order in which they are served. A link that
    /// has ended may still be listed.
    scheduled: VecDeque<ClientId>,
    /// The links that have ended, and whose waiters and subscriptions are still to be removed.
    ended: Vec<(ClientId, Topics)>,
    waiters: Waiters,
    subscribers: Subscribers,
    next_heartbeat: Time,
    /// What is left of [`TURN_STEPS`].
    steps_left: usize,
}

/// What the hub uses of the node.
pub(super) struct Context<'a> {
    pub(super) now: Time,
    pub(super) clients: &'a mut Clients,
    pub(super) state: &'a State,
    pub(super) history: &'a History,
    pub(super) election_timeout: Duration,
}

/// What the node calls.
impl Hub {
    /// How many clients subscribe to each topic, and how many wait for an element of each key.
    pub(super) fn counts(&self) -> (Subscriptions, Counts) {
        (self.subscribers.counts.clone(), self.waiters.earlier_clients.clone())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.links.is_empty() && self.ended.is_empty()
    }

    /// Handles a gate's request. The caller has checked that this node leads. `requester` is the
    /// gate's user, or `None` if permissions aren't checked.
    pub(super) fn update(
        &mut self,
        context: &mut Context<'_>,
        (client, request): (ClientId, u64),
        update: Update,
        requester: Option<Arc<Requester>>,
    ) {
        let ends_restoring = matches!(update, Update::Change(_));
        match (update, self.links.get_mut(&client)) {
            (Update::Open(delivered_through), None) => {
                // A gate that has no position yet names a future entry.
                let delivered_through = delivered_through.min(context.history.last());
                self.open(context, Link::new(client, request, requester, delivered_through));
            }
            (Update::Restore(changes) | Update::Change(changes), Some(link))
                if !link.has_pending_update() =>
            {
                link.queue_update(request, changes, context.history.last());
                if ends_restoring {
                    link.finish_restoring();
                }
                link.requester = requester;
                link.schedule(&mut self.scheduled);
            }
            _ => context.clients.refuse(client, request, &RequestRefusal::LinkOutOfOrder),
        }
    }

    fn open(&mut self, context: &mut Context<'_>, link: Link) {
        let is_full = self.links.len() + self.ended.len() >= MAX_LINKS;
        // The clean-up of the client's earlier link would remove the waiters of the new one.
        let is_cleaning_up = self.ended.iter().any(|(client, _)| *client == link.client);
        if is_full || is_cleaning_up {
            context.clients.refuse(link.client, link.opening_request, &RequestRefusal::Busy);
            return;
        }
        context.acknowledge(link.client, link.opening_request);
        self.links.insert(link.client, link);
    }

    /// Looks at the batch of entries that the history has just got.
    pub(super) fn applied(&mut self, context: &mut Context<'_>) {
        if self.links.is_empty() {
            return;
        }
        let Some(batch) = context.history.latest() else { return };
        let has_published = self.note_effects(batch);
        let may_notify =
            !batch.notifications.are_off() || !context.notifications_after(batch).are_off();
        let has_messages = has_published || may_notify;
        // A key can also vanish without an effect: when it expires, or another kind of client
        // deletes it.
        if self.waiters.wake_on_deletions() {
            for change in batch.changes(batch.first()) {
                if change.kind != ChangeKind::ExpiryChanged {
                    self.waiters.mark_changed(change.key);
                }
            }
        }
        for link in self.links.values_mut() {
            if !link.try_skip(batch, has_messages) {
                link.schedule(&mut self.scheduled);
            }
        }
        // This can't wait, since a short history may not keep the batch.
        self.work(context);
    }

    /// Tells the waiters which keys the Redis commands of a batch have changed. Returns whether any
    /// of these commands has published a message.
    fn note_effects(&mut self, batch: &AppliedBatch) -> bool {
        let mut has_messages = false;
        let mut previous_key: &[u8] = &[];
        let effects =
            batch.entries().filter_map(Executed::of).flat_map(|executed| executed.effects());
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
    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        self.steps_left = TURN_STEPS;
        if context.now < self.next_heartbeat {
            return;
        }
        self.next_heartbeat =
            context.now + context.election_timeout / HEARTBEATS_PER_ELECTION_TIMEOUT;
        for link in self.links.values() {
            if context.clients.takes_more(link.client) {
                link.send_heartbeat(context.clients);
            }
        }
    }

    /// Does as much as this turn allows, and returns whether that was anything.
    pub(super) fn work(&mut self, context: &mut Context<'_>) -> bool {
        let steps_before = self.steps_left;
        while self.steps_left > 0 && self.has_work(context.now) {
            // One piece of each kind, so that none starves the others.
            let mut steps = self.serve_next_link(context);
            steps += self.clean_up_next();
            steps += self.wake_next(context);
            self.steps_left = self.steps_left.saturating_sub(steps);
        }
        self.steps_left < steps_before
    }

    fn has_work(&self, now: Time) -> bool {
        !self.scheduled.is_empty()
            || !self.ended.is_empty()
            || self.waiters.has_work()
            || self.waiters.expired_claim(now).is_some()
    }

    /// When the hub needs its next turn.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        let work = self.has_work(now).then_some(now);
        let heartbeat = (!self.links.is_empty()).then_some(self.next_heartbeat);
        [work, heartbeat, self.waiters.deadline()].into_iter().flatten().min()
    }

    /// Schedules the link of this client, if it has one: its connection may have room again.
    pub(super) fn resume(&mut self, client: ClientId) {
        if let Some(link) = self.links.get_mut(&client) {
            link.schedule(&mut self.scheduled);
        }
    }

    /// Ends the links whose users have other rights now. Their gates then register everything again.
    pub(super) fn review(&mut self, clients: &mut Clients, state: &State) {
        let mut outdated = Vec::new();
        for link in self.links.values() {
            let requester = clients.requester(link.client, state.permissions());
            if link.requester != Some(requester) {
                outdated.push(link.client);
            }
        }
        for client in outdated {
            self.end(client, clients, &RequestRefusal::RightsChanged);
        }
    }

    /// Ends all links, and leaves an empty hub. Returns the old one, so that the caller can free it
    /// on another thread.
    pub(super) fn end_all(&mut self, clients: &mut Clients, refusal: &RequestRefusal) -> Hub {
        while let Some((client, _)) = self.links.first_key_value() {
            self.end(*client, clients, refusal);
        }
        mem::take(self)
    }

    /// Ends the link of this client, if it has one.
    pub(super) fn end(
        &mut self,
        client: ClientId,
        clients: &mut Clients,
        refusal: &RequestRefusal,
    ) {
        let Some(mut link) = self.links.remove(&client) else { return };
        clients.end_stream(client, link.opening_request, refusal);
        if let Some(update) = link.take_update() {
            clients.refuse(client, update.request, refusal);
        }
        self.ended.push((client, link.topics));
    }
}

/// The pieces of work. Each returns its steps: 0 or 1 if it has found nothing to do.
impl Hub {
    /// Sends some messages to the next scheduled link, or carries out its update if that is due.
    fn serve_next_link(&mut self, context: &mut Context<'_>) -> usize {
        let Some(client) = self.scheduled.pop_front() else { return 0 };
        let Some(link) = self.links.get_mut(&client) else { return 1 };
        link.note_dequeued();
        let is_lagging = link.is_lagging(context.history.last());
        if is_lagging && !link.is_update_due() {
            // The link is resumed when its connection has room again.
            if !context.clients.takes_more(client) {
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
        self.carry_out_update(context, client, update)
    }

    /// Applies the changes of an update, tells the gate which of them are refused, and answers it.
    fn carry_out_update(
        &mut self,
        context: &mut Context<'_>,
        client: ClientId,
        update: PendingUpdate,
    ) -> usize {
        let PendingUpdate { request, changes, .. } = update;
        let mut refusals = Vec::new();
        let mut steps = 1;
        for change in changes {
            steps += change.weight() / WEIGHT_PER_STEP;
            if let Err(refusal) = self.apply_change(client, change) {
                refusal.encode(&mut refusals);
            }
        }
        self.links[&client].send_notices(refusals, context.clients);
        context.acknowledge(client, request);
        steps
    }

    /// Carries out one change of an update. The error is the notice that refuses it.
    fn apply_change(&mut self, client: ClientId, change: Change) -> Result<(), Notice> {
        let Some(link) = self.links.get_mut(&client) else { return Ok(()) };
        match change {
            Change::Forget(ticket) => {
                self.waiters.remove(WaiterId { link: client, ticket });
            }
            Change::Wait(waiter) => {
                // If the client waits again after a wake-up, this ends its claim.
                self.waiters.remove(WaiterId { link: client, ticket: waiter.ticket });
                if !link.may_wait(&waiter) {
                    return Err(Notice::WaitRefused(waiter.ticket, Refusal::Denied));
                }
                if self.waiters.weight() + waiter.weight() > MAX_WAITER_WEIGHT {
                    return Err(Notice::WaitRefused(waiter.ticket, Refusal::Full));
                }
                self.waiters.add(client, waiter);
            }
            Change::Subscribers(topic, count) => {
                let is_new = count > 0 && link.topics.count(&topic) == 0;
                if is_new && !link.may_subscribe(&topic) {
                    return Err(Notice::TopicRefused(topic, Refusal::Denied));
                }
                if is_new && !self.subscribers.has_room_for(&topic) {
                    return Err(Notice::TopicRefused(topic, Refusal::Full));
                }
                let old_count = link.topics.set(&topic, count);
                self.subscribers.change(&topic, old_count, count);
            }
        }
        Ok(())
    }

    /// Removes one waiter or subscription of a link that has ended.
    fn clean_up_next(&mut self) -> usize {
        let Some((client, topics)) = self.ended.last_mut() else { return 0 };
        if let Some(waiter) = self.waiters.any_of(*client) {
            return self.waiters.remove(waiter);
        }
        if let Some(topic) = topics.any() {
            let old_count = topics.set(&topic, 0);
            self.subscribers.change(&topic, old_count, 0);
        } else {
            self.ended.pop();
        }
        UNSUBSCRIBE_STEPS
    }

    /// Ends a claim that has expired, or wakes a waiter whose key is ready.
    fn wake_next(&mut self, context: &mut Context<'_>) -> usize {
        if let Some(waiter) = self.waiters.expired_claim(context.now) {
            if let Some(link) = self.links.get_mut(&waiter.link) {
                link.note_expired_claim();
            }
            return self.waiters.remove(waiter);
        }
        let WakeOutcome { woken, steps } = self.waiters.wake_next(context.state, context.now);
        let Some(waiter) = woken else { return steps };
        let link = self.links.get(&waiter.link);
        if let Some(link) = link {
            link.send_notice(&Notice::Wake(waiter.ticket), context.clients);
        }
        // Reserve no element for a gate that probably won't fetch it.
        if !link.is_some_and(Link::gets_claims) {
            self.waiters.remove(waiter);
        }
        steps
    }
}

impl Context<'_> {
    /// The keyspace notifications that were on after a batch of the history.
    fn notifications_after(&self, batch: &AppliedBatch) -> Notifications {
        match self.history.batch_with(batch.last().next()) {
            Some(next) => next.notifications,
            None => Notifications::of(self.state.living().store),
        }
    }

    /// Answers an update. The answer has the milliseconds of silence after which the gate should
    /// look for a new leader.
    fn acknowledge(&mut self, client: ClientId, request: u64) {
        let silence_ms = SILENT_ELECTION_TIMEOUTS * self.election_timeout.as_millis();
        let silence_ms = u32::try_from(silence_ms).unwrap_or(u32::MAX);
        let index = self.history.last();
        let log_time = self.state.log_time();
        self.clients.reply(client, |out| {
            let frame = open_answer(request, index, log_time, Some(Duration::ZERO), out);
            out.extend_from_slice(&silence_ms.to_le_bytes());
            frame.seal(out);
        });
    }
}
