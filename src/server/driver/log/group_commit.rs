//! Group commit: merges the writes that queue up while the log thread is syncing.

use std::collections::VecDeque;
use std::mem;

use raft_model::{Batch, HardState, LogId, WriteSeq};

/// One write for the log thread: a hard state, a run of entries, or both.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct LogWrite {
    /// When this write is finished, it and all earlier ones are durable.
    pub(crate) seq: WriteSeq,
    /// Made durable before any of the entries is written.
    pub(crate) hard_state: Option<HardState>,
    /// The last entry of earlier writes that remains in the log.
    pub(crate) prev: LogId,
    /// Whether the log is reset to start after `prev`, an entry that it doesn't contain.
    pub(crate) is_reset: bool,
    /// The entries after `prev`. Empty for a reset, or if only the hard state is written.
    pub(crate) batches: Vec<Batch>,
}

/// The writes that the Raft core has requested and the log thread hasn't started.
///
/// Each write continues the previous one. Queued entries that a later write replaces are dropped
/// and never written.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    writes: VecDeque<LogWrite>,
}

impl GroupCommit {
    /// Appends a write to the queue.
    pub(super) fn push(&mut self, write: LogWrite) {
        if write.is_reset {
            self.discard_for_reset();
        } else if !write.batches.is_empty() {
            self.truncate(write.prev);
        }
        self.writes.push_back(write);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The sequence numbers of the first and last queued writes.
    pub(super) fn seq_range(&self) -> Option<(WriteSeq, WriteSeq)> {
        Some((self.writes.front()?.seq, self.writes.back()?.seq))
    }

    pub(super) fn has_reset(&self) -> bool {
        self.writes.iter().any(|write| write.is_reset)
    }

    /// Whether the queue has only entries: no term, vote or reset.
    pub(super) fn has_only_entries(&self) -> bool {
        self.writes.iter().all(|write| write.hard_state.is_none() && !write.is_reset)
    }

    /// Makes the first queued write follow `prev`, unless it is a reset. Called when the preceding
    /// write was dropped.
    pub(super) fn set_prev(&mut self, prev: LogId) {
        if let Some(first) = self.writes.front_mut().filter(|first| !first.is_reset) {
            first.prev = prev;
        }
    }

    /// Removes the first writes and merges them into one block of up to `max_bytes`. A single write
    /// may exceed that size. A reset is never merged.
    pub(super) fn pop_merged(&mut self, max_bytes: u64) -> Option<LogWrite> {
        let mut merged = self.writes.pop_front()?;
        let mut bytes = total_bytes(&merged.batches);
        while let Some(next) = self.writes.front_mut() {
            if merged.is_reset || next.is_reset {
                break;
            }
            let next_bytes = total_bytes(&next.batches);
            if bytes > 0 && next_bytes > 0 && bytes + next_bytes > max_bytes {
                break;
            }
            bytes += next_bytes;
            if merged.batches.is_empty() {
                merged.prev = next.prev;
            }
            merged.batches.append(&mut mem::take(&mut next.batches));
            merged.seq = next.seq;
            merged.hard_state = next.hard_state.or(merged.hard_state);
            self.writes.pop_front();
        }
        Some(merged)
    }

    /// Takes the latest queued hard state, with the sequence number of its write. The writes stay
    /// queued without their hard states.
    pub(super) fn take_hard_state(&mut self) -> Option<(WriteSeq, HardState)> {
        let writes = self.writes.iter_mut();
        writes.filter_map(|write| Some((write.seq, write.hard_state.take()?))).last()
    }

    /// Drops the writes that a reset makes obsolete. Only the latest hard state remains.
    fn discard_for_reset(&mut self) {
        let Some(LogWrite { prev, is_reset, .. }) = self.writes.front() else { return };
        let (prev, is_reset) = (*prev, *is_reset);
        let latest = self.take_hard_state();
        // The hard state write needs a `prev` entry. The log already contains the first write's
        // `prev`, unless that write is a reset. The reset must then stay, because it puts the entry
        // there.
        self.writes.truncate(usize::from(is_reset));
        if let Some((seq, hard_state)) = latest {
            let (hard_state, batches) = (Some(hard_state), Vec::new());
            self.writes.push_back(LogWrite { seq, hard_state, prev, is_reset: false, batches });
        }
    }

    /// Drops the entries after `prev`, because a new write replaces them.
    fn truncate(&mut self, prev: LogId) {
        for write in self.writes.iter_mut().rev() {
            while let Some(last_batch) = write.batches.pop() {
                if let Some(prefix) = last_batch.slice(last_batch.first().index, prev.index) {
                    write.batches.push(prefix);
                    break;
                }
            }
            if !write.batches.is_empty() || write.is_reset {
                return;
            }
        }
    }
}

fn total_bytes(batches: &[Batch]) -> u64 {
    batches.iter().map(|batch| batch.bytes_len() as u64).sum()
}

#[cfg(test)]
mod tests {
    use raft_model::{BatchBuilder, EntryHeader, EntryKind, Index, LogTime, Term};

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), Index(index))
    }

    fn entries_write(seq: u64, prev: LogId, term: u64, last_index: u64) -> LogWrite {
        let mut builder = BatchBuilder::default();
        for index in prev.index.0 + 1..=last_index {
            let id = LogId::new(Term(term), Index(index));
            builder.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }, b"x");
        }
        let batches = builder.take().into_iter().collect();
        LogWrite { seq: WriteSeq(seq), hard_state: None, prev, is_reset: false, batches }
    }

    fn hard_state_write(seq: u64, prev: LogId, term: u64) -> LogWrite {
        let state = HardState { term: Term(term), vote: None, ..HardState::default() };
        let (seq, hard_state) = (WriteSeq(seq), Some(state));
        LogWrite { seq, hard_state, prev, is_reset: false, batches: Vec::new() }
    }

    /// The entry that a write follows, and the ids of its entries.
    fn entry_ids(write: &LogWrite) -> (LogId, Vec<LogId>) {
        let ids =
            write.batches.iter().flat_map(|batch| batch.metadata().iter().map(|meta| meta.id));
        (write.prev, ids.collect())
    }

    #[test]
    fn merged_write_has_latest_seq_and_hard_state() {
        let mut group = GroupCommit::default();
        group.push(entries_write(5, id(1, 3), 1, 4));
        group.push(hard_state_write(6, id(1, 4), 2));
        group.push(entries_write(7, id(1, 4), 2, 6));
        let merged = group.pop_merged(1 << 20).unwrap();
        assert_eq!(merged.seq, WriteSeq(7));
        assert_eq!(merged.hard_state.unwrap().term, Term(2));
        assert_eq!(entry_ids(&merged), (id(1, 3), vec![id(1, 4), id(2, 5), id(2, 6)]));
        assert!(group.pop_merged(1 << 20).is_none());
    }

    #[test]
    fn entries_that_a_later_write_replaces_are_never_written() {
        let mut group = GroupCommit::default();
        group.push(entries_write(1, id(1, 3), 1, 6));
        group.push(entries_write(2, id(1, 6), 1, 7));
        group.push(entries_write(3, id(1, 4), 2, 5));
        let merged = group.pop_merged(1 << 20).unwrap();
        assert_eq!(entry_ids(&merged), (id(1, 3), vec![id(1, 4), id(2, 5)]));
        assert_eq!(merged.seq, WriteSeq(3));
    }

    #[test]
    fn a_write_may_replace_entries_that_were_written_before() {
        let mut group = GroupCommit::default();
        group.push(entries_write(1, id(1, 9), 1, 12));
        group.push(entries_write(2, id(1, 5), 3, 6));
        let merged = group.pop_merged(1 << 20).unwrap();
        assert_eq!(entry_ids(&merged), (id(1, 5), vec![id(3, 6)]));
    }

    #[test]
    fn a_reset_discards_the_entries_before_it_and_is_not_merged() {
        let mut group = GroupCommit::default();
        group.push(entries_write(1, id(1, 3), 1, 6));
        group.push(hard_state_write(2, id(1, 6), 4));
        let (seq, prev) = (WriteSeq(3), id(3, 90));
        let reset = LogWrite { seq, hard_state: None, prev, is_reset: true, batches: Vec::new() };
        group.push(reset.clone());
        group.push(entries_write(4, id(3, 90), 4, 91));
        let first = group.pop_merged(1 << 20).unwrap();
        assert_eq!((first.seq, first.hard_state.unwrap().term), (WriteSeq(2), Term(4)));
        assert_eq!(entry_ids(&first).1, []);
        assert_eq!(group.pop_merged(1 << 20), Some(reset));
        assert_eq!(entry_ids(&group.pop_merged(1 << 20).unwrap()), (id(3, 90), vec![id(4, 91)]));
    }

    #[test]
    fn hard_state_between_two_resets_follows_first_reset() {
        let mut group = GroupCommit::default();
        let reset = |seq, prev| {
            let (seq, batches) = (WriteSeq(seq), Vec::new());
            LogWrite { seq, hard_state: None, prev, is_reset: true, batches }
        };
        group.push(reset(1, id(3, 90)));
        group.push(entries_write(2, id(3, 90), 3, 91));
        group.push(hard_state_write(3, id(3, 91), 4));
        group.push(reset(4, id(4, 200)));
        assert_eq!(group.pop_merged(1 << 20), Some(reset(1, id(3, 90))));
        let term_write = group.pop_merged(1 << 20).unwrap();
        assert_eq!((term_write.prev, term_write.hard_state.unwrap().term), (id(3, 90), Term(4)));
        assert_eq!(group.pop_merged(1 << 20), Some(reset(4, id(4, 200))));
    }

    #[test]
    fn merge_respects_size_limit_but_takes_at_least_one_write() {
        let mut group = GroupCommit::default();
        group.push(entries_write(1, id(1, 0), 1, 4));
        group.push(entries_write(2, id(1, 4), 1, 5));
        group.push(hard_state_write(3, id(1, 5), 2));
        let first = group.pop_merged(1).unwrap();
        assert_eq!((first.seq, first.hard_state), (WriteSeq(1), None));
        assert_eq!(entry_ids(&first).1.len(), 4);
        let second = group.pop_merged(1).unwrap();
        assert_eq!((second.seq, second.prev), (WriteSeq(3), id(1, 4)));
        assert!(group.is_empty());
    }
}
