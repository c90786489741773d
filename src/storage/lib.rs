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
//! # Guarantees
//!
//! - With [`SyncMode::Always`], a write that [`LogWriter::perform`] has reported as complete
//!   survives a power loss. Its term and vote are durable before its entries.
//! - Recovery discards a torn write at the end of the log. Damage to entries that are known to have
//!   been durable is reported as [`Corruption`] and never truncated silently.
//! - After a failed write or sync, the writer rejects all further work, because the contents of the
//!   disk are unknown. Only a write that ran out of space may be retried.
//!
//! # Example: read a segment
//!
//! ```
//! use std::ops::ControlFlow;
//!
//! use raft_model::Index;
//! use raft_storage::{LogItem, LogView, RealDisk};
//!
//! # use raft_model::*;
//! # use raft_storage::{StorageDirectory, OpenOptions, OpenOutcome, SyncMode};
//! # let temporary = tempfile::tempdir()?;
//! # let data_directory = temporary.path().join("data");
//! # let (node, incarnation) = (NodeId::new(1).unwrap(), Incarnation(1));
//! # let sync = SyncMode::Always;
//! # let options = OpenOptions { node, incarnation, seed: 1, segment_bytes: 1 << 20, sync, min_free_bytes: 0 };
//! # let opened = StorageDirectory::open(RealDisk, &data_directory, options, &mut || unreachable!())?;
//! # let OpenOutcome::Empty(empty) = opened else { unreachable!() };
//! # let address = "host1:3111".to_owned();
//! # let voter = MemberInfo { id: node, incarnation: Some(incarnation), standing: MemberRole::Voter, address };
//! # let bootstrap = Bootstrap {
//! #     cluster: ClusterId(7),
//! #     epoch: Epoch(1),
//! #     founder: node,
//! #     name: "raft".to_owned(),
//! #     configuration: Configuration::new(vec![voter]),
//! #     settings: Vec::new(),
//! #     restored: None,
//! # };
//! # empty.bootstrap(&BootstrapEntry::make(bootstrap, LogTime(1)))?;
//! // The first segment of a node that has just bootstrapped its cluster.
//! let path = data_directory.join("log/0000000000000001-00000000000000000001.seg");
//! let segment = LogView::open_segment(RealDisk, &path)?;
//! assert!(segment.corruptions().is_empty());
//!
//! let (first, last) = segment.range().expect("the segment has entries");
//! let mut indexes = Vec::new();
//! segment.read(first..=last, &mut |item| {
//!     if let LogItem::Entry(located) = item {
//!         println!("entry {} is at offset {}", located.entry.id(), located.offset);
//!         indexes.push(located.entry.id().index);
//!     }
//!     ControlFlow::Continue(())
//! })?;
//! assert_eq!(indexes, [Index(1)]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![allow(missing_docs, reason = "this is no stable API")]

mod block;
#[doc(hidden)]
pub mod compat;
mod deletion_monitor;
mod directory;
mod disk;
mod empty_directory;
pub mod empty_hash;
mod epoch;
mod error;
mod file_system;
mod file_worker;
mod hard_state;
mod identity;
mod inspect;
mod inspect_snapshots;
mod io_cause;
mod layout;
mod lineage;
mod listing;
mod log_copy;
mod log_map;
mod log_writer;
mod mapping;
mod memory;
mod open_segment;
mod options;
mod outline;
mod page;
mod preallocation;
mod quarantine;
mod reader;
mod real_disk;
mod recover;
mod recovered;
mod repair;
mod report;
mod scan;
mod segment;
mod shared;
mod snapshot;
mod space;
mod startup;
mod summary;
mod sync;
mod view;
mod work;

#[cfg(test)]
mod tests;

pub use deletion_monitor::DeletionMonitor;
pub use directory::StorageDirectory;
pub use disk::{AccessMode, Disk, DiskFile, MappedRegion};
pub use empty_directory::{EmptyDirectory, OpenOutcome, RestoreState};
pub use epoch::{EpochPlan, EpochStart};
pub use error::{Corruption, ErrorClass, REJOIN_ADVICE, StorageError};
pub use file_system::FileSystemType;
pub use file_worker::FileWorker;
pub use hard_state::{DurableFloor, QuarantineReason};
pub use identity::DirectoryIdentity;
pub use inspect::{
    DirectoryMetadata, Inspector, Integrity, SegmentSummary, StoredEntry, VerifyIssue, VerifyReport,
};
pub use inspect_snapshots::StoredSnapshot;
pub use io_cause::{IoCause, NoFreeInodesError};
pub use layout::EVENT_FILES;
pub use layout::MACHINE_DIRECTORY;
pub use lineage::LineageWriter;
pub use log_writer::LogWriter;
pub use mapping::exit_on_sigbus;
pub use memory::MemoryDisk;
pub use options::{OpenOptions, SyncMode};
pub use preallocation::{preallocate, unshare_preallocated_files};
pub use quarantine::{PendingQuarantine, Quarantine};
pub use real_disk::RealDisk;
pub use recovered::RecoveredStorage;
pub use repair::{
    Diagnosis, LogProvider, LogRepair, MissingEntries, PeerLineage, RemoteLog, RepairNeed,
    RepairOutcome, RepairReport, Resync,
};
pub use report::{RecoveryReport, TornTail};
pub use snapshot::write_snapshot;
pub use snapshot::{
    LoadedSnapshot, PayloadError, SnapshotFile, SnapshotFileError, SnapshotHeader, SnapshotSink,
    SnapshotSource,
};
pub use space::DiskSpace;
pub use summary::DirectorySummary;
pub use sync::sync_all;
pub use view::{ClockOffsets, LocatedEntry, LogItem, LogView};
pub use work::{
    FileReport, FileWork, LineageReport, LineageWork, LogOutcome, LogReport, LogWork,
    MetadataUpdate, SegmentRotation,
};
