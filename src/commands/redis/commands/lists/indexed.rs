//! The commands that access list elements by index. A negative index counts from the back; a *rank*
//! always counts from the front.

use raft_state::kv::MapKind::List;
use raft_state::kv::{AccessRight, Map};

use crate::redis::commands::arguments::index_range;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::listing::{Listing, RankSelection, ReplyItem};
use crate::redis::notifications::EventClass;
use crate::redis::reply::ReplyShape;
use crate::redis::{Args, Reply};

/// Returns the stored field and the element at `index`.
fn entry_at(list: Map<'_>, index: i64) -> Option<(&[u8], &[u8])> {
    let rank = if index < 0 { index + list.len() as i64 } else { index };
    list.nth(usize::try_from(rank).ok()?)
}

/// `LLEN key`
pub(super) fn llen(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let list = keyspace.get_map(&args.next_key()?, List)?;
    Ok(Reply::count(list.len()))
}

/// `LINDEX key index`
pub(super) fn lindex(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let list = keyspace.get_map(&args.next_key()?, List)?;
    // Redis parses the index only if the key exists.
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    let index = args.next_integer()?;
    let element = entry_at(list, index).map(|(_, element)| element);
    keyspace.bulk_or_null(element)
}

/// `LSET key index element`
pub(super) fn lset(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let list = keyspace.get_map(&key, List)?;
    if list.is_empty() {
        return Err(CommandError::generic("no such key"));
    }
    let index = args.next_integer()?;
    let Some((field, old_element)) = entry_at(list, index) else {
        return Err(CommandError::generic("index out of range"));
    };
    let new_element = args.next()?;
    keyspace.check_permission(AccessRight::Write, &key)?;
    if old_element != new_element {
        let field = field.to_vec();
        keyspace.set_field(&key, List, &field, &new_element)?;
    }
    keyspace.notify(EventClass::List, "lset", &key)?;
    Ok(Reply::OK)
}

/// `LRANGE key start stop`
pub(super) fn lrange(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let start = args.next_integer()?;
    let stop = args.next_integer()?;
    let list = keyspace.get_map(&key, List)?;
    let ranks = RankSelection::Ascending(index_range(start, stop, list.len()));
    let listing =
        Listing { shape: ReplyShape::Array, ranks, to_item: |_, element| ReplyItem::Bulk(element) };
    keyspace.listing_reply(&key, list, listing)
}

/// `LTRIM key start stop`
pub(super) fn ltrim(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let start = args.next_integer()?;
    let stop = args.next_integer()?;
    let len = keyspace.get_map(&key, List)?.len();
    let retained_ranks = index_range(start, stop, len);
    // Trim the back first, so that the ranks at the front stay valid.
    keyspace.remove_ranks(&key, List, retained_ranks.end..len)?;
    keyspace.remove_ranks(&key, List, 0..retained_ranks.start)?;
    if len > 0 {
        keyspace.notify_removal(EventClass::List, "ltrim", &key)?;
    }
    Ok(Reply::OK)
}
