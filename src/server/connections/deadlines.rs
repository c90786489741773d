//! A set of deadlines that finds the earliest one fast.

use std::collections::{BTreeMap, BTreeSet};

use raft_model::Time;

/// Deadlines by key, at most one for each.
#[derive(Debug)]
pub(crate) struct Deadlines<K> {
    by_key: BTreeMap<K, Time>,
    by_time: BTreeSet<(Time, K)>,
}

impl<K: Ord + Copy> Deadlines<K> {
    pub(crate) fn new() -> Deadlines<K> {
        Deadlines { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }

    /// Sets the deadline of `key` and replaces the one before.
    pub(crate) fn set(&mut self, key: K, at: Time) {
        self.clear(key);
        self.by_key.insert(key, at);
        self.by_time.insert((at, key));
    }

    pub(crate) fn is_set(&self, key: K) -> bool {
        self.by_key.contains_key(&key)
    }

    pub(crate) fn clear(&mut self, key: K) {
        if let Some(at) = self.by_key.remove(&key) {
            self.by_time.remove(&(at, key));
        }
    }

    /// The earliest deadline.
    pub(crate) fn next(&self) -> Option<Time> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Removes the earliest deadline if it has passed. Returns its key.
    pub(crate) fn pop(&mut self, now: Time) -> Option<K> {
        let (_, key) = *self.by_time.first().filter(|(at, _)| *at <= now)?;
        self.clear(key);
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
        assert_eq!(deadlines.next(), Some(at(10)));
        assert_eq!(deadlines.pop(at(9)), None);
        assert_eq!(deadlines.pop(at(25)), Some("c"));
        assert_eq!(deadlines.pop(at(25)), Some("b"));
        assert_eq!(deadlines.pop(at(25)), None);
        assert_eq!(deadlines.next(), Some(at(30)));
    }

    #[test]
    fn a_changed_or_cleared_deadline_has_no_effect_at_its_old_time() {
        let mut deadlines = Deadlines::new();
        deadlines.set("a", at(10));
        deadlines.set("a", at(30));
        deadlines.set("b", at(15));
        deadlines.clear("b");
        assert_eq!((deadlines.next(), deadlines.by_time.len()), (Some(at(30)), 1));
        assert_eq!(deadlines.pop(at(20)), None);
        deadlines.set("a", at(10));
        assert_eq!(deadlines.pop(at(20)), Some("a"));
        assert_eq!(deadlines.next(), None);
    }
}
