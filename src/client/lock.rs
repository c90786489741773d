//! Locks and elections. The clients that want a lock queue up with one key each, which lives with
//! the client's session.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use raft_model::Index;
use raft_state::kv::{
    Comparand, Condition, KeyRange, Lifetime, Refusal, Scan, Settings, Sign, TransactionBuilder,
};
use raft_wire::Consistency;

use super::{Client, Failure, Options, Reason, Record, Setup, Watch, WatchEnd};

/// Comes after the name of a lock in the keys of its queue, before the number of the place.
const PLACE: &[u8] = b"/lock-";

/// How many hexadecimal digits the number of a place has.
const NUMBER_DIGITS: usize = 16;

/// How many keys that look like places are remembered at a time. Usually the first one is a place.
const CANDIDATES: usize = 32;

/// The pause before the nodes are asked again for a place, if none has answered.
const PAUSE: Duration = Duration::from_millis(500);

/// The least timeout of a call that keeps the place alive.
const LEAST_TIMEOUT: Duration = Duration::from_millis(100);

/// A place in the queue for a lock. The client holds the lock when its place is the first.
///
/// The queue consists of the keys `NAME/lock-NUMBER`, where the number has 16 hexadecimal digits
/// and the session `lock-NUMBER` is open. Other keys below the name don't belong to it. The place
/// that was written first is the first.
///
/// The place lives with a session of its own. [`Lock::acquire`] keeps it alive while it waits. A
/// client that holds the lock calls [`Lock::keep`] regularly; otherwise its place expires, and the
/// next client gets the lock.
///
/// **A lock can be lost while it is held**, because the client didn't reach the cluster in time or
/// somebody deleted its key. Then [`Lock::keep`] fails. To learn of a deleted key at once, give the
/// [place](Lock::place) to a thread of its own.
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
/// let mut lock = Lock::queue_up(options.clone(), b"printer", b"", Duration::from_secs(10))?;
/// assert!(lock.acquire(Duration::from_secs(5))?);
/// let mut other = Lock::queue_up(options, b"printer", b"", Duration::from_secs(10))?;
/// assert!(!other.acquire(Duration::ZERO)?);
/// lock.release()?;
/// assert!(other.acquire(Duration::from_secs(5))?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Lock {
    client: Client,
    /// What all keys of the queue begin with.
    queue: Vec<u8>,
    /// The key of this place.
    key: Vec<u8>,
    token: Index,
    time_to_live: Duration,
    alive_until: Instant,
    /// Reports when the place before this one is gone.
    waits: Option<Watch>,
}

impl Lock {
    /// Takes the last place in the queue for the lock of this name. Other clients can read `value`:
    /// in an election, for example, the name of the candidate.
    ///
    /// `time_to_live` is how long the place survives without a request from the client: at least 1
    /// second. More than 1 hour counts as 1 hour, the default timeout of all sessions. With a short
    /// time, other clients get the lock sooner after a crash, but a shorter pause is enough to lose
    /// it. A client that stops waiting without calling [`Lock::release`] blocks the others for this
    /// long.
    pub fn queue_up(
        options: Options,
        name: &[u8],
        value: &[u8],
        time_to_live: Duration,
    ) -> Result<Lock, Failure> {
        Lock::queue_up_with(options.into(), name, value, time_to_live)
    }

    /// Like [`Lock::queue_up`], with an [`Access`](super::Access).
    pub fn queue_up_with(
        setup: Setup,
        name: &[u8],
        value: &[u8],
        time_to_live: Duration,
    ) -> Result<Lock, Failure> {
        let Setup { options, access } = setup;
        let time_to_live = time_to_live.min(Settings::default().session_timeout);
        // A call that takes longer than the session lives is useless.
        let (all, timeout) = (options.timeout, options.timeout.min(time_to_live / 3));
        let consistency = Consistency::Linearizable;
        let mut client = Client::with(Options { timeout, consistency, ..options }.with(&access));
        let number = format!("{:0NUMBER_DIGITS$x}", rand::random::<u64>());
        let session = format!("lock-{number}");
        let queue = [name, PLACE].concat();
        let key = [&queue[..], number.as_bytes()].concat();
        let mut sent = Instant::now();
        let queued = client.within(all / 4 * 3, |client| {
            client.open_session_for(session.as_bytes(), Some(time_to_live))?;
            sent = Instant::now();
            client.put_for(&key, value, Lifetime::Session)
        });
        if queued.is_err() {
            // The place may exist, or may still be created, and then nobody would give it up.
            let _ = client.within(all / 4, Client::close_session);
        }
        let (token, alive_until) = (queued?.id.index, sent + safe(time_to_live));
        let waits = None;
        Ok(Lock { client, queue, key, token, time_to_live, alive_until, waits })
    }

    /// Waits for the lock, for at most `max_wait`, and keeps the place alive meanwhile. Returns
    /// whether the client holds the lock.
    ///
    /// # Errors
    ///
    /// Those of [`Lock::keep`].
    pub fn acquire(&mut self, max_wait: Duration) -> Result<bool, Failure> {
        let deadline = Instant::now().checked_add(max_wait);
        let left = || left_until(deadline);
        if max_wait.is_zero() {
            // The last report of a watch may be old.
            self.waits = None;
        }
        loop {
            // This comes first, because the rest may take long when nodes fail.
            self.keep_in_time()?;
            if self.waits.is_none() {
                let Some((before, seen)) = self.one_before()? else { return Ok(true) };
                if left().is_zero() {
                    return Ok(false);
                }
                self.keep_in_time()?;
                self.waits = self.watch(&before, seen)?;
            }
            let left = left();
            let step = left.min(self.time_to_live / 4);
            match self.waits.as_mut().map(|watch| watch.next(step)) {
                Some(Ok(None)) if left.is_zero() => return Ok(false),
                Some(Ok(None)) => {}
                Some(Ok(Some(told))) if told.events.is_empty() => {}
                // The place before this one is gone, or may be.
                _ => self.waits = None,
            }
        }
    }

    fn keep_in_time(&mut self) -> Result<(), Failure> {
        if self.wants_to_be_kept() {
            self.keep()?;
            // Look again for the place before this one. If somebody has changed the lifetime of its
            // key, the key survives the session, and no watch reports that the place is gone.
            self.waits = None;
        }
        Ok(())
    }

    /// Watches the key of the place before this one, from the entry after `seen` on. Returns `None`
    /// if those changes are no longer available.
    fn watch(&self, before: &[u8], seen: Index) -> Result<Option<Watch>, Failure> {
        match Watch::open_with(self.client.setup(), KeyRange::key(before), Some(seen.next())) {
            Ok(watch) => Ok(Some(watch)),
            Err(WatchEnd::Gone { .. } | WatchEnd::Anew) => Ok(None),
            Err(WatchEnd::Failed(failure)) => Err(failure),
        }
    }

    /// Checks that the place still exists, and extends it, and so the lock, by another
    /// `time_to_live`.
    ///
    /// # Errors
    ///
    /// If [`Failure::is_by_end_of_session`], the place is lost for good, and another client may
    /// already hold the lock. That is also the error if somebody has deleted the key. After any
    /// other failure, the place exists until [`Lock::alive_until`], unless its key is deleted, and
    /// you can call this again.
    pub fn keep(&mut self) -> Result<(), Failure> {
        let sent = Instant::now();
        let left = self.alive_until.saturating_duration_since(sent);
        // A client that waits for an answer until the lock is lost has no time left to stop its
        // work.
        let time = if left.is_zero() { Duration::MAX } else { (left / 2).max(LEAST_TIMEOUT) };
        // Any command in a session keeps it alive. This one also checks that the key wasn't
        // changed.
        let mut check = TransactionBuilder::default();
        let operand = Comparand::ModIndex(self.token);
        check.require(&Condition { key: &self.key, sign: Sign::Equal, operand });
        let check = check.transaction().expect("the key was written, so it can be compared");
        if !self.client.within(time, |client| client.transact(&check))?.answer.matched {
            return Err(lost());
        }
        self.alive_until = sent + safe(self.time_to_live);
        Ok(())
    }

    /// The place in the queue, for a thread that waits until the place is lost.
    #[must_use]
    pub fn place(&self) -> Place {
        let setup = self.client.setup();
        Place { setup, key: self.key.clone(), token: self.token, watch: None }
    }

    /// Whether it is time to call [`Lock::keep`]: a third of the time until the place expires has
    /// passed.
    #[must_use]
    pub fn wants_to_be_kept(&self) -> bool {
        self.alive_until.saturating_duration_since(Instant::now()) < safe(self.time_to_live) * 2 / 3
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
    pub fn release(mut self) -> Result<(), Failure> {
        self.client.close_session()
    }

    /// The key of the place before this one, and the index at which it was read.
    fn one_before(&mut self) -> Result<Option<(Vec<u8>, Index)>, Failure> {
        let (token, mut is_there) = (self.token, false);
        let (before, seen) = nearest(&mut self.client, &self.queue, |index| {
            is_there |= index == token;
            token.0.checked_sub(index.0)
        })?;
        match is_there {
            true => Ok(before.map(|record| (record.key, seen))),
            false => Err(lost()),
        }
    }
}

/// The place of a [`Lock`] in the queue, watched over a connection of its own. See [`Lock::place`].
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
/// let mut lock = Lock::queue_up(options.clone(), b"printer", b"", Duration::from_secs(60))?;
/// assert!(lock.acquire(Duration::from_secs(5))?);
///
/// let (mut place, is_lost) = (lock.place(), Arc::new(AtomicBool::new(false)));
/// let told = Arc::clone(&is_lost);
/// thread::spawn(move || {
///     while !place.is_gone_within(Duration::from_secs(60)) {}
///     told.store(true, Ordering::Relaxed);
/// });
/// # Client::new(options).delete(lock.key())?;
/// while !is_lost.load(Ordering::Relaxed) {
///     // Use what the lock protects, a step at a time.
///     if lock.wants_to_be_kept() {
///         lock.keep()?;
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Place {
    setup: Setup,
    key: Vec<u8>,
    token: Index,
    watch: Option<Watch>,
}

impl Place {
    /// Waits until the place is gone, for at most `max_wait`. Returns whether it is gone. A place
    /// is gone when its session has ended, also by [`Lock::release`], or when somebody has deleted
    /// or overwritten its key. While no node can be reached, nobody can tell, and this may take
    /// longer, by twice [`Options::timeout`].
    pub fn is_gone_within(&mut self, max_wait: Duration) -> bool {
        let deadline = Instant::now().checked_add(max_wait);
        loop {
            let looked = if self.watch.is_none() { self.check_and_watch() } else { Ok(false) };
            let left = left_until(deadline);
            match looked {
                Ok(true) => return true,
                Ok(false) => {}
                // Usually the failed attempt has already taken some time.
                Err(_) => thread::sleep(left.min(PAUSE)),
            }
            match self.watch.as_mut().map(|watch| watch.next(left)) {
                Some(Ok(None)) => {}
                Some(Ok(Some(told))) if told.events.is_empty() => {}
                // The key was changed, or may have been.
                _ => self.watch = None,
            }
            if left.is_zero() {
                return false;
            }
        }
    }

    /// Returns whether the place is gone. If it isn't, its key is watched from now on.
    fn check_and_watch(&mut self) -> Result<bool, WatchEnd> {
        let seen = Client::with(self.setup.clone()).get(&[&self.key])?;
        if seen.answer[0].as_ref().is_none_or(|value| value.mod_index != self.token) {
            return Ok(true);
        }
        let from = Some(seen.read_index.next());
        self.watch = Some(Watch::open_with(self.setup.clone(), KeyRange::key(&self.key), from)?);
        Ok(false)
    }
}

/// Reads who holds the lock of this name: the key, with the value given to [`Lock::queue_up`]. The
/// fencing token is the key's [`mod_index`](Record::mod_index).
pub fn holder(client: &mut Client, name: &[u8]) -> Result<Option<Record>, Failure> {
    let queue = [name, PLACE].concat();
    Ok(nearest(client, &queue, |index| Some(index.0))?.0)
}

/// Finds the place in the queue with the least `distance` above 0, and the index at which it was
/// read. `distance` gets the index of the entry that wrote a place, and returns `None` for places
/// that are to be ignored.
fn nearest(
    client: &mut Client,
    queue: &[u8],
    mut distance: impl FnMut(Index) -> Option<u64>,
) -> Result<(Option<Record>, Index), Failure> {
    let mut passed = 0;
    client.as_one_call(|client| {
        loop {
            // The records by distance. No two places have the same distance, because each was
            // written by an entry of its own.
            let mut candidates = BTreeMap::new();
            let seen = each(client, queue, |record| {
                let distance = distance(record.mod_index).filter(|distance| *distance > passed);
                candidates.extend(distance.map(|distance| (distance, record)));
                if candidates.len() > CANDIDATES {
                    candidates.pop_last();
                }
            })?;
            if candidates.is_empty() {
                return Ok((None, seen));
            }
            for (distance, record) in candidates {
                let session = session_of(queue, &record.key).expect("each place has one");
                if client.session_state(session)?.answer.is_some_and(|state| !state.is_closed()) {
                    return Ok((Some(record), seen));
                }
                // This key only looks like a place, for example because it was imported, or its
                // place has gone meanwhile.
                passed = distance;
            }
        }
    })
}

/// The session of a place in the queue, if this key has the form of a place: both have the same
/// number.
fn session_of<'a>(queue: &[u8], key: &'a [u8]) -> Option<&'a [u8]> {
    let number = key.strip_prefix(queue)?;
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let has_form = number.len() == NUMBER_DIGITS && number.iter().all(is_digit);
    let slash = queue.len() - PLACE.len();
    has_form.then(|| &key[slash + 1..])
}

/// Calls `each` with every key that has the form of a place. Returns the index at which the first
/// page was read. Places may come and go between two pages, but a new one always comes after all
/// that existed.
fn each(client: &mut Client, queue: &[u8], mut each: impl FnMut(Record)) -> Result<Index, Failure> {
    let (mut from, mut begun) = (Vec::new(), None);
    client.as_one_call(|client| {
        loop {
            let page = client.scan(&Scan { prefix: queue, from: &from, ..Scan::ALL })?;
            let begun = *begun.get_or_insert(page.read_index);
            let records = page.answer.records.into_iter();
            records.filter(|record| session_of(queue, &record.key).is_some()).for_each(&mut each);
            match page.answer.cursor {
                Some(cursor) => from = cursor,
                None => return Ok(begun),
            }
        }
    })
}

/// The failure for a place that no longer exists.
fn lost() -> Failure {
    Failure::refused(Reason::Store(Refusal::SessionForgotten), Vec::new())
}

fn left_until(deadline: Option<Instant>) -> Duration {
    deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
}

/// A tenth less than this time, because clocks may run at different speeds.
fn safe(time_to_live: Duration) -> Duration {
    time_to_live * 9 / 10
}
