//! Reads keys for the page, as `du`, `scan`, `get` and `ttl` do.
//!
//! The page gets and sends keys as text, with the escapes of the commands: `\xff`, `\u{202e}`.

use std::collections::BTreeMap;

use raft_node::client::{Inspected, Seen};
use raft_node::kv::{Inspection, KeyRange, MapKind, RangeQuery, Scan};
use raft_node::redis::typed_scan::{Collection, Content, Detail, TypedRecord};
use serde_json::{Value, json};

use crate::age::Age;
use crate::cli::Consistency;
use crate::commands::du::{self, usage::Usage};
use crate::commands::reading::Reading;
use crate::commands::{collections, get, ttl};
use crate::context::Context;
use crate::error::CliError;
use crate::input;
use crate::output::{self, unescaped};

/// How many keys are listed at a time, and how many prefixes.
const PAGE_KEYS: u64 = 50;
const MAX_PREFIXES: u32 = 100;

/// How many keys are summed up by their prefixes.
const MAX_COUNTED_KEYS: u64 = 10_000_000;

/// The list shows the first bytes of a value, and leaves a long one on the node.
const PREVIEW_BYTES: usize = 120;
const MAX_PREVIEWED_BYTES: u64 = 16 << 10;

/// How much is shown of a value, and of each word of a collection.
const VALUE_BYTES: usize = 64 << 10;
const WORD_BYTES: usize = 1 << 10;

/// The parameters of a URL.
pub(super) type Query = BTreeMap<String, String>;

pub(super) struct Request<'a> {
    pub(super) query: Query,
    /// Whether the browser no longer waits for the answer.
    pub(super) is_abandoned: &'a dyn Fn() -> bool,
}

pub(super) type Read = fn(&Request<'_>, &Context) -> Result<Value, CliError>;

impl Request<'_> {
    /// The key or prefix in a parameter; empty if there is none.
    fn bytes(&self, name: &str) -> Result<Vec<u8>, CliError> {
        let bytes =
            unescaped(self.query.get(name).map_or("", String::as_str)).ok_or_else(|| {
                CliError::usage(format!("the {name} has a \\ that begins no escape"))
                    .hint(output::ESCAPES_HINT)
            })?;
        if !bytes.is_empty() {
            input::check_key(&bytes).map_err(CliError::usage)?;
        }
        Ok(bytes)
    }
}

/// Reads as the options say. Without a majority, it reads what a single node has.
pub(super) fn as_fresh_as_possible(
    read: Read,
    request: &Request<'_>,
    mut context: Context,
    has_quorum: bool,
) -> Result<Value, CliError> {
    if has_quorum {
        match read(request, &context) {
            Err(error) if error.code().retry_safe() => {}
            result => return result,
        }
    }
    context.global.consistency = Some(Consistency::Stale);
    read(request, &context)
}

/// The largest prefixes below a prefix.
pub(super) fn prefixes(request: &Request<'_>, context: &Context) -> Result<Value, CliError> {
    let prefix = request.bytes("prefix")?;
    let scan = Scan { prefix: &prefix, keys_only: true, ..Scan::ALL };
    let mut reading = Reading::new(context, scan, Detail::Nothing);
    (reading.needs_lengths, reading.limit) = (true, MAX_COUNTED_KEYS);
    let mut usage = Usage::new(prefix.len(), 1, b"/:", MAX_PREFIXES);
    reading.each_page(|page, _| {
        for record in &page.answer.records {
            usage.add(&record.key, du::value_bytes(&record.content));
        }
        match (request.is_abandoned)() {
            true => Err(CliError::usage("the browser has left")),
            false => Ok(()),
        }
    })?;
    let largest = usage.finish();
    let prefixes = largest.prefixes.iter().map(
        |(prefix, sum)| json!({ "prefix": escaped(prefix), "keys": sum.keys, "bytes": sum.bytes }),
    );
    Ok(json!({
        "prefix": escaped(&prefix),
        "keys": largest.total().keys,
        "bytes": largest.total().bytes,
        "is_complete": reading.cursor.is_none(),
        "prefixes": prefixes.collect::<Vec<_>>(),
        "left_out": largest.left_out,
    }))
}

/// A page of the keys with a prefix.
pub(super) fn list(request: &Request<'_>, context: &Context) -> Result<Value, CliError> {
    let (prefix, from) = (request.bytes("prefix")?, request.bytes("from")?);
    let scan = Scan { prefix: &prefix, from: &from, keys_only: true, ..Scan::ALL };
    let mut reading = Reading::new(context, scan, Detail::Nothing);
    (reading.needs_lengths, reading.limit) = (true, PAGE_KEYS);
    let (mut records, mut age) = (Vec::<TypedRecord>::new(), None);
    reading.each_page(|page, _| {
        records.extend_from_slice(&page.answer.records);
        age = Age::of(page, context);
        Ok(())
    })?;
    let is_short = |record: &TypedRecord| du::value_bytes(&record.content) <= MAX_PREVIEWED_BYTES;
    let seen = inspect(records.iter().map(|it| (&it.key[..], is_short(it))), context)?;
    // A key may have been deleted since the scan.
    let rows = records.iter().zip(&seen.answer.ranges).filter_map(|(record, range)| {
        let found = range.keys.first()?;
        let preview = match &record.content {
            Content::Collection(collection) => Some(collections::summary(collection)),
            _ => found.value.as_ref().map(|value| beginning(value, PREVIEW_BYTES)),
        };
        Some(json!({
            "key": escaped(&record.key),
            "type": type_name(record.collection()),
            "bytes": du::value_bytes(&record.content),
            "ttl": ttl::describe(&found.life, seen.log_time).0,
            "preview": preview,
        }))
    });
    Ok(json!({
        "keys": rows.collect::<Vec<_>>(),
        "next": reading.cursor.as_deref().map(escaped),
        "stale": age.map(Age::text),
    }))
}

/// A key with its value; null if there is none.
pub(super) fn one(request: &Request<'_>, context: &Context) -> Result<Value, CliError> {
    let key = request.bytes("key")?;
    input::check_key(&key).map_err(CliError::usage)?;
    let (value, collection, _) = get::read_typed(&key, context)?;
    let seen = context.request(|client| client.lifetime(&key))?;
    let Some((value, life)) = value.zip(seen.answer.as_ref()) else { return Ok(Value::Null) };
    let (bytes, collection) = (&value.value, collection.as_ref());
    let text = str::from_utf8(bytes).ok().filter(|_| output::is_harmless(bytes));
    let shown = match text {
        Some(text) => {
            text.char_indices().take_while(|it| it.0 < VALUE_BYTES).map(|it| it.1).collect()
        }
        None => escaped(&bytes[..bytes.len().min(VALUE_BYTES)]),
    };
    Ok(json!({
        "type": type_name(collection),
        "bytes": collection.map_or(bytes.len() as u64, |it| it.bytes),
        "ttl": ttl::describe(life, seen.log_time).0,
        "version": value.version,
        "mod_index": value.mod_index.0,
        "value": shown,
        "is_escaped": text.is_none(),
        "is_cut": bytes.len() > VALUE_BYTES,
        "length": collection.map(|it| it.length),
        "elements": collection.map(elements),
        "stale": Age::of(&seen, context).map(Age::text),
    }))
}

/// Reads how long these keys live, and the values of those that are marked, in one request.
fn inspect<'a>(
    keys: impl Iterator<Item = (&'a [u8], bool)>,
    context: &Context,
) -> Result<Seen<Inspected>, CliError> {
    let range = |key| Scan { prefix: key, to: &get::end_of(key), ..Scan::ALL }.range();
    let ranges: Vec<(KeyRange, bool)> = keys.map(|(key, marked)| (range(key), marked)).collect();
    let ranges = ranges.iter().map(|(range, with_value)| RangeQuery {
        keys_only: !with_value,
        ..RangeQuery::new(range.from(), range.to().unwrap_or_default())
    });
    let inspection = Inspection { ranges: ranges.collect(), sessions: Vec::new() };
    context.request(|client| client.inspect(&inspection))
}

fn type_name(collection: Option<&Collection>) -> &'static str {
    collection.map_or("string", |collection| collection.kind.name())
}

/// The words of each element. The first word of a stream's entry only says that it is one.
fn elements(collection: &Collection) -> Vec<Vec<String>> {
    let skipped = usize::from(collection.kind == MapKind::Stream);
    let elements = collection.elements.iter().map(|element| element.iter().skip(skipped));
    elements.map(|words| words.map(|word| beginning(word, WORD_BYTES)).collect()).collect()
}

fn beginning(bytes: &[u8], most: usize) -> String {
    // A character of UTF-8 stays whole.
    let begins_character = |at: &usize| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (most..most + 3).find(begins_character).unwrap_or(most + 3);
    if bytes.len() > end { escaped(&bytes[..end]) + "..." } else { escaped(bytes) }
}

/// Like [`output::quoted`], without quotation marks, which thus need no escape.
fn escaped(bytes: &[u8]) -> String {
    let quoted = output::quoted(bytes);
    quoted[1..quoted.len() - 1].replace("\\\"", "\"")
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
            assert!(output::is_harmless(escaped(&key).as_bytes()));
            assert_eq!(unescaped(&escaped(&key)).as_ref(), Some(&key));
            // Whatever is typed, it is no reason to panic.
            unescaped(&String::from_utf8_lossy(&key));
        }
        assert_eq!(escaped(b"{\"a\\\xff\xe2\x80\xae"), "{\"a\\\\\\xff\\u{202e}");
        assert_eq!(unescaped("a\\"), None);
    }

    #[test]
    fn a_long_value_is_cut_between_characters() {
        assert_eq!(beginning("a\u{20ac}b".as_bytes(), 2), "a\u{20ac}...");
        assert_eq!(beginning("a\u{20ac}".as_bytes(), 2), "a\u{20ac}");
        assert_eq!(beginning(&[0x80; 9], 1), "\\x80\\x80\\x80\\x80...");
    }
}
