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
mod dating;
mod error;
mod log_file;
mod moment;
mod name;
mod reader;
mod replayer;
mod restore;
mod target;
mod timeline;

pub use self::catalog::{Catalog, Period};
pub use self::dating::{Dating, crosses_outage};
pub use self::error::{Checked, Error, Finding, Flaw};
pub use self::log_file::LogFile;
pub use self::moment::{Moment, Point, WallTime};
pub use self::name::{BASES, KeysId, Kind, Lineage, Name};
pub use self::reader::{Decrypt, LogReader};
pub use self::replayer::{Replayable, Replayer};
pub use self::restore::{Restored, restore};
pub use self::target::{FIRST_TIMELINE, Storage, Target, Upload};
pub use self::timeline::Timeline;
