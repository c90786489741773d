//! `watch`: print every change of some keys, or run a command for each.

use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft_client::{Client, KeyEvent, KeyEventKind, Options, Watch, WatchEnd};
use raft_ctl_args::WatchArgs;
use raft_model::Index;
use raft_state::kv::KeyRange;
use raft_wire::Consistency;
use serde::Serialize;
use serde_json::json;
use signal_hook::consts::{SIGINT, SIGTERM};

use super::answers;
use super::child::{self, exit_of};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::exit::Exit;
use crate::explain;
use crate::input;
use crate::output::{self, Blob, DIM, Output, styled};

/// How often to check for signals.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The longest key or value that is passed in an environment variable: Linux accepts at most 128
/// KiB.
const MAX_VARIABLE_BYTES: usize = 64 << 10;

/// Events don't tell the type of a key.
pub const EMPTY_VALUE: &str = "note: a change of a hash, list, set, sorted set or stream shows as \
                                      an empty value; `raft-ctl get KEY` shows what the key holds";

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

pub fn run(args: &WatchArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    // Set up first, so that no signal ends the command in another way.
    let stopped = Arc::new(AtomicBool::new(false));
    let opening = Arc::new(AtomicBool::new(true));
    for signal in [SIGINT, SIGTERM] {
        // While it looks for a node, there is nothing to finish.
        signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&opening))
            .and_then(|_| signal_hook::flag::register(signal, Arc::clone(&stopped)))
            .map_err(|error| CliError::local("signals", error))?;
    }
    let setup = context.setup();
    let watch = Watch::open_with(setup, keys(args)?, args.since.map(Index));
    opening.store(false, Ordering::Relaxed);
    let mut watch = watch.map_err(|end| ended(end, None, context))?;
    if let Some(last) = watch.ahead_of() {
        let prints = args.command.is_empty() && out.is_json();
        tell_if_ahead(watch.next_index(), last, context, prints.then_some(&mut *out))?;
    }
    let mut has_explained = false;
    while !stopped.load(Ordering::Relaxed) {
        let before = watch.next_index();
        let told = watch.next(POLL_INTERVAL).map_err(|end| ended(end, Some(before), context))?;
        for event in told.iter().flat_map(|told| &told.events) {
            if matches!(parts(event), (_, Some((_, []))))
                && !std::mem::replace(&mut has_explained, true)
            {
                output::note(EMPTY_VALUE);
            }
            let Some((program, arguments)) = args.command.split_first() else {
                print(event, args.full, out)?;
                continue;
            };
            let status = give(event, program, arguments)?;
            if stopped.load(Ordering::Relaxed) {
                return Ok(Exit::Done);
            }
            if !status.success() {
                let program = output::quoted(program.as_bytes());
                let index = event.index;
                output::note(&format!("{program} failed with a change by entry {index}: {status}"));
                return Ok(exit_of(status));
            }
        }
        // Do this without changes, too: the reader may have closed the output.
        out.pause(Duration::from_millis(1))?;
    }
    Ok(Exit::Done)
}

/// Prints a note if the log hasn't reached the first requested entry yet: changes before it aren't
/// printed. `last` is the last entry of the node that is read from, which may only lag. Programs
/// get the note in the JSON output `json`.
fn tell_if_ahead(
    since: Index,
    last: Index,
    context: &Context,
    json: Option<&mut Output>,
) -> Result<(), CliError> {
    let options =
        Options { consistency: Consistency::Linearizable, fixed: false, ..context.options() };
    // Any key will do: only the read index matters.
    let seen = Client::with(options.with(&context.access)).get(&[b"any"]);
    let last = seen.map_or(last, |seen| seen.read_index);
    if since <= last.next() {
        return Ok(());
    }
    output::note(&format!(
        "entry {since} isn't there yet: the log ends with entry {last}, and changes before {since} \
         aren't printed. If the cluster was restored from a backup, read the state again, and watch \
         from its read_index"
    ));
    json.map_or(Ok(()), |out| {
        out.json(&json!({
            "index": last.0, "key": null, "type": "waiting", "value": null, "version": null,
            "since": since.0,
        }))
    })
}

fn keys(args: &WatchArgs) -> Result<KeyRange, CliError> {
    let bound = |key: &Option<OsString>| match key {
        Some(key) => input::key(key).map(<[u8]>::to_vec),
        None => Ok(Vec::new()),
    };
    Ok(match (&args.key, &args.prefix) {
        (Some(key), _) => KeyRange::key(input::key(key)?),
        (None, Some(prefix)) if !prefix.is_empty() => KeyRange::prefix(input::key(prefix)?),
        _ => KeyRange::between(&bound(&args.from)?, &bound(&args.to)?),
    })
}

/// The type of a change, with version and value after a put.
fn parts(event: &KeyEvent) -> (&'static str, Option<(u64, &[u8])>) {
    match &event.kind {
        KeyEventKind::Put { version, value } => ("put", Some((*version, value))),
        KeyEventKind::Deleted => ("deleted", None),
        KeyEventKind::Expired => ("expired", None),
    }
}

fn print(event: &KeyEvent, full: bool, out: &mut Output) -> Result<(), CliError> {
    let (kind, put) = parts(event);
    if out.is_json() {
        return out.json(&EventObject {
            index: event.index.0,
            key: Blob(&event.key),
            kind,
            value: put.map(|(_, value)| Blob(value)),
            version: put.map(|(version, _)| version),
        });
    }
    let index = format!("{:<8}", event.index.0);
    let room = answers::room(full, out).saturating_sub(index.len() + 1);
    let pair = answers::pair(&event.key, put.map(|(_, value)| value), room);
    let what = if put.is_some() { pair } else { format!("{pair} {kind}") };
    out.line(format!("{} {what}", styled(DIM, index)))
}

/// Runs the command for a change, and waits until it has exited.
fn give(event: &KeyEvent, program: &OsStr, arguments: &[OsString]) -> Result<ExitStatus, CliError> {
    let (kind, put) = parts(event);
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped());
    command.env("RAFT_EVENT", kind).env("RAFT_INDEX", event.index.0.to_string());
    for variable in ["RAFT_KEY", "RAFT_VALUE", "RAFT_VERSION"] {
        command.env_remove(variable);
    }
    let mut give_bytes = |variable, bytes: &[u8]| {
        if bytes.len() <= MAX_VARIABLE_BYTES && !bytes.contains(&0) {
            command.env(variable, OsStr::from_bytes(bytes));
        }
    };
    give_bytes("RAFT_KEY", &event.key);
    if let Some((version, value)) = put {
        give_bytes("RAFT_VALUE", value);
        command.env("RAFT_VERSION", version.to_string());
    }
    let mut child = child::spawn(&mut command)?;
    if let Some(mut input) = child.stdin.take() {
        // The command needn't read its input.
        let _ = input.write_all(put.map_or(&[], |(_, value)| value));
    }
    child.wait().map_err(|error| {
        let program = output::quoted(program.as_bytes());
        CliError::local(format!("the end of {program} can't be seen"), error)
    })
}

/// Why a watch has ended, and where to continue. `next` is the first entry whose changes weren't
/// all received.
fn ended(end: WatchEnd, next: Option<Index>, context: &Context) -> CliError {
    match &end {
        WatchEnd::Gone { .. } | WatchEnd::Anew => CliError::new(Code::ChangesGone, end.to_string())
            .hint("run `raft-ctl scan --json`, then watch with --since set to its read_index + 1"),
        WatchEnd::Failed(failure) => explain::failed(failure, context).details(next.map(|next| {
            format!("all changes before entry {next} were printed: continue with --since {next}")
        })),
    }
}
