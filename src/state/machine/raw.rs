//! The internal trait that [`ReplicatedState`](super::state::ReplicatedState) requires of a state
//! machine.

#![allow(missing_docs, reason = "this is not a stable API")]

use bytes::BytesMut;
use raft_model::{DecodeError, LogTime};

use super::key::Key;
use super::{Context, Error, SnapshotChunks};

/// A state machine that handles the node's formats directly: it decodes complete commands,
/// including their [envelope](super::command::Envelope), and its snapshot chunks are written to the
/// file without framing. The key-value store implements this trait. Every other state machine is
/// adapted by [`CustomMachine`](super::custom::CustomMachine).
///
/// Undocumented items mean the same as their counterparts in [`Machine`](super::Machine).
pub trait RawMachine: Send + Sized + 'static {
    /// The name of a custom state machine, which prefixes its commands, queries and snapshots.
    /// `None` for the key-value store.
    const CUSTOM_NAME: Option<&'static str>;

    type Command<'a>;

    fn decode(command: &[u8]) -> Result<Self::Command<'_>, Error>;
    fn apply(&mut self, context: &Context<'_>, command: Self::Command<'_>, out: &mut BytesMut);
    fn query(&self, context: &Context<'_>, query: &[u8], out: &mut BytesMut) -> Result<(), Error>;
    fn snapshot(&self) -> SnapshotChunks;
    fn restore(&mut self, context: &Context<'_>, part: &[u8]) -> Result<(), Error>;
    fn hash(&self) -> u128;
    fn bytes(&self) -> u64;
    fn grows(command: &Self::Command<'_>) -> bool;
    fn deadline(&self) -> Option<LogTime>;
    fn expire(&mut self, context: &Context<'_>);
    fn end_session(&mut self, context: &Context<'_>, name: &[u8]);

    /// Returns the length of the snapshot part at the start of `bytes`, or [`DecodeError::Short`]
    /// if it is incomplete.
    fn part_len(bytes: &[u8]) -> Result<usize, DecodeError>;

    /// Whether these bytes are a command that may make the state larger.
    fn may_grow(command: &[u8]) -> bool {
        Self::decode(command).is_ok_and(|command| Self::grows(&command))
    }

    /// Like [`RawMachine::hash`], but fails if the state machine can't encode its state. After a
    /// success, `hash` can't fail until the next entry.
    fn try_hash(&mut self) -> Result<u128, Error> {
        Ok(self.hash())
    }

    /// The hash that the restored state had at its snapshot, if the state machine has verified that
    /// it is the same state. The hash may have changed with the order of a `HashMap`.
    fn verified_hash(&self) -> Option<u128> {
        None
    }

    /// Called after all parts of a snapshot have been restored.
    fn finish_restore(&mut self) {}

    /// Called when a checkpoint is applied. No client waits for that entry, so it suits deferred work, such as
    /// deleting many expired keys.
    fn clean_up(&mut self, _context: &Context<'_>) {}

    /// The number of keys.
    fn key_count(&self) -> u64 {
        0
    }

    /// The number of steps (see `Context::count_steps`) that a command costs beyond the first,
    /// whether it is executed or is a retry.
    fn extra_steps(_command: &Self::Command<'_>) -> usize {
        0
    }

    /// Whether a session caches this response regardless of its size, because the leader has
    /// checked that it fits.
    fn is_always_cached(_response: &[u8]) -> bool {
        false
    }

    /// Whether a command attaches a key to a session of another user. The predicate checks that for
    /// a session name.
    fn attaches_to_foreign_session(
        _command: &Self::Command<'_>,
        _is_foreign: &dyn Fn(&[u8]) -> bool,
    ) -> bool {
        false
    }

    /// Pops a session that gained its first key or lost its last. Returns its name, and whether it
    /// now has keys.
    fn take_changed_session(&mut self) -> Option<(Key, bool)> {
        None
    }
}
