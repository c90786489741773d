//! Which entries delete the keys that have expired.
//!
//! Normally an entry begins by deleting all expired keys. If there are more than [`MAX_REMOVED_PER_ENTRY`], they are a
//! *backlog*, and the entry leaves them: if every entry deleted that many, a thousand writes in flight would
//! wait for a million deletions. Checkpoints work off the backlog, and each command deletes a few of its keys.
//! Until then the keys are [hidden](super::live_view).
//!
//! An entry with a command calls this file in this order:
//!
//! 1. [`Store::expire_before_command`] deletes the expired keys, unless they are a backlog.
//! 2. [`Store::expire_referenced_keys`] deletes the hidden keys that a plain command names. Then the command runs.
//! 3. [`Store::drain_backlog`] deletes some more keys of a backlog.
//!
//! A *step* is the unit in which a node counts the work of an entry: about one look-up or change of a key.

use super::action::Action;
use super::changes::ChangeKind;
use super::command::Command;
use super::condition::Comparand;
use super::store::Store;
use super::transaction::Transaction;
use super::{CommandRejection, KeyRange};
use crate::machine::Context;
use crate::machine::fields::MAX_REMOVED_PER_ENTRY;

/// The most keys of a backlog that a command deletes after its own work.
const MAX_DRAINED_PER_COMMAND: usize = 4 * MAX_REMOVED_PER_ENTRY;

/// The most hidden keys that the ranges of a transaction may have together. Every node has to
/// skip them within one turn of its event loop.
const MAX_HIDDEN_IN_RANGES: usize = 1 << 21;

/// Skipping this many hidden keys counts as one step of work.
const HIDDEN_KEYS_PER_STEP: usize = 64;

impl Store {
    /// Deletes the expired keys at the beginning of an entry, unless they are a backlog.
    pub(super) fn expire_before_command(&mut self, context: &Context<'_>) {
        let view = self.live_view(context.common);
        // `hides_any` comes first because it is cheaper than counting, and nearly always false.
        let has_backlog = view.has_hidden_keys() && view.hidden_count() > MAX_REMOVED_PER_ENTRY;
        if !has_backlog {
            self.expire_oldest(MAX_REMOVED_PER_ENTRY, context);
        }
        // From here on, `expiry_kind` says that a key has expired after the entry's command, not before it.
        self.has_started_command = true;
    }

    /// Whether a change of the present entry was recorded so far, such as the expiry of a key.
    pub const fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Deletes a key of the backlog for each step of a command. So clients can't add keys to it faster
    /// than they are deleted. `steps` counts the command's steps, and is called only if there is a backlog.
    pub(super) fn drain_backlog(&mut self, steps: impl FnOnce() -> usize, context: &Context<'_>) {
        if self.live_view(context.common).has_hidden_keys() {
            self.expire_oldest(steps().min(MAX_DRAINED_PER_COMMAND), context);
        }
    }

    /// Deletes up to `limit` expired keys, in the order of their expiry.
    fn expire_oldest(&mut self, limit: usize, context: &Context<'_>) {
        for _ in 0..limit {
            let Some(key) = self.expiry_index.first_expired(context.time()) else { break };
            self.expire_key(key.as_bytes(), self.expiry_kind(), context);
        }
    }

    fn expire_key(&mut self, key: &[u8], kind: ChangeKind, context: &Context<'_>) {
        self.remove(key, kind);
        context.count_steps(1);
    }

    /// Deletes the hidden keys that a command names, so that it doesn't find them. Hidden keys within its ranges
    /// stay, and the command skips them. If they may be too many for that, it is refused.
    pub(super) fn expire_referenced_keys(
        &mut self,
        command: &Command<'_>,
        context: &Context<'_>,
    ) -> Result<(), CommandRejection> {
        let view = self.live_view(context.common);
        if !view.has_hidden_keys() {
            return Ok(());
        }
        let mut referenced = ReferencedKeys::default();
        match command {
            Command::Change { operation, .. } => referenced.keys.push(operation.key()),
            Command::Transact { transaction, .. } => referenced.add_transaction(transaction),
            Command::OpenSession { .. } | Command::CloseSession(_) => {}
        }
        let hidden_count: usize =
            referenced.ranges.iter().map(|range| view.max_hidden_in_range(range)).sum();
        if hidden_count > MAX_HIDDEN_IN_RANGES {
            return Err(CommandRejection::TooManyKeys);
        }
        context.count_steps(hidden_count / HIDDEN_KEYS_PER_STEP);
        for key in referenced.keys {
            if self.live_view(context.common).is_hidden(key) {
                self.expire_key(key, ChangeKind::ExpiredBefore, context);
            }
        }
        Ok(())
    }
}

/// The single keys and the ranges that a command refers to.
#[derive(Default)]
struct ReferencedKeys<'a> {
    keys: Vec<&'a [u8]>,
    ranges: Vec<KeyRange>,
}

impl<'a> ReferencedKeys<'a> {
    /// Adds the keys and ranges of a transaction's conditions, and of the actions in both its branches.
    fn add_transaction(&mut self, transaction: &Transaction<'a>) {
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
                Action::Nested(nested) => self.add_transaction(&nested),
                keyed_action => self.keys.extend(keyed_action.single_key()),
            }
        }
    }
}
