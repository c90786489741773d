//! Limits how much of something is in use at a time: connections, watches, or bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A counting semaphore that never waits.
#[derive(Debug)]
pub struct Quota {
    limit: usize,
    free: AtomicUsize,
}

/// A part of a quota, which is free again when this is dropped.
#[derive(Debug)]
pub struct Permit {
    quota: Arc<Quota>,
    amount: usize,
}

impl Quota {
    /// A quota of which nothing is taken.
    pub fn new(limit: usize) -> Arc<Quota> {
        Arc::new(Quota { limit, free: AtomicUsize::new(limit) })
    }

    /// A quota that only counts.
    pub(super) fn unlimited() -> Arc<Quota> {
        Quota::new(usize::MAX)
    }

    /// Takes one unit, if there is one.
    pub fn take(self: &Arc<Quota>) -> Option<Permit> {
        self.take_many(1)
    }

    /// Takes the whole amount, or nothing.
    pub(super) fn take_many(self: &Arc<Quota>, amount: usize) -> Option<Permit> {
        let subtract = |free: usize| free.checked_sub(amount);
        self.free.fetch_update(Ordering::AcqRel, Ordering::Acquire, subtract).ok()?;
        Some(Permit { quota: Arc::clone(self), amount })
    }

    pub(super) fn taken(&self) -> usize {
        self.limit - self.free.load(Ordering::Acquire)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.quota.free.fetch_add(self.amount, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_amount_is_free_again_when_its_permit_is_dropped() {
        let quota = Quota::new(3);
        let one = quota.take();
        let two = quota.take_many(2);
        assert!(one.is_some() && two.is_some() && quota.take().is_none());
        drop(two);
        assert!(quota.take_many(3).is_none());
        assert_eq!(quota.taken(), 1);
    }
}
