//! Persistent storage of a node: the Raft log in CRC-checked, memory-mapped segment files, plus the
//! hard state, the directory identity and snapshots. All I/O goes through the [`Disk`] trait, which
//! the simulator also implements. docs/specs/file-formats.md specifies the on-disk formats.
//!
//! - [`StorageDirectory::open`] opens a data directory, formatting it if it is empty, and recovers
//!   the log.
//! - [`EmptyDirectory::bootstrap`] stores the first entry of a new cluster.
//!   [`EmptyDirectory::restore`] stores the initial state of a cluster that is restored from a
//!   backup.
//! - [`LogWriter`] runs on the log thread and appends entries. [`FileWorker`] runs on the file
//!   thread and does the slow I/O that must not delay a commit. [`LineageWriter`] runs on the
//!   lineage thread and stores the commit index.
//! - [`SnapshotSource`] and [`SnapshotSink`] connect snapshots to the state machine.
//! - [`StorageDirectory::start_epoch`] starts a new epoch (cluster generation) after a permanent
//!   loss of quorum.
//! - [`LogRepair`] repairs a corrupt log with entries from other nodes.
//! - [`PendingQuarantine`] quarantines data that is superseded or has forked from the cluster's
//!   log.
//! - [`Inspector`] gives read-only access to a directory, and [`LogView`] to its entries.
//!
//! `disk/` has the trait and its implementations, and `log/`, `snapshot/` and `metadata/` have the
//! files of a data directory. `startup/` recovers them, and `threads/` works on them afterwards.
//!
//! # Guarantees
//!
//! - With [`SyncMode::Always`], a write that [`LogWriter::perform`] has reported as complete
//!   survives a power loss. Its term and vote are durable before its entries.
//! - Recovery discards a torn write at the end of the log. Damage to entries that are known to have
//!   been durable is reported as [`Corruption`] and never truncated silently.
//! - After a failed write or sync, the writer rejects all further work, because the contents of the
//!   disk are unknown. Only a write that ran out of space may be retried.
//!
//! # Example: append, sync and reopen
//!
//! ```
//! use raft_model::*;
//! use raft_storage::*;
//!
//! let directory = tempfile::tempdir()?;
//! let (node, incarnation) = (NodeId::new(1).unwrap(), Incarnation(1));
//! let open = |seed| {
//!     let (segment_bytes, sync) = (1 << 20, SyncMode::Always);
//!     let options = OpenOptions {
//!         node, incarnation, seed, segment_bytes, sync, maps_all_appends: false, min_free_bytes: 0,
//!     };
//!     StorageDirectory::open(RealDisk, directory.path(), options, &mut || unreachable!("no snapshot"))
//! };
//!
//! // A new directory has no log until it gets the cluster's first entry.
//! let OpenOutcome::Empty(empty) = open(1)? else { panic!("the directory is new") };
//! let voter = MemberInfo {
//!     id: node,
//!     incarnation: Some(incarnation),
//!     standing: MemberRole::Voter,
//!     address: "host1:3111".to_owned(),
//! };
//! let bootstrap = Bootstrap {
//!     cluster: ClusterId(7),
//!     epoch: Epoch(1),
//!     founder: node,
//!     name: "raft".to_owned(),
//!     configuration: Configuration::new(vec![voter]),
//!     settings: Vec::new(),
//!     restored: None,
//! };
//! let mut storage = empty.bootstrap(&BootstrapEntry::make(bootstrap, LogTime(1)))?;
//!
//! // Append an entry in a new term. Both are synced when `perform` returns.
//! let id = LogId::new(Term(1), Index(2));
//! let mut entries = BatchBuilder::default();
//! entries.push(EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(2) }, b"hello");
//! storage.writer.perform(LogWork::Write {
//!     seq: WriteSeq(1),
//!     hard_state: Some(HardState { term: id.term, ..HardState::default() }),
//!     prev: BootstrapEntry::ID,
//!     batches: Vec::from_iter(entries.take()),
//! })?;
//!
//! // Without `LogWork::Stop`, the next start treats this as a crash.
//! drop(storage);
//! let OpenOutcome::Recovered(mut storage) = open(2)? else { panic!("the directory has a log") };
//! assert_eq!(storage.initial_state.hard_state.term, id.term);
//! assert_eq!(storage.initial_state.last, id.index);
//!
//! let read = FileWork::ReadEntries { request_id: 1, first: id.index, last: id.index, max_bytes: 4096 };
//! let FileReport::Entries { batch, .. } = storage.file_worker.perform(read)? else {
//!     panic!("the entry is durable")
//! };
//! assert_eq!(batch.entry(id.index).unwrap().payload(), b"hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![allow(missing_docs, reason = "this is no stable API")]

mod directory;
mod disk;
mod epoch;
mod error;
mod inspect;
mod log;
mod metadata;
mod quarantine;
mod repair;
mod snapshot;
mod startup;
mod threads;

#[cfg(test)]
mod tests;

pub use directory::StorageDirectory;
pub use directory::empty::{EmptyDirectory, OpenOutcome, RestoreState};
pub use directory::layout::EVENT_FILES;
pub use directory::layout::MACHINE_DIRECTORY;
pub use directory::monitor::DirectoryMonitor;
pub use directory::options::{OpenOptions, SyncMode};
pub use directory::space::DiskSpace;
pub use disk::file_system::FileSystemType;
pub use disk::io_cause::{IoCause, NoFreeInodesError};
pub use disk::mapping::exit_on_sigbus;
pub use disk::memory::MemoryDisk;
pub use disk::preallocation::{preallocate, unshare_preallocated_files};
pub use disk::real::RealDisk;
pub use disk::sync::sync_all;
pub use disk::{AccessMode, Disk, DiskFile, FileStatus, Inode, MappedRegion};
pub use epoch::summary::DirectorySummary;
pub use epoch::{EpochPlan, EpochStart};
pub use error::{Corruption, ErrorClass, REJOIN_ADVICE, StorageError};
pub use inspect::snapshots::StoredSnapshot;
pub use inspect::view::{ClockOffsets, LocatedEntry, LogItem, LogView};
pub use inspect::{
    DirectoryMetadata, Inspector, Integrity, SegmentSummary, StoredEntry, VerifyIssue, VerifyReport,
};
pub use metadata::empty_hash;
pub use metadata::hard_state::{DurableFloor, QuarantineReason};
pub use metadata::identity::DirectoryIdentity;
pub use metadata::lineage::LineageWriter;
pub use quarantine::{PendingQuarantine, Quarantine};
pub use repair::{
    Diagnosis, LogProvider, LogRepair, MissingEntries, PeerLineage, RemoteLog, RepairNeed,
    RepairOutcome, RepairReport, Resync,
};
pub use snapshot::write_snapshot;
pub use snapshot::{
    FileFormat, LoadedSnapshot, PayloadError, SnapshotFile, SnapshotFileError, SnapshotHeader,
    SnapshotSink, SnapshotSource,
};
pub use startup::recovered::RecoveredStorage;
pub use startup::report::{RecoveryReport, TornTail};
pub use threads::file_check::{FileCheck, LogDamage, LogRemedy};
pub use threads::file_worker::FileWorker;
pub use threads::log_writer::LogWriter;
pub use threads::work::{
    FileReport, FileWork, LineageReport, LineageWork, LogOutcome, LogReport, LogWork,
    MetadataUpdate, SegmentRotation, ShutdownRecord,
};
