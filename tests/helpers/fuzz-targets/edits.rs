//! Interprets a fuzz input as a sequence of file edits, each encoded in a few bytes.

use super::directory::FileMap;

/// A cursor over a fuzz input. Integers read past the end are zero.
pub(crate) struct InputReader<'a>(pub(crate) &'a [u8]);

impl<'a> InputReader<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn read_u8(&mut self) -> u8 {
        let (first, rest) = self.0.split_first().unwrap_or((&0, &[]));
        self.0 = rest;
        *first
    }

    pub(crate) fn read_u16(&mut self) -> u16 {
        u16::from_le_bytes([self.read_u8(), self.read_u8()])
    }

    fn read_bytes(&mut self, length: usize) -> &'a [u8] {
        let (bytes, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        bytes
    }
}

/// Returns the offsets at or near which a file has its fields.
pub(crate) type FieldOffsetsFn = fn(name: &str, contents: &[u8]) -> Vec<usize>;

/// The maximum number of edits per input. More edits make each run slower and less productive.
const MAX_EDITS: usize = 16;

/// The maximum growth of a file in one edit.
const MAX_GROWTH_BYTES: usize = 4096;

/// Values at the limits of what fields may contain.
const BOUNDARY_VALUES: &[u64] =
    &[0, 1, 2, 1 << 32, (1 << 62) - 1, 1 << 62, (1 << 62) + 1, u64::MAX];

/// Applies the edits that `input` encodes.
pub(crate) fn apply_edits(
    files: &mut FileMap,
    field_offsets: FieldOffsetsFn,
    input: &mut InputReader<'_>,
) {
    let names: Vec<String> = files.keys().cloned().collect();
    for _ in 0..MAX_EDITS {
        if input.is_empty() {
            return;
        }
        let operation = input.read_u8();
        let name = names[usize::from(input.read_u8()) % names.len()].clone();
        let Some(contents) = files.get_mut(&name) else { continue };
        // Each edit starts with an operation, a file and an offset. Its operands follow.
        let offset = pick_offset(field_offsets(&name, contents), contents.len(), input);
        match operation % 11 {
            0 => {
                let length = usize::from(input.read_u8());
                overwrite(contents, offset, input.read_bytes(length));
            }
            1 => {
                let bit = input.read_u8();
                if let Some(byte) = contents.get_mut(offset) {
                    *byte ^= 1 << (bit % 8);
                }
            }
            2 => {
                let length = usize::from(input.read_u16());
                let end = offset.saturating_add(length).min(contents.len());
                contents[offset..end].fill(0);
            }
            3 => contents.truncate(offset),
            4 => copy_bytes(files, &names, &name, offset, field_offsets, input),
            5 => drop(files.remove(&name)),
            6 => {
                let length = usize::from(input.read_u16()) % MAX_GROWTH_BYTES;
                contents.splice(offset..offset, std::iter::repeat_n(0, length));
            }
            7 => rename_file(files, &names, &name, input),
            8 => {
                let value = BOUNDARY_VALUES[usize::from(input.read_u8()) % BOUNDARY_VALUES.len()];
                let width = 1 << (input.read_u8() % 4);
                overwrite(contents, offset, &value.to_le_bytes()[..width]);
            }
            9 => add_to_integer(contents, offset, input),
            _ => {
                let length = usize::from(input.read_u16());
                let end = offset.saturating_add(length).min(contents.len());
                contents.drain(offset..end);
            }
        }
    }
}

/// Picks an offset near a field, or an arbitrary one.
fn pick_offset(field_offsets: Vec<usize>, length: usize, input: &mut InputReader<'_>) -> usize {
    let (selector, delta) = (usize::from(input.read_u8()), usize::from(input.read_u8()));
    let offset = match selector {
        255 => delta << 8 | usize::from(input.read_u8()),
        _ if field_offsets.is_empty() => delta,
        _ => field_offsets[selector % field_offsets.len()] + delta,
    };
    offset.min(length)
}

fn overwrite(contents: &mut [u8], offset: usize, bytes: &[u8]) {
    let length = bytes.len().min(contents.len() - offset);
    contents[offset..offset + length].copy_from_slice(&bytes[..length]);
}

/// Adds a small signed delta to the integer at `offset`.
fn add_to_integer(contents: &mut [u8], offset: usize, input: &mut InputReader<'_>) {
    let (delta, width) = (input.read_u8().cast_signed(), 1 << (input.read_u8() % 4));
    let Some(field) = contents.get_mut(offset..offset + width) else { return };
    let mut value = [0; 8];
    value[..width].copy_from_slice(field);
    let value = u64::from_le_bytes(value).wrapping_add_signed(i64::from(delta));
    field.copy_from_slice(&value.to_le_bytes()[..width]);
}

/// Copies a byte range of any file to `offset` in the file `to`.
fn copy_bytes(
    files: &mut FileMap,
    names: &[String],
    to: &str,
    offset: usize,
    field_offsets: FieldOffsetsFn,
    input: &mut InputReader<'_>,
) {
    let from = &names[usize::from(input.read_u8()) % names.len()];
    let Some(source) = files.get(from) else { return };
    let start = pick_offset(field_offsets(from, source), source.len(), input);
    let end = (start + usize::from(input.read_u16())).min(source.len());
    let bytes = source[start..end].to_vec();
    let contents = files.get_mut(to).expect("the caller found this file");
    let end = (offset + bytes.len()).min(contents.len());
    contents.splice(offset..end, bytes);
}

/// Gives a file another file's name, an extension with a special meaning, or a different number.
fn rename_file(files: &mut FileMap, names: &[String], from: &str, input: &mut InputReader<'_>) {
    let (stem, extension) = from.rsplit_once('.').unwrap_or((from, ""));
    let to = match input.read_u8() % 5 {
        0 => names[usize::from(input.read_u8()) % names.len()].clone(),
        1 => format!("{stem}.tmp"),
        2 => format!("{stem}.bad"),
        3 => format!("{stem}.part"),
        _ => {
            // Changes one digit of the name.
            let digit_offsets: Vec<usize> = (0..stem.len())
                .filter(|offset| stem.as_bytes()[*offset].is_ascii_digit())
                .collect();
            let Some(last) = digit_offsets.len().checked_sub(1) else { return };
            let offset = digit_offsets[last - usize::from(input.read_u8()) % (last + 1)];
            let digit = input.read_u8() % 10;
            format!("{}{digit}{}.{extension}", &stem[..offset], &stem[offset + 1..])
        }
    };
    if let Some(contents) = files.remove(from) {
        files.insert(to, contents);
    }
}
