//! `SCAN` cursors. A scan visits the keys in order, so its cursor identifies the name of the next
//! key.
//!
//! - A *full* cursor is `1` followed by three digits for each byte of the name. It is stateless, so
//!   any node of any version can resume it. Gates and nodes exchange this form.
//! - A *short* cursor is `1` followed by 13 digits of the name's hash. Clients and scripts get this
//!   form, since they store a cursor in a double, and Lua's `tostring` keeps only 14 digits.
//!
//! A gate or node that issues a short cursor stores the name in a [`CursorCache`]. On a cache miss,
//! a gate forwards the cursor, and the leader searches the keys for the hash. If that key is gone,
//! the scan restarts, so it misses nothing.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_model::Hash128;

use super::Reply;
use super::scan_progress::ScanProgress;

/// The capacity of the cache. Each name has at most 4 KiB.
const MAX_CURSORS: usize = 4096;

/// The number of hash digits in a short cursor. It isn't a multiple of three, so a cursor's length
/// shows whether it is short or full.
const HASH_DIGITS: usize = 13;

/// Where a scan continues.
#[derive(Debug)]
pub(super) enum ScanCursor {
    /// At this name, which is empty at the start of a scan.
    Full(Vec<u8>),
    /// At the name with this [`hash_name`].
    Short(u64),
}

impl ScanCursor {
    pub(super) fn parse(text: &[u8]) -> Option<ScanCursor> {
        if text == b"0" {
            return Some(ScanCursor::Full(Vec::new()));
        }
        let digits = text.strip_prefix(b"1")?;
        if digits.len() == HASH_DIGITS {
            return parse_decimal(digits).map(ScanCursor::Short);
        }
        let (triples, []) = digits.as_chunks::<3>() else { return None };
        triples
            .iter()
            .map(|triple| parse_decimal(triple))
            .collect::<Option<_>>()
            .map(ScanCursor::Full)
    }
}

fn parse_decimal<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Encodes a name as a full cursor.
pub(super) fn full_cursor(name: &[u8]) -> Bytes {
    let digits = |byte: &u8| [byte / 100, byte / 10 % 10, byte % 10].map(|digit| b'0' + digit);
    std::iter::once(b'1').chain(name.iter().flat_map(digits)).collect()
}

/// Returns the hash used in a name's short cursor. Gates and nodes of all versions must agree on
/// it.
pub(super) fn hash_name(name: &[u8]) -> u64 {
    Hash128::new().bytes(name).finish() as u64 % 10_u64.pow(HASH_DIGITS as u32)
}

/// Maps recently issued short cursors to key names. Clones share the cache.
///
/// Names are cached separately for each `user`, an id that the caller chooses. Otherwise a user
/// could send the hash of a guessed name, and learn whether another user's scan has visited such a
/// key.
#[derive(Clone, Debug, Default)]
pub struct CursorCache(Arc<Mutex<CursorTable>>);

/// A user, and the hash of a name.
type CacheKey = (u64, u64);

#[derive(Debug, Default)]
struct CursorTable {
    entries: HashMap<CacheKey, CachedCursor>,
    /// The keys of `entries`, in eviction order.
    by_priority: BTreeMap<RetentionPriority, CacheKey>,
    /// A counter that serves as the clock for `last_use`.
    use_counter: u64,
}

#[derive(Debug)]
struct CachedCursor {
    name: Box<[u8]>,
    /// How far the scan has advanced. Only nodes use this.
    progress: ScanProgress,
    /// The number of scans that received this cursor and haven't resumed yet. Scans of the same
    /// keys get the same cursors.
    holder_count: u32,
    last_use: u64,
}

/// The eviction order. A cursor that no scan holds is needed only for a retry. It is evicted first,
/// so a fast scan doesn't displace a slow one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct RetentionPriority {
    is_held: bool,
    last_use: u64,
}

impl CachedCursor {
    const fn priority(&self) -> RetentionPriority {
        RetentionPriority { is_held: self.holder_count > 0, last_use: self.last_use }
    }
}

impl CursorCache {
    /// Caches a name, and returns its short cursor.
    pub(super) fn issue(&self, user: u64, name: &[u8], progress: ScanProgress) -> Bytes {
        let hash = hash_name(name);
        let mut table = self.lock();
        let (progress, holder_count) = match table.remove((user, hash)) {
            Some(cached) if cached.holder_count > 0 => {
                (cached.progress.merge(progress), cached.holder_count.saturating_add(1))
            }
            _ => (progress, 1),
        };
        table.insert((user, hash), name.into(), progress, holder_count);
        format!("1{hash:0HASH_DIGITS$}").into()
    }

    /// Records that a scan resumes at the name with this hash, and returns the cached name and
    /// progress.
    pub(super) fn resume(&self, user: u64, hash: u64) -> Option<(Vec<u8>, ScanProgress)> {
        let mut table = self.lock();
        let CachedCursor { name, progress, holder_count, .. } = table.remove((user, hash))?;
        table.insert((user, hash), name.clone(), progress, holder_count.saturating_sub(1));
        Some((name.into(), progress))
    }

    /// Replaces a client's short cursor with the full cursor, if its name is cached.
    pub fn expand(&self, user: u64, cursor: &mut Bytes) {
        if let Some(ScanCursor::Short(hash)) = ScanCursor::parse(cursor)
            && let Some((name, _)) = self.resume(user, hash)
        {
            *cursor = full_cursor(&name);
        }
    }

    /// Replaces the full cursor in a `SCAN` reply with the short cursor.
    pub fn shorten(&self, user: u64, reply: &mut Reply) {
        if let Reply::Array(parts) = reply
            && let Some(Reply::Bulk(cursor)) = parts.first_mut()
            && let Some(ScanCursor::Full(name)) = ScanCursor::parse(cursor)
            && !name.is_empty()
        {
            *cursor = self.issue(user, &name, ScanProgress::default());
        }
    }

    fn lock(&self) -> MutexGuard<'_, CursorTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CursorTable {
    fn remove(&mut self, key: CacheKey) -> Option<CachedCursor> {
        let removed = self.entries.remove(&key)?;
        self.by_priority.remove(&removed.priority());
        Some(removed)
    }

    /// Inserts a cursor, and evicts one if the cache is full. `key` must not be present.
    fn insert(
        &mut self,
        key: CacheKey,
        name: Box<[u8]>,
        progress: ScanProgress,
        holder_count: u32,
    ) {
        self.use_counter += 1;
        let entry = CachedCursor { name, progress, holder_count, last_use: self.use_counter };
        self.by_priority.insert(entry.priority(), key);
        self.entries.insert(key, entry);
        if self.entries.len() > MAX_CURSORS
            && let Some((_, evicted)) = self.by_priority.pop_first()
        {
            self.entries.remove(&evicted);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: u64 = 1;

    #[test]
    fn abandoned_scans_evict_a_held_cursor_but_a_long_scan_does_not() {
        let cursors = CursorCache::default();
        let is_cached = |name: &[u8]| cursors.lock().entries.contains_key(&(USER, hash_name(name)));
        // The long scan visits this name too.
        let slow_scan_key = 7_usize.to_be_bytes();
        cursors.issue(USER, &slow_scan_key, ScanProgress::default());
        for page in 0..2 * MAX_CURSORS {
            let name = page.to_be_bytes();
            cursors.issue(USER, &name, ScanProgress::default());
            assert_eq!(cursors.resume(USER, hash_name(&name)).unwrap().0, name);
        }
        assert!(is_cached(&slow_scan_key));
        for scan in 0..MAX_CURSORS {
            cursors.issue(USER, scan.to_string().as_bytes(), ScanProgress::default());
        }
        assert!(!is_cached(&slow_scan_key) && is_cached(b"0"));
        let table = cursors.lock();
        assert_eq!([table.entries.len(), table.by_priority.len()], [MAX_CURSORS; 2]);
    }

    #[test]
    fn cursors_are_isolated_between_users() {
        let cursors = CursorCache::default();
        cursors.issue(USER, b"secret", ScanProgress::default());
        assert_eq!(cursors.resume(USER + 1, hash_name(b"secret")), None);
    }
}
