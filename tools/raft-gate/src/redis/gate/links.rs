//! The gate's interface for links. A *link* is one user's connection to the leader, over which the gate
//! registers blocked clients and subscriptions, and receives wake-ups, messages and changed keys.
//!
//! The event loop owns the connections (`upstream/link.rs`), and each user's *registry* has what the leader
//! must know. The event loop calls these methods in the life of a link:
//!
//! 1. `next_new_link` asks for a link, and `opening` gives the request with which it looks for the leader.
//! 2. `link_opened` or `link_failed` reports the result.
//! 3. While the link is open, `next_update` and `updated` send the registry's changes, one request at a time,
//!    and `notified` takes what the leader sends.
//! 4. After `link_lost` it goes on with `opening`. After `link_closed` the link is gone.

use raft_client::{Access, Failure};
use raft_commands::redis::link::{Notice, Refusal, Topic, TopicKind, Update};
use raft_commands::redis::{ErrorCode, NOT_PERMITTED, Reply};
use raft_model::{Index, Time};
use raft_wire::Consistency;

use super::clients::ClientId;
use super::invalidations::INVALIDATION_CHANNEL;
use super::users::UserId;
use super::{Gate, failed};

impl Gate {
    /// Whether some client still acts as this user. Most methods below panic for a user without clients.
    pub(crate) fn has_user(&self, user: UserId) -> bool {
        self.users.get(user).is_some()
    }

    /// Links are read before anything else tells the gate the time of the turn.
    pub(crate) const fn note_time(&mut self, time: Time) {
        self.now.time = time;
    }

    /// Whether clients of this user wait or subscribe.
    pub(crate) fn needs_link(&self, user: UserId) -> bool {
        self.users.get(user).is_some_and(|user| !user.registry.is_empty())
    }

    /// Finds a user that needs a link and has none, and returns it with its credentials. The caller must
    /// create the link.
    pub(crate) fn next_new_link(&mut self) -> Option<(UserId, &Access)> {
        let id =
            self.users.iter().find(|user| !user.registry.has_link && !user.registry.is_empty())?.id;
        self.users[id].registry.has_link = true;
        Some((id, &self.users[id].access))
    }

    /// The event loop has removed this user's link, because no client has needed it for some time.
    pub(crate) fn link_closed(&mut self, user: UserId) {
        if let Some(user) = self.users.get_mut(user) {
            user.registry = Default::default();
        }
    }

    /// The request that asks a leader to accept this user's link.
    pub(crate) fn opening(&self, user: UserId) -> Update {
        self.users[user].registry.opening()
    }

    /// A leader has accepted the link. The next updates tell it the whole registry.
    pub(crate) fn link_opened(&mut self, user: UserId) {
        self.users[user].registry.opened();
    }

    /// The open link has broken. Its clients notice nothing, and wait for the next one.
    pub(crate) fn link_lost(&mut self, user: UserId) {
        self.users[user].registry.lost();
        self.users[user].caches.note_lost_link(self.now.time);
    }

    /// No leader has accepted the link. If the cluster just isn't ready, the clients keep waiting for the
    /// next attempt. Any other failure ends their waits and subscriptions.
    pub(crate) fn link_failed(&mut self, user: UserId, failure: &Failure) {
        let error = failed(failure, user);
        if error.error_code() == Some(ErrorCode::Loading) {
            return;
        }
        let waiting: Vec<ClientId> = self.users[user].registry.waiting().collect();
        for id in waiting {
            self.audit_unknown_user(id, &error);
            self.unblock(id.place, error.clone());
        }
        for topic in self.topics_of(user) {
            self.refuse_topic(user, &topic, &error);
        }
    }

    /// The next request for the open link, if the leader doesn't know everything yet.
    pub(crate) fn next_update(&mut self, user: UserId) -> Option<(Update, Consistency)> {
        self.users[user].registry.next_update()
    }

    /// The leader has answered the last update. Replies to the `SUBSCRIBE`s and `UNSUBSCRIBE`s that this
    /// confirms.
    pub(crate) fn updated(&mut self, user: UserId) {
        if self.users[user].registry.has_caught_up() {
            self.users[user].caches.flush_at = None;
        }
        while let Some(id) = self.users[user].registry.next_confirmed() {
            self.confirm(id);
        }
    }

    /// Handles notices of the leader. With them, the gate has all messages up to the entry `through`.
    pub(crate) fn notified(&mut self, user: UserId, through: Index, notices: Vec<Notice>) {
        let earlier = std::mem::replace(&mut self.users[user].registry.through, through);
        if through < earlier {
            // The cluster has lost its data, and has begun a new log.
            self.flush_caches(user);
            self.users[user].caches.table.flushed_through = through;
        }
        let mut changed_keys = Vec::new();
        for notice in notices {
            match notice {
                Notice::Message(channel, message) => self.pass_on(user, &channel, &message),
                Notice::Wake(ticket) => {
                    if let Some(id) = self.users[user].registry.take_waiter(ticket) {
                        // A timer in the past fires at once, and makes the client's next attempt.
                        self.set_timer(id.place, Some(Time::ZERO));
                    }
                }
                Notice::Gap => {
                    let reason = "the leader no longer has messages that it may have missed";
                    for topic in self.topics_of(user) {
                        // Caches are flushed instead.
                        if !topic.kind.is_of_keys() && topic.name != INVALIDATION_CHANNEL {
                            self.expel_listeners(user, &topic, reason);
                        }
                    }
                    self.flush_caches(user);
                }
                Notice::Changed(key) => changed_keys.push(key),
                Notice::Flushed => self.flush_caches(user),
                Notice::TopicRefused(topic, why) => self.refuse_topic(user, &topic, &refused(why)),
                Notice::WaitRefused(ticket, why) => {
                    if let Some(id) = self.users[user].registry.take_waiter(ticket) {
                        self.unblock(id.place, refused(why));
                    }
                }
            }
        }
        self.keys_changed(user, changed_keys);
        self.release_answers(user, through);
        // Clients that are woken later are served earlier. So a program's cache on another connection gets its
        // invalidation before the program has the reply to its write.
        self.send_invalidations();
    }

    /// The topics to which clients of this user subscribe, or are subscribing.
    fn topics_of(&self, user: UserId) -> Vec<Topic> {
        self.users[user].registry.all_topics().collect()
    }

    /// Disconnects the subscribers of a topic, and answers those that are still subscribing with `error`.
    fn refuse_topic(&mut self, user: UserId, topic: &Topic, error: &Reply) {
        self.expel_listeners(user, topic, "the leader refuses one of its subscriptions");
        let members = self.users[user].registry.topics(topic.kind).get(&topic.name);
        let joining = members.map(|members| members.joining.clone()).unwrap_or_default();
        for id in joining {
            self.audit_unknown_user(id, error);
            self.give_up_subscribing(id, error);
        }
    }

    /// Disconnects the subscribers of a topic. Redis has no other way to tell them that they miss messages.
    fn expel_listeners(&mut self, user: UserId, topic: &Topic, reason: &str) {
        let members = self.users[user].registry.topics(topic.kind).get(&topic.name);
        for id in members.into_iter().flat_map(|members| &members.listening) {
            self.clients[id.place].expel(reason);
            self.woken.push(*id);
        }
    }

    /// The lines of `INFO` about the subscriptions at this gate.
    pub(super) fn about_subscriptions(&self) -> String {
        let count =
            |kind| self.users.iter().map(|user| user.registry.topics(kind).len()).sum::<usize>();
        let [channels, patterns, shards] = TopicKind::OF_MESSAGES.map(count);
        format!(
            "pubsub_channels:{channels}\r\npubsub_patterns:{patterns}\r\npubsubshard_channels:{shards}\r\n"
        )
    }
}

/// The error for a client whose subscription or wait the leader has refused.
fn refused(why: Refusal) -> Reply {
    match why {
        Refusal::Denied => Reply::Error(NOT_PERMITTED.into()),
        Refusal::Full => {
            Reply::error("the leader has no room for more subscriptions or waiting clients")
        }
    }
}
