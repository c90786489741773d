//! The requirements and the cost of a command, collected while it is decoded.

use super::action::Action;
use super::condition::{Comparand, Condition};
use super::expiry::ExpiryPolicy;
use super::operation::Operation;

/// What a command requires of the cluster, and how much work it can cause. This is collected during
/// decoding to avoid a second pass over a transaction's actions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CommandRequirements {
    /// The length of the longest new value.
    pub(super) max_value_len: usize,
    /// Whether the command can set a value. Other commands never grow the state significantly.
    pub(super) sets_values: bool,
    /// Whether the command must have a session, because it attaches a key to its own session.
    pub(super) needs_session: bool,
    /// Whether an action attaches a key to an explicitly named session.
    pub(super) puts_with_session: bool,
    /// Whether an action may be rejected, which rolls back the preceding actions.
    pub(super) may_roll_back: bool,
    /// The number of conditions, including those of nested transactions.
    pub(super) condition_count: usize,
    /// The total number of keys in range conditions.
    pub(super) compared_range_keys: usize,
    /// The maximum total number of keys that range deletions can delete.
    pub(super) deleted_range_keys: usize,
    /// The total number of actions in both branches. A nested transaction counts as the actions in
    /// its own branches.
    pub(super) action_count: usize,
}

impl CommandRequirements {
    pub(super) fn add_condition(&mut self, condition: &Condition<'_>) {
        if let Comparand::Range { keys, .. } = condition.operand {
            self.compared_range_keys += keys as usize;
        }
    }

    /// Adds the requirements of an action, without descending into a nested transaction.
    #[inline(always)]
    pub(super) fn add_action(&mut self, action: &Action<'_>) {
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
