//! Replicated state machines: implement [`Machine`] or [`SerdeMachine`], and the node does the
//! rest. The [crate documentation](crate) has a complete example.
//!
//! The node also maintains the state that all state machines have in common: sessions (for
//! exactly-once commands), users and roles, the settings, the feature level, and the state hash.

#[cfg(feature = "serde")]
#[doc(inline)]
pub use raft_state::machine::SerdeMachine;
#[doc(inline)]
pub use raft_state::machine::{
    Bookmark, BytesMut, Commit, Context, Error, Machine, SnapshotChunks, StateMachine,
};
