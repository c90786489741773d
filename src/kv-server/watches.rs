//! Tracks which keys each client watches, and up to which log index it has received their changes.
//!
//! Events are never queued. A *synced* watch, one that has caught up, gets the events of each batch
//! of entries as the batch is applied. A watch that starts in the past, or whose client doesn't
//! read its replies, is just a position in the [`ChangeHistory`], and catches up from there.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_model::{Index, Time};
use raft_server::driver::{ClientId, Clients};
use raft_state::kv::{DetailedEvent, KeyRange, WatchQuery};
use raft_wire::{Reply, ReplyBody, start_events_reply};

use super::history::ChangeHistory;
use super::watch_index::WatchIndex;

/// The maximum number of watches across all clients.
const MAX_WATCHES: usize = 16_384;
const MAX_WATCHES_PER_CLIENT: usize = 1024;

/// The maximum size of the events in one reply, unless a single event is larger.
const MAX_REPLY_BYTES: usize = 64 << 10;

/// The fixed cost of a reply: writing it to a socket takes as long as encoding this many bytes.
const REPLY_OVERHEAD_BYTES: usize = 8 << 10;

/// How often watches get the current index, even if none of their keys has changed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of (watch, event) pairs that are sorted at once. Beyond this, the watches
/// catch up incrementally from the history.
const MAX_MATCHES: usize = 1 << 16;

/// The cost of decoding an entry's changes, expressed in key-range comparisons.
const COMPARISONS_PER_ENTRY: usize = 8;

/// The id of a watch: its client, and a number that is never reused.
pub(crate) type WatchId = (ClientId, u64);

/// All open watches of the node.
#[derive(Debug, Default)]
pub(crate) struct WatchRegistry {
    active: BTreeMap<WatchId, Watch>,
    range_index: WatchIndex,
    /// The unsynced watches that are ready to catch up, ordered by the next entry that each needs.
    lagging: BTreeSet<(Index, WatchId)>,
    /// The unsynced watches that must wait until their clients have read some replies.
    blocked: BTreeSet<WatchId>,
    last_id: u64,
    /// When to send the next progress notification, which reports the current index to all watches.
    progress_deadline: Time,
    /// The total size of the entries applied since the last progress notification.
    bytes_since_progress: usize,
}

#[derive(Debug)]
struct Watch {
    request_id: u64,
    keys: Arc<KeyRange>,
    /// Whether the client requested the `DetailedEvent` encoding.
    is_detailed: bool,
    /// The first entry whose events haven't all been sent. For a synced watch, this may be an
    /// earlier entry that didn't change the watched keys.
    next_index: Index,
    /// How many events of the entry at `next_index` have been sent.
    events_sent_at_next: usize,
    /// The index reported in the last reply. All changes up to this index have been sent.
    sent_through: Index,
    is_synced: bool,
}

/// The outcome of sending the available events to a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SendOutcome {
    /// All events were sent.
    Complete,
    /// Events remain, but the client must read some replies first.
    ClientBlocked,
    /// Events remain, but the budget of this event loop iteration is used up.
    BudgetExhausted,
}

impl WatchRegistry {
    /// Whether this client may open another watch.
    pub(crate) fn has_capacity(&self, client: ClientId) -> bool {
        let client_watch_count = self.active.range((client, 0)..=(client, u64::MAX)).count();
        self.active.len() < MAX_WATCHES && client_watch_count < MAX_WATCHES_PER_CLIENT
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Opens a watch that starts at the entry `next_index`.
    pub(crate) fn open(
        &mut self,
        (client, request_id): (ClientId, u64),
        query: WatchQuery,
        next_index: Index,
        last_applied: Index,
    ) {
        let WatchQuery { keys, is_detailed } = query;
        self.last_id += 1;
        let id = (client, self.last_id);
        let keys = Arc::new(keys);
        self.range_index.insert(id, Arc::clone(&keys));
        let is_synced = next_index > last_applied;
        if !is_synced {
            self.lagging.insert((next_index, id));
        }
        let sent_through = next_index.previous();
        let watch = Watch {
            request_id,
            keys,
            is_detailed,
            next_index,
            events_sent_at_next: 0,
            sent_through,
            is_synced,
        };
        self.active.insert(id, watch);
    }

    /// Sends the events of the batch that was just applied to the synced watches, until
    /// `byte_budget` is used up. Watches that don't get all their events become unsynced.
    pub(crate) fn send_latest_batch(
        &mut self,
        history: &ChangeHistory,
        clients: &mut Clients,
        byte_budget: &mut usize,
    ) {
        let Some(batch) = history.latest_batch().filter(|_| !self.is_empty()) else { return };
        self.range_index.rebuild_if_needed();
        let events = batch.events_from(Index::ZERO);
        // Each pair is a watch and the position of a matching event in `events`.
        let mut matches: Vec<(WatchId, usize)> = Vec::new();
        for (position, event) in events.iter().enumerate() {
            self.range_index
                .for_each_match(event.event.key, &mut |id| matches.push((id, position)));
            if matches.len() > MAX_MATCHES {
                // This is too much work for one iteration. Let all watches catch up from the
                // history instead.
                self.bytes_since_progress += batch.memory_bytes();
                return self.mark_all_unsynced(batch.first_index().previous());
            }
        }
        matches.sort_unstable();
        for watch_matches in matches.chunk_by(|a, b| a.0 == b.0) {
            let (id, _) = watch_matches[0];
            let (client, _) = id;
            let Some(watch) = self.active.get_mut(&id).filter(|watch| watch.is_synced) else {
                continue;
            };
            let events = watch_matches.iter().map(|(_, position)| &events[*position]);
            let outcome =
                watch.send_events(client, events, batch.last_index(), clients, byte_budget);
            if outcome != SendOutcome::Complete {
                watch.is_synced = false;
                self.enqueue_unsynced(id, outcome);
            }
        }
        self.bytes_since_progress += batch.memory_bytes();
    }

    /// Queues an unsynced watch: in `blocked` if its client must read some replies first, and
    /// otherwise in `lagging`.
    fn enqueue_unsynced(&mut self, id: WatchId, outcome: SendOutcome) {
        match outcome {
            SendOutcome::ClientBlocked => {
                self.blocked.insert(id);
            }
            SendOutcome::Complete | SendOutcome::BudgetExhausted => {
                if let Some(watch) = self.active.get(&id) {
                    self.lagging.insert((watch.next_index, id));
                }
            }
        }
    }

    /// Whether a watch can catch up now.
    pub(crate) fn has_work(&self) -> bool {
        !self.lagging.is_empty()
    }

    /// Sends the next batch of the history to the watch that is furthest behind, and to all other
    /// watches that need the same batch. Stops when `byte_budget` or `max_comparisons` key-range
    /// comparisons are used up. Returns the number of comparisons, or `None` if no watch is
    /// lagging.
    pub(crate) fn catch_up(
        &mut self,
        history: &ChangeHistory,
        clients: &mut Clients,
        byte_budget: &mut usize,
        max_comparisons: usize,
    ) -> Option<usize> {
        let (next_index, id) = *self.lagging.first()?;
        let Some(batch) = history.batch_containing(next_index) else {
            self.lagging.pop_first();
            return Some(self.handle_missing_entry(id, next_index, history, clients));
        };
        let events = batch.events_from(next_index);
        let mut comparisons = batch.len() * COMPARISONS_PER_ENTRY;
        while let Some(&(next_index, id)) = self.lagging.first()
            && next_index <= batch.last_index()
            && *byte_budget > 0
        {
            self.lagging.pop_first();
            comparisons += events.len().max(1);
            let Some(watch) = self.active.get_mut(&id) else { continue };
            let keys = Arc::clone(&watch.keys);
            let events = events.iter().filter(|detailed| keys.contains(detailed.event.key));
            let (client, _) = id;
            let outcome =
                watch.send_events(client, events, batch.last_index(), clients, byte_budget);
            // Even a watch that got the whole batch is queued again. It becomes synced only in
            // `handle_missing_entry`, once it has passed the end of the history.
            self.enqueue_unsynced(id, outcome);
            // Checked last, so that each call makes progress with at least one watch.
            if comparisons >= max_comparisons {
                break;
            }
        }
        Some(comparisons)
    }

    /// Handles a watch whose next entry isn't in the history. If the entry hasn't been applied yet,
    /// the watch is now synced. If the entry was evicted, the watch is cancelled. Returns the cost
    /// in comparisons.
    fn handle_missing_entry(
        &mut self,
        id: WatchId,
        next_index: Index,
        history: &ChangeHistory,
        clients: &mut Clients,
    ) -> usize {
        let Some(watch) = self.active.get_mut(&id) else { return 1 };
        if next_index > history.last_index() {
            watch.is_synced = true;
            return 1;
        }
        let reply =
            Reply { id: watch.request_id, body: ReplyBody::Gone { first: history.first_index() } };
        clients.send_stream_reply(id.0, |out| reply.encode(out));
        // Removing a watch iterates over all active watches.
        let comparisons = self.active.len();
        self.remove(&[id].into());
        comparisons
    }

    /// Unblocks the watches of a client that has read some replies.
    pub(crate) fn resume_client(&mut self, client: ClientId, clients: &Clients) {
        if self.blocked.is_empty() || !clients.can_stream(client) {
            return;
        }
        let client_range = (client, 0)..=(client, u64::MAX);
        let blocked_ids: Vec<WatchId> = self.blocked.range(client_range).copied().collect();
        for id in blocked_ids {
            self.blocked.remove(&id);
            if let Some(watch) = self.active.get(&id) {
                self.lagging.insert((watch.next_index, id));
            }
        }
    }

    /// Whether half of the history was replaced since the last progress notification. Another one
    /// then keeps a client's resume index within the history.
    pub(crate) fn may_lose_resume_index(&self, max_history_bytes: usize) -> bool {
        !self.is_empty() && self.bytes_since_progress > max_history_bytes / 2
    }

    /// When the next progress notification is due; `None` without watches.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (!self.is_empty()).then_some(self.progress_deadline)
    }

    /// Notifies the synced watches that they have received all changes up to `last_index`.
    pub(crate) fn send_progress(&mut self, now: Time, last_index: Index, clients: &mut Clients) {
        self.progress_deadline = now + PROGRESS_INTERVAL;
        self.bytes_since_progress = 0;
        for ((client, _), watch) in &mut self.active {
            if watch.is_synced && watch.sent_through < last_index && clients.can_stream(*client) {
                watch.next_index = last_index.next();
                watch.sent_through = last_index;
                let body = ReplyBody::Events { through: last_index, events: Bytes::new() };
                clients.send_stream_reply(*client, |out| {
                    Reply { id: watch.request_id, body }.encode(out)
                });
            }
        }
    }

    /// Makes all synced watches, which have received all changes up to `last_index`, catch up from
    /// there. Used when the history is reset, or when a batch has too many matches to send at once.
    pub(crate) fn mark_all_unsynced(&mut self, last_index: Index) {
        for (id, watch) in &mut self.active {
            if watch.is_synced {
                watch.is_synced = false;
                watch.next_index = watch.next_index.max(last_index.next());
                self.lagging.insert((watch.next_index, *id));
            }
        }
    }

    /// Removes the watches of a client that has disconnected.
    pub(crate) fn remove_client(&mut self, client: ClientId) {
        if self.active.range((client, 0)..=(client, u64::MAX)).next().is_some() {
            self.active.retain(|id, _| id.0 != client);
            self.range_index.retain(|id| id.0 != client);
            self.lagging.retain(|(_, id)| id.0 != client);
            self.blocked.retain(|id| id.0 != client);
        }
    }

    /// Returns the id, request id and key range of every watch.
    pub(crate) fn list(&self) -> Vec<(WatchId, u64, Arc<KeyRange>)> {
        let watches = self.active.iter();
        watches.map(|(id, watch)| (*id, watch.request_id, Arc::clone(&watch.keys))).collect()
    }

    /// Removes the given watches. Removing one costs as much as removing many. Their ids may remain
    /// in `lagging`, where `catch_up` skips them.
    pub(crate) fn remove(&mut self, ids: &BTreeSet<WatchId>) {
        if !ids.is_empty() {
            self.active.retain(|id, _| !ids.contains(id));
            self.range_index.retain(|id| !ids.contains(&id));
            self.blocked.retain(|id| !ids.contains(id));
        }
    }

    /// Removes all watches, and returns their clients and request ids.
    pub(crate) fn take_all(&mut self) -> Vec<(ClientId, u64)> {
        let old_registry = std::mem::take(self);
        self.last_id = old_registry.last_id;
        old_registry
            .active
            .into_iter()
            .map(|((client, _), watch)| (client, watch.request_id))
            .collect()
    }
}

impl Watch {
    /// Sends as many events as the client accepts and `byte_budget` allows. `events` must yield all
    /// events for this watch up to `last_index`, including those that were already sent.
    fn send_events<'e, 'a: 'e>(
        &mut self,
        client: ClientId,
        events: impl Iterator<Item = &'e DetailedEvent<'a>>,
        last_index: Index,
        clients: &mut Clients,
        byte_budget: &mut usize,
    ) -> SendOutcome {
        let next_index = self.next_index;
        let pending_events = events.filter(|detailed| detailed.event.index >= next_index);
        let mut events = pending_events.skip(self.events_sent_at_next).peekable();
        while let Some(DetailedEvent { event, .. }) = events.peek() {
            if event.index > self.next_index {
                self.advance_to(event.index);
            }
            if !clients.can_stream(client) {
                return SendOutcome::ClientBlocked;
            }
            if *byte_budget == 0 {
                return SendOutcome::BudgetExhausted;
            }
            let reply_bytes = clients
                .send_stream_reply(client, |out| self.encode_reply(&mut events, last_index, out));
            *byte_budget = byte_budget.saturating_sub(reply_bytes + REPLY_OVERHEAD_BYTES);
        }
        let resume_index = self.next_index.max(last_index.next());
        self.advance_to(resume_index);
        SendOutcome::Complete
    }

    /// Advances to the entry `next_index`, none of whose events have been sent yet.
    fn advance_to(&mut self, next_index: Index) {
        self.next_index = next_index;
        self.events_sent_at_next = 0;
    }

    /// Appends one reply with as many of the events as fit into it.
    fn encode_reply<'e, 'a: 'e>(
        &mut self,
        events: &mut Peekable<impl Iterator<Item = &'e DetailedEvent<'a>>>,
        last_index: Index,
        out: &mut BytesMut,
    ) {
        let frame = start_events_reply(self.request_id, out);
        let mut reply_bytes = 0;
        // The first event is always included, however long it is.
        while let Some(detailed) = events.next_if(|detailed| {
            reply_bytes == 0 || reply_bytes + detailed.encoded_len() <= MAX_REPLY_BYTES
        }) {
            reply_bytes += detailed.encoded_len();
            if self.is_detailed {
                detailed.encode(out)
            } else {
                detailed.event.encode(out)
            }
            if detailed.event.index > self.next_index {
                self.advance_to(detailed.event.index);
            }
            self.events_sent_at_next += 1;
        }
        // An entry counts as reported only when all its events are sent.
        self.sent_through =
            events.peek().map_or(last_index, |unsent| unsent.event.index.previous());
        frame.finish(self.sent_through, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_blocked_watch_leaves_no_state() {
        let mut watches = WatchRegistry::default();
        let query = WatchQuery { keys: KeyRange::all(), is_detailed: false };
        watches.open((ClientId(1), 1), query, Index(1), Index(0));
        let (id, ..) = watches.list()[0];
        watches.enqueue_unsynced(id, SendOutcome::ClientBlocked);
        watches.remove(&[id].into());
        assert!(watches.is_empty() && watches.blocked.is_empty());
    }
}
