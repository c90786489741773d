//! Looks into a protobuf message without decoding it: to bound its size first, or to forward a part as it is.

use prost::encoding::{WireType, decode_key, decode_varint};

/// Splits an encoded protobuf message into its fields, without decoding them. Yields the number and the bytes of
/// each field; the bytes of a varint are skipped. Stops at the first malformed field.
pub(super) fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, kind) = decode_key(&mut message).ok()?;
        let length = match kind {
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut message).ok()?).ok()?,
            WireType::Varint => decode_varint(&mut message).map(|_| 0).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => 0,
        };
        Some((tag, message.split_off(..length)?))
    })
}

/// The content of the first field with this number in an encoded message.
pub(super) fn field(message: &[u8], wanted: u32) -> Option<&[u8]> {
    fields(message).find_map(|(tag, content)| (tag == wanted).then_some(content))
}
