//! The store's responses to commands and queries, and their encoding.

use raft_model::{ByteReader, DecodeError, PutBytes};

use super::CommandRejection;
use super::expiry::Expiry;
use super::item::{self, Item, PageItem, PreviousState};
use super::limits::{MAX_STEPS, read_bounded_u8};
use crate::machine::command::{CLOSE_SESSION, OPEN_SESSION};
use crate::machine::sessions::{SequenceOutcome, SessionResponse, SessionState};

// The tag with which each encoded response starts.
const REJECTED_TAG: u8 = CommandRejection::RESPONSE_TAG;
const PUT_TAG: u8 = 1;
const DELETED_TAG: u8 = 2;
const SWAPPED_TAG: u8 = 3;
const NOT_SWAPPED_TAG: u8 = 4;
const INCREMENTED_TAG: u8 = 5;
const EXPIRY_SET_TAG: u8 = 6;
const FOUND_TAG: u8 = 7;
const TRANSACTED_TAG: u8 = 8;
pub(super) const VALUES_TAG: u8 = 32;
pub(super) const PAGE_TAG: u8 = 33;
const EXPIRY_TAG: u8 = 37;

/// The response to a command or a query, borrowed from its encoding.
///
/// It doesn't identify the entry that executed the command. That is sent alongside the response;
/// see [`ApplyResult::Answered`](super::ApplyResult::Answered).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response<'a> {
    /// The command was rejected.
    #[doc(alias = "Rejected")]
    Refused(CommandRejection),
    /// The value was written.
    Put {
        /// The key's new version.
        version: u64,
    },
    /// The key no longer exists.
    Deleted {
        /// Whether the key existed before.
        existed: bool,
    },
    /// The compare-and-swap succeeded.
    Swapped {
        /// The key's new version.
        version: u64,
    },
    /// The compare-and-swap failed, and the key is unchanged.
    NotSwapped(PreviousState<'a>),
    /// The key's integer value was incremented.
    Incremented {
        /// The new value.
        value: i64,
        /// The key's new version.
        version: u64,
    },
    /// The key's expiry was set.
    #[doc(alias = "ExpirySet")]
    LifetimeSet {
        /// Whether the key exists. If it doesn't, nothing was done.
        existed: bool,
    },
    /// The state of a key as read by a transaction's action.
    Found(PreviousState<'a>),
    /// One branch of a transaction was executed.
    Transacted {
        /// Whether all conditions held.
        matched: bool,
        /// The response to each action of that branch.
        #[doc(alias = "responses")]
        answers: Vec<Response<'a>>,
    },
    /// The session is open.
    SessionOpened,
    /// The session is closed.
    SessionClosed,
    /// The values of the requested keys, in request order. The list is truncated if they don't all
    /// fit in one response.
    Values(Vec<Option<Item<'a>>>),
    /// A page of keys.
    Page {
        /// The keys, in order.
        items: Vec<PageItem<'a>>,
        /// Where the next page starts; `None` on the last page.
        cursor: Option<&'a [u8]>,
    },
    /// The state of the session, or `None` if the session is unknown.
    Session(Option<SessionState>),
    /// Sessions, ordered by name. If the list has [`MAX_KEYS`](super::MAX_KEYS) elements,
    /// more may follow.
    Sessions(Vec<(&'a [u8], SessionState)>),
    /// The outcome of one command of a session.
    Outcome(SequenceOutcome<'a>),
    /// The key's expiry, or `None` if the key doesn't exist.
    #[doc(alias = "Expiry")]
    KeyEnd(Option<Expiry<'a>>),
}

impl<'a> Response<'a> {
    /// Appends the encoding to `out`. docs/specs/state-machine.md specifies the format.
    ///
    /// # Panics
    ///
    /// Panics if a field is 4 GiB or larger.
    pub fn encode(&self, out: &mut impl PutBytes) {
        match self {
            Response::Refused(rejection) => rejection.encode(out),
            Response::Put { version } => encode_put_response(*version, out),
            Response::Deleted { existed } => {
                out.put_u8(DELETED_TAG);
                out.put_bool(*existed);
            }
            Response::Swapped { version } => put_tag_and_version(SWAPPED_TAG, *version, out),
            Response::NotSwapped(previous) => {
                out.put_u8(NOT_SWAPPED_TAG);
                previous.encode(out);
            }
            Response::Incremented { value, version } => {
                put_tag_and_version(INCREMENTED_TAG, *version, out);
                out.put_i64_le(*value);
            }
            Response::LifetimeSet { existed } => {
                out.put_u8(EXPIRY_SET_TAG);
                out.put_bool(*existed);
            }
            Response::Found(previous) => {
                out.put_u8(FOUND_TAG);
                previous.encode(out);
            }
            Response::Transacted { matched, answers: responses } => {
                let count =
                    u8::try_from(responses.len()).expect("a branch has at most 255 actions");
                put_txn_header(*matched, count, out);
                for response in responses {
                    response.encode(out);
                }
            }
            Response::SessionOpened => out.put_u8(OPEN_SESSION),
            Response::SessionClosed => out.put_u8(CLOSE_SESSION),
            Response::Values(values) => {
                out.put_u8(VALUES_TAG);
                out.put_u32_le(u32::try_from(values.len()).expect("less than 2^32 values"));
                for value in values {
                    item::put_value(*value, out);
                }
            }
            Response::Page { items, cursor } => {
                out.put_u8(PAGE_TAG);
                for item in items {
                    item::put_page_item(*item, out);
                }
                item::put_page_end(*cursor, out);
            }
            Response::Session(state) => SessionResponse::Session(*state).encode(out),
            Response::Sessions(sessions) => SessionResponse::Sessions(sessions.clone()).encode(out),
            Response::Outcome(outcome) => SessionResponse::Outcome(*outcome).encode(out),
            Response::KeyEnd(expiry) => {
                out.put_u8(EXPIRY_TAG);
                out.put_bool(expiry.is_some());
                if let Some(expiry) = expiry {
                    expiry.encode(out);
                }
            }
        }
    }

    /// Decodes the output of [`Response::encode`]. Trailing bytes are an error.
    pub fn decode(bytes: &'a [u8]) -> Result<Response<'a>, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let response = match reader.u8("answer")? {
            // A depth of 2 allows a transaction and one level of nested transactions.
            tag @ REJECTED_TAG..=TRANSACTED_TAG => {
                Response::decode_write_response(tag, 2, &mut reader)?
            }
            OPEN_SESSION => Response::SessionOpened,
            CLOSE_SESSION => Response::SessionClosed,
            VALUES_TAG => Response::Values(item::read_values(&mut reader)?),
            PAGE_TAG => {
                let (items, cursor) = item::read_page(&mut reader)?;
                Response::Page { items, cursor }
            }
            EXPIRY_TAG => Response::KeyEnd(if reader.bool("present")? {
                Some(Expiry::decode(&mut reader)?)
            } else {
                None
            }),
            other => match SessionResponse::decode_body(other, &mut reader)? {
                SessionResponse::Session(state) => Response::Session(state),
                SessionResponse::Sessions(sessions) => Response::Sessions(sessions),
                SessionResponse::Outcome(outcome) => Response::Outcome(outcome),
            },
        };
        reader.finish()?;
        Ok(response)
    }

    /// Decodes the response to a write command or to a transaction's action. Transaction responses
    /// may be nested up to `max_depth` levels.
    fn decode_write_response(
        tag: u8,
        max_depth: usize,
        reader: &mut ByteReader<'a>,
    ) -> Result<Response<'a>, DecodeError> {
        Ok(match tag {
            REJECTED_TAG => Response::Refused(CommandRejection::decode(reader)?),
            PUT_TAG => Response::Put { version: reader.u64("version")? },
            DELETED_TAG => Response::Deleted { existed: reader.bool("existed")? },
            SWAPPED_TAG => Response::Swapped { version: reader.u64("version")? },
            NOT_SWAPPED_TAG => Response::NotSwapped(PreviousState::decode(reader)?),
            INCREMENTED_TAG => {
                let version = reader.u64("version")?;
                Response::Incremented { version, value: reader.u64("value")?.cast_signed() }
            }
            EXPIRY_SET_TAG => Response::LifetimeSet { existed: reader.bool("existed")? },
            FOUND_TAG => Response::Found(PreviousState::decode(reader)?),
            TRANSACTED_TAG if max_depth > 0 => {
                let matched = reader.bool("matched")?;
                let count = read_bounded_u8(MAX_STEPS as u8, "answers", reader)?;
                let mut responses = Vec::with_capacity(usize::from(count));
                for _ in 0..count {
                    let tag = reader.u8("answer")?;
                    responses.push(Response::decode_write_response(tag, max_depth - 1, reader)?);
                }
                Response::Transacted { matched, answers: responses }
            }
            other => return Err(reader.invalid("answer", 1, u64::from(other))),
        })
    }
}

/// Whether a query response embeds the response to a transaction that has nested transactions.
/// Clients that don't support feature level 3 can't decode such a response.
#[must_use]
pub fn has_nested_response(response: &[u8]) -> bool {
    if !SessionResponse::is_outcome(response) {
        return false;
    }
    let Ok(Response::Outcome(SequenceOutcome::Done { answer: cached, .. })) =
        Response::decode(response)
    else {
        return false;
    };
    // The response to a nested transaction is either its own list of responses or a rejection.
    let is_nested = |response: &Response<'_>| {
        matches!(response, Response::Transacted { .. } | Response::Refused(_))
    };
    matches!(Response::decode(cached), Ok(Response::Transacted { answers: responses, .. })
        if responses.iter().any(is_nested))
}

/// Whether a query response embeds the response to a Redis or etcd request that the leader
/// executed, which requires feature level 7.
pub fn has_executed_response(response: &[u8]) -> bool {
    SessionResponse::is_outcome(response)
        && matches!(Response::decode(response), Ok(Response::Outcome(SequenceOutcome::Done { answer: response, .. }))
            if response.first() == Some(&super::effect::EXECUTED_RESPONSE_TAG))
}

/// The offset of the action count in an encoded transaction response.
pub(super) const TXN_COUNT_OFFSET: usize = 2;

/// Appends the header of a transaction response. The responses to its actions must follow.
pub(super) fn put_txn_header(matched: bool, count: u8, out: &mut impl PutBytes) {
    out.put_u8(TRANSACTED_TAG);
    out.put_bool(matched);
    out.put_u8(count);
}

#[inline(always)]
pub(super) fn encode_put_response(version: u64, out: &mut impl PutBytes) {
    put_tag_and_version(PUT_TAG, version, out);
}

#[inline(always)]
fn put_tag_and_version(tag: u8, version: u64, out: &mut impl PutBytes) {
    out.put_u8(tag);
    out.put_u64_le(version);
}
