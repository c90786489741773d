//! Subscribers. A change of subscriptions takes effect when the leader confirms it. The leader sends
//! confirmations and messages in order, so a client gets exactly the messages that were published between
//! the confirmations of its `SUBSCRIBE` and its `UNSUBSCRIBE`.
//!
//! A *topic* is a channel, a pattern, a shard channel, or the keys of `CLIENT TRACKING`. A command
//! that changes topics takes these steps:
//!
//! 1. [`Gate::subscribe`] enters the client as joining or leaving in its user's *registry*, which the gate
//!    sends to the leader. The client's next commands wait.
//! 2. When the leader has answered, [`Gate::confirm`] makes the change and replies. If the leader refuses, or
//!    doesn't answer in time, [`Gate::give_up_subscribing`] ends the command.
//!
//! [`Gate::pass_on`] delivers the messages. A client's *place* is its index in `Gate::clients`.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use raft_commands::redis::link::{Topic, TopicKind};
use raft_commands::redis::{Mistake, Reply, Version};

use super::Gate;
use super::clients::{Activity, Client, ClientId};
use super::read_table::ReadTable;
use super::requests::{Disposition, Handled};
use super::tracking::Options;
use super::users::UserId;

/// The commands that subscribe and unsubscribe, by kind of topic.
const COMMANDS: [[&str; 2]; TopicKind::OF_MESSAGES.len()] =
    [["subscribe", "unsubscribe"], ["psubscribe", "punsubscribe"], ["ssubscribe", "sunsubscribe"]];

/// The subscriptions of one client.
#[derive(Debug, Default)]
pub(super) struct Subscriber {
    /// The names of its confirmed topics, indexed by `TopicKind`.
    names: [BTreeSet<Bytes>; TopicKind::ALL.len()],
    /// About how much memory they take. It is 0 only if there are none.
    bytes: usize,
    /// Its command that waits for the leader's confirmation.
    request: Option<Box<Request>>,
    /// Encoded messages that are held back until the client's commands under way are answered.
    delayed: BytesMut,
}

/// A command that waits for the leader's confirmation.
#[derive(Debug)]
struct Request {
    /// The registry's number for that confirmation. `None` if the command changes nothing, and needs none.
    confirmation: Option<u64>,
    action: Action,
    topics: Vec<Topic>,
    purpose: Purpose,
}

#[derive(Clone, Copy, Debug)]
enum Purpose {
    /// A command of pub/sub, with topics of this kind.
    Messages(TopicKind),
    /// `CLIENT TRACKING ON`.
    Tracking(Options),
}

/// One of the [`COMMANDS`].
#[derive(Clone, Copy, Debug)]
pub(super) struct SubscriptionCommand {
    kind: TopicKind,
    action: Action,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Subscribe,
    Unsubscribe,
}

/// The command of this name, if it changes subscriptions.
pub(super) fn subscription_command(name: &str) -> Option<SubscriptionCommand> {
    let kind =
        TopicKind::OF_MESSAGES.into_iter().find(|kind| COMMANDS[*kind as usize].contains(&name))?;
    let [subscribe, _] = COMMANDS[kind as usize];
    let action = if name == subscribe { Action::Subscribe } else { Action::Unsubscribe };
    Some(SubscriptionCommand { kind, action })
}

impl Subscriber {
    pub(super) fn count(&self, kind: TopicKind) -> usize {
        self.names[kind as usize].len()
    }

    pub(super) const fn names(&self, kind: TopicKind) -> &BTreeSet<Bytes> {
        &self.names[kind as usize]
    }

    /// Whether it listens to channels or patterns.
    pub(super) fn is_subscribed(&self) -> bool {
        TopicKind::OF_MESSAGES.into_iter().any(|kind| self.count(kind) > 0)
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes + self.delayed.capacity()
    }

    fn has(&self, topic: &Topic) -> bool {
        self.names[topic.kind as usize].contains(&topic.name)
    }

    fn topics(&self, kind: TopicKind) -> impl Iterator<Item = Topic> {
        self.names[kind as usize].iter().map(move |name| Topic { kind, name: name.clone() })
    }

    fn apply(&mut self, action: Action, topic: &Topic) {
        let names = &mut self.names[topic.kind as usize];
        if action == Action::Subscribe {
            let is_new = names.insert(topic.name.clone());
            if is_new {
                self.bytes += topic.weight();
            }
        } else {
            let was_there = names.remove(&topic.name);
            if was_there {
                self.bytes -= topic.weight();
            }
        }
    }

    /// The reply for one topic of a request: the command, the topic's `name`, and the number of subscriptions.
    fn confirmation(&self, kind: TopicKind, action: Action, name: Reply) -> Reply {
        let count = match kind {
            TopicKind::Shard => self.count(TopicKind::Shard),
            _ => self.count(TopicKind::Channel) + self.count(TopicKind::Pattern),
        };
        let [subscribe, unsubscribe] = COMMANDS[kind as usize];
        let command = if action == Action::Subscribe { subscribe } else { unsubscribe };
        Reply::Push(vec![Reply::bulk(command), name, Reply::count(count)])
    }
}

impl Client {
    /// The special reply that a subscriber gets to this command, or `None` if the command runs as usual.
    /// In RESP2 a subscriber couldn't tell replies from messages, so Redis allows it only a few commands.
    pub(super) fn reply_as_subscriber(&self, name: &str, words: &[Bytes]) -> Option<Reply> {
        match (name, words) {
            _ if !self.subscriber.is_subscribed() || self.version != Version::Two => None,
            ("ping", [] | [_]) => {
                let echo = Reply::Bulk(words.first().cloned().unwrap_or_default());
                Some(Reply::Array(vec![Reply::bulk("pong"), echo]))
            }
            ("ping" | "quit" | "reset", _) => None,
            _ => subscription_command(name).is_none().then(|| {
                Reply::error(format_args!(
                    "Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                     RESET are allowed in this context"
                ))
            }),
        }
    }

    /// Whether messages are held back until the client's commands are answered. As in Redis, a client that
    /// publishes to its own channel must get the reply to `PUBLISH` before the message. Messages don't wait
    /// for a blocked command or a change of subscriptions.
    const fn holds_messages(&self) -> bool {
        !self.is_free() && self.blocked.is_none() && self.subscriber.request.is_none()
    }

    /// Sends the messages that have waited for its commands, if these are done.
    pub(super) fn release_messages(&mut self) {
        if !self.subscriber.delayed.is_empty() && !self.holds_messages() {
            self.output.append(&std::mem::take(&mut self.subscriber.delayed));
        }
    }

    fn add_message(&mut self, bytes: &[u8]) {
        self.release_messages();
        if self.holds_messages() {
            self.subscriber.delayed.extend_from_slice(bytes);
        } else {
            self.output.append(bytes);
        }
    }

    fn unread_bytes(&self) -> usize {
        self.output.len() + self.subscriber.delayed.len()
    }

    /// Disconnects it if there is no room for another message.
    fn expel_unless_room(&mut self, max_output: usize, is_over_budget: bool) {
        if self.unread_bytes() >= max_output {
            self.expel("it doesn't read its messages");
        } else if is_over_budget {
            self.expel("all clients together take too much memory for its message");
        }
    }

    /// Disconnects a subscriber that can't get all its messages, so that it notices.
    pub(super) fn expel(&mut self, reason: &str) {
        if !self.is_killed {
            self.is_killed = true;
            log::warn!(client = self.address.as_str(), reason; "client_expelled");
        }
    }
}

impl Gate {
    /// Begins a command that changes subscriptions. The client's earlier commands are done.
    pub(super) fn subscribe(
        &mut self,
        place: usize,
        command: SubscriptionCommand,
        names: &[Bytes],
    ) -> Handled {
        let SubscriptionCommand { kind, action } = command;
        let topics = names.iter().map(|name| Topic::new(kind, Bytes::copy_from_slice(name)));
        let topics = match names {
            // `UNSUBSCRIBE` without names means all topics of its kind.
            [] => self.clients[place].subscriber.topics(kind).collect(),
            _ => topics.collect::<Result<Vec<_>, _>>().map_err(Mistake::Other)?,
        };
        if action == Action::Subscribe {
            self.clients[place].check_room_for_topics(topics.iter().map(Topic::weight).sum())?;
        }
        self.change_topics(place, action, topics, Purpose::Messages(kind));
        Ok(Disposition::Begun)
    }

    /// Begins the subscriptions of `CLIENT TRACKING ON`.
    pub(super) fn subscribe_to_keys(&mut self, place: usize, options: Options, topics: Vec<Topic>) {
        self.change_topics(place, Action::Subscribe, topics, Purpose::Tracking(options));
    }

    fn change_topics(
        &mut self,
        place: usize,
        action: Action,
        topics: Vec<Topic>,
        purpose: Purpose,
    ) {
        let subscribes = action == Action::Subscribe;
        let Client { id, user, subscriber, activity, is_on_sentinel_port, .. } =
            &mut self.clients[place];
        let id = *id;
        let registry = &mut self.users[*user].registry;
        let mut is_changed = false;
        // Only the topics that the client doesn't have yet, or still has, concern the leader.
        let changed = topics.iter().filter(|topic| subscriber.has(topic) != subscribes);
        // Sentinel's topics don't, so they need no permission, and get no published messages.
        let is_of_sentinel = |topic| *is_on_sentinel_port || self.settings.sentinel.reserves(topic);
        for topic in changed.filter(|topic| !is_of_sentinel(topic)) {
            registry.edit(topic, |members| {
                if subscribes {
                    members.joining.insert(id);
                } else {
                    members.leaving.insert(id);
                }
            });
            is_changed = true;
        }
        let confirmation = is_changed.then(|| registry.ask_for_confirmation(id));
        subscriber.request = Some(Box::new(Request { confirmation, action, topics, purpose }));
        *activity = Activity::Awaiting;
        if is_changed {
            self.set_timer(place, Some(self.now.time + self.settings.timeout));
        } else {
            self.confirm(id);
        }
    }

    /// Carries out the change of subscriptions that a client waits for.
    pub(super) fn confirm(&mut self, id: ClientId) {
        let Some(request) = self.take_request(id.place) else { return };
        let client = &mut self.clients[id.place];
        for topic in &request.topics {
            self.users[client.user].registry.edit(topic, |members| {
                if members.joining.remove(&id) {
                    members.listening.insert(id);
                } else if members.leaving.remove(&id) {
                    members.listening.remove(&id);
                }
            });
            client.subscriber.apply(request.action, topic);
            if let Purpose::Messages(kind) = request.purpose {
                let name = Reply::Bulk(topic.name.clone());
                client.reply(&client.subscriber.confirmation(kind, request.action, name));
            }
        }
        match request.purpose {
            // As in Redis, an `UNSUBSCRIBE` of a client without subscriptions still gets one reply.
            Purpose::Messages(kind) if request.topics.is_empty() => {
                client.reply(&client.subscriber.confirmation(kind, request.action, Reply::Null));
            }
            Purpose::Messages(_) => {}
            Purpose::Tracking(options) => {
                client.start_tracking(options);
                client.reply(&Reply::OK);
            }
        }
        client.activity = Activity::Free;
        self.count_reply(id.place, &Reply::OK);
        self.wake(id);
    }

    /// Ends a change of subscriptions that no leader has confirmed. Subscribing fails with `error`.
    /// Unsubscribing succeeds all the same, since the gate only has to stop passing messages on.
    pub(super) fn give_up_subscribing(&mut self, id: ClientId, error: &Reply) {
        let pending = self.clients[id.place].subscriber.request.as_ref();
        if pending.is_some_and(|request| request.action == Action::Unsubscribe) {
            return self.confirm(id);
        }
        let Some(request) = self.take_request(id.place) else { return };
        let registry = &mut self.users[self.clients[id.place].user].registry;
        for topic in &request.topics {
            registry.edit(topic, |members| {
                members.joining.remove(&id);
            });
        }
        self.finish(id, error);
    }

    /// Takes the client's pending command, and cancels its confirmation and its timeout.
    fn take_request(&mut self, place: usize) -> Option<Box<Request>> {
        let client = &mut self.clients[place];
        let request = client.subscriber.request.take()?;
        if let Some(number) = request.confirmation {
            self.users[client.user].registry.cancel_confirmation(number);
        }
        self.set_timer(place, None);
        Some(request)
    }

    /// Ends all subscriptions of a client and its tracking, without telling it. Returns whether it had any.
    pub(super) fn unsubscribe_all(&mut self, place: usize) -> bool {
        let asked = self.take_request(place).into_iter().flat_map(|request| request.topics);
        let subscriber = std::mem::take(&mut self.clients[place].subscriber);
        let subscribed = TopicKind::ALL.into_iter().flat_map(|kind| subscriber.topics(kind));
        self.leave(place, asked.chain(subscribed));
        self.stop_tracking(place);
        subscriber.bytes > 0
    }

    /// Carries out `CLIENT TRACKING OFF`. That needs no confirmation.
    pub(super) fn stop_tracking(&mut self, place: usize) {
        let client = &mut self.clients[place];
        client.tracker = None;
        let topics = TopicKind::OF_KEYS.into_iter().flat_map(|kind| client.subscriber.topics(kind));
        let topics: Vec<Topic> = topics.collect();
        self.leave(place, topics);
        let user = &mut self.users[self.clients[place].user];
        if !user.registry.tracks_keys() {
            user.caches.table = ReadTable::default();
        }
    }

    fn leave(&mut self, place: usize, topics: impl IntoIterator<Item = Topic>) {
        let Client { id, user, subscriber, .. } = &mut self.clients[place];
        for topic in topics {
            subscriber.apply(Action::Unsubscribe, &topic);
            self.users[*user].registry.edit(&topic, |members| {
                for set in [&mut members.listening, &mut members.joining, &mut members.leaving] {
                    set.remove(id);
                }
            });
        }
    }

    /// Sends one client a message that answers none of its requests.
    pub(super) fn push(&mut self, id: ClientId, message: &Reply) {
        let max_output = self.max_output();
        let is_over_budget = self.held_bytes > self.settings.max_held_bytes;
        let client = &mut self.clients[id.place];
        client.expel_unless_room(max_output, is_over_budget);
        if !client.is_killed {
            let mut bytes = BytesMut::new();
            message.encode(client.version, &mut bytes);
            client.output.append(&bytes);
            client.held_bytes += bytes.len();
            self.held_bytes += bytes.len();
        }
        self.wake(id);
    }

    /// Gives a message to its subscribers among the clients of this user.
    pub(super) fn pass_on(&mut self, user: UserId, channel: &Bytes, message: &Bytes) {
        // In the log, a shard channel has a prefix, which clients don't see.
        let (kind, name) = Topic::of_entry(channel);
        let max_output = self.max_output();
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
                let client = &mut self.clients[id.place];
                client
                    .expel_unless_room(max_output, self.held_bytes > self.settings.max_held_bytes);
                // A client with unread output was woken already, or waits for its socket.
                if client.unread_bytes() == 0 || client.is_killed {
                    self.woken.push(*id);
                }
                if client.is_killed {
                    continue;
                }
                let encoded =
                    if client.version == Version::Three { &mut resp3 } else { &mut resp2 };
                let bytes = encoded.get_or_insert_with(|| {
                    let mut bytes = BytesMut::new();
                    push.encode(client.version, &mut bytes);
                    bytes
                });
                client.add_message(bytes);
                // The memory is counted now, not at the next weighing: one message can go to thousands of
                // clients, and exceed the budget within this loop.
                client.held_bytes += bytes.len();
                self.held_bytes += bytes.len();
            }
        }
    }
}
