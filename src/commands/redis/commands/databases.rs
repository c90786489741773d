//! The commands that list, count or delete the keys of a database, and the internal commands that
//! only gates send.
//!
//! All databases share one ordered store. A store *key* is the database prefix followed by the
//! *name* that clients use, and a [`KeySpan`] is a range of such keys.

use bytes::Bytes;
use raft_state::kv::{AccessRight, TypedValue};

use super::arguments::read_scan_count;
use super::collection_scan::DEFAULT_SCAN_COUNT;
use super::key_span::{FIRST_NAME, KeySpan, SHARED_CURSOR_USER};
use crate::redis::cursors::{self, ScanCursor};
use crate::redis::error::{AbortError, CommandError, Result};
use crate::redis::expiry::Ttl;
use crate::redis::key_list::KeyList;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::{NotificationFlags, SETTING_KEY};
use crate::redis::scan_progress::{MAX_PAGE_KEYS, ScanProgress};
use crate::redis::table::{CommandSpec, NO_KEYS, read, write};
use crate::redis::{ArgError, Args, DATABASE_COUNT, Database, Reply};

/// Matching a key takes at most (key length * pattern length) byte comparisons. A `SCAN` page ends
/// once the sum over its keys exceeds this limit.
const MAX_PAGE_COMPARISONS: usize = 16 << 20;

/// A `RAFT.FLUSH` page ends once the total size of its keys exceeds this limit.
const MAX_FLUSH_PAGE_BYTES: usize = 1 << 20;

/// This many bytes of a deleted string count as one byte toward `MAX_FLUSH_PAGE_BYTES`, because
/// deleted values are hashed but not logged.
const VALUE_BYTES_PER_PAGE_BYTE: usize = 64;

/// The cursor that marks the end of a scan or flush.
const FINAL_CURSOR: &str = "0";

const INVALID_CURSOR: ArgError = ArgError::Other("invalid cursor");

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    read("keys", 2, NO_KEYS, keys,
        ("pattern", "Lists the keys that match a pattern.")),
    read("randomkey", 1, NO_KEYS, randomkey,
        ("", "Returns a random key.")),
    read("scan", -2, NO_KEYS, scan,
        ("cursor [MATCH pattern] [COUNT count] [TYPE type]", "Lists the keys page by page.")),
];

#[rustfmt::skip]
pub(super) const SERVER_COMMANDS: &[CommandSpec] = &[
    read("dbsize", 1, NO_KEYS, dbsize,
        ("", "Counts the keys.")),
    write("flushall", -1, NO_KEYS, flushall,
        ("[ASYNC|SYNC]", "Deletes all keys.")),
    write("flushdb", -1, NO_KEYS, flushdb,
        ("[ASYNC|SYNC]", "Deletes all keys of the database.")),
];

/// The commands that only gates send.
#[rustfmt::skip]
pub(super) const INTERNAL_COMMANDS: &[CommandSpec] = &[
    read("raft.admin", 1, NO_KEYS, raft_admin,
        ("", "Checks whether the user is an admin.")),
    write("raft.flush", 3, NO_KEYS, raft_flush,
        ("ALL|DB cursor", "Deletes a page of keys and returns the next cursor.")),
    read("raft.keyspace", 1, NO_KEYS, raft_keyspace,
        ("", "Returns the store size, the number of keys with a TTL, and the number of keys in \
             each database.")),
    write("raft.notifications", -1, NO_KEYS, raft_notifications,
        ("[letters]", "Gets or sets the enabled keyspace notifications.")),
    read("raft.watch", -2, NO_KEYS, raft_watch,
        ("key [key ...]", "Returns the last write index and the expiry of each key, which WATCH compares.")),
];

fn read_cursor(args: &mut Args<'_>) -> Result<ScanCursor> {
    ScanCursor::parse(&args.next()?).ok_or_else(|| INVALID_CURSOR.into())
}

/// Transactions and scripts are exactly the contexts in which a command is not allowed to block.
const fn is_in_transaction_or_script(keyspace: &Keyspace<'_>) -> bool {
    !keyspace.may_block
}

/// `KEYS pattern`
fn keys(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let pattern = args.next()?;
    let span = KeySpan::for_pattern(args.database(), &pattern);
    let mut names = KeyList::default();
    for key in span.live_keys_from(keyspace, FIRST_NAME)? {
        if span.is_live_match(keyspace, key, &pattern)? {
            names.push(keyspace, span.key_to_name(key))?;
        }
    }
    names.into_reply(keyspace)
}

struct ScanOptions {
    pattern: Bytes,
    /// The number of keys to examine per page, whether or not they match.
    count: usize,
    type_name: Option<Bytes>,
}

impl ScanOptions {
    fn parse(args: &mut Args<'_>) -> Result<ScanOptions> {
        let mut options =
            ScanOptions { pattern: Bytes::from("*"), count: DEFAULT_SCAN_COUNT, type_name: None };
        while !args.is_empty() {
            if args.consume_option("MATCH") {
                options.pattern = args.next()?;
            } else if args.consume_option("TYPE") {
                options.type_name = Some(args.next()?);
            } else if args.consume_option("COUNT") {
                options.count = read_scan_count(args)?;
            } else {
                return Err(ArgError::Syntax.into());
            }
        }
        Ok(options)
    }

    fn matches_type(&self, value: TypedValue<'_>) -> bool {
        let actual = value.type_name().as_bytes();
        self.type_name.as_ref().is_none_or(|expected| expected.eq_ignore_ascii_case(actual))
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
fn scan(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let cursor = read_cursor(args)?;
    let options = ScanOptions::parse(args)?;
    let span = KeySpan::for_pattern(args.database(), &options.pattern);
    let (start, progress) = span.resume_scan(keyspace, cursor)?;
    let keys_ahead = span.ranks_from(keyspace, &start)?.len();
    let progress =
        ScanProgress::resume(progress, cursors::hash_name(span.range.start()), keys_ahead);
    let page_size = progress.page_size(options.count, keys_ahead);

    let mut names = KeyList::default();
    let mut next_cursor = Reply::bulk(FINAL_CURSOR);
    let mut comparisons = 0;
    for (visited_count, (key, value)) in span.stored_entries_from(keyspace, &start)?.enumerate() {
        if visited_count == page_size
            || comparisons > MAX_PAGE_COMPARISONS
            || names.is_near_memory_limit(keyspace)
        {
            next_cursor =
                issue_cursor(keyspace, span.key_to_name(key), progress.after_page(visited_count));
            break;
        }
        comparisons += options.pattern.len().max(1) * key.len();
        if span.is_live_match(keyspace, key, &options.pattern)? && options.matches_type(value) {
            names.push(keyspace, span.key_to_name(key))?;
        }
    }
    Ok(Reply::Array(vec![next_cursor, names.into_array(keyspace)?]))
}

/// Returns the cursor for the `SCAN` page that starts at `name`. A *full* cursor encodes the name,
/// and a *short* one only its hash; see [`cursors`].
fn issue_cursor(keyspace: &Keyspace<'_>, name: &[u8], progress: ScanProgress) -> Reply {
    // The node caches the name even if the gate shortens the cursor: the next page may come through
    // another gate.
    let short_cursor = keyspace.env.cursors.issue(SHARED_CURSOR_USER, name, progress);
    // The gate can't shorten a cursor inside the reply of a transaction or script.
    let cursor = if is_in_transaction_or_script(keyspace) {
        short_cursor
    } else {
        cursors::full_cursor(name)
    };
    Reply::Bulk(cursor)
}

/// `RANDOMKEY`
fn randomkey(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let span = KeySpan::for_database(args.database());
    if span.count_live_keys(keyspace)? == 0 {
        return Ok(Reply::Null);
    }
    let ranks = span.ranks_from(keyspace, FIRST_NAME)?;
    let random_rank = ranks.start + keyspace.random_below(ranks.len());
    let random_key = keyspace.store().nth_key(random_rank).unwrap_or_default();

    // The chosen key may have expired, so take the first live key at or after it, wrapping around
    // at the end.
    let keys_from_random = span.live_keys_from(keyspace, span.key_to_name(random_key))?;
    let keys_from_start = span.live_keys_from(keyspace, FIRST_NAME)?;
    for key in keys_from_random.chain(keys_from_start) {
        if keyspace.peek(key)?.is_some() {
            return keyspace.bulk_reply(span.key_to_name(key));
        }
    }
    Ok(Reply::Null)
}

/// `DBSIZE`
fn dbsize(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let count = KeySpan::for_database(args.database()).count_live_keys(keyspace)?;
    keyspace.check_pending_expiry()?;
    Ok(Reply::count(count))
}

/// `RAFT.WATCH key [key ...]`
///
/// Replies with the log index of the last write and the expiry time of each key.
fn raft_watch(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let mut items = Vec::new();
    while !args.is_empty() {
        let key = args.next_key()?;
        let (mod_index, expires_at) = keyspace.watched_state(&key)?;
        items.push(Reply::Integer(mod_index.0.cast_signed()));
        items.push(Reply::Integer(expires_at.0.cast_signed()));
    }
    Ok(Reply::Array(items))
}

/// `RAFT.ADMIN`
fn raft_admin(keyspace: &mut Keyspace<'_>, _: &mut Args<'_>) -> Result {
    Ok(Reply::Integer(keyspace.is_admin().into()))
}

/// `RAFT.NOTIFICATIONS [flags]`
///
/// Replies with the value of `notify-keyspace-events`. An admin can also set it.
fn raft_notifications(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    if let Some(letters) = args.remaining().first() {
        let flags = NotificationFlags::parse(letters).map_err(CommandError::generic)?;
        if !keyspace.is_admin() {
            return Err(AbortError::PermissionDenied.into());
        }
        if flags.is_off() {
            keyspace.delete(SETTING_KEY)?;
        } else {
            keyspace.put(SETTING_KEY, flags.to_string().as_bytes(), Ttl::Unlimited)?;
        }
        keyspace.notifications = flags;
    }
    Ok(Reply::bulk(NotificationFlags::from_store(keyspace.store()).to_string()))
}

/// `RAFT.KEYSPACE`
///
/// Replies with the store size, the number of keys with a TTL, and the number of keys in each
/// database. A database that the user is not allowed to read is reported as empty.
///
/// `used_memory` and `maxmemory` follow in a nested array, which sets them apart from the key counts.
fn raft_keyspace(keyspace: &mut Keyspace<'_>, _: &mut Args<'_>) -> Result {
    let store = keyspace.store();
    // Hidden keys have expired, but are still stored.
    let expiring_count = store.expiring_key_count() - keyspace.live_view().hidden_count() as u64;
    let mut items = vec![
        Reply::Integer(store.memory_usage().cast_signed()),
        Reply::Integer(expiring_count.cast_signed()),
    ];
    for db_index in 0..DATABASE_COUNT {
        let span = KeySpan::for_database(Database::new(db_index.into())?);
        let can_read = keyspace.check_range_permission(AccessRight::Read, &span.range).is_ok();
        let count = if can_read { span.count_live_keys(keyspace)? } else { 0 };
        items.push(Reply::count(count));
    }
    let env = keyspace.env;
    let memory = [env.used_memory, env.max_memory.unwrap_or(0)];
    items.push(Reply::Array(memory.map(|bytes| Reply::Integer(bytes.cast_signed())).into()));
    Ok(Reply::Array(items))
}

/// `FLUSHALL [ASYNC|SYNC]`
fn flushall(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    flush(keyspace, args, &KeySpan::ALL)
}

/// `FLUSHDB [ASYNC|SYNC]`
fn flushdb(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let span = KeySpan::for_database(args.database());
    flush(keyspace, args, &span)
}

fn flush(keyspace: &mut Keyspace<'_>, args: &Args<'_>, span: &KeySpan) -> Result {
    // Both modes delete the keys synchronously.
    match args.remaining() {
        [] => {}
        [mode] if mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC") => {}
        _ => return Err(ArgError::Syntax.into()),
    }
    // The keys of earlier pages are gone, so every page starts at the first name.
    loop {
        let next_key = delete_page(keyspace, span, FIRST_NAME)?;
        if next_key.is_none() {
            return Ok(Reply::OK);
        }
    }
}

/// `RAFT.FLUSH ALL|DB cursor`
///
/// A gate flushes a large database by sending this command repeatedly, so that each page gets its
/// own log entry.
fn raft_flush(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    // The gate decides whether clients may flush, but it can't see the commands that a script
    // calls.
    if is_in_transaction_or_script(keyspace) {
        return Err(CommandError::generic("unknown command 'raft.flush'"));
    }
    let span = if args.consume_option("ALL") {
        KeySpan::ALL
    } else if args.consume_option("DB") {
        KeySpan::for_database(args.database())
    } else {
        return Err(ArgError::Syntax.into());
    };
    let ScanCursor::Full(start) = read_cursor(args)? else {
        return Err(INVALID_CURSOR.into());
    };
    match delete_page(keyspace, &span, &start)? {
        Some(next_key) => Ok(Reply::Bulk(cursors::full_cursor(span.key_to_name(&next_key)))),
        None => Ok(Reply::bulk(FINAL_CURSOR)),
    }
}

/// Deletes as many keys as fit in one log entry, starting at the name `start`. Returns the first
/// remaining key, if any.
fn delete_page(
    keyspace: &mut Keyspace<'_>,
    span: &KeySpan,
    start: &[u8],
) -> Result<Option<Vec<u8>>> {
    let mut page = Vec::new();
    let mut page_bytes = 0;
    let mut next_key = None;
    for (key, value) in span.stored_entries_from(keyspace, start)? {
        if page.len() == MAX_PAGE_KEYS || page_bytes > MAX_FLUSH_PAGE_BYTES {
            next_key = Some(key.to_vec());
            break;
        }
        page_bytes += key.len();
        if let TypedValue::String(value) = value {
            page_bytes += value.len() / VALUE_BYTES_PER_PAGE_BYTE;
        }
        page.push(key.to_vec());
    }
    // The `notify-keyspace-events` setting is stored as a key, and survives a flush.
    for key in page.iter().filter(|key| *key != SETTING_KEY) {
        keyspace.delete(key)?;
    }
    // Without this check, a read-only user could invalidate all client-side caches by flushing an
    // empty database.
    if keyspace.check_range_permission(AccessRight::Write, &span.range).is_ok() {
        keyspace.notify_flush()?;
    }
    Ok(next_key)
}
