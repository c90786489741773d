//! A keyed set of deadlines with fast access to the earliest one.

use std::collections::{BTreeMap, BTreeSet};

use raft_model::Time;

/// Holds at most one deadline per key.
#[derive(Debug)]
pub(crate) struct Deadlines<K> {
    by_key: BTreeMap<K, Time>,
    by_time: BTreeSet<(Time, K)>,
}

impl<K: Ord + Copy> Deadlines<K> {
    pub(crate) fn new() -> Deadlines<K> {
        Deadlines { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }

    /// Sets the deadline for `key`, replacing any previous one.
    pub(crate) fn set(&mut self, key: K, deadline: Time) {
        self.remove(key);
        self.by_key.insert(key, deadline);
        self.by_time.insert((deadline, key));
    }

    pub(crate) fn contains(&self, key: K) -> bool {
        self.by_key.contains_key(&key)
    }

    pub(crate) fn remove(&mut self, key: K) {
        if let Some(deadline) = self.by_key.remove(&key) {
            self.by_time.remove(&(deadline, key));
        }
    }

    pub(crate) fn earliest(&self) -> Option<Time> {
        self.by_time.first().map(|(deadline, _)| *deadline)
    }

    /// Removes the earliest deadline if it has passed. Returns its key.
    pub(crate) fn pop_expired(&mut self, now: Time) -> Option<K> {
        let (_, key) = *self.by_time.first().filter(|(deadline, _)| *deadline <= now)?;
        self.remove(key);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(nanoseconds: u64) -> Time {
        Time::from_nanos(nanoseconds)
    }

    #[test]
    fn deadlines_are_returned_in_order_and_once() {
        let mut deadlines = Deadlines::new();
        for (key, time) in [("b", 20), ("a", 30), ("c", 10)] {
            deadlines.set(key, at(time));
        }
        assert_eq!(deadlines.earliest(), Some(at(10)));
        assert_eq!(deadlines.pop_expired(at(9)), None);
        assert_eq!(deadlines.pop_expired(at(25)), Some("c"));
        assert_eq!(deadlines.pop_expired(at(25)), Some("b"));
        assert_eq!(deadlines.pop_expired(at(25)), None);
        assert_eq!(deadlines.earliest(), Some(at(30)));
    }

    #[test]
    fn changed_or_removed_deadline_does_not_fire_at_its_old_time() {
        let mut deadlines = Deadlines::new();
        deadlines.set("a", at(10));
        deadlines.set("a", at(30));
        deadlines.set("b", at(15));
        deadlines.remove("b");
        assert_eq!((deadlines.earliest(), deadlines.by_time.len()), (Some(at(30)), 1));
        assert_eq!(deadlines.pop_expired(at(20)), None);
        deadlines.set("a", at(10));
        assert_eq!(deadlines.pop_expired(at(20)), Some("a"));
        assert_eq!(deadlines.earliest(), None);
    }
}
