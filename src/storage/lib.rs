//! Everything on disk: segments, hard state, identity, snapshots, recovery, and the work of the log
//! thread and the file thread. All of it goes through the trait [`Disk`], which a simulated disk
//! can implement too.
//!
//! The formats are described byte by byte in `docs/file-formats.md`.
//!
//! - [`Directory::open`] opens a data directory: it formats an empty one and recovers the log.
//! - [`Unformed::bootstrap`] stores the first entry of a cluster, [`Unformed::restore`] the state that
//!   a restored cluster begins with.
//! - [`LogWriter`] and [`FileWorker`] do the work of the log thread and the file thread.
//! - [`SnapshotSource`] and [`SnapshotSink`] connect snapshots to the state machine.
//! - [`Directory::begin_epoch`] begins a new epoch after a majority was lost for good.
//! - [`Repair`] repairs a damaged log with the entries that other nodes hold.
//! - [`SettingAside`] keeps data that the cluster has left behind.
//! - [`Inspection`] reads a directory without changing it, and a [`LogView`] its entries.

mod block;
mod directory;
mod disk;
pub(crate) mod empty_hash;
mod epoch;
mod error;
mod file_worker;
mod hard_state;
mod identity;
mod inspect;
mod inspect_snapshots;
mod layout;
mod lineage;
mod listing;
mod log_map;
mod log_writer;
mod mapping;
mod memory;
mod open_segment;
mod options;
mod outline;
mod page;
mod presence;
mod reader;
mod real;
mod recover;
mod recovered;
mod repair;
mod report;
mod scan;
mod segment;
mod set_aside;
mod shared;
mod snapshot;
mod space;
mod start;
mod survey;
mod unformed;
mod view;
mod work;

#[cfg(test)]
mod tests;

pub use directory::Directory;
pub use disk::{Access, Disk, DiskFile, Region};
pub use epoch::{EpochBegun, NewEpoch};
pub use error::{COME_IN_ANEW, Corruption, ErrorClass, StorageError};
pub use file_worker::FileWorker;
pub use hard_state::{Floor, Judgement};
pub use identity::Identity;
/// The earlier name of [`Integrity`].
#[doc(hidden)]
pub use inspect::Integrity as Verdict;
pub use inspect::{
    Finding, Inspection, Integrity, Meta, SegmentSummary, StoredEntry, Verification,
};
pub use inspect_snapshots::StoredSnapshot;
pub use layout::EVENT_FILES;
pub(crate) use layout::MACHINE_DIRECTORY;
pub use log_writer::LogWriter;
pub use mapping::end_on_bus_error;
pub use memory::MemoryDisk;
pub use options::{OpenOptions, SyncMode};
pub(crate) use presence::Presence;
pub use real::RealDisk;
pub use recovered::Recovered;
pub use repair::{
    Anew, Attempt, HeldLog, Holder, Lack, Looked, Lost, PeerLineage, Repair, Repaired,
};
pub use report::{RecoveryReport, TornTail};
pub use set_aside::{SetAside, SettingAside};
/// The earlier name of [`PayloadError`].
#[doc(hidden)]
pub use snapshot::PayloadError as Refusal;
pub(crate) use snapshot::write_snapshot;
pub use snapshot::{
    LoadedSnapshot, PayloadError, SnapshotFault, SnapshotFile, SnapshotHead, SnapshotSink,
    SnapshotSource,
};
pub use space::Space;
pub use survey::Survey;
pub use unformed::{Beginning, Opened, Unformed};
pub use view::{Dates, LogItem, LogView, PlacedEntry};
pub use work::{FileReport, FileWork, LogDone, LogReport, LogWork, Memo, Rotated};
