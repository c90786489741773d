//! The sessions in the order of their last activity.

use super::lease::is_lease;
use crate::machine::key::Key;
use crate::machine::snapshot::SessionRecord;
use crate::machine::tree::{Tree, Value};
use crate::model::{Index, LogTime};

/// The sessions by the entry of their last activity, the longest inactive first, with the time of
/// that entry. Sessions with keys are kept apart, because they are evicted last, and so are leases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activity {
    without_keys: Parts,
    with_keys: Parts,
}

type Parts = [Part; 3];
type Part = Tree<Index, (LogTime, Key)>;

/// The parts: sessions that are no leases, and leases without and with a timeout of their own.
const OTHERS: usize = 0;
const LEASES: usize = 1;
const TIMED_LEASES: usize = 2;

impl Value for (LogTime, Key) {}

impl Activity {
    /// Adds a session.
    pub(crate) fn insert(&mut self, has_keys: bool, session: &SessionRecord<'_>, name: Key) {
        let part = match (is_lease(session.name, session.lowest), session.timeout) {
            (false, _) => OTHERS,
            (true, None) => LEASES,
            (true, Some(_)) => TIMED_LEASES,
        };
        self.parts(has_keys)[part].insert(session.active_index, (session.active_at, name));
    }

    /// Removes the session that was last active at this entry, and returns its name.
    pub(crate) fn remove(&mut self, has_keys: bool, index: Index) -> Option<Key> {
        self.parts(has_keys).iter_mut().find_map(|part| part.remove(&index)).map(|(_, name)| name)
    }

    /// Whether a session was last active at this entry.
    pub(crate) fn has(&self, index: Index) -> bool {
        self.all().any(|part| part.get(&index).is_some())
    }

    /// How many of the sessions are leases.
    pub(crate) fn leases(&self) -> u64 {
        let parts = self.without_keys[LEASES..].iter().chain(&self.with_keys[LEASES..]);
        parts.map(|part| part.len() as u64).sum()
    }

    /// The longest inactive session for which the timeout of the settings counts, with the time of its
    /// last activity.
    pub(crate) fn first(&self, has_lease_limits: bool) -> Option<(LogTime, &Key)> {
        let last = if has_lease_limits { LEASES } else { TIMED_LEASES };
        let parts = self.without_keys[..=last].iter().chain(&self.with_keys[..=last]);
        let first = parts.filter_map(Tree::first).min_by_key(|(index, _)| **index);
        first.map(|(_, (time, name))| (*time, name))
    }

    /// The session to evict next when there are too many. It is never the one that the entry `now`
    /// belongs to.
    pub(crate) fn next_to_evict(&self, now: Index, keeps_leases: bool) -> Option<&Key> {
        let last = if keeps_leases { OTHERS } else { TIMED_LEASES };
        let first = [&self.without_keys, &self.with_keys].into_iter().find_map(|parts| {
            let firsts = parts[..=last].iter().filter_map(Tree::first);
            firsts.filter(|(index, _)| **index != now).min_by_key(|(index, _)| **index)
        });
        first.map(|(_, (_, name))| name)
    }

    /// Whether the times are in the order of their entries.
    pub(crate) fn is_in_order(&self) -> bool {
        let mut times: Vec<(Index, LogTime)> =
            self.all().flat_map(Tree::iter).map(|(index, (time, _))| (*index, *time)).collect();
        times.sort_unstable();
        times.is_sorted_by_key(|(_, time)| *time)
    }

    fn all(&self) -> impl Iterator<Item = &Part> {
        self.without_keys.iter().chain(&self.with_keys)
    }

    fn parts(&mut self, has_keys: bool) -> &mut Parts {
        if has_keys { &mut self.with_keys } else { &mut self.without_keys }
    }
}
