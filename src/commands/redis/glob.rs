//! Patterns for keys, as `KEYS` and `SCAN` take them.

/// Whether `text` matches `pattern`. `*` matches any bytes, `?` one byte, `[a-c]` one byte of a set, and
/// `[^a]` one byte outside a set. A backslash escapes the next byte.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let mut unlimited = usize::MAX;
    matches_within(pattern, text, &mut unlimited) == Some(true)
}

/// Matches within a budget. Each byte of the pattern that is examined takes one from `comparisons`. Returns
/// `None` if the budget runs out.
///
/// Most texts take about one for each of their bytes. The worst take the product of the two lengths.
pub(super) fn matches_within(
    mut pattern: &[u8],
    mut text: &[u8],
    comparisons: &mut usize,
) -> Option<bool> {
    // The pattern after the latest star, and the text from which it was last tried. After a mismatch, the
    // star takes one more byte of that text, and the match resumes there.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', after @ ..] = pattern {
            *comparisons = comparisons.checked_sub(1)?;
            // A star at the end of the pattern matches the rest of any text.
            if after.is_empty() {
                return Some(true);
            }
            pattern = after;
            retry = Some((after, text));
            continue;
        }
        let Some((byte, rest)) = text.split_first() else { return Some(pattern.is_empty()) };
        let (fits, after) = match_byte(pattern, *byte);
        let examined_bytes = pattern.len() - after.len();
        *comparisons = comparisons.checked_sub(examined_bytes.max(1))?;
        if fits {
            pattern = after;
            text = rest;
        } else if let Some((after_star, [_, later @ ..])) = retry {
            retry = Some((after_star, later));
            pattern = after_star;
            text = later;
        } else {
            return Some(false);
        }
    }
}

/// The part of a pattern after its first star. It is the costly part: a match may try it at each byte of a text.
pub(super) fn tail(pattern: &[u8]) -> Option<&[u8]> {
    pattern.splitn(2, |byte| *byte == b'*').nth(1)
}

/// Returns whether the first item of the pattern matches this byte, and the pattern after that item.
fn match_byte(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', after @ ..] => (true, after),
        [b'[', set @ ..] => match_set(set, byte),
        [b'\\', literal, after @ ..] | [literal, after @ ..] => (*literal == byte, after),
    }
}

/// Like [`match_byte`], for an item such as `[a-c]`. `set` begins after the opening bracket.
fn match_set(set: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut rest) = match set {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, set),
    };
    let mut is_in = false;
    loop {
        let (first, last, after) = match rest {
            // Without a closing bracket, the set ends with the pattern.
            [] => return (is_in != is_negated, rest),
            [b']', after @ ..] => return (is_in != is_negated, after),
            [b'\\', literal, after @ ..] => (literal, literal, after),
            [first, b'-', last, after @ ..] => (first, last, after),
            [literal, after @ ..] => (literal, literal, after),
        };
        is_in |= (*first.min(last)..=*first.max(last)).contains(&byte);
        rest = after;
    }
}

/// The literal beginning of a pattern. Every text that matches begins with it.
pub fn prefix(pattern: &[u8]) -> &[u8] {
    let special = |byte: &u8| matches!(byte, b'*' | b'?' | b'[' | b'\\');
    &pattern[..pattern.iter().position(special).unwrap_or(pattern.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_fit_the_texts_that_redis_says() {
        let cases = [
            ("*", "", true),
            ("*", "anything", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            (r"h\*llo", "h*llo", true),
            (r"h\*llo", "hello", false),
            ("*a*b*c", "xxaxxbxxc", true),
            ("*a*b*c", "xxaxxbxxcx", false),
            ("", "", true),
            ("", "a", false),
            ("[ab", "a", true),
            ("a*", "a", true),
        ];
        for (pattern, text, expected) in cases {
            let found = matches(pattern.as_bytes(), text.as_bytes());
            assert_eq!(found, expected, "{pattern} and {text}");
        }
    }

    #[test]
    fn many_stars_take_no_longer_than_the_product_of_the_lengths() {
        // Trying every place for each star would take longer than the universe exists.
        let pattern = [&b"a*".repeat(60)[..], b"b"].concat();
        assert!(!matches(&pattern, &b"a".repeat(10_000)));
    }

    #[test]
    fn only_the_comparisons_that_are_made_count() {
        let comparisons = |pattern: &str, text: &str| {
            let mut left = 100;
            matches_within(pattern.as_bytes(), text.as_bytes(), &mut left).map(|_| 100 - left)
        };
        assert_eq!(comparisons("my:*abc", "your:channel"), Some(1));
        assert_eq!(comparisons("my:*xyz", "my:channel"), Some(4 + 7));
        assert_eq!(comparisons("my:*", "my:channel"), Some(4));
        assert_eq!(comparisons("*[xyz]", "channel"), Some(1 + 5 * 7));
        assert_eq!(comparisons("*aaaaab", &"a".repeat(30)), None);
    }

    #[test]
    fn the_prefix_ends_where_something_can_vary() {
        assert_eq!(prefix(b"user:*:name"), b"user:");
        assert_eq!(prefix(b"user"), b"user");
        assert_eq!(prefix(b"*"), b"");
    }
}
