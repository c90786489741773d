//! Polls: a client asks for the changes from some entry on, and waits a moment if there is no such entry
//! yet. The gate serves all watches of etcd's clients with a few of them.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;

use super::executor::put_parts;
use super::history::History;
use crate::etcd::messages::{Event, EventType, KeyValue};
use crate::etcd::{Changes, Poll, header_of, key_value, lease_of, range_of};
use crate::kv::{Change, DetailedEvent, EventKind, KeyRange, Right, State, Store};
use crate::model::{Index, Time};
use crate::node::driver::{BUSY, ClientId, ClientRead, Clients, Host, Requester, STOPPING};
use crate::wire::{RefusalCode, encode_answer};

/// The most polls that wait, of all clients together and of one. A client's only poll is always admitted, so
/// others can't stop a gate's watches.
const MAX_POLLS: usize = 4096;
const MAX_POLLS_OF_CLIENT: usize = 256;

/// How long a poll waits for an entry. After a second, its client would take the node for dead.
const WAIT: Duration = Duration::from_millis(200);

/// An answer ends with the entry that takes its work beyond this, in bytes of events.
const ANSWER_BYTES: usize = 1 << 20;

/// An entry whose events take more counts as compacted: encoding them would hold up the event loop.
const MAX_ENTRY_EVENT_BYTES: usize = 64 << 20;

/// Looking at a change takes as long as encoding this many bytes.
const CHANGE_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Polls {
    waiting: VecDeque<Waiting>,
    /// No later entry has changed users or roles.
    pub(super) rights: Index,
}

#[derive(Debug)]
struct Waiting {
    client: ClientId,
    request: u64,
    until: Time,
    from: Index,
    /// In order, and without overlap.
    ranges: Vec<KeyRange>,
    prev_kv: bool,
    is_in_step: bool,
}

impl Polls {
    pub(super) const fn after(applied: Index) -> Polls {
        Polls { waiting: VecDeque::new(), rights: applied }
    }

    pub(super) fn begin(&mut self, host: &mut Host<'_>, read: &ClientRead) {
        let ClientRead { client, request, .. } = *read;
        let Some(Poll { from, spans, prev_kv, is_in_step }) = Poll::read(read.query.slice(1..))
        else {
            let text = "the poll is malformed";
            return host.clients.refuse(client, request, RefusalCode::BadRequest, text);
        };
        let own = self.waiting.iter().filter(|it| it.client == client).count();
        if own > 0 && self.waiting.len() >= MAX_POLLS || own >= MAX_POLLS_OF_CLIENT {
            return host.clients.refuse(client, request, RefusalCode::Busy, BUSY);
        }
        let ranges = joined(spans.iter().map(|it| range_of(&it.key, &it.range_end)).collect());
        let (until, from) = (host.now + WAIT, Index(from));
        self.waiting.push_back(Waiting {
            client,
            request,
            until,
            from,
            ranges,
            prev_kv,
            is_in_step,
        });
    }

    /// When a poll can be answered. `last` is the last applied entry.
    pub(super) fn deadline(&self, clients: &Clients, last: Index, now: Time) -> Option<Time> {
        self.waiting.iter().filter_map(|it| it.due(clients, last, now)).min()
    }

    /// Answers the next poll that is due. Returns how much work that was, in bytes.
    pub(super) fn answer_next(
        &mut self,
        host: &mut Host<'_>,
        state: &State,
        history: &History,
    ) -> Option<usize> {
        let (id, now) = (state.applied(), host.now);
        let is_due = |it: &Waiting| it.due(host.clients, id.index, now).is_some_and(|at| at <= now);
        let poll = self.waiting.remove(self.waiting.iter().position(is_due)?)?;
        let permissions = state.permissions();
        let is_checked = permissions.is_enabled() && !host.ignores_permissions;
        let requester = is_checked.then(|| host.clients.requester(poll.client, permissions));
        let mut found =
            Found { poll: &poll, requester, events: Vec::new(), work_bytes: 0, too_long: None };
        let changes = found.changes(&state.machine, history, id.index);
        let answer =
            Changes { header: header_of(id), rights: self.rights.0, ..changes }.encode_to_vec();
        let (mut frames, time) = (BytesMut::new(), state.log_time());
        let last = put_parts(poll.request, (id.index, time), &answer, &mut frames);
        encode_answer(poll.request, id.index, time, None, last, &mut frames);
        host.clients.reply_with(poll.client, frames);
        Some(found.work_bytes + CHANGE_BYTES * (1 + poll.ranges.len()))
    }

    pub(super) fn forget(&mut self, client: ClientId) {
        self.waiting.retain(|it| it.client != client);
    }

    pub(super) fn stop(&mut self, clients: &mut Clients) {
        for Waiting { client, request, .. } in self.waiting.drain(..) {
            clients.refuse(client, request, RefusalCode::Stopping, STOPPING);
        }
    }
}

impl Waiting {
    fn due(&self, clients: &Clients, last: Index, now: Time) -> Option<Time> {
        (!clients.has_unread(self.client)).then_some(if self.from <= last {
            now
        } else {
            self.until
        })
    }
}

fn joined(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.retain(|it| it.to().is_none_or(|to| it.from() < to));
    ranges.sort_unstable_by(|one, other| one.from().cmp(other.from()));
    ranges.dedup_by(|next, before| {
        let overlaps = before.contains(next.from());
        if overlaps && !before.covers(next) {
            *before = KeyRange::between(before.from(), next.to().unwrap_or_default());
        }
        overlaps
    });
    ranges
}

/// The events for a poll, as they are gathered.
struct Found<'a> {
    poll: &'a Waiting,
    /// `None` if the client may read everything.
    requester: Option<Arc<Requester>>,
    events: Vec<Event>,
    work_bytes: usize,
    /// The first entry of which an event had no room.
    too_long: Option<Index>,
}

impl Found<'_> {
    fn changes(&mut self, store: &Store, history: &History, last: Index) -> Changes {
        let complete = self.poll.ranges.iter().map(|it| store.journal.complete_from(it)).max();
        let complete = complete.unwrap_or(last.next());
        let compacted = match self.poll {
            Waiting { is_in_step: true, .. } => Index::ZERO,
            // Recent entries may reach further back than the journal, but have no previous values.
            Waiting { prev_kv: true, .. } => store.journal.compacted.max(store.journal.first),
            _ => store.journal.compacted,
        };
        let first = complete.min(history.first()).max(compacted);
        let from = if self.poll.from == Index::ZERO { first } else { self.poll.from };
        let through = match from {
            _ if from < first || from > last => from.previous(),
            _ if from >= complete => self.add_journal(store, from, last),
            _ => self.add_recent(store, history, from),
        };
        // The next poll begins with that entry, and then it has all the room.
        let through = self.too_long.map_or(through, Index::previous);
        self.events.retain(|it| index_of(it) <= through);
        let first = if self.too_long == Some(from) { from.next() } else { first };
        let compact_revision = if from < first { first.0 } else { 0 };
        let (events, from, through) = (std::mem::take(&mut self.events), from.0, through.0);
        Changes { events, from, through, compact_revision, ..Changes::default() }
    }

    /// Adds what the journal has, which is everything. Returns the last entry that was looked at.
    fn add_journal(&mut self, store: &Store, from: Index, last: Index) -> Index {
        let mut entry = from;
        for (index, change) in store.journal.from(from) {
            if index > entry && self.work_bytes >= ANSWER_BYTES {
                return index.previous();
            }
            entry = index;
            self.add_change(index, change);
        }
        last
    }

    /// The same where other clients have changed keys, too. Only the recent entries tell those changes.
    fn add_recent(&mut self, store: &Store, history: &History, mut from: Index) -> Index {
        while let Some(batch) = history.piece(from).filter(|_| self.work_bytes < ANSWER_BYTES) {
            let changes = || store.journal.from(from).take_while(|it| it.0 <= batch.last());
            let journaled = changes().map(|(index, it)| (index, it.key(), it.after().is_some()));
            let journaled: BTreeSet<_> = journaled.collect();
            let has = |it: &DetailedEvent<'_>, is_put| {
                journaled.contains(&(it.event.index, it.event.key, is_put))
            };
            let mut others = batch.events(from);
            others.retain(|it| !has(it, it.written.is_some()) && self.wants(it.event.key));
            // A key expires before the command of the same entry writes it again.
            let (early, late): (Vec<_>, Vec<_>) = others.iter().partition(|it| has(it, true));
            early.into_iter().for_each(|it| self.add(event_of(it, store)));
            changes().for_each(|(index, change)| self.add_change(index, change));
            late.into_iter().for_each(|it| self.add(event_of(it, store)));
            self.work_bytes += CHANGE_BYTES * batch.len();
            from = batch.last().next();
        }
        self.events.sort_by_key(index_of);
        from.previous()
    }

    fn add_change(&mut self, index: Index, change: &Change) {
        if self.wants(change.key()) {
            let prev_kv =
                change.before().filter(|_| self.poll.prev_kv).map(|it| key_value(it, true));
            self.add(match change.after() {
                Some(new) => Event { kv: Some(key_value(new, true)), prev_kv, ..Event::default() },
                None => Event { prev_kv, ..deletion(index, change.key()) },
            });
        }
    }

    fn wants(&mut self, key: &[u8]) -> bool {
        self.work_bytes += CHANGE_BYTES;
        let ranges = &self.poll.ranges;
        let before = &ranges[..ranges.partition_point(|it| it.from() <= key)];
        before.last().is_some_and(|it| it.contains(key))
            && self.requester.as_ref().is_none_or(|it| it.key(Right::Read, key).is_ok())
    }

    fn add(&mut self, event: Event) {
        self.work_bytes += event.encoded_len();
        if self.work_bytes <= MAX_ENTRY_EVENT_BYTES {
            self.events.push(event);
        } else if self.too_long.is_none_or(|index| index_of(&event) < index) {
            self.too_long = Some(index_of(&event));
        }
    }
}

fn index_of(event: &Event) -> Index {
    Index(event.kv.as_ref().map_or(0, |kv| kv.mod_revision.cast_unsigned()))
}

fn deletion(index: Index, key: &[u8]) -> Event {
    let (key, mod_revision) = (Bytes::copy_from_slice(key), index.0.cast_signed());
    let kv = Some(KeyValue { key, mod_revision, ..KeyValue::default() });
    Event { r#type: EventType::Delete.into(), kv, prev_kv: None }
}

fn event_of(DetailedEvent { event, written }: &DetailedEvent<'_>, store: &Store) -> Event {
    let (EventKind::Put { version, value }, Some(written)) = (&event.kind, written) else {
        return deletion(event.index, event.key);
    };
    // A write that has kept the lease doesn't say which one that is. The key does, until its next write.
    let present = || store.version_of(event.key).filter(|it| it.mod_index == event.index);
    let kv = KeyValue {
        key: Bytes::copy_from_slice(event.key),
        create_revision: written.created.0.cast_signed(),
        mod_revision: event.index.0.cast_signed(),
        version: version.cast_signed(),
        value: Bytes::copy_from_slice(value),
        lease: written.end.or_else(|| Some(present()?.end)).map_or(0, lease_of),
    };
    Event { kv: Some(kv), ..Event::default() }
}
