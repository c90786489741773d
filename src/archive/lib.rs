//! The archive of a continuous backup: snapshots, called *bases*, and the committed entries between them,
//! in files that never change. docs/archive-format.md describes them.
//!
//! These are the rules for writing and restoring it. Files, nodes, clocks and keys are behind traits, which
//! `raft-ctl` and the simulator implement.
//!
//! # Guarantees
//!
//! - Only committed entries are archived.
//! - A merge deletes its input files only after it has read the merged file back.
//! - A restore verifies each file that it uses, and fails at a gap instead of skipping entries.

#![allow(missing_docs, reason = "this is no stable API")]

pub mod archiver;
mod catalog;
mod entry_time;
mod error;
mod file_name;
mod log_file;
mod reader;
mod replayer;
mod restore;
mod target;
mod timeline;
mod timestamp;

pub use self::catalog::{Catalog, RecoveryWindow};
pub use self::entry_time::{EntryTimeResolver, crosses_outage};
pub use self::error::{ArchiveError, CheckedResult, FileError, FileErrorKind};
pub use self::file_name::{ClusterHash, FULL_BACKUP_DIR, FileKind, FileName, KeySetId};
pub use self::log_file::LogFile;
pub use self::reader::{Decrypt, LogFileReader};
pub use self::replayer::{Replayable, Replayer};
pub use self::restore::{RestoreOutcome, restore};
pub use self::target::{ArchiveTarget, FIRST_TIMELINE, ObjectStore, Upload};
pub use self::timeline::Timeline;
pub use self::timestamp::{DualTimestamp, RestorePoint, WallTime};
