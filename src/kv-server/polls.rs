//! Polls: a client asks for the changes from some entry on, and waits a moment if there is no such entry
//! yet. The gate serves all watches of etcd's clients with a few of them.
//!
//! A poll waits in a queue until its first entry is applied, or [`WAIT`] has passed. Then it gets one
//! answer, and the node forgets it. The answer says `through` which entry it has all changes, and the
//! client's next poll begins after that one.
//!
//! The changes come from one of two sources. The store's *journal* has old values, but only of keys that
//! begin with the same byte as a key of etcd's clients. The [`History`] has all keys, but only
//! the latest entries. An entry that neither can serve is reported as *compacted*.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use raft_commands::etcd::messages::{Event, EventType, KeyValue};
use raft_commands::etcd::{Changes, Poll, header_of, key_value, range_of};
use raft_model::{Index, Time};
use raft_server::driver::{ClientId, ClientRead, Clients, Host, RequestRefusal, Requester};
use raft_state::kv::{Change, ChangeKind, KeyEnd, KeyRange, Right, State, Store};
use raft_wire::encode_answer;

use super::executor::put_parts;
use super::history::History;

/// The most polls that wait, of all clients together and of one. A client's only poll is always admitted, so
/// others can't stop a gate's watches.
const MAX_POLLS: usize = 4096;
const MAX_POLLS_OF_CLIENT: usize = 256;

/// How long a poll waits for an entry. After a second, its client would take the node for dead.
const WAIT: Duration = Duration::from_millis(200);

/// Once the work for an answer exceeds this, the answer ends after the present entry. Work is measured in bytes of
/// encoded events.
const ANSWER_BYTES: usize = 1 << 20;

/// An entry whose events take more counts as compacted: encoding them would hold up the event loop.
const MAX_ENTRY_EVENT_BYTES: usize = 64 << 20;

/// Looking at a change takes as long as encoding this many bytes.
const WORK_PER_CHANGE: usize = 128;

#[derive(Debug)]
pub(super) struct Polls {
    waiting: VecDeque<Waiting>,
    /// Users and roles have been the same since this entry. Each answer reports it, so that the gate notices when
    /// it must check the rights of its watches again.
    pub(super) rights_changed_at: Index,
}

/// A [`Poll`] that isn't answered yet.
#[derive(Debug)]
struct Waiting {
    client: ClientId,
    request: u64,
    /// When it is answered even without a new entry.
    until: Time,
    /// The first entry that it asks for. [`Index::ZERO`] means as far back as the node knows the changes.
    from: Index,
    /// In order, and without overlap.
    ranges: Vec<KeyRange>,
    /// Whether each event also has the key's previous value.
    prev_kv: bool,
    /// Whether the watches that it serves are up to date. Then compactions don't apply to it.
    is_in_step: bool,
}

impl Polls {
    pub(super) const fn after(applied: Index) -> Polls {
        Polls { waiting: VecDeque::new(), rights_changed_at: applied }
    }

    pub(super) fn begin(&mut self, host: &mut Host<'_>, read: &ClientRead) {
        let ClientRead { client, request, .. } = *read;
        let Some(Poll { from, spans, prev_kv, is_in_step }) = Poll::read(read.query.slice(1..))
        else {
            return host.clients.refuse(client, request, &RequestRefusal::MalformedPoll);
        };
        let polls_of_client = self.waiting.iter().filter(|poll| poll.client == client).count();
        let exceeds_total = polls_of_client > 0 && self.waiting.len() >= MAX_POLLS;
        if exceeds_total || polls_of_client >= MAX_POLLS_OF_CLIENT {
            return host.clients.refuse(client, request, &RequestRefusal::Busy);
        }
        let ranges =
            merged(spans.iter().map(|span| range_of(&span.key, &span.range_end)).collect());
        self.waiting.push_back(Waiting {
            client,
            request,
            until: host.now + WAIT,
            from: Index(from),
            ranges,
            prev_kv,
            is_in_step,
        });
    }

    /// The earliest time at which a poll can be answered. `last` is the last applied entry.
    pub(super) fn deadline(&self, clients: &Clients, last: Index, now: Time) -> Option<Time> {
        self.waiting.iter().filter_map(|poll| poll.due(clients, last, now)).min()
    }

    /// Answers the next poll that is due. Returns how much work that was, in bytes.
    pub(super) fn answer_next(
        &mut self,
        host: &mut Host<'_>,
        state: &State,
        history: &History,
    ) -> Option<usize> {
        let id = state.applied();
        let is_due = |poll: &Waiting| {
            poll.due(host.clients, id.index, host.now).is_some_and(|due| due <= host.now)
        };
        let first_due = self.waiting.iter().position(is_due)?;
        let poll = self.waiting.remove(first_due)?;
        let permissions = state.permissions();
        let is_checked = permissions.is_enabled() && !host.ignores_permissions;
        let requester = is_checked.then(|| host.clients.requester(poll.client, permissions));
        let mut collector = EventCollector {
            poll: &poll,
            store: &state.machine,
            requester,
            events: Vec::new(),
            work_bytes: 0,
            too_long: None,
        };
        let changes = collector.changes(history, id.index);
        let answer = Changes { header: header_of(id), rights: self.rights_changed_at.0, ..changes }
            .encode_to_vec();
        let time = state.log_time();
        let mut frames = BytesMut::new();
        let last = put_parts(poll.request, (id.index, time), &answer, &mut frames);
        encode_answer(poll.request, id.index, time, None, last, &mut frames);
        host.clients.reply_with(poll.client, frames);
        Some(collector.work_bytes + WORK_PER_CHANGE * (1 + poll.ranges.len()))
    }

    pub(super) fn forget(&mut self, client: ClientId) {
        self.waiting.retain(|poll| poll.client != client);
    }

    pub(super) fn end_all(&mut self, clients: &mut Clients, refusal: &RequestRefusal) {
        for Waiting { client, request, .. } in self.waiting.drain(..) {
            clients.refuse(client, request, refusal);
        }
    }
}

impl Waiting {
    /// When it can be answered; `None` while its client has earlier replies to read.
    fn due(&self, clients: &Clients, last: Index, now: Time) -> Option<Time> {
        if clients.has_unread(self.client) {
            return None;
        }
        Some(if self.from <= last { now } else { self.until })
    }
}

/// Sorts the ranges, drops the empty ones, and merges those that overlap.
fn merged(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.retain(|range| range.to().is_none_or(|to| range.from() < to));
    ranges.sort_unstable_by(|one, other| one.from().cmp(other.from()));
    let mut merged: Vec<KeyRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match merged.last_mut() {
            Some(last) if last.covers(&range) => {}
            Some(last) if last.contains(range.from()) => {
                *last = KeyRange::between(last.from(), range.to().unwrap_or_default());
            }
            _ => merged.push(range),
        }
    }
    merged
}

/// The events for a poll, as they are collected.
struct EventCollector<'a> {
    poll: &'a Waiting,
    store: &'a Store,
    /// `None` if the client may read everything.
    requester: Option<Arc<Requester>>,
    events: Vec<Event>,
    /// The work so far: the bytes of the events, and [`WORK_PER_CHANGE`] for each change that was looked at.
    work_bytes: usize,
    /// The entry whose events have taken the work beyond [`MAX_ENTRY_EVENT_BYTES`]. Later events are ignored.
    too_long: Option<Index>,
}

impl EventCollector<'_> {
    /// The answer, without its header. `last` is the last applied entry.
    fn changes(&mut self, history: &History, last: Index) -> Changes {
        let journal = &self.store.journal;
        // From this entry on, the journal has every change of all the ranges.
        let journaled_from =
            self.poll.ranges.iter().map(|range| journal.complete_from(range)).max();
        let journaled_from = journaled_from.unwrap_or(last.next());
        // The earliest entry from which this poll can be served, by the journal or by the history.
        let mut first = journaled_from.min(history.first()).max(self.compacted());
        let from = if self.poll.from == Index::ZERO { first } else { self.poll.from };
        // Prefer the journal to the history. It is quicker, because it has fewer changes of other keys.
        let mut through = if from < first || from > last {
            // The entry is compacted, or not applied yet: the answer covers no entry.
            from.previous()
        } else if from >= journaled_from {
            self.add_from_journal(from, last)
        } else {
            self.add_from_history(history, from)
        };
        if let Some(too_long) = self.too_long {
            // End the answer before that entry. The next poll begins with it, and then it has all the room. If it
            // is the first entry already, it can never be sent, and counts as compacted.
            through = too_long.previous();
            self.events.retain(|event| index_of(event) <= through);
            if too_long == from {
                first = from.next();
            }
        }
        Changes {
            events: std::mem::take(&mut self.events),
            from: from.0,
            through: through.0,
            compact_revision: if from < first { first.0 } else { 0 },
            ..Changes::default()
        }
    }

    /// The index below which entries count as compacted for this poll, even if the node still has their changes.
    fn compacted(&self) -> Index {
        let journal = &self.store.journal;
        if self.poll.is_in_step {
            // A compaction between two polls must not cancel watches that are up to date.
            return Index::ZERO;
        }
        if !self.poll.prev_kv {
            return journal.compacted;
        }
        // The history may reach further back than the journal, but has no previous values.
        let retained = self.poll.ranges.iter().map(|range| journal.retained_from(range));
        retained.fold(journal.compacted, Index::max)
    }

    /// Adds events from the journal. Returns the last entry whose changes were all added.
    fn add_from_journal(&mut self, from: Index, last: Index) -> Index {
        let mut entry = from;
        for journaled in self.store.journaled_within(&self.poll.ranges, from) {
            let index = journaled.id.index;
            // A full answer ends only between two entries.
            if index > entry && self.work_bytes >= ANSWER_BYTES {
                return index.previous();
            }
            entry = index;
            self.work_bytes += WORK_PER_CHANGE;
            if self.wants(journaled.key()) {
                self.add(&journaled.change());
            }
        }
        last
    }

    /// Adds events from the history. Returns the last entry whose changes were all added.
    fn add_from_history(&mut self, history: &History, mut from: Index) -> Index {
        while let Some(batch) = history.batch_with(from)
            && self.work_bytes < ANSWER_BYTES
        {
            self.work_bytes += WORK_PER_CHANGE * batch.len();
            for change in batch.changes(from) {
                self.work_bytes += WORK_PER_CHANGE;
                if self.wants(change.key) {
                    self.add(&change);
                }
            }
            from = batch.last().next();
        }
        from.previous()
    }

    /// Whether the key is in one of the poll's ranges, and the client may read it.
    fn wants(&self, key: &[u8]) -> bool {
        let ranges = &self.poll.ranges;
        let up_to_key = &ranges[..ranges.partition_point(|range| range.from() <= key)];
        let is_polled = up_to_key.last().is_some_and(|range| range.contains(key));
        is_polled && self.requester.as_ref().is_none_or(|user| user.permits_key(Right::Read, key))
    }

    fn add(&mut self, change: &Change<'_>) {
        if self.too_long.is_some() {
            return;
        }
        let Some(event) = self.event_of(change) else { return };
        self.work_bytes += event.encoded_len();
        if self.work_bytes <= MAX_ENTRY_EVENT_BYTES {
            self.events.push(event);
        } else {
            self.too_long = Some(change.id.index);
        }
    }

    fn event_of(&self, change: &Change<'_>) -> Option<Event> {
        let old = self.store.journal.get(change.id).and_then(|undo| undo.before());
        let prev_kv = old.filter(|_| self.poll.prev_kv).map(key_value);
        if change.kind.is_removal() {
            let key = Bytes::copy_from_slice(change.key);
            let mod_revision = change.id.index.0.cast_signed();
            let kv = Some(KeyValue { key, mod_revision, ..KeyValue::default() });
            return Some(Event { r#type: EventType::Delete.into(), kv, prev_kv });
        }
        // A new expiry alone is no event.
        let mut written = change.written?;
        if change.kind == ChangeKind::Replaced {
            // The write has kept the key's lease, but its record doesn't say which one that is. Take it from the
            // version before the write, or else from the store, if the key wasn't written again since.
            let present = self.store.version_of(change.key);
            let unchanged = present.filter(|present| present.mod_index == change.id.index);
            written.end = old.or(unchanged).map_or(KeyEnd::Never, |known| known.end);
        }
        Some(Event { r#type: EventType::Put.into(), kv: Some(key_value(written)), prev_kv })
    }
}

/// The entry that has made an event: a revision is an index.
fn index_of(event: &Event) -> Index {
    Index(event.kv.as_ref().map_or(0, |kv| kv.mod_revision.cast_unsigned()))
}
