//! The parts of a snapshot, and their encoding. This is an on-disk format. The parts appear in this
//! order:
//!
//! ```text
//! [state machine name]  header  [archiver]  [permissions]  { session { response } }
//! { state machine part }  trailer
//! ```

use std::time::Duration;

use raft_model::{ByteReader, DecodeError, Index, LogId, LogTime, PutBytes};

use crate::machine::archiver::ArchiverRecord;
use crate::machine::fields::{
    MAX_COMMAND_BYTES, put_log_id, put_timeout, read_bounded_timeout, read_log_id,
    read_session_name,
};
use crate::machine::sessions::MAX_LEASE_TIMEOUT;
use crate::machine::users::read_name;

/// The snapshot format version that this release writes and reads.
pub const LAYOUT: u8 = 1;

/// The tag byte of each part. The header's tag doubles as the format version. Parts with any other
/// tag belong to the state machine.
const HEADER_TAG: u8 = LAYOUT;
const SESSION_TAG: u8 = 2;
const RESPONSE_TAG: u8 = 3;
const TRAILER_TAG: u8 = 5;
const PERMISSIONS_TAG: u8 = 7;
const OWNED_SESSION_TAG: u8 = 9;
/// Precedes the tag of a session that has a nonce.
const NONCE_TAG: u8 = 11;
const ARCHIVER_TAG: u8 = 12;

/// A snapshot part, borrowed from its encoding or from the state. Fields are declared in encoding
/// order, except for a session's nonce.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SnapshotPart<'a> {
    Header(ImageHeader<'a>),
    Archiver(ArchiverRecord),
    /// The encoded users and roles, if there are any.
    Permissions(&'a [u8]),
    Session(SessionRecord<'a>),
    /// A cached response of the preceding session.
    Response(ResponseRecord<'a>),
    Trailer(ImageTrailer),
}

/// The header of an *image*, the content of a snapshot. It holds all state except the sessions, the
/// users, the archiver and the state machine's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ImageHeader<'a> {
    pub(crate) feature_level: u32,
    pub(crate) applied: LogId,
    pub(crate) log_time: LogTime,
    /// Sessions that were opened up to this time may have been evicted.
    pub(crate) eviction_watermark: LogTime,
    /// The encoded settings.
    pub(crate) settings: &'a [u8],
}

/// A session, excluding its cached responses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SessionRecord<'a> {
    pub(crate) opened_at: LogTime,
    /// The lowest sequence number whose response the client may still request, or `CLOSED_SEQ` if
    /// the session is closed.
    pub(crate) lowest_seq: u64,
    /// The last entry that belonged to the session, and its time.
    pub(crate) active_index: Index,
    pub(crate) active_at: LogTime,
    /// The per-session timeout, if any.
    pub(crate) timeout: Option<Duration>,
    pub(crate) name: &'a [u8],
    /// The only user who may use the session, if there is one.
    pub(crate) owner: Option<&'a str>,
    /// The nonce of the command that created the session, if it had one.
    pub(crate) nonce: Option<u64>,
}

/// A cached response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ResponseRecord<'a> {
    pub(crate) seq: u64,
    /// The entry that executed the command.
    pub(crate) id: LogId,
    pub(crate) response: &'a [u8],
}

/// The counts and the hash with which the reader checks that nothing is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ImageTrailer {
    pub(crate) session_count: u64,
    pub(crate) response_count: u64,
    pub(crate) key_count: u64,
    pub(crate) state_hash: u128,
}

impl<'a> SnapshotPart<'a> {
    /// Appends the encoding to `out`. docs/specs/state-machine.md describes it byte by byte.
    pub(crate) fn encode(&self, out: &mut impl PutBytes) {
        match self {
            SnapshotPart::Header(header) => {
                out.put_u8(HEADER_TAG);
                out.put_u32_le(header.feature_level);
                put_log_id(header.applied, out);
                out.put_u64_le(header.log_time.0);
                out.put_u64_le(header.eviction_watermark.0);
                out.put_short_bytes(header.settings);
            }
            SnapshotPart::Archiver(record) => {
                out.put_u8(ARCHIVER_TAG);
                record.encode(out);
            }
            SnapshotPart::Permissions(encoded) => {
                out.put_u8(PERMISSIONS_TAG);
                out.put_long_bytes(encoded);
            }
            SnapshotPart::Session(session) => {
                if let Some(nonce) = session.nonce {
                    out.put_u8(NONCE_TAG);
                    out.put_u64_le(nonce);
                }
                out.put_u8(if session.owner.is_some() { OWNED_SESSION_TAG } else { SESSION_TAG });
                out.put_u64_le(session.opened_at.0);
                out.put_u64_le(session.lowest_seq);
                out.put_u64_le(session.active_index.0);
                out.put_u64_le(session.active_at.0);
                put_timeout(session.timeout, out);
                out.put_short_bytes(session.name);
                if let Some(owner) = session.owner {
                    out.put_short_bytes(owner.as_bytes());
                }
            }
            SnapshotPart::Response(ResponseRecord { seq, id, response }) => {
                out.put_u8(RESPONSE_TAG);
                out.put_u64_le(*seq);
                put_log_id(*id, out);
                out.put_long_bytes(response);
            }
            SnapshotPart::Trailer(trailer) => {
                out.put_u8(TRAILER_TAG);
                out.put_u64_le(trailer.session_count);
                out.put_u64_le(trailer.response_count);
                out.put_u64_le(trailer.key_count);
                out.put_u128_le(trailer.state_hash);
            }
        }
    }

    /// Decodes the part at the start of `bytes`, and returns it with its length. Returns `None` if
    /// it belongs to the state machine, and [`DecodeError::Short`] if it is incomplete.
    pub(crate) fn decode(
        bytes: &'a [u8],
    ) -> Result<Option<(SnapshotPart<'a>, usize)>, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let part = match reader.u8("part")? {
            HEADER_TAG => SnapshotPart::Header(ImageHeader::decode(&mut reader)?),
            ARCHIVER_TAG => SnapshotPart::Archiver(ArchiverRecord::decode(&mut reader)?),
            PERMISSIONS_TAG => SnapshotPart::Permissions(
                reader.long_bytes("permissions", MAX_COMMAND_BYTES as u32)?,
            ),
            tag @ (SESSION_TAG | OWNED_SESSION_TAG) => {
                SnapshotPart::Session(SessionRecord::decode(tag, None, &mut reader)?)
            }
            NONCE_TAG => {
                let nonce = Some(reader.u64("nonce")?);
                let tag = reader.u8("part")?;
                if !matches!(tag, SESSION_TAG | OWNED_SESSION_TAG) {
                    return Err(reader.invalid("part", 1, u64::from(tag)));
                }
                SnapshotPart::Session(SessionRecord::decode(tag, nonce, &mut reader)?)
            }
            RESPONSE_TAG => SnapshotPart::Response(ResponseRecord {
                seq: reader.u64("number")?,
                id: read_log_id(&mut reader)?,
                response: reader.long_bytes("answer", MAX_COMMAND_BYTES as u32)?,
            }),
            TRAILER_TAG => SnapshotPart::Trailer(ImageTrailer {
                session_count: reader.u64("sessions")?,
                response_count: reader.u64("answers")?,
                key_count: reader.u64("keys")?,
                state_hash: reader.u128("state hash")?,
            }),
            _ => return Ok(None),
        };
        Ok(Some((part, reader.offset())))
    }
}

impl<'a> SessionRecord<'a> {
    fn decode(
        tag: u8,
        nonce: Option<u64>,
        reader: &mut ByteReader<'a>,
    ) -> Result<Self, DecodeError> {
        Ok(SessionRecord {
            opened_at: LogTime(reader.u64("opening time")?),
            lowest_seq: reader.u64("lowest number")?,
            active_index: Index(reader.u64("index of the last activity")?),
            active_at: LogTime(reader.u64("time of the last activity")?),
            timeout: read_bounded_timeout(MAX_LEASE_TIMEOUT, reader)?,
            name: read_session_name(reader)?,
            owner: if tag == OWNED_SESSION_TAG { Some(read_name(reader)?) } else { None },
            nonce,
        })
    }
}

impl<'a> ImageHeader<'a> {
    fn decode(reader: &mut ByteReader<'a>) -> Result<ImageHeader<'a>, DecodeError> {
        Ok(ImageHeader {
            feature_level: reader.u32("feature level")?,
            applied: read_log_id(reader)?,
            log_time: LogTime(reader.u64("log time")?),
            eviction_watermark: LogTime(reader.u64("forgotten")?),
            settings: reader.short_bytes("settings", u8::MAX)?,
        })
    }
}
