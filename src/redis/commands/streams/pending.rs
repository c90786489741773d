//! The entries that a group has delivered and that aren't acknowledged yet.

use bytes::Bytes;

use super::id::Id;
use super::layout::{Group, Pending, Stream, entry_reply};
use super::{count_or_all, integer_or, no_key_or_group, takes_valued};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words, integer, quoted};

/// The `COUNT` of `XAUTOCLAIM`: its default, and the greatest that Redis takes.
const DEFAULT_CLAIMS: usize = 100;
const MAX_CLAIMS: i64 = i64::MAX / 16;

/// `XAUTOCLAIM` looks at so many pending entries for each that it may claim.
const ATTEMPTS_PER_CLAIM: usize = 10;

fn open(keys: &Keyspace<'_>, key: Bytes, name: &Bytes) -> Result<(Stream, Group)> {
    let stream = Stream::open(keys, key)?;
    let absent = || no_key_or_group(keys.database.name(&stream.key), name, "");
    let group = stream.group(keys, name)?.ok_or_else(absent)?;
    Ok((stream, group))
}

/// The milliseconds since a time. The clock of another gate may be ahead.
pub(super) fn idle(keys: &Keyspace<'_>, since: i64) -> i64 {
    (keys.batch.wall - since).max(0)
}

pub(super) fn xack(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (stream, mut count) = (Stream::open(keys, words.key()?)?, 0);
    if let Some(group) = stream.group(keys, &words.next()?)? {
        for id in words.rest().iter().map(|word| Id::parse(word)).collect::<Result<Vec<_>>>()? {
            count += usize::from(group.acknowledge(keys, id)?);
        }
    }
    Ok(Reply::count(count))
}

pub(super) fn xpending(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, name) = (words.key()?, words.next()?);
    match words.len() {
        0 => return summary(keys, &open(keys, key, &name)?.1),
        3..=6 => {}
        _ => return Err(Mistake::Syntax.into()),
    }
    let min_idle = if words.takes("IDLE") { words.integer()? } else { 0 };
    let (start, end, count) = (words.next()?, words.next()?, words.integer()?);
    let (ids, consumer) = (Id::parse_range(&start, &end)?, words.next().ok());
    let ((_, group), mut replies) = (open(keys, key, &name)?, Vec::new());
    for id in group.pending_ids(keys, consumer.as_deref(), ids)? {
        if replies.len() as i64 >= count {
            break;
        }
        if let Some(it) = group.pending(keys, id)?.filter(|it| idle(keys, it.time) >= min_idle) {
            let (id, owner) = (keys.bulk(id.text().as_bytes())?, keys.bulk(it.consumer)?);
            let (idle, count) =
                (Reply::Integer(idle(keys, it.time)), Reply::Integer(it.deliveries));
            replies.push(Reply::Array(vec![id, owner, idle, count]));
        }
    }
    Ok(Reply::Array(replies))
}

/// How many entries are pending, the first and last id, and how many each consumer has.
fn summary(keys: &Keyspace<'_>, group: &Group) -> Result {
    let mut ids = group.pending_ids(keys, None, Id::ALL)?;
    let count = Reply::count(ids.len());
    let Some(first) = ids.next() else {
        return Ok(Reply::Array(vec![count, Reply::Null, Reply::Null, Reply::NullArray]));
    };
    let (last, mut owners) = (ids.next_back().unwrap_or(first), Vec::new());
    for (name, _) in group.consumers(keys)? {
        let owned = group.pending_ids(keys, Some(name), Id::ALL)?.len();
        if owned > 0 {
            owners.push(Reply::Array(vec![keys.bulk(name)?, Reply::bulk(owned.to_string())]));
        }
    }
    Ok(Reply::Array(vec![count, first.reply(), last.reply(), Reply::Array(owners)]))
}

/// What `XCLAIM` and `XAUTOCLAIM` do with each id.
#[derive(Default)]
struct Claim {
    consumer: Bytes,
    min_idle: i64,
    /// The time of delivery that is recorded.
    time: i64,
    /// Replaces the count of deliveries.
    deliveries: Option<i64>,
    /// Whether an entry that isn't pending is claimed, too.
    is_forced: bool,
    wants_only_ids: bool,
    claimed: Vec<Reply>,
    /// The pending ids whose entries the stream no longer has. They are dropped.
    dropped: Vec<Reply>,
}

impl Claim {
    /// Reads the consumer and the least idle time. `invalid` is the error for the latter.
    fn read(words: &mut Words<'_>, now: i64, invalid: &'static str) -> Result<Claim> {
        let (consumer, min_idle) = (words.next()?, integer_or(words, invalid)?);
        Ok(Claim { consumer, min_idle, time: now, ..Claim::default() })
    }

    fn attempt(
        &mut self,
        keys: &mut Keyspace<'_>,
        (stream, group): (&Stream, &Group),
        id: Id,
    ) -> Result<()> {
        let Some(entry) = stream.entry(keys, id)? else {
            if group.acknowledge(keys, id)? {
                self.dropped.push(id.reply());
            }
            return Ok(());
        };
        let before = match group.pending(keys, id)? {
            Some(pending) if idle(keys, pending.time) >= self.min_idle => pending.deliveries,
            None if self.is_forced => 1,
            _ => return Ok(()),
        };
        self.claimed.push(match self.wants_only_ids {
            true => keys.bulk(id.text().as_bytes())?,
            false => entry_reply(keys, (id, entry))?,
        });
        let counted = before.saturating_add((!self.wants_only_ids).into());
        let deliveries = self.deliveries.unwrap_or(counted);
        group.assign(keys, id, &Pending { consumer: &self.consumer, time: self.time, deliveries })
    }
}

pub(super) fn xclaim(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (stream, mut group) = open(keys, words.key()?, &words.next()?)?;
    let now = keys.batch.wall;
    let mut claim = Claim::read(words, now, "Invalid min-idle-time argument for XCLAIM")?;
    let ids: Vec<Id> = words.rest().iter().map_while(|word| Id::parse(word).ok()).collect();
    let (words, mut last) = (&mut Words::new(&words.rest()[ids.len()..], keys.database), Id::ZERO);
    while !words.is_empty() {
        if words.takes("FORCE") {
            claim.is_forced = true;
        } else if words.takes("JUSTID") {
            claim.wants_only_ids = true;
        } else if takes_valued(words, "IDLE") {
            let idle = integer_or(words, "Invalid IDLE option argument for XCLAIM")?;
            claim.time = now.saturating_sub(idle);
        } else if takes_valued(words, "TIME") {
            claim.time = integer_or(words, "Invalid TIME option argument for XCLAIM")?;
        } else if takes_valued(words, "RETRYCOUNT") {
            let count = integer_or(words, "Invalid RETRYCOUNT option argument for XCLAIM")?;
            claim.deliveries = (count >= 0).then_some(count);
        } else if takes_valued(words, "LASTID") {
            last = Id::parse(&words.next()?)?;
        } else {
            let option = quoted(&words.next()?);
            return Err(Stop::error(format_args!("Unrecognized XCLAIM option '{option}'")));
        }
    }
    if !(0..=now).contains(&claim.time) {
        claim.time = now;
    }
    group.last = group.last.max(last);
    group.save(keys)?;
    ids.into_iter().try_for_each(|id| claim.attempt(keys, (&stream, &group), id))?;
    group.see(keys, &claim.consumer, !claim.claimed.is_empty())?;
    Ok(Reply::Array(claim.claimed))
}

pub(super) fn xautoclaim(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let (key, name, now) = (words.key()?, words.next()?, keys.batch.wall);
    let mut claim = Claim::read(words, now, "Invalid min-idle-time argument for XAUTOCLAIM")?;
    let (start, mut count) = (Id::parse_start(&words.next()?)?, DEFAULT_CLAIMS);
    while !words.is_empty() {
        if takes_valued(words, "COUNT") {
            let given = integer(&words.next()?).filter(|count| (1..=MAX_CLAIMS).contains(count));
            count = count_or_all(given.ok_or(Mistake::Other("COUNT must be > 0"))?);
        } else if words.takes("JUSTID") {
            claim.wants_only_ids = true;
        } else {
            return Err(Mistake::Syntax.into());
        }
    }
    let (stream, group) = open(keys, key, &name)?;
    let mut next = group.pending_ids(keys, None, start..=Id::MAX)?.next();
    for _ in 0..count.saturating_mul(ATTEMPTS_PER_CLAIM) {
        let has_room = claim.claimed.len() + claim.dropped.len() < count;
        let Some(id) = next.filter(|_| has_room) else { break };
        claim.attempt(keys, (&stream, &group), id)?;
        next = group.pending_ids(keys, None, id.following())?.next();
    }
    group.see(keys, &claim.consumer, !claim.claimed.is_empty())?;
    let cursor = next.unwrap_or(Id::ZERO).reply();
    Ok(Reply::Array(vec![cursor, Reply::Array(claim.claimed), Reply::Array(claim.dropped)]))
}
