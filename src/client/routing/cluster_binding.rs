//! Binds a client to one cluster. Addresses get reassigned and DNS records can be stale, so an
//! endpoint may lead to a node of a different cluster.

use std::sync::{Arc, OnceLock};

use raft_model::{BootstrapEntry, ClusterId};
use raft_wire::ReplyBody;

use super::routes::RouteTable;

/// The cluster that a client is bound to: the configured one, or else the first that served the
/// client. Clones share the binding. The cluster id is sent in the handshake, which nodes of other
/// clusters then reject.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterBinding {
    id: Arc<OnceLock<ClusterId>>,
    /// The hash of the cluster's first log entry. It is needed because two clusters may have the
    /// same `ClusterId`.
    history_hash: Arc<OnceLock<u128>>,
    /// The known routes to the cluster's nodes.
    pub(crate) routes: RouteTable,
}

impl ClusterBinding {
    pub(crate) fn new(cluster: ClusterId) -> ClusterBinding {
        ClusterBinding { id: Arc::new(cluster.into()), ..ClusterBinding::default() }
    }

    /// Whether one binding is a clone of the other.
    pub(crate) fn is_same(&self, other: &ClusterBinding) -> bool {
        Arc::ptr_eq(&self.id, &other.id)
    }

    pub(crate) fn id(&self) -> Option<ClusterId> {
        self.id.get().copied()
    }

    pub(crate) fn history_hash(&self) -> Option<u128> {
        self.history_hash.get().copied()
    }

    /// Sets the history hash, unless it is already set.
    pub(crate) fn bind_history_hash(&self, history_hash: Option<u128>) {
        if let Some(history_hash) = history_hash {
            self.history_hash.get_or_init(|| history_hash);
        }
    }

    /// Binds the client to `cluster` if it is still unbound and `reply` proves that the cluster is
    /// permanent.
    pub(crate) fn bind_on_reply(
        &self,
        cluster: ClusterId,
        history_hash: Option<u128>,
        reply: &ReplyBody,
    ) {
        // Until a cluster has committed an entry, its nodes may abandon it for a competing cluster.
        let has_committed = match reply {
            ReplyBody::Done { .. } => true,
            ReplyBody::Answer { read_index: index, .. }
            | ReplyBody::Events { through: index, .. } => *index > BootstrapEntry::ID.index,
            _ => false,
        };
        if has_committed && *self.id.get_or_init(|| cluster) == cluster {
            self.bind_history_hash(history_hash);
        }
    }
}
