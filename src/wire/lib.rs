//! The wire protocol: the handshake, length-prefixed frames, Raft's messages, and client requests.
//!
//! A connection begins with a [`Hello`] and its [`HelloAnswer`], whose layout is the same in all versions. Then
//! [`Frame`]s follow: messages between members, or a client's [`Request`]s and their [`Reply`]s. This crate only
//! encodes and decodes; the caller owns the sockets. docs/wire-protocol.md describes every byte.
//!
//! # Guarantees
//!
//! - Input never causes a panic. A protocol violation is a [`WireError`], after which the caller must close the
//!   connection.
//! - A frame's length is checked against the limit for its [`Kind`] before its body is buffered.
//! - A frame is decoded only if its checksums match.
//!
//! # Example: decode a frame
//!
//! ```
//! use bytes::BytesMut;
//! use raft_model::{Body, Index, LogId, Term};
//! use raft_wire::{FrameReader, Incoming, Traffic, encode_message};
//!
//! let request_vote = Body::Vote { last: LogId::new(Term(6), Index(812)), transfer: false };
//! let mut sent = BytesMut::new();
//! encode_message(Term(7), &request_vote, &mut sent);
//!
//! // TCP may deliver a frame in parts.
//! let (mut first, mut rest) = sent.split_at(10);
//! let mut reader = FrameReader::after_handshake(Traffic::Peers);
//! reader.fill(&mut first, usize::MAX)?;
//! assert!(reader.frame()?.is_none());
//! reader.fill(&mut rest, usize::MAX)?;
//!
//! let frame = reader.frame()?.expect("the frame is complete");
//! assert_eq!(frame.decode()?, Incoming::Message { term: Term(7), body: request_vote });
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod append;
mod archive;
mod bootstrap;
mod capture;
mod chunk;
mod codes;
#[doc(hidden)]
mod deprecated;
mod error;
mod event_page;
mod fields;
mod frame;
mod handshake;
mod hello;
mod identity;
mod log_part;
mod node_question;
mod peer;
mod peer_state;
mod polled;
mod reader;
mod reply;
mod request;
mod roster;
mod sighting;
mod status;
mod summary;
#[cfg(test)]
mod tests;

pub use append::{SplitAppend, encode_append_head, split_append};
pub use archive::{ArchiveReport, ArchiveState, ArchiverStatus};
pub use bootstrap::{BootstrapReply, encode_bootstrap};
pub use capture::{Capture, CaptureError};
pub use codes::VOLUME_FULL;
pub use codes::{
    FOREIGN_SESSION, HelloRefusal, MEMORY_FULL, NOT_A_USER, OTHER_MACHINE, PERMISSION_DENIED,
    RefusalCause, RefusalCode,
};
#[doc(hidden)]
pub use deprecated::*;
pub use error::{FirstBytes, Foreign, WireError};
pub use event_page::EventPage;
pub use frame::{
    FRAME_HEADER_BYTES, Frame, Incoming, OpenFrame, encode_checkpoint_report, encode_follows,
    encode_goodbye,
};
pub use frame::{Kind, Traffic};
pub use hello::Application;
/// The earlier name of [`HelloVerdict`].
#[doc(hidden)]
pub use hello::HelloVerdict as Verdict;
pub use hello::{ANSWER_MAGIC, Authentication, HELLO_MAGIC, MAX_HELLO_BYTES, TOKEN};
pub use hello::{Addressed, Hello, HelloAnswer, HelloVerdict, Party, Purpose, VersionRange};
pub use hello::{Claim, Tags};
pub use identity::KnownMatch;
pub use identity::{IdentityTags, Seat};
pub use log_part::{LogPart, LogQuestion, MAX_PLACES};
pub use node_question::{Intent, MAX_REPORTED, NodeQuestion};
pub use peer::encode_message;
pub use peer_state::PeerState;
pub use polled::Polled;
pub use reader::FillEnd;
pub use reader::{Filled, FrameReader};
pub use reply::{KeptSnapshot, LeaderHint, Reply, ReplyBody};
pub use reply::{
    OpenEvents, OpenPart, encode_answer, encode_done, encode_refused, open_answer, open_done,
    open_events, open_part,
};
pub use request::{Consistency, Request, RequestBody};
pub use request::{encode_read, encode_write};
pub use roster::{Announcement, GatePort, ListedGate, Roster};
pub use sighting::Sighting;
pub use status::{Awaited, HealthReason, PeerReport, StatusReply, StatusRole, StorageKind};
pub use summary::{Describe, Field, Summary};

/// The protocol versions that this program supports.
pub const PROTOCOL: VersionRange = VersionRange { lowest: 1, highest: 1 };

/// The longest frame with entries, unless it holds a single longer entry. It is short, so a
/// heartbeat that is sent after it isn't delayed for long.
pub const MAX_BULK_FRAME_BYTES: usize = 64 << 10;

/// The longest request with a batch of Redis commands: the 16 MiB that a gate takes from a client, and a
/// script. It may be longer than an entry, since the log gets only its effects.
pub const MAX_CALLS_BYTES: usize = 17 << 20;

/// The feature level from which on all nodes read such requests. Earlier ones close the connection.
pub const LONG_CALLS_LEVEL: u32 = 9;

/// The id of the ping with which a client asks to be told which of its requests the node has been executing for long.
/// It is told so in [`ReplyBody::Part`]s with this id.
pub const LISTENING_PING: u64 = 0;

/// The longest text in a refusal or goodbye, in bytes. Longer texts are cut before they are sent.
pub const MAX_TEXT_BYTES: usize = 1024;

/// The highest term, index, round or boot number that is accepted. No running cluster gets there,
/// and calculations with lower numbers can't overflow.
pub const MAX_COUNTER: u64 = 1 << 62;
