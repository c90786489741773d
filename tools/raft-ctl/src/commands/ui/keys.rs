//! Reads keys for the web UI, as `du`, `scan`, `get` and `ttl` do.
//!
//! The browser sends and receives keys as text, with the same escapes as the CLI: `\xff`,
//! `\u{202e}`. Each [`KeyHandler`] returns the JSON for one API endpoint.

use std::collections::BTreeMap;

use raft_client::{InspectionResult, KeyExpiry, ReadResponse};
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
use raft_model::LogTime;
use raft_state::kv::{Inspection, KeyRange, MapKind, RangeQuery, Scan};
use serde::Serialize;
use serde_json::{Value, json};

use crate::commands::get;
use crate::commands::ttl;

/// How many keys are listed at a time, and how many prefixes.
const KEYS_PER_PAGE: u64 = 50;
const MAX_PREFIXES: u32 = 100;

/// The maximum number of keys that are scanned for the per-prefix totals.
const MAX_COUNTED_KEYS: u64 = 10_000_000;

/// Prefixes end at these characters, and the UI shows one level of prefixes at a time.
const PREFIX_SEPARATORS: &[u8] = b"/:";
const PREFIX_DEPTH: u32 = 1;

/// How many bytes of a value the list of keys shows as its preview.
const PREVIEW_BYTES: usize = 120;

/// A longer value gets no preview, since it would have to be fetched in full.
const MAX_PREVIEWABLE_BYTES: u64 = 16 << 10;

/// The display limits for a single key's value, and for each *part* of a collection element: a
/// field, a value, a member or a score.
const MAX_DISPLAYED_VALUE_BYTES: usize = 64 << 10;
const MAX_DISPLAYED_PART_BYTES: usize = 1 << 10;

/// The query parameters of a URL.
pub(super) type QueryParams = BTreeMap<String, String>;

pub(super) struct KeyRequest<'a> {
    pub(super) query: QueryParams,
    /// Whether the browser has stopped waiting for the response.
    pub(super) is_abandoned: &'a dyn Fn() -> bool,
}

/// A request handler: [`list_prefixes`], [`list_keys`] or [`get_key`].
pub(super) type KeyHandler = fn(&KeyRequest<'_>, &Context) -> Result<Value, CliError>;

impl KeyRequest<'_> {
    /// Returns the unescaped key or prefix in a parameter, which is empty if the parameter is
    /// missing.
    fn key_parameter(&self, name: &str) -> Result<Vec<u8>, CliError> {
        let text = self.query.get(name).map_or("", String::as_str);
        let Some(key) = unescape_bytes(text) else {
            let error = CliError::usage(format!(
                "the {name} has a \\ that doesn't start a valid escape sequence"
            ));
            return Err(error.hint(output::ESCAPES_HINT));
        };
        if !key.is_empty() {
            input::validate_key(&key).map_err(CliError::usage)?;
        }
        Ok(key)
    }
}

/// Reads with the configured consistency. If the cluster can't serve that, falls back to a stale
/// read from a single node, so that the UI stays useful during an outage.
pub(super) fn read_with_stale_fallback(
    handler: KeyHandler,
    request: &KeyRequest<'_>,
    mut context: Context,
    has_quorum: bool,
) -> Result<Value, CliError> {
    if has_quorum {
        let result = handler(request, &context);
        let is_unavailable = result.as_ref().is_err_and(|error| error.code().is_retry_safe());
        if !is_unavailable {
            return result;
        }
    }
    context.global.consistency = Some(Consistency::Stale);
    handler(request, &context)
}

/// Lists the largest prefixes one level below the `prefix` parameter.
pub(super) fn list_prefixes(
    request: &KeyRequest<'_>,
    context: &Context,
) -> Result<Value, CliError> {
    let prefix = request.key_parameter("prefix")?;
    let scan = Scan { prefix: &prefix, keys_only: true, ..Scan::ALL };
    let mut scanner = KeyScanner::new(context, scan, ScanDetail::MetadataOnly);
    scanner.limit = MAX_COUNTED_KEYS;
    let mut usage =
        UsageAggregator::new(prefix.len(), PREFIX_DEPTH, PREFIX_SEPARATORS, MAX_PREFIXES);
    scanner.for_each_page(|page, _| {
        for record in &page.answer.records {
            usage.add(&record.key, du::value_bytes(&record.content));
        }
        if (request.is_abandoned)() {
            // This error only aborts the scan, and is never displayed.
            return Err(CliError::usage("the browser has disconnected"));
        }
        Ok(())
    })?;
    let summary = usage.finish();
    let prefixes = summary.prefixes.iter().map(
        |(prefix, totals)| json!({ "prefix": escape_for_ui(prefix), "keys": totals.key_count, "bytes": totals.bytes }),
    );
    Ok(json!({
        "prefix": escape_for_ui(&prefix),
        "keys": summary.total().key_count,
        "bytes": summary.total().bytes,
        "is_complete": scanner.cursor.is_none(),
        "prefixes": prefixes.collect::<Vec<_>>(),
        "left_out": summary.omitted_prefix_count,
    }))
}

/// Lists up to [`KEYS_PER_PAGE`] keys that match the `prefix` parameter, starting at the `from`
/// parameter.
pub(super) fn list_keys(request: &KeyRequest<'_>, context: &Context) -> Result<Value, CliError> {
    let prefix = request.key_parameter("prefix")?;
    let from = request.key_parameter("from")?;
    let scan = Scan { prefix: &prefix, from: &from, keys_only: true, ..Scan::ALL };
    let mut scanner = KeyScanner::new(context, scan, ScanDetail::MetadataOnly);
    scanner.limit = KEYS_PER_PAGE;
    let mut records: Vec<TypedRecord> = Vec::new();
    scanner.for_each_page(|page, _| {
        records.extend_from_slice(&page.answer.records);
        Ok(())
    })?;
    let response = inspect_records(&records, context)?;
    let rows = records.iter().zip(&response.answer.ranges).filter_map(|(record, range)| {
        // The key may have been deleted since the scan.
        let key_info = range.keys.first()?;
        let preview = match &record.content {
            RecordContent::CollectionChunk(collection) => {
                Some(Excerpt::new(collections::format_summary(collection).as_bytes(), usize::MAX))
            }
            _ => key_info.value.as_ref().map(|value| Excerpt::new(value, PREVIEW_BYTES)),
        };
        let time_to_live = describe_ttl(&key_info.life, response.log_time);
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
        "stale": scanner.staleness.map(Staleness::describe),
    }))
}

/// Returns a key's value and metadata, or null if the key doesn't exist.
pub(super) fn get_key(request: &KeyRequest<'_>, context: &Context) -> Result<Value, CliError> {
    let key = request.key_parameter("key")?;
    // Unlike a prefix, a key must not be empty.
    input::validate_key(&key).map_err(CliError::usage)?;
    let get::KeyLookup { value, collection, staleness, .. } = get::read_typed(&key, context)?;
    let response = context.request(|client| client.expiry(&key))?;
    // The key may have been created or deleted between the two requests.
    let (Some(value), Some(expiry)) = (value, &response.answer) else { return Ok(Value::Null) };
    let collection = collection.as_ref();
    let time_to_live = describe_ttl(expiry, response.log_time);
    let bytes = &value.value;
    Ok(json!({
        "type": type_name(collection),
        "bytes": collection.map_or(bytes.len() as u64, |collection| collection.memory_bytes),
        "ttl": time_to_live,
        "version": value.version,
        "mod_index": value.mod_index.0,
        "value": Excerpt::new(bytes, MAX_DISPLAYED_VALUE_BYTES),
        "length": collection.map(|collection| collection.length),
        "elements": collection.map(format_elements),
        "stale": staleness.map(Staleness::describe),
    }))
}

fn describe_ttl(expiry: &KeyExpiry, now: LogTime) -> String {
    match expiry {
        KeyExpiry::Permanent => "no expiry".to_owned(),
        _ => ttl::describe_expiry(expiry, now).0,
    }
}

/// Fetches the expiry of each key, and the values that get a preview, in one request. The response
/// has one single-key range per record, in the same order.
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

/// Formats the parts of each element of a collection.
fn format_elements(collection: &CollectionChunk) -> Vec<Vec<Excerpt>> {
    // The first part of a stream entry is only a tag that marks it as an entry.
    let skipped_parts = if collection.kind == MapKind::Stream { 1 } else { 0 };
    let mut rows = Vec::new();
    for element in &collection.elements {
        let parts = element.iter().skip(skipped_parts);
        rows.push(parts.map(|part| Excerpt::new(part, MAX_DISPLAYED_PART_BYTES)).collect());
    }
    rows
}

/// The beginning of a value. The page says whether it is escaped or cut.
#[derive(PartialEq, Eq, Debug, Serialize)]
struct Excerpt {
    text: String,
    is_escaped: bool,
    omitted_bytes: usize,
}

impl Excerpt {
    /// Takes roughly the first `limit` bytes. Plain text stays as it is.
    fn new(bytes: &[u8], limit: usize) -> Excerpt {
        let (shown, omitted) = bytes.split_at(ceil_char_boundary(bytes, limit));
        let plain_text = str::from_utf8(shown).ok().filter(|_| output::is_terminal_safe(shown));
        Excerpt {
            text: plain_text.map_or_else(|| escape_for_ui(shown), str::to_owned),
            is_escaped: plain_text.is_none(),
            omitted_bytes: omitted.len(),
        }
    }
}

/// Returns the first position at or after `offset` that doesn't split a UTF-8 character.
fn ceil_char_boundary(bytes: &[u8], offset: usize) -> usize {
    /// The bytes that follow a character's first byte have the form 10xxxxxx.
    const MAX_CONTINUATION_BYTES: usize = 3;
    let is_continuation = |byte: &&u8| **byte >> 6 == 0b10;

    let Some(rest) = bytes.get(offset..) else { return bytes.len() };
    offset + rest.iter().take(MAX_CONTINUATION_BYTES).take_while(is_continuation).count()
}

/// Escapes bytes for display. The UI doesn't quote strings, so quotes within them need no escaping.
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
            // Arbitrary input must not cause a panic.
            unescape_bytes(&String::from_utf8_lossy(&key));
        }
        assert_eq!(escape_for_ui(b"{\"a\\\xff\xe2\x80\xae"), "{\"a\\\\\\xff\\u{202e}");
        assert_eq!(unescape_bytes("a\\"), None);
    }

    #[test]
    fn excerpt_is_verbatim_unless_it_says_otherwise() {
        let excerpt = |bytes: &[u8], limit| {
            let Excerpt { text, is_escaped, omitted_bytes } = Excerpt::new(bytes, limit);
            (text, is_escaped, omitted_bytes)
        };
        assert_eq!(excerpt(b"C:\\new \"a\"", 20), ("C:\\new \"a\"".to_owned(), false, 0));
        assert_eq!(excerpt("a\u{20ac}b".as_bytes(), 2), ("a\u{20ac}".to_owned(), false, 1));
        assert_eq!(excerpt("a\u{20ac}".as_bytes(), 2), ("a\u{20ac}".to_owned(), false, 0));
        assert_eq!(excerpt(&[0x80; 9], 1), ("\\x80".repeat(4), true, 5));
    }
}
