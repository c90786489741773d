//! What the directory of one survivor says after a majority was lost for good.

use raft_model::{Configuration, Index, Lineage, LogId, LogTime, Provenance, SnapshotId, TermRun};

use super::inspect::{Inspection, Meta};
use super::recover::{LogFound, read_log};
use super::start::cluster_of;
use super::{Disk, SnapshotFault, SnapshotHead, StorageError, TornTail};

/// Everything that the plan for a new epoch needs to know about one directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survey {
    /// Identity, term and vote.
    pub meta: Meta,
    /// Whether the node can vote, and for which logs.
    pub provenance: Provenance,
    pub lineage: Lineage,
    /// The id before the first entry of the log.
    pub base: LogId,
    /// The terms of the entries after `base`, in order.
    pub runs: Vec<TermRun>,
    /// The last entry; `base` if there are none.
    pub last: LogId,
    pub last_time: LogTime,
    /// The configuration in force, and the index of the entry that holds it; `None` if the node
    /// is part of no cluster.
    pub configuration: Option<(Index, Configuration)>,
    /// The snapshots, the newest first, each of them read and verified.
    pub snapshots: Vec<SnapshotId>,
    /// An unfinished block at the end of the log, left by a crash. Nothing in it was acknowledged.
    pub torn: Option<TornTail>,
    /// What a crash has interrupted. Only a start can then decide what counts.
    pub cut_short: Option<&'static str>,
}

impl<D: Disk> Inspection<D> {
    /// Reads every byte of a directory that no process uses. Damage is an error.
    pub fn survey(&self) -> Result<Survey, StorageError> {
        if self.is_live() {
            return Err(StorageError::InUse { path: self.layout.root.clone() });
        }
        let meta = self.meta()?;
        let record = self.record()?;
        let log = read_log(&self.disk, &self.layout, self.access(), &record)?;
        if let Some(damage) = &log.damage {
            return Err(damage.clone().into());
        }
        let snapshots = self.verified_snapshots(&meta, &log)?;
        let newest = snapshots.first();
        let last_time = match newest {
            Some((_, head)) if log.map.last() == head.last => head.time,
            _ => self.time_of(log.map.last().index)?,
        };
        let mut provenance = super::lineage::provenance(&self.disk, &self.layout, &record);
        provenance.retain_log(log.map.last());
        Ok(Survey {
            base: log.map.base(),
            runs: log.map.runs().to_vec(),
            last: log.map.last(),
            last_time,
            configuration: in_force(&log, newest.map(|(_, head)| head)),
            cut_short: cut_short(&meta, &log, newest.map(|(_, head)| head)),
            snapshots: snapshots.into_iter().map(|(id, _)| id).collect(),
            torn: log.torn,
            meta,
            lineage: provenance.lineage(log.map.last()),
            provenance,
        })
    }

    fn verified_snapshots(
        &self,
        meta: &Meta,
        log: &LogFound,
    ) -> Result<Vec<(SnapshotId, SnapshotHead)>, StorageError> {
        let mut found = Vec::new();
        for stored in self.snapshots()? {
            let fault = |fault| StorageError::from(self.snapshot_damage(stored.last, fault));
            let (id, head) = stored.about.map_err(fault)?;
            if !head.is_of(cluster_of(log).or(meta.identity.cluster)) {
                let what = "it is a snapshot of another cluster".to_owned();
                return Err(fault(SnapshotFault::Damaged { offset: 0, what }));
            }
            let file = super::snapshot::open(&self.disk, &self.layout, id.last, self.access())?;
            file.map_err(fault)?.read(&mut |_| Ok(()))?.map_err(fault)?;
            found.push((id, head));
        }
        Ok(found)
    }

    fn time_of(&self, index: Index) -> Result<LogTime, StorageError> {
        let mut time = LogTime(0);
        self.entries(index, index, &mut |entry| {
            time = entry.header.time;
            false
        })?;
        Ok(time)
    }
}

/// The latest configuration that counts, from the log or from the newest snapshot.
fn in_force(log: &LogFound, newest: Option<&SnapshotHead>) -> Option<(Index, Configuration)> {
    let of_snapshot = newest.map(|head| &head.configuration);
    let of_log = log.configurations.last();
    of_snapshot.into_iter().chain(of_log).max_by_key(|(index, _)| *index).cloned()
}

fn cut_short(meta: &Meta, log: &LogFound, newest: Option<&SnapshotHead>) -> Option<&'static str> {
    if cluster_of(log) != meta.identity.cluster {
        return Some("its bootstrap, or its change to another epoch");
    }
    if newest.is_some_and(|head| !log.map.holds(head.last)) {
        return Some("the installation of a snapshot from another node");
    }
    None
}
