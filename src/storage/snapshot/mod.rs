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

mod aside;
mod build;
mod encoder;
mod examine;
mod export;
mod format;
mod kept;
mod read;
mod receipt;
mod selection;

use std::any::Any;
use std::fmt::Debug;
use std::path::Path;

pub(super) use aside::set_aside;
pub(super) use build::build;
pub use export::write_snapshot;
pub use format::SnapshotHead;
pub(super) use kept::SnapshotWorker;
pub use raft_model::SnapshotSource;
pub use read::SnapshotFile;
pub(super) use receipt::ReceiptFound;
pub use selection::LoadedSnapshot;
pub(super) use selection::{Chosen, Newest, SnapshotsFound, choose, find, open};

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
    Unreadable(String),
    /// It was written by a newer version of this program.
    #[error("{what} has format {found}, and this program reads up to {supported}")]
    Newer {
        /// The part of the payload with this format.
        what: &'static str,
        /// The format of that part.
        found: u16,
        /// The newest format that this program reads.
        supported: u16,
    },
}

/// Why a snapshot file can't be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotFault {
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

impl SnapshotFault {
    /// Returns the fault if it is damage, which a repair can mend. If the file at `path` is intact and
    /// needs another program, returns the error that says so.
    fn into_damage(self, path: &Path) -> Result<SnapshotFault, StorageError> {
        let path = path.to_owned();
        match self {
            SnapshotFault::Refused(PayloadError::Newer { what, found, supported }) => {
                Err(StorageError::Newer { path, what, found, supported })
            }
            SnapshotFault::Refused(PayloadError::Unreadable(why)) => {
                Err(StorageError::Unreadable { path, why })
            }
            damage => Ok(damage),
        }
    }

    /// Where the damage begins; 0 if that isn't known.
    fn offset(&self) -> u64 {
        match self {
            SnapshotFault::Damaged { offset, .. } => *offset,
            SnapshotFault::Refused(_) => 0,
        }
    }
}
