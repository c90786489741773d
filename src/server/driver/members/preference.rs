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

use super::Members;
use crate::driver::core::{Core, PREFERRED, TokenKind};

/// For how many election timeouts a node must have kept up.
const STEADY_TIMEOUTS: u32 = 10;

/// Each setback after the first doubles that time, at most this many times.
const MAX_DOUBLINGS: u32 = 6;

/// After so many election timeouts without a setback, the earlier ones no longer count.
const FORGIVING_TIMEOUTS: u32 = 2400;

/// How often a leader checks in each election timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Preference {
    /// The priority of this node.
    own: u16,
    /// The other nodes that have, or had, a priority.
    others: BTreeMap<NodeId, Successor>,
    /// The last leader that this node knew.
    leader: Option<NodeId>,
    /// The target of the last transfer.
    chosen: Option<NodeId>,
    /// When a leader that is outranked next checks who keeps up.
    next_check: Time,
}

/// Another node, as a candidate for a transfer.
#[derive(Debug, Default)]
struct Successor {
    priority: u16,
    /// Since when it has kept up with this leader without a break. `None` while it lags, is disconnected,
    /// or isn't watched.
    steady_since: Option<Time>,
    /// The number of its setbacks, and the time of the last one.
    setbacks: u32,
    setback_at: Time,
}

impl Successor {
    /// The setbacks that aren't forgiven.
    fn recent_setbacks(&self, now: Time, election_timeout: Duration) -> u32 {
        let is_forgiven = now.since(self.setback_at) >= election_timeout * FORGIVING_TIMEOUTS;
        if is_forgiven { 0 } else { self.setbacks }
    }

    /// Whether it has kept up for long enough to get leadership.
    fn is_steady(&self, now: Time, election_timeout: Duration) -> bool {
        let setbacks = self.recent_setbacks(now, election_timeout);
        let doublings = setbacks.saturating_sub(1).min(MAX_DOUBLINGS);
        let needed = election_timeout * (STEADY_TIMEOUTS << doublings);
        self.steady_since.is_some_and(|since| now.since(since) >= needed)
    }
}

impl Members {
    pub(crate) fn note_priority(&mut self, core: &Core, node: NodeId, priority: u16) {
        let preference = &mut self.preference;
        if node == core.me().id {
            preference.own = priority;
        } else if priority > 0 || preference.others.contains_key(&node) {
            let other = preference.others.entry(node).or_default();
            if other.priority != priority {
                other.priority = priority;
                other.steady_since = None;
            }
        }
    }

    /// The connection to a member has ended, perhaps only between two checks.
    pub(super) fn note_unsteady(&mut self, peer: Member) {
        if let Some(other) = self.preference.others.get_mut(&peer.id) {
            other.steady_since = None;
        }
    }

    /// The preferred node hasn't taken over.
    pub(super) fn preferred_transfer_failed(&mut self, core: &Core) {
        if let Some(chosen) = self.preference.chosen {
            self.note_setback(core, chosen);
        }
    }

    fn note_setback(&mut self, core: &Core, node: NodeId) {
        let Some(other) = self.preference.others.get_mut(&node) else { return };
        let earlier_setbacks = other.recent_setbacks(core.now(), core.election_timeout());
        other.setbacks = earlier_setbacks.saturating_add(1);
        other.setback_at = core.now();
        other.steady_since = None;
    }

    /// Counts a setback for the previous leader, if there is a new one. Followers do this too, so
    /// that every later leader is slow to trust a node that keeps failing.
    fn note_leader_change(&mut self, core: &Core) {
        let (_, Some(leader)) = core.raft().term_and_leader() else { return };
        if let Some(previous) = self.preference.leader
            && previous != leader.id
        {
            self.note_setback(core, previous);
        }
        self.preference.leader = Some(leader.id);
    }

    /// Transfers leadership to the preferred node, if that is due.
    pub(crate) fn check_preference(&mut self, core: &mut Core) {
        self.note_leader_change(core);
        let Preference { own, others, next_check, .. } = &mut self.preference;
        let is_outranked = others.values().any(|other| other.priority > *own);
        if core.raft().leads().is_none() || !is_outranked {
            // Nobody watches the others now, so their time begins again later.
            for other in others.values_mut() {
                other.steady_since = None;
            }
            return;
        }
        if core.now() < *next_check {
            return;
        }
        *next_check = core.now() + core.election_timeout() / CHECKS_PER_TIMEOUT;

        let status = core.raft().status();
        self.note_who_keeps_up(core, &status);
        let is_busy =
            status.transferring.is_some() || status.change.is_some() || core.is_stopping();
        if !is_busy && let Some(successor) = self.preferred_successor(core) {
            self.preference.chosen = Some(successor);
            let token = TokenKind::Transfer(PREFERRED).token();
            let reason = "the other node has a higher priority";
            core.handle(Input::Transfer { token, to: Some(successor), reason });
        }
    }

    fn note_who_keeps_up(&mut self, core: &Core, status: &Status) {
        let (_, configuration) = &status.configuration;
        for (id, other) in &mut self.preference.others {
            let keeps_up = status.peers.iter().any(|peer| {
                peer.member.id == *id && peer.caught_up && configuration.is_voter(peer.member)
            });
            if keeps_up {
                other.steady_since.get_or_insert(core.now());
            } else {
                other.steady_since = None;
            }
        }
    }

    /// The steady node with the highest priority, if that is above this node's own.
    fn preferred_successor(&self, core: &Core) -> Option<NodeId> {
        let Preference { own, others, .. } = &self.preference;
        let steady =
            others.iter().filter(|(_, other)| other.is_steady(core.now(), core.election_timeout()));
        let (id, best) = steady.max_by_key(|(_, other)| other.priority)?;
        (best.priority > *own).then_some(*id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setbacks_are_forgiven_without_a_further_one() {
        let timeout = Duration::from_secs(1);
        let is_steady_at = |timeouts: u32| {
            let steady_since = Some(Time::ZERO + timeout * (timeouts - STEADY_TIMEOUTS));
            let node = Successor { steady_since, setbacks: 5, ..Successor::default() };
            node.is_steady(Time::ZERO + timeout * timeouts, timeout)
        };
        assert!(!is_steady_at(2399));
        assert!(is_steady_at(2400));
    }
}
