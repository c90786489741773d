//! The commands that address the elements of a list by index. A negative index counts from the back.

use raft_state::kv::MapKind::List;
use raft_state::kv::{Map, Right};

use crate::redis::commands::arguments::index_range;
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{Item, Listing, Ranks};
use crate::redis::notifications::Class;
use crate::redis::reply::Shape;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Reply, Words};

/// The field and the element at an index.
fn field_at(list: Map<'_>, index: i64) -> Option<(&[u8], &[u8])> {
    let rank = if index < 0 { index + list.len() as i64 } else { index };
    list.nth(usize::try_from(rank).ok()?)
}

/// `LLEN key`
pub(super) fn llen(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let list = keyspace.map(&words.key()?, List)?;
    Ok(Reply::count(list.len()))
}

/// `LINDEX key index`
pub(super) fn lindex(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let list = keyspace.map(&words.key()?, List)?;
    // Redis parses the index only if the key exists.
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    let index = words.integer()?;
    let element = field_at(list, index).map(|(_, element)| element);
    keyspace.bulk_or_null(element)
}

/// `LSET key index element`
pub(super) fn lset(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let list = keyspace.map(&key, List)?;
    if list.is_empty() {
        return Err(Stop::error("no such key"));
    }
    let index = words.integer()?;
    let Some((field, old)) = field_at(list, index) else {
        return Err(Stop::error("index out of range"));
    };
    let new = words.next()?;
    keyspace.permit(Right::Write, &key)?;
    if old != new {
        let field = field.to_vec();
        keyspace.set_field(&key, List, &field, &new)?;
    }
    keyspace.notify(Class::List, "lset", &key)?;
    Ok(Reply::OK)
}

/// `LRANGE key start stop`
pub(super) fn lrange(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let start = words.integer()?;
    let stop = words.integer()?;
    let list = keyspace.map(&key, List)?;
    let ranks = Ranks::Ascending(index_range(start, stop, list.len()));
    let listing = Listing { shape: Shape::Array, ranks, show: |_, element| Item::Bulk(element) };
    keyspace.list(&key, list, listing)
}

/// `LTRIM key start stop`
pub(super) fn ltrim(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let start = words.integer()?;
    let stop = words.integer()?;
    let len = keyspace.map(&key, List)?.len();
    let kept = index_range(start, stop, len);
    // The back goes first, so that the ranks at the front stay valid.
    keyspace.remove_ranks(&key, List, kept.end..len)?;
    keyspace.remove_ranks(&key, List, 0..kept.start)?;
    if len > 0 {
        keyspace.notify_removal(Class::List, "ltrim", &key)?;
    }
    Ok(Reply::OK)
}
