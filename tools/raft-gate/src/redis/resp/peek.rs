//! Looks at buffered requests without consuming or copying them. The result only steers batching, so
//! it may be inexact for input that the real parser treats differently, such as quotes.

/// Replaces `args` with the arguments of the first request in `input`, and returns the input after
/// it. Returns `None` if the request is incomplete or malformed.
pub(crate) fn peek_request<'a>(input: &'a [u8], args: &mut Vec<&'a [u8]>) -> Option<&'a [u8]> {
    args.clear();
    let Some(array) = input.strip_prefix(b"*") else {
        let (line, rest) = input.split_at(memchr::memchr(b'\n', input)? + 1);
        args.extend(line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()));
        return Some(rest);
    };
    let (count, mut rest) = split_length(array)?;
    for _ in 0..count {
        let (length, body) = split_length(rest.strip_prefix(b"$")?)?;
        let (arg, tail) = body.split_at_checked(length)?;
        args.push(arg);
        rest = tail.get(2..)?;
    }
    Some(rest)
}

/// Splits off a decimal number and its CRLF.
fn split_length(mut input: &[u8]) -> Option<(usize, &[u8])> {
    let mut length = 0_usize;
    while let [digit @ b'0'..=b'9', rest @ ..] = input {
        length = length.checked_mul(10)?.checked_add(usize::from(digit - b'0'))?;
        input = rest;
    }
    Some((length, input.strip_prefix(b"\r\n")?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::seeded_proptest_config(256))]

        #[test]
        fn only_a_complete_request_is_returned(sent in prop::collection::vec("[a$*0-9\r\n]{0,12}", 0..5)) {
            let bulks: String = sent.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len())).collect();
            let input = format!("*{}\r\n{bulks}", sent.len()).into_bytes();
            let mut args = Vec::new();
            for end in 0..input.len() {
                prop_assert_eq!(peek_request(&input[..end], &mut args), None);
            }
            prop_assert_eq!(peek_request(&input, &mut args), Some(&[][..]));
            prop_assert_eq!(args, Vec::from_iter(sent.iter().map(String::as_bytes)));
        }

        #[test]
        fn any_input_is_consumed_or_rejected(input in "([*$][0-9]{0,22}\r\n|[a \n]){0,8}") {
            let rest = peek_request(input.as_bytes(), &mut Vec::new());
            prop_assert!(rest.is_none_or(|rest| rest.len() < input.len()));
        }
    }
}
