//! A view of the store that excludes *hidden* keys. A key is hidden if it has expired by the log
//! time of the last applied entry but hasn't been deleted yet, because too many keys expired at
//! once. Log time never decreases, so a hidden key never becomes visible again.
//!
//! The store keeps all keys in one tree. Its expiry index holds the keys that aren't permanent,
//! ordered both by key and by expiry time. A key is hidden if its expiry time is <=
//! [`LiveView::cutoff`].

use std::ops::Bound;

use raft_model::LogTime;

use super::KeyRange;
use super::expiry::Expiry;
use super::item::{Item, StoredItem};
use super::store::Store;
use crate::machine::state::CommonState;

/// The minimum feature level at which expired keys are hidden. Below it, commands still see expired
/// keys that haven't been deleted, so reads must return them too.
pub(super) const HIDDEN_KEYS_FEATURE_LEVEL: u32 = 9;

/// The number of hidden keys that an iterator can skip in less than a millisecond.
pub const HIDDEN_SKIP_LIMIT: usize = 16_384;

/// After this many consecutive hidden keys, it pays to search for the end of the run instead of
/// iterating.
const LONG_RUN_THRESHOLD: usize = 4096;

/// The order in which an iterator visits keys.
#[derive(Clone, Copy)]
enum Direction {
    Ascending,
    Descending,
}

/// The store as clients see it: without hidden keys.
#[derive(Clone, Copy)]
pub struct LiveView<'a> {
    /// The whole store, including expired keys.
    pub store: &'a Store,
    /// Keys that expire at this time or earlier are hidden.
    pub cutoff: LogTime,
}

impl Store {
    /// Returns a view of the keys that are visible as of the last entry applied to `common`.
    pub const fn live_view(&self, common: &CommonState) -> LiveView<'_> {
        let hides_expired = common.feature_level() >= HIDDEN_KEYS_FEATURE_LEVEL;
        // No key expires at time 0, so that time hides nothing.
        LiveView { store: self, cutoff: if hides_expired { common.log_time() } else { LogTime(0) } }
    }
}

impl<'a> LiveView<'a> {
    /// Whether any key is hidden. This check is cheap and rarely true, so most methods start with
    /// it.
    pub fn has_hidden_keys(self) -> bool {
        self.store.next_expiry().is_some_and(|expires_at| expires_at <= self.cutoff)
    }

    /// Whether the key has expired, but isn't deleted yet.
    pub fn is_hidden(self, key: &[u8]) -> bool {
        self.has_hidden_keys() && self.has_expired(self.store.expiry(key))
    }

    fn has_expired(self, expiry: Expiry<'_>) -> bool {
        matches!(expiry, Expiry::At(expires_at) if expires_at <= self.cutoff)
    }

    pub(super) fn get(self, key: &[u8]) -> Option<Item<'a>> {
        self.store.get(key).filter(|_| !self.is_hidden(key))
    }

    /// The time at which the next visible key expires.
    pub fn next_expiry(self) -> Option<LogTime> {
        self.store.expiry_index.expiring_after(self.cutoff).next().map(|(expires_at, _)| expires_at)
    }

    /// The keys that aren't hidden and have expired by `now`.
    pub fn keys_expired_by(self, now: LogTime) -> impl Iterator<Item = &'a [u8]> {
        let expiring = self.store.expiry_index.expiring_after(self.cutoff);
        expiring.take_while(move |(expires_at, _)| *expires_at <= now).map(|(_, key)| key)
    }

    /// Iterates over the keys >= `from` in ascending order. Hidden keys are yielded with `None`, so
    /// that the caller can count them and bound its work. Most keys in a long run of hidden keys
    /// may be skipped entirely.
    pub(super) fn iter_stored(
        self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Option<StoredItem<'a>>)> + use<'a> {
        let seek = move |from: &[u8]| {
            let expiries = self.has_hidden_keys().then(|| self.store.expiry_index.iter_from(from));
            self.mark_hidden(self.store.iter_stored(Bound::Included(from)), expiries)
        };
        self.skip_long_runs(seek(from), Direction::Ascending, seek)
    }

    /// Like `LiveView::iter_stored`, but without creation indexes.
    pub fn iter_from(
        self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Option<Item<'a>>)> + use<'a> {
        self.iter_stored(from).map(|(key, stored)| (key, stored.map(|stored| stored.item)))
    }

    /// Like [`LiveView::iter_from`], but for the keys before `to`, in descending order.
    pub(super) fn iter_before(
        self,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Option<Item<'a>>)> + use<'a> {
        let seek = move |to: Option<&[u8]>| {
            let expiries = self.has_hidden_keys().then(|| self.store.expiry_index.iter_before(to));
            self.mark_hidden(self.store.iter_before(to), expiries)
        };
        self.skip_long_runs(seek(to), Direction::Descending, move |to| seek(Some(to)))
    }

    /// Yields the items of `keys`, but jumps to the end of the run after [`LONG_RUN_THRESHOLD`]
    /// consecutive hidden keys. `seek` creates a new iterator that resumes at a given key.
    fn skip_long_runs<T, I: Iterator<Item = (&'a [u8], Option<T>)>>(
        self,
        mut keys: I,
        direction: Direction,
        seek: impl Fn(&[u8]) -> I,
    ) -> impl Iterator<Item = I::Item> {
        let mut run_len = 0;
        std::iter::from_fn(move || {
            let (key, value) = keys.next()?;
            run_len = if value.is_some() { 0 } else { run_len + 1 };
            // `==` makes this happen only once in each run.
            if run_len == LONG_RUN_THRESHOLD
                && let Some(run_end) = self.find_run_end(key, direction)
            {
                keys = seek(run_end);
            }
            Some((key, value))
        })
    }

    /// Finds, by binary search, the last key in the run of hidden keys that follows the hidden key `key`.
    /// Returns `None` if no hidden key follows, or if the search isn't worth it.
    ///
    /// A run ends at a visible key, which either expires later or is permanent.
    fn find_run_end(self, key: &[u8], direction: Direction) -> Option<&'a [u8]> {
        let expiry_index = &self.store.expiry_index;
        let expiring_count = expiry_index.len() as usize;
        // The next step visits every key that expires later. If there are many, iterating over the
        // run is cheaper.
        if expiring_count - self.hidden_count() > LONG_RUN_THRESHOLD {
            return None;
        }

        // The nearest key that expires later bounds the run. `bound` is its rank in the expiry
        // index, or the lowest or highest rank if there is no such key. The rank of a key is the
        // number of keys before it.
        let unexpired_ttl_keys = expiry_index.expiring_after(self.cutoff).map(|(_, key)| key);
        let expiring_later = unexpired_ttl_keys.chain(expiry_index.all_session_keys());
        let rank_in_store = self.store.rank(key);
        let rank_in_index = expiry_index.rank(key);
        let bound = match direction {
            Direction::Ascending => {
                let nearest = expiring_later.filter(|other| *other > key).min();
                nearest.map_or(expiring_count, |nearest| expiry_index.rank(nearest))
            }
            Direction::Descending => {
                let nearest = expiring_later.filter(|other| *other < key).max();
                nearest.map_or(0, |nearest| expiry_index.rank(nearest))
            }
        };

        // A permanent key is in the store but not in the expiry index. So the same distance from
        // `key` leads to the same key in both trees only if no permanent key lies in between.
        let run_key_at = |distance: usize| {
            let offset = match direction {
                Direction::Ascending => distance.cast_signed(),
                Direction::Descending => -distance.cast_signed(),
            };
            let stored_key = self.store.nth_key(rank_in_store.checked_add_signed(offset)?)?;
            let expiring_key = expiry_index.nth(rank_in_index.checked_add_signed(offset)?)?;
            (expiring_key == stored_key).then_some(stored_key)
        };
        // Both are distances from `key`: `low` is known to be inside the run, and `high` is assumed
        // to be past its end.
        let mut low: usize = 0;
        let mut high = bound.abs_diff(rank_in_index);
        while low + 1 < high {
            let middle = low.midpoint(high);
            if run_key_at(middle).is_some() {
                low = middle;
            } else {
                high = middle;
            }
        }
        run_key_at(low).filter(|_| low > 0)
    }

    /// Replaces the value of each hidden key in `items` with `None`. `expiries` yields the expiring
    /// keys in the same order, or is `None` if no key is hidden. Advancing both iterators in
    /// lockstep is ten times faster than a lookup per key.
    fn mark_hidden<T>(
        self,
        items: impl Iterator<Item = (&'a [u8], T)>,
        expiries: Option<impl Iterator<Item = (&'a [u8], Expiry<'a>)>>,
    ) -> impl Iterator<Item = (&'a [u8], Option<T>)> {
        let mut expiries = expiries.map(Iterator::peekable);
        items.map(move |(key, value)| {
            let expiry =
                expiries.as_mut().and_then(|expiries| expiries.next_if(|(next, _)| *next == key));
            let is_visible = expiry.is_none_or(|(_, expiry)| !self.has_expired(expiry));
            (key, is_visible.then_some(value))
        })
    }

    /// The number of hidden keys.
    pub fn hidden_count(self) -> usize {
        self.store.expiry_index.count_expired(self.cutoff)
    }

    /// An upper bound on the number of hidden keys in `range`, computed in logarithmic time.
    pub fn max_hidden_in_range(self, range: &KeyRange) -> usize {
        if self.has_hidden_keys() {
            self.hidden_count().min(self.store.expiry_index.count_in_range(range))
        } else {
            0
        }
    }

    /// Counts the hidden keys in `range` with the cheapest of three strategies. First calls
    /// `charge` with the number of keys to be visited, so that the caller can reject the work.
    pub fn count_hidden_in_range<E>(
        self,
        range: &KeyRange,
        charge: impl FnOnce(usize) -> Result<(), E>,
    ) -> Result<usize, E> {
        if !self.has_hidden_keys() {
            return Ok(0);
        }
        let expiry_index = &self.store.expiry_index;
        let hidden_count = self.hidden_count();
        // The number of expiring keys inside and outside the range.
        let inside_count = expiry_index.count_in_range(range);
        let outside_count = expiry_index.len() as usize - inside_count;
        charge(hidden_count.min(inside_count).min(outside_count))?;
        let has_expired = |(_, expiry): &(&[u8], Expiry<'_>)| self.has_expired(*expiry);
        Ok(if inside_count <= hidden_count.min(outside_count) {
            // Check each expiring key inside the range.
            expiry_index.iter_from(range.start()).take(inside_count).filter(has_expired).count()
        } else if outside_count <= hidden_count {
            // Check each expiring key outside the range, and subtract the hidden ones from the total.
            let above = range.end().into_iter().flat_map(|to| expiry_index.iter_from(to));
            let below = expiry_index.iter_before(Some(range.start()));
            hidden_count - below.chain(above).filter(has_expired).count()
        } else {
            // Check for each hidden key whether it lies in the range. Hidden keys come first by time.
            expiry_index
                .expiring_after(LogTime(0))
                .take(hidden_count)
                .filter(|(_, key)| range.contains(key))
                .count()
        })
    }
}
