//! How an error in a machine's [`Chunks`] reaches the node.
//!
//! [`StateMachine::hash`] can't return an error, and a panic may abort the embedding program. So the default
//! hash leaves its error in a thread-local slot, where [`try_hash`] finds it.

use std::cell::Cell;

use super::{Chunks, Error, StateMachine};
use crate::model::Hash128;

/// An error in the chunks of a program's own machine. It stops the node, which could never compact its log.
#[derive(Debug, thiserror::Error)]
#[error(
    "the state machine can't encode its state: {0}; what was acknowledged is on disk: remove the \
     cause, then start the node again"
)]
pub(crate) struct Unencodable(String);

impl Unencodable {
    pub(super) fn new(error: &Error) -> Unencodable {
        Unencodable(error.to_string())
    }
}

thread_local! {
    /// `Some` while [`try_hash`] runs.
    static OUTCOME: Cell<Option<Result<(), Unencodable>>> = const { Cell::new(None) };
}

/// The machine's hash, unless the default hash has met an error.
pub(super) fn try_hash(machine: &impl StateMachine) -> Result<u128, Unencodable> {
    OUTCOME.set(Some(Ok(())));
    let hash = machine.hash();
    OUTCOME.take().transpose()?;
    Ok(hash)
}

/// The default hash. Outside [`try_hash`] an error panics, since the caller would trust a wrong hash.
pub(super) fn hash_chunks(mut chunks: Chunks) -> u128 {
    let hashed =
        chunks.try_fold(Hash128::new(), |hash, chunk| chunk.map(|bytes| hash.bytes(&bytes)));
    let error = match hashed {
        Ok(hash) => return hash.finish(),
        Err(error) => Unencodable::new(&error),
    };
    let is_awaited = OUTCOME.take().is_some();
    assert!(is_awaited, "{error}");
    OUTCOME.set(Some(Err(error)));
    0
}
