//! The blocking client's distributed locks and leader elections, on a [`LockQueue`].

use std::thread;
use std::time::{Duration, Instant};

use raft_model::Index;
use raft_state::kv::{ExpiryPolicy, KeyRange};
use raft_wire::Consistency;

use crate::lock_queue::{KeyTtl, LockQueue, NearestWaiter, lock_lost_error, renewal};
use crate::{
    Client, ClientError, ClientSetup, Options, Record, RejectionReason, Watch, WatchError,
};

/// The delay before a waiter is checked again, if no node responded.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The minimum timeout of a renewal.
const MIN_RENEW_TIMEOUT: Duration = Duration::from_millis(100);

/// A client's entry in the queue for a distributed lock. The client holds the lock when it is the
/// first waiter. In a tokio program, `AsyncClient::lock` is simpler, and shares the queue.
///
/// The queue consists of the keys `NAME/lock-ID`, where the id has 16 hexadecimal digits and the
/// session `lock-ID` is open. Other keys under the name are ignored. Waiters are ordered by when
/// their keys were written.
///
/// Each waiter has its own session, which [`Lock::acquire`] keeps alive while it waits. The holder
/// must call [`Lock::renew`] regularly; otherwise its key expires, and the next client gets the
/// lock.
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
/// use raft_node::client::{Endpoint, Lock, Options};
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let options = Options::new(vec![endpoint]);
/// let ttl = Duration::from_secs(10);
/// let mut lock = Lock::enqueue(options.clone(), b"printer", b"", ttl)?;
/// assert!(lock.acquire(Duration::from_secs(5))?);
/// let mut other = Lock::enqueue(options, b"printer", b"", ttl)?;
/// assert!(!other.acquire(Duration::ZERO)?);
/// lock.release()?;
/// assert!(other.acquire(Duration::from_secs(5))?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Lock {
    client: Client,
    queue: LockQueue,
    /// This waiter's key.
    key: Vec<u8>,
    /// The fencing token: the index of the entry that wrote this waiter's key.
    token: Index,
    ttl: KeyTtl,
    alive_until: Instant,
    /// Reports when the preceding waiter is gone.
    predecessor_watch: Option<Watch>,
}

impl Lock {
    /// Joins the back of the queue for the lock `name`. Other clients can read `value`; in an
    /// election, it could be the candidate's name.
    ///
    /// `ttl` is how long the waiter survives without a request from the client. It must be at least
    /// 1 second, and is capped at 1 hour, the default session timeout. With a short TTL, other
    /// clients get the lock sooner after a crash, but a shorter stall is enough to lose it. A
    /// client that stops waiting without calling [`Lock::release`] blocks the others for this long.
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
        let ClientSetup { options, auth } = setup;
        let ttl = KeyTtl::new(ttl);
        // A call that takes longer than the session's TTL is useless.
        let (total_timeout, request_timeout) = (options.timeout, options.timeout.min(ttl.0 / 3));
        let consistency = Consistency::Linearizable;
        let mut client = Client::from_setup(
            Options { timeout: request_timeout, consistency, ..options }.with_auth(&auth),
        );
        let queue = LockQueue::new(name);
        let (key, session_name) = queue.new_waiter();
        let mut sent_at = Instant::now();
        // Reserve a quarter of the timeout for the cleanup below.
        let put_result = client.with_time_limit(total_timeout / 4 * 3, |client| {
            open_waiter_session(client, &session_name, ttl.0)?;
            sent_at = Instant::now();
            client.put_with_expiry(&key, value, ExpiryPolicy::Session)
        });
        if put_result.is_err() {
            // The key may exist or may still be created, and nothing else would release it.
            let _ = client.with_time_limit(total_timeout / 4, Client::close_session);
        }
        let (token, alive_until) = (put_result?.id.index, ttl.alive_until(sent_at));
        let predecessor_watch = None;
        Ok(Lock { client, queue, key, token, ttl, alive_until, predecessor_watch })
    }

    /// Waits up to `max_wait` for the lock, renewing the waiter in the meantime. Returns whether
    /// the client holds the lock.
    ///
    /// **Check the result.** `lock.acquire(wait)?;` compiles, and goes on without the lock if the
    /// time runs out.
    ///
    /// # Errors
    ///
    /// The same as for [`Lock::renew`].
    pub fn acquire(&mut self, max_wait: Duration) -> Result<bool, ClientError> {
        let deadline = Instant::now().checked_add(max_wait);
        let remaining = || time_until(deadline);
        if max_wait.is_zero() {
            // The watch's last report may be stale.
            self.predecessor_watch = None;
        }
        loop {
            // Renew first, because the remaining steps can be slow when nodes fail.
            self.renew_if_needed()?;
            if self.predecessor_watch.is_none() {
                let NearestWaiter { record, read_index } =
                    find_nearest_waiter(&mut self.client, &self.queue, Some(self.token))?;
                let Some(predecessor) = record else { return Ok(true) };
                if remaining().is_zero() {
                    return Ok(false);
                }
                self.renew_if_needed()?;
                self.predecessor_watch = self.watch_predecessor(&predecessor.key, read_index)?;
            }
            let remaining = remaining();
            let wait_time = remaining.min(self.ttl.0 / 4);
            match self.predecessor_watch.as_mut().map(|watch| watch.next(wait_time)) {
                Some(Ok(None)) if remaining.is_zero() => return Ok(false),
                Some(Ok(None)) => {}
                Some(Ok(Some(batch))) if batch.events.is_empty() => {}
                // The predecessor is gone, or may be.
                _ => self.predecessor_watch = None,
            }
        }
    }

    fn renew_if_needed(&mut self) -> Result<(), ClientError> {
        if self.needs_renewal() {
            self.renew()?;
            // Look up the predecessor again. If its key's expiry was changed, the key outlives the
            // session, and no watch reports that the waiter is gone.
            self.predecessor_watch = None;
        }
        Ok(())
    }

    /// Watches the predecessor's key, starting after `read_index`. Returns `None` if those changes
    /// are no longer available.
    fn watch_predecessor(
        &self,
        predecessor: &[u8],
        read_index: Index,
    ) -> Result<Option<Watch>, ClientError> {
        match Watch::open_with(
            self.client.setup(),
            KeyRange::key(predecessor),
            Some(read_index.next()),
        ) {
            Ok(watch) => Ok(Some(watch)),
            Err(WatchError::Gone { .. } | WatchError::Anew) => Ok(None),
            Err(WatchError::Failed(error)) => Err(error),
        }
    }

    /// Checks that the waiter still exists, and extends it, and thus the lock, by another TTL.
    ///
    /// # Errors
    ///
    /// If [`ClientError::is_session_ended`], the waiter is permanently lost, and another client may
    /// already hold the lock. A deleted key causes the same error. After any other error, the
    /// waiter exists until [`Lock::alive_until`] unless its key is deleted, and you can retry.
    pub fn renew(&mut self) -> Result<(), ClientError> {
        let sent_at = Instant::now();
        let remaining = self.alive_until.saturating_duration_since(sent_at);
        // Use only half of the remaining time: a client that waits for the response until the lock
        // expires has no time left to stop its work. After the expiry, the usual timeout applies.
        let timeout = if remaining.is_zero() {
            Duration::MAX
        } else {
            (remaining / 2).max(MIN_RENEW_TIMEOUT)
        };
        let builder = renewal(&self.key, self.token);
        let check = builder.transaction().expect("the key was written, so it can be compared");
        if !self.client.with_time_limit(timeout, |client| client.transact(&check))?.answer.matched {
            return Err(lock_lost_error());
        }
        self.alive_until = self.ttl.alive_until(sent_at);
        Ok(())
    }

    /// Returns a handle with which another thread can detect that this waiter is lost.
    #[must_use]
    pub fn waiter(&self) -> LockWaiter {
        let setup = self.client.setup();
        LockWaiter { setup, key: self.key.clone(), token: self.token, watch: None }
    }

    /// Whether it is time to call [`Lock::renew`], which is after a third of the time until expiry.
    #[must_use]
    pub fn needs_renewal(&self) -> bool {
        self.ttl.until_renewal(self.alive_until).is_zero()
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
        self.token.0
    }

    /// This waiter's key in the queue.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Leaves the queue. If the client holds the lock, the next one in the queue gets it.
    pub fn release(mut self) -> Result<(), ClientError> {
        self.client.close_session()
    }
}

/// Monitors the queue entry of a [`Lock`] over a separate connection. See [`Lock::waiter`].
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
/// assert!(lock.acquire(Duration::from_secs(5))?);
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
    setup: ClientSetup,
    key: Vec<u8>,
    token: Index,
    watch: Option<Watch>,
}

impl LockWaiter {
    /// Waits up to `max_wait` for the waiter to disappear, and returns whether it has. A waiter is
    /// gone when its session has ended, including by [`Lock::release`], or when its key was deleted
    /// or overwritten. While no node is reachable its state is unknown, and this call may overrun
    /// by twice [`Options::timeout`].
    pub fn is_gone_within(&mut self, max_wait: Duration) -> bool {
        let deadline = Instant::now().checked_add(max_wait);
        loop {
            let is_gone = if self.watch.is_none() { self.check_and_watch() } else { Ok(false) };
            let remaining = time_until(deadline);
            match is_gone {
                Ok(true) => return true,
                Ok(false) => {}
                // Usually the failed attempt has already taken some time.
                Err(_) => thread::sleep(remaining.min(RETRY_DELAY)),
            }
            match self.watch.as_mut().map(|watch| watch.next(remaining)) {
                Some(Ok(None)) => {}
                Some(Ok(Some(batch))) if batch.events.is_empty() => {}
                // The key was changed, or may have been.
                _ => self.watch = None,
            }
            if remaining.is_zero() {
                return false;
            }
        }
    }

    /// Returns whether the waiter is gone. If it isn't, starts watching its key.
    fn check_and_watch(&mut self) -> Result<bool, WatchError> {
        let response = Client::from_setup(self.setup.clone()).get(&[&self.key])?;
        if response.answer[0].as_ref().is_none_or(|value| value.mod_index != self.token) {
            return Ok(true);
        }
        let from = Some(response.read_index.next());
        self.watch = Some(Watch::open_with(self.setup.clone(), KeyRange::key(&self.key), from)?);
        Ok(false)
    }
}

/// Reads the holder of the lock `name`: its key, with the value passed to [`Lock::enqueue`]. The
/// fencing token is the key's [`mod_index`](Record::mod_index).
pub fn holder(client: &mut Client, name: &[u8]) -> Result<Option<Record>, ClientError> {
    Ok(find_nearest_waiter(client, &LockQueue::new(name), None)?.record)
}

fn find_nearest_waiter(
    client: &mut Client,
    queue: &LockQueue,
    before: Option<Index>,
) -> Result<NearestWaiter, ClientError> {
    let mut search = queue.search(before, client.options().consistency);
    client.with_shared_deadline(|client| {
        loop {
            let nearest = search.handle_reply(client.execute(search.next_request()?)?);
            if let Some(nearest) = client.disconnect_if_unreadable(nearest)? {
                return Ok(nearest);
            }
        }
    })
}

fn time_until(deadline: Option<Instant>) -> Duration {
    deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
}

/// Opens a waiter's session. A slow DNS lookup can outlast the request timeout, which the TTL caps,
/// so the request is then repeated while another one fits in the shared deadline.
fn open_waiter_session(client: &mut Client, name: &[u8], ttl: Duration) -> Result<(), ClientError> {
    loop {
        let result = client.open_session_for(name, Some(ttl));
        let Err(ClientError::Refused(rejection)) = &result else { return result };
        let is_dns_failing = rejection.reason == RejectionReason::CannotConnect
            && rejection.tried.iter().any(|attempt| attempt.result.is_lookup_failure());
        let Options { timeout, patient, .. } = *client.options();
        let remaining = client.deadline_after(timeout * 2).since(client.clock.now());
        if !is_dns_failing || !patient || remaining <= timeout {
            return result;
        }
    }
}
