//! `XINFO`, which describes a stream, its groups, or the consumers of a group.

use super::count_to_limit;
use super::group::{ConsumerGroup, OwnerFilter, elapsed_ms, no_such_group_error};
use super::id::StreamId;
use super::layout::StreamEntry;
use super::stream::{StreamHandle, charged_id_reply, entries_reply, entry_reply};
use super::subcommand::{Subcommand, SubcommandSpec};
use super::trim::ENTRIES_PER_RADIX_NODE;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::{Args, Reply};

#[derive(Clone, Copy, PartialEq, Eq)]
enum XinfoAction {
    Consumers,
    Groups,
    Stream,
    Help,
}

/// An arity includes `XINFO` and the subcommand's name. As in Redis, `-n` means at least `n`
/// arguments.
const SUBCOMMANDS: &[SubcommandSpec<XinfoAction>] = &[
    SubcommandSpec {
        action: XinfoAction::Consumers,
        name: "consumers",
        arity: 4,
        usage: "<key> <group>",
        summary: "Describe the consumers of a group.",
    },
    SubcommandSpec {
        action: XinfoAction::Groups,
        name: "groups",
        arity: 3,
        usage: "<key>",
        summary: "Describe the groups of a stream.",
    },
    SubcommandSpec {
        action: XinfoAction::Stream,
        name: "stream",
        arity: -3,
        usage: "<key> [FULL [COUNT <count>]]",
        summary: "Describe a stream.",
    },
    SubcommandSpec {
        action: XinfoAction::Help,
        name: "help",
        arity: 2,
        usage: "",
        summary: "Print this help.",
    },
];

/// The number of items per list that `FULL` returns if `COUNT` is not given.
const DEFAULT_FULL_COUNT: usize = 10;

/// Reported instead of a time for a consumer that has never received an entry.
const NEVER_ACTIVE: i64 = -1;

/// `XINFO STREAM|GROUPS|CONSUMERS key [argument ...]`
pub(super) fn xinfo(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let subcommand = Subcommand::parse(args, "xinfo", SUBCOMMANDS)?;
    if subcommand.action == XinfoAction::Help {
        return Ok(subcommand.help_reply());
    }
    let stream = StreamHandle::open(keyspace, args.next_key()?)?;
    if !stream.exists {
        return Err(CommandError::generic("no such key"));
    }
    match subcommand.action {
        XinfoAction::Groups => describe_groups(keyspace, &stream),
        XinfoAction::Consumers => {
            let name = args.next()?;
            match ConsumerGroup::find(keyspace, &stream, &name)? {
                Some(group) => describe_consumers(keyspace, &group),
                None => Err(no_such_group_error(keyspace, &stream, &name)),
            }
        }
        XinfoAction::Stream if args.is_empty() => describe_stream(keyspace, &stream),
        XinfoAction::Stream => {
            let count = parse_full_option(args, &subcommand)?;
            describe_stream_full(keyspace, &stream, count)
        }
        XinfoAction::Help => unreachable!("HELP is handled above"),
    }
}

/// Parses `FULL [COUNT count]`, and returns the maximum number of items per list.
fn parse_full_option(args: &mut Args<'_>, subcommand: &Subcommand<XinfoAction>) -> Result<usize> {
    if !args.consume_option("FULL") {
        return Err(subcommand.syntax_error());
    }
    if args.is_empty() {
        return Ok(DEFAULT_FULL_COUNT);
    }
    if args.len() != 2 || !args.consume_option("COUNT") {
        return Err(subcommand.syntax_error());
    }
    let count = args.next_integer()?;
    Ok(if count < 0 { DEFAULT_FULL_COUNT } else { count_to_limit(count) })
}

/// Builds a map reply and charges its keys to the reply's memory budget, since one reply may
/// contain millions of such maps.
fn charged_map_reply<const N: usize>(
    keyspace: &Keyspace<'_>,
    fields: [(&str, Reply); N],
) -> Result {
    let mut pairs = Vec::with_capacity(N);
    for (name, value) in fields {
        pairs.push((keyspace.bulk_reply(name.as_bytes())?, value));
    }
    Ok(Reply::Map(pairs))
}

fn integer_or_null(number: Option<i64>) -> Reply {
    number.map_or(Reply::Null, Reply::Integer)
}

fn entry_or_null(keyspace: &Keyspace<'_>, entry: Option<StreamEntry<'_>>) -> Result {
    entry.map_or(Ok(Reply::Null), |entry| entry_reply(keyspace, entry))
}

/// Returns the fields with which both forms of `XINFO STREAM` start.
fn common_stream_fields(stream: &StreamHandle) -> Vec<(&'static str, Reply)> {
    // There is no radix tree here, but clients expect its statistics.
    let node_count = stream.len.div_ceil(ENTRIES_PER_RADIX_NODE);
    vec![
        ("length", Reply::count(stream.len)),
        ("radix-tree-keys", Reply::count(node_count)),
        ("radix-tree-nodes", Reply::count(node_count + 1)),
        ("last-generated-id", stream.meta.last_id.to_reply()),
        ("max-deleted-entry-id", stream.meta.max_deleted_id.to_reply()),
        ("entries-added", Reply::Integer(stream.meta.entries_added)),
        ("recorded-first-entry-id", stream.first_id.to_reply()),
    ]
}

/// `XINFO STREAM key`
fn describe_stream(keyspace: &Keyspace<'_>, stream: &StreamHandle) -> Result {
    let mut fields = common_stream_fields(stream);
    fields.push(("groups", Reply::count(ConsumerGroup::list(keyspace, stream)?.len())));
    let first_entry = stream.entries(keyspace, StreamId::ALL)?.next();
    fields.push(("first-entry", entry_or_null(keyspace, first_entry)?));
    let last_entry = stream.entries(keyspace, StreamId::ALL)?.next_back();
    fields.push(("last-entry", entry_or_null(keyspace, last_entry)?));
    Ok(Reply::map(fields))
}

/// `XINFO GROUPS key`
fn describe_groups(keyspace: &Keyspace<'_>, stream: &StreamHandle) -> Result {
    let mut groups = Vec::new();
    for group in ConsumerGroup::list(keyspace, stream)? {
        let group = group?;
        let fields = [
            ("name", Reply::Bulk(group.name.clone())),
            ("consumers", Reply::count(group.consumers(keyspace)?.len())),
            ("pending", Reply::count(group.pending_count(keyspace, OwnerFilter::Any)?)),
            ("last-delivered-id", group.progress.last_delivered_id.to_reply()),
            ("entries-read", integer_or_null(group.progress.entries_read)),
            ("lag", integer_or_null(group.progress.lag(stream))),
        ];
        groups.push(charged_map_reply(keyspace, fields)?);
    }
    Ok(Reply::Array(groups))
}

/// `XINFO CONSUMERS key group`
fn describe_consumers(keyspace: &Keyspace<'_>, group: &ConsumerGroup) -> Result {
    let mut consumers = Vec::new();
    for (name, consumer) in group.consumers(keyspace)? {
        let inactive_ms = consumer.active_at.map(|time| elapsed_ms(keyspace, time));
        let fields = [
            ("name", keyspace.bulk_reply(name)?),
            ("pending", Reply::count(group.pending_count(keyspace, OwnerFilter::Consumer(name))?)),
            ("idle", Reply::Integer(elapsed_ms(keyspace, consumer.seen_at))),
            ("inactive", Reply::Integer(inactive_ms.unwrap_or(NEVER_ACTIVE))),
        ];
        consumers.push(charged_map_reply(keyspace, fields)?);
    }
    Ok(Reply::Array(consumers))
}

/// `XINFO STREAM key FULL`. Each list of entries or pending entries has at most `count` items.
fn describe_stream_full(keyspace: &Keyspace<'_>, stream: &StreamHandle, count: usize) -> Result {
    let mut fields = common_stream_fields(stream);
    let entries = stream.entries(keyspace, StreamId::ALL)?.take(count);
    fields.push(("entries", entries_reply(keyspace, entries)?));
    let mut groups = Vec::new();
    for group in ConsumerGroup::list(keyspace, stream)? {
        groups.push(describe_group_full(keyspace, stream, &group?, count)?);
    }
    fields.push(("groups", Reply::Array(groups)));
    Ok(Reply::map(fields))
}

/// Describes a group for `XINFO STREAM key FULL`. "pel" is Redis' abbreviation for "pending entries
/// list".
fn describe_group_full(
    keyspace: &Keyspace<'_>,
    stream: &StreamHandle,
    group: &ConsumerGroup,
    count: usize,
) -> Result {
    let mut consumers = Vec::new();
    for (name, consumer) in group.consumers(keyspace)? {
        let owner = OwnerFilter::Consumer(name);
        let fields = [
            ("name", keyspace.bulk_reply(name)?),
            ("seen-time", Reply::Integer(consumer.seen_at)),
            ("active-time", Reply::Integer(consumer.active_at.unwrap_or(NEVER_ACTIVE))),
            ("pel-count", Reply::count(group.pending_count(keyspace, owner)?)),
            ("pending", list_pending(keyspace, group, owner, count)?),
        ];
        consumers.push(charged_map_reply(keyspace, fields)?);
    }
    let fields = [
        ("name", Reply::Bulk(group.name.clone())),
        ("last-delivered-id", group.progress.last_delivered_id.to_reply()),
        ("entries-read", integer_or_null(group.progress.entries_read)),
        ("lag", integer_or_null(group.progress.lag(stream))),
        ("pel-count", Reply::count(group.pending_count(keyspace, OwnerFilter::Any)?)),
        ("pending", list_pending(keyspace, group, OwnerFilter::Any, count)?),
        ("consumers", Reply::Array(consumers)),
    ];
    charged_map_reply(keyspace, fields)
}

/// Lists the first `count` pending entries, each as
/// `[id, consumer, delivery time, delivery count]`. The list for a single consumer omits the
/// consumer name.
fn list_pending(
    keyspace: &Keyspace<'_>,
    group: &ConsumerGroup,
    owner: OwnerFilter<'_>,
    count: usize,
) -> Result {
    let mut replies = Vec::new();
    for id in group.pending_ids(keyspace, owner, StreamId::ALL)?.take(count) {
        // Reserve memory for the two integers.
        keyspace.reserve_items(2)?;
        let mut items = vec![charged_id_reply(keyspace, id)?];
        if let Some(pending) = group.pending_entry(keyspace, id)? {
            if matches!(owner, OwnerFilter::Any) {
                items.push(keyspace.bulk_reply(pending.consumer)?);
            }
            items.push(Reply::Integer(pending.delivered_at));
            items.push(Reply::Integer(pending.delivery_count));
        }
        replies.push(Reply::Array(items));
    }
    Ok(Reply::Array(replies))
}
