//! Opens the input of an import, and recognizes what it is.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};
use std::os::fd::AsFd;
use std::path::Path;

use super::exports::{self, Export};
use super::lines::{Lines, MAX_LINE_BYTES};
use super::remote::{Remote, Store};
use super::source::{Item, Sink, Source};
use super::{etcd, redis};
use crate::cli::ImportArgs;
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;

/// How many bytes of a file are read at once.
pub(super) const READ_BYTES: usize = 256 << 10;

/// How many bytes tell a dump of Redis or Valkey.
const MAGIC_BYTES: u64 = 7;

pub(crate) enum Input {
    /// JSON lines that are imported as they arrive, and the size of their file.
    Lines(Box<dyn BufRead>, Option<u64>),
    Source(Box<dyn Source>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Lines,
    Export,
    Dump,
}

pub(crate) fn open(args: &ImportArgs, context: &Context) -> Result<Input, CliError> {
    let Some(remote) = Remote::of(args)? else { return open_file(args) };
    refuse(args.lease_ttl.is_some(), NO_LEASE_TTL)?;
    refuse(args.prefix.is_some() && remote.store != Store::Etcd, NO_PREFIX)?;
    Ok(Input::Source(match remote.store {
        Store::Etcd => Box::new(etcd::Etcd::connect(remote, args, context)?),
        Store::Redis => redis::connect(remote, args.follow, context)?,
    }))
}

const NO_PREFIX: &str = "--prefix is for etcd and Consul";
pub(super) const NO_LEASE_TTL: &str = "--lease-ttl is for a file of etcdctl";

fn refuse(is_wrong: bool, why: &str) -> Result<(), CliError> {
    if is_wrong { Err(CliError::usage(why)) } else { Ok(()) }
}

fn open_file(args: &ImportArgs) -> Result<Input, CliError> {
    refuse(args.follow, "--follow needs a server: --from redis://HOST:PORT or etcd://HOST:PORT")?;
    let (path, is_stdin) = (args.input(), args.input() == Path::new("-"));
    let name = if is_stdin { "standard input".to_owned() } else { path.display().to_string() };
    // A URL without its scheme may have a password, too.
    let shown = Path::new(name.rsplit('@').next().filter(|_| !path.exists()).unwrap_or(&name));
    let unreadable = |error| CliError::file(shown, "read", &error);
    let file = if is_stdin {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(path)
    };
    let mut file = file.map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    let size = (metadata.is_file() && !is_stdin).then_some(metadata.len());
    let (format, head) = recognize(&mut file).map_err(unreadable)?;
    refuse(args.prefix.is_some() && format != Format::Export, NO_PREFIX)?;
    refuse(args.lease_ttl.is_some() && format != Format::Export, NO_LEASE_TTL)?;
    if format == Format::Lines && args.is_plain() {
        let all = BufReader::with_capacity(READ_BYTES, Cursor::new(head).chain(file));
        return Ok(Input::Lines(Box::new(all), size));
    }
    if head.trim_ascii().is_empty() {
        let text = format!("{name} is empty, as after an export that has failed");
        return Err(CliError::new(Code::BadInput, text).hint("nothing was written"));
    }
    if size.is_none() {
        file = spool(Cursor::new(head).chain(file)).map_err(no_spool)?;
    }
    file.rewind().map_err(unreadable)?;
    Ok(Input::Source(match format {
        Format::Lines => {
            Box::new(LinesFile { file: Rereadable { file, name }, unfinished: HashSet::new() })
        }
        Format::Export => Box::new(Export::new(Rereadable { file, name }, args)),
        Format::Dump => redis::open_file(file, name)?,
    }))
}

/// Also returns what it has read. It waits for no more than the first JSON object.
fn recognize(from: &mut impl Read) -> io::Result<(Format, Vec<u8>)> {
    struct Recorder<R>(R, Vec<u8>);
    impl<R: Read> Read for Recorder<R> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let length = self.0.read(buffer)?;
            self.1.extend_from_slice(&buffer[..length]);
            Ok(length)
        }
    }
    let mut magic = Vec::new();
    from.take(MAGIC_BYTES).read_to_end(&mut magic)?;
    if redis::is_dump(&magic) {
        return Ok((Format::Dump, magic));
    }
    let mut recorder = Recorder(from.take(MAX_LINE_BYTES as u64), magic.clone());
    let is_export = exports::is_export(BufReader::new(Cursor::new(magic).chain(&mut recorder)));
    Ok((if is_export { Format::Export } else { Format::Lines }, recorder.1))
}

/// Copies a pipe into a file without a name, which can be read again.
fn spool(mut from: impl Read) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    io::copy(&mut from, &mut file)?;
    Ok(file)
}

pub(super) fn no_spool(error: io::Error) -> CliError {
    let directory = std::env::temp_dir();
    CliError::local(format!("the source can't be kept in {}", directory.display()), error)
        .hint("set TMPDIR to a directory with room for it")
}

/// A file that is read several times.
pub(super) struct Rereadable {
    pub(super) file: File,
    pub(super) name: String,
}

impl Rereadable {
    /// A reader at its beginning, and its size.
    pub(super) fn reader(&self) -> Result<(BufReader<&File>, u64), CliError> {
        let size = (&self.file).rewind().and_then(|()| self.file.metadata()).map(|it| it.len());
        Ok((
            BufReader::with_capacity(READ_BYTES, &self.file),
            size.map_err(|it| self.unreadable(&it))?,
        ))
    }

    pub(super) fn unreadable(&self, error: &io::Error) -> CliError {
        CliError::file(Path::new(&self.name), "read", error)
    }
}

/// JSON lines that are checked before they are written.
struct LinesFile {
    file: Rereadable,
    /// The first lines of the collections whose last line never came. The next reading omits them.
    unfinished: HashSet<u64>,
}

impl Source for LinesFile {
    fn name(&self) -> String {
        self.file.name.clone()
    }

    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        let (reader, total) = self.file.reader()?;
        let (mut lines, mut open) = (Lines::new(reader), None);
        while let Some(line) = lines.next().map_err(|error| self.file.unreadable(&error))? {
            let good = line.as_ref().ok();
            self.unfinished.extend(open.filter(|start| good.is_none_or(|it| it.start != *start)));
            open = good.filter(|it| !it.record.is_last()).map(|it| it.start);
            sink(match line {
                Ok(line) if self.unfinished.contains(&line.start) => continue,
                Ok(line) => Item::Record(line.record),
                Err(wrong) => Item::Unsupported(format!("line {}: {}", wrong.number, wrong.reason)),
            })?;
            sink(Item::Progress { done: lines.bytes(), total })?;
        }
        Ok(())
    }
}
