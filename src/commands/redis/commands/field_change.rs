//! Translates the changes of a collection's stored fields back into Redis' terms, for readers of the log.
//!
//! The log has effects, not commands. So `HINCRBY` reads as the `HSET` that it amounts to.

use bytes::Bytes;
use raft_state::kv::{Effect, MapKind};

use super::hashed_names::{NO_PREFIX, name_if_hashed};
use super::lists::layout::position_text;
use super::sorted_sets::layout::{BY_MEMBER, decode_score, is_score_field};
use super::streams::field_change as stream;
use crate::redis::digits;

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FieldChange {
    /// A verb, such as `HSET`, and the words that follow the key.
    Command(&'static str, Vec<Bytes>),
    /// It only keeps an index or a counter in step with other changes.
    Bookkeeping,
}

impl FieldChange {
    /// `None` if the effect isn't about fields, or these have no known form.
    #[must_use]
    pub fn of(effect: Effect<'_>) -> Option<FieldChange> {
        match effect {
            Effect::SetField { kind, field, value } => set(kind, field, value),
            Effect::RemoveFields { first, last } => removed(first, last),
            _ => None,
        }
    }

    pub(super) fn command(verb: &'static str, words: &[&[u8]]) -> FieldChange {
        FieldChange::Command(verb, words.iter().copied().map(Bytes::copy_from_slice).collect())
    }

    /// A command about everything from `first` to `last`, which may be the same.
    pub(super) fn range(verb: &'static str, first: &[u8], last: &[u8]) -> FieldChange {
        match first == last {
            true => FieldChange::command(verb, &[first]),
            false => FieldChange::command(verb, &[first, b"to", last]),
        }
    }
}

fn set(kind: MapKind, field: &[u8], value: &[u8]) -> Option<FieldChange> {
    let command = FieldChange::command;
    Some(match kind {
        MapKind::Hash => command("HSET", &[name_if_hashed(NO_PREFIX, field)?, value]),
        MapKind::Set => command("SADD", &[name_if_hashed(NO_PREFIX, field)?]),
        MapKind::List => command("list put", &[value, b"at", position_text(field)?.as_bytes()]),
        MapKind::SortedSet if is_score_field(field) => FieldChange::Bookkeeping,
        MapKind::SortedSet => {
            let score = digits(decode_score(value));
            command("ZADD", &[score.as_bytes(), name_if_hashed(BY_MEMBER, field)?])
        }
        MapKind::Stream => stream::set(field, value)?,
    })
}

/// A removal doesn't name the kind of its collection, but the form of the fields shows it. Only hashes
/// and sets look alike.
fn removed(first: &[u8], last: &[u8]) -> Option<FieldChange> {
    for (verb, prefix) in [("HDEL/SREM", NO_PREFIX), ("ZREM", BY_MEMBER)] {
        if let Some((first, last)) = name_if_hashed(prefix, first).zip(name_if_hashed(prefix, last))
        {
            return Some(FieldChange::range(verb, first, last));
        }
    }
    if is_score_field(first) {
        return Some(FieldChange::Bookkeeping);
    }
    if let Some((first, last)) = position_text(first).zip(position_text(last)) {
        return Some(FieldChange::range("list remove", first.as_bytes(), last.as_bytes()));
    }
    stream::removed(first, last)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_field_can_be_described(
            field in vec(prop_oneof![0..6_u8, any::<u8>()], 0..40),
            value in vec(any::<u8>(), 0..40),
        ) {
            use MapKind::*;
            let sets = [Hash, Set, List, SortedSet, Stream].map(|kind| set(kind, &field, &value));
            for change in sets.into_iter().chain([removed(&field, &value), removed(&field, &field)]) {
                if let Some(FieldChange::Command(_, words)) = change {
                    prop_assert!(!words.is_empty());
                }
            }
        }
    }
}
