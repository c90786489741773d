//! Bounds how many of something there are at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A number of places.
#[derive(Debug)]
pub(super) struct Places {
    all: usize,
    free: AtomicUsize,
}

/// Places that are free again when this is dropped.
#[derive(Debug)]
pub(super) struct Place(Arc<Places>, usize);

impl Places {
    pub(super) fn new(all: usize) -> Arc<Places> {
        Arc::new(Places { all, free: AtomicUsize::new(all) })
    }

    pub(super) fn take(self: &Arc<Places>) -> Option<Place> {
        self.take_many(1)
    }

    /// Takes all of these places, or none.
    pub(super) fn take_many(self: &Arc<Places>, count: usize) -> Option<Place> {
        let less = |free: usize| free.checked_sub(count);
        let taken = self.free.fetch_update(Ordering::AcqRel, Ordering::Acquire, less);
        taken.ok().map(|_| Place(Arc::clone(self), count))
    }

    pub(super) fn taken(&self) -> usize {
        self.all - self.free.load(Ordering::Acquire)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.free.fetch_add(self.1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_free_again_when_it_is_dropped() {
        let places = Places::new(3);
        let (one, two) = (places.take(), places.take_many(2));
        assert!(one.is_some() && two.is_some() && places.take().is_none());
        drop(two);
        assert!(places.take_many(3).is_none());
        assert_eq!(places.taken(), 1);
    }
}
