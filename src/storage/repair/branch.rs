//! Keeps a repair on the branch of the damaged log. Entries of another branch would be spliced into it, or replace
//! the only copy of acknowledged writes.

use raft_model::Lineage;

use super::{Holder, Repair};
use crate::hard_state::HardStateFile;
use crate::{Disk, Judgement, StorageError, lineage};

/// The branch of another node's log.
#[derive(Clone, Debug, Default)]
pub struct PeerLineage {
    pub lineage: Lineage,
    /// Whether that node leads a quorum.
    pub is_serving_leader: bool,
}

impl<D: Disk> Repair<D> {
    /// Returns the lineage of `holder`, or the reason why its entries must not be used.
    pub fn check_branch(&self, holder: &mut impl Holder) -> Result<Lineage, String> {
        let theirs = holder.branch()?.lineage;
        match self.lineage().fork_from(&theirs) {
            None => Ok(theirs),
            Some(first) => Err(format!(
                "its log differs from the damaged one from entry {first} on; a start of the damaged \
                 node sets that log aside if only the other side has a leader"
            )),
        }
    }

    /// Has the next start quarantine the log if most holders, and all leaders, are on other branches. Returns whether
    /// it will.
    pub fn yield_if_forked(&self, holders: &mut [impl Holder]) -> Result<bool, StorageError> {
        let own = self.lineage();
        let branches = holders.iter_mut().filter_map(|holder| holder.branch().ok());
        let (own_side, others): (Vec<_>, Vec<_>) =
            branches.partition(|branch| own.fork_from(&branch.lineage).is_none());
        if own_side.len() >= others.len() || own_side.iter().any(|branch| branch.is_serving_leader)
        {
            return Ok(false);
        }
        let leader = others.iter().find(|branch| branch.is_serving_leader);
        let Some(first) = leader.and_then(|leader| own.fork_from(&leader.lineage)) else {
            return Ok(false);
        };
        let mut hard_state = HardStateFile::open(&self.disk, &self.layout, &self.record)?;
        hard_state.save(|record| record.judgement = Some(Judgement::Forked(first)))?;
        Ok(true)
    }

    /// Durably records the terms of a leader's log, before any of it is copied.
    pub(super) fn record_terms(&mut self, leader: &Lineage) -> Result<(), StorageError> {
        let mut provenance = lineage::provenance(&self.disk, &self.layout, &self.record.record);
        if provenance.record_terms(leader) {
            let mut hard_state = HardStateFile::open(&self.disk, &self.layout, &self.record)?;
            hard_state.save(|record| record.provenance = provenance)?;
            self.record.record = hard_state.record().clone();
            self.record.outdated = None;
        }
        Ok(())
    }

    fn lineage(&self) -> Lineage {
        let provenance = lineage::provenance(&self.disk, &self.layout, &self.record.record);
        provenance.lineage(provenance.last_known().max(self.map.last()))
    }
}
