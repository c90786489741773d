//! Patterns for keys, as `KEYS` and `SCAN` take them.

/// Whether `text` has the form of `pattern`: `*` stands for any bytes, `?` for one, `[a-c]` and
/// `[^a]` for one of these or any other, and a backslash takes the meaning from the next byte.
pub fn matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Where to try again if the rest doesn't fit: the last star, which then stands for one more byte.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', after @ ..] = pattern {
            pattern = after;
            retry = Some((after, text));
            continue;
        }
        let fits = match text.split_first() {
            Some((byte, rest)) => one(pattern, *byte).map(|after| (after, rest)),
            None if pattern.is_empty() => return true,
            None => return false,
        };
        if let Some(both) = fits {
            (pattern, text) = both;
        } else if let Some((after, [_, rest @ ..])) = retry {
            retry = Some((after, rest));
            (pattern, text) = (after, rest);
        } else {
            return false;
        }
    }
}

/// The most comparisons of [`matches()`].
pub(super) fn comparisons(pattern: &[u8], text: &[u8]) -> usize {
    let tries = if text.starts_with(prefix(pattern)) { text.len() } else { 0 };
    tail(pattern).map_or(0, |it| it.len() + 1).saturating_mul(tries).saturating_add(pattern.len())
}

/// What follows the first star. It can be tried at each byte of a text.
pub(super) fn tail(pattern: &[u8]) -> Option<&[u8]> {
    pattern.splitn(2, |byte| *byte == b'*').nth(1)
}

/// What follows the first part of the pattern, if that part stands for this byte.
fn one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', after @ ..] => Some(after),
        [b'[', set @ ..] => class(set, byte),
        [b'\\', literal, after @ ..] | [literal, after @ ..] => (*literal == byte).then_some(after),
    }
}

/// The same for a set of bytes, which begins after its bracket.
fn class(set: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_negated, mut rest) = match set {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, set),
    };
    let mut is_in = false;
    loop {
        let (first, last, after) = match rest {
            // Without a closing bracket, the set ends with the pattern.
            [] => return (is_in != is_negated).then_some(rest),
            [b']', after @ ..] => return (is_in != is_negated).then_some(after),
            [b'\\', literal, after @ ..] => (literal, literal, after),
            [first, b'-', last, after @ ..] => (first, last, after),
            [literal, after @ ..] => (literal, literal, after),
        };
        is_in |= (*first.min(last)..=*first.max(last)).contains(&byte);
        rest = after;
    }
}

/// What every text of this form begins with.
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
    fn a_text_with_another_prefix_costs_only_the_length_of_the_pattern() {
        assert_eq!(comparisons(b"my:*abc", b"my:channel"), 4 * 10 + 7);
        assert_eq!(comparisons(b"my:*abc", b"your:channel"), 7);
    }

    #[test]
    fn the_prefix_ends_where_something_can_vary() {
        assert_eq!(prefix(b"user:*:name"), b"user:");
        assert_eq!(prefix(b"user"), b"user");
        assert_eq!(prefix(b"*"), b"");
    }
}
