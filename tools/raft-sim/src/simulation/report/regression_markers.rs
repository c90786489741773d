//! Markers (coverage counters) for states in which a seed once failed. tests/suites/seeds/cases.txt
//! pins a regression seed for each.

use raft_model::Index;
use raft_storage::FileWork;

use super::recorder;
use crate::simulation::Simulation;

pub(super) const MARKERS: &[&str] = &[
    "ends before its vote is durable",
    "may or may not have replaced entries",
    "has copies of two nodes on one machine",
    "drops heartbeats with a connection",
    "loses the end of a connection behind a cut",
    "has a founder that comes late",
    "is paused for long as leader",
    "hands over while the other disks stall too",
    "has a stalled snapshot transfer",
    "asks a successor too late",
    "tells a client that its session has ended",
    "has an applicant that knows no address",
    "has transfers while an applicant waits",
    "can't take over because of a long job",
    "needs an entry from the disk of a leader that replays",
    "refuses a put of etcd for lack of space",
    "has moved and missed a change of members",
    "has committed only the founding entry",
    "is a member that can't be called",
    "receives chunks beyond its limit for entries",
    "has a disk error before it is a member",
    "ends for good while members change",
    "admits a node in doubt whose directory is gone",
    "loses a member after the operators have stopped",
    "admits a member and joins in one iteration",
];

impl Simulation {
    /// Records the markers for states that no fault or check encounters by itself.
    pub(crate) fn mark_regression_states(&self) {
        for (host_id, host) in self.hosts.iter().enumerate() {
            let Some(raft) = host.raft() else { continue };
            let (config_index, configuration) = raft.configuration();
            let info = self.ledgers.member(host_id).and_then(|member| configuration.member(member));
            let has_moved = info.is_some_and(|info| info.address != host.address());
            let is_behind = self.observed.iter().any(|other| other.config_index > config_index);
            if has_moved && is_behind {
                recorder::mark_regression("has moved and missed a change of members");
            }
            if raft.commit_index() == Index(1) {
                recorder::mark_regression("has committed only the founding entry");
            }
            if self.network.borrow().hosts[host_id].is_firewalled {
                recorder::mark_regression("is a member that can't be called");
            }
        }
    }

    /// Records a marker if a snapshot chunk is so large that the smallest window of four exceeds
    /// `MaxUnpersistedBytes`.
    pub(crate) fn mark_large_chunk(&self, work: &FileWork) {
        if let FileWork::StoreChunk { offset, bytes, .. } = work
            && *offset > 0
            && 4 * bytes.len() as u64 > self.scenario.max_unpersisted_bytes
        {
            recorder::mark_regression("receives chunks beyond its limit for entries");
        }
    }
}
