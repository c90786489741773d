//! Snapshot files. A snapshot contains the state up to one log entry. Snapshots of the key-value
//! store are byte-identical on every node.
//!
//! - `format`: the header, chunks and footer of the file;
//! - `file_format`: tells a snapshot from other kinds of file;
//! - `encoder`: produces that format from a [`SnapshotSource`];
//! - `builder`: writes a snapshot incrementally and verifies it;
//! - `export`: writes a snapshot to any writer;
//! - `receiver`: receives a snapshot from a peer, chunk by chunk;
//! - `reader`: streams a file into a [`SnapshotSink`];
//! - `verify`: finds all corruption in a file;
//! - `worker`: the file thread's snapshot operations;
//! - `selection`: chooses the snapshots to load and retain at startup;
//! - `quarantine`: renames snapshots that must no longer be used.

mod builder;
mod encoder;
mod export;
mod file_format;
mod format;
mod quarantine;
mod reader;
mod receiver;
mod selection;
mod verify;
mod worker;

use std::any::Any;
use std::fmt::Debug;
use std::path::Path;

pub(super) use builder::build;
pub use export::write_snapshot;
pub use file_format::FileFormat;
pub use format::SnapshotHeader;
pub(super) use quarantine::quarantine_all;
pub use raft_model::SnapshotSource;
pub use reader::SnapshotFile;
pub(super) use reader::SnapshotReader;
pub(super) use receiver::PartialSnapshot;
pub use selection::LoadedSnapshot;
pub(super) use selection::{
    SnapshotListing, SnapshotPreload, SnapshotSelection, list, open, select,
};
pub(super) use worker::SnapshotWorker;

use super::StorageError;

/// Consumes the payload of a snapshot that is being loaded. Afterwards the sink is returned to its
/// owner, which downcasts it through [`Any`].
pub trait SnapshotSink: Any + Send + Debug {
    /// If this returns `false`, startup reads only the header and footer of the file.
    fn wants_payload(&self) -> bool {
        true
    }

    /// Consumes the next bytes of the payload, which may be split at any offset.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are invalid. The sink is then dropped.
    #[doc(alias = "consume")]
    fn take(&mut self, payload: &[u8]) -> Result<(), PayloadError>;

    /// Signals the end of the payload.
    ///
    /// # Errors
    ///
    /// Fails if something is missing or inconsistent.
    fn finish(&mut self) -> Result<(), PayloadError>;
}

/// Why a sink rejected a snapshot's payload.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PayloadError {
    /// The payload is invalid.
    #[error("its contents are invalid: {0}")]
    Malformed(String),
    /// The payload is intact, but this program's state machine can't use it.
    #[error("{0}")]
    Incompatible(String),
    /// The payload was written by a newer version of this program.
    #[error("{component} has format {found}, and this program reads up to {supported}")]
    UnsupportedFormat {
        /// The part of the payload with this format.
        component: &'static str,
        /// The format of that part.
        found: u16,
        /// The newest format that this program reads.
        supported: u16,
    },
}

/// Why a snapshot file can't be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotFileError {
    /// The file is corrupt: its contents differ from what was written.
    #[error("offset {offset:#x}: {what}")]
    #[doc(alias = "Corrupt")]
    Damaged {
        /// Where the corruption starts; 0 if that isn't known.
        offset: u64,
        /// A description of the corruption.
        what: String,
    },
    /// The file is intact, but the sink rejected the payload.
    #[error(transparent)]
    #[doc(alias = "Rejected")]
    Refused(#[from] PayloadError),
}

impl SnapshotFileError {
    /// Returns `Ok(self)` for corruption, which a repair can fix. If the file at `path` is intact
    /// but needs a different program, returns the corresponding storage error.
    fn into_corruption(self, path: &Path) -> Result<SnapshotFileError, StorageError> {
        let path = path.to_owned();
        match self {
            SnapshotFileError::Refused(PayloadError::UnsupportedFormat {
                component,
                found,
                supported,
            }) => Err(StorageError::UnsupportedFormat { path, component, found, supported }),
            SnapshotFileError::Refused(PayloadError::Incompatible(reason)) => {
                Err(StorageError::IncompatibleSnapshot { path, reason })
            }
            corruption => Ok(corruption),
        }
    }

    /// Where the corruption starts; 0 if that isn't known.
    fn offset(&self) -> u64 {
        match self {
            SnapshotFileError::Damaged { offset, .. } => *offset,
            SnapshotFileError::Refused(_) => 0,
        }
    }
}
