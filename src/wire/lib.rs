//! The network protocol: the handshake, frames, messages between members, and client requests.
//!
//! A connection begins with a [`Hello`] and its [`HelloAnswer`], whose layout is the same in all
//! versions. Then frames follow: messages between members ([`Kind::Append`] and others), or a
//! client's [`Request`]s and their [`Reply`]s. docs/wire-protocol.md describes every byte.
//!
//! Encoders append to a buffer that the caller reuses, and decoded frames share the reader's
//! buffer. Anything that violates the protocol is a [`WireError`], after which the caller must
//! close that connection.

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
pub(crate) mod tests;

pub use archive::{ArchiveReport, ArchiveState, ArchiverStatus};
#[cfg(feature = "node")]
pub(crate) use codes::VOLUME_FULL;
pub use codes::{
    FOREIGN_SESSION, HelloRefusal, MEMORY_FULL, NOT_A_USER, OTHER_MACHINE, PERMISSION_DENIED,
    RefusalCause, RefusalCode,
};
pub use error::{FirstBytes, Foreign, WireError};
pub use event_page::EventPage;
pub use frame::{Kind, Traffic};
#[cfg(feature = "node")]
pub(crate) use hello::Application;
/// The earlier name of [`HelloVerdict`].
#[doc(hidden)]
pub use hello::HelloVerdict as Verdict;
pub use hello::{Addressed, Hello, HelloAnswer, HelloVerdict, Party, Purpose, VersionRange};
#[cfg(feature = "node")]
pub(crate) use identity::{IdentityTags, Seat};
pub use log_part::{LogPart, LogQuestion, MAX_PLACES};
pub use node_question::{Intent, MAX_REPORTED, NodeQuestion};
pub use reader::FillEnd;
pub use reply::{KeptSnapshot, LeaderHint, Reply, ReplyBody};
pub use request::{Consistency, Request, RequestBody};
pub use status::{Awaited, HealthReason, PeerReport, StatusReply, StatusRole, StorageKind};

pub(crate) use hello::{Claim, Tags};
pub(crate) use sighting::Sighting;

// For this project's programs and tests.
#[doc(hidden)]
pub use self::{
    append::{SplitAppend, encode_append_head, split_append},
    bootstrap::{BootstrapReply, encode_bootstrap},
    capture::{Capture, CaptureError},
    deprecated::*,
    frame::{
        FRAME_HEADER_BYTES, Frame, Incoming, OpenFrame, encode_checkpoint_report, encode_follows,
        encode_goodbye,
    },
    hello::{ANSWER_MAGIC, Authentication, HELLO_MAGIC, MAX_HELLO_BYTES, TOKEN},
    identity::KnownMatch,
    peer::encode_message,
    peer_state::PeerState,
    polled::Polled,
    reader::{Filled, FrameReader},
    reply::{
        OpenEvents, OpenPart, encode_answer, encode_done, encode_refused, open_answer, open_done,
        open_events, open_part,
    },
    request::{encode_read, encode_write},
    roster::{Announcement, GatePort, ListedGate, Roster},
    summary::{Describe, Field, Summary},
};

/// The protocol versions that this program supports.
pub const PROTOCOL: VersionRange = VersionRange { lowest: 1, highest: 1 };

/// The longest frame with entries, unless it holds a single longer entry. It is short, so a
/// heartbeat that is sent after it isn't delayed for long.
pub const MAX_BULK_FRAME_BYTES: usize = 64 << 10;

/// The longest request with a batch of Redis commands: the 16 MiB that a gate takes from a client, and a
/// script. It may be longer than an entry, since the log gets only its effects.
#[doc(hidden)]
pub const MAX_CALLS_BYTES: usize = 17 << 20;

/// The feature level from which on all nodes read such requests. Earlier ones close the connection.
#[doc(hidden)]
pub const LONG_CALLS_LEVEL: u32 = 9;

/// The id of the ping with which a client asks to be told which of its requests the node has been executing for long.
/// It is told so in [`ReplyBody::Part`]s with this id.
pub(crate) const LISTENING_PING: u64 = 0;

/// The longest text in a refusal or goodbye, in bytes. Longer texts are cut before they are sent.
pub const MAX_TEXT_BYTES: usize = 1024;

/// The highest term, index, round or boot number that is accepted. No running cluster gets there,
/// and calculations with lower numbers can't overflow.
pub const MAX_COUNTER: u64 = 1 << 62;
