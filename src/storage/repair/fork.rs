//! Prevents a repair from using a node whose log has forked from the corrupt one (see
//! docs/internals/rollback-protocol.md). Entries from another branch would be spliced into the log, or would
//! replace the only copy of acknowledged writes.

use raft_model::Lineage;

use super::{LogProvider, LogRepair};
use crate::metadata::hard_state::HardStateFile;
use crate::metadata::lineage;
use crate::quarantine::log_copy::copy_log;
use crate::{Disk, QuarantineReason, StorageError};

/// The lineage of another node's log, which identifies its branch.
#[derive(Clone, Debug, Default)]
pub struct PeerLineage {
    pub lineage: Lineage,
    /// Whether that node is a leader with a quorum.
    pub is_serving_leader: bool,
}

impl<D: Disk> LogRepair<D> {
    /// Returns the lineage of `source`, or the reason why its entries must not be used.
    pub fn check_lineage(&self, source: &mut impl LogProvider) -> Result<Lineage, String> {
        let remote = source.fetch_lineage()?.lineage;
        match self.lineage().find_fork(&remote) {
            None => Ok(remote),
            Some(fork_index) => Err(format!(
                "its log differs from the damaged one from entry {fork_index} on; starting the \
                 damaged node quarantines its log if only the other branch has a leader"
            )),
        }
    }

    /// Schedules the log for quarantine at the next startup if most sources, and all leaders, are
    /// on other branches. Returns whether it did.
    pub fn quarantine_if_forked(
        &self,
        sources: &mut [impl LogProvider],
    ) -> Result<bool, StorageError> {
        let local = self.lineage();
        let peers = sources.iter_mut().filter_map(|source| source.fetch_lineage().ok());
        let (same_branch, forked): (Vec<_>, Vec<_>) =
            peers.partition(|peer| local.find_fork(&peer.lineage).is_none());
        if same_branch.len() >= forked.len()
            || same_branch.iter().any(|peer| peer.is_serving_leader)
        {
            return Ok(false);
        }
        let leader = forked.iter().find(|peer| peer.is_serving_leader);
        let Some(fork_index) = leader.and_then(|leader| local.find_fork(&leader.lineage)) else {
            return Ok(false);
        };
        let mut hard_state = HardStateFile::open(&self.disk, &self.layout, &self.hard_state)?;
        hard_state.update(|record| {
            record.pending_quarantine = Some(QuarantineReason::Forked(fork_index))
        })?;
        Ok(true)
    }

    /// Keeps a copy of the log if `leader`, whose log is about to replace it, may lack some of its
    /// committed entries.
    pub(super) fn copy_if_unverified(&self, leader: &Lineage) -> Result<(), StorageError> {
        let committed = self.lineage().committed();
        if leader.begins_after(committed) {
            copy_log(&self.disk, &self.layout, &self.hard_state.record, committed)?;
        }
        Ok(())
    }

    /// Durably records the terms of a leader's log, before any of it is copied.
    pub(super) fn record_terms(&mut self, leader: &Lineage) -> Result<(), StorageError> {
        let mut provenance =
            lineage::load_provenance(&self.disk, &self.layout, &self.hard_state.record);
        if provenance.record_terms(leader) {
            let mut hard_state = HardStateFile::open(&self.disk, &self.layout, &self.hard_state)?;
            hard_state.update(|record| record.provenance = provenance)?;
            self.hard_state.record = hard_state.record().clone();
            self.hard_state.outdated_copy = None;
        }
        Ok(())
    }

    fn lineage(&self) -> Lineage {
        let provenance =
            lineage::load_provenance(&self.disk, &self.layout, &self.hard_state.record);
        provenance.lineage(provenance.last_known_entry().max(self.map.last()))
    }
}
