//! Parts of a value.

use bytes::{Bytes, BytesMut};

/// The part from `start` to `end`, both included. Negative ones count from the end of the value.
pub(super) fn part(value: &Bytes, start: i64, end: i64) -> Bytes {
    let length = value.len() as i64;
    let place = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    // If both count from the end, the wrong order means nothing, also where both lie before it.
    let is_reversed = start < 0 && end < 0 && start > end;
    let (first, last) = (place(start), place(end).min(length - 1));
    if is_reversed || first > last || length == 0 {
        return Bytes::new();
    }
    value.slice(first as usize..=last as usize)
}

/// The value with `part` written at `offset`. What lies between is filled with zero bytes.
pub(super) fn with_part(value: &[u8], offset: usize, part: &[u8]) -> Bytes {
    let mut whole = BytesMut::from(value);
    let end = offset + part.len();
    if whole.len() < end {
        whole.resize(end, 0);
    }
    whole[offset..end].copy_from_slice(part);
    whole.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_those_that_redis_returns() {
        let value = Bytes::from("This is a string");
        let cases = [
            ((0, 3), "This"),
            ((-3, -1), "ing"),
            ((0, -1), "This is a string"),
            ((10, 100), "string"),
            ((5, 3), ""),
            ((-100, 0), "T"),
            ((100, 200), ""),
            ((-1, -3), ""),
        ];
        for ((start, end), expected) in cases {
            assert_eq!(part(&value, start, end), expected, "{start} to {end}");
        }
        assert_eq!(part(&Bytes::new(), 0, -1), "");
        assert_eq!(with_part(b"Hello World", 6, b"Redis"), "Hello Redis");
        assert_eq!(with_part(b"", 2, b"x"), &b"\0\0x"[..]);
    }
}
