//! A view of the store without its *hidden* keys. A key is hidden if it has expired by the log time of the last
//! applied entry, but is still stored, because it is part of a backlog. Log time never
//! decreases, so a hidden key never becomes visible again.
//!
//! The store has all keys in one tree. Its `expirations` have those that aren't permanent, ordered both by key
//! and by their *end*, the expiry. A key is hidden if its end there is a time up to [`Living::time`].

use std::ops::Bound;

use raft_model::LogTime;

use super::KeyRange;
use super::item::{Item, Stored};
use super::lifetime::KeyEnd;
use super::store::Store;
use crate::machine::state::Common;

/// The feature level from which keys are hidden. Below it, commands still find expired keys that are stored, so
/// reads must show them, too.
pub(super) const HIDING_LEVEL: u32 = 9;

/// An iterator can step over this many hidden keys in less than a millisecond.
pub const FEW_HIDDEN: usize = 16_384;

/// After so many hidden keys in a row, it is worth looking for the end of their run.
const LONG_RUN: usize = 4096;

/// The order in which an iterator visits keys.
#[derive(Clone, Copy)]
enum Direction {
    Ascending,
    Descending,
}

/// The store as clients see it: without hidden keys.
#[derive(Clone, Copy)]
pub struct Living<'a> {
    /// The whole store, including expired keys.
    pub store: &'a Store,
    /// Keys that expire at this time or earlier are hidden.
    pub time: LogTime,
}

impl Store {
    /// The keys that are living after the last entry of `common`.
    pub const fn living(&self, common: &Common) -> Living<'_> {
        let hides = common.feature_level() >= HIDING_LEVEL;
        // No key expires at time 0, so that time hides nothing.
        Living { store: self, time: if hides { common.log_time() } else { LogTime(0) } }
    }
}

impl<'a> Living<'a> {
    /// Whether any key is hidden. That is cheap to tell and seldom true, so most methods ask it first.
    pub fn hides_any(self) -> bool {
        self.store.next_expiry().is_some_and(|end| end <= self.time)
    }

    /// Whether the key has expired, but isn't deleted yet.
    pub fn hides(self, key: &[u8]) -> bool {
        self.hides_any() && self.has_expired(self.store.end_of(key))
    }

    fn has_expired(self, end: KeyEnd<'_>) -> bool {
        matches!(end, KeyEnd::At(end) if end <= self.time)
    }

    pub(super) fn get(self, key: &[u8]) -> Option<Item<'a>> {
        self.store.get(key).filter(|_| !self.hides(key))
    }

    /// The time at which the next visible key expires.
    pub fn next_expiry(self) -> Option<LogTime> {
        self.store.expirations.after(self.time).next().map(|(end, _)| end)
    }

    /// The keys that aren't hidden and have expired by `now`.
    pub fn expired_by(self, now: LogTime) -> impl Iterator<Item = &'a [u8]> {
        let later = self.store.expirations.after(self.time);
        later.take_while(move |(end, _)| *end <= now).map(|(_, key)| key)
    }

    /// The keys from `from` on, in order. A hidden key comes with `None`, so that the caller can count such keys
    /// and limit its work. Of a long run of hidden keys, most may be skipped.
    pub(super) fn stored(
        self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Option<Stored<'a>>)> + use<'a> {
        let walk = move |from: &[u8]| {
            let ends = self.hides_any().then(|| self.store.expirations.from(from));
            self.mark_hidden(self.store.stored(Bound::Included(from)), ends)
        };
        self.skipping_long_runs(walk(from), Direction::Ascending, walk)
    }

    /// Like `Living::stored`, but without creation indexes.
    pub fn from(self, from: &[u8]) -> impl Iterator<Item = (&'a [u8], Option<Item<'a>>)> + use<'a> {
        self.stored(from).map(|(key, stored)| (key, stored.map(|stored| stored.item)))
    }

    /// Like [`Living::from`], but for the keys before `to`, in descending order.
    pub(super) fn before(
        self,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Option<Item<'a>>)> + use<'a> {
        let walk = move |to: Option<&[u8]>| {
            let ends = self.hides_any().then(|| self.store.expirations.before(to));
            self.mark_hidden(self.store.before(to), ends)
        };
        self.skipping_long_runs(walk(to), Direction::Descending, move |to| walk(Some(to)))
    }

    /// Yields the items of `keys`. After [`LONG_RUN`] hidden keys in a row, it jumps to the end of the run.
    /// `walk` makes a new iterator that continues at a given key.
    fn skipping_long_runs<T, I: Iterator<Item = (&'a [u8], Option<T>)>>(
        self,
        mut keys: I,
        direction: Direction,
        walk: impl Fn(&[u8]) -> I,
    ) -> impl Iterator<Item = I::Item> {
        let mut hidden_in_a_row = 0;
        std::iter::from_fn(move || {
            let (key, value) = keys.next()?;
            hidden_in_a_row = if value.is_some() { 0 } else { hidden_in_a_row + 1 };
            // `==` makes this happen only once in each run.
            if hidden_in_a_row == LONG_RUN
                && let Some(last) = self.last_of_run(key, direction)
            {
                keys = walk(last);
            }
            Some((key, value))
        })
    }

    /// Finds, by binary search, the last key in the run of hidden keys that follows the hidden key `key`.
    /// Returns `None` if no hidden key follows, or if the search isn't worth it.
    ///
    /// A run ends at a visible key, which either expires later or is permanent.
    fn last_of_run(self, key: &[u8], direction: Direction) -> Option<&'a [u8]> {
        let expirations = &self.store.expirations;
        let expiring_count = expirations.len() as usize;
        // The next step looks at every key that expires later. If those are many, walking the run is cheaper.
        if expiring_count - self.hidden() > LONG_RUN {
            return None;
        }

        // The nearest key that expires later bounds the run. `bound` is its rank among the expirations, or the
        // lowest or highest rank if there is none. The rank of a key is the number of keys before it.
        let with_later_time = expirations.after(self.time).map(|(_, key)| key);
        let expiring_later = with_later_time.chain(expirations.of_sessions());
        let rank_in_store = self.store.rank(key);
        let rank_in_expirations = expirations.rank(key);
        let bound = match direction {
            Direction::Ascending => {
                let nearest = expiring_later.filter(|other| *other > key).min();
                nearest.map_or(expiring_count, |nearest| expirations.rank(nearest))
            }
            Direction::Descending => {
                let nearest = expiring_later.filter(|other| *other < key).max();
                nearest.map_or(0, |nearest| expirations.rank(nearest))
            }
        };

        // A permanent key is in the store, but not among the expirations. So the same distance from `key` leads
        // to the same key in both trees only if no permanent key lies in between.
        let key_of_run_at = |distance: usize| {
            let offset = match direction {
                Direction::Ascending => distance.cast_signed(),
                Direction::Descending => -distance.cast_signed(),
            };
            let stored_key = self.store.nth(rank_in_store.checked_add_signed(offset)?)?;
            let expiring_key = expirations.nth(rank_in_expirations.checked_add_signed(offset)?)?;
            (expiring_key == stored_key).then_some(stored_key)
        };
        // Two distances from `key`: one is known to be within the run, and the other is taken to be beyond it.
        let mut within: usize = 0;
        let mut beyond = bound.abs_diff(rank_in_expirations);
        while within + 1 < beyond {
            let middle = within.midpoint(beyond);
            if key_of_run_at(middle).is_some() {
                within = middle;
            } else {
                beyond = middle;
            }
        }
        key_of_run_at(within).filter(|_| within > 0)
    }

    /// Replaces the value of each hidden key in `all` with `None`. `ends` has the keys that expire, in the same
    /// order, or is `None` if no key is hidden. Advancing both iterators together is ten times quicker than a
    /// look-up for each key.
    fn mark_hidden<T>(
        self,
        all: impl Iterator<Item = (&'a [u8], T)>,
        ends: Option<impl Iterator<Item = (&'a [u8], KeyEnd<'a>)>>,
    ) -> impl Iterator<Item = (&'a [u8], Option<T>)> {
        let mut ends = ends.map(Iterator::peekable);
        all.map(move |(key, value)| {
            let end = ends.as_mut().and_then(|ends| ends.next_if(|(next, _)| *next == key));
            let is_visible = end.is_none_or(|(_, end)| !self.has_expired(end));
            (key, is_visible.then_some(value))
        })
    }

    /// How many keys are hidden.
    pub fn hidden(self) -> usize {
        self.store.expirations.count_due(self.time)
    }

    /// An upper bound for the hidden keys of a range. It takes logarithmic time.
    pub fn most_hidden(self, range: &KeyRange) -> usize {
        if self.hides_any() { self.hidden().min(self.store.expirations.count_in(range)) } else { 0 }
    }

    /// Counts the hidden keys of a range, in the cheapest of three ways. Before it counts, it calls `spend` with
    /// the number of keys that it will look at, so that the caller can refuse the work.
    pub fn count_hidden<E>(
        self,
        range: &KeyRange,
        spend: impl FnOnce(usize) -> Result<(), E>,
    ) -> Result<usize, E> {
        if !self.hides_any() {
            return Ok(0);
        }
        let ends = &self.store.expirations;
        let hidden = self.hidden();
        // How many keys with an expiry lie inside and outside the range.
        let inside = ends.count_in(range);
        let outside = ends.len() as usize - inside;
        spend(hidden.min(inside).min(outside))?;
        let has_expired = |(_, end): &(&[u8], KeyEnd<'_>)| self.has_expired(*end);
        Ok(if inside <= hidden.min(outside) {
            // Check each expiring key inside the range.
            ends.from(range.from()).take(inside).filter(has_expired).count()
        } else if outside <= hidden {
            // Check each expiring key outside the range, and subtract the hidden ones from the total.
            let above = range.to().into_iter().flat_map(|to| ends.from(to));
            let below = ends.before(Some(range.from()));
            hidden - below.chain(above).filter(has_expired).count()
        } else {
            // Check for each hidden key whether it lies in the range. Hidden keys come first by time.
            ends.after(LogTime(0)).take(hidden).filter(|(_, key)| range.contains(key)).count()
        })
    }
}
