//! `XACK` and `XPENDING`. An entry is *pending* from its delivery to a consumer until it is
//! acknowledged.

use super::group::{Group, Owner, idle_milliseconds, open_group};
use super::id::Id;
use super::stream::{Stream, charged_id_reply};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;
use crate::redis::{Mistake, Reply, Words};

/// `XACK key group id [id ...]`
///
/// Replies with the number of entries that were pending.
pub(super) fn xack(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let stream = Stream::open(keyspace, words.key()?)?;
    let group_name = words.next()?;
    let Some(group) = Group::find(keyspace, &stream, &group_name)? else {
        return Ok(Reply::count(0));
    };
    let mut acknowledged = 0;
    // All ids are parsed first, so that an invalid one changes nothing.
    for id in Id::parse_all(words.rest())? {
        let was_pending = group.acknowledge(keyspace, id)?;
        acknowledged += usize::from(was_pending);
    }
    Ok(Reply::count(acknowledged))
}

/// `XPENDING key group [[IDLE milliseconds] start end count [consumer]]`
///
/// Without a range, the reply is a summary. Otherwise it has `[id, consumer, idle time,
/// deliveries]` for each entry.
pub(super) fn xpending(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let group_name = words.next()?;
    if words.is_empty() {
        let (_, group) = open_group(keyspace, key, &group_name)?;
        return summary(keyspace, &group);
    }
    // `start end count` are three words, `IDLE milliseconds` two, and the consumer one.
    if !(3..=6).contains(&words.len()) {
        return Err(Mistake::Syntax.into());
    }
    let min_idle = if words.takes("IDLE") { words.integer()? } else { 0 };
    let start = words.next()?;
    let end = words.next()?;
    let count = words.integer()?;
    let ids = Id::parse_range(&start, &end)?;
    let owner = words.rest().first().map_or(Owner::Any, |consumer| Owner::Consumer(consumer));

    let (_, group) = open_group(keyspace, key, &group_name)?;
    let mut replies = Vec::new();
    for id in group.pending_ids(keyspace, owner, ids)? {
        if replies.len() as i64 >= count {
            break;
        }
        let Some(pending) = group.pending(keyspace, id)? else { continue };
        let idle = idle_milliseconds(keyspace, pending.delivered_at);
        if idle >= min_idle {
            replies.push(Reply::Array(vec![
                charged_id_reply(keyspace, id)?,
                keyspace.bulk(pending.consumer)?,
                Reply::Integer(idle),
                Reply::Integer(pending.deliveries),
            ]));
        }
    }
    Ok(Reply::Array(replies))
}

/// The reply `[count, first id, last id, [[consumer, count], ...]]`.
fn summary(keyspace: &Keyspace<'_>, group: &Group) -> Result {
    let mut ids = group.pending_ids(keyspace, Owner::Any, Id::ALL)?;
    let count = Reply::count(ids.len());
    let Some(first_id) = ids.next() else {
        return Ok(Reply::Array(vec![count, Reply::Null, Reply::Null, Reply::NullArray]));
    };
    let last_id = ids.next_back().unwrap_or(first_id);
    let mut consumers = Vec::new();
    for (name, _) in group.consumers(keyspace)? {
        let owned = group.pending_count(keyspace, Owner::Consumer(name))?;
        if owned > 0 {
            // Redis sends this count as text.
            consumers
                .push(Reply::Array(vec![keyspace.bulk(name)?, Reply::bulk(owned.to_string())]));
        }
    }
    Ok(Reply::Array(vec![count, first_id.reply(), last_id.reply(), Reply::Array(consumers)]))
}
