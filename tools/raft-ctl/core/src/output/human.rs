//! Formats numbers, times and bytes for people.

use std::time::Duration;

use unicode_width::UnicodeWidthStr;

use super::escape::{is_harmful, is_harmless};
use crate::archive::WallTime;

/// A number with commas between its thousands.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number of things: `1 entry`, `1,024 entries`.
pub fn counted(number: u64, one: &str, more: &str) -> String {
    format!("{} {}", count(number), if number == 1 { one } else { more })
}

/// A size: `512 B`, `16.0 MiB`.
pub fn bytes(size: u64) -> String {
    let mut scaled = size as f64;
    if size < 1024 {
        return format!("{size} B");
    }
    for unit in ["KiB", "MiB", "GiB", "TiB"] {
        scaled /= 1024.0;
        if scaled < 999.95 {
            return format!("{scaled:.1} {unit}");
        }
    }
    format!("{:.1} PiB", scaled / 1024.0)
}

/// A duration with about three digits: `0.18 ms`, `6.0 s`, `3d 4h`.
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs_f64();
    let whole = duration.as_secs();
    match whole {
        0 if seconds < 0.000_999_5 => format!("{:.0} us", seconds * 1e6),
        0 if seconds < 0.009_995 => format!("{:.2} ms", seconds * 1e3),
        0 if seconds < 0.099_95 => format!("{:.1} ms", seconds * 1e3),
        0 if seconds < 0.999_5 => format!("{:.0} ms", seconds * 1e3),
        0..60 => format!("{seconds:.1} s"),
        60..3600 => format!("{}m {}s", whole / 60, whole % 60),
        3600..86_400 => format!("{}h {}m", whole / 3600, whole / 60 % 60),
        _ => format!("{}d {}h", whole / 86_400, whole / 3600 % 24),
    }
}

/// How long something has lasted: `3d 4h`, `12s`.
pub fn since(time: Duration) -> String {
    if time < Duration::from_secs(60) { format!("{}s", time.as_secs()) } else { duration(time) }
}

/// Joins parts with two spaces, in as many lines as the width requires. Styles take no columns.
pub fn flowed(parts: &[String], width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut used = 0;
    for part in parts {
        let room = columns(part);
        match lines.last_mut() {
            Some(line) if used + 2 + room <= width => {
                line.push_str("  ");
                line.push_str(part);
                used += 2 + room;
            }
            _ => {
                lines.push(part.clone());
                used = room;
            }
        }
    }
    lines
}

/// Wraps a sentence at `width` columns, and indents all lines but the first by `indent`. Words stay
/// whole.
pub fn wrapped(text: &str, indent: usize, width: usize) -> String {
    let mut lines = String::new();
    let mut used = 0;
    for (place, word) in text.split(' ').enumerate() {
        let room = columns(word);
        if used > 0 && used + 1 + room > width {
            lines.push('\n');
            lines.extend(std::iter::repeat_n(' ', indent));
            used = indent;
        } else if place > 0 {
            lines.push(' ');
            used += 1;
        }
        lines.push_str(word);
        used += room;
    }
    lines
}

/// How long ago something happened: `2h ago`.
pub fn ago(age: Duration) -> String {
    let whole = age.as_secs();
    match whole {
        0..60 => format!("{whole}s ago"),
        60..3600 => format!("{}m ago", whole / 60),
        3600..86_400 => format!("{}h ago", whole / 3600),
        _ => format!("{}d ago", whole / 86_400),
    }
}

/// An exact duration, for configured limits: `5s`, `1s 500ms`.
pub fn seconds(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// A date and time: `2026-11-23T13:05:17.204Z`.
pub fn wall_time(nanoseconds: u64) -> String {
    WallTime::of_nanos(nanoseconds).to_string()
}

/// Bytes between quotation marks. Unprintable ones are escaped, so that they can't control a
/// terminal.
pub fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", escaped(bytes))
}

/// What [`quoted`] has between the quotation marks.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    letters(bytes).for_each(|letter| letter.push_to(&mut text));
    text
}

/// Like [`quoted`], but short enough to name a key in a message.
pub fn quoted_briefly(bytes: &[u8]) -> String {
    const COLUMNS: usize = 60;
    quoted_within(bytes, COLUMNS)
}

/// Like [`quoted`], in about `width` columns: a longer value is cut, and its size is added.
pub fn quoted_within(bytes: &[u8], width: usize) -> String {
    let size = format!("... ({} bytes)", count(bytes.len() as u64));
    let room = width.saturating_sub(size.len() + 2).max(SHOWN_COLUMNS);
    let mut kept = String::new();
    let mut used = 0;
    let mut is_whole = true;
    let mut shown = String::new();
    for letter in letters(bytes) {
        shown.clear();
        letter.push_to(&mut shown);
        used += shown.width();
        is_whole = used + 2 <= width;
        if used <= room {
            kept.push_str(&shown);
        } else if !is_whole {
            break;
        }
    }
    if is_whole { quoted(bytes) } else { format!("\"{kept}\"{size}") }
}

/// The least number of columns to show, however narrow the space is.
const SHOWN_COLUMNS: usize = 8;

/// The width of a text in columns. Styles take none, some characters take two.
pub fn columns(text: &str) -> usize {
    anstream::adapter::strip_str(text).to_string().width()
}

/// A character, or a byte that isn't UTF-8.
#[derive(Clone, Copy)]
enum Letter {
    Valid(char),
    Invalid(u8),
}

impl Letter {
    /// Appends it, escaped if unprintable. A listing of the log does that billions of times, so it
    /// avoids `format!`.
    #[inline]
    fn push_to(self, text: &mut String) {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        match self {
            Letter::Valid(letter)
                if matches!(letter, '"' | '\\' | '\n' | '\t') || is_harmful(letter) =>
            {
                text.extend(letter.escape_default());
            }
            Letter::Valid(letter) => text.push(letter),
            Letter::Invalid(byte) => {
                text.push_str("\\x");
                text.push(DIGITS[usize::from(byte >> 4)].into());
                text.push(DIGITS[usize::from(byte & 0xf)].into());
            }
        }
    }
}

fn letters(bytes: &[u8]) -> impl Iterator<Item = Letter> {
    bytes.utf8_chunks().flat_map(|chunk| {
        let invalid = chunk.invalid().iter().copied().map(Letter::Invalid);
        chunk.valid().chars().map(Letter::Valid).chain(invalid)
    })
}

/// Quotes bytes as one argument for a shell.
pub fn shell_quoted(bytes: &[u8]) -> String {
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-./:@%+=,".contains(byte);
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && bytes.iter().all(plain) => text.to_owned(),
        Ok(text) if is_harmless(bytes) && !text.contains(['\n', '\t']) => {
            format!("'{}'", text.replace('\'', "'\\''"))
        }
        _ => {
            let escaped: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            format!("$'{escaped}'")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_set_apart() {
        let numbers = [0, 999, 1000, 883_410, 1_000_000];
        assert_eq!(numbers.map(count), ["0", "999", "1,000", "883,410", "1,000,000"]);
    }

    #[test]
    fn sizes_and_durations_have_about_three_digits() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(16 << 20), "16.0 MiB");
        assert_eq!(bytes(u64::MAX), "16384.0 PiB");
        assert_eq!(duration(Duration::from_micros(180)), "180 us");
        assert_eq!(duration(Duration::from_micros(1800)), "1.80 ms");
        assert_eq!(duration(Duration::from_millis(25)), "25.0 ms");
        assert_eq!(duration(Duration::from_millis(250)), "250 ms");
        assert_eq!(duration(Duration::from_secs(6)), "6.0 s");
        assert_eq!(duration(Duration::from_secs(76 * 3600)), "3d 4h");
    }

    #[test]
    fn every_log_time_is_shown_as_a_date() {
        assert_eq!(wall_time(1_795_439_117_204_000_000), "2026-11-23T13:05:17.204Z");
        assert_eq!(wall_time(0), "1970-01-01T00:00:00.000Z");
        assert!(wall_time(u64::MAX).starts_with("2554-"));
    }

    #[test]
    fn bytes_can_do_nothing_to_a_terminal() {
        assert_eq!(quoted(b"ann"), "\"ann\"");
        assert_eq!(quoted(b"a\"b\\\n\x1b[2J\xff"), "\"a\\\"b\\\\\\n\\u{1b}[2J\\xff\"");
        assert_eq!(quoted("\u{202e}x\u{e9}".as_bytes()), "\"\\u{202e}x\u{e9}\"");
    }

    #[test]
    fn sentences_are_broken_between_words() {
        assert_eq!(wrapped("one two three", 2, 80), "one two three");
        assert_eq!(wrapped("one two three four", 2, 9), "one two\n  three\n  four");
        assert_eq!(wrapped("unbreakably long", 2, 5), "unbreakably\n  long");
        assert_eq!(wrapped("  two  blanks", 2, 80), "  two  blanks");
    }

    #[test]
    fn an_argument_for_the_shell_means_the_bytes() {
        assert_eq!(shell_quoted(b"user:1"), "user:1");
        assert_eq!(shell_quoted(b"it's"), "'it'\\''s'");
        assert_eq!(shell_quoted(b"\xff\n"), "$'\\xff\\x0a'");
        assert_eq!(shell_quoted(b""), "''");
    }

    #[test]
    fn what_is_long_is_cut_and_says_how_long_it_is() {
        assert_eq!(quoted_within(b"short", 20), "\"short\"");
        let cut = quoted_within(&[b'x'; 5000], 40);
        assert_eq!(cut, format!("\"{}\"... (5,000 bytes)", "x".repeat(21)));
        assert_eq!(quoted_within(&[0xff; 5], 22), "\"\\xff\\xff\\xff\\xff\\xff\"");
        assert_eq!(quoted_within(&[0xff; 6], 22), "\"\\xff\\xff\"... (6 bytes)");
        // A letter of two columns, three bytes each.
        let wide = "\u{6f22}".repeat(50);
        assert_eq!(columns(&quoted_within(wide.as_bytes(), 41)), 41);
    }
}
