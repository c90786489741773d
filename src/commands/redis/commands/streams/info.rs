//! `XINFO`, which describes a stream, its groups, or the consumers of a group.

use super::count_or_all;
use super::group::{Group, Owner, idle_milliseconds, no_such_group};
use super::id::Id;
use super::layout::StreamEntry;
use super::stream::{Stream, charged_id_reply, entries_reply, entry_reply};
use super::subcommand::{Spec, Subcommand};
use super::trim::NODE_ENTRIES;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Reply, Words};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Consumers,
    Groups,
    Stream,
    Help,
}

const SUBCOMMANDS: &[Spec<Action>] = &[
    Spec {
        action: Action::Consumers,
        name: "consumers",
        arity: 4,
        usage: "<key> <group>",
        summary: "Describe the consumers of a group.",
    },
    Spec {
        action: Action::Groups,
        name: "groups",
        arity: 3,
        usage: "<key>",
        summary: "Describe the groups of a stream.",
    },
    Spec {
        action: Action::Stream,
        name: "stream",
        arity: -3,
        usage: "<key> [FULL [COUNT <count>]]",
        summary: "Describe a stream.",
    },
    Spec { action: Action::Help, name: "help", arity: 2, usage: "", summary: "Print this help." },
];

/// How many items of each list `FULL` shows without a `COUNT`.
const DEFAULT_FULL_COUNT: usize = 10;

/// Shown in the place of a time for a consumer that has never got an entry.
const NEVER_ACTIVE: i64 = -1;

/// `XINFO STREAM|GROUPS|CONSUMERS key [argument ...]`
pub(super) fn xinfo(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let subcommand = Subcommand::parse(words, "xinfo", SUBCOMMANDS)?;
    if subcommand.action == Action::Help {
        return Ok(subcommand.help());
    }
    let stream = Stream::open(keyspace, words.key()?)?;
    if !stream.exists {
        return Err(Stop::error("no such key"));
    }
    match subcommand.action {
        Action::Groups => describe_groups(keyspace, &stream),
        Action::Consumers => {
            let name = words.next()?;
            match Group::find(keyspace, &stream, &name)? {
                Some(group) => describe_consumers(keyspace, &group),
                None => Err(no_such_group(keyspace, &stream, &name)),
            }
        }
        Action::Stream if words.is_empty() => describe_stream(keyspace, &stream),
        Action::Stream => {
            let count = parse_full(words, &subcommand)?;
            describe_stream_fully(keyspace, &stream, count)
        }
        Action::Help => unreachable!("it was answered above"),
    }
}

/// Parses `FULL [COUNT count]`, and returns how many items each list shows.
fn parse_full(words: &mut Words<'_>, subcommand: &Subcommand<Action>) -> Result<usize> {
    if !words.takes("FULL") {
        return Err(subcommand.syntax_error());
    }
    if words.is_empty() {
        return Ok(DEFAULT_FULL_COUNT);
    }
    if words.len() != 2 || !words.takes("COUNT") {
        return Err(subcommand.syntax_error());
    }
    let count = words.integer()?;
    Ok(if count < 0 { DEFAULT_FULL_COUNT } else { count_or_all(count) })
}

/// A map whose names are charged to the budget for replies, since a reply may have millions of such
/// maps.
fn charged_map<const N: usize>(keyspace: &Keyspace<'_>, fields: [(&str, Reply); N]) -> Result {
    let mut pairs = Vec::with_capacity(N);
    for (name, value) in fields {
        pairs.push((keyspace.bulk(name.as_bytes())?, value));
    }
    Ok(Reply::Map(pairs))
}

fn integer_or_null(number: Option<i64>) -> Reply {
    number.map_or(Reply::Null, Reply::Integer)
}

fn entry_or_null(keyspace: &Keyspace<'_>, entry: Option<StreamEntry<'_>>) -> Result {
    entry.map_or(Ok(Reply::Null), |entry| entry_reply(keyspace, entry))
}

/// What both forms of `XINFO STREAM` begin with.
fn counters(stream: &Stream) -> Vec<(&'static str, Reply)> {
    // There is no radix tree here, but clients expect its numbers.
    let nodes = stream.len.div_ceil(NODE_ENTRIES);
    vec![
        ("length", Reply::count(stream.len)),
        ("radix-tree-keys", Reply::count(nodes)),
        ("radix-tree-nodes", Reply::count(nodes + 1)),
        ("last-generated-id", stream.head.last_id.reply()),
        ("max-deleted-entry-id", stream.head.max_deleted_id.reply()),
        ("entries-added", Reply::Integer(stream.head.entries_added)),
        ("recorded-first-entry-id", stream.first_id.reply()),
    ]
}

/// `XINFO STREAM key`
fn describe_stream(keyspace: &Keyspace<'_>, stream: &Stream) -> Result {
    let mut fields = counters(stream);
    fields.push(("groups", Reply::count(Group::all(keyspace, stream)?.len())));
    let first_entry = stream.entries(keyspace, Id::ALL)?.next();
    fields.push(("first-entry", entry_or_null(keyspace, first_entry)?));
    let last_entry = stream.entries(keyspace, Id::ALL)?.next_back();
    fields.push(("last-entry", entry_or_null(keyspace, last_entry)?));
    Ok(Reply::map(fields))
}

/// `XINFO GROUPS key`
fn describe_groups(keyspace: &Keyspace<'_>, stream: &Stream) -> Result {
    let mut groups = Vec::new();
    for group in Group::all(keyspace, stream)? {
        let group = group?;
        let fields = [
            ("name", Reply::Bulk(group.name.clone())),
            ("consumers", Reply::count(group.consumers(keyspace)?.len())),
            ("pending", Reply::count(group.pending_count(keyspace, Owner::Any)?)),
            ("last-delivered-id", group.progress.last_delivered_id.reply()),
            ("entries-read", integer_or_null(group.progress.entries_read)),
            ("lag", integer_or_null(group.progress.lag(stream))),
        ];
        groups.push(charged_map(keyspace, fields)?);
    }
    Ok(Reply::Array(groups))
}

/// `XINFO CONSUMERS key group`
fn describe_consumers(keyspace: &Keyspace<'_>, group: &Group) -> Result {
    let mut consumers = Vec::new();
    for (name, consumer) in group.consumers(keyspace)? {
        let inactive = consumer.active_at.map(|time| idle_milliseconds(keyspace, time));
        let fields = [
            ("name", keyspace.bulk(name)?),
            ("pending", Reply::count(group.pending_count(keyspace, Owner::Consumer(name))?)),
            ("idle", Reply::Integer(idle_milliseconds(keyspace, consumer.seen_at))),
            ("inactive", Reply::Integer(inactive.unwrap_or(NEVER_ACTIVE))),
        ];
        consumers.push(charged_map(keyspace, fields)?);
    }
    Ok(Reply::Array(consumers))
}

/// `XINFO STREAM key FULL`. Each list of entries or pending entries has at most `count` items.
fn describe_stream_fully(keyspace: &Keyspace<'_>, stream: &Stream, count: usize) -> Result {
    let mut fields = counters(stream);
    let entries = stream.entries(keyspace, Id::ALL)?.take(count);
    fields.push(("entries", entries_reply(keyspace, entries)?));
    let mut groups = Vec::new();
    for group in Group::all(keyspace, stream)? {
        groups.push(describe_group_fully(keyspace, stream, &group?, count)?);
    }
    fields.push(("groups", Reply::Array(groups)));
    Ok(Reply::map(fields))
}

/// "pel" is Redis' abbreviation for the list of pending entries.
fn describe_group_fully(
    keyspace: &Keyspace<'_>,
    stream: &Stream,
    group: &Group,
    count: usize,
) -> Result {
    let mut consumers = Vec::new();
    for (name, consumer) in group.consumers(keyspace)? {
        let owner = Owner::Consumer(name);
        let fields = [
            ("name", keyspace.bulk(name)?),
            ("seen-time", Reply::Integer(consumer.seen_at)),
            ("active-time", Reply::Integer(consumer.active_at.unwrap_or(NEVER_ACTIVE))),
            ("pel-count", Reply::count(group.pending_count(keyspace, owner)?)),
            ("pending", list_pending(keyspace, group, owner, count)?),
        ];
        consumers.push(charged_map(keyspace, fields)?);
    }
    let fields = [
        ("name", Reply::Bulk(group.name.clone())),
        ("last-delivered-id", group.progress.last_delivered_id.reply()),
        ("entries-read", integer_or_null(group.progress.entries_read)),
        ("lag", integer_or_null(group.progress.lag(stream))),
        ("pel-count", Reply::count(group.pending_count(keyspace, Owner::Any)?)),
        ("pending", list_pending(keyspace, group, Owner::Any, count)?),
        ("consumers", Reply::Array(consumers)),
    ];
    charged_map(keyspace, fields)
}

/// The first pending entries, each as `[id, consumer, time, deliveries]`. A consumer's own list
/// omits its name.
fn list_pending(keyspace: &Keyspace<'_>, group: &Group, owner: Owner<'_>, count: usize) -> Result {
    let mut list = Vec::new();
    for id in group.pending_ids(keyspace, owner, Id::ALL)?.take(count) {
        // This is for the two numbers.
        keyspace.reserve_items(2)?;
        let mut items = vec![charged_id_reply(keyspace, id)?];
        if let Some(pending) = group.pending(keyspace, id)? {
            if matches!(owner, Owner::Any) {
                items.push(keyspace.bulk(pending.consumer)?);
            }
            items.push(Reply::Integer(pending.delivered_at));
            items.push(Reply::Integer(pending.deliveries));
        }
        list.push(Reply::Array(items));
    }
    Ok(Reply::Array(list))
}
