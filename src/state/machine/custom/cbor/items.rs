//! Reads the data items of CBOR without knowing their Rust types.

use ciborium_ll::Header;
use raft_model::Hash128;

/// The bytes aren't CBOR as [`to_cbor`](super::to_cbor) writes it.
#[derive(Debug, thiserror::Error)]
#[error("it isn't CBOR at byte {0}")]
pub(super) struct SyntaxError(pub(super) usize);

#[derive(Clone, Copy)]
pub(super) struct ItemReader<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) offset: usize,
}

impl<'a> ItemReader<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> ItemReader<'a> {
        ItemReader { bytes, offset: 0 }
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        &self.bytes[self.offset..]
    }

    /// Reads the next header, and the content if it is that of a string.
    pub(super) fn read(&mut self) -> Result<(Header, &'a [u8]), SyntaxError> {
        let mut decoder = ciborium_ll::Decoder::from(self.rest());
        let header = decoder.pull().map_err(|_| SyntaxError(self.offset))?;
        self.offset += decoder.offset();
        let len = match header {
            Header::Bytes(len) | Header::Text(len) => len.ok_or(SyntaxError(self.offset))?,
            _ => 0,
        };
        let content = self.rest().get(..len).ok_or(SyntaxError(self.offset))?;
        self.offset += len;
        Ok((header, content))
    }

    pub(super) fn peek(mut self) -> Result<(Header, &'a [u8]), SyntaxError> {
        self.read()
    }

    /// Whether an array or map has another element. `remaining` is `None` if a marker ends it.
    pub(super) fn has_element(
        &mut self,
        remaining: &mut Option<usize>,
    ) -> Result<bool, SyntaxError> {
        if remaining.is_none() && self.peek()?.0 == Header::Break {
            self.read()?;
            *remaining = Some(0);
        }
        let has_element = *remaining != Some(0);
        *remaining = remaining.map(|count| count.saturating_sub(1));
        Ok(has_element)
    }

    /// Hashes the next item, regardless of the order of the elements in its arrays and maps.
    pub(super) fn unordered_hash(&mut self, max_depth: usize) -> Result<u128, SyntaxError> {
        let start = self.offset;
        let (header, _) = self.read()?;
        let hash = Hash128::new().bytes(&self.bytes[start..self.offset]);
        let (mut remaining, items_per_element) = match header {
            Header::Array(len) => (len, 1),
            Header::Map(len) => (len, 2),
            Header::Tag(_) => (Some(1), 1),
            _ => return Ok(hash.finish()),
        };
        let max_depth = max_depth.checked_sub(1).ok_or(SyntaxError(start))?;
        let mut sum = 0_u128;
        while self.has_element(&mut remaining)? {
            let mut element = Hash128::new();
            for _ in 0..items_per_element {
                element = element.bytes(&self.unordered_hash(max_depth)?.to_le_bytes());
            }
            sum = sum.wrapping_add(element.finish());
        }
        Ok(hash.bytes(&sum.to_le_bytes()).finish())
    }
}
