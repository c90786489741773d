//! `scan`: prints keys in order, all as of the same log entry.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use raft_commands::redis::typed_scan::{RecordContent, ScanDetail, TypedRecord};
use raft_ctl_args::{KeyRangeArgs, ScanArgs};
use raft_model::Index;
use raft_state::kv::{MAX_KEY_BYTES, Scan};
use serde::Serialize;

use super::collections::{self, CollectionObject};
use super::export::ExportedExpiry;
use super::kv_format;
use super::scanner::KeyScanner;
use crate::codes::ErrorCode;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, Blob, DIM, JSON_VERSION, Output, styled};
use crate::staleness::Staleness;

/// A key, as `--json` and `export` print it.
#[derive(Serialize)]
pub struct RecordObject<'a> {
    key: Blob<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Blob<'a>>,
    #[serde(flatten)]
    collection: Option<CollectionObject<'a>>,
    /// The number of collection elements in the preceding lines.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    /// Whether the next line continues the collection.
    #[serde(skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
    /// The expiry time in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<i64>,
    /// The lease id in hexadecimal, as etcdctl expects it.
    #[serde(skip_serializing_if = "Option::is_none")]
    etcd_lease: Option<String>,
    version: u64,
    mod_index: u64,
}

/// The last line of `scan --json`.
#[derive(Serialize)]
struct ScanTrailer<'a> {
    v: u32,
    end: bool,
    keys: u64,
    read_index: u64,
    cursor: Option<Blob<'a>>,
    #[serde(flatten)]
    staleness: Option<Staleness>,
}

impl RecordObject<'_> {
    /// Builds the object for `scan`, which shows only the type and length of a collection.
    fn new(record: &TypedRecord) -> RecordObject<'_> {
        let value = match &record.content {
            RecordContent::Value(value) => Some(Blob(value)),
            RecordContent::CollectionChunk(_) | RecordContent::Length(_) => None,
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

    /// Builds the object for `export`, which contains everything that `import` needs.
    pub fn for_export(record: &TypedRecord, expiry: ExportedExpiry) -> RecordObject<'_> {
        let chunk = record.collection();
        RecordObject {
            collection: chunk.map(CollectionObject::with_elements),
            offset: chunk.map(|chunk| chunk.offset),
            more: chunk.map(|chunk| chunk.has_more),
            expires_at_ms: expiry.expires_at_ms,
            etcd_lease: expiry.lease.map(|id| format!("{id:016x}")),
            ..RecordObject::new(record)
        }
    }
}

pub fn run(args: &ScanArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let scan = Scan { keys_only: args.keys_only, ..scan_from_args(&args.keys)? };
    let mut scanner = KeyScanner::new(context, scan, ScanDetail::MetadataOnly);
    scanner.limit = args.limit.unwrap_or(u64::MAX);
    scanner.at = args.at.map(Index);
    let width = kv_format::line_width(args.full, out);
    scanner.for_each_page(|page, _| {
        for record in &page.answer.records {
            print_record(record, args.keys_only, width, out)?;
        }
        out.flush()
    })?;
    scanner.print_notes();
    let cursor = scanner.cursor.as_deref();
    if out.is_json() {
        let keys = scanner.keys_read;
        let cursor = cursor.map(Blob);
        let read_index = scanner.read_index.0;
        out.print_json(&ScanTrailer {
            v: JSON_VERSION,
            end: true,
            keys,
            read_index,
            cursor,
            staleness: scanner.staleness,
        })?;
        return Ok(Exit::Success);
    }
    if out.is_terminal() {
        let option = if args.keys.reverse { "--to" } else { "--from" };
        let resume_hint = cursor.map_or(String::new(), |cursor| {
            format!("; more follow: {option} {}", format_key_argument(cursor, context))
        });
        let keys = output::pluralize(scanner.keys_read, "key", "keys");
        out.print_line(styled(DIM, format!("{keys}{resume_hint}")))?;
    }
    if let Some(staleness) = scanner.staleness {
        out.flush()?;
        staleness.print();
    }
    Ok(Exit::Success)
}

/// Prints a record, truncated to about `width` columns.
pub(super) fn print_record(
    record: &TypedRecord,
    keys_only: bool,
    width: usize,
    out: &mut Output,
) -> Result<(), CliError> {
    let format_line = |value| kv_format::format_pair(&record.key, value, width);
    match &record.content {
        _ if out.is_json() => out.print_json(&RecordObject::new(record)),
        RecordContent::Value(value) => out.print_line(format_line(Some(value))),
        RecordContent::CollectionChunk(collection) if !keys_only => out.print_line(format!(
            "{} = {}",
            format_line(None),
            collections::format_summary(collection)
        )),
        _ => out.print_line(format_line(None)),
    }
}

/// Formats a key as arguments that can be pasted into a POSIX shell or into `raft-ctl shell`.
fn format_key_argument(key: &[u8], context: &Context) -> String {
    let escaped = output::escape_bytes(key);
    let quoted = output::shell_quote(escaped.as_bytes());
    let needs_escaped_flag = escaped.as_bytes() != key && !context.global.escaped;
    if needs_escaped_flag { format!("{quoted} --escaped") } else { quoted }
}

pub fn scan_from_args(args: &KeyRangeArgs) -> Result<Scan<'_>, CliError> {
    Ok(Scan {
        prefix: parse_bound("PREFIX", &args.prefix)?,
        from: parse_bound("--from", &args.from)?,
        to: parse_bound("--to", &args.to)?,
        backward: args.reverse,
        ..Scan::ALL
    })
}

pub(super) fn parse_bound<'a>(arg_name: &str, key: &'a OsString) -> Result<&'a [u8], CliError> {
    let bytes = key.as_bytes();
    if bytes.len() <= MAX_KEY_BYTES as usize {
        return Ok(bytes);
    }
    let message = format!("{arg_name} has {} bytes, {MAX_KEY_BYTES} are allowed", bytes.len());
    Err(CliError::new(ErrorCode::TooLarge, message).hint("nothing was sent"))
}
