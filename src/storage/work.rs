//! The requests to the log thread and the file thread, and their reports.

use std::any::Any;

use bytes::Bytes;
use raft_model::{
    Batch, Boot, BootstrapEntry, HardState, Index, Lineage, LogId, Provenance, SnapshotId, WriteSeq,
};

use super::{
    DiskSpace, QuarantineReason, SnapshotFileError, SnapshotHeader, SnapshotSink, SnapshotSource,
    StorageError,
};

/// Work for [`LogWriter::perform`](super::LogWriter::perform).
#[derive(Clone, Debug)]
pub enum LogWork {
    /// Make the following durable: the hard state first, then one block of entries.
    Write {
        /// The number under which completion is reported.
        seq: WriteSeq,
        /// Term and vote, if they changed.
        hard_state: Option<HardState>,
        /// The last entry that stays in the log. Later ones are replaced.
        prev: LogId,
        /// The entries after `keep`, consecutive across all batches. Without entries, and if `keep`
        /// is the last entry, only the hard state is written.
        batches: Vec<Batch>,
    },
    /// There was no write for a while: durably note that the log is durable so far.
    Mark,
    /// Begin the log anew after `base`. The state up to there comes from a durable snapshot, and
    /// this log doesn't hold that entry.
    Reset {
        /// The number under which completion is reported.
        seq: WriteSeq,
        /// Term and vote, if they changed. They are durable even if there is no space for the rest.
        hard_state: Option<HardState>,
        /// The last entry of the snapshot.
        base: LogId,
    },
    /// Replace the bootstrap entry, and remove everything after it, which is at most one entry of
    /// each term. Term and vote stay.
    Rebootstrap { bootstrap: BootstrapEntry },
    /// The node stops: durably note that everything is durable.
    Stop,
    /// Keep this for the next start. It never fails for lack of space.
    SaveMetadata(MetadataUpdate),
}

/// What a node has learned about its own directory.
#[derive(Clone, Debug)]
pub enum MetadataUpdate {
    /// Written without a sync.
    Lineage(Lineage),
    Provenance(Provenance),
    Quarantine(QuarantineReason),
    /// The node has raised its boot above that of a copy.
    Boot(Boot),
}

/// What [`LogWriter::perform`](super::LogWriter::perform) did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogReport {
    pub outcome: LogOutcome,
    /// How many bytes the log has grown by, apart from entries: heads, and gaps between blocks.
    pub overhead_bytes: u64,
    /// How many bytes at the end of the last segment stay unused, if the work has begun another one.
    pub unused_bytes: u64,
    /// How many spares are missing. Each takes one [`FileWork::CreateSpare`]. Spares that were asked
    /// for after earlier reports are counted until they are ready.
    pub spares_needed: usize,
}

/// The work that the log thread has completed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogOutcome {
    /// The write with this number, and all earlier ones.
    Written {
        seq: WriteSeq,
        /// The length of its entries in bytes.
        bytes: u64,
        /// Whether it began a new segment.
        rotation: SegmentRotation,
    },
    /// Nothing new, but the log now says how far it is durable.
    Marked,
    /// A [`MetadataUpdate`].
    MetadataSaved,
    /// The log with its new bootstrap entry.
    Rebootstrapped,
    /// Everything, and the hard state says so. The log thread has nothing more to do.
    Stopped,
}

/// Whether a write began a new segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SegmentRotation {
    /// No: the open segment had space.
    None,
    /// Yes, in a spare that was ready.
    WithSpare,
    /// Yes, but no spare was ready, so the log thread had to make one. That is slow.
    WithoutSpare,
}

/// Work for [`FileWorker::perform`](super::FileWorker::perform).
///
/// Each is one short step. Long work (building a snapshot, loading one) takes many steps, so that
/// urgent work can run between them. The worker builds and loads at most one snapshot at a time.
#[derive(Debug)]
pub enum FileWork {
    /// Make a spare segment for the log thread, or continue with the one that was begun.
    CreateSpare,
    /// Read entries that were reported as written.
    ReadEntries {
        /// The caller's number for this request.
        request_id: u64,
        first: Index,
        /// The last entry wanted.
        last: Index,
        /// Stop before the entries take more than this many bytes. At least one is returned.
        max_bytes: u64,
    },
    /// Begin to write a snapshot. An unfinished one is discarded.
    StartSnapshot { header: SnapshotHeader, source: Box<dyn SnapshotSource> },
    /// Continue writing the snapshot.
    ContinueSnapshot {
        /// About how many bytes to write or to read back.
        budget: u64,
    },
    /// Read a chunk of a snapshot.
    ReadChunk {
        /// The caller's number for this request.
        request_id: u64,
        snapshot: SnapshotId,
        offset: u64,
        /// How many bytes at most; never more than
        /// [`MAX_CHUNK_BYTES`](raft_model::MAX_CHUNK_BYTES).
        max_bytes: usize,
    },
    /// Store a chunk of a snapshot that is being received. If it belongs to another snapshot than
    /// the previous chunks, those are discarded, unless they are being loaded. An empty chunk only
    /// asks how much has been received.
    StoreChunk {
        snapshot: SnapshotId,
        offset: u64,
        /// The bytes. They are only stored if they follow what has been received.
        bytes: Bytes,
    },
    /// Discard a partly received snapshot that isn't being loaded.
    DiscardReceived { snapshot: SnapshotId },
    /// Begin to verify and load the snapshot that was received.
    LoadReceived { snapshot: SnapshotId, sink: Box<dyn SnapshotSink> },
    /// Begin to load a snapshot that is kept. Damage to it is an error.
    LoadRetained { snapshot: SnapshotId, sink: Box<dyn SnapshotSink> },
    /// Continue loading.
    ContinueLoad {
        /// About how many bytes to read.
        budget: u64,
    },
    /// Remove all snapshots except these, the oldest first. The list must contain those that are
    /// being sent to a peer, and one that covers all entries before the beginning of the log.
    DropSnapshots {
        /// The snapshots to keep. Missing ones are ignored.
        keep: Vec<SnapshotId>,
    },
    /// Remove the segments that contain only entries up to `through`, unless `wanted` keeps them,
    /// and those that a [`LogWork::Reset`] or [`LogWork::Rebootstrap`] has voided.
    Compact {
        /// The last entry that may be removed. Both of the two newest snapshots must cover it.
        through: Index,
        /// Entries above this one are still wanted, for example by a follower that lags.
        retain_after: Index,
        /// Wanted entries up to `through` stay only while the log takes at most this many bytes.
        max_bytes: u64,
    },
    /// Measure the space of the file system.
    MeasureSpace,
    /// Write the outline of a finished segment, so that a start needn't read it.
    WriteOutline,
    /// Drop this value. It may be large, and freeing its memory takes time.
    Free(Box<dyn Any + Send>),
}

/// What [`FileWorker::perform`](super::FileWorker::perform) did.
#[derive(Debug)]
pub enum FileReport {
    /// A spare is ready, or there were enough already.
    SpareReady,
    /// A spare was begun and isn't ready yet: give the same work again.
    SparePending,
    /// There is no space for a spare. The log continues in its existing segments.
    NoSpaceForSpare(StorageError),
    /// The entries, verified.
    Entries {
        request_id: u64,
        /// At least one entry, beginning with the first one asked for.
        batch: Batch,
    },
    /// The log doesn't hold the first entry, perhaps not any more.
    EntriesUnavailable { request_id: u64 },
    /// The data can't be read or is damaged. None of it may be used. If the node itself needs the
    /// data, the process must exit. Before that, it may do anything that doesn't read these files.
    ReadFailed { request_id: u64, error: StorageError },
    /// A part of the snapshot is written. It isn't finished yet.
    SnapshotPending {
        /// The length of its file so far.
        bytes: u64,
        /// The source, once it has been read completely. Freeing it may take long.
        drained_source: Option<Box<dyn SnapshotSource>>,
    },
    /// There is no space for the snapshot. The unfinished file was removed.
    NoSpaceForSnapshot(StorageError),
    /// The snapshot is durable, was read back and verified, and can be used from now on.
    SnapshotSaved { snapshot: SnapshotId },
    /// A chunk, verified.
    Chunk {
        request_id: u64,
        /// At least one byte, and no more than the rest of the chunk.
        bytes: Bytes,
    },
    /// The snapshot was removed, is damaged, or ends before the chunk.
    ChunkUnavailable { request_id: u64 },
    /// The chunk was stored, or ignored because it doesn't follow what has been received.
    ChunkStored {
        snapshot: SnapshotId,
        /// The offset of the next missing byte. It may be lower after a crash.
        next_offset: u64,
    },
    /// There is no space for a chunk. The previous ones stay.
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
    /// The kept snapshot was loaded.
    RetainedLoaded { header: SnapshotHeader, sink: Box<dyn SnapshotSink> },
    /// The received snapshot is damaged, or the sink refused it. It can't be used.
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
        /// Whether more can be removed right away: give the same work again.
        has_more: bool,
        /// The log now begins after this entry.
        base: LogId,
        log_bytes: u64,
    },
    /// The space of the file system. `None` if it couldn't be measured, for example because the log
    /// thread has renamed a file meanwhile.
    Space(Option<DiskSpace>),
    /// A segment was outlined, if one needed that. There may be `more`.
    OutlineWritten { has_more: bool },
    /// The value was dropped.
    Freed,
}
