//! Validation of user and role names.

use crate::{ByteReader, DecodeError};

/// The user who gets a cluster's first client certificate, and is its first admin.
pub const ADMIN_USER: &str = "admin";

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

/// Reads the name of a user or a role, and checks it.
#[doc(hidden)]
pub fn read_name<'a>(reader: &mut ByteReader<'a>) -> Result<&'a str, DecodeError> {
    let name = reader.short_text("name", MAX_NAME_BYTES)?;
    if is_valid_name(name) { Ok(name) } else { Err(reader.invalid("name", name.len(), 0)) }
}
