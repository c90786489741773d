//! The types that all modules share. This module depends on none of the others.
//!
//! - identifiers and numbers: [`NodeId`], [`Member`], [`Term`], [`Index`], [`LogId`] and others;
//! - time: [`Time`] is measured by one process, [`LogTime`] is carried by the log;
//! - the log: [`EntryHeader`], [`EntryRef`] and [`Batch`], with one encoding for wire and disk;
//! - the cluster: [`Configuration`], which can be joint;
//! - messages between members: [`Message`];
//! - snapshots: [`SnapshotId`] names one, and [`Hash128`] lets replicas compare what they hold.

use std::time::Duration;

mod batch;
mod bootstrap;
mod codec;
mod configuration;
#[doc(hidden)]
mod deprecated;
mod entry;
mod hash;
mod ids;
mod message;
mod permission_entries;
mod restored;
mod snapshot;
mod span;
mod time;

pub use batch::{Batch, BatchBuilder, BatchError, EntryMark};
pub use bootstrap::{Bootstrap, BootstrapEntry};
pub use codec::{ByteReader, Malformed, PutBytes, printable};
pub use configuration::{
    Configuration, MAX_ADDRESS_BYTES, MAX_MEMBERS, MAX_REMOVED, MemberInfo, MemberRole,
};
#[doc(hidden)]
pub use deprecated::*;
pub use entry::{
    ENTRY_FORMAT, ENTRY_HEADER_BYTES, EntryError, EntryHeader, EntryKind, EntryRef, MAX_ENTRY_BYTES,
};
pub use hash::Hash128;
pub use ids::{
    Boot, ClusterId, Epoch, Incarnation, Index, LogId, Member, NodeId, Round, StartNumber, Term,
    WriteSeq,
};
pub use message::{
    Append, AppendReply, Body, Chunk, ChunkReply, Message, PeerMatch, ReadQuestion, Receipt,
};
pub use permission_entries::PermissionEntries;
pub use restored::Restored;
pub use snapshot::{MAX_CHUNK_BYTES, SnapshotId};
pub use span::{Span, TermRun};
pub use time::{LogTime, Time};

/// What a node must remember across restarts: its term and its vote in that term (paper, figure 2),
/// and how long a leader may rely on that vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The latest term that the node has seen.
    pub term: Term,
    /// The candidate that got the node's vote in `term`, if there was one.
    pub vote: Option<Member>,
    /// The longest time for which the node may have promised, in any of its runs, to vote for
    /// nobody but the current leader. The promise counts from a leader's message. After a restart
    /// the node doesn't know when the last one came, so it keeps the promise for this long from its
    /// start.
    pub pledge: Duration,
}
