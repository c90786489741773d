//! `history`, and the read of `get --at`: the earlier values of a key.

use raft_client::{History, KeyChange, Value, ValueAt};
use raft_ctl_args::HistoryArgs;
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::answers;
use raft_ctl_core::commands::watch::{EMPTY_VALUE, EventObject};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, DIM, Output, VERSION, styled};
use raft_model::Index;
use serde::Serialize;

/// The last line of `--json`.
#[derive(Serialize)]
struct EndObject {
    v: u32,
    end: bool,
    changes: usize,
    known_since: u64,
    read_index: u64,
}

pub(crate) fn run(
    args: &HistoryArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let key = input::key(&args.key)?;
    let seen = context.request(|client| client.history(key))?;
    let History { known_since, changes, .. } = seen.answer;
    note_if_empty(changes.iter().filter_map(|change| change.value.as_ref()));
    for change in &changes {
        print(key, change, args, out)?;
    }
    if out.is_json() {
        out.json(&EndObject {
            v: VERSION,
            end: true,
            changes: changes.len(),
            known_since: known_since.0,
            read_index: seen.read_index.0,
        })?;
    } else {
        out.flush()?;
        if changes.is_empty() {
            output::note(&format!("no such key: {}", output::quoted(key)));
        }
        // The log begins with entry 1, so only a later one means that changes are unknown.
        if known_since > Index(1) {
            output::note(&format!("note: the key isn't known before entry {known_since}"));
        }
    }
    Ok(if changes.is_empty() { Exit::Negative } else { Exit::Done })
}

fn print(
    key: &[u8],
    change: &KeyChange,
    args: &HistoryArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let value = change.value.as_ref();
    if out.is_json() {
        return out.json(&EventObject {
            index: change.index.0,
            key: Blob(key),
            kind: if value.is_some() { "put" } else { "deleted" },
            value: value.map(|written| Blob(&written.value)),
            version: value.map(|written| written.version),
        });
    }
    let index = format!("{:<8}", change.index.0);
    let what = match value {
        None => "deleted".to_owned(),
        Some(Value { value, version, .. }) => {
            let version = format!("  version {version}");
            let other_columns = index.len() + " ".len() + version.len();
            let room = answers::room(args.full, out).saturating_sub(other_columns);
            output::quoted_within(value, room) + &version
        }
    };
    out.line(format!("{} {what}", styled(DIM, index)))
}

/// Reads a key as it was after an entry. It is an error if that isn't known.
pub(super) fn value_at(
    key: &[u8],
    index: Index,
    context: &Context,
) -> Result<Option<Value>, CliError> {
    let seen = context.request(|client| client.get_at(key, index))?;
    match seen.answer {
        ValueAt::Known(value) => {
            note_if_empty(value.iter());
            Ok(value)
        }
        ValueAt::KnownSince(since) => {
            let key = output::quoted(key);
            let text =
                format!("{key} is no longer known as of entry {index}, only from entry {since} on");
            Err(CliError::new(Code::ChangesGone, text)
                .hint("a backup may have the value; a larger RecentBytes keeps more changes"))
        }
        // `ValueAt::Future`; the enum is non-exhaustive.
        _ => {
            let last = seen.read_index;
            let text = format!("entry {index} isn't there yet: the log ends with entry {last}");
            Err(CliError::new(Code::NotFound, text))
        }
    }
}

/// The history shows a collection as an empty value, so an empty value needs a note.
fn note_if_empty<'a>(mut values: impl Iterator<Item = &'a Value>) {
    if values.any(|written| written.value.is_empty()) {
        output::note(EMPTY_VALUE);
    }
}
