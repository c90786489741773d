//! The queue of entries whose clients wait for their outcomes.

use std::collections::VecDeque;

use raft_model::{Index, LogId, Span, Term, Time};

use crate::driver::core::Waiter;

/// An entry in the log whose outcome a client waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PendingEntry {
    id: LogId,
    waiter: Waiter,
}

/// The outcome of an entry that a client waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DecidedWrite {
    /// The entry was applied.
    Applied(Waiter),
    /// Another entry was applied at its index, so this one never will be.
    Replaced(Waiter),
}

/// Entries are applied in the order of their indexes, so this is a queue.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    pending: VecDeque<PendingEntry>,
    /// No pending entry has an earlier deadline.
    earliest: Option<Time>,
}

impl PendingWrites {
    /// The proposal has become the entry `id`.
    pub(super) fn appended(&mut self, id: LogId, waiter: Waiter) {
        if let Some(last) = self.pending.back() {
            assert!(last.id.index < id.index, "{id} was appended after {}", last.id);
        }
        self.earliest = Some(self.earliest.map_or(waiter.deadline, |at| at.min(waiter.deadline)));
        self.pending.push_back(PendingEntry { id, waiter });
    }

    /// The arrival of each request that waits for an entry of `span`.
    pub(super) fn waiting_in(&self, span: Span) -> impl Iterator<Item = Time> {
        let first = self.pending.partition_point(|pending| pending.id.index < span.first);
        let entries = self.pending.range(first..);
        let entries = entries.take_while(move |pending| pending.id.index <= span.last);
        entries.map(|pending| pending.waiter.since)
    }

    /// The entry `id` was applied. Returns the outcome for the client that waits for this index.
    /// Its entry was applied only if the term is the same, too.
    pub(super) fn applied(&mut self, id: LogId) -> Option<DecidedWrite> {
        while let Some(front) = self.pending.front()
            && front.id.index <= id.index
        {
            let PendingEntry { id: proposed, waiter } = *front;
            self.pending.pop_front();
            if proposed == id {
                return Some(DecidedWrite::Applied(waiter));
            }
            if proposed.index == id.index {
                return Some(DecidedWrite::Replaced(waiter));
            }
        }
        None
    }

    /// This node now leads the term `leads`, or none. Takes the last client that waits for an entry
    /// of another term above `decided`: its outcome is unknown.
    pub(super) fn undecided(&mut self, decided: Index, leads: Option<Term>) -> Option<Waiter> {
        let last = self.pending.back()?;
        if last.id.index <= decided || Some(last.id.term) == leads {
            return None;
        }
        self.pending.pop_back().map(|pending| pending.waiter)
    }

    /// A snapshot has replaced the entries up to `index`, which this node won't apply. Takes the
    /// clients that wait for one of them.
    pub(super) fn passed_over(&mut self, index: Index) -> Vec<Waiter> {
        let count = self.pending.iter().take_while(|pending| pending.id.index <= index).count();
        self.pending.drain(..count).map(|pending| pending.waiter).collect()
    }

    /// Takes the clients whose deadline has passed.
    pub(super) fn expired(&mut self, now: Time) -> Vec<Waiter> {
        if self.earliest.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let expired = self.pending.iter().map(|pending| pending.waiter);
        let expired = expired.filter(|waiter| waiter.deadline <= now).collect();
        self.pending.retain(|pending| pending.waiter.deadline > now);
        self.earliest = self.pending.iter().map(|pending| pending.waiter.deadline).min();
        expired
    }

    /// When [`PendingWrites::expired`] may return something.
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.earliest
    }

    /// How many writes have no outcome yet.
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::ClientId;

    fn waiter(request: u64, deadline: u64) -> Waiter {
        let (client, since) = (ClientId(1), Time::from_nanos(request));
        Waiter { client, request, since, deadline: Time::from_nanos(deadline) }
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), Index(index))
    }

    #[test]
    fn only_the_entry_of_the_same_index_and_term_is_the_one_that_was_proposed() {
        let mut writes = PendingWrites::default();
        for index in 5..=7 {
            writes.appended(id(2, index), waiter(index, 100));
        }
        assert_eq!(writes.applied(id(2, 4)), None);
        assert_eq!(writes.applied(id(2, 5)), Some(DecidedWrite::Applied(waiter(5, 100))));
        assert_eq!(writes.applied(id(3, 6)), Some(DecidedWrite::Replaced(waiter(6, 100))));
        assert_eq!(writes.applied(id(3, 9)), None);
    }

    #[test]
    fn the_outcome_of_a_committed_entry_is_known_even_if_leadership_is_lost() {
        let mut writes = PendingWrites::default();
        for index in 5..=7 {
            writes.appended(id(2, index), waiter(index, 100));
        }
        assert_eq!(writes.undecided(Index(5), Some(Term(2))), None);
        assert_eq!(writes.undecided(Index(5), None), Some(waiter(7, 100)));
        assert_eq!(writes.undecided(Index(5), Some(Term(4))), Some(waiter(6, 100)));
        assert_eq!(writes.undecided(Index(5), None), None);
        assert_eq!(writes.applied(id(2, 5)), Some(DecidedWrite::Applied(waiter(5, 100))));
    }

    #[test]
    fn clients_of_entries_that_a_snapshot_replaces_are_returned() {
        let mut writes = PendingWrites::default();
        for index in 5..=7 {
            writes.appended(id(2, index), waiter(index, 100));
        }
        assert_eq!(writes.passed_over(Index(6)), [waiter(5, 100), waiter(6, 100)]);
        assert_eq!(writes.applied(id(2, 7)), Some(DecidedWrite::Applied(waiter(7, 100))));
    }

    #[test]
    fn no_client_waits_beyond_its_deadline() {
        let mut writes = PendingWrites::default();
        for (index, deadline) in [(5, 300), (6, 100), (7, 200)] {
            writes.appended(id(2, index), waiter(index, deadline));
        }
        assert_eq!(writes.expired(Time::from_nanos(99)), []);
        assert_eq!(writes.expired(Time::from_nanos(200)), [waiter(6, 100), waiter(7, 200)]);
        assert_eq!(writes.deadline(), Some(Time::from_nanos(300)));
        assert_eq!(writes.applied(id(2, 5)), Some(DecidedWrite::Applied(waiter(5, 300))));
    }
}
