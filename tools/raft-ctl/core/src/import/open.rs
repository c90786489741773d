//! Opens the input of an import, and recognizes its format.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};
use std::os::fd::AsFd;
use std::path::Path;

use raft_ctl_args::ImportArgs;

use super::etcd::Etcd;
use super::exports::{self, Export, LEASE_TTL_MISUSED};
use super::lines::MAX_LINE_BYTES;
use super::lines_file::LinesFile;
use super::redis::{self, Mode};
use super::remote::{Remote, Store};
use super::rereadable::{READ_BUFFER_BYTES, Rereadable, spool};
use super::source::Source;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;

/// So many bytes are enough to recognize a dump of Redis or Valkey.
const MAGIC_BYTES: u64 = 7;

const PREFIX_MISUSED: &str = "--prefix is for etcd and Consul";

pub enum Input {
    /// JSON lines that are imported as they arrive. `file_bytes` is `None` for a pipe.
    Lines { reader: Box<dyn BufRead>, file_bytes: Option<u64> },
    /// Anything that is checked before it is written.
    Source(Box<dyn Source>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    JsonLines,
    /// The JSON that etcd's or Consul's tools print.
    Export,
    /// An RDB file of Redis or Valkey.
    Dump,
}

pub fn open(args: &ImportArgs, context: &Context) -> Result<Input, CliError> {
    match Remote::from_args(args)? {
        Some(remote) => connect(remote, args, context).map(Input::Source),
        None => open_file(args, context),
    }
}

fn connect(
    remote: Remote,
    args: &ImportArgs,
    context: &Context,
) -> Result<Box<dyn Source>, CliError> {
    if args.lease_ttl.is_some() {
        return Err(CliError::usage(LEASE_TTL_MISUSED));
    }
    match remote.store {
        Store::Etcd => Ok(Box::new(Etcd::connect(remote, args, context)?)),
        Store::Redis if args.prefix.is_some() => Err(CliError::usage(PREFIX_MISUSED)),
        Store::Redis => {
            let mode = if args.follow { Mode::Follow } else { Mode::Snapshot };
            redis::connect(remote, mode, context)
        }
    }
}

fn open_file(args: &ImportArgs, context: &Context) -> Result<Input, CliError> {
    if args.follow {
        let text = "--follow needs a server: --from redis://HOST:PORT or etcd://HOST:PORT";
        return Err(CliError::usage(text));
    }
    let path = args.input();
    let is_stdin = path == Path::new("-");
    let name = if is_stdin { "standard input".to_owned() } else { path.display().to_string() };
    // What isn't a file may be a URL that lacks its scheme. An error must not show its password.
    let name_in_errors = if path.exists() { &name } else { without_login(&name) };
    let unreadable = |error| CliError::file(Path::new(name_in_errors), "read", &error);

    let opened = if is_stdin { stdin_as_file() } else { File::open(path) };
    let mut file = opened.map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    let can_be_reread = metadata.is_file() && !is_stdin;
    let (format, head) = recognize(&mut file).map_err(unreadable)?;
    check_options(args, format)?;

    // `recognize` has consumed `head`. A pipe can't be rewound, so `head` is put in front of the
    // rest.
    if format == Format::JsonLines && args.is_plain() {
        let whole_input = Cursor::new(head).chain(file);
        let reader = Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, whole_input));
        return Ok(Input::Lines { reader, file_bytes: can_be_reread.then_some(metadata.len()) });
    }
    if head.trim_ascii().is_empty() {
        let text = format!("{name} is empty, as after an export that has failed");
        return Err(CliError::new(Code::BadInput, text).hint("nothing was written"));
    }
    if !can_be_reread {
        file = spool(Cursor::new(head).chain(file))?;
    }
    file.rewind().map_err(unreadable)?;
    Ok(Input::Source(match format {
        Format::JsonLines => Box::new(LinesFile::new(Rereadable { file, name }, context)),
        Format::Export => Box::new(Export::new(Rereadable { file, name }, args)),
        Format::Dump => redis::open_file(file, name)?,
    }))
}

fn stdin_as_file() -> io::Result<File> {
    io::stdin().as_fd().try_clone_to_owned().map(File::from)
}

/// Removes `USER:PASSWORD@`.
fn without_login(name: &str) -> &str {
    name.rsplit_once('@').map_or(name, |(_login, address)| address)
}

/// Fails if an option doesn't apply to a file of this format.
fn check_options(args: &ImportArgs, format: Format) -> Result<(), CliError> {
    match format {
        Format::Export => Ok(()),
        _ if args.prefix.is_some() => Err(CliError::usage(PREFIX_MISUSED)),
        _ if args.lease_ttl.is_some() => Err(CliError::usage(LEASE_TTL_MISUSED)),
        _ => Ok(()),
    }
}

/// Returns the format, and the bytes that it has consumed to find that out. It waits for no more than
/// the first JSON object, since the writer of a pipe may be slow.
fn recognize(input: &mut impl Read) -> io::Result<(Format, Vec<u8>)> {
    let mut magic = Vec::new();
    input.take(MAGIC_BYTES).read_to_end(&mut magic)?;
    if redis::is_dump(&magic) {
        return Ok((Format::Dump, magic));
    }
    let mut recorder = Recorder { input: input.take(MAX_LINE_BYTES as u64), copy: magic.clone() };
    let from_start = BufReader::new(Cursor::new(magic).chain(&mut recorder));
    let format = if exports::is_export(from_start) { Format::Export } else { Format::JsonLines };
    Ok((format, recorder.copy))
}

/// A reader that keeps a copy of all that is read from it.
struct Recorder<R> {
    input: R,
    copy: Vec<u8>,
}

impl<R: Read> Read for Recorder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.copy.extend_from_slice(&buffer[..length]);
        Ok(length)
    }
}
