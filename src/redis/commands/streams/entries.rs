//! Adding, listing and deleting entries.

use super::id::Id;
use super::layout::{Stream, entries_reply};
use super::takes_valued;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

/// Redis keeps entries in nodes of so many, and trims with `~` only whole nodes. Doing the same keeps most
/// calls of `XADD` from deleting anything.
pub(super) const NODE_ENTRIES: usize = 100;

/// The most entries that `~` deletes without a `LIMIT`.
const DEFAULT_LIMIT: usize = 100 * NODE_ENTRIES;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(Id),
}

/// The options that `XADD` and `XTRIM` share.
#[derive(Default)]
struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// 0 is no limit.
    limit: Option<usize>,
}

impl Trim {
    /// Takes the next option, if it is one of these.
    fn takes(&mut self, words: &mut Words<'_>) -> Result<bool> {
        let amount = |words: &mut Words<'_>, option: &str| -> Result<usize> {
            let negative = |_| Stop::error(format_args!("The {option} argument must be >= 0."));
            usize::try_from(words.integer()?).map_err(negative)
        };
        if takes_valued(words, "LIMIT") {
            self.limit = Some(amount(words, "LIMIT")?);
            return Ok(true);
        }
        let is_length = takes_valued(words, "MAXLEN");
        if !is_length && !takes_valued(words, "MINID") {
            return Ok(false);
        }
        if self.threshold.is_some() {
            return Err(misuse("MAXLEN and MINID options at the same time are not compatible"));
        }
        self.is_approximate = !takes_valued(words, "=") && takes_valued(words, "~");
        self.threshold = Some(match is_length {
            true => Threshold::MaxLen(amount(words, "MAXLEN")?),
            false => Threshold::MinId(Id::parse(&words.next()?)?),
        });
        Ok(true)
    }

    /// Checks that the options fit together.
    fn check(&self, needs_threshold: bool) -> Result<()> {
        Err(misuse(match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if needs_threshold => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    /// Deletes the oldest entries, and returns how many.
    fn apply(&self, keys: &mut Keyspace<'_>, stream: &Stream) -> Result<usize> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(most)) => stream.len.saturating_sub(most),
            Some(Threshold::MinId(id)) => stream.len - stream.entries(keys, id..=Id::MAX)?.len(),
        };
        if self.is_approximate {
            let limit = self.limit.unwrap_or(DEFAULT_LIMIT);
            count = if limit == 0 { count } else { count.min(limit) };
            // The last node counts as whole, however few entries it has.
            count -= if count == stream.len { 0 } else { count % NODE_ENTRIES };
        }
        stream.remove_oldest(keys, count).map(|()| count)
    }
}

fn misuse(text: &str) -> Stop {
    Stop::error(format_args!("syntax error, {text}"))
}

/// The id that `XADD` is given.
#[derive(Clone, Copy, PartialEq)]
enum NewId {
    /// `*`
    Automatic,
    /// `5-*`
    InMillisecond(u64),
    Exact(Id),
}

impl NewId {
    fn parse(word: &[u8]) -> Result<NewId> {
        Ok(match word {
            b"*" => NewId::Automatic,
            [time @ .., b'-', b'*'] if !time.contains(&b'-') => {
                NewId::InMillisecond(Id::parse(time)?.milliseconds())
            }
            _ => NewId::Exact(Id::parse(word)?),
        })
    }

    fn after(self, last: Id, wall: i64) -> Result<Id> {
        let exhausted = "The stream has exhausted the last possible ID, unable to add more items";
        let next = last.next().ok_or(Mistake::Other(exhausted))?;
        match self {
            NewId::Automatic => Ok(next.max(Id::new(wall.cast_unsigned(), 0))),
            NewId::InMillisecond(time) if time >= next.milliseconds() => {
                Ok(next.max(Id::new(time, 0)))
            }
            NewId::Exact(id) if id >= next => Ok(id),
            _ => Err(Stop::error(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

pub(super) fn xadd(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, mut trim, mut may_create) = (words.key()?, Trim::default(), true);
    let id = loop {
        if words.takes("NOMKSTREAM") {
            may_create = false;
        } else if !trim.takes(words)? {
            break words.next().ok().map(|word| NewId::parse(&word)).transpose()?;
        }
    };
    trim.check(false)?;
    let has_pairs = !words.is_empty() && words.len().is_multiple_of(2);
    let id = id.filter(|_| has_pairs).ok_or(Mistake::Count("xadd"))?;
    if id == NewId::Exact(Id::ZERO) {
        return Err(Stop::error("The ID specified in XADD must be greater than 0-0"));
    }
    let mut stream = Stream::open(keys, key)?;
    if !stream.exists && !may_create {
        return Ok(Reply::Null);
    }
    let id = id.after(stream.last, keys.batch.wall)?;
    stream.append(keys, id, words.rest())?;
    trim.apply(keys, &stream)?;
    Ok(id.reply())
}

pub(super) fn xtrim(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, mut trim) = (words.key()?, Trim::default());
    while trim.takes(words)? {}
    if !words.is_empty() {
        return Err(Mistake::Syntax.into());
    }
    trim.check(true)?;
    let stream = Stream::open(keys, key)?;
    trim.apply(keys, &stream).map(Reply::count)
}

pub(super) fn xlen(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    Ok(Reply::count(Stream::open(keys, words.key()?)?.len))
}

pub(super) fn xrange(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    range(keys, words, false)
}

pub(super) fn xrevrange(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    range(keys, words, true)
}

fn range(keys: &Keyspace<'_>, words: &mut Words<'_>, is_reverse: bool) -> Result {
    let (key, from, to) = (words.key()?, words.next()?, words.next()?);
    let ids = if is_reverse { Id::parse_range(&to, &from) } else { Id::parse_range(&from, &to) }?;
    let mut count = usize::MAX;
    while takes_valued(words, "COUNT") {
        count = words.integer()?.try_into().unwrap_or(0);
    }
    if !words.is_empty() {
        return Err(Mistake::Syntax.into());
    }
    let stream = Stream::open(keys, key)?;
    let entries = stream.entries(keys, ids)?;
    match count {
        0 if stream.exists => Ok(Reply::NullArray),
        _ if is_reverse => entries_reply(keys, entries.rev().take(count)),
        _ => entries_reply(keys, entries.take(count)),
    }
}

pub(super) fn xdel(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (mut stream, mut deleted) = (Stream::open(keys, words.key()?)?, 0);
    if !stream.exists {
        return Ok(Reply::count(0));
    }
    for id in words.rest().iter().map(|word| Id::parse(word)).collect::<Result<Vec<_>>>()? {
        if stream.remove(keys, id)? {
            (stream.max_deleted, deleted) = (stream.max_deleted.max(id), deleted + 1);
        }
    }
    stream.save(keys).map(|()| Reply::count(deleted))
}

pub(super) fn xsetid(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let too_small = |what: &str, than: &str| {
        Err(Stop::error(format_args!("The {what} specified in XSETID is smaller than {than}")))
    };
    let (key, last) = (words.key()?, Id::parse(&words.next()?)?);
    let (mut added, mut max_deleted) = (None, Id::ZERO);
    while !words.is_empty() {
        if takes_valued(words, "ENTRIESADDED") {
            added = Some(words.integer()?);
            if added < Some(0) {
                return Err(Stop::error("entries_added must be positive"));
            }
        } else if takes_valued(words, "MAXDELETEDID") {
            max_deleted = Id::parse(&words.next()?)?;
            if last < max_deleted {
                return too_small("ID", "the provided max_deleted_entry_id");
            }
        } else {
            return Err(Mistake::Syntax.into());
        }
    }
    let mut stream = Stream::open(keys, key)?;
    if !stream.exists {
        return Err(Stop::error("no such key"));
    } else if last < stream.max_deleted {
        return too_small("ID", "current max_deleted_entry_id");
    } else if Some(last) < stream.top(keys)? {
        return too_small("ID", "the target stream top item");
    } else if added.is_some_and(|added| added < stream.len as i64) {
        return too_small("entries_added", "the target stream length");
    }
    (stream.last, stream.added) = (last, added.unwrap_or(stream.added));
    if max_deleted != Id::ZERO {
        stream.max_deleted = max_deleted;
    }
    stream.save(keys).map(|()| Reply::OK)
}
