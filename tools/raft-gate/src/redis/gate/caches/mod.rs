//! Keeps the client-side caches (`CLIENT TRACKING`) of one user coherent, by working out which keys
//! each client must drop.
//!
//! The leader reports changed keys over the user's link, and the stream continues without a gap
//! after an election. Three rules cover the possible races and failures:
//!
//! 1. A change notification may overtake the response to an earlier read. The key is then
//!    invalidated right after the reply to that read. If the cache listens on another connection,
//!    the invalidation is *repeated* shortly afterwards, since there is no ordering between two
//!    sockets.
//! 2. The response to a write may overtake its change notification, and the client would then read
//!    the old value from its cache. So the gate *holds* the response until the link has reached the
//!    write's log index.
//! 3. If the gate can't know what has changed, all clients *flush* their caches.

mod tracking_table;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_commands::redis::link::{ChangeCause, ChangedKey, TopicKind};
use raft_commands::redis::{Call, find_prefixes};
use raft_model::{Index, Time};

use self::tracking_table::TrackingTable;
use super::clients::{Clients, Invalidation};
use super::environment::Environment;
use super::registry::{LinkRegistry, Registries};
use super::types::{Batch, BatchKind, ClientId, TrackingMode, find_cacheable};
use super::users::{PerUser, UserId};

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
pub(crate) const MAX_EVICTIONS_PER_ITERATION: usize = 1024;

/// What the gate knows about the client-side caches of all users.
#[derive(Debug, Default)]
pub(crate) struct Caches {
    by_user: PerUser<CacheState>,
}

/// The state that keeps the client-side caches of one user coherent.
#[derive(Debug, Default)]
struct CacheState {
    tracking_table: TrackingTable,
    /// Oldest first.
    held_responses: VecDeque<HeldResponse>,
    delayed_invalidations: VecDeque<DelayedInvalidation>,
    /// When the caches are next flushed. Set from when the link is lost until a new link has caught
    /// up.
    flush_at: Option<Time>,
}

#[derive(Debug)]
pub(crate) struct HeldResponse {
    pub(crate) batch: Batch,
    pub(crate) response: Bytes,
    /// The log index at which the batch was applied.
    pub(crate) index: Index,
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
    /// When a repeated invalidation or a flush is due.
    fn deadline(&self, registry: &LinkRegistry) -> Option<Time> {
        let delayed = self.delayed_invalidations.front().filter(|_| registry.tracks_keys());
        delayed
            .map(|delayed| delayed.send_at)
            .into_iter()
            .chain(self.flush_deadline(registry))
            .min()
    }

    fn flush_deadline(&self, registry: &LinkRegistry) -> Option<Time> {
        let held = self.held_responses.front();
        if !registry.tracks_keys() {
            // The last cache is gone, so any held response is due at once.
            return held.map(|_| Time::ZERO);
        }
        held.map(|held| held.deadline).into_iter().chain(self.flush_at).min()
    }
}

impl Caches {
    pub(crate) fn add_user(&mut self, user: UserId) {
        self.by_user.add(user);
    }

    pub(crate) fn remove_user(&mut self, user: UserId) {
        self.by_user.remove(user);
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &TrackingTable> {
        self.by_user.iter().map(|(_, state)| &state.tracking_table)
    }

    /// When a repeated invalidation, a flush or an eviction is due.
    pub(crate) fn deadline(&self, registries: &Registries, env: &Environment) -> Option<Time> {
        let deadlines =
            self.by_user.iter().filter_map(|(user, state)| state.deadline(&registries[user]));
        // If the tracked keys exceed their limit, eviction is due immediately.
        deadlines.chain(self.user_to_evict_from(env).map(|_| Time::ZERO)).min()
    }

    /// The users for whom a repeated invalidation or a flush is due.
    pub(crate) fn due_users(&self, registries: &Registries, now: Time) -> Vec<UserId> {
        let is_due = |(user, state): &(UserId, &CacheState)| {
            state.deadline(&registries[*user]).is_some_and(|deadline| deadline <= now)
        };
        self.by_user.iter().filter(is_due).map(|(user, _)| user).collect()
    }

    /// Schedules a flush, in case that the next link takes long.
    pub(crate) fn schedule_flush(&mut self, user: UserId, now: Time) {
        self.by_user[user].flush_at.get_or_insert(now + FLUSH_INTERVAL);
    }

    pub(crate) fn cancel_flush(&mut self, user: UserId) {
        self.by_user[user].flush_at = None;
    }

    /// Forgets the tracked keys if none of the user's clients tracks keys any more.
    fn clear_if_unused(&mut self, user: UserId, registries: &Registries) {
        if !registries[user].tracks_keys() {
            self.by_user[user].tracking_table = TrackingTable::default();
        }
    }

    /// Holds the response to a batch that was applied at log index `index`.
    pub(crate) fn hold_response(&mut self, batch: Batch, response: Bytes, index: Index, now: Time) {
        let held = HeldResponse { batch, response, index, deadline: now + MAX_HOLD_TIME };
        self.by_user[held.batch.user].held_responses.push_back(held);
    }

    /// Takes the oldest held response whose log index is at most `through`.
    pub(crate) fn pop_held_response(
        &mut self,
        user: UserId,
        through: Index,
    ) -> Option<HeldResponse> {
        let responses = &mut self.by_user[user].held_responses;
        responses.remove(responses.iter().position(|held| held.index <= through)?)
    }

    pub(crate) fn has_held_responses(&self) -> bool {
        self.by_user.iter().any(|(_, state)| !state.held_responses.is_empty())
    }

    /// Tracks the keys that a client has read. `keys` is `None` if the node couldn't report them.
    pub(crate) fn track_reads(
        &mut self,
        id: ClientId,
        keys: Option<&[Bytes]>,
        read_at: Index,
        clients: &mut Clients,
        env: &Environment,
    ) {
        let Some(user) = clients.find(id).map(|client| client.user) else { return };
        let Some(keys) = keys else { return clients.flush_cache(id) };
        for key in keys {
            let table = &mut self.by_user[user].tracking_table;
            if table.may_have_changed(key, read_at) {
                clients.invalidate(id, Invalidation::unconditional(Bytes::copy_from_slice(key)));
                // With `REDIRECT`, the cache listens on another connection (rule 1).
                if clients[id.slot].redirect_id() > 0 {
                    self.schedule_repeat(user, key, Some(id), env);
                }
            } else {
                table.record_read(key, id, read_at);
            }
        }
        self.evict_tracked_keys(keys.len(), clients, env);
    }

    /// Invalidates the keys of a call again if their changes have overtaken its reply. A cache that listens with
    /// `BCAST` may read over any other connection.
    pub(crate) fn repeat_broadcasts(
        &mut self,
        user: UserId,
        call: &Call,
        read_at: Index,
        clients: &mut Clients,
        registries: &Registries,
        env: &Environment,
    ) {
        let Some(registry) = registries.get(user) else { return };
        let caches = &self.by_user[user];
        // A flush counts as a notification for all keys, up to the log index `flushed_through`.
        let notified_through =
            registry.received_through().max(caches.tracking_table.flushed_through);
        if registry.topics(TopicKind::KeyPrefix).is_empty() || notified_through <= read_at {
            return;
        }
        for args in &call.commands {
            let Some(spec) = find_cacheable(&args[0]) else { continue };
            for key in spec.extract_keys(args) {
                if self.by_user[user].tracking_table.may_have_changed(&key, read_at) {
                    broadcast_invalidation(
                        user,
                        &Invalidation::unconditional(Bytes::copy_from_slice(&key)),
                        clients,
                        registries,
                    );
                    self.schedule_repeat(user, &key, None, env);
                }
            }
        }
    }

    fn schedule_repeat(
        &mut self,
        user: UserId,
        key: &[u8],
        reader: Option<ClientId>,
        env: &Environment,
    ) {
        let send_at = env.now() + REPEAT_DELAY;
        let key = Bytes::copy_from_slice(key);
        self.by_user[user].delayed_invalidations.push_back(DelayedInvalidation {
            send_at,
            key,
            reader,
        });
    }

    pub(crate) fn on_keys_changed(
        &mut self,
        user: UserId,
        keys: Vec<ChangedKey>,
        clients: &mut Clients,
        registries: &Registries,
    ) {
        let mut fan_out = 0;
        for ChangedKey { index, name: key, cause } in keys {
            let readers = self.by_user[user].tracking_table.take_stale_readers(&key, index);
            let written_at = (cause == ChangeCause::Command).then_some(index);
            let invalidation = Invalidation { key, written_at };
            fan_out += readers.len();
            invalidate_readers(user, readers, &invalidation, clients);
            fan_out += broadcast_invalidation(user, &invalidation, clients, registries);
            if fan_out > MAX_FAN_OUT {
                return self.flush_caches(user, clients, registries);
            }
        }
    }

    /// Makes all clients of this user flush their caches.
    pub(crate) fn flush_caches(
        &mut self,
        user: UserId,
        clients: &mut Clients,
        registries: &Registries,
    ) {
        let (registry, caches) = (&registries[user], &mut self.by_user[user]);
        // Held responses may now be released before their changes are known.
        let held_indexes = caches.held_responses.iter().map(|held| held.index);
        caches.tracking_table.flush(held_indexes.fold(registry.received_through(), Index::max));
        let topics =
            TopicKind::TRACKING.into_iter().flat_map(|kind| registry.topics(kind).values());
        let listeners: BTreeSet<ClientId> =
            topics.flat_map(|subscribers| &subscribers.listening).copied().collect();
        for id in listeners {
            clients.flush_cache(id);
        }
    }

    pub(crate) fn repeat_invalidations(
        &mut self,
        user: UserId,
        now: Time,
        clients: &mut Clients,
        registries: &Registries,
    ) {
        let queue = &mut self.by_user[user].delayed_invalidations;
        let due_count = queue.partition_point(|delayed| delayed.send_at <= now);
        for DelayedInvalidation { key, reader, .. } in Vec::from_iter(queue.drain(..due_count)) {
            let invalidation = Invalidation::unconditional(key);
            if let Some(reader) = reader {
                invalidate_readers(user, vec![reader], &invalidation, clients);
            } else {
                broadcast_invalidation(user, &invalidation, clients, registries);
            }
        }
    }

    /// Flushes the caches of a user whose link is down or lagging, and returns whether it did. The
    /// held responses can then be released.
    pub(crate) fn flush_if_due(
        &mut self,
        user: UserId,
        now: Time,
        clients: &mut Clients,
        registries: &Registries,
    ) -> bool {
        let state = &mut self.by_user[user];
        if state.flush_deadline(&registries[user]).is_none_or(|deadline| deadline > now) {
            return false;
        }
        if let Some(flush_at) = &mut state.flush_at {
            *flush_at = now + FLUSH_INTERVAL;
        }
        self.flush_caches(user, clients, registries);
        true
    }

    /// Flushes the caches because the cluster has lost its data and started a new log, which has
    /// reached the index `through`.
    pub(crate) fn on_log_replaced(
        &mut self,
        user: UserId,
        through: Index,
        clients: &mut Clients,
        registries: &Registries,
    ) {
        self.flush_caches(user, clients, registries);
        // Any key may have changed up to this index, which replaces one from the old log.
        self.by_user[user].tracking_table.flushed_through = through;
    }

    /// Invalidates up to `max_keys` keys while the tracking tables exceed their limits.
    pub(crate) fn evict_tracked_keys(
        &mut self,
        max_keys: usize,
        clients: &mut Clients,
        env: &Environment,
    ) {
        for _ in 0..max_keys {
            let Some(user) = self.user_to_evict_from(env) else { return };
            let Some((key, readers)) = self.by_user[user].tracking_table.evict() else {
                return;
            };
            invalidate_readers(user, readers, &Invalidation::unconditional(key), clients);
        }
    }

    /// The user with the largest tracking table, if the tables together exceed a limit.
    fn user_to_evict_from(&self, env: &Environment) -> Option<UserId> {
        let key_count: usize = self.tables().map(TrackingTable::key_count).sum();
        let total_bytes: usize = self.tables().map(TrackingTable::memory_bytes).sum();
        if key_count <= env.parameters().max_tracked_keys()
            && total_bytes <= MAX_TRACKING_TABLE_BYTES
        {
            return None;
        }
        self.by_user
            .iter()
            .max_by_key(|(_, state)| state.tracking_table.memory_bytes())
            .map(|(user, _)| user)
    }

    /// Removes all of a client's subscriptions and stops its tracking. Returns whether it had any
    /// subscriptions.
    pub(crate) fn unsubscribe_all(
        &mut self,
        slot: usize,
        clients: &mut Clients,
        registries: &mut Registries,
    ) -> bool {
        let was_subscribed = registries.leave_all_topics(slot, clients);
        self.clear_if_unused(clients[slot].user, registries);
        was_subscribed
    }

    /// Executes `CLIENT TRACKING OFF`.
    pub(crate) fn stop_tracking(
        &mut self,
        slot: usize,
        clients: &mut Clients,
        registries: &mut Registries,
    ) {
        registries.leave_tracking_topics(slot, clients);
        self.clear_if_unused(clients[slot].user, registries);
    }

    /// The `INFO` lines about tracked keys.
    pub(crate) fn tracking_stats_info(&self, registries: &Registries) -> String {
        let mut key_count = 0;
        let mut reader_count = 0;
        for table in self.tables() {
            key_count += table.key_count();
            reader_count += table.reader_count;
        }
        let prefixes =
            registries.iter().map(|registry| registry.topics(TopicKind::KeyPrefix).len());
        let prefix_count: usize = prefixes.sum();
        format!(
            "tracking_total_keys:{key_count}\r\ntracking_total_items:{reader_count}\r\n\
             tracking_total_prefixes:{prefix_count}\r\n"
        )
    }
}

/// The client with `NOLOOP` (no invalidations for its own writes) that has made all writes of
/// this batch, if there is one.
pub(crate) fn sole_noloop_writer(batch: &Batch, clients: &Clients) -> Option<ClientId> {
    let id = batch.items.first()?.client;
    let is_only_client = || batch.items.iter().all(|item| item.client == id);
    (clients.find(id)?.skips_own_writes() && is_only_client()).then_some(id)
}

/// The last log index whose changes need not invalidate the reads of a batch. `index` is the
/// log index in the batch's response.
pub(crate) fn effective_read_index(batch: &Batch, index: Index, clients: &Clients) -> Index {
    // In an entry, a later command may change what an earlier one has read.
    let has_later_writes =
        batch.kind == BatchKind::Executed && sole_noloop_writer(batch, clients).is_none();
    if has_later_writes { Index(index.0.saturating_sub(1)) } else { index }
}

fn invalidate_readers(
    user: UserId,
    readers: Vec<ClientId>,
    invalidation: &Invalidation,
    clients: &mut Clients,
) {
    for id in readers {
        let Some(client) = clients.find(id) else { continue };
        // Since its read, the client may have logged in again, or changed its tracking mode.
        if client.user == user && client.tracking_mode() != Some(TrackingMode::Broadcast) {
            clients.invalidate(id, invalidation.clone());
        }
    }
}

/// Queues an invalidation for the `BCAST` clients whose prefixes match the key, and returns
/// their number.
fn broadcast_invalidation(
    user: UserId,
    invalidation: &Invalidation,
    clients: &mut Clients,
    registries: &Registries,
) -> usize {
    let prefixes = registries[user].topics(TopicKind::KeyPrefix);
    let mut search_steps = 0;
    let matching = find_prefixes(&invalidation.key, prefixes, &mut search_steps);
    let listeners: Vec<ClientId> =
        matching.flat_map(|(_, subscribers)| &subscribers.listening).copied().collect();
    for id in &listeners {
        clients.invalidate(*id, invalidation.clone());
    }
    listeners.len()
}
