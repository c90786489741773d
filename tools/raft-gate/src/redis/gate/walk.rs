//! Commands that go through many keys, a page at a time: `SCAN`, `KEYS`, `DBSIZE`, `FLUSHDB`, and a
//! `DEL` of more keys than one entry takes.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use raft_node::kv::{MAX_KEY_BYTES, MAX_STEPS, Scan};
use raft_node::model::Time;

use super::clients::ClientId;
use super::glob;
use super::users::UserId;
use crate::redis::command::{Database, Mistake, Words};
use crate::redis::resp::{Reply, encode_bulk};

/// The most keys of a page, where all keys are wanted. Other clients are served between two pages.
const PAGE_KEYS: u32 = 2_000;

/// How many bytes of keys and patterns are compared in one turn. Patterns exist that must be compared
/// with a key from each of its bytes on, so this is the product of their lengths.
const MAX_COMPARED: usize = 16 << 20;

/// The longest reply to `KEYS`.
const MAX_KEYS_BYTES: usize = 64 << 20;

/// How many scans can be continued. The oldest ones are forgotten.
const MAX_CURSORS: usize = 4096;

/// A command that goes through many keys.
#[derive(Debug)]
pub(super) struct Walk {
    pub(super) task: Task,
    pub(super) area: Area,
    /// When its present step began.
    pub(super) since: Time,
    /// Whether keys were deleted already.
    pub(super) has_deleted: bool,
}

/// A page of keys to ask for.
#[derive(Debug)]
pub(crate) struct Page {
    pub(super) client: ClientId,
    pub(super) user: UserId,
    pub(super) since: Time,
    area: Area,
    limit: u32,
}

impl Page {
    pub(crate) fn scan(&self) -> Scan<'_> {
        let Area { prefix, from, end, .. } = &self.area;
        Scan { prefix, from, to: end, limit: self.limit, keys_only: true, ..Scan::ALL }
    }
}

/// The keys that are left to go through; by default, those of all databases.
#[derive(Clone, Debug, Default)]
pub(super) struct Area {
    /// What they begin with in the cluster.
    prefix: Vec<u8>,
    /// The first key of the next page; empty at the beginning.
    pub(super) from: Bytes,
    /// The end, excluded; empty if there is none.
    end: Vec<u8>,
    /// How much of a key its database has added.
    added: usize,
    pattern: Option<Bytes>,
}

#[derive(Debug)]
pub(super) enum Task {
    /// Answers one page, and where the next one begins.
    Scan {
        count: u32,
        /// The number of the page.
        page: u64,
    },
    /// Answers all keys.
    Keys { count: usize, found: BytesMut },
    /// Counts the keys.
    Count { count: i64 },
    /// Deletes all keys.
    Flush,
    /// Deletes these keys, the last ones first, and answers how many existed.
    Delete { keys: Vec<Bytes>, existed: i64 },
}

/// What a walk needs next.
#[derive(Debug)]
pub(super) enum Next {
    /// The next page of keys.
    Page,
    /// That these keys are deleted.
    Delete(Vec<Bytes>),
    /// Nothing: this is the reply.
    Done(Reply),
}

impl Area {
    /// The keys of a database, or those of them that have the form of a pattern.
    pub(super) fn new(database: Database, pattern: Option<Bytes>) -> Area {
        let mut prefix = database.prefix();
        let added = prefix.len();
        prefix.extend(pattern.as_deref().map_or(&[][..], glob::prefix));
        Area { prefix, from: Bytes::new(), end: database.end(), added, pattern }
    }

    /// How many of these keys can be compared with the pattern in one turn, at least one.
    fn comparable(&self, keys: &[Bytes]) -> usize {
        let pattern = self.pattern.as_ref().map_or(0, Bytes::len);
        let mut compared = 0;
        let fits = |key: &&Bytes| {
            let fits = compared <= MAX_COMPARED;
            compared += pattern * key.len();
            fits
        };
        keys.iter().take_while(fits).count()
    }

    /// The key as the client knows it, if it is meant.
    fn name(&self, key: &Bytes) -> Option<Bytes> {
        let name = key.slice(self.added..);
        let fits = self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, &name));
        fits.then_some(name)
    }
}

impl Walk {
    /// The page that is needed next.
    pub(super) fn page(&self, client: ClientId, user: UserId) -> Page {
        let limit = match self.task {
            Task::Scan { count, .. } => count,
            Task::Flush => MAX_STEPS as u32,
            _ => PAGE_KEYS,
        };
        Page { client, user, since: self.since, area: self.area.clone(), limit }
    }

    /// About how much memory its result takes so far.
    pub(super) fn held_bytes(&self) -> usize {
        if let Task::Keys { found, .. } = &self.task { found.capacity() } else { 0 }
    }

    /// What is needed first.
    pub(super) fn begin(&mut self) -> Next {
        match &mut self.task {
            Task::Delete { keys, .. } => Next::Delete(last(keys)),
            _ => Next::Page,
        }
    }

    /// Continues with a page. `cursor` is where the next one begins.
    pub(super) fn found(
        &mut self,
        page: &[Bytes],
        cursor: Option<Bytes>,
        cursors: &mut Cursors,
    ) -> Next {
        // The rest of the page is asked for again.
        let (page, rest) = page.split_at(self.area.comparable(page));
        let cursor = rest.first().map(|key| Bytes::copy_from_slice(key)).or(cursor);
        let names = page.iter().filter_map(|key| self.area.name(key));
        let is_last = cursor.is_none();
        let reply = match &mut self.task {
            Task::Scan { page, .. } => {
                let names = Reply::Array(names.map(Reply::Bulk).collect());
                let number = cursor.map_or(0, |key| cursors.add(key, *page));
                return Next::Done(Reply::Array(vec![Reply::bulk(number.to_string()), names]));
            }
            Task::Keys { count, found } => {
                for name in names {
                    *count += 1;
                    encode_bulk(&name, found);
                }
                if found.len() > MAX_KEYS_BYTES {
                    let text = "too many keys for one reply; use SCAN, which returns them in pages";
                    return Next::Done(Reply::error(text));
                }
                is_last.then(|| Reply::Encoded(*count, std::mem::take(found)))
            }
            Task::Count { count } => {
                *count += page.len() as i64;
                is_last.then_some(Reply::Integer(*count))
            }
            Task::Flush if page.is_empty() => Some(Reply::OK),
            Task::Flush => {
                self.area.from = cursor.unwrap_or_default();
                return Next::Delete(page.to_vec());
            }
            Task::Delete { .. } => Some(Reply::OK),
        };
        self.area.from = cursor.unwrap_or_default();
        reply.map_or(Next::Page, Next::Done)
    }

    /// Continues after keys were deleted; so many of them existed.
    pub(super) fn deleted(&mut self, count: i64) -> Next {
        self.has_deleted |= count > 0;
        let Task::Delete { keys, existed } = &mut self.task else {
            // If it began with the first key again, it wouldn't end while others write new ones.
            return if self.area.from.is_empty() { Next::Done(Reply::OK) } else { Next::Page };
        };
        *existed += count;
        if keys.is_empty() {
            return Next::Done(Reply::Integer(*existed));
        }
        Next::Delete(last(keys))
    }
}

pub(super) fn pattern(words: &mut Words<'_>) -> Result<Bytes, Mistake> {
    let pattern = words.next()?;
    if pattern.len() > MAX_KEY_BYTES as usize {
        return Err(Mistake::Other("the pattern is longer than any key"));
    }
    Ok(pattern)
}

/// Takes as many of the last keys as one entry can delete.
fn last(keys: &mut Vec<Bytes>) -> Vec<Bytes> {
    keys.split_off(keys.len().saturating_sub(MAX_STEPS))
}

/// Where scans continue. Clients expect a number.
#[derive(Debug)]
pub(super) struct Cursors {
    /// The first key of each page, and the number of the page before it.
    pages: BTreeMap<u64, (Bytes, u64)>,
    last: u64,
}

impl Default for Cursors {
    /// The numbers begin at random, so that a cursor of another gate, or from before a restart, is refused
    /// and doesn't continue another client's scan. They stay below 2^53, which JavaScript holds exactly.
    fn default() -> Cursors {
        Cursors { pages: BTreeMap::new(), last: rand::random_range(1 << 32..1 << 52) }
    }
}

impl Cursors {
    /// Adds the page that follows the one of this number. A client can ask for a page again, but once
    /// it has the next one, it needs none before.
    fn add(&mut self, key: Bytes, after: u64) -> u64 {
        if let Some(&(_, before)) = self.pages.get(&after) {
            self.pages.remove(&before);
        }
        self.last += 1;
        self.pages.insert(self.last, (key, after));
        if self.pages.len() > MAX_CURSORS {
            self.pages.pop_first();
        }
        self.last
    }

    /// The first key of the page with this number.
    pub(super) fn key(&self, number: u64) -> Option<Bytes> {
        match number {
            0 => Some(Bytes::new()),
            _ => self.pages.get(&number).map(|(key, _)| key.clone()),
        }
    }
}
