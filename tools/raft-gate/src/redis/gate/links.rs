//! The gate's interface for links. A *link* is one user's connection to the leader, over which the gate
//! registers blocked clients and subscriptions, and receives wake-ups, messages and changed keys.
//!
//! The event loop owns the connections (`upstream/link.rs`), and each user's *registry* holds the
//! state that the leader must know. Over the lifecycle of a link, the event loop calls these
//! methods:
//!
//! 1. `poll_new_link` requests a link, and `link_open_request` returns the request with which the
//!    link looks for the leader.
//! 2. `on_link_opened` or `on_link_open_failed` reports the result.
//! 3. While the link is open, `poll_link_update` and `on_update_acked` send the registry's changes,
//!    one request at a time, and `handle_notifications` processes what the leader sends.
//! 4. After `on_link_lost`, the link starts over with `link_open_request`. After
//!    `on_idle_link_removed`, the link is gone.
//!
//! A user's `caches` field keeps client-side caches (`CLIENT TRACKING`) coherent. If the gate can't
//! know which keys have changed, it *flushes* the caches: the clients must drop all cached keys.

use raft_client::{ClientAuth, ClientError};
use raft_commands::redis::link::{LinkNotification, LinkRejection, LinkUpdate, Topic, TopicKind};
use raft_commands::redis::{ErrorCode, NOT_PERMITTED, Reply};
use raft_model::{Index, Time};
use raft_wire::Consistency;

use super::clients::ClientId;
use super::invalidations::INVALIDATION_CHANNEL;
use super::users::UserId;
use super::{Gate, error_reply};

impl Gate {
    /// Whether some client still acts as this user. Most methods below panic for a user without clients.
    pub(crate) fn has_user(&self, user: UserId) -> bool {
        self.users.get(user).is_some()
    }

    /// Updates the gate's clock. The event loop calls this before it reads from the links, because
    /// no other call has passed in the time of the current iteration yet.
    pub(crate) const fn set_time(&mut self, time: Time) {
        self.now.time = time;
    }

    /// Whether any client of this user is blocked or subscribed.
    pub(crate) fn needs_link(&self, user: UserId) -> bool {
        self.users.get(user).is_some_and(|user| !user.registry.is_empty())
    }

    /// Finds a user that needs a link and has none, and returns it with its credentials. The caller must
    /// create the link.
    pub(crate) fn poll_new_link(&mut self) -> Option<(UserId, &ClientAuth)> {
        let id =
            self.users.iter().find(|user| !user.registry.has_link && !user.registry.is_empty())?.id;
        self.users[id].registry.has_link = true;
        Some((id, &self.users[id].auth))
    }

    /// The event loop has removed this user's link, because no client has needed it for some time.
    pub(crate) fn on_idle_link_removed(&mut self, user: UserId) {
        if let Some(user) = self.users.get_mut(user) {
            user.registry = Default::default();
        }
    }

    /// The request that asks a leader to accept this user's link.
    pub(crate) fn link_open_request(&self, user: UserId) -> LinkUpdate {
        self.users[user].registry.open_request()
    }

    /// A leader has accepted the link. The next updates send it the whole registry.
    pub(crate) fn on_link_opened(&mut self, user: UserId) {
        self.users[user].registry.on_link_opened();
    }

    /// The open link has broken. Clients are not notified, and wait for the next link.
    pub(crate) fn on_link_lost(&mut self, user: UserId) {
        self.users[user].registry.on_link_lost();
        self.users[user].caches.on_link_lost(self.now.time);
    }

    /// No leader has accepted the link. If the cluster just isn't ready, the clients keep waiting for the
    /// next attempt. Any other failure ends their waits and subscriptions.
    pub(crate) fn on_link_open_failed(&mut self, user: UserId, error: &ClientError) {
        let reply = error_reply(error, user);
        if reply.error_code() == Some(ErrorCode::Loading) {
            return;
        }
        let blocked_clients: Vec<ClientId> = self.users[user].registry.blocked_clients().collect();
        for id in blocked_clients {
            self.audit_if_unknown_user(id, &reply);
            self.unblock(id.slot, reply.clone());
        }
        for topic in self.user_topics(user) {
            self.reject_topic(user, &topic, &reply);
        }
    }

    /// The next request for the open link, if the registry has unsent changes.
    pub(crate) fn poll_link_update(&mut self, user: UserId) -> Option<(LinkUpdate, Consistency)> {
        self.users[user].registry.poll_update()
    }

    /// The leader has acknowledged the last update. Replies to the `SUBSCRIBE` and `UNSUBSCRIBE`
    /// commands that this confirms.
    pub(crate) fn on_update_acked(&mut self, user: UserId) {
        if self.users[user].registry.has_caught_up() {
            // The link has delivered all missed changes, so cancel the flush that was scheduled
            // when the previous link was lost.
            self.users[user].caches.flush_at = None;
        }
        while let Some(id) = self.users[user].registry.pop_confirmed() {
            self.confirm_subscription_change(id);
        }
    }

    /// Handles notifications from the leader, after which the gate has all messages up to log index
    /// `through`.
    pub(crate) fn handle_notifications(
        &mut self,
        user: UserId,
        through: Index,
        notifications: Vec<LinkNotification>,
    ) {
        let previous_index =
            std::mem::replace(&mut self.users[user].registry.received_through, through);
        if through < previous_index {
            // The cluster has lost its data and started a new log.
            self.flush_caches(user);
            // Any key may have changed up to this index, which replaces one from the old log.
            self.users[user].caches.tracking_table.flushed_through = through;
        }
        let mut changed_keys = Vec::new();
        for notification in notifications {
            match notification {
                LinkNotification::Message(channel, message) => {
                    self.deliver_message(user, &channel, &message)
                }
                LinkNotification::Wake(ticket) => {
                    if let Some(id) = self.users[user].registry.take_waiter(ticket) {
                        // A timer in the past fires immediately, and triggers the client's next
                        // attempt.
                        self.set_timer(id.slot, Some(Time::ZERO));
                    }
                }
                LinkNotification::Gap => {
                    let reason = "the leader no longer has messages that it may have missed";
                    for topic in self.user_topics(user) {
                        // Subscribers to cache invalidations stay connected, since the flush below
                        // covers what they have missed.
                        if !topic.kind.is_tracking() && topic.name != INVALIDATION_CHANNEL {
                            self.disconnect_subscribers(user, &topic, reason);
                        }
                    }
                    self.flush_caches(user);
                }
                LinkNotification::KeyChanged(key) => changed_keys.push(key),
                LinkNotification::Flushed => self.flush_caches(user),
                LinkNotification::TopicRejected(topic, rejection) => {
                    self.reject_topic(user, &topic, &rejection_reply(rejection))
                }
                LinkNotification::WaitRejected(ticket, rejection) => {
                    if let Some(id) = self.users[user].registry.take_waiter(ticket) {
                        self.unblock(id.slot, rejection_reply(rejection));
                    }
                }
            }
        }
        self.on_keys_changed(user, changed_keys);
        // Responses to writes are held until the link has reported the keys that they changed.
        self.release_responses(user, through);
        // This comes last because the event loop serves woken clients in LIFO order. An
        // application's cache on another connection thus receives its invalidation before the
        // application receives the reply to its write, which was released above.
        self.send_invalidations();
    }

    /// The topics to which clients of this user subscribe, or are subscribing.
    fn user_topics(&self, user: UserId) -> Vec<Topic> {
        self.users[user].registry.all_topics().collect()
    }

    /// Disconnects the subscribers of a topic, and replies with `error` to the clients that are
    /// still subscribing.
    fn reject_topic(&mut self, user: UserId, topic: &Topic, error: &Reply) {
        self.disconnect_subscribers(user, topic, "the leader rejected one of its subscriptions");
        let subscribers = self.users[user].registry.topics(topic.kind).get(&topic.name);
        let joining =
            subscribers.map(|subscribers| subscribers.joining.clone()).unwrap_or_default();
        for id in joining {
            self.audit_if_unknown_user(id, error);
            self.abort_subscription_change(id, error);
        }
    }

    /// Disconnects the subscribers of a topic. The Redis protocol has no other way to signal missed
    /// messages.
    fn disconnect_subscribers(&mut self, user: UserId, topic: &Topic, reason: &str) {
        let subscribers = self.users[user].registry.topics(topic.kind).get(&topic.name);
        for id in subscribers.into_iter().flat_map(|subscribers| &subscribers.listening) {
            self.clients[id.slot].kill(reason);
            self.woken.push(*id);
        }
    }

    /// The `INFO` lines about this gate's subscriptions.
    pub(super) fn pubsub_info(&self) -> String {
        let count_topics =
            |kind| self.users.iter().map(|user| user.registry.topics(kind).len()).sum::<usize>();
        let [channel_count, pattern_count, shard_channel_count] =
            TopicKind::PUBSUB.map(count_topics);
        format!(
            "pubsub_channels:{channel_count}\r\npubsub_patterns:{pattern_count}\r\npubsubshard_channels:{shard_channel_count}\r\n"
        )
    }
}

/// The error for a client whose subscription or blocking wait the leader has rejected.
fn rejection_reply(rejection: LinkRejection) -> Reply {
    match rejection {
        LinkRejection::PermissionDenied => Reply::Error(NOT_PERMITTED.into()),
        LinkRejection::Full => {
            Reply::error("the leader has no capacity for more subscriptions or blocked clients")
        }
    }
}
