//! The basic types of a cluster.
//!
//! - identifiers and numbers: [`NodeId`], [`Member`], [`Term`], [`Index`], [`LogId`] and others;
//! - time: [`Time`] is measured by one process, [`LogTime`] is carried by the log;
//! - the cluster: [`Configuration`] lists its members, and [`SnapshotId`] names a snapshot;
//! - log entries: [`EntryHeader`] writes one, and [`EntryRef`] reads it.
//!
//! The messages between members are in the crate `raft-model`.

#[doc(no_inline)]
pub use raft_model::HistoryId;
#[doc(inline)]
pub use raft_model::{
    BatchError, Boot, ByteReader, ClusterId, Configuration, DecodeError, EntryError, EntryHeader,
    EntryKind, EntryRef, Epoch, Incarnation, Index, LogId, LogTime, MAX_ADDRESS_BYTES,
    MAX_CHUNK_BYTES, MAX_ENTRY_BYTES, MAX_MEMBERS, MAX_REMOVED, Member, MemberInfo, MemberRole,
    NodeId, PutBytes, SnapshotId, StartNumber, Term, Time, decode_printable,
};
