//! The preferred leader: a leader transfers leadership to a voter with a higher priority, once that has
//! kept up for a while.
//!
//! Each node takes only its own priority from raft.ini, and tells it to the others. So all compare the same
//! numbers whatever their files say, and these transfers only ever lead upwards.
//!
//! A *setback* is that a node loses leadership or fails to take it. Each makes the leader wait
//! longer before it trusts that node again, so that a flapping node doesn't keep the cluster in
//! elections.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_consensus::{Input, Status};
use raft_model::{Member, NodeId, Time};

use super::MembershipManager;
use crate::driver::consensus::{PREFERRED_TRANSFER_ID, RaftHandle, TokenKind};

/// For how many election timeouts a node must have kept up.
const STABLE_TIMEOUTS: u32 = 10;

/// Each setback after the first doubles that time, at most this many times.
const MAX_BACKOFF_EXPONENT: u32 = 6;

/// After so many election timeouts without a setback, the earlier ones no longer count.
const FAILURE_RESET_TIMEOUTS: u32 = 2400;

/// How often a leader checks in each election timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct LeaderPreference {
    /// The priority of this node.
    local_priority: u16,
    /// The other nodes that have, or had, a priority.
    candidates: BTreeMap<NodeId, TransferCandidate>,
    /// The last leader that this node knew.
    last_leader: Option<NodeId>,
    /// The target of the last transfer.
    last_target: Option<NodeId>,
    /// When a leader that is outranked next checks who keeps up.
    next_check: Time,
}

/// Another node, as a candidate for a transfer.
#[derive(Debug, Default)]
struct TransferCandidate {
    priority: u16,
    /// Since when it has kept up with this leader without a break. `None` while it lags, is disconnected,
    /// or isn't watched.
    caught_up_since: Option<Time>,
    /// The number of its setbacks, and the time of the last one.
    failures: u32,
    last_failure_at: Time,
}

impl TransferCandidate {
    /// The setbacks that aren't forgiven.
    fn recent_failures(&self, now: Time, election_timeout: Duration) -> u32 {
        let has_expired =
            now.since(self.last_failure_at) >= election_timeout * FAILURE_RESET_TIMEOUTS;
        if has_expired { 0 } else { self.failures }
    }

    /// Whether it has kept up for long enough to get leadership.
    fn is_stable(&self, now: Time, election_timeout: Duration) -> bool {
        let failures = self.recent_failures(now, election_timeout);
        let exponent = failures.saturating_sub(1).min(MAX_BACKOFF_EXPONENT);
        let required = election_timeout * (STABLE_TIMEOUTS << exponent);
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

    /// The connection to a member has ended, perhaps only between two checks.
    pub(super) fn mark_unstable(&mut self, peer: Member) {
        if let Some(candidate) = self.preference.candidates.get_mut(&peer.id) {
            candidate.caught_up_since = None;
        }
    }

    /// The preferred node hasn't taken over.
    pub(super) fn on_preferred_transfer_failed(&mut self, consensus: &RaftHandle) {
        if let Some(target) = self.preference.last_target {
            self.record_failure(consensus, target);
        }
    }

    fn record_failure(&mut self, consensus: &RaftHandle, node: NodeId) {
        let Some(candidate) = self.preference.candidates.get_mut(&node) else { return };
        let previous_failures =
            candidate.recent_failures(consensus.now(), consensus.election_timeout());
        candidate.failures = previous_failures.saturating_add(1);
        candidate.last_failure_at = consensus.now();
        candidate.caught_up_since = None;
    }

    /// Counts a setback for the previous leader, if there is a new one. Followers do this too, so
    /// that every later leader is slow to trust a node that keeps failing.
    fn track_leader_change(&mut self, consensus: &RaftHandle) {
        let (_, Some(leader)) = consensus.raft().term_and_leader() else { return };
        if let Some(previous) = self.preference.last_leader
            && previous != leader.id
        {
            self.record_failure(consensus, previous);
        }
        self.preference.last_leader = Some(leader.id);
    }

    /// Transfers leadership to the preferred node, if that is due.
    pub(crate) fn check_preferred_leader(&mut self, consensus: &mut RaftHandle) {
        self.track_leader_change(consensus);
        let LeaderPreference { local_priority, candidates, next_check, .. } = &mut self.preference;
        let is_outranked =
            candidates.values().any(|candidate| candidate.priority > *local_priority);
        if consensus.raft().leadership_term().is_none() || !is_outranked {
            // Nobody watches the others now, so their time begins again later.
            for candidate in candidates.values_mut() {
                candidate.caught_up_since = None;
            }
            return;
        }
        if consensus.now() < *next_check {
            return;
        }
        *next_check = consensus.now() + consensus.election_timeout() / CHECKS_PER_TIMEOUT;

        let status = consensus.raft().status();
        self.update_candidates(consensus, &status);
        let is_busy = status.transfer_target.is_some()
            || status.membership_change.is_some()
            || consensus.is_stopping();
        if !is_busy && let Some(target) = self.preferred_leader(consensus) {
            self.preference.last_target = Some(target);
            let token = TokenKind::Transfer(PREFERRED_TRANSFER_ID).to_token();
            let reason = "the other node has a higher priority";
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

    /// The steady node with the highest priority, if that is above this node's own.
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
            let caught_up_since = Some(Time::ZERO + timeout * (timeouts - STABLE_TIMEOUTS));
            let node =
                TransferCandidate { caught_up_since, failures: 5, ..TransferCandidate::default() };
            node.is_stable(Time::ZERO + timeout * timeouts, timeout)
        };
        assert!(!is_stable_at(2399));
        assert!(is_stable_at(2400));
    }
}
