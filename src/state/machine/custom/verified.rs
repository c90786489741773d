//! Lets a state machine prove that it can restore a snapshot, before the node gives up its log for
//! it. Only a [`SerdeMachine`](crate::machine::SerdeMachine) does: its state is a plain value, so the
//! node can decode a second copy.

use crate::machine::{Error, SnapshotChunks};

/// Replaces a state machine's `snapshot` and `restore`. The state machine must use the default hash.
pub trait VerifiedSnapshots {
    /// Returns a single chunk, or an [`UnrestorableError`].
    fn verified_snapshot(&self) -> SnapshotChunks;

    /// Restores a chunk, and fails unless that yields the state that the chunk was taken from.
    fn verified_restore(&mut self, chunk: &[u8]) -> Result<(), Error>;
}

/// The state can be encoded, but not decoded again. The node keeps running, without this snapshot.
#[derive(Debug, thiserror::Error)]
#[error("the state machine can't restore its own snapshot: {0}")]
pub struct UnrestorableError(pub(crate) String);
