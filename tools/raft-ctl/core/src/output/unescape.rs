//! Parses the escape sequences that are used to print keys and values.

use data_encoding::HEXLOWER_PERMISSIVE;

/// The hint for a text with an invalid escape.
pub const ESCAPES_HINT: &str =
    "write \\\\ for a backslash, \\xff for a byte and \\u{202e} for a character";

/// Decodes the escape sequences in `text`. Returns `None` if one is invalid.
pub fn unescape_bytes(mut text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while !text.is_empty() {
        text = decode_next(text, &mut bytes)?;
    }
    Some(bytes)
}

/// Decodes the quoted string at the start of `text`. Also returns the number of bytes consumed,
/// including both quotes.
pub fn unquote(text: &str) -> Option<(Vec<u8>, usize)> {
    let mut bytes = Vec::new();
    let mut rest = text.strip_prefix('"')?;
    while !rest.starts_with('"') {
        rest = decode_next(rest, &mut bytes)?;
    }
    let after_closing_quote = &rest[1..];
    Some((bytes, text.len() - after_closing_quote.len()))
}

/// Appends the bytes of the first character or escape. Returns the text after it.
fn decode_next<'a>(text: &'a str, bytes: &mut Vec<u8>) -> Option<&'a str> {
    if let Some(rest) = text.strip_prefix("\\x") {
        let (digits, rest) = rest.split_at_checked(2)?;
        bytes.extend(HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()?);
        return Some(rest);
    }
    let (ch, rest) = match split_first_char(text)? {
        ('\\', escape) => parse_escape(escape)?,
        plain => plain,
    };
    bytes.extend_from_slice(ch.encode_utf8(&mut [0; 4]).as_bytes());
    Some(rest)
}

/// Parses the text after a backslash. Returns the escaped character and the remaining text.
fn parse_escape(escape: &str) -> Option<(char, &str)> {
    match split_first_char(escape)? {
        ('n', rest) => Some(('\n', rest)),
        ('t', rest) => Some(('\t', rest)),
        ('r', rest) => Some(('\r', rest)),
        ('u', rest) => {
            let (digits, rest) = rest.strip_prefix('{')?.split_once('}')?;
            let code_point = u32::from_str_radix(digits, 16).ok()?;
            Some((char::from_u32(code_point)?, rest))
        }
        // Messages from nodes also escape apostrophes.
        literal @ ('"' | '\'' | '\\', _) => Some(literal),
        _ => None,
    }
}

fn split_first_char(text: &str) -> Option<(char, &str)> {
    let mut chars = text.chars();
    Some((chars.next()?, chars.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{escape_bytes, quote};

    #[test]
    fn keys_escaped_by_cli_or_node_round_trip() {
        let every_byte: Vec<u8> = (0..=u8::MAX).collect();
        for key in [&every_byte[..], b"", b"\xff1/", b"\\xff", "\"\u{e9}\u{202e}'".as_bytes()] {
            assert_eq!(unescape_bytes(&escape_bytes(key)).unwrap(), key);
            assert_eq!(unescape_bytes(&key.escape_ascii().to_string()).unwrap(), key);
            let quoted = quote(key);
            assert_eq!(unquote(&format!("{quoted} \"")), Some((key.to_vec(), quoted.len())));
        }
    }

    #[test]
    fn invalid_escapes_are_rejected() {
        for invalid in ["\\", "\\q", "\\x", "\\xf", "\\xf\u{e9}", "\\u1", "\\u{1", "\\u{d800}"] {
            assert_eq!(unescape_bytes(invalid), None, "{invalid}");
        }
        assert_eq!(unquote("\"a\\\""), None);
    }
}
