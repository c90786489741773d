//! Remembers, for `health`, the processes that have claimed a member's number without being that member.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::{NodeId, Time};
use raft_wire::HealthReason;

/// How long a claim is reported. A refused process may exit at once, and return only after a pause.
const CLAIM_LASTS: Duration = Duration::from_secs(30);

/// A node of another cluster keeps running, and calls at least every 2 s.
const OTHER_CLUSTER_LASTS: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Claim {
    /// It runs on a copy of the member's directory, or on an earlier one, while the member answers.
    Copy,
    /// It has no data, and the member answers.
    Empty,
    /// It holds another history.
    OtherCluster,
}

/// The latest claim to each member's number, and when it ends.
#[derive(Debug, Default)]
pub(crate) struct Claimants {
    claims: BTreeMap<NodeId, (HealthReason, Time)>,
}

impl Claimants {
    /// Notes the claim of the process at `place`. Returns its description if it is new.
    pub(crate) fn note(
        &mut self,
        now: Time,
        node: NodeId,
        claim: Claim,
        place: &str,
    ) -> Option<HealthReason> {
        let second = |directory| {
            let message = format!(
                "a second process claims to be node {node}, {place}, with {directory}. The member \
                 still answers, and stays: stop the second one"
            );
            ("second_claimant", message, CLAIM_LASTS)
        };
        let (code, message, lasts) = match claim {
            Claim::Copy => second("a copy of its directory"),
            Claim::Empty => second("an empty directory"),
            Claim::OtherCluster => {
                let message = format!(
                    "node {node} of another cluster with this name runs {place}. Delete nothing: \
                     check on all hosts that the volumes are mounted, and where the names lead"
                );
                ("other_cluster", message, OTHER_CLUSTER_LASTS)
            }
        };
        let reason = HealthReason { code: code.to_owned(), node: Some(node), message };
        self.claims.retain(|_, (_, until)| now < *until);
        let earlier = self.claims.insert(node, (reason.clone(), now + lasts));
        earlier.is_none().then_some(reason)
    }

    pub(crate) fn reasons(&self, now: Time) -> impl Iterator<Item = HealthReason> {
        let present = self.claims.values().filter(move |(_, until)| now < *until);
        present.map(|(reason, _)| reason.clone())
    }
}
