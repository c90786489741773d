//! Reads back the escapes with which keys and values are printed.

/// The hint for a text with an invalid escape.
pub const ESCAPES_HINT: &str =
    "write \\\\ for a backslash, \\xff for a byte and \\u{202e} for a character";

/// Decodes the escapes of a text. Returns `None` if a `\` begins no escape.
pub fn unescaped(mut text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while !text.is_empty() {
        text = read_letter(text, &mut bytes)?;
    }
    Some(bytes)
}

/// Decodes the quoted string at the start of `text`. Also returns its length with both quotation marks.
pub fn unquoted(text: &str) -> Option<(Vec<u8>, usize)> {
    let mut bytes = Vec::new();
    let mut rest = text.strip_prefix('"')?;
    while !rest.starts_with('"') {
        rest = read_letter(rest, &mut bytes)?;
    }
    let after_closing_mark = &rest[1..];
    Some((bytes, text.len() - after_closing_mark.len()))
}

/// Appends the bytes of the first character or escape. Returns the text after it.
fn read_letter<'a>(text: &'a str, bytes: &mut Vec<u8>) -> Option<&'a str> {
    if let Some(rest) = text.strip_prefix("\\x") {
        let (digits, rest) = rest.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        return Some(rest);
    }
    let (letter, rest) = match split_first(text)? {
        ('\\', escape) => escaped_letter(escape)?,
        plain => plain,
    };
    bytes.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
    Some(rest)
}

/// The character that the text after a `\` stands for, and the text after that escape.
fn escaped_letter(escape: &str) -> Option<(char, &str)> {
    match split_first(escape)? {
        ('n', rest) => Some(('\n', rest)),
        ('t', rest) => Some(('\t', rest)),
        ('r', rest) => Some(('\r', rest)),
        ('u', rest) => {
            let (digits, rest) = rest.strip_prefix('{')?.split_once('}')?;
            let code_point = u32::from_str_radix(digits, 16).ok()?;
            Some((char::from_u32(code_point)?, rest))
        }
        // The messages of nodes escape an apostrophe, too.
        itself @ ('"' | '\'' | '\\', _) => Some(itself),
        _ => None,
    }
}

fn split_first(text: &str) -> Option<(char, &str)> {
    let mut letters = text.chars();
    Some((letters.next()?, letters.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{escaped, quoted};

    #[test]
    fn keys_come_back_as_this_program_and_the_nodes_print_them() {
        let every_byte: Vec<u8> = (0..=u8::MAX).collect();
        for key in [&every_byte[..], b"", b"\xff1/", b"\\xff", "\"\u{e9}\u{202e}'".as_bytes()] {
            assert_eq!(unescaped(&escaped(key)).unwrap(), key);
            assert_eq!(unescaped(&key.escape_ascii().to_string()).unwrap(), key);
            let quoted = quoted(key);
            assert_eq!(unquoted(&format!("{quoted} \"")), Some((key.to_vec(), quoted.len())));
        }
    }

    #[test]
    fn a_backslash_must_begin_an_escape() {
        for wrong in ["\\", "\\q", "\\x", "\\xf", "\\xf\u{e9}", "\\u1", "\\u{1", "\\u{d800}"] {
            assert_eq!(unescaped(wrong), None, "{wrong}");
        }
        assert_eq!(unquoted("\"a\\\""), None);
    }
}
