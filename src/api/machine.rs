//! Replicated state machines: implement [`Machine`] or [`SerdeMachine`], and a node does the rest.
//! The [front page](crate) has a whole example.
//!
//! Around every machine, this module keeps what they all share: sessions, which make a command take
//! effect exactly once, users and roles, the settings, the feature level, and the state hash.

#[cfg(feature = "serde")]
#[doc(inline)]
pub use raft_state::machine::SerdeMachine;
#[doc(inline)]
pub use raft_state::machine::{
    Bookmark, BytesMut, Commit, Context, Error, Machine, SnapshotChunks, StateMachine,
};
#[doc(hidden)]
pub use raft_state::machine::{SnapshotChunks as Chunks, custom as own};
