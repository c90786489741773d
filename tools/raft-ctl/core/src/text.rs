//! Reads text in UTF-8 or UTF-16 as UTF-8.

use std::io::{self, BufRead, Read};

/// The byte order mark that text may begin with. In UTF-8 it has no meaning and is skipped.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// A byte that UTF-8 never contains. It replaces invalid UTF-16, so that the parser refuses that
/// place.
pub const NO_LETTER: u8 = 0xff;

/// Converts UTF-16 to UTF-8 if the text begins with a byte order mark of UTF-16, and passes on any
/// other text unchanged. The mark stays in the text.
pub struct Text<R> {
    from: R,
    form: Form,
    /// Bytes that aren't converted to UTF-8 yet: less than two characters.
    rest: Vec<u8>,
    /// UTF-8 that the caller hasn't read yet, from `at` on.
    ready: Vec<u8>,
    at: usize,
    bytes: u64,
}

#[derive(Clone, Copy)]
enum Form {
    /// Nothing has been read yet.
    Unknown,
    AsItIs,
    /// UTF-16, with the function that reads two bytes as a number in the byte order of the text.
    Utf16(fn([u8; 2]) -> u16),
}

impl<R: BufRead> Text<R> {
    pub fn new(from: R) -> Text<R> {
        Text { from, form: Form::Unknown, rest: Vec::new(), ready: Vec::new(), at: 0, bytes: 0 }
    }

    /// How many bytes were read, before conversion.
    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes
    }

    /// Whether the text is UTF-16, which other tools can't split into lines.
    pub fn is_utf16(&self) -> bool {
        matches!(self.form, Form::Utf16(_))
    }

    fn begin(&mut self) -> io::Result<()> {
        let mut mark = Vec::new();
        self.from.by_ref().take(2).read_to_end(&mut mark)?;
        self.bytes = mark.len() as u64;
        self.form = match mark[..] {
            [0xff, 0xfe] => Form::Utf16(u16::from_le_bytes),
            [0xfe, 0xff] => Form::Utf16(u16::from_be_bytes),
            _ => Form::AsItIs,
        };
        let place = if self.is_utf16() { &mut self.rest } else { &mut self.ready };
        *place = mark;
        Ok(())
    }

    /// Converts the next part to UTF-8. Returns false at the end.
    fn turn(&mut self, number: fn([u8; 2]) -> u16) -> io::Result<bool> {
        let piece = self.from.fill_buf()?;
        let length = piece.len();
        self.rest.extend_from_slice(piece);
        self.from.consume(length);
        self.bytes += length as u64;
        self.at = 0;
        self.ready = Vec::with_capacity(self.rest.len());
        let (pairs, half) = self.rest.as_chunks::<2>();
        let mut numbers: Vec<u16> = pairs.iter().map(|pair| number(*pair)).collect();
        let mut kept = half.len();
        // The first half of a surrogate pair waits for the second.
        if length > 0 && numbers.pop_if(|last| (0xd800..0xdc00).contains(last)).is_some() {
            kept += 2;
        }
        for letter in char::decode_utf16(numbers) {
            match letter {
                Ok(letter) => {
                    self.ready.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                }
                Err(_) => self.ready.push(NO_LETTER),
            }
        }
        self.rest.drain(..self.rest.len() - kept);
        if length == 0 && !self.rest.is_empty() {
            self.rest.clear();
            self.ready.push(NO_LETTER);
        }
        Ok(length > 0 || !self.ready.is_empty())
    }
}

impl<R: BufRead> BufRead for Text<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if matches!(self.form, Form::Unknown) {
            self.begin()?;
        }
        if let Form::Utf16(number) = self.form {
            while self.at == self.ready.len() && self.turn(number)? {}
        }
        match self.ready.get(self.at..) {
            Some(ready) if !ready.is_empty() => Ok(ready),
            _ if self.is_utf16() => Ok(&[]),
            _ => self.from.fill_buf(),
        }
    }

    fn consume(&mut self, bytes: usize) {
        if self.at < self.ready.len() {
            self.at += bytes;
        } else {
            self.bytes += bytes as u64;
            self.from.consume(bytes);
        }
    }
}

impl<R: BufRead> Read for Text<R> {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(room)?;
        self.consume(read);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text in UTF-16, as Windows saves it.
    pub(crate) fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("{BYTE_ORDER_MARK}{text}").encode_utf16().flat_map(bytes).collect()
    }

    fn read(bytes: &[u8], piece: usize) -> Vec<u8> {
        let mut text = Text::new(io::BufReader::with_capacity(piece, bytes));
        let mut read = Vec::new();
        text.read_to_end(&mut read).unwrap();
        assert_eq!(text.bytes_read(), bytes.len() as u64);
        read
    }

    #[test]
    fn utf16_comes_out_as_utf8_wherever_its_pieces_end() {
        let text = "put \u{fc}ber \"\u{1f980}\u{1f980}\"\r\n\u{a00}\u{20ac}";
        for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let saved = utf16(text, bytes);
            for piece in 1..=saved.len() {
                let read = String::from_utf8(read(&saved, piece)).unwrap();
                assert_eq!(read, format!("{BYTE_ORDER_MARK}{text}"), "pieces of {piece}");
            }
        }
    }

    #[test]
    fn other_bytes_stay_as_they_are() {
        for bytes in [&b""[..], b"a", b"ab", b"\xef\xbb\xbfabc", b"\xff\x00abc", b"abc\xff\xfe"] {
            assert_eq!(read(bytes, 2), bytes);
        }
    }

    #[test]
    fn what_is_no_letter_can_be_seen() {
        let half = b"\xff\xfea\x00\x00\xd8b\x00";
        assert_eq!(read(half, 3), [0xef, 0xbb, 0xbf, b'a', NO_LETTER, b'b']);
        for cut in [&half[..5], &half[..6]] {
            assert_eq!(read(cut, 3), [0xef, 0xbb, 0xbf, b'a', NO_LETTER]);
        }
    }
}
