//! Leader priorities: a leader transfers leadership to a voter with a higher priority once that
//! voter has been caught up for a while.
//!
//! Each node reads only its own priority from raft.ini, and sends it to its peers. All nodes
//! therefore compare the same values even if their files differ, and these transfers always go to a
//! higher priority.
//!
//! Losing leadership or failing to take it over counts as a *failure*. Each failure makes the
//! leader wait longer before it transfers to that node again, so that a flapping node doesn't cause
//! constant elections.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_consensus::{Input, Status};
use raft_model::events::RoleChangeReason;
use raft_model::{Member, NodeId, Time};

use super::MembershipManager;
use crate::driver::consensus::{PREFERRED_TRANSFER_ID, RaftHandle, TokenKind};

/// How long a node must stay caught up before a transfer to it, in election timeouts.
const STABLE_ELECTION_TIMEOUTS: u32 = 10;

/// Each failure after the first doubles the required time, at most this many times.
const MAX_BACKOFF_EXPONENT: u32 = 6;

/// A node's failure count resets after this many election timeouts without a failure.
const FAILURE_RESET_TIMEOUTS: u32 = 2400;

/// How many times per election timeout the leader checks the candidates.
const CHECKS_PER_TIMEOUT: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct LeaderPreference {
    local_priority: u16,
    /// The other nodes that have, or had, a priority.
    candidates: BTreeMap<NodeId, TransferCandidate>,
    last_leader: Option<NodeId>,
    /// The target of the last transfer.
    last_target: Option<NodeId>,
    /// When an outranked leader next checks which candidates are caught up.
    next_check_at: Time,
}

/// A peer that leadership could be transferred to.
#[derive(Debug, Default)]
struct TransferCandidate {
    priority: u16,
    /// The start of the period in which the peer has been continuously caught up with this leader.
    /// `None` while it is lagging, disconnected, or not monitored.
    caught_up_since: Option<Time>,
    failure_count: u32,
    last_failure_at: Time,
}

impl TransferCandidate {
    /// The failure count, or 0 if it has expired.
    fn recent_failures(&self, now: Time, election_timeout: Duration) -> u32 {
        let has_expired =
            now.since(self.last_failure_at) >= election_timeout * FAILURE_RESET_TIMEOUTS;
        if has_expired { 0 } else { self.failure_count }
    }

    /// Whether the peer has been caught up for long enough to become leader.
    fn is_stable(&self, now: Time, election_timeout: Duration) -> bool {
        let failures = self.recent_failures(now, election_timeout);
        let exponent = failures.saturating_sub(1).min(MAX_BACKOFF_EXPONENT);
        let required = election_timeout * (STABLE_ELECTION_TIMEOUTS << exponent);
        self.caught_up_since.is_some_and(|since| now.since(since) >= required)
    }
}

impl MembershipManager {
    pub(crate) fn set_priority(&mut self, consensus: &RaftHandle, node: NodeId, priority: u16) {
        let preference = &mut self.preference;
        if node == consensus.local_member().id {
            preference.local_priority = priority;
        } else if priority > 0 || preference.candidates.contains_key(&node) {
            let candidate = preference.candidates.entry(node).or_default();
            if candidate.priority != priority {
                candidate.priority = priority;
                candidate.caught_up_since = None;
            }
        }
    }

    /// Restarts a member's caught-up period when it disconnects, since it may reconnect before the
    /// next check.
    pub(super) fn mark_unstable(&mut self, peer: Member) {
        if let Some(candidate) = self.preference.candidates.get_mut(&peer.id) {
            candidate.caught_up_since = None;
        }
    }

    pub(super) fn on_preferred_transfer_failed(&mut self, consensus: &RaftHandle) {
        if let Some(target) = self.preference.last_target {
            self.record_failure(consensus, target);
        }
    }

    fn record_failure(&mut self, consensus: &RaftHandle, node: NodeId) {
        let Some(candidate) = self.preference.candidates.get_mut(&node) else { return };
        let previous_failures =
            candidate.recent_failures(consensus.now(), consensus.election_timeout());
        candidate.failure_count = previous_failures.saturating_add(1);
        candidate.last_failure_at = consensus.now();
        candidate.caught_up_since = None;
    }

    /// Records a failure for the previous leader if the leader has changed. Followers do this too,
    /// so that every later leader backs off from a node that keeps failing.
    fn track_leader_change(&mut self, consensus: &RaftHandle) {
        let (_, Some(leader)) = consensus.raft().term_and_leader() else { return };
        if let Some(previous) = self.preference.last_leader
            && previous != leader.id
        {
            self.record_failure(consensus, previous);
        }
        self.preference.last_leader = Some(leader.id);
    }

    /// Transfers leadership to the preferred leader if it is ready.
    pub(crate) fn check_preferred_leader(&mut self, consensus: &mut RaftHandle) {
        self.track_leader_change(consensus);
        let LeaderPreference { local_priority, candidates, next_check_at, .. } =
            &mut self.preference;
        let is_outranked =
            candidates.values().any(|candidate| candidate.priority > *local_priority);
        if consensus.raft().leadership_term().is_none() || !is_outranked {
            // The candidates aren't monitored now, so their caught-up periods restart later.
            for candidate in candidates.values_mut() {
                candidate.caught_up_since = None;
            }
            return;
        }
        if consensus.now() < *next_check_at {
            return;
        }
        *next_check_at = consensus.now() + consensus.election_timeout() / CHECKS_PER_TIMEOUT;

        let status = consensus.raft().status();
        self.update_candidates(consensus, &status);
        let is_busy = status.transfer_target.is_some()
            || status.membership_change.is_some()
            || consensus.is_stopping();
        if !is_busy && let Some(target) = self.preferred_leader(consensus) {
            self.preference.last_target = Some(target);
            let token = TokenKind::Transfer(PREFERRED_TRANSFER_ID).to_token();
            let reason = RoleChangeReason::HigherPriority;
            consensus.handle(Input::TransferLeadership { token, to: Some(target), reason });
        }
    }

    fn update_candidates(&mut self, consensus: &RaftHandle, status: &Status) {
        let (_, configuration) = &status.configuration;
        for (id, candidate) in &mut self.preference.candidates {
            let is_caught_up = status.peers.iter().any(|peer| {
                peer.member.id == *id && peer.is_caught_up && configuration.is_voter(peer.member)
            });
            if is_caught_up {
                candidate.caught_up_since.get_or_insert(consensus.now());
            } else {
                candidate.caught_up_since = None;
            }
        }
    }

    /// The stable candidate with the highest priority, if it outranks this node.
    fn preferred_leader(&self, consensus: &RaftHandle) -> Option<NodeId> {
        let LeaderPreference { local_priority, candidates, .. } = &self.preference;
        let stable = candidates.iter().filter(|(_, candidate)| {
            candidate.is_stable(consensus.now(), consensus.election_timeout())
        });
        let (id, best) = stable.max_by_key(|(_, candidate)| candidate.priority)?;
        (best.priority > *local_priority).then_some(*id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_count_resets_after_quiet_period() {
        let timeout = Duration::from_secs(1);
        let is_stable_at = |timeouts: u32| {
            let caught_up_since =
                Some(Time::ZERO + timeout * (timeouts - STABLE_ELECTION_TIMEOUTS));
            let candidate = TransferCandidate {
                caught_up_since,
                failure_count: 5,
                ..TransferCandidate::default()
            };
            candidate.is_stable(Time::ZERO + timeout * timeouts, timeout)
        };
        // The failures expire after `FAILURE_RESET_TIMEOUTS`.
        assert!(!is_stable_at(2399));
        assert!(is_stable_at(2400));
    }
}
