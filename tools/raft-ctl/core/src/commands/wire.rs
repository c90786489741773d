//! `log wire`: prints the messages of a captured connection, with the fields of a node's trace.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use raft_ctl_args::WireArgs;
use raft_kv_server::describe;
use raft_ops::daemon::Quoted;
use raft_wire::{Capture, CaptureError, Field, Foreign, Summary, WireError};
use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::codes::Code;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{Output, VERSION, note};

/// The first four bytes of tcpdump's and Wireshark's files, in either byte order: pcap with microseconds and with
/// nanoseconds, and pcapng.
const PCAP_MAGICS: [u32; 3] = [0xa1b2_c3d4, 0xa1b2_3c4d, 0x0a0d_0d0a];

pub(super) fn run(args: &WireArgs, out: &mut Output) -> Result<Exit, CliError> {
    let path = args.file.as_path();
    if path == Path::new("-") {
        return print(io::stdin().lock(), Path::new("standard input"), out);
    }
    let file = File::open(path).map_err(|error| CliError::file(path, "read", &error))?;
    print(BufReader::new(file), path, out)
}

fn print(source: impl BufRead, path: &Path, out: &mut Output) -> Result<Exit, CliError> {
    let failed = |error| match error {
        CaptureError::Io(error) => CliError::file(path, "read", &error),
        CaptureError::Wire(error) => invalid(path, &error),
        other => CliError::file(path, "read", &io::Error::other(other)),
    };
    let is_live = !path.is_file();
    let mut capture = Capture::open(source, describe).map_err(|error| failed(error.into()))?;
    let mut is_empty = true;
    while let Some((offset, summary)) = capture.next_message().map_err(failed)? {
        is_empty = false;
        let line = Line { offset, summary };
        match out.is_json() {
            true => out.json(&line)?,
            false => out.line(&line)?,
        }
        if is_live {
            out.flush()?;
        }
    }
    if is_empty && !out.is_json() {
        note(&format!("{} is empty", path.display()));
    }
    Ok(Exit::Done)
}

fn invalid(path: &Path, error: &WireError) -> CliError {
    let problem = |what: &str| CliError::new(Code::Corrupt, format!("{}: {what}", path.display()));
    match error {
        WireError::Foreign(Foreign::Tls(_)) => problem("the connection is encrypted with TLS")
            .hint("the node can log its messages: raft-ctl log-level wire=trace"),
        WireError::Foreign(Foreign::Binary(first)) if is_pcap(first.as_slice()) => {
            problem("this is a pcap file, which holds packets")
                .hint("`tcpflow -r FILE` extracts the bytes of its connections")
        }
        WireError::Foreign(foreign) => problem(&format!("the captured side {foreign}"))
            .hint("a capture must begin with a hello, its answer or a frame"),
        WireError::Cut { .. } => problem(&error.to_string())
            .hint("the capture was stopped early, or the length field of that message is too high"),
        _ => problem(&error.to_string())
            .hint("a node closes the connection here; docs/wire-protocol.md has the layout"),
    }
}

fn is_pcap(first_bytes: &[u8]) -> bool {
    let mut magics =
        PCAP_MAGICS.iter().flat_map(|magic| [magic.to_le_bytes(), magic.to_be_bytes()]);
    magics.any(|magic| first_bytes.starts_with(&magic))
}

/// A message, as a line of text or of JSON.
struct Line {
    offset: u64,
    summary: Summary,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8}  {}", self.offset, self.summary.kind)?;
        self.summary.fields.iter().try_for_each(|(name, field)| match field {
            Field::Number(number) => write!(f, " {name}={number}"),
            Field::Flag(flag) => write!(f, " {name}={flag}"),
            Field::Text(text) => write!(f, " {name}={}", Quoted(text)),
        })
    }
}

impl Serialize for Line {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("v", &VERSION)?;
        object.serialize_entry("offset", &self.offset)?;
        object.serialize_entry("kind", self.summary.kind)?;
        for (name, field) in &self.summary.fields {
            match field {
                Field::Number(number) => object.serialize_entry(name, number)?,
                Field::Flag(flag) => object.serialize_entry(name, flag)?,
                Field::Text(text) => object.serialize_entry(name, text)?,
            }
        }
        object.end()
    }
}
