//! The write path: applies single-key operations and transactions to the store, and encodes their
//! responses.
//!
//! The `apply_*` methods are the entry points for a whole command. They call the `execute_*`
//! methods, which also run the parts of a transaction.
//!
//! Throughout, `value_budget` is the number of value bytes that the command's response may still
//! include. An empty `to` means a range without an upper bound, and a put with the expiry `None`
//! keeps the key's current expiry.

use std::io::Write;

use arrayvec::ArrayVec;
use bytes::BytesMut;
use raft_model::{Index, LogTime};

use super::CommandRejection;
use super::action::Action;
use super::changes::ChangeKind;
use super::condition::{Comparand, Condition};
use super::expiry::{Expiry, ExpiryPolicy};
use super::item::{Item, PreviousState};
use super::limits::MAX_RETURNED_VALUE_BYTES;
use super::operation::{ExpectedState, Operation};
use super::requirements::CommandRequirements;
use super::response::{Response, TXN_COUNT_OFFSET, put_txn_header};
use super::store::{Store, TypedValue};
use super::transaction::Transaction;
use crate::machine::Context;
use crate::machine::key::Key;
use crate::machine::tree::GROUP_SIZE;

/// Fewer actions don't repay decoding them once more to locate their keys together.
const MIN_LOOK_AHEAD_ACTIONS: usize = 8;

impl Store {
    /// Applies an operation and appends the response to `out`.
    pub(super) fn apply_operation(
        &mut self,
        operation: &Operation<'_>,
        context: &Context<'_>,
        out: &mut BytesMut,
    ) {
        let mut value_budget = MAX_RETURNED_VALUE_BYTES as usize;
        if let Err(rejection) = self.execute_operation(operation, context, &mut value_budget, out) {
            Response::Refused(rejection).encode(out);
        }
    }

    /// Applies a transaction and appends the response to `out`.
    pub(super) fn apply_transaction(
        &mut self,
        transaction: &Transaction<'_>,
        requirements: &CommandRequirements,
        context: &Context<'_>,
        out: &mut BytesMut,
    ) {
        let mut value_budget = MAX_RETURNED_VALUE_BYTES as usize;
        self.execute_transaction(transaction, requirements, context, &mut value_budget, out);
    }

    /// Executes a top-level or nested transaction and appends the response to `out`. If a condition
    /// or an action is rejected, nothing changes, and the rejection becomes the response.
    fn execute_transaction(
        &mut self,
        transaction: &Transaction<'_>,
        requirements: &CommandRequirements,
        context: &Context<'_>,
        value_budget: &mut usize,
        out: &mut BytesMut,
    ) {
        let (response_start, initial_budget) = (out.len(), *value_budget);
        // Conditions after the first false one aren't evaluated.
        let mut conditions = transaction.conditions();
        let matched = conditions.try_fold(true, |all_hold, condition| {
            Ok(all_hold && self.evaluate_condition(&condition, context)?)
        });
        let result = matched.and_then(|matched| {
            // The action count is a placeholder, which is filled in below.
            put_txn_header(matched, 0, out);
            self.execute_branch(
                transaction.actions(matched),
                requirements,
                context,
                value_budget,
                out,
            )
        });
        match result {
            Ok(action_count) => out[response_start + TXN_COUNT_OFFSET] = action_count,
            Err(rejection) => {
                out.truncate(response_start);
                *value_budget = initial_budget;
                Response::Refused(rejection).encode(out);
            }
        }
    }

    fn evaluate_condition(
        &self,
        condition: &Condition<'_>,
        context: &Context<'_>,
    ) -> Result<bool, CommandRejection> {
        let key = condition.key;
        let current = || self.get(key);
        let ordering = match condition.operand {
            Comparand::Value(value) => match current() {
                Some(item) => item.value.cmp(value),
                None => return Ok(false),
            },
            Comparand::Number(number) => integer_value(current())?.cmp(&number),
            Comparand::Version(version) => current().map_or(0, |item| item.version).cmp(&version),
            Comparand::ModIndex(index) => {
                current().map_or(Index::ZERO, |item| item.mod_index).cmp(&index)
            }
            Comparand::State { mod_index, expires_at } => {
                let key_state = current().map(|item| (item.mod_index, self.expires_at(key)));
                key_state.unwrap_or_default().cmp(&(mod_index, expires_at))
            }
            Comparand::Range { to, keys: key_count, newest: max_mod_index } => {
                self.range_stats(key, to, key_count, context).cmp(&(key_count, max_mod_index))
            }
            Comparand::SessionOpened(time) => {
                context.common.sessions.opened_at(key).unwrap_or_default().cmp(&time)
            }
        };
        Ok(condition.sign.is_satisfied_by(ordering))
    }

    /// Returns the number of keys in `from..to` and their highest modification index. Visits at
    /// most `limit + 1` keys.
    fn range_stats(
        &self,
        from: &[u8],
        to: &[u8],
        limit: u32,
        context: &Context<'_>,
    ) -> (u32, Index) {
        let items = self.visible_range(from, to, context).take(limit as usize + 1);
        items.fold((0, Index::ZERO), |(key_count, max_mod_index), (_, item)| {
            (key_count + 1, max_mod_index.max(item.mod_index))
        })
    }

    /// Iterates over the keys in `from..to`, skipping hidden (expired but not yet deleted) keys.
    fn visible_range<'a>(
        &'a self,
        from: &[u8],
        to: &'a [u8],
        context: &Context<'_>,
    ) -> impl Iterator<Item = (&'a [u8], Item<'a>)> + use<'a> {
        let items = self.live_view(context.common).iter_from(from);
        let range = items.take_while(move |(key, _)| to.is_empty() || *key < to);
        range.filter_map(|(key, item)| Some((key, item?)))
    }

    /// Removes up to `limit` keys from the start of `from..to`. Returns whether any key was
    /// removed.
    fn remove_range(&mut self, from: &[u8], to: &[u8], limit: u32, context: &Context<'_>) -> bool {
        let range = self.visible_range(from, to, context).take(limit as usize);
        let keys: Vec<Key> = range.map(|(key, _)| Key::new(key)).collect();
        for key in &keys {
            self.remove(key.as_bytes(), ChangeKind::DeletedWithRange);
        }
        self.changes.push_end_of_range();
        !keys.is_empty()
    }

    /// The log time at which a key expires, as [`Comparand::State`] compares it.
    fn expires_at(&self, key: &[u8]) -> LogTime {
        match self.expiry_index.get(key) {
            Expiry::At(time) => time,
            Expiry::Never | Expiry::WithSession(_) => LogTime(u64::MAX),
        }
    }

    /// Executes the actions of one branch, appends their responses to `out`, and returns the number
    /// of actions. On rejection, the store is left unchanged.
    fn execute_branch<'a>(
        &mut self,
        actions: impl Iterator<Item = Action<'a>> + Clone,
        requirements: &CommandRequirements,
        context: &Context<'_>,
        value_budget: &mut usize,
        out: &mut BytesMut,
    ) -> Result<u8, CommandRejection> {
        // Cloning is O(1), but while the clone exists, each write has to copy the tree nodes that
        // the two stores share. So clone only if the branch may have to be rolled back.
        let savepoint = (requirements.may_roll_back && may_need_rollback(actions.clone()))
            .then(|| self.clone());
        let mut action_count = 0;
        let mut upcoming = actions.clone();
        for action in actions {
            if requirements.action_count >= MIN_LOOK_AHEAD_ACTIONS
                && usize::from(action_count).is_multiple_of(GROUP_SIZE)
            {
                let group = upcoming.by_ref().take(GROUP_SIZE);
                self.records.look_ahead(group.filter_map(|action| action.single_key()));
            }
            let result = match action {
                Action::Get { key } => {
                    Response::Found(to_previous_state(self.get(key), value_budget)).encode(out);
                    Ok(())
                }
                Action::Change(operation) => {
                    self.execute_operation(&operation, context, value_budget, out)
                }
                Action::Replace { key, value } => {
                    let version = self.put(key, value, None, context.index());
                    Response::Put { version }.encode(out);
                    Ok(())
                }
                Action::PutWithSession { key, value, session } => {
                    self.put_with_session(key, value, session, context).map(|version| {
                        Response::Put { version }.encode(out);
                    })
                }
                Action::DeleteRange { from, to, most: limit } => {
                    let existed = self.remove_range(from, to, limit, context);
                    Response::Deleted { existed }.encode(out);
                    Ok(())
                }
                // Unlike with `Change`, a rejection doesn't abort the transaction.
                Action::Attempt(operation) => {
                    self.attempt_operation(&operation, context, value_budget, out);
                    Ok(())
                }
                Action::Nested(transaction) => {
                    self.execute_transaction(
                        &transaction,
                        requirements,
                        context,
                        value_budget,
                        out,
                    );
                    Ok(())
                }
            };
            if let Err(rejection) = result {
                if let Some(savepoint) = savepoint {
                    *self = savepoint;
                }
                return Err(rejection);
            }
            action_count += 1;
        }
        Ok(action_count)
    }

    /// Executes an operation, and appends its response or its rejection to `out`.
    fn attempt_operation(
        &mut self,
        operation: &Operation<'_>,
        context: &Context<'_>,
        value_budget: &mut usize,
        out: &mut BytesMut,
    ) {
        if let Err(rejection) = self.execute_operation(operation, context, value_budget, out) {
            // Redis returns different errors for incrementing a map and a non-numeric string. For a
            // map, respond with the key's state, so that the gate can distinguish the two cases.
            let key = operation.key();
            match (rejection, self.get_typed(key)) {
                (CommandRejection::NotANumber, Some((TypedValue::Map(_), _))) => {
                    Response::Found(to_previous_state(self.get(key), value_budget)).encode(out);
                }
                _ => Response::Refused(rejection).encode(out),
            }
        }
    }

    /// Executes an operation and appends the response to `out`. On rejection, neither the store nor
    /// `out` changes.
    fn execute_operation(
        &mut self,
        operation: &Operation<'_>,
        context: &Context<'_>,
        value_budget: &mut usize,
        out: &mut BytesMut,
    ) -> Result<(), CommandRejection> {
        let index = context.index();
        match *operation {
            Operation::Put { key, value } => {
                let version = self.put(key, value, Some(Expiry::Never), index);
                Response::Put { version }.encode(out);
            }
            Operation::PutFor { key, value, lifetime: policy } => {
                let expiry = self.resolve_expiry(key, policy, context)?;
                let version = self.put(key, value, Some(expiry), index);
                Response::Put { version }.encode(out);
            }
            Operation::Delete { key } => {
                let existed = self.remove(key, ChangeKind::Deleted);
                Response::Deleted { existed }.encode(out);
            }
            Operation::CompareAndSwap { key, expected, value } => {
                let current = self.get(key);
                if expected.matches(current) {
                    let version = self.put(key, value, Some(Expiry::Never), index);
                    Response::Swapped { version }.encode(out);
                } else {
                    Response::NotSwapped(to_previous_state(current, value_budget)).encode(out);
                }
            }
            Operation::Increment { key, by: delta } => {
                let (value, version) = self.increment(key, delta, index)?;
                Response::Incremented { value, version }.encode(out);
            }
            Operation::SetLifetime { key, lifetime: policy } => {
                let existed = self.get(key).is_some();
                if existed {
                    let expiry = self.resolve_expiry(key, policy, context)?;
                    self.set_expiry(key, expiry);
                }
                Response::LifetimeSet { existed }.encode(out);
            }
        }
        Ok(())
    }

    /// Adds `delta` to the key's integer value. Returns the new value and the new version.
    fn increment(
        &mut self,
        key: &[u8],
        delta: i64,
        index: Index,
    ) -> Result<(i64, u64), CommandRejection> {
        let mut sum = 0;
        let version = self.put_with(key, None, index, |current| {
            sum = integer_value(current)?.checked_add(delta).ok_or(CommandRejection::Overflow)?;
            Ok(format_decimal(sum))
        })?;
        self.changes.mark_increment();
        Ok((sum, version))
    }

    /// Computes the expiry that `policy` gives `key` at the current log time.
    fn resolve_expiry<'c>(
        &self,
        key: &[u8],
        policy: ExpiryPolicy,
        context: &Context<'c>,
    ) -> Result<Expiry<'c>, CommandRejection> {
        match policy {
            ExpiryPolicy::Permanent => Ok(Expiry::Never),
            ExpiryPolicy::TimeToLive(ttl) => Ok(Expiry::At(context.time() + ttl)),
            ExpiryPolicy::Session => {
                let name =
                    context.session().expect("decoding checked that the command has a session");
                self.session_expiry(key, name, context)
            }
        }
    }

    /// Sets the value of `key` and attaches the key to the named session. Returns the key's new
    /// version.
    fn put_with_session(
        &mut self,
        key: &[u8],
        value: &[u8],
        session: &[u8],
        context: &Context<'_>,
    ) -> Result<u64, CommandRejection> {
        if context.common.sessions.opened_at(session).is_none() {
            return Err(CommandRejection::SessionForgotten);
        }
        let expiry = self.session_expiry(key, session, context)?;
        Ok(self.put(key, value, Some(expiry), context.index()))
    }

    /// Returns the expiry that attaches `key` to the open session `name`. Fails if that would
    /// exceed the session's key limit, or the limit of sessions with keys.
    fn session_expiry<'n>(
        &self,
        key: &[u8],
        name: &'n [u8],
        context: &Context<'_>,
    ) -> Result<Expiry<'n>, CommandRejection> {
        let expiry = Expiry::WithSession(name);
        let is_newly_attached = self.expiry_index.get(key) != expiry;
        let has_room = || {
            self.expiry_index.session_key_count(name) < context.common.max_session_keys(name)
                && context.common.may_own_keys(name)
        };
        if is_newly_attached && !has_room() {
            return Err(CommandRejection::TooManyKeys);
        }
        Ok(expiry)
    }
}

/// Whether an action may be rejected after an earlier action has modified the store. The rejected
/// action itself changes nothing.
fn may_need_rollback<'a>(mut actions: impl Iterator<Item = Action<'a>>) -> bool {
    // The first `any` stops at the first write, so the second checks only the later actions.
    let has_write = actions.any(|action| !matches!(action, Action::Get { .. }));
    has_write && actions.any(|action| action.may_abort_transaction())
}

impl Action<'_> {
    /// Whether the action can be rejected in a way that rolls back the preceding actions.
    pub(super) const fn may_abort_transaction(&self) -> bool {
        match self {
            Action::Change(Operation::Increment { .. }) => true,
            Action::Change(operation) => {
                matches!(operation.expiry_policy(), Some(ExpiryPolicy::Session))
            }
            Action::PutWithSession { .. } => true,
            Action::Get { .. }
            | Action::Replace { .. }
            | Action::DeleteRange { .. }
            | Action::Attempt(_)
            | Action::Nested(_) => false,
        }
    }
}

impl ExpectedState<'_> {
    fn matches(&self, current: Option<Item<'_>>) -> bool {
        match (self, current) {
            (ExpectedState::Absent, current) => current.is_none(),
            (ExpectedState::Value(value), Some(item)) => *value == item.value,
            (ExpectedState::Version(version), Some(item)) => *version == item.version,
            (_, None) => false,
        }
    }
}

/// Builds the key state for a response. The value is included only if it fits in `value_budget`,
/// which is then reduced by its length.
fn to_previous_state<'a>(current: Option<Item<'a>>, value_budget: &mut usize) -> PreviousState<'a> {
    let Some(item) = current else { return PreviousState::Absent };
    if let Some(remaining) = value_budget.checked_sub(item.value.len()) {
        *value_budget = remaining;
        return PreviousState::Value(item);
    }
    let Item { value, version, mod_index } = item;
    PreviousState::Longer { length: value.len() as u32, version, mod_index }
}

/// Parses a key's value as an integer. An absent key counts as 0.
fn integer_value(current: Option<Item<'_>>) -> Result<i64, CommandRejection> {
    current.map_or(Ok(0), |item| parse_decimal(item.value).ok_or(CommandRejection::NotANumber))
}

/// Formats an integer in decimal, which takes at most 20 characters.
fn format_decimal(number: i64) -> ArrayVec<u8, 20> {
    let mut text = ArrayVec::new();
    write!(text, "{number}").expect("an i64 has at most 20 characters");
    text
}

/// Parses an integer in the canonical form that an increment writes: decimal, without leading zeros
/// or a plus sign.
fn parse_decimal(value: &[u8]) -> Option<i64> {
    let digits = value.strip_prefix(b"-").unwrap_or(value);
    let is_canonical = match digits {
        // Accept "0", but not "-0".
        [b'0'] => digits.len() == value.len(),
        [first, ..] => (b'1'..=b'9').contains(first),
        [] => false,
    };
    if !is_canonical {
        return None;
    }
    std::str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::TransactionBuilder;

    #[test]
    fn rollback_is_needed_only_if_a_fallible_action_follows_a_write() {
        let change = Action::Change;
        let put = change(Operation::Put { key: b"k", value: b"" });
        let increment = change(Operation::Increment { key: b"k", by: 1 });
        let attach = change(Operation::SetLifetime { key: b"k", lifetime: ExpiryPolicy::Session });
        let get = Action::Get { key: b"k" };
        let empty = TransactionBuilder::default();
        let nested = Action::Nested(empty.transaction().unwrap());
        for (actions, needs_rollback) in [
            (&[increment][..], false),
            (&[get, get, increment, put, nested], false),
            (&[put, put, nested, get], false),
            (&[increment, increment], true),
            (&[get, put, get, attach], true),
            (&[nested, increment], true),
        ] {
            assert_eq!(may_need_rollback(actions.iter().copied()), needs_rollback, "{actions:?}");
        }
    }
}
