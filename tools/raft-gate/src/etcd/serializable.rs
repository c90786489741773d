//! Serves `serializable` reads. They are linearizable while the gate reaches a leader, and otherwise
//! become stale reads, which any node serves from its own state.
//!
//! A slow read doesn't show that there is no leader. So a read becomes stale only if a search for
//! the leader has failed, and a node confirms that it still knows none.

use std::time::Duration;

use raft_commands::etcd::error::{EtcdError, NO_LEADER};
use raft_wire::Consistency;
use tokio::time::{Instant, sleep};

use super::api::CallContext;
use super::errors::RETRY_DELAY;
use super::messages::{RequestOp, TxnRequest};
use crate::cluster::HealthError;

/// Whether all operations of a transaction are serializable ranges. Unlike in etcd, there must be
/// at least one, since the client hasn't accepted stale data otherwise.
pub(super) fn is_serializable(txn: &TxnRequest) -> bool {
    let is_serializable_range = |operation: &RequestOp| {
        matches!(operation, RequestOp {
            request_range: Some(range),
            request_put: None,
            request_delete_range: None,
            request_txn: None,
        } if range.serializable)
    };
    txn.operations().next().is_some() && txn.operations().all(is_serializable_range)
}

impl CallContext {
    /// Calls `read` for a linearizable read, and again for a stale one if there is no leader.
    pub(super) async fn read_serializable<T, F: Future<Output = Result<T, EtcdError>>>(
        &self,
        read: impl Fn(Consistency) -> F,
    ) -> Result<T, EtcdError> {
        if self.requires_leader {
            return read(Consistency::Linearizable).await;
        }
        let error = tokio::select! {
            biased;
            result = read(Consistency::Linearizable) => match result {
                Err(error) => Some(error),
                response => return response,
            },
            () = self.wait_for_outage() => None,
        };
        match error {
            Some(error) if !self.is_caused_by_outage(&error).await => Err(error),
            _ => read(Consistency::Stale).await,
        }
    }

    /// Returns once there is no leader, and the call has waited long enough for an election.
    async fn wait_for_outage(&self) {
        sleep(self.election_wait()).await;
        loop {
            let has_probe_failed = matches!(
                self.api.cluster.health.last_error(),
                Some(HealthError::NoLeader | HealthError::NoResponse(_))
            );
            if has_probe_failed && self.is_node_leaderless().await {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// How long a read waits for a new leader, so that an ordinary election causes no stale reads.
    /// Half of the client's time remains for the stale read.
    fn election_wait(&self) -> Duration {
        let is_write = false;
        if self.api.cluster.health.is_isolated(is_write) {
            return Duration::ZERO;
        }
        let timeout = self.api.upstreams.gate_user.client.options().timeout;
        let half_of_remaining = |deadline: Instant| deadline.duration_since(Instant::now()) / 2;
        self.deadline.map_or(timeout, |deadline| half_of_remaining(deadline).min(timeout))
    }

    /// Whether a linearizable read has failed for lack of a leader, and a stale one may succeed.
    async fn is_caused_by_outage(&self, error: &EtcdError) -> bool {
        // A gate without any node fails at once, so that the client tries another one.
        let has_no_node = matches!(
            self.api.cluster.health.last_error(),
            Some(HealthError::NodesUnreachable | HealthError::LookupFailed(_))
        );
        *error == NO_LEADER && !has_no_node && self.is_node_leaderless().await
    }

    /// Whether a node reports that it knows no leader. The latest probe may predate an election.
    async fn is_node_leaderless(&self) -> bool {
        let status = self.node_status(&self.api.upstreams.gate_user.stale_client).await;
        status.is_ok_and(|status| status.leader.is_none())
    }
}
