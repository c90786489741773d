//! Classifies how a command may grow the store. Under memory pressure, the node uses the result to
//! decide whether to admit the command.

use raft_commands::redis::reserves::{MAX_COUNTER_BYTES, MAX_LOCK_BYTES, MAX_LOCK_TTL};
use raft_server::driver::StateGrowth;
use raft_state::kv::{
    Action, Command, ExpiryPolicy, Item, LEASE_PREFIX, Operation, State, sets_values,
};
use raft_state::machine::command::Envelope;

/// Returns how `command` may grow `state`, or `None` if it can't.
pub(super) fn classify(command: &[u8], state: &State) -> Option<StateGrowth> {
    if let Ok(Envelope::Open { id, .. }) = Envelope::decode(command) {
        // Opening a session only counts as growth if it grants a new etcd lease.
        let is_lease_grant =
            id.name.starts_with(LEASE_PREFIX) && state.sessions.opened_at(id.name).is_none();
        return is_lease_grant
            .then_some(StateGrowth { is_same_size: false, uses_lock_reserve: true });
    }
    let actions = sets_values(command).then(|| flatten_actions(command))?;
    Some(StateGrowth {
        is_same_size: actions.iter().all(|action| is_size_neutral(action, state)),
        uses_lock_reserve: command.len() <= MAX_LOCK_BYTES
            && actions.iter().all(|action| may_use_lock_reserve(action, state)),
    })
}

/// Whether an action may use the memory reserved for locks and leases. Other new keys are excluded,
/// since they would exhaust the reserve.
fn may_use_lock_reserve(action: &Action<'_>, state: &State) -> bool {
    let Some((key, new_len)) = written_key_and_len(action) else { return true };
    let existing = state.get(key);
    let stays_small = |existing: Item<'_>| {
        new_len.is_none_or(|new_len| new_len <= existing.value.len().max(MAX_COUNTER_BYTES))
    };
    writes_short_lived_key(action) || existing.is_some_and(stays_small)
}

/// Whether an action writes no value, or replaces a value with one of the same length. Neither the
/// data nor the allocator then needs more memory, since the new value takes the old value's place.
fn is_size_neutral(action: &Action<'_>, state: &State) -> bool {
    let Some((key, new_len)) = written_key_and_len(action) else { return true };
    let existing = state.get(key);
    existing.is_some_and(|existing| new_len == Some(existing.value.len()))
}

/// Returns all actions of a command, including those in nested transactions.
fn flatten_actions(command: &[u8]) -> Vec<Action<'_>> {
    let mut actions = match Command::decode(command) {
        Ok(Command::Change { operation, .. }) => vec![Action::Change(operation)],
        Ok(Command::Transact { transaction, .. }) => vec![Action::Nested(transaction)],
        _ => Vec::new(),
    };
    // The list grows while the loop walks it, so transactions at any depth are reached.
    let mut i = 0;
    while let Some(action) = actions.get(i) {
        if let Action::Nested(transaction) = *action {
            actions.extend(transaction.actions(true).chain(transaction.actions(false)));
        }
        i += 1;
    }
    actions
}

/// Returns the key that an action writes, and the length of the new value. For an increment the
/// length is `None`, since it depends on the old value.
#[deny(clippy::wildcard_enum_match_arm)]
fn written_key_and_len<'a>(action: &Action<'a>) -> Option<(&'a [u8], Option<usize>)> {
    match action {
        Action::Get { .. } | Action::DeleteRange { .. } | Action::Nested(_) => None,
        Action::Replace { key, value } | Action::PutWithSession { key, value, .. } => {
            Some((key, Some(value.len())))
        }
        Action::Change(operation) | Action::Attempt(operation) => {
            let new_len = operation.value().map(<[u8]>::len);
            let sets_value = new_len.is_some() || matches!(operation, Operation::Increment { .. });
            sets_value.then(|| (operation.key(), new_len))
        }
        _ => unreachable!("the lint above checks that each variant has an arm"),
    }
}

/// Whether an action writes a key that looks like a lock or lease: it has a short TTL, or is
/// attached to a session.
fn writes_short_lived_key(action: &Action<'_>) -> bool {
    let (Action::Change(operation) | Action::Attempt(operation)) = action else {
        return matches!(action, Action::PutWithSession { .. });
    };
    match operation {
        Operation::PutFor { lifetime: ExpiryPolicy::TimeToLive(ttl), .. } => *ttl <= MAX_LOCK_TTL,
        Operation::PutFor { lifetime: expiry, .. } => *expiry == ExpiryPolicy::Session,
        _ => false,
    }
}
