//! Requests to the storage threads, and the reports that they return. The *log thread* writes
//! entries and the hard state, and the *lineage thread* the commit index. The *file thread* does
//! the other file work, such as reads, snapshots and compaction.

use std::any::Any;

use bytes::Bytes;
use raft_model::{
    Batch, Boot, BootstrapEntry, HardState, Index, Lineage, LogId, LogTime, Provenance, SnapshotId,
    Term, WriteSeq,
};

use crate::{
    DiskSpace, FileCheck, QuarantineReason, SnapshotFileError, SnapshotHeader, SnapshotSink,
    SnapshotSource, StorageError,
};

/// Work for [`LogWriter::perform`](crate::LogWriter::perform).
#[derive(Clone, Debug)]
pub enum LogWork {
    /// Persist the hard state, and then one block of entries.
    Write {
        /// The sequence number with which completion is reported.
        seq: WriteSeq,
        /// Term and vote, if they changed.
        hard_state: Option<HardState>,
        /// The entry that precedes the new entries. Existing entries after it are replaced.
        prev: LogId,
        /// The entries after `prev`, consecutive across all batches. If there are none and `prev`
        /// is the last entry, only the hard state is written.
        batches: Vec<Batch>,
    },
    /// Append a mark, an empty block that records that the log is durable so far. Sent when the log
    /// has been idle for a while.
    Mark,
    /// Discard the log and restart it after `base`. A durable snapshot holds the state up to
    /// `base`, and the current log doesn't contain that entry.
    Reset {
        /// The sequence number with which completion is reported.
        seq: WriteSeq,
        /// Term and vote, if they changed. They are durable even if there is no space for the rest.
        hard_state: Option<HardState>,
        /// The last entry of the snapshot.
        base: LogId,
    },
    /// Replace the bootstrap entry and remove all later entries, of which there may be at most one
    /// per term. Term and vote are preserved.
    Rebootstrap { bootstrap: BootstrapEntry },
    /// Sync everything and record a clean shutdown.
    Stop,
    /// Persist metadata for the next startup. It never fails with
    /// [`NoSpace`](crate::ErrorClass::NoSpace).
    SaveMetadata(MetadataUpdate),
}

/// An update to the metadata for the next startup. Most of it belongs to the rollback protocol,
/// which detects stale copies of a data directory (see docs/internals/rollback-protocol.md).
#[derive(Clone, Debug)]
pub enum MetadataUpdate {
    /// The rollback protocol's durable state.
    Provenance(Provenance),
    /// The next startup must quarantine data.
    Quarantine(QuarantineReason),
    /// A leader that may lack this committed entry is about to replace the log, so the log is copied
    /// to `set-aside/`.
    CopyLog(LogId),
    /// The cluster has gone on without this committed entry, which is noted in `set-aside/`.
    LostWrites(LogId),
    /// Start a new segment if the open one has this ordinal, and there is space.
    CloseSegment(u64),
    /// The node has raised its boot count above that of another copy of its directory.
    Boot(Boot),
    /// [`LogWork::Stop`] makes this durable.
    Shutdown(ShutdownRecord),
}

/// What a node knows when it closes its log.
#[derive(Clone, Copy, Debug)]
pub struct ShutdownRecord {
    /// The current term.
    pub term: Term,
    /// The last committed entry. If the disk is full, the log may not get that far.
    pub committed: LogId,
    /// A term, and a log time that its leader has reached.
    pub log_time: (Term, LogTime),
}

/// The result of [`LogWriter::perform`](crate::LogWriter::perform).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogReport {
    pub outcome: LogOutcome,
    /// The log growth in addition to the entries: headers, and padding between blocks.
    pub overhead_bytes: u64,
    /// The space left unused at the end of the previous segment, if the work caused a rotation.
    pub unused_bytes: u64,
    /// The disk space that the whole log takes now, with the unused ends of finished segments.
    pub occupied_bytes: u64,
    /// Whether [`FileWork::PrepareSpares`] has anything to do.
    pub needs_spares: bool,
}

/// The work that the log thread has completed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogOutcome {
    /// The write with this sequence number and all earlier writes are complete.
    Written {
        seq: WriteSeq,
        /// The length of its entries in bytes.
        bytes: u64,
        /// Whether it started a new segment.
        rotation: SegmentRotation,
    },
    /// The log now records how much of it is durable.
    Marked,
    /// A [`MetadataUpdate`] was saved.
    MetadataSaved,
    /// [`MetadataUpdate::CloseSegment`] has started a new segment.
    SegmentClosed,
    /// The bootstrap entry was replaced.
    Rebootstrapped,
    /// Everything is durable, and the hard state records a clean shutdown. The log thread can exit.
    Stopped,
}

/// Whether a write started a new segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SegmentRotation {
    /// The write fit in the open segment.
    None,
    /// The log rotated to a preallocated spare.
    WithSpare,
    /// No spare was ready, so the log thread had to allocate a segment, which is slow.
    WithoutSpare,
}

/// Work for [`LineageWriter::perform`](crate::LineageWriter::perform).
#[derive(Clone, Debug)]
pub struct LineageWork {
    /// The log's recent terms and commit index.
    pub lineage: Lineage,
    /// Whether the lineage must survive a power loss, and not only a crash of the process.
    pub needs_sync: bool,
}

/// The result of [`LineageWriter::perform`](crate::LineageWriter::perform).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LineageReport {
    /// The lineage is durable, if that was requested.
    Done,
    /// The file can't be written, for example because the disk is full. The caller should store the
    /// commit index with [`MetadataUpdate::Provenance`], which needs no space.
    NotDurable,
}

/// Work for [`FileWorker::perform`](crate::FileWorker::perform).
///
/// Each request is one short step. Long operations, such as building or loading a snapshot, take
/// many steps, so that urgent work can be interleaved. The worker builds and loads at most one
/// snapshot at a time.
#[derive(Debug)]
pub enum FileWork {
    /// Prepare one of the spare segments for the log thread.
    PrepareSpares,
    /// Read entries that were reported as written.
    ReadEntries {
        /// Chosen by the caller and echoed in the report.
        request_id: u64,
        first: Index,
        /// The last entry to read.
        last: Index,
        /// The size limit for the result. At least one entry is returned regardless.
        max_bytes: u64,
    },
    /// Start writing a snapshot, discarding any unfinished one.
    StartSnapshot { header: SnapshotHeader, source: Box<dyn SnapshotSource> },
    /// Continue writing the snapshot.
    ContinueSnapshot {
        /// The approximate number of bytes to write or verify.
        budget: u64,
    },
    /// Read a chunk of a snapshot.
    ReadChunk {
        /// Chosen by the caller and echoed in the report.
        request_id: u64,
        snapshot: SnapshotId,
        offset: u64,
        /// The size limit for the result, capped at
        /// [`MAX_CHUNK_BYTES`](raft_model::MAX_CHUNK_BYTES).
        max_bytes: usize,
    },
    /// Store a chunk of an incoming snapshot. Chunks received for a different snapshot are
    /// discarded, unless that snapshot is being loaded. An empty chunk only queries the transfer
    /// progress.
    StoreChunk {
        snapshot: SnapshotId,
        offset: u64,
        /// The chunk data. It is stored only if it directly follows the bytes received so far.
        bytes: Bytes,
    },
    /// Discard a partly received snapshot that isn't being loaded.
    DiscardReceived { snapshot: SnapshotId },
    /// Start verifying and loading the received snapshot.
    LoadReceived { snapshot: SnapshotId, sink: Box<dyn SnapshotSink> },
    /// Start loading a retained snapshot. Corruption in it is an error.
    LoadRetained { snapshot: SnapshotId, sink: Box<dyn SnapshotSink> },
    /// Continue loading.
    ContinueLoad {
        /// The approximate number of bytes to read.
        budget: u64,
    },
    /// Remove all snapshots that aren't in `keep`, oldest first. The list must include every
    /// snapshot that is being sent to a peer, and one that covers all entries before the start of
    /// the log.
    DropSnapshots {
        /// The snapshots to keep. Missing ones are ignored.
        keep: Vec<SnapshotId>,
    },
    /// Remove the segments that contain only entries up to `through`, subject to `retain_after`,
    /// and the segments that a [`LogWork::Reset`] or [`LogWork::Rebootstrap`] has made obsolete.
    Compact {
        /// The last entry that may be removed. Both of the two newest snapshots must cover it.
        through: Index,
        /// Entries above this index should be retained, for example for a lagging follower.
        retain_after: Index,
        /// `retain_after` is honoured only while the log fits in this many bytes.
        max_bytes: u64,
        /// Removed segments are kept for reuse up to this total size.
        reuse_bytes: u64,
    },
    /// Measure the available disk space. If it is short, remove a file that is kept for reuse.
    MeasureSpace,
    /// Look for files that were deleted, replaced or truncated, and write the small ones again.
    CheckFiles {
        /// Whether to read the small files from the device too.
        is_thorough: bool,
    },
    /// Read the next part of the log and the snapshots from the device, to find damage. [`FileWork::CheckFiles`]
    /// reports what it has found.
    Scrub {
        /// The approximate number of bytes to read.
        budget: u64,
    },
    /// Take the next step in removing the log up to and including its last damaged segment.
    DiscardDamagedLog {
        /// The last entry that may be removed. The newest snapshot must cover it.
        through: Index,
    },
    /// Write the outline of a sealed segment, so that startup can skip reading the segment.
    WriteOutline,
    /// Drop this value. It may be large, and freeing its memory takes time.
    Free(Box<dyn Any + Send>),
}

/// The result of [`FileWorker::perform`](crate::FileWorker::perform).
#[derive(Debug)]
pub enum FileReport {
    /// The spares are ready.
    SparesReady,
    /// The spares aren't ready yet. Submit the same work again.
    SparesPending,
    /// There is no space for a spare. The log continues in its existing segments.
    NoSpaceForSpare(StorageError),
    /// The entries, verified.
    Entries {
        request_id: u64,
        /// At least one entry, starting at the requested index.
        batch: Batch,
    },
    /// The log doesn't contain the first requested entry, or no longer does.
    EntriesUnavailable { request_id: u64 },
    /// The data can't be read or is corrupt. None of it may be used. If the node itself needs the
    /// data, the process must exit. Before that, it may do anything that doesn't read these files.
    ReadFailed { request_id: u64, error: StorageError },
    /// A part of the snapshot is written. It isn't finished yet.
    SnapshotPending {
        /// The length of the file so far.
        bytes: u64,
        /// The source, once it has been read completely. Dropping it may be slow.
        drained_source: Option<Box<dyn SnapshotSource>>,
    },
    /// There is no space for the snapshot. The unfinished file was removed.
    NoSpaceForSnapshot(StorageError),
    /// The unfinished file was deleted or damaged, so the snapshot must start over.
    SnapshotInterrupted(StorageError),
    /// The snapshot is durable, was read back and verified, and can be used from now on.
    SnapshotSaved { snapshot: SnapshotId },
    /// A chunk, verified.
    Chunk {
        request_id: u64,
        /// At least one byte, and no more than the rest of the chunk.
        bytes: Bytes,
    },
    /// The snapshot was removed, is corrupt, or ends before the chunk.
    ChunkUnavailable { request_id: u64 },
    /// The chunk was stored, or ignored because it doesn't follow what has been received.
    ChunkStored {
        snapshot: SnapshotId,
        /// The offset of the next missing byte. It may be lower after a crash.
        next_offset: u64,
    },
    /// There is no space for the chunk. Earlier chunks are kept.
    NoSpaceForChunk {
        snapshot: SnapshotId,
        /// The offset of the next missing byte.
        next_offset: u64,
        error: StorageError,
    },
    /// The partly received snapshot was removed.
    ReceivedDiscarded,
    /// A part of the snapshot is loaded.
    Loading {
        /// How much of its file has been read.
        bytes: u64,
    },
    /// The received snapshot was verified and loaded, is durable, and can be used from now on.
    ReceivedLoaded { snapshot: SnapshotId, header: SnapshotHeader, sink: Box<dyn SnapshotSink> },
    /// The retained snapshot was loaded.
    RetainedLoaded { header: SnapshotHeader, sink: Box<dyn SnapshotSink> },
    /// The received snapshot is unusable: it is corrupt, or the sink rejected it.
    ReceivedInvalid {
        snapshot: SnapshotId,
        reason: SnapshotFileError,
        /// The offset of the next missing byte; 0 if everything was discarded.
        next_offset: u64,
    },
    /// Snapshots were removed.
    SnapshotsDropped { snapshots: usize },
    /// Segments were removed.
    Compacted {
        segments: usize,
        /// Whether more segments can be removed now by submitting the same work again.
        has_more: bool,
        /// The log now starts after this entry.
        base: LogId,
        log_bytes: u64,
    },
    /// The available disk space. Measuring fails now and then, because the log thread renames files.
    Space(Result<DiskSpace, StorageError>),
    /// What is wrong with the files now.
    Checked(Box<FileCheck>),
    /// The scrub has read `bytes`. With `is_finished`, its next step begins another pass.
    Scrubbed { bytes: u64, is_finished: bool },
    /// An outline was written, if one was needed. With `has_more`, other segments may need one too.
    OutlineWritten { has_more: bool },
    /// The value was dropped.
    Freed,
}
