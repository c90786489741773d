//! The types that all modules share. This module depends on none of the others.
//!
//! - identifiers and numbers: [`NodeId`], [`Member`], [`Term`], [`Index`], [`LogId`] and others;
//! - time: [`Time`] is measured by one process, [`LogTime`] is carried by the log;
//! - the cluster: [`Configuration`] lists its members, and [`SnapshotId`] names a snapshot.
//!
//! Log entries and the messages between members are here too, hidden because no client needs them.

use std::time::Duration;

mod batch;
mod bootstrap;
mod codec;
mod configuration;
mod date;
#[doc(hidden)]
mod deprecated;
mod entry;
#[doc(hidden)]
pub mod etcd_trailer;
mod hash;
mod ids;
mod incident;
mod lineage;
mod message;
pub(crate) mod names;
mod permission_entries;
mod provenance;
mod restored;
mod snapshot;
mod span;
mod splitmix;
mod time;

pub use batch::BatchError;
pub use codec::{ByteReader, Malformed, PutBytes, printable};
pub use configuration::{
    Configuration, MAX_ADDRESS_BYTES, MAX_MEMBERS, MAX_REMOVED, MemberInfo, MemberRole,
};
pub use entry::{EntryError, MAX_ENTRY_BYTES};
pub(crate) use hash::little_endian;
pub use ids::{
    Boot, ClusterId, Epoch, Incarnation, Index, LogId, Member, NodeId, StartNumber, Term,
};
pub use snapshot::{MAX_CHUNK_BYTES, SnapshotId};
pub use time::{LogTime, Time};

// For this project's programs and tests.
#[doc(hidden)]
pub use self::{
    batch::{Batch, BatchBuilder, EntryMark},
    bootstrap::{Bootstrap, BootstrapEntry, History},
    date::ClockOffset,
    deprecated::*,
    entry::{ENTRY_FORMAT, ENTRY_HEADER_BYTES, EntryHeader, EntryKind, EntryRef},
    hash::Hash128,
    ids::{Round, WriteSeq},
    incident::{Actor, Incident, IncidentKind},
    lineage::Lineage,
    message::{
        Append, AppendReply, Body, Chunk, ChunkReply, Message, PeerMatch, ReadQuestion, Receipt,
    },
    permission_entries::PermissionEntries,
    provenance::{Doubt, Provenance},
    restored::Restored,
    span::{Span, TermRun},
    splitmix::SplitMix64,
};

/// What a node must remember across restarts: its term and its vote in that term (paper, figure 2),
/// and how long a leader may rely on that vote.
#[doc(hidden)]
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
