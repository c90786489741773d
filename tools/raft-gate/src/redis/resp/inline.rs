//! Parses inline requests, as a person types them: arguments on one line, with shell-like quoting.
//! The rules are those of Redis, which no library for shell words follows.

use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;

/// Splits a line into arguments. Returns `None` if a quote isn't closed, or if anything but
/// whitespace directly follows a closing quote.
///
/// Within double quotes, a backslash escapes a quote, a backslash, `n`, `r`, `t`, `a`, `b`, or `x`
/// followed by two hexadecimal digits. Within single quotes, it only escapes a single quote.
pub(super) fn split_args(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut rest = line.trim_ascii_start();
    let mut args = Vec::new();
    while !rest.is_empty() {
        let (arg, tail) = parse_arg(rest)?;
        args.push(Bytes::from(arg));
        rest = tail.trim_ascii_start();
    }
    Some(args)
}

/// Returns the first argument and the remaining input.
fn parse_arg(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut arg = Vec::new();
    loop {
        match rest {
            [] => return Some((arg, rest)),
            [space, ..] if space.is_ascii_whitespace() => return Some((arg, rest)),
            [quote @ (b'"' | b'\''), inner @ ..] => {
                let tail = parse_quoted(*quote, inner, &mut arg)?;
                let is_end = tail.first().is_none_or(u8::is_ascii_whitespace);
                return is_end.then_some((arg, tail));
            }
            [byte, tail @ ..] => {
                arg.push(*byte);
                rest = tail;
            }
        }
    }
}

/// Reads up to the closing quote, and returns what follows it.
fn parse_quoted<'a>(quote: u8, mut rest: &'a [u8], arg: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, tail) = match rest {
            [] => return None,
            [byte, tail @ ..] if *byte == quote => return Some(tail),
            [b'\\', b'\'', tail @ ..] if quote == b'\'' => (b'\'', tail),
            [b'\\', b'x', high, low, tail @ ..] if quote == b'"' => {
                match HEXLOWER_PERMISSIVE.decode(&[*high, *low]).as_deref() {
                    Ok(&[byte]) => (byte, tail),
                    _ => (b'x', &rest[2..]),
                }
            }
            [b'\\', escaped, tail @ ..] if quote == b'"' => (unescape(*escaped), tail),
            [byte, tail @ ..] => (*byte, tail),
        };
        arg.push(byte);
        rest = tail;
    }
}

const fn unescape(byte: u8) -> u8 {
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
        split_args(line.as_bytes())
    }

    #[test]
    fn args_are_split_as_in_redis() {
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
