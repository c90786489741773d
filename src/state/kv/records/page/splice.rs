//! Makes space for a record within the bytes of a page, which must have the room. Both functions return where the
//! caller is to write the record.

use std::ops::Range;

use super::{COUNT_BYTES, Cells, END_BYTES, TABLE_BYTES_PER_KEY, head_bytes};

/// An element of the table.
type End = [u8; END_BYTES];

/// Gives the record at a position another length.
#[inline]
pub(super) fn resize_record(bytes: &mut [u8], position: usize, length: usize) -> Range<usize> {
    let cells = Cells(bytes);
    let len = cells.key_count();
    let cell = len + position;
    let start = cells.start(cell);
    let old_end = cells.start(cell + 1);
    let end = start + length;
    if end != old_end {
        let later_records = old_end..cells.start(2 * len);
        bytes.copy_within(later_records, end);
        shift(&mut table(bytes, len)[cell..], end.wrapping_sub(old_end));
    }
    start..end
}

/// Inserts a key with a record of this length.
///
/// ```text
/// before:  table | earlier keys | later keys, earlier records | later records
/// after:   table, 2 ends | earlier keys | key | later keys, earlier records | record | later records
/// ```
pub(super) fn insert(bytes: &mut [u8], position: usize, key: &[u8], length: usize) -> Range<usize> {
    let cells = Cells(bytes);
    let len = cells.key_count();
    // The three runs of cells, and how far each one moves.
    let front = cells.start(0)..cells.start(position);
    let middle = front.end..cells.start(len + position);
    let back = middle.end..cells.start(2 * len);
    let front_shift = TABLE_BYTES_PER_KEY;
    let middle_shift = front_shift + key.len();
    let back_shift = middle_shift + length;
    let new_key = front.end + front_shift..middle.start + middle_shift;
    let new_record = middle.end + middle_shift..back.start + back_shift;

    for (run, distance) in [(back, back_shift), (middle, middle_shift), (front, front_shift)] {
        bytes.copy_within(run.clone(), run.start + distance);
    }
    bytes[new_key.clone()].copy_from_slice(key);
    bytes[0] += 1;

    let ends = table(bytes, len + 1);
    shift(&mut ends[..position], front_shift);
    shift(&mut ends[position..len + position], middle_shift);
    shift(&mut ends[len + position..], back_shift);
    insert_end(ends, len + position, new_record.end);
    insert_end(ends, position, new_key.end);
    new_record
}

/// The table of a page with so many keys.
fn table(bytes: &mut [u8], len: usize) -> &mut [End] {
    let (ends, _) = bytes[COUNT_BYTES..head_bytes(len)].as_chunks_mut();
    ends
}

/// A distance that has wrapped around moves the ends back.
fn shift(ends: &mut [End], distance: usize) {
    for end in ends {
        *end = u16::from_le_bytes(*end).wrapping_add(distance as u16).to_le_bytes();
    }
}

/// The last element must be unused.
fn insert_end(ends: &mut [End], cell: usize, end: usize) {
    ends.copy_within(cell..ends.len() - 1, cell + 1);
    ends[cell] = (end as u16).to_le_bytes();
}
