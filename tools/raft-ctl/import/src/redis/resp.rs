//! The subset of RESP2, the Redis protocol, that imports and exports need.
//!
//! ```text
//! +OK<CRLF>           a status
//! -ERR reason<CRLF>   an error
//! :42<CRLF>           an integer
//! $3<CRLF>abc<CRLF>   a bulk string of 3 bytes; $-1 is null
//! *2<CRLF>            an array: 2 values follow. A command is an array of bulk strings.
//! ```

use std::io::{self, BufRead, ErrorKind, Read};

use bytes::Bytes;
use raft_ctl_core::output;

// Type markers: the first character of a value.
const ERROR_MARKER: char = '-';
pub(super) const INTEGER_MARKER: char = ':';
pub(super) const BULK_MARKER: char = '$';
pub(super) const ARRAY_MARKER: char = '*';

pub(super) const CRLF: &[u8] = b"\r\n";

const MAX_LINE_BYTES: u64 = 64 << 10;

/// The memory limit for one reply, or for one command of the replication stream.
const MAX_MESSAGE_BYTES: u64 = 128 << 20;

/// The memory overhead of each bulk string.
const BULK_OVERHEAD_BYTES: u64 = 64;

/// The maximum width, in columns, of a Redis error that is quoted in a message.
const MAX_ERROR_WIDTH: usize = 200;

/// The `io::Error` kind that represents an error reply. A socket never fails with this kind.
const ERROR_REPLY_KIND: ErrorKind = ErrorKind::Unsupported;

/// Appends the encoding of a command to `out`.
pub(super) fn encode_command(args: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    out.extend(format!("{ARRAY_MARKER}{}\r\n", args.len()).bytes());
    for arg in args.iter().map(AsRef::as_ref) {
        out.extend(format!("{BULK_MARKER}{}\r\n", arg.len()).bytes());
        out.extend(arg);
        out.extend(CRLF);
    }
}

/// Whether `error` is an error reply from Redis. If so, the connection is still usable.
pub(super) fn is_error_reply(error: &io::Error) -> bool {
    error.kind() == ERROR_REPLY_KIND
}

/// The error for a line that the protocol doesn't allow here.
pub(super) fn unexpected_reply(line: &str) -> io::Error {
    let line = output::quote_short(line.as_bytes());
    io::Error::new(ErrorKind::InvalidData, format!("{line} isn't a valid Redis reply"))
}

pub(super) fn connection_closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed")
}

/// Reads RESP values from any buffered reader. An error reply becomes an `io::Error` for which
/// [`is_error_reply`] holds.
pub(super) trait ReadResp: BufRead + Sized {
    /// Reads the next non-empty line, without its line terminator.
    fn read_text_line(&mut self) -> io::Result<String> {
        loop {
            let mut line = Vec::new();
            let length = self.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
            let text = String::from_utf8_lossy(line.trim_ascii_end());
            if length as u64 == MAX_LINE_BYTES {
                return Err(unexpected_reply(&text));
            }
            if !line.ends_with(b"\n") {
                return Err(connection_closed());
            }
            if let Some(message) = text.strip_prefix(ERROR_MARKER) {
                let message = output::quote_truncated(message.as_bytes(), MAX_ERROR_WIDTH);
                return Err(io::Error::new(ERROR_REPLY_KIND, format!("it replied {message}")));
            }
            // Redis sends empty lines to keep the connection alive while it makes a snapshot.
            if !text.is_empty() {
                return Ok(text.into_owned());
            }
        }
    }

    /// Reads a line that consists of `marker` and a number: an integer, or the length of a string or
    /// array.
    fn read_number(&mut self, marker: char) -> io::Result<i64> {
        let line = self.read_text_line()?;
        let number = line.strip_prefix(marker).and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| unexpected_reply(&line))
    }

    /// Copies exactly `count` bytes.
    fn copy_to(&mut self, count: u64, target: &mut impl io::Write) -> io::Result<()> {
        let copied_bytes = io::copy(&mut self.take(count), target)?;
        if copied_bytes == count { Ok(()) } else { Err(connection_closed()) }
    }

    fn read_bulk(&mut self) -> io::Result<Bytes> {
        let mut budget_bytes = MAX_MESSAGE_BYTES;
        self.read_bulk_with_budget(&mut budget_bytes)
    }

    /// Reads an array of bulk strings.
    fn read_bulk_array(&mut self) -> io::Result<Vec<Bytes>> {
        let mut budget_bytes = MAX_MESSAGE_BYTES;
        let count = self.read_number(ARRAY_MARKER)?;
        (0..count).map(|_| self.read_bulk_with_budget(&mut budget_bytes)).collect()
    }

    /// Reads a bulk string, and subtracts its memory use from the budget.
    fn read_bulk_with_budget(&mut self, budget_bytes: &mut u64) -> io::Result<Bytes> {
        let length = self.read_number(BULK_MARKER)?;
        // A negative length denotes null, which is treated as an unexpected reply.
        let length = u64::try_from(length)
            .map_err(|_| unexpected_reply(&format!("{BULK_MARKER}{length}")))?;
        let needed_bytes = length + BULK_OVERHEAD_BYTES;
        if needed_bytes > *budget_bytes {
            let limit = output::format_bytes(MAX_MESSAGE_BYTES);
            return Err(io::Error::other(format!("a message has more than {limit}")));
        }
        *budget_bytes -= needed_bytes;
        let mut buffer = vec![0; length as usize + CRLF.len()];
        self.read_exact(&mut buffer)?;
        Ok(Bytes::from(buffer).slice(..length as usize))
    }
}

impl<R: BufRead> ReadResp for R {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_round_trips_and_malformed_input_is_rejected() {
        let args = ["SET", "", "a\r\n-b"];
        let mut bytes = Vec::new();
        encode_command(&args, &mut bytes);
        assert_eq!((&bytes[..]).read_bulk_array().unwrap(), args);
        assert!((0..bytes.len()).all(|end| (&bytes[..end]).read_bulk_array().is_err()));
        for malformed in
            ["*1\r\n$-9223372036854775808\r\n", "*9999999999999\r\n", "HTTP/1.1 400\r\n"]
        {
            assert!(!is_error_reply(&malformed.as_bytes().read_bulk_array().unwrap_err()));
        }
        assert!(is_error_reply(&"\n-NOPERM no\r\n".as_bytes().read_text_line().unwrap_err()));
    }

    #[test]
    fn null_bulk_string_is_rejected() {
        let error = "$-1\r\n+OK\r\n".as_bytes().read_bulk().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}
