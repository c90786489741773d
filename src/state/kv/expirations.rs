//! The keys that expire: each with its time, or with the session that it belongs to.

use std::ops::Bound;

use raft_model::{Hash128, LogTime};

use super::KeyRange;
use super::lifetime::KeyEnd;
use crate::machine::key::{Key, Sought};
use crate::machine::tree::{Tree, TreeBuilder, Value};

/// The tags of both kinds in the state hash.
const TIME_ELEMENT: u8 = 7;
const SESSION_ELEMENT: u8 = 8;

/// Which keys expire, and when. Permanent keys, which most are, aren't in it. Cloning it takes no
/// time.
#[derive(Clone, Debug, Default)]
pub(super) struct Expirations {
    by_key: Tree<Key, Expiration>,
    by_time: Tree<(LogTime, Key), ()>,
    /// The keys of each session that has any.
    by_session: Tree<Key, Tree<Key, ()>>,
    /// The sessions that have got their first key or lost their last one, and haven't been taken by
    /// [`Expirations::take_changed`] yet.
    changed: Vec<Key>,
    sum: u128,
}

/// The expiry of a key that isn't permanent. Unlike a [`KeyEnd`], it borrows nothing.
#[derive(Clone, Debug)]
pub enum Expiration {
    /// At this log time.
    Time(LogTime),
    /// When the session with this name ends.
    Session(Key),
}

impl Value for Expiration {}

impl Value for () {}

impl Value for Tree<Key, ()> {}

impl Expirations {
    /// The expiry of a key. The caller must know that the key exists: an absent one counts as permanent.
    pub(super) fn get(&self, key: &[u8]) -> KeyEnd<'_> {
        if self.len() == 0 {
            return KeyEnd::Never;
        }
        self.by_key.get(&Sought::new(key)).map_or(KeyEnd::Never, Expiration::key_end)
    }

    /// Sets when `key` expires, whatever was set before.
    #[inline]
    pub(super) fn set(&mut self, key: &[u8], end: KeyEnd<'_>) {
        match Expiration::of(end) {
            Some(expiration) => self.insert(key, expiration),
            None => self.clear(key),
        }
    }

    fn insert(&mut self, key: &[u8], expiration: Expiration) {
        let mut owned_key = Key::new(key);
        if let Some((stored_key, old)) =
            self.by_key.replace(&Sought::new(key), owned_key.clone(), expiration.clone())
        {
            self.unlist(key, old);
            // The trees share one copy of a long key.
            owned_key = stored_key;
        }
        self.sum = self.sum.wrapping_add(element(key, expiration.key_end()));
        match expiration {
            Expiration::Time(at) => self.by_time.insert((at, owned_key), ()),
            Expiration::Session(name) => self.add_to_session(&name, owned_key),
        }
    }

    fn add_to_session(&mut self, name: &Key, key: Key) {
        if self.by_session.get(name).is_none() {
            self.by_session.insert(name.clone(), Tree::default());
            self.changed.push(name.clone());
        }
        self.by_session.get_mut(name).expect("it is there now").insert(key, ());
    }

    /// Makes `key` permanent, or removes it if it was deleted.
    pub(super) fn clear(&mut self, key: &[u8]) {
        if self.by_key.len() == 0 {
            return;
        }
        if let Some(old) = self.by_key.remove(&Sought::new(key)) {
            self.unlist(key, old);
        }
    }

    /// Takes the former expiry of a key out of the hash, and out of `by_time` or `by_session`.
    fn unlist(&mut self, key: &[u8], end: Expiration) {
        self.sum = self.sum.wrapping_sub(element(key, end.key_end()));
        match end {
            Expiration::Time(at) => drop(self.by_time.remove_present(&(at, Key::new(key)))),
            Expiration::Session(name) => {
                let keys = self.by_session.get_mut(&name).expect("the key belongs to it");
                keys.remove(key);
                if keys.len() == 0 {
                    self.by_session.remove(&name);
                    self.changed.push(name);
                }
            }
        }
    }

    /// The earliest time at which a key expires.
    pub(super) fn due(&self) -> Option<LogTime> {
        self.by_time.first().map(|((at, _), ())| *at)
    }

    /// The key that expires first, if it has expired by `now`.
    pub(super) fn first_due(&self, now: LogTime) -> Option<Key> {
        self.by_time.first().filter(|((at, _), ())| *at <= now).map(|((_, key), ())| key.clone())
    }

    /// How many keys have expired by `now`.
    pub(super) fn count_due(&self, now: LogTime) -> usize {
        self.by_time.rank(&just_after(now))
    }

    /// The keys whose time to live ends after `time`, in the order of their ends.
    pub(super) fn after(&self, time: LogTime) -> impl Iterator<Item = (LogTime, &[u8])> {
        let later = self.by_time.from(Bound::Included(&just_after(time)));
        later.map(|((end, key), ())| (*end, key.bytes()))
    }

    /// The keys from `from` on, in order.
    pub(super) fn from<'a>(
        &'a self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], KeyEnd<'a>)> + use<'a> {
        self.by_key.from(Bound::Included(from)).map(|(key, end)| (key.bytes(), end.key_end()))
    }

    /// The keys before `to`, the last one first; all keys if it is `None`.
    pub(super) fn before<'a>(
        &'a self,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], KeyEnd<'a>)> + use<'a> {
        self.by_key.before(to).map(|(key, end)| (key.bytes(), end.key_end()))
    }

    /// How many keys of a range expire.
    pub(super) fn count_in(&self, range: &KeyRange) -> usize {
        let end = range.to().map_or(self.by_key.len(), |to| self.rank(to));
        end.saturating_sub(self.rank(range.from()))
    }

    /// How many keys are less than this one.
    pub(super) fn rank(&self, key: &[u8]) -> usize {
        self.by_key.rank(key)
    }

    /// The key at this position in the order of the expiring keys, counted from 0.
    pub(super) fn nth(&self, rank: usize) -> Option<&[u8]> {
        self.by_key.nth(rank).map(|((key, _), _)| key.bytes())
    }

    /// The keys of all sessions.
    pub(super) fn of_sessions(&self) -> impl Iterator<Item = &[u8]> {
        self.by_session.iter().flat_map(|(_, keys)| keys.iter()).map(|(key, ())| key.bytes())
    }

    /// The keys of the sessions whose names begin with this prefix.
    pub(super) fn of_sessions_with_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = &[u8]> {
        let later = self.by_session.from(Bound::Included(prefix));
        let sessions = later.take_while(move |(name, _)| name.bytes().starts_with(prefix));
        sessions.flat_map(|(_, keys)| keys.iter()).map(|(key, ())| key.bytes())
    }

    /// The keys of this session that aren't below `from`, in order.
    pub(super) fn keys_of<'a>(
        &'a self,
        session: &[u8],
        from: &[u8],
    ) -> impl Iterator<Item = &'a Key> + use<'a> {
        let keys = self.by_session.get(session).map(|keys| keys.from(Bound::Included(from)));
        keys.into_iter().flatten().map(|(key, ())| key)
    }

    /// Clears all keys of this session, and returns them.
    pub(super) fn take_session(&mut self, session: &[u8]) -> Option<Tree<Key, ()>> {
        let keys = self.by_session.remove(session)?;
        self.changed.push(Key::new(session));
        for (key, ()) in keys.iter() {
            self.sum = self.sum.wrapping_sub(element(key.bytes(), KeyEnd::WithSession(session)));
            self.by_key.remove_present(key);
        }
        Some(keys)
    }

    /// How many keys belong to this session.
    pub(super) fn count(&self, session: &[u8]) -> u32 {
        self.by_session.get(session).map_or(0, |keys| keys.len() as u32)
    }

    /// Takes one of the sessions that have got their first key or lost their last one.
    pub(super) fn take_changed(&mut self) -> Option<Key> {
        self.changed.pop()
    }

    pub(super) const fn len(&self) -> u64 {
        self.by_key.len() as u64
    }

    /// The sum of the hashes of all expirations.
    pub(super) const fn sum(&self) -> u128 {
        self.sum
    }
}

/// A [`Builder`] sorts so many times at once. They take 16 MiB, and the sort half as much.
const SORTED_TIMES: usize = 1 << 19;

/// Builds [`Expirations`] from a snapshot. That has the keys in order, and so their times in none. Inserting
/// each time at once would wait for memory at every level of the tree.
#[derive(Clone, Debug, Default)]
pub(super) struct Builder {
    /// It lacks `by_key`.
    expirations: Expirations,
    by_key: TreeBuilder<Key, Expiration>,
    /// These aren't in [`Expirations::by_time`] yet.
    times: Vec<(LogTime, Key)>,
}

impl Builder {
    /// Adds a key that is greater than all before.
    pub(super) fn push(&mut self, key: &[u8], end: KeyEnd<'_>) {
        let Some(expiration) = Expiration::of(end) else { return };
        self.expirations.sum = self.expirations.sum.wrapping_add(element(key, end));
        let key = Key::new(key);
        match &expiration {
            Expiration::Time(time) => self.times.push((*time, key.clone())),
            Expiration::Session(name) => self.expirations.add_to_session(name, key.clone()),
        }
        self.by_key.push(key, expiration);
        if self.times.len() == SORTED_TIMES {
            self.insert_times();
        }
    }

    /// How many keys belong to this session so far.
    pub(super) fn count(&self, session: &[u8]) -> u32 {
        self.expirations.count(session)
    }

    pub(super) fn finish(mut self) -> Expirations {
        self.insert_times();
        Expirations { by_key: self.by_key.finish(), ..self.expirations }
    }

    fn insert_times(&mut self) {
        // The sort is stable, so the keys of one time stay in order.
        self.times.sort_by_key(|(time, _)| *time);
        for time_and_key in self.times.drain(..) {
            self.expirations.by_time.insert(time_and_key, ());
        }
    }
}

/// The first place in [`Expirations::by_time`] after this time.
fn just_after(time: LogTime) -> (LogTime, Key) {
    (LogTime(time.0.saturating_add(1)), Key::new(b""))
}

impl Expiration {
    /// `None` for a key that doesn't expire.
    #[inline]
    pub fn of(end: KeyEnd<'_>) -> Option<Expiration> {
        match end {
            KeyEnd::Never => None,
            KeyEnd::At(at) => Some(Expiration::Time(at)),
            KeyEnd::WithSession(name) => Some(Expiration::Session(Key::new(name))),
        }
    }

    /// The borrowed form, as clients see it.
    pub fn key_end(&self) -> KeyEnd<'_> {
        match self {
            Expiration::Time(at) => KeyEnd::At(*at),
            Expiration::Session(name) => KeyEnd::WithSession(name.bytes()),
        }
    }
}

/// The hash of the element that says when a key expires. A permanent key has no such element, which
/// counts as 0.
pub(super) fn element(key: &[u8], end: KeyEnd<'_>) -> u128 {
    match end {
        KeyEnd::Never => 0,
        KeyEnd::At(at) => Hash128::element(TIME_ELEMENT).u64(at.0).bytes(key).finish(),
        KeyEnd::WithSession(name) => Hash128::element(SESSION_ELEMENT)
            .bytes(&[name.len() as u8])
            .bytes(name)
            .bytes(key)
            .finish(),
    }
}
