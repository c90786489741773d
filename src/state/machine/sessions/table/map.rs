//! The sessions by name, and the sum of their hashes.
//!
//! A pipelining client's entries follow each other in the log. So the session that changed last is
//! *checked out* of the tree, and its next changes need neither a search nor a hash.

use std::mem;
use std::ops::{Bound, ControlFlow};

use super::Session;
use crate::machine::key::{Key, SearchKey, are_equal};
use crate::machine::relocation::Relocator;
use crate::machine::sessions::hash::session_hash;
use crate::machine::tree::{Tree, TreeCursor};

#[derive(Clone, Debug, Default)]
pub(super) struct SessionMap {
    /// It has a placeholder for the checked-out session.
    tree: Tree<Key, Session>,
    /// Covers neither the checked-out session nor any responses.
    hash_sum: u128,
    checked_out: Option<(Key, Session)>,
}

impl SessionMap {
    pub(super) const fn len(&self) -> usize {
        self.tree.len()
    }

    pub(super) fn hash_sum(&self) -> u128 {
        let Some((name, session)) = &self.checked_out else { return self.hash_sum };
        self.hash_sum.wrapping_add(hash(name.as_bytes(), session))
    }

    #[inline(always)]
    pub(super) fn get(&self, name: &[u8]) -> Option<&Session> {
        match self.get_checked_out(name) {
            None => self.tree.get(&SearchKey::new(name)),
            session => session,
        }
    }

    #[inline(always)]
    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Session> {
        if self.get_checked_out(name).is_none() {
            self.check_out(name);
        }
        self.checked_out.as_mut().map(|(_, session)| session)
    }

    /// Iterates over the sessions after `name`, in name order.
    pub(super) fn iter_after(&self, name: &[u8]) -> impl Iterator<Item = (&[u8], &Session)> {
        self.tree.iter_from(Bound::Excluded(name)).map(|(name, session)| {
            (name.as_bytes(), self.get_checked_out(name.as_bytes()).unwrap_or(session))
        })
    }

    /// Adds a session whose name is unused.
    pub(super) fn insert(&mut self, name: Key, session: Session) {
        self.hash_sum = self.hash_sum.wrapping_add(hash(name.as_bytes(), &session));
        self.tree.insert(name, session);
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Session> {
        self.check_in();
        let session = self.tree.remove(name)?;
        self.hash_sum = self.hash_sum.wrapping_sub(hash(name, &session));
        Some(session)
    }

    /// A clone of the tree, without a placeholder.
    pub(super) fn to_tree(&self) -> Tree<Key, Session> {
        let mut tree = self.tree.clone();
        if let Some((name, session)) = self.checked_out.clone() {
            tree.insert(name, session);
        }
        tree
    }

    /// Breaks when the step is over.
    pub(super) fn relocate(
        &mut self,
        cursor: &mut TreeCursor<Key>,
        relocator: &mut Relocator,
    ) -> ControlFlow<()> {
        self.tree.relocate_each(cursor, relocator, |name, session, relocator| {
            relocator.relocate(name);
            if let Some(owner) = &mut session.owner {
                relocator.relocate(owner);
            }
            session.responses.relocate(relocator);
        })
    }

    /// Makes an index's copy of a session's name share the block of the relocated one.
    pub(super) fn share_name(&self, name: &mut Key, relocator: &mut Relocator) {
        self.tree.share_key(name, relocator);
    }

    #[inline(always)]
    fn get_checked_out(&self, name: &[u8]) -> Option<&Session> {
        let (checked_out_name, session) = self.checked_out.as_ref()?;
        are_equal(checked_out_name.as_bytes(), name).then_some(session)
    }

    /// If the session doesn't exist, none is checked out afterwards.
    fn check_out(&mut self, name: &[u8]) {
        self.check_in();
        let Some(session) = self.tree.get_mut(&SearchKey::new(name)).map(mem::take) else { return };
        session.responses.prefetch();
        self.hash_sum = self.hash_sum.wrapping_sub(hash(name, &session));
        self.checked_out = Some((Key::new(name), session));
    }

    fn check_in(&mut self) {
        self.hash_sum = self.hash_sum();
        let Some((name, mut session)) = self.checked_out.take() else { return };
        session.responses.trim();
        let placeholder = self.tree.get_mut(&SearchKey::new(name.as_bytes()));
        *placeholder.expect("a session is checked in before it is removed") = session;
    }
}

fn hash(name: &[u8], session: &Session) -> u128 {
    session_hash(&session.to_record(name))
}
