//! Pub/sub subscriptions. A subscription change takes effect when the leader confirms it. The
//! leader sends confirmations and messages in order, so a client receives exactly the messages that
//! were published between the confirmations of its `SUBSCRIBE` and its `UNSUBSCRIBE`.
//!
//! A *topic* is a channel, a pattern, a shard channel, or the keys of `CLIENT TRACKING`. A command
//! that changes topics takes these steps:
//!
//! 1. [`Gate::start_subscription_change`] marks the client as joining or leaving in its user's
//!    *registry*, which the gate sends to the leader. The client's next commands wait.
//! 2. When the leader responds, [`Gate::confirm_subscription_change`] applies the change and
//!    replies. If the leader rejects it or doesn't respond in time,
//!    [`Gate::abort_subscription_change`] ends the command.
//!
//! [`Gate::deliver_message`] delivers published messages. A client's *slot* is its index in
//! `Gate::clients`.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use raft_commands::redis::link::{Topic, TopicKind};
use raft_commands::redis::{ArgError, Reply, RespVersion};

use super::Gate;
use super::clients::{Client, ClientId, ClientState};
use super::requests::{Disposition, HandlerResult};
use super::tracking::TrackingOptions;
use super::tracking_table::TrackingTable;
use super::users::UserId;

/// The commands that subscribe and unsubscribe, by kind of topic.
const SUBSCRIPTION_COMMANDS: [[&str; 2]; TopicKind::PUBSUB.len()] =
    [["subscribe", "unsubscribe"], ["psubscribe", "punsubscribe"], ["ssubscribe", "sunsubscribe"]];

/// The subscriptions of one client.
#[derive(Debug, Default)]
pub(super) struct Subscriber {
    /// The names of the confirmed topics, indexed by `TopicKind`.
    topic_names: [BTreeSet<Bytes>; TopicKind::ALL.len()],
    /// The approximate memory usage of `topic_names`. It is 0 only if there are no topics.
    topic_bytes: usize,
    /// The change that is waiting for the leader's confirmation.
    pending_change: Option<Box<SubscriptionChange>>,
    /// Encoded messages that are held back until the client's in-flight commands have completed.
    delayed_messages: BytesMut,
}

/// A command that waits for the leader's confirmation.
#[derive(Debug)]
struct SubscriptionChange {
    /// The sequence number of the confirmation in the registry. `None` if the command changes
    /// nothing, and so needs no confirmation.
    confirmation_seq: Option<u64>,
    action: SubscriptionAction,
    topics: Vec<Topic>,
    purpose: SubscriptionPurpose,
}

#[derive(Clone, Copy, Debug)]
enum SubscriptionPurpose {
    /// A pub/sub command, with topics of this kind.
    Messages(TopicKind),
    /// `CLIENT TRACKING ON`.
    Tracking(TrackingOptions),
}

/// One of the [`SUBSCRIPTION_COMMANDS`].
#[derive(Clone, Copy, Debug)]
pub(super) struct SubscriptionCommand {
    kind: TopicKind,
    action: SubscriptionAction,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SubscriptionAction {
    Subscribe,
    Unsubscribe,
}

/// The command of this name, if it changes subscriptions.
pub(super) fn subscription_command(name: &str) -> Option<SubscriptionCommand> {
    let kind = TopicKind::PUBSUB
        .into_iter()
        .find(|kind| SUBSCRIPTION_COMMANDS[*kind as usize].contains(&name))?;
    let [subscribe, _] = SUBSCRIPTION_COMMANDS[kind as usize];
    let action = if name == subscribe {
        SubscriptionAction::Subscribe
    } else {
        SubscriptionAction::Unsubscribe
    };
    Some(SubscriptionCommand { kind, action })
}

impl Subscriber {
    pub(super) fn topic_count(&self, kind: TopicKind) -> usize {
        self.topic_names[kind as usize].len()
    }

    pub(super) const fn topic_names(&self, kind: TopicKind) -> &BTreeSet<Bytes> {
        &self.topic_names[kind as usize]
    }

    /// Whether the client subscribes to any channel or pattern.
    pub(super) fn is_subscribed(&self) -> bool {
        TopicKind::PUBSUB.into_iter().any(|kind| self.topic_count(kind) > 0)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.topic_bytes + self.delayed_messages.capacity()
    }

    fn has_topic(&self, topic: &Topic) -> bool {
        self.topic_names[topic.kind as usize].contains(&topic.name)
    }

    fn topics(&self, kind: TopicKind) -> impl Iterator<Item = Topic> {
        self.topic_names[kind as usize].iter().map(move |name| Topic { kind, name: name.clone() })
    }

    fn apply(&mut self, action: SubscriptionAction, topic: &Topic) {
        let names = &mut self.topic_names[topic.kind as usize];
        if action == SubscriptionAction::Subscribe {
            let is_new = names.insert(topic.name.clone());
            if is_new {
                self.topic_bytes += topic.weight();
            }
        } else {
            let was_removed = names.remove(&topic.name);
            if was_removed {
                self.topic_bytes -= topic.weight();
            }
        }
    }

    /// The reply for one topic of a request: the command, the topic's `name`, and the number of subscriptions.
    fn confirmation_reply(
        &self,
        kind: TopicKind,
        action: SubscriptionAction,
        name: Reply,
    ) -> Reply {
        let count = match kind {
            TopicKind::Shard => self.topic_count(TopicKind::Shard),
            _ => self.topic_count(TopicKind::Channel) + self.topic_count(TopicKind::Pattern),
        };
        let [subscribe, unsubscribe] = SUBSCRIPTION_COMMANDS[kind as usize];
        let command = if action == SubscriptionAction::Subscribe { subscribe } else { unsubscribe };
        Reply::Push(vec![Reply::bulk(command), name, Reply::count(count)])
    }
}

impl Client {
    /// The special reply that a subscriber gets to this command, or `None` if the command runs as usual.
    /// In RESP2 a subscriber couldn't tell replies from messages, so Redis allows it only a few commands.
    pub(super) fn subscriber_mode_reply(&self, name: &str, args: &[Bytes]) -> Option<Reply> {
        match (name, args) {
            _ if !self.subscriber.is_subscribed() || self.version != RespVersion::Resp2 => None,
            ("ping", [] | [_]) => {
                let echo = Reply::Bulk(args.first().cloned().unwrap_or_default());
                Some(Reply::Array(vec![Reply::bulk("pong"), echo]))
            }
            ("ping" | "quit" | "reset", _) => None,
            _ => subscription_command(name).is_none().then(|| {
                Reply::error(format_args!(
                    "Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT \
                     / RESET are allowed in this context"
                ))
            }),
        }
    }

    /// Whether messages are held back until the client's commands have completed. As in Redis, a
    /// client that publishes to its own channel must get the reply to `PUBLISH` before the message.
    /// Messages don't wait for a blocked command or a subscription change.
    const fn should_delay_messages(&self) -> bool {
        !self.is_idle() && self.blocked.is_none() && self.subscriber.pending_change.is_none()
    }

    /// Sends the delayed messages if the client's commands have completed.
    pub(super) fn release_messages(&mut self) {
        if !self.subscriber.delayed_messages.is_empty() && !self.should_delay_messages() {
            self.output.append(&std::mem::take(&mut self.subscriber.delayed_messages));
        }
    }

    fn add_message(&mut self, bytes: &[u8]) {
        self.release_messages();
        if self.should_delay_messages() {
            self.subscriber.delayed_messages.extend_from_slice(bytes);
        } else {
            self.output.append(bytes);
        }
    }

    fn unread_bytes(&self) -> usize {
        self.output.len() + self.subscriber.delayed_messages.len()
    }

    /// Disconnects the client if there is no buffer space for another message.
    fn kill_if_over_limit(&mut self, max_output_bytes: usize, is_over_budget: bool) {
        if self.unread_bytes() >= max_output_bytes {
            self.kill("it doesn't read its messages");
        } else if is_over_budget {
            self.kill("the memory budget for all clients has no space for its message");
        }
    }

    /// Disconnects a subscriber that can't get all its messages, so that it notices.
    pub(super) fn kill(&mut self, reason: &str) {
        if !self.is_killed {
            self.is_killed = true;
            gate_event!(ClientExpelled; client = self.address.as_str(), reason);
        }
    }
}

impl Gate {
    /// Starts a command that changes subscriptions. The client's earlier commands have completed.
    pub(super) fn start_subscription_change(
        &mut self,
        slot: usize,
        command: SubscriptionCommand,
        names: &[Bytes],
    ) -> HandlerResult {
        let SubscriptionCommand { kind, action } = command;
        let topics = names.iter().map(|name| Topic::new(kind, Bytes::copy_from_slice(name)));
        let topics = match names {
            // `UNSUBSCRIBE` without names means all topics of its kind.
            [] => self.clients[slot].subscriber.topics(kind).collect(),
            _ => topics.collect::<Result<Vec<_>, _>>().map_err(ArgError::Other)?,
        };
        if action == SubscriptionAction::Subscribe {
            self.clients[slot].check_subscription_limit(topics.iter().map(Topic::weight).sum())?;
        }
        self.change_topics(slot, action, topics, SubscriptionPurpose::Messages(kind));
        Ok(Disposition::Started)
    }

    /// Starts the subscriptions for `CLIENT TRACKING ON`.
    pub(super) fn subscribe_to_keys(
        &mut self,
        slot: usize,
        options: TrackingOptions,
        topics: Vec<Topic>,
    ) {
        self.change_topics(
            slot,
            SubscriptionAction::Subscribe,
            topics,
            SubscriptionPurpose::Tracking(options),
        );
    }

    fn change_topics(
        &mut self,
        slot: usize,
        action: SubscriptionAction,
        topics: Vec<Topic>,
        purpose: SubscriptionPurpose,
    ) {
        let is_subscribe = action == SubscriptionAction::Subscribe;
        let Client { id, user, subscriber, state, is_on_sentinel_port, .. } =
            &mut self.clients[slot];
        let id = *id;
        let registry = &mut self.users[*user].registry;
        let mut needs_confirmation = false;
        // The leader only needs to know about topics whose subscription state actually changes.
        let changed_topics =
            topics.iter().filter(|topic| subscriber.has_topic(topic) != is_subscribe);
        // Sentinel topics are never sent to the leader, so they need no permission and receive no
        // published messages.
        let is_sentinel_topic =
            |topic| *is_on_sentinel_port || self.settings.sentinel.is_reserved_topic(topic);
        for topic in changed_topics.filter(|topic| !is_sentinel_topic(topic)) {
            registry.edit_subscribers(topic, |subscribers| {
                if is_subscribe {
                    subscribers.joining.insert(id);
                } else {
                    subscribers.leaving.insert(id);
                }
            });
            needs_confirmation = true;
        }
        let confirmation_seq = needs_confirmation.then(|| registry.request_confirmation(id));
        subscriber.pending_change =
            Some(Box::new(SubscriptionChange { confirmation_seq, action, topics, purpose }));
        *state = ClientState::Suspended;
        if needs_confirmation {
            self.set_timer(slot, Some(self.now.time + self.settings.timeout));
        } else {
            self.confirm_subscription_change(id);
        }
    }

    /// Applies a client's pending subscription change, and replies.
    pub(super) fn confirm_subscription_change(&mut self, id: ClientId) {
        let Some(change) = self.take_pending_change(id.slot) else { return };
        let client = &mut self.clients[id.slot];
        for topic in &change.topics {
            self.users[client.user].registry.edit_subscribers(topic, |subscribers| {
                if subscribers.joining.remove(&id) {
                    subscribers.listening.insert(id);
                } else if subscribers.leaving.remove(&id) {
                    subscribers.listening.remove(&id);
                }
            });
            client.subscriber.apply(change.action, topic);
            if let SubscriptionPurpose::Messages(kind) = change.purpose {
                let name = Reply::Bulk(topic.name.clone());
                client.write_reply(&client.subscriber.confirmation_reply(
                    kind,
                    change.action,
                    name,
                ));
            }
        }
        if client.is_on_sentinel_port
            && change.action == SubscriptionAction::Subscribe
            && matches!(change.purpose, SubscriptionPurpose::Messages(TopicKind::Pattern))
        {
            self.new_pattern_subscribers.insert(id);
        }
        match change.purpose {
            // As in Redis, an `UNSUBSCRIBE` of a client without subscriptions still gets one reply.
            SubscriptionPurpose::Messages(kind) if change.topics.is_empty() => {
                client.write_reply(&client.subscriber.confirmation_reply(
                    kind,
                    change.action,
                    Reply::Null,
                ));
            }
            SubscriptionPurpose::Messages(_) => {}
            SubscriptionPurpose::Tracking(options) => {
                client.start_tracking(options);
                client.write_reply(&Reply::OK);
            }
        }
        client.state = ClientState::Idle;
        // The statistics count one reply per command, however many topics it has.
        self.count_reply(id.slot, &Reply::OK);
        self.wake(id);
    }

    /// Ends a subscription change that no leader has confirmed. Subscribing fails with `error`.
    /// Unsubscribing succeeds regardless, since the gate only has to stop forwarding messages.
    pub(super) fn abort_subscription_change(&mut self, id: ClientId, error: &Reply) {
        let pending = self.clients[id.slot].subscriber.pending_change.as_ref();
        if pending.is_some_and(|change| change.action == SubscriptionAction::Unsubscribe) {
            return self.confirm_subscription_change(id);
        }
        let Some(change) = self.take_pending_change(id.slot) else { return };
        let registry = &mut self.users[self.clients[id.slot].user].registry;
        for topic in &change.topics {
            registry.edit_subscribers(topic, |subscribers| {
                subscribers.joining.remove(&id);
            });
        }
        self.finish_command(id, error);
    }

    /// Takes the client's pending command, and cancels its confirmation and its timeout.
    fn take_pending_change(&mut self, slot: usize) -> Option<Box<SubscriptionChange>> {
        let client = &mut self.clients[slot];
        let change = client.subscriber.pending_change.take()?;
        if let Some(seq) = change.confirmation_seq {
            self.users[client.user].registry.cancel_confirmation(seq);
        }
        self.set_timer(slot, None);
        Some(change)
    }

    /// Removes all of a client's subscriptions and stops its tracking, without notifying it.
    /// Returns whether it had any subscriptions.
    pub(super) fn unsubscribe_all(&mut self, slot: usize) -> bool {
        let pending_topics =
            self.take_pending_change(slot).into_iter().flat_map(|change| change.topics);
        let subscriber = std::mem::take(&mut self.clients[slot].subscriber);
        let confirmed_topics = TopicKind::ALL.into_iter().flat_map(|kind| subscriber.topics(kind));
        self.leave_topics(slot, pending_topics.chain(confirmed_topics));
        self.stop_tracking(slot);
        subscriber.topic_bytes > 0
    }

    /// Executes `CLIENT TRACKING OFF`, which needs no confirmation.
    pub(super) fn stop_tracking(&mut self, slot: usize) {
        let client = &mut self.clients[slot];
        client.tracker = None;
        let topics =
            TopicKind::TRACKING.into_iter().flat_map(|kind| client.subscriber.topics(kind));
        let topics: Vec<Topic> = topics.collect();
        self.leave_topics(slot, topics);
        let user = &mut self.users[self.clients[slot].user];
        if !user.registry.tracks_keys() {
            user.caches.tracking_table = TrackingTable::default();
        }
    }

    fn leave_topics(&mut self, slot: usize, topics: impl IntoIterator<Item = Topic>) {
        let Client { id, user, subscriber, .. } = &mut self.clients[slot];
        for topic in topics {
            subscriber.apply(SubscriptionAction::Unsubscribe, &topic);
            self.users[*user].registry.edit_subscribers(&topic, |subscribers| {
                for set in
                    [&mut subscribers.listening, &mut subscribers.joining, &mut subscribers.leaving]
                {
                    set.remove(id);
                }
            });
        }
    }

    /// Sends an out-of-band message to one client.
    pub(super) fn push_message(&mut self, id: ClientId, message: &Reply) {
        let max_output_bytes = self.max_output_bytes();
        let is_over_budget = self.client_memory > self.settings.max_client_memory;
        let client = &mut self.clients[id.slot];
        client.kill_if_over_limit(max_output_bytes, is_over_budget);
        if !client.is_killed {
            let mut bytes = BytesMut::new();
            message.encode(client.version, &mut bytes);
            client.output.append(&bytes);
            client.memory_bytes += bytes.len();
            self.client_memory += bytes.len();
        }
        self.wake(id);
    }

    /// Delivers a published message to its subscribers among this user's clients.
    pub(super) fn deliver_message(&mut self, user: UserId, channel: &Bytes, message: &Bytes) {
        // In the log, a shard channel has a prefix, which clients don't see.
        let (kind, name) = Topic::parse_logged_channel(channel);
        let max_output_bytes = self.max_output_bytes();
        for (pattern, receivers) in self.users[user].registry.receivers(kind, name) {
            let mut parts = match pattern {
                Some(pattern) => vec![Reply::bulk("pmessage"), Reply::Bulk(pattern.clone())],
                None if kind == TopicKind::Shard => vec![Reply::bulk("smessage")],
                None => vec![Reply::bulk("message")],
            };
            parts.extend([channel.slice_ref(name), message.clone()].map(Reply::Bulk));
            let push = Reply::Push(parts);
            // The message is encoded at most once for RESP2, and once for RESP3.
            let mut resp2 = None;
            let mut resp3 = None;
            for id in receivers {
                let client = &mut self.clients[id.slot];
                client.kill_if_over_limit(
                    max_output_bytes,
                    self.client_memory > self.settings.max_client_memory,
                );
                // A client with unread output was woken already, or waits for its socket.
                if client.unread_bytes() == 0 || client.is_killed {
                    self.woken.push(*id);
                }
                if client.is_killed {
                    continue;
                }
                let encoded =
                    if client.version == RespVersion::Resp3 { &mut resp3 } else { &mut resp2 };
                let bytes = encoded.get_or_insert_with(|| {
                    let mut bytes = BytesMut::new();
                    push.encode(client.version, &mut bytes);
                    bytes
                });
                client.add_message(bytes);
                // Account for the memory now, not at the next measurement: one message can go to
                // thousands of clients, and exceed the budget within this loop.
                client.memory_bytes += bytes.len();
                self.client_memory += bytes.len();
            }
        }
    }
}
