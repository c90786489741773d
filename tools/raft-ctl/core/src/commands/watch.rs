//! `watch`: prints every change in a key range, or runs a command for each.

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_client::{Client, KeyEvent, KeyEventKind, Options, Watch, WatchError};
use raft_ctl_args::WatchArgs;
use raft_model::Index;
use raft_state::kv::KeyRange;
use raft_wire::Consistency;
use serde::Serialize;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};

use super::child::{self, exit_from_status};
use super::kv_format;
use crate::codes::ErrorCode;
use crate::context::Context;
use crate::diagnose;
use crate::error::CliError;
use crate::exit::Exit;
use crate::input;
use crate::output::{self, Blob, DIM, Output, styled};

/// How often to check for signals.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The longest key or value that is passed in an environment variable: Linux accepts at most 128
/// KiB.
const MAX_ENV_VAR_BYTES: usize = 64 << 10;

/// Explains empty values, since events don't include the type of a key.
pub const EMPTY_VALUE_NOTE: &str = "note: a change of a hash, list, set, sorted set or stream \
                                    shows as an empty value; `raft-ctl get KEY` shows what the \
                                    key holds";

/// A change, as `--json` prints it.
#[derive(Serialize)]
pub struct EventObject<'a> {
    pub index: u64,
    pub key: Blob<'a>,
    #[serde(rename = "type")]
    pub kind: &'static str,
    pub value: Option<Blob<'a>>,
    pub version: Option<u64>,
}

#[derive(Serialize)]
struct WatchedEvent<'a> {
    #[serde(flatten)]
    event: EventObject<'a>,
    /// Whether its entry has no further change in the range.
    last: bool,
}

pub fn run(args: &WatchArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    // Install the handlers first, so that no signal triggers its default action.
    crate::signals::ignore_user_signals()?;
    let should_stop = Arc::new(AtomicBool::new(false));
    let is_connecting = Arc::new(AtomicBool::new(true));
    for signal in [SIGINT, SIGTERM] {
        // While the watch is still connecting, there is nothing to finish, so exit immediately.
        signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&is_connecting))
            .and_then(|_| signal_hook::flag::register(signal, Arc::clone(&should_stop)))
            .map_err(|error| CliError::local_io("can't install signal handlers", error))?;
    }
    let setup = context.client_setup();
    let watch = Watch::open_with(setup, key_range(args)?, args.since.map(Index));
    is_connecting.store(false, Ordering::Relaxed);
    let mut watch = watch.map_err(|cause| watch_error(cause, None, context))?;
    // Check whether `--since` is beyond the end of the node's log.
    if let Some(last_index) = watch.ahead_of() {
        let prints_json = args.command.is_empty() && out.is_json();
        warn_if_ahead_of_log(
            watch.next_index(),
            last_index,
            context,
            prints_json.then_some(&mut *out),
        )?;
    }
    let mut note_printed = false;
    while !should_stop.load(Ordering::Relaxed) {
        let next_index = watch.next_index();
        let batch = watch
            .next(POLL_INTERVAL)
            .map_err(|cause| watch_error(cause, Some(next_index), context))?;
        let events = batch.as_ref().map_or(&[][..], |batch| &batch.events);
        // Print the note once, for the first put with an empty value.
        if events.iter().any(|event| matches!(event_fields(event), (_, Some((_, [])))))
            && !std::mem::replace(&mut note_printed, true)
        {
            output::print_note(EMPTY_VALUE_NOTE);
        }
        let command = args.command.split_first().filter(|_| !context.global.dry_run);
        let is_grouped = command.is_none() || args.per_transaction;
        for events in events.chunk_by(|event, next| is_grouped && event.index == next.index) {
            let Some((program, arguments)) = command else {
                print_events(events, args.full, out)?;
                continue;
            };
            let status = run_command(events, args.per_transaction, program, arguments)?;
            if should_stop.load(Ordering::Relaxed) {
                return Ok(Exit::Success);
            }
            if !status.success() {
                let program = output::quote(program.as_bytes());
                let index = events[0].index;
                output::print_note(&format!(
                    "{program} failed on a change from entry {index}: {status}"
                ));
                return Ok(exit_from_status(status));
            }
        }
        // Do this even if there were no changes, to detect that the reader has closed the output.
        out.sleep(Duration::from_millis(1))?;
    }
    Ok(Exit::Success)
}

/// Prints a note if the log hasn't reached `since` yet, because earlier changes won't be printed.
/// `last_index` is that of the watched node, which may merely be lagging. If `json_out` is given,
/// the note is also written to it as JSON.
fn warn_if_ahead_of_log(
    since: Index,
    last_index: Index,
    context: &Context,
    json_out: Option<&mut Output>,
) -> Result<(), CliError> {
    let options = Options {
        consistency: Consistency::Linearizable,
        fixed: false,
        ..context.client_options()
    };
    // Any key will do: only the read index matters.
    let response = Client::from_setup(options.with_auth(&context.auth)).get(&[b"any"]);
    let last_index = response.map_or(last_index, |response| response.read_index);
    if since <= last_index.next() {
        return Ok(());
    }
    output::print_note(&format!(
        "entry {since} isn't there yet: the log ends with entry {last_index}, and changes before \
         {since} aren't printed. If the cluster was restored from a backup, read the state again, \
         and watch from its read_index"
    ));
    json_out.map_or(Ok(()), |out| {
        out.print_json(&json!({
            "index": last_index.0, "key": null, "type": "waiting", "value": null, "version": null,
            "since": since.0,
        }))
    })
}

fn key_range(args: &WatchArgs) -> Result<KeyRange, CliError> {
    let bound = |key: &Option<OsString>| match key {
        Some(key) => input::parse_key(key).map(<[u8]>::to_vec),
        None => Ok(Vec::new()),
    };
    Ok(match (&args.key, &args.prefix) {
        (Some(key), _) => KeyRange::key(input::parse_key(key)?),
        (None, Some(prefix)) if !prefix.is_empty() => {
            let prefix = input::parse_key(prefix)?;
            input::warn_if_pattern(prefix);
            KeyRange::prefix(prefix)
        }
        _ => KeyRange::between(&bound(&args.from)?, &bound(&args.to)?),
    })
}

/// Returns the event type and, for a put, the version and value.
fn event_fields(event: &KeyEvent) -> (&'static str, Option<(u64, &[u8])>) {
    match &event.kind {
        KeyEventKind::Put { version, value } => ("put", Some((*version, value))),
        KeyEventKind::Deleted => ("deleted", None),
        KeyEventKind::Expired => ("expired", None),
    }
}

/// Converts all changes of one entry.
fn to_json_objects(events: &[KeyEvent]) -> impl Iterator<Item = WatchedEvent<'_>> {
    events.iter().enumerate().map(move |(position, event)| {
        let (kind, put) = event_fields(event);
        let event = EventObject {
            index: event.index.0,
            key: Blob(&event.key),
            kind,
            value: put.map(|(_, value)| Blob(value)),
            version: put.map(|(version, _)| version),
        };
        WatchedEvent { event, last: position + 1 == events.len() }
    })
}

fn print_events(events: &[KeyEvent], is_full: bool, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        return to_json_objects(events).try_for_each(|object| out.print_json(&object));
    }
    events.iter().try_for_each(|event| print_event(event, is_full, out))
}

fn print_event(event: &KeyEvent, show_full_value: bool, out: &mut Output) -> Result<(), CliError> {
    let (kind, put) = event_fields(event);
    let index = format!("{:<8}", event.index.0);
    let width = kv_format::line_width(show_full_value, out).saturating_sub(index.len() + 1);
    let pair = kv_format::format_pair(&event.key, put.map(|(_, value)| value), width);
    let description = if put.is_some() { pair } else { format!("{pair} {kind}") };
    out.print_line(format!("{} {description}", styled(DIM, index)))
}

/// Puts a change into the command's environment, and returns its input.
fn describe_change(event: &KeyEvent, command: &mut Command) -> Vec<u8> {
    let (kind, put) = event_fields(event);
    command.env("RAFT_EVENT", kind);
    let mut set_env = |variable, bytes: &[u8]| {
        if bytes.len() <= MAX_ENV_VAR_BYTES && !bytes.contains(&0) {
            command.env(variable, OsStr::from_bytes(bytes));
        }
    };
    set_env("RAFT_KEY", &event.key);
    let Some((version, value)) = put else { return Vec::new() };
    set_env("RAFT_VALUE", value);
    command.env("RAFT_VERSION", version.to_string());
    value.to_vec()
}

/// Runs the command for one change, or for all of an entry, and waits until it has exited.
fn run_command(
    events: &[KeyEvent],
    is_whole_entry: bool,
    program: &OsStr,
    arguments: &[OsString],
) -> Result<ExitStatus, CliError> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).env("RAFT_INDEX", events[0].index.0.to_string());
    for variable in ["RAFT_EVENT", "RAFT_KEY", "RAFT_VALUE", "RAFT_VERSION"] {
        command.env_remove(variable);
    }
    let input = if is_whole_entry {
        let to_line = |object| serde_json::to_string(&object).expect("it has no maps") + "\n";
        to_json_objects(events).map(to_line).collect::<String>().into_bytes()
    } else {
        describe_change(&events[0], &mut command)
    };
    let mut child = child::spawn(&mut command)?;
    if let Some(mut stdin) = child.stdin.take() {
        // The command needn't read its input.
        let _ = stdin.write_all(&input);
    }
    child.wait().map_err(|error| {
        let program = output::quote(program.as_bytes());
        CliError::local_io(format!("can't wait for {program} to exit"), error)
    })
}

/// Converts a watch error into a CLI error that says where to resume. `next_index` is the first
/// entry whose changes weren't all received.
fn watch_error(error: WatchError, next_index: Option<Index>, context: &Context) -> CliError {
    match &error {
        WatchError::Gone { .. } | WatchError::Anew => {
            CliError::new(ErrorCode::ChangesGone, error.to_string()).hint(
                "run `raft-ctl scan --json`, then watch with --since set to its read_index + 1",
            )
        }
        WatchError::Failed(cause) => {
            diagnose::to_cli_error(cause, context).details(next_index.map(|next_index| {
                format!(
                    "all changes before entry {next_index} were printed: continue with --since \
                     {next_index}"
                )
            }))
        }
    }
}
