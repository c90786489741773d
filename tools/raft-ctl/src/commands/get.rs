//! `get`: print the values of keys.

use raft_node::client::Value;
use serde::Serialize;

use super::answers;
use crate::age::Age;
use crate::cli::GetArgs;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::input;
use crate::output::{self, Blob, Output, VERSION};

/// How many keys one request asks for at most.
const KEYS_AT_ONCE: usize = 256;

#[derive(Serialize)]
struct GetObject<'a> {
    v: u32,
    key: Blob<'a>,
    value: Option<Blob<'a>>,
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
    let mut exit = Exit::Done;
    let mut rest = &keys[..];
    let mut oldest: Option<Age> = None;
    while !rest.is_empty() {
        let asked = &rest[..rest.len().min(KEYS_AT_ONCE)];
        let seen = context.request(|client| client.get(asked))?;
        let age = Age::of(&seen, context);
        oldest = age.map(|age| age.or_older(oldest));
        for (key, value) in asked.iter().zip(&seen.answer) {
            let value = value.as_ref();
            match out.is_json() {
                true => out.json(&GetObject {
                    v: VERSION,
                    key: Blob(key),
                    value: value.map(|value| Blob(&value.value)),
                    version: value.map(|value| value.version),
                    mod_index: value.map(|value| value.mod_index.0),
                    read_index: seen.read_index.0,
                    age_seconds: age,
                })?,
                false => print(key, value, args, out)?,
            }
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
