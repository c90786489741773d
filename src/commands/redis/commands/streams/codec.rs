//! The encodings used in the stored fields and values of a stream. They are part of its [persistent
//! format](super::layout).
//!
//! | Item | Encoding |
//! |---|---|
//! | varint | unsigned LEB128: 7 bits per byte, lowest first; the top bit is set if more follow |
//! | optional integer | a varint: 0 for none, otherwise the integer plus 1 |
//! | id | two varints: milliseconds and sequence number |
//! | length-prefixed bytes | the length as a varint, then the bytes |

use super::id::StreamId;

const LEB128_BITS: usize = 7;
const LEB128_CONTINUATION_BIT: u8 = 0x80;

/// Builds a stored field or value.
#[derive(Default)]
pub(super) struct FieldWriter(Vec<u8>);

impl FieldWriter {
    /// Starts a field with its tag.
    pub(super) fn with_tag(tag: u8) -> FieldWriter {
        FieldWriter(vec![tag])
    }

    fn put_varint(mut self, mut number: u64) -> FieldWriter {
        while number >= LEB128_CONTINUATION_BIT.into() {
            self.0.push(number as u8 | LEB128_CONTINUATION_BIT);
            number >>= LEB128_BITS;
        }
        self.0.push(number as u8);
        self
    }

    /// Appends a time or a count, which must not be negative.
    pub(super) fn put_integer(self, number: i64) -> FieldWriter {
        self.put_varint(number.cast_unsigned())
    }

    pub(super) fn put_optional(self, number: Option<i64>) -> FieldWriter {
        match number {
            Some(number) => self.put_varint(number.cast_unsigned() + 1),
            None => self.put_varint(0),
        }
    }

    pub(super) fn put_id(self, id: StreamId) -> FieldWriter {
        self.put_varint(id.milliseconds()).put_varint(id.sequence())
    }

    pub(super) fn put_length_prefixed(self, bytes: &[u8]) -> FieldWriter {
        self.put_varint(bytes.len() as u64).put_raw(bytes)
    }

    /// Appends bytes without a length prefix, so they must be the last item.
    pub(super) fn put_raw(mut self, bytes: &[u8]) -> FieldWriter {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// Decodes the output of a [`FieldWriter`]. Reads never fail: a missing number reads as 0, and
/// missing bytes as empty.
pub(super) struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> FieldReader<'a> {
        FieldReader(bytes)
    }

    fn read_varint(&mut self) -> u64 {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(LEB128_BITS) {
            let byte = self.0.split_off_first().copied().unwrap_or(0);
            number |= u64::from(byte & !LEB128_CONTINUATION_BIT) << shift;
            if byte & LEB128_CONTINUATION_BIT == 0 {
                break;
            }
        }
        number
    }

    pub(super) fn read_integer(&mut self) -> i64 {
        self.read_varint().try_into().unwrap_or(i64::MAX)
    }

    pub(super) fn read_optional(&mut self) -> Option<i64> {
        let number = self.read_varint().checked_sub(1)?;
        number.try_into().ok()
    }

    pub(super) fn read_id(&mut self) -> StreamId {
        let milliseconds = self.read_varint();
        let sequence = self.read_varint();
        StreamId::new(milliseconds, sequence)
    }

    pub(super) fn read_length_prefixed(&mut self) -> &'a [u8] {
        let length = self.read_varint().min(self.0.len() as u64);
        self.0.split_off(..length as usize).unwrap_or_default()
    }

    /// The bytes that haven't been read.
    pub(super) const fn remaining(&self) -> &'a [u8] {
        self.0
    }
}
