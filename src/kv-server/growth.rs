//! Classifies how a command may grow the store. While memory is short, the driver uses that to decide whether it
//! accepts the command.

use raft_commands::redis::reserves::{COUNTER_BYTES, LOCK_BYTES, LOCK_TIME};
use raft_server::driver::Growth;
use raft_state::kv::{
    Action, Command, Item, LEASE_PREFIX, Lifetime, Operation, State, sets_values,
};
use raft_state::machine::command::Envelope;

/// How a command may make this state larger; `None` if it can't.
pub(super) fn of(command: &[u8], state: &State) -> Option<Growth> {
    if let Ok(Envelope::Open { id, .. }) = Envelope::of(command) {
        // Opening a session counts only if it grants a new lease of etcd.
        let is_grant =
            id.name.starts_with(LEASE_PREFIX) && state.sessions.opened_at(id.name).is_none();
        return is_grant.then_some(Growth { replaces: false, is_for_locks: true });
    }
    let actions = sets_values(command).then(|| actions(command))?;
    Some(Growth {
        replaces: actions.iter().all(|action| replaces(action, state)),
        is_for_locks: command.len() <= LOCK_BYTES
            && actions.iter().all(|action| is_for_locks(action, state)),
    })
}

/// Whether an action may use the reserve for locks and leases. Other new keys would use it up.
fn is_for_locks(action: &Action<'_>, state: &State) -> bool {
    let Some((key, length)) = value_set_by(action) else { return true };
    let present = state.get(key);
    let stays_small = |present: Item<'_>| {
        length.is_none_or(|length| length <= present.value.len().max(COUNTER_BYTES))
    };
    is_temporary(action) || present.is_some_and(stays_small)
}

/// Whether an action sets no value, or replaces one of the same length. Then the data needs no more
/// memory, nor does the allocator, which puts the new value in the place of the old one.
fn replaces(action: &Action<'_>, state: &State) -> bool {
    let Some((key, length)) = value_set_by(action) else { return true };
    let present = state.get(key);
    present.is_some_and(|present| length == Some(present.value.len()))
}

/// All actions of a command, also those of nested transactions.
fn actions(command: &[u8]) -> Vec<Action<'_>> {
    let mut actions = match Command::decode(command) {
        Ok(Command::Change { operation, .. }) => vec![Action::Change(operation)],
        Ok(Command::Transact { transaction, .. }) => vec![Action::Nested(transaction)],
        _ => Vec::new(),
    };
    // The list grows while the loop walks it, so transactions at any depth are reached.
    let mut place = 0;
    while let Some(action) = actions.get(place) {
        if let Action::Nested(transaction) = *action {
            actions.extend(transaction.actions(true).chain(transaction.actions(false)));
        }
        place += 1;
    }
    actions
}

/// The key whose value an action sets, and the length of the new value. For an increment the length is `None`,
/// since it depends on the old value.
#[deny(clippy::wildcard_enum_match_arm)]
fn value_set_by<'a>(action: &Action<'a>) -> Option<(&'a [u8], Option<usize>)> {
    match action {
        Action::Get { .. } | Action::DeleteRange { .. } | Action::Nested(_) => None,
        Action::Replace { key, value } | Action::PutWithSession { key, value, .. } => {
            Some((key, Some(value.len())))
        }
        Action::Change(operation) | Action::Attempt(operation) => {
            let length = operation.value().map(<[u8]>::len);
            let sets_value = length.is_some() || matches!(operation, Operation::Increment { .. });
            sets_value.then(|| (operation.key(), length))
        }
        _ => unreachable!("the lint above checks that each variant has an arm"),
    }
}

/// Whether an action sets the value of a key that lives as long as a lock or a lease.
fn is_temporary(action: &Action<'_>) -> bool {
    let (Action::Change(operation) | Action::Attempt(operation)) = action else {
        return matches!(action, Action::PutWithSession { .. });
    };
    match operation {
        Operation::PutFor { lifetime: Lifetime::TimeToLive(time), .. } => *time <= LOCK_TIME,
        Operation::PutFor { lifetime, .. } => *lifetime == Lifetime::Session,
        _ => false,
    }
}
