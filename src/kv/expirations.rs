//! The keys that expire: each with its time, or with the session that it belongs to.

use std::ops::Bound;

use super::lifetime::KeyEnd;
use crate::machine::key::Key;
use crate::machine::tree::{Tree, Value};
use crate::model::{Hash128, LogTime};

/// The tags of both kinds in the state hash.
const TIME_ELEMENT: u8 = 7;
const SESSION_ELEMENT: u8 = 8;

/// Which keys expire, and when. Permanent keys, which most are, aren't in it. Cloning it takes no
/// time.
#[derive(Clone, Debug, Default)]
pub(super) struct Expirations {
    by_key: Tree<Key, Expiration>,
    by_time: Tree<(LogTime, Key), ()>,
    /// By the session's name, then the key.
    by_session: Tree<(Key, Key), ()>,
    /// How many keys belong to each session.
    counts: Tree<Key, u32>,
    /// The sessions that have got their first key or lost their last one, and haven't been taken by
    /// [`Expirations::take_changed`] yet.
    changed: Vec<Key>,
    sum: u128,
}

#[derive(Clone, Debug)]
enum Expiration {
    Time(LogTime),
    Session(Key),
}

impl Value for Expiration {}

impl Value for () {}

impl Value for u32 {}

impl Expirations {
    /// When `key`, which exists, expires.
    pub(super) fn get(&self, key: &[u8]) -> KeyEnd<'_> {
        self.by_key.get(key).map_or(KeyEnd::Never, Expiration::key_end)
    }

    /// Sets when `key` expires, whatever was set before.
    pub(super) fn set(&mut self, key: &[u8], end: KeyEnd<'_>) {
        self.clear(key);
        self.sum = self.sum.wrapping_add(element(key, end));
        let owned = Key::new(key);
        let end = match end {
            KeyEnd::Never => return,
            KeyEnd::At(at) => {
                self.by_time.insert((at, owned.clone()), ());
                Expiration::Time(at)
            }
            KeyEnd::WithSession(name) => {
                let name = Key::new(name);
                self.by_session.insert((name.clone(), owned.clone()), ());
                let count = self.count(name.bytes());
                if count == 0 {
                    self.changed.push(name.clone());
                }
                self.counts.insert(name.clone(), count + 1);
                Expiration::Session(name)
            }
        };
        self.by_key.insert(owned, end);
    }

    /// Makes `key` permanent, or removes it if it was deleted.
    pub(super) fn clear(&mut self, key: &[u8]) {
        if self.by_key.len() == 0 {
            return;
        }
        let Some(end) = self.by_key.remove(key) else { return };
        self.sum = self.sum.wrapping_sub(element(key, end.key_end()));
        match end {
            Expiration::Time(at) => drop(self.by_time.remove(&(at, Key::new(key)))),
            Expiration::Session(name) => {
                match self.count(name.bytes()) {
                    ..=1 => {
                        self.counts.remove(name.bytes());
                        self.changed.push(name.clone());
                    }
                    count => self.counts.insert(name.clone(), count - 1),
                }
                self.by_session.remove(&(name, Key::new(key)));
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

    /// The keys that belong to this session, in order, each after the session's name.
    pub(super) fn of_session<'a>(
        &'a self,
        session: &'a [u8],
    ) -> impl Iterator<Item = &'a (Key, Key)> {
        let all = self.by_session.from(Bound::Included(&(Key::new(session), Key::new(b""))));
        all.map(|(owned, ())| owned).take_while(move |(name, _)| name.bytes() == session)
    }

    /// Clears all keys of this session, and returns them as [`Expirations::of_session`] does.
    pub(super) fn take_session(&mut self, session: &[u8]) -> Vec<(Key, Key)> {
        if self.counts.remove(session).is_none() {
            return Vec::new();
        }
        self.changed.push(Key::new(session));
        let all: Vec<_> = self.of_session(session).cloned().collect();
        for owned @ (_, key) in &all {
            self.sum = self.sum.wrapping_sub(element(key.bytes(), KeyEnd::WithSession(session)));
            self.by_key.remove(key);
            self.by_session.remove(owned);
        }
        all
    }

    /// The first key of this session that isn't below `from`.
    pub(super) fn key_of(&self, session: &[u8], from: &[u8]) -> Option<&Key> {
        if self.by_session.len() == 0 {
            return None;
        }
        let from = (Key::new(session), Key::new(from));
        let ((name, key), ()) = self.by_session.from(Bound::Included(&from)).next()?;
        (name.bytes() == session).then_some(key)
    }

    /// How many keys belong to this session.
    pub(super) fn count(&self, session: &[u8]) -> u32 {
        self.counts.get(session).copied().unwrap_or(0)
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

impl Expiration {
    fn key_end(&self) -> KeyEnd<'_> {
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
