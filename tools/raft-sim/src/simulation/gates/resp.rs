//! The subset of the Redis protocol (RESP) that the simulated clients need. It shares no code with
//! the gate under test.

/// A reply, or a message for a subscriber. The simulated clients use only text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RespValue {
    Status(String),
    Error(String),
    Integer(u64),
    Bulk(String),
    /// A null string or array.
    Nil,
    Array(Vec<RespValue>),
    /// A RESP3 push message.
    Push(Vec<RespValue>),
}

/// An error from decoding a value.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum RespError {
    /// More input is needed.
    Incomplete,
    Malformed,
}

/// Appends the encoding of `command`, whose arguments are separated by spaces, to `out`.
pub(super) fn encode(command: &str, out: &mut Vec<u8>) {
    out.extend(format!("*{}\r\n", command.split(' ').count()).bytes());
    for arg in command.split(' ') {
        out.extend(format!("${}\r\n{arg}\r\n", arg.len()).bytes());
    }
}

/// Decodes the first value, and returns it with the remaining text. A value starts with a line
/// whose first character gives its type. For a bulk string (`$`) or an array (`*`), the rest of
/// that line is the length, and the content follows.
pub(super) fn decode(text: &str) -> Result<(RespValue, &str), RespError> {
    let (line, mut rest) = text.split_once("\r\n").ok_or(RespError::Incomplete)?;
    let (kind, content) = line.split_at_checked(1).ok_or(RespError::Malformed)?;
    let parse_number = || content.parse::<u64>().map_err(|_| RespError::Malformed);
    let value = match kind {
        "+" => RespValue::Status(content.to_owned()),
        "-" => RespValue::Error(content.to_owned()),
        ":" => RespValue::Integer(parse_number()?),
        "$" | "*" if content == "-1" => RespValue::Nil,
        "_" => RespValue::Nil,
        "$" => {
            // The simulated clients never use strings that contain a line break.
            let (bulk, tail) = rest.split_once("\r\n").ok_or(RespError::Incomplete)?;
            if bulk.len() as u64 != parse_number()? {
                return Err(RespError::Malformed);
            }
            rest = tail;
            RespValue::Bulk(bulk.to_owned())
        }
        "*" | "%" | ">" => {
            // A map is decoded as a flat array of keys and values.
            let element_count = if kind == "%" { 2 * parse_number()? } else { parse_number()? };
            let mut elements = Vec::new();
            for _ in 0..element_count {
                let (element, tail) = decode(rest)?;
                elements.push(element);
                rest = tail;
            }
            if kind == ">" { RespValue::Push(elements) } else { RespValue::Array(elements) }
        }
        _ => return Err(RespError::Malformed),
    };
    Ok((value, rest))
}

impl RespValue {
    /// Parses a bulk string as a decimal number. Returns `None` for any other value.
    pub(super) fn parse_u64(&self) -> Option<u64> {
        let RespValue::Bulk(digits) = self else { return None };
        digits.parse().ok()
    }

    /// Whether the value is a status or bulk string equal to `expected`.
    pub(super) fn eq_str(&self, expected: &str) -> bool {
        matches!(self, RespValue::Status(text) | RespValue::Bulk(text) if text == expected)
    }

    /// Returns the first word of an error reply, or `None` for any other value.
    pub(super) fn error_code(&self) -> Option<&str> {
        let RespValue::Error(text) = self else { return None };
        text.split(' ').next()
    }
}
