//! The handshake check between two nodes that aren't in a cluster yet.

use raft_model::SnapshotId;
use raft_wire::{HelloRejection, PeerInfo};

use super::{HandshakeError, Handshaker, reject};

impl Handshaker {
    /// Checks that both nodes intend to bootstrap the same cluster.
    pub(super) fn check_bootstrap_plan(&self, peer: &PeerInfo) -> Result<(), HandshakeError> {
        if peer.nodes_hash != self.local_node.nodes_hash {
            let message = if self.local_node.join_only {
                format!(
                    "node {} is itself waiting to be added to a cluster (--join), and knows of none",
                    self.local_node.member.id
                )
            } else {
                "the cluster hasn't formed, and the raft.ini files of the two nodes list \
                 different nodes, addresses or roles: they must agree on all nodes that form it"
                    .to_owned()
            };
            return Err(reject(HelloRejection::WRONG_NODES, message));
        }
        if peer.restores == self.local_node.restore_snapshot {
            return Ok(());
        }
        let describe_restore = |snapshot: Option<SnapshotId>| match snapshot {
            Some(id) => format!("restores the snapshot up to {id}, hash {:032x}", id.hash),
            None => "restores none".to_owned(),
        };
        let message = format!(
            "the cluster hasn't formed: node {} {}, and the other node {}. Start all nodes with \
             --restore and the same file, or all without it",
            self.local_node.member.id,
            describe_restore(self.local_node.restore_snapshot),
            describe_restore(peer.restores)
        );
        Err(reject(HelloRejection::WRONG_SNAPSHOT, message))
    }
}
