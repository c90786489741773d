//! The commands that add, list and delete the entries of a stream.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::id::StreamId;
use super::stream::{StreamHandle, entries_reply};
use super::trim::TrimOptions;
use crate::redis::commands::arguments::{consume_option_with_value, expect_end};
use crate::redis::commands::pop::CollectionEnd;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::{ArgError, Args, Reply};

/// The id argument of `XADD`.
#[derive(Clone, Copy, PartialEq)]
enum RequestedId {
    /// `*`: the current time, or a later id if the stream is ahead of the clock.
    Auto,
    /// `5-*`: the next sequence number in this millisecond.
    AutoSequence(u64),
    Explicit(StreamId),
}

impl RequestedId {
    fn parse(arg: &[u8]) -> Result<RequestedId> {
        if arg == b"*" {
            return Ok(RequestedId::Auto);
        }
        if let Some(time) = arg.strip_suffix(b"-*")
            && !time.contains(&b'-')
        {
            return Ok(RequestedId::AutoSequence(StreamId::parse(time)?.milliseconds()));
        }
        StreamId::parse(arg).map(RequestedId::Explicit)
    }

    /// Returns the id of the new entry, which must be greater than the stream's `last_id`.
    fn resolve(self, last_id: StreamId, now_ms: i64) -> Result<StreamId> {
        let Some(min_id) = last_id.next() else {
            return Err(CommandError::generic(
                "The stream has exhausted the last possible ID, unable to add more items",
            ));
        };
        match self {
            RequestedId::Auto => Ok(min_id.max(StreamId::new(now_ms.cast_unsigned(), 0))),
            RequestedId::AutoSequence(time_ms) if time_ms >= min_id.milliseconds() => {
                Ok(min_id.max(StreamId::new(time_ms, 0)))
            }
            RequestedId::Explicit(id) if id >= min_id => Ok(id),
            _ => Err(CommandError::generic(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

/// `XADD key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field
/// value ...]`
pub(super) fn xadd(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let mut trim = TrimOptions::default();
    let mut create_if_missing = true;
    loop {
        if args.consume_option("NOMKSTREAM") {
            create_if_missing = false;
        } else if !trim.try_parse_option(args)? {
            break;
        }
    }
    // The first argument that is not an option is the id.
    let requested_id =
        if args.is_empty() { None } else { Some(RequestedId::parse(&args.next()?)?) };
    trim.validate()?;
    let has_pairs = !args.is_empty() && args.len().is_multiple_of(2);
    let requested_id = match requested_id {
        Some(id) if has_pairs => id,
        _ => return Err(ArgError::WrongArity("xadd").into()),
    };
    if requested_id == RequestedId::Explicit(StreamId::ZERO) {
        return Err(CommandError::generic("The ID specified in XADD must be greater than 0-0"));
    }

    let mut stream = StreamHandle::open(keyspace, key)?;
    if !stream.exists && !create_if_missing {
        return Ok(Reply::Null);
    }
    let id = requested_id.resolve(stream.meta.last_id, keyspace.batch.wall_clock_ms)?;
    stream.append(keyspace, id, args.remaining())?;
    keyspace.notify(EventClass::Stream, "xadd", &stream.key)?;
    trim.apply(keyspace, &stream)?;
    Ok(id.to_reply())
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count]`
pub(super) fn xtrim(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let mut trim = TrimOptions::default();
    while !args.is_empty() {
        if !trim.try_parse_option(args)? {
            return Err(ArgError::Syntax.into());
        }
    }
    trim.validate_for_xtrim()?;
    let stream = StreamHandle::open(keyspace, key)?;
    let deleted_count = trim.apply(keyspace, &stream)?;
    Ok(Reply::count(deleted_count))
}

/// `XLEN key`
pub(super) fn xlen(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let stream = StreamHandle::open(keyspace, args.next_key()?)?;
    Ok(Reply::count(stream.len))
}

/// `XRANGE key start end [COUNT count]`
pub(super) fn xrange(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let start = args.next()?;
    let end = args.next()?;
    reply_with_range(
        keyspace,
        args,
        key,
        StreamId::parse_range(&start, &end)?,
        CollectionEnd::Front,
    )
}

/// `XREVRANGE key end start [COUNT count]`
pub(super) fn xrevrange(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let end = args.next()?;
    let start = args.next()?;
    reply_with_range(keyspace, args, key, StreamId::parse_range(&start, &end)?, CollectionEnd::Back)
}

/// Parses `[COUNT count]`, and replies with the entries in the range `ids`: oldest first if `from`
/// is the front, and otherwise newest first.
fn reply_with_range(
    keyspace: &Keyspace<'_>,
    args: &mut Args<'_>,
    key: Bytes,
    ids: RangeInclusive<StreamId>,
    from: CollectionEnd,
) -> Result {
    let mut count = usize::MAX;
    while consume_option_with_value(args, "COUNT") {
        // A negative count is the same as 0.
        count = usize::try_from(args.next_integer()?).unwrap_or(0);
    }
    expect_end(args)?;
    let stream = StreamHandle::open(keyspace, key)?;
    let entries = stream.entries(keyspace, ids)?;
    // For `COUNT 0`, an existing stream gives a null array, and a missing stream an empty one.
    if count == 0 && stream.exists {
        return Ok(Reply::NullArray);
    }
    entries_reply(keyspace, from.iterate(entries).take(count))
}

/// `XDEL key id [id ...]`
pub(super) fn xdel(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let mut stream = StreamHandle::open(keyspace, args.next_key()?)?;
    if !stream.exists {
        return Ok(Reply::count(0));
    }
    let mut deleted_count = 0;
    // All ids are parsed first, so that an invalid one changes nothing.
    for id in StreamId::parse_all(args.remaining())? {
        let existed = stream.remove(keyspace, id)?;
        if existed {
            stream.meta.max_deleted_id = stream.meta.max_deleted_id.max(id);
            deleted_count += 1;
        }
    }
    stream.save_meta(keyspace)?;
    if deleted_count > 0 {
        keyspace.notify(EventClass::Stream, "xdel", &stream.key)?;
    }
    Ok(Reply::count(deleted_count))
}

/// `XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]`
pub(super) fn xsetid(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let last_id = StreamId::parse(&args.next()?)?;
    let mut entries_added = None;
    let mut max_deleted_id = StreamId::ZERO;
    while !args.is_empty() {
        if consume_option_with_value(args, "ENTRIESADDED") {
            let count = args.next_integer()?;
            if count < 0 {
                return Err(CommandError::generic("entries_added must be positive"));
            }
            entries_added = Some(count);
        } else if consume_option_with_value(args, "MAXDELETEDID") {
            max_deleted_id = StreamId::parse(&args.next()?)?;
            if last_id < max_deleted_id {
                return Err(too_small_error("ID", "the provided max_deleted_entry_id"));
            }
        } else {
            return Err(ArgError::Syntax.into());
        }
    }

    let mut stream = StreamHandle::open(keyspace, key)?;
    if !stream.exists {
        return Err(CommandError::generic("no such key"));
    }
    if last_id < stream.meta.max_deleted_id {
        return Err(too_small_error("ID", "current max_deleted_entry_id"));
    }
    if stream.newest_id(keyspace)?.is_some_and(|newest_id| last_id < newest_id) {
        return Err(too_small_error("ID", "the target stream top item"));
    }
    if entries_added.is_some_and(|count| count < stream.len as i64) {
        return Err(too_small_error("entries_added", "the target stream length"));
    }

    stream.meta.last_id = last_id;
    if let Some(count) = entries_added {
        stream.meta.entries_added = count;
    }
    // As in Redis, `MAXDELETEDID 0-0` is the same as omitting the option.
    if max_deleted_id != StreamId::ZERO {
        stream.meta.max_deleted_id = max_deleted_id;
    }
    stream.save_meta(keyspace)?;
    keyspace.notify(EventClass::Stream, "xsetid", &stream.key)?;
    Ok(Reply::OK)
}

fn too_small_error(argument: &str, limit: &str) -> CommandError {
    CommandError::generic(format_args!(
        "The {argument} specified in XSETID is smaller than {limit}"
    ))
}
