//! Turns an input into changes of files: a sequence of edits of a few bytes each.

use super::directory::Files;

/// The bytes of an input, read from the front. After the end there are zeros.
pub(crate) struct Script<'a>(pub(crate) &'a [u8]);

impl<'a> Script<'a> {
    pub(crate) fn is_over(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn u8(&mut self) -> u8 {
        let (first, rest) = self.0.split_first().unwrap_or((&0, &[]));
        self.0 = rest;
        *first
    }

    pub(crate) fn u16(&mut self) -> u16 {
        u16::from_le_bytes([self.u8(), self.u8()])
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        taken
    }
}

/// The offsets near which a file has its fields.
pub(crate) type Places = fn(name: &str, contents: &[u8]) -> Vec<usize>;

/// The most edits of one input. With more, each input takes long and finds less.
const MAX_EDITS: usize = 16;

/// The most bytes that a file grows by in one edit.
const MAX_GROWTH: usize = 4096;

/// Numbers at the limits of what fields may contain.
const NUMBERS: &[u64] = &[0, 1, 2, 1 << 32, (1 << 62) - 1, 1 << 62, (1 << 62) + 1, u64::MAX];

/// Carries out the edits of an input.
pub(crate) fn edit(files: &mut Files, places: Places, script: &mut Script<'_>) {
    let names: Vec<String> = files.keys().cloned().collect();
    for _ in 0..MAX_EDITS {
        if script.is_over() {
            return;
        }
        let operation = script.u8();
        let name = names[usize::from(script.u8()) % names.len()].clone();
        let Some(contents) = files.get_mut(&name) else { continue };
        let at = place(places(&name, contents), contents.len(), script);
        match operation % 11 {
            0 => {
                let length = usize::from(script.u8());
                store(contents, at, script.take(length));
            }
            1 => {
                let bit = script.u8();
                if let Some(byte) = contents.get_mut(at) {
                    *byte ^= 1 << (bit % 8);
                }
            }
            2 => {
                let length = usize::from(script.u16());
                let end = at.saturating_add(length).min(contents.len());
                contents[at..end].fill(0);
            }
            3 => contents.truncate(at),
            4 => copy(files, &names, &name, at, places, script),
            5 => drop(files.remove(&name)),
            6 => {
                let length = usize::from(script.u16()) % MAX_GROWTH;
                contents.splice(at..at, std::iter::repeat_n(0, length));
            }
            7 => rename(files, &names, &name, script),
            8 => {
                let number = NUMBERS[usize::from(script.u8()) % NUMBERS.len()];
                let width = 1 << (script.u8() % 4);
                store(contents, at, &number.to_le_bytes()[..width]);
            }
            9 => add(contents, at, script),
            _ => {
                let length = usize::from(script.u16());
                let end = at.saturating_add(length).min(contents.len());
                contents.drain(at..end);
            }
        }
    }
}

/// An offset: that of a field, or a random one.
fn place(places: Vec<usize>, length: usize, script: &mut Script<'_>) -> usize {
    let (which, delta) = (usize::from(script.u8()), usize::from(script.u8()));
    let at = match which {
        255 => delta << 8 | usize::from(script.u8()),
        _ if places.is_empty() => delta,
        _ => places[which % places.len()] + delta,
    };
    at.min(length)
}

fn store(contents: &mut [u8], at: usize, bytes: &[u8]) {
    let length = bytes.len().min(contents.len() - at);
    contents[at..at + length].copy_from_slice(&bytes[..length]);
}

/// Adds a small number to the number at this place.
fn add(contents: &mut [u8], at: usize, script: &mut Script<'_>) {
    let (by, width) = (script.u8().cast_signed(), 1 << (script.u8() % 4));
    let Some(field) = contents.get_mut(at..at + width) else { return };
    let mut number = [0; 8];
    number[..width].copy_from_slice(field);
    let number = u64::from_le_bytes(number).wrapping_add_signed(i64::from(by));
    field.copy_from_slice(&number.to_le_bytes()[..width]);
}

/// Copies bytes of any file to this place.
fn copy(
    files: &mut Files,
    names: &[String],
    to: &str,
    at: usize,
    places: Places,
    script: &mut Script<'_>,
) {
    let from = &names[usize::from(script.u8()) % names.len()];
    let Some(source) = files.get(from) else { return };
    let start = place(places(from, source), source.len(), script);
    let end = (start + usize::from(script.u16())).min(source.len());
    let bytes = source[start..end].to_vec();
    let contents = files.get_mut(to).expect("it was there");
    let end = (at + bytes.len()).min(contents.len());
    contents.splice(at..end, bytes);
}

/// Renames a file to the name of another one, or to one with a special meaning.
fn rename(files: &mut Files, names: &[String], from: &str, script: &mut Script<'_>) {
    let (stem, end) = from.rsplit_once('.').unwrap_or((from, ""));
    let to = match script.u8() % 5 {
        0 => names[usize::from(script.u8()) % names.len()].clone(),
        1 => format!("{stem}.tmp"),
        2 => format!("{stem}.bad"),
        3 => format!("{stem}.part"),
        _ => {
            // Changes one digit of the name.
            let digits: Vec<usize> =
                (0..stem.len()).filter(|at| stem.as_bytes()[*at].is_ascii_digit()).collect();
            let Some(last) = digits.len().checked_sub(1) else { return };
            let at = digits[last - usize::from(script.u8()) % (last + 1)];
            let digit = script.u8() % 10;
            format!("{}{digit}{}.{end}", &stem[..at], &stem[at + 1..])
        }
    };
    if let Some(contents) = files.remove(from) {
        files.insert(to, contents);
    }
}
