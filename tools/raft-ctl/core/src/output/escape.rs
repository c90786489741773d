//! Prevents terminal escape injection through text from users and servers.
//!
//! All printed text passes through this module, so no command can omit the escaping. Only the
//! styles that this program adds take effect.

use std::borrow::Cow;
use std::fmt::{self, Write};
use std::sync::LazyLock;

use anstyle::Style;
use raft_model::quoting::is_unsafe_char;

/// The Control Sequence Introducer, which starts the escape sequence of a style.
const CSI: &str = "\x1b[";

/// The prefix of this program's styles until they are printed: the CSI with a random first
/// parameter. External text can't know that number, so it distinguishes our styles from forged
/// ones. Being part of the escape sequence, it doesn't count towards the display width.
static TRUSTED_CSI: LazyLock<String> = LazyLock::new(|| format!("{CSI}{};", rand::random::<u64>()));

/// Adds a style to `text`. [`Output::print_line`](super::Output::print_line) removes it if styles
/// are disabled.
pub fn styled(style: Style, text: impl fmt::Display) -> String {
    let mark_trusted = |sequence: String| sequence.replace(CSI, &TRUSTED_CSI);
    let start = mark_trusted(format!("{style}"));
    let reset = mark_trusted(format!("{style:#}"));
    format!("{start}{text}{reset}")
}

/// Prepares text for printing: keeps this program's styles, and escapes all other control
/// characters except newlines and tabs.
pub fn sanitize(text: &str) -> String {
    let segments: Vec<_> = text.split(&*TRUSTED_CSI).map(sanitize_unstyled).collect();
    segments.join(CSI)
}

/// Like [`sanitize`], for a text without styles.
pub(super) fn sanitize_unstyled(text: &str) -> Cow<'_, str> {
    replace_unsafe_chars(text, |ch, out| out.extend(ch.escape_default()))
}

/// Returns equivalent JSON that contains no terminal control characters.
pub fn sanitize_json(json: &str) -> Cow<'_, str> {
    replace_unsafe_chars(json, |ch, out| match ch {
        // JSON allows this only as white space between values, where an escape would be wrong.
        '\r' => out.push(' '),
        _ => write!(out, "\\u{:04x}", u32::from(ch)).expect("writing to a String can't fail"),
    })
}

fn replace_unsafe_chars(text: &str, replace: impl Fn(char, &mut String)) -> Cow<'_, str> {
    if !text.contains(is_unsafe_char) {
        return text.into();
    }
    let mut replaced = String::with_capacity(text.len());
    for ch in text.chars() {
        if is_unsafe_char(ch) { replace(ch, &mut replaced) } else { replaced.push(ch) }
    }
    replaced.into()
}

/// Whether the bytes are valid UTF-8 without terminal control characters, other than newlines and
/// tabs.
pub fn is_terminal_safe(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.contains(is_unsafe_char))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{SUCCESS_STYLE, display_width};

    #[test]
    fn only_trusted_styles_are_kept() {
        let text = styled(SUCCESS_STYLE, "a\x1b[32m\x1b[0m\r\u{9b}\u{202e}\u{fc}\n");
        let expected = "\x1b[32ma\\u{1b}[32m\\u{1b}[0m\\r\\u{9b}\\u{202e}\u{fc}\n\x1b[0m";
        assert_eq!(sanitize(&text), expected);
        assert_eq!(display_width(&styled(SUCCESS_STYLE, "ok")), 2);
    }

    #[test]
    fn sanitizing_json_preserves_values() {
        let text: String =
            ('\0'..=char::MAX).filter(|ch| is_unsafe_char(*ch) || *ch < '\u{100}').collect();
        let json = format!("\r{}", serde_json::to_string(&text).unwrap());
        let sanitized = sanitize_json(&json);
        assert!(is_terminal_safe(sanitized.as_bytes()), "{sanitized:?}");
        assert_eq!(serde_json::from_str::<String>(&sanitized).unwrap(), text);
    }
}
