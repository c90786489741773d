//! Snapshots. Each contains the state up to one entry. The store's files are the same on every node.
//!
//! - `format`: the head, the chunks and the foot of the file;
//! - `encoder`: makes these from a [`SnapshotSource`];
//! - `build`: writes a snapshot in short steps and reads it back;
//! - `export`: writes one to any file;
//! - `receipt`: receives a snapshot from a peer, chunk by chunk;
//! - `read`: reads a file forward into a [`SnapshotSink`];
//! - `examine`: finds everything that is wrong with a file;
//! - `kept`: the work of the file thread on snapshots;
//! - `selection`: chooses the snapshots that a start loads and keeps;
//! - `aside`: renames snapshots that don't count any more.

mod builder;
mod encoder;
mod export;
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
pub use format::SnapshotHeader;
pub(super) use quarantine::quarantine_all;
pub use raft_model::SnapshotSource;
pub use reader::SnapshotFile;
pub(super) use receiver::PartialSnapshot;
pub use selection::LoadedSnapshot;
pub(super) use selection::{
    SnapshotListing, SnapshotPreload, SnapshotSelection, list, open, select,
};
pub(super) use worker::SnapshotWorker;

use super::StorageError;

/// Loads a snapshot. When it is complete, its owner gets it back and finds its type by [`Any`].
pub trait SnapshotSink: Any + Send + Debug {
    /// If this is false, a start reads only the head and the foot of the file.
    fn wants_payload(&self) -> bool {
        true
    }

    /// Takes the next bytes of the payload. They may be divided anywhere.
    ///
    /// # Errors
    ///
    /// If the bytes are invalid. The sink is then dropped.
    fn take(&mut self, payload: &[u8]) -> Result<(), PayloadError>;

    /// Ends the payload.
    ///
    /// # Errors
    ///
    /// If something is missing or inconsistent.
    fn finish(&mut self) -> Result<(), PayloadError>;
}

/// Why a sink refuses the payload of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PayloadError {
    /// The payload is invalid.
    #[error("its contents are invalid: {0}")]
    Malformed(String),
    /// The payload is intact, but this program's state machine can't use it.
    #[error("{0}")]
    Incompatible(String),
    /// It was written by a newer version of this program.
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
    /// Its bytes differ from those that were written.
    #[error("offset {offset:#x}: {what}")]
    Damaged {
        /// Where the damage begins; 0 if that isn't known.
        offset: u64,
        what: String,
    },
    /// Its bytes are good, but the sink refuses the payload.
    #[error(transparent)]
    Refused(#[from] PayloadError),
}

impl SnapshotFileError {
    /// Returns the fault if it is damage, which a repair can mend. If the file at `path` is intact and
    /// needs another program, returns the error that says so.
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

    /// Where the damage begins; 0 if that isn't known.
    fn offset(&self) -> u64 {
        match self {
            SnapshotFileError::Damaged { offset, .. } => *offset,
            SnapshotFileError::Refused(_) => 0,
        }
    }
}
