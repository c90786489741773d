//! Keeps the caches of one user's clients right: finds out which keys each client must drop.
//!
//! The leader names the changed keys over the user's link, and continues without a gap after an election. Three rules
//! cover what can go wrong on the way:
//!
//! 1. A change may overtake the answer to an earlier read. Then the key is invalidated right after that reply.
//!    If the cache listens on another connection, that is *repeated* a little later, since two sockets have no order.
//! 2. The answer to a write may overtake its change, and the client would go on to read the old value from its cache.
//!    So the gate *holds* that answer until the link has reached its entry.
//! 3. If the gate can't know what has changed, all clients *flush* their caches.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::{Cause, ChangedKey, TopicKind};
use raft_commands::redis::{Call, prefixes_of};
use raft_model::{Index, Time};

use super::Gate;
use super::batch::{Batch, Kind};
use super::clients::ClientId;
use super::invalidations::Invalidation;
use super::read_table::ReadTable;
use super::tracking::{Selection, find_cacheable};
use super::users::{User, UserId};

/// If the link hasn't reached the entry of a held answer in this time, the caches are flushed instead.
const MAX_HOLD_TIME: Duration = Duration::from_millis(250);

/// While the link is lost, the caches are flushed at this interval. An ordinary election is shorter.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which an invalidation is repeated.
const REPETITION_DELAY: Duration = Duration::from_millis(10);

/// If one reply of the link would queue more invalidations, the caches are flushed instead.
const MAX_FAN_OUT: usize = 200_000;

/// The most memory for the tables of all users.
const MAX_TABLE_BYTES: usize = 128 << 20;

/// The most keys that are evicted from them in one turn, beyond one for each key that is read.
const TURN_EVICTIONS: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Caches {
    pub(super) table: ReadTable,
    /// The oldest first.
    held: VecDeque<HeldAnswer>,
    repetitions: VecDeque<Repetition>,
    /// When the caches are flushed next. It is set from the loss of the link until the next one has caught up.
    pub(super) flush_at: Option<Time>,
}

#[derive(Debug)]
struct HeldAnswer {
    batch: Batch,
    answer: Bytes,
    /// The batch's entry.
    index: Index,
    until: Time,
}

#[derive(Debug)]
struct Repetition {
    due: Time,
    name: Bytes,
    /// `None` for the clients with `BCAST`.
    reader: Option<ClientId>,
}

impl Caches {
    pub(super) fn note_lost_link(&mut self, now: Time) {
        self.flush_at.get_or_insert(now + FLUSH_INTERVAL);
    }
}

impl User {
    /// When [`Gate::maintain_caches`] has something to do for this user.
    pub(super) fn deadline_of_caches(&self) -> Option<Time> {
        let repetition = self.caches.repetitions.front().filter(|_| self.registry.tracks_keys());
        repetition.map(|repetition| repetition.due).into_iter().chain(self.next_flush()).min()
    }

    fn next_flush(&self) -> Option<Time> {
        let Caches { held, flush_at, .. } = &self.caches;
        if !self.registry.tracks_keys() {
            // The last cache is gone, so no answer needs to wait.
            return held.front().map(|_| Time::ZERO);
        }
        held.front().map(|held| held.until).into_iter().chain(*flush_at).min()
    }
}

/// What the answers to batches mean for the caches.
impl Gate {
    /// Replies to a batch that was applied at the entry `index`, or holds its answer.
    pub(super) fn reply_or_hold(&mut self, batch: Batch, answer: Bytes, index: Index) {
        match self.users.get_mut(batch.user) {
            Some(user) if user.registry.tracks_keys() && user.registry.through < index => {
                let until = self.now.time + MAX_HOLD_TIME;
                user.caches.held.push_back(HeldAnswer { batch, answer, index, until });
            }
            _ => self.reply_to_changes(batch, &answer, index),
        }
    }

    pub(in crate::redis) fn holds_answers(&self) -> bool {
        self.users.iter().any(|user| !user.caches.held.is_empty())
    }

    /// Replies to the held batches up to the entry `through`.
    pub(super) fn release_answers(&mut self, user: UserId, through: Index) {
        for held in mem::take(&mut self.users[user].caches.held) {
            if held.index <= through {
                self.reply_to_changes(held.batch, &held.answer, held.index);
            } else {
                self.users[user].caches.held.push_back(held);
            }
        }
    }

    /// The client with `NOLOOP` that has made all writes of this batch, if there is one.
    pub(super) fn sole_writer(&mut self, batch: &Batch) -> Option<ClientId> {
        let id = batch.slots.first()?.client;
        let is_alone = || batch.slots.iter().all(|slot| slot.client == id);
        (self.client(id)?.skips_own_writes() && is_alone()).then_some(id)
    }

    /// The last entry whose changes the reads of a batch needn't be told of. `index` is that of its answer.
    pub(super) fn seen_through(&mut self, batch: &Batch, index: Index) -> Index {
        // In an entry, a later command may change what an earlier one has read.
        let has_later_writes = batch.kind == Kind::Executed && self.sole_writer(batch).is_none();
        if has_later_writes { Index(index.0.saturating_sub(1)) } else { index }
    }

    /// Tracks the keys that a client has read. They are `None` if the node couldn't report them.
    pub(super) fn track_reads(&mut self, id: ClientId, names: Option<&[Bytes]>, read_at: Index) {
        let Some(user) = self.client(id).map(|client| client.user) else { return };
        let Some(names) = names else { return self.flush_cache(id) };
        for name in names {
            let table = &mut self.users[user].caches.table;
            if table.may_have_changed(name, read_at) {
                self.invalidate(id, Invalidation::of(Bytes::copy_from_slice(name)));
                if self.clients[id.place].redirect_number() > 0 {
                    self.repeat_later(user, name, Some(id));
                }
            } else {
                table.add(name, id, read_at);
            }
        }
        self.evict_tracked_keys(names.len());
    }

    /// Invalidates the keys of a call again if their changes have overtaken its reply. A cache that listens with
    /// `BCAST` may read over any other connection.
    pub(super) fn repeat_broadcasts(&mut self, user: UserId, call: &Call, read_at: Index) {
        let Some(User { registry, caches, .. }) = self.users.get(user) else { return };
        let told_through = registry.through.max(caches.table.flushed_through);
        if registry.topics(TopicKind::KeyPrefix).is_empty() || told_through <= read_at {
            return;
        }
        for words in &call.commands {
            let Some(entry) = find_cacheable(&words[0]) else { continue };
            for name in entry.keys_of(words) {
                if self.users[user].caches.table.may_have_changed(&name, read_at) {
                    self.broadcast(user, &Invalidation::of(Bytes::copy_from_slice(&name)));
                    self.repeat_later(user, &name, None);
                }
            }
        }
    }

    fn repeat_later(&mut self, user: UserId, name: &[u8], reader: Option<ClientId>) {
        let due = self.now.time + REPETITION_DELAY;
        let name = Bytes::copy_from_slice(name);
        self.users[user].caches.repetitions.push_back(Repetition { due, name, reader });
    }
}

/// What the link and the clock mean for them.
impl Gate {
    pub(super) fn keys_changed(&mut self, user: UserId, keys: Vec<ChangedKey>) {
        let mut fan_out = 0;
        for ChangedKey { index, name, cause } in keys {
            let readers = self.users[user].caches.table.take_outdated(&name, index);
            let written_at = (cause == Cause::Command).then_some(index);
            let invalidation = Invalidation { name, written_at };
            fan_out += readers.len();
            self.invalidate_readers(user, readers, &invalidation);
            fan_out += self.broadcast(user, &invalidation);
            if fan_out > MAX_FAN_OUT {
                return self.flush_caches(user);
            }
        }
    }

    fn invalidate_readers(
        &mut self,
        user: UserId,
        readers: Vec<ClientId>,
        invalidation: &Invalidation,
    ) {
        for id in readers {
            let Some(client) = self.client(id) else { continue };
            // Since its read, it may have logged in again, or changed its kind of tracking.
            if client.user == user && client.selection() != Some(Selection::Broadcast) {
                self.invalidate(id, invalidation.clone());
            }
        }
    }

    /// Returns how many clients listen to this key.
    fn broadcast(&mut self, user: UserId, invalidation: &Invalidation) -> usize {
        let prefixes = self.users[user].registry.topics(TopicKind::KeyPrefix);
        let mut steps = 0;
        let matching = prefixes_of(&invalidation.name, prefixes, &mut steps);
        let listeners: Vec<ClientId> =
            matching.flat_map(|(_, members)| &members.listening).copied().collect();
        for id in &listeners {
            self.invalidate(*id, invalidation.clone());
        }
        listeners.len()
    }

    /// Lets all clients of this user flush their caches.
    pub(super) fn flush_caches(&mut self, user: UserId) {
        let User { registry, caches, .. } = &mut self.users[user];
        // Held answers may now be released before their changes are known.
        let held = caches.held.iter().map(|held| held.index);
        caches.table.flush(held.fold(registry.through, Index::max));
        let topics = TopicKind::OF_KEYS.into_iter().flat_map(|kind| registry.topics(kind).values());
        let listeners: BTreeSet<ClientId> =
            topics.flat_map(|members| &members.listening).copied().collect();
        for id in listeners {
            self.flush_cache(id);
        }
    }

    /// Makes the repetitions, flushes and evictions that are due.
    pub(super) fn maintain_caches(&mut self, now: Time) {
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|deadline| deadline <= now);
        let due = self.users.iter().filter(|user| is_due(user.deadline_of_caches()));
        for user in Vec::from_iter(due.map(|user| user.id)) {
            self.repeat_invalidations(user, now);
            if is_due(self.users[user].next_flush()) {
                self.do_without_link(user, now);
            }
        }
        self.evict_tracked_keys(TURN_EVICTIONS);
        self.send_invalidations();
    }

    fn repeat_invalidations(&mut self, user: UserId, now: Time) {
        let repetitions = &mut self.users[user].caches.repetitions;
        let due = repetitions.partition_point(|repetition| repetition.due <= now);
        for Repetition { name, reader, .. } in Vec::from_iter(repetitions.drain(..due)) {
            let invalidation = Invalidation::of(name);
            if let Some(reader) = reader {
                self.invalidate_readers(user, vec![reader], &invalidation);
            } else {
                self.broadcast(user, &invalidation);
            }
        }
    }

    /// Flushes the caches whose link is lost or lags, and releases the answers that have waited for it.
    fn do_without_link(&mut self, user: UserId, now: Time) {
        if let Some(flush_at) = &mut self.users[user].caches.flush_at {
            *flush_at = now + FLUSH_INTERVAL;
        }
        self.flush_caches(user);
        self.release_answers(user, Index(u64::MAX));
        // Commands that are under way may take until their timeout.
        self.send_invalidations_if(|client| client.user == user);
    }

    /// Invalidates up to `most` keys while the tables exceed their limits.
    fn evict_tracked_keys(&mut self, most: usize) {
        for _ in 0..most {
            let Some(user) = self.user_to_evict_from() else { return };
            let Some((name, readers)) = self.users[user].caches.table.evict() else { return };
            self.invalidate_readers(user, readers, &Invalidation::of(name));
        }
    }

    /// The user with the largest table, if all together exceed a limit.
    pub(super) fn user_to_evict_from(&self) -> Option<UserId> {
        let tables = || self.users.iter().map(|user| &user.caches.table);
        let keys: usize = tables().map(ReadTable::keys).sum();
        let bytes: usize = tables().map(ReadTable::bytes).sum();
        if keys <= self.parameters.max_tracked_keys() && bytes <= MAX_TABLE_BYTES {
            return None;
        }
        self.users.iter().max_by_key(|user| user.caches.table.bytes()).map(|user| user.id)
    }
}
