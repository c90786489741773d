//! The types that `--type` finds in an entry. Gates send their clients' writes within a `txn` or an
//! `exec`, so these also have the types of their parts.

use raft_state::kv::{Action, Command, Effect, Executed};

use super::decoded::{Body, Decoded, Write, all_actions};
use super::flush::{effects_in_runs, is_flush_mark};

/// The type of an executed `FLUSHALL` or `FLUSHDB`.
const FLUSH: &str = "flush";

/// Whether the entry, or a part of it, has one of these types.
pub(super) fn has_any(decoded: &Decoded<'_>, types: &[String]) -> bool {
    if includes(types, &decoded.type_name()) {
        return true;
    }
    if let Body::Executed(executed) = decoded.body {
        return executed.effects().any(|(key, effect)| includes_effect(types, key, effect));
    }
    let mut has_write = false;
    each_write(decoded, types, &mut |_write| has_write = true);
    has_write
}

/// Calls `each` for the writes of these types. The type of the entry covers all its writes.
pub(super) fn each_write<'a>(
    decoded: &Decoded<'a>,
    types: &[String],
    each: &mut impl FnMut(Write<'a>),
) {
    match decoded.body {
        _ if includes(types, &decoded.type_name()) => decoded.each_write(each),
        Body::Executed(executed) => each_effect(&executed, types, each),
        Body::Command(Command::Transact { transaction, .. }) => {
            each_step(Action::Nested(transaction), types, each);
        }
        _ => {}
    }
}

fn each_step<'a>(action: Action<'a>, types: &[String], each: &mut impl FnMut(Write<'a>)) {
    let name = match action {
        Action::Change(operation) | Action::Attempt(operation) => {
            Command::Change { session: None, operation }.name()
        }
        Action::Replace { .. } | Action::PutWithSession { .. } => "put",
        Action::DeleteRange { .. } => "del",
        Action::Nested(transaction) => {
            all_actions(&transaction).for_each(|step| each_step(step, types, each));
            return;
        }
        _ => return,
    };
    if includes(types, name) {
        Write::each_of(action, each);
    }
}

fn each_effect<'a>(executed: &Executed<'a>, types: &[String], each: &mut impl FnMut(Write<'a>)) {
    // The writes of this run that are wanted only if it turns out to be a flush.
    let mut maybe_flushed = Vec::new();
    for (key, effect, continues_run) in effects_in_runs(executed) {
        if !continues_run {
            maybe_flushed.clear();
        }
        if is_flush_mark(key, effect) && includes(types, FLUSH) {
            maybe_flushed.drain(..).for_each(&mut *each);
        }
        match Write::of_effect((key, effect)) {
            Some(write) if includes_effect(types, key, effect) => each(write),
            Some(write) => maybe_flushed.push(write),
            None => {}
        }
    }
}

fn includes_effect(types: &[String], key: &[u8], effect: Effect<'_>) -> bool {
    let name = match effect {
        Effect::Put(_) | Effect::JournaledPut { .. } => "put",
        Effect::Delete | Effect::JournaledDelete => "del",
        Effect::SetEnd(_) => "ttl",
        _ if is_flush_mark(key, effect) => FLUSH,
        _ => return false,
    };
    includes(types, name)
}

/// An empty list includes all types.
fn includes(types: &[String], name: &str) -> bool {
    types.is_empty() || types.iter().any(|wanted| wanted == name)
}
