//! The elements that sessions have in the state hash.

use crate::machine::snapshot::{AnswerRecord, SessionRecord};
use crate::model::Hash128;

/// The tags in the state hash: of a session, of one with an owner, and of a remembered answer.
const ELEMENT: u8 = 2;
const OWNED_ELEMENT: u8 = 11;
const ANSWER_ELEMENT: u8 = 3;

pub(crate) fn element(session: &SessionRecord<'_>) -> u128 {
    let head = match session.owner {
        None => Hash128::element(ELEMENT),
        Some(it) => Hash128::element(OWNED_ELEMENT).bytes(&[it.len() as u8]).bytes(it.as_bytes()),
    };
    head.u64(session.opened_at.0)
        .u64(session.lowest)
        .u64(session.active_index.0)
        .u64(session.active_at.0)
        .u64(session.timeout.map_or(0, |timeout| timeout.as_nanos() as u64))
        .bytes(session.name)
        .finish()
}

/// The hash of the element of a remembered answer. `name` is that of its session.
pub(crate) fn answer_element(name: &[u8], answer: &AnswerRecord<'_>) -> u128 {
    Hash128::element(ANSWER_ELEMENT)
        .bytes(&[name.len() as u8])
        .bytes(name)
        .u64(answer.number)
        .u64(answer.id.index.0)
        .u64(answer.id.term.0)
        .bytes(answer.answer)
        .finish()
}
