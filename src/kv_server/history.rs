//! The latest applied entries, with the state machine's answers to them. The changes that watches
//! report are derived from both.
//!
//! This costs almost nothing while there are no watches: the entries share their buffers with the
//! log in memory, and the state machine writes its answers here in any case.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::kv::{Applied, ApplyError, DetailedEvent, Event, EventKind, Executed, Machine};
use crate::machine::users::command_of;
use crate::model::{Batch, EntryKind, EntryRef, Index};

/// The buffer for answers grows by this many bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// The buffer for answers grows when fewer bytes are free.
const MIN_FREE_BYTES: usize = 1 << 10;

/// The overhead of an [`AppliedBatch`] in memory, for the limit of the history.
const BATCH_BYTES: usize = 256;

/// The overhead of an expired key in memory, for the limit of the history.
const KEY_BYTES: usize = 64;

/// The length of the header before each answer. It holds the answer's length, shifted left by one
/// bit. The lowest bit is set if the answer repeats an earlier one. The last byte says how many
/// creation indexes follow the answer: those of the keys that the entry has written again.
const HEAD_BYTES: usize = 4 + 1;

/// The length of a creation index.
const INDEX_BYTES: usize = 8;

/// The latest applied entries.
#[derive(Debug)]
pub(crate) struct History {
    batches: VecDeque<AppliedBatch>,
    bytes: usize,
    /// The last entry that was applied.
    last: Index,
    /// The answers to the entries that are being applied. They aren't in `batches` yet.
    answers: BytesMut,
    /// The position of the last answer in `answers`.
    answer: Range<usize>,
    /// The keys that have expired with these entries.
    expired: Vec<Expired>,
}

/// A key that was deleted without being named by a command: because its time to live or its session
/// had ended, or with a range.
#[derive(Debug)]
struct Expired {
    /// The entry with which the key was deleted.
    index: Index,
    when: When,
    /// Empty after the keys of each range.
    key: Box<[u8]>,
}

/// When a key was deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum When {
    /// It expired before the entry's command was carried out.
    Before,
    /// The command deleted it with a range.
    Within,
    /// It expired after the command.
    After,
}

/// Consecutive entries that were applied together.
#[derive(Debug)]
pub(crate) struct AppliedBatch {
    entries: Batch,
    /// The answers to the commands among the entries, each after its header.
    answers: Bytes,
    /// The keys that have expired with these entries, in order.
    expired: Vec<Expired>,
}

impl History {
    /// An empty history that begins after the entry `last`.
    pub(crate) fn after(last: Index) -> History {
        let (batches, answers, expired) = (VecDeque::new(), BytesMut::new(), Vec::new());
        History { batches, bytes: 0, last, answers, answer: 0..0, expired }
    }

    /// Applies the next entry to `machine` and keeps the answer.
    pub(crate) fn apply(
        &mut self,
        machine: &mut Machine,
        entry: EntryRef<'_>,
    ) -> Result<Applied, ApplyError> {
        let head = self.answers.len();
        if self.answers.capacity() - head < MIN_FREE_BYTES {
            self.answers.reserve(BUFFER_BYTES);
        }
        self.answers.put_bytes(0, HEAD_BYTES);
        let applied = machine.apply(entry, &mut self.answers)?;
        if let Applied::Answered { id } = applied {
            let start = head + HEAD_BYTES;
            self.answer = start..self.answers.len();
            let is_repeated = u32::from(id != entry.id());
            let length = self.answer.len() as u32;
            self.answers[head..head + 4]
                .copy_from_slice(&(length << 1 | is_repeated).to_le_bytes());
            let rewritten = machine.rewritten();
            self.answers[head + 4] = rewritten.len() as u8;
            rewritten.iter().for_each(|created| self.answers.put_u64_le(created.0));
            if is_executed(entry) {
                // Its answer doesn't tell what has changed, so the events themselves follow.
                let start = self.answers.len();
                self.answers.put_u32_le(0);
                let events = machine.state.0.machine.effect_events(entry.id().index);
                events.for_each(|event| event.encode(&mut self.answers));
                let length = (self.answers.len() - start - 4) as u32;
                self.answers[start..start + 4].copy_from_slice(&length.to_le_bytes());
            }
        } else {
            self.answers.truncate(head);
            self.answer = head..head;
        }
        let index = entry.id().index;
        let (before, after) = machine.expired();
        let before = before.map(|key| (When::Before, key));
        let within = machine.swept().map(|key| (When::Within, key));
        let after = after.map(|key| (When::After, key));
        let all = before.chain(within).chain(after);
        self.expired.extend(all.map(|(when, key)| Expired { index, when, key: key.into() }));
        Ok(applied)
    }

    /// The answer to the last entry. Empty if the entry wasn't a command.
    pub(crate) fn answer(&self) -> &[u8] {
        &self.answers[self.answer.clone()]
    }

    /// Adds `entries`, which were all applied. Drops the oldest batches while the history takes
    /// more than `most_bytes`, but always keeps the new one.
    pub(crate) fn extend(&mut self, entries: &Batch, most_bytes: usize) {
        self.last = entries.last().index;
        self.answer = 0..0;
        let answers = self.answers.split().freeze();
        let expired = std::mem::take(&mut self.expired);
        let batch = AppliedBatch { entries: entries.clone(), answers, expired };
        self.bytes += batch.bytes();
        self.batches.push_back(batch);
        while self.bytes > most_bytes
            && self.batches.len() > 1
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }

    /// What the history takes in memory, roughly.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first entry of the history. If the history is empty, the next entry to be applied.
    pub(crate) fn first(&self) -> Index {
        self.batches.front().map_or(self.last.next(), AppliedBatch::first)
    }

    /// The last entry that was applied.
    pub(crate) const fn last(&self) -> Index {
        self.last
    }

    /// The batch that holds the entry at `index`.
    pub(crate) fn piece(&self, index: Index) -> Option<&AppliedBatch> {
        let at = self.batches.partition_point(|batch| batch.last() < index);
        self.batches.get(at).filter(|batch| batch.first() <= index)
    }

    /// The batch that was applied last.
    pub(crate) fn latest(&self) -> Option<&AppliedBatch> {
        self.batches.back()
    }
}

impl AppliedBatch {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        self.entries.iter()
    }

    pub(crate) fn first(&self) -> Index {
        self.entries.first().index
    }

    pub(crate) fn last(&self) -> Index {
        self.entries.last().index
    }

    /// What the batch takes in memory, roughly.
    pub(crate) fn bytes(&self) -> usize {
        let expired: usize = self.expired.iter().map(|expired| expired.key.len() + KEY_BYTES).sum();
        self.entries.bytes_len() + self.answers.len() + expired + BATCH_BYTES
    }

    /// The changes that the entries from `first` on made to keys.
    pub(crate) fn events(&self, first: Index) -> Vec<DetailedEvent<'_>> {
        let mut events = Vec::with_capacity(self.entries.len() + self.expired.len());
        let (mut answers, mut expired) = (&self.answers[..], &self.expired[..]);
        for entry in self.entries.iter() {
            let index = entry.id().index;
            add_expired(take_keys(&mut expired, index, When::Before), &mut events);
            let swept = take_keys(&mut expired, index, When::Within);
            if matches!(
                entry.kind(),
                EntryKind::COMMAND | EntryKind::USER_COMMAND | EntryKind::PERMISSIONS
            ) {
                let Told { is_repeated, answer, rewritten } = take_answer(&mut answers);
                if is_executed(entry) {
                    let length = answers.get_u32_le() as usize;
                    let encoded = answers.split_off(..length).expect("they follow their length");
                    events.extend(
                        DetailedEvent::decode_all(encoded).expect("they were encoded here"),
                    );
                } else if !is_repeated && index >= first {
                    let mut rewritten = rewritten.iter().map(|it| Index(u64::from_le_bytes(*it)));
                    let mut swept = swept.iter().map(|it| &*it.key);
                    DetailedEvent::add(entry, answer, &mut rewritten, &mut swept, &mut events);
                }
            }
            add_expired(take_keys(&mut expired, index, When::After), &mut events);
        }
        events.retain(|it| it.event.index >= first);
        events
    }
}

fn is_executed(entry: EntryRef<'_>) -> bool {
    command_of(entry).is_some_and(Executed::is_kind_of)
}

/// Takes the keys that were deleted with this entry at this moment of it.
fn take_keys<'a>(expired: &mut &'a [Expired], index: Index, when: When) -> &'a [Expired] {
    let is_other = |it: &Expired| it.index != index || it.when != when;
    let count = expired.iter().position(is_other).unwrap_or(expired.len());
    let (taken, rest) = expired.split_at(count);
    *expired = rest;
    taken
}

fn add_expired<'a>(expired: &'a [Expired], events: &mut Vec<DetailedEvent<'a>>) {
    events.extend(expired.iter().map(|Expired { index, key, .. }| {
        let event = Event { index: *index, key, kind: EventKind::Expired };
        DetailedEvent { event, written: None }
    }));
}

/// What is kept of the answer to a command.
struct Told<'a> {
    /// Whether it repeats the answer to an earlier entry.
    is_repeated: bool,
    answer: &'a [u8],
    /// The creation indexes of the keys that were written again.
    rewritten: &'a [[u8; INDEX_BYTES]],
}

fn take_answer<'a>(answers: &mut &'a [u8]) -> Told<'a> {
    let (head, rest) = answers.split_first_chunk::<HEAD_BYTES>().expect("each command has one");
    let [length @ .., rewritten] = *head;
    let length = u32::from_le_bytes(length);
    let (answer, rest) = rest.split_at((length >> 1) as usize);
    let (rewritten, rest) = rest.split_at(usize::from(rewritten) * INDEX_BYTES);
    *answers = rest;
    Told { is_repeated: length & 1 == 1, answer, rewritten: rewritten.as_chunks().0 }
}
