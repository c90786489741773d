//! The registry of one user's blocked and subscribed clients, and the progress of sending it to the
//! leader.
//!
//! A *topic* is a channel, a pattern, a shard channel or tracked keys. A *waiter* is a client that is blocked in a command
//! such as `BLPOP`, and its *ticket* identifies it.
//!
//! The gate sends the registry in *updates* over a link. One update is in flight at a time. A new
//! leader has none of this state, so each new link first restores the whole registry. After that,
//! each edit queues an [`UpdateItem`] for the next update.
//!
//! `SUBSCRIBE` and `UNSUBSCRIBE` may reply only once the leader knows of them. So each gets a
//! *confirmation* sequence number, which is queued after its topics. The response to the update
//! that covers this number confirms the command.

mod consumers;
mod pubsub;
mod tickets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raft_commands::redis::glob;
use raft_commands::redis::link::{
    InterestChange, LinkUpdate, MAX_UPDATE_WEIGHT, Topic, TopicKind, WaitTicket, Waiter,
};
use raft_model::Index;
use raft_wire::Consistency;

use self::consumers::{Activation, ConsumerQueues};
use self::tickets::Tickets;
use super::types::ClientId;
use super::users::{PerUser, UserId};

/// Opens a link without replaying earlier messages. The leader treats any future log index as
/// "now".
const FROM_NOW: Index = Index(u64::MAX);

/// The registries of all users.
#[derive(Debug, Default)]
pub(crate) struct Registries {
    by_user: PerUser<LinkRegistry>,
    /// The Sentinel clients that have subscribed to a pattern, and weren't prompted yet to ask for
    /// the master.
    new_pattern_subscribers: BTreeSet<ClientId>,
    pub(crate) tickets: Tickets,
}

#[derive(Debug, Default)]
pub(crate) struct LinkRegistry {
    /// For each kind of topic, the subscribers by the topic's name.
    topics: [BTreeMap<Bytes, TopicSubscribers>; TopicKind::ALL.len()],
    /// The blocked clients that wait to be woken. The leader knows all but the consumers on standby.
    waiters: BTreeMap<WaitTicket, (ClientId, Waiter)>,
    consumers: ConsumerQueues,
    /// The clients that wait for the leader to confirm a subscription change, by sequence number.
    unconfirmed: BTreeMap<u64, ClientId>,
    /// The sequence number of the latest subscription change. Numbering starts at 1.
    last_seq: u64,
    /// All published messages up to this log entry were received. The next link continues after it.
    received_through: Index,
    /// Whether the event loop has a link for this registry, open or not.
    has_link: bool,
    /// `None` unless the link is open.
    progress: Option<SyncProgress>,
}

/// The range of outstanding confirmation sequence numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnconfirmedRange {
    /// The lowest number that a client still waits for.
    pub(crate) first: u64,
    /// The highest number assigned so far.
    pub(crate) last: u64,
}

/// The subscribers of one topic.
#[derive(Debug, Default)]
pub(crate) struct TopicSubscribers {
    /// The clients that get the topic's messages.
    pub(crate) listening: BTreeSet<ClientId>,
    /// The clients that have subscribed, and wait for the leader's confirmation.
    joining: BTreeSet<ClientId>,
    /// The clients that have unsubscribed. They stay in `listening` until the leader's confirmation.
    leaving: BTreeSet<ClientId>,
}

/// How much of the registry has been sent over the open link.
#[derive(Debug)]
struct SyncProgress {
    unsent: VecDeque<UpdateItem>,
    /// Whether the link is still sending what the previous leader knew.
    is_restoring: bool,
    /// The highest confirmation sequence number sent. The response to the latest update confirms
    /// all numbers up to it.
    sent_seq: u64,
}

/// A queued part of an update. An item only identifies a topic or waiter, whose state is looked up
/// when the item is sent.
#[derive(Debug)]
enum UpdateItem {
    Topic(Topic),
    Waiter(WaitTicket),
    /// The items before this one restore what the previous leader knew.
    EndOfRestore,
    /// The items before this one contain the subscription changes up to this sequence number.
    Confirm(u64),
}

impl Registries {
    pub(crate) fn add_user(&mut self, user: UserId) {
        self.by_user.add(user);
    }

    pub(crate) fn remove_user(&mut self, user: UserId) {
        self.by_user.remove(user);
    }

    /// The user's registry, unless all of its clients have gone.
    pub(crate) fn get(&self, user: UserId) -> Option<&LinkRegistry> {
        self.by_user.get(user)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &LinkRegistry> {
        self.by_user.iter().map(|(_, registry)| registry)
    }

    /// Finds a user that needs a link and has none, and records that it has one.
    pub(crate) fn poll_new_link(&mut self) -> Option<UserId> {
        let (user, _) =
            self.by_user.iter().find(|(_, registry)| !registry.has_link && !registry.is_empty())?;
        self.by_user[user].has_link = true;
        Some(user)
    }

    /// Forgets the user's link, which no client needs.
    pub(crate) fn reset(&mut self, user: UserId) {
        if let Some(registry) = self.by_user.get_mut(user) {
            *registry = LinkRegistry::default();
        }
    }

    pub(crate) fn on_disconnect(&mut self, id: ClientId) {
        self.new_pattern_subscribers.remove(&id);
    }

    pub(crate) fn take_new_pattern_subscribers(&mut self) -> BTreeSet<ClientId> {
        std::mem::take(&mut self.new_pattern_subscribers)
    }
}

impl std::ops::Index<UserId> for Registries {
    type Output = LinkRegistry;

    fn index(&self, user: UserId) -> &LinkRegistry {
        &self.by_user[user]
    }
}

impl std::ops::IndexMut<UserId> for Registries {
    fn index_mut(&mut self, user: UserId) -> &mut LinkRegistry {
        &mut self.by_user[user]
    }
}

impl LinkRegistry {
    pub(crate) const fn received_through(&self) -> Index {
        self.received_through
    }

    /// Records that all messages up to `index` were received, and returns the previous index.
    pub(crate) const fn replace_received_through(&mut self, index: Index) -> Index {
        std::mem::replace(&mut self.received_through, index)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
            && self.unconfirmed.is_empty()
            && self.topics.iter().all(BTreeMap::is_empty)
    }

    pub(crate) fn topics(&self, kind: TopicKind) -> &BTreeMap<Bytes, TopicSubscribers> {
        &self.topics[kind as usize]
    }

    /// Whether a client has `CLIENT TRACKING` on, or is turning it on.
    pub(crate) fn tracks_keys(&self) -> bool {
        TopicKind::TRACKING.into_iter().any(|kind| !self.topics(kind).is_empty())
    }

    /// Whether the link has delivered all missed notifications. Call this only after the latest
    /// update was acknowledged.
    pub(crate) fn has_caught_up(&self) -> bool {
        // Each link first resends the latest confirmation, whose response follows all missed
        // notifications.
        self.progress.as_ref().is_some_and(|progress| progress.sent_seq > 0)
    }

    fn all_topics(&self) -> impl Iterator<Item = Topic> {
        TopicKind::ALL.into_iter().flat_map(|kind| {
            self.topics(kind).keys().map(move |name| Topic { kind, name: name.clone() })
        })
    }

    /// Modifies the subscribers of a topic. The leader knows only their count, so it is notified
    /// only if the count changes.
    fn edit_subscribers(&mut self, topic: &Topic, edit: impl FnOnce(&mut TopicSubscribers)) {
        let topics = &mut self.topics[topic.kind as usize];
        let subscribers = topics.entry(topic.name.clone()).or_default();
        let old_count = subscribers.count();
        edit(subscribers);
        let has_changed = subscribers.count() != old_count;
        if subscribers.listening.is_empty() && subscribers.joining.is_empty() {
            topics.remove(&topic.name);
        }
        if has_changed {
            self.enqueue(UpdateItem::Topic(topic.clone()));
        }
    }

    /// The groups of clients that get a message of this channel, each with its pattern if it has one.
    pub(crate) fn receivers(
        &self,
        kind: TopicKind,
        channel: &[u8],
    ) -> impl Iterator<Item = (Option<&Bytes>, &BTreeSet<ClientId>)> {
        let patterns = (kind == TopicKind::Channel).then(|| self.topics(TopicKind::Pattern));
        // Only patterns that the leader has accepted: it bounds the work of matching them.
        let accepted = patterns
            .into_iter()
            .flatten()
            .filter(|(_, subscribers)| !subscribers.listening.is_empty());
        let matching = accepted.filter(move |(pattern, _)| glob::matches(pattern, channel));
        let by_pattern =
            matching.map(|(pattern, subscribers)| (Some(pattern), &subscribers.listening));
        let by_name =
            self.topics(kind).get(channel).map(|subscribers| (None, &subscribers.listening));
        by_name.into_iter().chain(by_pattern)
    }

    /// Requests a confirmation of all changes so far, and returns its sequence number.
    fn request_confirmation(&mut self, client: ClientId) -> u64 {
        self.last_seq += 1;
        self.unconfirmed.insert(self.last_seq, client);
        self.enqueue(UpdateItem::Confirm(self.last_seq));
        self.last_seq
    }

    /// `None` if no client waits for a confirmation.
    pub(crate) fn unconfirmed_range(&self) -> Option<UnconfirmedRange> {
        let (first, _) = self.unconfirmed.first_key_value()?;
        Some(UnconfirmedRange { first: *first, last: self.last_seq })
    }

    /// Stops waiting for the confirmation with this number.
    fn cancel_confirmation(&mut self, seq: u64) {
        self.unconfirmed.remove(&seq);
    }

    /// Takes the next client whose change is confirmed. Call this only after the latest update was
    /// acknowledged.
    pub(crate) fn pop_confirmed(&mut self) -> Option<ClientId> {
        let sent_seq = self.progress.as_ref()?.sent_seq;
        let oldest = self.unconfirmed.first_entry()?;
        if *oldest.key() <= sent_seq { Some(oldest.remove()) } else { None }
    }

    /// Asks the leader to wake this client when one of its keys is ready. `group` is that of an
    /// `XREADGROUP`.
    pub(crate) fn add_waiter(&mut self, client: ClientId, waiter: Waiter, group: Option<Bytes>) {
        let activation = match group {
            Some(group) => self.consumers.park(&waiter, group),
            None => Some((waiter.ticket, waiter.attempt_index)),
        };
        self.waiters.insert(waiter.ticket, (client, waiter));
        self.register(activation);
    }

    fn register(&mut self, activations: impl IntoIterator<Item = Activation>) {
        for (ticket, attempt_index) in activations {
            if let Some((_, waiter)) = self.waiters.get_mut(&ticket) {
                waiter.attempt_index = attempt_index;
                self.enqueue(UpdateItem::Waiter(ticket));
            }
        }
    }

    /// Removes a waiter that the leader has woken or rejected, without notifying the leader. The
    /// leader reserves an element for a woken client until the gate reports that the client is
    /// waiting again or has been removed.
    pub(crate) fn take_waiter(&mut self, ticket: WaitTicket) -> Option<ClientId> {
        self.waiters.remove(&ticket).map(|(client, _)| client)
    }

    /// Removes a waiter whose command has finished or is held back, and notifies the leader.
    pub(crate) fn remove_waiter(&mut self, ticket: WaitTicket) {
        let was_woken = self.waiters.remove(&ticket).is_none();
        if !self.consumers.is_on_standby(ticket) {
            self.enqueue(UpdateItem::Waiter(ticket));
        }
        let successors = self.consumers.remove(ticket, was_woken);
        self.register(successors);
    }

    pub(crate) fn blocked_clients(&self) -> impl Iterator<Item = ClientId> {
        self.waiters.values().map(|(client, _)| *client)
    }

    /// The request that opens a link. Subscribers need the messages since the previous link was lost.
    pub(crate) fn open_request(&self) -> LinkUpdate {
        let mut subscribers = self.topics.iter().flat_map(BTreeMap::values);
        let needs_replay = subscribers.any(|subscribers| !subscribers.listening.is_empty());
        LinkUpdate::Open(if needs_replay { self.received_through } else { FROM_NOW })
    }

    /// A leader has accepted the link. Queues all waiters and topics, since it knows none of them.
    pub(crate) fn on_link_opened(&mut self) {
        let topics = self.all_topics().map(UpdateItem::Topic);
        let tickets = self.waiters.keys().filter(|ticket| !self.consumers.is_on_standby(**ticket));
        let items = tickets.copied().map(UpdateItem::Waiter).chain(topics);
        let unsent =
            items.chain([UpdateItem::EndOfRestore, UpdateItem::Confirm(self.last_seq)]).collect();
        self.progress = Some(SyncProgress { unsent, is_restoring: true, sent_seq: 0 });
    }

    /// The link has broken. Unsent items are dropped, since the next link restores everything.
    pub(crate) fn on_link_lost(&mut self) {
        self.progress = None;
        // After a recovery, the next leader's log may be shorter. So stream readers try once more.
        self.waiters.values_mut().for_each(|(_, waiter)| waiter.attempt_index = Index::ZERO);
        self.consumers.forget_attempts();
    }

    /// Takes the next update for the open link, with as many unsent items as fit. The consistency
    /// level determines whether the node must verify that it is still the leader before it
    /// responds.
    pub(crate) fn poll_update(&mut self) -> Option<(LinkUpdate, Consistency)> {
        // `progress` is taken out while the loop borrows the rest of the registry, and put back at the end.
        let mut progress = self.progress.take_if(|progress| !progress.unsent.is_empty())?;
        let is_restoring = progress.is_restoring;
        let mut consistency = Consistency::Stale;
        let mut changes = Vec::new();
        let mut weight = 0;
        while let Some(item) = progress.unsent.pop_front() {
            let change = match &item {
                UpdateItem::Topic(topic) => {
                    let subscribers = self.topics(topic.kind).get(&topic.name);
                    InterestChange::Subscribers(
                        topic.clone(),
                        subscribers.map_or(0, TopicSubscribers::count),
                    )
                }
                UpdateItem::Waiter(ticket) => match self.waiters.get(ticket) {
                    Some((_, waiter)) => InterestChange::Wait(waiter.clone()),
                    None => InterestChange::CancelWait(*ticket),
                },
                UpdateItem::Confirm(seq) => {
                    progress.sent_seq = *seq;
                    // A deposed leader must not confirm: it would miss the messages of its successor.
                    consistency = Consistency::Lease;
                    continue;
                }
                UpdateItem::EndOfRestore => {
                    // An update is either a `Restore` or a `Change`, so this one ends here.
                    progress.is_restoring = false;
                    break;
                }
            };
            // The weight measures the memory and work that a change costs the leader.
            weight += change.weight();
            if weight > MAX_UPDATE_WEIGHT {
                progress.unsent.push_front(item);
                break;
            }
            changes.push(change);
        }
        self.progress = Some(progress);
        let update =
            if is_restoring { LinkUpdate::Restore(changes) } else { LinkUpdate::Change(changes) };
        Some((update, consistency))
    }

    /// Queues an item if the link is open. Otherwise there is no need, since the next link restores
    /// everything.
    fn enqueue(&mut self, item: UpdateItem) {
        if let Some(progress) = &mut self.progress {
            progress.unsent.push_back(item);
        }
    }
}

impl TopicSubscribers {
    /// How many subscribers the topic has once all changes are confirmed.
    fn count(&self) -> u32 {
        (self.listening.len() + self.joining.len() - self.leaving.len()) as u32
    }
}
