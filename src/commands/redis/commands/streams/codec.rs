//! The encodings within the fields and values of a stream. They are part of
//! [its stored format](super::layout).
//!
//! | Item | Encoding |
//! |---|---|
//! | number | unsigned LEB128: 7 bits in each byte, lowest first; the top bit says that more follow |
//! | optional number | 0 for none, otherwise the number plus 1 |
//! | id | two numbers: milliseconds and sequence |
//! | counted bytes | their length as a number, then the bytes |

use super::id::Id;

const LEB128_BITS: usize = 7;
const LEB128_MORE: u8 = 0x80;

#[derive(Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    /// Begins a field with its tag.
    pub(super) fn tagged(tag: u8) -> Writer {
        Writer(vec![tag])
    }

    fn number(mut self, mut number: u64) -> Writer {
        while number >= LEB128_MORE.into() {
            self.0.push(number as u8 | LEB128_MORE);
            number >>= LEB128_BITS;
        }
        self.0.push(number as u8);
        self
    }

    /// Appends a time or a count, which must not be negative.
    pub(super) fn integer(self, number: i64) -> Writer {
        self.number(number.cast_unsigned())
    }

    pub(super) fn optional(self, number: Option<i64>) -> Writer {
        match number {
            Some(number) => self.number(number.cast_unsigned() + 1),
            None => self.number(0),
        }
    }

    pub(super) fn id(self, id: Id) -> Writer {
        self.number(id.milliseconds()).number(id.sequence())
    }

    pub(super) fn counted(self, bytes: &[u8]) -> Writer {
        self.number(bytes.len() as u64).rest(bytes)
    }

    /// Appends bytes without their length, so they must be the last item.
    pub(super) fn rest(mut self, bytes: &[u8]) -> Writer {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.0
    }
}

/// Reads what [`Writer`] wrote. It never fails: a missing number is 0, and missing bytes are empty.
pub(super) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader(bytes)
    }

    fn number(&mut self) -> u64 {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(LEB128_BITS) {
            let byte = self.0.split_off_first().copied().unwrap_or(0);
            number |= u64::from(byte & !LEB128_MORE) << shift;
            if byte & LEB128_MORE == 0 {
                break;
            }
        }
        number
    }

    pub(super) fn integer(&mut self) -> i64 {
        self.number().try_into().unwrap_or(i64::MAX)
    }

    pub(super) fn optional(&mut self) -> Option<i64> {
        let number = self.number().checked_sub(1)?;
        number.try_into().ok()
    }

    pub(super) fn id(&mut self) -> Id {
        let milliseconds = self.number();
        let sequence = self.number();
        Id::new(milliseconds, sequence)
    }

    pub(super) fn counted(&mut self) -> &'a [u8] {
        let length = self.number().min(self.0.len() as u64);
        self.0.split_off(..length as usize).unwrap_or_default()
    }

    /// The bytes that haven't been read.
    pub(super) const fn rest(&self) -> &'a [u8] {
        self.0
    }
}
