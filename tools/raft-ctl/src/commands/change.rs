//! `put`, `del`, `cas`, `incr`: change one key.

use std::ffi::OsString;

use raft_client::{Client, Done, Failure, Swap, Value};
use raft_ctl_args::{CasArgs, DeleteArgs, IncrementArgs, PutArgs};
use raft_ctl_core::commands::answers;
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, GOOD, Output, VERSION, WARN, styled};
use raft_model::Index;
use raft_state::kv::{Expected, Lifetime, Operation};
use serde::Serialize;

/// The most columns for the value that a failed `cas` has found.
const FOUND_VALUE_COLUMNS: usize = 48;

/// The result of a change, as `--json` prints it.
#[derive(Serialize)]
struct ChangeObject<'a> {
    v: u32,
    outcome: &'static str,
    key: Blob<'a>,
    index: u64,
    term: u64,
    #[serde(flatten)]
    answer: AnswerObject<'a>,
}

/// The fields that depend on the command. The last four variants are the outcomes of `cas`. A field of
/// the type `()` is printed as null.
#[derive(Serialize)]
#[serde(untagged)]
enum AnswerObject<'a> {
    Put { version: u64 },
    Delete { deleted: bool },
    Increment { value: i64, version: u64 },
    Swapped { swapped: bool, version: u64, value: Blob<'a> },
    Absent { swapped: bool, version: (), value: (), mod_index: () },
    Other { swapped: bool, version: u64, value: Blob<'a>, mod_index: u64 },
    Longer { swapped: bool, version: u64, value: (), value_bytes: u32, mod_index: u64 },
}

/// What `--dry-run` prints.
#[derive(Serialize)]
struct DryRunObject<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    op: &'static str,
    key: Blob<'a>,
}

pub(crate) fn put(args: &PutArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let key = input::key(&args.key)?;
    let value = input::value(args.value.as_ref(), args.literal)?;
    if context.global.dry_run {
        let size = format!("{} bytes", output::count(value.len() as u64));
        return rehearse("put", &[Operation::Put { key, value: b"" }], &size, context, out);
    }
    let done = request(context, |client| match args.ttl {
        Some(time) => client.put_for(key, &value, Lifetime::TimeToLive(time)),
        None => client.put(key, &value),
    })?;
    let version = done.answer;
    print(key, &done, AnswerObject::Put { version }, &format!("version {version}"), out)?;
    Ok(Exit::Done)
}

pub(crate) fn delete(
    args: &DeleteArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let keys = input::keys(&args.keys)?;
    if keys.len() > 1 && context.global.client_id.is_some() {
        return Err(CliError::usage("--seq numbers a single request: give only one key"));
    }
    if context.global.dry_run {
        let deletions: Vec<_> = keys.iter().map(|key| Operation::Delete { key }).collect();
        return rehearse("del", &deletions, "", context, out);
    }
    for (count, key) in keys.iter().enumerate() {
        let name = output::quoted(key);
        let before = (count > 0).then(|| format!("the {count} keys before {name} are deleted"));
        let done = request(context, |client| client.delete(key));
        let done = done.map_err(|error| error.details(before))?;
        let deleted = done.answer;
        let text = if deleted { "deleted" } else { "was not there" };
        let text = if keys.len() > 1 { format!("{name} {text}") } else { text.to_owned() };
        print(key, &done, AnswerObject::Delete { deleted }, &text, out)?;
    }
    Ok(Exit::Done)
}

pub(crate) fn cas(args: &CasArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let key = input::key(&args.key)?;
    let is_input = |value: &OsString| !args.literal && value == "-";
    if is_input(&args.old) && args.new.as_ref().is_some_and(is_input) {
        return Err(CliError::usage("OLD and NEW can't both be read from standard input"));
    }
    let expects_value = !args.absent && args.version.is_none();
    if args.new.is_some() != expects_value {
        return Err(CliError::usage(match expects_value {
            true => "cas takes KEY OLD NEW, or KEY NEW with --absent or --version",
            false => "with --absent or --version, cas takes KEY NEW and no OLD",
        }));
    }
    // With --absent or --version there is only one value. It is the new one, although it is in `old`.
    let first = input::value(Some(&args.old), args.literal)?;
    let second = args.new.as_ref().map(|new| input::value(Some(new), args.literal)).transpose()?;
    let (expected, new) = match (second, args.version) {
        (Some(new), _) => (Expected::Value(&first), new),
        (None, Some(version)) => (Expected::Version(version), first.clone()),
        (None, None) => (Expected::Absent, first.clone()),
    };
    if context.global.dry_run {
        let swap = Operation::CompareAndSwap { key, expected: Expected::Absent, value: b"" };
        let size = format!("{} bytes", output::count(new.len() as u64));
        return rehearse("cas", &[swap], &size, context, out);
    }
    let done = request(context, |client| client.compare_and_swap(key, expected, &new))?;
    let (answer, text) = swap_answer(&done.answer, &new);
    print(key, &done, answer, &text, out)?;
    Ok(if matches!(done.answer, Swap::Swapped { .. }) { Exit::Done } else { Exit::Negative })
}

fn swap_answer<'a>(swap: &'a Swap, new: &'a [u8]) -> (AnswerObject<'a>, String) {
    let swapped = matches!(swap, Swap::Swapped { .. });
    let not_swapped = styled(WARN, "not swapped");
    match *swap {
        Swap::Swapped { version } => (
            AnswerObject::Swapped { swapped, version, value: Blob(new) },
            format!("swapped  version {version}"),
        ),
        Swap::Absent => (
            AnswerObject::Absent { swapped, version: (), value: (), mod_index: () },
            format!("{not_swapped}: there is no such key"),
        ),
        Swap::Other(Value { ref value, version, mod_index: Index(mod_index) }) => (
            AnswerObject::Other { swapped, version, value: Blob(value), mod_index },
            format!(
                "{not_swapped}: it is {}  version {version}",
                output::quoted_within(value, FOUND_VALUE_COLUMNS)
            ),
        ),
        Swap::Longer { length: value_bytes, version, mod_index: Index(mod_index) } => {
            let size = output::bytes(u64::from(value_bytes));
            let text = format!("{not_swapped}: it has another value of {size}  version {version}");
            (AnswerObject::Longer { swapped, version, value: (), value_bytes, mod_index }, text)
        }
    }
}

pub(crate) fn increment(
    args: &IncrementArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let key = input::key(&args.key)?;
    if context.global.dry_run {
        let increment = Operation::Increment { key, by: args.by };
        let by = format!("by {}", args.by);
        return rehearse("incr", &[increment], &by, context, out);
    }
    let done = request(context, |client| client.increment(key, args.by))?;
    let sum = done.answer;
    let answer = AnswerObject::Increment { value: sum.value, version: sum.version };
    if out.is_json() {
        print(key, &done, answer, "", out)?;
    } else {
        out.line(sum.value)?;
    }
    Ok(Exit::Done)
}

/// Sends one request, as a numbered request of a session if the options say so.
pub(super) fn request<T>(
    context: &Context,
    send: impl FnOnce(&mut Client) -> Result<T, Failure>,
) -> Result<T, CliError> {
    let numbered = |client: &mut Client| {
        if let (Some(name), Some(number)) = (&context.global.client_id, context.global.seq) {
            client.number_next(name.as_bytes(), number)?;
        }
        send(client)
    };
    context.request(|client| client.as_one_call(numbered))
}

fn print<T>(
    key: &[u8],
    done: &Done<T>,
    answer: AnswerObject<'_>,
    text: &str,
    out: &mut Output,
) -> Result<(), CliError> {
    if out.is_json() {
        let key = Blob(key);
        let index = done.id.index.0;
        let term = done.id.term.0;
        return out.json(&ChangeObject { v: VERSION, outcome: "ok", key, index, term, answer });
    }
    out.line(format!("{text}  {}", answers::entry(done.id)))
}

/// The dry run of these changes. Values don't matter for it.
pub(super) fn rehearse(
    op: &'static str,
    operations: &[Operation<'_>],
    more: &str,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let commands: Vec<_> = operations.iter().copied().map(dry_run::change).collect();
    dry_run::permit_commands(&commands, context)?;
    for key in operations.iter().map(Operation::key) {
        if out.is_json() {
            let key = Blob(key);
            out.json(&DryRunObject { v: VERSION, outcome: "ok", dry_run: true, op, key })?;
        } else {
            let line =
                format!("{} {op} {} {more}", styled(GOOD, "would send"), output::quoted(key));
            out.line(line.trim_end())?;
        }
    }
    Ok(Exit::Done)
}
