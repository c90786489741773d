//! `history` and `get --at`: read earlier values of a key.

use raft_client::{KeyChange, KeyHistory, Value, ValueAt};
use raft_ctl_args::HistoryArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::kv_format;
use raft_ctl_core::commands::scanner::future_entry_error;
use raft_ctl_core::commands::watch::{EMPTY_VALUE_NOTE, EventObject};
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, DIM, JSON_VERSION, Output, styled};
use raft_model::Index;
use serde::Serialize;

/// A change, as `--json` prints it.
#[derive(Serialize)]
struct ChangeJson<'a> {
    #[serde(flatten)]
    event: EventObject<'a>,
    date: Option<String>,
    user: Option<&'a str>,
}

/// The last line of the `--json` output.
#[derive(Serialize)]
struct SummaryJson {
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
    let key = input::parse_key(&args.key)?;
    let response = context.request(|client| client.history(key))?;
    let KeyHistory { known_since, changes, .. } = response.answer;
    warn_if_any_empty(changes.iter().filter_map(|change| change.value.as_ref()));
    for change in &changes {
        print_change(key, change, args, out)?;
    }
    if out.is_json() {
        out.print_json(&SummaryJson {
            v: JSON_VERSION,
            end: true,
            changes: changes.len(),
            known_since: known_since.0,
            read_index: response.read_index.0,
        })?;
    } else {
        out.flush()?;
        if changes.is_empty() {
            output::print_note(&format!("no such key: {}", output::quote(key)));
        }
        if changes.iter().any(|change| change.date.is_none()) {
            output::print_note(
                "note: - marks a date that the leader doesn't have; try `raft-ctl log dump --key`",
            );
        }
        // The log starts at index 1, so history is missing only if `known_since` is higher.
        if known_since > Index(1) {
            output::print_note(&format!("note: the key isn't known before entry {known_since}"));
        }
    }
    Ok(if changes.is_empty() { Exit::NegativeResult } else { Exit::Success })
}

fn print_change(
    key: &[u8],
    change: &KeyChange,
    args: &HistoryArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let value = change.value.as_ref();
    let date = change.date.map(|date| humantime::format_rfc3339_millis(date).to_string());
    let user = change.user.as_deref();
    if out.is_json() {
        let event = EventObject {
            index: change.index.0,
            key: Blob(key),
            kind: if value.is_some() { "put" } else { "deleted" },
            value: value.map(|versioned| Blob(&versioned.value)),
            version: value.map(|versioned| versioned.version),
        };
        return out.print_json(&ChangeJson { event, date, user });
    }
    let columns = format!("{:<8} {:<24}", change.index.0, date.as_deref().unwrap_or("-"));
    let user = user.map(|user| output::escape_bytes(user.as_bytes()) + ": ").unwrap_or_default();
    let description = match value {
        None => "deleted".to_owned(),
        Some(Value { value, version, .. }) => {
            let version = format!("  version {version}");
            let reserved_width = columns.len() + " ".len() + user.len() + version.len();
            let max_width = kv_format::line_width(args.full, out).saturating_sub(reserved_width);
            output::quote_truncated(value, max_width) + &version
        }
    };
    out.print_line(format!("{} {user}{description}", styled(DIM, columns)))
}

/// Reads a key as of log index `index`. Fails if its history doesn't cover that index.
pub(super) fn value_at(
    key: &[u8],
    index: Index,
    context: &Context,
) -> Result<Option<Value>, CliError> {
    let response = context.request(|client| client.get_at(key, index))?;
    match response.answer {
        ValueAt::Known(value) => {
            warn_if_any_empty(value.iter());
            Ok(value)
        }
        ValueAt::KnownSince(since) => {
            let key = output::quote(key);
            let message =
                format!("{key} is no longer known as of entry {index}, only from entry {since} on");
            Err(CliError::new(ErrorCode::ChangesGone, message)
                .hint("`raft-ctl scan --at` or a backup may have the value"))
        }
        // `ValueAt::Future`; the enum is non-exhaustive.
        _ => Err(future_entry_error(index, response.read_index)),
    }
}

/// The history shows a collection as an empty value, so an empty value needs a note.
fn warn_if_any_empty<'a>(mut values: impl Iterator<Item = &'a Value>) {
    if values.any(|versioned| versioned.value.is_empty()) {
        output::print_note(EMPTY_VALUE_NOTE);
    }
}
