//! Keeps the text of users and servers from controlling a terminal.
//!
//! Everything that is printed passes through here, so a command can't forget it. Only the styles of
//! this program stay in force.

use std::borrow::Cow;
use std::fmt::{self, Write};
use std::sync::LazyLock;

use anstyle::Style;

/// How the escape sequence of a style begins.
const STYLE_START: &str = "\x1b[";

/// How a style of this program begins until it is printed: with a random number as its first parameter.
/// No text from outside can know that number, so it tells our styles from forged ones. As a part of the
/// escape sequence, it takes no columns when a text is measured.
static OWN_STYLE_START: LazyLock<String> =
    LazyLock::new(|| format!("{STYLE_START}{};", rand::random::<u64>()));

/// Adds a style to `text`. [`Output::line`](super::Output::line) removes it if styles aren't shown.
pub fn styled(style: Style, text: impl fmt::Display) -> String {
    let mark_as_own = |sequence: String| sequence.replace(STYLE_START, &OWN_STYLE_START);
    let start = mark_as_own(format!("{style}"));
    let reset = mark_as_own(format!("{style:#}"));
    format!("{start}{text}{reset}")
}

/// The text as it is printed: with its styles, and with escapes for all other control characters but
/// new lines and tabs.
pub fn printable(text: &str) -> String {
    let between_own_styles: Vec<_> =
        text.split(&*OWN_STYLE_START).map(printable_unstyled).collect();
    between_own_styles.join(STYLE_START)
}

/// Like [`printable`], for a text without styles.
pub(super) fn printable_unstyled(text: &str) -> Cow<'_, str> {
    replace_harmful(text, |letter, to| to.extend(letter.escape_default()))
}

/// JSON with the same values, in which no character controls a terminal.
pub fn printable_json(json: &str) -> Cow<'_, str> {
    replace_harmful(json, |letter, to| match letter {
        // JSON allows this only as white space between values, where an escape would be wrong.
        '\r' => to.push(' '),
        _ => write!(to, "\\u{:04x}", u32::from(letter)).expect("a string takes any text"),
    })
}

fn replace_harmful(text: &str, replace: impl Fn(char, &mut String)) -> Cow<'_, str> {
    if !text.contains(is_harmful) {
        return text.into();
    }
    let mut replaced = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_harmful(letter) { replace(letter, &mut replaced) } else { replaced.push(letter) }
    }
    replaced.into()
}

/// Whether these bytes are text that has no effect on a terminal except for new lines and tabs.
pub fn is_harmless(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| !text.contains(is_harmful))
}

/// Whether a character controls a terminal, or changes how its neighbours are displayed. Each of them
/// fits one `\uXXXX` of JSON.
#[inline]
pub(super) fn is_harmful(letter: char) -> bool {
    match letter {
        ' '..='~' | '\n' | '\t' => false,
        // The Arabic letter mark, characters of zero width, and the marks of direction.
        '\u{61c}' | '\u{200b}'..='\u{200f}' => true,
        // The separators of lines and paragraphs, and the overrides of direction.
        '\u{2028}'..='\u{202e}' => true,
        // Invisible operators, the isolates of direction, and the byte order mark.
        '\u{2060}'..='\u{206f}' | '\u{feff}' => true,
        _ => letter.is_control(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{GOOD, columns};

    #[test]
    fn only_own_styles_stay_in_force() {
        let text = styled(GOOD, "a\x1b[32m\x1b[0m\r\u{9b}\u{202e}\u{fc}\n");
        let expected = "\x1b[32ma\\u{1b}[32m\\u{1b}[0m\\r\\u{9b}\\u{202e}\u{fc}\n\x1b[0m";
        assert_eq!(printable(&text), expected);
        assert_eq!(columns(&styled(GOOD, "ok")), 2);
    }

    #[test]
    fn json_keeps_its_values() {
        let all: String = ('\0'..=char::MAX)
            .filter(|letter| is_harmful(*letter) || *letter < '\u{100}')
            .collect();
        let json = format!("\r{}", serde_json::to_string(&all).unwrap());
        let printed = printable_json(&json);
        assert!(is_harmless(printed.as_bytes()), "{printed:?}");
        assert_eq!(serde_json::from_str::<String>(&printed).unwrap(), all);
    }
}
