//! The three forms in which Redis packs a small collection into one string.

use bytes::{Buf, Bytes};

/// The last byte of a ziplist or listpack.
const END: u8 = 0xff;

#[derive(Clone, Copy)]
pub(super) enum Form {
    Intset,
    /// Before Redis 7.
    Ziplist,
    Listpack,
}

/// The words of a packed string. They end early if it is damaged, which [`Packed::is_done`] tells.
pub(super) struct Packed {
    form: Form,
    rest: Bytes,
    /// The bytes of each number of an intset.
    width: usize,
    is_damaged: bool,
}

impl Packed {
    /// `None` if the header is wrong. An empty string has no words.
    pub(super) fn new(form: Form, mut rest: Bytes) -> Option<Packed> {
        let (bytes, mut width) = (rest.len(), 0);
        if bytes > 0 {
            let first = rest.try_get_u32_le().ok()? as usize;
            let (is_right, header_bytes) = match form {
                Form::Intset => {
                    width = first;
                    let count = rest.try_get_u32_le().ok()? as usize;
                    ([2, 4, 8].contains(&width) && count.checked_mul(width)? == rest.len(), 0)
                }
                Form::Ziplist => (first == bytes && pop_end(&mut rest), 6),
                Form::Listpack => (first == bytes && pop_end(&mut rest), 2),
            };
            take(&mut rest, header_bytes).filter(|_| is_right)?;
        }
        Some(Packed { form, rest, width, is_damaged: false })
    }

    /// Whether all words were read.
    pub(super) fn is_done(&self) -> bool {
        self.rest.is_empty() && !self.is_damaged
    }

    pub(super) fn word(&mut self) -> Option<Bytes> {
        let word = match self.form {
            _ if self.is_damaged || self.rest.is_empty() => None,
            Form::Intset => integer(&mut self.rest, self.width),
            Form::Ziplist => ziplist_word(&mut self.rest),
            Form::Listpack => listpack_word(&mut self.rest),
        };
        self.is_damaged |= word.is_none();
        word
    }

    pub(super) fn words(&mut self, count: i64) -> Option<Vec<Bytes>> {
        (0..count).map(|_| self.word()).collect()
    }

    pub(super) fn integer(&mut self) -> Option<i64> {
        raft_node::redis::integer(&self.word()?)
    }
}

fn pop_end(rest: &mut Bytes) -> bool {
    rest.last() == Some(&END) && !rest.split_off(rest.len() - 1).is_empty()
}

fn take(rest: &mut Bytes, bytes: usize) -> Option<Bytes> {
    (bytes <= rest.len()).then(|| rest.split_to(bytes))
}

fn text(number: impl ToString) -> Option<Bytes> {
    Some(number.to_string().into())
}

fn integer(rest: &mut Bytes, bytes: usize) -> Option<Bytes> {
    let unused_bits = 64 - 8 * bytes;
    text(rest.try_get_uint_le(bytes).ok()?.cast_signed() << unused_bits >> unused_bits)
}

/// The length of the word before, a header, and the data.
fn ziplist_word(rest: &mut Bytes) -> Option<Bytes> {
    if rest.try_get_u8().ok()? == 0xfe {
        take(rest, 4)?;
    }
    let header = rest.try_get_u8().ok()?;
    let bytes = match header {
        ..0x40 => header.into(),
        0x40..0x80 => u16::from_be_bytes([header & 0x3f, rest.try_get_u8().ok()?]).into(),
        0x80 => rest.try_get_u32().ok()? as usize,
        0xc0 => return integer(rest, 2),
        0xd0 => return integer(rest, 4),
        0xe0 => return integer(rest, 8),
        0xf0 => return integer(rest, 3),
        0xf1..=0xfd => return text(header - 0xf1),
        0xfe => return integer(rest, 1),
        _ => return None,
    };
    take(rest, bytes)
}

/// A header, the data, and the length of both.
fn listpack_word(rest: &mut Bytes) -> Option<Bytes> {
    let (before, header) = (rest.len(), rest.try_get_u8().ok()?);
    let word = match header {
        ..0x80 => text(header),
        0x80..0xc0 => take(rest, (header & 0x3f).into()),
        0xc0..0xe0 => text(i16::from_be_bytes([header, rest.try_get_u8().ok()?]) << 3 >> 3),
        0xe0..0xf0 => {
            let bytes = u16::from_be_bytes([header & 0x0f, rest.try_get_u8().ok()?]);
            take(rest, bytes.into())
        }
        0xf0 => rest.try_get_u32_le().ok().and_then(|bytes| take(rest, bytes as usize)),
        0xf1 => integer(rest, 2),
        0xf2 => integer(rest, 3),
        0xf3 => integer(rest, 4),
        0xf4 => integer(rest, 8),
        _ => None,
    };
    // The length has seven bits in each byte, and the eighth is set in all but the first. Versions of
    // Redis differ in whether the greatest length of two or three bytes gets another, which is 0.
    let length_bytes = (before - rest.len()).ilog2() as usize / 7 + 1;
    let has_padding = rest.first() == Some(&0);
    take(rest, length_bytes + usize::from(has_padding)).and(word)
}
