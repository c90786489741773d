//! A connection's subscriptions, and the delivery of messages to it.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use raft_commands::redis::link::{Topic, TopicKind};
use raft_commands::redis::{Reply, RespVersion};

use super::Clients;
use super::connection::Client;
use crate::redis::gate::types::{ClientId, TrackingOptions};

/// The commands that subscribe and unsubscribe, by kind of topic.
const SUBSCRIPTION_COMMANDS: [[&str; 2]; TopicKind::PUBSUB.len()] =
    [["subscribe", "unsubscribe"], ["psubscribe", "punsubscribe"], ["ssubscribe", "sunsubscribe"]];

/// The subscriptions of one client.
#[derive(Debug, Default)]
pub(crate) struct Subscriber {
    /// The names of the confirmed topics, indexed by `TopicKind`.
    topic_names: [BTreeSet<Bytes>; TopicKind::ALL.len()],
    /// The approximate memory usage of `topic_names`. It is 0 only if there are no topics.
    pub(crate) topic_bytes: usize,
    /// The change that is waiting for the leader's confirmation.
    pub(crate) pending_change: Option<Box<SubscriptionChange>>,
    /// Encoded messages that are held back until the client's in-flight commands have completed.
    delayed_messages: BytesMut,
}

/// A command that waits for the leader's confirmation.
#[derive(Debug)]
pub(crate) struct SubscriptionChange {
    /// The sequence number of the confirmation in the registry. `None` if the command changes
    /// nothing, and so needs no confirmation.
    pub(crate) confirmation_seq: Option<u64>,
    pub(crate) action: SubscriptionAction,
    pub(crate) topics: Vec<Topic>,
    pub(crate) purpose: SubscriptionPurpose,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SubscriptionPurpose {
    /// A pub/sub command, with topics of this kind.
    Messages(TopicKind),
    /// `CLIENT TRACKING ON`.
    Tracking(TrackingOptions),
}

/// One of the [`SUBSCRIPTION_COMMANDS`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubscriptionCommand {
    pub(crate) kind: TopicKind,
    pub(crate) action: SubscriptionAction,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SubscriptionAction {
    Subscribe,
    Unsubscribe,
}

impl Subscriber {
    pub(crate) fn topic_count(&self, kind: TopicKind) -> usize {
        self.topic_names[kind as usize].len()
    }

    pub(crate) const fn topic_names(&self, kind: TopicKind) -> &BTreeSet<Bytes> {
        &self.topic_names[kind as usize]
    }

    /// Whether the client subscribes to any channel or pattern.
    pub(crate) fn is_subscribed(&self) -> bool {
        TopicKind::PUBSUB.into_iter().any(|kind| self.topic_count(kind) > 0)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.topic_bytes + self.delayed_messages.capacity()
    }

    pub(crate) fn has_topic(&self, topic: &Topic) -> bool {
        self.topic_names[topic.kind as usize].contains(&topic.name)
    }

    pub(crate) fn topics(&self, kind: TopicKind) -> impl Iterator<Item = Topic> {
        self.topic_names[kind as usize].iter().map(move |name| Topic { kind, name: name.clone() })
    }

    pub(crate) fn apply(&mut self, action: SubscriptionAction, topic: &Topic) {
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
    pub(crate) fn confirmation_reply(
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
    pub(crate) fn subscriber_mode_reply(&self, name: &str, args: &[Bytes]) -> Option<Reply> {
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
    pub(crate) fn release_messages(&mut self) {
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
    pub(crate) fn kill(&mut self, reason: &str) {
        if !self.is_killed {
            self.is_killed = true;
            gate_event!(ClientExpelled; client = self.address.as_str(), reason);
        }
    }
}

impl Clients {
    /// Sends an out-of-band message to one client.
    pub(crate) fn push_message(&mut self, id: ClientId, message: &Reply) {
        let max_output_bytes = self.max_output_bytes();
        let is_over_budget = self.client_memory > self.max_client_memory;
        let client = &mut self.connections[id.slot];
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

    /// Sends a published message to these subscribers, and disconnects those that have
    /// `max_output_bytes` unread.
    pub(crate) fn broadcast_message(
        &mut self,
        receivers: &BTreeSet<ClientId>,
        push: &Reply,
        max_output_bytes: usize,
    ) {
        // The message is encoded at most once for RESP2, and once for RESP3.
        let mut resp2 = None;
        let mut resp3 = None;
        for id in receivers {
            let client = &mut self.connections[id.slot];
            client
                .kill_if_over_limit(max_output_bytes, self.client_memory > self.max_client_memory);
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

/// The command of this name, if it changes subscriptions.
pub(crate) fn subscription_command(name: &str) -> Option<SubscriptionCommand> {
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
