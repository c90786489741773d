//! A streaming parser for etcd and Consul exports. An export is a single JSON value of unbounded
//! size, so it is parsed one key at a time.
//!
//! ```text
//! etcd    {"header":{...},"kvs":[{"key":"YQ==","mod_revision":2,"value":"Yg=="}],"more":true}
//! Consul  [{"key":"a","flags":0,"value":"Yg=="}]
//! ```

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use raft_ctl_core::encoding::{BYTE_ORDER_MARK, Utf8Reader};
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::lines::MAX_LINE_BYTES;

/// One key of an export. The serde aliases are the field names that the HTTP APIs use.
#[derive(Deserialize)]
pub(super) struct ExportEntry {
    /// Base64 in etcd exports, plain text in Consul exports.
    #[serde(alias = "Key")]
    pub(super) key: String,
    /// The base64-encoded value.
    #[serde(alias = "Value")]
    pub(super) value: Option<String>,
    /// An opaque number that Consul stores for the application.
    #[serde(alias = "Flags")]
    pub(super) flags: Option<u64>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "modRevision")]
    mod_revision: Option<IgnoredAny>,
    /// The etcd lease id. The HTTP API encodes it as a string.
    lease: Option<serde_json::Value>,
    /// The Consul session that holds a lock on the key.
    #[serde(rename = "Session")]
    pub(super) session: Option<IgnoredAny>,
}

impl ExportEntry {
    pub(super) fn is_from_etcd(&self) -> bool {
        self.mod_revision.is_some()
    }

    pub(super) fn is_from_consul(&self) -> bool {
        self.flags.is_some()
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease.as_ref().is_some_and(|id| *id != 0 && *id != "0")
    }

    /// Whether the key is in a non-default Consul Enterprise namespace.
    pub(super) fn has_custom_namespace(&self) -> bool {
        !matches!(self.namespace.as_deref(), None | Some("" | "default"))
    }
}

/// An event that the parser passes to its callback.
pub(super) enum ParseEvent {
    Entry(ExportEntry),
    /// etcd's `header` field.
    Header,
    /// etcd's `"more": true`, which means that keys were omitted.
    Truncated,
    /// A `key` field outside a list, as in JSON Lines input.
    TopLevelKey,
}

/// Receives parse events. Returning an error aborts parsing, and the parser fails with that
/// message.
type Callback<'a> = dyn FnMut(ParseEvent) -> Result<(), &'static str> + 'a;

/// The error that a callback returns to abort parsing when the message is unused.
pub(super) const STOP_PARSING: &str = "";

/// The parser's position in the input, shared between the reader, the parser and the caller.
#[derive(Default)]
pub(super) struct ParsePosition {
    bytes_read: Cell<u64>,
    /// `bytes_read` at the end of the previous entry. The reader uses it to limit the size of the
    /// next entry.
    last_entry_end: Cell<u64>,
    /// Set when a list of entries begins, and never cleared. [`is_export`] needs it after an error.
    has_entered_list: Cell<bool>,
}

impl ParsePosition {
    pub(super) fn bytes_read(&self) -> u64 {
        self.bytes_read.get()
    }
}

/// Whether the input starts like an export. Reads no more of it than necessary.
pub(crate) fn is_export(input: impl BufRead) -> bool {
    // The first key determines the result.
    let mut detected = None;
    let mut has_header = false;
    let mut callback = |event| {
        match event {
            ParseEvent::Entry(entry) => {
                detected = Some(entry.is_from_etcd() || entry.is_from_consul())
            }
            ParseEvent::TopLevelKey => detected = Some(false),
            ParseEvent::Header => has_header = true,
            ParseEvent::Truncated => {}
        }
        if detected.is_some() { Err(STOP_PARSING) } else { Ok(()) }
    };
    let position = ParsePosition::default();
    let parse_result = open_json(input, &position).and_then(|mut json| {
        ExportVisitor { position: &position, callback: &mut callback }.deserialize(&mut json)
    });
    if let Some(detected) = detected {
        return detected;
    }
    match parse_result {
        // An export without keys is an empty list, or only a header.
        Ok(RootKind::List) => true,
        Ok(RootKind::Object) => has_header,
        // The input is malformed before its first key is complete. Treat it as a corrupt export if
        // a list has started that either follows etcd's header or spans several lines, which JSON
        // Lines input can't.
        Err(error) => {
            let spans_lines = error.line() > 1;
            position.has_entered_list.get() && (has_header || spans_lines)
        }
    }
}

/// Parses one or more concatenated exports.
pub(super) fn parse(
    input: impl BufRead,
    position: &ParsePosition,
    callback: &mut Callback<'_>,
) -> serde_json::Result<()> {
    let mut json = open_json(input, position)?;
    let mut strict_callback = |event| match event {
        ParseEvent::TopLevelKey => Err("a key is outside a list"),
        event => callback(event),
    };
    loop {
        ExportVisitor { position, callback: &mut strict_callback }.deserialize(&mut json)?;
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
    position: &ParsePosition,
) -> serde_json::Result<JsonReader<impl Read>> {
    let mut bounded_reader = BoundedReader { inner: Utf8Reader::new(input), position };
    let mut prefix = Vec::new();
    let mut first_bytes = bounded_reader.by_ref().take(BYTE_ORDER_MARK.len() as u64);
    first_bytes.read_to_end(&mut prefix).map_err(serde_json::Error::io)?;
    if prefix == BYTE_ORDER_MARK.as_bytes() {
        prefix.clear();
    }
    let reader = BufReader::new(Cursor::new(prefix).chain(bounded_reader));
    Ok(serde_json::Deserializer::from_reader(reader))
}

/// A reader that fails if an entry is too long. serde would buffer a string of any length.
struct BoundedReader<'a, R> {
    inner: Utf8Reader<R>,
    position: &'a ParsePosition,
}

impl<R: BufRead> Read for BoundedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes_read = self.inner.bytes_read();
        self.position.bytes_read.set(bytes_read);
        let entry_bytes = bytes_read - self.position.last_entry_end.get();
        if entry_bytes > MAX_LINE_BYTES as u64 {
            let message = format!("a key takes more than {MAX_LINE_BYTES} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        self.inner.read(buffer)
    }
}

/// The type of an export's top-level JSON value.
enum RootKind {
    /// A list of entries.
    List,
    /// An object whose `kvs` field is the list of entries.
    Object,
}

/// The serde visitor for an export. It streams the entries to the callback without collecting them.
struct ExportVisitor<'a, 'callback> {
    position: &'a ParsePosition,
    callback: &'a mut Callback<'callback>,
}

impl ExportVisitor<'_, '_> {
    fn emit<E: de::Error>(&mut self, event: ParseEvent) -> Result<(), E> {
        (self.callback)(event).map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for ExportVisitor<'_, '_> {
    type Value = RootKind;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<RootKind, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ExportVisitor<'_, '_> {
    type Value = RootKind;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<RootKind, A::Error> {
        self.position.has_entered_list.set(true);
        while let Some(entry) = list.next_element()? {
            self.position.last_entry_end.set(self.position.bytes_read());
            self.emit(ParseEvent::Entry(entry))?;
        }
        Ok(RootKind::List)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<RootKind, A::Error> {
        let mut is_from_etcd = false;
        while let Some(field) = object.next_key::<String>()? {
            match field.as_str() {
                "kvs" => {
                    is_from_etcd = true;
                    let list_visitor =
                        ExportVisitor { position: self.position, callback: &mut *self.callback };
                    object.next_value_seed(list_visitor)?;
                }
                "header" => {
                    is_from_etcd = true;
                    object.next_value::<IgnoredAny>()?;
                    self.emit(ParseEvent::Header)?;
                }
                "more" => {
                    let has_more: bool = object.next_value()?;
                    if has_more {
                        self.emit(ParseEvent::Truncated)?;
                    }
                }
                // The value needn't be read: both `is_export` and `parse` stop at a top-level key.
                "key" => self.emit(ParseEvent::TopLevelKey)?,
                _ => {
                    object.next_value::<IgnoredAny>()?;
                }
            }
        }
        if !is_from_etcd {
            return Err(de::Error::custom("an object is not an etcd response"));
        }
        Ok(RootKind::Object)
    }
}
