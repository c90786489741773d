//! What a message says, in a few fields: for a node's trace, and for `raft-ctl log wire`.
//!
//! Each field is picked by name, and no message is printed as a whole. That keeps tokens and values out, also
//! when a message gains a field.

use std::fmt::Display;

use raft_model::{Append, AppendReply, Batch, Body, ChunkReply, NodeId, Receipt};

use super::{
    BootstrapReply, Consistency, Frame, Hello, HelloAnswer, HelloVerdict, Incoming, NodeQuestion,
    Party, Purpose, Reply, ReplyBody, Request, RequestBody, VersionRange, WireError,
};

/// A longer key is cut.
const SHOWN_KEY_BYTES: usize = 64;

/// Adds the fields that only a state machine can read, such as the name of a command.
pub type Describe = fn(Summary, &Incoming) -> Summary;

/// The kind of a message, and its most telling fields.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Summary {
    /// `hello`, `hello_answer`, or the kind of a frame.
    pub kind: &'static str,
    /// No name is one that a log event or a line of raft-ctl has already, such as `term` and `offset`.
    pub fields: Vec<(&'static str, Field)>,
}

/// The value of a field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Field {
    /// An index, a count or a length.
    Number(u64),
    /// Yes or no.
    Flag(bool),
    /// It has no characters that control a terminal.
    Text(String),
}

impl Summary {
    /// Summarizes a hello.
    pub fn of_hello(hello: &Hello) -> Summary {
        Summary::new("hello")
            .party(hello.purpose, &hello.party)
            .text("versions", range(hello.party.protocol))
            .text("feature_levels", range(hello.party.features))
            .number("authentication", hello.authentication.method)
    }

    /// Summarizes the answer to a hello.
    pub fn of_answer(answer: &HelloAnswer) -> Summary {
        let summary = Summary::new("hello_answer").party(answer.purpose, &answer.party);
        match &answer.verdict {
            HelloVerdict::Accepted { protocol, feature_level } => summary
                .text("verdict", "accepted")
                .number("version", *protocol)
                .number("feature_level", *feature_level),
            HelloVerdict::Refused { code, text, .. } => {
                let verdict = code.name().map_or_else(|| code.0.to_string(), str::to_owned);
                summary.text("verdict", verdict).text("reason", text)
            }
        }
    }

    /// Decodes and summarizes a frame. `describe` adds the details of commands and queries.
    pub fn of_frame(frame: &Frame, describe: Describe) -> Result<Summary, WireError> {
        let incoming = frame.decode()?;
        let summary = Summary::new(frame.kind().name());
        let summary = match &incoming {
            Incoming::Message { term, body } => summary.number("sender_term", term.0).message(body),
            Incoming::PointReport { index, hash } => {
                let summary =
                    summary.number("index", index.0).text("hash", format_args!("{hash:032x}"));
                match frame.peer_state() {
                    Some(state) => summary
                        .number("sender_term", state.term.0)
                        .number("commit", state.lineage.committed().index.0)
                        .with("serves", Field::Flag(state.serves))
                        .with("in_doubt", Field::Flag(state.is_in_doubt)),
                    None => summary,
                }
            }
            Incoming::Follows { leader, address } => {
                summary.node("leader", Some(leader.id)).text("leader_address", address)
            }
            Incoming::Founding(entry) => summary.text("cluster", entry.bootstrap().cluster),
            Incoming::FoundingReply(reply) => summary.bootstrap_reply(reply),
            Incoming::Request(request) => summary.request(request),
            Incoming::Reply(reply) => summary.reply(reply),
            Incoming::Goodbye(text) => summary.text("reason", text),
        };
        Ok(describe(summary, &incoming).count("bytes", frame.length()))
    }

    const fn new(kind: &'static str) -> Summary {
        Summary { kind, fields: Vec::new() }
    }

    fn with(mut self, name: &'static str, value: Field) -> Summary {
        self.fields.push((name, value));
        self
    }

    /// Adds a numeric field.
    pub fn number(self, name: &'static str, number: impl Into<u64>) -> Summary {
        self.with(name, Field::Number(number.into()))
    }

    /// Adds a field with a count or length.
    pub fn count(self, name: &'static str, count: usize) -> Summary {
        self.number(name, count as u64)
    }

    fn flag(self, name: &'static str, flag: bool) -> Summary {
        self.with(name, Field::Flag(flag))
    }

    /// Adds a text field.
    pub fn text(self, name: &'static str, text: impl Display) -> Summary {
        self.with(name, Field::Text(escaped(text.to_string().as_bytes())))
    }

    /// Adds the beginning of a key, if there is one.
    pub fn key(self, key: Option<&[u8]>) -> Summary {
        let text = match key {
            None => return self,
            Some(key) if key.len() <= SHOWN_KEY_BYTES => escaped(key),
            Some(key) => escaped(&key[..SHOWN_KEY_BYTES]) + "...",
        };
        self.with("key", Field::Text(text))
    }

    fn node(self, name: &'static str, node: Option<NodeId>) -> Summary {
        match node {
            Some(node) => self.number(name, node.number()),
            None => self,
        }
    }

    fn operation(self, name: &str) -> Summary {
        self.text("operation", name)
    }

    fn outcome(self, name: &str) -> Summary {
        self.text("outcome", name)
    }

    fn party(self, purpose: Purpose, party: &Party) -> Summary {
        let summary = match purpose {
            Purpose::Peer => self.text("caller", "peer"),
            Purpose::Client => self.text("caller", "client"),
            Purpose::Unknown(number) => self.text("caller", number),
        };
        let Some(member) = party.member else { return summary };
        summary
            .node("sender", Some(member.id))
            .number("sender_term", party.term.0)
            .text("last", party.last)
    }

    fn message(self, body: &Body) -> Summary {
        match body {
            Body::PreVote { candidate_term, last } => {
                self.number("proposed_term", candidate_term.0).text("last", last)
            }
            Body::PreVoteReply { candidate_term, granted } => {
                self.number("proposed_term", candidate_term.0).flag("granted", *granted)
            }
            Body::Vote { last, transfer } => self.text("last", last).flag("transfer", *transfer),
            Body::VoteReply { granted } => self.flag("granted", *granted),
            Body::Append(Append { prev, commit, batch }) => self
                .text("after", prev)
                .count("entries", batch.as_ref().map_or(0, Batch::len))
                .number("commit", commit.0),
            Body::AppendReply(AppendReply::Accepted { matched, durable }) => {
                self.outcome("accepted").number("matched", matched.0).number("durable", durable.0)
            }
            Body::AppendReply(AppendReply::Busy { matched, durable }) => {
                self.outcome("busy").number("matched", matched.0).number("durable", durable.0)
            }
            Body::AppendReply(AppendReply::Conflict { rejected, hint }) => {
                self.outcome("conflict").number("rejected", rejected.0).text("hint", hint)
            }
            Body::Heartbeat { round, commit, .. } => {
                self.number("round", round.0).number("commit", commit.0)
            }
            Body::HeartbeatReply { round, matched, durable, .. } => self
                .number("round", round.0)
                .number("matched", matched.0)
                .number("durable", durable.0),
            Body::TimeoutNow => self,
            Body::Piece(chunk) => self
                .text("snapshot", chunk.snapshot.last)
                .number("file_offset", chunk.offset)
                .number("file_bytes", chunk.snapshot.bytes),
            Body::PieceReply(ChunkReply { snapshot, receipt: Receipt::Has(offset) }) => {
                self.text("snapshot", snapshot.last).number("file_offset", *offset)
            }
            Body::PieceReply(ChunkReply { snapshot, receipt: Receipt::Done }) => {
                self.text("snapshot", snapshot.last).outcome("done")
            }
            Body::ReadIndex(question) => self.number("id", question.number),
            Body::ReadIndexReply { question, confirmed: Some((commit, _)) } => {
                self.number("id", question.number).outcome("confirmed").number("commit", commit.0)
            }
            Body::ReadIndexReply { question, confirmed: None } => {
                self.number("id", question.number).outcome("unconfirmed")
            }
        }
    }

    fn bootstrap_reply(self, reply: &BootstrapReply) -> Summary {
        match reply {
            BootstrapReply::Stored { cluster } => self.outcome("stored").text("cluster", cluster),
            BootstrapReply::Prefers(entry) => {
                self.outcome("prefers").text("cluster", entry.bootstrap().cluster)
            }
            BootstrapReply::Refused { text } => self.outcome("refused").text("reason", text),
        }
    }

    fn request(self, request: &Request) -> Summary {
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
            RequestBody::Log(question) => {
                summary.operation("log").count("anchors", question.behind.len())
            }
            RequestBody::Watch { from, .. } => {
                summary.operation("watch").number("index", from.map_or(0, |index| index.0))
            }
        }
    }

    fn query(self, consistency: Consistency, query: &[u8]) -> Summary {
        let summary = self.text("consistency", consistency.name());
        let name = match NodeQuestion::decode(query) {
            Ok(NodeQuestion::Events { .. }) => "events",
            Ok(NodeQuestion::LogLevels { .. }) => "log_levels",
            Ok(NodeQuestion::Clients) => "clients",
            Ok(NodeQuestion::Permits(_)) => "permits",
            Ok(NodeQuestion::Report(_)) => "report",
            Ok(NodeQuestion::Archive { .. } | NodeQuestion::Archiver(_)) => "archive",
            Ok(NodeQuestion::Sightings) => "sightings",
            Ok(NodeQuestion::PeerState) => "peer_state",
            Ok(NodeQuestion::Roster(_)) => "roster",
            Err(_) => return summary,
        };
        summary.text("question", name)
    }

    fn reply(self, reply: &Reply) -> Summary {
        let summary = self.number("id", reply.id);
        match &reply.body {
            ReplyBody::Done { at, .. } => summary.outcome("done").text("entry", at),
            ReplyBody::Answer { read_index, .. } => {
                summary.outcome("answer").number("index", read_index.0)
            }
            ReplyBody::Part { read_index, .. } => {
                summary.outcome("part").number("index", read_index.0)
            }
            // The text may be the error of a program's own machine, which can quote a value.
            ReplyBody::Refused { code: code @ super::RefusalCode::BadRequest, .. } => {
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
            ReplyBody::Snapshots(kept) => {
                summary.outcome("snapshots").count("snapshots", kept.len())
            }
            ReplyBody::Piece(_) => summary.outcome("piece"),
            ReplyBody::Members { index } => summary.outcome("members").number("index", index.0),
            ReplyBody::Log(part) => summary.outcome("log").text("last", part.last),
            ReplyBody::Events { through, .. } => {
                summary.outcome("events").number("index", through.0)
            }
            ReplyBody::Gone { first } => summary.outcome("gone").number("index", first.0),
        }
    }
}

fn range(range: VersionRange) -> String {
    format!("{}-{}", range.lowest, range.highest)
}

/// Keeps printable UTF-8, and escapes backslashes and all other bytes.
fn escaped(bytes: &[u8]) -> String {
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
