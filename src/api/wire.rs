//! The types of the wire protocol that clients see: the handshake, [`Request`]s, [`Reply`]s and
//! error codes.
//!
//! Frames and the messages between members are in the crate `raft-wire`.

#[doc(no_inline)]
pub use raft_wire::{AUTH_TOKEN, Authentication};
#[doc(inline)]
pub use raft_wire::{
    AdminRequest, ArchiveState, ArchiverStatus, ConnectionKind, Consistency, EventPage,
    FOREIGN_SESSION, FillStopReason, FirstBytes, ForeignProtocol, FrameKind, HealthReason, Hello,
    HelloRejection, HelloReply, HelloResult, IntendedAction, LeaderHint, LogPage, LogRequest,
    MAX_AUDIT_RECORDS, MAX_BULK_FRAME_BYTES, MAX_COUNTER, MAX_LOG_ANCHORS, MAX_TEXT_BYTES,
    MEMORY_FULL, MissingNode, PERMISSION_DENIED, PROTOCOL_VERSIONS, PeerInfo, PeerReport,
    Recipient, RejectionCause, RejectionCode, Reply, ReplyBody, Request, RequestBody,
    RetainedSnapshot, StatusReply, StatusRole, StorageKind, TrafficKind, UNKNOWN_USER,
    VersionRange, WRONG_STATE_MACHINE, WireError,
};
