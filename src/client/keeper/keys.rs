//! Schedules the requests and timers of all keys of a keeper.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::task::Waker;
use std::time::Duration;

use raft_model::Time;
use raft_wire::ReplyBody;

use super::Wakers;
use super::key::{EphemeralKey, KeyKind, KeySpec};
use crate::request::tracker::RequestTracker;
use crate::{ClientError, Dispatcher};

/// The maximum number of requests in flight.
const MAX_IN_FLIGHT: usize = 1024;

/// New keys wait while this many requests are in flight, so that they can't crowd out renewals.
const MAX_IN_FLIGHT_FOR_NEW_KEYS: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct KeyId(u64);

type Schedule = BTreeSet<(Time, KeyId)>;

#[derive(Debug)]
struct Slot {
    key: EphemeralKey,
    has_handle: bool,
    wakers: Wakers,
}

#[derive(Debug, Default)]
pub(super) struct KeyTable {
    timeout: Duration,
    /// A key stays until it has ended and its handle is dropped.
    slots: BTreeMap<KeyId, Slot>,
    /// The latest key id or request number.
    last_number: u64,
    indexes: Indexes,
    /// The wakers of the keys that have changed.
    pub(super) woken: Vec<Waker>,
}

/// Derived from the keys, by [`KeyTable::update`].
#[derive(Debug, Default)]
struct Indexes {
    /// When the keys that have a session need their next request.
    requests: Schedule,
    /// The same for keys that have none yet.
    first_requests: Schedule,
    timeouts: Schedule,
    in_flight: BTreeMap<u64, KeyId>,
    /// The keys of the lock waiters that are being removed.
    leaving: BTreeSet<Vec<u8>>,
    live_count: usize,
}

impl Indexes {
    fn set_indexed(&mut self, id: KeyId, key: &EphemeralKey, is_indexed: bool) {
        let requests = if key.is_new() { &mut self.first_requests } else { &mut self.requests };
        for (schedule, at) in
            [(requests, key.request_due_at()), (&mut self.timeouts, key.next_timeout())]
        {
            let Some(entry) = at.map(|at| (at, id)) else { continue };
            let _ = if is_indexed { schedule.insert(entry) } else { schedule.remove(&entry) };
        }
        let is_leaving = key.is_closing() && key.spec.kind != KeyKind::Ephemeral;
        let request_number = key.in_flight.map(|(number, _)| number);
        if is_indexed {
            self.in_flight.extend(request_number.map(|number| (number, id)));
            self.leaving.extend(is_leaving.then(|| key.spec.key.clone()));
            self.live_count += usize::from(!key.has_ended());
        } else {
            request_number.and_then(|number| self.in_flight.remove(&number));
            self.leaving.remove(&key.spec.key);
            self.live_count -= usize::from(!key.has_ended());
        }
    }

    /// The next key that may send a request once its time has come.
    fn next_request(&self) -> Option<(Time, KeyId)> {
        let first_if_below = |schedule: &Schedule, limit| {
            schedule.first().copied().filter(|_| self.in_flight.len() < limit)
        };
        let first_request = first_if_below(&self.first_requests, MAX_IN_FLIGHT_FOR_NEW_KEYS);
        first_if_below(&self.requests, MAX_IN_FLIGHT).into_iter().chain(first_request).min()
    }
}

impl KeyTable {
    pub(super) fn new(timeout: Duration) -> KeyTable {
        KeyTable { timeout, ..KeyTable::default() }
    }

    pub(super) fn insert(&mut self, spec: KeySpec, now: Time) -> KeyId {
        self.last_number += 1;
        let (id, key) = (KeyId(self.last_number), EphemeralKey::new(spec, self.timeout, now));
        self.indexes.set_indexed(id, &key, true);
        self.slots.insert(id, Slot { key, has_handle: true, wakers: Wakers::default() });
        id
    }

    /// Returns a key whose handle exists. `waker` is woken when the key changes.
    pub(super) fn observe(&mut self, id: KeyId, waker: Option<&Waker>) -> &mut EphemeralKey {
        let slot = self.slots.get_mut(&id).expect("a key outlives its handle");
        waker.into_iter().for_each(|waker| slot.wakers.register(waker));
        &mut slot.key
    }

    /// Every change that affects a key's schedule goes through this.
    pub(super) fn update<T>(
        &mut self,
        id: KeyId,
        change: impl FnOnce(&mut EphemeralKey) -> T,
    ) -> T {
        let slot = self.slots.get_mut(&id).expect("the indexes and handles have only known keys");
        self.indexes.set_indexed(id, &slot.key, false);
        let result = change(&mut slot.key);
        self.woken.append(&mut slot.wakers.0);
        if slot.key.has_ended() && !slot.has_handle {
            self.slots.remove(&id);
        } else {
            self.indexes.set_indexed(id, &slot.key, true);
        }
        result
    }

    pub(super) fn on_handle_dropped(&mut self, id: KeyId, now: Time) {
        self.slots.entry(id).and_modify(|slot| slot.has_handle = false);
        self.update(id, |key| key.release(now));
    }

    pub(super) fn lose_all(&mut self, cause: &str, now: Time) {
        self.update_all(|key| key.lose(cause, now));
    }

    pub(super) fn abort_all(&mut self) {
        self.update_all(EphemeralKey::abort);
    }

    fn update_all(&mut self, change: impl Fn(&mut EphemeralKey)) {
        for id in Vec::from_iter(self.slots.keys().copied()) {
            self.update(id, &change);
        }
    }

    /// Whether `key` is that of a waiter which this keeper is removing.
    pub(super) fn is_leaving(&self, key: &[u8]) -> bool {
        self.indexes.leaving.contains(key)
    }

    pub(super) fn leaving_keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.indexes.leaving.iter()
    }

    /// Whether a key still needs the outcome of this request.
    pub(super) fn awaits(&self, request_number: u64) -> bool {
        self.indexes.in_flight.contains_key(&request_number)
    }

    pub(super) const fn has_work(&self) -> bool {
        self.indexes.live_count > 0
    }

    pub(super) fn next_deadline(&self) -> Option<Time> {
        let next =
            self.indexes.next_request().into_iter().chain(self.indexes.timeouts.first().copied());
        next.map(|(at, _)| at).min()
    }

    pub(super) fn handle_result(
        &mut self,
        request_number: u64,
        result: Result<ReplyBody, ClientError>,
        now: Time,
    ) {
        if let Some(&id) = self.indexes.in_flight.get(&request_number) {
            self.update(id, |key| key.handle_result(result, now));
        }
    }

    /// Handles the expired timers, and submits the requests that are due.
    pub(super) fn send_due<S: Read + Write>(
        &mut self,
        dispatcher: &mut Dispatcher<S, u64>,
        now: Time,
    ) {
        while let Some(&(_, id)) = self.indexes.timeouts.first().filter(|(at, _)| *at <= now) {
            self.update(id, |key| key.handle_timeout(now));
        }
        while let Some((_, id)) = self.indexes.next_request().filter(|(at, _)| *at <= now) {
            self.last_number += 1;
            let number = self.last_number;
            self.update(id, |key| match key.next_request(now) {
                Ok((request, deadline, timeout)) => {
                    key.in_flight = Some((number, now));
                    let mut tracker =
                        RequestTracker::new(request, &dispatcher.options, deadline, timeout);
                    tracker.owns_seq = true;
                    dispatcher.enqueue(tracker, number);
                }
                Err(error) => key.handle_error(error, now, now),
            });
        }
    }
}
