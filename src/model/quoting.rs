//! Quotes outside text for the commands that messages suggest, so that they are safe to paste.

use std::path::Path;

/// Whether a character controls a terminal, or changes how adjacent characters are displayed. Every
/// such character fits into a single JSON `\uXXXX` escape.
#[inline]
#[must_use]
pub fn is_unsafe_char(ch: char) -> bool {
    match ch {
        ' '..='~' | '\n' | '\t' => false,
        // The Arabic letter mark, zero-width characters, and directional marks.
        '\u{61c}' | '\u{200b}'..='\u{200f}' => true,
        // Line and paragraph separators, and directional overrides.
        '\u{2028}'..='\u{202e}' => true,
        // Invisible operators, directional isolates, and the byte order mark.
        '\u{2060}'..='\u{206f}' | '\u{feff}' => true,
        _ => ch.is_control(),
    }
}

/// Quotes bytes as one argument for a shell. shlex and shell-words would leave control characters
/// unescaped, so the command couldn't be printed or pasted.
#[must_use]
pub fn shell_quote(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-./:@%+=,".contains(byte);
    let needs_escape = |ch| is_unsafe_char(ch) || matches!(ch, '\n' | '\t');
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && bytes.iter().all(is_plain) => text.to_owned(),
        Ok(text) if !text.contains(needs_escape) => format!("'{}'", text.replace('\'', "'\\''")),
        _ => {
            let escaped: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            format!("$'{escaped}'")
        }
    }
}

/// Quotes a path as one argument for a shell, which no program takes for an option.
#[must_use]
pub fn shell_quote_path(path: &Path) -> String {
    let bytes = path.as_os_str().as_encoded_bytes();
    let directory = if bytes.starts_with(b"-") { "./" } else { "" };
    format!("{directory}{}", shell_quote(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_quote_preserves_bytes() {
        assert_eq!(shell_quote(b"user:1"), "user:1");
        assert_eq!(shell_quote(b"it's"), "'it'\\''s'");
        assert_eq!(shell_quote(b"\xff\n"), "$'\\xff\\x0a'");
        assert_eq!(shell_quote(b""), "''");
    }

    #[test]
    fn quoted_path_is_not_an_option() {
        assert_eq!(shell_quote_path(Path::new("-rf x")), "./'-rf x'");
        assert_eq!(shell_quote_path(Path::new("/data/1")), "/data/1");
    }
}
