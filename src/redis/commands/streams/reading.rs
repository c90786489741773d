//! `XREAD` and `XREADGROUP`.

use std::time::Duration;

use bytes::Bytes;

use super::id::Id;
use super::layout::{Group, Pending, Stream, entries_reply, entry_reply};
use super::{count_or_all, integer_or, no_key_or_group, takes_valued};
use crate::kv::MapKind;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Wait, Words};

/// An option that only [`Wait::retry`] has. Every change of a key wakes the clients that wait for it, so
/// a retry that finds nothing must go on waiting and change nothing.
const RETRIED: &str = "RETRIED";

/// A consumer that begins to wait is recorded as seen only if the last record is so old, since that wakes
/// all others.
const SEEN_PRECISION_MILLISECONDS: i64 = 10_000;

/// The most new entries of a stream that `XREADGROUP` delivers without a `COUNT`. A long backlog wouldn't
/// fit into an entry of the log, and so could never be read.
const DEFAULT_DELIVERIES: usize = 10_000;

/// The same for the bytes of their reply.
const DEFAULT_BYTES: usize = 4 << 20;

#[derive(Default)]
struct Request<'a> {
    command: &'static str,
    /// The words before the ids.
    start: &'a [Bytes],
    /// The keys as the client names them.
    names: &'a [Bytes],
    ids: &'a [Bytes],
    count: i64,
    /// For how many milliseconds it waits; 0 is for ever.
    block: Option<u64>,
    /// The names of the group and the consumer.
    member: Option<(Bytes, Bytes)>,
    skips_pending: bool,
    is_retry: bool,
}

impl<'a> Request<'a> {
    fn read(words: &mut Words<'a>, command: &'static str, wall: i64) -> Result<Request<'a>> {
        let (all, has_group) = (words.rest(), command == "xreadgroup");
        let needs_group = |option: &str| match has_group {
            true => Ok(()),
            false => Err(Stop::error(format_args!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))),
        };
        let mut request = Request { command, is_retry: words.takes(RETRIED), ..Request::default() };
        while !takes_valued(words, "STREAMS") {
            if takes_valued(words, "BLOCK") {
                request.block =
                    match integer_or(words, "timeout is not an integer or out of range")? {
                        ..0 => return Err(Stop::error("timeout is negative")),
                        time if time > i64::MAX - wall => {
                            return Err(Stop::error("timeout is out of range"));
                        }
                        time => Some(time.cast_unsigned()),
                    };
            } else if takes_valued(words, "COUNT") {
                request.count = words.integer()?;
            } else if words.len() > 2 && words.takes("GROUP") {
                needs_group("GROUP")?;
                request.member = Some((words.next()?, words.next()?));
            } else if words.takes("NOACK") {
                needs_group("NOACK")?;
                request.skips_pending = true;
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        if !words.len().is_multiple_of(2) {
            return Err(Stop::error(format_args!(
                "Unbalanced '{command}' list of streams: for each stream key an ID or '{}' must be specified.",
                if has_group { '>' } else { '$' }
            )));
        }
        (request.names, request.ids) = words.rest().split_at(words.len() / 2);
        request.start = &all[..all.len() - request.ids.len()];
        Ok(request)
    }

    /// Replies with what was found, or lets the client wait. A retry has these ids.
    fn finish(
        &self,
        keys: &Keyspace<'_>,
        found: Vec<(Reply, Reply)>,
        ids: impl Iterator<Item = Bytes>,
    ) -> Result {
        if !found.is_empty() {
            return Ok(Reply::Groups(found));
        }
        let Some(block) = self.block else { return Ok(Reply::NullArray) };
        let mut retry = Vec::new();
        if !self.is_retry {
            retry.extend([self.command, RETRIED].map(Bytes::from));
            retry.extend(self.start.iter().cloned().chain(ids));
        }
        let timeout = (block > 0).then(|| Duration::from_millis(block));
        let awaited = Words::new(self.names, keys.database).keys()?;
        keys.wait(Wait { kind: MapKind::Stream, keys: awaited, timeout, retry }, Reply::NullArray)
    }
}

pub(super) fn xread(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = Request::read(words, "xread", keys.batch.wall)?;
    let (mut found, mut ids) = (Vec::new(), Vec::new());
    for (name, word) in request.names.iter().zip(request.ids) {
        let stream = match Stream::open(keys, keys.database.key(name)?) {
            // The key has got another type, and may become a stream again.
            Err(Stop::Error(_)) if request.is_retry => continue,
            opened => opened?,
        };
        let after = match &word[..] {
            b"$" => stream.last,
            b"+" => stream.top(keys)?.and_then(Id::previous).unwrap_or(stream.last),
            b">" => {
                return Err(Stop::error(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            _ => Id::parse(word)?,
        };
        let entries = stream.entries(keys, after.following())?.take(count_or_all(request.count));
        if entries.len() > 0 {
            found.push((keys.bulk(name)?, entries_reply(keys, entries)?));
        }
        ids.push(after);
    }
    request.finish(keys, found, ids.into_iter().map(|id| id.text().into()))
}

pub(super) fn xreadgroup(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = Request::read(words, "xreadgroup", keys.batch.wall)?;
    let missing = Mistake::Other("Missing GROUP option for XREADGROUP");
    let (group, consumer) = request.member.as_ref().ok_or(missing)?;
    let open = |keys: &Keyspace<'_>, name: &Bytes| -> Result<(Stream, Group)> {
        let stream = Stream::open(keys, keys.database.key(name)?)?;
        let absent = || no_key_or_group(name, group, " in XREADGROUP with GROUP option");
        let group = stream.group(keys, group)?.ok_or_else(absent)?;
        Ok((stream, group))
    };
    let mut starts = Vec::new();
    for (name, word) in request.names.iter().zip(request.ids) {
        open(keys, name)?;
        starts.push(history_start(word)?);
    }
    let mut found = Vec::new();
    for (name, start) in request.names.iter().zip(starts) {
        // Opened again, since a request may name a stream twice.
        let (stream, mut group) = open(keys, name)?;
        let entries = match start {
            Some(after) => redeliver(keys, (&stream, &group, consumer), after, request.count)?,
            None => deliver(keys, (&stream, &mut group, consumer), &request)?,
        };
        if start.is_some() || !entries.is_empty() {
            group.see(keys, consumer, start.is_none() && !request.skips_pending)?;
            found.push((keys.bulk(name)?, Reply::Array(entries)));
        } else if !request.is_retry {
            let recently = keys.batch.wall - SEEN_PRECISION_MILLISECONDS;
            let is_recent = group.consumer(keys, consumer)?.is_some_and(|it| it.seen > recently);
            if request.block.is_none() || !is_recent {
                group.see(keys, consumer, false)?;
            }
        }
    }
    request.finish(keys, found, request.ids.iter().cloned())
}

/// The id after which a consumer reads its pending entries; `None` if it asks for new ones.
fn history_start(word: &[u8]) -> Result<Option<Id>> {
    match word {
        b">" => Ok(None),
        b"$" => Err(Stop::error(
            "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this \
             consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just \
             return an empty result set.",
        )),
        // For Redis, the greatest id is another name of `>`.
        _ => Ok(Some(Id::parse(word)?).filter(|id| *id != Id::MAX)),
    }
}

/// Delivers entries that the group hasn't delivered yet.
fn deliver(
    keys: &mut Keyspace<'_>,
    (stream, group, consumer): (&Stream, &mut Group, &[u8]),
    request: &Request<'_>,
) -> Result<Vec<Reply>> {
    let count = if request.count > 0 { count_or_all(request.count) } else { DEFAULT_DELIVERIES };
    let (mut ids, mut replies, mut bytes) = (Vec::new(), Vec::new(), 0);
    for entry in stream.entries(keys, group.last.following())?.take(count) {
        replies.push(entry_reply(keys, entry)?);
        ids.push(entry.0);
        group.advance(stream, entry.0);
        bytes += entry.1.len();
        if request.count <= 0 && bytes >= DEFAULT_BYTES {
            break;
        }
    }
    if !request.skips_pending {
        let pending = Pending { consumer, time: keys.batch.wall, deliveries: 1 };
        ids.into_iter().try_for_each(|id| group.assign(keys, id, &pending))?;
    }
    group.save(keys).map(|()| replies)
}

/// Delivers the pending entries of a consumer again.
fn redeliver(
    keys: &mut Keyspace<'_>,
    (stream, group, consumer): (&Stream, &Group, &[u8]),
    after: Id,
    count: i64,
) -> Result<Vec<Reply>> {
    let ids = group.pending_ids(keys, Some(consumer), after.following())?.take(count_or_all(count));
    keys.spend(ids.len())?;
    let mut replies = Vec::new();
    for id in ids.collect::<Vec<_>>() {
        let Some(entry) = stream.entry(keys, id)? else {
            replies.push(Reply::Array(vec![keys.bulk(id.text().as_bytes())?, Reply::NullArray]));
            continue;
        };
        replies.push(entry_reply(keys, (id, entry))?);
        let deliveries = group.pending(keys, id)?.map_or(0, |it| it.deliveries).saturating_add(1);
        group.assign(keys, id, &Pending { consumer, time: keys.batch.wall, deliveries })?;
    }
    Ok(replies)
}
