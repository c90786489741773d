//! How the names in a hash or set are stored, and the operations that both types share.
//!
//! A *name* is what Redis calls the field of a hash or the member of a set. It is stored in a
//! *field* of the key's [`Map`]:
//!
//! ```text
//! prefix (empty, except in sorted sets) | 3 bytes of the name's hash | name
//! ```
//!
//! So the fields are ordered by hash, and a hash can be the cursor of a scan. Such a cursor needs
//! no state, and works in scripts and at every gate.

use raft_model::Hash128;
use raft_state::kv::{Map, MapKind};

use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{RankSelection, ReplyItem};
use crate::redis::notifications::EventClass;
use crate::redis::{Args, Reply, parse_integer};

pub(super) const HASH_BYTES: usize = 3;

/// The prefix of the fields of hashes and sets.
pub(super) const NO_PREFIX: &[u8] = b"";

/// A collection with at most this many names is listed in sorted order, and a scan returns it as
/// one page whatever `COUNT` says. Redis treats small collections similarly, and programs have come
/// to rely on it.
pub(super) const MAX_SMALL_COLLECTION_LEN: usize = 128;

/// The work of finding a field in a map, without that of comparing its bytes.
const LOOKUP_STEPS: usize = 3;

/// The field that stores a name.
pub(super) fn name_to_field(prefix: &[u8], name: &[u8]) -> Vec<u8> {
    let hash = Hash128::new().bytes(name).finish().to_le_bytes();
    [prefix, &hash[..HASH_BYTES], name].concat()
}

/// The name in a field that [`name_to_field`] has made with this prefix.
pub(in crate::redis) fn field_to_name<'a>(prefix: &[u8], field: &'a [u8]) -> &'a [u8] {
    &field[prefix.len() + HASH_BYTES..]
}

/// The same for any bytes: `None` unless they have this prefix and the right hash.
pub(super) fn try_field_to_name<'a>(prefix: &[u8], field: &'a [u8]) -> Option<&'a [u8]> {
    let name = field.get(prefix.len() + HASH_BYTES..)?;
    (name_to_field(prefix, name) == field).then_some(name)
}

/// Charges the work of looking a field up to the command's budget.
pub(super) fn charge_lookup(keyspace: &Keyspace<'_>, field: &[u8]) -> Result<()> {
    keyspace.charge_steps(LOOKUP_STEPS)?;
    keyspace.charge_visit(field.len())
}

/// The field for a name in a hash or set. It also charges the lookup that follows.
pub(super) fn field_for_lookup(keyspace: &Keyspace<'_>, name: &[u8]) -> Result<Vec<u8>> {
    charge_lookup(keyspace, name)?;
    Ok(name_to_field(NO_PREFIX, name))
}

/// Sorts a few pairs of name and value by name: numerically if all names are integers, otherwise by
/// their bytes.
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

/// All ranks of a hash or set, in the order in which it is listed.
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

pub(super) fn name_item<'a>(field: &'a [u8], _value: &'a [u8]) -> ReplyItem<'a> {
    ReplyItem::Bulk(field_to_name(NO_PREFIX, field))
}

/// Calls `convert` with the name and the value of each of these fields, and collects the results. A
/// small collection is sorted first.
pub(super) fn collect_names<'a, T>(
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    convert: impl Fn(&'a [u8], &'a [u8]) -> Result<T>,
) -> Result<Vec<T>> {
    let mut pairs = fields.map(|(field, value)| (field_to_name(NO_PREFIX, field), value));
    // One pair more than a small collection has tells whether this one is small.
    let mut first_pairs: Vec<_> = pairs.by_ref().take(MAX_SMALL_COLLECTION_LEN + 1).collect();
    sort_if_small(&mut first_pairs);
    let all_pairs = first_pairs.into_iter().chain(pairs);
    all_pairs.map(|(name, value)| convert(name, value)).collect()
}

/// `HDEL` and `SREM`: `key name [name ...]`. Replies with the number of names that existed.
pub(super) fn remove_names(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    kind: MapKind,
) -> Result {
    let key = args.next_key()?;
    let mut removed = 0;
    for name in args.remaining() {
        let field = field_for_lookup(keyspace, name)?;
        let existed = keyspace.remove_field(&key, kind, &field)?;
        removed += i64::from(existed);
    }
    if removed > 0 {
        let (class, event) = if kind == MapKind::Hash {
            (EventClass::Hash, "hdel")
        } else {
            (EventClass::Set, "srem")
        };
        keyspace.notify_removal(class, event, &key)?;
    }
    Ok(Reply::Integer(removed))
}
