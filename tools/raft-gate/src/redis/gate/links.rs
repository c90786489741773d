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
//! The component `caches` keeps client-side caches (`CLIENT TRACKING`) coherent. If the gate can't
//! know which keys have changed, it *flushes* the caches: the clients must drop all cached keys.

use raft_client::{ClientAuth, ClientError};
use raft_commands::redis::link::{LinkNotification, LinkRejection, LinkUpdate};
use raft_commands::redis::{ErrorCode, NOT_PERMITTED, Reply};
use raft_model::{Index, Time};
use raft_wire::Consistency;

use super::Gate;
use super::blocking::BlockingContext;
use super::caches::MAX_EVICTIONS_PER_ITERATION;
use super::clients::INVALIDATION_CHANNEL;
use super::types::{ClientId, error_reply};
use super::users::UserId;

impl Gate {
    /// Whether some client still acts as this user. Most methods below panic for a user without clients.
    pub(crate) fn has_user(&self, user: UserId) -> bool {
        self.clients.users().get(user).is_some()
    }

    /// Updates the gate's clock. The event loop calls this before it reads from the links, because
    /// no other call has passed in the time of the current iteration yet.
    pub(crate) const fn set_time(&mut self, time: Time) {
        self.env.set_time(time);
    }

    /// Whether any client of this user is blocked or subscribed.
    pub(crate) fn needs_link(&self, user: UserId) -> bool {
        self.registries.get(user).is_some_and(|registry| !registry.is_empty())
    }

    /// Finds a user that needs a link and has none, and returns it with its credentials. The caller must
    /// create the link.
    pub(crate) fn poll_new_link(&mut self) -> Option<(UserId, &ClientAuth)> {
        let id = self.registries.poll_new_link()?;
        Some((id, &self.clients.users()[id].auth))
    }

    /// The event loop has removed this user's link, because no client has needed it for some time.
    pub(crate) fn on_idle_link_removed(&mut self, user: UserId) {
        self.registries.reset(user);
    }

    /// The request that asks a leader to accept this user's link.
    pub(crate) fn link_open_request(&self, user: UserId) -> LinkUpdate {
        self.registries[user].open_request()
    }

    /// A leader has accepted the link. The next updates send it the whole registry.
    pub(crate) fn on_link_opened(&mut self, user: UserId) {
        self.registries[user].on_link_opened();
    }

    /// The open link has broken. Clients are not notified, and wait for the next link.
    pub(crate) fn on_link_lost(&mut self, user: UserId) {
        self.registries[user].on_link_lost();
        self.caches.schedule_flush(user, self.env.now());
    }

    /// No leader has accepted the link. If the cluster just isn't ready, the clients keep waiting for the
    /// next attempt. Any other failure ends their waits and subscriptions.
    pub(crate) fn on_link_open_failed(&mut self, user: UserId, error: &ClientError) {
        let reply = error_reply(error, user, self.env.health());
        if reply.error_code() == Some(ErrorCode::Loading) {
            return;
        }
        let blocked_clients: Vec<ClientId> = self.registries[user].blocked_clients().collect();
        for id in blocked_clients {
            self.clients.audit_if_unknown_user(id, &reply);
            self.blocking().unblock(id.slot, reply.clone());
        }
        for topic in self.registries.user_topics(user) {
            self.registries.reject_topic(user, &topic, &reply, &mut self.clients, &self.env);
        }
    }

    /// The next request for the open link, if the registry has unsent changes.
    pub(crate) fn poll_link_update(&mut self, user: UserId) -> Option<(LinkUpdate, Consistency)> {
        self.registries[user].poll_update()
    }

    /// The leader has acknowledged the last update. Replies to the `SUBSCRIBE` and `UNSUBSCRIBE`
    /// commands that this confirms.
    pub(crate) fn on_update_acked(&mut self, user: UserId) {
        if self.registries[user].has_caught_up() {
            // The link has delivered all missed changes, so cancel the flush that was scheduled
            // when the previous link was lost.
            self.caches.cancel_flush(user);
        }
        while let Some(id) = self.registries[user].pop_confirmed() {
            self.registries.confirm_subscription_change(id, &mut self.clients, &self.env);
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
        if !notifications.is_empty() {
            self.notified_through = self.notified_through.max(Some(through));
        }
        let Gate { env, clients, registries, outboxes, caches, .. } = self;
        let previous_index = registries[user].replace_received_through(through);
        if through < previous_index {
            caches.on_log_replaced(user, through, clients, registries);
        }
        let mut changed_keys = Vec::new();
        for notification in notifications {
            match notification {
                LinkNotification::Message(channel, message) => {
                    registries.deliver_message(user, &channel, &message, clients)
                }
                LinkNotification::Wake(ticket) => {
                    if let Some(id) = registries[user].take_waiter(ticket) {
                        // A timer in the past fires immediately, and triggers the client's next
                        // attempt.
                        clients.set_timer(id.slot, Some(Time::ZERO));
                    }
                }
                LinkNotification::Gap => {
                    let reason = "the leader no longer has messages that it may have missed";
                    for topic in registries.user_topics(user) {
                        // Subscribers to cache invalidations stay connected, since the flush below
                        // covers what they have missed.
                        if !topic.kind.is_tracking() && topic.name != INVALIDATION_CHANNEL {
                            registries.disconnect_subscribers(user, &topic, reason, clients);
                        }
                    }
                    caches.flush_caches(user, clients, registries);
                }
                LinkNotification::KeyChanged(key) => changed_keys.push(key),
                LinkNotification::Flushed => caches.flush_caches(user, clients, registries),
                LinkNotification::TopicRejected(topic, rejection) => {
                    registries.reject_topic(user, &topic, &rejection_reply(rejection), clients, env)
                }
                LinkNotification::WaitRejected(ticket, rejection) => {
                    if let Some(id) = registries[user].take_waiter(ticket) {
                        BlockingContext { clients, registries, outboxes, env }
                            .unblock(id.slot, rejection_reply(rejection));
                    }
                }
            }
        }
        caches.on_keys_changed(user, changed_keys, clients, registries);
        // Responses to writes are held until the link has reported the keys that they changed.
        self.release_responses(user, through);
        // This comes last because the event loop serves woken clients in LIFO order. An
        // application's cache on another connection thus receives its invalidation before the
        // application receives the reply to its write, which was released above.
        self.clients.send_invalidations();
    }

    /// Runs the repeated invalidations, flushes and evictions that are due.
    pub(super) fn maintain_caches(&mut self, now: Time) {
        for user in self.caches.due_users(&self.registries, now) {
            self.caches.repeat_invalidations(user, now, &mut self.clients, &self.registries);
            if self.caches.flush_if_due(user, now, &mut self.clients, &self.registries) {
                self.release_responses(user, Index(u64::MAX));
                // Don't wait for in-flight commands, which may take until their timeout.
                self.clients.send_invalidations_if(|client| client.user == user);
            }
        }
        self.caches.evict_tracked_keys(MAX_EVICTIONS_PER_ITERATION, &mut self.clients, &self.env);
        self.clients.send_invalidations();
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
