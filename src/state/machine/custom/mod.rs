//! Wraps the state machine of an embedding program, and encodes its commands, queries, replies and snapshots.
//!
//! Each of these begins with the byte 48, which the key-value store never uses as a first byte. Except in a
//! reply, the machine's name follows. The module is public only for the programs of this project.

mod adapter;
mod shared;
mod wrapper;

use bytes::BufMut;
use raft_model::{ByteReader, DecodeError, PutBytes, Term};

pub use self::adapter::StateMachineAdapter;
pub use self::shared::{MachineError, SharedMachine, catch_panic};
pub use self::wrapper::CustomMachine;
pub use self::wrapper::ReferenceMachine;
#[cfg(feature = "serde")]
use super::Error;
use super::command::SessionHeader;
use super::users::read_name;

/// The first byte of everything that belongs to such a machine.
pub const CUSTOM_TAG: u8 = 48;

/// The first byte of a command that only the leader of one term may propose. The term and the command follow.
/// The leader removes this prefix, so no log has it.
pub const TERM_FENCE_TAG: u8 = 49;

/// The `method` by which the event `slow_machine` names the iterator of a snapshot.
pub const SNAPSHOT_CHUNKS_METHOD: &str = "snapshot_chunks";

/// The most bytes of a chunk in one part of a snapshot.
const MAX_PART_BYTES: usize = 1 << 20;

/// Appends a command for the machine of this name.
///
/// # Panics
///
/// If a name has more than 255 bytes.
pub fn encode_command(
    session: Option<&SessionHeader<'_>>,
    machine_name: &str,
    command: &[u8],
    out: &mut impl PutBytes,
) {
    put_name(Some(machine_name), out);
    SessionHeader::encode(session, out);
    out.put_slice(command);
}

/// Reads what [`encode_command`] wrote, after [`split_name`]: the session, and the machine's own bytes.
pub fn split_command(command: &[u8]) -> Result<(Option<SessionHeader<'_>>, &[u8]), DecodeError> {
    let mut reader = ByteReader::new(command);
    Ok((SessionHeader::decode(&mut reader)?, reader.rest()))
}

/// Binds the command that is appended next to a term.
pub fn put_term_fence(term: Term, out: &mut impl PutBytes) {
    out.put_u8(TERM_FENCE_TAG);
    out.put_u64_le(term.0);
}

/// The term to which a command is bound, if it is, and the command itself.
pub fn split_term_fence(bytes: &[u8]) -> (Option<Term>, &[u8]) {
    match bytes.strip_prefix(&[TERM_FENCE_TAG]).and_then(<[u8]>::split_first_chunk) {
        Some((term, command @ [CUSTOM_TAG, ..])) => {
            (Some(Term(u64::from_le_bytes(*term))), command)
        }
        _ => (None, bytes),
    }
}

/// Appends a query for the machine of this name.
///
/// # Panics
///
/// If the name has more than 255 bytes.
pub fn encode_query(machine_name: &str, query: &[u8], out: &mut impl PutBytes) {
    put_name(Some(machine_name), out);
    out.put_slice(query);
}

/// The machine's reply in the answer to a command or query. `None` if a session has refused it.
#[must_use]
pub fn decode_reply(response: &[u8]) -> Option<&[u8]> {
    response.strip_prefix(&[CUSTOM_TAG])
}

/// Appends a machine's name. `None` is the key-value store.
pub fn put_name(machine_name: Option<&str>, out: &mut impl PutBytes) {
    if let Some(name) = machine_name {
        out.put_u8(CUSTOM_TAG);
        out.put_short_bytes(name.as_bytes());
    }
}

/// The machine that a command, a query, the content of a snapshot or a cluster's first settings
/// belong to, and the bytes after its name. `None` is the key-value store.
pub fn split_name(bytes: &[u8]) -> Result<(Option<&str>, &[u8]), DecodeError> {
    let Some(after_tag) = bytes.strip_prefix(&[CUSTOM_TAG]) else { return Ok((None, bytes)) };
    let mut reader = ByteReader::new(after_tag);
    let name = read_name(&mut reader).map_err(|error| error.shifted(1))?;
    Ok((Some(name), reader.rest()))
}

/// Names a machine for use in a message. `None` is the key-value store.
#[must_use]
pub fn describe_machine(machine_name: Option<&str>) -> String {
    machine_name
        .map_or("the key-value store".to_owned(), |name| format!("the state machine {name:?}"))
}

/// The CBOR of a command, a query, a reply or a state of a [`SerdeMachine`](super::SerdeMachine).
#[cfg(feature = "serde")]
pub fn to_cbor(value: &impl serde::Serialize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes)?;
    Ok(bytes)
}

/// Reads what [`to_cbor`] wrote; nothing may follow it.
#[cfg(feature = "serde")]
pub fn from_cbor<T: serde::de::DeserializeOwned>(mut bytes: &[u8]) -> Result<T, Error> {
    let value = ciborium::from_reader(&mut bytes).map_err(|error| match error {
        ciborium::de::Error::Semantic(_, text) => text,
        other => format!("it isn't CBOR: {other}"),
    })?;
    match bytes.len() {
        0 => Ok(value),
        remaining => Err(format!("{remaining} bytes follow the CBOR").into()),
    }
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
