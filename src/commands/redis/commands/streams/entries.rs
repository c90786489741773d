//! The commands that add, list and delete the entries of a stream.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::id::Id;
use super::stream::{Stream, entries_reply};
use super::trim::Trim;
use crate::redis::commands::arguments::{expect_end, takes_with_value};
use crate::redis::commands::pops::End;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

/// The id that `XADD` is asked to use.
#[derive(Clone, Copy, PartialEq)]
enum RequestedId {
    /// `*`: the present time, or later if the stream is ahead of the clock.
    Automatic,
    /// `5-*`: the next sequence number in this millisecond.
    InMillisecond(u64),
    Exact(Id),
}

impl RequestedId {
    fn parse(word: &[u8]) -> Result<RequestedId> {
        if word == b"*" {
            return Ok(RequestedId::Automatic);
        }
        if let Some(time) = word.strip_suffix(b"-*")
            && !time.contains(&b'-')
        {
            return Ok(RequestedId::InMillisecond(Id::parse(time)?.milliseconds()));
        }
        Id::parse(word).map(RequestedId::Exact)
    }

    /// The id of the new entry. It must be greater than the stream's last one.
    fn resolve(self, last_id: Id, now_milliseconds: i64) -> Result<Id> {
        let Some(lowest) = last_id.next() else {
            return Err(Stop::error(
                "The stream has exhausted the last possible ID, unable to add more items",
            ));
        };
        match self {
            RequestedId::Automatic => Ok(lowest.max(Id::new(now_milliseconds.cast_unsigned(), 0))),
            RequestedId::InMillisecond(time) if time >= lowest.milliseconds() => {
                Ok(lowest.max(Id::new(time, 0)))
            }
            RequestedId::Exact(id) if id >= lowest => Ok(id),
            _ => Err(Stop::error(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

/// `XADD key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field
/// value ...]`
pub(super) fn xadd(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let mut trim = Trim::default();
    let mut may_create = true;
    loop {
        if words.takes("NOMKSTREAM") {
            may_create = false;
        } else if !trim.takes_option(words)? {
            break;
        }
    }
    // The first word that is no option is the id.
    let requested_id =
        if words.is_empty() { None } else { Some(RequestedId::parse(&words.next()?)?) };
    trim.check()?;
    let has_pairs = !words.is_empty() && words.len().is_multiple_of(2);
    let requested_id = match requested_id {
        Some(id) if has_pairs => id,
        _ => return Err(Mistake::Count("xadd").into()),
    };
    if requested_id == RequestedId::Exact(Id::ZERO) {
        return Err(Stop::error("The ID specified in XADD must be greater than 0-0"));
    }

    let mut stream = Stream::open(keyspace, key)?;
    if !stream.exists && !may_create {
        return Ok(Reply::Null);
    }
    let id = requested_id.resolve(stream.head.last_id, keyspace.batch.wall)?;
    stream.append(keyspace, id, words.rest())?;
    keyspace.notify(Class::Stream, "xadd", &stream.key)?;
    trim.apply(keyspace, &stream)?;
    Ok(id.reply())
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count]`
pub(super) fn xtrim(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let mut trim = Trim::default();
    while !words.is_empty() {
        if !trim.takes_option(words)? {
            return Err(Mistake::Syntax.into());
        }
    }
    trim.check_for_xtrim()?;
    let stream = Stream::open(keyspace, key)?;
    let deleted = trim.apply(keyspace, &stream)?;
    Ok(Reply::count(deleted))
}

/// `XLEN key`
pub(super) fn xlen(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let stream = Stream::open(keyspace, words.key()?)?;
    Ok(Reply::count(stream.len))
}

/// `XRANGE key start end [COUNT count]`
pub(super) fn xrange(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let start = words.next()?;
    let end = words.next()?;
    reply_with_range(keyspace, words, key, Id::parse_range(&start, &end)?, End::Front)
}

/// `XREVRANGE key end start [COUNT count]`
pub(super) fn xrevrange(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let end = words.next()?;
    let start = words.next()?;
    reply_with_range(keyspace, words, key, Id::parse_range(&start, &end)?, End::Back)
}

/// Parses `[COUNT count]`, and replies with the entries that have these ids, beginning at one end.
fn reply_with_range(
    keyspace: &Keyspace<'_>,
    words: &mut Words<'_>,
    key: Bytes,
    ids: RangeInclusive<Id>,
    from: End,
) -> Result {
    let mut count = usize::MAX;
    while takes_with_value(words, "COUNT") {
        // A negative count is the same as 0.
        count = usize::try_from(words.integer()?).unwrap_or(0);
    }
    expect_end(words)?;
    let stream = Stream::open(keyspace, key)?;
    let entries = stream.entries(keyspace, ids)?;
    if count == 0 && stream.exists {
        return Ok(Reply::NullArray);
    }
    entries_reply(keyspace, from.walk(entries).take(count))
}

/// `XDEL key id [id ...]`
pub(super) fn xdel(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let mut stream = Stream::open(keyspace, words.key()?)?;
    if !stream.exists {
        return Ok(Reply::count(0));
    }
    let mut deleted = 0;
    // All ids are parsed first, so that an invalid one changes nothing.
    for id in Id::parse_all(words.rest())? {
        let existed = stream.remove(keyspace, id)?;
        if existed {
            stream.head.max_deleted_id = stream.head.max_deleted_id.max(id);
            deleted += 1;
        }
    }
    stream.save_head(keyspace)?;
    if deleted > 0 {
        keyspace.notify(Class::Stream, "xdel", &stream.key)?;
    }
    Ok(Reply::count(deleted))
}

/// `XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let last_id = Id::parse(&words.next()?)?;
    let mut entries_added = None;
    let mut max_deleted_id = Id::ZERO;
    while !words.is_empty() {
        if takes_with_value(words, "ENTRIESADDED") {
            let count = words.integer()?;
            if count < 0 {
                return Err(Stop::error("entries_added must be positive"));
            }
            entries_added = Some(count);
        } else if takes_with_value(words, "MAXDELETEDID") {
            max_deleted_id = Id::parse(&words.next()?)?;
            if last_id < max_deleted_id {
                return Err(too_small("ID", "the provided max_deleted_entry_id"));
            }
        } else {
            return Err(Mistake::Syntax.into());
        }
    }

    let mut stream = Stream::open(keyspace, key)?;
    if !stream.exists {
        return Err(Stop::error("no such key"));
    }
    if last_id < stream.head.max_deleted_id {
        return Err(too_small("ID", "current max_deleted_entry_id"));
    }
    if stream.newest_id(keyspace)?.is_some_and(|newest_id| last_id < newest_id) {
        return Err(too_small("ID", "the target stream top item"));
    }
    if entries_added.is_some_and(|count| count < stream.len as i64) {
        return Err(too_small("entries_added", "the target stream length"));
    }

    stream.head.last_id = last_id;
    if let Some(count) = entries_added {
        stream.head.entries_added = count;
    }
    // As in Redis, `MAXDELETEDID 0-0` is the same as no such option.
    if max_deleted_id != Id::ZERO {
        stream.head.max_deleted_id = max_deleted_id;
    }
    stream.save_head(keyspace)?;
    keyspace.notify(Class::Stream, "xsetid", &stream.key)?;
    Ok(Reply::OK)
}

fn too_small(argument: &str, limit: &str) -> Stop {
    Stop::error(format_args!("The {argument} specified in XSETID is smaller than {limit}"))
}
