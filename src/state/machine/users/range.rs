//! Key ranges, as used by watches and permission checks.

use raft_model::{ByteReader, DecodeError, PutBytes};

use crate::machine::fields::MAX_KEY_BYTES;

/// A half-open range of keys: the start is inclusive and the end is exclusive.
///
/// ```
/// # mod raft_node { pub use raft_state::kv; }
/// use raft_node::kv::KeyRange;
///
/// let users = KeyRange::prefix(b"user:");
/// assert!(users.contains(b"user:1") && !users.contains(b"user"));
/// assert_eq!(users, KeyRange::between(b"user:", b"user;"));
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct KeyRange {
    start: Vec<u8>,
    /// Empty if the range has no upper bound.
    end: Vec<u8>,
}

impl KeyRange {
    /// All keys.
    #[must_use]
    pub const fn all() -> KeyRange {
        KeyRange { start: Vec::new(), end: Vec::new() }
    }

    /// Only this key.
    #[must_use]
    pub fn key(key: &[u8]) -> KeyRange {
        KeyRange { start: key.to_vec(), end: [key, &[0]].concat() }
    }

    /// All keys with this prefix.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        // The end is the prefix without trailing 0xff bytes, with its last byte incremented. If no
        // byte remains, the range is unbounded.
        let mut end = prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < u8::MAX {
                end.push(last + 1);
                break;
            }
        }
        KeyRange { start: prefix.to_vec(), end }
    }

    /// The keys from `start` (inclusive) to `end` (exclusive). An empty `end` means no upper bound.
    #[must_use]
    pub fn between(start: &[u8], end: &[u8]) -> KeyRange {
        KeyRange { start: start.to_vec(), end: end.to_vec() }
    }

    /// The lowest key that the range can contain.
    #[must_use]
    pub fn start(&self) -> &[u8] {
        &self.start
    }

    /// The exclusive upper bound, or `None` if the range is unbounded.
    #[must_use]
    pub fn end(&self) -> Option<&[u8]> {
        Some(&self.end[..]).filter(|end| !end.is_empty())
    }

    /// Whether the range contains `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start[..] <= *key && self.end().is_none_or(|end| key < end)
    }

    /// Whether the range contains every key that `other` can contain.
    #[must_use]
    pub fn covers(&self, other: &KeyRange) -> bool {
        self.start <= other.start
            && self.end().is_none_or(|end| other.end().is_some_and(|other_end| other_end <= end))
    }

    /// Appends the encoding to `out`. docs/specs/state-machine.md describes it byte by byte.
    ///
    /// # Panics
    ///
    /// Panics if either bound is 4 GiB or longer.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_long_bytes(&self.start);
        out.put_long_bytes(&self.end);
    }

    /// Decodes the output of [`KeyRange::encode`]. Rejects trailing bytes.
    pub fn decode(bytes: &[u8]) -> Result<KeyRange, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        let range = KeyRange::decode_from(&mut reader)?;
        reader.finish()?;
        Ok(range)
    }

    pub(crate) fn decode_from(reader: &mut ByteReader<'_>) -> Result<KeyRange, DecodeError> {
        let start = reader.long_bytes("from", MAX_KEY_BYTES)?.to_vec();
        // A single-key range ends at that key plus one byte.
        let end = reader.long_bytes("to", MAX_KEY_BYTES + 1)?.to_vec();
        Ok(KeyRange { start, end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_key_range_contains_only_that_key() {
        let range = KeyRange::key(b"ab");
        assert!(range.contains(b"ab"));
        assert!(!range.contains(b"a") && !range.contains(b"ab\0") && !range.contains(b"b"));
    }

    #[test]
    fn prefix_range_handles_trailing_0xff_bytes() {
        for prefix in [&b""[..], b"a", b"a\xff", b"\xff\xff", b"a\xff\xff"] {
            let range = KeyRange::prefix(prefix);
            for key in
                [&b"\0"[..], b"a", b"a\xfe", b"a\xff", b"a\xff\xff\xff", b"b", b"\xff\xff\x01"]
            {
                assert_eq!(range.contains(key), key.starts_with(prefix), "{prefix:?} {key:?}");
            }
        }
    }

    #[test]
    fn range_round_trips() {
        let longest = vec![7; MAX_KEY_BYTES as usize];
        for range in [KeyRange::all(), KeyRange::key(&longest), KeyRange::between(b"a", b"")] {
            let mut bytes = Vec::new();
            range.encode(&mut bytes);
            assert_eq!(KeyRange::decode(&bytes), Ok(range));
        }
    }
}
