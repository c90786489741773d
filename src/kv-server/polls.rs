//! Long polls for changes. A client requests the changes from some log index on, and waits briefly
//! if that entry doesn't exist yet. A gate serves all of its etcd watches with a few such polls.
//!
//! A poll waits in a queue until its first entry is applied, or [`POLL_TIMEOUT`] has passed. It
//! then gets one response and is removed. The response's `through` field is the last entry whose
//! changes are all included, and the client's next poll starts after that entry.
//!
//! The changes come from one of two sources. The store's change *journal* has previous values, but
//! only for keys that share their first byte with a key used by etcd clients. The [`ChangeHistory`]
//! covers all keys, but only recent entries. An entry that neither can serve is reported as
//! *compacted*.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use raft_commands::etcd::messages::{Event, EventType, KeyValue};
use raft_commands::etcd::{PollRequest, PollResponse, response_header, to_key_range, to_key_value};
use raft_model::{Index, Time};
use raft_server::driver::{ClientId, ClientRead, Clients, RequestError, Requester, StreamContext};
use raft_state::kv::{AccessRight, Change, ChangeKind, Expiry, KeyRange, State, Store};
use raft_wire::encode_read_reply;

use super::executor::encode_leading_parts;
use super::history::ChangeHistory;

/// The maximum number of pending polls across all clients. A client without a pending poll is
/// always admitted, so other clients can't stall a gate's watches.
const MAX_POLLS: usize = 4096;
const MAX_POLLS_PER_CLIENT: usize = 256;

/// How long a poll waits for an entry. After a second of silence, the client would consider the
/// node dead.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// Once the work for a response exceeds this, the response ends after the current entry. Work is
/// measured in bytes of encoded events.
const TARGET_RESPONSE_BYTES: usize = 1 << 20;

/// An entry whose events exceed this size is reported as compacted, since encoding them would stall
/// the event loop.
const MAX_ENTRY_EVENT_BYTES: usize = 64 << 20;

/// The cost of inspecting one change, expressed in encoded bytes.
const WORK_PER_CHANGE: usize = 128;

/// The polls that are waiting for their responses, in order of arrival.
#[derive(Debug)]
pub(super) struct PollQueue {
    pending: VecDeque<PendingPoll>,
    /// The index since which users and roles have been unchanged. Every response includes it, so
    /// that the gate knows when to reauthorize its watches.
    pub(super) permissions_changed_at: Index,
}

/// A [`PollRequest`] that is waiting for its response.
#[derive(Debug)]
struct PendingPoll {
    client: ClientId,
    request_id: u64,
    /// When to respond even if there is no new entry.
    deadline: Time,
    /// The first requested entry. [`Index::ZERO`] means the oldest entry whose changes the node
    /// retains.
    from: Index,
    /// The polled key ranges, sorted and disjoint.
    ranges: Vec<KeyRange>,
    /// Whether each event includes the key's previous value.
    prev_kv: bool,
    /// Whether the watches behind this poll are up to date. If so, compactions don't apply to the
    /// poll.
    is_synced: bool,
    /// Whether the response has the date and user of each event.
    with_origins: bool,
}

impl PollQueue {
    pub(super) const fn new(applied_index: Index) -> PollQueue {
        PollQueue { pending: VecDeque::new(), permissions_changed_at: applied_index }
    }

    pub(super) fn enqueue(&mut self, context: &mut StreamContext<'_>, read: &ClientRead) {
        let ClientRead { client, request_id, .. } = *read;
        // The request follows the query's tag byte.
        let Some(PollRequest { from, spans, prev_kv, is_synced, with_origins }) =
            PollRequest::parse(read.query.slice(1..))
        else {
            return context.clients.reject(client, request_id, &RequestError::MalformedPoll);
        };
        let client_poll_count = self.pending.iter().filter(|poll| poll.client == client).count();
        let is_over_total_limit = client_poll_count > 0 && self.pending.len() >= MAX_POLLS;
        if is_over_total_limit || client_poll_count >= MAX_POLLS_PER_CLIENT {
            return context.clients.reject(client, request_id, &RequestError::Busy);
        }
        let ranges = merge_ranges(
            spans.iter().map(|span| to_key_range(&span.key, &span.range_end)).collect(),
        );
        self.pending.push_back(PendingPoll {
            client,
            request_id,
            deadline: context.now + POLL_TIMEOUT,
            from: Index(from),
            ranges,
            prev_kv,
            is_synced,
            with_origins,
        });
    }

    /// Returns the earliest time at which any poll is ready for its response.
    pub(super) fn deadline(
        &self,
        clients: &Clients,
        last_applied: Index,
        now: Time,
    ) -> Option<Time> {
        self.pending.iter().filter_map(|poll| poll.ready_at(clients, last_applied, now)).min()
    }

    /// Responds to the next ready poll, and returns the work done in bytes. Returns `None` if no
    /// poll is ready.
    pub(super) fn respond_to_next(
        &mut self,
        context: &mut StreamContext<'_>,
        state: &State,
        history: &ChangeHistory,
    ) -> Option<usize> {
        let applied_id = state.applied();
        let is_ready = |poll: &PendingPoll| {
            poll.ready_at(context.clients, applied_id.index, context.now)
                .is_some_and(|ready_at| ready_at <= context.now)
        };
        let position = self.pending.iter().position(is_ready)?;
        let poll = self.pending.remove(position)?;
        let permissions = state.permissions();
        let should_authorize = permissions.is_enabled() && !context.ignores_permissions;
        let requester =
            should_authorize.then(|| context.clients.requester(poll.client, permissions));
        let mut collector = EventCollector {
            poll: &poll,
            store: &state.machine,
            requester,
            events: Vec::new(),
            event_changes: Vec::new(),
            work_bytes: 0,
            oversized_entry: None,
        };
        let changes = collector.collect_changes(history, applied_id.index);
        let response = PollResponse {
            header: response_header(applied_id),
            permissions_index: self.permissions_changed_at.0,
            ..changes
        }
        .encode_to_vec();
        let log_time = state.log_time();
        let mut frames = BytesMut::new();
        let last_part = encode_leading_parts(
            poll.request_id,
            (applied_id.index, log_time),
            &response,
            &mut frames,
        );
        encode_read_reply(
            poll.request_id,
            applied_id.index,
            log_time,
            None,
            last_part,
            &mut frames,
        );
        context.clients.reply_with_frames(poll.client, frames);
        Some(collector.work_bytes + WORK_PER_CHANGE * (1 + poll.ranges.len()))
    }

    pub(super) fn remove_client(&mut self, client: ClientId) {
        self.pending.retain(|poll| poll.client != client);
    }

    pub(super) fn reject_all(&mut self, clients: &mut Clients, error: &RequestError) {
        for PendingPoll { client, request_id, .. } in self.pending.drain(..) {
            clients.reject(client, request_id, error);
        }
    }
}

impl PendingPoll {
    /// Returns when the poll is ready for its response, or `None` while its client has unread
    /// replies.
    fn ready_at(&self, clients: &Clients, last_applied: Index, now: Time) -> Option<Time> {
        if clients.has_reply_backlog(self.client) {
            return None;
        }
        Some(if self.from <= last_applied { now } else { self.deadline })
    }
}

/// Sorts the ranges, drops the empty ones, and merges those that overlap.
fn merge_ranges(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.retain(|range| range.end().is_none_or(|end| range.start() < end));
    ranges.sort_unstable_by(|a, b| a.start().cmp(b.start()));
    let mut merged: Vec<KeyRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match merged.last_mut() {
            Some(last) if last.covers(&range) => {}
            Some(last) if last.contains(range.start()) => {
                *last = KeyRange::between(last.start(), range.end().unwrap_or_default());
            }
            _ => merged.push(range),
        }
    }
    merged
}

/// Collects the events for one poll response.
struct EventCollector<'a> {
    poll: &'a PendingPoll,
    store: &'a Store,
    /// `None` if the client may read everything.
    requester: Option<Arc<Requester>>,
    events: Vec<Event>,
    /// The change behind each event, if the poll asks for origins.
    event_changes: Vec<(Index, ChangeKind)>,
    /// The work so far: the encoded size of the events, plus [`WORK_PER_CHANGE`] for each inspected
    /// change.
    work_bytes: usize,
    /// The entry whose events pushed the work beyond [`MAX_ENTRY_EVENT_BYTES`]. Later events are
    /// ignored.
    oversized_entry: Option<Index>,
}

impl EventCollector<'_> {
    /// Builds the response, without its header.
    fn collect_changes(&mut self, history: &ChangeHistory, last_applied: Index) -> PollResponse {
        let journal = &self.store.journal;
        // From this entry on, the journal has every change in all polled ranges.
        let journaled_from =
            self.poll.ranges.iter().map(|range| journal.complete_from(range)).max();
        let journaled_from = journaled_from.unwrap_or(last_applied.next());
        // The earliest entry from which this poll can be served, by the journal or by the history.
        let mut first_available =
            journaled_from.min(history.first_index()).max(self.compaction_floor());
        let from = if self.poll.from == Index::ZERO { first_available } else { self.poll.from };
        // Prefer the journal to the history. It is faster, because it has fewer changes to
        // unrelated keys.
        let mut through = if from < first_available || from > last_applied {
            // The entry is compacted or not applied yet, so the response covers no entries.
            from.previous()
        } else if from >= journaled_from {
            self.add_from_journal(from, last_applied)
        } else {
            self.add_from_history(history, from)
        };
        if let Some(oversized_entry) = self.oversized_entry {
            // End the response before the oversized entry. The next poll starts with that entry,
            // which then has the whole size limit to itself. If it is already the first entry, it
            // can never be sent, and counts as compacted.
            through = oversized_entry.previous();
            self.events.retain(|event| event_index(event) <= through);
            self.event_changes.truncate(self.events.len());
            if oversized_entry == from {
                first_available = from.next();
            }
        }
        PollResponse {
            events: std::mem::take(&mut self.events),
            origins: history.origins(&self.event_changes),
            from: from.0,
            through: through.0,
            compact_revision: if from < first_available { first_available.0 } else { 0 },
            ..PollResponse::default()
        }
    }

    /// The index below which entries count as compacted for this poll, even if the node still has
    /// their changes.
    fn compaction_floor(&self) -> Index {
        let journal = &self.store.journal;
        if self.poll.is_synced {
            // A compaction between two polls must not cancel watches that are up to date.
            return Index::ZERO;
        }
        if !self.poll.prev_kv {
            return journal.compact_revision;
        }
        // The history may reach further back than the journal, but has no previous values.
        let first_retained_indexes =
            self.poll.ranges.iter().map(|range| journal.retained_from(range));
        first_retained_indexes.fold(journal.compact_revision, Index::max)
    }

    /// Adds events from the journal. Returns the last entry whose changes were all added.
    fn add_from_journal(&mut self, from: Index, last_applied: Index) -> Index {
        let mut current_index = from;
        for record in self.store.changes_in_ranges(&self.poll.ranges, from) {
            let index = record.id.index;
            // A full response may only end at an entry boundary.
            if index > current_index && self.work_bytes >= TARGET_RESPONSE_BYTES {
                return index.previous();
            }
            current_index = index;
            self.work_bytes += WORK_PER_CHANGE;
            if self.should_report(record.key()) {
                self.add_change(&record.to_change());
            }
        }
        last_applied
    }

    /// Adds events from the history. Returns the last entry whose changes were all added.
    fn add_from_history(&mut self, history: &ChangeHistory, mut from: Index) -> Index {
        while let Some(batch) = history.batch_containing(from)
            && self.work_bytes < TARGET_RESPONSE_BYTES
        {
            self.work_bytes += WORK_PER_CHANGE * batch.len();
            for change in batch.changes_from(from) {
                self.work_bytes += WORK_PER_CHANGE;
                if self.should_report(change.key) {
                    self.add_change(&change);
                }
            }
            from = batch.last_index().next();
        }
        from.previous()
    }

    /// Whether the key is in one of the poll's ranges, and the client may read it.
    fn should_report(&self, key: &[u8]) -> bool {
        let ranges = &self.poll.ranges;
        let candidates = &ranges[..ranges.partition_point(|range| range.start() <= key)];
        let is_polled = candidates.last().is_some_and(|range| range.contains(key));
        is_polled
            && self
                .requester
                .as_ref()
                .is_none_or(|requester| requester.permits_key(AccessRight::Read, key))
    }

    fn add_change(&mut self, change: &Change<'_>) {
        if self.oversized_entry.is_some() {
            return;
        }
        let Some(event) = self.build_event(change) else { return };
        self.work_bytes += event.encoded_len();
        if self.work_bytes <= MAX_ENTRY_EVENT_BYTES {
            self.events.push(event);
            self.event_changes
                .extend(self.poll.with_origins.then_some((change.id.index, change.kind)));
        } else {
            self.oversized_entry = Some(change.id.index);
        }
    }

    fn build_event(&self, change: &Change<'_>) -> Option<Event> {
        let previous = self.store.journal.get(change.id).and_then(|record| record.previous());
        let prev_kv = previous.filter(|_| self.poll.prev_kv).map(to_key_value);
        if change.kind.is_removal() {
            let key = Bytes::copy_from_slice(change.key);
            let mod_revision = change.id.index.0.cast_signed();
            let kv = Some(KeyValue { key, mod_revision, ..KeyValue::default() });
            return Some(Event { r#type: EventType::Delete.into(), kv, prev_kv });
        }
        // Changing only the expiry produces no event.
        let mut new_version = change.new_version?;
        if change.kind == ChangeKind::Replaced {
            // The write kept the key's lease, but the change doesn't record which lease that is.
            // Take it from the previous version, or else from the store if the key hasn't been
            // written since.
            let current = self.store.key_version(change.key);
            let unchanged = current.filter(|current| current.mod_index == change.id.index);
            new_version.expiry =
                previous.or(unchanged).map_or(Expiry::Never, |version| version.expiry);
        }
        Some(Event { r#type: EventType::Put.into(), kv: Some(to_key_value(new_version)), prev_kv })
    }
}

/// Returns the index of the entry that caused `event`. An etcd revision is a log index.
fn event_index(event: &Event) -> Index {
    Index(event.kv.as_ref().map_or(0, |kv| kv.mod_revision.cast_unsigned()))
}
