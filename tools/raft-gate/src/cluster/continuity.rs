//! Tells the operator if the nodes no longer have the data that the gate has served.
//!
//! The thread that probes the leader with linearizable reads passes each result to [`Continuity`]. That logs
//! `cluster_emptied` if the log has become shorter, and `cluster_replaced` if only another cluster answers.

use log::error;
use raft_client::{Failure, Reason};
use raft_model::Index;
use raft_wire::HelloRefusal;

const REPLACED: &str = "no node of this gate's cluster answers, and nodes of another cluster do; \
                        the gate refuses all requests. Check the addresses, and that the nodes \
                        haven't come back with empty directories. If the cluster was restored or \
                        begun anew on purpose, restart the gate";

const EMPTIED: &str = "the cluster has a shorter log than before: its nodes have come back with \
                       older or empty directories, and clients now use that state. Check that \
                       their volumes are mounted, or restore a backup";

/// What the gate's regular linearizable reads have shown.
#[derive(Default)]
pub(super) struct Continuity {
    /// The index of the latest read. It never falls unless the cluster has lost data.
    read_index: Index,
    /// Whether `cluster_replaced` was logged since the cluster last answered.
    is_replaced: bool,
}

impl Continuity {
    /// Notes that a probe was answered at this read index.
    pub(super) fn answered(&mut self, read_index: Index) {
        if read_index < self.read_index {
            let before = self.read_index.0;
            error!(index = read_index.0, before, detail = EMPTIED; "cluster_emptied");
        }
        *self = Continuity { read_index, is_replaced: false };
    }

    /// Notes that a probe has failed. `Reason::Door` is the refusal of a handshake.
    pub(super) fn failed(&mut self, failure: &Failure) {
        // A request fails with this reason only if no node at all has accepted the gate's handshake.
        if let Failure::Refused(refused) = failure
            && let Reason::Door { code: HelloRefusal::WRONG_CLUSTER, text } = &refused.reason
            && !self.is_replaced
        {
            error!(reason = text, detail = REPLACED; "cluster_replaced");
            self.is_replaced = true;
        }
    }
}
