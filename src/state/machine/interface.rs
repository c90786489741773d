//! The trait for a machine that the program makes itself, and that may keep its state on disk.

use bytes::BytesMut;
use raft_model::{Index, LogTime};

use super::{Context, Error, SnapshotChunks, default_hash};

/// A state that a cluster replicates, in memory or on disk. The program makes the machine and gives it to its
/// node, so it can hold a path, a channel or a metric. For a small state,
/// [`SerdeMachine`](super::SerdeMachine) is less work.
///
/// A machine must be deterministic: its state and its replies may depend only on the commands and their
/// [`Context`]. The nodes compare their [hashes](Machine::hash) to find one that isn't.
///
/// The node calls one method at a time, and never on its event loop while it serves. So a method may wait for
/// a disk. Only `decode` and `grows`, which take no machine, must be quick.
///
/// An error or a panic stops the node, unless the method says otherwise. The node then calls nothing more, so it
/// never commits half a command.
///
/// # A machine on disk
///
/// The node keeps a *bookmark* in such a machine: a few keys and values with the last applied entry, the
/// clients' sessions and the users. [`commit`](Machine::commit) stores them atomically with the commands, and
/// [`bookmark`](Machine::bookmark) returns them at the next start. The node then applies only what follows.
///
/// ```
/// # mod raft_node { pub use raft_state::machine; }
/// use std::sync::mpsc::Replicator;
///
/// use raft_node::machine::{BytesMut, SnapshotChunks, Context, Error, Machine};
///
/// /// A counter in memory that tells the program of each new value.
/// struct Counter {
///     value: u64,
///     changes: Replicator<u64>,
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
    /// The machine's name, which must never change: 1 to 58 of `a-z`, `0-9`, `-` and `_`. A node
    /// refuses data directories, peers and requests of a machine with another name.
    const NAME: &'static str;

    /// A decoded command.
    type Command<'a>;

    /// Decodes a command, and checks what doesn't depend on the state.
    ///
    /// # Errors
    ///
    /// The leader refuses the command. If it is in the log already, a newer version has accepted it, and
    /// this node stops.
    fn decode(command: &[u8]) -> Result<Self::Command<'_>, Error>;

    /// Applies a committed command, and appends the reply.
    ///
    /// # Errors
    ///
    /// Only for a failure of this host, such as a full disk. A command that no node can carry out says so in its
    /// reply.
    fn apply(
        &mut self,
        context: &Context<'_>,
        command: Self::Command<'_>,
        reply: &mut BytesMut,
    ) -> Result<(), Error>;

    /// Ends a batch of entries, or a restore. Clients get their replies after it. Batches end at other entries
    /// on each node, so this must not change the state.
    ///
    /// A machine on disk commits its transaction here, together with the
    /// [changes of the bookmark](Commit::bookmark_changes). It needn't sync: the log has what a crash loses.
    fn commit(&mut self, _commit: &Commit) -> Result<(), Error> {
        Ok(())
    }

    /// All keys and values of the stored bookmark, in any order; none if the machine is new. The default, `None`,
    /// says that the machine keeps nothing on disk.
    fn bookmark(&mut self) -> Result<Option<Bookmark>, Error> {
        Ok(None)
    }

    /// Appends the reply to a query, which changes nothing and isn't in the log. No batch is open.
    ///
    /// # Errors
    ///
    /// The node refuses the query, and goes on.
    fn query(
        &mut self,
        context: &Context<'_>,
        query: &[u8],
        reply: &mut BytesMut,
    ) -> Result<(), Error>;

    /// Begins a snapshot of the present state. Another thread reads the chunks while the machine goes on
    /// changing, and they may take any time. No batch is open, unless the default `hash` calls this.
    ///
    /// With a `hash` of your own, the chunks of the same state may differ between nodes.
    ///
    /// A machine on disk should sync here. If a crash sets it back behind the snapshot, it is restored from that.
    fn snapshot(&mut self) -> Result<SnapshotChunks, Error>;

    /// Deletes the whole state, and the bookmark. The node calls this before a restore, and whenever it starts
    /// without a bookmark that it can use: **also at the very first start**.
    fn clear(&mut self) -> Result<(), Error>;

    /// Takes the next chunk of a snapshot, whole.
    fn restore(&mut self, context: &Context<'_>, chunk: &[u8]) -> Result<(), Error>;

    /// Called after the last chunk. If the chunks contain the bookmark of their writer, delete that here.
    fn restored(&mut self) -> Result<(), Error> {
        Ok(())
    }

    /// A hash of the state, with the open batch and without the bookmark. The nodes compare it after 1,024 commands
    /// or a quiet second. A machine on disk is also asked before each commit, and at its start.
    ///
    /// The default hashes a whole snapshot, so the same state must then give the same chunks. Commands and queries
    /// wait meanwhile. If snapshots are large or slow, update a hash of the data with each command instead.
    fn hash(&mut self) -> Result<u128, Error> {
        default_hash::hash_chunks(self.snapshot()?)
    }

    /// About how much memory the state takes, for the node's status and its `MaxMemory`.
    fn bytes(&self) -> u64 {
        0
    }

    /// About how much of the state is on disk. The node keeps room for snapshots of that size.
    fn disk_bytes(&mut self) -> Result<u64, Error> {
        Ok(0)
    }

    /// Whether a command may make the state larger. While memory or disk are full, the leader refuses those.
    fn grows(_command: &Self::Command<'_>) -> bool {
        true
    }

    /// The earliest log time at which [`Machine::expire`] has something to do. The leader of an
    /// idle cluster then appends an entry, within a second.
    fn deadline(&mut self) -> Result<Option<LogTime>, Error> {
        Ok(None)
    }

    /// Does what is due by [`Context::time`]. It is called before every entry.
    fn expire(&mut self, _context: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    /// The session of this name was closed or replaced, or has expired.
    fn end_session(&mut self, _context: &Context<'_>, _name: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

/// The keys and values by which a [machine on disk](Machine#a-machine-on-disk) resumes. Only the node reads them.
pub type Bookmark = Vec<(Vec<u8>, Vec<u8>)>;

/// Keys of a bookmark, each with its new value, or with `None` if it is to be deleted.
pub(crate) type BookmarkChanges = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// The end of a batch. The default, which changes no bookmark, is for unit tests.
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

    /// The keys of the bookmark that have changed: each with its new value, or with `None` if it is to be deleted.
    /// A machine in memory gets none.
    pub fn bookmark_changes(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.changes.iter().map(|(key, value)| (key.as_slice(), value.as_deref()))
    }
}
