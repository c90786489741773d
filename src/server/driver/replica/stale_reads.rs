//! Decides whether this node's own state may be read, and bounds the age of that state.
//!
//! A node starts from its last snapshot. So that its answers don't go back in time, it serves stale
//! reads only once it has reached the *read floor*: the index that it knew to be committed before
//! the restart.

use std::collections::VecDeque;
use std::time::Duration;

use raft_consensus::ConfirmedCommit;
use raft_model::{Index, Time};
use raft_wire::DataAge;

use super::Replica;
use crate::driver::clients::RequestError;
use crate::driver::consensus::RaftHandle;

/// How often the node has its commit index confirmed. The bound exceeds the true age by about this.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(200);

/// How many confirmations a node keeps while it lags behind them.
const MAX_CONFIRMATIONS: usize = 256;

/// The read floor of a node that has to learn it from a leader.
const UNKNOWN_FLOOR: Index = Index(u64::MAX);

#[derive(Debug)]
pub(super) struct StaleReads {
    floor: Index,
    has_stored_commit: bool,
    /// Oldest first: the latest confirmation that the state has reached, and all later ones.
    confirmations: VecDeque<ConfirmedCommit>,
    next_confirmation_at: Time,
}

impl StaleReads {
    /// `stored_commit` is zero on a new node, and after a quarantine or a recovery.
    pub(super) fn new(stored_commit: Index, applied: Index, last: Index) -> StaleReads {
        let has_stored_commit = stored_commit > Index::ZERO;
        StaleReads {
            floor: if has_stored_commit || applied == last { stored_commit } else { UNKNOWN_FLOOR },
            has_stored_commit,
            confirmations: VecDeque::new(),
            next_confirmation_at: Time::ZERO,
        }
    }

    fn record(&mut self, confirmed: ConfirmedCommit, applied: Index) {
        if self.confirmations.back() == Some(&confirmed) {
            return;
        }
        if self.confirmations.len() == MAX_CONFIRMATIONS {
            // With every other one, the bounds are less tight, but still true.
            self.confirmations = self.confirmations.iter().copied().step_by(2).collect();
        }
        self.confirmations.push_back(confirmed);
        self.confirmations.drain(..self.latest_reached(applied).unwrap_or(0));
    }

    /// The position of the latest confirmation that a state as of `applied` has reached.
    fn latest_reached(&self, applied: Index) -> Option<usize> {
        self.confirmations.iter().rposition(|confirmed| confirmed.index <= applied)
    }
}

impl Replica {
    /// Rejects a stale read if an earlier process may have answered from a later state.
    pub(crate) fn check_read_floor(&self, consensus: &RaftHandle) -> Result<(), RequestError> {
        if self.is_loading_in_place {
            Err(RequestError::LoadingSnapshot)
        } else if self.applied_index() >= self.stale_reads.floor {
            Ok(())
        } else if self.needs_leader_to_apply(consensus) {
            Err(RequestError::ReplayNeedsLeader)
        } else {
            Err(RequestError::Replaying)
        }
    }

    /// Whether an earlier process has applied entries that this one applies again.
    pub(crate) const fn has_stored_commit(&self) -> bool {
        self.stale_reads.has_stored_commit
    }

    /// Whether this node has no leader, and has applied all that it knows to be committed.
    pub(crate) fn needs_leader_to_apply(&self, consensus: &RaftHandle) -> bool {
        let (_, leader) = consensus.raft().term_and_leader();
        leader.is_none() && self.applied_index() >= consensus.raft().commit_index()
    }

    /// Lowers the read floor to a leader's commit index, if the floor is unknown, or if the cluster
    /// has lost entries and may never get that far again.
    pub(super) fn update_read_floor(&mut self, consensus: &RaftHandle) {
        if self.applied_index() < self.stale_reads.floor && consensus.raft().has_committed_in_term()
        {
            let leader_commit = self.highest_known_commit(consensus);
            self.stale_reads.floor = self.stale_reads.floor.min(leader_commit);
        }
    }

    /// Collects the core's latest confirmation, and requests another if that is due. This needs no
    /// deadline, because heartbeats wake the node whenever there is a leader.
    pub(crate) fn confirm_commit(&mut self, consensus: &mut RaftHandle) {
        if self.stale_reads.next_confirmation_at <= consensus.now() {
            self.stale_reads.next_confirmation_at = consensus.now() + CONFIRMATION_INTERVAL;
            consensus.confirm_commit();
        }
        if let Some(confirmed) = consensus.raft().confirmed_commit() {
            self.stale_reads.record(confirmed, self.applied_index());
        }
    }

    /// The bound on the age of this node's state at the time `now`.
    pub(crate) fn data_age(
        &self,
        consensus: &RaftHandle,
        now: Time,
    ) -> Result<DataAge, RequestError> {
        self.check_read_floor(consensus)?;
        let position = self.stale_reads.latest_reached(self.applied_index());
        Ok(position.map_or_else(DataAge::default, |position| {
            let ConfirmedCommit { index, at } = self.stale_reads.confirmations[position];
            DataAge { index, age: Some(now.since(at)) }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lagging_node_keeps_few_confirmations_but_the_one_it_has_reached() {
        let confirmed =
            |index| ConfirmedCommit { index: Index(index), at: Time::from_nanos(index) };
        let mut reads = StaleReads::new(Index(1), Index(1), Index(1));
        for index in 1..10_000 {
            reads.record(confirmed(index), Index(5));
            assert!(reads.confirmations.len() <= MAX_CONFIRMATIONS);
        }
        assert_eq!(reads.confirmations[0], confirmed(5));
        reads.record(confirmed(10_000), Index(10_000));
        assert_eq!(reads.confirmations, [confirmed(10_000)]);
    }
}
