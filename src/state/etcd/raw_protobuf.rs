//! Inspects an encoded protobuf message without decoding it, either to check its size first or to
//! forward a part of it verbatim.

use prost::encoding::{WireType, decode_key, decode_varint};

/// Splits an encoded protobuf message into its fields without decoding them. Yields the field
/// number and the content of each field; varints yield empty content. Stops at the first malformed
/// field.
pub(super) fn raw_fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, length) = read_field_header(&mut message)?;
        Some((tag, message.split_off(..length)?))
    })
}

/// Advances `message` to the content of the next field numbered `target_tag`, and returns the
/// content's length. The content itself need not have been received yet.
pub(super) fn seek_to_field(message: &mut &[u8], target_tag: u32) -> Option<usize> {
    loop {
        let (tag, length) = read_field_header(message)?;
        if tag == target_tag {
            return Some(length);
        }
        *message = message.get(length..)?;
    }
}

/// Reads a field header, and returns the field number and the content length. The value of a varint
/// field is consumed with the header, so its content length is 0.
fn read_field_header(message: &mut &[u8]) -> Option<(u32, usize)> {
    let (tag, wire_type) = decode_key(message).ok()?;
    let length = match wire_type {
        WireType::LengthDelimited => usize::try_from(decode_varint(message).ok()?).ok()?,
        WireType::Varint => decode_varint(message).map(|_| 0).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => 0,
    };
    Some((tag, length))
}

/// Returns the content of the first field numbered `target_tag`.
pub(super) fn find_field(mut message: &[u8], target_tag: u32) -> Option<&[u8]> {
    let length = seek_to_field(&mut message, target_tag)?;
    message.get(..length)
}
