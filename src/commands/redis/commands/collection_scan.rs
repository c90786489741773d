//! What `HSCAN`, `SSCAN` and `ZSCAN` share: `key cursor [MATCH pattern] [COUNT count]`.
//!
//! The fields of a collection are [ordered by the hash of their names](super::hashed_names). The
//! cursor is the hash at which the next page begins, and 0 at the beginning and at the end of a
//! scan.

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::arguments::read_scan_count;
use super::hashed_names::{HASH_BYTES, MAX_SMALL_LEN, sort_if_small, unhashed};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;
use crate::redis::{Mistake, Reply, Words};

/// How many names a page looks at without a `COUNT`.
pub(super) const DEFAULT_SCAN_COUNT: usize = 10;

/// A request for one page of a collection.
pub(super) struct Scan<'a> {
    map: Map<'a>,
    cursor: u64,
    pattern: Option<Bytes>,
    count: usize,
    /// Whether the request has `NOVALUES` or `NOSCORES`.
    pub(super) wants_only_names: bool,
}

impl<'a> Scan<'a> {
    /// Parses the request, and looks its key up.
    pub(super) fn parse(
        keyspace: &'a Keyspace<'_>,
        words: &mut Words<'_>,
        kind: MapKind,
    ) -> Result<Scan<'a>> {
        let key = words.key()?;
        let cursor = parse_cursor(&words.next()?).ok_or(Mistake::Other("invalid cursor"))?;
        let map = keyspace.map(&key, kind)?;
        let mut scan =
            Scan { map, cursor, pattern: None, count: DEFAULT_SCAN_COUNT, wants_only_names: false };
        // Redis doesn't look at the options if the key is absent.
        if !map.is_empty() {
            scan.parse_options(words)?;
        }
        Ok(scan)
    }

    fn parse_options(&mut self, words: &mut Words<'_>) -> Result<()> {
        let only_names_option = match self.map.kind() {
            MapKind::Hash => Some("NOVALUES"),
            MapKind::SortedSet => Some("NOSCORES"),
            _ => None,
        };
        while !words.is_empty() {
            if words.takes("MATCH") {
                self.pattern = Some(words.next()?);
            } else if words.takes("COUNT") {
                self.count = read_scan_count(words)?;
            } else if let Some(option) = only_names_option
                && words.takes(option)
            {
                self.wants_only_names = true;
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        Ok(())
    }

    /// Replies with the next cursor and a page of the fields that have this prefix. `append` adds
    /// the items for one name and its value to the page.
    pub(super) fn reply_with_page(
        &self,
        keyspace: &Keyspace<'_>,
        prefix: &[u8],
        append: impl Fn(&[u8], &[u8], &mut Vec<Reply>) -> Result<()>,
    ) -> Result {
        let all_ranks = self.map.with_prefix(prefix);
        let count = if all_ranks.len() <= MAX_SMALL_LEN { usize::MAX } else { self.count };
        let start = self.start_rank(prefix).unwrap_or(all_ranks.end);

        let mut found = Vec::new();
        let mut next_cursor = 0;
        let mut previous_hash = 0;
        for (visited, (field, value)) in self.map.range(start..all_ranks.end).enumerate() {
            let hash = hash_in(prefix, field);
            // A cursor can't point between two names with the same hash, so they share a page.
            if visited >= count && hash != previous_hash {
                next_cursor = hash;
                break;
            }
            previous_hash = hash;
            let name = unhashed(prefix, field);
            if self.matches(keyspace, name)? {
                keyspace.spend(1)?;
                keyspace.reserve_items(1)?;
                found.push((name, value));
            }
        }

        sort_if_small(&mut found);
        let mut items = Vec::new();
        for (name, value) in found {
            append(name, value, &mut items)?;
        }
        Ok(Reply::Array(vec![Reply::bulk(next_cursor.to_string()), Reply::Array(items)]))
    }

    /// The rank of the first field whose hash is at least the cursor; `None` if the cursor is above
    /// all hashes.
    fn start_rank(&self, prefix: &[u8]) -> Option<usize> {
        let cursor = self.cursor.to_be_bytes();
        let (high_bytes, hash) = cursor.split_at(cursor.len() - HASH_BYTES);
        let is_hash = high_bytes.iter().all(|byte| *byte == 0);
        is_hash.then(|| self.map.rank(&[prefix, hash].concat()))
    }

    fn matches(&self, keyspace: &Keyspace<'_>, name: &[u8]) -> Result<bool> {
        match &self.pattern {
            Some(pattern) => keyspace.matches(pattern, name),
            None => Ok(true),
        }
    }
}

fn parse_cursor(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// The hash in a field. It is read as a big-endian number, so cursors have the order of the fields.
fn hash_in(prefix: &[u8], field: &[u8]) -> u64 {
    let bytes = &field[prefix.len()..][..HASH_BYTES];
    bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}
