//! What [`ReplicatedState`](super::state::ReplicatedState) needs of a machine.

#![allow(missing_docs, reason = "this is no stable API")]

use bytes::BytesMut;
use raft_model::{DecodeError, LogTime};

use super::key::Key;
use super::{Context, Error, SnapshotChunks};

/// A machine that handles the node's formats itself: it decodes whole commands, including their
/// [envelope](super::command::Envelope), and the chunks of its snapshots go into the file unwrapped. The key-value
/// store implements this directly. Every other machine is wrapped in [`CustomMachine`](super::custom::CustomMachine), which does.
///
/// The items without a description mean the same as in [`Machine`](super::Machine).
pub trait NativeMachine: Send + Sized + 'static {
    /// The machine's name, which prefixes its commands, queries and snapshots. The key-value store has no prefix.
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

    /// The length of the part at the beginning of `bytes`; [`DecodeError::Short`] if it is incomplete.
    fn part_len(bytes: &[u8]) -> Result<usize, DecodeError>;

    /// Whether these bytes are a command that may make the state larger.
    fn may_grow(command: &[u8]) -> bool {
        Self::decode(command).is_ok_and(|command| Self::grows(&command))
    }

    /// Like [`NativeMachine::hash`], but fails if the machine can't encode its state. After a success, `hash` can't
    /// fail until the next entry.
    fn try_hash(&mut self) -> Result<u128, Error> {
        Ok(self.hash())
    }

    /// Called once all parts of a snapshot were restored.
    fn finish_restore(&mut self) {}

    /// Called when a checkpoint is applied. No client waits for that entry, so it suits deferred work, such as
    /// deleting many expired keys.
    fn clean_up(&mut self, _context: &Context<'_>) {}

    /// How many keys there are.
    fn key_count(&self) -> u64 {
        0
    }

    /// How many steps a command takes beyond the first, whether it is carried out or repeated.
    fn extra_steps(_command: &Self::Command<'_>) -> usize {
        0
    }

    /// Whether a session remembers this answer however long it is: the leader has checked that there is
    /// room for it.
    fn is_always_cached(_response: &[u8]) -> bool {
        false
    }

    /// Whether a command attaches a key to a session whose name satisfies the predicate.
    fn attaches_to_foreign_session(
        _command: &Self::Command<'_>,
        _is_foreign: &dyn Fn(&[u8]) -> bool,
    ) -> bool {
        false
    }

    /// Takes a session that has got its first key or lost its last one, and whether it has any now.
    fn take_changed_session(&mut self) -> Option<(Key, bool)> {
        None
    }
}
