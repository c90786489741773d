//! The state machine traits, and the state that every state machine has: sessions, users, settings and its hash.

pub mod apply;
pub mod checkpoint;
pub mod command;
mod context;
#[doc(hidden)]
pub mod custom;
mod default_hash;
pub mod divergence;
pub mod fields;
mod interface;
pub mod key;
mod native;
pub(crate) mod prefetch;
#[cfg(feature = "serde")]
mod serde_machine;
pub mod sessions;
pub mod settings;
pub mod snapshot;
pub mod state;
pub mod tree;
pub mod users;

pub use bytes::BytesMut;
use raft_model::LogTime;

pub use self::context::Context;
pub use self::interface::{Bookmark, Commit, Machine};
pub use self::native::NativeMachine;
#[cfg(feature = "serde")]
pub use self::serde_machine::SerdeMachine;

/// Why a method of a machine has failed. Its text is shown to the client or the
/// operator.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// A snapshot, one chunk after the other. A thread of the node takes them while the machine goes on
/// changing. An error stops the node, and its text becomes part of the reason.
pub type SnapshotChunks = Box<dyn Iterator<Item = Result<Vec<u8>, Error>> + Send>;

/// A [`Machine`] that lives in memory, begins as its [`Default`], and can't fail. The same rules hold for it.
/// Every [`SerdeMachine`] is one. For anything else, prefer [`Machine`].
pub trait StateMachine: Default + Send + 'static {
    /// The machine's name, which must never change: 1 to 58 of `a-z`, `0-9`, `-` and `_`. A node
    /// refuses data directories, peers and requests of a machine with another name.
    const NAME: &'static str;

    /// A decoded command.
    type Command<'a>;

    /// Decodes a command, and checks what doesn't depend on the state.
    ///
    /// # Errors
    ///
    /// The leader refuses the command. If it is in the log already, a newer version has accepted it:
    /// then this node stops, with its state unchanged.
    fn decode(command: &[u8]) -> Result<Self::Command<'_>, Error>;

    /// Applies a committed command, and appends the reply. A command that can't be carried out says so
    /// in its reply.
    fn apply(&mut self, context: &Context<'_>, command: Self::Command<'_>, reply: &mut BytesMut);

    /// Appends the reply to a query, which changes nothing and isn't in the log.
    ///
    /// # Errors
    ///
    /// The node refuses the query.
    fn query(&self, context: &Context<'_>, query: &[u8], reply: &mut BytesMut)
    -> Result<(), Error>;

    /// Begins a snapshot of the present state. The same state must give the same chunks on every node.
    /// Commands wait meanwhile, so only clone here, and encode in the iterator.
    fn snapshot(&self) -> SnapshotChunks;

    /// Takes the next chunk of a snapshot, whole. The first one goes to the [`Default`].
    ///
    /// # Errors
    ///
    /// The node doesn't use the snapshot, and leaves it as it is.
    fn restore(&mut self, context: &Context<'_>, chunk: &[u8]) -> Result<(), Error>;

    /// A hash of the state, which the nodes compare after 1,024 commands or a quiet second. The default
    /// hashes a whole snapshot. For a large state, keep a sum of the hashes of its elements instead.
    fn hash(&self) -> u128 {
        default_hash::hash_or_store_error(self.snapshot())
    }

    /// About how much memory the state takes, for the node's status and its `MaxMemory`.
    fn bytes(&self) -> u64 {
        0
    }

    /// Whether a command may make the state larger. While memory is full, the leader refuses those.
    fn grows(_command: &Self::Command<'_>) -> bool {
        true
    }

    /// The earliest log time at which [`StateMachine::expire`] has something to do. The leader of an
    /// idle cluster then appends an entry, within a second.
    fn deadline(&self) -> Option<LogTime> {
        None
    }

    /// Does what is due by [`Context::time`]. It is called before every entry.
    fn expire(&mut self, _context: &Context<'_>) {}

    /// The session of this name was closed or replaced, or has expired.
    fn end_session(&mut self, _context: &Context<'_>, _name: &[u8]) {}
}
