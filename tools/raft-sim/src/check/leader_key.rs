//! Checks leader election among clients through a key, as Patroni does it. A client creates the key
//! with its lease if the key is absent, and is the leader until the lease expires. There must never
//! be two leaders.

use std::collections::BTreeMap;

use raft_model::{Index, LogTime};

/// The clients' observations of the leader key.
#[derive(Clone, Debug, Default)]
pub struct LeaderKeyHistory {
    tenures: BTreeMap<LeaderIdentity, Tenure>,
    observations: Vec<LeaderObservation>,
}

/// Identifies a leader by the index of the entry that created the key, and the client name stored
/// in it.
pub type LeaderIdentity = (Index, Vec<u8>);

/// The period during which one client is the leader.
#[derive(Clone, Debug)]
struct Tenure {
    /// The index of the last entry after which the client is known to be the leader.
    confirmed_index: Index,
    /// The log time at which the client believes its lease expires.
    lease_expiry: LogTime,
    has_resigned: bool,
}

/// The holder of the leader key after one entry.
#[derive(Clone, Debug)]
struct LeaderObservation {
    index: Index,
    log_time: LogTime,
    leader: Option<LeaderIdentity>,
}

impl LeaderKeyHistory {
    /// Records who held the key, if anyone, after the entry with this index and log time.
    pub fn record_observation(
        &mut self,
        index: Index,
        log_time: LogTime,
        leader: Option<LeaderIdentity>,
    ) {
        self.observations.push(LeaderObservation { index, log_time, leader });
    }

    /// Records that a client knew itself to be the leader after the entry at `index`, with a lease
    /// until `lease_expiry`.
    pub fn record_leadership(
        &mut self,
        leader: LeaderIdentity,
        index: Index,
        lease_expiry: LogTime,
    ) {
        let tenure = Tenure { confirmed_index: index, lease_expiry, has_resigned: false };
        let tenure = self.tenures.entry(leader).or_insert(tenure);
        // The client may have switched to a shorter lease, so the expiry can decrease.
        (tenure.confirmed_index, tenure.lease_expiry) = (index, lease_expiry);
    }

    /// Records that the leader is about to put the key with another lease. Until it observes the
    /// result, it doesn't know when its leadership expires.
    pub fn record_lease_change(&mut self, leader: &LeaderIdentity) {
        if let Some(tenure) = self.tenures.get_mut(leader) {
            tenure.lease_expiry = LogTime(0);
        }
    }

    /// Records that the leader is about to delete the key or revoke its lease.
    pub fn record_resignation(&mut self, leader: &LeaderIdentity) {
        if let Some(tenure) = self.tenures.get_mut(leader) {
            tenure.has_resigned = true;
        }
    }

    /// Returns a description of the violation if there were two leaders at the same time.
    #[must_use]
    pub fn check(&self) -> Option<String> {
        self.tenures.iter().find_map(|(leader, tenure)| {
            let differing = self
                .observations
                .iter()
                .filter(|observation| observation.leader.as_ref() != Some(leader));
            let mut since_election = differing.filter(|observation| observation.index >= leader.0);
            let conflict = since_election.find(|observation| {
                let is_lease_valid =
                    !tenure.has_resigned && observation.log_time < tenure.lease_expiry;
                observation.index <= tenure.confirmed_index || is_lease_valid
            })?;
            let format_leader = |(create_index, name): &LeaderIdentity| {
                format!("\"{}\" since entry {create_index}", name.escape_ascii())
            };
            let observed_leader =
                conflict.leader.as_ref().map_or("nobody".to_owned(), format_leader);
            Some(format!(
                "{} leads until entry {} and log time {:?}, but after entry {} at log time {:?} \
                 {observed_leader} leads",
                format_leader(leader),
                tenure.confirmed_index,
                tenure.lease_expiry,
                conflict.index,
                conflict.log_time
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether an observation is a violation, given that client `a` became the leader at entry 5,
    /// confirmed that after entry 8, and has a lease until log time 100. `observed_leader` is the
    /// key's creation index and the client's name.
    fn has_violation(
        has_resigned: bool,
        index: u64,
        log_time: u64,
        observed_leader: Option<(u64, &str)>,
    ) -> bool {
        let leader =
            |(create_index, name): (u64, &str)| (Index(create_index), name.as_bytes().to_vec());
        let mut history = LeaderKeyHistory::default();
        history.record_leadership(leader((5, "a")), Index(8), LogTime(100));
        if has_resigned {
            history.record_resignation(&leader((5, "a")));
        }
        history.record_observation(Index(index), LogTime(log_time), observed_leader.map(leader));
        history.check().is_some()
    }

    #[test]
    fn leader_cannot_change_before_lease_expiry_or_resignation() {
        assert!(!has_violation(false, 4, 90, None), "the observation precedes the election");
        assert!(!has_violation(false, 9, 99, Some((5, "a"))));
        assert!(!has_violation(false, 10, 100, Some((10, "b"))));
        assert!(!has_violation(true, 9, 99, Some((9, "b"))));
        for observed_leader in [None, Some((9, "b")), Some((9, "a")), Some((5, "b"))] {
            assert!(
                has_violation(false, 9, 99, observed_leader),
                "the lease lasts until 100: {observed_leader:?}"
            );
        }
        assert!(has_violation(true, 8, 90, Some((7, "b"))), "a was still the leader after entry 8");
    }
}
