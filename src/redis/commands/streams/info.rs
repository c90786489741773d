//! `XINFO`.

use super::entries::NODE_ENTRIES;
use super::id::Id;
use super::layout::{Group, Stream, entries_reply, entry_reply};
use super::pending::idle;
use super::{Form, Subcommand, count_or_all, no_group};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Reply, Words};

#[rustfmt::skip]
const FORMS: &[Form] = &[
    ("consumers", 4, " <key> <group>", "Describe the consumers of a group."),
    ("groups", 3, " <key>", "Describe the groups of a stream."),
    ("stream", -3, " <key> [FULL [COUNT <count>]]", "Describe a stream."),
    ("help", 2, "", "Print this help."),
];

/// How many items of each list `FULL` shows without a `COUNT`.
const DEFAULT_COUNT: usize = 10;

pub(super) fn xinfo(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let subcommand = Subcommand::read(words, "xinfo", FORMS)?;
    if subcommand.name == "help" {
        return Ok(subcommand.help(FORMS));
    }
    let stream = Stream::open(keys, words.key()?)?;
    if !stream.exists {
        return Err(Stop::error("no such key"));
    }
    match (subcommand.name, words.len()) {
        ("groups", _) => list(stream.groups(keys)?, |it| group(keys, &stream, &it?)),
        ("consumers", _) => {
            let name = words.next()?;
            let absent = || no_group(keys.database.name(&stream.key), &name);
            consumers(keys, &stream.group(keys, &name)?.ok_or_else(absent)?)
        }
        (_, 0) => brief(keys, &stream),
        (_, 1) if words.takes("FULL") => full(keys, &stream, DEFAULT_COUNT),
        (_, 3) if words.takes("FULL") && words.takes("COUNT") => match words.integer()? {
            ..0 => full(keys, &stream, DEFAULT_COUNT),
            count => full(keys, &stream, count_or_all(count)),
        },
        _ => Err(subcommand.syntax_error()),
    }
}

fn list<T>(items: impl Iterator<Item = T>, reply: impl Fn(T) -> Result) -> Result {
    items.map(reply).collect::<Result<_>>().map(Reply::Array)
}

/// A map whose names count as part of the reply, since there may be millions of them.
fn map<const N: usize>(keys: &Keyspace<'_>, fields: [(&str, Reply); N]) -> Result {
    let pairs = fields.into_iter().map(|(name, value)| Ok((keys.bulk(name.as_bytes())?, value)));
    pairs.collect::<Result<_>>().map(Reply::Map)
}

fn integer_or_null(number: Option<i64>) -> Reply {
    number.map_or(Reply::Null, Reply::Integer)
}

/// What both forms of `XINFO STREAM` begin with. There is no radix tree, but clients expect its numbers.
fn counters(stream: &Stream) -> impl Iterator<Item = (&'static str, Reply)> {
    let nodes = stream.len.div_ceil(NODE_ENTRIES);
    let counters = [
        ("length", Reply::count(stream.len)),
        ("radix-tree-keys", Reply::count(nodes)),
        ("radix-tree-nodes", Reply::count(nodes + 1)),
        ("last-generated-id", stream.last.reply()),
        ("max-deleted-entry-id", stream.max_deleted.reply()),
        ("entries-added", Reply::Integer(stream.added)),
        ("recorded-first-entry-id", stream.first.reply()),
    ];
    counters.into_iter()
}

fn brief(keys: &Keyspace<'_>, stream: &Stream) -> Result {
    let reply = |entry: Option<_>| entry.map_or(Ok(Reply::Null), |it| entry_reply(keys, it));
    Ok(Reply::map(counters(stream).chain([
        ("groups", Reply::count(stream.groups(keys)?.len())),
        ("first-entry", reply(stream.entries(keys, Id::ALL)?.next())?),
        ("last-entry", reply(stream.entries(keys, Id::ALL)?.next_back())?),
    ])))
}

fn full(keys: &Keyspace<'_>, stream: &Stream, count: usize) -> Result {
    Ok(Reply::map(counters(stream).chain([
        ("entries", entries_reply(keys, stream.entries(keys, Id::ALL)?.take(count))?),
        ("groups", list(stream.groups(keys)?, |it| full_group(keys, stream, &it?, count))?),
    ])))
}

fn group(keys: &Keyspace<'_>, stream: &Stream, group: &Group) -> Result {
    let fields = [
        ("name", Reply::Bulk(group.name.clone())),
        ("consumers", Reply::count(group.consumers(keys)?.len())),
        ("pending", pending_count(keys, group, None)?),
        ("last-delivered-id", group.last.reply()),
        ("entries-read", integer_or_null(group.read)),
        ("lag", integer_or_null(group.lag(stream))),
    ];
    map(keys, fields)
}

fn consumers(keys: &Keyspace<'_>, group: &Group) -> Result {
    list(group.consumers(keys)?, |(name, consumer)| {
        let fields = [
            ("name", keys.bulk(name)?),
            ("pending", pending_count(keys, group, Some(name))?),
            ("idle", Reply::Integer(idle(keys, consumer.seen))),
            ("inactive", Reply::Integer(consumer.active.map_or(-1, |time| idle(keys, time)))),
        ];
        map(keys, fields)
    })
}

fn full_group(keys: &Keyspace<'_>, stream: &Stream, group: &Group, count: usize) -> Result {
    let consumers = list(group.consumers(keys)?, |(name, consumer)| {
        let fields = [
            ("name", keys.bulk(name)?),
            ("seen-time", Reply::Integer(consumer.seen)),
            ("active-time", Reply::Integer(consumer.active.unwrap_or(-1))),
            ("pel-count", pending_count(keys, group, Some(name))?),
            ("pending", pending(keys, group, Some(name), count)?),
        ];
        map(keys, fields)
    })?;
    let fields = [
        ("name", Reply::Bulk(group.name.clone())),
        ("last-delivered-id", group.last.reply()),
        ("entries-read", integer_or_null(group.read)),
        ("lag", integer_or_null(group.lag(stream))),
        ("pel-count", pending_count(keys, group, None)?),
        ("pending", pending(keys, group, None, count)?),
        ("consumers", consumers),
    ];
    map(keys, fields)
}

fn pending_count(keys: &Keyspace<'_>, group: &Group, consumer: Option<&[u8]>) -> Result {
    Ok(Reply::count(group.pending_ids(keys, consumer, Id::ALL)?.len()))
}

/// The first pending entries of a consumer, or those of the group with their consumers.
fn pending(keys: &Keyspace<'_>, group: &Group, consumer: Option<&[u8]>, count: usize) -> Result {
    list(group.pending_ids(keys, consumer, Id::ALL)?.take(count), |id| {
        let mut items = vec![keys.bulk(id.text().as_bytes())?];
        if let Some(pending) = group.pending(keys, id)? {
            if consumer.is_none() {
                items.push(keys.bulk(pending.consumer)?);
            }
            items.extend([pending.time, pending.deliveries].map(Reply::Integer));
        }
        Ok(Reply::Array(items))
    })
}
