//! Session queries and their responses. Their encodings are part of the protocol: each starts with
//! a tag byte, and docs/specs/state-machine.md describes the rest.

#![allow(missing_docs, reason = "this is not a stable API")]

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::state::{SequenceOutcome, SessionState};
use super::table::SessionTable;
use crate::machine::fields::{MAX_KEYS, MAX_SESSION_NAME_BYTES, read_seq, read_session_name};

const SESSION_TAG: u8 = 3;
const SESSIONS_TAG: u8 = 4;
const OUTCOME_TAG: u8 = 5;

const SESSION_RESPONSE_TAG: u8 = 34;
const SESSIONS_RESPONSE_TAG: u8 = 35;
const OUTCOME_RESPONSE_TAG: u8 = 36;

/// A listed session takes at least a length byte and one byte of name.
const MIN_LIST_ITEM_BYTES: usize = 2;

#[derive(Clone, Copy, Debug)]
pub enum SessionQuery<'a> {
    /// The state of one session.
    Session { name: &'a [u8] },
    /// A page of the sessions whose names sort after `after`.
    Sessions { after: &'a [u8] },
    /// The outcome of the session's command with this sequence number.
    Outcome { name: &'a [u8], seq: u64 },
}

/// The response to a session query. The variants correspond by name.
pub enum SessionResponse<'a> {
    Session(Option<SessionState>),
    Sessions(Vec<(&'a [u8], SessionState)>),
    Outcome(SequenceOutcome<'a>),
}

impl<'a> SessionQuery<'a> {
    /// Whether an encoded query is about sessions.
    pub(crate) fn matches_tag(query: &[u8]) -> bool {
        matches!(query.first(), Some(&(SESSION_TAG | SESSIONS_TAG | OUTCOME_TAG)))
    }

    pub(crate) fn encode(self, out: &mut impl PutBytes) {
        match self {
            SessionQuery::Session { name } => {
                out.put_u8(SESSION_TAG);
                out.put_short_bytes(name);
            }
            SessionQuery::Sessions { after } => {
                out.put_u8(SESSIONS_TAG);
                out.put_short_bytes(after);
            }
            SessionQuery::Outcome { name, seq } => {
                out.put_u8(OUTCOME_TAG);
                out.put_short_bytes(name);
                out.put_u64_le(seq);
            }
        }
    }

    pub fn decode(bytes: &'a [u8]) -> Result<SessionQuery<'a>, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let query = match reader.u8("query")? {
            SESSION_TAG => SessionQuery::Session { name: read_session_name(&mut reader)? },
            SESSIONS_TAG => SessionQuery::Sessions {
                after: reader.short_bytes("session name", MAX_SESSION_NAME_BYTES)?,
            },
            OUTCOME_TAG => {
                let name = read_session_name(&mut reader)?;
                SessionQuery::Outcome { name, seq: read_seq(&mut reader)? }
            }
            other => return Err(reader.invalid("query", 1, u64::from(other))),
        };
        reader.finish()?;
        Ok(query)
    }

    pub(crate) fn execute(self, sessions: &SessionTable) -> SessionResponse<'_> {
        match self {
            SessionQuery::Session { name } => SessionResponse::Session(sessions.state(name)),
            SessionQuery::Sessions { after } => {
                let page = sessions.states_after(after).take(MAX_KEYS as usize);
                SessionResponse::Sessions(page.collect())
            }
            SessionQuery::Outcome { name, seq } => {
                SessionResponse::Outcome(sessions.outcome(name, seq))
            }
        }
    }
}

impl<'a> SessionResponse<'a> {
    pub(crate) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            SessionResponse::Session(state) => {
                out.put_u8(SESSION_RESPONSE_TAG);
                out.put_bool(state.is_some());
                if let Some(state) = state {
                    state.encode(out);
                }
            }
            SessionResponse::Sessions(sessions) => {
                out.put_u8(SESSIONS_RESPONSE_TAG);
                out.put_u32_le(u32::try_from(sessions.len()).expect("less than 2^32 sessions"));
                for (name, state) in sessions {
                    out.put_short_bytes(name);
                    state.encode(out);
                }
            }
            SessionResponse::Outcome(outcome) => {
                out.put_u8(OUTCOME_RESPONSE_TAG);
                outcome.encode(out);
            }
        }
    }

    /// Decodes a response whose `tag` has already been read.
    pub(crate) fn decode_body(tag: u8, reader: &mut ByteReader<'a>) -> Result<Self, DecodeError> {
        Ok(match tag {
            SESSION_RESPONSE_TAG => {
                let is_present = reader.bool("present")?;
                let state = if is_present { Some(SessionState::decode(reader)?) } else { None };
                SessionResponse::Session(state)
            }
            SESSIONS_RESPONSE_TAG => {
                let count = reader.count("sessions", MAX_KEYS, MIN_LIST_ITEM_BYTES)?;
                let mut sessions = Vec::new();
                for _ in 0..count {
                    let name = read_session_name(reader)?;
                    let state = SessionState::decode(reader)?;
                    sessions.push((name, state));
                }
                SessionResponse::Sessions(sessions)
            }
            OUTCOME_RESPONSE_TAG => SessionResponse::Outcome(SequenceOutcome::decode(reader)?),
            other => return Err(reader.invalid("answer", 1, u64::from(other))),
        })
    }

    /// Whether an encoded response reports the outcome of a command.
    pub(crate) fn is_outcome(response: &[u8]) -> bool {
        response.first() == Some(&OUTCOME_RESPONSE_TAG)
    }
}
