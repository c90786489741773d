//! The check between two nodes that are in no cluster yet.

use raft_model::SnapshotId;
use raft_wire::{HelloRefusal, Party};

use super::{Handshake, Rejection, reject};

impl Handshake {
    /// Checks that both nodes want to form the same cluster.
    pub(super) fn check_plan(&self, party: &Party) -> Result<(), Rejection> {
        if party.nodes_hash != self.me.nodes_hash {
            let text = match self.me.joins {
                true => format!(
                    "node {} is itself waiting to be added to a cluster (--join), and knows of none",
                    self.me.member.id
                ),
                false => "the cluster hasn't formed, and the raft.ini files of the two nodes list \
                     different nodes, addresses or roles: they must agree on all nodes that form it"
                    .to_owned(),
            };
            return Err(reject(HelloRefusal::WRONG_NODES, text));
        }
        if party.restores == self.me.restores {
            return Ok(());
        }
        let show = |restores: Option<SnapshotId>| match restores {
            Some(id) => format!("restores the snapshot up to {id}, hash {:032x}", id.hash),
            None => "restores none".to_owned(),
        };
        let text = format!(
            "the cluster hasn't formed: node {} {}, and the other node {}. Start all nodes with \
             --restore and the same file, or all without it",
            self.me.member.id,
            show(self.me.restores),
            show(party.restores)
        );
        Err(reject(HelloRefusal::WRONG_SNAPSHOT, text))
    }
}
