//! The cluster users on whose behalf the gate sends requests, and the per-user state.

use std::collections::HashMap;
use std::ops::{Index, IndexMut};

use raft_client::ClientAuth;
use raft_model::Time;
use raft_state::kv::TokenHash;
use slab::Slab;

use super::batch::Batch;
use super::caches::CacheState;
use super::outbox::Outbox;
use super::registry::LinkRegistry;

/// Identifies a user for whom the gate acts. `slot` may be reused, but `serial` never is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct UserId {
    slot: usize,
    serial: u64,
}

impl UserId {
    /// The gate's own user. Clients that haven't logged in act as it.
    pub(crate) const GATE: UserId = UserId { slot: 0, serial: 0 };

    pub(super) const fn serial(self) -> u64 {
        self.serial
    }
}

/// A user for whom the gate acts, with one of its tokens. The requests of its clients are sent
/// separately from those of other users, over connections that were opened with this token. So it
/// is the nodes that enforce the user's permissions.
#[derive(Debug)]
pub(crate) struct User {
    pub(super) id: UserId,
    /// The name that is reported to clients.
    pub(crate) name: String,
    /// Proves to the nodes that the gate acts for this user.
    pub(crate) auth: ClientAuth,
    token_hash: Option<TokenHash>,
    client_count: usize,
    /// The user's unsent batches.
    pub(super) outbox: Outbox,
    /// The user's blocked and subscribed clients, which the leader must know.
    pub(super) registry: LinkRegistry,
    /// The state for `CLIENT TRACKING`.
    pub(super) caches: CacheState,
}

/// The gate's own user, and the users that clients have logged in as.
#[derive(Debug)]
pub(crate) struct UserTable {
    entries: Slab<User>,
    by_token: HashMap<TokenHash, UserId>,
    next_serial: u64,
}

impl UserTable {
    pub(super) fn new(auth: ClientAuth) -> UserTable {
        let mut users =
            UserTable { entries: Slab::new(), by_token: HashMap::new(), next_serial: 0 };
        let id = users.add("default".to_owned(), auth, None);
        assert_eq!(id, UserId::GATE, "the gate's own user must be added first");
        users
    }

    fn add(&mut self, name: String, auth: ClientAuth, token_hash: Option<TokenHash>) -> UserId {
        let entry = self.entries.vacant_entry();
        let id = UserId { slot: entry.key(), serial: self.next_serial };
        self.next_serial += 1;
        entry.insert(User {
            id,
            name,
            auth,
            token_hash,
            client_count: 0,
            outbox: Outbox::default(),
            registry: LinkRegistry::default(),
            caches: CacheState::default(),
        });
        id
    }

    /// Registers one more client for the user with this token.
    pub(super) fn log_in(
        &mut self,
        name: String,
        auth: ClientAuth,
        token_hash: TokenHash,
    ) -> UserId {
        let existing = self.by_token.get(&token_hash).copied();
        let id = existing.unwrap_or_else(|| self.add(name, auth, Some(token_hash)));
        self.by_token.insert(token_hash, id);
        self[id].client_count += 1;
        id
    }

    /// Unregisters a client from this user. The user is removed along with its last client.
    pub(super) fn log_out(&mut self, id: UserId) {
        if id == UserId::GATE {
            return;
        }
        let user = &mut self[id];
        user.client_count -= 1;
        if user.client_count == 0 {
            let user = self.entries.remove(id.slot);
            if let Some(token) = user.token_hash {
                self.by_token.remove(&token);
            }
        }
    }

    /// The user, unless all of its clients have gone.
    pub(super) fn get(&self, id: UserId) -> Option<&User> {
        self.entries.get(id.slot).filter(|user| user.id == id)
    }

    pub(super) fn get_mut(&mut self, id: UserId) -> Option<&mut User> {
        self.entries.get_mut(id.slot).filter(|user| user.id == id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &User> {
        self.entries.iter().map(|(_, user)| user)
    }

    /// Removes and returns any user's batch whose deadline has passed.
    pub(super) fn pop_expired_batch(&mut self, now: Time) -> Option<Batch> {
        self.entries.iter_mut().find_map(|(_, user)| user.outbox.pop_expired(now))
    }

    /// The logged-in users that have unsent batches, in round-robin order starting after
    /// `last_served`.
    pub(crate) fn ids_with_unsent_batches(&self, last_served: UserId) -> Vec<UserId> {
        let has_unsent = |user: &&User| user.outbox.deadline().is_some() && user.id != UserId::GATE;
        let mut ids: Vec<UserId> = self.iter().filter(has_unsent).map(|user| user.id).collect();
        let next = ids.partition_point(|id| *id <= last_served);
        ids.rotate_left(next);
        ids
    }
}

impl Index<UserId> for UserTable {
    type Output = User;

    /// A client keeps its user alive, so looking up a client's user never panics.
    fn index(&self, id: UserId) -> &User {
        let user = &self.entries[id.slot];
        assert_eq!(user.id, id, "stale user id: the slot was reused");
        user
    }
}

impl IndexMut<UserId> for UserTable {
    fn index_mut(&mut self, id: UserId) -> &mut User {
        let user = &mut self.entries[id.slot];
        assert_eq!(user.id, id, "stale user id: the slot was reused");
        user
    }
}
