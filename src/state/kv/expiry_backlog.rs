//! Deletes expired keys, and spreads that work over several entries when many keys expire at once.
//!
//! Normally, applying an entry starts by deleting all expired keys. If there are more than
//! [`MAX_REMOVED_PER_ENTRY`], they form a *backlog*, and this step is skipped: if every entry
//! deleted that many keys, a thousand in-flight writes would wait for a million deletions. Instead,
//! checkpoint entries drain the backlog, and each command deletes a few of its keys. Until they are
//! deleted, the keys are [hidden](super::live_view) from clients.
//!
//! Applying a command entry calls these methods in order:
//!
//! 1. [`Store::expire_before_command`] deletes the expired keys, unless they form a backlog.
//! 2. [`Store::expire_referenced_keys`] deletes the hidden keys that a plain command refers to.
//!    Then the command runs.
//! 3. [`Store::drain_backlog`] deletes a few more keys from the backlog.
//!
//! A *step* is the unit in which a node measures the work of an entry: roughly one key lookup or
//! modification. A *plain* command is one that every node executes, as opposed to the effects of a
//! request that only the leader executed.

use super::action::Action;
use super::changes::ChangeKind;
use super::command::Command;
use super::condition::Comparand;
use super::store::Store;
use super::transaction::Transaction;
use super::{CommandRejection, KeyRange};
use crate::machine::Context;
use crate::machine::fields::MAX_REMOVED_PER_ENTRY;

/// The maximum number of backlog keys that are deleted after a command.
const MAX_DRAINED_PER_COMMAND: usize = 4 * MAX_REMOVED_PER_ENTRY;

/// The maximum total number of hidden keys in the ranges of a transaction. Every node has to skip
/// them within one event loop iteration.
const MAX_HIDDEN_KEYS_IN_RANGES: usize = 1 << 21;

/// Skipping this many hidden keys counts as one step of work.
const HIDDEN_KEYS_PER_STEP: usize = 64;

impl Store {
    /// Deletes the expired keys before an entry's command runs, unless they form a backlog.
    #[inline(always)]
    pub(super) fn expire_before_command(&mut self, context: &Context<'_>) {
        if self.next_expiry().is_some_and(|expiry| expiry <= context.time()) {
            let view = self.live_view(context.common);
            let has_backlog = view.has_hidden_keys() && view.hidden_count() > MAX_REMOVED_PER_ENTRY;
            if !has_backlog {
                self.expire_oldest(MAX_REMOVED_PER_ENTRY, context);
            }
        }
        // From here on, `expiry_change_kind` classifies keys as having expired after the entry's
        // command.
        self.has_started_command = true;
    }

    /// Whether the current entry has recorded any change so far, such as the expiry of a key.
    pub const fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Deletes one backlog key per step of a command, so that clients can't grow the backlog faster
    /// than it drains. `step_count` is called only if there is a backlog.
    pub(super) fn drain_backlog(
        &mut self,
        step_count: impl FnOnce() -> usize,
        context: &Context<'_>,
    ) {
        if self.live_view(context.common).has_hidden_keys() {
            self.expire_oldest(step_count().min(MAX_DRAINED_PER_COMMAND), context);
        }
    }

    /// Deletes up to `limit` expired keys, earliest expiry first.
    fn expire_oldest(&mut self, limit: usize, context: &Context<'_>) {
        for _ in 0..limit {
            let Some(key) = self.expiry_index.first_expired(context.time()) else { break };
            self.expire_key(key.as_bytes(), self.expiry_change_kind(), context);
        }
    }

    fn expire_key(&mut self, key: &[u8], kind: ChangeKind, context: &Context<'_>) {
        self.remove(key, kind);
        context.count_steps(1);
    }

    /// Deletes the hidden keys that a command refers to individually, so that the command doesn't
    /// see them. Hidden keys within its ranges are kept, and the command skips them. Rejects the
    /// command if there may be too many to skip.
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
        let max_hidden_keys: usize =
            referenced.ranges.iter().map(|range| view.max_hidden_in_range(range)).sum();
        if max_hidden_keys > MAX_HIDDEN_KEYS_IN_RANGES {
            return Err(CommandRejection::TooManyKeys);
        }
        context.count_steps(max_hidden_keys / HIDDEN_KEYS_PER_STEP);
        for key in referenced.keys {
            if self.live_view(context.common).is_hidden(key) {
                self.expire_key(key, ChangeKind::ExpiredBefore, context);
            }
        }
        Ok(())
    }
}

/// The individual keys and the key ranges that a command refers to.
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
