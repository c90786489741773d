//! Parses an export of etcd or Consul. It is a single JSON value of any size, so it is read key by key.
//!
//! ```text
//! etcd    {"header":{...},"kvs":[{"key":"YQ==","mod_revision":2,"value":"Yg=="}],"more":true}
//! Consul  [{"key":"a","flags":0,"value":"Yg=="}]
//! ```

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::import::lines::MAX_LINE_BYTES;
use crate::text::{BYTE_ORDER_MARK, Text};

/// One key of an export. The aliases are the spellings of the HTTP APIs.
#[derive(Deserialize)]
pub(super) struct Entry {
    /// etcd writes it in base64, and Consul as text.
    #[serde(alias = "Key")]
    pub(super) key: String,
    /// In base64.
    #[serde(alias = "Value")]
    pub(super) value: Option<String>,
    /// A number that Consul stores for the application.
    #[serde(alias = "Flags")]
    pub(super) flags: Option<u64>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "modRevision")]
    mod_revision: Option<IgnoredAny>,
    /// The id of etcd's lease. The HTTP API writes it as a string.
    lease: Option<serde_json::Value>,
    /// Consul's session that has locked the key.
    #[serde(rename = "Session")]
    pub(super) session: Option<IgnoredAny>,
}

impl Entry {
    pub(super) fn is_of_etcd(&self) -> bool {
        self.mod_revision.is_some()
    }

    pub(super) fn is_of_consul(&self) -> bool {
        self.flags.is_some()
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease.as_ref().is_some_and(|id| *id != 0 && *id != "0")
    }

    /// Whether the key is in a namespace of Consul Enterprise other than the default one.
    pub(super) fn is_in_namespace(&self) -> bool {
        !matches!(self.namespace.as_deref(), None | Some("" | "default"))
    }
}

/// What the parser reports to its callback.
pub(super) enum Found {
    Entry(Entry),
    /// etcd's field `header`.
    Header,
    /// etcd's note that it has left out keys.
    More,
    /// A field `key` outside a list, as JSON lines have it.
    LoneKey,
}

/// An error of the callback ends the parsing, and becomes the message of the parser's error.
type Callback<'a> = dyn FnMut(Found) -> Result<(), &'static str> + 'a;

/// The error with which a callback ends the parsing if nobody will read the message.
pub(super) const STOP: &str = "";

/// How far the parsing is. The reader, the parser and the caller share it.
#[derive(Default)]
pub(super) struct Position {
    bytes_read: Cell<u64>,
    /// `bytes_read` at the end of the last entry. The reader bounds the length of the next one by it.
    end_of_last_entry: Cell<u64>,
    /// Set when a list of entries begins, and never cleared. [`is_export`] needs it after an error.
    has_entered_list: Cell<bool>,
}

impl Position {
    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read.get()
    }
}

/// Whether the input begins like an export. It is read only as far as necessary.
pub(crate) fn is_export(input: impl BufRead) -> bool {
    // The first key decides.
    let mut verdict = None;
    let mut has_header = false;
    let mut callback = |found| {
        match found {
            Found::Entry(entry) => verdict = Some(entry.is_of_etcd() || entry.is_of_consul()),
            Found::LoneKey => verdict = Some(false),
            Found::Header => has_header = true,
            Found::More => {}
        }
        if verdict.is_some() { Err(STOP) } else { Ok(()) }
    };
    let position = Position::default();
    let parsed = open_json(input, &position).and_then(|mut json| {
        Document { position: &position, callback: &mut callback }.deserialize(&mut json)
    });
    if let Some(verdict) = verdict {
        return verdict;
    }
    match parsed {
        // An export without keys is an empty list, or only a header.
        Ok(Shape::List) => true,
        Ok(Shape::Object) => has_header,
        // The input is malformed before its first key is complete. It is a damaged export if a list
        // has begun that follows etcd's header, or that spans lines, which no JSON line can.
        Err(error) => {
            let spans_lines = error.line() > 1;
            position.has_entered_list.get() && (has_header || spans_lines)
        }
    }
}

/// Reads one export, or several that follow each other.
pub(super) fn parse(
    input: impl BufRead,
    position: &Position,
    callback: &mut Callback<'_>,
) -> serde_json::Result<()> {
    let mut json = open_json(input, position)?;
    let mut strict_callback = |found| match found {
        Found::LoneKey => Err("a key is outside a list"),
        found => callback(found),
    };
    loop {
        Document { position, callback: &mut strict_callback }.deserialize(&mut json)?;
        match json.end() {
            // "Trailing characters": another export follows.
            Err(error) if error.is_syntax() => continue,
            result => return result,
        }
    }
}

type JsonReader<R> = serde_json::Deserializer<serde_json::de::IoRead<R>>;

/// Converts the input to UTF-8, and skips its byte order mark.
fn open_json<R: BufRead>(
    input: R,
    position: &Position,
) -> serde_json::Result<JsonReader<impl Read>> {
    let mut text = BoundedText { text: Text::new(input), position };
    let mut start = Vec::new();
    let mut first_bytes = text.by_ref().take(BYTE_ORDER_MARK.len() as u64);
    first_bytes.read_to_end(&mut start).map_err(serde_json::Error::io)?;
    if start == BYTE_ORDER_MARK.as_bytes() {
        start.clear();
    }
    let reader = BufReader::new(Cursor::new(start).chain(text));
    Ok(serde_json::Deserializer::from_reader(reader))
}

/// A reader that fails if an entry is too long. serde would buffer a string of any length.
struct BoundedText<'a, R> {
    text: Text<R>,
    position: &'a Position,
}

impl<R: BufRead> Read for BoundedText<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes_read = self.text.bytes_read();
        self.position.bytes_read.set(bytes_read);
        let entry_bytes = bytes_read - self.position.end_of_last_entry.get();
        if entry_bytes > MAX_LINE_BYTES as u64 {
            let message = format!("a key takes more than {MAX_LINE_BYTES} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        self.text.read(buffer)
    }
}

/// The outermost value of an export.
enum Shape {
    /// A list of entries.
    List,
    /// An object that has such a list as `kvs`.
    Object,
}

/// The serde visitor for an export. It passes each entry to the callback, and keeps none.
struct Document<'a, 'callback> {
    position: &'a Position,
    callback: &'a mut Callback<'callback>,
}

impl Document<'_, '_> {
    fn report<E: de::Error>(&mut self, found: Found) -> Result<(), E> {
        (self.callback)(found).map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Document<'_, '_> {
    type Value = Shape;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<Shape, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Document<'_, '_> {
    type Value = Shape;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a list of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Shape, A::Error> {
        self.position.has_entered_list.set(true);
        while let Some(entry) = list.next_element()? {
            self.position.end_of_last_entry.set(self.position.bytes_read());
            self.report(Found::Entry(entry))?;
        }
        Ok(Shape::List)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Shape, A::Error> {
        let mut is_of_etcd = false;
        while let Some(field) = object.next_key::<String>()? {
            match field.as_str() {
                "kvs" => {
                    is_of_etcd = true;
                    let list = Document { position: self.position, callback: &mut *self.callback };
                    object.next_value_seed(list)?;
                }
                "header" => {
                    is_of_etcd = true;
                    object.next_value::<IgnoredAny>()?;
                    self.report(Found::Header)?;
                }
                "more" => {
                    let has_more: bool = object.next_value()?;
                    if has_more {
                        self.report(Found::More)?;
                    }
                }
                // The value needn't be read: both `is_export` and `parse` stop at a lone key.
                "key" => self.report(Found::LoneKey)?,
                _ => {
                    object.next_value::<IgnoredAny>()?;
                }
            }
        }
        if !is_of_etcd {
            return Err(de::Error::custom("an object is no answer of etcd"));
        }
        Ok(Shape::Object)
    }
}
