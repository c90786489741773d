//! The in-memory representation of tree keys, optimized for fast comparison.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use raft_model::read_uint_le;

use super::tree::KeyComparator;

/// Keys up to this length are stored inline in the tree node.
const MAX_INLINE_BYTES: usize = 22;

/// The length of the key prefix that is compared as one integer.
const HEAD_BYTES: usize = size_of::<u128>();

/// A key, ordered by its bytes.
///
/// A lookup spends most of its time comparing keys. A short key is stored inline, so comparing it
/// follows no pointer. With a million 16-byte keys, this halves the lookup time, and saves an
/// allocation and about 35 bytes per key.
#[derive(Clone)]
pub enum Key {
    /// A key that is stored inline.
    #[allow(missing_docs)]
    Inline { length: u8, bytes: [u8; MAX_INLINE_BYTES] },
    /// A key on the heap, which clones share.
    Heap(Arc<[u8]>),
}

impl Key {
    /// Copies the bytes.
    #[inline(always)]
    pub fn new(key: &[u8]) -> Key {
        if key.len() > MAX_INLINE_BYTES {
            return Key::Heap(key.into());
        }
        let mut bytes = [0; MAX_INLINE_BYTES];
        // Copies of a constant length need no call.
        let (head, tail) = key.split_at(key.len().min(HEAD_BYTES));
        bytes[..HEAD_BYTES].copy_from_slice(&read_uint_le(head).to_le_bytes());
        bytes[HEAD_BYTES..]
            .copy_from_slice(&read_uint_le(tail).to_le_bytes()[..MAX_INLINE_BYTES - HEAD_BYTES]);
        Key::Inline { length: key.len() as u8, bytes }
    }

    /// The bytes of the key.
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Key::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Key::Heap(bytes) => bytes,
        }
    }

    /// The first 16 bytes of an inline key as an integer. They decide most comparisons.
    #[inline(always)]
    fn inline_head(&self) -> Option<u128> {
        let Key::Inline { bytes, .. } = self else { return None };
        let (head, _) = to_integers(bytes);
        Some(head)
    }
}

impl KeyComparator<Key> for [u8] {
    fn compare_key(&self, key: &Key) -> Ordering {
        compare_bytes(key.as_bytes(), self)
    }
}

/// A key prepared for searching. Comparing it with an inline key takes two integer comparisons
/// instead of a bytewise comparison.
#[derive(Debug)]
pub(crate) struct SearchKey<'a> {
    bytes: &'a [u8],
    /// The key's first bytes, as converted by [`to_integers`].
    head: u128,
    tail: u64,
}

impl<'a> SearchKey<'a> {
    #[inline]
    pub(crate) fn new(key: &'a [u8]) -> SearchKey<'a> {
        let (head, tail) = to_integers(&key[..key.len().min(MAX_INLINE_BYTES)]);
        SearchKey { bytes: key, head, tail }
    }

    pub(crate) const fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Whether `self >= other`. Short keys need no branch on their content.
    #[inline(always)]
    pub(crate) fn is_at_least_bytes(&self, other: &[u8]) -> bool {
        let head = match other.first_chunk() {
            Some(head) => u128::from_be_bytes(*head),
            None => read_uint_le(other).swap_bytes(),
        };
        if other.len() > self.bytes.len().min(HEAD_BYTES) && head == self.head {
            return compare_bytes(other, self.bytes).is_le();
        }
        head <= self.head
    }
}

impl KeyComparator<Key> for SearchKey<'_> {
    #[inline(never)]
    fn compare_key(&self, key: &Key) -> Ordering {
        match key {
            // Inline keys are zero-padded. If the integers are equal, one key is a prefix of the
            // other, apart from padding, so the shorter key sorts first.
            Key::Inline { length, bytes } => {
                let length = usize::from(*length);
                to_integers(bytes)
                    .cmp(&(self.head, self.tail))
                    .then_with(|| length.cmp(&self.bytes.len()))
            }
            Key::Heap(bytes) => (**bytes).cmp(self.bytes),
        }
    }

    #[inline(always)]
    fn is_at_least(&self, key: &Key) -> bool {
        match key.inline_head() {
            Some(head) if head != self.head => head < self.head,
            _ => self.compare_key(key).is_le(),
        }
    }
}

/// Searches `len` sorted keys for `target`. Returns its position, or `Err` with the position where
/// it would be inserted.
#[inline(always)]
pub(crate) fn binary_search<'a>(
    len: usize,
    target: &[u8],
    key_at: impl Fn(usize) -> &'a [u8],
) -> Result<usize, usize> {
    let mut low = 0;
    let mut high = len;
    while low < high {
        let middle = low.midpoint(high);
        match compare_bytes(key_at(middle), target) {
            Ordering::Less => low = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => high = middle,
        }
    }
    Err(low)
}

/// Equivalent to `==`, without a call of `memcmp` for short keys and names.
#[inline(always)]
pub fn are_equal(left: &[u8], right: &[u8]) -> bool {
    match left.len() {
        len if len != right.len() => false,
        0..16 => read_uint_le(left) == read_uint_le(right),
        16..=32 => {
            left.first_chunk::<16>() == right.first_chunk()
                && left.last_chunk::<16>() == right.last_chunk()
        }
        _ => left == right,
    }
}

/// Equivalent to `cmp`. Most keys are short or differ early, so calling `memcmp` would be slower.
#[inline(always)]
fn compare_bytes(left: &[u8], right: &[u8]) -> Ordering {
    if let (Some(left_head), Some(right_head)) = (left.first_chunk(), right.first_chunk())
        && left_head != right_head
    {
        return u128::from_be_bytes(*left_head).cmp(&u128::from_be_bytes(*right_head));
    }
    let common_len = left.len().min(right.len());
    if !(8..=64).contains(&common_len) {
        return left.cmp(right);
    }
    let word_at = |key: &[u8], offset: usize| {
        u64::from_be_bytes(*key[offset..].first_chunk().expect("the offset is within both keys"))
    };
    let mut offset = 0;
    while offset + 8 < common_len && word_at(left, offset) == word_at(right, offset) {
        offset += 8;
    }
    // The last word may overlap the one before it.
    let offset = offset.min(common_len - 8);
    word_at(left, offset).cmp(&word_at(right, offset)).then(left.len().cmp(&right.len()))
}

/// Converts an inline key to two integers that sort like its zero-padded bytes.
#[inline(always)]
fn to_integers(bytes: &[u8]) -> (u128, u64) {
    let (head, tail) = bytes.split_at(bytes.len().min(HEAD_BYTES));
    (read_uint_le(head).swap_bytes(), (read_uint_le(tail) as u64).swap_bytes())
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        match (self.inline_head(), other.inline_head()) {
            (Some(head), Some(other_head)) if head != other_head => head.cmp(&other_head),
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_bytes().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_counts_in_copies_and_for_equality() {
        for length in 1..=40 {
            let bytes: Vec<u8> = (1..=length).collect();
            assert_eq!(Key::new(&bytes).as_bytes(), bytes);
            assert!(are_equal(&bytes, &bytes) && !are_equal(&bytes, &[&bytes[..], &[0]].concat()));
            for position in 0..bytes.len() {
                let mut other = bytes.clone();
                other[position] = 0;
                assert!(!are_equal(&bytes, &other), "{other:?}");
            }
        }
    }

    #[test]
    fn key_fits_in_three_words() {
        assert_eq!(size_of::<Key>(), 24);
    }

    #[test]
    fn search_key_ordering_matches_byte_ordering() {
        let mut keys = Vec::new();
        for length in [0, 1, 2, 7, 8, 9, 15, 16, 17, 21, 22, 23, 24, 40, 64, 65] {
            for (fill_byte, last_byte) in [(0, 0), (0, 1), (7, 0), (7, 9), (255, 255), (255, 0)] {
                let mut key = vec![fill_byte; length];
                key.pop();
                key.push(last_byte);
                keys.push(key);
            }
        }
        for left in &keys {
            for right in &keys {
                let ordering = SearchKey::new(right).compare_key(&Key::new(left));
                assert_eq!(ordering, left.cmp(right), "{left:?} and {right:?}");
                assert_eq!(SearchKey::new(right).is_at_least(&Key::new(left)), ordering.is_le());
                assert_eq!(
                    Key::new(left).cmp(&Key::new(right)),
                    ordering,
                    "{left:?} and {right:?}"
                );
                assert_eq!(super::compare_bytes(left, right), ordering, "{left:?} and {right:?}");
            }
        }
    }

    #[test]
    fn keys_of_any_length_sort_by_bytes() {
        let mut keys: Vec<Key> = [0, 1, 5, 21, 22, 23, 40]
            .iter()
            .flat_map(|&length| [0, 1, 255].map(|byte| Key::new(&vec![byte; length])))
            .collect();
        keys.sort();
        let mut bytes: Vec<Vec<u8>> = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        assert!(bytes.is_sorted());
        bytes.dedup();
        assert_eq!(bytes.len(), 19, "the empty key occurs three times");
    }
}
