//! The basic types of a cluster.
//!
//! - identifiers and numbers: [`NodeId`], [`Member`], [`Term`], [`Index`], [`LogId`] and others;
//! - time: [`Time`] is measured by one process, [`LogTime`] is carried by the log;
//! - the cluster: [`Configuration`] lists its members, and [`SnapshotId`] names a snapshot.
//!
//! Log entries and the messages between members are in the crate `raft-model`.

#[doc(hidden)]
pub use raft_model::{
    Actor, Append, AppendReply, Batch, BatchBuilder, Body, Bootstrap, BootstrapEntry, Chunk,
    ChunkReply, ClockOffset, ENTRY_FORMAT, ENTRY_HEADER_BYTES, EntryHeader, EntryKind, EntryMark,
    EntryRef, Founding, FoundingEntry, HardState, Hash128, History, Incident, IncidentKind,
    Lineage, MAX_PIECE_BYTES, MAX_SEATS, Message, PeerLevel, PeerMatch, PermissionEntries, Piece,
    PieceReply, ReadQuestion, Receipt, Restored, Round, Seat, Span, SplitMix64, Standing, TermRun,
    WriteSeq, etcd_trailer,
};
#[doc(inline)]
pub use raft_model::{
    BatchError, Boot, ByteReader, ClusterId, Configuration, EntryError, Epoch, Incarnation, Index,
    LogId, LogTime, MAX_ADDRESS_BYTES, MAX_CHUNK_BYTES, MAX_ENTRY_BYTES, MAX_MEMBERS, MAX_REMOVED,
    Malformed, Member, MemberInfo, MemberRole, NodeId, PutBytes, SnapshotId, StartNumber, Term,
    Time, printable,
};
