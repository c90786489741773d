//! The part of Redis' protocol, RESP2, that imports and exports need.
//!
//! ```text
//! +OK\r\n          a status
//! -ERR why\r\n     an error
//! :42\r\n          an integer
//! $3\r\nabc\r\n    a string of 3 bytes, here called a word; $-1 stands for none
//! *2\r\n           an array: 2 values follow. A command is an array of words.
//! ```

use std::io::{self, BufRead, ErrorKind, Read};

use bytes::Bytes;

use crate::output;

// The first character of a value.
const ERROR: char = '-';
pub(super) const INTEGER: char = ':';
pub(super) const STRING: char = '$';
pub(super) const ARRAY: char = '*';

pub(super) const LINE_END: &[u8] = b"\r\n";

const MAX_LINE_BYTES: u64 = 64 << 10;

/// The most memory for a reply, or for a command of the replication stream.
const MAX_MESSAGE_BYTES: u64 = 128 << 20;

/// The memory that a word takes in addition to its bytes.
const WORD_OVERHEAD_BYTES: u64 = 64;

/// The most columns that an error of Redis takes in a message.
const ERROR_COLUMNS: usize = 200;

/// The kind of the `io::Error` that stands for an error reply. A socket never fails with it.
const REFUSAL: ErrorKind = ErrorKind::Unsupported;

/// Appends the encoding of a command to `out`.
pub(super) fn put_command(words: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    out.extend(format!("{ARRAY}{}\r\n", words.len()).bytes());
    for word in words.iter().map(AsRef::as_ref) {
        out.extend(format!("{STRING}{}\r\n", word.len()).bytes());
        out.extend(word);
        out.extend(LINE_END);
    }
}

/// Whether Redis has answered with an error. The connection can still be used.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    error.kind() == REFUSAL
}

/// The error for a line that the protocol doesn't allow here.
pub(super) fn unexpected(line: &str) -> io::Error {
    let line = output::quoted_briefly(line.as_bytes());
    io::Error::new(ErrorKind::InvalidData, format!("the answer {line} isn't one of Redis"))
}

pub(super) fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed")
}

/// Reads the values of the protocol from any buffered reader. An error reply becomes an error for which
/// [`is_refusal`] holds.
pub(super) trait ReadResp: BufRead + Sized {
    /// Reads the next line that isn't empty, without its end.
    fn read_text_line(&mut self) -> io::Result<String> {
        loop {
            let mut line = Vec::new();
            let length = self.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
            let text = String::from_utf8_lossy(line.trim_ascii_end());
            if length as u64 == MAX_LINE_BYTES {
                return Err(unexpected(&text));
            }
            if !line.ends_with(b"\n") {
                return Err(closed());
            }
            if let Some(message) = text.strip_prefix(ERROR) {
                let message = output::quoted_within(message.as_bytes(), ERROR_COLUMNS);
                return Err(io::Error::new(REFUSAL, format!("it says {message}")));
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
        number.ok_or_else(|| unexpected(&line))
    }

    /// Copies exactly `count` bytes.
    fn copy_to(&mut self, count: u64, target: &mut impl io::Write) -> io::Result<()> {
        let copied = io::copy(&mut self.take(count), target)?;
        if copied == count { Ok(()) } else { Err(closed()) }
    }

    fn read_word(&mut self) -> io::Result<Bytes> {
        let mut budget_bytes = MAX_MESSAGE_BYTES;
        self.read_word_within(&mut budget_bytes)
    }

    /// Reads an array of words.
    fn read_words(&mut self) -> io::Result<Vec<Bytes>> {
        let mut budget_bytes = MAX_MESSAGE_BYTES;
        let count = self.read_number(ARRAY)?;
        (0..count).map(|_| self.read_word_within(&mut budget_bytes)).collect()
    }

    /// Reads a word, and subtracts its memory from the budget.
    fn read_word_within(&mut self, budget_bytes: &mut u64) -> io::Result<Bytes> {
        let length = self.read_number(STRING)?;
        // A negative length stands for no word, and no bytes follow it.
        let length = u64::try_from(length).map_err(|_| unexpected(&format!("{STRING}{length}")))?;
        let needed_bytes = length + WORD_OVERHEAD_BYTES;
        if needed_bytes > *budget_bytes {
            let limit = output::bytes(MAX_MESSAGE_BYTES);
            return Err(io::Error::other(format!("a message has more than {limit}")));
        }
        *budget_bytes -= needed_bytes;
        let mut line = vec![0; length as usize + LINE_END.len()];
        self.read_exact(&mut line)?;
        Ok(Bytes::from(line).slice(..length as usize))
    }
}

impl<R: BufRead> ReadResp for R {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_read_as_written_and_no_part_of_it_is() {
        let words = ["SET", "", "a\r\n-b"];
        let mut bytes = Vec::new();
        put_command(&words, &mut bytes);
        assert_eq!((&bytes[..]).read_words().unwrap(), words);
        assert!((0..bytes.len()).all(|end| (&bytes[..end]).read_words().is_err()));
        for wrong in ["*1\r\n$-9223372036854775808\r\n", "*9999999999999\r\n", "HTTP/1.1 400\r\n"] {
            assert!(!is_refusal(&wrong.as_bytes().read_words().unwrap_err()));
        }
        assert!(is_refusal(&"\n-NOPERM no\r\n".as_bytes().read_text_line().unwrap_err()));
    }

    #[test]
    fn a_negative_length_is_no_word() {
        let error = "$-1\r\n+OK\r\n".as_bytes().read_word().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}
