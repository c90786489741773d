//! The data types and encodings that the other crates share. Comments cite the Raft *paper*
//! (extended version) and Ongaro's *dissertation*; docs/guide/concepts.md has a glossary.
//!
//! - Identifiers: [`NodeId`], [`Member`], [`Term`], [`Index`] and [`LogId`].
//! - Log entries: [`EntryRef`] and [`Batch`]. An entry has one encoding, in memory, on disk and on the wire.
//! - Raft's RPCs and persistent state: [`Message`], [`HardState`] and [`Configuration`].
//! - Commit groups: the [`Gatherer`], which leaders and gates share.
//! - What operators see: the log [`events`], their reasons, and health problems.
//! - Time: [`Time`] is measured by one process, and [`LogTime`] is replicated in the log.
//!
//! # Guarantees
//!
//! - A [`Batch`] holds consecutive entries with valid checksums.
//! - Decoders return an error for malformed input, and never panic.

#[cfg(all(feature = "require-linux", not(target_os = "linux")))]
compile_error!(
    "raft, raft-ctl and raft-gate need Linux: use the container image \
     (docs/guide/how-to/containers.md), or `default-features = false` for the client library alone"
);

use std::time::Duration;

mod anonymous_clients;
mod audit;
mod batch;
mod bootstrap;
mod certificate_id;
mod clock_offset;
mod clock_offsets;
mod codec;
mod configuration;
mod configuration_entry;
mod crc;
mod entry;
pub mod etcd_trailer;
pub mod events;
pub mod feature_level;
mod gathering;
mod hash;
mod ids;
mod index_range;
mod initial_state;
mod lineage;
pub mod log_target;
mod login_reason;
mod message;
pub mod names;
mod permission_entries;
mod provenance;
pub mod quoting;
mod snapshot;
mod splitmix;
mod time;

pub use anonymous_clients::AnonymousClients;
pub use audit::{AuditActor, AuditKind, AuditRecord};
pub use batch::BatchError;
pub use batch::{Batch, BatchBuilder, EntryMeta};
pub use bootstrap::{Bootstrap, BootstrapEntry, HistoryId};
pub use certificate_id::CertificateId;
pub use clock_offset::ClockOffset;
pub use clock_offsets::ClockOffsets;
pub use codec::{ByteReader, DecodeError, PutBytes, decode_printable};
pub use codec::{CACHE_LINE_BYTES, prefetch_for_append};
pub use configuration::{
    Configuration, MAX_ADDRESS_BYTES, MAX_MEMBERS, MAX_REMOVED, MemberInfo, MemberRole,
};
pub use configuration_entry::ConfigurationEntry;
pub use crc::crc32;
pub use entry::{ENTRY_FORMAT, ENTRY_HEADER_BYTES, EntryHeader, EntryKind, EntryRef};
pub use entry::{EntryError, MAX_ENTRY_BYTES};
pub use gathering::Gatherer;
pub use hash::Hash128;
pub use hash::read_uint_le;
pub use ids::{
    Boot, ClusterId, Epoch, Incarnation, Index, LogId, Member, NodeId, StartNumber, Term,
};
pub use ids::{Round, WriteSeq};
pub use index_range::{IndexRange, TermRun};
pub use initial_state::{InitialState, StoredCommit};
pub use lineage::Lineage;
pub use login_reason::LoginReason;
pub use message::{
    AppendEntries, AppendEntriesReply, InstallSnapshot, InstallSnapshotReply, Message, MessageBody,
    PeerMatch, ReadIndexId, SnapshotProgress,
};
pub use permission_entries::PermissionEntries;
pub use provenance::{DoubtReason, Provenance};
pub use snapshot::{MAX_CHUNK_BYTES, SnapshotId, SnapshotSource};
pub use splitmix::SplitMix64;
pub use time::{LogTime, Time};

/// The persistent state of a node: its current term, its vote in that term (paper, figure 2), and
/// its maximum lease grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The paper's `currentTerm`: the latest term that the node has seen.
    #[doc(alias("currentTerm", "current_term"))]
    pub term: Term,
    /// The paper's `votedFor`: the candidate that received the node's vote in `term`, if any.
    #[doc(alias("votedFor", "voted_for"))]
    pub vote: Option<Member>,
    /// The longest lease grant that the node may have issued, including before a restart.
    ///
    /// A lease grant is a promise to vote for no one but the current leader, measured from that
    /// leader's last message. A restarted node doesn't know when that message arrived, so it keeps
    /// the promise for this long after startup.
    #[doc(alias = "lease_grant")]
    pub pledge: Duration,
}
