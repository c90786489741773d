//! Which entries delete the keys that have expired.
//!
//! Normally an entry begins by deleting all expired keys. If there are more than [`MAX_REMOVED`], they are a
//! *backlog*, and the entry leaves them: if every entry deleted that many, a thousand writes in flight would
//! wait for a million deletions. Checkpoints work off the backlog, and each command deletes a few of its keys.
//! Until then the keys are [hidden](super::living).
//!
//! An entry with a command calls this file in this order:
//!
//! 1. [`Store::expire_before`] deletes the expired keys, unless they are a backlog.
//! 2. [`Store::expire_named`] deletes the hidden keys that a plain command names. Then the command runs.
//! 3. [`Store::expire_after`] deletes some more keys of a backlog.
//!
//! A *step* is the unit in which a node counts the work of an entry: about one look-up or change of a key.

use super::action::Action;
use super::changes::ChangeKind;
use super::command::Command;
use super::condition::Comparand;
use super::store::Store;
use super::transaction::Transaction;
use super::{CommandRefusal, KeyRange};
use crate::machine::Context;
use crate::machine::fields::MAX_REMOVED;

/// The most keys of a backlog that a command deletes after its own work.
const MAX_REMOVED_AFTER: usize = 4 * MAX_REMOVED;

/// The most hidden keys that the ranges of a transaction may have together. Every node has to
/// skip them within one turn of its event loop.
const MAX_HIDDEN_IN_RANGES: usize = 1 << 21;

/// Skipping this many hidden keys counts as one step of work.
const HIDDEN_KEYS_PER_STEP: usize = 64;

impl Store {
    /// Deletes the expired keys at the beginning of an entry, unless they are a backlog.
    pub(super) fn expire_before(&mut self, context: &Context<'_>) {
        let living = self.living(context.common);
        // `hides_any` comes first because it is cheaper than counting, and nearly always false.
        let has_backlog = living.hides_any() && living.hidden() > MAX_REMOVED;
        if !has_backlog {
            self.expire_first(MAX_REMOVED, context);
        }
        // From here on, `expiry_kind` says that a key has expired after the entry's command, not before it.
        self.has_begun_work = true;
    }

    /// Whether a change of the present entry was recorded so far, such as the expiry of a key.
    pub const fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Deletes a key of the backlog for each step of a command. So clients can't add keys to it faster
    /// than they are deleted. `steps` counts the command's steps, and is called only if there is a backlog.
    pub(super) fn expire_after(&mut self, steps: impl FnOnce() -> usize, context: &Context<'_>) {
        if self.living(context.common).hides_any() {
            self.expire_first(steps().min(MAX_REMOVED_AFTER), context);
        }
    }

    /// Deletes up to `most` expired keys, in the order of their expiry.
    fn expire_first(&mut self, most: usize, context: &Context<'_>) {
        for _ in 0..most {
            let Some(key) = self.expirations.first_due(context.time()) else { break };
            self.expire_key(key.bytes(), self.expiry_kind(), context);
        }
    }

    fn expire_key(&mut self, key: &[u8], kind: ChangeKind, context: &Context<'_>) {
        self.remove(key, kind);
        context.count_steps(1);
    }

    /// Deletes the hidden keys that a command names, so that it doesn't find them. Hidden keys within its ranges
    /// stay, and the command skips them. If they may be too many for that, it is refused.
    pub(super) fn expire_named(
        &mut self,
        command: &Command<'_>,
        context: &Context<'_>,
    ) -> Result<(), CommandRefusal> {
        let living = self.living(context.common);
        if !living.hides_any() {
            return Ok(());
        }
        let mut named = Named::default();
        match command {
            Command::Change { operation, .. } => named.keys.push(operation.key()),
            Command::Transact { transaction, .. } => named.add(transaction),
            Command::OpenSession { .. } | Command::CloseSession(_) => {}
        }
        let hidden: usize = named.ranges.iter().map(|range| living.most_hidden(range)).sum();
        if hidden > MAX_HIDDEN_IN_RANGES {
            return Err(CommandRefusal::TooManyKeys);
        }
        context.count_steps(hidden / HIDDEN_KEYS_PER_STEP);
        for key in named.keys {
            if self.living(context.common).hides(key) {
                self.expire_key(key, ChangeKind::ExpiredBefore, context);
            }
        }
        Ok(())
    }
}

/// The single keys and the ranges that a command refers to.
#[derive(Default)]
struct Named<'a> {
    keys: Vec<&'a [u8]>,
    ranges: Vec<KeyRange>,
}

impl<'a> Named<'a> {
    /// Adds the keys and ranges of a transaction's conditions, and of the actions in both its branches.
    fn add(&mut self, transaction: &Transaction<'a>) {
        for condition in transaction.conditions() {
            match condition.operand {
                Comparand::Range { to, .. } => {
                    self.ranges.push(KeyRange::between(condition.key, to))
                }
                // This condition is about a session, not about a key.
                Comparand::SessionOpened(_) => {}
                _ => self.keys.push(condition.key),
            }
        }
        for action in transaction.actions(true).chain(transaction.actions(false)) {
            match action {
                Action::DeleteRange { from, to, .. } => {
                    self.ranges.push(KeyRange::between(from, to))
                }
                Action::Nested(nested) => self.add(&nested),
                single => self.keys.extend(single.only_key()),
            }
        }
    }
}
