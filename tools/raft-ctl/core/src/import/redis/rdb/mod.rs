//! Reads RDB files, the dumps of Redis and Valkey, one element at a time.
//!
//! ```text
//! file    = header, records, END, checksum
//! header  = "REDIS" and four digits, or "VALKEY" and three
//! record  = an opcode and its data, or: value type, key, value
//! ```
//!
//! `input.rs` reads the numbers and strings of which all records consist, and `value.rs` the values.

pub mod fuzzing;
mod input;
mod packed;
mod stream;
#[cfg(test)]
mod tests;
mod value;

use std::io::{Read, Seek};

use bytes::Bytes;
use raft_commands::redis::elements::Element;
use raft_commands::redis::integer;
use raft_state::kv::MapKind;

pub(super) use self::input::{CHECKSUM_BYTES, number};
use self::input::{Input, Result};
use self::value::Dialect;
use crate::codes::Code;
use crate::error::CliError;
use crate::output;

// The opcodes. A record that begins with any other byte is a key, and that byte is its value type.

/// Three numbers: a slot of Redis Cluster, its keys, and its keys that expire.
const SLOT_SIZES: u8 = 244;
/// A string: the source code of a library of functions.
const FUNCTIONS: u8 = 245;
/// The data of a module that belongs to no key.
const MODULE_DATA: u8 = 247;
/// A number: how long the next key has been idle, for eviction by LRU.
const IDLE_TIME: u8 = 248;
/// A byte: how often the next key is used, for eviction by LFU.
const FREQUENCY: u8 = 249;
/// Two strings: the name and the value of a property of the dump. Redis calls it AUX.
const PROPERTY: u8 = 250;
/// Two numbers: the keys of the current database, and its keys that expire.
const DATABASE_SIZES: u8 = 251;
/// Eight bytes: when the next key expires, in milliseconds since 1970.
pub(super) const DEADLINE_MS: u8 = 252;
/// Four bytes: when the next key expires, in seconds since 1970.
const DEADLINE_SECONDS: u8 = 253;
/// A number: the database of the following keys.
pub(super) const DATABASE: u8 = 254;
/// Only the checksum follows.
pub(super) const END: u8 = 255;

const HEADER_BYTES: u64 = 9;

/// The most columns that a name from the dump takes in a message.
const NAME_COLUMNS: usize = 60;

/// A callback that gets each element of a collection.
type OnElement<'a> = &'a mut dyn FnMut(MapKind, Element) -> Result<()>;

/// An RDB file that is being read.
pub(super) struct Dump<R> {
    input: Input<R>,
    dialect: Dialect,
    /// The database of the next key.
    database: u64,
    /// The database that is selected when the replication stream begins after this dump. It matters
    /// only if the server is itself a replica: a primary begins its stream with `SELECT`.
    pub(super) stream_database: i64,
}

/// What [`Dump::next`] has found.
pub(super) enum Next {
    /// [`Dump::value`] must be called next.
    Key(Key),
    /// The description of data that belongs to no key, and that the cluster can't hold.
    Other(String),
    End,
}

pub(super) struct Key {
    pub(super) database: u64,
    pub(super) name: Bytes,
    /// When the key expires, in milliseconds since 1970.
    pub(super) deadline_ms: Option<i64>,
    value_type: u8,
}

/// What [`Dump::value`] has found.
#[derive(PartialEq, Debug)]
pub(super) enum Value {
    String(Bytes),
    /// Its elements went to the callback.
    Collection,
    /// The cluster can't hold the value, for this reason.
    Unfit(String),
}

/// Whether a file with these first bytes is a dump.
pub(crate) fn is_dump(start: &[u8]) -> bool {
    start.starts_with(b"REDIS0") || start.starts_with(b"VALKEY0")
}

impl<R: Read + Seek> Dump<R> {
    /// Checks the header and the checksum, and goes to the first record.
    pub(super) fn open(file: R) -> Result<Dump<R>> {
        let mut input = Input::new(file)?;
        let header = input.read_bytes(HEADER_BYTES)?;
        if !is_dump(&header) {
            return Err(input.damaged("it has no header"));
        }
        let is_intact = input.verify_checksum()?;
        if !is_intact {
            let text = "the checksum of the dump of Redis is wrong: it is cut short or damaged";
            let hint = "an append-only file can't be imported; `redis-cli --rdb FILE` makes a dump";
            return Err(CliError::new(Code::BadInput, text).hint(hint));
        }
        let dialect = if header.starts_with(b"VALKEY") { Dialect::Valkey } else { Dialect::Redis };
        let mut dump = Dump { input, dialect, database: 0, stream_database: 0 };
        dump.rewind()?;
        Ok(dump)
    }

    /// Goes back to the first record.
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

    /// Reads records up to the next one that the caller needs to know about.
    pub(super) fn next(&mut self) -> Result<Next> {
        let input = &mut self.input;
        input.overlong_bytes = None;
        let mut deadline_ms = None;
        loop {
            match input.read_byte()? {
                END if input.remaining_bytes() == CHECKSUM_BYTES => return Ok(Next::End),
                END => return Err(input.damaged("it doesn't end with its checksum")),
                DATABASE => self.database = input.read_number()?,
                DEADLINE_MS => deadline_ms = Some(input.read_time_ms()?),
                DEADLINE_SECONDS => {
                    let seconds = i32::from_le_bytes(input.read_array()?);
                    deadline_ms = Some(1000 * i64::from(seconds));
                }
                PROPERTY => {
                    let name = input.read_string()?;
                    let value = input.read_string()?;
                    if name == "repl-stream-db" {
                        self.stream_database = integer(&value).unwrap_or(0);
                    }
                    // An overlong property must not make the next key unfit.
                    input.overlong_bytes = None;
                }
                FREQUENCY => input.skip_bytes(1)?,
                IDLE_TIME => input.skip_numbers(1)?,
                DATABASE_SIZES => input.skip_numbers(2)?,
                SLOT_SIZES => input.skip_numbers(3)?,
                MODULE_DATA => {
                    let module = input.skip_module_data()?;
                    return Ok(Next::Other(format!("data of the module {module}")));
                }
                FUNCTIONS => {
                    let code = input.read_string()?;
                    // The first line names the library: "#!lua name=mylib".
                    let first_line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    let library = output::quoted_within(first_line, NAME_COLUMNS);
                    return Ok(Next::Other(format!("the library of functions {library}")));
                }
                value_type => {
                    let name = input.read_string()?;
                    let key = Key { database: self.database, name, deadline_ms, value_type };
                    return Ok(Next::Key(key));
                }
            }
        }
    }

    /// Reads the value of the key that [`Dump::next`] has just returned. The elements of a collection
    /// go to `on_element` as they are read, even if the value then turns out to be unfit.
    pub(super) fn value(&mut self, key: &Key, on_element: OnElement<'_>) -> Result<Value> {
        let Some(value) = self.input.read_value(key.value_type, self.dialect, on_element)? else {
            return Err(unknown_type(key));
        };
        match self.input.overlong_bytes {
            Some(bytes) => Ok(Value::Unfit(format!("it holds a string of {bytes} bytes"))),
            None => Ok(value),
        }
    }
}

/// A value doesn't state its length, so one of an unknown type can't be skipped.
fn unknown_type(key: &Key) -> CliError {
    let name = output::quoted_within(&key.name, NAME_COLUMNS);
    let text = format!("the key {name} has a type that the cluster lacks ({})", key.value_type);
    CliError::new(Code::NotImportable, text)
        .hint("the dump can't be read beyond it: delete such keys in Redis first")
}
