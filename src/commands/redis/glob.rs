//! Glob patterns, as used by `KEYS` and `SCAN`.

/// Whether `text` matches `pattern`. `*` matches any bytes, `?` one byte, `[a-c]` one byte of a set, and
/// `[^a]` one byte outside a set. A backslash escapes the next byte.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let mut unlimited = usize::MAX;
    matches_with_budget(pattern, text, &mut unlimited) == Some(true)
}

/// Like `matches`, but deducts one from `budget` for each pattern byte examined. Returns `None` if
/// the budget runs out.
///
/// A typical match costs about `text.len()` comparisons, and the worst case
/// `pattern.len() * text.len()`.
pub(super) fn matches_with_budget(
    mut pattern: &[u8],
    mut text: &[u8],
    budget: &mut usize,
) -> Option<bool> {
    // The pattern after the latest star, and the text from which it was last tried. After a mismatch, the
    // star takes one more byte of that text, and the match resumes there.
    let mut backtrack: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', pattern_rest @ ..] = pattern {
            *budget = budget.checked_sub(1)?;
            // A star at the end of the pattern matches the rest of any text.
            if pattern_rest.is_empty() {
                return Some(true);
            }
            pattern = pattern_rest;
            backtrack = Some((pattern_rest, text));
            continue;
        }
        let Some((byte, text_rest)) = text.split_first() else { return Some(pattern.is_empty()) };
        let (is_match, pattern_rest) = match_byte(pattern, *byte);
        let examined_bytes = pattern.len() - pattern_rest.len();
        *budget = budget.checked_sub(examined_bytes.max(1))?;
        if is_match {
            pattern = pattern_rest;
            text = text_rest;
        } else if let Some((after_star, [_, remaining_text @ ..])) = backtrack {
            backtrack = Some((after_star, remaining_text));
            pattern = after_star;
            text = remaining_text;
        } else {
            return Some(false);
        }
    }
}

/// The part of a pattern after its first star. It is the costly part: a match may try it at each byte of a text.
pub(super) fn after_first_star(pattern: &[u8]) -> Option<&[u8]> {
    pattern.splitn(2, |byte| *byte == b'*').nth(1)
}

/// Returns whether the first item of the pattern matches this byte, and the pattern after that item.
fn match_byte(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', pattern_rest @ ..] => (true, pattern_rest),
        [b'[', set @ ..] => match_set(set, byte),
        [b'\\', literal, pattern_rest @ ..] | [literal, pattern_rest @ ..] => {
            (*literal == byte, pattern_rest)
        }
    }
}

/// Like [`match_byte`], for an item such as `[a-c]`. `set` begins after the opening bracket.
fn match_set(set: &[u8], byte: u8) -> (bool, &[u8]) {
    let (is_negated, mut rest) = match set {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, set),
    };
    let mut is_member = false;
    loop {
        let (first, last, pattern_rest) = match rest {
            // Without a closing bracket, the set ends with the pattern.
            [] => return (is_member != is_negated, rest),
            [b']', pattern_rest @ ..] => return (is_member != is_negated, pattern_rest),
            [b'\\', literal, pattern_rest @ ..] => (literal, literal, pattern_rest),
            [first, b'-', last, pattern_rest @ ..] => (first, last, pattern_rest),
            [literal, pattern_rest @ ..] => (literal, literal, pattern_rest),
        };
        is_member |= (*first.min(last)..=*first.max(last)).contains(&byte);
        rest = pattern_rest;
    }
}

/// Returns the literal prefix of a pattern. Every matching text starts with it.
pub fn literal_prefix(pattern: &[u8]) -> &[u8] {
    let is_special = |byte: &u8| matches!(byte, b'*' | b'?' | b'[' | b'\\');
    &pattern[..pattern.iter().position(is_special).unwrap_or(pattern.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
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
            let actual = matches(pattern.as_bytes(), text.as_bytes());
            assert_eq!(actual, expected, "{pattern} and {text}");
        }
    }

    #[test]
    fn many_stars_do_not_cause_exponential_backtracking() {
        // Trying every position for each star would never finish.
        let pattern = [&b"a*".repeat(60)[..], b"b"].concat();
        assert!(!matches(&pattern, &b"a".repeat(10_000)));
    }

    #[test]
    fn budget_counts_only_actual_comparisons() {
        let count_comparisons = |pattern: &str, text: &str| {
            let mut remaining = 100;
            matches_with_budget(pattern.as_bytes(), text.as_bytes(), &mut remaining)
                .map(|_| 100 - remaining)
        };
        // Expected: the pattern bytes up to the star, plus those examined for each byte of
        // "channel".
        assert_eq!(count_comparisons("my:*abc", "your:channel"), Some(1));
        assert_eq!(count_comparisons("my:*xyz", "my:channel"), Some(4 + 7));
        assert_eq!(count_comparisons("my:*", "my:channel"), Some(4));
        assert_eq!(count_comparisons("*[xyz]", "channel"), Some(1 + 5 * 7));
        assert_eq!(count_comparisons("*aaaaab", &"a".repeat(30)), None);
    }

    #[test]
    fn literal_prefix_ends_at_first_wildcard() {
        assert_eq!(literal_prefix(b"user:*:name"), b"user:");
        assert_eq!(literal_prefix(b"user"), b"user");
        assert_eq!(literal_prefix(b"*"), b"");
    }
}
