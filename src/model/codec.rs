//! Reading and writing little-endian bytes. Every length is checked before it is used.

use byteorder::{ByteOrder, LittleEndian};
use bytes::{BufMut, BytesMut};

/// An error from decoding malformed bytes.
///
/// `field` is the field's name on the format's page in docs/. `offset` counts from the first byte
/// that the [`ByteReader`] was given.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end inside a field.
    #[error("{field} at offset {offset}: needs {needed} bytes, {left} are left")]
    Short {
        /// The truncated field.
        field: &'static str,
        /// Offset of its first byte.
        offset: usize,
        /// Its length in bytes.
        needed: usize,
        /// The number of bytes remaining at `offset`.
        left: usize,
    },
    /// A length or count exceeds its limit.
    #[error("{field} at offset {offset}: {found} is above the bound of {bound}")]
    TooLarge {
        /// The field that holds the length or count.
        field: &'static str,
        /// Offset of its first byte.
        offset: usize,
        /// Its value.
        found: u64,
        /// The maximum allowed value.
        bound: u64,
    },
    /// A field has an invalid value.
    #[error("{field} at offset {offset}: {found} is not a value of this field")]
    Invalid {
        /// The field that holds the value.
        field: &'static str,
        /// Offset of its first byte.
        offset: usize,
        /// Its value.
        found: u64,
    },
    /// Bytes after the last field.
    #[error("{left} unexpected bytes after the last field, from offset {offset}")]
    Trailing {
        /// Offset of the first trailing byte.
        offset: usize,
        /// The number of trailing bytes.
        left: usize,
    },
}

impl DecodeError {
    /// Returns the error with `delta` added to its offset.
    #[must_use]
    pub const fn shifted(mut self, delta: usize) -> DecodeError {
        match &mut self {
            DecodeError::Short { offset, .. }
            | DecodeError::TooLarge { offset, .. }
            | DecodeError::Invalid { offset, .. }
            | DecodeError::Trailing { offset, .. } => *offset += delta,
        }
        self
    }
}

/// Reads fields from a slice, in order. Reading past the end is an error, never a panic.
///
/// ```
/// # mod raft_node { pub use raft_model as model; }
/// use raft_node::model::ByteReader;
/// let mut reader = ByteReader::new(&[7, 0, 2, b'h', b'i']);
/// assert_eq!(reader.u16("number").unwrap(), 7);
/// assert_eq!(reader.short_bytes("name", 16).unwrap(), b"hi");
/// reader.finish().unwrap();
/// ```
#[derive(Clone, Debug)]
pub struct ByteReader<'a> {
    unread: &'a [u8],
    total_len: usize,
}

impl<'a> ByteReader<'a> {
    /// A reader at the first byte of `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> ByteReader<'a> {
        ByteReader { unread: bytes, total_len: bytes.len() }
    }

    /// How many bytes were read so far.
    #[must_use]
    pub const fn offset(&self) -> usize {
        self.total_len - self.unread.len()
    }

    /// The number of unread bytes.
    #[must_use]
    pub const fn remaining(&self) -> usize {
        self.unread.len()
    }

    /// Reads the next `length` bytes.
    #[inline]
    pub fn take(&mut self, field: &'static str, length: usize) -> Result<&'a [u8], DecodeError> {
        let Some((taken, unread)) = self.unread.split_at_checked(length) else {
            return Err(DecodeError::Short {
                field,
                offset: self.offset(),
                needed: length,
                left: self.remaining(),
            });
        };
        self.unread = unread;
        Ok(taken)
    }

    /// Reads all remaining bytes.
    #[inline]
    pub fn rest(&mut self) -> &'a [u8] {
        let (rest, empty) = self.unread.split_at(self.remaining());
        self.unread = empty;
        rest
    }

    /// Reads a `u8`.
    #[inline]
    pub fn u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        Ok(self.take(field, 1)?[0])
    }

    /// Reads a little-endian `u16`.
    #[inline]
    pub fn u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        Ok(LittleEndian::read_u16(self.take(field, 2)?))
    }

    /// Reads a little-endian `u32`.
    #[inline]
    pub fn u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        Ok(LittleEndian::read_u32(self.take(field, 4)?))
    }

    /// Reads a little-endian `u64`.
    #[inline]
    pub fn u64(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        Ok(LittleEndian::read_u64(self.take(field, 8)?))
    }

    /// Reads a little-endian `u64`, which must be at most `bound`.
    #[inline]
    #[doc(hidden)]
    pub fn bounded_u64(&mut self, field: &'static str, bound: u64) -> Result<u64, DecodeError> {
        let found = self.u64(field)?;
        self.check_bound(field, 8, found, bound)?;
        Ok(found)
    }

    /// Reads a little-endian `u128`.
    pub fn u128(&mut self, field: &'static str) -> Result<u128, DecodeError> {
        Ok(LittleEndian::read_u128(self.take(field, 16)?))
    }

    /// Reads one byte, which must be 0 or 1.
    pub fn bool(&mut self, field: &'static str) -> Result<bool, DecodeError> {
        match self.u8(field)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(self.invalid(field, 1, u64::from(other))),
        }
    }

    /// Reads a byte string with a one-byte length prefix. The length must be at most `bound`.
    #[inline(always)]
    pub fn short_bytes(&mut self, field: &'static str, bound: u8) -> Result<&'a [u8], DecodeError> {
        let length = self.u8(field)?;
        self.check_bound(field, 1, u64::from(length), u64::from(bound))?;
        self.take(field, usize::from(length))
    }

    /// Reads a byte string with a four-byte length prefix. The length must be at most `bound`.
    #[inline(always)]
    pub fn long_bytes(&mut self, field: &'static str, bound: u32) -> Result<&'a [u8], DecodeError> {
        let length = self.u32(field)?;
        self.check_bound(field, 4, u64::from(length), u64::from(bound))?;
        self.take(field, length as usize)
    }

    /// Reads a four-byte element count. The count must be at most `bound`, and that many elements
    /// of `min_element_bytes` each must fit into the remaining bytes, so it is safe to allocate
    /// memory for them.
    pub fn count(
        &mut self,
        field: &'static str,
        bound: u32,
        min_element_bytes: usize,
    ) -> Result<usize, DecodeError> {
        let count = self.u32(field)?;
        self.check_bound(field, 4, u64::from(count), u64::from(bound))?;
        let needed = (count as usize).saturating_mul(min_element_bytes);
        if needed > self.remaining() {
            let (offset, left) = (self.offset(), self.remaining());
            return Err(DecodeError::Short { field, offset, needed, left });
        }
        Ok(count as usize)
    }

    /// Reads a string with a one-byte length prefix. The length must be at most `bound`; see also
    /// [`decode_printable`].
    pub fn short_text(&mut self, field: &'static str, bound: u8) -> Result<&'a str, DecodeError> {
        let start = self.offset() + 1;
        let bytes = self.short_bytes(field, bound)?;
        decode_printable(bytes, field, start)
    }

    /// Builds the error for the invalid value `found` in the field of `width` bytes that was just
    /// read.
    #[must_use]
    pub const fn invalid(&self, field: &'static str, width: usize, found: u64) -> DecodeError {
        DecodeError::Invalid { field, offset: self.offset() - width, found }
    }

    /// Finishes reading. Trailing bytes are an error.
    #[inline]
    pub fn finish(self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(DecodeError::Trailing { offset: self.offset(), left }),
        }
    }

    #[inline]
    fn check_bound(
        &self,
        field: &'static str,
        width: usize,
        found: u64,
        bound: u64,
    ) -> Result<(), DecodeError> {
        if found <= bound {
            return Ok(());
        }
        Err(DecodeError::TooLarge { field, offset: self.offset() - width, found, bound })
    }
}

/// Decodes `bytes`, located at offset `start`, as UTF-8. Control characters are rejected, since the
/// text ends up in logs and on terminals.
pub fn decode_printable<'a>(
    bytes: &'a [u8],
    field: &'static str,
    start: usize,
) -> Result<&'a str, DecodeError> {
    let invalid = |position: usize, found: u64| DecodeError::Invalid {
        field,
        offset: start + position,
        found,
    };
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let position = error.valid_up_to();
        invalid(position, u64::from(bytes[position]))
    })?;
    match text.char_indices().find(|(_, character)| character.is_control()) {
        Some((position, character)) => Err(invalid(position, u64::from(character))),
        None => Ok(text),
    }
}

/// Writes the length-prefixed fields that [`ByteReader`] reads. Plain numbers are written by
/// [`BufMut`], with `put_u16_le` and its siblings.
pub trait PutBytes: BufMut {
    /// Writes a one-byte length and `bytes`.
    ///
    /// # Panics
    ///
    /// If there are more than 255 bytes. The caller must have checked that.
    fn put_short_bytes(&mut self, bytes: &[u8]) {
        self.put_u8(u8::try_from(bytes.len()).expect("a short field has at most 255 bytes"));
        self.put_slice(bytes);
    }

    /// Writes a four-byte length and `bytes`.
    ///
    /// # Panics
    ///
    /// If there are 4 GiB or more. The caller must have checked that.
    fn put_long_bytes(&mut self, bytes: &[u8]) {
        self.put_u32_le(u32::try_from(bytes.len()).expect("a field has less than 4 GiB"));
        self.put_slice(bytes);
    }

    /// Writes one byte, 0 or 1.
    fn put_bool(&mut self, value: bool) {
        self.put_u8(u8::from(value));
    }
}

impl PutBytes for BytesMut {}
impl PutBytes for Vec<u8> {}

/// The size of a line of the CPU's cache.
pub const CACHE_LINE_BYTES: usize = 64;

/// Prefetches the memory that `buffer` will soon grow into, before `len` bytes are appended to it.
/// Stores to uncached memory would fill the CPU's store queue, and stall the code after them.
#[inline(always)]
pub fn prefetch_for_append(buffer: &[u8], len: usize) {
    const DISTANCE: usize = 16 * CACHE_LINE_BYTES;
    let mut offset = buffer.len() + DISTANCE;
    let end = offset + len.min(DISTANCE);
    while offset < end {
        prefetch_index::prefetch_index(buffer, offset);
        offset += CACHE_LINE_BYTES;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_field_error_reports_name_and_offset() {
        let mut reader = ByteReader::new(&[1, 0, 9]);
        reader.u16("first").unwrap();
        let error = reader.u32("second").unwrap_err();
        assert_eq!(error.to_string(), "second at offset 2: needs 4 bytes, 1 are left");
    }

    #[test]
    fn length_above_bound_is_rejected_before_use() {
        let mut reader = ByteReader::new(&[255, 255, 255, 255]);
        let error = reader.long_bytes("value", 1 << 20).unwrap_err();
        assert_eq!(
            error.to_string(),
            "value at offset 0: 4294967295 is above the bound of 1048576"
        );
    }

    #[test]
    fn count_exceeding_remaining_bytes_is_rejected() {
        let mut reader = ByteReader::new(&[200, 0, 0, 0, 1, 2, 3]);
        assert!(matches!(reader.count("entries", 1000, 36), Err(DecodeError::Short { .. })));
    }

    #[test]
    fn invalid_utf8_is_rejected_at_first_bad_byte() {
        let mut reader = ByteReader::new(&[3, b'a', 0xff, b'b']);
        let error = reader.short_text("name", 10).unwrap_err();
        assert_eq!(error, DecodeError::Invalid { field: "name", offset: 2, found: 0xff });
    }

    #[test]
    fn control_character_is_rejected_at_its_offset() {
        let mut reader = ByteReader::new(b"\x05ab\x1b[m");
        let error = reader.short_text("name", 10).unwrap_err();
        assert_eq!(error, DecodeError::Invalid { field: "name", offset: 3, found: 0x1b });
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        let mut reader = ByteReader::new(&[1, 2]);
        reader.u8("only").unwrap();
        assert_eq!(reader.finish(), Err(DecodeError::Trailing { offset: 1, left: 1 }));
    }
}
