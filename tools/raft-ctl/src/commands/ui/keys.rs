//! Reads keys for the page, as `du`, `scan`, `get` and `ttl` do.
//!
//! "The page" is the web page of `raft-ctl ui`. It gets and sends keys as text, with the escapes of
//! the commands: `\xff`, `\u{202e}`. Each [`KeyHandler`] returns the JSON for one of its requests.

use std::collections::BTreeMap;

use raft_client::{InspectionResult, ReadResponse};
use raft_commands::redis::typed_scan::{CollectionChunk, RecordContent, ScanDetail, TypedRecord};
use raft_ctl_args::Consistency;
use raft_ctl_core::commands::collections;
use raft_ctl_core::commands::du::{self, usage::UsageAggregator};
use raft_ctl_core::commands::scanner::KeyScanner;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, unescape_bytes};
use raft_ctl_core::staleness::Staleness;
use raft_state::kv::{Inspection, KeyRange, MapKind, RangeQuery, Scan};
use serde_json::{Value, json};

use crate::commands::get;
use crate::commands::ttl;

/// How many keys are listed at a time, and how many prefixes.
const KEYS_PER_PAGE: u64 = 50;
const MAX_PREFIXES: u32 = 100;

/// How many keys are summed up by their prefixes.
const MAX_COUNTED_KEYS: u64 = 10_000_000;

/// Prefixes end at these characters, and the page shows one level of them at a time.
const SEPARATORS: &[u8] = b"/:";
const PREFIX_DEPTH: u32 = 1;

/// How many bytes of a value the list of keys shows as its preview.
const PREVIEW_BYTES: usize = 120;

/// A longer value gets no preview, since all of it would have to be fetched for that.
const MAX_PREVIEWABLE_BYTES: u64 = 16 << 10;

/// How much is shown of a single key's value, and of each *word* of a collection's element: a
/// field, a value, a member or a score.
const MAX_DISPLAYED_VALUE_BYTES: usize = 64 << 10;
const MAX_DISPLAYED_PART_BYTES: usize = 1 << 10;

/// The parameters of a URL.
pub(super) type QueryParams = BTreeMap<String, String>;

pub(super) struct KeyRequest<'a> {
    pub(super) query: QueryParams,
    /// Whether the browser no longer waits for the answer.
    pub(super) is_abandoned: &'a dyn Fn() -> bool,
}

/// A function that answers a request: [`prefixes`], [`list_keys`] or [`get_key`].
pub(super) type KeyHandler = fn(&KeyRequest<'_>, &Context) -> Result<Value, CliError>;

impl KeyRequest<'_> {
    /// The key or prefix in a parameter; empty if there is none.
    fn key_parameter(&self, name: &str) -> Result<Vec<u8>, CliError> {
        let text = self.query.get(name).map_or("", String::as_str);
        let Some(key) = unescape_bytes(text) else {
            let error = CliError::usage(format!("the {name} has a \\ that begins no escape"));
            return Err(error.hint(output::ESCAPES_HINT));
        };
        if !key.is_empty() {
            input::validate_key(&key).map_err(CliError::usage)?;
        }
        Ok(key)
    }
}

/// Reads with the consistency of the options. If the cluster can't serve that, it reads what a single
/// node has, so that the page is still useful during an outage.
pub(super) fn read_with_stale_fallback(
    handler: KeyHandler,
    request: &KeyRequest<'_>,
    mut context: Context,
    has_quorum: bool,
) -> Result<Value, CliError> {
    if has_quorum {
        let result = handler(request, &context);
        let is_unavailable = result.as_ref().is_err_and(|error| error.code().retry_safe());
        if !is_unavailable {
            return result;
        }
    }
    context.global.consistency = Some(Consistency::Stale);
    handler(request, &context)
}

/// The prefixes one level below the parameter `prefix` that hold the most data.
pub(super) fn list_prefixes(
    request: &KeyRequest<'_>,
    context: &Context,
) -> Result<Value, CliError> {
    let prefix = request.key_parameter("prefix")?;
    let scan = Scan { prefix: &prefix, keys_only: true, ..Scan::ALL };
    let mut scanner = KeyScanner::new(context, scan, ScanDetail::MetadataOnly);
    scanner.needs_lengths = true;
    scanner.limit = MAX_COUNTED_KEYS;
    let mut usage = UsageAggregator::new(prefix.len(), PREFIX_DEPTH, SEPARATORS, MAX_PREFIXES);
    scanner.for_each_page(|page, _| {
        for record in &page.answer.records {
            usage.add(&record.key, du::value_bytes(&record.content));
        }
        if (request.is_abandoned)() {
            // This only ends the scan. Nobody sees the error.
            return Err(CliError::usage("the browser has left"));
        }
        Ok(())
    })?;
    let largest = usage.finish();
    let prefixes = largest.prefixes.iter().map(
        |(prefix, sum)| json!({ "prefix": escape_for_ui(prefix), "keys": sum.keys, "bytes": sum.bytes }),
    );
    Ok(json!({
        "prefix": escape_for_ui(&prefix),
        "keys": largest.total().keys,
        "bytes": largest.total().bytes,
        "is_complete": scanner.cursor.is_none(),
        "prefixes": prefixes.collect::<Vec<_>>(),
        "left_out": largest.omitted_prefixes,
    }))
}

/// Up to [`KEYS_PER_PAGE`] keys with the parameter `prefix`, beginning at the parameter `from`.
pub(super) fn list_keys(request: &KeyRequest<'_>, context: &Context) -> Result<Value, CliError> {
    let prefix = request.key_parameter("prefix")?;
    let from = request.key_parameter("from")?;
    let scan = Scan { prefix: &prefix, from: &from, keys_only: true, ..Scan::ALL };
    let mut scanner = KeyScanner::new(context, scan, ScanDetail::MetadataOnly);
    scanner.needs_lengths = true;
    scanner.limit = KEYS_PER_PAGE;
    let mut records: Vec<TypedRecord> = Vec::new();
    let mut age = None;
    scanner.for_each_page(|page, _| {
        records.extend_from_slice(&page.answer.records);
        age = Staleness::from_response(page, context);
        Ok(())
    })?;
    let response = inspect_records(&records, context)?;
    let rows = records.iter().zip(&response.answer.ranges).filter_map(|(record, range)| {
        // The key may have been deleted since the scan.
        let key_info = range.keys.first()?;
        let preview = match &record.content {
            RecordContent::CollectionChunk(collection) => {
                Some(collections::format_summary(collection))
            }
            _ => key_info.value.as_ref().map(|value| format_preview(value, PREVIEW_BYTES)),
        };
        let (time_to_live, ..) = ttl::describe_expiry(&key_info.life, response.log_time);
        Some(json!({
            "key": escape_for_ui(&record.key),
            "type": type_name(record.collection()),
            "bytes": du::value_bytes(&record.content),
            "ttl": time_to_live,
            "preview": preview,
        }))
    });
    Ok(json!({
        "keys": rows.collect::<Vec<_>>(),
        "next": scanner.cursor.as_deref().map(escape_for_ui),
        "stale": age.map(Staleness::describe),
    }))
}

/// A key with its value; null if there is none.
pub(super) fn get_key(request: &KeyRequest<'_>, context: &Context) -> Result<Value, CliError> {
    let key = request.key_parameter("key")?;
    // Unlike a prefix, a key must not be empty.
    input::validate_key(&key).map_err(CliError::usage)?;
    let get::KeyLookup { value, collection, .. } = get::read_typed(&key, context)?;
    let response = context.request(|client| client.expiry(&key))?;
    // The key may have been created or deleted between the two requests.
    let (Some(value), Some(expiry)) = (value, &response.answer) else { return Ok(Value::Null) };
    let collection = collection.as_ref();
    let (time_to_live, ..) = ttl::describe_expiry(expiry, response.log_time);

    // Plain text is shown as it is, and anything else with escapes.
    let bytes = &value.value;
    let plain_text = str::from_utf8(bytes).ok().filter(|_| output::is_terminal_safe(bytes));
    let display_value = match plain_text {
        Some(text) => text[..ceil_char_boundary(bytes, MAX_DISPLAYED_VALUE_BYTES)].to_owned(),
        None => escape_for_ui(&bytes[..bytes.len().min(MAX_DISPLAYED_VALUE_BYTES)]),
    };
    Ok(json!({
        "type": type_name(collection),
        "bytes": collection.map_or(bytes.len() as u64, |collection| collection.bytes),
        "ttl": time_to_live,
        "version": value.version,
        "mod_index": value.mod_index.0,
        "value": display_value,
        "is_escaped": plain_text.is_none(),
        "is_cut": bytes.len() > MAX_DISPLAYED_VALUE_BYTES,
        "length": collection.map(|collection| collection.length),
        "elements": collection.map(format_elements),
        "stale": Staleness::from_response(&response, context).map(Staleness::describe),
    }))
}

/// Reads in one request how long these keys live, and those of their values that get a preview. The
/// answer has a range for each record, in the same order, which holds only that key.
fn inspect_records(
    records: &[TypedRecord],
    context: &Context,
) -> Result<ReadResponse<InspectionResult>, CliError> {
    let single_key_range =
        |key: &[u8]| Scan { prefix: key, to: &get::single_key_scan_end(key), ..Scan::ALL }.range();
    let ranges: Vec<KeyRange> =
        records.iter().map(|record| single_key_range(&record.key)).collect();
    let queries = records.iter().zip(&ranges).map(|(record, range)| RangeQuery {
        keys_only: du::value_bytes(&record.content) > MAX_PREVIEWABLE_BYTES,
        ..RangeQuery::new(range.start(), range.end().unwrap_or_default())
    });
    let inspection = Inspection { ranges: queries.collect(), sessions: Vec::new() };
    context.request(|client| client.inspect(&inspection))
}

fn type_name(collection: Option<&CollectionChunk>) -> &'static str {
    collection.map_or("string", |collection| collection.kind.name())
}

/// The words of each element.
fn format_elements(collection: &CollectionChunk) -> Vec<Vec<String>> {
    // The first word of a stream's entry only says that it is one.
    let skipped_parts = if collection.kind == MapKind::Stream { 1 } else { 0 };
    let mut rows = Vec::new();
    for element in &collection.elements {
        let parts = element.iter().skip(skipped_parts);
        rows.push(parts.map(|part| format_preview(part, MAX_DISPLAYED_PART_BYTES)).collect());
    }
    rows
}

/// About the first `limit` bytes with escapes, and "..." if there are more.
fn format_preview(bytes: &[u8], limit: usize) -> String {
    let end = ceil_char_boundary(bytes, limit);
    let ellipsis = if end < bytes.len() { "..." } else { "" };
    escape_for_ui(&bytes[..end]) + ellipsis
}

/// The first place from `offset` on at which the bytes can be cut without splitting a character of UTF-8.
fn ceil_char_boundary(bytes: &[u8], offset: usize) -> usize {
    /// A character has at most so many bytes after its first one. They have the form 10xxxxxx.
    const MAX_CONTINUATION_BYTES: usize = 3;
    let is_continuation = |byte: &&u8| **byte >> 6 == 0b10;

    let Some(rest) = bytes.get(offset..) else { return bytes.len() };
    offset + rest.iter().take(MAX_CONTINUATION_BYTES).take_while(is_continuation).count()
}

/// The page puts no quotation marks around a text, so those within it need no escape.
fn escape_for_ui(bytes: &[u8]) -> String {
    output::escape_bytes(bytes).replace("\\\"", "\"")
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn escaped_keys_are_safe_and_round_trip() {
        let parts: [&[u8]; 12] = [
            b"\\",
            b"\"",
            b"'",
            b"x",
            b"u{",
            b"}",
            b"ff",
            b"\xff",
            b"\0",
            b"\r\n\t",
            b"\xe2\x80\xae",
            b"\xc3\xa9",
        ];
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..10_000 {
            let key = [(); 5].map(|()| parts[rng.random_range(0..parts.len())]).concat();
            assert!(output::is_terminal_safe(escape_for_ui(&key).as_bytes()));
            assert_eq!(unescape_bytes(&escape_for_ui(&key)).as_ref(), Some(&key));
            // Whatever is typed, it is no reason to panic.
            unescape_bytes(&String::from_utf8_lossy(&key));
        }
        assert_eq!(escape_for_ui(b"{\"a\\\xff\xe2\x80\xae"), "{\"a\\\\\\xff\\u{202e}");
        assert_eq!(unescape_bytes("a\\"), None);
    }

    #[test]
    fn preview_is_truncated_at_char_boundary() {
        assert_eq!(format_preview("a\u{20ac}b".as_bytes(), 2), "a\u{20ac}...");
        assert_eq!(format_preview("a\u{20ac}".as_bytes(), 2), "a\u{20ac}");
        assert_eq!(format_preview(&[0x80; 9], 1), "\\x80\\x80\\x80\\x80...");
    }
}
