//! `get`: print the values of keys.

use raft_client::Value;
use raft_commands::redis::typed_scan::{Collection, Content, Detail, TypedRecord};
use raft_ctl_args::GetArgs;
use raft_ctl_core::age::Age;
use raft_ctl_core::commands::answers;
use raft_ctl_core::commands::collections::{self, CollectionObject};
use raft_ctl_core::commands::reading::Reading;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, Output, VERSION};
use raft_model::Index;
use raft_state::kv::{MAX_KEY_BYTES, Scan};
use serde::Serialize;

use super::history;

/// How many keys one request asks for at most.
const KEYS_AT_ONCE: usize = 256;

/// How many elements of a collection a terminal gets without --full.
const SHOWN_ELEMENTS: usize = 20;

#[derive(Serialize)]
struct GetObject<'a> {
    v: u32,
    key: Blob<'a>,
    value: Option<Blob<'a>>,
    #[serde(flatten)]
    collection: Option<CollectionObject<'a>>,
    version: Option<u64>,
    mod_index: Option<u64>,
    read_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    age_seconds: Option<Age>,
}

/// What a read has found under a key.
pub(super) struct Found {
    /// `None` if the key doesn't exist. For a collection, this has only the versions, and an empty value.
    pub(super) value: Option<Value>,
    pub(super) collection: Option<Collection>,
    read_index: Index,
}

pub(crate) fn run(args: &GetArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let keys = input::keys(&args.keys)?;
    if args.raw && keys.len() > 1 {
        return Err(CliError::usage("--raw writes the value of one key, not of several"));
    }
    if let Some(index) = args.at {
        return run_at(&keys, Index(index), args, context, out);
    }
    let mut exit = Exit::Done;
    let mut rest = &keys[..];
    let mut oldest: Option<Age> = None;
    while !rest.is_empty() {
        let asked = &rest[..rest.len().min(KEYS_AT_ONCE)];
        let seen = context.request(|client| client.get(asked))?;
        let age = Age::of(&seen, context);
        oldest = age.map(|age| age.or_older(oldest));
        for (key, value) in asked.iter().zip(&seen.answer) {
            // To a plain read, a collection is an empty value.
            let is_empty = value.as_ref().is_some_and(|value| value.value.is_empty());
            let found = match is_empty {
                true => read_typed(key, context)?,
                false => {
                    Found { value: value.clone(), collection: None, read_index: seen.read_index }
                }
            };
            show(key, &found, age, args, out)?;
            if found.value.is_none() {
                exit = Exit::Negative;
            }
        }
        // If the values are large, a node answers only for the first keys.
        rest = &rest[seen.answer.len()..];
    }
    if let Some(age) = oldest.filter(|_| !out.is_json()) {
        out.flush()?;
        age.print();
    }
    Ok(exit)
}

/// Prints the keys as they were after an entry, or nothing if one of them isn't known.
fn run_at(
    keys: &[&[u8]],
    index: Index,
    args: &GetArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let values = keys.iter().map(|key| history::value_at(key, index, context));
    let values = values.collect::<Result<Vec<_>, _>>()?;
    let exit = if values.contains(&None) { Exit::Negative } else { Exit::Done };
    for (key, value) in keys.iter().zip(values) {
        show(key, &Found { value, collection: None, read_index: index }, None, args, out)?;
    }
    Ok(exit)
}

/// Prints what was read of a key, as JSON or as text.
fn show(
    key: &[u8],
    found: &Found,
    age: Option<Age>,
    args: &GetArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let value = found.value.as_ref();
    if out.is_json() {
        let string = if found.collection.is_some() { None } else { value };
        return out.json(&GetObject {
            v: VERSION,
            key: Blob(key),
            value: string.map(|string| Blob(&string.value)),
            collection: found.collection.as_ref().map(CollectionObject::with_elements),
            version: value.map(|value| value.version),
            mod_index: value.map(|value| value.mod_index.0),
            read_index: found.read_index.0,
            age_seconds: age,
        });
    }
    match &found.collection {
        Some(collection) => print_collection(key, collection, args, out),
        None => print(key, value, args, out),
    }
}

/// Reads a key with its type. Of a collection, it reads only the first elements.
pub(super) fn read_typed(key: &[u8], context: &Context) -> Result<Found, CliError> {
    let mut found = Found { value: None, collection: None, read_index: Index::ZERO };
    let end = end_of(key);
    let scan = Scan { prefix: key, to: &end, ..Scan::ALL };
    Reading::new(context, scan, Detail::First).each_page(|page, _keys_read| {
        found.read_index = page.read_index;
        let Some(record) = page.answer.records.first() else { return Ok(()) };
        let TypedRecord { version, mod_index, content, .. } = record.clone();
        let mut value = Vec::new();
        match content {
            Content::Value(string) => value = string.to_vec(),
            Content::Collection(collection) => found.collection = Some(collection),
            Content::Length(_) => {}
        }
        found.value = Some(Value { value, version, mod_index });
        Ok(())
    })?;
    Ok(found)
}

/// The end of a scan for this key alone, with the key as its prefix.
pub(super) fn end_of(key: &[u8]) -> Vec<u8> {
    // The prefix alone ends the range if no key is longer.
    if key.len() < MAX_KEY_BYTES as usize { [key, &[0]].concat() } else { Vec::new() }
}

fn print_collection(
    key: &[u8],
    collection: &Collection,
    args: &GetArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let key = output::quoted(key);
    let summary = collections::summary(collection);
    if args.raw {
        return Err(CliError::usage(format!("--raw writes a string, but {key} is {summary}"))
            .hint("leave out --raw, or use `raft-ctl export`"));
    }
    if args.keys.len() > 1 {
        return out.line(format!("{key} = {summary}"));
    }
    out.line(summary)?;
    let room = answers::room(args.full, out);
    let is_unlimited = room == usize::MAX;
    let most = if is_unlimited { usize::MAX } else { SHOWN_ELEMENTS };
    let shown = &collection.elements[..collection.elements.len().min(most)];
    for element in shown {
        out.line(collections::element(collection.kind, element, room))?;
    }
    match collection.length.saturating_sub(shown.len() as u64) {
        0 => Ok(()),
        more => out.line(format!("... {} more; `raft-ctl export` prints all", output::count(more))),
    }
}

fn print(
    key: &[u8],
    value: Option<&Value>,
    args: &GetArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let Some(value) = value else {
        out.flush()?;
        output::note(&format!("no such key: {}", output::quoted(key)));
        return Ok(());
    };
    let room = answers::room(args.full, out);
    if args.keys.len() > 1 {
        let key = output::quoted(key);
        let room = room.saturating_sub(output::columns(&key) + " = ".len());
        return out.line(format!("{key} = {}", output::quoted_within(&value.value, room)));
    }
    if args.raw {
        return out.raw(&value.value);
    }
    // Bytes that could control a terminal are never sent to one.
    if out.is_terminal() && !output::is_harmless(&value.value) {
        return out.line(output::quoted_within(&value.value, room));
    }
    out.raw(&value.value)?;
    out.raw(b"\n")
}
