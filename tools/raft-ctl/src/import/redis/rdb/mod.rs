//! Reads RDB files, the dumps of Redis and Valkey, one element at a time.

pub mod fuzzing;
mod input;
mod packed;
mod stream;
#[cfg(test)]
mod tests;

use std::io::{Read, Seek};

use bytes::Bytes;
use raft_node::kv::MapKind;
use raft_node::redis::elements::Element;
use raft_node::redis::{digits, integer};

use self::input::{Input, Result};
use self::packed::{Form, Packed};
use crate::codes::Code;
use crate::error::CliError;
use crate::output;

/// The bytes that begin something other than a key.
const SLOT_SIZES: u8 = 244;
const FUNCTIONS: u8 = 245;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const PROPERTY: u8 = 250;
const DATABASE_SIZES: u8 = 251;
pub(super) const DEADLINE_MS: u8 = 252;
const DEADLINE_SECONDS: u8 = 253;
pub(super) const DATABASE: u8 = 254;
pub(super) const END: u8 = 255;

const HEADER_BYTES: u64 = 9;

const FIELDS_EXPIRE: &str = "fields of this hash have times to live";

/// Takes the elements of a collection.
type Each<'a> = &'a mut dyn FnMut(MapKind, Element) -> Result<()>;

pub(super) struct Dump<R> {
    input: Input<R>,
    /// Types from 22 on mean other things in Valkey.
    is_valkey: bool,
    database: u64,
    /// The database of the first commands after the snapshot. Only a replica doesn't select one first.
    pub(super) stream_database: i64,
}

pub(super) enum Next {
    /// [`Dump::value`] must be called next.
    Key(Key),
    /// Something that belongs to no key, and that the cluster doesn't have.
    Other(String),
    End,
}

pub(super) struct Key {
    pub(super) database: u64,
    pub(super) name: Bytes,
    /// Milliseconds since 1970.
    pub(super) deadline_ms: Option<i64>,
    encoding: u8,
}

#[derive(PartialEq, Debug)]
pub(super) enum Value {
    String(Bytes),
    Collection,
    /// Why the cluster can't hold it.
    Unfit(String),
}

/// Whether a file that begins so is a dump.
pub(crate) fn is_dump(start: &[u8]) -> bool {
    start.starts_with(b"REDIS0") || start.starts_with(b"VALKEY0")
}

/// The encoding of a number or length.
pub(super) fn number(number: u64) -> Vec<u8> {
    match u8::try_from(number) {
        Ok(short @ ..0x40) => vec![short],
        _ => [&[0x81], &number.to_be_bytes()[..]].concat(),
    }
}

impl<R: Read + Seek> Dump<R> {
    /// Checks the header and the checksum.
    pub(super) fn open(from: R) -> Result<Dump<R>> {
        let mut input = Input::new(from)?;
        let header = input.bytes(HEADER_BYTES)?;
        if !is_dump(&header) {
            return Err(input.damaged("it has no header"));
        } else if !input.has_right_checksum()? {
            let text = "the checksum of the dump of Redis is wrong: it is cut short or damaged";
            return Err(CliError::new(Code::BadInput, text).hint(
                "an append-only file can't be imported; `redis-cli --rdb FILE` makes a dump",
            ));
        }
        let is_valkey = header.starts_with(b"VALKEY");
        let mut dump = Dump { input, is_valkey, database: 0, stream_database: 0 };
        dump.rewind().map(|()| dump)
    }

    pub(super) fn rewind(&mut self) -> Result<()> {
        self.database = 0;
        self.input.go_to(HEADER_BYTES)
    }

    pub(super) fn size(&self) -> u64 {
        self.input.size
    }

    pub(super) fn position(&self) -> u64 {
        self.input.position
    }

    pub(super) fn next(&mut self) -> Result<Next> {
        let (input, mut deadline_ms) = (&mut self.input, None);
        input.skipped_bytes = None;
        loop {
            match input.byte()? {
                END if input.size - input.position == 8 => return Ok(Next::End),
                END => return Err(input.damaged("it doesn't end with its checksum")),
                DATABASE => self.database = input.number()?,
                DEADLINE_MS => deadline_ms = Some(input.time()?),
                DEADLINE_SECONDS => {
                    deadline_ms = Some(1000 * i64::from(i32::from_le_bytes(input.array()?)));
                }
                PROPERTY => match (input.string()?, input.string()?) {
                    (name, value) if name == "repl-stream-db" => {
                        self.stream_database = integer(&value).unwrap_or(0);
                    }
                    _ => input.skipped_bytes = None,
                },
                FREQUENCY => input.skip(1)?,
                IDLE_TIME => input.skip_numbers(1)?,
                DATABASE_SIZES => input.skip_numbers(2)?,
                SLOT_SIZES => input.skip_numbers(3)?,
                MODULE_DATA => return Ok(Next::Other(format!("data of {}", input.module()?))),
                FUNCTIONS => {
                    let code = input.string()?;
                    let header = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    let header = output::quoted_within(header, 60);
                    return Ok(Next::Other(format!("the library of functions {header}")));
                }
                encoding => {
                    let (database, name) = (self.database, input.string()?);
                    return Ok(Next::Key(Key { database, name, deadline_ms, encoding }));
                }
            }
        }
    }

    /// Reads the value of a key. The elements of a collection go to `each`, also if it proves unfit.
    pub(super) fn value(&mut self, key: &Key, each: Each<'_>) -> Result<Value> {
        use MapKind::{Hash, List, Set, SortedSet};
        let input = &mut self.input;
        let value = match (key.encoding, self.is_valkey) {
            (0, _) => Value::String(input.string()?),
            (1, _) => input.repeat(|it| each(List, vec![it.string()?]))?,
            (2, _) => input.repeat(|it| each(Set, vec![it.string()?]))?,
            (4, _) => input.repeat(|it| each(Hash, vec![it.string()?, it.string()?]))?,
            (3, _) => input.repeat(|it| each(SortedSet, vec![it.string()?, it.text_score()?]))?,
            (5, _) => input.repeat(|it| each(SortedSet, vec![it.string()?, it.binary_score()?]))?,
            (7, _) => Value::Unfit(format!("its value belongs to {}", input.module()?)),
            (10, _) => input.packed(Form::Ziplist, List, each)?,
            (11, _) => input.packed(Form::Intset, Set, each)?,
            (12, _) => input.packed(Form::Ziplist, SortedSet, each)?,
            (13, _) => input.packed(Form::Ziplist, Hash, each)?,
            (14, _) => input.repeat(|it| it.packed(Form::Ziplist, List, each).map(drop))?,
            (15, _) => input.stream(1, each)?,
            (16, _) => input.packed(Form::Listpack, Hash, each)?,
            (17, _) => input.packed(Form::Listpack, SortedSet, each)?,
            (18, _) => input.repeat(|it| match it.number()? {
                1 => each(List, vec![it.string()?]),
                _ => it.packed(Form::Listpack, List, each).map(drop),
            })?,
            (19, _) => input.stream(2, each)?,
            (20, _) => input.packed(Form::Listpack, Set, each)?,
            (21, _) => input.stream(3, each)?,
            (22, true) | (24 | 25, false) => input.hash_with_deadlines(key.encoding, each)?,
            (26, false) => input.stream(4, each)?,
            (27, false) => input.stream(5, each)?,
            (other, _) => {
                let name = output::quoted_within(&key.name, 60);
                let text = format!("the key {name} has a type that the cluster lacks ({other})");
                return Err(CliError::new(Code::NotImportable, text)
                    .hint("the dump can't be read beyond it: delete such keys in Redis first"));
            }
        };
        let too_long = |bytes| Value::Unfit(format!("it holds a string of {bytes} bytes"));
        Ok(input.skipped_bytes.map_or(value, too_long))
    }
}

impl<R: Read + Seek> Input<R> {
    /// Reads a count, and that many parts of a collection.
    fn repeat(&mut self, mut part: impl FnMut(&mut Self) -> Result<()>) -> Result<Value> {
        (0..self.number()?).try_for_each(|_| part(self)).map(|()| Value::Collection)
    }

    fn score(&self, score: Option<f64>) -> Result<Bytes> {
        let score = score.filter(|score| !score.is_nan());
        score.map(|it| digits(it).into()).ok_or_else(|| self.damaged("a score isn't a number"))
    }

    fn parsed_score(&self, text: &[u8]) -> Result<Bytes> {
        self.score(str::from_utf8(text).ok().and_then(|text| text.parse().ok()))
    }

    fn binary_score(&mut self) -> Result<Bytes> {
        let score = f64::from_le_bytes(self.array()?);
        self.score(Some(score))
    }

    fn text_score(&mut self) -> Result<Bytes> {
        let text = match self.byte()? {
            254 => "inf".into(),
            255 => "-inf".into(),
            bytes => self.bytes(bytes.into())?,
        };
        self.parsed_score(&text)
    }

    /// Reads a packed string, and passes on `width` words at a time.
    fn unpack(
        &mut self,
        form: Form,
        width: i64,
        mut each: impl FnMut(&Self, Vec<Bytes>) -> Result<()>,
    ) -> Result<()> {
        let string = self.string()?;
        let damaged = || self.damaged("a packed collection is wrong");
        let mut packed = Packed::new(form, string).ok_or_else(damaged)?;
        while !packed.is_done() {
            each(self, packed.words(width).ok_or_else(damaged)?)?;
        }
        Ok(())
    }

    fn packed(&mut self, form: Form, kind: MapKind, each: Each<'_>) -> Result<Value> {
        let width = if raft_node::redis::elements::has_single_words(kind) { 1 } else { 2 };
        self.unpack(form, width, |input, mut words| {
            if kind == MapKind::SortedSet {
                words[1] = input.parsed_score(&words[1])?;
            }
            each(kind, words)
        })?;
        Ok(Value::Collection)
    }

    /// A hash keeps these encodings when its last field with a time to live is gone.
    fn hash_with_deadlines(&mut self, encoding: u8, each: Each<'_>) -> Result<Value> {
        let mut expires = false;
        let mut field = |words, has_deadline| {
            expires |= has_deadline;
            each(MapKind::Hash, words)
        };
        if encoding == 22 {
            self.repeat(|it| field(vec![it.string()?, it.string()?], it.time()? != -1))?;
        } else if encoding == 24 {
            let _earliest = self.time()?;
            self.repeat(|it| {
                let has_deadline = it.number()? != 0;
                field(vec![it.string()?, it.string()?], has_deadline)
            })?;
        } else {
            let _earliest = self.time()?;
            self.unpack(Form::Listpack, 3, |_, it| field(it[..2].to_vec(), it[2] != "0"))?;
        }
        Ok(if expires { Value::Unfit(FIELDS_EXPIRE.to_owned()) } else { Value::Collection })
    }

    /// Skips what a module has written, and names it.
    fn module(&mut self) -> Result<String> {
        const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let id = self.number()?;
        let letter = |at: u64| char::from(LETTERS[(id >> (58 - 6 * at) & 63) as usize]);
        loop {
            match self.number()? {
                0 => return Ok(format!("the module {}", (0..9).map(letter).collect::<String>())),
                1 | 2 => self.skip_numbers(1)?,
                3 => self.skip(4)?,
                4 => self.skip(8)?,
                5 => self.skip_string()?,
                _ => return Err(self.damaged("the data of a module is wrong")),
            }
        }
    }
}
