//! Distributed locks and leader elections. Each client that wants a lock joins a queue as a
//! *waiter*: it writes one key, which is attached to its session. The first waiter holds the lock.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use raft_model::Index;
use raft_state::kv::{
    CommandRejection, Comparand, CompareOp, Condition, ExpiryPolicy, KeyRange, Scan, Settings,
    TransactionBuilder,
};
use raft_wire::Consistency;

use crate::{
    Client, ClientError, ClientSetup, Options, Record, RejectionReason, Watch, WatchError,
};

/// Separates the lock name from the waiter id in a waiter's key.
const WAITER_INFIX: &[u8] = b"/lock-";

/// The number of hexadecimal digits in a waiter id.
const WAITER_ID_DIGITS: usize = 16;

/// The maximum number of candidate waiter keys kept per scan. Usually the first candidate is a real
/// waiter.
const MAX_CANDIDATES: usize = 32;

/// The delay before a waiter is checked again, if no node responded.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The minimum timeout of a renewal.
const MIN_RENEW_TIMEOUT: Duration = Duration::from_millis(100);

/// A client's entry in the queue for a distributed lock. The client holds the lock when it is the
/// first waiter.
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
    /// The common prefix of all keys in the queue.
    queue_prefix: Vec<u8>,
    /// This waiter's key.
    key: Vec<u8>,
    /// The fencing token: the index of the entry that wrote this waiter's key.
    token: Index,
    ttl: Duration,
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
        let ttl = ttl.min(Settings::default().session_timeout);
        // A call that takes longer than the session's TTL is useless.
        let (total_timeout, request_timeout) = (options.timeout, options.timeout.min(ttl / 3));
        let consistency = Consistency::Linearizable;
        let mut client = Client::from_setup(
            Options { timeout: request_timeout, consistency, ..options }.with_auth(&auth),
        );
        let waiter_id = format!("{:0WAITER_ID_DIGITS$x}", rand::random::<u64>());
        let session_name = format!("lock-{waiter_id}");
        let queue_prefix = [name, WAITER_INFIX].concat();
        let key = [&queue_prefix[..], waiter_id.as_bytes()].concat();
        let mut sent_at = Instant::now();
        // Reserve a quarter of the timeout for the cleanup below.
        let put_result = client.with_time_limit(total_timeout / 4 * 3, |client| {
            open_waiter_session(client, session_name.as_bytes(), ttl)?;
            sent_at = Instant::now();
            client.put_with_expiry(&key, value, ExpiryPolicy::Session)
        });
        if put_result.is_err() {
            // The key may exist or may still be created, and nothing else would release it.
            let _ = client.with_time_limit(total_timeout / 4, Client::close_session);
        }
        let (token, alive_until) = (put_result?.id.index, sent_at + with_drift_margin(ttl));
        let predecessor_watch = None;
        Ok(Lock { client, queue_prefix, key, token, ttl, alive_until, predecessor_watch })
    }

    /// Waits up to `max_wait` for the lock, renewing the waiter in the meantime. Returns whether
    /// the client holds the lock.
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
                let Some((predecessor, read_index)) = self.find_predecessor()? else {
                    return Ok(true);
                };
                if remaining().is_zero() {
                    return Ok(false);
                }
                self.renew_if_needed()?;
                self.predecessor_watch = self.watch_predecessor(&predecessor, read_index)?;
            }
            let remaining = remaining();
            let wait_time = remaining.min(self.ttl / 4);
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
        // Any command in a session keeps it alive. This one also checks that the key wasn't
        // changed.
        let mut builder = TransactionBuilder::default();
        let operand = Comparand::ModIndex(self.token);
        builder.require(&Condition { key: &self.key, sign: CompareOp::Equal, operand });
        let check = builder.transaction().expect("the key was written, so it can be compared");
        if !self.client.with_time_limit(timeout, |client| client.transact(&check))?.answer.matched {
            return Err(lock_lost_error());
        }
        self.alive_until = sent_at + with_drift_margin(self.ttl);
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
        self.alive_until.saturating_duration_since(Instant::now())
            < with_drift_margin(self.ttl) * 2 / 3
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

    /// Returns the key of the preceding waiter, and the index at which it was read.
    fn find_predecessor(&mut self) -> Result<Option<(Vec<u8>, Index)>, ClientError> {
        let (token, mut is_queued) = (self.token, false);
        let (predecessor, read_index) =
            find_nearest_waiter(&mut self.client, &self.queue_prefix, |index| {
                is_queued |= index == token;
                token.0.checked_sub(index.0)
            })?;
        if is_queued {
            Ok(predecessor.map(|record| (record.key, read_index)))
        } else {
            Err(lock_lost_error())
        }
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
    let queue_prefix = [name, WAITER_INFIX].concat();
    Ok(find_nearest_waiter(client, &queue_prefix, |index| Some(index.0))?.0)
}

/// Finds the waiter with the smallest positive `distance`, and the index at which it was read.
/// `distance` receives the index of the entry that wrote a waiter's key, and returns `None` to
/// ignore that waiter.
fn find_nearest_waiter(
    client: &mut Client,
    queue_prefix: &[u8],
    mut distance: impl FnMut(Index) -> Option<u64>,
) -> Result<(Option<Record>, Index), ClientError> {
    // The candidates up to this distance have turned out not to be waiters.
    let mut skipped_distance = 0;
    client.with_shared_deadline(|client| {
        loop {
            // Keyed by distance. Distances are unique, because each waiter's key was written by a
            // different entry.
            let mut candidates = BTreeMap::new();
            let read_index = for_each_waiter(client, queue_prefix, |record| {
                let distance =
                    distance(record.mod_index).filter(|distance| *distance > skipped_distance);
                candidates.extend(distance.map(|distance| (distance, record)));
                if candidates.len() > MAX_CANDIDATES {
                    candidates.pop_last();
                }
            })?;
            if candidates.is_empty() {
                return Ok((None, read_index));
            }
            for (distance, record) in candidates {
                let session = waiter_session_name(queue_prefix, &record.key)
                    .expect("candidates are well-formed waiter keys");
                if client.session_state(session)?.answer.is_some_and(|state| !state.is_closed()) {
                    return Ok((Some(record), read_index));
                }
                // The key only looks like a waiter, for example because it was imported, or the
                // waiter has left in the meantime.
                skipped_distance = distance;
            }
        }
    })
}

/// Returns the name of the waiter's session, which has the same id as its key. Returns `None` if
/// `key` isn't a well-formed waiter key.
fn waiter_session_name<'a>(queue_prefix: &[u8], key: &'a [u8]) -> Option<&'a [u8]> {
    let waiter_id = key.strip_prefix(queue_prefix)?;
    let is_hex_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_well_formed = waiter_id.len() == WAITER_ID_DIGITS && waiter_id.iter().all(is_hex_digit);
    let slash_index = queue_prefix.len() - WAITER_INFIX.len();
    is_well_formed.then(|| &key[slash_index + 1..])
}

/// Calls `visit` with every well-formed waiter key. Returns the index at which the first page was
/// read. Waiters may come and go between pages, but a new one is always ordered after all existing
/// ones.
fn for_each_waiter(
    client: &mut Client,
    queue_prefix: &[u8],
    mut visit: impl FnMut(Record),
) -> Result<Index, ClientError> {
    let (mut from, mut first_read_index) = (Vec::new(), None);
    client.with_shared_deadline(|client| {
        loop {
            let page = client.scan(&Scan { prefix: queue_prefix, from: &from, ..Scan::ALL })?;
            let first_read_index = *first_read_index.get_or_insert(page.read_index);
            let records = page.answer.records.into_iter();
            records
                .filter(|record| waiter_session_name(queue_prefix, &record.key).is_some())
                .for_each(&mut visit);
            match page.answer.cursor {
                Some(cursor) => from = cursor,
                None => return Ok(first_read_index),
            }
        }
    })
}

/// The error for a waiter that no longer exists.
fn lock_lost_error() -> ClientError {
    ClientError::rejected(RejectionReason::Store(CommandRejection::SessionForgotten), Vec::new())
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

/// Returns 90% of `ttl`, to allow for clock drift.
fn with_drift_margin(ttl: Duration) -> Duration {
    ttl * 9 / 10
}
