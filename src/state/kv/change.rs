//! What each operation does to the map.

use std::io::Write;

use arrayvec::ArrayVec;
use bytes::BytesMut;
use raft_model::{Index, LogTime};

use super::CommandRefusal;
use super::action::Action;
use super::answer::{Answer, TRANSACTED_COUNT_AT, put_transacted_head};
use super::changes::ChangeKind;
use super::condition::{Comparand, Condition};
use super::fields::TOLD_VALUE_BYTES;
use super::item::{Found, Item};
use super::lifetime::{KeyEnd, Lifetime};
use super::operation::{Expected, Operation};
use super::requirements::Requirements;
use super::store::{Store, Typed};
use super::transaction::Transaction;
use crate::machine::Context;
use crate::machine::key::Key;

impl Store {
    /// Applies an operation and appends the answer.
    pub(super) fn change(
        &mut self,
        operation: &Operation<'_>,
        context: &Context<'_>,
        out: &mut BytesMut,
    ) {
        let mut value_budget = TOLD_VALUE_BYTES as usize;
        if let Err(refusal) = self.carry_out(operation, context, &mut value_budget, out) {
            Answer::Refused(refusal).encode(out);
        }
    }

    /// Applies a transaction and appends the answer.
    pub(super) fn transact(
        &mut self,
        transaction: &Transaction<'_>,
        required: &Requirements,
        context: &Context<'_>,
        out: &mut BytesMut,
    ) {
        let mut value_budget = TOLD_VALUE_BYTES as usize;
        self.carry_out_whole(transaction, required, context, &mut value_budget, out);
    }

    /// Applies a transaction, which may be nested in another one, and appends the answer. If a
    /// condition or a step is refused, nothing is changed, and the refusal is the answer.
    fn carry_out_whole(
        &mut self,
        transaction: &Transaction<'_>,
        required: &Requirements,
        context: &Context<'_>,
        value_budget: &mut usize,
        out: &mut BytesMut,
    ) {
        let (start, budget) = (out.len(), *value_budget);
        // Conditions after the first one that doesn't hold aren't evaluated.
        let mut conditions = transaction.conditions();
        let matched = conditions.try_fold(true, |all, one| Ok(all && self.holds(&one, context)?));
        let done = matched.and_then(|matched| {
            put_transacted_head(matched, 0, out);
            self.carry_out_all(transaction.actions(matched), required, context, value_budget, out)
        });
        match done {
            Ok(count) => out[start + TRANSACTED_COUNT_AT] = count,
            Err(refusal) => {
                out.truncate(start);
                *value_budget = budget;
                Answer::Refused(refusal).encode(out);
            }
        }
    }

    fn holds(
        &self,
        condition: &Condition<'_>,
        context: &Context<'_>,
    ) -> Result<bool, CommandRefusal> {
        let key = condition.key;
        let found = || self.get(key);
        let order = match condition.operand {
            Comparand::Value(value) => match found() {
                Some(item) => item.value.cmp(value),
                None => return Ok(false),
            },
            Comparand::Number(number) => number_of(found())?.cmp(&number),
            Comparand::Version(version) => found().map_or(0, |item| item.version).cmp(&version),
            Comparand::ModIndex(index) => {
                found().map_or(Index::ZERO, |item| item.mod_index).cmp(&index)
            }
            Comparand::State { mod_index, expires_at } => {
                let found = found().map(|item| (item.mod_index, self.expires_at(key)));
                found.unwrap_or_default().cmp(&(mod_index, expires_at))
            }
            Comparand::Range { to, keys, newest } => {
                self.extent(key, to, keys, context).cmp(&(keys, newest))
            }
            Comparand::SessionOpened(time) => {
                context.common.sessions.opened_at(key).unwrap_or_default().cmp(&time)
            }
        };
        Ok(condition.sign.holds(order))
    }

    /// How many keys there are from `from` up to `to`, and the highest of their modification
    /// indexes. At most one key above `most` is counted.
    fn extent(&self, from: &[u8], to: &[u8], most: u32, context: &Context<'_>) -> (u32, Index) {
        let counted = self.range(from, to, context).take(most as usize + 1);
        counted.fold((0, Index::ZERO), |(keys, newest), (_, item)| {
            (keys + 1, newest.max(item.mod_index))
        })
    }

    /// The keys from `from` up to `to`, without hidden ones.
    fn range<'a>(
        &'a self,
        from: &[u8],
        to: &'a [u8],
        context: &Context<'_>,
    ) -> impl Iterator<Item = (&'a [u8], Item<'a>)> + use<'a> {
        let all = self.living(context.common).from(from);
        let range = all.take_while(move |(key, _)| to.is_empty() || *key < to);
        range.filter_map(|(key, item)| Some((key, item?)))
    }

    /// Removes the first keys from `from` up to `to`, `most` of them, and returns whether there were
    /// any.
    fn remove_range(&mut self, from: &[u8], to: &[u8], most: u32, context: &Context<'_>) -> bool {
        let range = self.range(from, to, context).take(most as usize);
        let keys: Vec<Key> = range.map(|(key, _)| Key::new(key)).collect();
        for key in &keys {
            self.remove(key.bytes(), ChangeKind::DeletedWithRange);
        }
        self.changes.push_end_of_range();
        !keys.is_empty()
    }

    /// The log time at which a key expires, as [`Comparand::State`] compares it.
    fn expires_at(&self, key: &[u8]) -> LogTime {
        match self.expirations.get(key) {
            KeyEnd::At(time) => time,
            KeyEnd::Never | KeyEnd::WithSession(_) => LogTime(u64::MAX),
        }
    }

    /// Applies a list of actions, appends their answers, and returns how many there are. A refusal
    /// changes nothing.
    fn carry_out_all<'a>(
        &mut self,
        actions: impl Iterator<Item = Action<'a>> + Clone,
        required: &Requirements,
        context: &Context<'_>,
        value_budget: &mut usize,
        out: &mut BytesMut,
    ) -> Result<u8, CommandRefusal> {
        // A clone takes no time, but while it lives, each change copies what it shares. So only a
        // list that may have to be undone makes one.
        let before = (required.may_undo && may_be_undone(actions.clone())).then(|| self.clone());
        let mut count = 0;
        for action in actions {
            let done = match action {
                Action::Get { key } => {
                    Answer::Found(describe(self.get(key), value_budget)).encode(out);
                    Ok(())
                }
                Action::Change(operation) => self.carry_out(&operation, context, value_budget, out),
                Action::Replace { key, value } => {
                    let version = self.put(key, value, None, context.index());
                    Answer::Put { version }.encode(out);
                    Ok(())
                }
                Action::PutWithSession { key, value, session } => {
                    self.put_with_session(key, value, session, context).map(|version| {
                        Answer::Put { version }.encode(out);
                    })
                }
                Action::DeleteRange { from, to, most } => {
                    let existed = self.remove_range(from, to, most, context);
                    Answer::Deleted { existed }.encode(out);
                    Ok(())
                }
                Action::Attempt(operation) => {
                    if let Err(refusal) = self.carry_out(&operation, context, value_budget, out) {
                        // Redis has different errors for incrementing a map and a string that is no number.
                        // For a map, answer with what was found, so that the gate can tell the two apart.
                        let key = operation.key();
                        match (refusal, self.typed(key)) {
                            (CommandRefusal::NotANumber, Some((Typed::Map(_), _))) => {
                                Answer::Found(describe(self.get(key), value_budget)).encode(out);
                            }
                            _ => Answer::Refused(refusal).encode(out),
                        }
                    }
                    Ok(())
                }
                Action::Nested(transaction) => {
                    self.carry_out_whole(&transaction, required, context, value_budget, out);
                    Ok(())
                }
            };
            if let Err(refusal) = done {
                if let Some(before) = before {
                    *self = before;
                }
                return Err(refusal);
            }
            count += 1;
        }
        Ok(count)
    }

    /// Applies an operation and appends the answer. A refusal changes and appends nothing.
    fn carry_out(
        &mut self,
        operation: &Operation<'_>,
        context: &Context<'_>,
        value_budget: &mut usize,
        out: &mut BytesMut,
    ) -> Result<(), CommandRefusal> {
        let index = context.index();
        match *operation {
            Operation::Put { key, value } => {
                let version = self.put(key, value, Some(KeyEnd::Never), index);
                Answer::Put { version }.encode(out);
            }
            Operation::PutFor { key, value, lifetime } => {
                let end = self.end_of_lifetime(key, lifetime, context)?;
                let version = self.put(key, value, Some(end), index);
                Answer::Put { version }.encode(out);
            }
            Operation::Delete { key } => {
                let existed = self.remove(key, ChangeKind::Deleted);
                Answer::Deleted { existed }.encode(out);
            }
            Operation::CompareAndSwap { key, expected, value } => {
                let found = self.get(key);
                if expected.matches(found) {
                    let version = self.put(key, value, Some(KeyEnd::Never), index);
                    Answer::Swapped { version }.encode(out);
                } else {
                    Answer::NotSwapped(describe(found, value_budget)).encode(out);
                }
            }
            Operation::Increment { key, by } => {
                let (value, version) = self.increment(key, by, index)?;
                Answer::Incremented { value, version }.encode(out);
            }
            Operation::SetLifetime { key, lifetime } => {
                let existed = self.get(key).is_some();
                if existed {
                    let end = self.end_of_lifetime(key, lifetime, context)?;
                    self.set_end(key, end);
                }
                Answer::LifetimeSet { existed }.encode(out);
            }
        }
        Ok(())
    }

    fn increment(
        &mut self,
        key: &[u8],
        by: i64,
        index: Index,
    ) -> Result<(i64, u64), CommandRefusal> {
        let mut sum = 0;
        let version = self.put_with(key, None, index, |found| {
            sum = number_of(found)?.checked_add(by).ok_or(CommandRefusal::Overflow)?;
            Ok(decimal(sum))
        })?;
        self.changes.mark_increment();
        Ok((sum, version))
    }

    /// The expiry of a key that gets this lifetime now.
    fn end_of_lifetime<'c>(
        &self,
        key: &[u8],
        lifetime: Lifetime,
        context: &Context<'c>,
    ) -> Result<KeyEnd<'c>, CommandRefusal> {
        match lifetime {
            Lifetime::Permanent => Ok(KeyEnd::Never),
            Lifetime::TimeToLive(time) => Ok(KeyEnd::At(context.time() + time)),
            Lifetime::Session => {
                let name =
                    context.session().expect("such a command is decoded only with a session");
                self.end_with_session(key, name, context)
            }
        }
    }

    /// Sets the value of a key that is to belong to the session of this name. Returns its version.
    fn put_with_session(
        &mut self,
        key: &[u8],
        value: &[u8],
        session: &[u8],
        context: &Context<'_>,
    ) -> Result<u64, CommandRefusal> {
        if context.common.sessions.opened_at(session).is_none() {
            return Err(CommandRefusal::SessionForgotten);
        }
        let end = self.end_with_session(key, session, context)?;
        Ok(self.put(key, value, Some(end), context.index()))
    }

    /// The expiry of a key that is to belong to the open session of this name, unless that has too many keys.
    fn end_with_session<'n>(
        &self,
        key: &[u8],
        name: &'n [u8],
        context: &Context<'_>,
    ) -> Result<KeyEnd<'n>, CommandRefusal> {
        let end = KeyEnd::WithSession(name);
        let is_newcomer = self.expirations.get(key) != end;
        if is_newcomer && self.expirations.count(name) >= context.common.max_keys_of(name) {
            return Err(CommandRefusal::TooManyKeys);
        }
        Ok(end)
    }
}

/// Whether an action may be refused after others have changed something. A refused action itself
/// changes nothing.
fn may_be_undone<'a>(mut actions: impl Iterator<Item = Action<'a>>) -> bool {
    let has_changed = actions.any(|action| !matches!(action, Action::Get { .. }));
    has_changed && actions.any(|action| action.may_be_refused())
}

impl Action<'_> {
    /// Whether a refusal of the action undoes those before it.
    pub(super) const fn may_be_refused(&self) -> bool {
        match self {
            Action::Change(Operation::Increment { .. }) => true,
            Action::Change(operation) => matches!(operation.lifetime(), Some(Lifetime::Session)),
            Action::PutWithSession { .. } => true,
            Action::Get { .. }
            | Action::Replace { .. }
            | Action::DeleteRange { .. }
            | Action::Attempt(_)
            | Action::Nested(_) => false,
        }
    }
}

impl Expected<'_> {
    fn matches(&self, found: Option<Item<'_>>) -> bool {
        match (self, found) {
            (Expected::Absent, found) => found.is_none(),
            (Expected::Value(value), Some(item)) => *value == item.value,
            (Expected::Version(version), Some(item)) => *version == item.version,
            (_, None) => false,
        }
    }
}

/// What the answer says about a key. The answer may contain `value_budget` more bytes of values.
fn describe<'a>(found: Option<Item<'a>>, value_budget: &mut usize) -> Found<'a> {
    let Some(item) = found else { return Found::Absent };
    if let Some(left) = value_budget.checked_sub(item.value.len()) {
        *value_budget = left;
        return Found::Value(item);
    }
    let Item { value, version, mod_index } = item;
    Found::Longer { length: value.len() as u32, version, mod_index }
}

/// The number that is the key's value; an absent key counts as 0.
fn number_of(found: Option<Item<'_>>) -> Result<i64, CommandRefusal> {
    found.map_or(Ok(0), |item| read_number(item.value).ok_or(CommandRefusal::NotANumber))
}

/// A number as text. The longest has 20 characters.
fn decimal(number: i64) -> ArrayVec<u8, 20> {
    let mut text = ArrayVec::new();
    write!(text, "{number}").expect("no number is longer");
    text
}

/// Reads a number in the form in which increment writes it: decimal, without leading zeros or a
/// plus sign.
fn read_number(value: &[u8]) -> Option<i64> {
    let digits = value.strip_prefix(b"-").unwrap_or(value);
    let canonical = match digits {
        [b'0'] => digits.len() == value.len(),
        [first, ..] => (b'1'..=b'9').contains(first),
        [] => false,
    };
    if !canonical {
        return None;
    }
    std::str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::TransactionBuilder;

    #[test]
    fn only_a_list_that_may_be_undone_needs_a_clone() {
        let change = Action::Change;
        let put = change(Operation::Put { key: b"k", value: b"" });
        let increment = change(Operation::Increment { key: b"k", by: 1 });
        let bound = change(Operation::SetLifetime { key: b"k", lifetime: Lifetime::Session });
        let get = Action::Get { key: b"k" };
        let empty = TransactionBuilder::default();
        let nested = Action::Nested(empty.transaction().unwrap());
        for (list, expected) in [
            (&[increment][..], false),
            (&[get, get, increment, put, nested], false),
            (&[put, put, nested, get], false),
            (&[increment, increment], true),
            (&[get, put, get, bound], true),
            (&[nested, increment], true),
        ] {
            assert_eq!(may_be_undone(list.iter().copied()), expected, "{list:?}");
        }
    }
}
