//! The part of Redis' protocol that an import reads, and the requests that it and an export write.

use std::io::{self, BufRead, ErrorKind, Read};

use bytes::Bytes;

use crate::output;

const MAX_LINE_BYTES: u64 = 64 << 10;

/// The most memory for a reply, or for a command of the replication stream.
const MAX_BYTES: u64 = 128 << 20;

/// The memory of a word beside its bytes.
const WORD_BYTES: u64 = 64;

pub(super) fn put_command(words: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    out.extend(format!("*{}\r\n", words.len()).bytes());
    for word in words.iter().map(AsRef::as_ref) {
        out.extend(format!("${}\r\n", word.len()).bytes());
        out.extend(word);
        out.extend(b"\r\n");
    }
}

/// Whether Redis has answered with an error. The connection can still be used.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    error.kind() == ErrorKind::Unsupported
}

pub(super) fn unexpected(line: &str) -> io::Error {
    let line = output::quoted_within(line.as_bytes(), 60);
    io::Error::new(ErrorKind::InvalidData, format!("the answer {line} isn't one of Redis"))
}

pub(super) fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed")
}

pub(super) trait Replies: BufRead + Sized {
    /// The next line. Empty ones only keep the connection alive.
    fn line(&mut self) -> io::Result<String> {
        loop {
            let mut line = Vec::new();
            let bytes = self.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
            let text = String::from_utf8_lossy(line.trim_ascii_end());
            match line.first() {
                _ if bytes as u64 == MAX_LINE_BYTES => return Err(unexpected(&text)),
                _ if !line.ends_with(b"\n") => return Err(closed()),
                Some(b'-') => {
                    let text = output::quoted_within(text[1..].as_bytes(), 200);
                    return Err(io::Error::new(ErrorKind::Unsupported, format!("it says {text}")));
                }
                _ if text.is_empty() => {}
                _ => return Ok(text.into_owned()),
            }
        }
    }

    /// The number in a line that begins with this mark.
    fn number(&mut self, mark: char) -> io::Result<i64> {
        let line = self.line()?;
        line.strip_prefix(mark).and_then(|it| it.parse().ok()).ok_or_else(|| unexpected(&line))
    }

    fn copy(&mut self, bytes: u64, to: &mut impl io::Write) -> io::Result<()> {
        if io::copy(&mut self.take(bytes), to)? == bytes { Ok(()) } else { Err(closed()) }
    }

    fn word(&mut self) -> io::Result<Bytes> {
        self.word_within(&mut { MAX_BYTES })
    }

    fn word_within(&mut self, room: &mut u64) -> io::Result<Bytes> {
        let bytes = self.number('$')?.unsigned_abs();
        *room = room.checked_sub(bytes + WORD_BYTES).ok_or_else(|| {
            io::Error::other(format!("a message has more than {}", output::bytes(MAX_BYTES)))
        })?;
        let mut word = vec![0; bytes as usize + 2];
        self.read_exact(&mut word)?;
        Ok(Bytes::from(word).slice(..bytes as usize))
    }

    fn words(&mut self) -> io::Result<Vec<Bytes>> {
        let mut room = MAX_BYTES;
        (0..self.number('*')?).map(|_| self.word_within(&mut room)).collect()
    }
}

impl<R: BufRead> Replies for R {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_read_as_written_and_no_part_of_it_is() {
        let (words, mut bytes) = (["SET", "", "a\r\n-b"], Vec::new());
        put_command(&words, &mut bytes);
        assert_eq!((&bytes[..]).words().unwrap(), words);
        assert!((0..bytes.len()).all(|end| (&bytes[..end]).words().is_err()));
        for wrong in ["*1\r\n$-9223372036854775808\r\n", "*9999999999999\r\n", "HTTP/1.1 400\r\n"] {
            assert!(!is_refusal(&wrong.as_bytes().words().unwrap_err()));
        }
        assert!(is_refusal(&"\n-NOPERM no\r\n".as_bytes().line().unwrap_err()));
    }
}
