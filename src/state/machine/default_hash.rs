//! The default state machine hash, which is computed from its [`SnapshotChunks`].
//!
//! [`StateMachine::hash`] can't return an error, and a panic may abort the embedding program. So
//! the default implementation stores any error in a thread-local slot, from which [`try_hash`]
//! retrieves it.

use std::cell::Cell;

use raft_model::Hash128;

use super::{Error, SnapshotChunks, StateMachine};

thread_local! {
    /// `Some` while [`try_hash`] runs.
    static OUTCOME: Cell<Option<Result<(), Error>>> = const { Cell::new(None) };
}

pub(super) fn hash_chunks(chunks: SnapshotChunks) -> Result<u128, Error> {
    let mut hasher = Hash128::new();
    for chunk in chunks {
        hasher = hasher.bytes(&chunk?);
    }
    Ok(hasher.finish())
}

/// The hash of a snapshot that consists of this chunk.
pub(super) fn hash_chunk(chunk: &[u8]) -> u128 {
    Hash128::new().bytes(chunk).finish()
}

/// Returns the state machine's hash, or the error that the default implementation stored.
pub(super) fn try_hash(machine: &impl StateMachine) -> Result<u128, Error> {
    OUTCOME.set(Some(Ok(())));
    let hash = machine.hash();
    OUTCOME.take().transpose()?;
    Ok(hash)
}

/// Hashes the chunks. Outside [`try_hash`] an error panics, since the caller would otherwise trust
/// a wrong hash.
pub(super) fn hash_or_store_error(chunks: SnapshotChunks) -> u128 {
    hash_chunks(chunks).unwrap_or_else(|error| {
        let is_in_try_hash = OUTCOME.take().is_some();
        assert!(is_in_try_hash, "the state machine can't encode its state: {error}");
        OUTCOME.set(Some(Err(error)));
        0
    })
}
