//! What the event loop's links to the leader ask of the gate, and tell it.

use raft_node::client::{Access, Failure};
use raft_node::model::{Index, Time};
use raft_node::redis::link::{Notice, Refusal, Topic, TopicKind, Update};
use raft_node::redis::{ErrorCode, NOT_PERMITTED, Reply};
use raft_node::wire::Consistency;

use super::clients::ClientId;
use super::users::UserId;
use super::{Gate, failed};

impl Gate {
    /// Whether some client still acts as this user. Only then may the others here be called for it.
    pub(crate) fn has_user(&self, user: UserId) -> bool {
        self.users.get(user).is_some()
    }

    /// Whether clients of this user wait or subscribe.
    pub(crate) fn needs_link(&self, user: UserId) -> bool {
        self.users.get(user).is_some_and(|user| !user.registry.is_empty())
    }

    /// A user that needs a link and has none, and how it connects.
    pub(crate) fn next_new_link(&mut self) -> Option<(UserId, &Access)> {
        let id = self.users.iter().find(|it| !it.registry.has_link && !it.registry.is_empty())?.id;
        self.users[id].registry.has_link = true;
        Some((id, &self.users[id].access))
    }

    /// The event loop no longer has a link for this user.
    pub(crate) fn link_closed(&mut self, user: UserId) {
        if let Some(user) = self.users.get_mut(user) {
            user.registry = Default::default();
        }
    }

    pub(crate) fn opening(&self, user: UserId) -> Update {
        self.users[user].registry.opening()
    }

    pub(crate) fn link_opened(&mut self, user: UserId) {
        self.users[user].registry.opened();
    }

    pub(crate) fn link_lost(&mut self, user: UserId) {
        self.users[user].registry.lost();
    }

    /// No leader has accepted the link. Unless one may do so later, nobody waits for that.
    pub(crate) fn link_failed(&mut self, user: UserId, failure: &Failure) {
        let error = failed(failure, user);
        if error.error_code() == Some(ErrorCode::Loading) {
            return;
        }
        let waiting: Vec<ClientId> = self.users[user].registry.waiting().collect();
        for id in waiting {
            self.note_unknown_user(id, &error);
            self.unblock(id.place, error.clone());
        }
        self.topics_of(user).iter().for_each(|topic| self.refuse_topic(user, topic, &error));
    }

    pub(crate) fn next_update(&mut self, user: UserId) -> Option<(Update, Consistency)> {
        self.users[user].registry.next_update()
    }

    /// The leader has answered the last update.
    pub(crate) fn updated(&mut self, user: UserId) {
        while let Some(id) = self.users[user].registry.next_confirmed() {
            self.confirm(id);
        }
    }

    /// Takes notices, with which all messages up to an entry have arrived.
    pub(crate) fn notified(&mut self, user: UserId, through: Index, notices: Vec<Notice>) {
        self.users[user].registry.through = through;
        for notice in notices {
            match notice {
                Notice::Message(channel, message) => self.pass_on(user, &channel, &message),
                Notice::Wake(ticket) => {
                    if let Some(id) = self.users[user].registry.take_waiter(ticket) {
                        self.set_timer(id.place, Some(Time::ZERO));
                    }
                }
                Notice::Gap => {
                    let reason = "the leader no longer has messages that it may have missed";
                    self.topics_of(user)
                        .iter()
                        .for_each(|it| self.expel_listeners(user, it, reason));
                }
                Notice::TopicRefused(topic, why) => self.refuse_topic(user, &topic, &refused(why)),
                Notice::WaitRefused(ticket, why) => {
                    if let Some(id) = self.users[user].registry.take_waiter(ticket) {
                        self.unblock(id.place, refused(why));
                    }
                }
            }
        }
    }

    fn topics_of(&self, user: UserId) -> Vec<Topic> {
        self.users[user].registry.all_topics().collect()
    }

    fn refuse_topic(&mut self, user: UserId, topic: &Topic, error: &Reply) {
        self.expel_listeners(user, topic, "the leader refuses one of its subscriptions");
        let members = self.users[user].registry.topics(topic.kind).get(&topic.name);
        for id in members.map(|it| it.joining.clone()).unwrap_or_default() {
            self.note_unknown_user(id, error);
            self.give_up_subscribing(id, error);
        }
    }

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
            |kind| self.users.iter().map(|it| it.registry.topics(kind).len()).sum::<usize>();
        let [channels, patterns, shards] = TopicKind::ALL.map(count);
        format!(
            "pubsub_channels:{channels}\r\npubsub_patterns:{patterns}\r\npubsubshard_channels:{shards}\r\n"
        )
    }
}

fn refused(why: Refusal) -> Reply {
    match why {
        Refusal::Denied => Reply::Error(NOT_PERMITTED.into()),
        Refusal::Full => {
            Reply::error("the leader has no room for more subscriptions or waiting clients")
        }
    }
}
