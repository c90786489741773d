//! Reduces a value to a few bytes, so that values of any size can be compared without holding them.

use std::hash::{DefaultHasher, Hash, Hasher};

use raft_commands::redis::elements::Element;
use raft_commands::redis::hyperloglog_registers;
use raft_state::kv::MapKind;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fingerprint {
    /// The key doesn't exist.
    Absent,
    /// The hash of a string.
    String(u64),
    /// The hash of a HyperLogLog's registers. Its bytes may differ after the same commands: only Redis
    /// caches the count in them, and its `hll-sparse-max-bytes` may choose another encoding.
    HyperLogLog(u64),
    /// The sum of the elements' hashes. A sum doesn't depend on their order, which differs between Redis
    /// and the cluster.
    Collection(MapKind, u64),
}

impl Fingerprint {
    pub(super) fn of_string(string: &[u8]) -> Fingerprint {
        match hyperloglog_registers(string) {
            Some(registers) => Fingerprint::HyperLogLog(hash(registers)),
            None => Fingerprint::String(hash(string)),
        }
    }

    /// Adds a part of a collection. `offset` is the number of elements in the earlier parts, whose
    /// fingerprint is `self`. For the first part, `self` is ignored.
    pub(super) fn with_part(self, kind: MapKind, offset: u64, elements: &[Element]) -> Fingerprint {
        let mut sum = match self {
            Fingerprint::Collection(_, earlier_sum) if offset > 0 => earlier_sum,
            // Of all collections, only a stream can exist without elements.
            _ if elements.is_empty() && kind != MapKind::Stream => return Fingerprint::Absent,
            _ => 0,
        };
        for (element, index) in elements.iter().zip(offset..) {
            sum = sum.wrapping_add(hash_element(kind, index, element));
        }
        Fingerprint::Collection(kind, sum)
    }
}

fn hash_element(kind: MapKind, index: u64, element: &Element) -> u64 {
    match (kind, &element[..]) {
        // The order of a list matters.
        (MapKind::List, _) => hash((index, element)),
        (MapKind::SortedSet, [member, score]) => hash((member, score_bits(score))),
        (MapKind::Stream, [tag, ..]) => hash_stream_element(tag, element),
        _ => hash(element),
    }
}

/// The same bits for all spellings of a score, such as "100" and "1e2".
fn score_bits(text: &[u8]) -> Option<u64> {
    let score: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    // Adding zero turns -0.0 into 0.0.
    Some((score + 0.0).to_bits())
}

/// Redis replicates only some changes of consumers, times and counters. So these are left out.
fn hash_stream_element(tag: &[u8], element: &Element) -> u64 {
    let compared_words = match tag {
        b"consumer" => return 0,
        b"end" => 2,     // tag, last id
        b"group" => 3,   // tag, name, last delivered id
        b"pending" => 4, // tag, group, id, consumer
        _ => return hash(element),
    };
    hash(element.get(..compared_words))
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fingerprint of a collection with these parts. Spaces separate the words of an element.
    fn of(kind: MapKind, parts: &[&[&'static str]]) -> Fingerprint {
        let mut fingerprint = Fingerprint::Absent;
        let mut offset = 0;
        for part in parts {
            let words = |element: &&'static str| element.split(' ').map(Into::into).collect();
            let elements: Vec<Element> = part.iter().map(words).collect();
            fingerprint = fingerprint.with_part(kind, offset, &elements);
            offset += part.len() as u64;
        }
        fingerprint
    }

    #[test]
    fn an_intact_hyperloglog_depends_only_on_its_registers() {
        let sparse = |body: &[u8]| {
            Fingerprint::of_string(&[b"HYLL\x01\0\0\0\x07\0\0\0\0\0\0\x80", body].concat())
        };
        let empty_dense = Fingerprint::of_string(&[&b"HYLL"[..], &[0; 12_300]].concat());
        assert_eq!(sparse(b"\x7f\xff"), empty_dense);
        assert_ne!(sparse(b"\x7f\xfe\x80"), empty_dense);
        // These have too few registers, so their bytes are compared.
        assert_ne!(sparse(b"\x01"), sparse(b"\x02"));
    }

    #[test]
    fn only_a_list_depends_on_its_order_and_nothing_on_its_parts() {
        let set = of(MapKind::Set, &[&["a"], &["b"]]);
        assert_eq!(set, of(MapKind::Set, &[&["a", "b"]]));
        assert_eq!(set, of(MapKind::Set, &[&["b", "a"]]));
        assert_ne!(set, of(MapKind::Set, &[&["a", "c"]]));

        let list = of(MapKind::List, &[&["a"], &["b"]]);
        assert_eq!(list, of(MapKind::List, &[&["a", "b"]]));
        assert_ne!(list, of(MapKind::List, &[&["b", "a"]]));

        let scored = |element| of(MapKind::SortedSet, &[&[element]]);
        assert_eq!(scored("a 1e2"), scored("a 100"));
        assert_ne!(scored("a 1"), scored("a 100"));
    }
}
