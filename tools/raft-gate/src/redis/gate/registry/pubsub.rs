//! Pub/sub subscriptions. A subscription change takes effect when the leader confirms it. The
//! leader sends confirmations and messages in order, so a client receives exactly the messages that
//! were published between the confirmations of its `SUBSCRIBE` and its `UNSUBSCRIBE`.
//!
//! A command that changes topics takes these steps:
//!
//! 1. [`Registries::start_subscription_change`] marks the client as joining or leaving in its user's
//!    *registry*, which the gate sends to the leader. The client's next commands wait.
//! 2. When the leader responds, [`Registries::confirm_subscription_change`] applies the change and
//!    replies. If the leader rejects it or doesn't respond in time,
//!    [`Registries::abort_subscription_change`] ends the command.
//!
//! [`Registries::deliver_message`] delivers published messages.

use bytes::Bytes;
use raft_commands::redis::link::{Topic, TopicKind};
use raft_commands::redis::{ArgError, Reply};

use super::Registries;
use crate::redis::gate::clients::{
    Client, ClientState, Clients, SubscriptionAction, SubscriptionChange, SubscriptionCommand,
    SubscriptionPurpose,
};
use crate::redis::gate::environment::Environment;
use crate::redis::gate::types::{ClientId, Disposition, HandlerResult};
use crate::redis::gate::users::UserId;

impl Registries {
    /// Starts a command that changes subscriptions. The client's earlier commands have completed.
    pub(crate) fn start_subscription_change(
        &mut self,
        slot: usize,
        command: SubscriptionCommand,
        names: &[Bytes],
        clients: &mut Clients,
        env: &Environment,
    ) -> HandlerResult {
        let SubscriptionCommand { kind, action } = command;
        let topics = names.iter().map(|name| Topic::new(kind, Bytes::copy_from_slice(name)));
        let topics = match names {
            // `UNSUBSCRIBE` without names means all topics of its kind.
            [] => clients[slot].subscriber.topics(kind).collect(),
            _ => topics.collect::<Result<Vec<_>, _>>().map_err(ArgError::Other)?,
        };
        if action == SubscriptionAction::Subscribe {
            clients[slot].check_subscription_limit(topics.iter().map(Topic::weight).sum())?;
        }
        self.change_topics(slot, action, topics, SubscriptionPurpose::Messages(kind), clients, env);
        Ok(Disposition::Started)
    }

    /// Starts a subscription change, for pub/sub or for `CLIENT TRACKING ON`.
    pub(crate) fn change_topics(
        &mut self,
        slot: usize,
        action: SubscriptionAction,
        topics: Vec<Topic>,
        purpose: SubscriptionPurpose,
        clients: &mut Clients,
        env: &Environment,
    ) {
        let is_subscribe = action == SubscriptionAction::Subscribe;
        let Client { id, user, subscriber, state, is_on_sentinel_port, .. } = &mut clients[slot];
        let id = *id;
        let registry = &mut self.by_user[*user];
        let mut needs_confirmation = false;
        // The leader only needs to know about topics whose subscription state actually changes.
        let changed_topics =
            topics.iter().filter(|topic| subscriber.has_topic(topic) != is_subscribe);
        // Sentinel topics are never sent to the leader, so they need no permission and receive no
        // published messages.
        let is_sentinel_topic =
            |topic| *is_on_sentinel_port || env.settings().sentinel.is_reserved_topic(topic);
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
            clients.set_timer(slot, Some(env.now() + env.timeout()));
        } else {
            self.confirm_subscription_change(id, clients, env);
        }
    }

    /// Applies a client's pending subscription change, and replies.
    pub(crate) fn confirm_subscription_change(
        &mut self,
        id: ClientId,
        clients: &mut Clients,
        env: &Environment,
    ) {
        let Some(change) = self.take_pending_change(id.slot, clients) else { return };
        let client = &mut clients[id.slot];
        for topic in &change.topics {
            self.by_user[client.user].edit_subscribers(topic, |subscribers| {
                if subscribers.joining.remove(&id) {
                    subscribers.listening.insert(id);
                } else if subscribers.leaving.remove(&id) {
                    subscribers.listening.remove(&id);
                }
            });
            client.subscriber.apply(change.action, topic);
            if let SubscriptionPurpose::Messages(kind) = change.purpose {
                let name = Reply::Bulk(topic.name.clone());
                let reply = client.subscriber.confirmation_reply(kind, change.action, name);
                client.write_reply(&reply);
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
                let reply = client.subscriber.confirmation_reply(kind, change.action, Reply::Null);
                client.write_reply(&reply);
            }
            SubscriptionPurpose::Messages(_) => {}
            SubscriptionPurpose::Tracking(options) => {
                client.start_tracking(options);
                client.write_reply(&Reply::OK);
            }
        }
        client.state = ClientState::Idle;
        // The statistics count one reply per command, however many topics it has.
        clients.count_reply(id.slot, &Reply::OK, env);
        clients.wake(id);
    }

    /// Ends a subscription change that no leader has confirmed. Subscribing fails with `error`.
    /// Unsubscribing succeeds regardless, since the gate only has to stop forwarding messages.
    pub(crate) fn abort_subscription_change(
        &mut self,
        id: ClientId,
        error: &Reply,
        clients: &mut Clients,
        env: &Environment,
    ) {
        let pending = clients[id.slot].subscriber.pending_change.as_ref();
        if pending.is_some_and(|change| change.action == SubscriptionAction::Unsubscribe) {
            return self.confirm_subscription_change(id, clients, env);
        }
        let Some(change) = self.take_pending_change(id.slot, clients) else { return };
        let registry = &mut self.by_user[clients[id.slot].user];
        for topic in &change.topics {
            registry.edit_subscribers(topic, |subscribers| {
                subscribers.joining.remove(&id);
            });
        }
        clients.finish_command(id, error, env);
    }

    /// Takes the client's pending command, and cancels its confirmation and its timeout.
    fn take_pending_change(
        &mut self,
        slot: usize,
        clients: &mut Clients,
    ) -> Option<Box<SubscriptionChange>> {
        let client = &mut clients[slot];
        let change = client.subscriber.pending_change.take()?;
        if let Some(seq) = change.confirmation_seq {
            self.by_user[client.user].cancel_confirmation(seq);
        }
        clients.set_timer(slot, None);
        Some(change)
    }

    /// Removes all of a client's subscriptions and stops its tracking, without notifying it.
    /// Returns whether it had any subscriptions.
    pub(crate) fn leave_all_topics(&mut self, slot: usize, clients: &mut Clients) -> bool {
        let pending_topics =
            self.take_pending_change(slot, clients).into_iter().flat_map(|change| change.topics);
        let subscriber = std::mem::take(&mut clients[slot].subscriber);
        let confirmed_topics = TopicKind::ALL.into_iter().flat_map(|kind| subscriber.topics(kind));
        self.leave_topics(slot, pending_topics.chain(confirmed_topics), clients);
        self.leave_tracking_topics(slot, clients);
        subscriber.topic_bytes > 0
    }

    /// Stops the client's tracking, which needs no confirmation.
    pub(crate) fn leave_tracking_topics(&mut self, slot: usize, clients: &mut Clients) {
        let client = &mut clients[slot];
        client.tracker = None;
        let topics =
            TopicKind::TRACKING.into_iter().flat_map(|kind| client.subscriber.topics(kind));
        let topics: Vec<Topic> = topics.collect();
        self.leave_topics(slot, topics, clients);
    }

    fn leave_topics(
        &mut self,
        slot: usize,
        topics: impl IntoIterator<Item = Topic>,
        clients: &mut Clients,
    ) {
        let Client { id, user, subscriber, .. } = &mut clients[slot];
        for topic in topics {
            subscriber.apply(SubscriptionAction::Unsubscribe, &topic);
            self.by_user[*user].edit_subscribers(&topic, |subscribers| {
                for set in
                    [&mut subscribers.listening, &mut subscribers.joining, &mut subscribers.leaving]
                {
                    set.remove(id);
                }
            });
        }
    }

    /// Delivers a published message to its subscribers among this user's clients.
    pub(crate) fn deliver_message(
        &self,
        user: UserId,
        channel: &Bytes,
        message: &Bytes,
        clients: &mut Clients,
    ) {
        // In the log, a shard channel has a prefix, which clients don't see.
        let (kind, name) = Topic::parse_logged_channel(channel);
        let max_output_bytes = clients.max_output_bytes();
        for (pattern, receivers) in self.by_user[user].receivers(kind, name) {
            let mut parts = match pattern {
                Some(pattern) => vec![Reply::bulk("pmessage"), Reply::Bulk(pattern.clone())],
                None if kind == TopicKind::Shard => vec![Reply::bulk("smessage")],
                None => vec![Reply::bulk("message")],
            };
            parts.extend([channel.slice_ref(name), message.clone()].map(Reply::Bulk));
            clients.broadcast_message(receivers, &Reply::Push(parts), max_output_bytes);
        }
    }

    /// The topics to which clients of this user subscribe, or are subscribing.
    pub(crate) fn user_topics(&self, user: UserId) -> Vec<Topic> {
        self.by_user[user].all_topics().collect()
    }

    /// Disconnects the subscribers of a topic, and replies with `error` to the clients that are
    /// still subscribing.
    pub(crate) fn reject_topic(
        &mut self,
        user: UserId,
        topic: &Topic,
        error: &Reply,
        clients: &mut Clients,
        env: &Environment,
    ) {
        let reason = "the leader rejected one of its subscriptions";
        self.disconnect_subscribers(user, topic, reason, clients);
        let subscribers = self.by_user[user].topics(topic.kind).get(&topic.name);
        let joining =
            subscribers.map(|subscribers| subscribers.joining.clone()).unwrap_or_default();
        for id in joining {
            clients.audit_if_unknown_user(id, error);
            self.abort_subscription_change(id, error, clients, env);
        }
    }

    /// Disconnects the subscribers of a topic. The Redis protocol has no other way to signal missed
    /// messages.
    pub(crate) fn disconnect_subscribers(
        &self,
        user: UserId,
        topic: &Topic,
        reason: &str,
        clients: &mut Clients,
    ) {
        let subscribers = self.by_user[user].topics(topic.kind).get(&topic.name);
        for id in subscribers.into_iter().flat_map(|subscribers| &subscribers.listening) {
            clients[id.slot].kill(reason);
            clients.wake(*id);
        }
    }

    /// The `INFO` lines about this gate's subscriptions.
    pub(crate) fn pubsub_info(&self) -> String {
        let count_topics =
            |kind| self.iter().map(|registry| registry.topics(kind).len()).sum::<usize>();
        let [channel_count, pattern_count, shard_channel_count] =
            TopicKind::PUBSUB.map(count_topics);
        format!(
            "pubsub_channels:{channel_count}\r\npubsub_patterns:{pattern_count}\r\npubsubshard_channels:{shard_channel_count}\r\n"
        )
    }
}
