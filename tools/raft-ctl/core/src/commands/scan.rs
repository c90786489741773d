//! `scan`: print keys in order, all as of one entry.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use raft_commands::redis::typed_scan::{Content, Detail, TypedRecord};
use raft_ctl_args::{KeysArgs, ScanArgs};
use raft_state::kv::{MAX_KEY_BYTES, Scan};
use serde::Serialize;

use super::answers;
use super::collections::{self, CollectionObject};
use super::reading::Reading;
use crate::age::Age;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Blob, DIM, Output, VERSION, styled};

/// A key, as `--json` and `export` print it.
#[derive(Serialize)]
pub(super) struct RecordObject<'a> {
    key: Blob<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Blob<'a>>,
    #[serde(flatten)]
    collection: Option<CollectionObject<'a>>,
    /// How many elements of the collection the lines before this one have.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    /// Whether the next line continues it.
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
    /// In milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<i64>,
    /// In hexadecimal, as etcdctl takes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    etcd_lease: Option<String>,
    version: u64,
    mod_index: u64,
}

/// The last line of `scan --json`.
#[derive(Serialize)]
struct EndObject<'a> {
    v: u32,
    end: bool,
    keys: u64,
    read_index: u64,
    cursor: Option<Blob<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    age_seconds: Option<Age>,
}

impl RecordObject<'_> {
    /// The object of `scan`, which has only the type and the length of a collection.
    fn new(record: &TypedRecord) -> RecordObject<'_> {
        let value = match &record.content {
            Content::Value(value) => Some(Blob(value)),
            Content::Collection(_) | Content::Length(_) => None,
        };
        RecordObject {
            key: Blob(&record.key),
            value,
            collection: record.collection().map(CollectionObject::without_elements),
            offset: None,
            more: None,
            expires_at_ms: None,
            etcd_lease: None,
            version: record.version,
            mod_index: record.mod_index.0,
        }
    }

    /// The object of `export`, which has all that `import` needs.
    pub(super) fn for_export(record: &TypedRecord, expires_at_ms: Option<i64>) -> RecordObject<'_> {
        let part = record.collection();
        RecordObject {
            collection: part.map(CollectionObject::with_elements),
            offset: part.map(|part| part.offset),
            more: part.map(|part| part.has_more),
            expires_at_ms,
            ..RecordObject::new(record)
        }
    }

    pub(super) fn with_lease(self, lease: Option<i64>) -> Self {
        RecordObject { etcd_lease: lease.map(|id| format!("{id:016x}")), ..self }
    }
}

pub fn scan(args: &ScanArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let scan = Scan { keys_only: args.keys_only, ..scan_of(&args.keys)? };
    let mut reading = Reading::new(context, scan, Detail::Nothing);
    reading.limit = args.limit.unwrap_or(u64::MAX);
    let mut oldest = None;
    let room = answers::room(args.full, out);
    reading.each_page(|page, _| {
        oldest = Age::of(page, context).map(|age| age.or_older(oldest));
        for record in &page.answer.records {
            print(record, args.keys_only, room, out)?;
        }
        out.flush()
    })?;
    reading.note_if_interrupted();
    let cursor = reading.cursor.as_deref();
    if out.is_json() {
        let keys = reading.keys_read;
        let cursor = cursor.map(Blob);
        // If a node failed in the middle, the pages are of several entries. A watch from the lowest
        // one repeats some changes, and misses none.
        let read_index = reading.lowest_read_index().0;
        let age_seconds = oldest;
        out.json(&EndObject { v: VERSION, end: true, keys, read_index, cursor, age_seconds })?;
        return Ok(Exit::Done);
    }
    if out.is_terminal() {
        let option = if args.keys.reverse { "--to" } else { "--from" };
        let more = cursor.map_or(String::new(), |cursor| {
            format!("; more follow: {option} {}", as_argument(cursor, context))
        });
        let keys = output::counted(reading.keys_read, "key", "keys");
        out.line(styled(DIM, format!("{keys}{more}")))?;
    }
    if let Some(age) = oldest {
        out.flush()?;
        age.print();
    }
    Ok(Exit::Done)
}

/// Prints a key in about `room` columns.
pub(super) fn print(
    record: &TypedRecord,
    keys_only: bool,
    room: usize,
    out: &mut Output,
) -> Result<(), CliError> {
    let pair = |value| answers::pair(&record.key, value, room);
    match &record.content {
        _ if out.is_json() => out.json(&RecordObject::new(record)),
        Content::Value(value) => out.line(pair(Some(value))),
        Content::Collection(collection) if !keys_only => {
            out.line(format!("{} = {}", pair(None), collections::summary(collection)))
        }
        _ => out.line(pair(None)),
    }
}

/// A key as arguments that can be pasted into a POSIX shell, or into `raft-ctl shell`.
fn as_argument(key: &[u8], context: &Context) -> String {
    let escaped = output::escaped(key);
    let word = output::shell_quoted(escaped.as_bytes());
    let needs_option = escaped.as_bytes() != key && !context.global.escaped;
    if needs_option { format!("{word} --escaped") } else { word }
}

pub(super) fn scan_of(keys: &KeysArgs) -> Result<Scan<'_>, CliError> {
    Ok(Scan {
        prefix: bounded("PREFIX", &keys.prefix)?,
        from: bounded("--from", &keys.from)?,
        to: bounded("--to", &keys.to)?,
        backward: keys.reverse,
        ..Scan::ALL
    })
}

pub(super) fn bounded<'a>(what: &str, key: &'a OsString) -> Result<&'a [u8], CliError> {
    let bytes = key.as_bytes();
    if bytes.len() <= MAX_KEY_BYTES as usize {
        return Ok(bytes);
    }
    let message = format!("{what} has {} bytes, {MAX_KEY_BYTES} are allowed", bytes.len());
    Err(CliError::new(Code::TooLarge, message).hint("nothing was sent"))
}
