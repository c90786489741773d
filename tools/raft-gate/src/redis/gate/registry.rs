//! What the leader must know of one user's blocked and subscribed clients, and how much of it was sent.
//!
//! A *topic* is a channel, a pattern, a shard channel or tracked keys. A *waiter* is a client that is blocked in a command
//! such as `BLPOP`, and its *ticket* identifies it.
//!
//! The gate sends the registry over a *link*, a connection to the leader, in *updates*. One update is in
//! flight at a time. A new leader knows nothing, so each new link first restores the whole registry.
//! After that, each edit queues an [`Item`] for the next update.
//!
//! `SUBSCRIBE` and `UNSUBSCRIBE` may reply only when the leader knows of them. So each gets a *confirmation*
//! number, which is queued after its topics. The answer to the update with that number confirms the command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raft_commands::redis::glob;
use raft_commands::redis::link::{
    Change, MAX_UPDATE_WEIGHT, Ticket, Topic, TopicKind, Update, Waiter,
};
use raft_model::Index;
use raft_wire::Consistency;

use super::ClientId;

/// Opens a link without a replay of earlier messages. The leader takes any future entry to mean "now".
const FROM_NOW: Index = Index(u64::MAX);

#[derive(Debug, Default)]
pub(super) struct Registry {
    /// For each kind of topic, the subscribers by the topic's name.
    topics: [BTreeMap<Bytes, Members>; TopicKind::ALL.len()],
    /// The blocked clients that the leader is to wake.
    waiters: BTreeMap<Ticket, (ClientId, Waiter)>,
    /// The clients that wait for the leader to confirm a change of subscriptions, by the change's number.
    unconfirmed: BTreeMap<u64, ClientId>,
    /// The number of the latest change of subscriptions. Numbers begin with 1.
    last_number: u64,
    /// All published messages up to this log entry were received. The next link continues after it.
    pub(super) through: Index,
    /// Whether the event loop has a link for it, open or not.
    pub(super) has_link: bool,
    /// `None` unless the link is open.
    progress: Option<Progress>,
}

/// The confirmation numbers that are outstanding.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unconfirmed {
    /// The lowest number that a client still waits for.
    pub(super) first: u64,
    /// The highest number that was given out.
    pub(super) last: u64,
}

/// The subscribers of one topic.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// The clients that get the topic's messages.
    pub(super) listening: BTreeSet<ClientId>,
    /// The clients that have subscribed, and wait for the leader's confirmation.
    pub(super) joining: BTreeSet<ClientId>,
    /// The clients that have unsubscribed. They stay in `listening` until the leader's confirmation.
    pub(super) leaving: BTreeSet<ClientId>,
}

/// How far the leader of the open link has been informed.
#[derive(Debug)]
struct Progress {
    unsent: VecDeque<Item>,
    /// Whether the link is still sending what the previous leader knew.
    is_restoring: bool,
    /// The highest confirmation number that was sent. The answer to the latest update confirms all up to it.
    sent_number: u64,
}

/// Something to tell the leader. An item only names a topic or waiter, whose state is looked up when the
/// item is sent.
#[derive(Debug)]
enum Item {
    Topic(Topic),
    Waiter(Ticket),
    /// The items before this one restore what the previous leader knew.
    Restored,
    /// The items before this one have the changes up to this number.
    Confirm(u64),
}

impl Registry {
    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
            && self.unconfirmed.is_empty()
            && self.topics.iter().all(BTreeMap::is_empty)
    }

    pub(super) fn topics(&self, kind: TopicKind) -> &BTreeMap<Bytes, Members> {
        &self.topics[kind as usize]
    }

    /// Whether a client has `CLIENT TRACKING` on, or is turning it on.
    pub(super) fn tracks_keys(&self) -> bool {
        TopicKind::OF_KEYS.into_iter().any(|kind| !self.topics(kind).is_empty())
    }

    /// Whether the link has delivered what it had missed. Call this only after the latest update was answered.
    pub(super) fn has_caught_up(&self) -> bool {
        // Each link first repeats the latest confirmation, whose answer follows all missed notices.
        self.progress.as_ref().is_some_and(|progress| progress.sent_number > 0)
    }

    pub(super) fn all_topics(&self) -> impl Iterator<Item = Topic> {
        TopicKind::ALL.into_iter().flat_map(|kind| {
            self.topics(kind).keys().map(move |name| Topic { kind, name: name.clone() })
        })
    }

    /// Changes the members of a topic. The leader knows only their count, so it is told if that differs now.
    pub(super) fn edit(&mut self, topic: &Topic, change: impl FnOnce(&mut Members)) {
        let topics = &mut self.topics[topic.kind as usize];
        let members = topics.entry(topic.name.clone()).or_default();
        let before = members.count();
        change(members);
        let has_changed = members.count() != before;
        if members.listening.is_empty() && members.joining.is_empty() {
            topics.remove(&topic.name);
        }
        if has_changed {
            self.queue(Item::Topic(topic.clone()));
        }
    }

    /// The groups of clients that get a message of this channel, each with its pattern if it has one.
    pub(super) fn receivers(
        &self,
        kind: TopicKind,
        channel: &[u8],
    ) -> impl Iterator<Item = (Option<&Bytes>, &BTreeSet<ClientId>)> {
        let patterns = (kind == TopicKind::Channel).then(|| self.topics(TopicKind::Pattern));
        // Only patterns that the leader has accepted: it bounds the work of matching them.
        let accepted =
            patterns.into_iter().flatten().filter(|(_, members)| !members.listening.is_empty());
        let matching = accepted.filter(move |(pattern, _)| glob::matches(pattern, channel));
        let by_pattern = matching.map(|(pattern, members)| (Some(pattern), &members.listening));
        let by_name = self.topics(kind).get(channel).map(|members| (None, &members.listening));
        by_name.into_iter().chain(by_pattern)
    }

    /// Asks for the confirmation of all changes so far, and returns its number.
    pub(super) fn ask_for_confirmation(&mut self, client: ClientId) -> u64 {
        self.last_number += 1;
        self.unconfirmed.insert(self.last_number, client);
        self.queue(Item::Confirm(self.last_number));
        self.last_number
    }

    /// `None` if no client waits for a confirmation.
    pub(super) fn unconfirmed(&self) -> Option<Unconfirmed> {
        let (first, _) = self.unconfirmed.first_key_value()?;
        Some(Unconfirmed { first: *first, last: self.last_number })
    }

    /// Stops waiting for the confirmation with this number.
    pub(super) fn cancel_confirmation(&mut self, number: u64) {
        self.unconfirmed.remove(&number);
    }

    /// Takes the next client that is confirmed now. Call this only after the latest update was answered.
    pub(super) fn next_confirmed(&mut self) -> Option<ClientId> {
        let sent_number = self.progress.as_ref()?.sent_number;
        let oldest = self.unconfirmed.first_entry()?;
        if *oldest.key() <= sent_number { Some(oldest.remove()) } else { None }
    }

    /// Asks the leader to wake this client when one of its keys is ready.
    pub(super) fn wait(&mut self, client: ClientId, waiter: Waiter) {
        self.queue(Item::Waiter(waiter.ticket));
        self.waiters.insert(waiter.ticket, (client, waiter));
    }

    /// Removes a waiter that the leader has woken or refused, without telling the leader. It reserves an
    /// element for a woken client until the gate reports that the client waits again or is forgotten.
    pub(super) fn take_waiter(&mut self, ticket: Ticket) -> Option<ClientId> {
        self.waiters.remove(&ticket).map(|(client, _)| client)
    }

    /// Removes a waiter whose command has ended, and tells the leader.
    pub(super) fn forget(&mut self, ticket: Ticket) {
        self.waiters.remove(&ticket);
        self.queue(Item::Waiter(ticket));
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = ClientId> {
        self.waiters.values().map(|(client, _)| *client)
    }

    /// The request that opens a link. Subscribers need the messages since the previous link was lost.
    pub(super) fn opening(&self) -> Update {
        let mut members = self.topics.iter().flat_map(BTreeMap::values);
        let needs_replay = members.any(|members| !members.listening.is_empty());
        Update::Open(if needs_replay { self.through } else { FROM_NOW })
    }

    /// A leader has accepted the link. Queues all waiters and topics, since it knows none of them.
    pub(super) fn opened(&mut self) {
        let topics = self.all_topics().map(Item::Topic);
        let all = self.waiters.keys().copied().map(Item::Waiter).chain(topics);
        let unsent = all.chain([Item::Restored, Item::Confirm(self.last_number)]).collect();
        self.progress = Some(Progress { unsent, is_restoring: true, sent_number: 0 });
    }

    /// The link has broken. Unsent items are dropped, since the next link restores everything.
    pub(super) fn lost(&mut self) {
        self.progress = None;
    }

    /// Takes the next update for the open link, with as many unsent items as fit. The consistency says
    /// whether the node must make sure that it still leads before it answers.
    pub(super) fn next_update(&mut self) -> Option<(Update, Consistency)> {
        // `progress` is taken out while the loop borrows the rest of the registry, and put back at the end.
        let mut progress = self.progress.take_if(|progress| !progress.unsent.is_empty())?;
        let is_restoring = progress.is_restoring;
        let mut consistency = Consistency::Stale;
        let mut changes = Vec::new();
        let mut weight = 0;
        while let Some(item) = progress.unsent.pop_front() {
            let change = match &item {
                Item::Topic(topic) => {
                    let members = self.topics(topic.kind).get(&topic.name);
                    Change::Subscribers(topic.clone(), members.map_or(0, Members::count))
                }
                Item::Waiter(ticket) => match self.waiters.get(ticket) {
                    Some((_, waiter)) => Change::Wait(waiter.clone()),
                    None => Change::Forget(*ticket),
                },
                Item::Confirm(number) => {
                    progress.sent_number = *number;
                    // A deposed leader must not confirm: it would miss the messages of its successor.
                    consistency = Consistency::Lease;
                    continue;
                }
                Item::Restored => {
                    // An update either restores or changes, so this one ends here.
                    progress.is_restoring = false;
                    break;
                }
            };
            weight += change.weight();
            if weight > MAX_UPDATE_WEIGHT {
                progress.unsent.push_front(item);
                break;
            }
            changes.push(change);
        }
        self.progress = Some(progress);
        let update = if is_restoring { Update::Restore(changes) } else { Update::Change(changes) };
        Some((update, consistency))
    }

    /// Queues an item for the open link. Without one there is no need: the next link restores everything.
    fn queue(&mut self, item: Item) {
        if let Some(progress) = &mut self.progress {
            progress.unsent.push_back(item);
        }
    }
}

impl Members {
    /// How many subscribers the topic has once all changes are confirmed.
    fn count(&self) -> u32 {
        (self.listening.len() + self.joining.len() - self.leaving.len()) as u32
    }
}
