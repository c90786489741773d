//! The types that the other crates share.
//!
//! - Identifiers: [`NodeId`], [`Member`], [`Term`], [`Index`] and [`LogId`].
//! - Log entries: [`EntryRef`] and [`Batch`]. An entry has one encoding, in memory, on disk and on the wire.
//! - Raft's RPCs and persistent state: [`Message`], [`HardState`] and [`Configuration`].
//! - Time: [`Time`] is measured by one process, and [`LogTime`] is replicated in the log.
//!
//! # Guarantees
//!
//! - A [`Batch`] holds consecutive entries with valid checksums.
//! - Decoders return an error for malformed input, and never panic.

use std::time::Duration;

mod batch;
mod bootstrap;
mod codec;
mod configuration;
mod date;
#[doc(hidden)]
mod deprecated;
mod entry;
pub mod etcd_trailer;
mod hash;
mod ids;
mod incident;
mod lineage;
pub mod log_target;
mod message;
pub mod names;
mod permission_entries;
mod provenance;
mod restored;
mod snapshot;
mod span;
mod splitmix;
mod time;

pub use batch::BatchError;
pub use batch::{Batch, BatchBuilder, EntryMark};
pub use bootstrap::{Bootstrap, BootstrapEntry, History};
pub use codec::{ByteReader, Malformed, PutBytes, printable};
pub use configuration::{
    Configuration, MAX_ADDRESS_BYTES, MAX_MEMBERS, MAX_REMOVED, MemberInfo, MemberRole,
};
pub use date::ClockOffset;
#[doc(hidden)]
pub use deprecated::*;
pub use entry::{ENTRY_FORMAT, ENTRY_HEADER_BYTES, EntryHeader, EntryKind, EntryRef};
pub use entry::{EntryError, MAX_ENTRY_BYTES};
pub use hash::Hash128;
pub use hash::little_endian;
pub use ids::{
    Boot, ClusterId, Epoch, Incarnation, Index, LogId, Member, NodeId, StartNumber, Term,
};
pub use ids::{Round, WriteSeq};
pub use incident::{Actor, Incident, IncidentKind};
pub use lineage::Lineage;
pub use message::{
    Append, AppendReply, Body, Chunk, ChunkReply, Message, PeerMatch, ReadQuestion, Receipt,
};
pub use permission_entries::PermissionEntries;
pub use provenance::{Doubt, Provenance};
pub use restored::Restored;
pub use snapshot::{MAX_CHUNK_BYTES, SnapshotId, SnapshotSource};
pub use span::{Span, TermRun};
pub use splitmix::SplitMix64;
pub use time::{LogTime, Time};

/// What a node must remember across restarts: its term and its vote in that term (paper, figure 2),
/// and how long a leader may rely on that vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The latest term that the node has seen.
    pub term: Term,
    /// The candidate that got the node's vote in `term`, if there was one.
    pub vote: Option<Member>,
    /// The longest lease grant that the node may have given in any of its runs: a promise to vote
    /// for nobody but the current leader, counted from that leader's last message. After a restart
    /// the node doesn't know when that came, so it keeps the promise for this long from its start.
    pub pledge: Duration,
}
