//! The shared implementation of `HSCAN`, `SSCAN` and `ZSCAN`:
//! `key cursor [MATCH pattern] [COUNT count]`.
//!
//! A *name* is a hash field or a set member as the client sees it. A collection's stored fields are
//! [ordered by the hash of their names](super::hashed_names). The cursor is the hash at which the
//! next page starts; it is 0 at the start and at the end of a scan.

use bytes::Bytes;
use raft_state::kv::{Map, MapKind};

use super::arguments::read_scan_count;
use super::hashed_names::{
    MAX_SMALL_COLLECTION_LEN, NAME_HASH_BYTES, field_to_name, sort_if_small,
};
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;
use crate::redis::{ArgError, Args, Reply};

/// The number of names examined per page if `COUNT` is not given.
pub(super) const DEFAULT_SCAN_COUNT: usize = 10;

/// A request for one page of a collection.
pub(super) struct CollectionScan<'a> {
    map: Map<'a>,
    cursor: u64,
    pattern: Option<Bytes>,
    count: usize,
    /// Whether the request has `NOVALUES` or `NOSCORES`.
    pub(super) names_only: bool,
}

impl<'a> CollectionScan<'a> {
    /// Parses the request and looks up its key.
    pub(super) fn parse(
        keyspace: &'a Keyspace<'_>,
        args: &mut Args<'_>,
        kind: MapKind,
    ) -> Result<CollectionScan<'a>> {
        let key = args.next_key()?;
        let cursor = parse_cursor(&args.next()?).ok_or(ArgError::Other("invalid cursor"))?;
        let map = keyspace.get_map(&key, kind)?;
        let mut scan = CollectionScan {
            map,
            cursor,
            pattern: None,
            count: DEFAULT_SCAN_COUNT,
            names_only: false,
        };
        // Redis ignores the options if the key doesn't exist.
        if !map.is_empty() {
            scan.parse_options(args)?;
        }
        Ok(scan)
    }

    fn parse_options(&mut self, args: &mut Args<'_>) -> Result<()> {
        let names_only_option = match self.map.kind() {
            MapKind::Hash => Some("NOVALUES"),
            MapKind::SortedSet => Some("NOSCORES"),
            _ => None,
        };
        while !args.is_empty() {
            if args.consume_option("MATCH") {
                self.pattern = Some(args.next()?);
            } else if args.consume_option("COUNT") {
                self.count = read_scan_count(args)?;
            } else if let Some(option) = names_only_option
                && args.consume_option(option)
            {
                self.names_only = true;
            } else {
                return Err(ArgError::Syntax.into());
            }
        }
        Ok(())
    }

    /// Replies with the next cursor and one page of the fields that start with `prefix`. `append`
    /// adds the reply items for one name and its value to the page.
    pub(super) fn reply_with_page(
        &self,
        keyspace: &Keyspace<'_>,
        prefix: &[u8],
        append: impl Fn(&[u8], &[u8], &mut Vec<Reply>) -> Result<()>,
    ) -> Result {
        let all_ranks = self.map.prefix_ranks(prefix);
        // A small collection is returned in one page, regardless of `COUNT`.
        let page_size =
            if all_ranks.len() <= MAX_SMALL_COLLECTION_LEN { usize::MAX } else { self.count };
        let start = self.start_rank(prefix).unwrap_or(all_ranks.end);

        let mut matches = Vec::new();
        let mut next_cursor = 0;
        let mut previous_hash = 0;
        for (visited_count, (field, value)) in self.map.range(start..all_ranks.end).enumerate() {
            let hash = extract_hash(prefix, field);
            // A cursor can't point between two names with the same hash, so they share a page.
            if visited_count >= page_size && hash != previous_hash {
                next_cursor = hash;
                break;
            }
            previous_hash = hash;
            let name = field_to_name(prefix, field);
            if self.matches_pattern(keyspace, name)? {
                keyspace.charge_steps(1)?;
                keyspace.reserve_items(1)?;
                matches.push((name, value));
            }
        }

        sort_if_small(&mut matches);
        let mut items = Vec::new();
        for (name, value) in matches {
            append(name, value, &mut items)?;
        }
        Ok(Reply::Array(vec![Reply::bulk(next_cursor.to_string()), Reply::Array(items)]))
    }

    /// Returns the rank of the first field whose hash is at least the cursor, or `None` if the
    /// cursor exceeds every possible hash.
    fn start_rank(&self, prefix: &[u8]) -> Option<usize> {
        let cursor = self.cursor.to_be_bytes();
        let (high_bytes, hash) = cursor.split_at(cursor.len() - NAME_HASH_BYTES);
        let is_in_hash_range = high_bytes.iter().all(|byte| *byte == 0);
        is_in_hash_range.then(|| self.map.rank(&[prefix, hash].concat()))
    }

    fn matches_pattern(&self, keyspace: &Keyspace<'_>, name: &[u8]) -> Result<bool> {
        match &self.pattern {
            Some(pattern) => keyspace.matches_glob(pattern, name),
            None => Ok(true),
        }
    }
}

fn parse_cursor(arg: &[u8]) -> Option<u64> {
    str::from_utf8(arg).ok()?.parse().ok()
}

/// Returns the name hash stored in `field`. It is read as a big-endian number, so that cursors sort
/// in the same order as fields.
fn extract_hash(prefix: &[u8], field: &[u8]) -> u64 {
    let bytes = &field[prefix.len()..][..NAME_HASH_BYTES];
    bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}
