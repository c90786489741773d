//! The clients that are blocked on keys (`BLPOP`, `XREAD BLOCK` and the like), and which of them to
//! wake.
//!
//! A woken client repeats its command. Whom to wake depends only on the applied state, so nothing
//! is missed between a client's attempt and its registration here.
//!
//! - A list or sorted set wakes one client for each element, in the order of their tickets. The
//!   element is then *claimed*: it wakes nobody else until the client's gate reports back, or the
//!   claim expires.
//! - A stream wakes all clients that may not have seen its last change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::kv::{MapKind, State, Typed};
use crate::model::{Index, Time};
use crate::node::driver::ClientId;
use crate::redis::Counts;
use crate::redis::link::{Awaited, Ticket, Waiter};

/// How long an element is reserved for a woken client whose gate doesn't report.
pub(super) const CLAIM_TIME: Duration = Duration::from_secs(1);

/// A ticket is unique within its link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct WaiterId {
    pub(super) link: ClientId,
    pub(super) ticket: Ticket,
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_id: BTreeMap<WaiterId, Waiter>,
    /// Each key that has waiters or claims.
    queues: BTreeMap<Bytes, Queue>,
    /// The keys that may have something for their waiters.
    changed_keys: VecDeque<Bytes>,
    claims: BTreeMap<WaiterId, Claim>,
    claims_by_expiry: BTreeSet<(Time, WaiterId)>,
    /// For each key, its claims and the waiters that pop from it. A new client's command leaves
    /// that many elements to them.
    pub(super) counts: Counts,
    /// How many wait for [`Awaited::Group`].
    group_readers: usize,
    /// An estimate of the waiters' memory in bytes.
    weight: usize,
}

/// An element that is reserved for a woken client.
#[derive(Debug)]
struct Claim {
    key: Bytes,
    expires_at: Time,
}

/// The waiters of one key.
#[derive(Debug, Default)]
struct Queue {
    places: BTreeSet<Place>,
    claims: usize,
    /// Whether the key is in `changed_keys`.
    is_changed: bool,
}

/// A waiter's place in a queue. The derived order compares the fields from top to bottom.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Place {
    awaited: Awaited,
    /// The entry of a stream reader's last attempt. It is 0 for those that pop, so they are ordered
    /// by ticket.
    attempt: Index,
    ticket: Ticket,
    link: ClientId,
}

impl Place {
    fn of(link: ClientId, waiter: &Waiter) -> Place {
        let attempt = if pops(waiter.awaited) { Index::ZERO } else { waiter.attempt };
        Place { awaited: waiter.awaited, attempt, ticket: waiter.ticket, link }
    }
}

/// Whether such a waiter takes an element away.
const fn pops(awaited: Awaited) -> bool {
    matches!(awaited, Awaited::List | Awaited::SortedSet)
}

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Whether the deletion of a key can wake a client.
    pub(super) const fn await_deletions(&self) -> bool {
        self.group_readers > 0
    }

    pub(super) const fn weight(&self) -> usize {
        self.weight
    }

    pub(super) fn has_work(&self) -> bool {
        !self.changed_keys.is_empty()
    }

    /// When the next claim expires.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.claims_by_expiry.first().map(|(expires_at, _)| *expires_at)
    }

    /// The client of a claim that has expired.
    pub(super) fn expired_claim(&self, now: Time) -> Option<WaiterId> {
        let (expires_at, id) = self.claims_by_expiry.first()?;
        (*expires_at <= now).then_some(*id)
    }

    /// Any client of this link that waits or has a claim.
    pub(super) fn any_of(&self, link: ClientId) -> Option<WaiterId> {
        let lowest = WaiterId { link, ticket: Ticket::default() };
        let waiting = self.by_id.range(lowest..).next().map(|(id, _)| *id);
        let claiming = self.claims.range(lowest..).next().map(|(id, _)| *id);
        [waiting, claiming].into_iter().flatten().find(|id| id.link == link)
    }

    /// Adds a waiter. Its id must not be in use.
    pub(super) fn add(&mut self, link: ClientId, mut waiter: Waiter) {
        waiter.keys.sort_unstable();
        waiter.keys.dedup();
        for key in &waiter.keys {
            self.counts.change(key, 0, u32::from(pops(waiter.awaited)));
            let queue = self.queues.entry(key.clone()).or_default();
            queue.places.insert(Place::of(link, &waiter));
            // The key may have got an element since the client's attempt.
            self.mark_changed(key);
        }
        self.group_readers += usize::from(waiter.awaited == Awaited::Group);
        self.weight += waiter.weight();
        self.by_id.insert(WaiterId { link, ticket: waiter.ticket }, waiter);
    }

    /// Removes a waiter, or ends its claim. Returns the steps that this took.
    pub(super) fn remove(&mut self, id: WaiterId) -> usize {
        self.end_claim(id);
        let Some(waiter) = self.by_id.remove(&id) else { return 1 };
        let place = Place::of(id.link, &waiter);
        for key in &waiter.keys {
            self.counts.change(key, u32::from(pops(waiter.awaited)), 0);
            self.edit_queue(key, |queue| {
                queue.places.remove(&place);
            });
        }
        self.group_readers -= usize::from(waiter.awaited == Awaited::Group);
        self.weight -= waiter.weight();
        1 + waiter.keys.len()
    }

    fn end_claim(&mut self, id: WaiterId) {
        let Some(Claim { key, expires_at }) = self.claims.remove(&id) else { return };
        self.claims_by_expiry.remove(&(expires_at, id));
        self.counts.change(&key, 1, 0);
        self.edit_queue(&key, |queue| queue.claims -= 1);
        // If the client hasn't taken its element, the next one gets it.
        self.mark_changed(&key);
    }

    /// Notes that a key may have changed, so that [`Waiters::wake_next`] looks at it.
    pub(super) fn mark_changed(&mut self, key: &[u8]) {
        if let Some(queue) = self.queues.get_mut(key)
            && !queue.is_changed
        {
            queue.is_changed = true;
            self.changed_keys.push_back(Bytes::copy_from_slice(key));
        }
    }

    /// Looks at the next key that has changed. Returns a waiter to wake, if there is one, and the
    /// steps that this took.
    pub(super) fn wake_next(&mut self, state: &State, now: Time) -> (Option<WaiterId>, usize) {
        let Some(key) = self.changed_keys.pop_front() else { return (None, 1) };
        let ready =
            self.queues.get(&key).and_then(|queue| queue.first_ready(living_value(state, &key)));
        let Some(Place { awaited, ticket, link, .. }) = ready else {
            self.edit_queue(&key, |queue| queue.is_changed = false);
            return (None, 1);
        };
        let id = WaiterId { link, ticket };
        if pops(awaited) {
            // The claim is counted first. Otherwise the queue would be dropped with its last waiter.
            self.edit_queue(&key, |queue| queue.claims += 1);
        }
        let steps = self.remove(id);
        if pops(awaited) {
            let expires_at = now + CLAIM_TIME;
            self.counts.change(&key, 0, 1);
            self.claims.insert(id, Claim { key: key.clone(), expires_at });
            self.claims_by_expiry.insert((expires_at, id));
        }
        // The key may be ready for further waiters.
        self.changed_keys.push_front(key);
        (Some(id), steps)
    }

    /// Changes the queue of a key, and drops it if it has become empty.
    fn edit_queue(&mut self, key: &[u8], change: impl FnOnce(&mut Queue)) {
        let Some(queue) = self.queues.get_mut(key) else { return };
        change(queue);
        if queue.places.is_empty() && queue.claims == 0 {
            self.queues.remove(key);
        }
    }
}

/// The value of a key that hasn't expired, and the entry that wrote it last.
fn living_value<'a>(state: &'a State, key: &[u8]) -> Option<(Typed<'a>, Index)> {
    let living = state.living();
    living.store.typed(key).filter(|_| !living.hides(key))
}

impl Queue {
    /// The first waiter for which the key is ready, given its value and the entry that wrote it last.
    fn first_ready(&self, value: Option<(Typed<'_>, Index)>) -> Option<Place> {
        // If the key is no stream any more, the readers of its groups must wake up to get their error.
        let group_reader = || self.first(Awaited::Group);
        let Some((Typed::Map(map), written_at)) = value else { return group_reader() };

        let if_unclaimed = |awaited| self.first(awaited).filter(|_| map.elements() > self.claims);
        // With equal indexes, a later call in the attempt's own entry may have written the key.
        let if_outdated = |awaited| self.first(awaited).filter(|place| place.attempt <= written_at);
        match map.kind() {
            MapKind::Stream => if_outdated(Awaited::Group).or_else(|| if_outdated(Awaited::Stream)),
            MapKind::List => if_unclaimed(Awaited::List).or_else(group_reader),
            MapKind::SortedSet => if_unclaimed(Awaited::SortedSet).or_else(group_reader),
            MapKind::Hash | MapKind::Set => group_reader(),
        }
    }

    /// The first waiter of this kind.
    fn first(&self, awaited: Awaited) -> Option<Place> {
        let lowest =
            Place { awaited, attempt: Index::ZERO, ticket: Ticket::default(), link: ClientId(0) };
        self.places.range(lowest..).next().copied().filter(|place| place.awaited == awaited)
    }
}
