//! Summarizes a surviving node's directory, as input for recovery from a permanent loss of quorum.

use raft_model::{Configuration, Index, Lineage, LogId, LogTime, Provenance, SnapshotId, TermRun};

use crate::inspect::{DirectoryMetadata, Inspector};
use crate::metadata::lineage::{durable_commit, load_provenance};
use crate::startup::log_cluster;
use crate::startup::log_recovery::{ScannedLog, read_log};
use crate::{Disk, SnapshotFileError, SnapshotHeader, StorageError, TornTail};

/// Everything that the plan for a new epoch needs to know about one directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectorySummary {
    /// The directory's metadata: identity, term and vote.
    pub meta: DirectoryMetadata,
    /// The state with which the node detects that its data was rolled back to an older copy. It
    /// determines whether the node can vote, and for which logs.
    pub provenance: Provenance,
    /// The log's recent terms.
    pub lineage: Lineage,
    /// The id before the first entry of the log.
    pub base: LogId,
    /// The terms of the entries after `base`, in order.
    pub runs: Vec<TermRun>,
    /// The last entry; `base` if there are none.
    pub last: LogId,
    /// The timestamp of the last entry.
    pub last_time: LogTime,
    /// The effective configuration and the index of its entry, or `None` if the node isn't part of
    /// a cluster.
    pub configuration: Option<(Index, Configuration)>,
    /// The fully verified snapshots, newest first.
    pub snapshots: Vec<SnapshotId>,
    /// A torn block at the end of the log, left by a crash.
    pub torn: Option<TornTail>,
    /// The operation that a crash interrupted, if any. Only startup recovery can resolve it.
    #[doc(alias = "interrupted")]
    pub cut_short: Option<&'static str>,
}

impl<D: Disk> Inspector<D> {
    /// Fully reads and summarizes the directory, which must not be in use. Corruption is an error.
    pub fn summarize(&self) -> Result<DirectorySummary, StorageError> {
        if self.is_live() {
            return Err(StorageError::InUse { path: self.layout.root.clone() });
        }
        let metadata = self.metadata()?;
        let record = self.hard_state_record()?;
        let log = read_log(&self.disk, &self.layout, self.access_mode(), &record)?;
        if let Some(corruption) = &log.corruption {
            return Err(corruption.clone().into());
        }
        let snapshots = self.verified_snapshots(&metadata, &log)?;
        let newest_snapshot = snapshots.first();
        let last_time = match newest_snapshot {
            Some((_, header)) if log.map.last() == header.last => header.time,
            _ => self.entry_time(log.map.last().index)?,
        };
        let mut provenance = load_provenance(&self.disk, &self.layout, &record);
        let committed = durable_commit(&self.disk, &self.layout, &record);
        if committed > log.map.last() {
            provenance.record_lost_commit(committed);
        }
        provenance.prune_to_log(log.map.last());
        Ok(DirectorySummary {
            base: log.map.base(),
            runs: log.map.runs().to_vec(),
            last: log.map.last(),
            last_time,
            configuration: effective_configuration(&log, newest_snapshot.map(|(_, header)| header)),
            cut_short: interrupted_operation(
                &metadata,
                &log,
                newest_snapshot.map(|(_, header)| header),
            ),
            snapshots: snapshots.into_iter().map(|(id, _)| id).collect(),
            torn: log.torn_tail,
            meta: metadata,
            lineage: provenance.lineage(log.map.last()),
            provenance,
        })
    }

    fn verified_snapshots(
        &self,
        metadata: &DirectoryMetadata,
        log: &ScannedLog,
    ) -> Result<Vec<(SnapshotId, SnapshotHeader)>, StorageError> {
        let mut verified = Vec::new();
        for stored in self.snapshots()? {
            let to_error = |error| StorageError::from(self.snapshot_corruption(stored.last, error));
            let (id, header) = stored.metadata.map_err(to_error)?;
            if !header.belongs_to(log_cluster(log).or(metadata.identity.cluster)) {
                let reason = "it is a snapshot of another cluster".to_owned();
                return Err(to_error(SnapshotFileError::Damaged { offset: 0, what: reason }));
            }
            let file =
                crate::snapshot::open(&self.disk, &self.layout, id.last, self.access_mode())?;
            // Read the whole file only to verify it.
            file.map_err(to_error)?.read(&mut |_| Ok(()))?.map_err(to_error)?;
            verified.push((id, header));
        }
        Ok(verified)
    }

    fn entry_time(&self, index: Index) -> Result<LogTime, StorageError> {
        let mut time = LogTime(0);
        self.for_each_entry(index, index, &mut |entry| {
            time = entry.header.time;
            false
        })?;
        Ok(time)
    }
}

/// The latest configuration in the log or in the newest snapshot.
fn effective_configuration(
    log: &ScannedLog,
    newest_snapshot: Option<&SnapshotHeader>,
) -> Option<(Index, Configuration)> {
    let from_snapshot = newest_snapshot.map(|header| &header.configuration);
    let from_log = log.configurations.last();
    from_snapshot.into_iter().chain(from_log).max_by_key(|(index, _)| *index).cloned()
}

fn interrupted_operation(
    metadata: &DirectoryMetadata,
    log: &ScannedLog,
    newest_snapshot: Option<&SnapshotHeader>,
) -> Option<&'static str> {
    if log_cluster(log) != metadata.identity.cluster {
        return Some("its bootstrap, or its change to another epoch");
    }
    if newest_snapshot.is_some_and(|header| !log.map.contains(header.last)) {
        return Some("the installation of a snapshot from another node");
    }
    None
}
