//! Continuous backup and point-in-time recovery. An archive consists of immutable files: full
//! backups (snapshots, called *bases* in the format) and log files with the committed entries
//! between them. docs/specs/archive-format.md describes the format.
//!
//! This crate has the logic for writing and restoring an archive. Storage, nodes, clocks and
//! encryption keys are behind traits, which `raft-ctl` and the simulator implement.
//!
//! # Guarantees
//!
//! - Only committed entries are archived.
//! - A merge deletes its input files only after it has read the merged file back.
//! - A restore verifies each file that it uses, and fails at a gap instead of skipping entries.
//! - A restore by time goes by the dates in the log, and rejects a time that they skip or repeat.

#![allow(missing_docs, reason = "not part of the stable API")]

pub mod archiver;
mod catalog;
mod chronology;
mod clock_step;
mod entry_time;
mod error;
mod file_name;
mod log_dates;
mod log_file;
mod reader;
mod replayer;
mod restore;
mod target;
#[cfg(test)]
mod tests;
mod timeline;
mod timestamp;

pub use self::catalog::{Catalog, RecoveryWindow};
pub use self::chronology::{Chronology, RestorablePeriod};
pub use self::clock_step::ClockStep;
pub use self::entry_time::{EntryTimeResolver, crosses_outage};
pub use self::error::{ArchiveError, FileError, FileErrorKind, FileReadResult};
pub use self::file_name::{ClusterHash, FULL_BACKUP_DIR, FileKind, FileName, KeySetId};
pub use self::log_file::LogFile;
pub use self::reader::{Decrypt, LogFileReader};
pub use self::replayer::{Replayable, Replayer};
pub use self::restore::{RestoreOutcome, restore};
pub use self::target::{ArchiveTarget, FIRST_TIMELINE, ListedObject, ObjectStore, Upload};
pub use self::timeline::Timeline;
pub use self::timestamp::{DualTimestamp, RestorePoint, WallTime};
