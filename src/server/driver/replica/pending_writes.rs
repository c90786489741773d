//! Tracks appended entries whose clients are waiting for the outcome.

use std::collections::{BTreeMap, VecDeque};

use raft_model::{Index, IndexRange, LogId, Term, Time};

use crate::driver::consensus::Waiter;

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

/// The pending writes in index order, which is the order in which they are applied.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    pending: VecDeque<PendingEntry>,
    /// A lower bound on the deadlines of the pending entries.
    earliest_deadline: Option<Time>,
    /// When the writes arrived that have timed out, until their entries are committed. Without them,
    /// no commit would seem to take longer than the clients' timeout.
    expired_arrivals: BTreeMap<Index, Time>,
}

impl PendingWrites {
    /// Registers the client whose proposal was appended as the entry `id`.
    #[inline(always)]
    pub(super) fn push(&mut self, id: LogId, waiter: Waiter) {
        if let Some(last) = self.pending.back() {
            assert!(last.id.index < id.index, "an earlier entry was appended after {}", last.id);
        }
        self.earliest_deadline =
            Some(self.earliest_deadline.map_or(waiter.deadline, |at| at.min(waiter.deadline)));
        self.pending.push_back(PendingEntry { id, waiter });
    }

    /// The arrival time of each request that is waiting for an entry in `range`.
    pub(super) fn arrival_times(&self, range: IndexRange) -> impl Iterator<Item = Time> {
        let first = self.pending.partition_point(|pending| pending.id.index < range.first);
        let entries = self.pending.range(first..);
        let entries = entries.take_while(move |pending| pending.id.index <= range.last);
        entries.map(|pending| pending.waiter.received_at)
    }

    /// Takes the arrival times of the expired writes in `range`, which has just been committed.
    pub(super) fn take_expired_arrivals(&mut self, range: IndexRange) -> Vec<Time> {
        let mut arrivals = Vec::new();
        while let Some(entry) = self.expired_arrivals.first_entry()
            && *entry.key() <= range.last
        {
            // An earlier entry was already committed when its write expired.
            let (index, received_at) = entry.remove_entry();
            if index >= range.first {
                arrivals.push(received_at);
            }
        }
        arrivals
    }

    /// Forgets the expired writes, because another leader may replace their entries.
    pub(super) fn forget_expired(&mut self) {
        self.expired_arrivals.clear();
    }

    /// Returns the outcome for the client that is waiting at the index of the applied entry `id`.
    /// The client's own entry was applied only if the term matches too.
    pub(super) fn on_applied(&mut self, id: LogId) -> Option<DecidedWrite> {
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

    /// Takes the last client whose outcome is unknown: its entry is above `commit_index`, and isn't
    /// from `leader_term`, the term in which this node is now leader, if any.
    pub(super) fn pop_undecided(
        &mut self,
        commit_index: Index,
        leader_term: Option<Term>,
    ) -> Option<Waiter> {
        let last = self.pending.back()?;
        if last.id.index <= commit_index || Some(last.id.term) == leader_term {
            return None;
        }
        self.pending.pop_back().map(|pending| pending.waiter)
    }

    /// Takes the clients that are waiting for entries up to `index`. A snapshot has replaced those
    /// entries, so this node won't apply them.
    pub(super) fn take_through(&mut self, index: Index) -> Vec<Waiter> {
        let count = self.pending.iter().take_while(|pending| pending.id.index <= index).count();
        self.pending.drain(..count).map(|pending| pending.waiter).collect()
    }

    /// Takes the clients whose deadline has passed.
    pub(super) fn take_expired(&mut self, now: Time) -> Vec<Waiter> {
        if self.earliest_deadline.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let mut expired = Vec::new();
        for pending in self.pending.iter().filter(|pending| pending.waiter.deadline <= now) {
            self.expired_arrivals.insert(pending.id.index, pending.waiter.received_at);
            expired.push(pending.waiter);
        }
        self.pending.retain(|pending| pending.waiter.deadline > now);
        self.earliest_deadline = self.pending.iter().map(|pending| pending.waiter.deadline).min();
        expired
    }

    /// When [`PendingWrites::take_expired`] may return something.
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.earliest_deadline
    }

    /// How many writes have no outcome yet.
    pub(super) fn pending_count(&self) -> usize {
        self.pending.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::ClientId;

    fn waiter(request_id: u64, deadline_ns: u64) -> Waiter {
        let (client, received_at) = (ClientId(1), Time::from_nanos(request_id));
        Waiter { client, request_id, received_at, deadline: Time::from_nanos(deadline_ns) }
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), Index(index))
    }

    #[test]
    fn write_is_applied_only_if_index_and_term_match() {
        let mut writes = PendingWrites::default();
        for index in 5..=7 {
            writes.push(id(2, index), waiter(index, 100));
        }
        assert_eq!(writes.on_applied(id(2, 4)), None);
        assert_eq!(writes.on_applied(id(2, 5)), Some(DecidedWrite::Applied(waiter(5, 100))));
        assert_eq!(writes.on_applied(id(3, 6)), Some(DecidedWrite::Replaced(waiter(6, 100))));
        assert_eq!(writes.on_applied(id(3, 9)), None);
    }

    #[test]
    fn committed_write_keeps_its_outcome_after_leadership_loss() {
        let mut writes = PendingWrites::default();
        for index in 5..=7 {
            writes.push(id(2, index), waiter(index, 100));
        }
        assert_eq!(writes.pop_undecided(Index(5), Some(Term(2))), None);
        assert_eq!(writes.pop_undecided(Index(5), None), Some(waiter(7, 100)));
        assert_eq!(writes.pop_undecided(Index(5), Some(Term(4))), Some(waiter(6, 100)));
        assert_eq!(writes.pop_undecided(Index(5), None), None);
        assert_eq!(writes.on_applied(id(2, 5)), Some(DecidedWrite::Applied(waiter(5, 100))));
    }

    #[test]
    fn waiters_for_entries_covered_by_snapshot_are_returned() {
        let mut writes = PendingWrites::default();
        for index in 5..=7 {
            writes.push(id(2, index), waiter(index, 100));
        }
        assert_eq!(writes.take_through(Index(6)), [waiter(5, 100), waiter(6, 100)]);
        assert_eq!(writes.on_applied(id(2, 7)), Some(DecidedWrite::Applied(waiter(7, 100))));
    }

    #[test]
    fn expired_write_keeps_its_arrival_time_until_it_is_committed() {
        let mut writes = PendingWrites::default();
        for index in 5..=8 {
            writes.push(id(2, index), waiter(index, 100));
        }
        assert_eq!(writes.take_expired(Time::from_nanos(100)).len(), 4);
        let only = |index| IndexRange { first: Index(index), last: Index(index) };
        // Entry 5 was committed in time.
        assert_eq!(writes.take_expired_arrivals(only(6)), [Time::from_nanos(6)]);
        assert_eq!(writes.take_expired_arrivals(only(7)), [Time::from_nanos(7)]);
        writes.forget_expired();
        assert!(writes.take_expired_arrivals(only(8)).is_empty());
    }

    #[test]
    fn no_client_waits_beyond_its_deadline() {
        let mut writes = PendingWrites::default();
        for (index, deadline) in [(5, 300), (6, 100), (7, 200)] {
            writes.push(id(2, index), waiter(index, deadline));
        }
        assert_eq!(writes.take_expired(Time::from_nanos(99)), []);
        assert_eq!(writes.take_expired(Time::from_nanos(200)), [waiter(6, 100), waiter(7, 200)]);
        assert_eq!(writes.deadline(), Some(Time::from_nanos(300)));
        assert_eq!(writes.on_applied(id(2, 5)), Some(DecidedWrite::Applied(waiter(5, 300))));
    }
}
