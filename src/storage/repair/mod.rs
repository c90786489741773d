//! Repairs a corrupt log from its intact parts and from the logs of other nodes.
//!
//! A repair writes a new segment and atomically renames it over the corrupt one. A crash at any
//! point therefore leaves the directory either unchanged or repaired.
//!
//! A segment is a sequence of *blocks*. Each block holds entries and the id of the entry before
//! them, and replaces any existing entries after that id. So the block after a corrupt region (a
//! *gap*) identifies the last lost entry. By the Log Matching property, any node that has this
//! entry also has the other lost ones. If the last lost entry is unknown, or no node has it, the
//! entire log is copied from a leader: see [`Resync`].
//!
//! Call `diagnose`, then alternate `next_need` and `append_fetched` until nothing is missing, and
//! then call `finish`.

mod backup;
mod fork;
mod procedure;
mod resync;
mod salvage;
mod segment_writer;

use std::path::Path;

pub use fork::PeerLineage;
pub use procedure::{LogProvider, RemoteLog, RepairOutcome};
use raft_model::{Batch, ClusterId, Configuration, Epoch, Index, LogId, Member, Term, TermRun};
pub use resync::Resync;
use salvage::{SalvagedSegment, SegmentPart};
use segment_writer::SegmentWriter;

use super::directory::layout::DirectoryLayout;
use super::log::block::BlockHeader;
use super::log::map::{BlockLocation, LogMap};
use super::log::segment::{SegmentHeader, derive_salt};
use super::metadata::hard_state::{self, LoadedHardState};
use super::metadata::identity;
use super::snapshot::{self, SnapshotPreload};
use super::startup::log_recovery::{ScannedLog, read_log};
use super::startup::{
    check_owner, check_snapshot_coverage, lock_directory, log_cluster, sync_all_files,
};
use super::{AccessMode, Corruption, Disk, DiskFile, OpenOptions, SnapshotSink, StorageError};

/// The maximum number of entries that a request offers as starting points for the response.
const MAX_PREV_CANDIDATES: usize = 64;

/// A repair in progress. It holds the lock on the directory with the corrupt log.
#[derive(Debug)]
pub struct LogRepair<D: Disk> {
    disk: D,
    layout: DirectoryLayout,
    _lock: D::Lock,
    /// The random seed for the salt of new segments.
    seed: u64,
    hard_state: LoadedHardState,
    corruption: Corruption,
    /// The configurations before the corruption.
    configurations: Vec<(Index, Configuration)>,
    /// The repaired log, as far as it has been reconstructed.
    map: LogMap,
    /// The intact blocks and the gaps of the corrupt segment. `None` if the entire log must be
    /// copied.
    salvaged: Option<SalvagedSegment>,
    /// Blocks of the new segment that aren't written yet.
    pending_blocks: Vec<PendingBlock>,
    /// The writer for the new segment, created once entries have been fetched.
    writer: Option<SegmentWriter<D>>,
    fetched_entries: u64,
    sink_factory: SinkFactory,
}

/// Creates sinks for checking whether a snapshot can be loaded.
struct SinkFactory(Box<dyn Fn() -> Box<dyn SnapshotSink>>);

impl std::fmt::Debug for SinkFactory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SinkFactory")
    }
}

/// What [`LogRepair::diagnose`] found in a directory that startup rejected as corrupt.
#[derive(Debug)]
pub enum Diagnosis<D: Disk> {
    /// The log is intact: there is no corruption, or it has been repaired.
    #[doc(alias = "Intact")]
    Whole,
    /// The corruption can be repaired.
    #[doc(alias = "Repairable")]
    Damaged(Box<LogRepair<D>>),
    /// The corruption can't be repaired from other nodes.
    BeyondRepair,
}

/// What a repair still needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepairNeed {
    /// Nothing. Call [`LogRepair::finish`].
    Nothing,
    /// A range of entries from another node.
    Entries(MissingEntries),
    /// A leader's entire log, because the end of the local log is unknown or nothing is left to
    /// continue from. See [`LogRepair::start_resync`].
    Everything,
}

/// A range of lost entries. A node that has the last of them and one of the candidate predecessors
/// has all entries in between.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingEntries {
    /// The candidate predecessors: intact local entries that may directly precede the lost range,
    /// newest first.
    #[doc(alias = "prev_candidates")]
    pub behind: Vec<LogId>,
    /// The last lost entry.
    pub until: LogId,
}

/// The result of a completed repair.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairReport {
    /// The file name of the new segment.
    pub segment: String,
    /// The file name of the corrupt segment's backup, if that segment existed.
    #[doc(alias = "backup")]
    pub kept: Option<String>,
    /// The number of entries that came from other nodes.
    pub fetched: u64,
}

/// A block of the new segment that needs nothing from other nodes.
#[derive(Debug)]
enum PendingBlock {
    /// An intact block of the old segment.
    Salvaged(BlockHeader),
    /// An empty block that truncates the log after this entry. It stands in for a lost block that
    /// overwrote later entries, and whose own entries aren't needed.
    Truncate(LogId),
}

impl<D: Disk> LogRepair<D> {
    /// Locks the directory at `path`, which startup rejected as corrupt, and determines whether it
    /// can be repaired. Modifies nothing.
    ///
    /// The hard state records the node's own term and vote. If it is lost or older than the log, no
    /// other node can replace it.
    pub fn diagnose(
        disk: D,
        path: &Path,
        options: &OpenOptions,
        make_sink: impl Fn() -> Box<dyn SnapshotSink> + 'static,
    ) -> Result<Diagnosis<D>, StorageError> {
        let layout = DirectoryLayout::new(path);
        // Without an identity file, this may not be a data directory at all.
        if identity::read(&disk, &layout, AccessMode::Read)?.is_none() {
            return Ok(Diagnosis::BeyondRepair);
        }
        let lock = lock_directory(&disk, &layout)?;
        sync_all_files(&disk, &layout)?;
        // Read again, now under the lock and bypassing the page cache.
        let Some(identity_file) = identity::read(&disk, &layout, AccessMode::ReadDirect)? else {
            return Ok(Diagnosis::BeyondRepair);
        };
        let hard_state = hard_state::read(&disk, &layout, AccessMode::ReadDirect)?;
        check_owner(&layout, &identity_file.identity, &hard_state.record.identity)?;
        let is_same_node = identity_file.identity.node == options.node;
        let cluster = hard_state.record.identity.cluster;
        if !is_same_node || cluster.is_none() || identity_file.identity.cluster != cluster {
            return Ok(Diagnosis::BeyondRepair);
        }
        let log = read_log(&disk, &layout, AccessMode::ReadDirect, &hard_state.record)?;
        let (corruption, salvaged) = match (log.corruption.clone(), &log.lost_segment) {
            (Some(corruption), Some(lost_segment)) => {
                let result = salvage::salvage_segment(
                    &disk,
                    &layout,
                    &hard_state.record,
                    &log.map,
                    lost_segment,
                )?;
                let Ok(salvaged) = result else { return Ok(Diagnosis::BeyondRepair) };
                (corruption, salvaged)
            }
            (Some(_), None) => return Ok(Diagnosis::BeyondRepair),
            (None, _) => match find_snapshot_loss(&disk, &layout, &log, &make_sink)? {
                Some(corruption) => (corruption, None),
                None => return Ok(Diagnosis::Whole),
            },
        };
        Ok(Diagnosis::Damaged(Box::new(LogRepair {
            disk,
            layout,
            _lock: lock,
            seed: options.seed,
            hard_state,
            corruption,
            configurations: log.configurations,
            map: log.map,
            salvaged,
            pending_blocks: Vec::new(),
            writer: None,
            fetched_entries: 0,
            sink_factory: SinkFactory(Box::new(make_sink)),
        })))
    }

    #[must_use]
    pub fn corruption(&self) -> &Corruption {
        &self.corruption
    }

    /// The node that the directory belongs to.
    #[must_use]
    pub fn member(&self) -> Member {
        let identity = self.hard_state.record.identity;
        Member { id: identity.node, incarnation: identity.incarnation }
    }

    #[must_use]
    pub fn cluster(&self) -> (ClusterId, Epoch) {
        self.hard_state.record.identity.cluster.expect("only a node in a cluster is repaired")
    }

    /// The node's term. All its votes and acknowledgements are from this term or earlier ones.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard_state.record.hard_state.term
    }

    /// The latest configuration before the corruption.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        self.configurations.last().map(|(_, configuration)| configuration)
    }

    /// Advances over the intact parts of the segment, and returns what the repair needs next.
    #[must_use]
    pub fn next_need(&mut self) -> RepairNeed {
        let Some(salvaged) = &mut self.salvaged else { return RepairNeed::Everything };
        while let Some(part) = salvaged.parts.front() {
            match part {
                SegmentPart::Block(location) => {
                    // Blocks before `indexed_end` are already in the map.
                    if location.header.offset >= salvaged.indexed_end
                        && !self.map.add_block(location)
                    {
                        return RepairNeed::Everything;
                    }
                    self.pending_blocks.push(PendingBlock::Salvaged(location.header));
                }
                SegmentPart::GapUntil(id) if self.map.last() == *id => {}
                SegmentPart::GapUntil(id) if self.map.contains(*id) => {
                    let id = *id;
                    self.pending_blocks.push(PendingBlock::Truncate(id));
                    assert!(
                        self.map.add_block(&placeholder_block(id, id, Vec::new())),
                        "the log contains {id}"
                    );
                }
                SegmentPart::GapUntil(id) => {
                    return RepairNeed::Entries(MissingEntries {
                        behind: prev_candidates(&self.map, *id),
                        until: *id,
                    });
                }
            }
            salvaged.parts.pop_front();
        }
        if salvaged.is_tail_lost { RepairNeed::Everything } else { RepairNeed::Nothing }
    }

    /// Writes the next batch of missing entries, which follows the entry `prev`.
    ///
    /// # Errors
    ///
    /// Returns the inner error, without changing anything, if these aren't the missing entries.
    pub fn append_fetched(
        &mut self,
        prev: LogId,
        batch: &Batch,
    ) -> Result<Result<(), String>, StorageError> {
        let runs = match self.check_fetched(prev, batch) {
            Ok(runs) => runs,
            Err(reason) => return Ok(Err(reason)),
        };
        let block = placeholder_block(prev, batch.last(), runs);
        assert!(self.map.add_block(&block), "the log contains {prev}");
        let count = u32::try_from(batch.len()).expect("a batch is smaller than 4 GiB");
        self.flush_pending()?.append_block(prev, count, &batch.bytes())?;
        self.fetched_entries += u64::from(count);
        Ok(Ok(()))
    }

    /// Checks that `batch` holds missing entries that follow `prev`, and returns their term runs.
    fn check_fetched(&mut self, prev: LogId, batch: &Batch) -> Result<Vec<TermRun>, String> {
        let RepairNeed::Entries(missing) = self.next_need() else {
            return Err("no entries are missing".to_owned());
        };
        if !self.map.contains(prev) {
            return Err(format!("the log doesn't hold {prev}"));
        }
        let mut last = prev;
        let mut runs: Vec<TermRun> = Vec::new();
        for id in batch.iter().map(|entry| entry.id()) {
            if id.index != last.index + 1 || id.term < last.term {
                return Err(format!("entry {id} can't follow {last}"));
            }
            if runs.last().is_none_or(|run| run.term != id.term) {
                runs.push(TermRun { term: id.term, first: id.index });
            }
            last = id;
        }
        let last_missing = missing.until;
        if last != last_missing
            && (last.index >= last_missing.index || last.term > last_missing.term)
        {
            return Err(format!(
                "the fetched entries end at {last}, but the missing entries end at {last_missing}"
            ));
        }
        Ok(runs)
    }

    /// Writes the pending blocks, so that fetched entries can be written after them instead of
    /// being buffered in memory.
    fn flush_pending(&mut self) -> Result<&mut SegmentWriter<D>, StorageError> {
        let LogRepair { disk, layout, hard_state, seed, salvaged, pending_blocks, writer, .. } =
            self;
        let salvaged = salvaged.as_ref().expect("a partial repair has a salvaged segment");
        let writer = match writer {
            Some(writer) => writer,
            None => {
                let ordinal = salvaged.header.ordinal;
                let salt = derive_salt(*seed, hard_state.record.boot.0, ordinal);
                writer.insert(SegmentWriter::create(
                    disk,
                    layout,
                    SegmentHeader { salt, ..salvaged.header },
                )?)
            }
        };
        let old_path = salvaged.name.as_ref().map(|name| layout.log.join(name));
        for block in pending_blocks.drain(..) {
            match block {
                PendingBlock::Salvaged(block) => {
                    let path = old_path.as_ref().expect("the old segment has these blocks");
                    writer.append_block(
                        block.prev,
                        block.entry_count,
                        &read_entries(disk, path, &block)?,
                    )?;
                }
                PendingBlock::Truncate(id) => writer.append_block(id, 0, &[])?,
            }
        }
        Ok(writer)
    }

    /// Durably replaces the corrupt segment, and keeps a backup of it.
    ///
    /// # Panics
    ///
    /// Panics if entries are still missing.
    pub fn finish(mut self) -> Result<RepairReport, StorageError> {
        assert_eq!(
            self.next_need(),
            RepairNeed::Nothing,
            "can't finish a repair while entries are missing"
        );
        self.flush_pending()?;
        let LogRepair { disk, layout, hard_state, map, salvaged, writer, fetched_entries, .. } =
            self;
        let salvaged = salvaged.expect("a partial repair has a salvaged segment");
        let mut writer = writer.expect("flushing creates the writer");
        // The hard state records that the log is durable up to `floor`, so the new segment must
        // reach that offset.
        let (header, floor) = (salvaged.header, hard_state.record.floor);
        let floor_offset = if floor.ordinal == header.ordinal { floor.offset } else { 0 };
        writer.pad_to(map.last(), floor_offset)?;
        let verified = writer.finish(map.last())?;
        let backup_name =
            salvaged.name.as_ref().map(|name| backup::back_up_segment(&disk, &layout, name));
        let backup_name = backup_name.transpose()?;
        verified.publish(&layout)?;
        Ok(RepairReport {
            segment: header.file_name(),
            kept: backup_name,
            fetched: fetched_entries,
        })
    }
}

/// Returns the corruption if the log is intact but no usable snapshot covers the entries before it.
fn find_snapshot_loss<D: Disk>(
    disk: &D,
    layout: &DirectoryLayout,
    log: &ScannedLog,
    mut make_sink: &dyn Fn() -> Box<dyn SnapshotSink>,
) -> Result<Option<Corruption>, StorageError> {
    let snapshots = snapshot::list(disk, layout, AccessMode::ReadDirect)?;
    let cluster = log_cluster(log);
    let preload = SnapshotPreload::start(disk, layout, &snapshots, &mut make_sink)?;
    let selection =
        snapshot::select(disk, layout, &snapshots, preload, cluster, &log.map, &mut make_sink);
    let result = selection.and_then(|selection| check_snapshot_coverage(layout, &selection, log));
    match result {
        Ok(()) => Ok(None),
        Err(StorageError::Corrupt(corruption)) => Ok(Some(*corruption)),
        Err(error) => Err(error),
    }
}

/// Reads the entries of an intact block.
fn read_entries<D: Disk>(
    disk: &D,
    path: &Path,
    block: &BlockHeader,
) -> Result<Vec<u8>, StorageError> {
    let file = disk.open(path, AccessMode::Read).map_err(StorageError::disk("open", path))?;
    let mut entries = vec![0; block.entry_bytes as usize];
    file.read_at(block.entries_offset(), &mut entries).map_err(StorageError::disk("read", path))?;
    Ok(entries)
}

/// A block without a file position. During a repair, the map only needs the entry ids.
fn placeholder_block(prev: LogId, last: LogId, runs: Vec<TermRun>) -> BlockLocation {
    let header =
        BlockHeader { offset: 0, prev, entry_count: 0, entry_bytes: 0, watermark: 0, digest: None };
    BlockLocation { header, last, runs, extents: Vec::new() }
}

/// The local entries that may directly precede a lost range ending at `last_missing`, newest first:
/// the last entry before `last_missing`, and then the last entry of each earlier term.
fn prev_candidates(map: &LogMap, last_missing: LogId) -> Vec<LogId> {
    let latest = map.last().index.min(last_missing.index.previous());
    let term_ends = map.runs().iter().rev().map(|run| run.first.previous());
    let term_ends = term_ends.filter(|index| *index < latest);
    let indexes = std::iter::once(latest)
        .chain(term_ends)
        .take(MAX_PREV_CANDIDATES)
        .chain([map.base().index]);
    let mut candidates: Vec<LogId> = indexes.filter_map(|index| map.id_at(index)).collect();
    candidates.dedup();
    candidates
}
