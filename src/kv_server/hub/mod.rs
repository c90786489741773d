//! The leader's side of the gates' links: it wakes waiting clients, and passes published messages on.
//!
//! Nothing of this is in the log, and nothing is queued. A link is a position in the [`History`], which
//! every node has, so a gate continues at the next leader where it left the previous one.

#[cfg(test)]
mod tests;
mod topics;
mod waiters;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::topics::Topics;
use self::waiters::Waiters;
use super::history::History;
use crate::kv::{Effect, Executed, KeyRange, Right, State};
use crate::model::{Index, Time};
use crate::node::driver::{BUSY, ClientId, Clients, Requester};
use crate::redis::link::{Change, Notice, Refusal, Topic, TopicKind, Update, Waiter};
use crate::redis::{Counts, Subscriptions};
use crate::wire::{RefusalCode, Reply, ReplyBody, encode_refused, open_answer};

const MAX_LINKS: usize = 1024;

/// The most that the subscriptions of all links may weigh, and as much their waiters.
const MAX_WEIGHT: usize = 64 << 20;

/// The same for the patterns among them, which each `PUBLISH` is matched with.
const MAX_PATTERN_WEIGHT: usize = 2 << 20;

/// What a byte after a pattern's first star adds to that. So no `PUBLISH` runs out of steps.
const TAIL_BYTE_WEIGHT: usize = 64;

/// The work of one turn, about 2 ms. A step is a lookup or so; the last entry or update may exceed this.
const TURN_STEPS: usize = 8192;

/// Sending so many bytes counts as a step.
const STEP_BYTES: usize = 256;

/// A reply with so many bytes of messages takes no further entry.
const REPLY_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Hub {
    links: BTreeMap<ClientId, Link>,
    /// The links that may have something to do, in the order of their turns.
    busy: VecDeque<ClientId>,
    /// The links that have ended, and whose waiters and subscriptions are still to be removed.
    ended: Vec<(ClientId, Topics)>,
    waiters: Waiters,
    subscriptions: Subscriptions,
    topic_weight: usize,
    pattern_weight: usize,
    /// When all links hear from the leader next.
    progress_at: Time,
    steps_left: usize,
}

#[derive(Debug)]
struct Link {
    /// The request that has opened it. Notices are further replies to that.
    request: u64,
    /// Its user; `None` if everybody may do everything.
    requester: Option<Arc<Requester>>,
    topics: Topics,
    /// It has got its messages up to this entry.
    through: Index,
    /// Whether the gate is still saying what it had subscribed to. Messages wait for that.
    is_restoring: bool,
    /// The request that isn't answered yet, and its changes.
    update: Option<(u64, Vec<Change>)>,
    /// That is carried out when the link has got its messages up to this entry.
    update_after: Index,
    is_busy: bool,
    /// Whether its gate has let a claim run out, and has sent nothing since. No element is kept for it.
    is_silent: bool,
}

/// What the hub uses of the node.
pub(super) struct Context<'a> {
    pub(super) now: Time,
    pub(super) clients: &'a mut Clients,
    pub(super) state: &'a State,
    pub(super) history: &'a History,
    pub(super) election_timeout: Duration,
}

impl Hub {
    /// How many clients subscribe to each topic, and how many wait for an element of each key.
    pub(super) fn counts(&self) -> (Subscriptions, Counts) {
        (self.subscriptions.clone(), self.waiters.counts.clone())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.links.is_empty() && self.ended.is_empty()
    }

    /// Takes a gate's request. The node leads.
    pub(super) fn update(
        &mut self,
        context: &mut Context<'_>,
        (client, request): (ClientId, u64),
        update: Update,
        requester: Option<Arc<Requester>>,
    ) {
        let is_restoring = matches!(update, Update::Restore(_));
        let has_ended = self.ended.iter().any(|(id, _)| *id == client);
        let is_full = self.links.len() + self.ended.len() >= MAX_LINKS;
        match (update, self.links.get_mut(&client)) {
            (Update::Open(_), None) if is_full || has_ended => {
                context.clients.refuse(client, request, RefusalCode::Busy, BUSY);
            }
            (Update::Open(after), None) => {
                let (topics, through) = (Topics::default(), after.min(context.history.last()));
                let (is_restoring, update, is_busy, is_silent) = (true, None, false, false);
                let link = Link {
                    request,
                    requester,
                    topics,
                    through,
                    is_restoring,
                    update,
                    update_after: Index::ZERO,
                    is_busy,
                    is_silent,
                };
                self.links.insert(client, link);
                context.answer(client, request);
            }
            (Update::Restore(changes) | Update::Change(changes), Some(link))
                if link.update.is_none() =>
            {
                // Only subscriptions have a place among the messages. Waiters don't queue behind those.
                let has_place = link.is_restoring
                    || changes.iter().any(|change| matches!(change, Change::Subscribers(..)));
                link.update_after = if has_place { context.history.last() } else { Index::ZERO };
                (link.is_restoring, link.is_silent) = (link.is_restoring && is_restoring, false);
                (link.update, link.requester) = (Some((request, changes)), requester);
                self.resume(client);
            }
            _ => {
                let text = "a link is opened once, and then takes one update at a time";
                context.clients.refuse(client, request, RefusalCode::BadRequest, text);
            }
        }
    }

    /// The history has got another batch of entries.
    pub(super) fn applied(&mut self, context: &mut Context<'_>) {
        let Some(batch) = context.history.latest().filter(|_| !self.links.is_empty()) else {
            return;
        };
        let (mut has_messages, mut last_key) = (false, &[][..]);
        for (key, effect) in batch.entries().filter_map(Executed::of).flat_map(|it| it.effects()) {
            if matches!(effect, Effect::Publish(_)) {
                has_messages = true;
            } else if !self.waiters.is_empty() && std::mem::replace(&mut last_key, key) != key {
                self.waiters.touch(key);
            }
        }
        if self.waiters.await_deletions() {
            batch.events(Index::ZERO).iter().for_each(|it| self.waiters.touch(it.event.key));
        }
        for (client, link) in &mut self.links {
            let may_get_some = has_messages && (link.is_restoring || !link.topics.is_empty());
            if !may_get_some && link.through.next() == batch.first() {
                link.through = batch.last();
            } else if !std::mem::replace(&mut link.is_busy, true) {
                self.busy.push_back(*client);
            }
        }
        // At once, since a short history may not keep this batch.
        self.work(context);
    }

    /// A turn begins.
    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        self.steps_left = TURN_STEPS;
        if context.now < self.progress_at {
            return;
        }
        self.progress_at = context.now + context.election_timeout / 4;
        for (client, link) in &self.links {
            if context.clients.takes_more(*client) {
                link.tell(*client, Vec::new(), context.clients);
            }
        }
    }

    /// Does what this turn allows, and returns whether that was anything.
    pub(super) fn work(&mut self, context: &mut Context<'_>) -> bool {
        let before = self.steps_left;
        while self.steps_left > 0 && self.has_work(context.now) {
            // Each kind of work gets its share.
            let steps = self.serve_next(context) + self.clear_next() + self.wake_next(context);
            self.steps_left = self.steps_left.saturating_sub(steps);
        }
        self.steps_left < before
    }

    fn has_work(&self, now: Time) -> bool {
        let is_overdue = self.waiters.overdue(now).is_some();
        !self.busy.is_empty() || !self.ended.is_empty() || self.waiters.has_work() || is_overdue
    }

    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        let progress = (!self.links.is_empty()).then_some(self.progress_at);
        let work = self.has_work(now).then_some(now);
        [work, progress, self.waiters.deadline()].into_iter().flatten().min()
    }

    /// The link may be able to go on.
    pub(super) fn resume(&mut self, client: ClientId) {
        if let Some(link) = self.links.get_mut(&client)
            && !std::mem::replace(&mut link.is_busy, true)
        {
            self.busy.push_back(client);
        }
    }

    /// Ends the links whose users have other rights now. Their gates register everything again.
    pub(super) fn review(&mut self, clients: &mut Clients, state: &State) {
        let changed = self.links.iter().filter(|(client, link)| {
            link.requester != Some(clients.requester(**client, state.permissions()))
        });
        for client in changed.map(|(client, _)| *client).collect::<Vec<_>>() {
            self.end(client, clients, RefusalCode::NotYet, "the user's rights have changed");
        }
    }

    /// Ends all links, and returns what is left to free.
    pub(super) fn end_all(&mut self, clients: &mut Clients, code: RefusalCode, text: &str) -> Hub {
        while let Some((client, _)) = self.links.first_key_value() {
            self.end(*client, clients, code, text);
        }
        std::mem::take(self)
    }

    /// Ends the link of this client, if it has one.
    pub(super) fn end(
        &mut self,
        client: ClientId,
        clients: &mut Clients,
        code: RefusalCode,
        text: &str,
    ) {
        let Some(link) = self.links.remove(&client) else { return };
        clients.tell(client, |out| encode_refused(link.request, code, None, text, out));
        if let Some((request, _)) = link.update {
            clients.refuse(client, request, code, text);
        }
        self.ended.push((client, link.topics));
    }

    /// Removes one waiter or subscription of a link that has ended.
    fn clear_next(&mut self) -> usize {
        let Some((client, topics)) = self.ended.last_mut() else { return 0 };
        if let Some(id) = self.waiters.any_of(*client) {
            return self.waiters.forget(id);
        }
        match topics.any() {
            Some(topic) => {
                let before = topics.set(&topic, 0);
                self.count(&topic, before, 0);
            }
            None => drop(self.ended.pop()),
        }
        4
    }

    fn wake_next(&mut self, context: &mut Context<'_>) -> usize {
        if let Some(id) = self.waiters.overdue(context.now) {
            self.links.entry(id.0).and_modify(|link| link.is_silent = true);
            return self.waiters.forget(id);
        }
        let (woken, steps) = self.waiters.wake_next(context.state, context.now);
        if let Some((client, ticket)) = woken {
            let link = self.links.get(&client);
            link.inspect(|link| link.notify(client, &Notice::Wake(ticket), context.clients));
            if link.is_none_or(|link| link.is_silent) {
                self.waiters.forget((client, ticket));
            }
        }
        steps
    }

    /// Carries out the update of the next busy link if that is due, or else gives it some messages.
    fn serve_next(&mut self, context: &mut Context<'_>) -> usize {
        let Some(client) = self.busy.pop_front() else { return 0 };
        let Some(link) = self.links.get_mut(&client) else { return 1 };
        link.is_busy = false;
        let is_behind = !link.is_restoring && link.through < context.history.last();
        if is_behind && (link.update.is_none() || link.through < link.update_after) {
            if !context.clients.takes_more(client) {
                return 1;
            }
            let steps = link.catch_up(client, context);
            self.resume(client);
            return steps;
        }
        let Some((request, changes)) = link.update.take() else { return 1 };
        let (mut notices, mut steps) = (Vec::new(), 1);
        for change in changes {
            steps += change.weight() / 64;
            if let Some(refusal) = self.change(client, change) {
                refusal.encode(&mut notices);
            }
        }
        self.links[&client].tell(client, notices, context.clients);
        context.answer(client, request);
        if is_behind {
            self.resume(client);
        }
        steps
    }

    /// Carries out a change, or returns its refusal.
    fn change(&mut self, client: ClientId, change: Change) -> Option<Notice> {
        let link = self.links.get_mut(&client)?;
        match change {
            Change::Forget(ticket) => _ = self.waiters.forget((client, ticket)),
            Change::Wait(waiter) => {
                self.waiters.forget((client, waiter.ticket));
                if !link.may_wait(&waiter) {
                    return Some(Notice::WaitRefused(waiter.ticket, Refusal::Denied));
                }
                if self.waiters.weight() + waiter.weight() > MAX_WEIGHT {
                    return Some(Notice::WaitRefused(waiter.ticket, Refusal::Full));
                }
                self.waiters.add(client, waiter);
            }
            Change::Subscribers(topic, count) => {
                let is_new = count > 0 && link.topics.count(&topic) == 0;
                let is_full = self.topic_weight >= MAX_WEIGHT
                    || topic.kind == TopicKind::Pattern
                        && self.pattern_weight >= MAX_PATTERN_WEIGHT;
                if is_new && !link.may_read(&topic) {
                    return Some(Notice::TopicRefused(topic, Refusal::Denied));
                }
                if is_new && is_full {
                    return Some(Notice::TopicRefused(topic, Refusal::Full));
                }
                let before = link.topics.set(&topic, count);
                self.count(&topic, before, count);
            }
        }
        None
    }

    /// A link had `before` subscribers of the topic, and has `after` now.
    fn count(&mut self, topic: &Topic, before: u32, after: u32) {
        self.subscriptions.change(topic, before, after);
        let change = |sum: &mut usize, weight: usize| {
            *sum = *sum + weight * usize::from(after > 0) - weight * usize::from(before > 0);
        };
        change(&mut self.topic_weight, topic.weight());
        if topic.kind == TopicKind::Pattern {
            change(
                &mut self.pattern_weight,
                topic.weight() + TAIL_BYTE_WEIGHT * topic.tail_bytes(),
            );
        }
    }
}

impl Link {
    fn may_wait(&self, waiter: &Waiter) -> bool {
        let may_read =
            |it: &Requester| waiter.keys.iter().all(|key| it.key(Right::Read, key).is_ok());
        self.requester.as_deref().is_none_or(may_read)
    }

    fn may_read(&self, topic: &Topic) -> bool {
        self.requester.as_ref().is_none_or(|requester| match topic.prefix() {
            Some(prefix) => requester.keys(Right::Read, &KeyRange::prefix(prefix)).is_ok(),
            None => requester.key(Right::Read, &topic.name).is_ok(),
        })
    }

    /// Sends the messages of the next entries, and returns the work done. Those of one entry are in one
    /// reply, so an index says exactly what a gate has got.
    fn catch_up(&mut self, client: ClientId, context: &mut Context<'_>) -> usize {
        let (next, mut messages, mut steps) = (self.through.next(), Vec::new(), 1);
        let Some(batch) = context.history.piece(next).filter(|_| !self.topics.is_empty()) else {
            self.through = context.history.last();
            if !self.topics.is_empty() {
                self.notify(client, &Notice::Gap, context.clients);
            }
            return steps;
        };
        for entry in batch.entries().skip_while(|entry| entry.id().index < next) {
            if !messages.is_empty() && messages.len() + entry.bytes().len() > REPLY_BYTES {
                break;
            }
            for (channel, effect) in Executed::of(entry).into_iter().flat_map(|it| it.effects()) {
                steps += 1;
                if let Effect::Publish(message) = effect
                    && self.topics.want(channel, &mut steps)
                {
                    Notice::put_message(channel, message, &mut messages);
                }
            }
            self.through = entry.id().index;
        }
        steps += batch.len() / 8 + messages.len() / STEP_BYTES;
        if !messages.is_empty() {
            self.tell(client, messages, context.clients);
        }
        steps
    }

    fn notify(&self, client: ClientId, notice: &Notice, clients: &mut Clients) {
        let mut notices = Vec::new();
        notice.encode(&mut notices);
        self.tell(client, notices, clients);
    }

    fn tell(&self, client: ClientId, notices: Vec<u8>, clients: &mut Clients) {
        let body = ReplyBody::Events { through: self.through, events: Bytes::from(notices) };
        clients.tell(client, |out| Reply { id: self.request, body }.encode(out));
    }
}

impl Context<'_> {
    /// Answers an update with the milliseconds of silence after which the gate should look for a new leader.
    fn answer(&mut self, client: ClientId, request: u64) {
        let patience_ms = u32::try_from(2 * self.election_timeout.as_millis()).unwrap_or(u32::MAX);
        let (index, time) = (self.history.last(), self.state.log_time());
        self.clients.reply(client, |out| {
            let frame = open_answer(request, index, time, Some(Duration::ZERO), out);
            out.extend_from_slice(&patience_ms.to_le_bytes());
            frame.seal(out);
        });
    }
}
