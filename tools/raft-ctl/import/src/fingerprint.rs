//! Hashes values, so that values of any size can be compared without keeping them in memory.

use std::hash::{DefaultHasher, Hash, Hasher};

use raft_commands::redis::elements::Element;
use raft_commands::redis::hyperloglog_registers;
use raft_state::kv::MapKind;

use super::source::RecordValue;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ValueFingerprint {
    /// The key doesn't exist.
    #[default]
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

impl ValueFingerprint {
    pub(super) fn from_string(string: &[u8]) -> ValueFingerprint {
        match hyperloglog_registers(string) {
            Some(registers) => ValueFingerprint::HyperLogLog(hash(registers)),
            None => ValueFingerprint::String(hash(string)),
        }
    }

    /// Returns the fingerprint of a key after its next record. `self` is that of its earlier ones.
    pub(super) fn with_value(self, value: &RecordValue) -> ValueFingerprint {
        match value {
            RecordValue::Absent => ValueFingerprint::Absent,
            RecordValue::String(value) => ValueFingerprint::from_string(value),
            RecordValue::Part(part) => self.with_part(part.kind, part.offset, &part.elements),
        }
    }

    /// Adds a part of a collection. `offset` is the number of elements in the earlier parts, whose
    /// fingerprint is `self`. For the first part, `self` is ignored.
    pub(super) fn with_part(
        self,
        kind: MapKind,
        offset: u64,
        elements: &[Element],
    ) -> ValueFingerprint {
        let mut sum = match self {
            ValueFingerprint::Collection(_, earlier_sum) if offset > 0 => earlier_sum,
            // Of all collections, only a stream can exist without elements.
            _ if elements.is_empty() && kind != MapKind::Stream => return ValueFingerprint::Absent,
            _ => 0,
        };
        for (element, index) in elements.iter().zip(offset..) {
            sum = sum.wrapping_add(hash_element(kind, index, element));
        }
        ValueFingerprint::Collection(kind, sum)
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

/// Returns the same bits for every notation of a score, such as "100" and "1e2".
fn score_bits(text: &[u8]) -> Option<u64> {
    let score: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    // Adding zero turns -0.0 into 0.0.
    Some((score + 0.0).to_bits())
}

/// Ignores consumers, timestamps and counters, since Redis replicates only some of their changes.
fn hash_stream_element(tag: &[u8], element: &Element) -> u64 {
    let compared_field_count = match tag {
        b"consumer" => return 0,
        b"end" => 2,     // tag, last id
        b"group" => 3,   // tag, name, last delivered id
        b"pending" => 4, // tag, group, id, consumer
        _ => return hash(element),
    };
    hash(element.get(..compared_field_count))
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fingerprints a collection with these parts. Spaces separate the fields of an element.
    fn fingerprint_parts(kind: MapKind, parts: &[&[&'static str]]) -> ValueFingerprint {
        let mut fingerprint = ValueFingerprint::Absent;
        let mut offset = 0;
        for part in parts {
            let split_fields =
                |element: &&'static str| element.split(' ').map(Into::into).collect();
            let elements: Vec<Element> = part.iter().map(split_fields).collect();
            fingerprint = fingerprint.with_part(kind, offset, &elements);
            offset += part.len() as u64;
        }
        fingerprint
    }

    #[test]
    fn valid_hyperloglog_fingerprint_depends_only_on_registers() {
        // A 16-byte header with a cached count, followed by run-length encoded registers.
        // `\x7f\xff` is a run of all 16,384 registers at zero.
        let sparse = |body: &[u8]| {
            ValueFingerprint::from_string(&[b"HYLL\x01\0\0\0\x07\0\0\0\0\0\0\x80", body].concat())
        };
        let empty_dense = ValueFingerprint::from_string(&[&b"HYLL"[..], &[0; 12_300]].concat());
        assert_eq!(sparse(b"\x7f\xff"), empty_dense);
        assert_ne!(sparse(b"\x7f\xfe\x80"), empty_dense);
        // These have too few registers, so their bytes are compared.
        assert_ne!(sparse(b"\x01"), sparse(b"\x02"));
    }

    #[test]
    fn fingerprint_ignores_part_boundaries_and_order_except_for_lists() {
        let set = fingerprint_parts(MapKind::Set, &[&["a"], &["b"]]);
        assert_eq!(set, fingerprint_parts(MapKind::Set, &[&["a", "b"]]));
        assert_eq!(set, fingerprint_parts(MapKind::Set, &[&["b", "a"]]));
        assert_ne!(set, fingerprint_parts(MapKind::Set, &[&["a", "c"]]));

        let list = fingerprint_parts(MapKind::List, &[&["a"], &["b"]]);
        assert_eq!(list, fingerprint_parts(MapKind::List, &[&["a", "b"]]));
        assert_ne!(list, fingerprint_parts(MapKind::List, &[&["b", "a"]]));

        let sorted_set = |element| fingerprint_parts(MapKind::SortedSet, &[&[element]]);
        assert_eq!(sorted_set("a 1e2"), sorted_set("a 100"));
        assert_ne!(sorted_set("a 1"), sorted_set("a 100"));
    }
}
