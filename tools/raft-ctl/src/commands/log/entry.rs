//! Formats one entry: as a line, as a JSON object, and with its decoded payload.

use raft_node::kv::{
    Checkpoint, Command, Executed, FeatureLevel, PermissionChange, Settings, UserCommand,
};
use raft_node::machine::own;
use raft_node::model::{Bootstrap, ByteReader, Configuration, EntryKind};
use raft_node::storage::StoredEntry;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::command::command;
use super::executed::executed;
use crate::commands::member_list::{members_json, members_text};
use crate::output::{self, Blob, Output};

/// The layout of the lines of `log dump`.
#[derive(Clone, Copy)]
pub(super) enum Layout {
    /// All columns, and whole values.
    Whole,
    /// Lines of this many columns.
    Within(usize),
}

/// At least this many columns of data are shown, even if the line is too long then.
const LEAST_DATA: usize = 24;

/// The width of the column `type`. A longer name takes its space from the data.
const TYPE_COLUMNS: usize = 5;

/// A narrower terminal gets no size, checksum and position, to make room for the data.
const MIN_COLUMNS_FOR_ALL: usize = 120;

/// How many of the last digits of a segment's name are shown.
const SEGMENT_DIGITS: usize = 6;

const ELLIPSIS: &str = "...";

impl Layout {
    pub(super) fn of(out: &Output, full: bool) -> Layout {
        match out.is_terminal() && !full {
            true => Layout::Within(out.width()),
            false => Layout::Whole,
        }
    }

    pub(super) fn header(self) -> String {
        let names = ["index", "term", "log time", "bytes", "crc", "segment:offset", "type", "data"];
        self.join(&names.map(str::to_owned))
    }

    pub(super) fn line(self, entry: &StoredEntry) -> String {
        let mut cells = [
            entry.header.id.index.0.to_string(),
            entry.header.id.term.0.to_string(),
            output::wall_time(entry.header.time.0),
            entry.encoded_bytes.to_string(),
            format!("{:08x}", entry.checksum),
            place(entry),
            String::new(),
            String::new(),
        ];
        // The last two cells are still empty, so this measures what is left for the data.
        let room = match self {
            Layout::Whole => None,
            Layout::Within(width) => {
                let used_columns = output::columns(&self.join(&cells));
                Some(width.saturating_sub(used_columns).max(LEAST_DATA))
            }
        };
        let content = Content::of(entry, room);
        let excess_of_type = content.kind.len().saturating_sub(TYPE_COLUMNS);
        let [.., kind, data] = &mut cells;
        *kind = content.kind;
        *data = match room {
            Some(room) => {
                let room = room.saturating_sub(excess_of_type).max(LEAST_DATA);
                shortened(&content.text, room)
            }
            None => content.text,
        };
        self.join(&cells).trim_end().to_owned()
    }

    fn join(self, cells: &[String; 8]) -> String {
        let [index, term, time, bytes, crc, place, kind, data] = cells;
        match self {
            Layout::Within(..MIN_COLUMNS_FOR_ALL) => {
                format!("{index:<8} {term:<5} {time:<24} {kind:<TYPE_COLUMNS$} {data}")
            }
            _ => format!(
                "{index:<8} {term:<5} {time:<24} {bytes:>8}  {crc:<8}  {place:<19}  {kind:<TYPE_COLUMNS$} {data}"
            ),
        }
    }
}

/// An entry, as `--json` prints it.
#[derive(Serialize)]
pub(super) struct EntryObject<'a> {
    index: u64,
    term: u64,
    time: String,
    time_nanoseconds: u64,
    #[serde(rename = "type")]
    kind: String,
    bytes: u32,
    crc: String,
    segment: &'a str,
    offset: u64,
    ends_block: bool,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

impl EntryObject<'_> {
    pub(super) fn new(entry: &StoredEntry) -> EntryObject<'_> {
        let content = Content::of(entry, None);
        EntryObject {
            index: entry.header.id.index.0,
            term: entry.header.id.term.0,
            time: output::wall_time(entry.header.time.0),
            time_nanoseconds: entry.header.time.0,
            kind: content.kind,
            bytes: entry.encoded_bytes,
            crc: format!("{:08x}", entry.checksum),
            segment: &entry.segment,
            offset: entry.offset,
            ends_block: entry.ends_block,
            fields: content.fields,
        }
    }
}

/// `...880001:0x00ffe10`: the end of the segment's ordinal and first index, and the offset in it.
fn place(entry: &StoredEntry) -> String {
    let name = entry.segment.strip_suffix(".seg").unwrap_or(&entry.segment);
    let hidden_digits = name.chars().count().saturating_sub(SEGMENT_DIGITS);
    let tail: String = name.chars().skip(hidden_digits).collect();
    format!("...{tail}:{:#09x}", entry.offset)
}

pub(in crate::commands) fn shortened(text: &str, room: usize) -> String {
    if output::columns(text) <= room {
        return text.to_owned();
    }
    let mut cut = String::new();
    for letter in text.chars() {
        cut.push(letter);
        if output::columns(&cut) + ELLIPSIS.len() > room {
            cut.pop();
            break;
        }
    }
    cut + ELLIPSIS
}

/// The decoded content of an entry.
pub(in crate::commands) struct Content {
    /// The name of the command, or else of the kind of entry.
    pub(in crate::commands) kind: String,
    pub(in crate::commands) text: String,
    pub(in crate::commands) fields: Map<String, Value>,
}

impl Content {
    /// With `room`, keys and values are cut so that the text takes about so many columns.
    pub(super) fn of(entry: &StoredEntry, room: Option<usize>) -> Content {
        Content::of_payload(entry.header.kind, &entry.payload, room)
    }

    pub(in crate::commands) fn of_payload(
        kind: EntryKind,
        payload: &[u8],
        room: Option<usize>,
    ) -> Content {
        let content = match kind {
            EntryKind::COMMAND => any_command(payload, room),
            EntryKind::USER_COMMAND => user_command(payload, room),
            EntryKind::BOOTSTRAP => Bootstrap::decode(payload).ok().map(bootstrap),
            EntryKind::CONFIGURATION => configuration_entry(payload),
            EntryKind::SETTINGS => Settings::decode(payload).ok().map(settings),
            EntryKind::CHECKPOINT => Checkpoint::decode(payload).ok().map(checkpoint),
            EntryKind::FEATURE_LEVEL => FeatureLevel::decode(payload).ok().map(feature_level),
            EntryKind::PERMISSIONS => PermissionChange::decode(payload).ok().map(permissions),
            EntryKind::NOOP => Some(Content::new("noop", String::new(), json!({}))),
            _ => None,
        };
        content.unwrap_or_else(|| unreadable(kind, payload))
    }

    pub(super) fn new(kind: &str, text: String, fields: Value) -> Content {
        let Value::Object(fields) = fields else { unreachable!("fields are an object") };
        Content { kind: kind.to_owned(), text, fields }
    }
}

/// An entry of a kind or layout that this version doesn't know.
fn unreadable(kind: EntryKind, payload: &[u8]) -> Content {
    let number = kind.0;
    let kind = kind.name().map_or_else(|| format!("kind {number}"), str::to_owned);
    let text = format!("unknown to this version: {}", output::quoted_briefly(payload));
    Content::new(&kind, text, json!({ "payload": Blob(payload), "known": false }))
}

/// A command of the store, or of another machine. That is shown as JSON if it is CBOR, else as bytes.
fn any_command(payload: &[u8], room: Option<usize>) -> Option<Content> {
    if Executed::is_kind_of(payload) {
        return Some(executed(&Executed::decode(payload).ok()?, room));
    }
    // A command of another machine begins with that machine's name.
    let (Some(machine), rest) = own::split_name(payload).ok()? else {
        return Some(command(&Command::decode(payload).ok()?, room));
    };
    let bytes = own::split_command(rest).ok()?.1;
    let decoded = own::from_cbor::<Value>(bytes).ok();
    let shown = match &decoded {
        // JSON leaves some control characters as they are.
        Some(value) => value.to_string().replace(char::is_control, "?"),
        None => bytes.escape_ascii().to_string(),
    };
    let fields = json!({ "machine": machine, "command": decoded, "payload": Blob(bytes) });
    Some(Content::new("apply", format!("{machine} {shown}"), fields))
}

fn user_command(payload: &[u8], room: Option<usize>) -> Option<Content> {
    let sent = UserCommand::decode(payload).ok()?;
    let mut content = any_command(sent.command, room)?;
    content.fields.insert("user".to_owned(), sent.user.into());
    Some(content)
}

fn bootstrap(bootstrap: Bootstrap) -> Content {
    let text = format!(
        "cluster {} \"{}\" epoch {} by node {}: {}",
        bootstrap.cluster,
        bootstrap.name.escape_debug(),
        bootstrap.epoch,
        bootstrap.founder,
        members_text(bootstrap.configuration.members())
    );
    let fields = json!({
        "cluster": bootstrap.cluster.to_string(),
        "epoch": bootstrap.epoch.0,
        "founder": bootstrap.founder.number(),
        "cluster_name": bootstrap.name,
        "seats": members_json(bootstrap.configuration.members()),
        "settings": Settings::decode_first(&bootstrap.settings).ok().map(|(settings, _)| settings_json(settings)),
    });
    Content::new("founding", text, fields)
}

fn configuration_entry(payload: &[u8]) -> Option<Content> {
    let mut reader = ByteReader::new(payload);
    let configuration = Configuration::decode(&mut reader).ok()?;
    reader.finish().ok()?;
    let fields = json!({ "seats": members_json(configuration.members()) });
    Some(Content::new("configuration", members_text(configuration.members()), fields))
}

fn settings(settings: Settings) -> Content {
    let text = format!(
        "session timeout {}, {} sessions, {} of answers",
        output::seconds(settings.session_timeout),
        settings.max_sessions,
        output::bytes(settings.max_answer_bytes)
    );
    Content::new("settings", text, settings_json(settings))
}

fn settings_json(settings: Settings) -> Value {
    json!({
        "session_timeout_seconds": settings.session_timeout.as_secs_f64(),
        "max_sessions": settings.max_sessions,
        "max_answer_bytes": settings.max_answer_bytes,
    })
}

fn checkpoint(checkpoint: Checkpoint) -> Content {
    let text = if checkpoint.snapshot { "hash and snapshot here" } else { "hash here" };
    Content::new("point", text.to_owned(), json!({ "snapshot": checkpoint.snapshot }))
}

fn feature_level(level: FeatureLevel<'_>) -> Content {
    let text = format!("{} (supported since version {})", level.level, level.version);
    let fields = json!({ "feature_level": level.level, "since_version": level.version });
    Content::new("feature_level", text, fields)
}

fn permissions(change: PermissionChange<'_>) -> Content {
    let name = change.name();
    let subject = change.subject();
    Content::new(name, subject.unwrap_or_default().to_owned(), json!({ "name": subject }))
}
