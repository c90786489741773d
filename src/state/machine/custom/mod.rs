//! Support for *custom* state machines, which an embedding application supplies, and the framing of
//! their commands, queries, replies and snapshots.
//!
//! Each of these starts with the tag 48, which the key-value store never uses. Except in a reply,
//! the state machine's name follows. The module is public only for this project's binaries.

mod adapter;
#[cfg(feature = "serde")]
pub mod cbor;
mod shared;
mod verified;
mod wrapper;

use bytes::BufMut;
use raft_model::{ByteReader, DecodeError, PutBytes, Term};

pub use self::adapter::StateMachineAdapter;
#[cfg(feature = "serde")]
pub use self::cbor::{from_cbor, to_cbor};
pub use self::shared::{MachineError, SharedMachine, catch_panic};
pub use self::verified::{UnrestorableError, VerifiedSnapshots};
pub use self::wrapper::CustomMachine;
pub use self::wrapper::ReferenceMachine;
use super::command::SessionHeader;
use super::users::read_name;

/// The first byte of every encoding that belongs to a custom state machine.
pub const CUSTOM_TAG: u8 = 48;

/// The first byte of a command that only the leader of a given term may propose. The term and the
/// command follow. The leader strips this prefix, so it never appears in the log.
pub const TERM_FENCE_TAG: u8 = 49;

/// The `method` value that identifies the snapshot iterator in a `slow_machine` event.
pub const SNAPSHOT_CHUNKS_METHOD: &str = "snapshot_chunks";

/// The maximum number of chunk bytes in one snapshot part. A state machine's chunks may have any
/// length, so each is stored as one or more parts.
const MAX_PART_BYTES: usize = 1 << 20;

/// Appends a command for the named state machine.
///
/// # Panics
///
/// Panics if a name is longer than 255 bytes.
pub fn encode_command(
    session: Option<&SessionHeader<'_>>,
    machine_name: &str,
    command: &[u8],
    out: &mut impl PutBytes,
) {
    put_machine_name(Some(machine_name), out);
    SessionHeader::encode(session, out);
    out.put_slice(command);
}

/// Splits the output of [`encode_command`], after [`split_machine_name`], into the session header and the
/// command body.
#[inline(always)]
pub fn split_command(command: &[u8]) -> Result<(Option<SessionHeader<'_>>, &[u8]), DecodeError> {
    let mut reader = ByteReader::new(command);
    Ok((SessionHeader::decode(&mut reader)?, reader.rest()))
}

/// Binds the command that is appended next to a term.
pub fn put_term_fence(term: Term, out: &mut impl PutBytes) {
    out.put_u8(TERM_FENCE_TAG);
    out.put_u64_le(term.0);
}

/// Splits off the term to which a command is bound, if any.
pub fn split_term_fence(bytes: &[u8]) -> (Option<Term>, &[u8]) {
    match bytes.strip_prefix(&[TERM_FENCE_TAG]).and_then(<[u8]>::split_first_chunk) {
        Some((term, command @ [CUSTOM_TAG, ..])) => {
            (Some(Term(u64::from_le_bytes(*term))), command)
        }
        _ => (None, bytes),
    }
}

/// Appends a query for the named state machine.
///
/// # Panics
///
/// Panics if the name is longer than 255 bytes.
pub fn encode_query(machine_name: &str, query: &[u8], out: &mut impl PutBytes) {
    put_machine_name(Some(machine_name), out);
    out.put_slice(query);
}

/// Extracts the state machine's reply from a command or query response. Returns `None` if the
/// session rejected the command.
#[must_use]
pub fn decode_reply(response: &[u8]) -> Option<&[u8]> {
    response.strip_prefix(&[CUSTOM_TAG])
}

/// Appends a state machine's name. Appends nothing for `None`, the key-value store.
pub fn put_machine_name(machine_name: Option<&str>, out: &mut impl PutBytes) {
    if let Some(name) = machine_name {
        out.put_u8(CUSTOM_TAG);
        out.put_short_bytes(name.as_bytes());
    }
}

/// Splits the state machine name off a command, a query, a snapshot or the bootstrap settings. The
/// name is `None` for the key-value store.
pub fn split_machine_name(bytes: &[u8]) -> Result<(Option<&str>, &[u8]), DecodeError> {
    let Some(after_tag) = bytes.strip_prefix(&[CUSTOM_TAG]) else { return Ok((None, bytes)) };
    let mut reader = ByteReader::new(after_tag);
    let name = read_name(&mut reader).map_err(|error| error.shifted(1))?;
    Ok((Some(name), reader.rest()))
}

/// Describes a state machine for use in a message. `None` is the key-value store.
#[must_use]
pub fn describe_machine(machine_name: Option<&str>) -> String {
    machine_name
        .map_or("the key-value store".to_owned(), |name| format!("the state machine {name:?}"))
}

/// Splits a chunk into encoded parts. Each consists of [`CUSTOM_TAG`], a flag that marks the last part, and its bytes.
fn encode_parts(mut chunk: &[u8]) -> Vec<u8> {
    let mut parts = Vec::new();
    loop {
        let (bytes, rest) = chunk.split_at(chunk.len().min(MAX_PART_BYTES));
        parts.put_u8(CUSTOM_TAG);
        parts.put_bool(rest.is_empty());
        parts.put_long_bytes(bytes);
        if rest.is_empty() {
            return parts;
        }
        chunk = rest;
    }
}

/// Reads one part that [`encode_parts`] wrote: whether it is the last of its chunk, and its bytes.
fn read_part<'a>(reader: &mut ByteReader<'a>) -> Result<(bool, &'a [u8]), DecodeError> {
    match reader.u8("part")? {
        CUSTOM_TAG => {
            Ok((reader.bool("last")?, reader.long_bytes("chunk", MAX_PART_BYTES as u32)?))
        }
        other => Err(reader.invalid("part", 1, u64::from(other))),
    }
}
