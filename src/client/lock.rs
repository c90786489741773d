//! Locks and elections. The clients that want a lock queue up with one key each, which lives with
//! the client's session.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use raft_model::Index;
use raft_state::kv::{
    CommandRejection, Comparand, CompareOp, Condition, ExpiryPolicy, KeyRange, Scan, Settings,
    TransactionBuilder,
};
use raft_wire::Consistency;

use super::{
    Client, ClientError, ClientSetup, Options, Record, RejectionReason, Watch, WatchError,
};

/// Comes after the name of a lock in the keys of its queue, before the number of the place.
const WAITER_INFIX: &[u8] = b"/lock-";

/// How many hexadecimal digits the number of a place has.
const WAITER_ID_DIGITS: usize = 16;

/// How many keys that look like places are remembered at a time. Usually the first one is a place.
const MAX_CANDIDATES: usize = 32;

/// The pause before the nodes are asked again for a place, if none has answered.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The least timeout of a call that keeps the place alive.
const MIN_RENEW_TIMEOUT: Duration = Duration::from_millis(100);

/// A place in the queue for a lock. The client holds the lock when its place is the first.
///
/// The queue consists of the keys `NAME/lock-NUMBER`, where the number has 16 hexadecimal digits
/// and the session `lock-NUMBER` is open. Other keys below the name don't belong to it. The place
/// that was written first is the first.
///
/// The place lives with a session of its own. [`Lock::acquire`] keeps it alive while it waits. A
/// client that holds the lock calls [`Lock::renew`] regularly; otherwise its place expires, and the
/// next client gets the lock.
///
/// **A lock can be lost while it is held**, because the client didn't reach the cluster in time or
/// somebody deleted its key. Then [`Lock::renew`] fails. To learn of a deleted key at once, give the
/// [place](Lock::waiter) to a thread of its own.
///
/// **A lock alone doesn't protect anything.** A client that was paused may believe that it holds
/// the lock while another client does. No clock can prevent that, since the client may be paused
/// again right after looking at it. So send the [fencing token](Lock::token) with every request to
/// the resource that the lock protects. The resource must refuse any token lower than the highest
/// it has seen. Tokens rise from one holder to the next.
///
/// ```
/// # use raft_test_cluster::lone_node;
/// use std::time::Duration;
/// use raft_node::client::{Endpoint, Lock, Options};
///
/// let endpoint = Endpoint::parse("127.0.0.1:3111")?;
/// # let endpoint = Endpoint::parse(&lone_node::start().0.to_string())?;
/// let options = Options::new(vec![endpoint]);
/// let mut lock = Lock::enqueue(options.clone(), b"printer", b"", Duration::from_secs(10))?;
/// assert!(lock.acquire(Duration::from_secs(5))?);
/// let mut other = Lock::enqueue(options, b"printer", b"", Duration::from_secs(10))?;
/// assert!(!other.acquire(Duration::ZERO)?);
/// lock.release()?;
/// assert!(other.acquire(Duration::from_secs(5))?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Lock {
    client: Client,
    /// What all keys of the queue begin with.
    queue_prefix: Vec<u8>,
    /// The key of this place.
    key: Vec<u8>,
    token: Index,
    ttl: Duration,
    alive_until: Instant,
    /// Reports when the place before this one is gone.
    predecessor_watch: Option<Watch>,
}

impl Lock {
    /// Takes the last place in the queue for the lock of this name. Other clients can read `value`:
    /// in an election, for example, the name of the candidate.
    ///
    /// `ttl` is how long the place survives without a request from the client: at least 1
    /// second. More than 1 hour counts as 1 hour, the default timeout of all sessions. With a short
    /// time, other clients get the lock sooner after a crash, but a shorter pause is enough to lose
    /// it. A client that stops waiting without calling [`Lock::release`] blocks the others for this
    /// long.
    pub fn enqueue(
        options: Options,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        Lock::enqueue_with(options.into(), name, value, ttl)
    }

    /// Like [`Lock::enqueue`], with an [`ClientAuth`](super::ClientAuth).
    pub fn enqueue_with(
        setup: ClientSetup,
        name: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<Lock, ClientError> {
        let ClientSetup { options, auth } = setup;
        let ttl = ttl.min(Settings::default().session_timeout);
        // A call that takes longer than the session lives is useless.
        let (total_timeout, timeout) = (options.timeout, options.timeout.min(ttl / 3));
        let consistency = Consistency::Linearizable;
        let mut client =
            Client::from_setup(Options { timeout, consistency, ..options }.with_auth(&auth));
        let waiter_id = format!("{:0WAITER_ID_DIGITS$x}", rand::random::<u64>());
        let session = format!("lock-{waiter_id}");
        let queue_prefix = [name, WAITER_INFIX].concat();
        let key = [&queue_prefix[..], waiter_id.as_bytes()].concat();
        let mut sent_at = Instant::now();
        let put_result = client.with_time_limit(total_timeout / 4 * 3, |client| {
            client.open_session_for(session.as_bytes(), Some(ttl))?;
            sent_at = Instant::now();
            client.put_with_expiry(&key, value, ExpiryPolicy::Session)
        });
        if put_result.is_err() {
            // The place may exist, or may still be created, and then nobody would give it up.
            let _ = client.with_time_limit(total_timeout / 4, Client::close_session);
        }
        let (token, alive_until) = (put_result?.id.index, sent_at + with_drift_margin(ttl));
        let predecessor_watch = None;
        Ok(Lock { client, queue_prefix, key, token, ttl, alive_until, predecessor_watch })
    }

    /// Waits for the lock, for at most `max_wait`, and keeps the place alive meanwhile. Returns
    /// whether the client holds the lock.
    ///
    /// # Errors
    ///
    /// Those of [`Lock::renew`].
    pub fn acquire(&mut self, max_wait: Duration) -> Result<bool, ClientError> {
        let deadline = Instant::now().checked_add(max_wait);
        let remaining = || time_until(deadline);
        if max_wait.is_zero() {
            // The last report of a watch may be old.
            self.predecessor_watch = None;
        }
        loop {
            // This comes first, because the rest may take long when nodes fail.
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
                // The place before this one is gone, or may be.
                _ => self.predecessor_watch = None,
            }
        }
    }

    fn renew_if_needed(&mut self) -> Result<(), ClientError> {
        if self.needs_renewal() {
            self.renew()?;
            // Look again for the place before this one. If somebody has changed the lifetime of its
            // key, the key survives the session, and no watch reports that the place is gone.
            self.predecessor_watch = None;
        }
        Ok(())
    }

    /// Watches the key of the place before this one, from the entry after `read_index` on. Returns `None`
    /// if those changes are no longer available.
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

    /// Checks that the place still exists, and extends it, and so the lock, by another
    /// `time_to_live`.
    ///
    /// # Errors
    ///
    /// If [`ClientError::is_session_ended`], the place is lost for good, and another client may
    /// already hold the lock. That is also the error if somebody has deleted the key. After any
    /// other failure, the place exists until [`Lock::alive_until`], unless its key is deleted, and
    /// you can call this again.
    pub fn renew(&mut self) -> Result<(), ClientError> {
        let sent_at = Instant::now();
        let remaining = self.alive_until.saturating_duration_since(sent_at);
        // A client that waits for an answer until the lock is lost has no time left to stop its
        // work.
        let timeout = if remaining.is_zero() {
            Duration::MAX
        } else {
            (remaining / 2).max(MIN_RENEW_TIMEOUT)
        };
        // Any command in a session keeps it alive. This one also checks that the key wasn't
        // changed.
        let mut check = TransactionBuilder::default();
        let operand = Comparand::ModIndex(self.token);
        check.require(&Condition { key: &self.key, sign: CompareOp::Equal, operand });
        let check = check.transaction().expect("the key was written, so it can be compared");
        if !self.client.with_time_limit(timeout, |client| client.transact(&check))?.answer.matched {
            return Err(lock_lost_error());
        }
        self.alive_until = sent_at + with_drift_margin(self.ttl);
        Ok(())
    }

    /// The place in the queue, for a thread that waits until the place is lost.
    #[must_use]
    pub fn waiter(&self) -> LockWaiter {
        let setup = self.client.setup();
        LockWaiter { setup, key: self.key.clone(), token: self.token, watch: None }
    }

    /// Whether it is time to call [`Lock::renew`]: a third of the time until the place expires has
    /// passed.
    #[must_use]
    pub fn needs_renewal(&self) -> bool {
        self.alive_until.saturating_duration_since(Instant::now())
            < with_drift_margin(self.ttl) * 2 / 3
    }

    /// Until when the place certainly exists, by this machine's clock, unless that clock stops. On
    /// Linux it does while the machine is suspended.
    #[must_use]
    pub const fn alive_until(&self) -> Instant {
        self.alive_until
    }

    /// The fencing token. It is higher than the tokens of all earlier holders.
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token.0
    }

    /// The key of this place in the queue.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Leaves the queue. If the client holds the lock, the next one in the queue gets it.
    pub fn release(mut self) -> Result<(), ClientError> {
        self.client.close_session()
    }

    /// The key of the place before this one, and the index at which it was read.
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

/// The place of a [`Lock`] in the queue, watched over a connection of its own. See [`Lock::waiter`].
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
/// let mut lock = Lock::enqueue(options.clone(), b"printer", b"", Duration::from_secs(60))?;
/// assert!(lock.acquire(Duration::from_secs(5))?);
///
/// let (mut place, is_lost) = (lock.waiter(), Arc::new(AtomicBool::new(false)));
/// let told = Arc::clone(&is_lost);
/// thread::spawn(move || {
///     while !place.is_gone_within(Duration::from_secs(60)) {}
///     told.store(true, Ordering::Relaxed);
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
    /// Waits until the place is gone, for at most `max_wait`. Returns whether it is gone. A place
    /// is gone when its session has ended, also by [`Lock::release`], or when somebody has deleted
    /// or overwritten its key. While no node can be reached, nobody can tell, and this may take
    /// longer, by twice [`Options::timeout`].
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

    /// Returns whether the place is gone. If it isn't, its key is watched from now on.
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

/// Reads who holds the lock of this name: the key, with the value given to [`Lock::enqueue`]. The
/// fencing token is the key's [`mod_index`](Record::mod_index).
pub fn holder(client: &mut Client, name: &[u8]) -> Result<Option<Record>, ClientError> {
    let queue_prefix = [name, WAITER_INFIX].concat();
    Ok(find_nearest_waiter(client, &queue_prefix, |index| Some(index.0))?.0)
}

/// Finds the place in the queue with the least `distance` above 0, and the index at which it was
/// read. `distance` gets the index of the entry that wrote a place, and returns `None` for places
/// that are to be ignored.
fn find_nearest_waiter(
    client: &mut Client,
    queue_prefix: &[u8],
    mut distance: impl FnMut(Index) -> Option<u64>,
) -> Result<(Option<Record>, Index), ClientError> {
    let mut skipped_distance = 0;
    client.with_shared_deadline(|client| {
        loop {
            // The records by distance. No two places have the same distance, because each was
            // written by an entry of its own.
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
                let session =
                    waiter_session_name(queue_prefix, &record.key).expect("each place has one");
                if client.session_state(session)?.answer.is_some_and(|state| !state.is_closed()) {
                    return Ok((Some(record), read_index));
                }
                // This key only looks like a place, for example because it was imported, or its
                // place has gone meanwhile.
                skipped_distance = distance;
            }
        }
    })
}

/// The session of a place in the queue, if this key has the form of a place: both have the same
/// number.
fn waiter_session_name<'a>(queue_prefix: &[u8], key: &'a [u8]) -> Option<&'a [u8]> {
    let waiter_id = key.strip_prefix(queue_prefix)?;
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_well_formed = waiter_id.len() == WAITER_ID_DIGITS && waiter_id.iter().all(is_digit);
    let slash_index = queue_prefix.len() - WAITER_INFIX.len();
    is_well_formed.then(|| &key[slash_index + 1..])
}

/// Calls `visit` with every key that has the form of a place. Returns the index at which the first
/// page was read. Places may come and go between two pages, but a new one always comes after all
/// that existed.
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

/// The failure for a place that no longer exists.
fn lock_lost_error() -> ClientError {
    ClientError::rejected(RejectionReason::Store(CommandRejection::SessionForgotten), Vec::new())
}

fn time_until(deadline: Option<Instant>) -> Duration {
    deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
}

/// A tenth less than this time, because clocks may run at different speeds.
fn with_drift_margin(ttl: Duration) -> Duration {
    ttl * 9 / 10
}
