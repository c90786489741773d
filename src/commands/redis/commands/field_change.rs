//! Translates changes to a collection's stored fields back into Redis commands, for displaying log
//! entries.
//!
//! The log stores effects rather than commands, so an `HINCRBY` appears as the equivalent `HSET`.
//! Every collection type is stored as an ordered map, whose keys are called *fields*. A field
//! encodes, for example, a member's name or a list element's position.

use bytes::Bytes;
use raft_state::kv::{Effect, MapKind};

use super::hashed_names::{NO_PREFIX, try_field_to_name};
use super::lists::layout::format_position;
use super::sorted_sets::layout::{MEMBER_INDEX_PREFIX, decode_score, is_score_field};
use super::streams::field_change as stream;
use crate::redis::format_double;

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FieldChange {
    /// A command name, such as `HSET`, and the arguments that follow the key.
    Command(&'static str, Vec<Bytes>),
    /// A change that only keeps an index or a counter in sync with other changes.
    Bookkeeping,
}

impl FieldChange {
    /// Returns `None` if the effect doesn't change fields, or if the fields have an unknown layout.
    #[must_use]
    pub fn from_effect(effect: Effect<'_>) -> Option<FieldChange> {
        match effect {
            Effect::SetField { kind, field, value } => describe_set_field(kind, field, value),
            Effect::RemoveFields { first, last } => describe_removal(first, last),
            _ => None,
        }
    }

    pub(super) fn command(command_name: &'static str, args: &[&[u8]]) -> FieldChange {
        FieldChange::Command(
            command_name,
            args.iter().copied().map(Bytes::copy_from_slice).collect(),
        )
    }

    /// Builds a command that covers `first` through `last`, which may be equal.
    pub(super) fn range(command_name: &'static str, first: &[u8], last: &[u8]) -> FieldChange {
        if first == last {
            FieldChange::command(command_name, &[first])
        } else {
            FieldChange::command(command_name, &[first, b"to", last])
        }
    }
}

fn describe_set_field(kind: MapKind, field: &[u8], value: &[u8]) -> Option<FieldChange> {
    let command = FieldChange::command;
    Some(match kind {
        MapKind::Hash => command("HSET", &[try_field_to_name(NO_PREFIX, field)?, value]),
        MapKind::Set => command("SADD", &[try_field_to_name(NO_PREFIX, field)?]),
        MapKind::List => command("list put", &[value, b"at", format_position(field)?.as_bytes()]),
        // Each member has two fields: one ordered by score, and one that maps its name to its
        // score.
        MapKind::SortedSet if is_score_field(field) => FieldChange::Bookkeeping,
        MapKind::SortedSet => {
            let score = format_double(decode_score(value));
            command("ZADD", &[score.as_bytes(), try_field_to_name(MEMBER_INDEX_PREFIX, field)?])
        }
        MapKind::Stream => stream::describe_set_field(field, value)?,
    })
}

/// Describes the removal of the fields `first..=last`. A removal doesn't record the collection
/// type, so the type is inferred from the layout of the fields. Only hashes and sets are
/// indistinguishable.
fn describe_removal(first: &[u8], last: &[u8]) -> Option<FieldChange> {
    for (command_name, prefix) in [("HDEL/SREM", NO_PREFIX), ("ZREM", MEMBER_INDEX_PREFIX)] {
        if let Some((first, last)) =
            try_field_to_name(prefix, first).zip(try_field_to_name(prefix, last))
        {
            return Some(FieldChange::range(command_name, first, last));
        }
    }
    if is_score_field(first) {
        return Some(FieldChange::Bookkeeping);
    }
    if let Some((first, last)) = format_position(first).zip(format_position(last)) {
        return Some(FieldChange::range("list remove", first.as_bytes(), last.as_bytes()));
    }
    stream::describe_removal(first, last)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_field_can_be_described(
            // Bytes below 6 are favoured, because they are the tags of stream fields.
            field in vec(prop_oneof![0..6_u8, any::<u8>()], 0..40),
            value in vec(any::<u8>(), 0..40),
        ) {
            use MapKind::*;
            let set_changes = [Hash, Set, List, SortedSet, Stream].map(|kind| describe_set_field(kind, &field, &value));
            for change in set_changes.into_iter().chain([describe_removal(&field, &value), describe_removal(&field, &field)]) {
                if let Some(FieldChange::Command(_, args)) = change {
                    prop_assert!(!args.is_empty());
                }
            }
        }
    }
}
