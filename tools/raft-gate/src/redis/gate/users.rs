//! The users of the cluster for whom the gate acts.

use std::collections::HashMap;
use std::ops::{Index, IndexMut};

use raft_client::Access;
use raft_model::Time;
use raft_state::kv::TokenHash;
use slab::Slab;

use super::batch::Batch;
use super::caches::Caches;
use super::outbox::Outbox;
use super::registry::Registry;

/// A user for whom the gate acts. Its place may be used again, but never its number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct UserId {
    place: usize,
    number: u64,
}

impl UserId {
    /// The gate's own user. Clients that haven't logged in act as it.
    pub(crate) const GATE: UserId = UserId { place: 0, number: 0 };

    pub(super) const fn number(self) -> u64 {
        self.number
    }
}

/// A user for whom the gate acts, with one of its tokens. What its clients ask for goes to the cluster
/// apart from that of all others, over connections that were opened with this token. So the nodes
/// decide what they may do.
#[derive(Debug)]
pub(crate) struct User {
    pub(super) id: UserId,
    /// The name that clients are told.
    pub(crate) name: String,
    /// Proves to the nodes that the gate acts for this user.
    pub(crate) access: Access,
    token: Option<TokenHash>,
    clients: usize,
    pub(super) outbox: Outbox,
    pub(super) registry: Registry,
    pub(super) caches: Caches,
}

/// The gate's own user, and those as which clients have logged in.
#[derive(Debug)]
pub(crate) struct Users {
    all: Slab<User>,
    by_token: HashMap<TokenHash, UserId>,
    last: u64,
}

impl Users {
    pub(super) fn new(access: Access) -> Users {
        let mut users = Users { all: Slab::new(), by_token: HashMap::new(), last: 0 };
        let id = users.add("default".to_owned(), access, None);
        assert_eq!(id, UserId::GATE, "it is the first one");
        users
    }

    fn add(&mut self, name: String, access: Access, token: Option<TokenHash>) -> UserId {
        let entry = self.all.vacant_entry();
        let id = UserId { place: entry.key(), number: self.last };
        self.last += 1;
        entry.insert(User {
            id,
            name,
            access,
            token,
            clients: 0,
            outbox: Outbox::default(),
            registry: Registry::default(),
            caches: Caches::default(),
        });
        id
    }

    /// Lets one more client act as the user with this token.
    pub(super) fn log_in(&mut self, name: String, access: Access, token: TokenHash) -> UserId {
        let known = self.by_token.get(&token).copied();
        let id = known.unwrap_or_else(|| self.add(name, access, Some(token)));
        self.by_token.insert(token, id);
        self[id].clients += 1;
        id
    }

    /// A client no longer acts as this user. Nothing is left of the user after its last client.
    pub(super) fn log_out(&mut self, id: UserId) {
        if id == UserId::GATE {
            return;
        }
        let user = &mut self[id];
        user.clients -= 1;
        if user.clients == 0 {
            let user = self.all.remove(id.place);
            user.token.map(|token| self.by_token.remove(&token));
        }
    }

    /// The user, unless all of its clients have gone.
    pub(super) fn get(&self, id: UserId) -> Option<&User> {
        self.all.get(id.place).filter(|user| user.id == id)
    }

    pub(super) fn get_mut(&mut self, id: UserId) -> Option<&mut User> {
        self.all.get_mut(id.place).filter(|user| user.id == id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &User> {
        self.all.iter().map(|(_, user)| user)
    }

    /// Takes a batch whose deadline has come.
    pub(super) fn take_late(&mut self, now: Time) -> Option<Batch> {
        self.all.iter_mut().find_map(|(_, user)| user.outbox.take_late(now))
    }

    /// The users as which clients have logged in and for whom something waits to be sent, in the order
    /// of their turns: those after `last` come first.
    pub(crate) fn waiting(&self, last: UserId) -> Vec<UserId> {
        let waits = |user: &&User| user.outbox.deadline().is_some() && user.id != UserId::GATE;
        let mut waiting: Vec<UserId> = self.iter().filter(waits).map(|user| user.id).collect();
        let next = waiting.partition_point(|id| *id <= last);
        waiting.rotate_left(next);
        waiting
    }
}

impl Index<UserId> for Users {
    type Output = User;

    /// A client keeps its user, so it always finds it.
    fn index(&self, id: UserId) -> &User {
        let user = &self.all[id.place];
        assert_eq!(user.id, id, "the place was used again");
        user
    }
}

impl IndexMut<UserId> for Users {
    fn index_mut(&mut self, id: UserId) -> &mut User {
        let user = &mut self.all[id.place];
        assert_eq!(user.id, id, "the place was used again");
        user
    }
}
