//! Lease reads: reads without a heartbeat round (dissertation, section 6.4.1). While a quorum votes
//! for nobody else, no other leader can have committed anything.
//!
//! Each answer to a heartbeat carries a *lease grant*: how long from then on the member votes for
//! nobody else. The leader counts it from the moment it sent the heartbeat, and relies on only a
//! part, because clocks differ in speed. It holds across a restart: the hard state has its length.

use std::time::Duration;

use raft_model::Time;

use super::core::Raft;
use super::replication::LeaderState;

/// The leader ignores the last tenth of a grant, so a member's clock may run a tenth faster.
const CLOCK_DRIFT_DIVISOR: u32 = 10;

/// How long the leader relies on a lease grant, by its own clock.
pub(super) fn usable_lease_duration(grant: Duration) -> Duration {
    grant - grant / CLOCK_DRIFT_DIVISOR
}

impl Raft {
    /// How long a lease this node grants with each answer to a leader.
    const fn configured_lease_grant(&self) -> Duration {
        if self.config.lease_reads { self.config.election_timeout } else { Duration::ZERO }
    }

    /// Whether a leader may rely on this node to vote for nobody else.
    #[must_use]
    pub fn has_granted_lease(&self) -> bool {
        self.now < self.lease_granted_until
    }

    /// Keeps the lease grant in the hard state up to date. It covers what this run promises, and
    /// what earlier runs may have promised until that time is over.
    pub(super) fn update_stored_lease_grant(&mut self) {
        let (stored_grant, configured_grant) =
            (self.durability.lease_grant(), self.configured_lease_grant());
        if stored_grant < configured_grant
            || stored_grant > configured_grant && self.now >= self.node_started_at + stored_grant
        {
            self.durability.set_lease_grant(configured_grant);
        }
    }

    /// The lease grant for an answer that is sent now.
    pub(super) fn grant_lease(&mut self) -> Duration {
        let grant = self.configured_lease_grant();
        // After a restart the node keeps only the promise that its hard state records.
        if grant > self.durability.durable_lease_grant() {
            return Duration::ZERO;
        }
        self.lease_granted_until = self.lease_granted_until.max(self.now + grant);
        grant
    }

    /// Whether a quorum votes for nobody else at present, so that there is no other leader.
    pub(super) fn has_lease(&self, leader_state: &LeaderState) -> bool {
        let local_member = self.config.local_member;
        let lease_expiry = self.configurations.voters().quorum_value(Time::ZERO, |voter| {
            if voter == local_member {
                return Time::from_nanos(u64::MAX);
            }
            leader_state.peer(voter).map_or(Time::ZERO, |progress| progress.lease_granted_until)
        });
        // A member that was told to take over may get votes despite the lease grants, and the
        // message that tells it can arrive late.
        !leader_state.has_sent_timeout_now && self.now < lease_expiry
    }
}
