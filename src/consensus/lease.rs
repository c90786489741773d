//! Lease reads: reads without a heartbeat round (dissertation, section 6.4.1). While a quorum has
//! promised not to vote for another node, no other leader can have committed anything.
//!
//! Each heartbeat response carries a *lease grant*: the duration for which the follower won't vote
//! for another node. The leader measures it from when it sent the heartbeat, and relies on only
//! part of it to allow for clock drift. A grant survives a restart, because its duration is stored
//! in the hard state.

use std::time::Duration;

use raft_model::Time;

use super::core::Raft;
use super::replication::LeaderState;

/// The leader ignores the last tenth of a grant, so a follower's clock may run 10% faster.
const CLOCK_DRIFT_DIVISOR: u32 = 10;

/// How long the leader relies on a lease grant, by its own clock.
pub(super) fn usable_lease_duration(grant: Duration) -> Duration {
    grant - grant / CLOCK_DRIFT_DIVISOR
}

impl Raft {
    /// The lease duration that this node grants with each heartbeat response.
    const fn configured_lease_grant(&self) -> Duration {
        if self.config.lease_reads { self.config.election_timeout } else { Duration::ZERO }
    }

    /// Whether a leader may still rely on this node not to vote for another node.
    #[must_use]
    pub fn has_granted_lease(&self) -> bool {
        self.now < self.lease_granted_until
    }

    /// Keeps the lease grant in the hard state up to date. It must cover the grants of this
    /// process, and any grants from before the restart until they expire.
    pub(super) fn update_stored_lease_grant(&mut self) {
        let (stored_grant, configured_grant) =
            (self.durability.lease_grant(), self.configured_lease_grant());
        if stored_grant < configured_grant
            || stored_grant > configured_grant && self.now >= self.node_started_at + stored_grant
        {
            self.durability.set_lease_grant(configured_grant);
        }
    }

    /// Grants a lease that starts now, and returns its duration for the heartbeat response.
    pub(super) fn grant_lease(&mut self) -> Duration {
        let grant = self.configured_lease_grant();
        // After a restart the node keeps only the promise that its hard state records.
        if grant > self.durability.durable_lease_grant() {
            return Duration::ZERO;
        }
        self.lease_granted_until = self.lease_granted_until.max(self.now + grant);
        grant
    }

    /// Whether a quorum's lease grants are still valid, so that there can be no other leader.
    pub(super) fn has_lease(&self, leader_state: &LeaderState) -> bool {
        let local_member = self.config.local_member;
        let lease_expiry = self.configurations.voters().quorum_value(Time::ZERO, |voter| {
            if voter == local_member {
                return Time::from_nanos(u64::MAX);
            }
            leader_state.peer(voter).map_or(Time::ZERO, |progress| progress.lease_granted_until)
        });
        // The recipient of a TimeoutNow can win votes despite the lease grants, and that message
        // may arrive late.
        !leader_state.has_sent_timeout_now && self.now < lease_expiry
    }
}
