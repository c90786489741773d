//! An incremental parser for the RESP requests of one connection.

use std::io::{self, Read};

use bytes::Bytes;

use super::buffer::ByteQueue;
use super::inline;

/// The maximum argument length that Redis allows. Declaring a longer one is a protocol error.
const MAX_ARGUMENT_BYTES: i64 = 512 << 20;

/// The maximum length of a line: an inline request, or a length header.
const MAX_LINE_BYTES: usize = 64 << 10;

/// The maximum size of a request that is buffered. No node accepts a larger command.
pub(crate) const MAX_REQUEST_BYTES: usize = 16 << 20;

/// The maximum number of arguments in a request. More would keep other clients waiting for too
/// long.
pub(crate) const MAX_ARGS: usize = 1 << 17;

/// The capacity for argument ranges that an idle connection retains.
const IDLE_ARG_CAPACITY: usize = 16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    /// The command name and its arguments. Never empty.
    Command(Vec<Bytes>),
    /// A request of more than [`MAX_REQUEST_BYTES`] or [`MAX_ARGS`]. It was dropped as it arrived.
    TooLarge,
    /// Bytes that no Redis client sends. Nothing more can be read from the connection.
    Malformed(ProtocolError),
}

impl Request {
    /// The request's approximate memory usage.
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Request::Command(args) => args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum(),
            Request::TooLarge | Request::Malformed(_) => 0,
        }
    }
}

/// Why a connection's input can't be parsed any further. The messages are worded as in Redis.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("invalid multibulk length")]
    InvalidArrayLength,
    #[error("invalid bulk length")]
    InvalidBulkLength,
    #[error("expected '$', got '{}'", char::from(*.0).escape_default())]
    ExpectedBulk(u8),
    #[error("too big mbulk count string")]
    ArrayHeaderTooLong,
    #[error("too big bulk count string")]
    BulkHeaderTooLong,
    #[error("too big inline request")]
    InlineTooLong,
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// A web page may have made a browser send this, so no later line is executed.
    #[error("this is an HTTP request, not a Redis command")]
    HttpRequest,
}

/// Splits the input of a connection into requests. The parsed part of an incomplete request isn't
/// parsed again when more input arrives.
#[derive(Debug, Default)]
pub(crate) struct RequestReader {
    input: ByteQueue,
    /// The total number of bytes received.
    received_bytes: u64,
    /// The length of the input prefix that holds the complete arguments of the current request.
    parsed_len: usize,
    /// How much of the line after that prefix has been scanned for a newline.
    scanned_len: usize,
    /// The start and end offsets of the complete arguments in `input`.
    arg_ranges: Vec<(usize, usize)>,
    remaining_args: i64,
    /// The remaining length of an argument that is being discarded.
    bytes_to_discard: usize,
    /// Whether the current request exceeds the size limits.
    is_too_large: bool,
}

/// How a read from a socket ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadStatus {
    /// More data may be available.
    MaybeMore,
    /// The socket would block, or a short read has drained it.
    WouldBlock,
    /// The client has closed the connection.
    Closed,
}

impl RequestReader {
    /// Reads once from the socket, as much as fits into `scratch`. The reader allocates memory only
    /// for the bytes that have actually arrived.
    pub(crate) fn fill(
        &mut self,
        socket: &mut impl Read,
        scratch: &mut [u8],
    ) -> io::Result<ReadStatus> {
        match socket.read(scratch) {
            Ok(0) => Ok(ReadStatus::Closed),
            Ok(count) => {
                self.input.append(&scratch[..count]);
                self.received_bytes += count as u64;
                Ok(if count < scratch.len() {
                    ReadStatus::WouldBlock
                } else {
                    ReadStatus::MaybeMore
                })
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ReadStatus::WouldBlock),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(ReadStatus::MaybeMore),
            Err(error) => Err(error),
        }
    }

    /// The number of buffered bytes, which are unparsed or belong to an incomplete request.
    pub(crate) fn buffered_len(&self) -> usize {
        self.input.len()
    }

    /// The buffered bytes. Between two requests, they start with the next one.
    pub(crate) fn buffered(&self) -> &[u8] {
        &self.input
    }

    /// The stream offset of the first buffered byte.
    pub(crate) fn position(&self) -> u64 {
        self.received_bytes - self.input.len() as u64
    }

    /// Whether a request has been partly parsed.
    pub(crate) const fn has_partial_request(&self) -> bool {
        self.remaining_args > 0
    }

    /// Whether all received bytes have been returned as requests.
    pub(crate) fn is_empty(&self) -> bool {
        self.input.is_empty() && !self.has_partial_request()
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.input.capacity()
    }

    /// The reader's approximate memory usage.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.input.memory_bytes() + self.arg_ranges.len() * size_of::<(usize, usize)>()
    }

    /// Frees the memory left over from earlier requests.
    pub(crate) fn compact(&mut self) {
        self.input.compact();
        if self.arg_ranges.is_empty() {
            self.arg_ranges.shrink_to(IDLE_ARG_CAPACITY);
        }
    }

    /// Returns the next request if it has arrived completely.
    pub(crate) fn next_request(&mut self) -> Option<Request> {
        self.parse().unwrap_or_else(|error| {
            *self = RequestReader::default();
            Some(Request::Malformed(error))
        })
    }

    fn parse(&mut self) -> Result<Option<Request>, ProtocolError> {
        loop {
            while self.remaining_args > 0 {
                if !self.parse_argument()? {
                    return Ok(None);
                }
                self.remaining_args -= 1;
            }
            if let Some(request) = self.finish_request() {
                return Ok(Some(request));
            }
            let is_array = self.input.first() == Some(&b'*');
            let too_long_error = if is_array {
                ProtocolError::ArrayHeaderTooLong
            } else {
                ProtocolError::InlineTooLong
            };
            let Some(line) = self.find_line(too_long_error)? else { return Ok(None) };
            let text = &self.input[..line.end];
            if is_array {
                // Redis ignores an array whose length is zero or negative.
                let count = parse_length(&text[1..]).filter(|count| *count <= i32::MAX.into());
                self.remaining_args = count.ok_or(ProtocolError::InvalidArrayLength)?;
                self.skip(line.next_start);
                continue;
            }
            let args = inline::split_args(text).ok_or(ProtocolError::UnbalancedQuotes)?;
            self.skip(line.next_start);
            match args.first() {
                None => {}
                Some(first) if is_http(first) => return Err(ProtocolError::HttpRequest),
                Some(_) => return Ok(Some(Request::Command(args))),
            }
        }
    }

    /// Reads an argument. Returns false if it hasn't arrived completely.
    fn parse_argument(&mut self) -> Result<bool, ProtocolError> {
        if self.bytes_to_discard > 0 {
            return Ok(self.discard_argument());
        }
        let Some(line) = self.find_line(ProtocolError::BulkHeaderTooLong)? else {
            return Ok(false);
        };
        let length = match &self.input[self.parsed_len..line.end] {
            [b'$', digits @ ..] => parse_length(digits),
            other => return Err(ProtocolError::ExpectedBulk(*other.first().unwrap_or(&b' '))),
        };
        let length = length.filter(|length| (0..=MAX_ARGUMENT_BYTES).contains(length));
        let length = length.ok_or(ProtocolError::InvalidBulkLength)? as usize;
        // The argument ends here, and is followed by 2 bytes of CRLF.
        let end = line.next_start + length;
        if self.is_too_large || end > MAX_REQUEST_BYTES || self.arg_ranges.len() == MAX_ARGS {
            self.is_too_large = true;
            self.arg_ranges.clear();
            self.skip(line.next_start);
            self.compact();
            self.bytes_to_discard = length + 2;
            return Ok(self.discard_argument());
        }
        if self.input.len() < end + 2 {
            return Ok(false);
        }
        self.arg_ranges.push((line.next_start, end));
        self.parsed_len = end + 2;
        Ok(true)
    }

    /// Drops the buffered part of an argument that is being discarded. Returns whether the argument
    /// is complete.
    fn discard_argument(&mut self) -> bool {
        let count = self.bytes_to_discard.min(self.input.len());
        self.skip(count);
        self.bytes_to_discard -= count;
        self.bytes_to_discard == 0
    }

    /// Drops the first bytes of the input, with the arguments in them.
    fn skip(&mut self, count: usize) {
        self.input.consume(count);
        self.parsed_len = 0;
    }

    /// Completes the current request, and returns it unless it has no arguments.
    fn finish_request(&mut self) -> Option<Request> {
        if std::mem::take(&mut self.is_too_large) {
            return Some(Request::TooLarge);
        }
        if self.arg_ranges.is_empty() {
            return None;
        }
        let request_bytes = self.input.take_front(std::mem::take(&mut self.parsed_len)).freeze();
        let args = self.arg_ranges.drain(..).map(|(start, end)| request_bytes.slice(start..end));
        Some(Request::Command(args.collect()))
    }

    /// Finds the end of the line after the complete arguments. It is an error if the line is too long.
    fn find_line(
        &mut self,
        too_long_error: ProtocolError,
    ) -> Result<Option<LineBounds>, ProtocolError> {
        let rest = &self.input[self.parsed_len..];
        let scan_end = rest.len().min(MAX_LINE_BYTES);
        let Some(newline_offset) = memchr::memchr(b'\n', &rest[self.scanned_len..scan_end]) else {
            self.scanned_len = scan_end;
            return if scan_end < MAX_LINE_BYTES { Ok(None) } else { Err(too_long_error) };
        };
        let length = std::mem::take(&mut self.scanned_len) + newline_offset;
        let end = self.parsed_len + length - usize::from(rest[..length].ends_with(b"\r"));
        Ok(Some(LineBounds { end, next_start: self.parsed_len + length + 1 }))
    }
}

struct LineBounds {
    /// The offset at which the line's text ends.
    end: usize,
    /// The offset at which the next line starts.
    next_start: usize,
}

/// Parses the decimal number in a length header.
fn parse_length(digits: &[u8]) -> Option<i64> {
    let has_no_plus = !digits.starts_with(b"+");
    std::str::from_utf8(digits).ok().filter(|_| has_no_plus)?.parse().ok()
}

/// Whether a line that starts with `word` belongs to an HTTP request. A browser sends one of these
/// lines before any line that a web page can control.
fn is_http(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"POST") || word.eq_ignore_ascii_case(b"Host:")
}
