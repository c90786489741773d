//! What a command requires, found out while it is decoded.

use super::action::Action;
use super::condition::{Comparand, Condition};
use super::expiry::ExpiryPolicy;
use super::operation::Operation;

/// What a command requires. Decoding collects it, so that nobody has to go through the steps of a
/// transaction again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CommandRequirements {
    /// The feature level that the cluster needs, so that all nodes can read the command.
    pub(super) feature_level: u32,
    /// The length of the longest new value.
    pub(super) max_value_len: usize,
    /// Whether the command can set a value. Others never make the state larger by much.
    pub(super) sets_values: bool,
    /// Whether the command must be in a session, because a key is to belong to it.
    pub(super) needs_session: bool,
    /// Whether a step names the session that a key is to belong to.
    pub(super) puts_with_session: bool,
    /// Whether a step may be refused, which undoes those before it.
    pub(super) may_roll_back: bool,
    /// How many comparisons a transaction has, with those of nested ones.
    pub(super) condition_count: usize,
    /// How many keys the conditions on ranges have together.
    pub(super) compared_range_keys: usize,
    /// How many keys the deletions of ranges can delete together.
    pub(super) deleted_range_keys: usize,
    /// How many steps both lists of a transaction have. A nested one counts as its own lists.
    pub(super) action_count: usize,
}

impl CommandRequirements {
    pub(super) fn add_condition(&mut self, condition: &Condition<'_>) {
        self.feature_level = self.feature_level.max(condition.feature_level());
        if let Comparand::Range { keys, .. } = condition.operand {
            self.compared_range_keys += keys as usize;
        }
    }

    /// Adds what an action requires, but not what a nested transaction consists of.
    #[inline(always)]
    pub(super) fn add_action(&mut self, action: &Action<'_>) {
        self.feature_level = self.feature_level.max(action.feature_level());
        self.max_value_len = self.max_value_len.max(action.value().map_or(0, <[u8]>::len));
        let is_increment = matches!(
            action,
            Action::Change(Operation::Increment { .. })
                | Action::Attempt(Operation::Increment { .. })
        );
        self.sets_values |= is_increment || action.value().is_some();
        self.needs_session |= action.expiry_policy() == Some(ExpiryPolicy::Session);
        self.puts_with_session |= matches!(action, Action::PutWithSession { .. });
        self.may_roll_back |= action.may_abort_transaction();
        if let Action::DeleteRange { most: limit, .. } = action {
            self.deleted_range_keys += *limit as usize;
        }
    }
}
