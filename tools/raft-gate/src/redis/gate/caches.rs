//! Keeps the client-side caches (`CLIENT TRACKING`) of one user coherent, by working out which keys
//! each client must drop.
//!
//! The leader reports changed keys over the user's *link*, its notification connection, and the
//! stream continues without a gap after an election. Three rules cover the possible races and
//! failures:
//!
//! 1. A change notification may overtake the response to an earlier read. The key is then
//!    invalidated right after the reply to that read. If the cache listens on another connection,
//!    the invalidation is *repeated* shortly afterwards, since there is no ordering between two
//!    sockets.
//! 2. The response to a write may overtake its change notification, and the client would then read
//!    the old value from its cache. So the gate *holds* the response until the link has reached the
//!    write's log index.
//! 3. If the gate can't know what has changed, all clients *flush* their caches.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::{ChangeCause, ChangedKey, TopicKind};
use raft_commands::redis::{Call, find_prefixes};
use raft_model::{Index, Time};

use super::Gate;
use super::batch::{Batch, BatchKind};
use super::clients::ClientId;
use super::invalidations::Invalidation;
use super::tracking::{TrackingMode, find_cacheable};
use super::tracking_table::TrackingTable;
use super::users::{User, UserId};

/// If the link hasn't reached the log index of a held response within this time, the caches are
/// flushed instead.
const MAX_HOLD_TIME: Duration = Duration::from_millis(250);

/// While the link is down, the caches are flushed at this interval. A normal election takes less
/// time.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which an invalidation is repeated.
const REPEAT_DELAY: Duration = Duration::from_millis(10);

/// If one reply on the link would queue more invalidations than this, the caches are flushed
/// instead.
const MAX_FAN_OUT: usize = 200_000;

/// The memory limit for the *tracking tables* of all users together. A tracking table records which
/// clients have read which keys.
const MAX_TRACKING_TABLE_BYTES: usize = 128 << 20;

/// The maximum number of keys evicted from the tracking tables per event loop iteration, in
/// addition to one for each key that is read.
const MAX_EVICTIONS_PER_ITERATION: usize = 1024;

/// The state that keeps the client-side caches of one user coherent.
#[derive(Debug, Default)]
pub(super) struct CacheState {
    pub(super) tracking_table: TrackingTable,
    /// Oldest first.
    held_responses: VecDeque<HeldResponse>,
    delayed_invalidations: VecDeque<DelayedInvalidation>,
    /// When the caches are next flushed. Set from when the link is lost until a new link has caught
    /// up.
    pub(super) flush_at: Option<Time>,
}

#[derive(Debug)]
struct HeldResponse {
    batch: Batch,
    response: Bytes,
    /// The log index at which the batch was applied.
    index: Index,
    deadline: Time,
}

#[derive(Debug)]
struct DelayedInvalidation {
    send_at: Time,
    key: Bytes,
    /// `None` for the clients with `BCAST`.
    reader: Option<ClientId>,
}

impl CacheState {
    pub(super) fn on_link_lost(&mut self, now: Time) {
        self.flush_at.get_or_insert(now + FLUSH_INTERVAL);
    }
}

impl User {
    /// When [`Gate::maintain_caches`] has something to do for this user.
    pub(super) fn cache_deadline(&self) -> Option<Time> {
        let delayed =
            self.caches.delayed_invalidations.front().filter(|_| self.registry.tracks_keys());
        delayed.map(|delayed| delayed.send_at).into_iter().chain(self.flush_deadline()).min()
    }

    fn flush_deadline(&self) -> Option<Time> {
        let CacheState { held_responses: held, flush_at, .. } = &self.caches;
        if !self.registry.tracks_keys() {
            // The last cache is gone, so any held response is due at once.
            return held.front().map(|_| Time::ZERO);
        }
        held.front().map(|held| held.deadline).into_iter().chain(*flush_at).min()
    }
}

/// Cache updates on batch responses.
impl Gate {
    /// Replies to a batch that was applied at log index `index`, or holds its response if the
    /// link's notifications (`received_through`) haven't reached that index (rule 2).
    pub(super) fn reply_or_hold(&mut self, batch: Batch, response: Bytes, index: Index) {
        match self.users.get_mut(batch.user) {
            Some(user) if user.registry.tracks_keys() && user.registry.received_through < index => {
                let deadline = self.now.time + MAX_HOLD_TIME;
                user.caches.held_responses.push_back(HeldResponse {
                    batch,
                    response,
                    index,
                    deadline,
                });
            }
            _ => self.reply_to_writes(batch, &response, index),
        }
    }

    pub(crate) fn has_held_responses(&self) -> bool {
        self.users.iter().any(|user| !user.caches.held_responses.is_empty())
    }

    /// Replies to the held batches up to and including log index `through`.
    pub(super) fn release_responses(&mut self, user: UserId, through: Index) {
        for held in mem::take(&mut self.users[user].caches.held_responses) {
            if held.index <= through {
                self.reply_to_writes(held.batch, &held.response, held.index);
            } else {
                self.users[user].caches.held_responses.push_back(held);
            }
        }
    }

    /// The client with `NOLOOP` (no invalidations for its own writes) that has made all writes of
    /// this batch, if there is one.
    pub(super) fn sole_noloop_writer(&mut self, batch: &Batch) -> Option<ClientId> {
        let id = batch.items.first()?.client;
        let is_only_client = || batch.items.iter().all(|item| item.client == id);
        (self.client_mut(id)?.skips_own_writes() && is_only_client()).then_some(id)
    }

    /// The last log index whose changes need not invalidate the reads of a batch. `index` is the
    /// log index in the batch's response.
    pub(super) fn effective_read_index(&mut self, batch: &Batch, index: Index) -> Index {
        // In an entry, a later command may change what an earlier one has read.
        let has_later_writes =
            batch.kind == BatchKind::Executed && self.sole_noloop_writer(batch).is_none();
        if has_later_writes { Index(index.0.saturating_sub(1)) } else { index }
    }

    /// Tracks the keys that a client has read. `keys` is `None` if the node couldn't report them.
    pub(super) fn track_reads(&mut self, id: ClientId, keys: Option<&[Bytes]>, read_at: Index) {
        let Some(user) = self.client_mut(id).map(|client| client.user) else { return };
        let Some(keys) = keys else { return self.flush_cache(id) };
        for key in keys {
            let table = &mut self.users[user].caches.tracking_table;
            if table.may_have_changed(key, read_at) {
                self.invalidate(id, Invalidation::unconditional(Bytes::copy_from_slice(key)));
                // With `REDIRECT`, the cache listens on another connection (rule 1).
                if self.clients[id.slot].redirect_id() > 0 {
                    self.schedule_repeat(user, key, Some(id));
                }
            } else {
                table.record_read(key, id, read_at);
            }
        }
        self.evict_tracked_keys(keys.len());
    }

    /// Invalidates the keys of a call again if their changes have overtaken its reply. A cache that listens with
    /// `BCAST` may read over any other connection.
    pub(super) fn repeat_broadcasts(&mut self, user: UserId, call: &Call, read_at: Index) {
        let Some(User { registry, caches, .. }) = self.users.get(user) else { return };
        // A flush counts as a notification for all keys, up to the log index `flushed_through`.
        let notified_through = registry.received_through.max(caches.tracking_table.flushed_through);
        if registry.topics(TopicKind::KeyPrefix).is_empty() || notified_through <= read_at {
            return;
        }
        for args in &call.commands {
            let Some(spec) = find_cacheable(&args[0]) else { continue };
            for key in spec.extract_keys(args) {
                if self.users[user].caches.tracking_table.may_have_changed(&key, read_at) {
                    self.broadcast_invalidation(
                        user,
                        &Invalidation::unconditional(Bytes::copy_from_slice(&key)),
                    );
                    self.schedule_repeat(user, &key, None);
                }
            }
        }
    }

    fn schedule_repeat(&mut self, user: UserId, key: &[u8], reader: Option<ClientId>) {
        let send_at = self.now.time + REPEAT_DELAY;
        let key = Bytes::copy_from_slice(key);
        self.users[user].caches.delayed_invalidations.push_back(DelayedInvalidation {
            send_at,
            key,
            reader,
        });
    }
}

/// Cache updates on link notifications and timers.
impl Gate {
    pub(super) fn on_keys_changed(&mut self, user: UserId, keys: Vec<ChangedKey>) {
        let mut fan_out = 0;
        for ChangedKey { index, name: key, cause } in keys {
            let readers = self.users[user].caches.tracking_table.take_stale_readers(&key, index);
            let written_at = (cause == ChangeCause::Command).then_some(index);
            let invalidation = Invalidation { key, written_at };
            fan_out += readers.len();
            self.invalidate_readers(user, readers, &invalidation);
            fan_out += self.broadcast_invalidation(user, &invalidation);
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
            let Some(client) = self.client_mut(id) else { continue };
            // Since its read, the client may have logged in again, or changed its tracking mode.
            if client.user == user && client.tracking_mode() != Some(TrackingMode::Broadcast) {
                self.invalidate(id, invalidation.clone());
            }
        }
    }

    /// Queues an invalidation for the `BCAST` clients whose prefixes match the key, and returns
    /// their number.
    fn broadcast_invalidation(&mut self, user: UserId, invalidation: &Invalidation) -> usize {
        let prefixes = self.users[user].registry.topics(TopicKind::KeyPrefix);
        let mut search_steps = 0;
        let matching = find_prefixes(&invalidation.key, prefixes, &mut search_steps);
        let listeners: Vec<ClientId> =
            matching.flat_map(|(_, subscribers)| &subscribers.listening).copied().collect();
        for id in &listeners {
            self.invalidate(*id, invalidation.clone());
        }
        listeners.len()
    }

    /// Makes all clients of this user flush their caches.
    pub(super) fn flush_caches(&mut self, user: UserId) {
        let User { registry, caches, .. } = &mut self.users[user];
        // Held responses may now be released before their changes are known.
        let held_indexes = caches.held_responses.iter().map(|held| held.index);
        caches.tracking_table.flush(held_indexes.fold(registry.received_through, Index::max));
        let topics =
            TopicKind::TRACKING.into_iter().flat_map(|kind| registry.topics(kind).values());
        let listeners: BTreeSet<ClientId> =
            topics.flat_map(|subscribers| &subscribers.listening).copied().collect();
        for id in listeners {
            self.flush_cache(id);
        }
    }

    /// Runs the repeated invalidations, flushes and evictions that are due.
    pub(super) fn maintain_caches(&mut self, now: Time) {
        let is_due = |deadline: Option<Time>| deadline.is_some_and(|deadline| deadline <= now);
        let due_users = self.users.iter().filter(|user| is_due(user.cache_deadline()));
        for user in Vec::from_iter(due_users.map(|user| user.id)) {
            self.repeat_invalidations(user, now);
            if is_due(self.users[user].flush_deadline()) {
                self.handle_link_timeout(user, now);
            }
        }
        self.evict_tracked_keys(MAX_EVICTIONS_PER_ITERATION);
        self.send_invalidations();
    }

    fn repeat_invalidations(&mut self, user: UserId, now: Time) {
        let queue = &mut self.users[user].caches.delayed_invalidations;
        let due_count = queue.partition_point(|delayed| delayed.send_at <= now);
        for DelayedInvalidation { key, reader, .. } in Vec::from_iter(queue.drain(..due_count)) {
            let invalidation = Invalidation::unconditional(key);
            if let Some(reader) = reader {
                self.invalidate_readers(user, vec![reader], &invalidation);
            } else {
                self.broadcast_invalidation(user, &invalidation);
            }
        }
    }

    /// Flushes the caches of a user whose link is down or lagging, and releases the held responses.
    fn handle_link_timeout(&mut self, user: UserId, now: Time) {
        if let Some(flush_at) = &mut self.users[user].caches.flush_at {
            *flush_at = now + FLUSH_INTERVAL;
        }
        self.flush_caches(user);
        self.release_responses(user, Index(u64::MAX));
        // Don't wait for in-flight commands, which may take until their timeout.
        self.send_invalidations_if(|client| client.user == user);
    }

    /// Invalidates up to `max_keys` keys while the tracking tables exceed their limits.
    fn evict_tracked_keys(&mut self, max_keys: usize) {
        for _ in 0..max_keys {
            let Some(user) = self.user_to_evict_from() else { return };
            let Some((key, readers)) = self.users[user].caches.tracking_table.evict() else {
                return;
            };
            self.invalidate_readers(user, readers, &Invalidation::unconditional(key));
        }
    }

    /// The user with the largest tracking table, if the tables together exceed a limit.
    pub(super) fn user_to_evict_from(&self) -> Option<UserId> {
        let tables = || self.users.iter().map(|user| &user.caches.tracking_table);
        let key_count: usize = tables().map(TrackingTable::key_count).sum();
        let total_bytes: usize = tables().map(TrackingTable::memory_bytes).sum();
        if key_count <= self.parameters.max_tracked_keys()
            && total_bytes <= MAX_TRACKING_TABLE_BYTES
        {
            return None;
        }
        self.users
            .iter()
            .max_by_key(|user| user.caches.tracking_table.memory_bytes())
            .map(|user| user.id)
    }
}
