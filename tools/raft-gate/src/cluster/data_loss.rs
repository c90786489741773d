//! Alerts the operator if the nodes no longer have the data that the gate has served.
//!
//! The prober thread passes the result of each linearizable read to [`DataLossDetector`]. The
//! detector logs `cluster_emptied` if the Raft log has become shorter, and `cluster_replaced` if
//! only a different cluster responds.

use raft_client::ClientError;
use raft_model::Index;
use raft_wire::HelloRejection;

const CLUSTER_REPLACED_DETAIL: &str = "no node of this gate's cluster responds, but nodes of \
                                       another cluster do; the gate rejects all requests. Check \
                                       the addresses, and that the nodes haven't come back with \
                                       empty directories. If the cluster was restored or \
                                       recreated on purpose, restart the gate";

const CLUSTER_EMPTIED_DETAIL: &str = "the cluster has a shorter log than before: its nodes have \
                                      come back with older or empty directories, and clients now \
                                      use that state. Check that their volumes are mounted, or \
                                      restore a backup";

/// Tracks the results of the gate's periodic linearizable reads.
#[derive(Default)]
pub(super) struct DataLossDetector {
    /// The index of the latest read. It never decreases unless the cluster has lost data.
    last_read_index: Index,
    /// Whether `cluster_replaced` was logged since the cluster last responded.
    is_replaced: bool,
}

impl DataLossDetector {
    /// Records that a probe succeeded at this read index.
    pub(super) fn on_probe_success(&mut self, last_read_index: Index) {
        if last_read_index < self.last_read_index {
            let before = self.last_read_index.0;
            gate_event!(ClusterEmptied; index = last_read_index.0, before,
                detail = CLUSTER_EMPTIED_DETAIL);
        }
        *self = DataLossDetector { last_read_index, is_replaced: false };
    }

    /// Records a failed probe.
    pub(super) fn on_probe_error(&mut self, error: &ClientError) {
        if let Some((HelloRejection::WRONG_CLUSTER, text)) = error.handshake_rejection()
            && !self.is_replaced
        {
            gate_event!(ClusterReplaced; reason = text, detail = CLUSTER_REPLACED_DETAIL);
            self.is_replaced = true;
        }
    }
}
