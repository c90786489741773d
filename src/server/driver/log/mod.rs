//! The Raft log as the driver sees it: an in-memory cache of the latest entries, and the work
//! queues of the disk threads. The *log thread* writes and syncs the log. The *file thread* does
//! slow work that must not delay a commit. The *lineage thread* stores the commit index.
//!
//! This module ensures durability: the Raft core is notified that a write is durable only after the
//! log thread has synced it. Each thread runs one task at a time, and the node exits if the disk
//! stalls.

mod archive;
mod entry_cache;
mod fetch;
mod file_checks;
mod file_queue;
mod group_commit;
mod lineage_queue;
mod log_queue;
mod monitor;
mod proposals;
mod read_queue;
mod replication;
mod reports;
mod step_size;
mod wall_clock;

use std::mem;

use raft_consensus::WriteRequest;
use raft_model::{Batch, Index, IndexRange, Time};
use raft_ops::metrics::Histogram;
use raft_storage::{MetadataUpdate, ShutdownRecord};
use raft_wire::StorageKind;

pub use self::archive::ArchiveMonitor;
pub(crate) use self::entry_cache::EntryCache;
use self::file_checks::{CheckQueue, FileDamage};
use self::file_queue::CompactionRequest;
pub(crate) use self::file_queue::{FileQueue, SnapshotOperation};
use self::group_commit::LogWrite;
use self::lineage_queue::LineageQueue;
use self::log_queue::LogQueue;
pub(crate) use self::log_queue::{STALL_TIMEOUT, WritePacing};
use self::monitor::DiskMonitor;
pub(crate) use self::monitor::{COMMIT_STALL_TIMEOUT, sync_problem};
pub(crate) use self::proposals::{Appender, Proposal};
pub(crate) use self::read_queue::{DiskRead, ReadRequester, ReadSource};
pub(crate) use self::replication::ReplicateRequest;
use self::replication::ReplicationBuffers;
pub(crate) use self::reports::FileResult;
pub(crate) use self::step_size::MAX_STEP_BYTES;
use self::wall_clock::ClockOffsetTracker;
use super::consensus::{DriverOutput, NodeMetadata, Outbox, RaftHandle, earliest};

#[derive(Debug)]
pub(crate) struct Log {
    cache: EntryCache,
    writes: LogQueue,
    files: FileQueue,
    lineage: LineageQueue,
    monitor: DiskMonitor,
    damage: FileDamage,
    replication: ReplicationBuffers,
    wall_clock: ClockOffsetTracker,
    archive: ArchiveMonitor,
    metrics: LogMetrics,
}

#[derive(Debug, Default)]
pub(crate) struct LogMetrics {
    disk_bytes: u64,
    pub(crate) segment_count: u32,
    pub(crate) write_count: u64,
    pub(crate) sync_latency: Histogram,
}

impl Log {
    pub(crate) fn new(metadata: &NodeMetadata, max_batch_bytes: u64, now: Time) -> Log {
        let mut files = FileQueue::default();
        if metadata.storage != StorageKind::Memory {
            files.checks = CheckQueue::start(now);
        }
        Log {
            cache: EntryCache::default(),
            writes: LogQueue::new(max_batch_bytes),
            files,
            lineage: LineageQueue::default(),
            monitor: DiskMonitor::new(metadata.election_timeout),
            damage: FileDamage::default(),
            replication: ReplicationBuffers::default(),
            wall_clock: ClockOffsetTracker::default(),
            archive: ArchiveMonitor::default(),
            metrics: LogMetrics {
                disk_bytes: metadata.log_bytes,
                segment_count: metadata.segment_count,
                ..LogMetrics::default()
            },
        }
    }

    pub(crate) const fn metrics(&self) -> &LogMetrics {
        &self.metrics
    }

    pub(crate) const fn disk_bytes(&self) -> u64 {
        self.metrics.disk_bytes
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_idle() && self.files.is_idle() && self.lineage.is_idle()
    }

    pub(crate) fn has_unwritten_metadata(&self) -> bool {
        self.writes.has_unwritten_metadata() || !self.lineage.is_idle()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let stop_at = self.damage.stop_delayed_until;
        earliest([self.writes.deadline(), self.files.deadline(), self.next_check_at(), stop_at])
    }
}

/// The entry cache.
impl Log {
    pub(crate) const fn cache(&self) -> &EntryCache {
        &self.cache
    }

    /// Turns the entries appended since the last call into a batch; see [`EntryCache::seal`].
    pub(crate) fn seal(&mut self) {
        self.cache.seal();
    }

    /// Replaces the entries after `last_kept` with the leader's entries.
    pub(crate) fn truncate_and_append(&mut self, last_kept: Index, batch: &Batch) {
        // The cache accounts only for the entries' own size, not for the rest of their message.
        let batch = if batch.is_slice() { batch.deep_copy() } else { batch.clone() };
        self.cache.truncate_and_append(last_kept, batch);
    }

    /// Drops the entries up to `index` from memory.
    pub(crate) fn release(&mut self, index: Index) {
        self.cache.release(index);
    }

    /// Drops all entries from memory, because the log is reset after a snapshot.
    pub(crate) fn release_all(&mut self, outbox: &mut Outbox) {
        outbox.defer_drop(Box::new(mem::take(&mut self.cache)));
    }
}

/// Work for the log thread.
impl Log {
    pub(crate) const fn writes(&self) -> &LogQueue {
        &self.writes
    }

    /// Adds a write to the next group commit.
    pub(crate) fn queue_write(&mut self, write: WriteRequest) {
        let WriteRequest { seq, hard_state, last_kept, range, reset } = write;
        let batches = range.map_or_else(Vec::new, |range| self.cache.slices(range).collect());
        let is_reset = reset.is_some();
        self.writes.push(LogWrite { seq, hard_state, prev: last_kept, is_reset, batches });
    }

    /// Queues data directory metadata for the log thread to persist for the next start.
    pub(crate) fn queue_metadata(&mut self, update: MetadataUpdate) {
        self.writes.queue_metadata(update);
    }

    /// The [sealed](Log::seal) entries after `index`. `None` unless all of them are in memory.
    pub(crate) fn cached_entries_after(
        &self,
        consensus: &RaftHandle,
        index: Index,
    ) -> Option<Vec<Batch>> {
        let range = IndexRange { first: index.next(), last: consensus.raft().last_log_id().index };
        if range.first > range.last {
            return Some(Vec::new());
        }
        self.cache().contains(range.first).then(|| self.cache().slices(range).collect())
    }

    /// Submits the next task to the log thread if it is idle. Returns whether a task was submitted.
    pub(crate) fn start_write(&mut self, consensus: &mut RaftHandle, pacing: WritePacing) -> bool {
        let may_close = consensus.is_closing_log() && self.damage.stop_delayed_until.is_none();
        if may_close && self.writes.is_running() {
            let raft = consensus.raft();
            self.writes.queue_metadata(MetadataUpdate::Shutdown(ShutdownRecord {
                term: raft.hard_state().term,
                committed: raft.log_id_at(raft.commit_index()).expect("the log has its commit"),
                log_time: raft.resumable_log_time(),
            }));
            self.writes.stop();
        }
        self.writes.pacing = pacing;
        let Some(work) = self.writes.next_work(consensus.now()) else { return false };
        self.monitor.on_log_work_started(consensus.now());
        consensus.push_output(DriverOutput::Log(work));
        true
    }
}

/// Work for the file thread.
impl Log {
    /// The file thread's queue, which other driver components also use.
    pub(crate) const fn files(&mut self) -> &mut FileQueue {
        &mut self.files
    }

    /// Whether segments or snapshots are about to be removed.
    pub(crate) fn is_freeing_space(&self) -> bool {
        self.files.is_freeing_space()
    }

    /// Removes the segments up to `through`. Segments after `retain_after` are kept for lagging
    /// members, up to `max_bytes`.
    pub(crate) fn compact(&mut self, through: Index, retain_after: Index, max_bytes: u64) {
        // The archiver counts as a lagging member. Followers also keep the entries it needs, since
        // they may soon become leader.
        let retain_after =
            self.archive.retain_after().map_or(retain_after, |last| retain_after.min(last));
        self.files.compact(CompactionRequest { through, retain_after, max_bytes });
    }

    /// Submits the next task to the file thread if it is idle. Returns whether a task was
    /// submitted.
    pub(crate) fn start_file_work(&mut self, outbox: &mut Outbox) -> bool {
        // Values that are slow to free are dropped on the file thread.
        while let Some(value) = outbox.pop_garbage() {
            self.files.defer_drop(value);
        }
        let Some(work) = self.files.next_work(outbox.now()) else { return false };
        outbox.push_output(DriverOutput::File(work));
        true
    }
}

/// Work for the lineage thread.
impl Log {
    pub(crate) const fn lineage(&mut self) -> &mut LineageQueue {
        &mut self.lineage
    }

    /// Submits the next task to the lineage thread if it is idle. Returns whether a task was
    /// submitted.
    pub(crate) fn start_lineage_work(&mut self, outbox: &mut Outbox) -> bool {
        let Some(work) = self.lineage.next_work(outbox.now()) else { return false };
        outbox.push_output(DriverOutput::Lineage(work));
        true
    }
}
