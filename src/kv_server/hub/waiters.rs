//! The clients that wait for keys, and which of them to wake. That depends only on the applied state, so
//! nothing is missed between a client's attempt and its registration.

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

/// The link of a waiter, and its ticket.
pub(super) type WaiterId = (ClientId, Ticket);

#[derive(Debug, Default)]
pub(super) struct Waiters {
    all: BTreeMap<WaiterId, Waiter>,
    queues: BTreeMap<Bytes, Queue>,
    /// The keys that may have something for their waiters.
    changed: VecDeque<Bytes>,
    /// The woken clients that an element is reserved for, with its key and the end of the claim.
    claims: BTreeMap<WaiterId, (Bytes, Time)>,
    claim_ends: BTreeSet<(Time, WaiterId)>,
    /// The claims of each key, and its waiters that will have one.
    pub(super) counts: Counts,
    /// How many wait for [`Awaited::Group`].
    groups: usize,
    weight: usize,
}

#[derive(Debug, Default)]
struct Queue {
    places: BTreeSet<Place>,
    claims: usize,
    is_changed: bool,
}

/// Those that wait for an element are sorted by ticket, those that wait for a change by their last attempt.
type Place = (Awaited, Index, Ticket, ClientId);

fn place(link: ClientId, waiter: &Waiter) -> Place {
    let attempt = if pops(waiter.awaited) { Index::ZERO } else { waiter.attempt };
    (waiter.awaited, attempt, waiter.ticket, link)
}

const fn pops(awaited: Awaited) -> bool {
    matches!(awaited, Awaited::List | Awaited::SortedSet)
}

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Whether the deletion of a key can wake somebody.
    pub(super) const fn await_deletions(&self) -> bool {
        self.groups > 0
    }

    pub(super) const fn weight(&self) -> usize {
        self.weight
    }

    pub(super) fn has_work(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.claim_ends.first().map(|(end, _)| *end)
    }

    /// Adds a waiter that isn't known.
    pub(super) fn add(&mut self, link: ClientId, mut waiter: Waiter) {
        waiter.keys.sort_unstable();
        waiter.keys.dedup();
        for key in &waiter.keys {
            self.counts.change(key, 0, pops(waiter.awaited).into());
            self.queues.entry(key.clone()).or_default().places.insert(place(link, &waiter));
            self.touch(key);
        }
        self.groups += usize::from(waiter.awaited == Awaited::Group);
        self.weight += waiter.weight();
        self.all.insert((link, waiter.ticket), waiter);
    }

    /// Removes a waiter, or ends its claim. Returns how many keys that concerned.
    pub(super) fn forget(&mut self, id: WaiterId) -> usize {
        if let Some((key, end)) = self.claims.remove(&id) {
            self.claim_ends.remove(&(end, id));
            self.counts.change(&key, 1, 0);
            self.edit(&key, |queue| queue.claims -= 1);
            self.touch(&key);
        }
        let Some(waiter) = self.all.remove(&id) else { return 1 };
        for key in &waiter.keys {
            self.counts.change(key, pops(waiter.awaited).into(), 0);
            self.edit(key, |queue| _ = queue.places.remove(&place(id.0, &waiter)));
        }
        self.groups -= usize::from(waiter.awaited == Awaited::Group);
        self.weight -= waiter.weight();
        1 + waiter.keys.len()
    }

    /// Any waiter or claim of this link.
    pub(super) fn any_of(&self, link: ClientId) -> Option<WaiterId> {
        let from = (link, Ticket::default())..;
        let firsts = [
            self.all.range(from.clone()).next().map(|it| *it.0),
            self.claims.range(from).next().map(|it| *it.0),
        ];
        firsts.into_iter().flatten().find(|id| id.0 == link)
    }

    /// A claim whose time is over.
    pub(super) fn overdue(&self, now: Time) -> Option<WaiterId> {
        self.claim_ends.first().filter(|(end, _)| *end <= now).map(|(_, id)| *id)
    }

    /// The key may have changed.
    pub(super) fn touch(&mut self, key: &[u8]) {
        if let Some(queue) = self.queues.get_mut(key)
            && !std::mem::replace(&mut queue.is_changed, true)
        {
            self.changed.push_back(Bytes::copy_from_slice(key));
        }
    }

    /// Looks at the next key that has changed. Returns a waiter to wake, if it has one, and the work done.
    pub(super) fn wake_next(&mut self, state: &State, now: Time) -> (Option<WaiterId>, usize) {
        let Some(key) = self.changed.pop_front() else { return (None, 1) };
        let living = state.living();
        let value = || living.store.typed(&key).filter(|_| !living.hides(&key));
        let found = self.queues.get(&key).and_then(|queue| queue.next(value()));
        let Some((awaited, _, ticket, link)) = found else {
            self.edit(&key, |queue| queue.is_changed = false);
            return (None, 1);
        };
        let (id, end) = ((link, ticket), now + CLAIM_TIME);
        // First, so that the queue stays.
        self.edit(&key, |queue| queue.claims += usize::from(pops(awaited)));
        let steps = self.forget(id);
        if pops(awaited) {
            self.counts.change(&key, 0, 1);
            self.claims.insert(id, (key.clone(), end));
            self.claim_ends.insert((end, id));
        }
        self.changed.push_front(key);
        (Some(id), steps)
    }

    /// Changes the queue of a key, and drops it if nothing is left of it.
    fn edit(&mut self, key: &[u8], change: impl FnOnce(&mut Queue)) {
        let Some(queue) = self.queues.get_mut(key) else { return };
        change(queue);
        if queue.places.is_empty() && queue.claims == 0 {
            self.queues.remove(key);
        }
    }
}

impl Queue {
    /// The first waiter for which the key is ready, given its value and the entry that wrote it last.
    fn next(&self, value: Option<(Typed<'_>, Index)>) -> Option<Place> {
        let first = |awaited| {
            let mut places =
                self.places.range((awaited, Index::ZERO, Ticket::default(), ClientId(0))..);
            places.next().copied().filter(|place| place.0 == awaited)
        };
        let Some((Typed::Map(map), written)) = value else { return first(Awaited::Group) };
        let unclaimed = |awaited| first(awaited).filter(|_| map.elements() > self.claims);
        // The entry of an attempt may also have a later call that wrote the key.
        let outdated = |awaited| first(awaited).filter(|(_, attempt, ..)| *attempt <= written);
        match map.kind() {
            MapKind::Stream => outdated(Awaited::Group).or_else(|| outdated(Awaited::Stream)),
            MapKind::List => unclaimed(Awaited::List).or_else(|| first(Awaited::Group)),
            MapKind::SortedSet => unclaimed(Awaited::SortedSet).or_else(|| first(Awaited::Group)),
            MapKind::Hash | MapKind::Set => first(Awaited::Group),
        }
    }
}
