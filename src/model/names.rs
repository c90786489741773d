//! The names of users and roles.

/// The longest name of a user or role, in bytes. It must fit into a DNS label of a certificate.
pub const MAX_NAME_BYTES: u8 = 58;

/// Whether a user or role may have this name: lower-case letters, digits, `-` and `_`, but no `-` at
/// either end. Without `.`, `/` and `@`, it is only one part of a name in a certificate.
#[must_use]
pub fn is_valid_name(text: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte);
    (1..=usize::from(MAX_NAME_BYTES)).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}
