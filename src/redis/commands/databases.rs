//! The commands that go through all keys of a database.

use std::ops::Range;

use bytes::Bytes;

use crate::kv::{KeyRange, MAX_KEY_BYTES, Right, Typed};
use crate::redis::cursors::{self, Cursor};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, NO, read, write};
use crate::redis::{DATABASES, Database, Mistake, Reply, Words, glob};

/// The most keys of a page of `SCAN` or `RAFT.FLUSH`.
const PAGE_KEYS: usize = 4096;

/// A page of `SCAN` ends when the products of the lengths of keys and pattern add up to this.
const PAGE_COMPARED: usize = 16 << 20;

/// The most keys that are searched for the name of a short cursor. Writes wait meanwhile.
const SEARCHED_KEYS: usize = 2_000_000;

/// A page of `RAFT.FLUSH` ends when it has this many bytes of keys, or 64 times as many of strings.
const PAGE_BYTES: usize = 1 << 20;

/// A node checks the rights to the name of a cursor, so all users can share its cursors.
const ANY_USER: u64 = 0;

const INVALID_CURSOR: Mistake = Mistake::Other("invalid cursor");

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    read("keys", 2, NO, list, ("pattern", "Lists the keys that match a pattern.")),
    read("randomkey", 1, NO, randomkey, ("", "Tells a random key.")),
    read("scan", -2, NO, scan, ("cursor [MATCH pattern] [COUNT count] [TYPE type]", "Lists the keys page by page.")),
];

#[rustfmt::skip]
pub(super) const SERVER_COMMANDS: &[Entry] = &[
    read("dbsize", 1, NO, dbsize, ("", "Counts the keys.")),
    write("flushall", -1, NO, |keys, words| flush(keys, words, &Area::ALL), ("[ASYNC|SYNC]", "Deletes all keys.")),
    write("flushdb", -1, NO, |keys, words| flush(keys, words, &Area::new(words.database(), b"")),
        ("[ASYNC|SYNC]", "Deletes all keys of the database.")),
];

/// Only gates send these.
#[rustfmt::skip]
pub(super) const INTERNAL_COMMANDS: &[Entry] = &[
    read("raft.admin", 1, NO, is_admin, ("", "Tells whether the user may do everything.")),
    write("raft.flush", 3, NO, flush_page, ("ALL|DB cursor", "Deletes a page of keys, and tells the next cursor.")),
    read("raft.keyspace", 1, NO, keyspace,
        ("", "Tells the size of the store, and counts the keys that expire and those of each database.")),
    read("raft.watch", -2, NO, watch, ("key [key ...]", "Tells the two numbers that WATCH compares of each key.")),
];

/// Some keys of the cluster.
struct Area {
    keys: KeyRange,
    /// What their database puts before their names.
    prefix: Vec<u8>,
}

impl Area {
    const ALL: Area = Area { keys: KeyRange::all(), prefix: Vec::new() };

    /// The keys of a database that begin as this pattern does.
    fn new(database: Database, pattern: &[u8]) -> Area {
        let (prefix, end) = (database.prefix(), database.end());
        let start = [&prefix, glob::prefix(pattern)].concat();
        let is_cut = !end.is_empty() && (start.is_empty() || start >= end);
        let keys = if is_cut { KeyRange::between(&start, &end) } else { KeyRange::prefix(&start) };
        Area { keys, prefix }
    }

    /// The ranks of its keys from this name on, if the user may read all of its keys.
    fn ranks(&self, keys: &Keyspace<'_>, name: &[u8]) -> Result<Range<usize>> {
        keys.permit_range(Right::Read, &self.keys)?;
        keys.spend(8)?;
        let (store, from) = (keys.store(), [&self.prefix, name].concat());
        let end = self.keys.to().map_or(store.len() as usize, |to| store.rank(to));
        Ok(store.rank(self.keys.from().max(&from)).min(end)..end)
    }

    /// The keys themselves, also those that have expired.
    fn from<'a>(
        &self,
        keys: &'a Keyspace<'_>,
        name: &[u8],
    ) -> Result<impl Iterator<Item = (&'a [u8], Typed<'a>)> + use<'a>> {
        let (ranks, store) = (self.ranks(keys, name)?, keys.store());
        Ok(store.typed_from(store.nth(ranks.start).unwrap_or_default()).take(ranks.len()))
    }

    /// The keys from this name on that aren't hidden.
    fn living<'a>(
        &self,
        keys: &'a Keyspace<'_>,
        name: &[u8],
    ) -> Result<impl Iterator<Item = &'a [u8]> + use<'a>> {
        let ranks = self.ranks(keys, name)?;
        keys.spend(keys.living().most_hidden(&self.keys))?;
        let all = keys.living().from(keys.store().nth(ranks.start).unwrap_or_default());
        // The walk may leap over hidden keys, so counting them wouldn't find the end.
        let range = self.keys.clone();
        let all = all.take(ranks.len()).take_while(move |(key, _)| range.contains(key));
        Ok(all.filter_map(|(key, item)| item.and(Some(key))))
    }

    /// How many of its keys aren't hidden.
    fn count(&self, keys: &Keyspace<'_>) -> Result<usize> {
        let all = self.ranks(keys, b"")?.len();
        Ok(all - keys.living().count_hidden(&self.keys, |steps| keys.spend(steps))?)
    }

    fn name<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        &key[self.prefix.len()..]
    }

    /// Whether a key is there and has the form of a pattern.
    fn shows(&self, keys: &Keyspace<'_>, key: &[u8], pattern: &[u8]) -> Result<bool> {
        Ok(keys.matches(pattern, self.name(key))? && !keys.has_expired(key)?)
    }

    /// The name at which a scan continues.
    fn resume(&self, keys: &Keyspace<'_>, cursor: Cursor) -> Result<Vec<u8>> {
        let known = &keys.environment.cursors;
        match cursor {
            Cursor::Spelled(name) => {
                known.resume(ANY_USER, cursors::hash(&name));
                Ok(name)
            }
            Cursor::Short(hash) => {
                // Otherwise a user could test guesses at the names of keys that it may not read.
                let is_own =
                    |name: &Vec<u8>| self.keys.contains(&[&self.prefix, &name[..]].concat());
                known
                    .resume(ANY_USER, hash)
                    .filter(is_own)
                    .map_or_else(|| self.search(keys, hash), Ok)
            }
        }
    }

    /// The name with this hash. If it isn't found, the empty name lets the scan begin again.
    fn search(&self, keys: &Keyspace<'_>, hash: u64) -> Result<Vec<u8>> {
        for (key, _) in self.from(keys, b"")?.take(SEARCHED_KEYS) {
            keys.visit(key.len())?;
            if cursors::hash(self.name(key)) == hash {
                return Ok(self.name(key).to_vec());
            }
        }
        Ok(Vec::new())
    }
}

fn read_cursor(words: &mut Words<'_>) -> Result<Cursor> {
    Ok(Cursor::parse(&words.next()?).ok_or(INVALID_CURSOR)?)
}

fn read_pattern(words: &mut Words<'_>) -> Result<Bytes> {
    let pattern = Some(words.next()?).filter(|pattern| pattern.len() <= MAX_KEY_BYTES as usize);
    pattern.ok_or_else(|| Stop::error("the pattern is longer than any key"))
}

fn list(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let pattern = read_pattern(words)?;
    let (area, mut names) = (Area::new(words.database(), &pattern), Vec::new());
    for key in area.living(keys, b"")? {
        if area.shows(keys, key, &pattern)? {
            names.push(keys.bulk(area.name(key))?);
        }
    }
    Ok(Reply::Array(names))
}

fn scan(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let cursor = read_cursor(words)?;
    let (mut pattern, mut count, mut kind) = (Bytes::from("*"), 10, None);
    while !words.is_empty() {
        match () {
            () if words.takes("MATCH") => pattern = read_pattern(words)?,
            () if words.takes("TYPE") => kind = Some(words.next()?),
            () if words.takes("COUNT") => count = super::shared::scan_count(words)?,
            () => return Err(Mistake::Syntax.into()),
        }
    }
    let area = Area::new(words.database(), &pattern);
    let start = area.resume(keys, cursor)?;
    let (mut names, mut next, mut compared) = (Vec::new(), None, 0);
    for (visited, (key, value)) in area.from(keys, &start)?.enumerate() {
        if visited == count.min(PAGE_KEYS) || compared > PAGE_COMPARED {
            next = Some(area.name(key));
            break;
        }
        compared += pattern.len() * key.len();
        let is_kind = |kind: &Bytes| kind.eq_ignore_ascii_case(value.name().as_bytes());
        if area.shows(keys, key, &pattern)? && kind.as_ref().is_none_or(is_kind) {
            names.push(keys.bulk(area.name(key))?);
        }
    }
    Ok(Reply::Array(vec![scan_cursor(keys, next), Reply::Array(names)]))
}

/// The cursor for the page of `SCAN` that begins with this name.
fn scan_cursor(keys: &Keyspace<'_>, next: Option<&[u8]>) -> Reply {
    let Some(name) = next else { return Reply::bulk("0") };
    // Also if the gate shortens the cursor: the next page may come through another gate.
    let short = keys.environment.cursors.open(ANY_USER, name);
    let is_in_script_or_transaction = !keys.may_wait;
    Reply::Bulk(if is_in_script_or_transaction { short } else { cursors::spell(name) })
}

fn randomkey(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let area = Area::new(words.database(), b"");
    if area.count(keys)? == 0 {
        return Ok(Reply::Null);
    }
    let ranks = area.ranks(keys, b"")?;
    let start = keys.store().nth(ranks.start + keys.random_below(ranks.len())).unwrap_or_default();
    for key in area.living(keys, area.name(start))?.chain(area.living(keys, b"")?) {
        if keys.peek(key)?.is_some() {
            return keys.bulk(area.name(key));
        }
    }
    Ok(Reply::Null)
}

fn dbsize(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let count = Area::new(words.database(), b"").count(keys)?;
    keys.await_expirations().map(|()| Reply::count(count))
}

fn watch(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let mut numbers = Vec::new();
    while !words.is_empty() {
        let (written, expires_at) = keys.watch(&words.key()?)?;
        numbers.extend([written.0, expires_at.0].map(|it| Reply::Integer(it.cast_signed())));
    }
    Ok(Reply::Array(numbers))
}

fn is_admin(keys: &mut Keyspace<'_>, _: &mut Words<'_>) -> Result {
    let roles = keys.environment.roles.as_ref();
    Ok(Reply::Integer(roles.is_none_or(|roles| roles.iter().any(|role| role.is_admin())).into()))
}

fn keyspace(keys: &mut Keyspace<'_>, _: &mut Words<'_>) -> Result {
    let totals =
        [keys.store().size(), keys.store().expiring_keys() - keys.living().hidden() as u64];
    let mut numbers = Vec::from(totals.map(|total| Reply::Integer(total.cast_signed())));
    for number in 0..DATABASES {
        let area = Area::new(Database::new(number.into())?, b"");
        let may_read = keys.permit_range(Right::Read, &area.keys).is_ok();
        numbers.push(Reply::count(if may_read { area.count(keys)? } else { 0 }));
    }
    Ok(Reply::Array(numbers))
}

fn flush(keys: &mut Keyspace<'_>, words: &mut Words<'_>, area: &Area) -> Result {
    if words.len() > 1 || !(words.is_empty() || words.takes("ASYNC") || words.takes("SYNC")) {
        return Err(Mistake::Syntax.into());
    }
    while delete_page(keys, area, b"")?.is_some() {}
    Ok(Reply::OK)
}

fn flush_page(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let area = match () {
        // The gate knows whether clients may flush, and doesn't see what a script calls.
        () if !keys.may_wait => return Err(Stop::error("unknown command 'raft.flush'")),
        () if words.takes("ALL") => Area::ALL,
        () if words.takes("DB") => Area::new(words.database(), b""),
        () => return Err(Mistake::Syntax.into()),
    };
    let Cursor::Spelled(start) = read_cursor(words)? else { return Err(INVALID_CURSOR.into()) };
    let next = delete_page(keys, &area, &start)?;
    Ok(next.map_or(Reply::bulk("0"), |key| Reply::Bulk(cursors::spell(area.name(&key)))))
}

/// Deletes the first keys from a name on, few enough for an entry, and returns the key after them.
fn delete_page(keys: &mut Keyspace<'_>, area: &Area, name: &[u8]) -> Result<Option<Vec<u8>>> {
    let (mut page, mut next, mut bytes) = (Vec::new(), None, 0);
    for (key, value) in area.from(keys, name)? {
        if page.len() == PAGE_KEYS || bytes > PAGE_BYTES {
            next = Some(key.to_vec());
            break;
        }
        bytes += key.len() + if let Typed::String(value) = value { value.len() / 64 } else { 0 };
        page.push(key.to_vec());
    }
    page.iter().try_for_each(|key| keys.delete(key).map(drop)).map(|()| next)
}
