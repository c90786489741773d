//! The names that earlier releases used. They keep old programs compiling; new code must not use
//! them.

use bytes::BytesMut;
use raft_model::*;

use super::*;
pub use super::{
    AUTH_TOKEN as TOKEN, AdminRequest as NodeQuestion, BootstrapReply as FoundingReply,
    CaptureReader as Capture, ConnectionKind as Purpose, DecodedFrame as Incoming,
    DescribeFn as Describe, EventsReplyBuilder as OpenEvents, FillResult as Filled,
    FillStopReason as FillEnd, ForeignProtocol as Foreign, FrameBuilder as OpenFrame,
    FrameKind as Kind, GateAnnouncement as Announcement, GateEndpoint as GatePort,
    GateInfo as ListedGate, GateRoster as Roster, HELLO_REPLY_MAGIC as ANSWER_MAGIC,
    HelloRejection as HelloRefusal, HelloReply as HelloAnswer, HelloResult as HelloVerdict,
    HelloResult as Verdict, IntendedAction as Intent, LogPage as LogPart,
    LogRequest as LogQuestion, MAX_AUDIT_RECORDS as MAX_REPORTED, MAX_LOG_ANCHORS as MAX_PLACES,
    MAX_REDIS_BATCH_BYTES as MAX_CALLS_BYTES, MessageSummary as Summary, MissingNode as Awaited,
    PROTOCOL_VERSIONS as PROTOCOL, PeerInfo as Party, PolledStream as Polled,
    ReadPartBuilder as OpenPart, Recipient as Addressed, RejectionCause as RefusalCause,
    RejectionCode as RefusalCode, RetainedSnapshot as KeptSnapshot, SummaryValue as Field,
    TrafficKind as Traffic, UNKNOWN_USER as NOT_A_USER, WRONG_STATE_MACHINE as OTHER_MACHINE,
    encode_append_header as encode_append_head, encode_bootstrap as encode_founding,
    encode_checkpoint_report as encode_point_report, encode_leader_hint as encode_follows,
    encode_read_reply as encode_answer, encode_rejection as encode_refused,
    encode_write_reply as encode_done, start_events_reply as open_events,
    start_read_part as open_part, start_read_reply as open_answer, start_write_reply as open_done,
};

#[doc(hidden)]
impl AdminRequest {
    pub fn is_kind_of(query: &[u8]) -> bool {
        Self::matches_tag(query)
    }
}

#[doc(hidden)]
impl ArchiverStatus {}

#[doc(hidden)]
impl EventsReplyBuilder {
    pub fn seal(self, through: Index, out: &mut BytesMut) {
        self.finish(through, out)
    }
}

#[doc(hidden)]
impl ForeignProtocol {
    pub fn recognise(stream: &[u8]) -> ForeignProtocol {
        Self::detect(stream)
    }
}

#[doc(hidden)]
impl FrameBuilder {
    pub fn seal(self, out: &mut BytesMut) {
        self.finish(out)
    }
}

#[doc(hidden)]
impl FrameReader {
    pub fn accepting() -> FrameReader {
        Self::inbound()
    }

    pub fn calling(kind: ConnectionKind) -> FrameReader {
        Self::outbound(kind)
    }

    pub fn at_end(&self) -> Result<(), WireError> {
        self.check_eof()
    }

    pub fn hello(&mut self) -> Result<Option<Hello>, WireError> {
        self.read_hello()
    }

    pub fn answer(&mut self) -> Result<Option<HelloReply>, WireError> {
        self.read_hello_reply()
    }

    pub fn frame(&mut self) -> Result<Option<Frame>, WireError> {
        self.next_frame()
    }
}

#[doc(hidden)]
impl Hello {
    pub fn encode_with(&self, max_memory: Option<u64>, out: &mut BytesMut) {
        self.encode_with_max_memory(max_memory, out)
    }
}

#[doc(hidden)]
impl HelloReply {
    pub fn encode_with(&self, max_memory: Option<u64>, out: &mut BytesMut) {
        self.encode_with_max_memory(max_memory, out)
    }
}

#[doc(hidden)]
impl ReadPartBuilder {
    pub fn seal(self, is_last: bool, out: &mut BytesMut) {
        self.finish(is_last, out)
    }
}

#[doc(hidden)]
impl RejectionCause {
    pub const fn is_denial(self) -> bool {
        self.is_permission_denied()
    }

    pub fn of(code: RejectionCode, text: &str) -> Option<RejectionCause> {
        Self::from_rejection(code, text)
    }
}

#[doc(hidden)]
impl VersionRange {
    pub fn common(self, other: VersionRange) -> Option<u32> {
        self.highest_common(other)
    }
}
