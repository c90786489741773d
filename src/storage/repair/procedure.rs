//! Drives the repair of a corrupt log: fetches the missing entries from other nodes, or falls back
//! to a full resync from the leader.
//!
//! In `LogRepair`, `map` describes the log as repaired so far, and `writer` writes the replacement
//! segment once entries have been fetched. In a nested `Result`, the outer error is a local storage
//! failure, and the inner one is the reason why the other node can't help.

use bytes::Bytes;
use raft_model::{Batch, Index, LogId, SnapshotId, Term};

use super::{LogRepair, MissingEntries, PeerLineage, RepairNeed, RepairReport, Resync};
use crate::startup::remove_temp_files_in;
use crate::{Disk, StorageError};

/// How many times in a row to retry a request for entries that aren't on the leader's disk yet.
const MAX_EMPTY_RESPONSES: u32 = 1000;

/// Another node of the same cluster and epoch, which is queried after the local node has stopped.
/// Errors are messages for the operator.
pub trait LogProvider {
    /// The name of the node, for messages.
    fn name(&self) -> String;

    /// Fetches the entries after the first of `prev_candidates` that the node has, together with
    /// the node's state at the same moment. If `until` is given, the node returns entries only if
    /// it has that entry, and none beyond it.
    #[doc(alias = "fetch_log")]
    fn log(&mut self, prev_candidates: &[LogId], until: Option<LogId>)
    -> Result<RemoteLog, String>;

    /// Fetches the lineage of the node's log, which shows whether that log has forked from the
    /// local one. It is empty if the node can't provide one.
    fn fetch_lineage(&mut self) -> Result<PeerLineage, String> {
        Ok(PeerLineage::default())
    }

    /// Fetches the id of the node's newest snapshot, if it has one.
    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String>;

    /// Fetches the chunk of a snapshot file that starts at `offset`.
    #[doc(alias = "fetch_chunk")]
    fn piece(&mut self, snapshot: SnapshotId, offset: u64) -> Result<Bytes, String>;

    /// Waits a moment, so that the node's disk can finish a write.
    fn wait(&mut self);
}

impl LogProvider for Box<dyn LogProvider> {
    fn name(&self) -> String {
        (**self).name()
    }

    fn log(&mut self, prev: &[LogId], until: Option<LogId>) -> Result<RemoteLog, String> {
        (**self).log(prev, until)
    }

    fn fetch_lineage(&mut self) -> Result<PeerLineage, String> {
        (**self).fetch_lineage()
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String> {
        (**self).newest_snapshot()
    }

    fn piece(&mut self, snapshot: SnapshotId, offset: u64) -> Result<Bytes, String> {
        (**self).piece(snapshot, offset)
    }

    fn wait(&mut self) {
        (**self).wait();
    }
}

/// The state of another node, and a part of its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemoteLog {
    pub term: Term,
    /// Whether the node is the leader of `term`.
    #[doc(alias = "is_leader")]
    pub leads: bool,
    pub last: LogId,
    /// The entry that precedes `entries`. `None` if the node has none of the candidates, or lacks
    /// the `until` entry.
    #[doc(alias = "prev")]
    pub behind: Option<LogId>,
    /// Consecutive entries: as many as are on the node's disk and fit in one response.
    pub entries: Bytes,
}

/// The outcome of one attempt at a repair.
#[derive(Debug)]
pub enum RepairOutcome<D: Disk> {
    /// This corruption is repaired. Read the directory again, because there may be more.
    Done(RepairReport),
    /// The repair is pending, because no node can help at the moment. `None` means that the partial
    /// repair was discarded, and the directory must be diagnosed again.
    #[doc(alias = "Pending")]
    Waits(Option<Box<LogRepair<D>>>),
}

impl<D: Disk> LogRepair<D> {
    /// Attempts the repair with data from `sources`. For each source that can't help, the reason is
    /// appended to `failures`.
    pub fn attempt<P: LogProvider>(
        mut self,
        sources: &mut [P],
        failures: &mut Vec<String>,
    ) -> Result<RepairOutcome<D>, StorageError> {
        // Remove temporary files left by an earlier attempt or by the node itself. A partially
        // fetched snapshot may occupy all free space.
        remove_temp_files_in(&self.disk, &self.layout.snapshots)?;
        if self.writer.is_none() {
            remove_temp_files_in(&self.disk, &self.layout.log)?;
        }
        loop {
            match self.next_need() {
                RepairNeed::Nothing => return self.finish().map(RepairOutcome::Done),
                RepairNeed::Entries(_) if self.fetch_missing(sources, failures)? => {}
                RepairNeed::Entries(_) | RepairNeed::Everything => break,
            }
        }
        let Some(leader) = self.find_leader(sources, failures) else {
            return Ok(RepairOutcome::Waits(Some(Box::new(self))));
        };
        let name = leader.name();
        match self.resync_from(leader)? {
            Ok(report) => Ok(RepairOutcome::Done(report)),
            Err(reason) => {
                failures.push(format!("{name}: {reason}"));
                Ok(RepairOutcome::Waits(None))
            }
        }
    }

    /// Fetches the lost entries from any nodes that hold them, and returns whether the gap was
    /// filled. A node can continue where another one has stopped: all nodes that hold the last lost
    /// entry have the same entries before it.
    fn fetch_missing<P: LogProvider>(
        &mut self,
        sources: &mut [P],
        failures: &mut Vec<String>,
    ) -> Result<bool, StorageError> {
        for source in sources {
            match self.fetch_missing_from(source)? {
                Ok(()) => return Ok(true),
                Err(reason) => failures.push(format!("{}: {reason}", source.name())),
            }
        }
        Ok(false)
    }

    fn fetch_missing_from<P: LogProvider>(
        &mut self,
        source: &mut P,
    ) -> Result<Result<(), String>, StorageError> {
        let RepairNeed::Entries(mut missing) = self.next_need() else { return Ok(Ok(())) };
        if let Err(reason) = self.check_lineage(source) {
            return Ok(Err(reason));
        }
        while self.map.last() != missing.until {
            let result = match fetch_batch(source, &missing) {
                Ok((prev, batch)) => {
                    // `behind` lists the candidate predecessors of the missing range.
                    missing.behind = vec![batch.last()];
                    self.append_fetched(prev, &batch)?
                }
                Err(reason) => Err(reason),
            };
            if result.is_err() {
                return Ok(result);
            }
        }
        Ok(Ok(()))
    }

    /// Checks that the remote node's log contains everything that the local node has ever
    /// acknowledged.
    ///
    /// # Errors
    ///
    /// Returns the reason if that can't be guaranteed.
    pub fn check_leader(&self, remote: &RemoteLog) -> Result<(), String> {
        let (term, local_term) = (remote.term, self.term());
        if !remote.leads {
            Err("isn't the leader".to_owned())
        } else if term < local_term {
            Err(format!(
                "leads in term {term}, but the damaged node has already reached term \
                 {local_term}: `raft-ctl transfer-leader` raises the term by one each time"
            ))
        } else {
            Ok(())
        }
    }

    /// Finds a leader whose term is at least the local term.
    fn find_leader<'a, P: LogProvider>(
        &self,
        sources: &'a mut [P],
        failures: &mut Vec<String>,
    ) -> Option<&'a mut P> {
        for source in sources {
            // Without candidates, the request returns only the node's state.
            let remote = self.check_lineage(source).and_then(|_| source.log(&[], None));
            match remote.and_then(|remote| self.check_leader(&remote)) {
                Ok(()) => return Some(source),
                Err(reason) => failures.push(format!("{}: {reason}", source.name())),
            }
        }
        None
    }

    /// Replaces the whole log with the leader's.
    fn resync_from<P: LogProvider>(
        mut self,
        leader: &mut P,
    ) -> Result<Result<RepairReport, String>, StorageError> {
        if self.writer.take().is_some() {
            remove_temp_files_in(&self.disk, &self.layout.log)?;
        }
        let mut candidates = self.valid_snapshots()?;
        candidates.push(LogId::ORIGIN);
        let response = leader.log(&candidates, None);
        let remote = match response.and_then(|remote| self.check_leader(&remote).map(|()| remote)) {
            Ok(remote) => remote,
            Err(reason) => return Ok(Err(reason)),
        };
        // Fetch the lineage after the log, so that it includes the leader's term.
        match self.check_lineage(leader) {
            Ok(lineage) => {
                self.copy_if_unverified(&lineage)?;
                self.record_terms(&lineage)?;
            }
            Err(reason) => return Ok(Err(reason)),
        }
        let base = match remote.behind {
            Some(base) => base,
            // The leader's log starts after every local snapshot.
            None => match leader.newest_snapshot() {
                Ok(Some(id)) => {
                    if let Err(reason) =
                        self.store_snapshot(id, &mut |offset| leader.piece(id, offset))?
                    {
                        return Ok(Err(reason));
                    }
                    id.last
                }
                Ok(None) => return Ok(Err("has no snapshot".to_owned())),
                Err(reason) => return Ok(Err(reason)),
            },
        };
        let mut resync = self.start_resync(base, remote.term)?;
        match copy_log(&mut resync, leader, remote.last.index)? {
            Ok(()) => resync.finish().map(Ok),
            Err(reason) => Ok(Err(reason)),
        }
    }
}

/// Fetches the next batch of missing entries and its predecessor. Fails unless `source` has the
/// entire missing range.
fn fetch_batch<P: LogProvider>(
    source: &mut P,
    missing: &MissingEntries,
) -> Result<(LogId, Batch), String> {
    let remote = source.log(&missing.behind, Some(missing.until))?;
    let prev = remote.behind.filter(|prev| missing.behind.contains(prev));
    let prev = prev.ok_or_else(|| format!("doesn't hold entry {}", missing.until))?;
    if remote.entries.is_empty() {
        return Err("doesn't return the entries that it holds".to_owned());
    }
    let batch = Batch::parse(remote.entries).map_err(|error| error.to_string())?;
    Ok((prev, batch))
}

/// Copies the leader's log at least up to `until`, its last index when it was first queried. That
/// node must remain leader in the same term until the copy is complete.
fn copy_log<D: Disk, P: LogProvider>(
    resync: &mut Resync<D>,
    leader: &mut P,
    until: Index,
) -> Result<Result<(), String>, StorageError> {
    let mut empty_responses = 0;
    while resync.last().index < until {
        let remote = match leader.log(&[resync.last()], None) {
            Ok(remote) if remote.leads && remote.term == resync.term() => remote,
            Ok(_) => return Ok(Err("is no longer the leader".to_owned())),
            Err(reason) => return Ok(Err(reason)),
        };
        if remote.behind.is_none() {
            return Ok(Err(format!("no longer has the entries after {}", resync.last())));
        }
        if remote.entries.is_empty() {
            empty_responses += 1;
            if empty_responses > MAX_EMPTY_RESPONSES {
                return Ok(Err("its disk makes no progress".to_owned()));
            }
            leader.wait();
            continue;
        }
        empty_responses = 0;
        let result = match Batch::parse(remote.entries) {
            Ok(batch) => resync.push(&batch)?,
            Err(error) => Err(error.to_string()),
        };
        if let Err(reason) = result {
            return Ok(Err(reason));
        }
    }
    Ok(Ok(()))
}
