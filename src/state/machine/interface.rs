//! The trait for custom state machines, which the application constructs and which may keep their
//! state on disk.

use bytes::BytesMut;
use raft_model::{Index, LogTime};

use super::custom::VerifiedSnapshots;
use super::{Context, Error, SnapshotChunks, default_hash};

/// A replicated state machine, in memory or on disk. The application constructs it and passes it to
/// the node, so it can hold a path, a channel or a metric. For a small state,
/// [`SerdeMachine`](super::SerdeMachine) is less work.
///
/// A state machine must be deterministic: its state and its replies may depend only on the commands
/// and their [`Context`]. Nodes compare their [hashes](Machine::hash) to detect divergence.
///
/// The node calls one method at a time, and never on its event loop while it is serving, so a
/// method may block on disk I/O. Only `decode` and `grows`, which don't take `self`, must be fast.
///
/// An error or a panic stops the node, unless the method's documentation says otherwise. The node
/// then makes no further calls, so it never commits a partially applied command.
///
/// # A machine on disk
///
/// The node stores a *bookmark* in a persistent state machine: a few key-value pairs that hold the
/// last applied entry, the client sessions and the users. [`commit`](Machine::commit) persists them
/// atomically with the commands, and [`bookmark`](Machine::bookmark) returns them at the next
/// startup. The node then applies only the later entries.
///
/// ```
/// # mod raft_node { pub use raft_state::machine; }
/// use std::sync::mpsc::Sender;
///
/// use raft_node::machine::{BytesMut, SnapshotChunks, Context, Error, Machine};
///
/// /// A counter in memory that tells the program of each new value.
/// struct Counter {
///     value: u64,
///     changes: Sender<u64>,
/// }
///
/// impl Machine for Counter {
///     const NAME: &'static str = "counter";
///     type Command<'a> = u64;
///
///     fn decode(command: &[u8]) -> Result<u64, Error> {
///         Ok(u64::from_le_bytes(command.try_into()?))
///     }
///     fn apply(&mut self, _: &Context<'_>, by: u64, _: &mut BytesMut) -> Result<(), Error> {
///         self.value = self.value.saturating_add(by);
///         Ok(self.changes.send(self.value)?)
///     }
///     fn query(&mut self, _: &Context<'_>, _: &[u8], reply: &mut BytesMut) -> Result<(), Error> {
///         reply.extend_from_slice(&self.value.to_le_bytes());
///         Ok(())
///     }
///     fn snapshot(&mut self) -> Result<SnapshotChunks, Error> {
///         Ok(Box::new([Ok(self.value.to_le_bytes().to_vec())].into_iter()))
///     }
///     fn clear(&mut self) -> Result<(), Error> {
///         self.value = 0;
///         Ok(())
///     }
///     fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
///         self.value = u64::from_le_bytes(chunk.try_into()?);
///         Ok(())
///     }
/// }
/// ```
pub trait Machine: Send + 'static {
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
    /// version accepted it, and this node stops.
    fn decode(command: &[u8]) -> Result<Self::Command<'_>, Error>;

    /// Applies a committed command, and appends the reply.
    ///
    /// # Errors
    ///
    /// Return an error only for a local failure, such as a full disk. If no node could execute the
    /// command, report that in the reply.
    fn apply(
        &mut self,
        context: &Context<'_>,
        command: Self::Command<'_>,
        reply: &mut BytesMut,
    ) -> Result<(), Error>;

    /// Finishes a batch of entries, or a restore. A batch is *open* from its first entry until this
    /// call. Clients get their replies after this returns. Batch boundaries differ between nodes,
    /// so this must not change the state.
    ///
    /// A persistent state machine commits its transaction here, together with the [bookmark
    /// changes](Commit::bookmark_changes). It needn't sync: anything lost in a crash is still in
    /// the log.
    fn commit(&mut self, _commit: &Commit) -> Result<(), Error> {
        Ok(())
    }

    /// Returns all key-value pairs of the stored bookmark, in any order; the list is empty for a
    /// new state machine. The default, `None`, means that the state machine keeps nothing on disk.
    fn bookmark(&mut self) -> Result<Option<Bookmark>, Error> {
        Ok(None)
    }

    /// Appends the reply to a query. Queries are read-only and aren't logged. No batch is open
    /// during this call.
    ///
    /// # Errors
    ///
    /// On error, the node rejects the query and keeps running.
    fn query(
        &mut self,
        context: &Context<'_>,
        query: &[u8],
        reply: &mut BytesMut,
    ) -> Result<(), Error>;

    /// Starts a snapshot of the current state. Another thread reads the chunks, without a time
    /// limit, while the state machine keeps applying commands. No batch is open, unless the caller
    /// is the default `hash`.
    ///
    /// If you override `hash`, the chunks for the same state may differ between nodes.
    ///
    /// A persistent state machine should sync here. If a crash rolls it back to before the
    /// snapshot, it is restored from the snapshot.
    fn snapshot(&mut self) -> Result<SnapshotChunks, Error>;

    /// Whether the state machine stores no data. Otherwise a node with a new data directory exits,
    /// instead of calling [`clear`](Machine::clear). Look at the data itself, which another program
    /// may have written.
    ///
    /// The default is true for a state machine in memory, and for one whose snapshot has no bytes.
    /// So implement this if the state machine is on disk, and even an empty snapshot has a header.
    fn is_empty(&mut self) -> Result<bool, Error> {
        if self.bookmark()?.is_some() {
            for chunk in self.snapshot()? {
                if !chunk?.is_empty() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Deletes the whole state, including the bookmark. The node calls this before a restore, and
    /// whenever it starts without a usable bookmark.
    fn clear(&mut self) -> Result<(), Error>;

    /// Restores the next complete chunk of a snapshot.
    fn restore(&mut self, context: &Context<'_>, chunk: &[u8]) -> Result<(), Error>;

    /// Finishes a restore, after the last chunk. If the chunks contain the bookmark of the node
    /// that wrote them, delete it here.
    #[doc(alias = "finish_restore")]
    fn restored(&mut self) -> Result<(), Error> {
        Ok(())
    }

    /// Returns a hash of the state, including the open batch and excluding the bookmark. Nodes
    /// compare it after 1,024 commands or one idle second. For a persistent state machine, it is
    /// also called before each commit and at startup.
    ///
    /// The default hashes a full snapshot, so equal states must produce equal chunks, and it blocks
    /// commands and queries. If snapshots are large or slow, update a hash incrementally with each
    /// command instead.
    fn hash(&mut self) -> Result<u128, Error> {
        default_hash::hash_chunks(self.snapshot()?)
    }

    /// Returns the approximate memory usage of the state, for the node's status and its `MaxMemory`
    /// limit.
    #[doc(alias = "memory_usage")]
    fn bytes(&self) -> u64 {
        0
    }

    /// Returns the approximate on-disk size of the state. The node reserves free space for
    /// snapshots of that size.
    fn disk_bytes(&mut self) -> Result<u64, Error> {
        Ok(0)
    }

    /// Whether a command may make the state larger. The leader rejects such commands while memory
    /// or disk is full.
    fn grows(_command: &Self::Command<'_>) -> bool {
        true
    }

    /// The earliest log time (see [`Context::time`]) at which [`Machine::expire`] has something to
    /// do. The leader of an idle cluster then appends an entry, within a second.
    fn deadline(&mut self) -> Result<Option<LogTime>, Error> {
        Ok(None)
    }

    /// Processes everything that has expired by [`Context::time`]. Called before every entry.
    fn expire(&mut self, _context: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    /// Called when the named session is closed, is replaced or expires.
    fn end_session(&mut self, _context: &Context<'_>, _name: &[u8]) -> Result<(), Error> {
        Ok(())
    }

    /// Not a stable API. `Some` if the state machine verifies its snapshots.
    #[doc(hidden)]
    fn as_verified(&mut self) -> Option<&mut dyn VerifiedSnapshots> {
        None
    }

    /// Not a stable API. If the state machine verifies its snapshots, returns another instance, on
    /// which the node tries out a received one.
    #[doc(hidden)]
    fn trial_instance() -> Option<Self>
    where
        Self: Sized,
    {
        None
    }
}

/// The key-value pairs from which a [persistent state machine](Machine#a-machine-on-disk) resumes.
/// Only the node interprets them.
pub type Bookmark = Vec<(Vec<u8>, Vec<u8>)>;

/// Bookmark keys, each with its new value, or `None` to delete it.
pub(crate) type BookmarkChanges = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// Describes the batch being committed. The default value, which has no bookmark changes, is for
/// unit tests.
#[derive(Debug, Default)]
pub struct Commit {
    #[doc(hidden)]
    pub index: Index,
    #[doc(hidden)]
    pub changes: BookmarkChanges,
}

impl Commit {
    /// The last entry of the batch.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.index
    }

    /// The changed bookmark keys, each with its new value, or `None` to delete it. Empty for an
    /// in-memory state machine.
    pub fn bookmark_changes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.changes.iter().map(|(key, value)| (key.as_slice(), value.as_deref()))
    }
}
