//! Lease reads: reads without a heartbeat round (dissertation, section 6.4.1). While a quorum votes
//! for nobody else, no other leader can have committed anything.
//!
//! Each answer to a heartbeat carries a *lease grant*: how long from then on the member votes for
//! nobody else. The leader counts it from the moment it sent the heartbeat, and relies on only a
//! part, because clocks differ in speed. It holds across a restart: the hard state has its length.

use std::time::Duration;

use raft_model::Time;

use super::core::Raft;
use super::replication::Leading;

/// The leader ignores the last tenth of a grant, so a member's clock may run a tenth faster.
const DRIFT: u32 = 10;

/// How long the leader relies on a lease grant, by its own clock.
pub(super) fn relied_on(grant: Duration) -> Duration {
    grant - grant / DRIFT
}

impl Raft {
    /// How long a lease this node grants with each answer to a leader.
    const fn own_lease_grant(&self) -> Duration {
        match self.config.lease_reads {
            true => self.config.election_timeout,
            false => Duration::ZERO,
        }
    }

    /// Whether a leader may rely on this node to vote for nobody else.
    #[must_use]
    pub fn has_granted_lease(&self) -> bool {
        self.now < self.granted_until
    }

    /// Keeps the lease grant in the hard state up to date. It covers what this run promises, and
    /// what earlier runs may have promised until that time is over.
    pub(super) fn settle_lease_grant(&mut self) {
        let (noted, own) = (self.gates.lease_grant(), self.own_lease_grant());
        if noted < own || noted > own && self.now >= self.started + noted {
            self.gates.grant_leases_up_to(own);
        }
    }

    /// The lease grant for an answer that is sent now.
    pub(super) fn lease_grant(&mut self) -> Duration {
        let grant = self.own_lease_grant();
        // After a restart the node keeps only the promise that its hard state records.
        if grant > self.gates.durable_lease_grant() {
            return Duration::ZERO;
        }
        self.granted_until = self.granted_until.max(self.now + grant);
        grant
    }

    /// Whether a quorum votes for nobody else at present, so that there is no other leader.
    pub(super) fn has_lease(&self, leading: &Leading) -> bool {
        let me = self.config.me;
        let until = self.configurations.voters().reached(Time::ZERO, |voter| {
            if voter == me {
                return Time::from_nanos(u64::MAX);
            }
            leading.peer(voter).map_or(Time::ZERO, |progress| progress.granted_until)
        });
        // A member that was told to take over may get votes despite the lease grants, and the
        // message that tells it can arrive late.
        !leading.has_sent_timeout_now && self.now < until
    }
}
