//! The protocol of Redis, as far as the simulated clients need it. It shares no code with the gate.

/// A reply, or a message for a subscriber. The simulated clients use only text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RespValue {
    Status(String),
    Error(String),
    Integer(u64),
    Bulk(String),
    /// An absent string or array.
    Nil,
    Array(Vec<RespValue>),
    /// A message in version 3 of the protocol.
    Push(Vec<RespValue>),
}

/// Why no value can be read.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum RespError {
    /// More bytes have to arrive.
    Incomplete,
    Malformed,
}

/// Appends a command whose words are separated by spaces.
pub(super) fn encode(command: &str, out: &mut Vec<u8>) {
    out.extend(format!("*{}\r\n", command.split(' ').count()).bytes());
    for arg in command.split(' ') {
        out.extend(format!("${}\r\n{arg}\r\n", arg.len()).bytes());
    }
}

/// Returns the first value, and the text after it. A value begins with a line whose first character tells its
/// kind. For a bulk string (`$`) or an array (`*`), the rest of that line is the length, and the content follows.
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
            // No string of the simulated clients has a line break.
            let (bulk, tail) = rest.split_once("\r\n").ok_or(RespError::Incomplete)?;
            if bulk.len() as u64 != parse_number()? {
                return Err(RespError::Malformed);
            }
            rest = tail;
            RespValue::Bulk(bulk.to_owned())
        }
        "*" | "%" | ">" => {
            // A map is read as an array of its names and values.
            let count = if kind == "%" { 2 * parse_number()? } else { parse_number()? };
            let mut elements = Vec::new();
            for _ in 0..count {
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
    /// The decimal number in a bulk string. `None` for any other value.
    pub(super) fn parse_u64(&self) -> Option<u64> {
        let RespValue::Bulk(digits) = self else { return None };
        digits.parse().ok()
    }

    /// Whether it is this status or this string.
    pub(super) fn eq_str(&self, expected: &str) -> bool {
        matches!(self, RespValue::Status(text) | RespValue::Bulk(text) if text == expected)
    }

    /// The first word, if it is an error.
    pub(super) fn error_code(&self) -> Option<&str> {
        let RespValue::Error(text) = self else { return None };
        text.split(' ').next()
    }
}
