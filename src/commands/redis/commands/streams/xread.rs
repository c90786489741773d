//! `XREAD` and `XREADGROUP`.
//!
//! With `BLOCK`, a request that finds no entries blocks its client. When one of its keys changes,
//! the gate sends the command in [`WaitCondition::retry_command`]: the same request, with `$` and
//! `+` replaced by the ids that they resolved to.

use std::time::Duration;

use bytes::Bytes;
use raft_state::kv::MapKind;

use super::count_to_limit;
use super::group::{ConsumerActivity, ConsumerGroup, OwnerFilter, no_such_key_or_group_error};
use super::id::StreamId;
use super::layout::PendingEntry;
use super::stream::{StreamHandle, charged_id_reply, entries_reply, entry_reply};
use crate::redis::commands::arguments::{
    consume_option_with_value, consume_option_with_values, read_integer_or,
};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::{ArgError, Args, BlockingOptions, Database, Reply, WaitCondition};

pub(in crate::redis::commands) const XREAD: &str = "xread";
pub(in crate::redis::commands) const XREADGROUP: &str = "xreadgroup";

/// An internal option that appears only in [`WaitCondition::retry_command`]. Every write to a key
/// wakes the clients that are blocked on it, so a retry that finds nothing must block again without
/// writing.
const RETRIED_OPTION: &str = "RETRIED";

/// When a consumer blocks, its seen time is updated only if it is at least this old, since that
/// write wakes all other consumers.
const SEEN_TIME_PRECISION_MS: i64 = 10_000;

/// Without `COUNT`, `XREADGROUP` delivers at most this many new entries per stream, and roughly
/// `DEFAULT_DELIVERY_BYTES` at most. Delivering a long backlog at once wouldn't fit in one log
/// entry, so the backlog could never be read.
const DEFAULT_DELIVERY_ENTRIES: usize = 10_000;
const DEFAULT_DELIVERY_BYTES: usize = 4 << 20;

/// Without `COUNT`, delivery also stops once the entries use more than (free memory / this
/// divisor). Recording them as pending needs about as much again.
const DEFAULT_DELIVERY_MEMORY_DIVISOR: usize = 4;

/// The arguments of the `GROUP` option.
struct GroupOption {
    group: Bytes,
    consumer: Bytes,
}

#[derive(Default)]
struct XreadRequest<'a> {
    command: &'static str,
    /// The options and the keys, which a retry repeats.
    args_before_ids: &'a [Bytes],
    /// The key names as the client sent them. `ids` has one id per key.
    key_names: &'a [Bytes],
    ids: &'a [Bytes],
    /// The maximum number of entries per stream. 0 or less is the same as omitting `COUNT`.
    count: i64,
    /// `BLOCK`: 0 blocks indefinitely. Without the option, the request doesn't block.
    block_ms: Option<u64>,
    group: Option<GroupOption>,
    /// `NOACK`: delivered entries don't become pending.
    no_ack: bool,
    /// Whether the request has [`RETRIED_OPTION`], meaning that its client was blocked and has been
    /// woken.
    is_retry: bool,
}

impl<'a> XreadRequest<'a> {
    fn parse(args: &mut Args<'a>, command: &'static str, now_ms: i64) -> Result<XreadRequest<'a>> {
        let all_args = args.remaining();
        let mut request = XreadRequest { command, ..XreadRequest::default() };
        request.is_retry = args.consume_option(RETRIED_OPTION);
        while !consume_option_with_value(args, "STREAMS") {
            if consume_option_with_value(args, "BLOCK") {
                request.block_ms = Some(read_block_timeout(args, now_ms)?);
            } else if consume_option_with_value(args, "COUNT") {
                request.count = args.next_integer()?;
            } else if consume_option_with_values(args, "GROUP", 2) {
                request.require_xreadgroup("GROUP")?;
                request.group = Some(GroupOption { group: args.next()?, consumer: args.next()? });
            } else if args.consume_option("NOACK") {
                request.require_xreadgroup("NOACK")?;
                request.no_ack = true;
            } else {
                return Err(ArgError::Syntax.into());
            }
        }
        if !args.len().is_multiple_of(2) {
            let new_entries_id = if command == XREADGROUP { '>' } else { '$' };
            return Err(CommandError::generic(format_args!(
                "Unbalanced '{command}' list of streams: for each stream key an ID or \
                 '{new_entries_id}' must be specified."
            )));
        }
        let (key_names, ids) = args.remaining().split_at(args.len() / 2);
        let args_before_ids = &all_args[..all_args.len() - ids.len()];
        Ok(XreadRequest { args_before_ids, key_names, ids, ..request })
    }

    fn require_xreadgroup(&self, option: &str) -> Result<()> {
        if self.command == XREADGROUP {
            return Ok(());
        }
        Err(CommandError::generic(format_args!(
            "The {option} option is only supported by XREADGROUP. You called XREAD instead."
        )))
    }

    /// Replies with `results`, which are pairs of a key and its entries. If there are none, a
    /// blocking request blocks its client and is later retried with `retry_ids`.
    fn reply_or_block(
        &self,
        keyspace: &Keyspace<'_>,
        results: Vec<(Reply, Reply)>,
        retry_ids: impl Iterator<Item = Bytes>,
    ) -> Result {
        if !results.is_empty() {
            return Ok(Reply::Groups(results));
        }
        let Some(timeout_ms) = self.block_ms else { return Ok(Reply::NullArray) };
        // Only the first attempt rewrites the command. A retry leaves `retry_command` empty, so the
        // gate resends the same command.
        let mut retry_command = Vec::new();
        if !self.is_retry {
            retry_command.extend([self.command, RETRIED_OPTION].map(Bytes::from));
            retry_command.extend_from_slice(self.args_before_ids);
            retry_command.extend(retry_ids);
        }
        let timeout = block_timeout(timeout_ms);
        let keys =
            Args::with_unchecked_keys(self.key_names, keyspace.database).take_remaining_keys()?;
        keyspace.block_client(
            WaitCondition { kind: MapKind::Stream, keys, timeout, retry_command },
            Reply::NullArray,
        )
    }
}

/// Returns `None` if `args` are malformed, or have no `BLOCK`.
pub(in crate::redis::commands) fn xread_blocking_options(
    args: &[Bytes],
    command: &'static str,
) -> Option<BlockingOptions> {
    let request =
        XreadRequest::parse(&mut Args::new(args, Database::default()), command, 0).ok()?;
    let timeout = block_timeout(request.block_ms?);
    Some(BlockingOptions { timeout, group: request.group.map(|option| option.group) })
}

fn block_timeout(timeout_ms: u64) -> Option<Duration> {
    (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms))
}

fn read_block_timeout(args: &mut Args<'_>, now_ms: i64) -> Result<u64> {
    let timeout_ms = read_integer_or(args, "timeout is not an integer or out of range")?;
    if timeout_ms < 0 {
        return Err(CommandError::generic("timeout is negative"));
    }
    // Redis adds the timeout to its clock.
    if timeout_ms > i64::MAX - now_ms {
        return Err(CommandError::generic("timeout is out of range"));
    }
    Ok(timeout_ms.cast_unsigned())
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
pub(super) fn xread(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let request = XreadRequest::parse(args, XREAD, keyspace.batch.wall_clock_ms)?;
    let mut results = Vec::new();
    let mut resolved_ids = Vec::new();
    for (key_name, id_arg) in request.key_names.iter().zip(request.ids) {
        let key = keyspace.database.to_store_key_unchecked(key_name);
        let stream = match StreamHandle::open(keyspace, key) {
            // The key changed type while the client was blocked. It may become a stream again.
            Err(CommandError::Redis(_)) if request.is_retry => continue,
            result => result?,
        };
        let after_id = resolve_xread_id(keyspace, &stream, id_arg)?;
        let entries =
            stream.entries(keyspace, after_id.range_after())?.take(count_to_limit(request.count));
        if entries.len() > 0 {
            results.push((keyspace.bulk_reply(key_name)?, entries_reply(keyspace, entries)?));
        }
        resolved_ids.push(after_id);
    }
    let retry_ids = resolved_ids.into_iter().map(|id| id.to_string().into());
    request.reply_or_block(keyspace, results, retry_ids)
}

/// Returns the id after which `XREAD` reads. `$` selects only future entries, and `+` also selects
/// the newest existing entry.
fn resolve_xread_id(
    keyspace: &Keyspace<'_>,
    stream: &StreamHandle,
    arg: &[u8],
) -> Result<StreamId> {
    match arg {
        b"$" => Ok(stream.meta.last_id),
        b"+" => {
            let before_newest = stream.newest_id(keyspace)?.and_then(StreamId::previous);
            Ok(before_newest.unwrap_or(stream.meta.last_id))
        }
        b">" => Err(CommandError::generic(
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => StreamId::parse(arg),
    }
}

/// The entries of a stream that `XREADGROUP` requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntrySelector {
    /// `>`: the entries that the group hasn't delivered yet.
    New,
    /// The consumer's own pending entries after this id.
    PendingAfter(StreamId),
}

impl EntrySelector {
    fn parse(arg: &[u8]) -> Result<EntrySelector> {
        match arg {
            b">" => Ok(EntrySelector::New),
            b"$" => Err(CommandError::generic(
                "The $ ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The $ ID would just return an empty result set.",
            )),
            _ => match StreamId::parse(arg)? {
                // Redis treats the maximum id as an alias for `>`.
                StreamId::MAX => Ok(EntrySelector::New),
                id => Ok(EntrySelector::PendingAfter(id)),
            },
        }
    }
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key
/// ...] id [id ...]`
pub(super) fn xreadgroup(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let request = XreadRequest::parse(args, XREADGROUP, keyspace.batch.wall_clock_ms)?;
    let Some(group_option) = &request.group else {
        return Err(CommandError::generic("Missing GROUP option for XREADGROUP"));
    };
    // Validate everything first, so that an error changes nothing.
    let mut selectors = Vec::new();
    for (key_name, id_arg) in request.key_names.iter().zip(request.ids) {
        GroupReader::open(keyspace, key_name, group_option, &request)?;
        selectors.push(EntrySelector::parse(id_arg)?);
    }
    let mut results = Vec::new();
    for (key_name, selector) in request.key_names.iter().zip(selectors) {
        // Reopen the stream, since a request may list the same key twice.
        let mut reader = GroupReader::open(keyspace, key_name, group_option, &request)?;
        if let Some(entries) = reader.read(keyspace, selector)? {
            results.push((keyspace.bulk_reply(key_name)?, Reply::Array(entries)));
        }
    }
    request.reply_or_block(keyspace, results, request.ids.iter().cloned())
}

/// Runs `XREADGROUP` on one stream.
struct GroupReader<'a> {
    stream: StreamHandle,
    group: ConsumerGroup,
    consumer: &'a [u8],
    request: &'a XreadRequest<'a>,
}

impl<'a> GroupReader<'a> {
    fn open(
        keyspace: &Keyspace<'_>,
        key_name: &Bytes,
        group_option: &'a GroupOption,
        request: &'a XreadRequest<'a>,
    ) -> Result<GroupReader<'a>> {
        let stream =
            StreamHandle::open(keyspace, keyspace.database.to_store_key_unchecked(key_name))?;
        let Some(group) = ConsumerGroup::find(keyspace, &stream, &group_option.group)? else {
            return Err(no_such_key_or_group_error(
                key_name,
                &group_option.group,
                " in XREADGROUP with GROUP option",
            ));
        };
        Ok(GroupReader { stream, group, consumer: &group_option.consumer, request })
    }

    /// Delivers the selected entries. Returns `None` if the reply should omit this stream.
    fn read(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        selector: EntrySelector,
    ) -> Result<Option<Vec<Reply>>> {
        if let EntrySelector::PendingAfter(id) = selector {
            let entries = self.redeliver(keyspace, id)?;
            self.group.touch_consumer(keyspace, self.consumer, ConsumerActivity::Polled)?;
            return Ok(Some(entries));
        }
        let entries = self.deliver_new(keyspace)?;
        if entries.is_empty() {
            self.record_empty_read(keyspace)?;
            return Ok(None);
        }
        let activity =
            if self.request.no_ack { ConsumerActivity::Polled } else { ConsumerActivity::Received };
        self.group.touch_consumer(keyspace, self.consumer, activity)?;
        Ok(Some(entries))
    }

    /// Updates the consumer's seen time after a read that found nothing, unless that would
    /// needlessly wake blocked clients.
    fn record_empty_read(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        if self.request.is_retry {
            return Ok(());
        }
        let cutoff = keyspace.batch.wall_clock_ms - SEEN_TIME_PRECISION_MS;
        let consumer = self.group.consumer(keyspace, self.consumer)?;
        let was_seen_recently = consumer.is_some_and(|consumer| consumer.seen_at > cutoff);
        if self.request.block_ms.is_some() && was_seen_recently {
            return Ok(());
        }
        self.group.touch_consumer(keyspace, self.consumer, ConsumerActivity::Polled)
    }

    /// Delivers the entries that the group hasn't delivered yet.
    fn deliver_new(&mut self, keyspace: &mut Keyspace<'_>) -> Result<Vec<Reply>> {
        let has_count = self.request.count > 0;
        let count =
            if has_count { count_to_limit(self.request.count) } else { DEFAULT_DELIVERY_ENTRIES };
        let new_ids = self.group.progress.last_delivered_id.range_after();
        let mut replies = Vec::new();
        let mut delivered_ids = Vec::new();
        let mut delivered_bytes = 0;
        let free_memory = keyspace.free_memory();
        let min_free_memory = free_memory - free_memory / DEFAULT_DELIVERY_MEMORY_DIVISOR;
        for entry in self.stream.entries(keyspace, new_ids)?.take(count) {
            replies.push(entry_reply(keyspace, entry)?);
            delivered_ids.push(entry.id);
            self.group.progress.advance(&self.stream, entry.id);
            delivered_bytes += entry.body.len();
            let reached_limit = delivered_bytes >= DEFAULT_DELIVERY_BYTES
                || keyspace.free_memory() < min_free_memory;
            if !has_count && reached_limit {
                break;
            }
        }
        if !self.request.no_ack {
            let pending = PendingEntry {
                delivered_at: keyspace.batch.wall_clock_ms,
                delivery_count: 1,
                consumer: self.consumer,
            };
            for id in delivered_ids {
                self.group.set_pending(keyspace, id, &pending)?;
            }
        }
        self.group.save(keyspace)?;
        Ok(replies)
    }

    /// Redelivers the consumer's pending entries after `after_id`.
    fn redeliver(&self, keyspace: &mut Keyspace<'_>, after_id: StreamId) -> Result<Vec<Reply>> {
        let ids = self.group.pending_ids(
            keyspace,
            OwnerFilter::Consumer(self.consumer),
            after_id.range_after(),
        )?;
        let ids = ids.take(count_to_limit(self.request.count));
        keyspace.charge_steps(ids.len())?;
        keyspace.reserve_items(ids.len())?;
        let ids: Vec<StreamId> = ids.collect();
        let mut replies = Vec::new();
        for id in ids {
            let Some(entry) = self.stream.entry(keyspace, id)? else {
                // The entry has been deleted, but stays pending until it is acknowledged.
                replies.push(Reply::Array(vec![charged_id_reply(keyspace, id)?, Reply::NullArray]));
                continue;
            };
            replies.push(entry_reply(keyspace, entry)?);
            let previous_count =
                self.group.pending_entry(keyspace, id)?.map_or(0, |old| old.delivery_count);
            let pending = PendingEntry {
                delivered_at: keyspace.batch.wall_clock_ms,
                delivery_count: previous_count.saturating_add(1),
                consumer: self.consumer,
            };
            self.group.set_pending(keyspace, id, &pending)?;
        }
        Ok(replies)
    }
}
