//! The queries about sessions, and their answers. Their encodings are part of the protocol: each
//! begins with a byte for its kind, and docs/state-machine.md describes the rest.

#![allow(missing_docs, reason = "this is no stable API")]

use raft_model::{ByteReader, Malformed, PutBytes};

use super::state::{NumberOutcome, SessionState};
use super::table::Sessions;
use crate::machine::fields::{MAX_KEYS, MAX_SESSION_NAME_BYTES, read_number, read_session_name};

const SESSION: u8 = 3;
const SESSIONS: u8 = 4;
const OUTCOME: u8 = 5;

const SESSION_ANSWER: u8 = 34;
const SESSIONS_ANSWER: u8 = 35;
const OUTCOME_ANSWER: u8 = 36;

/// A listed session has at least the length of its name and one byte of it.
const MIN_LISTED_BYTES: usize = 2;

#[derive(Clone, Copy, Debug)]
pub enum SessionQuery<'a> {
    /// The state of one session.
    Session { name: &'a [u8] },
    /// A page of the sessions whose names follow this one.
    Sessions { after: &'a [u8] },
    /// What has become of a session's command with this number.
    Outcome { name: &'a [u8], number: u64 },
}

/// The answer to the query of the same name.
pub enum SessionAnswer<'a> {
    Session(Option<SessionState>),
    Sessions(Vec<(&'a [u8], SessionState)>),
    Outcome(NumberOutcome<'a>),
}

impl<'a> SessionQuery<'a> {
    /// Whether an encoded query is about sessions.
    pub(crate) fn is_kind_of(query: &[u8]) -> bool {
        matches!(query.first(), Some(&(SESSION | SESSIONS | OUTCOME)))
    }

    pub(crate) fn encode(self, out: &mut impl PutBytes) {
        match self {
            SessionQuery::Session { name } => {
                out.put_u8(SESSION);
                out.put_short_bytes(name);
            }
            SessionQuery::Sessions { after } => {
                out.put_u8(SESSIONS);
                out.put_short_bytes(after);
            }
            SessionQuery::Outcome { name, number } => {
                out.put_u8(OUTCOME);
                out.put_short_bytes(name);
                out.put_u64_le(number);
            }
        }
    }

    pub fn decode(bytes: &'a [u8]) -> Result<SessionQuery<'a>, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let query = match reader.u8("query")? {
            SESSION => SessionQuery::Session { name: read_session_name(&mut reader)? },
            SESSIONS => SessionQuery::Sessions {
                after: reader.short_bytes("session name", MAX_SESSION_NAME_BYTES)?,
            },
            OUTCOME => {
                let name = read_session_name(&mut reader)?;
                SessionQuery::Outcome { name, number: read_number(&mut reader)? }
            }
            other => return Err(reader.invalid("query", 1, u64::from(other))),
        };
        reader.finish()?;
        Ok(query)
    }

    pub(crate) fn answer(self, sessions: &Sessions) -> SessionAnswer<'_> {
        match self {
            SessionQuery::Session { name } => SessionAnswer::Session(sessions.state(name)),
            SessionQuery::Sessions { after } => {
                let page = sessions.states_after(after).take(MAX_KEYS as usize);
                SessionAnswer::Sessions(page.collect())
            }
            SessionQuery::Outcome { name, number } => {
                SessionAnswer::Outcome(sessions.outcome(name, number))
            }
        }
    }
}

impl<'a> SessionAnswer<'a> {
    pub(crate) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            SessionAnswer::Session(state) => {
                out.put_u8(SESSION_ANSWER);
                out.put_bool(state.is_some());
                if let Some(state) = state {
                    state.encode(out);
                }
            }
            SessionAnswer::Sessions(sessions) => {
                out.put_u8(SESSIONS_ANSWER);
                out.put_u32_le(u32::try_from(sessions.len()).expect("less than 2^32 sessions"));
                for (name, state) in sessions {
                    out.put_short_bytes(name);
                    state.encode(out);
                }
            }
            SessionAnswer::Outcome(outcome) => {
                out.put_u8(OUTCOME_ANSWER);
                outcome.encode(out);
            }
        }
    }

    /// Reads the answer whose first byte, `kind`, was just read.
    pub(crate) fn read(kind: u8, reader: &mut ByteReader<'a>) -> Result<Self, Malformed> {
        Ok(match kind {
            SESSION_ANSWER => {
                let is_present = reader.bool("present")?;
                let state = if is_present { Some(SessionState::decode(reader)?) } else { None };
                SessionAnswer::Session(state)
            }
            SESSIONS_ANSWER => {
                let count = reader.count("sessions", MAX_KEYS, MIN_LISTED_BYTES)?;
                let mut sessions = Vec::new();
                for _ in 0..count {
                    let name = read_session_name(reader)?;
                    let state = SessionState::decode(reader)?;
                    sessions.push((name, state));
                }
                SessionAnswer::Sessions(sessions)
            }
            OUTCOME_ANSWER => SessionAnswer::Outcome(NumberOutcome::decode(reader)?),
            other => return Err(reader.invalid("answer", 1, u64::from(other))),
        })
    }

    /// Whether an encoded answer tells the outcome of a command.
    pub(crate) fn is_outcome(answer: &[u8]) -> bool {
        answer.first() == Some(&OUTCOME_ANSWER)
    }
}
