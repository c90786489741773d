//! The logic of the blocking [`Lock`](crate::Lock), whose holder renews it.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use raft_model::Time;

use super::handles::first_of;
use super::key::KeyKind;
use super::{Keeper, KeyHandle, Turn, WaiterHandle};
use crate::ClientError;
use crate::lock_queue::LockQueue;

/// The minimum timeout of a renewal.
const MIN_RENEW_TIMEOUT: Duration = Duration::from_millis(100);

/// A waiter that is renewed only by calls.
#[derive(Debug)]
pub struct ManualLock {
    /// `None` only while the lock is being released.
    key: Option<KeyHandle>,
    pub(crate) queue: LockQueue,
    /// Kept between calls, so that a series of short waits needs no reads.
    waiter: Option<WaiterHandle>,
    /// Whether the application was last told that it holds the lock.
    is_held: bool,
}

impl ManualLock {
    /// Joins the back of the lock's queue.
    pub async fn enqueue(
        keeper: &Arc<Keeper>,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<ManualLock, ClientError> {
        let queue = LockQueue::new(name);
        let key = Some(keeper.enqueue(&queue, value, ttl, KeyKind::ManualLock).await?);
        Ok(ManualLock { key, queue, waiter: None, is_held: false })
    }

    /// The waiter's key.
    #[must_use]
    pub const fn key(&self) -> &KeyHandle {
        self.key.as_ref().expect("the lock hasn't been released")
    }

    pub(crate) fn keeper(&self) -> Arc<Keeper> {
        Arc::clone(&self.key().keeper)
    }

    /// Like [`KeyHandle::alive_until`], but a time that has passed doesn't rule out a renewal.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.key().observe(None, |key, _| key.alive_until())
    }

    /// Waits for the lock until `timeout` finishes, and returns whether it is held. Without a
    /// timeout, it only reads the queue.
    pub async fn acquire(
        &mut self,
        timeout: Option<impl Future<Output = ()>>,
    ) -> Result<bool, ClientError> {
        let result = self.wait_for_turn(timeout).await;
        self.is_held |= matches!(result, Ok(true));
        result.inspect_err(|error| self.on_error(error))
    }

    async fn wait_for_turn(
        &mut self,
        timeout: Option<impl Future<Output = ()>>,
    ) -> Result<bool, ClientError> {
        // Renew first, because the remaining steps can be slow when nodes fail.
        self.renew_if_needed().await?;
        // What the keeper has found between two calls may be outdated, unless it is still watching.
        let is_watching = |waiter: &WaiterHandle| {
            timeout.is_some() && matches!(waiter.current_turn(Waker::noop()), Turn::Behind)
        };
        let waiter = self.waiter.take().filter(is_watching);
        let waiter = waiter.unwrap_or_else(|| self.key().join(self.queue.clone()));
        let renewals = Renewals::start(self.key());
        let mut is_first = self.key().wait_in(&waiter, |_| true).await?;
        if let Some(timeout) = timeout.filter(|_| !is_first) {
            let turn = self.key().wait_in(&waiter, |turn| !matches!(turn, Turn::Behind));
            is_first = first_of(timeout, turn).await.transpose()?.is_some();
        }
        drop(renewals);
        if is_first {
            self.renew_if_needed().await?;
        } else {
            self.waiter = Some(waiter);
        }
        Ok(is_first)
    }

    /// Whether it is time to call [`ManualLock::renew`].
    #[must_use]
    pub fn needs_renewal(&self) -> bool {
        self.key().observe(None, |key, now| {
            key.alive_until().is_none_or(|until| key.spec.ttl.renewal_due_at(until) <= now)
        })
    }

    async fn renew_if_needed(&mut self) -> Result<(), ClientError> {
        if self.needs_renewal() { self.renew().await } else { Ok(()) }
    }

    /// Checks that the waiter still exists, and extends it by another TTL.
    pub async fn renew(&mut self) -> Result<(), ClientError> {
        self.key().update(|key, now| {
            let remaining = key.alive_until().unwrap_or(now).since(now);
            // Use only half of the remaining time: a client that waits for the response until the
            // lock expires has no time left to stop its work.
            let limit = if remaining.is_zero() { Duration::MAX } else { remaining / 2 };
            key.renew(limit.max(MIN_RENEW_TIMEOUT), now);
        });
        self.key().result().await.inspect_err(|error| self.on_error(error))
    }

    fn on_error(&mut self, error: &ClientError) {
        self.is_held &= !error.is_session_ended();
    }

    /// Leaves the queue. After an error, the keeper keeps trying.
    pub async fn release(mut self) -> Result<(), ClientError> {
        self.waiter = None;
        self.key.take().expect("the lock hasn't been released").release().await
    }
}

impl Drop for ManualLock {
    /// A program may drop a lock that it has acquired, and count on holding it for the TTL.
    fn drop(&mut self) {
        if let Some(key) = self.key.as_ref().filter(|_| self.is_held) {
            key.update(|key, _| key.detach());
        }
    }
}

/// Makes the keeper renew a key.
struct Renewals<'a>(&'a KeyHandle);

impl Renewals<'_> {
    fn start(key: &KeyHandle) -> Renewals<'_> {
        key.update(|key, _| key.set_renewing(true));
        Renewals(key)
    }
}

impl Drop for Renewals<'_> {
    fn drop(&mut self) {
        self.0.update(|key, _| key.set_renewing(false));
    }
}
