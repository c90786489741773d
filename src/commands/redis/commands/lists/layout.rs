//! The storage layout of a list in an ordered map: each element is the value of a field, and the
//! field encodes the element's *position*. This is a persistent format.
//!
//! A position is a sequence of numbers, and positions are ordered like the section numbers of a
//! book. A pushed element gets a single number, just beyond its neighbour's. Only an element
//! inserted in the middle needs more: 5.0 comes between 5 and 6, 5.-1 before 5.0, and 5.1 after it.
//! An insertion therefore doesn't move other elements.
//!
//! Each number is encoded as a header byte followed by its `n` lowest bytes, big-endian:
//!
//! ```text
//! number >= 0:  0x80 + n | n bytes       0 = 80      255 = 81 ff
//! number <  0:  0x7f - n | n bytes      -1 = 7f     -257 = 7d fe ff
//! ```
//!
//! `n` is as small as possible, so the encoded bytes sort in numeric order.

use std::iter;
use std::ops::Range;

use bytes::Bytes;
use raft_state::kv::Map;
use raft_state::kv::MapKind::List;

use crate::redis::commands::pop::CollectionEnd;
use crate::redis::error::Result;
use crate::redis::keyspace::Keyspace;

/// The header bytes of the numbers 0 and -1.
const NON_NEGATIVE_HEADER: u8 = 0x80;
const NEGATIVE_HEADER: u8 = 0x7f;

/// If an inserted element's position has more numbers than this, its neighbours are renumbered.
const MAX_POSITION_DEPTH: usize = 16;

/// A renumbering covers at most `2^MAX_SECTION_HEIGHT` elements and `MAX_RENUMBERED_BYTES` bytes,
/// so that it fits in one log entry.
const MAX_SECTION_HEIGHT: usize = 14;
const MAX_RENUMBERED_BYTES: usize = 1 << 20;

/// The cost of finding both ends of a `ListSection` in the map, in steps.
const SECTION_STEPS: usize = 8;

fn encode_position(position: &[i64]) -> Vec<u8> {
    let mut field = Vec::new();
    for &number in position {
        // Leading bytes that only extend the sign are omitted.
        let sign_bits = if number < 0 { number.leading_ones() } else { number.leading_zeros() };
        let skipped_bytes = sign_bits as usize / 8;
        let bytes = &number.to_be_bytes()[skipped_bytes..];
        let length = bytes.len() as u8;
        field.push(if number < 0 {
            NEGATIVE_HEADER - length
        } else {
            NON_NEGATIVE_HEADER + length
        });
        field.extend(bytes);
    }
    field
}

fn decode_position(field: &[u8]) -> impl Iterator<Item = i64> {
    let mut bytes = field.iter().copied();
    iter::from_fn(move || {
        let header = bytes.next()?;
        let is_negative = header <= NEGATIVE_HEADER;
        let length =
            if is_negative { NEGATIVE_HEADER - header } else { header - NON_NEGATIVE_HEADER };
        // Starting with all bits set sign-extends a negative number.
        let mut number: i64 = if is_negative { -1 } else { 0 };
        for byte in bytes.by_ref().take(length.into()) {
            number = (number << 8) | i64::from(byte);
        }
        Some(number)
    })
}

/// Formats an encoded position, for example as `5.-1`. Returns `None` if `field` is not a valid
/// position.
pub(in crate::redis) fn format_position(field: &[u8]) -> Option<String> {
    let position: Vec<i64> = decode_position(field).collect();
    let numbers: Vec<String> = position.iter().map(i64::to_string).collect();
    (!field.is_empty() && encode_position(&position) == field).then(|| numbers.join("."))
}

/// Returns a short position between the encoded positions `before` and `after`. An empty slice
/// represents an end of the list.
///
/// For example, the result is 7 between 5 and 9, 5.0 between 5 and 6, and 5.1 between 5.0 and 6.
fn position_between(before: &[u8], after: &[u8]) -> Vec<i64> {
    let mut before = decode_position(before);
    let mut after = decode_position(after);
    let mut position = Vec::new();
    let last_number = loop {
        match (before.next(), after.next()) {
            (None, None) => break 0,
            (Some(low), None) => break low.saturating_add(1),
            (None, Some(high)) => break high.saturating_sub(1),
            (Some(low), Some(high)) if low.abs_diff(high) > 1 => break low.midpoint(high),
            (Some(low), Some(high)) => {
                // No number lies between these two, so go one level deeper.
                position.push(low);
                if low != high {
                    // The position is already less than `after`, whatever numbers follow.
                    after = decode_position(&[]);
                }
            }
        }
    };
    position.push(last_number);
    position
}

/// Inserts `element` so that `rank` elements precede it.
pub(super) fn insert(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    rank: usize,
    element: &[u8],
) -> Result<()> {
    let list = keyspace.get_map(key, List)?;
    let field_at = |rank: usize| list.nth(rank).map(|(field, _)| field);
    let before = rank.checked_sub(1).and_then(field_at).unwrap_or_default();
    let after = field_at(rank).unwrap_or_default();
    let position = position_between(before, after);
    keyspace.set_field(key, List, &encode_position(&position), element)?;
    if position.len() > MAX_POSITION_DEPTH {
        renumber_around(keyspace, key, &position)?;
    }
    Ok(())
}

/// The elements whose positions share a prefix.
struct ListSection {
    /// The shared prefix, encoded.
    prefix: Vec<u8>,
    /// The elements' zero-based indexes in the list.
    ranks: Range<usize>,
}

/// Returns the smallest section around `position` that is sparse, meaning that it has at most
/// 2^height elements. A section's height is the count of trailing numbers of `position` that its
/// prefix omits. `position` must have more than `MAX_SECTION_HEIGHT` numbers.
fn find_sparse_section(list: Map<'_>, position: &[i64]) -> Option<ListSection> {
    (2..=MAX_SECTION_HEIGHT).find_map(|height| {
        let prefix = encode_position(&position[..position.len() - height]);
        let ranks = list.prefix_ranks(&prefix);
        let is_sparse = ranks.len() <= 1 << height;
        is_sparse.then_some(ListSection { prefix, ranks })
    })
}

/// Shortens a position that has grown long through repeated insertions between the two most
/// recently inserted elements.
///
/// As in a scapegoat tree, this flattens a sparse section: the elements of section `5` become 5,
/// 5.0, 5.1 and so on. On average, an insertion renumbers a logarithmic number of elements.
fn renumber_around(keyspace: &mut Keyspace<'_>, key: &[u8], position: &[i64]) -> Result<()> {
    let list = keyspace.get_map(key, List)?;
    keyspace.charge_steps(SECTION_STEPS * MAX_SECTION_HEIGHT)?;
    // A long position only wastes memory, so it can be left as is if no section is suitable.
    let Some(ListSection { prefix, ranks }) = find_sparse_section(list, position) else {
        return Ok(());
    };
    keyspace.charge_steps(ranks.len())?;
    let fields = list.range(ranks);
    let total_bytes: usize =
        fields.clone().map(|(field, element)| field.len() + element.len()).sum();
    if total_bytes > MAX_RENUMBERED_BYTES {
        return Ok(());
    }
    let elements =
        fields.map(|(_, element)| keyspace.copy_bytes(element)).collect::<Result<Vec<_>>>()?;
    let Some((first, rest)) = elements.split_first() else { return Ok(()) };

    // Write the first element before removing the rest, because removing the last field would
    // delete the key.
    keyspace.set_field(key, List, &prefix, first)?;
    let ranks = keyspace.get_map(key, List)?.prefix_ranks(&prefix);
    keyspace.remove_ranks(key, List, ranks.start + 1..ranks.end)?;
    for (number, element) in (0..).zip(rest) {
        let field = [&prefix[..], &encode_position(&[number])].concat();
        keyspace.set_field(key, List, &field, element)?;
    }
    Ok(())
}

/// Removes up to `count` elements from `end`, and returns them in pop order.
pub(super) fn pop(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    end: CollectionEnd,
    count: usize,
) -> Result<Vec<Bytes>> {
    let list = keyspace.get_map(key, List)?;
    let ranks = end.ranks(count, list.len());
    let mut elements = Vec::new();
    for (_, element) in end.iterate(list.range(ranks.clone())) {
        elements.push(keyspace.copy_bytes(element)?);
    }
    keyspace.remove_ranks(key, List, ranks)?;
    Ok(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_encoding_is_stable_and_preserves_order() {
        let cases: [(&[i64], &[u8]); 11] = [
            (&[i64::MIN], &[0x77, 0x80, 0, 0, 0, 0, 0, 0, 0]),
            (&[-257], &[0x7d, 0xfe, 0xff]),
            (&[-256], &[0x7e, 0]),
            (&[-2], &[0x7e, 0xfe]),
            (&[-1], &[0x7f]),
            (&[0], &[0x80]),
            (&[0, -1], &[0x80, 0x7f]),
            (&[0, 1, 0], &[0x80, 0x81, 1, 0x80]),
            (&[255], &[0x81, 0xff]),
            (&[1_000_000], &[0x83, 0x0f, 0x42, 0x40]),
            (&[i64::MAX], &[0x88, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]),
        ];
        assert!(cases.is_sorted_by_key(|(_, field)| *field));
        for (position, field) in cases {
            assert_eq!(encode_position(position), field);
            assert_eq!(decode_position(field).collect::<Vec<_>>(), position);
        }
    }
}
