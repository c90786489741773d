//! Orders sessions by their last activity (LRU), which determines the next session to expire or be
//! evicted.
//!
//! Each log entry belongs to at most one session, so sessions are keyed by the index of an entry
//! from their latest run.

use std::ops::ControlFlow;

use raft_model::{Index, LogTime};

use super::lease::is_lease;
use super::table::CLOSED_SEQ;
use crate::machine::key::Key;
use crate::machine::relocation::Relocator;
use crate::machine::snapshot::SessionRecord;
use crate::machine::tree::{Tree, TreeCursor, TreeValue};

#[derive(Clone, Debug, Default)]
pub(crate) struct ActivityIndex {
    /// Sessions with and without keys are queued separately, because their eviction rules differ.
    without_keys: ClassQueues,
    with_keys: ClassQueues,
}

/// A queue for each [`SessionClass`].
type ClassQueues = [LruQueue; SessionClass::ALL.len()];

/// Sessions keyed by the index of their last activity, so the least recently active session is
/// first.
type LruQueue = Tree<Index, LastActivity>;

#[derive(Clone, Debug)]
pub(super) struct LastActivity {
    time: LogTime,
    name: Key,
}

impl TreeValue for LastActivity {}

/// Where a defragmentation pass continues in each queue.
pub(super) type ActivityCursor = [TreeCursor<Index>; 2 * SessionClass::ALL.len()];

/// Determines which expiry and eviction rules apply to a session.
#[derive(Clone, Copy)]
pub(super) enum SessionClass {
    /// An open session that doesn't implement an etcd [lease](super::lease).
    Ordinary,
    LeaseWithoutTimeout,
    LeaseWithTimeout,
    /// A tombstone.
    Closed,
}

impl SessionClass {
    const ALL: [SessionClass; 4] = [
        SessionClass::Ordinary,
        SessionClass::LeaseWithoutTimeout,
        SessionClass::LeaseWithTimeout,
        SessionClass::Closed,
    ];

    fn from_record(session: &SessionRecord<'_>) -> SessionClass {
        if session.lowest_seq == CLOSED_SEQ {
            SessionClass::Closed
        } else if !is_lease(session.name, session.lowest_seq) {
            SessionClass::Ordinary
        } else if session.timeout.is_none() {
            SessionClass::LeaseWithoutTimeout
        } else {
            SessionClass::LeaseWithTimeout
        }
    }
}

impl ActivityIndex {
    /// Relocates the queues, and calls `visit` for each name. Breaks when the step is over.
    pub(super) fn relocate(
        &mut self,
        cursor: &mut ActivityCursor,
        relocator: &mut Relocator,
        visit: impl Fn(&mut Key, &mut Relocator),
    ) -> ControlFlow<()> {
        let queues = self.without_keys.iter_mut().chain(&mut self.with_keys);
        queues.zip(cursor).try_for_each(|(queue, cursor)| {
            queue.relocate_each(cursor, relocator, |_, activity, relocator| {
                visit(&mut activity.name, relocator);
            })
        })
    }

    /// Adds a session.
    pub(crate) fn insert(&mut self, has_keys: bool, session: &SessionRecord<'_>, name: Key) {
        let queue = &mut self.queues_mut(has_keys)[SessionClass::from_record(session) as usize];
        queue.insert(session.active_index, LastActivity { time: session.active_at, name });
    }

    /// Removes the session that was last active at this entry, and returns its name. Its class may have
    /// changed since it was added, so all queues are searched.
    pub(crate) fn remove(&mut self, has_keys: bool, index: Index) -> Option<Key> {
        for queue in self.queues_mut(has_keys) {
            if let Some(activity) = queue.remove(&index) {
                return Some(activity.name);
            }
        }
        None
    }

    /// Whether a session was last active at this entry.
    pub(crate) fn contains(&self, index: Index) -> bool {
        self.queues(&SessionClass::ALL).any(|queue| queue.get(&index).is_some())
    }

    /// Whether any session has attached keys.
    pub(crate) fn has_keys(&self) -> bool {
        self.with_keys.iter().any(|queue| queue.len() > 0)
    }

    pub(crate) fn lease_count(&self) -> u64 {
        let queues =
            self.queues(&[SessionClass::LeaseWithoutTimeout, SessionClass::LeaseWithTimeout]);
        queues.map(|queue| queue.len() as u64).sum()
    }

    /// Returns the last activity time and the name of the least recently active session that is
    /// subject to the cluster-wide timeout. With `has_lease_limits`, a lease with its own timeout
    /// isn't subject to it.
    pub(crate) fn least_recently_active(&self, has_lease_limits: bool) -> Option<(LogTime, &Key)> {
        let classes: &[SessionClass] = if has_lease_limits {
            &[SessionClass::Ordinary, SessionClass::LeaseWithoutTimeout, SessionClass::Closed]
        } else {
            &SessionClass::ALL
        };
        let heads = self.queues(classes).filter_map(Tree::first);
        let (_, activity) = heads.min_by_key(|(index, _)| **index)?;
        Some((activity.time, &activity.name))
    }

    /// The least recently active session of a class that has no keys, if more than `limit` have none.
    pub(super) fn first_if_more_than(&self, class: SessionClass, limit: u64) -> Option<&Key> {
        let queue = self.queue(false, class);
        queue.first().filter(|_| queue.len() as u64 > limit).map(|(_, activity)| &activity.name)
    }

    /// Returns the session to evict if all share one limit: the least recently active one,
    /// preferring sessions without keys. Never returns the session of the current entry,
    /// nor a lease if `exempt_leases` is set.
    pub(super) fn next_to_evict(
        &self,
        is_current: impl Fn(&Key) -> bool,
        exempt_leases: bool,
    ) -> Option<&Key> {
        let classes: &[SessionClass] = if exempt_leases {
            &[SessionClass::Ordinary, SessionClass::Closed]
        } else {
            &SessionClass::ALL
        };
        [&self.without_keys, &self.with_keys].into_iter().find_map(|queues| {
            let heads = classes.iter().filter_map(|class| queues[*class as usize].first());
            let candidates = heads.filter(|(_, activity)| !is_current(&activity.name));
            let (_, activity) = candidates.min_by_key(|(index, _)| **index)?;
            Some(&activity.name)
        })
    }

    /// Whether activity times never decrease with the log index, as required in a valid snapshot.
    pub(crate) fn has_monotonic_times(&self) -> bool {
        let activities = self.queues(&SessionClass::ALL).flat_map(Tree::iter);
        let mut times: Vec<(Index, LogTime)> =
            activities.map(|(index, activity)| (*index, activity.time)).collect();
        times.sort_unstable();
        times.is_sorted_by_key(|(_, time)| *time)
    }

    pub(super) const fn queue(&self, has_keys: bool, class: SessionClass) -> &LruQueue {
        &(if has_keys { &self.with_keys } else { &self.without_keys })[class as usize]
    }

    /// The queues of these classes, with and without keys.
    fn queues<'a>(&'a self, classes: &'a [SessionClass]) -> impl Iterator<Item = &'a LruQueue> {
        classes.iter().flat_map(|class| {
            [&self.without_keys[*class as usize], &self.with_keys[*class as usize]]
        })
    }

    fn queues_mut(&mut self, has_keys: bool) -> &mut ClassQueues {
        if has_keys { &mut self.with_keys } else { &mut self.without_keys }
    }
}
