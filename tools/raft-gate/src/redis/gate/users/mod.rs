//! The cluster users on whose behalf the gate sends requests.

use std::collections::HashMap;
use std::ops::{Index, IndexMut};

use raft_client::ClientAuth;
use raft_state::kv::TokenHash;
use slab::Slab;

/// Identifies a user for whom the gate acts. `slot` may be reused, but `serial` never is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct UserId {
    slot: usize,
    serial: u64,
}

/// A user for whom the gate acts, with one of its tokens. The requests of its clients are sent
/// separately from those of other users, over connections that were opened with this token. So it
/// is the nodes that enforce the user's permissions.
#[derive(Debug)]
pub(crate) struct User {
    id: UserId,
    /// The name that is reported to clients.
    pub(crate) name: String,
    /// Proves to the nodes that the gate acts for this user.
    pub(crate) auth: ClientAuth,
    token_hash: Option<TokenHash>,
    client_count: usize,
}

/// The gate's own user, and the users that clients have logged in as.
#[derive(Debug)]
pub(crate) struct UserTable {
    entries: Slab<User>,
    by_token: HashMap<TokenHash, UserId>,
    next_serial: u64,
}

/// A component's state for each user of the [`UserTable`]. `Gate::log_in` and `Gate::log_out` keep
/// the two in step.
#[derive(Debug)]
pub(crate) struct PerUser<T>(Vec<Option<(UserId, T)>>);

impl UserId {
    /// The gate's own user. Clients that haven't logged in act as it.
    pub(crate) const GATE: UserId = UserId { slot: 0, serial: 0 };

    pub(crate) const fn serial(self) -> u64 {
        self.serial
    }
}

impl UserTable {
    pub(crate) fn new(auth: ClientAuth) -> UserTable {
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
        entry.insert(User { id, name, auth, token_hash, client_count: 0 });
        id
    }

    /// Registers one more client for the user with this token.
    pub(crate) fn log_in(
        &mut self,
        name: String,
        auth: ClientAuth,
        token_hash: TokenHash,
    ) -> UserId {
        let existing = self.by_token.get(&token_hash).copied();
        let id = existing.unwrap_or_else(|| self.add(name, auth, Some(token_hash)));
        self.by_token.insert(token_hash, id);
        self.entries[id.slot].client_count += 1;
        id
    }

    /// Unregisters a client from this user. The user is removed along with its last client,
    /// and then this returns true.
    pub(crate) fn log_out(&mut self, id: UserId) -> bool {
        if id == UserId::GATE {
            return false;
        }
        let user = &mut self.entries[id.slot];
        assert_eq!(user.id, id, "stale user id: the slot was reused");
        user.client_count -= 1;
        let is_last_client = user.client_count == 0;
        if is_last_client && let Some(token) = self.entries.remove(id.slot).token_hash {
            self.by_token.remove(&token);
        }
        is_last_client
    }

    /// The tokens with which clients have logged in.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = TokenHash> {
        self.entries.iter().filter_map(|(_, user)| user.token_hash)
    }

    pub(crate) fn find_by_token(&self, token: &TokenHash) -> Option<UserId> {
        self.by_token.get(token).copied()
    }

    /// The user, unless all of its clients have gone.
    pub(crate) fn get(&self, id: UserId) -> Option<&User> {
        self.entries.get(id.slot).filter(|user| user.id == id)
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

impl<T: Default> Default for PerUser<T> {
    fn default() -> PerUser<T> {
        PerUser(vec![Some((UserId::GATE, T::default()))])
    }
}

impl<T: Default> PerUser<T> {
    /// Adds the user, unless it is present.
    pub(crate) fn add(&mut self, id: UserId) {
        if self.0.len() <= id.slot {
            self.0.resize_with(id.slot + 1, || None);
        }
        self.0[id.slot].get_or_insert_with(|| (id, T::default()));
    }

    pub(crate) fn remove(&mut self, id: UserId) {
        self.0[id.slot] = None;
    }

    pub(crate) fn get(&self, id: UserId) -> Option<&T> {
        self.0.get(id.slot)?.as_ref().filter(|(owner, _)| *owner == id).map(|(_, state)| state)
    }

    pub(crate) fn get_mut(&mut self, id: UserId) -> Option<&mut T> {
        self.0.get_mut(id.slot)?.as_mut().filter(|(owner, _)| *owner == id).map(|(_, state)| state)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (UserId, &T)> {
        self.0.iter().flatten().map(|(id, state)| (*id, state))
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut().flatten().map(|(_, state)| state)
    }
}

impl<T: Default> Index<UserId> for PerUser<T> {
    type Output = T;

    fn index(&self, id: UserId) -> &T {
        self.get(id).expect("a client keeps its user alive")
    }
}

impl<T: Default> IndexMut<UserId> for PerUser<T> {
    fn index_mut(&mut self, id: UserId) -> &mut T {
        self.get_mut(id).expect("a client keeps its user alive")
    }
}
