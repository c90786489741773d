//! `log wire`: prints the messages of a captured connection, with the same fields as a node's trace
//! log.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use raft_ctl_args::WireArgs;
use raft_kv_server::describe;
use raft_ops::daemon::QuotedValue;
use raft_wire::{
    CaptureError, CaptureReader, DecodedFrame, ForeignProtocol, MessageSummary, RejectionCode,
    Reply, ReplyBody, SummaryValue, WireError,
};
use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::codes::ErrorCode;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{JSON_VERSION, Output, print_note};

/// The magic numbers of tcpdump and Wireshark files, which may be in either byte order: microsecond
/// pcap, nanosecond pcap, and pcapng.
const PCAP_MAGICS: [u32; 3] = [0xa1b2_c3d4, 0xa1b2_3c4d, 0x0a0d_0d0a];

pub(super) fn run(args: &WireArgs, out: &mut Output) -> Result<Exit, CliError> {
    let path = args.file.as_path();
    if path == Path::new("-") {
        return print_messages(io::stdin().lock(), Path::new("standard input"), args, out);
    }
    let file = File::open(path).map_err(|error| CliError::file_io(path, "read", &error))?;
    print_messages(BufReader::new(file), path, args, out)
}

/// Adds the reason for a `bad_request`. A node's trace omits it, since it may quote a value, but the
/// reader of a capture has the values anyway.
fn describe_with_reason(summary: MessageSummary, frame: &DecodedFrame) -> MessageSummary {
    match frame {
        DecodedFrame::Reply(Reply {
            body: ReplyBody::Refused { code: RejectionCode::BadRequest, text, .. },
            ..
        }) => summary.text("reason", text),
        _ => describe(summary, frame),
    }
}

fn print_messages(
    source: impl BufRead,
    path: &Path,
    args: &WireArgs,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let to_cli_error = |error| match error {
        CaptureError::Io(error) => CliError::file_io(path, "read", &error),
        CaptureError::Wire(error) => invalid_capture_error(path, &error),
    };
    // A pipe may deliver messages as they are captured, so each line is flushed.
    let is_stream = !path.is_file();
    let mut capture = CaptureReader::open(source, describe_with_reason)
        .map_err(|error| to_cli_error(error.into()))?;
    let mut is_empty = true;
    while let Some((offset, summary)) = capture.next_message().map_err(to_cli_error)? {
        is_empty = false;
        if args.no_heartbeats && summary.is_heartbeat() {
            continue;
        }
        let line = MessageLine { offset, summary };
        if out.is_json() {
            out.print_json(&line)?
        } else {
            out.print_line(&line)?
        }
        if is_stream {
            out.flush()?;
        }
    }
    if is_empty && !out.is_json() {
        print_note(&format!("{} is empty", path.display()));
    }
    Ok(Exit::Success)
}

fn invalid_capture_error(path: &Path, error: &WireError) -> CliError {
    let corrupt_error =
        |message: &str| CliError::new(ErrorCode::Corrupt, format!("{}: {message}", path.display()));
    match error {
        WireError::Foreign(ForeignProtocol::Tls(_)) => {
            corrupt_error("the connection is encrypted with TLS")
                .hint("the node can log its messages: raft-ctl log-level wire=trace")
        }
        WireError::Foreign(ForeignProtocol::Binary(first_bytes))
            if is_pcap(first_bytes.as_slice()) =>
        {
            corrupt_error("this is a pcap file, which holds packets")
                .hint("`tcpflow -r FILE` extracts the bytes of its connections")
        }
        WireError::Foreign(protocol) => corrupt_error(&format!("the captured side {protocol}"))
            .hint("a capture must begin with a hello, a hello reply or a frame"),
        WireError::Cut { .. } => corrupt_error(&error.to_string())
            .hint("the capture was stopped early, or the length field of that message is too high"),
        _ => corrupt_error(&error.to_string())
            .hint("a node closes the connection here; docs/specs/wire-protocol.md has the layout"),
    }
}

fn is_pcap(first_bytes: &[u8]) -> bool {
    let mut magics =
        PCAP_MAGICS.iter().flat_map(|magic| [magic.to_le_bytes(), magic.to_be_bytes()]);
    magics.any(|magic| first_bytes.starts_with(&magic))
}

/// A message, as a line of text or of JSON.
struct MessageLine {
    offset: u64,
    summary: MessageSummary,
}

impl fmt::Display for MessageLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8}  {}", self.offset, self.summary.kind)?;
        self.summary.fields.iter().try_for_each(|(name, field)| match field {
            SummaryValue::Number(number) => write!(f, " {name}={number}"),
            SummaryValue::Flag(flag) => write!(f, " {name}={flag}"),
            SummaryValue::Text(text) => write!(f, " {name}={}", QuotedValue(text)),
        })
    }
}

impl Serialize for MessageLine {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("v", &JSON_VERSION)?;
        object.serialize_entry("offset", &self.offset)?;
        object.serialize_entry("kind", self.summary.kind)?;
        for (name, field) in &self.summary.fields {
            match field {
                SummaryValue::Number(number) => object.serialize_entry(name, number)?,
                SummaryValue::Flag(flag) => object.serialize_entry(name, flag)?,
                SummaryValue::Text(text) => object.serialize_entry(name, text)?,
            }
        }
        object.end()
    }
}
