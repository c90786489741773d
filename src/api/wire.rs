//! The types of the wire protocol that clients see: the handshake, [`Request`]s, [`Reply`]s and error codes.
//!
//! Frames and the messages between members are in the crate `raft-wire`.

#[doc(hidden)]
pub use raft_wire::{
    ANSWER_MAGIC, Announcement, Authentication, BootstrapReply, Capture, CaptureError, Describe,
    FRAME_HEADER_BYTES, Field, Filled, FoundingReply, Frame, FrameReader, GatePort, HELLO_MAGIC,
    Incoming, LONG_CALLS_LEVEL, ListedGate, MAX_CALLS_BYTES, MAX_HELLO_BYTES, OpenEvents,
    OpenFrame, OpenPart, Polled, Roster, SplitAppend, Summary, TOKEN, Verdict, encode_answer,
    encode_append_head, encode_bootstrap, encode_checkpoint_report, encode_done, encode_follows,
    encode_founding, encode_goodbye, encode_message, encode_point_report, encode_read,
    encode_refused, encode_write, open_answer, open_done, open_events, open_part, split_append,
};
#[doc(inline)]
pub use raft_wire::{
    Addressed, ArchiveReport, ArchiveState, ArchiverStatus, Awaited, Consistency, EventPage,
    FOREIGN_SESSION, FillEnd, FirstBytes, Foreign, HealthReason, Hello, HelloAnswer, HelloRefusal,
    HelloVerdict, Intent, KeptSnapshot, Kind, LeaderHint, LogPart, LogQuestion,
    MAX_BULK_FRAME_BYTES, MAX_COUNTER, MAX_PLACES, MAX_REPORTED, MAX_TEXT_BYTES, MEMORY_FULL,
    NOT_A_USER, NodeQuestion, OTHER_MACHINE, PERMISSION_DENIED, PROTOCOL, Party, PeerReport,
    Purpose, RefusalCause, RefusalCode, Reply, ReplyBody, Request, RequestBody, StatusReply,
    StatusRole, StorageKind, Traffic, VersionRange, WireError,
};
