//! The single-key write commands: `put`, `del`, `cas` and `incr`.

use raft_client::{Client, ClientError, SwapResult, Value, WriteResponse};
use raft_ctl_args::{CasArgs, DeleteArgs, IncrementArgs, PutArgs};
use raft_ctl_core::commands::kv_format;
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input::{self, ValueSource};
use raft_ctl_core::output::{
    self, Blob, JSON_VERSION, Output, SUCCESS_STYLE, WARNING_STYLE, styled,
};
use raft_model::Index;
use raft_state::kv::{ExpectedState, ExpiryPolicy, Operation};
use serde::Serialize;

use super::comparisons;

/// The maximum width, in columns, of the actual value that a failed `cas` prints.
const MAX_ACTUAL_VALUE_WIDTH: usize = 48;

/// The `--json` output of a write.
#[derive(Serialize)]
struct WriteJson<'a> {
    v: u32,
    outcome: &'static str,
    key: Blob<'a>,
    index: u64,
    term: u64,
    #[serde(flatten)]
    answer: WriteResultJson<'a>,
}

/// The command-specific fields. The last four variants are the outcomes of `cas`: `Other` is a
/// mismatch, and `Longer` a mismatch with a value that is too long to return. Fields of type `()`
/// are serialized as null.
#[derive(Serialize)]
#[serde(untagged)]
enum WriteResultJson<'a> {
    Put { version: u64 },
    Delete { deleted: bool },
    Increment { value: i64, version: u64 },
    Swapped { swapped: bool, version: u64, value: Blob<'a> },
    Absent { swapped: bool, version: (), value: (), mod_index: () },
    Other { swapped: bool, version: u64, value: Blob<'a>, mod_index: u64 },
    Longer { swapped: bool, version: u64, value: (), value_bytes: u32, mod_index: u64 },
}

/// The `--json` output of a dry run.
#[derive(Serialize)]
struct DryRunJson<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    op: &'static str,
    key: Blob<'a>,
}

pub(crate) fn put(args: &PutArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let key = input::parse_key(&args.key)?;
    let value = match &args.file {
        Some(path) => ValueSource::from_file(path).read()?,
        None => input::read_value(args.value.as_ref(), args.literal)?,
    };
    if context.global.dry_run {
        let size = format!("{} bytes", output::format_count(value.len() as u64));
        return dry_run_writes("put", &[Operation::Put { key, value: b"" }], &size, context, out);
    }
    let response = send_write(context, |client| match args.ttl {
        Some(ttl) => client.put_with_expiry(key, &value, ExpiryPolicy::TimeToLive(ttl)),
        None => client.put(key, &value),
    })?;
    let version = response.answer;
    print_result(
        key,
        &response,
        WriteResultJson::Put { version },
        &format!("version {version}"),
        out,
    )?;
    Ok(Exit::Success)
}

pub(crate) fn delete(
    args: &DeleteArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let keys = input::parse_keys(&args.keys)?;
    if keys.len() > 1 && context.global.client_id.is_some() {
        return Err(CliError::usage("--seq applies to a single request: give only one key"));
    }
    if context.global.dry_run {
        let deletions: Vec<_> = keys.iter().map(|key| Operation::Delete { key }).collect();
        return dry_run_writes("del", &deletions, "", context, out);
    }
    for (deleted_count, key) in keys.iter().enumerate() {
        let quoted_key = output::quote(key);
        let partial_progress = (deleted_count > 0)
            .then(|| format!("the {deleted_count} keys before {quoted_key} are deleted"));
        let response = send_write(context, |client| client.delete(key));
        let response = response.map_err(|error| error.details(partial_progress))?;
        let deleted = response.answer;
        let text = if deleted { "deleted" } else { "was not there" };
        let text = if keys.len() > 1 { format!("{quoted_key} {text}") } else { text.to_owned() };
        print_result(key, &response, WriteResultJson::Delete { deleted }, &text, out)?;
    }
    Ok(Exit::Success)
}

pub(crate) fn cas(args: &CasArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let key = input::parse_key(&args.key)?;
    let (old, new) = swap_sources(args)?;
    let (old_value, new_value) = (old.map(ValueSource::read).transpose()?, new.read()?);
    let expected = match (&old_value, args.version) {
        (Some(old_value), _) => ExpectedState::Value(old_value),
        (None, Some(version)) => ExpectedState::Version(version),
        (None, None) => ExpectedState::Absent,
    };
    if expected == ExpectedState::Value(b"") {
        comparisons::reject_collections(&[key], context)?;
    }
    if context.global.dry_run {
        let swap = Operation::CompareAndSwap { key, expected: ExpectedState::Absent, value: b"" };
        let size = format!("{} bytes", output::format_count(new_value.len() as u64));
        return dry_run_writes("cas", &[swap], &size, context, out);
    }
    let response =
        send_write(context, |client| client.compare_and_swap(key, expected, &new_value))?;
    let (result, text) = describe_swap(&response.answer, &new_value);
    print_result(key, &response, result, &text, out)?;
    Ok(if matches!(response.answer, SwapResult::Swapped { .. }) {
        Exit::Success
    } else {
        Exit::NegativeResult
    })
}

/// The sources of OLD, if a value is expected, and of NEW. The arguments stand for those of the two
/// that have no file.
fn swap_sources(args: &CasArgs) -> Result<(Option<ValueSource<'_>>, ValueSource<'_>), CliError> {
    let expects_value = !args.absent && args.version.is_none();
    let usage = || {
        CliError::usage(match (&args.file, &args.old_file) {
            (None, None) if expects_value => {
                "cas takes KEY OLD NEW, or KEY NEW with --absent or --version"
            }
            (None, None) => "with --absent or --version, cas takes KEY NEW and no OLD",
            _ => {
                "cas takes either NEW or --file, and one of OLD, --old-file, --absent and --version"
            }
        })
    };
    let mut arguments = args.old.iter().chain(&args.new);
    let mut source = |file, option| match file {
        Some(path) => Ok(ValueSource::from_file(path)),
        None => {
            ValueSource::from_argument(arguments.next().ok_or_else(usage)?, args.literal, option)
        }
    };
    let old = expects_value.then(|| source(args.old_file.as_deref(), "--old-file")).transpose()?;
    let new = source(args.file.as_deref(), "--file")?;
    match (old, new) {
        _ if arguments.next().is_some() => Err(usage()),
        (Some(ValueSource::Stdin), ValueSource::Stdin) => {
            Err(CliError::usage("OLD and NEW can't both be read from standard input"))
        }
        sources => Ok(sources),
    }
}

fn describe_swap<'a>(swap: &'a SwapResult, new_value: &'a [u8]) -> (WriteResultJson<'a>, String) {
    let swapped = matches!(swap, SwapResult::Swapped { .. });
    let not_swapped = styled(WARNING_STYLE, "not swapped");
    match *swap {
        SwapResult::Swapped { version } => (
            WriteResultJson::Swapped { swapped, version, value: Blob(new_value) },
            format!("swapped  version {version}"),
        ),
        SwapResult::Absent => (
            WriteResultJson::Absent { swapped, version: (), value: (), mod_index: () },
            format!("{not_swapped}: there is no such key"),
        ),
        SwapResult::Other(Value { ref value, version, mod_index: Index(mod_index) }) => (
            WriteResultJson::Other { swapped, version, value: Blob(value), mod_index },
            format!(
                "{not_swapped}: it is {}  version {version}",
                output::quote_truncated(value, MAX_ACTUAL_VALUE_WIDTH)
            ),
        ),
        SwapResult::Longer { length: value_bytes, version, mod_index: Index(mod_index) } => {
            let size = output::format_bytes(u64::from(value_bytes));
            let text = format!("{not_swapped}: it has another value of {size}  version {version}");
            (WriteResultJson::Longer { swapped, version, value: (), value_bytes, mod_index }, text)
        }
    }
}

pub(crate) fn increment(
    args: &IncrementArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let key = input::parse_key(&args.key)?;
    if context.global.dry_run {
        let increment = Operation::Increment { key, by: args.by };
        let detail = format!("by {}", args.by);
        return dry_run_writes("incr", &[increment], &detail, context, out);
    }
    let response = send_write(context, |client| client.increment(key, args.by))?;
    let incremented = response.answer;
    let result =
        WriteResultJson::Increment { value: incremented.value, version: incremented.version };
    if out.is_json() {
        print_result(key, &response, result, "", out)?;
    } else {
        out.print_line(incremented.value)?;
    }
    Ok(Exit::Success)
}

/// Sends one write. With `--client-id` and `--seq`, it uses that session and sequence number.
pub(super) fn send_write<T>(
    context: &Context,
    send: impl FnOnce(&mut Client) -> Result<T, ClientError>,
) -> Result<T, CliError> {
    let send_in_session = |client: &mut Client| {
        if let (Some(client_id), Some(seq)) = (&context.global.client_id, context.global.seq) {
            client.set_next_seq(client_id.as_bytes(), seq)?;
        }
        send(client)
    };
    context.request(|client| client.with_shared_deadline(send_in_session))
}

fn print_result<T>(
    key: &[u8],
    response: &WriteResponse<T>,
    result: WriteResultJson<'_>,
    text: &str,
    out: &mut Output,
) -> Result<(), CliError> {
    if out.is_json() {
        let key = Blob(key);
        let index = response.id.index.0;
        let term = response.id.term.0;
        return out.print_json(&WriteJson {
            v: JSON_VERSION,
            outcome: "ok",
            key,
            index,
            term,
            answer: result,
        });
    }
    out.print_line(format!("{text}  {}", kv_format::format_log_id(response.id)))
}

/// Checks that `operations` are permitted, and prints what would be sent. Their values are
/// irrelevant.
pub(super) fn dry_run_writes(
    op: &'static str,
    operations: &[Operation<'_>],
    detail: &str,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let commands: Vec<_> = operations.iter().copied().map(dry_run::sessionless_command).collect();
    dry_run::check_command_permissions(&commands, context)?;
    for key in operations.iter().map(Operation::key) {
        if out.is_json() {
            let key = Blob(key);
            out.print_json(&DryRunJson { v: JSON_VERSION, outcome: "ok", dry_run: true, op, key })?;
        } else {
            let line = format!(
                "{} {op} {} {detail}",
                styled(SUCCESS_STYLE, "would send"),
                output::quote(key)
            );
            out.print_line(line.trim_end())?;
        }
    }
    Ok(Exit::Success)
}
