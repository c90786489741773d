//! Human-readable formatting of numbers, times and byte strings.

use std::time::Duration;

use bytesize::ByteSize;
use raft_model::quoting::is_unsafe_char;
use textwrap::core::Word;
use textwrap::wrap_algorithms::wrap_first_fit;
use textwrap::{Options, WordSeparator, WordSplitter};
use unicode_width::UnicodeWidthStr;

use crate::archive::WallTime;

/// Formats a number with commas as thousands separators.
pub fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a count with the matching form of a noun: `1 entry`, `1,024 entries`.
pub fn pluralize(number: u64, singular: &str, plural: &str) -> String {
    format!("{} {}", format_count(number), if number == 1 { singular } else { plural })
}

/// Formats a size: `512 B`, `16.0 MiB`.
pub fn format_bytes(size: u64) -> String {
    ByteSize(size).to_string()
}

/// Formats a duration with about three significant digits: `180 us`, `6.0 s`, `3d 4h`. The manual
/// shows this form, and humantime can't round.
pub fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs_f64();
    let whole_secs = duration.as_secs();
    // Each fractional threshold is the value at which rounding would add a fourth digit.
    match whole_secs {
        0 if seconds < 0.000_999_5 => format!("{:.0} us", seconds * 1e6),
        0 if seconds < 0.009_995 => format!("{:.2} ms", seconds * 1e3),
        0 if seconds < 0.099_95 => format!("{:.1} ms", seconds * 1e3),
        0 if seconds < 0.999_5 => format!("{:.0} ms", seconds * 1e3),
        0..60 => format!("{seconds:.1} s"),
        60..3600 => format!("{}m {}s", whole_secs / 60, whole_secs % 60),
        3600..86_400 => format!("{}h {}m", whole_secs / 3600, whole_secs / 60 % 60),
        _ => format!("{}d {}h", whole_secs / 86_400, whole_secs / 3600 % 24),
    }
}

/// Formats an elapsed time without fractions of a second: `3d 4h`, `12s`.
pub fn format_elapsed(elapsed: Duration) -> String {
    if elapsed < Duration::from_secs(60) {
        format!("{}s", elapsed.as_secs())
    } else {
        format_duration(elapsed)
    }
}

/// Joins `parts` with two spaces, and wraps between parts at `width` columns. Styles have zero
/// width.
pub fn wrap_parts(parts: &[String], width: usize) -> Vec<String> {
    let words =
        Vec::from_iter(parts.iter().map(|part| Word { whitespace: "  ", ..Word::from(part) }));
    let lines = wrap_first_fit(&words, &[width as f64]).into_iter().filter(|line| !line.is_empty());
    lines.map(|line| Vec::from_iter(line.iter().map(|part| part.word)).join("  ")).collect()
}

/// Wraps each line of `text` at `width` columns, and indents continuation lines by `indent`. Words
/// are never split.
pub fn wrap_text(text: &str, indent: usize, width: usize) -> String {
    let indent = " ".repeat(indent);
    let options = Options::new(width)
        .subsequent_indent(&indent)
        .word_separator(WordSeparator::Custom(find_words))
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(false);
    Vec::from_iter(text.split('\n').map(|line| textwrap::fill(line, &options))).join("\n")
}

/// A command in backticks counts as one word. Pasted with a line break, it would run without its
/// last arguments.
fn find_words(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut is_in_command = false;
    let is_word_boundary = move |ch| {
        is_in_command ^= ch == '`';
        ch == ' ' && !is_in_command
    };
    Box::new(line.split_inclusive(is_word_boundary).map(Word::from))
}

/// Formats how long ago something happened: `2h ago`.
pub fn format_ago(age: Duration) -> String {
    let whole_secs = age.as_secs();
    match whole_secs {
        0..60 => format!("{whole_secs}s ago"),
        60..3600 => format!("{}m ago", whole_secs / 60),
        3600..86_400 => format!("{}h ago", whole_secs / 3600),
        _ => format!("{}d ago", whole_secs / 86_400),
    }
}

/// Formats a duration without rounding, for configured limits: `5s`, `1s 500ms`.
pub fn format_exact_duration(duration: Duration) -> String {
    humantime::format_duration(duration).to_string()
}

/// Formats a Unix time in nanoseconds: `2026-11-23T13:05:17.204Z`.
pub fn format_wall_time(nanoseconds: u64) -> String {
    WallTime::from_nanos(nanoseconds).to_string()
}

/// Encloses bytes in double quotes. Unprintable bytes are escaped, so that they can't control a
/// terminal.
pub fn quote(bytes: &[u8]) -> String {
    format!("\"{}\"", escape_bytes(bytes))
}

/// Like [`quote`], but without the surrounding quotes.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    decode_chars(bytes).for_each(|ch| ch.push_escaped(&mut text));
    text
}

/// Like [`quote`], but short enough to name a key in a message.
pub fn quote_short(bytes: &[u8]) -> String {
    const MAX_WIDTH: usize = 60;
    quote_truncated(bytes, MAX_WIDTH)
}

/// Like [`quote`], but limited to about `width` columns. A longer value is truncated, and its size
/// is appended.
pub fn quote_truncated(bytes: &[u8], width: usize) -> String {
    let suffix = format!("... ({} bytes)", format_count(bytes.len() as u64));
    // Here and below, 2 is the width of the quotes.
    let max_prefix_width = width.saturating_sub(suffix.len() + 2).max(MIN_TRUNCATED_WIDTH);
    let mut prefix = String::new();
    let mut total_width = 0;
    let mut fits = true;
    let mut escaped_char = String::new();
    for ch in decode_chars(bytes) {
        escaped_char.clear();
        ch.push_escaped(&mut escaped_char);
        total_width += escaped_char.width();
        fits = total_width + 2 <= width;
        if total_width <= max_prefix_width {
            prefix.push_str(&escaped_char);
        } else if !fits {
            break;
        }
    }
    if fits { quote(bytes) } else { format!("\"{prefix}\"{suffix}") }
}

/// The minimum number of columns that truncation keeps, however small the requested width is.
const MIN_TRUNCATED_WIDTH: usize = 8;

/// The width of `text` in terminal columns. Styles have zero width, and wide characters take two
/// columns.
pub fn display_width(text: &str) -> usize {
    anstream::adapter::strip_str(text).to_string().width()
}

/// A character, or a byte that isn't UTF-8.
#[derive(Clone, Copy)]
enum DecodedChar {
    Valid(char),
    Invalid(u8),
}

impl DecodedChar {
    /// Appends the character, escaped if it is unprintable. Listing the log can call this billions
    /// of times, so it avoids `format!`.
    #[inline]
    fn push_escaped(self, text: &mut String) {
        match self {
            DecodedChar::Valid(ch)
                if matches!(ch, '"' | '\\' | '\n' | '\t') || is_unsafe_char(ch) =>
            {
                text.extend(ch.escape_default());
            }
            DecodedChar::Valid(ch) => text.push(ch),
            DecodedChar::Invalid(byte) => text.extend(byte.escape_ascii().map(char::from)),
        }
    }
}

fn decode_chars(bytes: &[u8]) -> impl Iterator<Item = DecodedChar> {
    bytes.utf8_chunks().flat_map(|chunk| {
        let invalid = chunk.invalid().iter().copied().map(DecodedChar::Invalid);
        chunk.valid().chars().map(DecodedChar::Valid).chain(invalid)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_thousands_separators() {
        let numbers = [0, 999, 1000, 883_410, 1_000_000];
        assert_eq!(numbers.map(format_count), ["0", "999", "1,000", "883,410", "1,000,000"]);
    }

    #[test]
    fn sizes_and_durations_have_about_three_digits() {
        assert_eq!(format_bytes(0), "0 B");
        assert_eq!(format_bytes(1023), "1023 B");
        assert_eq!(format_bytes(16 << 20), "16.0 MiB");
        assert_eq!(format_bytes(u64::MAX), "16.0 EiB");
        assert_eq!(format_duration(Duration::from_micros(180)), "180 us");
        assert_eq!(format_duration(Duration::from_micros(1800)), "1.80 ms");
        assert_eq!(format_duration(Duration::from_millis(25)), "25.0 ms");
        assert_eq!(format_duration(Duration::from_millis(250)), "250 ms");
        assert_eq!(format_duration(Duration::from_secs(6)), "6.0 s");
        assert_eq!(format_duration(Duration::from_secs(76 * 3600)), "3d 4h");
    }

    #[test]
    fn any_wall_time_formats_as_date() {
        assert_eq!(format_wall_time(1_795_439_117_204_000_000), "2026-11-23T13:05:17.204Z");
        assert_eq!(format_wall_time(0), "1970-01-01T00:00:00.000Z");
        assert!(format_wall_time(u64::MAX).starts_with("2554-"));
    }

    #[test]
    fn quote_escapes_control_characters() {
        assert_eq!(quote(b"ann"), "\"ann\"");
        assert_eq!(quote(b"a\"b\\\n\x1b[2J\xff"), "\"a\\\"b\\\\\\n\\u{1b}[2J\\xff\"");
        assert_eq!(quote("\u{202e}x\u{e9}".as_bytes()), "\"\\u{202e}x\u{e9}\"");
    }

    #[test]
    fn text_wraps_at_word_boundaries() {
        assert_eq!(wrap_text("one two three", 2, 80), "one two three");
        assert_eq!(wrap_text("one two three four", 2, 9), "one two\n  three\n  four");
        assert_eq!(wrap_text("unbreakably long", 2, 5), "unbreakably\n  long");
        assert_eq!(wrap_text("  two  blanks", 2, 80), "  two  blanks");
        assert_eq!(wrap_text("one two\nsix ten all", 2, 8), "one two\nsix ten\n  all");
    }

    #[test]
    fn commands_are_not_wrapped() {
        assert_eq!(wrap_text("run `a b  c`, or `d` now", 0, 8), "run\n`a b  c`,\nor `d`\nnow");
    }

    #[test]
    fn long_values_are_truncated_with_their_size() {
        assert_eq!(quote_truncated(b"short", 20), "\"short\"");
        let truncated = quote_truncated(&[b'x'; 5000], 40);
        assert_eq!(truncated, format!("\"{}\"... (5,000 bytes)", "x".repeat(21)));
        assert_eq!(quote_truncated(&[0xff; 5], 22), "\"\\xff\\xff\\xff\\xff\\xff\"");
        assert_eq!(quote_truncated(&[0xff; 6], 22), "\"\\xff\\xff\"... (6 bytes)");
        // This character is two columns wide and three bytes long.
        let wide = "\u{6f22}".repeat(50);
        assert_eq!(display_width(&quote_truncated(wide.as_bytes(), 41)), 41);
    }
}
