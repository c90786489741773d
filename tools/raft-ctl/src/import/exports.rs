//! The output of `etcdctl get -w json` and of `consul kv export`, and the answers of their HTTP APIs.
//! Each is a single JSON value, which is read key by key.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, Read};
use std::os::unix::ffi::OsStrExt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raft_node::kv::{KeyRange, Lifetime};
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value as Json;

use super::lines::MAX_LINE_BYTES;
use super::open::{NO_LEASE_TTL, Rereadable};
use super::source::{Item, Life, Record, Sink, Source, Value};
use crate::cli::ImportArgs;
use crate::codes::Code;
use crate::error::CliError;
use crate::output;
use crate::text::{BYTE_ORDER_MARK, Text};

pub(super) struct Export {
    file: Rereadable,
    prefix: Vec<u8>,
    /// The life of the keys that have a lease.
    leased: Option<Life>,
}

/// A key of etcd or Consul. etcd's HTTP API writes numbers as strings.
#[derive(Deserialize)]
struct Entry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Value")]
    value: Option<String>,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "modRevision")]
    mod_revision: Option<IgnoredAny>,
    lease: Option<Json>,
    #[serde(rename = "Session")]
    session: Option<IgnoredAny>,
}

impl Export {
    pub(super) fn new(file: Rereadable, args: &ImportArgs) -> Export {
        let prefix = args.prefix.as_ref().map_or(Vec::new(), |it| it.as_bytes().to_vec());
        let leased = args.lease_ttl.map(|lifetime| match lifetime {
            Lifetime::TimeToLive(time) => Life::after(time),
            _ => Life::Permanent,
        });
        Export { file, prefix, leased }
    }

    /// The items of an entry, or what is wrong with it.
    fn items(&self, entry: Entry) -> Result<Vec<Item>, &'static str> {
        let key = match (entry.mod_revision, entry.flags) {
            (Some(_), _) => STANDARD.decode(entry.key).map_err(|_| "a key isn't in base64")?,
            (None, Some(_)) => entry.key.into_bytes(),
            (None, None) => return Err("a key has neither etcd's mod_revision nor Consul's flags"),
        };
        let value = STANDARD.decode(entry.value.unwrap_or_default());
        let value = Value::String(value.map_err(|_| "a value isn't in base64")?);
        if !key.starts_with(&self.prefix) {
            return Ok(Vec::new());
        }
        let unsupported =
            |why: &str| Item::Unsupported(format!("{}: {why}", output::quoted_within(&key, 60)));
        if entry.namespace.is_some_and(|it| !["", "default"].contains(&&*it)) {
            return Ok(vec![unsupported("it is in a namespace")]);
        }
        let has_lease = entry.lease.is_some_and(|it| it != 0 && it != "0");
        let Some(life) = (if has_lease { self.leased } else { Some(Life::Permanent) }) else {
            let why =
                "the file lacks the time of its lease; use --from etcd://HOST:PORT or --lease-ttl";
            return Ok(vec![unsupported(why)]);
        };
        let flags = entry.flags.filter(|flags| *flags != 0);
        let flags =
            flags.map(|it| unsupported(&format!("its flags ({it}); the value can be imported")));
        let lock = entry.session.map(|_| {
            Item::Warning(format!(
                "{} is imported without its lock",
                output::quoted_within(&key, 60)
            ))
        });
        Ok(flags
            .into_iter()
            .chain(lock)
            .chain([Item::Record(Record { key, value, life })])
            .collect())
    }
}

impl Source for Export {
    fn name(&self) -> String {
        self.file.name.clone()
    }

    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let (reader, total) = self.file.reader()?;
        let (position, mut failure) = (Position::default(), None);
        let (mut etcd_keys, mut has_values) = (0_u64, false);
        let parsed = parse(reader, &position, &mut |found| {
            let mut items = match found {
                Found::Entry(entry) => {
                    etcd_keys += u64::from(entry.mod_revision.is_some());
                    has_values |= entry.value.is_some();
                    self.items(entry)?
                }
                Found::More => vec![Item::Unsupported(MORE.to_owned())],
                Found::Header | Found::Key => Vec::new(),
            };
            items.push(Item::Progress { done: position.bytes.get(), total });
            failure = items.into_iter().try_for_each(&mut *sink).err();
            if failure.is_some() { Err("") } else { Ok(()) }
        });
        failure.map_or(Ok(()), Err)?;
        parsed.map_err(|error| {
            let text = format!("{} is no complete export of etcd or Consul: {error}", self.file.name);
            match error.io_error_kind() {
                None | Some(io::ErrorKind::InvalidData) => CliError::new(Code::BadInput, text)
                    .hint("export the keys again; the whole file is checked before anything is written"),
                Some(_) => self.file.unreadable(&error.into()),
            }
        })?;
        if etcd_keys > 0 && !has_values {
            sink(Item::Unsupported(NO_VALUES.to_owned()))
        } else if etcd_keys == 0 && has_values && self.leased.is_some() {
            Err(CliError::usage(NO_LEASE_TTL))
        } else {
            Ok(())
        }
    }

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(&self.prefix)]
    }
}

const MORE: &str = "etcd has more keys than the file: export them without --limit";
const NO_VALUES: &str = "no key has a value: export them without --keys-only";

/// Whether the input begins like an export. It is read only as far as it takes to tell.
pub(super) fn is_export(from: impl BufRead) -> bool {
    let (mut verdict, mut has_header) = (None, false);
    let mut first = |found| {
        match found {
            Found::Entry(it) => verdict = Some(it.mod_revision.is_some() || it.flags.is_some()),
            Found::Key => verdict = Some(false),
            Found::Header => has_header = true,
            Found::More => {}
        }
        verdict.map_or(Ok(()), |_| Err(""))
    };
    let position = Position::default();
    let parsed = text(from, &position).map_err(serde_json::Error::io).and_then(|text| {
        Document { position: &position, each: &mut first }
            .deserialize(&mut serde_json::Deserializer::from_reader(text))
    });
    verdict.unwrap_or(match parsed {
        // An export of no keys is an empty list, or a header alone.
        Ok(is_list) => is_list || has_header,
        // Its first key is damaged. A list that spans lines is no line of JSON lines either.
        Err(error) => position.is_in_list.get() && (has_header || error.line() > 1),
    })
}

/// What the parser finds.
enum Found {
    Entry(Entry),
    /// etcd's header.
    Header,
    /// etcd's note that it has left out keys.
    More,
    /// A field `key` outside a list, as in JSON lines.
    Key,
}

type Each<'a> = dyn FnMut(Found) -> Result<(), &'static str> + 'a;

#[derive(Default)]
struct Position {
    /// How many bytes of the file were read.
    bytes: Cell<u64>,
    /// Where the last entry ended.
    entry_end: Cell<u64>,
    is_in_list: Cell<bool>,
}

/// Reads one export, or several that follow each other.
fn parse(from: impl BufRead, position: &Position, each: &mut Each<'_>) -> serde_json::Result<()> {
    let text = text(from, position).map_err(serde_json::Error::io)?;
    let mut json = serde_json::Deserializer::from_reader(text);
    loop {
        let each = &mut |found| match found {
            Found::Key => Err("a key is outside a list"),
            found => each(found),
        };
        Document { position, each }.deserialize(&mut json)?;
        match json.end() {
            Err(error) if error.is_syntax() => {}
            end => return end,
        }
    }
}

/// The text in UTF-8 without its byte order mark. It fails if an entry doesn't end.
fn text<R: BufRead>(from: R, position: &Position) -> io::Result<impl Read> {
    struct Bounded<'a, R>(Text<R>, &'a Position);
    impl<R: BufRead> Read for Bounded<'_, R> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.1.bytes.set(self.0.bytes_read());
            if self.1.bytes.get() - self.1.entry_end.get() > MAX_LINE_BYTES as u64 {
                let text = format!("a key takes more than {MAX_LINE_BYTES} bytes");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            self.0.read(buffer)
        }
    }
    let (mut text, mut start) = (Bounded(Text::new(from), position), Vec::new());
    text.by_ref().take(BYTE_ORDER_MARK.len() as u64).read_to_end(&mut start)?;
    if start == BYTE_ORDER_MARK.as_bytes() {
        start.clear();
    }
    Ok(io::BufReader::new(io::Cursor::new(start).chain(text)))
}

/// A list of keys, or an object that has one as `kvs`. Its value is whether it is the list.
struct Document<'a, 'e> {
    position: &'a Position,
    each: &'a mut Each<'e>,
}

impl<'de> DeserializeSeed<'de> for Document<'_, '_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<bool, D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Document<'_, '_> {
    type Value = bool;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a list of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<bool, A::Error> {
        self.position.is_in_list.set(true);
        while let Some(entry) = list.next_element()? {
            self.position.entry_end.set(self.position.bytes.get());
            (self.each)(Found::Entry(entry)).map_err(de::Error::custom)?;
        }
        Ok(true)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<bool, A::Error> {
        let mut is_known = false;
        while let Some(field) = object.next_key::<String>()? {
            is_known |= field == "kvs" || field == "header";
            let found = match &*field {
                "kvs" => object
                    .next_value_seed(Document { each: &mut *self.each, ..self })
                    .map(|_| None)?,
                "more" => object.next_value::<bool>()?.then_some(Found::More),
                "header" => object.next_value::<IgnoredAny>().map(|_| Some(Found::Header))?,
                "key" => Some(Found::Key),
                _ => object.next_value::<IgnoredAny>().map(|_| None)?,
            };
            found.map_or(Ok(()), &mut *self.each).map_err(de::Error::custom)?;
        }
        if is_known { Ok(false) } else { Err(de::Error::custom("an object is no answer of etcd")) }
    }
}

#[cfg(test)]
mod tests;
