//! `get`: print the values of keys.

use raft_node::client::Value;
use raft_node::kv::{MAX_KEY_BYTES, Scan};
use raft_node::model::Index;
use raft_node::redis::typed_scan::{Collection, Content, Detail, TypedRecord};
use serde::Serialize;

use super::answers;
use super::collections::{self, CollectionObject};
use super::history;
use super::reading::Reading;
use crate::age::Age;
use crate::cli::GetArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::input;
use crate::output::{self, Blob, Output, VERSION};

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
            let (value, collection, read_index) = match is_empty {
                true => read_typed(key, context)?,
                false => (value.clone(), None, seen.read_index),
            };
            show(key, (value.as_ref(), collection.as_ref()), (read_index, age), args, out)?;
            if value.is_none() {
                exit = Exit::Negative;
            }
        }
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
    for (key, value) in keys.iter().zip(&values) {
        show(key, (value.as_ref(), None), (index, None), args, out)?;
    }
    Ok(if values.contains(&None) { Exit::Negative } else { Exit::Done })
}

/// Prints what was read of a key, as JSON or as text.
fn show(
    key: &[u8],
    (value, collection): (Option<&Value>, Option<&Collection>),
    (read_index, age_seconds): (Index, Option<Age>),
    args: &GetArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    match collection {
        _ if out.is_json() => out.json(&GetObject {
            v: VERSION,
            key: Blob(key),
            value: value.filter(|_| collection.is_none()).map(|value| Blob(&value.value)),
            collection: collection.map(|it| CollectionObject::new(it, true)),
            version: value.map(|value| value.version),
            mod_index: value.map(|value| value.mod_index.0),
            read_index: read_index.0,
            age_seconds,
        }),
        Some(collection) => print_collection(key, collection, args, out),
        None => print(key, value, args, out),
    }
}

/// Reads a key again, with its type.
pub(super) fn read_typed(
    key: &[u8],
    context: &Context,
) -> Result<(Option<Value>, Option<Collection>, Index), CliError> {
    let to = &end_of(key);
    let mut found = (None, None, Index::ZERO);
    let scan = Scan { prefix: key, to, ..Scan::ALL };
    Reading::new(context, scan, Detail::First).each_page(|page, _| {
        found.2 = page.read_index;
        if let Some(TypedRecord { version, mod_index, content, .. }) =
            page.answer.records.first().cloned()
        {
            let value =
                if let Content::Value(value) = &content { value.to_vec() } else { Vec::new() };
            found.0 = Some(Value { value, version, mod_index });
            if let Content::Collection(collection) = content {
                found.1 = Some(collection);
            }
        }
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
    let (key, summary) = (output::quoted(key), collections::summary(collection));
    if args.raw {
        return Err(CliError::usage(format!("--raw writes a string, but {key} is {summary}"))
            .hint("leave out --raw, or use `raft-ctl export`"));
    }
    if args.keys.len() > 1 {
        return out.line(format!("{key} = {summary}"));
    }
    out.line(summary)?;
    let room = answers::room(args.full, out);
    let most = if room == usize::MAX { usize::MAX } else { SHOWN_ELEMENTS };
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
        let room = room.saturating_sub(output::columns(&key) + 3);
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
