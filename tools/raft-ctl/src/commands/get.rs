//! `get`: print the values of keys.

use raft_client::Value;
use raft_commands::redis::typed_scan::{CollectionChunk, RecordContent, ScanDetail, TypedRecord};
use raft_ctl_args::GetArgs;
use raft_ctl_core::commands::collections::{self, CollectionObject};
use raft_ctl_core::commands::kv_format;
use raft_ctl_core::commands::scanner::KeyScanner;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, JSON_VERSION, Output};
use raft_ctl_core::staleness::{Staleness, measured_read};
use raft_model::Index;
use raft_state::kv::{MAX_KEY_BYTES, Scan};
use serde::Serialize;

use super::history;

const MAX_KEYS_PER_REQUEST: usize = 256;

/// How many elements of a collection are printed to a terminal without --full.
const MAX_DISPLAYED_ELEMENTS: usize = 20;

#[derive(Serialize)]
struct GetJson<'a> {
    v: u32,
    key: Blob<'a>,
    value: Option<Blob<'a>>,
    #[serde(flatten)]
    collection: Option<CollectionObject<'a>>,
    version: Option<u64>,
    mod_index: Option<u64>,
    read_index: u64,
    #[serde(flatten)]
    staleness: Option<Staleness>,
}

/// The result of reading one key.
pub(super) struct KeyLookup {
    /// `None` if the key doesn't exist. For a collection, only the version and modification index
    /// are set, and the value is empty.
    pub(super) value: Option<Value>,
    pub(super) collection: Option<CollectionChunk>,
    read_index: Index,
    pub(super) staleness: Option<Staleness>,
}

pub(crate) fn run(args: &GetArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let keys = input::parse_keys(&args.keys)?;
    if args.raw && keys.len() > 1 {
        return Err(CliError::usage("--raw writes the value of one key, not of several"));
    }
    if let Some(index) = args.at {
        return run_at_index(&keys, Index(index), args, context, out);
    }
    let mut exit = Exit::Success;
    let mut remaining_keys = &keys[..];
    let mut max_staleness: Option<Staleness> = None;
    while !remaining_keys.is_empty() {
        let batch = &remaining_keys[..remaining_keys.len().min(MAX_KEYS_PER_REQUEST)];
        let (response, staleness) =
            context.request(|client| measured_read(client, |client| client.get_first(batch)))?;
        for (key, value) in batch.iter().zip(&response.answer) {
            // A plain read returns a Redis collection as an empty value, so read such a key again
            // with its type.
            let is_empty = value.as_ref().is_some_and(|value| value.value.is_empty());
            let lookup = if is_empty {
                read_typed(key, context)?
            } else {
                KeyLookup {
                    value: value.clone(),
                    collection: None,
                    read_index: response.read_index,
                    staleness,
                }
            };
            max_staleness = lookup.staleness.map(|staleness| staleness.max_with(max_staleness));
            print_lookup(key, &lookup, args, out)?;
            if lookup.value.is_none() {
                exit = Exit::NegativeResult;
            }
        }
        // If the values are large, the response covers only the first keys.
        remaining_keys = &remaining_keys[response.answer.len()..];
    }
    if let Some(staleness) = max_staleness.filter(|_| !out.is_json()) {
        out.flush()?;
        staleness.print();
    }
    Ok(exit)
}

/// Prints the keys as of log index `index`. Prints nothing if the history of any of them is
/// unavailable.
fn run_at_index(
    keys: &[&[u8]],
    index: Index,
    args: &GetArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let values = keys.iter().map(|key| history::value_at(key, index, context));
    let values = values.collect::<Result<Vec<_>, _>>()?;
    let exit = if values.contains(&None) { Exit::NegativeResult } else { Exit::Success };
    for (key, value) in keys.iter().zip(values) {
        let lookup = KeyLookup { value, collection: None, read_index: index, staleness: None };
        print_lookup(key, &lookup, args, out)?;
    }
    Ok(exit)
}

/// Prints the result for one key, as JSON or as text.
fn print_lookup(
    key: &[u8],
    lookup: &KeyLookup,
    args: &GetArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let value = lookup.value.as_ref();
    if out.is_json() {
        let string = if lookup.collection.is_some() { None } else { value };
        return out.print_json(&GetJson {
            v: JSON_VERSION,
            key: Blob(key),
            value: string.map(|string| Blob(&string.value)),
            collection: lookup.collection.as_ref().map(CollectionObject::with_elements),
            version: value.map(|value| value.version),
            mod_index: value.map(|value| value.mod_index.0),
            read_index: lookup.read_index.0,
            staleness: lookup.staleness,
        });
    }
    match &lookup.collection {
        Some(collection) => print_collection(key, collection, args, out),
        None => print_value(key, value, args, out),
    }
}

/// Reads a key along with its type. For a collection, only the first elements are read.
pub(super) fn read_typed(key: &[u8], context: &Context) -> Result<KeyLookup, CliError> {
    let mut lookup =
        KeyLookup { value: None, collection: None, read_index: Index::ZERO, staleness: None };
    let end = single_key_scan_end(key);
    let scan = Scan { prefix: key, to: &end, ..Scan::ALL };
    let mut scanner = KeyScanner::new(context, scan, ScanDetail::Preview);
    scanner.for_each_page(|page, _keys_read| {
        lookup.read_index = page.read_index;
        let Some(record) = page.answer.records.first() else { return Ok(()) };
        let TypedRecord { version, mod_index, content, .. } = record.clone();
        let mut value = Vec::new();
        match content {
            RecordContent::Value(string) => value = string.to_vec(),
            RecordContent::CollectionChunk(collection) => lookup.collection = Some(collection),
            RecordContent::Length(_) => {}
        }
        lookup.value = Some(Value { value, version, mod_index });
        Ok(())
    })?;
    Ok(KeyLookup { staleness: scanner.staleness, ..lookup })
}

/// The end bound that restricts a scan with `key` as its prefix to that key alone.
pub(super) fn single_key_scan_end(key: &[u8]) -> Vec<u8> {
    // A key of maximum length needs no end bound, since no other key has it as a prefix.
    if key.len() < MAX_KEY_BYTES as usize { [key, &[0]].concat() } else { Vec::new() }
}

fn print_collection(
    key: &[u8],
    collection: &CollectionChunk,
    args: &GetArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let key = output::quote(key);
    let summary = collections::format_summary(collection);
    if args.raw {
        return Err(CliError::usage(format!("--raw writes a string, but {key} is {summary}"))
            .hint("leave out --raw, or use `raft-ctl export`"));
    }
    if args.keys.len() > 1 {
        return out.print_line(format!("{key} = {summary}"));
    }
    out.print_line(summary)?;
    let max_width = kv_format::line_width(args.full, out);
    let is_unlimited = max_width == usize::MAX;
    let max_elements = if is_unlimited { usize::MAX } else { MAX_DISPLAYED_ELEMENTS };
    let displayed = &collection.elements[..collection.elements.len().min(max_elements)];
    for element in displayed {
        out.print_line(collections::format_element(collection.kind, element, max_width))?;
    }
    match collection.length.saturating_sub(displayed.len() as u64) {
        0 => Ok(()),
        omitted_count => out.print_line(format!(
            "... {} more; `raft-ctl export` prints all",
            output::format_count(omitted_count)
        )),
    }
}

fn print_value(
    key: &[u8],
    value: Option<&Value>,
    args: &GetArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let Some(value) = value else {
        out.flush()?;
        output::print_note(&format!("no such key: {}", output::quote(key)));
        return Ok(());
    };
    let max_width = kv_format::line_width(args.full, out);
    if args.keys.len() > 1 {
        let key = output::quote(key);
        let max_width = max_width.saturating_sub(output::display_width(&key) + " = ".len());
        return out
            .print_line(format!("{key} = {}", output::quote_truncated(&value.value, max_width)));
    }
    if args.raw {
        return out.write_raw(&value.value);
    }
    // Bytes that could control a terminal are never sent to one.
    if out.is_terminal() && !output::is_terminal_safe(&value.value) {
        return out.print_line(output::quote_truncated(&value.value, max_width));
    }
    out.write_raw(&value.value)?;
    out.write_raw(b"\n")
}
