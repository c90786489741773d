//! Reads keys for the page, as `du`, `scan`, `get` and `ttl` do.
//!
//! "The page" is the web page of `raft-ctl ui`. It gets and sends keys as text, with the escapes of
//! the commands: `\xff`, `\u{202e}`. Each [`Handler`] returns the JSON for one of its requests.

use std::collections::BTreeMap;

use raft_client::{Inspected, Seen};
use raft_commands::redis::typed_scan::{Collection, Content, Detail, TypedRecord};
use raft_ctl_args::Consistency;
use raft_ctl_core::age::Age;
use raft_ctl_core::commands::collections;
use raft_ctl_core::commands::du::{self, usage::Usage};
use raft_ctl_core::commands::reading::Reading;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, unescaped};
use raft_state::kv::{Inspection, KeyRange, MapKind, RangeQuery, Scan};
use serde_json::{Value, json};

use crate::commands::get;
use crate::commands::ttl;

/// How many keys are listed at a time, and how many prefixes.
const PAGE_KEYS: u64 = 50;
const MAX_PREFIXES: u32 = 100;

/// How many keys are summed up by their prefixes.
const MAX_COUNTED_KEYS: u64 = 10_000_000;

/// Prefixes end at these characters, and the page shows one level of them at a time.
const SEPARATORS: &[u8] = b"/:";
const LEVELS: u32 = 1;

/// How many bytes of a value the list of keys shows as its preview.
const PREVIEW_BYTES: usize = 120;

/// A longer value gets no preview, since all of it would have to be fetched for that.
const MAX_PREVIEWED_BYTES: u64 = 16 << 10;

/// How much is shown of a single key's value, and of each *word* of a collection's element: a
/// field, a value, a member or a score.
const VALUE_BYTES: usize = 64 << 10;
const WORD_BYTES: usize = 1 << 10;

/// The parameters of a URL.
pub(super) type Query = BTreeMap<String, String>;

pub(super) struct Request<'a> {
    pub(super) query: Query,
    /// Whether the browser no longer waits for the answer.
    pub(super) is_abandoned: &'a dyn Fn() -> bool,
}

/// A function that answers a request: [`prefixes`], [`list`] or [`one`].
pub(super) type Handler = fn(&Request<'_>, &Context) -> Result<Value, CliError>;

impl Request<'_> {
    /// The key or prefix in a parameter; empty if there is none.
    fn key_parameter(&self, name: &str) -> Result<Vec<u8>, CliError> {
        let text = self.query.get(name).map_or("", String::as_str);
        let Some(key) = unescaped(text) else {
            let error = CliError::usage(format!("the {name} has a \\ that begins no escape"));
            return Err(error.hint(output::ESCAPES_HINT));
        };
        if !key.is_empty() {
            input::check_key(&key).map_err(CliError::usage)?;
        }
        Ok(key)
    }
}

/// Reads with the consistency of the options. If the cluster can't serve that, it reads what a single
/// node has, so that the page is still useful during an outage.
pub(super) fn as_fresh_as_possible(
    handler: Handler,
    request: &Request<'_>,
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
pub(super) fn prefixes(request: &Request<'_>, context: &Context) -> Result<Value, CliError> {
    let prefix = request.key_parameter("prefix")?;
    let scan = Scan { prefix: &prefix, keys_only: true, ..Scan::ALL };
    let mut reading = Reading::new(context, scan, Detail::Nothing);
    reading.needs_lengths = true;
    reading.limit = MAX_COUNTED_KEYS;
    let mut usage = Usage::new(prefix.len(), LEVELS, SEPARATORS, MAX_PREFIXES);
    reading.each_page(|page, _| {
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
        |(prefix, sum)| json!({ "prefix": page_text(prefix), "keys": sum.keys, "bytes": sum.bytes }),
    );
    Ok(json!({
        "prefix": page_text(&prefix),
        "keys": largest.total().keys,
        "bytes": largest.total().bytes,
        "is_complete": reading.cursor.is_none(),
        "prefixes": prefixes.collect::<Vec<_>>(),
        "left_out": largest.left_out,
    }))
}

/// Up to [`PAGE_KEYS`] keys with the parameter `prefix`, beginning at the parameter `from`.
pub(super) fn list(request: &Request<'_>, context: &Context) -> Result<Value, CliError> {
    let prefix = request.key_parameter("prefix")?;
    let from = request.key_parameter("from")?;
    let scan = Scan { prefix: &prefix, from: &from, keys_only: true, ..Scan::ALL };
    let mut reading = Reading::new(context, scan, Detail::Nothing);
    reading.needs_lengths = true;
    reading.limit = PAGE_KEYS;
    let mut records: Vec<TypedRecord> = Vec::new();
    let mut age = None;
    reading.each_page(|page, _| {
        records.extend_from_slice(&page.answer.records);
        age = Age::of(page, context);
        Ok(())
    })?;
    let seen = inspect(&records, context)?;
    let rows = records.iter().zip(&seen.answer.ranges).filter_map(|(record, range)| {
        // The key may have been deleted since the scan.
        let found = range.keys.first()?;
        let preview = match &record.content {
            Content::Collection(collection) => Some(collections::summary(collection)),
            _ => found.value.as_ref().map(|value| beginning(value, PREVIEW_BYTES)),
        };
        let (time_to_live, ..) = ttl::describe(&found.life, seen.log_time);
        Some(json!({
            "key": page_text(&record.key),
            "type": type_name(record.collection()),
            "bytes": du::value_bytes(&record.content),
            "ttl": time_to_live,
            "preview": preview,
        }))
    });
    Ok(json!({
        "keys": rows.collect::<Vec<_>>(),
        "next": reading.cursor.as_deref().map(page_text),
        "stale": age.map(Age::text),
    }))
}

/// A key with its value; null if there is none.
pub(super) fn one(request: &Request<'_>, context: &Context) -> Result<Value, CliError> {
    let key = request.key_parameter("key")?;
    // Unlike a prefix, a key must not be empty.
    input::check_key(&key).map_err(CliError::usage)?;
    let get::Found { value, collection, .. } = get::read_typed(&key, context)?;
    let seen = context.request(|client| client.lifetime(&key))?;
    // The key may have been created or deleted between the two requests.
    let (Some(value), Some(life)) = (value, &seen.answer) else { return Ok(Value::Null) };
    let collection = collection.as_ref();
    let (time_to_live, ..) = ttl::describe(life, seen.log_time);

    // Plain text is shown as it is, and anything else with escapes.
    let bytes = &value.value;
    let plain_text = str::from_utf8(bytes).ok().filter(|_| output::is_harmless(bytes));
    let shown = match plain_text {
        Some(text) => text[..end_of_character(bytes, VALUE_BYTES)].to_owned(),
        None => page_text(&bytes[..bytes.len().min(VALUE_BYTES)]),
    };
    Ok(json!({
        "type": type_name(collection),
        "bytes": collection.map_or(bytes.len() as u64, |collection| collection.bytes),
        "ttl": time_to_live,
        "version": value.version,
        "mod_index": value.mod_index.0,
        "value": shown,
        "is_escaped": plain_text.is_none(),
        "is_cut": bytes.len() > VALUE_BYTES,
        "length": collection.map(|collection| collection.length),
        "elements": collection.map(elements),
        "stale": Age::of(&seen, context).map(Age::text),
    }))
}

/// Reads in one request how long these keys live, and those of their values that get a preview. The
/// answer has a range for each record, in the same order, which holds only that key.
fn inspect(records: &[TypedRecord], context: &Context) -> Result<Seen<Inspected>, CliError> {
    let range_of = |key: &[u8]| Scan { prefix: key, to: &get::end_of(key), ..Scan::ALL }.range();
    let ranges: Vec<KeyRange> = records.iter().map(|record| range_of(&record.key)).collect();
    let queries = records.iter().zip(&ranges).map(|(record, range)| RangeQuery {
        keys_only: du::value_bytes(&record.content) > MAX_PREVIEWED_BYTES,
        ..RangeQuery::new(range.from(), range.to().unwrap_or_default())
    });
    let inspection = Inspection { ranges: queries.collect(), sessions: Vec::new() };
    context.request(|client| client.inspect(&inspection))
}

fn type_name(collection: Option<&Collection>) -> &'static str {
    collection.map_or("string", |collection| collection.kind.name())
}

/// The words of each element.
fn elements(collection: &Collection) -> Vec<Vec<String>> {
    // The first word of a stream's entry only says that it is one.
    let skipped_words = if collection.kind == MapKind::Stream { 1 } else { 0 };
    let mut shown = Vec::new();
    for element in &collection.elements {
        let words = element.iter().skip(skipped_words);
        shown.push(words.map(|word| beginning(word, WORD_BYTES)).collect());
    }
    shown
}

/// About the first `limit` bytes with escapes, and "..." if there are more.
fn beginning(bytes: &[u8], limit: usize) -> String {
    let end = end_of_character(bytes, limit);
    let ellipsis = if end < bytes.len() { "..." } else { "" };
    page_text(&bytes[..end]) + ellipsis
}

/// The first place from `offset` on at which the bytes can be cut without splitting a character of UTF-8.
fn end_of_character(bytes: &[u8], offset: usize) -> usize {
    /// A character has at most so many bytes after its first one. They have the form 10xxxxxx.
    const MAX_CONTINUATION_BYTES: usize = 3;
    let is_continuation = |byte: &&u8| **byte >> 6 == 0b10;

    let Some(rest) = bytes.get(offset..) else { return bytes.len() };
    offset + rest.iter().take(MAX_CONTINUATION_BYTES).take_while(is_continuation).count()
}

/// The page puts no quotation marks around a text, so those within it need no escape.
fn page_text(bytes: &[u8]) -> String {
    output::escaped(bytes).replace("\\\"", "\"")
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn any_key_is_harmless_text_and_comes_back_from_the_page_unchanged() {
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
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..10_000 {
            let key = [(); 5].map(|()| parts[random.random_range(0..parts.len())]).concat();
            assert!(output::is_harmless(page_text(&key).as_bytes()));
            assert_eq!(unescaped(&page_text(&key)).as_ref(), Some(&key));
            // Whatever is typed, it is no reason to panic.
            unescaped(&String::from_utf8_lossy(&key));
        }
        assert_eq!(page_text(b"{\"a\\\xff\xe2\x80\xae"), "{\"a\\\\\\xff\\u{202e}");
        assert_eq!(unescaped("a\\"), None);
    }

    #[test]
    fn a_long_value_is_cut_between_characters() {
        assert_eq!(beginning("a\u{20ac}b".as_bytes(), 2), "a\u{20ac}...");
        assert_eq!(beginning("a\u{20ac}".as_bytes(), 2), "a\u{20ac}");
        assert_eq!(beginning(&[0x80; 9], 1), "\\x80\\x80\\x80\\x80...");
    }
}
