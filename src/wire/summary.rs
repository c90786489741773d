//! Short summaries of messages, for a node's trace log and for `raft-ctl log wire`.
//!
//! Fields are selected explicitly, and no message is printed as a whole. This keeps tokens and
//! values out of the output, even when a message gains a field.

use std::fmt::Display;

use raft_model::{
    AppendEntries, AppendEntriesReply, Batch, InstallSnapshotReply, MessageBody, NodeId,
    SnapshotProgress,
};

use super::{
    AdminRequest, BootstrapReply, ConnectionKind, Consistency, DecodedFrame, Frame, Hello,
    HelloReply, HelloResult, PeerInfo, Reply, ReplyBody, Request, RequestBody, VersionRange,
    WireError,
};

/// Longer keys are truncated.
const MAX_DISPLAYED_KEY_BYTES: usize = 64;

/// A function that adds the fields that only the state machine can decode, such as the name of a
/// command.
pub type DescribeFn = fn(MessageSummary, &DecodedFrame) -> MessageSummary;

/// The kind of a message and its most informative fields.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MessageSummary {
    /// `hello`, `hello_answer`, or the kind of a frame.
    pub kind: &'static str,
    /// The fields, by name. Names must not collide with those that log events and raft-ctl output
    /// already use, such as `term` and `offset`.
    pub fields: Vec<(&'static str, SummaryValue)>,
}

/// The value of a field in a message summary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SummaryValue {
    /// An index, a count or a length.
    Number(u64),
    /// A boolean.
    Flag(bool),
    /// Text without terminal control characters.
    Text(String),
}

impl MessageSummary {
    /// Summarizes a hello.
    pub fn from_hello(hello: &Hello) -> MessageSummary {
        MessageSummary::new("hello")
            .peer_info(hello.purpose, &hello.party)
            .text("versions", format_version_range(hello.party.protocol))
            .text("feature_levels", format_version_range(hello.party.features))
            .number("authentication", hello.authentication.method)
    }

    /// Summarizes a hello reply.
    pub fn from_hello_reply(reply: &HelloReply) -> MessageSummary {
        let summary = MessageSummary::new("hello_answer").peer_info(reply.purpose, &reply.party);
        match &reply.verdict {
            HelloResult::Accepted { protocol, feature_level } => summary
                .text("verdict", "accepted")
                .number("version", *protocol)
                .number("feature_level", *feature_level),
            HelloResult::Refused { code, text, .. } => {
                let code_name = code.name().map_or_else(|| code.0.to_string(), str::to_owned);
                summary.text("verdict", code_name).text("reason", text)
            }
        }
    }

    /// Decodes and summarizes a frame. `describe` adds the details of commands and queries.
    pub fn from_frame(frame: &Frame, describe: DescribeFn) -> Result<MessageSummary, WireError> {
        let decoded = frame.decode()?;
        let summary = MessageSummary::new(frame.kind().name());
        let summary = match &decoded {
            DecodedFrame::Message { term, body } => {
                summary.number("sender_term", term.0).message(body)
            }
            DecodedFrame::PointReport { index, hash } => {
                let summary =
                    summary.number("index", index.0).text("hash", format_args!("{hash:032x}"));
                match frame.peer_state() {
                    Some(state) => summary
                        .number("sender_term", state.term.0)
                        .number("commit", state.lineage.committed().index.0)
                        .flag("serves", state.is_serving)
                        .flag("in_doubt", state.is_in_doubt),
                    None => summary,
                }
            }
            DecodedFrame::Follows { leader, address } => {
                summary.node("leader", Some(leader.id)).text("leader_address", address)
            }
            DecodedFrame::Founding(entry) => summary.text("cluster", entry.bootstrap().cluster),
            DecodedFrame::FoundingReply(reply) => summary.bootstrap_reply(reply),
            DecodedFrame::Request(request) => summary.request(request),
            DecodedFrame::Reply(reply) => summary.reply(reply),
            DecodedFrame::Goodbye(text) => summary.text("reason", text),
        };
        Ok(describe(summary, &decoded).count("bytes", frame.length()))
    }

    /// Whether the message is a heartbeat or the reply to one.
    #[must_use]
    pub fn is_heartbeat(&self) -> bool {
        matches!(self.kind, "heartbeat" | "heartbeat_reply")
    }

    const fn new(kind: &'static str) -> MessageSummary {
        MessageSummary { kind, fields: Vec::new() }
    }

    fn field(mut self, name: &'static str, value: SummaryValue) -> MessageSummary {
        self.fields.push((name, value));
        self
    }

    /// Adds a numeric field.
    pub fn number(self, name: &'static str, number: impl Into<u64>) -> MessageSummary {
        self.field(name, SummaryValue::Number(number.into()))
    }

    /// Adds a field with a count or length.
    pub fn count(self, name: &'static str, count: usize) -> MessageSummary {
        self.number(name, count as u64)
    }

    fn flag(self, name: &'static str, flag: bool) -> MessageSummary {
        self.field(name, SummaryValue::Flag(flag))
    }

    /// Adds a text field.
    pub fn text(self, name: &'static str, text: impl Display) -> MessageSummary {
        self.field(name, SummaryValue::Text(escape_bytes(text.to_string().as_bytes())))
    }

    /// Adds the key, if there is one. A long key is truncated.
    pub fn key(self, key: Option<&[u8]>) -> MessageSummary {
        let text = match key {
            None => return self,
            Some(key) if key.len() <= MAX_DISPLAYED_KEY_BYTES => escape_bytes(key),
            Some(key) => escape_bytes(&key[..MAX_DISPLAYED_KEY_BYTES]) + "...",
        };
        self.field("key", SummaryValue::Text(text))
    }

    fn node(self, name: &'static str, node: Option<NodeId>) -> MessageSummary {
        match node {
            Some(node) => self.number(name, node.number()),
            None => self,
        }
    }

    fn operation(self, name: &str) -> MessageSummary {
        self.text("operation", name)
    }

    fn outcome(self, name: &str) -> MessageSummary {
        self.text("outcome", name)
    }

    fn peer_info(self, kind: ConnectionKind, peer_info: &PeerInfo) -> MessageSummary {
        let summary = match kind {
            ConnectionKind::Peer => self.text("caller", "peer"),
            ConnectionKind::Client => self.text("caller", "client"),
            ConnectionKind::Unknown(number) => self.text("caller", number),
        };
        let Some(member) = peer_info.member else { return summary };
        summary
            .node("sender", Some(member.id))
            .number("sender_term", peer_info.term.0)
            .text("last", peer_info.last)
    }

    fn message(self, body: &MessageBody) -> MessageSummary {
        match body {
            MessageBody::PreVote { candidate_term, last } => {
                self.number("proposed_term", candidate_term.0).text("last", last)
            }
            MessageBody::PreVoteReply { candidate_term, granted } => {
                self.number("proposed_term", candidate_term.0).flag("granted", *granted)
            }
            MessageBody::Vote { last, transfer } => {
                self.text("last", last).flag("transfer", *transfer)
            }
            MessageBody::VoteReply { granted } => self.flag("granted", *granted),
            MessageBody::Append(AppendEntries { prev, commit, batch }) => self
                .text("after", prev)
                .count("entries", batch.as_ref().map_or(0, Batch::len))
                .number("commit", commit.0),
            MessageBody::AppendReply(AppendEntriesReply::Accepted { matched, durable }) => {
                self.outcome("accepted").number("matched", matched.0).number("durable", durable.0)
            }
            MessageBody::AppendReply(AppendEntriesReply::Busy { matched, durable }) => {
                self.outcome("busy").number("matched", matched.0).number("durable", durable.0)
            }
            MessageBody::AppendReply(AppendEntriesReply::Conflict { rejected, hint }) => {
                self.outcome("conflict").number("rejected", rejected.0).text("hint", hint)
            }
            MessageBody::Heartbeat { round, commit, .. } => {
                self.number("round", round.0).number("commit", commit.0)
            }
            MessageBody::HeartbeatReply { round, matched, durable, .. } => self
                .number("round", round.0)
                .number("matched", matched.0)
                .number("durable", durable.0),
            MessageBody::TimeoutNow => self,
            MessageBody::Piece(chunk) => self
                .text("snapshot", chunk.snapshot.last)
                .number("file_offset", chunk.offset)
                .number("file_bytes", chunk.snapshot.bytes),
            MessageBody::PieceReply(InstallSnapshotReply {
                snapshot,
                receipt: SnapshotProgress::Has(offset),
            }) => self.text("snapshot", snapshot.last).number("file_offset", *offset),
            MessageBody::PieceReply(InstallSnapshotReply {
                snapshot,
                receipt: SnapshotProgress::Done,
            }) => self.text("snapshot", snapshot.last).outcome("done"),
            MessageBody::ReadIndex(request_id) => self.number("id", request_id.number),
            MessageBody::ReadIndexReply { question: request_id, confirmed: Some((commit, _)) } => {
                self.number("id", request_id.number).outcome("confirmed").number("commit", commit.0)
            }
            MessageBody::ReadIndexReply { question: request_id, confirmed: None } => {
                self.number("id", request_id.number).outcome("unconfirmed")
            }
        }
    }

    fn bootstrap_reply(self, reply: &BootstrapReply) -> MessageSummary {
        match reply {
            BootstrapReply::Stored { cluster } => self.outcome("stored").text("cluster", cluster),
            BootstrapReply::Prefers(entry) => {
                self.outcome("prefers").text("cluster", entry.bootstrap().cluster)
            }
            BootstrapReply::Refused { text } => self.outcome("refused").text("reason", text),
        }
    }

    fn request(self, request: &Request) -> MessageSummary {
        let summary = self.number("id", request.id).number("timeout_ms", request.timeout_ms);
        match &request.body {
            RequestBody::Write(_) => summary.operation("write"),
            RequestBody::Read { consistency, query } => {
                summary.operation("read").query(*consistency, query)
            }
            RequestBody::Scan { consistency, query } => {
                summary.operation("scan").query(*consistency, query)
            }
            RequestBody::Status => summary.operation("status"),
            RequestBody::Transfer(target) => summary.operation("transfer").node("leader", *target),
            RequestBody::Ping => summary.operation("ping"),
            RequestBody::TakeSnapshot => summary.operation("take_snapshot"),
            RequestBody::Snapshots => summary.operation("snapshots"),
            RequestBody::SnapshotPiece { snapshot, offset } => summary
                .operation("snapshot_piece")
                .text("snapshot", snapshot.last)
                .number("file_offset", *offset),
            RequestBody::ChangeMembers { expected, members } => summary
                .operation("change_members")
                .number("index", expected.0)
                .count("members", members.members().len()),
            RequestBody::Log(log_request) => {
                summary.operation("log").count("anchors", log_request.behind.len())
            }
            RequestBody::Watch { from, .. } => {
                summary.operation("watch").number("index", from.map_or(0, |index| index.0))
            }
        }
    }

    fn query(self, consistency: Consistency, query: &[u8]) -> MessageSummary {
        let summary = self.text("consistency", consistency.name());
        let name = match AdminRequest::decode(query) {
            Ok(AdminRequest::Events { .. }) => "events",
            Ok(AdminRequest::LogLevels { .. }) => "log_levels",
            Ok(AdminRequest::Clients) => "clients",
            Ok(AdminRequest::CheckPermission(_)) => "permits",
            Ok(AdminRequest::AuditReport(_)) => "report",
            Ok(AdminRequest::Archive | AdminRequest::ArchiverReport(_)) => "archive",
            Ok(AdminRequest::ObservedAddresses) => "sightings",
            Ok(AdminRequest::PeerState) => "peer_state",
            Ok(AdminRequest::DataAge) => "data_age",
            Ok(AdminRequest::Certificates { .. }) => "certificates",
            Ok(AdminRequest::Bootstrap { .. }) => "bootstrap",
            Ok(AdminRequest::ClockOffsets) => "clock_offsets",
            Ok(AdminRequest::AnnounceGate(_)) => "roster",
            Err(_) => return summary,
        };
        summary.text("question", name)
    }

    fn reply(self, reply: &Reply) -> MessageSummary {
        let summary = self.number("id", reply.id);
        match &reply.body {
            ReplyBody::Done { at, .. } => summary.outcome("done").text("entry", at),
            ReplyBody::Answer { read_index, .. } => {
                summary.outcome("answer").number("index", read_index.0)
            }
            ReplyBody::Part { read_index, .. } => {
                summary.outcome("part").number("index", read_index.0)
            }
            // Omit the text: it may be an error from a custom state machine, which can quote a
            // value.
            ReplyBody::Refused { code: code @ super::RejectionCode::BadRequest, .. } => {
                summary.outcome("refused").text("code", code.name())
            }
            ReplyBody::Refused { code, leader, text } => summary
                .outcome("refused")
                .text("code", code.name())
                .node("leader", leader.as_ref().map(|leader| leader.id))
                .text("reason", text),
            ReplyBody::Unknown { text } => summary.outcome("unknown").text("reason", text),
            ReplyBody::Status(status) => summary
                .outcome("status")
                .node("leader", status.leader)
                .number("commit", status.commit.0),
            ReplyBody::Transferred { leader, .. } => {
                summary.outcome("transferred").node("leader", Some(*leader))
            }
            ReplyBody::Pong => summary.outcome("pong"),
            ReplyBody::Snapshots(snapshots) => {
                summary.outcome("snapshots").count("snapshots", snapshots.len())
            }
            ReplyBody::Piece(_) => summary.outcome("piece"),
            ReplyBody::Members { index } => summary.outcome("members").number("index", index.0),
            ReplyBody::Log(page) => summary.outcome("log").text("last", page.last),
            ReplyBody::Events { through, .. } => {
                summary.outcome("events").number("index", through.0)
            }
            ReplyBody::Gone { first } => summary.outcome("gone").number("index", first.0),
        }
    }
}

fn format_version_range(range: VersionRange) -> String {
    format!("{}-{}", range.lowest, range.highest)
}

/// Keeps printable UTF-8, and escapes backslashes and all other bytes.
fn escape_bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\'' => text.push(character),
                _ => text.extend(character.escape_debug()),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
