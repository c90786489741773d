//! The log entries for requests that only the leader executes: Redis commands and etcd requests.
//! Instead of the request itself, such an entry contains the request's *effects* on keys and its
//! response.
//!
//! While the leader executes a request, it collects the effects in an [`EffectLog`], which becomes
//! the entry's command. Every node decodes that command as an [`ExecutedCommand`] and applies its
//! [`Effect`]s:
//!
//! ```text
//! EXECUTED | session and seq, if any | response | KEY key | effect | effect | KEY key | effect ...
//! ```
//!
//! Each effect is a tag followed by its arguments, and applies to the key of the most recent `KEY`
//! tag.

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, DecodeError, EntryRef, Index, LogTime, PutBytes};

use super::expiry::Expiry;
use super::limits::{MAX_COMMAND_BYTES, MAX_ENCODED_VALUE_BYTES, read_key};
use super::map::MapKind;
use super::{CommandRejection, SessionHeader};
use crate::machine::fields::reader_after_tag;
use crate::machine::users::extract_command;

/// The tag of a Redis request (a write or a query) for a node to execute.
pub const EXECUTE_REDIS_TAG: u8 = 12;

/// The tag of an etcd request for a node to execute. In a scan query, it introduces a poll for
/// changes.
pub const EXECUTE_ETCD_TAG: u8 = 14;

/// The tag of an [`ExecutedCommand`].
const EXECUTED: u8 = 11;
/// The tag of the response to an executed command.
pub const EXECUTED_RESPONSE_TAG: u8 = 20;

// Tags of encoded effects. `KEY` is not an effect: it sets the key for the effects that follow.
const KEY: u8 = 1;
const PUT: u8 = 2;
const DELETE: u8 = 3;
const EXPIRE: u8 = 4;
const SET_EXPIRY: u8 = 5;
const SET_FIELD: u8 = 6;
const REMOVE_FIELDS: u8 = 7;
const COPY_MAP: u8 = 8;
const PUBLISH: u8 = 9;
const JOURNALED_PUT: u8 = 10;
const JOURNALED_DELETE: u8 = 11;
const COMPACT: u8 = 12;
const PATCH: u8 = 13;

/// The maximum encoded size of an entry's effects. The rest of the command is reserved for the
/// session and a short response.
pub const MAX_EFFECT_BYTES: usize = MAX_COMMAND_BYTES - (16 << 10);

/// A change to one key. Every effect can be applied to any state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect<'a> {
    /// Sets the key's value to these bytes, and keeps its expiry.
    Put(&'a [u8]),
    /// Deletes the key.
    Delete,
    /// Deletes the key because its TTL has elapsed.
    Expire,
    /// Sets the key's expiry time, if the key exists. `None` makes the key permanent.
    SetExpiry(Option<LogTime>),
    /// Sets a field in the key's map. An existing value of a different kind is replaced.
    SetField {
        /// The kind of the map.
        kind: MapKind,
        /// The field.
        field: &'a [u8],
        /// The field's value.
        value: &'a [u8],
    },
    /// Removes a range of fields from the key's map, and deletes the key if the map becomes empty.
    RemoveFields {
        /// The first field of the range.
        first: &'a [u8],
        /// The last field of the range, inclusive.
        last: &'a [u8],
    },
    /// Copies the map of the given key to this key. Does nothing if the given key holds no map.
    CopyMap(&'a [u8]),
    /// Sends this message to the subscribers of a channel. The channel takes the place of the key; no key changes.
    Publish(&'a [u8]),
    /// Sets the key's value and expiry. Nodes keep the old version in their change journal for etcd
    /// clients.
    JournaledPut {
        /// The value.
        value: &'a [u8],
        /// The expiry. If it names a session, the leader has checked that the session is open.
        expiry: Expiry<'a>,
    },
    /// Deletes the key. Nodes keep the old version in their change journal for etcd clients.
    JournaledDelete,
    /// An etcd compaction: nodes may discard revisions before this index. The effect's key is
    /// empty.
    Compact(Index),
    /// Overwrites a part of the key's value, and keeps its expiry. A value that is too short is first padded
    /// with zero bytes.
    Patch {
        /// The byte offset at which to write.
        offset: u32,
        /// The bytes to write.
        bytes: &'a [u8],
    },
}

/// The command in which the leader replicates the result of a request that it executed. Clients
/// can't send one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExecutedCommand<'a> {
    /// The session and sequence number of the client's request.
    pub session: Option<SessionHeader<'a>>,
    /// The response to cache for retries. Empty if there is no space to cache it.
    pub response: &'a [u8],
    /// The encoded effects. [`ExecutedCommand::decode`] has validated them, so decoding them again
    /// can't fail.
    effects: &'a [u8],
    effect_count: usize,
}

impl<'a> ExecutedCommand<'a> {
    /// Whether `command` starts with the tag of an executed command.
    #[must_use]
    pub fn matches_tag(command: &[u8]) -> bool {
        command.first() == Some(&EXECUTED)
    }

    /// Decodes the executed command in `entry`, if it contains one.
    #[must_use]
    pub fn from_entry(entry: EntryRef<'a>) -> Option<ExecutedCommand<'a>> {
        let command =
            extract_command(entry).filter(|command| ExecutedCommand::matches_tag(command))?;
        ExecutedCommand::decode(command).ok()
    }

    /// Encodes an executed command. docs/specs/state-machine.md specifies the format.
    pub fn encode(
        session: Option<&SessionHeader<'_>>,
        response: &[u8],
        effects: &EffectLog,
    ) -> Vec<u8> {
        // An estimate for the tag, the session and the response's length prefix.
        const ESTIMATED_HEADER_BYTES: usize = 128;
        let mut out =
            Vec::with_capacity(ESTIMATED_HEADER_BYTES + response.len() + effects.bytes.len());
        out.put_u8(EXECUTED);
        SessionHeader::encode(session, &mut out);
        out.put_long_bytes(response);
        out.put_slice(&effects.bytes);
        out
    }

    /// Decodes the command and validates all its effects.
    pub fn decode(bytes: &'a [u8]) -> Result<ExecutedCommand<'a>, DecodeError> {
        let mut reader = reader_after_tag(EXECUTED, "operation", bytes)?;
        let session = SessionHeader::decode(&mut reader)?;
        let response = reader.long_bytes("answer", MAX_ENCODED_VALUE_BYTES)?;
        if response.first().is_some_and(|tag| *tag != EXECUTED_RESPONSE_TAG) {
            return Err(reader.invalid("answer", response.len(), response[0].into()));
        }
        let effects = &bytes[reader.offset()..];
        let mut key: &[u8] = &[];
        let mut effect_count = 0;
        while reader.remaining() > 0 {
            read_effect(&mut reader, &mut key)?;
            effect_count += 1;
        }
        Ok(ExecutedCommand { session, response, effects, effect_count })
    }

    /// The effects in order, each with its key.
    pub fn effects(&self) -> impl Iterator<Item = (&'a [u8], Effect<'a>)> + use<'a> {
        decode_effects(self.effects)
    }

    /// Whether the effects come from an etcd request. An entry never mixes etcd and Redis effects.
    pub fn has_etcd_effects(&self) -> bool {
        // Both kinds of request may start by deleting an expired key.
        let first_effect =
            self.effects().map(|(_, effect)| effect).find(|effect| *effect != Effect::Expire);
        matches!(
            first_effect,
            Some(Effect::JournaledPut { .. } | Effect::JournaledDelete | Effect::Compact(_))
        )
    }

    /// The number of effects.
    #[must_use]
    pub const fn effect_count(&self) -> usize {
        self.effect_count
    }
}

/// Appends the state machine's response to an executed command with the given session and cached
/// response.
pub(crate) fn put_response(
    session: Option<&SessionHeader<'_>>,
    response: &[u8],
    out: &mut BytesMut,
) {
    match session {
        // The response was too large to cache, so a retry learns only that the outcome of its
        // sequence number is no longer available.
        Some(header) if response.is_empty() => {
            CommandRejection::NumberForgotten { lowest: header.number + 1 }.encode(out);
        }
        _ => out.put_slice(response),
    }
}

/// Iterates over encoded effects that are known to be valid.
fn decode_effects(bytes: &[u8]) -> impl Iterator<Item = (&[u8], Effect<'_>)> {
    let mut reader = ByteReader::new(bytes);
    let mut key = &[][..];
    std::iter::from_fn(move || {
        (reader.remaining() > 0).then(|| {
            read_effect(&mut reader, &mut key).expect("the effects were already validated")
        })
    })
}

/// Decodes one effect and returns it with its key. `key` holds the current key, and is updated if a
/// [`KEY`] tag precedes the effect.
#[inline(always)]
fn read_effect<'a>(
    reader: &mut ByteReader<'a>,
    key: &mut &'a [u8],
) -> Result<(&'a [u8], Effect<'a>), DecodeError> {
    let mut tag = reader.u8("effect")?;
    if tag == KEY {
        *key = read_key(reader)?;
        tag = reader.u8("effect")?;
    }
    let effect = match tag {
        PUBLISH => {
            let channel = reader.long_bytes("channel", MAX_ENCODED_VALUE_BYTES)?;
            return Ok((
                channel,
                Effect::Publish(reader.long_bytes("message", MAX_ENCODED_VALUE_BYTES)?),
            ));
        }
        COMPACT => return Ok((b"", Effect::Compact(Index(reader.u64("revision")?)))),
        // All other effects need a key.
        _ if key.is_empty() => return Err(reader.invalid("effect", 1, tag.into())),
        PUT => Effect::Put(reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?),
        DELETE => Effect::Delete,
        EXPIRE => Effect::Expire,
        SET_EXPIRY => Effect::SetExpiry(match Expiry::decode(reader)? {
            Expiry::Never => None,
            Expiry::At(time) => Some(time),
            Expiry::WithSession(_) => {
                // Only `JournaledPut` can attach a key to a session. The error reports the tag of a
                // session expiry.
                let session_tag = 2;
                return Err(reader.invalid("expiry", 1, session_tag));
            }
        }),
        SET_FIELD => Effect::SetField {
            kind: MapKind::decode(reader)?,
            field: reader.long_bytes("field", MAX_ENCODED_VALUE_BYTES)?,
            value: reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?,
        },
        REMOVE_FIELDS => {
            let first = reader.long_bytes("first field", MAX_ENCODED_VALUE_BYTES)?;
            let last = reader.long_bytes("last field", MAX_ENCODED_VALUE_BYTES)?;
            // A range of one field is encoded with an empty last field.
            Effect::RemoveFields { first, last: if last.is_empty() { first } else { last } }
        }
        COPY_MAP => Effect::CopyMap(read_key(reader)?),
        JOURNALED_PUT => {
            let expiry = Expiry::decode(reader)?;
            Effect::JournaledPut {
                expiry,
                value: reader.long_bytes("value", MAX_ENCODED_VALUE_BYTES)?,
            }
        }
        PATCH => {
            let offset = reader.u32("offset")?;
            // The patched value must not exceed the maximum value size.
            let Some(max_len) = MAX_ENCODED_VALUE_BYTES.checked_sub(offset) else {
                return Err(reader.invalid("offset", 4, offset.into()));
            };
            Effect::Patch { offset, bytes: reader.long_bytes("bytes", max_len)? }
        }
        JOURNALED_DELETE => Effect::JournaledDelete,
        _ => return Err(reader.invalid("effect", 1, tag.into())),
    };
    Ok((key, effect))
}

/// Collects and encodes the effects of a request while it is executed.
#[derive(Clone, Debug, Default)]
pub struct EffectLog {
    /// The encoded effects so far.
    bytes: Vec<u8>,
    /// The key of the most recent `KEY` tag. Empty if the next effect must be preceded by its key.
    current_key: Vec<u8>,
    /// The location in `bytes` of the last change, if it is a put that the next put to the same key
    /// may replace.
    last_put: Option<Range<usize>>,
}

impl EffectLog {
    /// The length of the encoded effects, in bytes.
    #[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
    pub const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The number of effects.
    pub fn effect_count(&self) -> usize {
        decode_effects(&self.bytes).count()
    }

    /// Whether the most recent keyed effect applies to `key`.
    pub fn is_current_key(&self, key: &[u8]) -> bool {
        self.current_key == key
    }

    /// Appends an effect. For [`Effect::Publish`], `key` is the channel.
    pub fn push(&mut self, key: &[u8], effect: Effect<'_>) {
        let out = &mut self.bytes;
        // Two puts can be merged across a published message, such as the first put's own
        // notification.
        let last_put = self.last_put.take_if(|_| !matches!(effect, Effect::Publish(_)));
        let needs_key = !matches!(effect, Effect::Publish(_) | Effect::Compact(_));
        if self.current_key != key && needs_key {
            key.clone_into(&mut self.current_key);
            out.put_u8(KEY);
            out.put_long_bytes(key);
        } else if let (Effect::Put(_), Some(replaced)) = (effect, last_put) {
            // This put replaces the previous put of the same key. So a loop of `APPEND` or `INCR` logs only
            // its last value.
            out.drain(replaced);
        }
        // Most effects are one byte followed by byte strings, which the last two lines write. The arms of the
        // other effects write everything themselves, and return.
        let (first_byte, parts): (u8, &[&[u8]]) = match effect {
            Effect::Put(value) => {
                let start = out.len();
                out.put_u8(PUT);
                out.put_long_bytes(value);
                self.last_put = Some(start..out.len());
                return;
            }
            Effect::Delete => (DELETE, &[]),
            Effect::Expire => (EXPIRE, &[]),
            Effect::SetExpiry(expiry) => {
                out.put_u8(SET_EXPIRY);
                return expiry.map_or(Expiry::Never, Expiry::At).encode(out);
            }
            Effect::SetField { kind, field, value } => {
                // The tag is written here, so that the kind can be the one byte before the strings.
                out.put_u8(SET_FIELD);
                (kind as u8, &[field, value])
            }
            Effect::RemoveFields { first, last } => {
                // A range of one field is encoded with an empty last field.
                (REMOVE_FIELDS, &[first, if last == first { &[] } else { last }])
            }
            Effect::CopyMap(source) => (COPY_MAP, &[source]),
            Effect::Publish(message) => (PUBLISH, &[key, message]),
            Effect::JournaledPut { value, expiry } => {
                out.put_u8(JOURNALED_PUT);
                expiry.encode(out);
                return out.put_long_bytes(value);
            }
            Effect::Patch { offset, bytes } => {
                out.put_u8(PATCH);
                out.put_u32_le(offset);
                return out.put_long_bytes(bytes);
            }
            Effect::JournaledDelete => (JOURNALED_DELETE, &[]),
            Effect::Compact(revision) => {
                out.put_u8(COMPACT);
                return out.put_u64_le(revision.0);
            }
        };
        out.put_u8(first_byte);
        parts.iter().for_each(|part| out.put_long_bytes(part));
    }

    /// Returns the current position, which can later be passed to [`EffectLog::rollback_to`].
    pub fn savepoint(&mut self) -> usize {
        // A later put must not replace one before the savepoint.
        self.last_put = None;
        self.bytes.len()
    }

    /// The effects after a [savepoint](EffectLog::savepoint).
    pub fn effects_since(&self, savepoint: usize) -> impl Iterator<Item = (&[u8], Effect<'_>)> {
        // Decode from the start, because the first effect's `KEY` tag may precede the savepoint.
        decode_effects(&self.bytes).skip(decode_effects(&self.bytes[..savepoint]).count())
    }

    /// Discards the effects after a [savepoint](EffectLog::savepoint), and returns the remaining
    /// ones.
    pub fn rollback_to(&mut self, savepoint: usize) -> impl Iterator<Item = (&[u8], Effect<'_>)> {
        self.bytes.truncate(savepoint);
        // The most recent `KEY` tag may have been discarded.
        self.current_key.clear();
        self.last_put = None;
        decode_effects(&self.bytes)
    }
}
