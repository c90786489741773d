//! Iterates over and counts the keys of a database, for `KEYS`, `SCAN`, `DBSIZE` and similar
//! commands.
//!
//! All databases share one ordered store. A store *key* is the [database prefix](Database::prefix)
//! followed by the *name* that clients use.
//!
//! An expired key may stay in the store, *hidden*, until a later log entry deletes it. Commands see
//! only *live* (unexpired) keys.

use std::ops::Range;

use raft_state::kv::{AccessRight, KeyRange, MAX_KEY_BYTES, TypedValue};

use crate::redis::cursors::{self, ScanCursor};
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;
use crate::redis::scan_progress::ScanProgress;
use crate::redis::{Database, glob};

/// The maximum number of keys searched to resolve a short cursor, which is the hash of a name.
/// Writes wait during the search.
const MAX_SEARCHED_KEYS: usize = 2_000_000;

/// The work budget cost of finding both ends of a span in the store.
const RANK_STEPS: usize = 8;

/// The user under which a node caches all cursors. Users can share cursors, because a scan resumes
/// only at a name within a span that its user is allowed to read.
pub(super) const SHARED_CURSOR_USER: u64 = 0;

/// The name that sorts before all others.
pub(super) const FIRST_NAME: &[u8] = b"";

/// A contiguous range of the store's keys.
pub(super) struct KeySpan {
    pub(super) range: KeyRange,
    /// The database prefix that precedes each name.
    prefix: Vec<u8>,
}

impl KeySpan {
    /// The keys of all databases.
    pub(super) const ALL: KeySpan = KeySpan { range: KeyRange::all(), prefix: Vec::new() };

    pub(super) fn for_database(database: Database) -> KeySpan {
        KeySpan::for_pattern(database, b"")
    }

    /// Returns the span of the keys in `database` that can match `pattern`: the keys that start
    /// with the pattern's literal prefix, up to its first wildcard.
    pub(super) fn for_pattern(database: Database, pattern: &[u8]) -> KeySpan {
        let prefix = database.prefix();
        // A longer prefix would barely narrow the span, and would only add copying.
        let truncated_pattern = pattern.get(..MAX_KEY_BYTES as usize).unwrap_or(pattern);
        let start = [&prefix, glob::literal_prefix(truncated_pattern)].concat();
        // Database 0 has no prefix. Instead it has an upper bound, at which the keys of the other
        // databases start.
        let end = database.upper_bound();
        // In database 0, an empty prefix would also cover the other databases. So would a prefix at
        // or after `end`, for which `between` returns an empty range.
        let overlaps_other_databases = !end.is_empty() && (start.is_empty() || start >= end);
        let range = if overlaps_other_databases {
            KeyRange::between(&start, &end)
        } else {
            KeyRange::prefix(&start)
        };
        KeySpan { range, prefix }
    }

    /// Strips the database prefix from a key in the span.
    pub(super) fn key_to_name<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        &key[self.prefix.len()..]
    }

    fn name_to_key(&self, name: &[u8]) -> Vec<u8> {
        [&self.prefix, name].concat()
    }

    /// Returns the ranks of the span's keys, starting at `name`. Fails unless the user is allowed
    /// to read the whole span.
    pub(super) fn ranks_from(&self, keyspace: &Keyspace<'_>, name: &[u8]) -> Result<Range<usize>> {
        keyspace.check_range_permission(AccessRight::Read, &self.range)?;
        keyspace.charge_steps(RANK_STEPS)?;
        let store = keyspace.store();
        let end = match self.range.end() {
            Some(end_key) => store.rank(end_key),
            None => store.len() as usize,
        };
        let key = self.name_to_key(name);
        let start = store.rank(self.range.start().max(&key));
        Ok(start.min(end)..end)
    }

    /// Iterates over the span's keys and values, starting at `name`. Includes expired keys.
    pub(super) fn stored_entries_from<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        name: &[u8],
    ) -> Result<impl Iterator<Item = (&'a [u8], TypedValue<'a>)> + use<'a>> {
        let ranks = self.ranks_from(keyspace, name)?;
        let store = keyspace.store();
        let first_key = store.nth_key(ranks.start).unwrap_or_default();
        Ok(store.iter_typed_from(first_key).take(ranks.len()))
    }

    /// Iterates over the span's unexpired keys, starting at `name`.
    pub(super) fn live_keys_from<'a>(
        &self,
        keyspace: &'a Keyspace<'_>,
        name: &[u8],
    ) -> Result<impl Iterator<Item = &'a [u8]> + use<'a>> {
        let ranks = self.ranks_from(keyspace, name)?;
        // The iterator skips expired keys without yielding them, so that work is charged in
        // advance.
        keyspace.charge_steps(keyspace.live_view().max_hidden_in_range(&self.range))?;
        let first_key = keyspace.store().nth_key(ranks.start).unwrap_or_default();
        let range = self.range.clone();
        let keys = keyspace
            .live_view()
            .iter_from(first_key)
            .take(ranks.len())
            // The iterator may jump over expired keys, so the count alone wouldn't stop it at the
            // end of the span.
            .take_while(move |(key, _)| range.contains(key))
            .filter(|(_, live_item)| live_item.is_some())
            .map(|(key, _)| key);
        Ok(keys)
    }

    pub(super) fn count_live_keys(&self, keyspace: &Keyspace<'_>) -> Result<usize> {
        let stored_count = self.ranks_from(keyspace, FIRST_NAME)?.len();
        let expired_count = keyspace
            .live_view()
            .count_hidden_in_range(&self.range, |steps| keyspace.charge_steps(steps))?;
        Ok(stored_count - expired_count)
    }

    /// Returns whether the key's name matches `pattern` and the key has not expired.
    pub(super) fn is_live_match(
        &self,
        keyspace: &Keyspace<'_>,
        key: &[u8],
        pattern: &[u8],
    ) -> Result<bool> {
        Ok(keyspace.matches_glob(pattern, self.key_to_name(key))? && !keyspace.has_expired(key)?)
    }

    /// Returns the name at which a scan resumes, and the scan's progress if it is cached. A *full*
    /// cursor encodes the name, and a *short* one only its hash; see [`cursors`].
    pub(super) fn resume_scan(
        &self,
        keyspace: &Keyspace<'_>,
        cursor: ScanCursor,
    ) -> Result<(Vec<u8>, Option<ScanProgress>)> {
        let lookup_cached = |hash| {
            let cache_entry = keyspace.env.cursors.resume(SHARED_CURSOR_USER, hash);
            // Without this check, a user could probe for the names of keys that they are not
            // allowed to read.
            cache_entry.filter(|(name, _)| self.range.contains(&self.name_to_key(name)))
        };
        match cursor {
            ScanCursor::Full(name) => {
                let progress =
                    lookup_cached(cursors::hash_name(&name)).map(|(_, progress)| progress);
                Ok((name, progress))
            }
            ScanCursor::Short(hash) => match lookup_cached(hash) {
                Some((name, progress)) => Ok((name, Some(progress))),
                None => Ok((self.find_name_by_hash(keyspace, hash)?, None)),
            },
        }
    }

    /// Returns the name with the given hash. If none is found, returns `FIRST_NAME`, which restarts
    /// the scan.
    fn find_name_by_hash(&self, keyspace: &Keyspace<'_>, hash: u64) -> Result<Vec<u8>> {
        for (key, _) in self.stored_entries_from(keyspace, FIRST_NAME)?.take(MAX_SEARCHED_KEYS) {
            keyspace.charge_visit(key.len())?;
            let name = self.key_to_name(key);
            if cursors::hash_name(name) == hash {
                return Ok(name.to_vec());
            }
        }
        Ok(FIRST_NAME.to_vec())
    }
}
