//! The answers to commands and queries.

use raft_model::{ByteReader, Malformed, PutBytes};

use super::CommandRefusal;
use super::fields::{MAX_STEPS, read_up_to};
use super::item::{self, Found, Item, PageItem};
use super::lifetime::KeyEnd;
use crate::machine::command::{CLOSE_SESSION, OPEN_SESSION};
use crate::machine::sessions::{NumberOutcome, SessionAnswer, SessionState};

const REFUSED: u8 = CommandRefusal::ANSWER;
const PUT: u8 = 1;
const DELETED: u8 = 2;
const SWAPPED: u8 = 3;
const NOT_SWAPPED: u8 = 4;
const INCREMENTED: u8 = 5;
const LIFETIME_SET: u8 = 6;
const FOUND: u8 = 7;
const TRANSACTED: u8 = 8;
pub(super) const VALUES: u8 = 32;
pub(super) const PAGE: u8 = 33;
const KEY_END: u8 = 37;

/// The answer to a command or a query, borrowed from its encoding.
///
/// It doesn't say which entry carried a command out. That is sent with the answer, see
/// [`Applied::Answered`](super::Applied::Answered).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer<'a> {
    /// The command wasn't carried out.
    Refused(CommandRefusal),
    /// The key has the new value.
    Put {
        /// Its version now.
        version: u64,
    },
    /// The key doesn't exist any more.
    Deleted {
        /// Whether it existed before.
        existed: bool,
    },
    /// The key was as expected and has the new value.
    Swapped {
        /// Its version now.
        version: u64,
    },
    /// The key wasn't as expected and is as it was.
    NotSwapped(Found<'a>),
    /// The key's number was changed.
    Incremented {
        /// The new number.
        value: i64,
        /// The key's version now.
        version: u64,
    },
    /// The key lives as long as the command said.
    LifetimeSet {
        /// Whether the key exists. If it doesn't, nothing was done.
        existed: bool,
    },
    /// What a step of a transaction found.
    Found(Found<'a>),
    /// One list of a transaction's steps was carried out.
    Transacted {
        /// Whether all comparisons held.
        matched: bool,
        /// The answer to each step.
        answers: Vec<Answer<'a>>,
    },
    /// The session is open.
    SessionOpened,
    /// The session is closed.
    SessionClosed,
    /// The values of the first keys that were asked for, in their order.
    Values(Vec<Option<Item<'a>>>),
    /// A page of keys.
    Page {
        /// The keys, in order.
        items: Vec<PageItem<'a>>,
        /// Where the next page begins; `None` on the last page.
        cursor: Option<&'a [u8]>,
    },
    /// What is remembered of the session, if anything is.
    Session(Option<SessionState>),
    /// Sessions in the order of their names. If there are [`MAX_KEYS`](super::MAX_KEYS), there may
    /// be more after the last one.
    Sessions(Vec<(&'a [u8], SessionState)>),
    /// What became of one command of a session.
    Outcome(NumberOutcome<'a>),
    /// When the key expires; `None` if there is no such key.
    KeyEnd(Option<KeyEnd<'a>>),
}

impl<'a> Answer<'a> {
    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    ///
    /// # Panics
    ///
    /// If a field has 4 GiB or more: that has no encoding.
    pub fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Answer::Refused(refusal) => refusal.encode(out),
            Answer::Put { version } => put_version(PUT, *version, out),
            Answer::Deleted { existed } => {
                out.put_u8(DELETED);
                out.put_bool(*existed);
            }
            Answer::Swapped { version } => put_version(SWAPPED, *version, out),
            Answer::NotSwapped(found) => {
                out.put_u8(NOT_SWAPPED);
                found.encode(out);
            }
            Answer::Incremented { value, version } => {
                put_version(INCREMENTED, *version, out);
                out.put_i64_le(*value);
            }
            Answer::LifetimeSet { existed } => {
                out.put_u8(LIFETIME_SET);
                out.put_bool(*existed);
            }
            Answer::Found(found) => {
                out.put_u8(FOUND);
                found.encode(out);
            }
            Answer::Transacted { matched, answers } => {
                let count = u8::try_from(answers.len()).expect("at most 255 steps");
                put_transacted_head(*matched, count, out);
                for answer in answers {
                    answer.encode(out);
                }
            }
            Answer::SessionOpened => out.put_u8(OPEN_SESSION),
            Answer::SessionClosed => out.put_u8(CLOSE_SESSION),
            Answer::Values(values) => {
                out.put_u8(VALUES);
                out.put_u32_le(u32::try_from(values.len()).expect("less than 2^32 values"));
                for value in values {
                    item::put_value(*value, out);
                }
            }
            Answer::Page { items, cursor } => {
                out.put_u8(PAGE);
                for item in items {
                    item::put_page_item(*item, out);
                }
                item::put_page_end(*cursor, out);
            }
            Answer::Session(state) => SessionAnswer::Session(*state).encode(out),
            Answer::Sessions(sessions) => SessionAnswer::Sessions(sessions.clone()).encode(out),
            Answer::Outcome(outcome) => SessionAnswer::Outcome(*outcome).encode(out),
            Answer::KeyEnd(end) => {
                out.put_u8(KEY_END);
                out.put_bool(end.is_some());
                if let Some(end) = end {
                    end.encode(out);
                }
            }
        }
    }

    /// Reads what [`Answer::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &'a [u8]) -> Result<Answer<'a>, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let answer = match reader.u8("answer")? {
            kind @ REFUSED..=TRANSACTED => Answer::decode_change(kind, 2, &mut reader)?,
            OPEN_SESSION => Answer::SessionOpened,
            CLOSE_SESSION => Answer::SessionClosed,
            VALUES => Answer::Values(item::read_values(&mut reader)?),
            PAGE => {
                let (items, cursor) = item::read_page(&mut reader)?;
                Answer::Page { items, cursor }
            }
            KEY_END => Answer::KeyEnd(match reader.bool("present")? {
                true => Some(KeyEnd::decode(&mut reader)?),
                false => None,
            }),
            other => match SessionAnswer::read(other, &mut reader)? {
                SessionAnswer::Session(state) => Answer::Session(state),
                SessionAnswer::Sessions(sessions) => Answer::Sessions(sessions),
                SessionAnswer::Outcome(outcome) => Answer::Outcome(outcome),
            },
        };
        reader.finish()?;
        Ok(answer)
    }

    /// The answer to a change of a key or to a step. Those to transactions may be this many levels
    /// deep.
    fn decode_change(
        kind: u8,
        levels: usize,
        reader: &mut ByteReader<'a>,
    ) -> Result<Answer<'a>, Malformed> {
        Ok(match kind {
            REFUSED => Answer::Refused(CommandRefusal::decode(reader)?),
            PUT => Answer::Put { version: reader.u64("version")? },
            DELETED => Answer::Deleted { existed: reader.bool("existed")? },
            SWAPPED => Answer::Swapped { version: reader.u64("version")? },
            NOT_SWAPPED => Answer::NotSwapped(Found::decode(reader)?),
            INCREMENTED => {
                let version = reader.u64("version")?;
                Answer::Incremented { version, value: reader.u64("value")?.cast_signed() }
            }
            LIFETIME_SET => Answer::LifetimeSet { existed: reader.bool("existed")? },
            FOUND => Answer::Found(Found::decode(reader)?),
            TRANSACTED if levels > 0 => {
                let matched = reader.bool("matched")?;
                let count = read_up_to(MAX_STEPS as u8, "answers", reader)?;
                let mut answers = Vec::with_capacity(usize::from(count));
                for _ in 0..count {
                    let kind = reader.u8("answer")?;
                    answers.push(Answer::decode_change(kind, levels - 1, reader)?);
                }
                Answer::Transacted { matched, answers }
            }
            other => return Err(reader.invalid("answer", 1, u64::from(other))),
        })
    }
}

/// Whether clients that don't support feature level 3 can't read this answer to a query: it contains
/// the answer to a transaction with nested ones.
#[must_use]
pub fn is_newer_answer(answer: &[u8]) -> bool {
    if !SessionAnswer::is_outcome(answer) {
        return false;
    }
    let Ok(Answer::Outcome(NumberOutcome::Done { answer, .. })) = Answer::decode(answer) else {
        return false;
    };
    let is_nested =
        |answer: &Answer<'_>| matches!(answer, Answer::Transacted { .. } | Answer::Refused(_));
    matches!(Answer::decode(answer), Ok(Answer::Transacted { answers, .. })
        if answers.iter().any(is_nested))
}

/// Whether an answer to a query contains that to an executed batch, which needs feature level 7.
pub fn has_executed_answer(answer: &[u8]) -> bool {
    SessionAnswer::is_outcome(answer)
        && matches!(Answer::decode(answer), Ok(Answer::Outcome(NumberOutcome::Done { answer, .. }))
            if answer.first() == Some(&super::effect::EXECUTED_ANSWER))
}

/// Where the count is in the answer to a transaction.
pub(super) const TRANSACTED_COUNT_AT: usize = 2;

/// Begins the answer to a transaction; that to each of its steps comes next.
pub(super) fn put_transacted_head(matched: bool, count: u8, out: &mut impl PutBytes) {
    out.put_u8(TRANSACTED);
    out.put_bool(matched);
    out.put_u8(count);
}

fn put_version(kind: u8, version: u64, out: &mut impl PutBytes) {
    out.put_u8(kind);
    out.put_u64_le(version);
}
