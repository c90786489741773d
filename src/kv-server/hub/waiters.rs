//! The *waiters*: Redis clients that are blocked on keys (`BLPOP`, `XREAD BLOCK` and the like) at a
//! gate. This module decides which of them to wake, and the [hub](super) notifies the gates.
//!
//! The leader sends no data to a waiter. It only wakes the client, whose gate then retries the
//! command. Each run of the command is an *attempt*. A waiter's *ticket* is the log position of its
//! first attempt, so tickets give the order of arrival, even across gates.
//!
//! The lifecycle of a client that blocks in `BLPOP`:
//!
//! 1. Its attempt finds no element, and its gate registers it: [`WaiterRegistry::insert`].
//! 2. An entry changes one of its keys: [`WaiterRegistry::mark_changed`].
//! 3. [`WaiterRegistry::wake_next`] finds an element there, and wakes the waiter with the lowest ticket.
//!    That client stops being a waiter, and gets a *claim*: one element is reserved for it, so that
//!    this element wakes nobody else.
//! 4. Its gate reports back after the new attempt, or the claim expires: [`WaiterRegistry::remove`].
//!
//! Sorted sets work like lists. Reading a stream removes nothing, so stream readers get no claims:
//! a stream wakes all clients that may not have seen its last change.
//!
//! Wake-ups depend only on the applied state, not on events, so a change between a client's attempt
//! and its registration isn't missed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::ClientCounts;
use raft_commands::redis::link::{WaitTicket, Waiter, WakeCondition};
use raft_model::{Index, Time};
use raft_server::driver::ClientId;
use raft_state::kv::{MapKind, State, TypedValue};

/// How long an element stays reserved for a woken client if its gate doesn't report back.
pub(super) const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);

/// Identifies a waiter, and later its claim.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct WaiterId {
    /// The connection of the client's gate.
    pub(super) link: ClientId,
    /// No two waiters of one link have the same ticket.
    pub(super) ticket: WaitTicket,
}

#[derive(Debug, Default)]
pub(super) struct WaiterRegistry {
    /// The clients that haven't been woken yet. Each has an entry in the queue of each of its keys.
    waiting: BTreeMap<WaiterId, Waiter>,
    /// A key has a queue if and only if it has waiters or claims.
    queues: BTreeMap<Bytes, WaitQueue>,
    /// The keys that [`WaiterRegistry::wake_next`] still has to check. A key stays here until it
    /// has no waiter left to wake. Its queue may have been removed by then.
    changed_keys: VecDeque<Bytes>,
    /// The claims of woken clients. No id is both here and in `waiting`.
    claims: BTreeMap<WaiterId, ElementClaim>,
    /// The same claims, in the order in which they expire.
    claims_by_expiry: BTreeSet<(Time, WaiterId)>,
    /// For each key, the number of claims plus the number of waiters that want an element. The
    /// executor reads this, so that a new `BLPOP` leaves that many elements to the earlier clients.
    pub(super) demand_by_key: ClientCounts,
    /// How many clients wait in `XREADGROUP`.
    group_reader_count: usize,
    /// The estimated memory usage of `waiting`, in bytes.
    weight: usize,
}

/// The reservation of one element for a woken client. No specific element is reserved: claims are
/// only counted.
#[derive(Debug)]
struct ElementClaim {
    key: Bytes,
    expires_at: Time,
}

/// The waiters of one key.
#[derive(Debug, Default)]
struct WaitQueue {
    entries: BTreeSet<QueueEntry>,
    /// How many elements of the key are reserved for woken clients.
    claim_count: usize,
    /// Whether the key is in `changed_keys`, so that further changes needn't add it again.
    is_marked_changed: bool,
}

/// A waiter's entry in a queue. The derived `Ord` compares the fields from top to bottom, so
/// waiters with the same condition are adjacent, and the first of them is the next to be woken.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct QueueEntry {
    /// What the client waits for. Clients may wait on one key for different types of value.
    condition: WakeCondition,
    /// For a stream reader, the log index of its last attempt, so that the reader that is furthest
    /// behind comes first. Zero for all other waiters, so that they are ordered by ticket.
    attempt_index: Index,
    ticket: WaitTicket,
    link: ClientId,
}

/// The result of [`WaiterRegistry::wake_next`].
pub(super) struct WakeOutcome {
    /// The woken client, whose gate must be notified.
    pub(super) woken: Option<WaiterId>,
    /// The cost in steps. A step is about one lookup.
    pub(super) steps: usize,
}

impl WakeOutcome {
    const NONE: WakeOutcome = WakeOutcome { woken: None, steps: 1 };
}

impl QueueEntry {
    fn new(link: ClientId, waiter: &Waiter) -> QueueEntry {
        let attempt_index =
            if consumes_element(waiter.condition) { Index::ZERO } else { waiter.attempt_index };
        QueueEntry { condition: waiter.condition, attempt_index, ticket: waiter.ticket, link }
    }
}

/// Whether a waiter with this condition removes an element when it is served, and so needs a claim.
const fn consumes_element(condition: WakeCondition) -> bool {
    matches!(condition, WakeCondition::List | WakeCondition::SortedSet)
}

impl WaiterRegistry {
    /// Whether no key has waiters or claims.
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Whether deleting a key can wake any client. A deletion only wakes clients in `XREADGROUP`,
    /// which get an error once their stream is gone.
    pub(super) const fn wakes_on_deletion(&self) -> bool {
        self.group_reader_count > 0
    }

    pub(super) const fn weight(&self) -> usize {
        self.weight
    }

    /// Whether [`WaiterRegistry::wake_next`] has a key to check.
    pub(super) fn has_work(&self) -> bool {
        !self.changed_keys.is_empty()
    }

    /// When the next claim expires.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.claims_by_expiry.first().map(|(expires_at, _)| *expires_at)
    }

    /// Returns the holder of an expired claim, if there is one.
    pub(super) fn expired_claim_holder(&self, now: Time) -> Option<WaiterId> {
        let (expires_at, id) = self.claims_by_expiry.first()?;
        (*expires_at <= now).then_some(*id)
    }

    /// Returns a client of `link` that is waiting or holds a claim, if there is one.
    pub(super) fn first_for_link(&self, link: ClientId) -> Option<WaiterId> {
        // Ids are sorted by link, so if this link has any id, it is the first one at or after this
        // bound.
        let lower_bound = WaiterId { link, ticket: WaitTicket::default() };
        let first_waiter = self.waiting.range(lower_bound..).next().map(|(id, _)| *id);
        let first_claimant = self.claims.range(lower_bound..).next().map(|(id, _)| *id);
        [first_waiter, first_claimant].into_iter().flatten().find(|id| id.link == link)
    }

    /// Adds a waiter. Its id must not be in use.
    pub(super) fn insert(&mut self, link: ClientId, mut waiter: Waiter) {
        // A command may name a key twice, but the client counts only once per key.
        waiter.keys.sort_unstable();
        waiter.keys.dedup();
        for key in &waiter.keys {
            if consumes_element(waiter.condition) {
                self.increment_demand(key);
            }
            let queue = self.queues.entry(key.clone()).or_default();
            queue.entries.insert(QueueEntry::new(link, &waiter));
            // The key may have gained an element since the client's attempt.
            self.mark_changed(key);
        }
        self.group_reader_count += usize::from(waiter.condition == WakeCondition::Group);
        self.weight += waiter.weight();
        self.waiting.insert(WaiterId { link, ticket: waiter.ticket }, waiter);
    }

    /// Removes a client, whether it is still waiting or holds a claim. Returns the cost in steps:
    /// 1 + the number of keys that it was waiting on.
    pub(super) fn remove(&mut self, id: WaiterId) -> usize {
        self.release_claim(id);
        let Some(waiter) = self.waiting.remove(&id) else { return 1 };
        let entry = QueueEntry::new(id.link, &waiter);
        for key in &waiter.keys {
            if consumes_element(waiter.condition) {
                self.decrement_demand(key);
            }
            self.update_queue(key, |queue| {
                queue.entries.remove(&entry);
            });
        }
        self.group_reader_count -= usize::from(waiter.condition == WakeCondition::Group);
        self.weight -= waiter.weight();
        1 + waiter.keys.len()
    }

    fn release_claim(&mut self, id: WaiterId) {
        let Some(ElementClaim { key, expires_at }) = self.claims.remove(&id) else { return };
        self.claims_by_expiry.remove(&(expires_at, id));
        self.decrement_demand(&key);
        self.update_queue(&key, |queue| queue.claim_count -= 1);
        // If the client didn't take its element, the next waiter gets it.
        self.mark_changed(&key);
    }

    /// Records that a key may have changed, so that [`WaiterRegistry::wake_next`] checks it.
    pub(super) fn mark_changed(&mut self, key: &[u8]) {
        if let Some(queue) = self.queues.get_mut(key)
            && !queue.is_marked_changed
        {
            queue.is_marked_changed = true;
            self.changed_keys.push_back(Bytes::copy_from_slice(key));
        }
    }

    /// Checks the next changed key, and wakes at most one of its waiters.
    pub(super) fn wake_next(&mut self, state: &State, now: Time) -> WakeOutcome {
        let Some(key) = self.changed_keys.pop_front() else { return WakeOutcome::NONE };
        let ready = self.queues.get(&key).and_then(|queue| queue.first_ready(state, &key));
        let Some(QueueEntry { condition, ticket, link, .. }) = ready else {
            self.update_queue(&key, |queue| queue.is_marked_changed = false);
            return WakeOutcome::NONE;
        };
        let id = WaiterId { link, ticket };
        let steps = if consumes_element(condition) {
            self.convert_to_claim(id, &key, now + CLAIM_TIMEOUT)
        } else {
            self.remove(id)
        };
        // The key may be ready for more waiters, so it stays marked and is checked again next.
        self.changed_keys.push_front(key);
        WakeOutcome { woken: Some(id), steps }
    }

    /// Removes a waiter from the queues of all its keys, and reserves an element of `key` for it.
    /// Returns the cost in steps.
    fn convert_to_claim(&mut self, id: WaiterId, key: &Bytes, expires_at: Time) -> usize {
        // Count the claim first, because `remove` drops a queue that becomes empty.
        self.update_queue(key, |queue| queue.claim_count += 1);
        let steps = self.remove(id);
        // Insert the claim only now, because `remove` would have released it.
        self.claims.insert(id, ElementClaim { key: key.clone(), expires_at });
        self.claims_by_expiry.insert((expires_at, id));
        self.increment_demand(key);
        steps
    }

    fn increment_demand(&mut self, key: &[u8]) {
        // The arguments are one client's old and new share of the count.
        self.demand_by_key.update(key, 0, 1);
    }

    fn decrement_demand(&mut self, key: &[u8]) {
        self.demand_by_key.update(key, 1, 0);
    }

    /// Applies `update` to the queue of `key`, and drops the queue if it becomes empty.
    fn update_queue(&mut self, key: &[u8], update: impl FnOnce(&mut WaitQueue)) {
        let Some(queue) = self.queues.get_mut(key) else { return };
        update(queue);
        if queue.entries.is_empty() && queue.claim_count == 0 {
            self.queues.remove(key);
        }
    }
}

/// Returns the value of a key, and the index of its last write. Returns `None` if the key is
/// absent, or has expired and is awaiting deletion.
fn unexpired_value<'a>(state: &'a State, key: &[u8]) -> Option<(TypedValue<'a>, Index)> {
    let live_view = state.live_view();
    live_view.store.get_typed(key).filter(|_| !live_view.is_hidden(key))
}

impl WaitQueue {
    /// Returns the first waiter whose command is worth retrying. `key` is the key of this queue.
    fn first_ready(&self, state: &State, key: &[u8]) -> Option<QueueEntry> {
        // If the key no longer holds a stream, clients in `XREADGROUP` must wake up to get their
        // error.
        let orphaned_group_reader = || self.first_with_condition(WakeCondition::Group);
        // The store keeps lists, sets, hashes and streams all as maps.
        let Some((TypedValue::Map(collection), write_index)) = unexpired_value(state, key) else {
            return orphaned_group_reader();
        };

        let first_if_element_is_free = |condition| {
            self.first_with_condition(condition)
                .filter(|_| collection.element_count() > self.claim_count)
        };
        // Equal indexes count too: one entry holds the commands of many clients, and a later
        // command in that entry may have written the key.
        let first_if_written_since_attempt = |condition| {
            self.first_with_condition(condition).filter(|entry| entry.attempt_index <= write_index)
        };
        match collection.kind() {
            MapKind::Stream => first_if_written_since_attempt(WakeCondition::Group)
                .or_else(|| first_if_written_since_attempt(WakeCondition::Stream)),
            MapKind::List => {
                first_if_element_is_free(WakeCondition::List).or_else(orphaned_group_reader)
            }
            MapKind::SortedSet => {
                first_if_element_is_free(WakeCondition::SortedSet).or_else(orphaned_group_reader)
            }
            MapKind::Hash | MapKind::Set => orphaned_group_reader(),
        }
    }

    fn first_with_condition(&self, condition: WakeCondition) -> Option<QueueEntry> {
        let lower_bound = QueueEntry {
            condition,
            attempt_index: Index::ZERO,
            ticket: WaitTicket::default(),
            link: ClientId(0),
        };
        self.entries
            .range(lower_bound..)
            .next()
            .copied()
            .filter(|entry| entry.condition == condition)
    }
}
