//! Shifts the bytes of a page (see `page.rs` for the layout) in place to open a gap for a record.
//! The page must have enough spare capacity. `resize_record` and `insert` return the byte range
//! into which the caller must write the record.

use std::ops::Range;

use super::{KEY_COUNT_BYTES, OFFSET_BYTES, PageCells, TABLE_BYTES_PER_KEY, header_len};

/// An entry of the page's offset table: where one cell (a key or a record) ends.
type EndOffset = [u8; OFFSET_BYTES];

/// Resizes the record at `position` to `record_len` bytes.
#[inline]
pub(super) fn resize_record(bytes: &mut [u8], position: usize, record_len: usize) -> Range<usize> {
    let cells = PageCells(bytes);
    let key_count = cells.key_count();
    let cell = key_count + position;
    let start = cells.start_offset(cell);
    let old_end = cells.start_offset(cell + 1);
    let end = start + record_len;
    if end != old_end {
        let later_records = old_end..cells.start_offset(2 * key_count);
        bytes.copy_within(later_records, end);
        shift_offsets(&mut offset_table(bytes, key_count)[cell..], end.wrapping_sub(old_end));
    }
    start..end
}

/// Inserts `key` at `position`, and reserves `record_len` bytes for its record.
///
/// ```text
/// before:  table | earlier keys | later keys, earlier records | later records
/// after:   table + 2 offsets | earlier keys | key | later keys, earlier records | record | later records
/// ```
pub(super) fn insert(
    bytes: &mut [u8],
    position: usize,
    key: &[u8],
    record_len: usize,
) -> Range<usize> {
    let cells = PageCells(bytes);
    let key_count = cells.key_count();
    // The three runs of cells, and how far each one moves.
    let front = cells.start_offset(0)..cells.start_offset(position);
    let middle = front.end..cells.start_offset(key_count + position);
    let back = middle.end..cells.start_offset(2 * key_count);
    let front_shift = TABLE_BYTES_PER_KEY;
    let middle_shift = front_shift + key.len();
    let back_shift = middle_shift + record_len;
    let new_key = front.end + front_shift..middle.start + middle_shift;
    let new_record = middle.end + middle_shift..back.start + back_shift;

    for (run, distance) in [(back, back_shift), (middle, middle_shift), (front, front_shift)] {
        bytes.copy_within(run.clone(), run.start + distance);
    }
    bytes[new_key.clone()].copy_from_slice(key);
    // The first byte is the key count.
    bytes[0] += 1;

    let offsets = offset_table(bytes, key_count + 1);
    shift_offsets(&mut offsets[..position], front_shift);
    shift_offsets(&mut offsets[position..key_count + position], middle_shift);
    shift_offsets(&mut offsets[key_count + position..], back_shift);
    insert_offset(offsets, key_count + position, new_record.end);
    insert_offset(offsets, position, new_key.end);
    new_record
}

/// The offset table of a page with `key_count` keys.
fn offset_table(bytes: &mut [u8], key_count: usize) -> &mut [EndOffset] {
    let (offsets, _) = bytes[KEY_COUNT_BYTES..header_len(key_count)].as_chunks_mut();
    offsets
}

/// Adds `distance` to each offset. The addition wraps, so a wrapped negative distance decreases the
/// offsets.
fn shift_offsets(offsets: &mut [EndOffset], distance: usize) {
    for end in offsets {
        *end = u16::from_le_bytes(*end).wrapping_add(distance as u16).to_le_bytes();
    }
}

/// Inserts `end` at index `cell`. The last element of `offsets` must be unused.
fn insert_offset(offsets: &mut [EndOffset], cell: usize, end: usize) {
    offsets.copy_within(cell..offsets.len() - 1, cell + 1);
    offsets[cell] = (end as u16).to_le_bytes();
}
