//! Validation of user and role names.

/// The maximum length of a user or role name, in bytes. A name must fit into a DNS label in a
/// certificate.
pub const MAX_NAME_BYTES: u8 = 58;

/// Whether `text` is a valid user or role name: lower-case letters, digits, `-` and `_`, with no
/// `-` at either end. Excluding `.`, `/` and `@` ensures that it is a single component of a
/// certificate name.
#[must_use]
pub fn is_valid_name(text: &str) -> bool {
    parse_name(text.as_bytes()).is_some()
}

/// Returns `bytes` as text if they are a valid name.
#[inline]
#[must_use]
pub fn parse_name(bytes: &[u8]) -> Option<&str> {
    let is_valid = (1..=usize::from(MAX_NAME_BYTES)).contains(&bytes.len())
        && bytes.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
        && !matches!(bytes, [b'-', ..] | [.., b'-']);
    str::from_utf8(bytes).ok().filter(|_| is_valid)
}
