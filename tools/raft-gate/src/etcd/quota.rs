//! Limits the concurrent use of a resource, such as connections, watches or bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A counting semaphore that never waits.
#[derive(Debug)]
pub struct Quota {
    limit: usize,
    available: AtomicUsize,
}

/// A share of a quota, which is released on drop.
#[derive(Debug)]
pub struct Permit {
    quota: Arc<Quota>,
    amount: usize,
}

impl Quota {
    /// Creates a quota with `limit` available units.
    pub fn new(limit: usize) -> Arc<Quota> {
        Arc::new(Quota { limit, available: AtomicUsize::new(limit) })
    }

    /// Creates a quota that only counts usage.
    pub(super) fn unlimited() -> Arc<Quota> {
        Quota::new(usize::MAX)
    }

    /// Acquires one unit, if available.
    pub fn try_acquire(self: &Arc<Quota>) -> Option<Permit> {
        self.try_acquire_many(1)
    }

    /// Acquires `amount` units, or none if fewer are available.
    pub(super) fn try_acquire_many(self: &Arc<Quota>, amount: usize) -> Option<Permit> {
        let subtract = |available: usize| available.checked_sub(amount);
        self.available.fetch_update(Ordering::AcqRel, Ordering::Acquire, subtract).ok()?;
        Some(Permit { quota: Arc::clone(self), amount })
    }

    pub(super) fn in_use(&self) -> usize {
        self.limit - self.available.load(Ordering::Acquire)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.quota.available.fetch_add(self.amount, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_permit_releases_its_amount() {
        let quota = Quota::new(3);
        let single_permit = quota.try_acquire();
        let double_permit = quota.try_acquire_many(2);
        assert!(
            single_permit.is_some() && double_permit.is_some() && quota.try_acquire().is_none()
        );
        drop(double_permit);
        assert!(quota.try_acquire_many(3).is_none());
        assert_eq!(quota.in_use(), 1);
    }
}
