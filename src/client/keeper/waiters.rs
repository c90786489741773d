//! Schedules the checks and watches for all lock waiters of a keeper.
//!
//! In each queue, only the keeper's first waiter is checked, since the others are behind it. It
//! watches the key of one predecessor. All watches share a connection.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::task::Waker;
use std::time::Duration;

use raft_model::{Index, Time};
use raft_state::kv::KeyRange;
use raft_wire::{Reply, ReplyBody};

use super::Wakers;
use super::keys::KeyTable;
use super::queue_reader::{Check, Finding, Place, QueueReader};
use crate::{ClientError, ClientRequest, Dispatcher, RejectionReason};

/// The maximum number of queues that are checked at once.
const MAX_CHECKS: usize = 256;

/// A node allows 1,024 watches on a connection. Further queues are polled.
const MAX_WATCHES: usize = 1000;

/// The shortest interval for polling a queue that has no watch.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The intervals grow so that all queues together are checked at most this often.
const TIME_PER_CHECK: Duration = Duration::from_micros(250);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct WaiterId(u64);

/// Identifies a queue: the prefix of a lock's keys, or the one key that an observer waits for.
pub(super) type QueueName = Vec<u8>;

#[derive(Debug)]
pub(crate) enum Turn {
    /// No check has finished since the waiter was added.
    Unknown,
    Behind,
    First,
    /// The waiter's key is gone.
    Gone,
    Failed(ClientError),
}

impl Turn {
    pub(super) fn duplicate(&self) -> Turn {
        match self {
            Turn::Unknown => Turn::Unknown,
            Turn::Behind => Turn::Behind,
            Turn::First => Turn::First,
            Turn::Gone => Turn::Gone,
            Turn::Failed(error) => Turn::Failed(error.duplicate()),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct WaiterTiming {
    /// How often to check despite a watch. If a predecessor's key was given another expiry, it
    /// outlives its session, and no watch reports that the waiter is gone.
    pub(super) check_interval: Duration,
    /// The limit for each request, and for the removal of a predecessor.
    pub(super) timeout: Duration,
}

#[derive(Debug)]
struct Waiter {
    queue: QueueName,
    place: Place,
    timing: WaiterTiming,
    added_at: Time,
    turn: Turn,
    wakers: Wakers,
}

#[derive(Debug)]
struct Queue {
    reader: QueueReader,
    /// The waiters that are `Unknown` or `Behind`, by token. There is at least one.
    waiting: BTreeSet<(Index, WaiterId)>,
    /// Those that are `Unknown`.
    unchecked: BTreeSet<WaiterId>,
    /// When to start the next check.
    check_at: Option<Time>,
    check: Option<RunningCheck>,
    /// The id of the watch request, and its key.
    watch: Option<(u64, Vec<u8>)>,
}

#[derive(Debug)]
struct RunningCheck {
    check: Check,
    waiter: WaiterId,
    /// Later waiters were added after the check had started.
    newest_waiter: WaiterId,
    request_number: u64,
    timeout: Duration,
    /// Whether the request is about a predecessor that this keeper is removing.
    is_predecessor_leaving: bool,
}

#[derive(Debug, Default)]
pub(super) struct WaiterTable {
    /// A waiter stays until its handle is dropped.
    waiters: BTreeMap<WaiterId, Waiter>,
    queues: BTreeMap<QueueName, Queue>,
    /// The latest waiter id or request number.
    last_number: u64,
    /// The `check_at` of each queue that isn't being checked.
    schedule: BTreeSet<(Time, QueueName)>,
    in_flight: BTreeMap<u64, QueueName>,
    watches: BTreeMap<u64, QueueName>,
    /// The number of watches on the connection, including those that are no longer needed.
    opened_watch_count: usize,
    /// The wakers of the waiters that have changed.
    pub(super) woken: Vec<Waker>,
}

/// The waiters.
impl WaiterTable {
    /// `reader` is used if the keeper has no other waiter in the queue.
    pub(super) fn insert(
        &mut self,
        (name, reader): (QueueName, QueueReader),
        place: Place,
        timing: WaiterTiming,
        now: Time,
    ) -> WaiterId {
        self.last_number += 1;
        let id = WaiterId(self.last_number);
        let queue = self.queues.entry(name.clone()).or_insert_with(|| Queue {
            reader,
            waiting: BTreeSet::new(),
            unchecked: BTreeSet::new(),
            check_at: None,
            check: None,
            watch: None,
        });
        queue.waiting.insert((place.token, id));
        queue.unchecked.insert(id);
        self.check_by(&name, now);
        let (turn, wakers) = (Turn::Unknown, Wakers::default());
        self.waiters.insert(id, Waiter { queue: name, place, timing, added_at: now, turn, wakers });
        id
    }

    /// Returns the turn of a waiter. `waker` is woken when it changes.
    pub(super) fn observe(&mut self, id: WaiterId, waker: &Waker) -> &Turn {
        let waiter = self.waiters.get_mut(&id).expect("a waiter outlives its handle");
        waiter.wakers.register(waker);
        &waiter.turn
    }

    pub(super) fn remove(&mut self, id: WaiterId, now: Time) {
        self.finish(id, Turn::Gone, now);
        self.waiters.remove(&id);
    }

    pub(super) fn finish_all(&mut self, turn: impl Fn() -> Turn) {
        for name in Vec::from_iter(self.queues.keys().cloned()) {
            self.finish_queue(&name, &turn);
        }
    }

    fn finish_queue(&mut self, name: &QueueName, turn: impl Fn() -> Turn) {
        let Some(queue) = self.queues.remove(name) else { return };
        queue.check_at.map(|at| self.schedule.remove(&(at, name.clone())));
        queue.check.map(|check| self.in_flight.remove(&check.request_number));
        queue.watch.map(|(id, _)| self.watches.remove(&id));
        queue.waiting.into_iter().for_each(|(_, id)| self.set_turn(id, turn()));
    }

    /// Takes a waiter out of its queue, unless it has left already.
    fn finish(&mut self, id: WaiterId, turn: Turn, now: Time) {
        let Some(Waiter { queue: name, place, .. }) = self.waiters.get(&id) else { return };
        let (name, entry) = (name.clone(), (place.token, id));
        let Some(queue) = self.queues.get_mut(&name) else { return };
        let was_first = queue.waiting.first() == Some(&entry);
        if !queue.waiting.remove(&entry) {
            return;
        }
        queue.unchecked.remove(&id);
        if queue.waiting.is_empty() {
            self.finish_queue(&name, || unreachable!("no waiter remains"));
        } else if was_first {
            self.check_by(&name, now);
        }
        self.set_turn(id, turn);
    }

    fn set_turn(&mut self, id: WaiterId, turn: Turn) {
        let waiter = self.waiters.get_mut(&id).expect("a removed waiter is in no queue");
        waiter.turn = turn;
        self.woken.append(&mut waiter.wakers.0);
    }

    pub(super) fn has_work(&self) -> bool {
        !self.queues.is_empty()
    }
}

/// The checks.
impl WaiterTable {
    /// Makes the queue's next check start by `at`, or as soon after that as its current one ends.
    fn check_by(&mut self, name: &QueueName, at: Time) {
        let Some(queue) = self.queues.get_mut(name) else { return };
        queue.check_at.map(|old| self.schedule.remove(&(old, name.clone())));
        let at = *queue.check_at.insert(queue.check_at.map_or(at, |old| old.min(at)));
        if queue.check.is_none() {
            self.schedule.insert((at, name.clone()));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.schedule.first().map(|(at, _)| *at).filter(|_| self.in_flight.len() < MAX_CHECKS)
    }

    pub(super) fn handle_result<S: Read + Write>(
        &mut self,
        (number, result): (u64, Result<ReplyBody, ClientError>),
        dispatcher: &mut Dispatcher<S, u64>,
        keys: &KeyTable,
        now: Time,
    ) {
        let Some(name) = self.in_flight.remove(&number) else { return };
        let queue = self.queues.get_mut(&name).expect("a removed queue has no request in flight");
        let running = queue.check.as_mut().expect("the queue is being checked");
        match result.and_then(|reply| queue.reader.handle_reply(&mut running.check, reply)) {
            Ok(Some(finding)) => self.finish_check(&name, finding, dispatcher, now),
            Ok(None) => self.send_request(&name, dispatcher, keys, now),
            Err(error) => self.finish_queue(&name, || Turn::Failed(error.duplicate())),
        }
    }

    /// Handles the replies to watches, and starts the checks that are due.
    pub(super) fn send_due<S: Read + Write>(
        &mut self,
        dispatcher: &mut Dispatcher<S, u64>,
        keys: &KeyTable,
        now: Time,
    ) {
        dispatcher.take_stream_replies().iter().for_each(|reply| self.on_watch_reply(reply, now));
        if self.needs_new_connection() {
            dispatcher.close_streams();
            self.forget_watches(now);
        }
        while self.next_deadline().is_some_and(|at| at <= now)
            && let Some((_, name)) = self.schedule.pop_first()
        {
            let queue = self.queues.get_mut(&name).expect("only known queues are scheduled");
            let (_, waiter) = *queue.waiting.first().expect("a queue has a waiter");
            queue.check_at = None;
            queue.check = Some(RunningCheck {
                check: queue.reader.start_check(self.waiters[&waiter].place.clone()),
                waiter,
                newest_waiter: WaiterId(self.last_number),
                request_number: 0,
                timeout: self.waiters[&waiter].timing.timeout,
                is_predecessor_leaving: false,
            });
            self.send_request(&name, dispatcher, keys, now);
        }
    }

    fn send_request<S: Read + Write>(
        &mut self,
        name: &QueueName,
        dispatcher: &mut Dispatcher<S, u64>,
        keys: &KeyTable,
        now: Time,
    ) {
        let Some(Queue { reader, check: Some(running), .. }) = self.queues.get_mut(name) else {
            unreachable!("the queue is being checked")
        };
        self.last_number += 1;
        running.request_number = self.last_number;
        running.is_predecessor_leaving =
            reader.predecessor(&running.check).is_some_and(|key| keys.is_leaving(key));
        self.in_flight.insert(self.last_number, name.clone());
        let request = reader.next_request(&running.check);
        dispatcher.submit(request, self.last_number, now, running.timeout);
    }

    fn finish_check<S: Read + Write>(
        &mut self,
        name: &QueueName,
        finding: Finding,
        dispatcher: &mut Dispatcher<S, u64>,
        now: Time,
    ) {
        let queue = self.queues.get_mut(name).expect("the queue was being checked");
        let check = queue.check.take().expect("the queue was being checked");
        self.schedule.extend(queue.check_at.map(|at| (at, name.clone())));
        match finding {
            // All observers in a queue wait for the same key.
            Finding::First if check.check.is_for_observer() => {
                self.finish_queue(name, || Turn::First)
            }
            Finding::First => self.finish(check.waiter, Turn::First, now),
            Finding::Gone => self.finish(check.waiter, Turn::Gone, now),
            Finding::Behind { key, read_index } => {
                // The remains of an earlier call must not make a later one find the lock taken.
                if !check.is_predecessor_leaving {
                    let newer = queue.unchecked.split_off(&WaiterId(check.newest_waiter.0 + 1));
                    let checked = std::mem::replace(&mut queue.unchecked, newer);
                    checked.into_iter().for_each(|id| self.set_turn(id, Turn::Behind));
                }
                self.watch(name, key, read_index, dispatcher, now);
                if check.is_predecessor_leaving {
                    self.limit_wait_for_removal(name, now);
                }
            }
        }
    }

    /// Fails the oldest unchecked waiter once it has waited too long for its predecessor's removal.
    fn limit_wait_for_removal(&mut self, name: &QueueName, now: Time) {
        let Some(&id) = self.queues[name].unchecked.first() else { return };
        let Waiter { added_at, timing: WaiterTiming { timeout, .. }, .. } = self.waiters[&id];
        if added_at + timeout <= now {
            let error = ClientError::rejected(RejectionReason::TimedOut(timeout), Vec::new());
            self.finish(id, Turn::Failed(error), now);
        }
        self.check_by(name, added_at + timeout);
    }
}

/// The watches.
impl WaiterTable {
    /// Schedules a check for when `key` changes after `read_index`.
    fn watch<S: Read + Write>(
        &mut self,
        name: &QueueName,
        key: Vec<u8>,
        read_index: Index,
        dispatcher: &mut Dispatcher<S, u64>,
        now: Time,
    ) {
        let queue = self.queues.get_mut(name).expect("the queue was just checked");
        if let Some((id, _)) = queue.watch.take_if(|(_, watched)| *watched != key) {
            self.watches.remove(&id);
        }
        if queue.watch.is_none()
            && self.opened_watch_count < MAX_WATCHES
            && let Some(id) = dispatcher
                .open_stream(&ClientRequest::watch(Some(read_index.next()), KeyRange::key(&key)))
        {
            queue.watch = Some((id, key));
            self.watches.insert(id, name.clone());
            self.opened_watch_count += 1;
        }
        let (_, first) = queue.waiting.first().expect("a queue has a waiter");
        let interval = match queue.watch {
            Some(_) => self.waiters[first].timing.check_interval,
            None => self.poll_interval(),
        };
        self.check_by(name, now + interval);
    }

    fn poll_interval(&self) -> Duration {
        let polled_count = self.queues.len() - self.watches.len();
        MIN_POLL_INTERVAL.max(TIME_PER_CHECK * polled_count as u32)
    }

    fn on_watch_reply(&mut self, reply: &Reply, now: Time) {
        let Some(name) = self.watches.get(&reply.id).cloned() else { return };
        match &reply.body {
            ReplyBody::Events { events, .. } if events.is_empty() => {}
            ReplyBody::Events { .. } => self.check_by(&name, now),
            // The node has rejected or ended the watch.
            _ => {
                self.watches.remove(&reply.id);
                self.opened_watch_count -= 1;
                self.queues.entry(name.clone()).and_modify(|queue| queue.watch = None);
                self.check_by(&name, now + self.poll_interval());
            }
        }
    }

    /// Only closing the connection ends a watch. That also ends those that are still needed, so it
    /// waits until enough others have piled up.
    fn needs_new_connection(&self) -> bool {
        let needed_count = self.watches.len();
        self.opened_watch_count - needed_count > needed_count.clamp(16, MAX_WATCHES / 4)
    }

    /// Handles the end of the connection.
    pub(super) fn forget_watches(&mut self, now: Time) {
        self.opened_watch_count = 0;
        for name in std::mem::take(&mut self.watches).into_values() {
            self.queues.entry(name.clone()).and_modify(|queue| queue.watch = None);
            self.check_by(&name, now);
        }
    }
}
