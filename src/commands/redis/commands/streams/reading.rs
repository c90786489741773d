//! `XREAD` and `XREADGROUP`.
//!
//! With `BLOCK`, a request that finds nothing lets its client wait. When one of its keys changes,
//! the gate sends the command in [`Wait::retry`]: the same request, with `$` and `+` replaced by
//! the ids that they stood for.

use std::time::Duration;

use bytes::Bytes;
use raft_state::kv::MapKind;

use super::count_or_all;
use super::group::{Activity, Group, Owner, no_such_key_or_group};
use super::id::Id;
use super::layout::Pending;
use super::stream::{Stream, charged_id_reply, entries_reply, entry_reply};
use crate::redis::commands::arguments::{read_integer_or, takes_with_value, takes_with_values};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Wait, Words};

const XREAD: &str = "xread";
const XREADGROUP: &str = "xreadgroup";

/// An option that only [`Wait::retry`] has. Every change of a key wakes the clients that wait for it, so
/// a retry that finds nothing must go on waiting and change nothing.
const RETRIED: &str = "RETRIED";

/// A consumer that begins to wait is recorded as seen only if the last record is at least this old,
/// since that change wakes all other consumers.
const SEEN_PRECISION_MILLISECONDS: i64 = 10_000;

/// Without a `COUNT`, `XREADGROUP` delivers at most this many new entries of a stream, with about
/// this many bytes. A long backlog wouldn't fit into an entry of the log, and so could never be
/// read.
const DEFAULT_DELIVERY_ENTRIES: usize = 10_000;
const DEFAULT_DELIVERY_BYTES: usize = 4 << 20;

/// It also stops when the entries have taken this part of the free memory. Recording them as pending needs
/// about as much again.
const DEFAULT_DELIVERY_MEMORY_DIVISOR: usize = 4;

/// The words after `GROUP`.
struct GroupOption {
    group: Bytes,
    consumer: Bytes,
}

#[derive(Default)]
struct ReadRequest<'a> {
    command: &'static str,
    /// The options and the keys, which a retry repeats.
    words_before_ids: &'a [Bytes],
    /// The keys as the client names them, and an id for each.
    key_names: &'a [Bytes],
    ids: &'a [Bytes],
    /// The most entries of each stream. 0 or less is the same as no `COUNT`.
    count: i64,
    /// `BLOCK`: 0 waits for ever. Without the option, the request doesn't wait.
    block_milliseconds: Option<u64>,
    group: Option<GroupOption>,
    /// `NOACK`: delivered entries don't become pending.
    skips_pending: bool,
    /// Whether the request has the option [`RETRIED`]: its client has already waited, and was woken.
    is_retry: bool,
}

impl<'a> ReadRequest<'a> {
    fn parse(words: &mut Words<'a>, command: &'static str, now: i64) -> Result<ReadRequest<'a>> {
        let all_words = words.rest();
        let mut request = ReadRequest { command, ..ReadRequest::default() };
        request.is_retry = words.takes(RETRIED);
        while !takes_with_value(words, "STREAMS") {
            if takes_with_value(words, "BLOCK") {
                request.block_milliseconds = Some(read_block_time(words, now)?);
            } else if takes_with_value(words, "COUNT") {
                request.count = words.integer()?;
            } else if takes_with_values(words, "GROUP", 2) {
                request.expect_xreadgroup("GROUP")?;
                request.group = Some(GroupOption { group: words.next()?, consumer: words.next()? });
            } else if words.takes("NOACK") {
                request.expect_xreadgroup("NOACK")?;
                request.skips_pending = true;
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        if !words.len().is_multiple_of(2) {
            let id_for_new = if command == XREADGROUP { '>' } else { '$' };
            return Err(Stop::error(format_args!(
                "Unbalanced '{command}' list of streams: for each stream key an ID or '{id_for_new}' must be \
                 specified."
            )));
        }
        let (key_names, ids) = words.rest().split_at(words.len() / 2);
        let words_before_ids = &all_words[..all_words.len() - ids.len()];
        Ok(ReadRequest { words_before_ids, key_names, ids, ..request })
    }

    fn expect_xreadgroup(&self, option: &str) -> Result<()> {
        if self.command == XREADGROUP {
            return Ok(());
        }
        Err(Stop::error(format_args!(
            "The {option} option is only supported by XREADGROUP. You called XREAD instead."
        )))
    }

    /// Replies with the pairs of key and entries that were `found`. If there are none, a blocking
    /// request lets its client wait, and is retried with `retry_ids`.
    fn reply_or_wait(
        &self,
        keyspace: &Keyspace<'_>,
        found: Vec<(Reply, Reply)>,
        retry_ids: impl Iterator<Item = Bytes>,
    ) -> Result {
        if !found.is_empty() {
            return Ok(Reply::Groups(found));
        }
        let Some(milliseconds) = self.block_milliseconds else { return Ok(Reply::NullArray) };
        // Only the first attempt rewrites the command. A retry leaves it empty, so the gate sends the same again.
        let mut retry = Vec::new();
        if !self.is_retry {
            retry.extend([self.command, RETRIED].map(Bytes::from));
            retry.extend_from_slice(self.words_before_ids);
            retry.extend(retry_ids);
        }
        let timeout = (milliseconds > 0).then(|| Duration::from_millis(milliseconds));
        let keys = Words::with_any_keys(self.key_names, keyspace.database).keys()?;
        keyspace.wait(Wait { kind: MapKind::Stream, keys, timeout, retry }, Reply::NullArray)
    }
}

fn read_block_time(words: &mut Words<'_>, now: i64) -> Result<u64> {
    let milliseconds = read_integer_or(words, "timeout is not an integer or out of range")?;
    if milliseconds < 0 {
        return Err(Stop::error("timeout is negative"));
    }
    // Redis adds the timeout to its clock.
    if milliseconds > i64::MAX - now {
        return Err(Stop::error("timeout is out of range"));
    }
    Ok(milliseconds.cast_unsigned())
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
pub(super) fn xread(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = ReadRequest::parse(words, XREAD, keyspace.batch.wall)?;
    let mut found = Vec::new();
    let mut resolved_ids = Vec::new();
    for (key_name, id_word) in request.key_names.iter().zip(request.ids) {
        let key = keyspace.database.lookup_key(key_name);
        let stream = match Stream::open(keyspace, key) {
            // The key has got another type while the client waited. It may become a stream again.
            Err(Stop::Error(_)) if request.is_retry => continue,
            opened => opened?,
        };
        let after = resolve_xread_id(keyspace, &stream, id_word)?;
        let entries =
            stream.entries(keyspace, after.following())?.take(count_or_all(request.count));
        if entries.len() > 0 {
            found.push((keyspace.bulk(key_name)?, entries_reply(keyspace, entries)?));
        }
        resolved_ids.push(after);
    }
    let retry_ids = resolved_ids.into_iter().map(|id| id.text().into());
    request.reply_or_wait(keyspace, found, retry_ids)
}

/// The id after which `XREAD` reads. `$` asks only for future entries, and `+` for the newest one, too.
fn resolve_xread_id(keyspace: &Keyspace<'_>, stream: &Stream, word: &[u8]) -> Result<Id> {
    match word {
        b"$" => Ok(stream.head.last_id),
        b"+" => {
            let before_newest = stream.newest_id(keyspace)?.and_then(Id::previous);
            Ok(before_newest.unwrap_or(stream.head.last_id))
        }
        b">" => Err(Stop::error(
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => Id::parse(word),
    }
}

/// Which entries of a stream `XREADGROUP` asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    /// `>`: those that the group hasn't delivered yet.
    New,
    /// The consumer's own pending entries after this id.
    PendingAfter(Id),
}

impl Wanted {
    fn parse(word: &[u8]) -> Result<Wanted> {
        match word {
            b">" => Ok(Wanted::New),
            b"$" => Err(Stop::error(
                "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                 consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just \
                 return an empty result set.",
            )),
            _ => match Id::parse(word)? {
                // For Redis, the greatest id is another name of `>`.
                Id::MAX => Ok(Wanted::New),
                id => Ok(Wanted::PendingAfter(id)),
            },
        }
    }
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key
/// ...] id [id ...]`
pub(super) fn xreadgroup(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let request = ReadRequest::parse(words, XREADGROUP, keyspace.batch.wall)?;
    let Some(names) = &request.group else {
        return Err(Stop::error("Missing GROUP option for XREADGROUP"));
    };
    // Everything is checked first, so that an error changes nothing.
    let mut all_wanted = Vec::new();
    for (key_name, id_word) in request.key_names.iter().zip(request.ids) {
        GroupReader::open(keyspace, key_name, names, &request)?;
        all_wanted.push(Wanted::parse(id_word)?);
    }
    let mut found = Vec::new();
    for (key_name, wanted) in request.key_names.iter().zip(all_wanted) {
        // The stream is opened again, since a request may name it twice.
        let mut reader = GroupReader::open(keyspace, key_name, names, &request)?;
        if let Some(entries) = reader.read(keyspace, wanted)? {
            found.push((keyspace.bulk(key_name)?, Reply::Array(entries)));
        }
    }
    request.reply_or_wait(keyspace, found, request.ids.iter().cloned())
}

/// Runs `XREADGROUP` on one stream.
struct GroupReader<'a> {
    stream: Stream,
    group: Group,
    consumer: &'a [u8],
    request: &'a ReadRequest<'a>,
}

impl<'a> GroupReader<'a> {
    fn open(
        keyspace: &Keyspace<'_>,
        key_name: &Bytes,
        names: &'a GroupOption,
        request: &'a ReadRequest<'a>,
    ) -> Result<GroupReader<'a>> {
        let stream = Stream::open(keyspace, keyspace.database.lookup_key(key_name))?;
        let Some(group) = Group::find(keyspace, &stream, &names.group)? else {
            return Err(no_such_key_or_group(
                key_name,
                &names.group,
                " in XREADGROUP with GROUP option",
            ));
        };
        Ok(GroupReader { stream, group, consumer: &names.consumer, request })
    }

    /// Delivers entries. `None` means that the reply leaves this stream out.
    fn read(&mut self, keyspace: &mut Keyspace<'_>, wanted: Wanted) -> Result<Option<Vec<Reply>>> {
        if let Wanted::PendingAfter(id) = wanted {
            let entries = self.redeliver(keyspace, id)?;
            self.group.touch_consumer(keyspace, self.consumer, Activity::Asked)?;
            return Ok(Some(entries));
        }
        let entries = self.deliver_new(keyspace)?;
        if entries.is_empty() {
            self.record_empty_read(keyspace)?;
            return Ok(None);
        }
        let activity =
            if self.request.skips_pending { Activity::Asked } else { Activity::Received };
        self.group.touch_consumer(keyspace, self.consumer, activity)?;
        Ok(Some(entries))
    }

    /// Records that the consumer has asked in vain, unless that would needlessly wake the clients
    /// that wait.
    fn record_empty_read(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        if self.request.is_retry {
            return Ok(());
        }
        let recently = keyspace.batch.wall - SEEN_PRECISION_MILLISECONDS;
        let consumer = self.group.consumer(keyspace, self.consumer)?;
        let was_seen_recently = consumer.is_some_and(|consumer| consumer.seen_at > recently);
        if self.request.block_milliseconds.is_some() && was_seen_recently {
            return Ok(());
        }
        self.group.touch_consumer(keyspace, self.consumer, Activity::Asked)
    }

    /// Delivers the entries that the group hasn't delivered yet.
    fn deliver_new(&mut self, keyspace: &mut Keyspace<'_>) -> Result<Vec<Reply>> {
        let has_count = self.request.count > 0;
        let count =
            if has_count { count_or_all(self.request.count) } else { DEFAULT_DELIVERY_ENTRIES };
        let new_ids = self.group.progress.last_delivered_id.following();
        let mut replies = Vec::new();
        let mut delivered_ids = Vec::new();
        let mut bytes = 0;
        let free_memory = keyspace.free_memory();
        let kept_memory = free_memory - free_memory / DEFAULT_DELIVERY_MEMORY_DIVISOR;
        for entry in self.stream.entries(keyspace, new_ids)?.take(count) {
            replies.push(entry_reply(keyspace, entry)?);
            delivered_ids.push(entry.id);
            self.group.progress.advance(&self.stream, entry.id);
            bytes += entry.body.len();
            let is_enough = bytes >= DEFAULT_DELIVERY_BYTES || keyspace.free_memory() < kept_memory;
            if !has_count && is_enough {
                break;
            }
        }
        if !self.request.skips_pending {
            let pending = Pending {
                delivered_at: keyspace.batch.wall,
                deliveries: 1,
                consumer: self.consumer,
            };
            for id in delivered_ids {
                self.group.set_pending(keyspace, id, &pending)?;
            }
        }
        self.group.save(keyspace)?;
        Ok(replies)
    }

    /// Delivers the consumer's pending entries after this id again.
    fn redeliver(&self, keyspace: &mut Keyspace<'_>, after: Id) -> Result<Vec<Reply>> {
        let ids =
            self.group.pending_ids(keyspace, Owner::Consumer(self.consumer), after.following())?;
        let ids = ids.take(count_or_all(self.request.count));
        keyspace.spend(ids.len())?;
        keyspace.reserve_items(ids.len())?;
        let ids: Vec<Id> = ids.collect();
        let mut replies = Vec::new();
        for id in ids {
            let Some(entry) = self.stream.entry(keyspace, id)? else {
                // The entry has been deleted, but stays pending until it is acknowledged.
                replies.push(Reply::Array(vec![charged_id_reply(keyspace, id)?, Reply::NullArray]));
                continue;
            };
            replies.push(entry_reply(keyspace, entry)?);
            let earlier_deliveries =
                self.group.pending(keyspace, id)?.map_or(0, |old| old.deliveries);
            let pending = Pending {
                delivered_at: keyspace.batch.wall,
                deliveries: earlier_deliveries.saturating_add(1),
                consumer: self.consumer,
            };
            self.group.set_pending(keyspace, id, &pending)?;
        }
        Ok(replies)
    }
}
