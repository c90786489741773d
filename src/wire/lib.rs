//! The wire protocol: the handshake, length-prefixed frames, Raft messages, and client requests.
//!
//! A connection starts with a handshake, a [`Hello`] and its [`HelloReply`], whose layout is the
//! same in all versions. [`Frame`]s follow: either messages between peers, or a client's
//! [`Request`]s and their [`Reply`]s. This crate only encodes and decodes; the caller owns the
//! sockets. docs/specs/wire-protocol.md describes every byte.
//!
//! # Guarantees
//!
//! - Input never causes a panic. A protocol violation is a [`WireError`], after which the caller
//!   must close the connection.
//! - A frame's length is checked against the limit for its [`FrameKind`] before its body is buffered.
//! - A frame is decoded only if its checksums match.
//!
//! # Example: decode a frame
//!
//! ```
//! use bytes::BytesMut;
//! use raft_model::{MessageBody, Index, LogId, Term};
//! use raft_wire::{FrameReader, DecodedFrame, TrafficKind, encode_message};
//!
//! let request_vote = MessageBody::Vote { last: LogId::new(Term(6), Index(812)), transfer: false };
//! let mut sent = BytesMut::new();
//! encode_message(Term(7), &request_vote, &mut sent);
//!
//! // TCP may deliver a frame in parts.
//! let (mut first, mut rest) = sent.split_at(10);
//! let mut reader = FrameReader::after_handshake(TrafficKind::Peers);
//! reader.fill(&mut first, usize::MAX)?;
//! assert!(reader.next_frame()?.is_none());
//! reader.fill(&mut rest, usize::MAX)?;
//!
//! let frame = reader.next_frame()?.expect("the frame is complete");
//! assert_eq!(frame.decode()?, DecodedFrame::Message { term: Term(7), body: request_vote });
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod admin_request;
mod append;
mod archive;
mod bootstrap;
mod capture;
pub mod cause_text;
mod certificate_report;
mod codes;
mod data_age;
mod error;
mod event_page;
mod fields;
mod frame;
mod gate_roster;
mod handshake;
mod hello;
mod identity;
mod log_page;
mod message;
mod observed_address;
mod peer_state;
mod polled_stream;
mod reader;
mod reply;
mod request;
mod snapshot;
mod source_addresses;
mod status;
mod summary;
#[cfg(test)]
mod tests;
mod write_runs;

pub use admin_request::{AdminRequest, IntendedAction, MAX_AUDIT_RECORDS};
pub use append::{SplitAppend, encode_append_header, split_append};
pub use archive::{ArchiveState, ArchiverStatus};
pub use bootstrap::{BootstrapReply, encode_bootstrap};
pub use capture::{CaptureError, CaptureReader};
pub use certificate_report::{CertificateReport, ClientGroup};
pub use codes::{COMPARES_COLLECTION, VOLUME_FULL};
pub use codes::{
    FOREIGN_SESSION, HelloRejection, MEMORY_FULL, PERMISSION_DENIED, RejectionCause, RejectionCode,
    UNKNOWN_USER, WRONG_STATE_MACHINE,
};
pub use data_age::DataAge;
pub use error::{FirstBytes, ForeignProtocol, WireError};
pub use event_page::EventPage;
pub use frame::{
    DecodedFrame, FRAME_HEADER_BYTES, Frame, FrameBuilder, encode_checkpoint_report,
    encode_goodbye, encode_leader_hint,
};
pub use frame::{FrameKind, TrafficKind};
pub use gate_roster::{GateAnnouncement, GateEndpoint, GateInfo, GateRoster};
pub use hello::JoinRequest;
pub use hello::{AUTH_TOKEN, Authentication, HELLO_MAGIC, HELLO_REPLY_MAGIC, MAX_HELLO_BYTES};
pub use hello::{ClientClaim, HelloTags};
pub use hello::{
    ConnectionKind, Hello, HelloReply, HelloResult, PeerInfo, Recipient, VersionRange,
};
pub use identity::KnownProgress;
pub use identity::{IdentityTags, MemberState};
pub use log_page::{LogPage, LogRequest, MAX_LOG_ANCHORS};
pub use message::encode_message;
pub use observed_address::ObservedAddress;
pub use peer_state::PeerState;
pub use polled_stream::PolledStream;
pub use reader::FillStopReason;
pub use reader::{FillResult, FrameReader};
pub use reply::{
    EventsReplyBuilder, ReadPartBuilder, encode_read_reply, encode_rejection, encode_write_reply,
    start_events_reply, start_read_part, start_read_reply, start_write_reply,
};
pub use reply::{LeaderHint, Reply, ReplyBody, RetainedSnapshot};
pub use request::{Consistency, Request, RequestBody};
pub use request::{encode_read, encode_write};
pub use source_addresses::SourceAddresses;
pub use status::{HealthReason, MissingNode, PeerReport, StatusReply, StatusRole, StorageKind};
pub use summary::{DescribeFn, MessageSummary, SummaryValue};
pub use write_runs::{BorrowedWrite, WriteReplies};

/// The protocol versions that this build supports.
pub const PROTOCOL_VERSIONS: VersionRange = VersionRange { lowest: 1, highest: 1 };

/// The maximum size of an AppendEntries frame, unless it holds a single larger entry. The limit is
/// small so that a heartbeat queued behind such a frame isn't delayed for long.
pub const MAX_BULK_FRAME_BYTES: usize = 64 << 10;

/// The maximum size of a request that carries a batch of Redis commands: the 16 MiB that a gate
/// accepts from a client, plus a script. A batch may exceed the entry size limit, since only its
/// effects are logged.
pub const MAX_REDIS_BATCH_BYTES: usize = 17 << 20;

/// The request id of the ping by which a client subscribes to reports of its long-running requests.
/// The node sends the reports as [`ReplyBody::Part`]s with this id.
pub const SLOW_REQUESTS_PING_ID: u64 = 0;

/// The maximum length of the text in a rejection or goodbye, in bytes. The sender truncates longer
/// texts.
pub const MAX_TEXT_BYTES: usize = 1024;

/// The maximum accepted term, index, round or boot count. No real cluster reaches it, and
/// arithmetic on smaller values can't overflow.
pub const MAX_COUNTER: u64 = 1 << 62;
