//! The types of the wire protocol that clients see: the handshake, [`Request`]s, [`Reply`]s and
//! error codes.
//!
//! Frames and the messages between members are in the crate `raft-wire`.

#[doc(hidden)]
pub use raft_wire::compat::*;
#[doc(hidden)]
pub use raft_wire::{
    AUTH_TOKEN, Authentication, BootstrapReply, CaptureError, CaptureReader, DecodedFrame,
    DescribeFn, EventsReplyBuilder, FRAME_HEADER_BYTES, FillResult, Frame, FrameBuilder,
    FrameReader, GateAnnouncement, GateEndpoint, GateInfo, GateRoster, HELLO_MAGIC,
    HELLO_REPLY_MAGIC, MAX_HELLO_BYTES, MAX_REDIS_BATCH_BYTES, MessageSummary, PolledStream,
    ReadPartBuilder, SplitAppend, SummaryValue, encode_append_header, encode_bootstrap,
    encode_checkpoint_report, encode_goodbye, encode_leader_hint, encode_message, encode_read,
    encode_read_reply, encode_rejection, encode_write, encode_write_reply, split_append,
    start_events_reply, start_read_part, start_read_reply, start_write_reply,
};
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
