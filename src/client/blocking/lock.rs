//! The blocking client's distributed locks and leader elections, which a [keeper](crate::keeper)
//! runs.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use raft_model::Index;

use super::keeper_threads::{block_on, running_keepers, shared_keeper};
use crate::clock::Clock;
use crate::keeper::{Keeper, ManualLock, Turn, WaiterHandle, WaiterTiming, first_of};
use crate::lock_queue::{HolderSearch, LockQueue};
use crate::request::watch_call::is_cluster_replaced;
use crate::{AcquireError, Client, ClientError, ClientSetup, Options, Record};

/// The delay before a waiter is checked again, if no node responded.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A client's entry in the queue for a distributed lock. The client holds the lock when it is the
/// first waiter. In a tokio program, `AsyncClient::lock` is simpler, and shares the queue.
///
/// The queue consists of the keys `NAME/lock-ID`, where the id has 16 hexadecimal digits and the
/// session `lock-ID` is open. Other keys under the name are ignored. Waiters are ordered by when
/// their keys were written.
///
/// Each waiter has its own session, which [`Lock::acquire_within`] keeps alive while it waits. The
/// holder must call [`Lock::renew`] regularly; otherwise its key expires, and the next client gets
/// the lock. Dropping a `Lock` leaves the queue in the background, unless it was acquired: then it
/// stays taken until its TTL ends. All locks with the same options and credentials share two threads
/// and two connections.
///
/// **A lock can be lost while it is held**, because the client didn't reach the cluster in time or
/// its key was deleted. [`Lock::renew`] then fails. To detect a deleted key immediately, monitor
/// the [waiter](Lock::waiter) on a separate thread.
///
/// **A lock alone doesn't protect anything.** A client that was paused may believe that it holds
/// the lock while another client does. No clock can prevent that, since the client may be paused
/// again right after reading it. So send the [fencing token](Lock::token) with every request to the
/// protected resource, which must reject any token lower than the highest it has seen. Tokens
/// increase from one holder to the next.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use std::time::Duration;
/// use raft_node::client::{AcquireError, Endpoint, Lock, Options};
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let options = Options::new(vec![endpoint]);
/// let ttl = Duration::from_secs(10);
/// let mut lock = Lock::enqueue(options.clone(), b"printer", b"", ttl)?;
/// lock.acquire_within(Duration::from_secs(5))?;
/// let mut other = Lock::enqueue(options, b"printer", b"", ttl)?;
/// assert!(matches!(other.acquire_within(Duration::ZERO), Err(AcquireError::Held)));
/// lock.release()?;
/// other.acquire_within(Duration::from_secs(5))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Lock {
    inner: ManualLock,
    clock: Clock,
    alive_until: Instant,
}

impl Lock {
    /// Joins the back of the queue for the lock `name`. Other clients can read `value`; in an
    /// election, it could be the candidate's name.
    ///
    /// `ttl` is how long the waiter survives without a request from the client. It must be at least
    /// 1 second, and is capped at 1 hour, the default session timeout. With a short TTL, other
    /// clients get the lock sooner after a crash, but a shorter stall is enough to lose it. A
    /// process that exits without calling [`Lock::release`] blocks the others for this long.
    pub fn enqueue(
        options: Options,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        Lock::enqueue_with(options.into(), name, value, ttl)
    }

    /// Like [`Lock::enqueue`], with a [`ClientAuth`](crate::ClientAuth).
    pub fn enqueue_with(
        setup: ClientSetup,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        loop {
            let (keeper, clock, is_reused) = shared_keeper(&setup);
            match block_on(None, ManualLock::enqueue(&keeper, name, value, ttl)) {
                // Earlier locks have bound that keeper to the old cluster.
                Err(error) if is_reused && is_cluster_replaced(&error) => {}
                result => {
                    let mut lock = Lock { inner: result?, clock, alive_until: Instant::now() };
                    lock.update_deadline();
                    return Ok(lock);
                }
            }
        }
    }

    fn update_deadline(&mut self) {
        let deadline = self.inner.deadline().map(|deadline| self.clock.instant_at(deadline));
        self.alive_until = deadline.unwrap_or(self.alive_until.min(Instant::now()));
    }

    /// Waits up to `max_wait` for the lock, renewing the waiter in the meantime.
    ///
    /// # Errors
    ///
    /// [`AcquireError::Held`] if the time has run out. The waiter keeps its place, so you can call
    /// this again. The other errors are those of [`Lock::renew`].
    #[doc(alias = "acquire")]
    pub fn acquire_within(&mut self, max_wait: Duration) -> Result<(), AcquireError> {
        let deadline = Instant::now().checked_add(max_wait);
        let timeout = (!max_wait.is_zero()).then(|| passed(deadline));
        let result = block_on(deadline, self.inner.acquire(timeout));
        self.update_deadline();
        result?.then_some(()).ok_or(AcquireError::Held)
    }

    /// Checks that the waiter still exists, and extends it, and thus the lock, by another TTL.
    ///
    /// # Errors
    ///
    /// If [`ClientError::is_session_ended`], the waiter is permanently lost, and another client may
    /// already hold the lock. A deleted key or a restored cluster causes the same error. After
    /// any other error, the waiter exists until [`Lock::alive_until`] unless its key is deleted, and you can retry.
    pub fn renew(&mut self) -> Result<(), ClientError> {
        let result = block_on(None, self.inner.renew());
        self.update_deadline();
        result
    }

    /// Returns a handle with which another thread can detect that this waiter is lost.
    #[must_use]
    pub fn waiter(&self) -> LockWaiter {
        let key = self.inner.key();
        LockWaiter {
            keeper: self.inner.keeper(),
            queue: self.inner.queue.clone(),
            key: key.key().to_vec(),
            token: key.written_at(),
            timing: key.waiter_timing(),
            observer: None,
        }
    }

    /// Whether it is time to call [`Lock::renew`], which is after a third of the time until expiry.
    #[must_use]
    pub fn needs_renewal(&self) -> bool {
        self.inner.needs_renewal()
    }

    /// The time until which the waiter is guaranteed to exist, by this host's clock, unless that
    /// clock stops. On Linux it stops while the host is suspended.
    #[must_use]
    pub const fn alive_until(&self) -> Instant {
        self.alive_until
    }

    /// The fencing token. It is higher than the tokens of all earlier holders.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.inner.key().written_at().0
    }

    /// This waiter's key in the queue.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.inner.key().key()
    }

    /// Leaves the queue. If the client holds the lock, the next one in the queue gets it.
    ///
    /// # Errors
    ///
    /// If the cluster didn't confirm that in time. A background thread then keeps trying.
    pub fn release(self) -> Result<(), ClientError> {
        block_on(None, self.inner.release())
    }

    /// The keys that the background threads are still trying to remove.
    #[doc(hidden)]
    #[must_use]
    pub fn leaving_keys() -> Vec<Vec<u8>> {
        running_keepers().iter().flat_map(Keeper::leaving_keys).collect()
    }
}

/// Monitors the queue entry of a [`Lock`]. See [`Lock::waiter`].
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use std::sync::Arc;
/// use std::sync::atomic::{AtomicBool, Ordering};
/// use std::thread;
/// use std::time::Duration;
/// use raft_node::client::{Client, Endpoint, Lock, Options};
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let options = Options::new(vec![endpoint]);
/// let ttl = Duration::from_secs(60);
/// let mut lock = Lock::enqueue(options.clone(), b"printer", b"", ttl)?;
/// lock.acquire_within(Duration::from_secs(5))?;
///
/// let (mut waiter, is_lost) = (lock.waiter(), Arc::new(AtomicBool::new(false)));
/// let flag = Arc::clone(&is_lost);
/// thread::spawn(move || {
///     while !waiter.is_gone_within(Duration::from_secs(60)) {}
///     flag.store(true, Ordering::Relaxed);
/// });
/// # Client::new(options).delete(lock.key())?;
/// while !is_lost.load(Ordering::Relaxed) {
///     // Use what the lock protects, a step at a time.
///     if lock.needs_renewal() {
///         lock.renew()?;
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct LockWaiter {
    keeper: Arc<Keeper>,
    queue: LockQueue,
    key: Vec<u8>,
    token: Index,
    timing: WaiterTiming,
    /// `None` initially and after an error.
    observer: Option<WaiterHandle>,
}

impl LockWaiter {
    /// Waits up to `max_wait` for the waiter to disappear, and returns whether it has. A waiter is
    /// gone when its session has ended, including by [`Lock::release`], or when its key was deleted
    /// or overwritten, or the cluster was restored. While no node is reachable its state is
    /// unknown, and this call may overrun by twice [`Options::timeout`].
    pub fn is_gone_within(&mut self, max_wait: Duration) -> bool {
        let deadline = Instant::now().checked_add(max_wait);
        loop {
            let observer = self.observer.get_or_insert_with(|| {
                self.keeper.observe_waiter(self.queue.clone(), &self.key, self.token, self.timing)
            });
            let turn = block_on(deadline, async {
                observer.turn(|_| true).await;
                let is_final = |turn: &Turn| !matches!(turn, Turn::Behind);
                first_of(passed(deadline), observer.turn(is_final)).await;
                observer.turn(|_| true).await
            });
            let Turn::Failed(_) = turn else { return !matches!(turn, Turn::Behind) };
            self.observer = None;
            let remaining = time_until(deadline);
            if remaining.is_zero() {
                return false;
            }
            thread::sleep(remaining.min(RETRY_DELAY));
        }
    }
}

/// Reads the holder of the lock `name`: its key, with the value passed to [`Lock::enqueue`]. The
/// fencing token is the key's [`mod_index`](Record::mod_index).
pub fn holder(client: &mut Client, name: &[u8]) -> Result<Option<Record>, ClientError> {
    let mut search = HolderSearch::new(name, client.options().consistency);
    client.with_shared_deadline(|client| {
        loop {
            let holder = search.handle_reply(client.execute(search.next_request()?)?);
            if let Some(holder) = client.disconnect_if_unreadable(holder)? {
                return Ok(holder);
            }
        }
    })
}

fn time_until(deadline: Option<Instant>) -> Duration {
    deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
}

/// Finishes when it is polled after the deadline, which [`block_on`] sees to.
fn passed(deadline: Option<Instant>) -> impl Future<Output = ()> {
    poll_fn(move |_| if time_until(deadline).is_zero() { Poll::Ready(()) } else { Poll::Pending })
}
