//! Matches entries against `--type`. A gate batches its clients' writes into a `txn` or `exec`
//! entry, so those entries also match the types of the writes that they contain.
//!
//! An `exec` entry holds the effects of requests that the leader has executed. A flush appears
//! there as a *run* of deletions in ascending key order, followed by a marker.

use raft_state::kv::{Action, Command, Effect, ExecutedCommand};

use super::decoded::{DecodedEntry, EntryBody, KeyWrite, display_name, reachable_actions};
use super::flush::{effects_in_runs, is_flush_marker};

/// The type of an executed `FLUSHALL` or `FLUSHDB`.
const FLUSH_TYPE: &str = "flush";

/// Whether the entry, or a part of it, has one of these types.
pub(super) fn matches_entry(decoded: &DecodedEntry<'_>, types: &[String]) -> bool {
    if matches_type(types, &decoded.type_name()) {
        return true;
    }
    if let EntryBody::Executed(executed) = decoded.body {
        return executed.effects().any(|(key, effect)| matches_effect(types, key, effect));
    }
    let mut has_write = false;
    for_each_write(decoded, types, &mut |_write| has_write = true);
    has_write
}

/// Calls `visit` for each write of one of these types. If the entry's own type matches, so do all
/// its writes.
pub(super) fn for_each_write<'a>(
    decoded: &DecodedEntry<'a>,
    types: &[String],
    visit: &mut impl FnMut(KeyWrite<'a>),
) {
    match decoded.body {
        _ if matches_type(types, &decoded.type_name()) => decoded.for_each_write(visit),
        EntryBody::Executed(executed) => for_each_effect_write(&executed, types, visit),
        EntryBody::Command(Command::Transact { transaction, .. }) => {
            for_each_action_write(Action::Nested(transaction), types, visit);
        }
        _ => {}
    }
}

fn for_each_action_write<'a>(
    action: Action<'a>,
    types: &[String],
    visit: &mut impl FnMut(KeyWrite<'a>),
) {
    let name = match action {
        Action::Change(operation) | Action::Attempt(operation) => {
            Command::Change { session: None, operation }.name()
        }
        Action::Replace { .. } | Action::PutWithSession { .. } => "put",
        Action::DeleteRange { .. } => "del",
        Action::Nested(transaction) => {
            reachable_actions(&transaction)
                .for_each(|nested| for_each_action_write(nested, types, visit));
            return;
        }
        _ => return,
    };
    if matches_type(types, name) {
        KeyWrite::for_each_in(action, visit);
    }
}

fn for_each_effect_write<'a>(
    executed: &ExecutedCommand<'a>,
    types: &[String],
    visit: &mut impl FnMut(KeyWrite<'a>),
) {
    // The writes in the current run of deletions that match only if the run turns out to be a
    // flush.
    let mut maybe_flushed = Vec::new();
    for (key, effect, continues_run) in effects_in_runs(executed) {
        if !continues_run {
            maybe_flushed.clear();
        }
        if is_flush_marker(key, effect) && matches_type(types, FLUSH_TYPE) {
            maybe_flushed.drain(..).for_each(&mut *visit);
        }
        match KeyWrite::from_effect((key, effect)) {
            Some(write) if matches_effect(types, key, effect) => visit(write),
            Some(write) => maybe_flushed.push(write),
            None => {}
        }
    }
}

fn matches_effect(types: &[String], key: &[u8], effect: Effect<'_>) -> bool {
    let name = match effect {
        Effect::Put(_) | Effect::JournaledPut { .. } => "put",
        Effect::Delete | Effect::JournaledDelete => "del",
        Effect::SetExpiry(_) => "ttl",
        _ if is_flush_marker(key, effect) => FLUSH_TYPE,
        _ => return false,
    };
    matches_type(types, name)
}

/// An empty list matches every type.
fn matches_type(types: &[String], name: &str) -> bool {
    types.is_empty()
        || types.iter().any(|type_name| type_name == name || type_name == display_name(name))
}
