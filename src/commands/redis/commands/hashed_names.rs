//! The storage layout of hashes and sets, and the operations that both types share.
//!
//! A *name* is what Redis calls the field of a hash or the member of a set. It is stored in a
//! *field* of the key's [`Map`]:
//!
//! ```text
//! prefix (empty, except in sorted sets) | 3 bytes of the name's hash | name
//! ```
//!
//! Fields are therefore ordered by the name's hash, which can serve as a scan cursor. Such a cursor
//! is stateless, so it works in scripts and through any gate.

use raft_model::Hash128;
use raft_state::kv::{Map, MapKind};

use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{RankSelection, ReplyItem};
use crate::redis::notifications::EventClass;
use crate::redis::{Args, Reply, parse_integer};

pub(super) const NAME_HASH_BYTES: usize = 3;

/// The field prefix of hashes and sets.
pub(super) const NO_PREFIX: &[u8] = b"";

/// A collection with at most this many names is listed in sorted order, and a scan returns it in
/// one page regardless of `COUNT`. Redis treats small collections similarly, and applications have
/// come to rely on it.
pub(super) const MAX_SMALL_COLLECTION_LEN: usize = 128;

/// The cost of a field lookup, excluding the byte comparisons, in steps.
const LOOKUP_STEPS: usize = 3;

/// Encodes `name` as the field that stores it.
pub(super) fn name_to_field(prefix: &[u8], name: &[u8]) -> Vec<u8> {
    let hash = Hash128::new().bytes(name).finish().to_le_bytes();
    [prefix, &hash[..NAME_HASH_BYTES], name].concat()
}

/// Returns the name in a field that [`name_to_field`] encoded with `prefix`.
pub(in crate::redis) fn field_to_name<'a>(prefix: &[u8], field: &'a [u8]) -> &'a [u8] {
    &field[prefix.len() + NAME_HASH_BYTES..]
}

/// Like `field_to_name`, but accepts arbitrary bytes. Returns `None` unless `field` has the given
/// prefix and the correct hash.
pub(super) fn try_field_to_name<'a>(prefix: &[u8], field: &'a [u8]) -> Option<&'a [u8]> {
    let name = field.get(prefix.len() + NAME_HASH_BYTES..)?;
    (name_to_field(prefix, name) == field).then_some(name)
}

/// Charges the cost of looking up `field` to the work budget.
pub(super) fn charge_lookup(keyspace: &Keyspace<'_>, field: &[u8]) -> Result<()> {
    keyspace.charge_steps(LOOKUP_STEPS)?;
    keyspace.charge_visit(field.len())
}

/// Encodes `name` as a field of a hash or set, and charges for the lookup that the caller is about
/// to make.
pub(super) fn field_for_lookup(keyspace: &Keyspace<'_>, name: &[u8]) -> Result<Vec<u8>> {
    charge_lookup(keyspace, name)?;
    Ok(name_to_field(NO_PREFIX, name))
}

/// Sorts the name-value pairs of a small collection by name: numerically if all names are integers,
/// otherwise bytewise.
pub(super) fn sort_if_small<T>(pairs: &mut [(&[u8], T)]) {
    if pairs.len() > MAX_SMALL_COLLECTION_LEN {
        return;
    }
    let all_integers = pairs.iter().all(|(name, _)| parse_integer(name).is_some());
    pairs.sort_by_cached_key(|(name, _)| {
        let number = if all_integers { parse_integer(name) } else { None };
        (number, *name)
    });
}

/// Returns all ranks of a hash or set, in the order in which replies list its elements.
pub(super) fn ranks_in_reply_order(map: Map<'_>) -> RankSelection {
    if map.len() > MAX_SMALL_COLLECTION_LEN {
        return RankSelection::Ascending(0..map.len());
    }
    let names = map.iter().map(|(field, _)| field_to_name(NO_PREFIX, field));
    let mut ranked_names: Vec<_> = names.zip(0..).collect();
    sort_if_small(&mut ranked_names);
    let ranks: Vec<usize> = ranked_names.into_iter().map(|(_, rank)| rank).collect();
    RankSelection::Explicit(ranks.into_iter())
}

/// Converts a stored field to a reply item that holds only its name.
pub(super) fn name_item<'a>(field: &'a [u8], _value: &'a [u8]) -> ReplyItem<'a> {
    ReplyItem::Bulk(field_to_name(NO_PREFIX, field))
}

/// Calls `convert` with the name and value of each field, and collects the results. A small
/// collection is sorted first.
pub(super) fn collect_names<'a, T>(
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    convert: impl Fn(&'a [u8], &'a [u8]) -> Result<T>,
) -> Result<Vec<T>> {
    let mut pairs = fields.map(|(field, value)| (field_to_name(NO_PREFIX, field), value));
    // Reading one pair beyond the limit is enough to determine whether the collection is small.
    let mut first_pairs: Vec<_> = pairs.by_ref().take(MAX_SMALL_COLLECTION_LEN + 1).collect();
    sort_if_small(&mut first_pairs);
    let all_pairs = first_pairs.into_iter().chain(pairs);
    all_pairs.map(|(name, value)| convert(name, value)).collect()
}

/// Executes `HDEL` or `SREM`: `key name [name ...]`. Replies with the number of names removed.
pub(super) fn remove_names(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    kind: MapKind,
) -> Result {
    let key = args.next_key()?;
    let mut removed_count = 0;
    for name in args.remaining() {
        let field = field_for_lookup(keyspace, name)?;
        let existed = keyspace.remove_field(&key, kind, &field)?;
        removed_count += i64::from(existed);
    }
    if removed_count > 0 {
        let (class, event) = if kind == MapKind::Hash {
            (EventClass::Hash, "hdel")
        } else {
            (EventClass::Set, "srem")
        };
        keyspace.notify_removal(class, event, &key)?;
    }
    Ok(Reply::Integer(removed_count))
}
