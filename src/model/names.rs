//! Validation of user and role names.

/// The maximum length of a user or role name, in bytes. A name must fit into a DNS label in a
/// certificate.
pub const MAX_NAME_BYTES: u8 = 58;

/// Whether `text` is a valid user or role name: lower-case letters, digits, `-` and `_`, with no
/// `-` at either end. Excluding `.`, `/` and `@` ensures that it is a single component of a
/// certificate name.
#[must_use]
pub fn is_valid_name(text: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    (1..=usize::from(MAX_NAME_BYTES)).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}
