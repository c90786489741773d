//! The cluster that a client stays with. Addresses move, and names in DNS can be stale, so an endpoint may
//! lead to a node of another cluster.

use std::sync::{Arc, OnceLock};

use raft_model::{BootstrapEntry, ClusterId};
use raft_wire::ReplyBody;

use super::routes::RouteTable;

/// The id of a client's cluster: the configured one, or that of the first cluster that has served it.
/// Clones share it. Nodes of other clusters refuse a hello that names it.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterBinding {
    id: Arc<OnceLock<ClusterId>>,
    /// The hash of its history, since two clusters may have one `ClusterId`.
    history: Arc<OnceLock<u128>>,
    /// The ways to the cluster's nodes.
    pub(super) routes: RouteTable,
}

impl ClusterBinding {
    pub(super) fn new(cluster: ClusterId) -> ClusterBinding {
        ClusterBinding { id: Arc::new(cluster.into()), ..ClusterBinding::default() }
    }

    pub(super) fn id(&self) -> Option<ClusterId> {
        self.id.get().copied()
    }

    pub(super) fn history(&self) -> Option<u128> {
        self.history.get().copied()
    }

    /// Makes this history the client's own, if it has none yet.
    pub(super) fn bind_history(&self, history: Option<u128>) {
        if let Some(history) = history {
            self.history.get_or_init(|| history);
        }
    }

    /// Makes this cluster the client's own, if it has none yet and the reply shows that the cluster
    /// will last.
    pub(super) fn bind_on_reply(
        &self,
        cluster: ClusterId,
        history: Option<u128>,
        reply: &ReplyBody,
    ) {
        // Until a cluster has committed something, its nodes may give it up for a competing one.
        let has_committed = match reply {
            ReplyBody::Done { .. } => true,
            ReplyBody::Answer { read_index: index, .. }
            | ReplyBody::Events { through: index, .. } => *index > BootstrapEntry::ID.index,
            _ => false,
        };
        if has_committed && *self.id.get_or_init(|| cluster) == cluster {
            self.bind_history(history);
        }
    }
}
