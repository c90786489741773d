//! Requests that a person types: words on one line, with quotes as in a shell.

use bytes::Bytes;

/// Splits a line into words. `None` if a quote isn't closed, or if something follows a closing one
/// without a space.
///
/// Within double quotes, a backslash stands before a quote, a backslash, `n`, `r`, `t`, `a`, `b` or
/// `x` and two hexadecimal digits. Within single quotes, it only stands before a single quote.
pub(super) fn words(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut rest = line.trim_ascii_start();
    let mut words = Vec::new();
    while !rest.is_empty() {
        let (word, after) = word(rest)?;
        words.push(Bytes::from(word));
        rest = after.trim_ascii_start();
    }
    Some(words)
}

/// The first word, and what follows it.
fn word(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut word = Vec::new();
    loop {
        match rest {
            [] => return Some((word, rest)),
            [space, ..] if space.is_ascii_whitespace() => return Some((word, rest)),
            [quote @ (b'"' | b'\''), inner @ ..] => {
                let after = quoted(*quote, inner, &mut word)?;
                let is_end = after.first().is_none_or(u8::is_ascii_whitespace);
                return is_end.then_some((word, after));
            }
            [byte, after @ ..] => {
                word.push(*byte);
                rest = after;
            }
        }
    }
}

/// Reads up to the closing quote, and returns what follows it.
fn quoted<'a>(quote: u8, mut rest: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, after) = match rest {
            [] => return None,
            [byte, after @ ..] if *byte == quote => return Some(after),
            [b'\\', b'\'', after @ ..] if quote == b'\'' => (b'\'', after),
            [b'\\', b'x', high, low, after @ ..] if quote == b'"' && are_hex([*high, *low]) => {
                (hex(*high) << 4 | hex(*low), after)
            }
            [b'\\', escaped, after @ ..] if quote == b'"' => (unescaped(*escaped), after),
            [byte, after @ ..] => (*byte, after),
        };
        word.push(byte);
        rest = after;
    }
}

fn are_hex(digits: [u8; 2]) -> bool {
    digits.iter().all(u8::is_ascii_hexdigit)
}

fn hex(digit: u8) -> u8 {
    char::from(digit).to_digit(16).unwrap_or(0) as u8
}

const fn unescaped(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'a' => 7,
        b'b' => 8,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(line: &str) -> Option<Vec<Bytes>> {
        words(line.as_bytes())
    }

    #[test]
    fn words_are_split_as_redis_does() {
        assert_eq!(split("  set  a 1 ").unwrap(), ["set", "a", "1"]);
        assert_eq!(
            split(r#"set a "x y\n\x41\"" 'it\'s \n'"#).unwrap(),
            [&b"set"[..], b"a", b"x y\nA\"", b"it's \\n"]
        );
        assert_eq!(split("\"\"").unwrap(), [""]);
        assert_eq!(split("").unwrap(), [""; 0]);
        assert_eq!(split("\"open"), None);
        assert_eq!(split("\"a\"b"), None);
    }
}
