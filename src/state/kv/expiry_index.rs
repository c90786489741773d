//! An index of the keys that expire, either at a log time or when their session ends.

use std::ops::{Bound, ControlFlow};

use raft_model::{Hash128, LogTime};

use super::KeyRange;
use super::expiry::Expiry;
use crate::machine::key::{Key, SearchKey};
use crate::machine::relocation::Relocator;
use crate::machine::tree::{Tree, TreeBuilder, TreeCursor, TreeValue};

/// The tags that distinguish the two kinds of expiry in the state hash.
const TTL_HASH_TAG: u8 = 7;
const SESSION_HASH_TAG: u8 = 8;

/// The index has its own copy of each key. The estimated overhead of a key covers this much of it.
const COVERED_KEY_BYTES: usize = 64;

/// The expiring keys, indexed by key, by expiry time and by session. Permanent keys, the common
/// case, aren't included. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct ExpiryIndex {
    by_key: Tree<Key, OwnedExpiry>,
    by_time: Tree<(LogTime, Key), ()>,
    /// The keys attached to each session. Sessions without keys have no entry.
    by_session: Tree<Key, Tree<Key, ()>>,
    /// The sessions that have gained their first key or lost their last one, until
    /// [`ExpiryIndex::pop_changed_session`] returns them.
    changed_sessions: Vec<Key>,
    hash_sum: u128,
    /// The bytes of all keys beyond [`COVERED_KEY_BYTES`] each.
    long_key_bytes: u64,
}

/// The owned form of an [`Expiry`], for a key that isn't permanent.
#[derive(Clone, Debug)]
pub enum OwnedExpiry {
    /// The key expires at this log time.
    Time(LogTime),
    /// The key expires when the named session ends.
    Session(Key),
}

impl TreeValue for OwnedExpiry {}

impl TreeValue for () {}

impl TreeValue for Tree<Key, ()> {}

impl ExpiryIndex {
    /// The expiry of a key. The caller must know that the key exists: an absent one counts as permanent.
    pub(super) fn get(&self, key: &[u8]) -> Expiry<'_> {
        if self.len() == 0 {
            return Expiry::Never;
        }
        self.by_key.get(&SearchKey::new(key)).map_or(Expiry::Never, OwnedExpiry::as_expiry)
    }

    /// Sets the expiry of `key`, replacing any previous one.
    #[inline(always)]
    pub(super) fn set(&mut self, key: &[u8], expiry: Expiry<'_>) {
        if matches!(expiry, Expiry::Never) && self.by_key.len() == 0 {
            return;
        }
        match OwnedExpiry::from_expiry(expiry) {
            Some(owned_expiry) => self.insert(key, owned_expiry),
            None => self.remove(key),
        }
    }

    fn insert(&mut self, key: &[u8], owned_expiry: OwnedExpiry) {
        let mut owned_key = Key::new(key);
        if let Some((stored_key, old_expiry)) =
            self.by_key.replace(&SearchKey::new(key), owned_key.clone(), owned_expiry.clone())
        {
            self.remove_secondary_entries(key, old_expiry);
            // The trees share one copy of a long key.
            owned_key = stored_key;
        }
        self.long_key_bytes += uncovered_bytes(key);
        self.hash_sum = self.hash_sum.wrapping_add(expiry_hash(key, owned_expiry.as_expiry()));
        match owned_expiry {
            OwnedExpiry::Time(expires_at) => self.by_time.insert((expires_at, owned_key), ()),
            OwnedExpiry::Session(name) => self.add_to_session(&name, owned_key),
        }
    }

    fn add_to_session(&mut self, session: &Key, key: Key) {
        if self.by_session.get(session).is_none() {
            self.by_session.insert(session.clone(), Tree::default());
            self.changed_sessions.push(session.clone());
        }
        self.by_session
            .get_mut(session)
            .expect("the session's entry exists or was just inserted")
            .insert(key, ());
    }

    /// Removes `key` from the index, because it became permanent or was deleted.
    pub(super) fn remove(&mut self, key: &[u8]) {
        if self.by_key.len() == 0 {
            return;
        }
        if let Some(old_expiry) = self.by_key.remove(&SearchKey::new(key)) {
            self.remove_secondary_entries(key, old_expiry);
        }
    }

    /// Removes a key's old expiry from `by_time` or `by_session`, and from the sums.
    fn remove_secondary_entries(&mut self, key: &[u8], expiry: OwnedExpiry) {
        self.long_key_bytes -= uncovered_bytes(key);
        self.hash_sum = self.hash_sum.wrapping_sub(expiry_hash(key, expiry.as_expiry()));
        match expiry {
            OwnedExpiry::Time(expires_at) => {
                self.by_time.remove_existing(&(expires_at, Key::new(key)));
            }
            OwnedExpiry::Session(name) => {
                let keys = self.by_session.get_mut(&name).expect("the key's session is indexed");
                keys.remove(key);
                if keys.len() == 0 {
                    self.by_session.remove(&name);
                    self.changed_sessions.push(name);
                }
            }
        }
    }

    pub(super) const fn long_key_bytes(&self) -> u64 {
        self.long_key_bytes
    }

    /// The earliest time at which a key expires.
    pub(super) fn next_expiry(&self) -> Option<LogTime> {
        self.by_time.first().map(|((expires_at, _), ())| *expires_at)
    }

    /// The key that expires first, if it has expired by `now`.
    pub(super) fn first_expired(&self, now: LogTime) -> Option<Key> {
        self.by_time
            .first()
            .filter(|((expires_at, _), ())| *expires_at <= now)
            .map(|((_, key), ())| key.clone())
    }

    /// The number of keys that have expired by `now`.
    pub(super) fn count_expired(&self, now: LogTime) -> usize {
        self.by_time.rank(&lower_bound_after(now))
    }

    /// Iterates over the keys whose TTL elapses after `time`, earliest first.
    pub(super) fn expiring_after(&self, time: LogTime) -> impl Iterator<Item = (LogTime, &[u8])> {
        let entries = self.by_time.iter_from(Bound::Included(&lower_bound_after(time)));
        entries.map(|((expires_at, key), ())| (*expires_at, key.as_bytes()))
    }

    /// Iterates over the expiring keys >= `from` in ascending order.
    pub(super) fn iter_from<'a>(
        &'a self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Expiry<'a>)> + use<'a> {
        self.by_key
            .iter_from(Bound::Included(from))
            .map(|(key, expiry)| (key.as_bytes(), expiry.as_expiry()))
    }

    /// Iterates over the expiring keys < `to` in descending order. `None` means unbounded.
    pub(super) fn iter_before<'a>(
        &'a self,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Expiry<'a>)> + use<'a> {
        self.by_key.iter_before(to).map(|(key, expiry)| (key.as_bytes(), expiry.as_expiry()))
    }

    /// The number of expiring keys in `range`.
    pub(super) fn count_in_range(&self, range: &KeyRange) -> usize {
        let end_rank = range.end().map_or(self.by_key.len(), |to| self.rank(to));
        end_rank.saturating_sub(self.rank(range.start()))
    }

    /// The number of expiring keys that are less than `key`.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        self.by_key.rank(key)
    }

    /// The expiring key with the given zero-based rank in key order.
    pub(super) fn nth(&self, rank: usize) -> Option<&[u8]> {
        self.by_key.nth(rank).map(|((key, _), _)| key.as_bytes())
    }

    /// Iterates over the keys that are attached to any session.
    pub(super) fn all_session_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.by_session.iter().flat_map(|(_, keys)| keys.iter()).map(|(key, ())| key.as_bytes())
    }

    /// Iterates over the keys attached to sessions whose names start with `prefix`.
    pub(super) fn keys_by_session_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = &[u8]> {
        let candidates = self.by_session.iter_from(Bound::Included(prefix));
        let sessions = candidates.take_while(move |(name, _)| name.as_bytes().starts_with(prefix));
        sessions.flat_map(|(_, keys)| keys.iter()).map(|(key, ())| key.as_bytes())
    }

    /// Iterates over the keys >= `from` that are attached to `session`, in ascending order.
    pub(super) fn session_keys<'a>(
        &'a self,
        session: &[u8],
        from: &[u8],
    ) -> impl Iterator<Item = &'a Key> + use<'a> {
        let keys = self.by_session.get(session).map(|keys| keys.iter_from(Bound::Included(from)));
        keys.into_iter().flatten().map(|(key, ())| key)
    }

    /// Removes all keys attached to `session` from the index, and returns them.
    pub(super) fn take_session_keys(&mut self, session: &[u8]) -> Option<Tree<Key, ()>> {
        let keys = self.by_session.remove(session)?;
        self.changed_sessions.push(Key::new(session));
        for (key, ()) in keys.iter() {
            self.hash_sum = self
                .hash_sum
                .wrapping_sub(expiry_hash(key.as_bytes(), Expiry::WithSession(session)));
            self.by_key.remove_existing(key);
        }
        Some(keys)
    }

    /// The number of keys attached to `session`.
    pub(super) fn session_key_count(&self, session: &[u8]) -> u32 {
        self.by_session.get(session).map_or(0, |keys| keys.len() as u32)
    }

    /// Pops a session that has gained its first key or lost its last one.
    pub(super) fn pop_changed_session(&mut self) -> Option<Key> {
        self.changed_sessions.pop()
    }

    pub(super) const fn len(&self) -> u64 {
        self.by_key.len() as u64
    }

    /// The index's contribution to the state hash: the wrapping sum of all expiry hashes.
    pub(super) const fn hash_sum(&self) -> u128 {
        self.hash_sum
    }
}

/// Where a defragmentation pass continues in an [`ExpiryIndex`].
#[derive(Debug, Default)]
pub(super) struct ExpiryCursor {
    session_names: TreeCursor<Key>,
    by_key: TreeCursor<Key>,
    by_time: TreeCursor<(LogTime, Key)>,
    by_session: TreeCursor<Key>,
    /// The session in whose keys the last step has stopped.
    session_keys: Option<(Key, TreeCursor<Key>)>,
}

impl ExpiryIndex {
    /// Breaks when the step is over.
    pub(super) fn relocate(
        &mut self,
        cursor: &mut ExpiryCursor,
        relocator: &mut Relocator,
    ) -> ControlFlow<()> {
        let ExpiryIndex { by_key, by_time, by_session, .. } = self;
        by_session.relocate_each(&mut cursor.session_names, relocator, |name, _, relocator| {
            relocator.relocate(name);
        })?;
        // The trees share one copy of a long key, and afterwards also of a session's name.
        by_key.relocate_each(&mut cursor.by_key, relocator, |key, expiry, relocator| {
            let has_moved = relocator.relocate(key);
            match expiry {
                OwnedExpiry::Time(time) if has_moved => {
                    by_time.reinsert((*time, key.clone()), (), relocator);
                }
                OwnedExpiry::Time(_) => {}
                OwnedExpiry::Session(name) => {
                    by_session.share_key(name, relocator);
                    if has_moved {
                        let keys = by_session.get_mut(name).expect("the key's session is indexed");
                        keys.reinsert(key.clone(), (), relocator);
                    }
                }
            }
        })?;
        by_time.relocate_each(&mut cursor.by_time, relocator, |_, (), _| {})?;
        by_session.relocate(&mut cursor.by_session, relocator, |name, keys, relocator| {
            let resumed = cursor.session_keys.take().filter(|(session, _)| session == name);
            let mut keys_cursor = resumed.map(|(_, cursor)| cursor).unwrap_or_default();
            let flow = keys.relocate_each(&mut keys_cursor, relocator, |_, (), _| {});
            flow.map_break(|()| cursor.session_keys = Some((name.clone(), keys_cursor)))
        })
    }
}

/// The number of expiry times that an [`ExpiryIndexBuilder`] sorts at once. They take 16 MiB, and
/// sorting takes half as much again.
const SORT_BATCH_LEN: usize = 1 << 19;

/// Builds an [`ExpiryIndex`] from a snapshot. Snapshots are sorted by key, so expiry times arrive
/// in arbitrary order. They are sorted in batches, because inserting each one immediately would
/// cause a cache miss at every level of the tree.
#[derive(Clone, Debug, Default)]
pub(super) struct ExpiryIndexBuilder {
    /// The index so far, except for `by_key`.
    index: ExpiryIndex,
    by_key: TreeBuilder<Key, OwnedExpiry>,
    /// Entries that haven't been inserted into [`ExpiryIndex::by_time`] yet.
    pending_times: Vec<(LogTime, Key)>,
}

impl ExpiryIndexBuilder {
    /// Adds a key, which must be greater than all previous keys.
    pub(super) fn push(&mut self, key: &[u8], expiry: Expiry<'_>) {
        let Some(owned_expiry) = OwnedExpiry::from_expiry(expiry) else { return };
        self.index.long_key_bytes += uncovered_bytes(key);
        self.index.hash_sum = self.index.hash_sum.wrapping_add(expiry_hash(key, expiry));
        let key = Key::new(key);
        match &owned_expiry {
            OwnedExpiry::Time(time) => self.pending_times.push((*time, key.clone())),
            OwnedExpiry::Session(name) => self.index.add_to_session(name, key.clone()),
        }
        self.by_key.push(key, owned_expiry);
        if self.pending_times.len() == SORT_BATCH_LEN {
            self.flush_pending_times();
        }
    }

    /// The number of keys attached to `session` so far.
    pub(super) fn session_key_count(&self, session: &[u8]) -> u32 {
        self.index.session_key_count(session)
    }

    pub(super) fn finish(mut self) -> ExpiryIndex {
        self.flush_pending_times();
        ExpiryIndex { by_key: self.by_key.finish(), ..self.index }
    }

    fn flush_pending_times(&mut self) {
        // The sort is stable, so keys with the same expiry time stay in order.
        self.pending_times.sort_by_key(|(time, _)| *time);
        for time_and_key in self.pending_times.drain(..) {
            self.index.by_time.insert(time_and_key, ());
        }
    }
}

const fn uncovered_bytes(key: &[u8]) -> u64 {
    key.len().saturating_sub(COVERED_KEY_BYTES) as u64
}

/// The smallest possible [`ExpiryIndex::by_time`] key that is later than `time`.
fn lower_bound_after(time: LogTime) -> (LogTime, Key) {
    (LogTime(time.0.saturating_add(1)), Key::new(b""))
}

impl OwnedExpiry {
    /// Converts a borrowed expiry. Returns `None` for a permanent key.
    #[inline]
    pub fn from_expiry(expiry: Expiry<'_>) -> Option<OwnedExpiry> {
        match expiry {
            Expiry::Never => None,
            Expiry::At(expires_at) => Some(OwnedExpiry::Time(expires_at)),
            Expiry::WithSession(name) => Some(OwnedExpiry::Session(Key::new(name))),
        }
    }

    /// The borrowed form, as clients see it.
    pub fn as_expiry(&self) -> Expiry<'_> {
        match self {
            OwnedExpiry::Time(expires_at) => Expiry::At(*expires_at),
            OwnedExpiry::Session(name) => Expiry::WithSession(name.as_bytes()),
        }
    }
}

/// The contribution of a key's expiry to the state hash; 0 for a permanent key.
pub(super) fn expiry_hash(key: &[u8], expiry: Expiry<'_>) -> u128 {
    match expiry {
        Expiry::Never => 0,
        Expiry::At(expires_at) => {
            Hash128::element(TTL_HASH_TAG).u64(expires_at.0).bytes(key).finish()
        }
        Expiry::WithSession(name) => Hash128::element(SESSION_HASH_TAG)
            .bytes(&[name.len() as u8])
            .bytes(name)
            .bytes(key)
            .finish(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_count_while_they_expire_however_the_index_was_built() {
        let (key, at) = ([7; 500], |time| Expiry::At(LogTime(time)));
        let mut builder = ExpiryIndexBuilder::default();
        builder.push(&key, at(1));
        let mut index = builder.finish();
        index.set(b"short", at(1));
        for expiry in [at(2), Expiry::WithSession(b"session"), at(3)] {
            assert_eq!(index.long_key_bytes(), 436);
            index.set(&key, expiry);
        }
        index.set(&key, Expiry::Never);
        assert_eq!(index.long_key_bytes(), 0);
    }
}
