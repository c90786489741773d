//! Wraps the state machine of an embedding program, and encodes its commands, queries, replies and snapshots.
//!
//! Each of these begins with the byte 48, which the key-value store never uses as a first byte. Except in a
//! reply, the machine's name follows. The module is public only for the programs of this project.

use bytes::{BufMut, BytesMut};

use super::command::SessionPart;
use super::encoding::{self, Unencodable};
use super::fields::MAX_COMMAND_BYTES;
use super::state::Replicated;
use super::users::read_name;
use super::{Chunks, Context, Error, Native, StateMachine};
use crate::model::{ByteReader, EntryRef, LogTime, Malformed, PutBytes};

/// The first byte of everything that belongs to such a machine.
pub(crate) const OWN: u8 = 48;

/// The most bytes of a chunk in one part of a snapshot.
const MAX_PART_BYTES: usize = 1 << 20;

/// Appends a command for the machine of this name.
///
/// # Panics
///
/// If a name has more than 255 bytes.
pub fn encode_command(
    session: Option<&SessionPart<'_>>,
    machine: &str,
    command: &[u8],
    out: &mut impl PutBytes,
) {
    put_name(Some(machine), out);
    SessionPart::encode(session, out);
    out.put_slice(command);
}

/// Reads what [`encode_command`] wrote, after [`split_name`]: the session, and the machine's own bytes.
pub fn split_command(command: &[u8]) -> Result<(Option<SessionPart<'_>>, &[u8]), Malformed> {
    let mut reader = ByteReader::new(command);
    Ok((SessionPart::decode(&mut reader)?, reader.rest()))
}

/// Appends a query for the machine of this name.
///
/// # Panics
///
/// If the name has more than 255 bytes.
pub fn encode_query(machine: &str, query: &[u8], out: &mut impl PutBytes) {
    put_name(Some(machine), out);
    out.put_slice(query);
}

/// The machine's reply in the answer to a command or query. `None` if a session has refused it.
#[must_use]
pub fn decode_reply(answer: &[u8]) -> Option<&[u8]> {
    answer.strip_prefix(&[OWN])
}

/// Appends a machine's name. `None` is the key-value store.
pub(crate) fn put_name(machine: Option<&str>, out: &mut impl PutBytes) {
    if let Some(name) = machine {
        out.put_u8(OWN);
        out.put_short_bytes(name.as_bytes());
    }
}

/// The machine that a command, a query, the content of a snapshot or a cluster's first settings
/// belong to, and the bytes after its name. `None` is the key-value store.
pub fn split_name(bytes: &[u8]) -> Result<(Option<&str>, &[u8]), Malformed> {
    let Some(named) = bytes.strip_prefix(&[OWN]) else { return Ok((None, bytes)) };
    let mut reader = ByteReader::new(named);
    let name = read_name(&mut reader).map_err(|error| error.shifted(1))?;
    Ok((Some(name), reader.rest()))
}

/// Names a machine for use in a message. `None` is the key-value store.
#[must_use]
pub fn describe(machine: Option<&str>) -> String {
    machine.map_or("the key-value store".to_owned(), |name| format!("the state machine {name:?}"))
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
        left => Err(format!("{left} bytes follow the CBOR").into()),
    }
}

/// Keeps a machine's bytes apart from those of the node.
#[derive(Default)]
pub struct Own<M> {
    pub(crate) machine: M,
    /// A long chunk of a snapshot is stored as several parts. This collects them during a restore.
    chunk: Vec<u8>,
    /// The result of [`Native::try_hash`], until the next entry.
    known_hash: Option<u128>,
}

impl<M: StateMachine> StateMachine for Own<M> {
    const NAME: &'static str = M::NAME;
    type Command<'a> = M::Command<'a>;

    fn decode(command: &[u8]) -> Result<M::Command<'_>, Error> {
        let after_name = Own::<M>::strip_name(command)?;
        let (_session, own_command) = split_command(after_name)?;
        M::decode(own_command)
    }

    fn apply(&mut self, context: &Context<'_>, command: M::Command<'_>, out: &mut BytesMut) {
        // `out` has the answers to other requests, which the machine must not touch.
        let mut reply = BytesMut::new();
        self.machine.apply(context, command, &mut reply);
        out.put_u8(OWN);
        out.put(reply);
    }

    fn query(&self, context: &Context<'_>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        let mut reply = BytesMut::new();
        self.machine.query(context, Own::<M>::strip_name(query)?, &mut reply)?;
        if reply.len() > MAX_COMMAND_BYTES {
            let bytes = reply.len();
            return Err(
                format!("its reply has {bytes} bytes, {MAX_COMMAND_BYTES} are allowed").into()
            );
        }
        out.put_u8(OWN);
        out.put(reply);
        Ok(())
    }

    fn snapshot(&self) -> Chunks {
        Box::new(self.machine.snapshot().map(|chunk| match chunk {
            Ok(chunk) => Ok(parts_of(&chunk)),
            Err(error) => Err(Unencodable::new(&error).into()),
        }))
    }

    fn restore(&mut self, context: &Context<'_>, part: &[u8]) -> Result<(), Error> {
        let (is_last, bytes) = read_part(&mut ByteReader::new(part))?;
        self.chunk.extend_from_slice(bytes);
        if !is_last {
            return Ok(());
        }
        let restored = self.machine.restore(context, &std::mem::take(&mut self.chunk));
        // Turn the error into text. If it kept its type, the loader might mistake it for damage to the file.
        restored
            .map_err(|error| format!("{} can't read it: {error}", describe(Some(M::NAME))).into())
    }

    fn hash(&self) -> u128 {
        self.known_hash.unwrap_or_else(|| self.machine.hash())
    }

    fn bytes(&self) -> u64 {
        self.machine.bytes()
    }

    fn grows(command: &M::Command<'_>) -> bool {
        M::grows(command)
    }

    fn deadline(&self) -> Option<LogTime> {
        self.machine.deadline()
    }

    fn expire(&mut self, context: &Context<'_>) {
        // Every entry begins with this call.
        self.known_hash = None;
        self.machine.expire(context);
    }

    fn end_session(&mut self, context: &Context<'_>, name: &[u8]) {
        self.machine.end_session(context, name);
    }
}

impl<M: StateMachine> Native for Own<M> {
    const OWN_NAME: Option<&'static str> = Some(M::NAME);

    fn try_hash(&mut self) -> Result<u128, Error> {
        let hash = encoding::try_hash(&self.machine)?;
        self.known_hash = Some(hash);
        Ok(hash)
    }

    fn part_bytes(bytes: &[u8]) -> Result<usize, Malformed> {
        let mut reader = ByteReader::new(bytes);
        read_part(&mut reader).map(|_| reader.offset())
    }
}

impl<M: StateMachine> Own<M> {
    /// The bytes after the name, which must be this machine's.
    fn strip_name(bytes: &[u8]) -> Result<&[u8], Error> {
        match split_name(bytes)? {
            (Some(name), rest) if name == M::NAME => Ok(rest),
            (other, _) => Err(format!("it is for {}", describe(other)).into()),
        }
    }
}

/// A machine with its sessions, and without a node. The simulator uses it as the reference for the nodes' answers.
#[derive(Default)]
pub struct Model<M>(Replicated<Own<M>>);

impl<M: StateMachine> Model<M> {
    /// Applies the next entry, and returns the answer that a node sends for it.
    pub fn apply(&mut self, entry: EntryRef<'_>) -> Result<BytesMut, Error> {
        let mut answer = BytesMut::new();
        self.0.apply(entry, &mut answer).map(|_| answer)
    }

    /// The answer that a node sends for a query of the machine.
    pub fn query(&self, query: &[u8]) -> Result<BytesMut, Error> {
        let mut named = Vec::new();
        let mut answer = BytesMut::new();
        encode_query(M::NAME, query, &mut named);
        self.0.query_as(None, &named, &mut answer).map(|()| answer)
    }
}

/// Splits a chunk into encoded parts. Each consists of [`OWN`], a flag that marks the last part, and its bytes.
fn parts_of(mut chunk: &[u8]) -> Vec<u8> {
    let mut parts = Vec::new();
    loop {
        let (bytes, rest) = chunk.split_at(chunk.len().min(MAX_PART_BYTES));
        parts.put_u8(OWN);
        parts.put_bool(rest.is_empty());
        parts.put_long_bytes(bytes);
        if rest.is_empty() {
            return parts;
        }
        chunk = rest;
    }
}

/// Reads one part that [`parts_of`] wrote: whether it is the last of its chunk, and its bytes.
fn read_part<'a>(reader: &mut ByteReader<'a>) -> Result<(bool, &'a [u8]), Malformed> {
    match reader.u8("part")? {
        OWN => Ok((reader.bool("last")?, reader.long_bytes("chunk", MAX_PART_BYTES as u32)?)),
        other => Err(reader.invalid("part", 1, u64::from(other))),
    }
}
