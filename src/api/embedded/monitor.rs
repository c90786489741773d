//! A value for whose changes any number of threads and tasks can wait.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Monitor<T> {
    value: Mutex<T>,
    changed: Condvar,
    #[cfg(feature = "tokio")]
    notify: tokio::sync::Notify,
}

impl<T> Monitor<T> {
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the value, and wakes all waiters.
    pub(super) fn update(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.lock());
        self.changed.notify_all();
        #[cfg(feature = "tokio")]
        self.notify.notify_waiters();
    }

    /// Blocks until `check` returns a result.
    pub(super) fn wait<R>(&self, check: impl FnMut(&mut T) -> Option<R>) -> R {
        self.wait_timeout(Duration::MAX, check).expect("this timeout never passes")
    }

    /// Like `wait`, but returns `None` after `timeout`.
    pub(super) fn wait_timeout<R>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&mut T) -> Option<R>,
    ) -> Option<R> {
        let mut result = None;
        drop(self.changed.wait_timeout_while(self.lock(), timeout, |value| {
            result = check(value);
            result.is_none()
        }));
        result
    }

    #[cfg(feature = "tokio")]
    pub(super) async fn wait_async<R>(&self, mut check: impl FnMut(&mut T) -> Option<R>) -> R {
        loop {
            // Register before checking, so that a notification between the two steps isn't missed.
            let notified = self.notify.notified();
            if let Some(result) = check(&mut self.lock()) {
                return result;
            }
            notified.await;
        }
    }
}
