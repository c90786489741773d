//! Opens the input of an import, and detects its format.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};
use std::os::fd::AsFd;
use std::path::Path;

use raft_ctl_args::ImportArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;

use super::etcd::EtcdSource;
use super::exports::{self, ExportSource, LEASE_TTL_USAGE_MESSAGE};
use super::json_lines_source::JsonLinesSource;
use super::lines::MAX_LINE_BYTES;
use super::redis::{self, ImportMode};
use super::remote::{RemoteServer, StoreKind};
use super::rereadable::{READ_BUFFER_BYTES, RereadableFile, spool};
use super::source::ImportSource;

/// The number of bytes needed to detect a Redis or Valkey dump.
const MAGIC_LEN: u64 = 7;

const PREFIX_USAGE_MESSAGE: &str = "--prefix doesn't apply to the keys of Redis";

const SCHEME_HINT: &str = "a server needs a scheme: redis://HOST:PORT or etcd://HOST:PORT";

const DIRECTORY_HINT: &str = "to import the directory of Redis or etcd, start that server on it, \
                              and use --from redis://HOST:PORT or etcd://HOST:PORT";

pub enum ImportInput {
    /// JSON lines that are imported as they arrive. `file_bytes` is `None` for a pipe.
    Lines { reader: Box<dyn BufRead>, file_bytes: Option<u64> },
    /// A source that is validated before anything is written.
    Source(Box<dyn ImportSource>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum InputFormat {
    JsonLines,
    /// The JSON that etcd's or Consul's tools print.
    Export,
    /// An RDB file of Redis or Valkey.
    RedisDump,
}

pub fn open(args: &ImportArgs, context: &Context) -> Result<ImportInput, CliError> {
    let remote = RemoteServer::from_args(args)?;
    check_replaced_range(args, remote.as_ref())?;
    match remote {
        Some(remote) => connect(remote, args, context).map(ImportInput::Source),
        None => open_file(args, context),
    }
}

/// Fails if `--replace` lacks its range. A file doesn't say which range was exported, and the cluster
/// may have keys of other applications than a server.
fn check_replaced_range(args: &ImportArgs, remote: Option<&RemoteServer>) -> Result<(), CliError> {
    let has_database = remote.is_some_and(|remote| !remote.path.is_empty());
    if args.all && has_database {
        return Err(CliError::usage(
            "--all contradicts the database in the URL; nothing was changed",
        )
        .hint("leave out --all to replace only that database"));
    }
    if !args.replace || args.all || has_database || !args.prefix_bytes().is_empty() {
        return Ok(());
    }
    Err(CliError::usage("--replace needs the range of keys to delete; nothing was changed").hint(
        "add --prefix PREFIX, a database as in redis://HOST:PORT/0, or --all for all keys of the \
         cluster",
    ))
}

fn connect(
    remote: RemoteServer,
    args: &ImportArgs,
    context: &Context,
) -> Result<Box<dyn ImportSource>, CliError> {
    if args.lease_ttl.is_some() {
        return Err(CliError::usage(LEASE_TTL_USAGE_MESSAGE));
    }
    match remote.store {
        StoreKind::Etcd => Ok(Box::new(EtcdSource::connect(remote, args, context)?)),
        StoreKind::Redis if args.prefix.is_some() => Err(CliError::usage(PREFIX_USAGE_MESSAGE)),
        StoreKind::Redis => {
            let mode = if args.follow { ImportMode::Follow } else { ImportMode::Snapshot };
            redis::connect(remote, mode, context)
        }
    }
}

fn open_file(args: &ImportArgs, context: &Context) -> Result<ImportInput, CliError> {
    if args.follow {
        let message = "--follow needs a server: --from redis://HOST:PORT or etcd://HOST:PORT";
        return Err(CliError::usage(message));
    }
    let path = args.input();
    let is_stdin = path == Path::new("-");
    let name = if is_stdin { "standard input".to_owned() } else { path.display().to_string() };
    // A nonexistent path may be a URL without a scheme, whose password must not appear in an error.
    let name_in_errors = if path.exists() { &name } else { strip_credentials(&name) };
    let read_error = |error| CliError::file_io(Path::new(name_in_errors), "read", &error);

    let result = if is_stdin { stdin_as_file() } else { File::open(path) };
    let mut file = result.map_err(|error| {
        let is_address = error.kind() == io::ErrorKind::NotFound && name.contains(':');
        if is_address { read_error(error).hint(SCHEME_HINT) } else { read_error(error) }
    })?;
    let metadata = file.metadata().map_err(read_error)?;
    if metadata.is_dir() {
        return Err(read_error(io::ErrorKind::IsADirectory.into()).hint(DIRECTORY_HINT));
    }
    let is_rereadable = metadata.is_file() && !is_stdin;
    let (format, head) = detect_format(&mut file).map_err(read_error)?;
    check_options(args, format)?;

    // `detect_format` has consumed `head`. A pipe can't be rewound, so `head` is chained before the
    // rest.
    if format == InputFormat::JsonLines && args.is_streaming() {
        let whole_input = Cursor::new(head).chain(file);
        let reader = Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, whole_input));
        return Ok(ImportInput::Lines {
            reader,
            file_bytes: is_rereadable.then_some(metadata.len()),
        });
    }
    if head.trim_ascii().is_empty() {
        let message = format!("{name} is empty, as after an export that has failed");
        return Err(CliError::new(ErrorCode::BadInput, message).hint("nothing was written"));
    }
    // A source is read more than once, so copy a pipe's data to a file.
    if !is_rereadable {
        file = spool(Cursor::new(head).chain(file))?;
    }
    file.rewind().map_err(read_error)?;
    Ok(ImportInput::Source(match format {
        InputFormat::JsonLines => {
            Box::new(JsonLinesSource::new(RereadableFile { file, name }, args, context))
        }
        InputFormat::Export => Box::new(ExportSource::new(RereadableFile { file, name }, args)),
        InputFormat::RedisDump => redis::open_file(file, path, name)?,
    }))
}

fn stdin_as_file() -> io::Result<File> {
    io::stdin().as_fd().try_clone_to_owned().map(File::from)
}

/// Removes `USER:PASSWORD@`.
fn strip_credentials(name: &str) -> &str {
    name.rsplit_once('@').map_or(name, |(_credentials, address)| address)
}

/// Fails if an option doesn't apply to a file of this format.
fn check_options(args: &ImportArgs, format: InputFormat) -> Result<(), CliError> {
    match format {
        InputFormat::Export => Ok(()),
        InputFormat::RedisDump if args.prefix.is_some() => {
            Err(CliError::usage(PREFIX_USAGE_MESSAGE))
        }
        _ if args.lease_ttl.is_some() => Err(CliError::usage(LEASE_TTL_USAGE_MESSAGE)),
        _ => Ok(()),
    }
}

/// Returns the format, and the bytes consumed to detect it. It waits for at most the first JSON
/// object, since a pipe's writer may be slow.
fn detect_format(input: &mut impl Read) -> io::Result<(InputFormat, Vec<u8>)> {
    let mut magic = Vec::new();
    input.take(MAGIC_LEN).read_to_end(&mut magic)?;
    if redis::is_dump(&magic) {
        return Ok((InputFormat::RedisDump, magic));
    }
    let mut recorder =
        RecordingReader { input: input.take(MAX_LINE_BYTES as u64), recorded: magic.clone() };
    let from_start = BufReader::new(Cursor::new(magic).chain(&mut recorder));
    let format =
        if exports::is_export(from_start) { InputFormat::Export } else { InputFormat::JsonLines };
    Ok((format, recorder.recorded))
}

/// A reader that keeps a copy of everything read from it.
struct RecordingReader<R> {
    input: R,
    recorded: Vec<u8>,
}

impl<R: Read> Read for RecordingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.recorded.extend_from_slice(&buffer[..length]);
        Ok(length)
    }
}
