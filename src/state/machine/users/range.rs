//! The range of keys that a watch covers.

use raft_model::{ByteReader, Malformed, PutBytes};

use crate::machine::fields::MAX_KEY_BYTES;

/// A range of keys in order. It includes its first key and excludes its end.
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
    from: Vec<u8>,
    /// Empty if the range has no end.
    to: Vec<u8>,
}

impl KeyRange {
    /// All keys.
    #[must_use]
    pub const fn all() -> KeyRange {
        KeyRange { from: Vec::new(), to: Vec::new() }
    }

    /// Only this key.
    #[must_use]
    pub fn key(key: &[u8]) -> KeyRange {
        KeyRange { from: key.to_vec(), to: [key, &[0]].concat() }
    }

    /// All keys with this prefix.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        let mut to = prefix.to_vec();
        while let Some(last) = to.pop() {
            if last < u8::MAX {
                to.push(last + 1);
                break;
            }
        }
        KeyRange { from: prefix.to_vec(), to }
    }

    /// The keys from `from`, included, to `to`, excluded. An empty `to` means that there is no end.
    #[must_use]
    pub fn between(from: &[u8], to: &[u8]) -> KeyRange {
        KeyRange { from: from.to_vec(), to: to.to_vec() }
    }

    /// The lowest key that the range can contain.
    #[must_use]
    pub fn from(&self) -> &[u8] {
        &self.from
    }

    /// The first key after the range; `None` if the range has no end.
    #[must_use]
    pub fn to(&self) -> Option<&[u8]> {
        Some(&self.to[..]).filter(|to| !to.is_empty())
    }

    /// Whether the range contains `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from[..] <= *key && self.to().is_none_or(|to| key < to)
    }

    /// Whether the range contains every key that `other` can contain.
    #[must_use]
    pub fn covers(&self, other: &KeyRange) -> bool {
        self.from <= other.from
            && self.to().is_none_or(|to| other.to().is_some_and(|other| other <= to))
    }

    /// Appends the encoding to `out`. docs/state-machine.md describes it byte by byte.
    ///
    /// # Panics
    ///
    /// If `from` or `to` has 4 GiB or more: that has no encoding.
    pub fn encode(&self, out: &mut impl PutBytes) {
        out.put_long_bytes(&self.from);
        out.put_long_bytes(&self.to);
    }

    /// Reads what [`KeyRange::encode`] wrote; nothing may follow it.
    pub fn decode(bytes: &[u8]) -> Result<KeyRange, Malformed> {
        let mut reader = ByteReader::new(bytes);
        let range = KeyRange::read(&mut reader)?;
        reader.finish()?;
        Ok(range)
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<KeyRange, Malformed> {
        let from = reader.long_bytes("from", MAX_KEY_BYTES)?.to_vec();
        // A range of one key ends at that key with one more byte.
        let to = reader.long_bytes("to", MAX_KEY_BYTES + 1)?.to_vec();
        Ok(KeyRange { from, to })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_alone_is_a_range_of_one() {
        let range = KeyRange::key(b"ab");
        assert!(range.contains(b"ab"));
        assert!(!range.contains(b"a") && !range.contains(b"ab\0") && !range.contains(b"b"));
    }

    #[test]
    fn a_prefix_has_all_keys_that_begin_with_it_whatever_its_last_bytes_are() {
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
    fn a_range_reads_back_as_it_was_written() {
        let longest = vec![7; MAX_KEY_BYTES as usize];
        for range in [KeyRange::all(), KeyRange::key(&longest), KeyRange::between(b"a", b"")] {
            let mut bytes = Vec::new();
            range.encode(&mut bytes);
            assert_eq!(KeyRange::decode(&bytes), Ok(range));
        }
    }
}
