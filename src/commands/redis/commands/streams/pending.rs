//! `XACK` and `XPENDING`.

use super::group::{ConsumerGroup, OwnerFilter, elapsed_ms, open_group};
use super::id::StreamId;
use super::stream::{StreamHandle, charged_id_reply};
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;
use crate::redis::{ArgError, Args, Reply};

/// `XACK key group id [id ...]`
///
/// Replies with the number of entries that were pending.
pub(super) fn xack(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let stream = StreamHandle::open(keyspace, args.next_key()?)?;
    let group_name = args.next()?;
    let Some(group) = ConsumerGroup::find(keyspace, &stream, &group_name)? else {
        return Ok(Reply::count(0));
    };
    let mut acked_count = 0;
    // All ids are parsed first, so that an invalid one changes nothing.
    for id in StreamId::parse_all(args.remaining())? {
        let was_pending = group.acknowledge(keyspace, id)?;
        acked_count += usize::from(was_pending);
    }
    Ok(Reply::count(acked_count))
}

/// `XPENDING key group [[IDLE milliseconds] start end count [consumer]]`
///
/// Without a range, the reply is a summary. Otherwise it contains
/// `[id, consumer, idle time, delivery count]` for each entry.
pub(super) fn xpending(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let group_name = args.next()?;
    if args.is_empty() {
        let (_, group) = open_group(keyspace, key, &group_name)?;
        return summary_reply(keyspace, &group);
    }
    // `start end count` are three arguments, `IDLE milliseconds` adds two, and the consumer adds
    // one.
    if !(3..=6).contains(&args.len()) {
        return Err(ArgError::Syntax.into());
    }
    let min_idle_ms = if args.consume_option("IDLE") { args.next_integer()? } else { 0 };
    let start = args.next()?;
    let end = args.next()?;
    let count = args.next_integer()?;
    let ids = StreamId::parse_range(&start, &end)?;
    let owner = args
        .remaining()
        .first()
        .map_or(OwnerFilter::Any, |consumer| OwnerFilter::Consumer(consumer));

    let (_, group) = open_group(keyspace, key, &group_name)?;
    let mut replies = Vec::new();
    for id in group.pending_ids(keyspace, owner, ids)? {
        if replies.len() as i64 >= count {
            break;
        }
        let Some(pending) = group.pending_entry(keyspace, id)? else { continue };
        let idle_ms = elapsed_ms(keyspace, pending.delivered_at);
        if idle_ms >= min_idle_ms {
            replies.push(Reply::Array(vec![
                charged_id_reply(keyspace, id)?,
                keyspace.bulk_reply(pending.consumer)?,
                Reply::Integer(idle_ms),
                Reply::Integer(pending.delivery_count),
            ]));
        }
    }
    Ok(Reply::Array(replies))
}

/// Builds the reply `[count, first id, last id, [[consumer, count], ...]]`.
fn summary_reply(keyspace: &Keyspace<'_>, group: &ConsumerGroup) -> Result {
    let mut ids = group.pending_ids(keyspace, OwnerFilter::Any, StreamId::ALL)?;
    let count = Reply::count(ids.len());
    let Some(first_id) = ids.next() else {
        return Ok(Reply::Array(vec![count, Reply::Null, Reply::Null, Reply::NullArray]));
    };
    let last_id = ids.next_back().unwrap_or(first_id);
    let mut consumers = Vec::new();
    for (name, _) in group.consumers(keyspace)? {
        let pending_count = group.pending_count(keyspace, OwnerFilter::Consumer(name))?;
        if pending_count > 0 {
            // Redis sends this count as a bulk string.
            consumers.push(Reply::Array(vec![
                keyspace.bulk_reply(name)?,
                Reply::bulk(pending_count.to_string()),
            ]));
        }
    }
    Ok(Reply::Array(vec![count, first_id.to_reply(), last_id.to_reply(), Reply::Array(consumers)]))
}
