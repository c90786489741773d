//! A set of deadlines that finds the earliest one fast.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use crate::model::Time;

/// Deadlines by key, at most one for each, in one heap.
///
/// A deadline that was changed or cleared stays in the heap until its time comes, or until there
/// are too many of them. So each operation costs only a few comparisons.
#[derive(Debug)]
pub(crate) struct Deadlines<K> {
    heap: BinaryHeap<Reverse<(Time, K)>>,
    set: BTreeMap<K, Time>,
}

impl<K: Ord + Copy> Deadlines<K> {
    pub(crate) fn new() -> Deadlines<K> {
        Deadlines { heap: BinaryHeap::new(), set: BTreeMap::new() }
    }

    /// Sets the deadline of `key` and replaces the one before.
    pub(crate) fn set(&mut self, key: K, at: Time) {
        if self.set.insert(key, at) == Some(at) {
            return;
        }
        self.heap.push(Reverse((at, key)));
        if self.heap.len() > 2 * self.set.len() + 64 {
            self.heap = self.set.iter().map(|(key, at)| Reverse((*at, *key))).collect();
        }
    }

    /// Whether `key` has a deadline.
    pub(crate) fn is_set(&self, key: K) -> bool {
        self.set.contains_key(&key)
    }

    /// Removes the deadline of `key`.
    pub(crate) fn clear(&mut self, key: K) {
        self.set.remove(&key);
    }

    /// The earliest deadline.
    pub(crate) fn next(&mut self) -> Option<Time> {
        self.drop_stale();
        self.heap.peek().map(|Reverse((at, _))| *at)
    }

    /// Removes the earliest deadline if it has passed. Returns its key.
    pub(crate) fn pop(&mut self, now: Time) -> Option<K> {
        self.drop_stale();
        let Reverse((at, key)) = *self.heap.peek()?;
        if at > now {
            return None;
        }
        self.heap.pop();
        self.set.remove(&key);
        Some(key)
    }

    fn drop_stale(&mut self) {
        while let Some(Reverse((at, key))) = self.heap.peek()
            && self.set.get(key) != Some(at)
        {
            self.heap.pop();
        }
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
        assert_eq!(deadlines.next(), Some(at(30)));
        assert_eq!(deadlines.pop(at(20)), None);
        deadlines.set("a", at(10));
        assert_eq!(deadlines.pop(at(20)), Some("a"));
        assert_eq!(deadlines.next(), None);
    }

    #[test]
    fn setting_a_deadline_again_and_again_takes_no_more_memory() {
        let mut deadlines = Deadlines::new();
        for time in 0..10_000 {
            deadlines.set("a", at(time));
        }
        assert!(deadlines.heap.len() < 100);
        assert_eq!(deadlines.pop(at(20_000)), Some("a"));
    }
}
