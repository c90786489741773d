//! The store without its hidden keys: those that have expired by the log time of the last entry, and
//! that no entry has deleted yet. Log time never goes back behind a committed entry, so they never return.

use std::ops::Bound;

use super::KeyRange;
use super::item::{Item, Stored};
use super::lifetime::KeyEnd;
use super::store::Store;
use crate::machine::state::Common;
use crate::model::LogTime;

/// The feature level from which no command finds a hidden key. Before it, reads can't hide any.
pub(super) const HIDING_LEVEL: u32 = 9;

/// So many hidden keys can be passed in less than a millisecond.
pub(crate) const FEW_HIDDEN: usize = 16_384;

/// After so many hidden keys in a row, it is worth looking for the end of their run.
const LONG_RUN: usize = 4096;

#[derive(Clone, Copy)]
pub(crate) struct Living<'a> {
    pub(crate) store: &'a Store,
    /// Keys whose end isn't after this time are hidden.
    pub(crate) time: LogTime,
}

impl Store {
    /// The keys that are living after the last entry of `common`.
    pub(crate) const fn living(&self, common: &Common) -> Living<'_> {
        let hides = common.feature_level() >= HIDING_LEVEL;
        Living { store: self, time: if hides { common.log_time() } else { LogTime(0) } }
    }
}

impl<'a> Living<'a> {
    pub(crate) fn hides_any(self) -> bool {
        self.store.next_expiry().is_some_and(|end| end <= self.time)
    }

    pub(crate) fn hides(self, key: &[u8]) -> bool {
        self.hides_any() && self.is_over(self.store.end_of(key))
    }

    fn is_over(self, end: KeyEnd<'_>) -> bool {
        matches!(end, KeyEnd::At(end) if end <= self.time)
    }

    pub(super) fn get(self, key: &[u8]) -> Option<Item<'a>> {
        self.store.get(key).filter(|_| !self.hides(key))
    }

    /// The earliest end of a key that isn't hidden.
    pub(crate) fn next_expiry(self) -> Option<LogTime> {
        self.store.expirations.after(self.time).next().map(|(end, _)| end)
    }

    /// The keys that aren't hidden and have expired by `now`.
    pub(crate) fn expired_by(self, now: LogTime) -> impl Iterator<Item = &'a [u8]> {
        let later = self.store.expirations.after(self.time);
        later.take_while(move |(end, _)| *end <= now).map(|(_, key)| key)
    }

    /// The keys from `from` on, in order, with `None` for those that are hidden. It leaves out what it can of
    /// the hidden ones. Callers see the others, so that they can limit their work.
    pub(super) fn stored(
        self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Option<Stored<'a>>)> + use<'a> {
        let walk = move |from: &[u8]| {
            let ends = self.hides_any().then(|| self.store.expirations.from(from));
            self.merged(self.store.stored(Bound::Included(from)), ends)
        };
        self.leaping(walk(from), 1, walk)
    }

    /// The same without creation indexes.
    pub(crate) fn from(
        self,
        from: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], Option<Item<'a>>)> + use<'a> {
        self.stored(from).map(|(key, stored)| (key, stored.map(|it| it.item)))
    }

    /// The same for the keys before `to`, the last one first.
    pub(super) fn before(
        self,
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Option<Item<'a>>)> + use<'a> {
        let walk = move |to: Option<&[u8]>| {
            let ends = self.hides_any().then(|| self.store.expirations.before(to));
            self.merged(self.store.before(to), ends)
        };
        self.leaping(walk(to), -1, move |to| walk(Some(to)))
    }

    /// Goes on at the end of each long run of hidden keys, with `walk`. `direction` is 1 or -1.
    fn leaping<T, I: Iterator<Item = (&'a [u8], Option<T>)>>(
        self,
        mut keys: I,
        direction: isize,
        walk: impl Fn(&[u8]) -> I,
    ) -> impl Iterator<Item = I::Item> {
        let mut run = 0;
        std::iter::from_fn(move || {
            let (key, value) = keys.next()?;
            run = if value.is_some() { 0 } else { run + 1 };
            if run == LONG_RUN
                && let Some(last) = self.last_of_run(key, direction)
            {
                keys = walk(last);
            }
            Some((key, value))
        })
    }

    /// The last of the hidden keys that directly follow this hidden one. `None` if there are none, or if too
    /// many keys expire later: only a walk can tell those from hidden ones.
    fn last_of_run(self, key: &[u8], direction: isize) -> Option<&'a [u8]> {
        let (ends, hidden) = (&self.store.expirations, self.hidden());
        if ends.len() as usize - hidden > LONG_RUN {
            return None;
        }
        let later = ends.after(self.time).map(|(_, key)| key).chain(ends.of_sessions());
        let (rank, rank_of_end) = (self.store.rank(key), ends.rank(key));
        let limit = match direction {
            1 => later.filter(|it| *it > key).min().map_or(ends.len() as usize, |it| ends.rank(it)),
            _ => later.filter(|it| *it < key).max().map_or(0, |it| ends.rank(it)),
        };
        // Until a permanent key comes, a step leads to the same key in both trees.
        let after = |steps: usize| {
            let steps = direction * steps.cast_signed();
            let key = self.store.nth(rank.checked_add_signed(steps)?)?;
            (ends.nth(rank_of_end.checked_add_signed(steps)?)? == key).then_some(key)
        };
        let (mut within, mut beyond) = (0, limit.abs_diff(rank_of_end));
        while within + 1 < beyond {
            let middle = within.midpoint(beyond);
            *if after(middle).is_some() { &mut within } else { &mut beyond } = middle;
        }
        after(within).filter(|_| within > 0)
    }

    /// Both go through the keys in the same order, which is ten times quicker than a lookup for each.
    fn merged<T>(
        self,
        all: impl Iterator<Item = (&'a [u8], T)>,
        ends: Option<impl Iterator<Item = (&'a [u8], KeyEnd<'a>)>>,
    ) -> impl Iterator<Item = (&'a [u8], Option<T>)> {
        let mut ends = ends.map(Iterator::peekable);
        all.map(move |(key, value)| {
            let end = ends.as_mut().and_then(|ends| ends.next_if(|(next, _)| *next == key));
            (key, end.is_none_or(|(_, end)| !self.is_over(end)).then_some(value))
        })
    }

    /// How many keys are hidden.
    pub(crate) fn hidden(self) -> usize {
        self.store.expirations.count_due(self.time)
    }

    /// An upper bound for the hidden keys of a range. It takes logarithmic time.
    pub(crate) fn most_hidden(self, range: &KeyRange) -> usize {
        if self.hides_any() { self.hidden().min(self.store.expirations.count_in(range)) } else { 0 }
    }

    /// How many keys of a range are hidden. `spend` is first told how many keys that looks at: the hidden
    /// ones, or those that expire inside or outside the range, whichever are fewest.
    pub(crate) fn count_hidden<E>(
        self,
        range: &KeyRange,
        spend: impl FnOnce(usize) -> Result<(), E>,
    ) -> Result<usize, E> {
        if !self.hides_any() {
            return Ok(0);
        }
        let ends = &self.store.expirations;
        let (hidden, inside) = (self.hidden(), ends.count_in(range));
        let outside = ends.len() as usize - inside;
        spend(hidden.min(inside).min(outside))?;
        let is_over = |(_, end): &(&[u8], KeyEnd<'_>)| self.is_over(*end);
        Ok(if inside <= hidden.min(outside) {
            ends.from(range.from()).take(inside).filter(is_over).count()
        } else if outside <= hidden {
            let above = range.to().into_iter().flat_map(|to| ends.from(to));
            hidden - ends.before(Some(range.from())).chain(above).filter(is_over).count()
        } else {
            ends.after(LogTime(0)).take(hidden).filter(|(_, key)| range.contains(key)).count()
        })
    }
}
