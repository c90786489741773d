//! Tracks processes that claim a member's node id without being that member, so that
//! `raft-ctl health` can report them.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_model::events::{HealthCode, LogEvent};
use raft_model::{NodeId, Time};
use raft_wire::HealthReason;

/// How long a conflict is reported. A rejected process may exit immediately and restart only after
/// a delay.
const CONFLICT_TTL: Duration = Duration::from_secs(30);

/// How long a conflict with a node of another cluster is reported. Such a node keeps running and
/// dials at least every 2 s.
const OTHER_CLUSTER_TTL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IdConflictKind {
    /// The process runs on a copy of the member's directory, or on an earlier directory, while the
    /// member still responds.
    CopiedDirectory,
    /// The process has no data, and the member still responds.
    EmptyDirectory,
    /// The process belongs to a cluster with a different bootstrap entry.
    OtherCluster,
}

/// The latest conflict over each member's node id, with its expiry time.
#[derive(Debug, Default)]
pub(crate) struct IdConflicts {
    by_node: BTreeMap<NodeId, (HealthReason, Time)>,
}

impl IdConflicts {
    /// Records a conflict with the process at `location`. Returns the event and the detail to log
    /// if the conflict is new.
    pub(crate) fn record(
        &mut self,
        now: Time,
        node: NodeId,
        kind: IdConflictKind,
        location: &str,
    ) -> Option<(LogEvent, String)> {
        let duplicate_process = |directory| {
            let message = format!(
                "a second process claims to be node {node}, {location}, with {directory}. The \
                 member still answers, and stays: stop the second one"
            );
            (LogEvent::SecondClaimant, HealthCode::SecondClaimant, message, CONFLICT_TTL)
        };
        let (event, code, message, ttl) = match kind {
            IdConflictKind::CopiedDirectory => duplicate_process("a copy of its directory"),
            IdConflictKind::EmptyDirectory => duplicate_process("an empty directory"),
            IdConflictKind::OtherCluster => {
                let message = format!(
                    "node {node} of another cluster with this name runs {location}. Delete \
                     nothing: check on all hosts that the volumes are mounted and that the host \
                     names resolve correctly"
                );
                (LogEvent::OtherCluster, HealthCode::OtherCluster, message, OTHER_CLUSTER_TTL)
            }
        };
        let reason = HealthReason::new(code, Some(node), message.clone());
        self.by_node.retain(|_, (_, expires_at)| now < *expires_at);
        let previous = self.by_node.insert(node, (reason, now + ttl));
        previous.is_none().then_some((event, message))
    }

    pub(crate) fn health_reasons(&self, now: Time) -> impl Iterator<Item = HealthReason> {
        let active = self.by_node.values().filter(move |(_, expires_at)| now < *expires_at);
        active.map(|(reason, _)| reason.clone())
    }
}
