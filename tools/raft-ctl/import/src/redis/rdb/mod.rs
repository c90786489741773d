//! A streaming parser for RDB files, the dump format of Redis and Valkey.
//!
//! ```text
//! file    = header, records, OPCODE_EOF, checksum (since version 5)
//! header  = "REDIS" and four digits, or "VALKEY" and three
//! record  = an opcode and its data, or: value type, key, value
//! ```
//!
//! `input.rs` reads the numbers and strings that make up all records, and `value.rs` reads the
//! values.

pub mod fuzzing;
mod input;
mod packed;
mod stream;
#[cfg(test)]
mod tests;
mod value;

use std::io::{Cursor, Read, Seek};

use bytes::Bytes;
use raft_commands::redis::elements::Element;
use raft_commands::redis::parse_integer;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output;
use raft_state::kv::MapKind;

pub(super) use self::input::{CHECKSUM_BYTES, encode_number};
use self::input::{RdbInput, Result};
use self::value::RdbDialect;

/// Redis numbers its opcodes from 255 downwards, and its value types from 0 upwards. A record that
/// begins with a byte below this one is a key, and that byte is its value type.
const MIN_OPCODE: u8 = 128;

/// In Redis: metadata that modules have attached to the next key.
const OPCODE_KEY_META: u8 = 243;
/// In Valkey: slots that the server is receiving from another one.
const OPCODE_SLOT_IMPORT: u8 = 243;
/// Three numbers: a Redis Cluster slot, its key count, and its count of expiring keys.
const OPCODE_SLOT_INFO: u8 = 244;
/// A string: the source code of a function library.
const OPCODE_FUNCTION: u8 = 245;
/// Module data that belongs to no key.
const OPCODE_MODULE_AUX: u8 = 247;
/// A number: how long the next key has been idle, for eviction by LRU.
const OPCODE_IDLE: u8 = 248;
/// A byte: how often the next key is used, for eviction by LFU.
const OPCODE_FREQ: u8 = 249;
/// Two strings: the name and the value of an auxiliary metadata field.
const OPCODE_AUX: u8 = 250;
/// Two numbers: the current database's key count, and its count of expiring keys.
const OPCODE_RESIZE_DB: u8 = 251;
/// Eight bytes: the next key's expiry, as a Unix time in milliseconds.
pub(super) const OPCODE_EXPIRE_TIME_MS: u8 = 252;
/// Four bytes: the next key's expiry, as a Unix time in seconds.
const OPCODE_EXPIRE_TIME: u8 = 253;
/// A number: the database of the following keys.
pub(super) const OPCODE_SELECT_DB: u8 = 254;
/// Only the checksum follows.
pub(super) const OPCODE_EOF: u8 = 255;

const HEADER_BYTES: u64 = 9;

/// The formats before version 5, which end without a checksum.
const HEADERS_WITHOUT_CHECKSUM: [&[u8]; 4] =
    [b"REDIS0001", b"REDIS0002", b"REDIS0003", b"REDIS0004"];

/// The maximum width, in columns, of a name from the dump in a message.
const MAX_NAME_WIDTH: usize = 60;

/// A callback that gets each element of a collection.
type ElementCallback<'a> = &'a mut dyn FnMut(MapKind, Element) -> Result<()>;

/// A reader for the records of an RDB file.
pub(super) struct RdbReader<R> {
    input: RdbInput<R>,
    dialect: RdbDialect,
    /// The version of the format, or 0 if it is unknown.
    format_version: u32,
    /// The server that wrote the dump, with its version, if the dump has named it so far.
    writer: Option<String>,
    /// The number of bytes after `OPCODE_EOF`.
    checksum_bytes: u64,
    /// Whether the dump is the base of an append-only file, whose other parts have later writes.
    pub(super) is_aof_base: bool,
    /// The database of the next key.
    database: u64,
    /// The database that is selected when the replication stream begins after this dump. It matters
    /// only if the server is itself a replica: a primary begins its stream with `SELECT`.
    pub(super) stream_database: i64,
}

/// The result of [`RdbReader::next_record`].
pub(super) enum RdbRecord {
    /// [`RdbReader::read_value`] must be called next.
    Key(RdbKey),
    /// A description of data that belongs to no key, and that the cluster can't store.
    Unsupported(String),
    Eof,
}

pub(super) struct RdbKey {
    pub(super) database: u64,
    pub(super) name: Bytes,
    /// The key's expiry, as a Unix time in milliseconds.
    pub(super) expires_at_ms: Option<i64>,
    /// Whether modules have attached metadata to the key, which the cluster can't store.
    pub(super) has_metadata: bool,
    value_type: u8,
}

/// The result of [`RdbReader::read_value`].
#[derive(PartialEq, Debug)]
pub(super) enum RdbValue {
    String(Bytes),
    /// A collection, whose elements were passed to the callback.
    Collection,
    /// The cluster can't store the value, for the given reason.
    Unsupported(String),
}

/// Whether a file that starts with `prefix` is an RDB file.
pub(crate) fn is_dump(prefix: &[u8]) -> bool {
    prefix.starts_with(b"REDIS0") || prefix.starts_with(b"VALKEY0")
}

/// Returns where the value begins in a reply to `DUMP`: after the key's metadata, if any, and the
/// value type. Returns `None` if `start`, the first part of the reply, doesn't reach that far.
pub(super) fn value_offset(start: &[u8]) -> Option<usize> {
    let mut input = RdbInput::new(Cursor::new(start)).ok()?;
    if input.read_byte().ok()? == OPCODE_KEY_META {
        input.skip_key_metadata().ok()?;
        let _value_type = input.read_byte().ok()?;
    }
    input.position.try_into().ok()
}

impl<R: Read + Seek> RdbReader<R> {
    /// Verifies the header and the checksum, and seeks to the first record.
    pub(super) fn open(file: R) -> Result<RdbReader<R>> {
        let mut input = RdbInput::new(file)?;
        let header = input.read_bytes(HEADER_BYTES)?;
        if !is_dump(&header) {
            return Err(input.corruption_error("it has no header"));
        }
        // Corruption in these fields is reported later.
        let aof_marker = read_aof_marker(&mut input).unwrap_or(None);
        let has_checksum = !HEADERS_WITHOUT_CHECKSUM.contains(&&header[..]);
        if has_checksum && !input.verify_checksum()? {
            let message = if aof_marker == Some(AofMarker::Preamble) {
                "this is an append-only file of Redis, whose commands can't be imported"
            } else {
                "the checksum of the Redis dump is wrong: it is truncated or damaged"
            };
            let hint = "`redis-cli --rdb FILE` makes a dump of a running server";
            return Err(CliError::new(ErrorCode::BadInput, message).hint(hint));
        }
        let dialect =
            if header.starts_with(b"VALKEY") { RdbDialect::Valkey } else { RdbDialect::Redis };
        let digits = header.iter().filter_map(|byte| char::from(*byte).to_digit(10));
        let mut reader = RdbReader {
            input,
            dialect,
            format_version: digits.fold(0, |version, digit| 10 * version + digit),
            writer: None,
            checksum_bytes: if has_checksum { CHECKSUM_BYTES } else { 0 },
            is_aof_base: aof_marker == Some(AofMarker::Base),
            database: 0,
            stream_database: 0,
        };
        reader.rewind()?;
        Ok(reader)
    }

    /// Seeks back to the first record.
    pub(super) fn rewind(&mut self) -> Result<()> {
        self.database = 0;
        self.input.seek_to(HEADER_BYTES)
    }

    /// The size of the file in bytes.
    pub(super) fn size(&self) -> u64 {
        self.input.size
    }

    /// The offset of the next byte to read.
    pub(super) fn position(&self) -> u64 {
        self.input.position
    }

    /// Returns the next key, unsupported record or end of file. Metadata records are handled
    /// internally.
    pub(super) fn next_record(&mut self) -> Result<RdbRecord> {
        let input = &mut self.input;
        // An oversized string is read as empty and sets this field, which `read_value` checks.
        input.oversized_string_len = None;
        let (mut expires_at_ms, mut has_metadata) = (None, false);
        loop {
            match input.read_byte()? {
                OPCODE_EOF if input.remaining_bytes() == self.checksum_bytes => {
                    return Ok(RdbRecord::Eof);
                }
                OPCODE_EOF if self.checksum_bytes == 0 => {
                    return Err(input.corruption_error("data follows its end"));
                }
                OPCODE_EOF => {
                    return Err(input.corruption_error("it doesn't end with its checksum"));
                }
                OPCODE_SELECT_DB => self.database = input.read_number()?,
                OPCODE_EXPIRE_TIME_MS => expires_at_ms = Some(input.read_time_ms()?),
                OPCODE_EXPIRE_TIME => {
                    let seconds = i32::from_le_bytes(input.read_array()?);
                    expires_at_ms = Some(1000 * i64::from(seconds));
                }
                OPCODE_AUX => {
                    let name = input.read_string()?;
                    let value = input.read_string()?;
                    let version = || output::quote_truncated(&value, MAX_NAME_WIDTH);
                    match &name[..] {
                        b"repl-stream-db" => {
                            self.stream_database = parse_integer(&value).unwrap_or(0);
                        }
                        b"redis-ver" => self.writer = Some(format!("Redis {}", version())),
                        b"valkey-ver" => self.writer = Some(format!("Valkey {}", version())),
                        _ => {}
                    }
                    // An oversized auxiliary field must not mark the next key as unsupported.
                    input.oversized_string_len = None;
                }
                OPCODE_FREQ => input.skip_bytes(1)?,
                OPCODE_IDLE => input.skip_numbers(1)?,
                OPCODE_RESIZE_DB => input.skip_numbers(2)?,
                OPCODE_SLOT_INFO => input.skip_numbers(3)?,
                OPCODE_MODULE_AUX => {
                    let module = input.skip_module_data()?;
                    return Ok(RdbRecord::Unsupported(format!("data of the module {module}")));
                }
                OPCODE_FUNCTION => {
                    let code = input.read_string()?;
                    // The first line names the library: "#!lua name=mylib".
                    let first_line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    let library = output::quote_truncated(first_line, MAX_NAME_WIDTH);
                    return Ok(RdbRecord::Unsupported(format!("the function library {library}")));
                }
                OPCODE_KEY_META if self.dialect == RdbDialect::Redis => {
                    input.skip_key_metadata()?;
                    has_metadata = true;
                }
                OPCODE_SLOT_IMPORT => return Err(slot_import_error()),
                opcode @ MIN_OPCODE.. => return Err(self.unknown_opcode_error(opcode)),
                value_type => {
                    let (database, name) = (self.database, input.read_string()?);
                    let key = RdbKey { database, name, expires_at_ms, has_metadata, value_type };
                    return Ok(RdbRecord::Key(key));
                }
            }
        }
    }

    /// Reads the value of the key that [`RdbReader::next_record`] has just returned. The elements
    /// of a collection are passed to `on_element` as they are read, even if the value later turns
    /// out to be unsupported.
    pub(super) fn read_value(
        &mut self,
        key: &RdbKey,
        on_element: ElementCallback<'_>,
    ) -> Result<RdbValue> {
        let Some(value) = self.input.read_value(key.value_type, self.dialect, on_element)? else {
            return Err(unknown_type_error(key).details(self.describe_format()));
        };
        match self.input.oversized_string_len {
            Some(len) => Ok(RdbValue::Unsupported(format!("it holds a string of {len} bytes"))),
            None => Ok(value),
        }
    }

    /// Builds the error for an unknown opcode. It is fatal, because records have no length prefix.
    fn unknown_opcode_error(&self, opcode: u8) -> CliError {
        let message =
            format!("the dump has a record that this version can't read (opcode {opcode})");
        CliError::new(ErrorCode::NotImportable, message).details(self.describe_format()).hint(
            "even --skip-unsupported can't read beyond it. If the format is newer than raft-ctl, \
             upgrade raft-ctl, or copy the keys to raft-gate with Redis commands",
        )
    }

    fn describe_format(&self) -> Option<String> {
        let writer = self.writer.as_ref().map(|writer| format!(", written by {writer}"));
        let (version, writer) = (self.format_version, writer.unwrap_or_default());
        (version > 0).then(|| format!("the dump has RDB format {version}{writer}"))
    }
}

/// How a dump says that it belongs to an append-only file (AOF).
#[derive(Clone, Copy, PartialEq, Eq)]
enum AofMarker {
    /// Before Redis 7, later writes follow in the same file.
    Preamble,
    /// Since Redis 7, they are in other files.
    Base,
}

/// Searches the auxiliary fields that follow the header.
fn read_aof_marker<R: Read + Seek>(input: &mut RdbInput<R>) -> Result<Option<AofMarker>> {
    while input.read_byte()? == OPCODE_AUX {
        let name = input.read_string()?;
        match (&name[..], &input.read_string()?[..]) {
            (b"aof-preamble", b"1") => return Ok(Some(AofMarker::Preamble)),
            (b"aof-base", b"1") => return Ok(Some(AofMarker::Base)),
            _ => {}
        }
    }
    Ok(None)
}

/// Builds the error for an unknown value type. It is fatal, because values have no length prefix
/// and so can't be skipped.
fn unknown_type_error(key: &RdbKey) -> CliError {
    let name = output::quote_truncated(&key.name, MAX_NAME_WIDTH);
    let message = format!("the key {name} has a type that the cluster lacks ({})", key.value_type);
    CliError::new(ErrorCode::NotImportable, message)
        .hint("the dump can't be read beyond it: delete such keys in Redis first")
}

/// Builds the error for a dump with incomplete slots. Skipping the record would import their keys,
/// which may be older than those in the dump of the slots' owner.
fn slot_import_error() -> CliError {
    let message = "the dump was saved while slots were being migrated to this server";
    CliError::new(ErrorCode::NotImportable, message)
        .hint("save new dumps of all primaries when the migration has ended")
}
