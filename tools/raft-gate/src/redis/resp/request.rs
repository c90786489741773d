//! Reads requests from the bytes of a connection.

use std::io::{self, Read};

use bytes::Bytes;

use super::buffer::Buffer;
use super::inline;

/// The longest argument that Redis allows. A client that announces more has made a mistake.
const MAX_ARGUMENT_BYTES: i64 = 512 << 20;

/// The longest line: an inline request, or the length of an argument.
const MAX_LINE_BYTES: usize = 64 << 10;

/// The most bytes of a request that are kept. No node accepts a longer command.
pub(crate) const MAX_REQUEST_BYTES: usize = 16 << 20;

/// The most words of a request that are kept. More would keep other clients waiting for too long.
pub(crate) const MAX_WORDS: usize = 1 << 17;

/// The room for the places of arguments that an idle connection keeps.
const FEW_ARGUMENTS: usize = 16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    /// The command and its arguments, at least one word.
    Words(Vec<Bytes>),
    /// A request of more than [`MAX_REQUEST_BYTES`] or [`MAX_WORDS`]. It was dropped as it arrived.
    TooLarge,
    /// Bytes that no Redis client sends. Nothing more can be read from the connection.
    Malformed(ProtocolError),
}

impl Request {
    /// About how much memory it takes.
    pub(crate) fn held_bytes(&self) -> usize {
        match self {
            Request::Words(words) => words.iter().map(|word| word.len() + size_of::<Bytes>()).sum(),
            Request::TooLarge | Request::Malformed(_) => 0,
        }
    }
}

/// Why a connection can't be read any further. The texts are those of Redis.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("invalid multibulk length")]
    Count,
    #[error("invalid bulk length")]
    Length,
    #[error("expected '$', got '{}'", char::from(*.0).escape_default())]
    NoArgument(u8),
    #[error("too big mbulk count string")]
    LongCount,
    #[error("too big bulk count string")]
    LongLength,
    #[error("too big inline request")]
    LongLine,
    #[error("unbalanced quotes in request")]
    Quotes,
    /// A web page may have made a browser send this, so no line after it is carried out.
    #[error("this is an HTTP request, and not one of a Redis client")]
    Http,
}

/// The input of a connection, cut into requests. What was parsed of an incomplete request isn't
/// parsed again when more of it arrives.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    input: Buffer,
    /// How many bytes have arrived altogether.
    received: u64,
    /// How much of the input belongs to complete arguments of the present request.
    at: usize,
    /// How much of the line after them was searched for its end.
    searched: usize,
    /// Where these arguments lie in the input.
    arguments: Vec<(usize, usize)>,
    /// How many arguments are still to come.
    missing: i64,
    /// How many bytes to drop: the rest of an argument that isn't kept.
    dropping: usize,
    /// Whether the present request is longer than is kept.
    is_too_large: bool,
}

/// How a read from a socket ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Filled {
    /// There may be more.
    Some,
    /// The socket would block.
    Blocked,
    /// The client has closed the connection.
    Closed,
}

impl Reader {
    /// Reads once from the socket, as much as fits into `scratch`. Only what has arrived takes memory
    /// of its own.
    pub(crate) fn fill(
        &mut self,
        socket: &mut impl Read,
        scratch: &mut [u8],
    ) -> io::Result<Filled> {
        match socket.read(scratch) {
            Ok(0) => Ok(Filled::Closed),
            Ok(count) => {
                self.input.append(&scratch[..count]);
                self.received += count as u64;
                Ok(if count < scratch.len() { Filled::Blocked } else { Filled::Some })
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Filled::Blocked),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(Filled::Some),
            Err(error) => Err(error),
        }
    }

    /// How many bytes wait to be parsed, or for the rest of their request.
    pub(crate) fn buffered(&self) -> usize {
        self.input.len()
    }

    /// How many bytes have arrived before those that wait.
    pub(crate) fn position(&self) -> u64 {
        self.received - self.input.len() as u64
    }

    /// Whether a request was begun and isn't complete.
    pub(crate) const fn is_in_request(&self) -> bool {
        self.missing > 0
    }

    /// Whether all that has arrived was returned as requests.
    pub(crate) fn is_empty(&self) -> bool {
        self.input.is_empty() && !self.is_in_request()
    }

    /// How many bytes fit into the memory of the input.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.input.capacity()
    }

    /// About how much memory the input takes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.input.held_bytes() + self.arguments.len() * size_of::<(usize, usize)>()
    }

    /// Frees memory that earlier requests have left.
    pub(crate) fn release(&mut self) {
        self.input.release();
        if self.arguments.is_empty() {
            self.arguments.shrink_to(FEW_ARGUMENTS);
        }
    }

    /// Returns the next request if it has arrived completely.
    pub(crate) fn next(&mut self) -> Option<Request> {
        self.parse().unwrap_or_else(|error| {
            *self = Reader::default();
            Some(Request::Malformed(error))
        })
    }

    fn parse(&mut self) -> Result<Option<Request>, ProtocolError> {
        loop {
            while self.missing > 0 {
                if !self.argument()? {
                    return Ok(None);
                }
                self.missing -= 1;
            }
            if let Some(request) = self.finish() {
                return Ok(Some(request));
            }
            let is_array = self.input.first() == Some(&b'*');
            let too_long =
                if is_array { ProtocolError::LongCount } else { ProtocolError::LongLine };
            let Some(line) = self.line(too_long)? else { return Ok(None) };
            let text = &self.input[..line.end];
            if is_array {
                // Redis ignores a request without words, and one with less than none.
                let count = number(&text[1..]).filter(|count| *count <= i32::MAX.into());
                self.missing = count.ok_or(ProtocolError::Count)?;
                self.skip(line.next);
                continue;
            }
            let words = inline::words(text).ok_or(ProtocolError::Quotes)?;
            self.skip(line.next);
            match words.first() {
                None => {}
                Some(first) if is_http(first) => return Err(ProtocolError::Http),
                Some(_) => return Ok(Some(Request::Words(words))),
            }
        }
    }

    /// Reads an argument. Returns false if it hasn't arrived completely.
    fn argument(&mut self) -> Result<bool, ProtocolError> {
        if self.dropping > 0 {
            return Ok(self.drop_rest());
        }
        let Some(line) = self.line(ProtocolError::LongLength)? else { return Ok(false) };
        let length = match &self.input[self.at..line.end] {
            [b'$', digits @ ..] => number(digits),
            other => return Err(ProtocolError::NoArgument(*other.first().unwrap_or(&b' '))),
        };
        let length = length.filter(|length| (0..=MAX_ARGUMENT_BYTES).contains(length));
        let length = length.ok_or(ProtocolError::Length)? as usize;
        let end = line.next + length;
        if self.is_too_large || end > MAX_REQUEST_BYTES || self.arguments.len() == MAX_WORDS {
            self.is_too_large = true;
            self.arguments.clear();
            self.skip(line.next);
            self.release();
            self.dropping = length + 2;
            return Ok(self.drop_rest());
        }
        if self.input.len() < end + 2 {
            return Ok(false);
        }
        self.arguments.push((line.next, end));
        self.at = end + 2;
        Ok(true)
    }

    /// Drops what has arrived of an argument that isn't kept. Returns whether that was all.
    fn drop_rest(&mut self) -> bool {
        let count = self.dropping.min(self.input.len());
        self.skip(count);
        self.dropping -= count;
        self.dropping == 0
    }

    /// Drops the first bytes of the input, with the arguments in them.
    fn skip(&mut self, count: usize) {
        self.input.skip(count);
        self.at = 0;
    }

    /// Ends the present request, and returns it unless it has no words.
    fn finish(&mut self) -> Option<Request> {
        if std::mem::take(&mut self.is_too_large) {
            return Some(Request::TooLarge);
        }
        if self.arguments.is_empty() {
            return None;
        }
        let whole = self.input.take(std::mem::take(&mut self.at)).freeze();
        let words = self.arguments.drain(..).map(|(start, end)| whole.slice(start..end));
        Some(Request::Words(words.collect()))
    }

    /// Finds the end of the line after the complete arguments. It is an error if the line is too long.
    fn line(&mut self, too_long: ProtocolError) -> Result<Option<Line>, ProtocolError> {
        let rest = &self.input[self.at..];
        let present = rest.len().min(MAX_LINE_BYTES);
        let Some(found) = memchr::memchr(b'\n', &rest[self.searched..present]) else {
            self.searched = present;
            return if present < MAX_LINE_BYTES { Ok(None) } else { Err(too_long) };
        };
        let length = std::mem::take(&mut self.searched) + found;
        let end = self.at + length - usize::from(rest[..length].ends_with(b"\r"));
        Ok(Some(Line { end, next: self.at + length + 1 }))
    }
}

struct Line {
    /// Where its text ends.
    end: usize,
    /// Where the next line begins.
    next: usize,
}

/// Reads the decimal number of a length.
fn number(digits: &[u8]) -> Option<i64> {
    let is_plain = !digits.starts_with(b"+");
    std::str::from_utf8(digits).ok().filter(|_| is_plain)?.parse().ok()
}

/// Whether a line that begins with this word is one of HTTP. A browser sends one of these lines
/// before any that a web page can choose.
fn is_http(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"POST") || word.eq_ignore_ascii_case(b"Host:")
}
