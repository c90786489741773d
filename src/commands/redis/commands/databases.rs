//! The commands that list, count or delete the keys of a database, and those that only gates send.
//!
//! All databases share one ordered store. A *key* of the store is its database's prefix followed by the *name* that
//! clients use, and a [`KeySpan`] is a range of such keys. A key is *living* unless it has expired.

use bytes::Bytes;
use raft_state::kv::{Right, Typed};

use super::arguments::read_scan_count;
use super::collection_scan::DEFAULT_SCAN_COUNT;
use super::key_span::{ANY_USER, FIRST_NAME, KeySpan};
use crate::redis::cursors::{self, Cursor};
use crate::redis::expiry::Left;
use crate::redis::keyspace::Keyspace;
use crate::redis::name_list::NameList;
use crate::redis::notifications::{Notifications, SETTING_KEY};
use crate::redis::report::REPORTS_LEVEL;
use crate::redis::scan_progress::{MAX_PAGE_KEYS, Progress};
use crate::redis::stop::{Halt, Result, Stop};
use crate::redis::table::{Entry, NO, read, write};
use crate::redis::{DATABASES, Database, Mistake, Reply, Words};

/// Matching a key compares at most (key length * pattern length) bytes. A page of `SCAN` ends when
/// these products add up to more than this.
const MAX_PAGE_COMPARISONS: usize = 16 << 20;

/// A page of `RAFT.FLUSH` ends when its keys have more than this many bytes.
const MAX_FLUSH_PAGE_BYTES: usize = 1 << 20;

/// This many bytes of a deleted string count as one byte of that page: they are hashed, but not logged.
const VALUE_BYTES_PER_PAGE_BYTE: usize = 64;

/// The cursor with which a scan or a flush ends.
const FINAL_CURSOR: &str = "0";

const INVALID_CURSOR: Mistake = Mistake::Other("invalid cursor");

/// A row has the name, the [arity](Entry::arity), which words are keys, the handler, the usage and
/// a summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    read("keys", 2, NO, keys,
        ("pattern", "Lists the keys that match a pattern.")),
    read("randomkey", 1, NO, randomkey,
        ("", "Tells a random key.")),
    read("scan", -2, NO, scan,
        ("cursor [MATCH pattern] [COUNT count] [TYPE type]", "Lists the keys page by page.")),
];

#[rustfmt::skip]
pub(super) const SERVER_COMMANDS: &[Entry] = &[
    read("dbsize", 1, NO, dbsize,
        ("", "Counts the keys.")),
    write("flushall", -1, NO, flushall,
        ("[ASYNC|SYNC]", "Deletes all keys.")),
    write("flushdb", -1, NO, flushdb,
        ("[ASYNC|SYNC]", "Deletes all keys of the database.")),
];

/// Only gates send these.
#[rustfmt::skip]
pub(super) const INTERNAL_COMMANDS: &[Entry] = &[
    read("raft.admin", 1, NO, raft_admin,
        ("", "Tells whether the user may do everything.")),
    write("raft.flush", 3, NO, raft_flush,
        ("ALL|DB cursor", "Deletes a page of keys, and tells the next cursor.")),
    read("raft.keyspace", 1, NO, raft_keyspace,
        ("", "Tells the size of the store, and counts the keys that expire and those of each database.")),
    write("raft.notifications", -1, NO, raft_notifications,
        ("[letters]", "Tells or sets which keyspace notifications are on.")),
    read("raft.watch", -2, NO, raft_watch,
        ("key [key ...]", "Tells the two numbers that WATCH compares of each key.")),
];

fn read_cursor(words: &mut Words<'_>) -> Result<Cursor> {
    Cursor::parse(&words.next()?).ok_or_else(|| INVALID_CURSOR.into())
}

/// Whether the command is part of a transaction or script. Exactly those commands may not block.
const fn is_nested(keyspace: &Keyspace<'_>) -> bool {
    !keyspace.may_wait
}

/// `KEYS pattern`
fn keys(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let pattern = words.next()?;
    let span = KeySpan::of_pattern(words.database(), &pattern);
    let mut names = NameList::default();
    for key in span.living_from(keyspace, FIRST_NAME)? {
        if span.is_living_match(keyspace, key, &pattern)? {
            names.push(keyspace, span.name(key))?;
        }
    }
    names.into_reply(keyspace)
}

struct ScanOptions {
    pattern: Bytes,
    /// How many keys the page should look at, whether they match or not.
    count: usize,
    type_name: Option<Bytes>,
}

impl ScanOptions {
    fn parse(words: &mut Words<'_>) -> Result<ScanOptions> {
        let mut options =
            ScanOptions { pattern: Bytes::from("*"), count: DEFAULT_SCAN_COUNT, type_name: None };
        while !words.is_empty() {
            if words.takes("MATCH") {
                options.pattern = words.next()?;
            } else if words.takes("TYPE") {
                options.type_name = Some(words.next()?);
            } else if words.takes("COUNT") {
                options.count = read_scan_count(words)?;
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        Ok(options)
    }

    fn accepts_type(&self, value: Typed<'_>) -> bool {
        let actual = value.name().as_bytes();
        self.type_name.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(actual))
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
fn scan(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let cursor = read_cursor(words)?;
    let options = ScanOptions::parse(words)?;
    let span = KeySpan::of_pattern(words.database(), &options.pattern);
    let (start, progress) = span.resume_scan(keyspace, cursor)?;
    let keys_ahead = span.ranks_from(keyspace, &start)?.len();
    let progress = Progress::resume(progress, cursors::hash(span.range.from()), keys_ahead);
    let page_keys = progress.page_keys(options.count, keys_ahead);

    let mut names = NameList::default();
    let mut next_cursor = Reply::bulk(FINAL_CURSOR);
    let mut comparisons = 0;
    for (visited, (key, value)) in span.stored_from(keyspace, &start)?.enumerate() {
        if visited == page_keys
            || comparisons > MAX_PAGE_COMPARISONS
            || names.fills_memory(keyspace)
        {
            next_cursor = open_cursor(keyspace, span.name(key), progress.after_page(visited));
            break;
        }
        comparisons += options.pattern.len().max(1) * key.len();
        if span.is_living_match(keyspace, key, &options.pattern)? && options.accepts_type(value) {
            names.push(keyspace, span.name(key))?;
        }
    }
    Ok(Reply::Array(vec![next_cursor, names.into_array(keyspace)?]))
}

/// The cursor for the page of `SCAN` that begins with this name. [`cursors`] describes its two forms.
fn open_cursor(keyspace: &Keyspace<'_>, name: &[u8], progress: Progress) -> Reply {
    // The node caches the name even if the gate shortens the cursor: the next page may come through
    // another gate.
    let short = keyspace.environment.cursors.open(ANY_USER, name, progress);
    // The gate can't shorten a cursor inside the reply of a transaction or script.
    let cursor = if is_nested(keyspace) { short } else { cursors::spell(name) };
    Reply::Bulk(cursor)
}

/// `RANDOMKEY`
fn randomkey(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let span = KeySpan::of_database(words.database());
    if span.count_living(keyspace)? == 0 {
        return Ok(Reply::Null);
    }
    let ranks = span.ranks_from(keyspace, FIRST_NAME)?;
    let drawn_rank = ranks.start + keyspace.random_below(ranks.len());
    let drawn_key = keyspace.store().nth(drawn_rank).unwrap_or_default();

    // That key may have expired. So take the first living key from there on, and wrap around at the
    // end.
    let from_drawn = span.living_from(keyspace, span.name(drawn_key))?;
    let from_first = span.living_from(keyspace, FIRST_NAME)?;
    for key in from_drawn.chain(from_first) {
        if keyspace.peek(key)?.is_some() {
            return keyspace.bulk(span.name(key));
        }
    }
    Ok(Reply::Null)
}

/// `DBSIZE`
fn dbsize(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let count = KeySpan::of_database(words.database()).count_living(keyspace)?;
    keyspace.await_expirations()?;
    Ok(Reply::count(count))
}

/// `RAFT.WATCH key [key ...]`
///
/// For each key, the reply has the index of its last write and the time at which it expires.
fn raft_watch(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let mut numbers = Vec::new();
    while !words.is_empty() {
        let key = words.key()?;
        let (written_at, expires_at) = keyspace.watch(&key)?;
        numbers.push(Reply::Integer(written_at.0.cast_signed()));
        numbers.push(Reply::Integer(expires_at.0.cast_signed()));
    }
    Ok(Reply::Array(numbers))
}

/// `RAFT.ADMIN`
fn raft_admin(keyspace: &mut Keyspace<'_>, _: &mut Words<'_>) -> Result {
    Ok(Reply::Integer(keyspace.is_admin().into()))
}

/// `RAFT.NOTIFICATIONS [letters]`
///
/// The reply is the value of `notify-keyspace-events`. An admin can set it.
fn raft_notifications(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    // After the next election, an older node would drop notifications. So this answers as that node would.
    if keyspace.feature_level < REPORTS_LEVEL {
        return Err(Stop::error("unknown command 'raft.notifications'"));
    }
    if let Some(letters) = words.rest().first() {
        let setting = Notifications::parse(letters).map_err(Stop::error)?;
        if !keyspace.is_admin() {
            return Err(Halt::Denied.into());
        }
        if setting.are_off() {
            keyspace.delete(SETTING_KEY)?;
        } else {
            keyspace.put(SETTING_KEY, setting.to_string().as_bytes(), Left::Unlimited)?;
        }
        keyspace.notifications = setting;
    }
    Ok(Reply::bulk(Notifications::of(keyspace.store()).to_string()))
}

/// `RAFT.KEYSPACE`
///
/// The reply has the size of the store, the number of keys with a time to live, and the number of
/// keys in each database. A database that the user may not read counts as empty.
///
/// `used_memory` and `maxmemory` follow in an array, since older gates take any further number for a database.
fn raft_keyspace(keyspace: &mut Keyspace<'_>, _: &mut Words<'_>) -> Result {
    let store = keyspace.store();
    let expiring_keys = store.expiring_keys() - keyspace.living().hidden() as u64;
    let mut numbers = vec![
        Reply::Integer(store.size().cast_signed()),
        Reply::Integer(expiring_keys.cast_signed()),
    ];
    for number in 0..DATABASES {
        let span = KeySpan::of_database(Database::new(number.into())?);
        let may_read = keyspace.permit_range(Right::Read, &span.range).is_ok();
        let count = if may_read { span.count_living(keyspace)? } else { 0 };
        numbers.push(Reply::count(count));
    }
    let environment = keyspace.environment;
    let memory = [environment.used_memory, environment.max_memory.unwrap_or(0)];
    numbers.push(Reply::Array(memory.map(|bytes| Reply::Integer(bytes.cast_signed())).into()));
    Ok(Reply::Array(numbers))
}

/// `FLUSHALL [ASYNC|SYNC]`
fn flushall(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    flush(keyspace, words, &KeySpan::ALL)
}

/// `FLUSHDB [ASYNC|SYNC]`
fn flushdb(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let span = KeySpan::of_database(words.database());
    flush(keyspace, words, &span)
}

fn flush(keyspace: &mut Keyspace<'_>, words: &Words<'_>, span: &KeySpan) -> Result {
    // Both modes delete the keys at once.
    match words.rest() {
        [] => {}
        [mode] if mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC") => {}
        _ => return Err(Mistake::Syntax.into()),
    }
    // Each page deletes its keys, so the next one begins at the first name again.
    loop {
        let next_key = delete_page(keyspace, span, FIRST_NAME)?;
        if next_key.is_none() {
            return Ok(Reply::OK);
        }
    }
}

/// `RAFT.FLUSH ALL|DB cursor`
///
/// A gate flushes a large database with a series of these, so that each page gets its own entry of
/// the log.
fn raft_flush(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    // The gate decides whether clients may flush, and it doesn't see what a script calls.
    if is_nested(keyspace) {
        return Err(Stop::error("unknown command 'raft.flush'"));
    }
    let span = if words.takes("ALL") {
        KeySpan::ALL
    } else if words.takes("DB") {
        KeySpan::of_database(words.database())
    } else {
        return Err(Mistake::Syntax.into());
    };
    let Cursor::Spelled(start) = read_cursor(words)? else {
        return Err(INVALID_CURSOR.into());
    };
    match delete_page(keyspace, &span, &start)? {
        Some(next_key) => Ok(Reply::Bulk(cursors::spell(span.name(&next_key)))),
        None => Ok(Reply::bulk(FINAL_CURSOR)),
    }
}

/// Deletes keys from the name `start` on, as many as fit an entry of the log. Returns the first key
/// that is left.
fn delete_page(
    keyspace: &mut Keyspace<'_>,
    span: &KeySpan,
    start: &[u8],
) -> Result<Option<Vec<u8>>> {
    let mut page = Vec::new();
    let mut page_bytes = 0;
    let mut next_key = None;
    for (key, value) in span.stored_from(keyspace, start)? {
        if page.len() == MAX_PAGE_KEYS || page_bytes > MAX_FLUSH_PAGE_BYTES {
            next_key = Some(key.to_vec());
            break;
        }
        page_bytes += key.len();
        if let Typed::String(value) = value {
            page_bytes += value.len() / VALUE_BYTES_PER_PAGE_BYTE;
        }
        page.push(key.to_vec());
    }
    for key in page.iter().filter(|key| *key != SETTING_KEY) {
        keyspace.delete(key)?;
    }
    // Otherwise a user who may only read could empty all caches, by flushing a database without keys.
    if keyspace.permit_range(Right::Write, &span.range).is_ok() {
        keyspace.notify_flush()?;
    }
    Ok(next_key)
}
