//! The preferred leader: a leader transfers leadership to a voter with a higher priority, once that has
//! kept up for a while.
//!
//! Each node takes only its own priority from raft.ini, and tells it to the others. So all compare the same
//! numbers whatever their files say, and these transfers only ever lead upwards.

use std::collections::BTreeMap;
use std::time::Duration;

use super::asked::PREFERRED;
use super::{Asked, Driver};
use crate::model::{Member, NodeId, Time};
use crate::raft::Input;

/// For how many election timeouts a node must have kept up.
const STEADY: u32 = 10;

/// Each setback after the first doubles that time, up to so often.
const MAX_DOUBLINGS: u32 = 6;

/// After so many election timeouts without a setback, the earlier ones no longer count.
const FORGIVEN: u32 = 2400;

/// How often a leader checks in each election timeout.
const CHECKS: u32 = 4;

/// With more committed entries to apply, a new leader would keep its clients waiting. An election
/// allows twice as many, so a node that is ready here still takes over a moment later.
const READY_UNAPPLIED: u64 = 50_000;

#[derive(Debug, Default)]
pub(super) struct Preference {
    own: u16,
    /// The other nodes that have, or had, a priority.
    others: BTreeMap<NodeId, Successor>,
    /// The last leader that this node knew.
    leader: Option<NodeId>,
    /// The target of the last transfer.
    chosen: Option<NodeId>,
    check_at: Time,
}

#[derive(Debug, Default)]
struct Successor {
    priority: u16,
    /// Since when it has kept up with this leader.
    steady_since: Option<Time>,
    /// How often it has lost leadership or failed to take it, and when last.
    setbacks: u32,
    setback_at: Time,
}

impl Successor {
    /// The setbacks that aren't forgiven.
    fn setbacks(&self, now: Time, election_timeout: Duration) -> u32 {
        if now.since(self.setback_at) < election_timeout * FORGIVEN { self.setbacks } else { 0 }
    }

    fn is_steady(&self, now: Time, election_timeout: Duration) -> bool {
        let doublings = self.setbacks(now, election_timeout).saturating_sub(1).min(MAX_DOUBLINGS);
        let needed = election_timeout * (STEADY << doublings);
        self.steady_since.is_some_and(|since| now.since(since) >= needed)
    }
}

impl Driver {
    /// Whether this node could serve as leader. Otherwise it tells the others no priority: a leader sees
    /// only whether its log keeps up.
    #[must_use]
    pub fn is_fit_to_lead(&self) -> bool {
        !self.log.is_full()
            && !self.disk.has_damage
            && !self.memory.reported_full
            && !self.clients.is_full
            && self.raft.commit() <= self.state().applied().index + READY_UNAPPLIED
    }

    pub(super) fn note_priority(&mut self, node: NodeId, priority: u16) {
        let preference = &mut self.preference;
        if node == self.about.me.id {
            preference.own = priority;
        } else if priority > 0 || preference.others.contains_key(&node) {
            let other = preference.others.entry(node).or_default();
            if std::mem::replace(&mut other.priority, priority) != priority {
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
    pub(super) fn preferred_transfer_failed(&mut self) {
        self.note_setback(self.preference.chosen);
    }

    fn note_setback(&mut self, node: Option<NodeId>) {
        let Some(other) = node.and_then(|node| self.preference.others.get_mut(&node)) else {
            return;
        };
        other.setbacks = other.setbacks(self.now, self.about.election_timeout).saturating_add(1);
        (other.setback_at, other.steady_since) = (self.now, None);
    }

    /// Transfers leadership to the preferred node, if that is due. Followers count setbacks too, so that
    /// every later leader is slow to trust a node that keeps failing.
    pub(super) fn check_preference(&mut self) {
        if let (_, Some(leader)) = self.raft.term_and_leader() {
            let before = self.preference.leader.replace(leader.id);
            self.note_setback(before.filter(|before| *before != leader.id));
        }
        let Preference { own, others, check_at, .. } = &mut self.preference;
        if self.raft.leads().is_none() || others.values().all(|other| other.priority <= *own) {
            return others.values_mut().for_each(|other| other.steady_since = None);
        }
        if self.now < *check_at {
            return;
        }
        *check_at = self.now + self.about.election_timeout / CHECKS;
        if let Some(to) = self.preferred_successor() {
            self.preference.chosen = Some(to);
            let token = Asked::Transfer(PREFERRED).token();
            let reason = "the other node has a higher priority";
            self.core(Input::Transfer { token, to: Some(to), reason });
        }
    }

    /// Notes which nodes keep up, and returns the steady one with the highest priority above the own.
    fn preferred_successor(&mut self) -> Option<NodeId> {
        let (status, now) = (self.raft.status(), self.now);
        let Preference { own, others, .. } = &mut self.preference;
        for (id, other) in others.iter_mut() {
            let keeps_up = status.peers.iter().any(|peer| {
                peer.member.id == *id
                    && peer.caught_up
                    && status.configuration.1.is_voter(peer.member)
            });
            other.steady_since = keeps_up.then(|| other.steady_since.unwrap_or(now));
        }
        if status.transferring.is_some() || status.change.is_some() || self.stopping.is_stopping() {
            return None;
        }
        let steady = others.iter().filter(|(_, it)| it.is_steady(now, self.about.election_timeout));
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
            let steady_since = Some(Time::ZERO + timeout * (timeouts - STEADY));
            let node = Successor { steady_since, setbacks: 5, ..Successor::default() };
            node.is_steady(Time::ZERO + timeout * timeouts, timeout)
        };
        assert_eq!([2399, 2400].map(is_steady_at), [false, true]);
    }
}
