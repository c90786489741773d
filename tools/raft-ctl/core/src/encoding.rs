//! A reader that detects UTF-16 input and transcodes it to UTF-8.

use std::io::{self, BufRead, Read};

/// The byte order mark (BOM) that text may start with. In UTF-8 it has no meaning and is skipped.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// A byte that never occurs in UTF-8. It replaces invalid UTF-16, so that the parser reports an
/// error at that position.
pub const INVALID_BYTE: u8 = 0xff;

/// Transcodes input that starts with a UTF-16 BOM to UTF-8, and passes any other input through
/// unchanged. The BOM is not removed.
pub struct Utf8Reader<R> {
    inner: R,
    encoding: Encoding,
    /// Input that hasn't been transcoded yet. It is shorter than two characters.
    pending: Vec<u8>,
    /// Buffered UTF-8 output. The unread part starts at `pos`.
    decoded: Vec<u8>,
    pos: usize,
    bytes_read: u64,
}

#[derive(Clone, Copy)]
enum Encoding {
    /// Nothing has been read yet.
    Unknown,
    Passthrough,
    /// UTF-16, with the function that decodes a code unit in the byte order of the input.
    Utf16(fn([u8; 2]) -> u16),
}

impl<R: BufRead> Utf8Reader<R> {
    pub fn new(inner: R) -> Utf8Reader<R> {
        Utf8Reader {
            inner,
            encoding: Encoding::Unknown,
            pending: Vec::new(),
            decoded: Vec::new(),
            pos: 0,
            bytes_read: 0,
        }
    }

    /// How many bytes were read, before conversion.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// Whether the text is UTF-16, which other tools can't split into lines.
    pub fn is_utf16(&self) -> bool {
        matches!(self.encoding, Encoding::Utf16(_))
    }

    fn detect_encoding(&mut self) -> io::Result<()> {
        let mut bom = Vec::new();
        self.inner.by_ref().take(2).read_to_end(&mut bom)?;
        self.bytes_read = bom.len() as u64;
        self.encoding = match bom[..] {
            [0xff, 0xfe] => Encoding::Utf16(u16::from_le_bytes),
            [0xfe, 0xff] => Encoding::Utf16(u16::from_be_bytes),
            _ => Encoding::Passthrough,
        };
        let buffer = if self.is_utf16() { &mut self.pending } else { &mut self.decoded };
        *buffer = bom;
        Ok(())
    }

    /// Transcodes the next chunk of input. Returns `false` at the end of the input.
    fn transcode_chunk(&mut self, decode_unit: fn([u8; 2]) -> u16) -> io::Result<bool> {
        let chunk = self.inner.fill_buf()?;
        let chunk_len = chunk.len();
        self.pending.extend_from_slice(chunk);
        self.inner.consume(chunk_len);
        self.bytes_read += chunk_len as u64;
        self.pos = 0;
        self.decoded = Vec::with_capacity(self.pending.len());
        let (pairs, odd_byte) = self.pending.as_chunks::<2>();
        let mut code_units: Vec<u16> = pairs.iter().map(|pair| decode_unit(*pair)).collect();
        let mut pending_len = odd_byte.len();
        // Hold back a trailing high surrogate until the low surrogate arrives.
        if chunk_len > 0 && code_units.pop_if(|last| (0xd800..0xdc00).contains(last)).is_some() {
            pending_len += 2;
        }
        for ch in char::decode_utf16(code_units) {
            match ch {
                Ok(ch) => {
                    self.decoded.extend_from_slice(ch.encode_utf8(&mut [0; 4]).as_bytes());
                }
                Err(_) => self.decoded.push(INVALID_BYTE),
            }
        }
        self.pending.drain(..self.pending.len() - pending_len);
        if chunk_len == 0 && !self.pending.is_empty() {
            self.pending.clear();
            self.decoded.push(INVALID_BYTE);
        }
        Ok(chunk_len > 0 || !self.decoded.is_empty())
    }
}

impl<R: BufRead> BufRead for Utf8Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if matches!(self.encoding, Encoding::Unknown) {
            self.detect_encoding()?;
        }
        if let Encoding::Utf16(decode_unit) = self.encoding {
            while self.pos == self.decoded.len() && self.transcode_chunk(decode_unit)? {}
        }
        match self.decoded.get(self.pos..) {
            Some(unread) if !unread.is_empty() => Ok(unread),
            _ if self.is_utf16() => Ok(&[]),
            _ => self.inner.fill_buf(),
        }
    }

    fn consume(&mut self, amount: usize) {
        if self.pos < self.decoded.len() {
            self.pos += amount;
        } else {
            self.bytes_read += amount as u64;
            self.inner.consume(amount);
        }
    }
}

impl<R: BufRead> Read for Utf8Reader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(buf)?;
        self.consume(len);
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes `text` as UTF-16 with a BOM, as Windows does.
    pub(crate) fn encode_utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("{BYTE_ORDER_MARK}{text}").encode_utf16().flat_map(to_bytes).collect()
    }

    fn read_in_chunks(bytes: &[u8], chunk_size: usize) -> Vec<u8> {
        let mut reader = Utf8Reader::new(io::BufReader::with_capacity(chunk_size, bytes));
        let mut output = Vec::new();
        reader.read_to_end(&mut output).unwrap();
        assert_eq!(reader.bytes_read(), bytes.len() as u64);
        output
    }

    #[test]
    fn utf16_is_transcoded_for_any_chunk_size() {
        let text = "put \u{fc}ber \"\u{1f980}\u{1f980}\"\r\n\u{a00}\u{20ac}";
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let encoded = encode_utf16(text, to_bytes);
            for chunk_size in 1..=encoded.len() {
                let decoded = String::from_utf8(read_in_chunks(&encoded, chunk_size)).unwrap();
                assert_eq!(decoded, format!("{BYTE_ORDER_MARK}{text}"), "chunk size {chunk_size}");
            }
        }
    }

    #[test]
    fn other_input_passes_through_unchanged() {
        for bytes in [&b""[..], b"a", b"ab", b"\xef\xbb\xbfabc", b"\xff\x00abc", b"abc\xff\xfe"] {
            assert_eq!(read_in_chunks(bytes, 2), bytes);
        }
    }

    #[test]
    fn invalid_utf16_becomes_invalid_utf8() {
        let lone_surrogate = b"\xff\xfea\x00\x00\xd8b\x00";
        assert_eq!(read_in_chunks(lone_surrogate, 3), [0xef, 0xbb, 0xbf, b'a', INVALID_BYTE, b'b']);
        for truncated in [&lone_surrogate[..5], &lone_surrogate[..6]] {
            assert_eq!(read_in_chunks(truncated, 3), [0xef, 0xbb, 0xbf, b'a', INVALID_BYTE]);
        }
    }
}
