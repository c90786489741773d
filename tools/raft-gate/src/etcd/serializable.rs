//! Serves `serializable` reads. They are linearizable while the gate reaches a leader, and otherwise
//! become stale reads, which a node serves from its own state. That state must include all that the
//! gate has acknowledged or shown to any client.
//!
//! Neither a failed read nor one node's view shows that there is no leader: the leader may be busy,
//! and the node cut off. So a read becomes stale only if the gate's probe has failed, and none of the
//! nodes that it reaches knows a leader.

use std::time::Duration;

use raft_client::{AsyncClient, ClientError, ClientRequest};
use raft_commands::etcd::error::{EtcdError, NO_LEADER};
use raft_state::kv::UserQuery;
use raft_wire::Consistency;
use tokio::time::{Instant, sleep};

use super::api::CallContext;
use super::errors::RETRY_DELAY;
use super::messages::{RequestOp, TxnRequest};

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
            Some(error) if error != NO_LEADER || !self.is_leaderless().await => Err(error),
            _ => read(Consistency::Stale).await,
        }
    }

    /// Moves `client` to a node whose state includes all that the gate has served. The stale read
    /// itself can't do that, since a large response is streamed, and a denial has no index.
    pub(super) async fn find_recent_node(&self, client: &AsyncClient) -> Result<(), ClientError> {
        // This read needs no permission.
        let read =
            ClientRequest::known_users(&UserQuery { tokens: Vec::new() }, Consistency::Stale);
        client.execute_at_least(read, self.api.cluster.served_index.get()).await.map(drop)
    }

    /// Returns once there is no leader, and the call has waited long enough for an election.
    async fn wait_for_outage(&self) {
        sleep(self.election_wait()).await;
        while !self.is_leaderless().await {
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

    /// Whether the gate reaches nodes, but none that knows a leader.
    async fn is_leaderless(&self) -> bool {
        if !self.api.cluster.health.is_leaderless() {
            return false;
        }
        // The latest probe may predate an election.
        let status = self.node_status(&self.api.upstreams.gate_user.stale_client).await;
        status.is_ok_and(|status| status.leader.is_none())
    }
}
