//! How a list lies in a map: each element is the value of a field, and that field is its position.
//!
//! A position is a sequence of numbers, and positions are ordered like the sections of a book. A pushed
//! element gets one number, beyond that of its neighbour. Only an element that is inserted needs more:
//! between 5 and 6 comes 5.0, before that 5.-1, and after it 5.1.
//!
//! A number is the byte `0x80 + n`, or `0x7f - n` if it is negative, and its `n` lowest bytes, highest
//! first. `n` is as small as it can be, so the bytes are ordered as the numbers are.

use bytes::Bytes;

use crate::kv::MapKind::List;
use crate::redis::commands::pops::End;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;

/// An insertion whose position has more numbers renumbers its neighbours.
const MAX_DEPTH: usize = 16;

/// It renumbers at most 2 to the power of this many, with at most so many bytes, so that an entry holds them.
const MAX_HEIGHT: usize = 14;
const MAX_RENUMBERED_BYTES: usize = 1 << 20;

fn encode(position: &[i64]) -> Vec<u8> {
    let mut field = Vec::new();
    for &number in position {
        let magnitude = if number < 0 { !number } else { number };
        let length = 8 - magnitude.leading_zeros() as u8 / 8;
        field.push(if number < 0 { 0x7f - length } else { 0x80 + length });
        field.extend(&number.to_be_bytes()[usize::from(8 - length)..]);
    }
    field
}

fn decode(field: &[u8]) -> impl Iterator<Item = i64> {
    let mut bytes = field.iter().copied();
    std::iter::from_fn(move || {
        let head = bytes.next()?;
        let (sign, length) = if head < 0x80 { (-1, 0x7f - head) } else { (0, head - 0x80) };
        Some(bytes.by_ref().take(length.into()).fold(sign, |all, it| all << 8 | i64::from(it)))
    })
}

/// A short position between two others. An empty one stands for an end of the list.
fn between(before: &[u8], after: &[u8]) -> Vec<i64> {
    let (mut before, mut after, mut position) = (decode(before), decode(after), Vec::new());
    let last = loop {
        match (before.next(), after.next()) {
            (None, None) => break 0,
            (Some(low), None) => break low.saturating_add(1),
            (None, Some(high)) => break high.saturating_sub(1),
            (Some(low), Some(high)) if low.abs_diff(high) > 1 => break low.midpoint(high),
            (Some(low), Some(high)) => {
                position.push(low);
                if low != high {
                    // Whatever follows now is less than `after`.
                    after = decode(&[]);
                }
            }
        }
    };
    position.push(last);
    position
}

/// Inserts an element so that it has this rank.
pub(super) fn insert(keys: &mut Keyspace<'_>, key: &[u8], rank: usize, new: &[u8]) -> Result<()> {
    let list = keys.map(key, List)?;
    let field = |rank: Option<usize>| rank.and_then(|it| list.nth(it)).unwrap_or_default().0;
    let position = between(field(rank.checked_sub(1)), field(Some(rank)));
    keys.set_field(key, List, &encode(&position), new)?;
    if position.len() > MAX_DEPTH { shorten(keys, key, &position) } else { Ok(()) }
}

/// Shortens a position, which has grown because insertions went between the latest two again and again.
///
/// As in a scapegoat tree, it flattens the smallest section around it that has few elements for its height.
/// So an insertion renumbers a logarithmic number of elements on average.
fn shorten(keys: &mut Keyspace<'_>, key: &[u8], position: &[i64]) -> Result<()> {
    let list = keys.map(key, List)?;
    keys.spend(8 * MAX_HEIGHT)?;
    let sparse = (2..=MAX_HEIGHT).find_map(|height| {
        let section = encode(&position[..position.len() - height]);
        let ranks = list.with_prefix(&section);
        (ranks.len() <= 1 << height).then_some((section, ranks))
    });
    let Some((section, ranks)) = sparse else { return Ok(()) };
    keys.spend(ranks.len())?;
    let old = list.range(ranks);
    let bytes: usize = old.clone().map(|(field, element)| field.len() + element.len()).sum();
    if bytes > MAX_RENUMBERED_BYTES {
        return Ok(());
    }
    let elements = old.map(|(_, element)| keys.copy(element)).collect::<Result<Vec<_>>>()?;
    let Some((first, others)) = elements.split_first() else { return Ok(()) };
    // The first one moves before the others are removed, or the key might be deleted.
    keys.set_field(key, List, &section, first)?;
    let ranks = keys.map(key, List)?.with_prefix(&section);
    keys.remove_ranks(key, List, ranks.start + 1..ranks.end)?;
    for (number, element) in (0..).zip(others) {
        keys.set_field(key, List, &[&section[..], &encode(&[number])].concat(), element)?;
    }
    Ok(())
}

/// Removes up to `count` elements at an end, and returns them, the outermost first.
pub(super) fn take(
    keys: &mut Keyspace<'_>,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<Bytes>> {
    let list = keys.map(key, List)?;
    let ranks = end.ranks(count, list.len());
    let taken = end.walk(list.range(ranks.clone())).map(|(_, element)| keys.copy(element));
    let taken = taken.collect::<Result<_>>()?;
    keys.remove_ranks(key, List, ranks)?;
    Ok(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_keep_their_stored_form_and_their_order() {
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
            assert_eq!(encode(position), field);
            assert_eq!(decode(field).collect::<Vec<_>>(), position);
        }
    }
}
