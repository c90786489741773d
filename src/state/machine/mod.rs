//! The state machine traits, and the state that every state machine has: sessions, users, settings and its hash.

pub mod apply;
#[doc(hidden)]
pub mod archiver;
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
pub(crate) mod prefetch;
mod raw;
pub(crate) mod relocation;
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
use self::custom::VerifiedSnapshots;
pub use self::interface::{Bookmark, Commit, Machine};
pub use self::raw::RawMachine;
#[cfg(feature = "serde")]
pub use self::serde_machine::SerdeMachine;

/// The error type of state machine methods. Its message is shown to the client or the operator.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// A snapshot as a sequence of chunks. A background thread consumes them while the state machine
/// keeps applying commands. An error stops the node, and its message becomes part of the exit
/// reason.
pub type SnapshotChunks = Box<dyn Iterator<Item = Result<Vec<u8>, Error>> + Send>;

/// An infallible in-memory [`Machine`] whose initial state is its [`Default`]. The same rules apply
/// to both traits. Every [`SerdeMachine`] implements this trait; for anything else, prefer
/// [`Machine`].
pub trait StateMachine: Default + Send + 'static {
    /// The state machine's name, which must never change: 1 to 58 characters from `a-z`, `0-9`, `-`
    /// and `_`. A node rejects data directories, peers and requests that belong to a state machine
    /// with another name.
    const NAME: &'static str;

    /// A decoded command.
    type Command<'a>;

    /// Decodes a command, and performs the validation that doesn't depend on the state.
    ///
    /// # Errors
    ///
    /// On error, the leader rejects the command. If the command is already in the log, a newer
    /// version accepted it, and this node stops with its state unchanged.
    fn decode(command: &[u8]) -> Result<Self::Command<'_>, Error>;

    /// Applies a committed command, and appends the reply. If the command can't be executed, report
    /// that in the reply.
    fn apply(&mut self, context: &Context<'_>, command: Self::Command<'_>, reply: &mut BytesMut);

    /// Appends the reply to a query. Queries are read-only and aren't logged.
    ///
    /// # Errors
    ///
    /// On error, the node rejects the query.
    fn query(&self, context: &Context<'_>, query: &[u8], reply: &mut BytesMut)
    -> Result<(), Error>;

    /// Starts a snapshot of the current state. Equal states must produce equal chunks on every
    /// node. This call blocks commands, so only clone here, and encode in the iterator.
    fn snapshot(&self) -> SnapshotChunks;

    /// Restores the next complete chunk of a snapshot. The first chunk is passed to a [`Default`]
    /// instance.
    ///
    /// # Errors
    ///
    /// On error, the node doesn't use the snapshot, and leaves it unmodified.
    fn restore(&mut self, context: &Context<'_>, chunk: &[u8]) -> Result<(), Error>;

    /// Returns a hash of the state, which nodes compare after 1,024 commands or one idle second.
    /// The default hashes a full snapshot. For a large state, maintain a sum of per-element hashes
    /// instead.
    fn hash(&self) -> u128 {
        default_hash::hash_or_store_error(self.snapshot())
    }

    /// Returns the approximate memory usage of the state, for the node's status and its `MaxMemory`
    /// limit.
    #[doc(alias = "memory_usage")]
    fn bytes(&self) -> u64 {
        0
    }

    /// Whether a command may make the state larger. The leader rejects such commands while memory
    /// is full.
    fn grows(_command: &Self::Command<'_>) -> bool {
        true
    }

    /// The earliest log time (see [`Context::time`]) at which [`StateMachine::expire`] has
    /// something to do. The leader of an idle cluster then appends an entry, within a second.
    fn deadline(&self) -> Option<LogTime> {
        None
    }

    /// Processes everything that has expired by [`Context::time`]. Called before every entry.
    fn expire(&mut self, _context: &Context<'_>) {}

    /// Called when the named session is closed, is replaced or expires.
    fn end_session(&mut self, _context: &Context<'_>, _name: &[u8]) {}

    /// Not a stable API. `Some` if the state machine verifies its snapshots.
    #[doc(hidden)]
    const AS_VERIFIED: Option<fn(&mut Self) -> &mut dyn VerifiedSnapshots> = None;
}
