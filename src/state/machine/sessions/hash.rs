//! The sessions' contribution to the state hash.
//!
//! The state hash is the sum of the hashes of all *elements* of the state, so a change updates it
//! in constant time. Each session is an element, and so is each cached response. All nodes must
//! compute the same hashes, so the fields below and their order can never change.

use raft_model::Hash128;

use crate::machine::snapshot::{ResponseRecord, SessionRecord};

/// The tags that distinguish the kinds of elements.
const SESSION_HASH_TAG: u8 = 2;
const RESPONSE_HASH_TAG: u8 = 3;
const OWNED_SESSION_HASH_TAG: u8 = 11;
const NONCE_HASH_TAG: u8 = 13;

/// Hashes a session, excluding its cached responses.
pub(crate) fn session_hash(session: &SessionRecord<'_>) -> u128 {
    let element = |tag| match session.nonce {
        None => Hash128::element(tag),
        Some(nonce) => Hash128::element(NONCE_HASH_TAG).u64(nonce).bytes(&[tag]),
    };
    let hasher = match session.owner {
        None => element(SESSION_HASH_TAG),
        Some(owner) => {
            element(OWNED_SESSION_HASH_TAG).bytes(&[owner.len() as u8]).bytes(owner.as_bytes())
        }
    };
    let timeout_nanos = session.timeout.map_or(0, |timeout| timeout.as_nanos() as u64);
    hasher
        .u64(session.opened_at.0)
        .u64(session.lowest_seq)
        .u64(session.active_index.0)
        .u64(session.active_at.0)
        .u64(timeout_nanos)
        .bytes(session.name)
        .finish()
}

/// Hashes a cached response.
#[inline(always)]
pub(crate) fn response_hash(session_name: &[u8], record: &ResponseRecord<'_>) -> u128 {
    Hash128::element(RESPONSE_HASH_TAG)
        .bytes(&[session_name.len() as u8])
        .bytes(session_name)
        .u64(record.seq)
        .u64(record.id.index.0)
        .u64(record.id.term.0)
        .bytes(record.response)
        .finish()
}
