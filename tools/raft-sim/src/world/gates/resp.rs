//! The protocol of Redis, as far as the simulated clients need it. It shares no code with the gate.

/// A reply, or a message for a subscriber. The simulated clients use only text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Value {
    Status(String),
    Error(String),
    Integer(u64),
    Bulk(String),
    /// An absent string or array.
    Nil,
    Array(Vec<Value>),
    /// A message in version 3 of the protocol.
    Push(Vec<Value>),
}

/// Why no value can be read.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Unreadable {
    /// More bytes have to arrive.
    Incomplete,
    Malformed,
}

/// Appends a command whose words are separated by spaces.
pub(super) fn encode(command: &str, out: &mut Vec<u8>) {
    out.extend(format!("*{}\r\n", command.split(' ').count()).bytes());
    for word in command.split(' ') {
        out.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
    }
}

/// Returns the first value, and the text after it. A value begins with a line whose first character tells its
/// kind. For a bulk string (`$`) or an array (`*`), the rest of that line is the length, and the content follows.
pub(super) fn decode(text: &str) -> Result<(Value, &str), Unreadable> {
    let (line, mut rest) = text.split_once("\r\n").ok_or(Unreadable::Incomplete)?;
    let (kind, content) = line.split_at_checked(1).ok_or(Unreadable::Malformed)?;
    let number = || content.parse::<u64>().map_err(|_| Unreadable::Malformed);
    let value = match kind {
        "+" => Value::Status(content.to_owned()),
        "-" => Value::Error(content.to_owned()),
        ":" => Value::Integer(number()?),
        "$" | "*" if content == "-1" => Value::Nil,
        "_" => Value::Nil,
        "$" => {
            // No string of the simulated clients has a line break.
            let (bulk, after) = rest.split_once("\r\n").ok_or(Unreadable::Incomplete)?;
            if bulk.len() as u64 != number()? {
                return Err(Unreadable::Malformed);
            }
            rest = after;
            Value::Bulk(bulk.to_owned())
        }
        "*" | "%" | ">" => {
            // A map is read as an array of its names and values.
            let count = if kind == "%" { 2 * number()? } else { number()? };
            let mut elements = Vec::new();
            for _ in 0..count {
                let (element, after) = decode(rest)?;
                elements.push(element);
                rest = after;
            }
            if kind == ">" { Value::Push(elements) } else { Value::Array(elements) }
        }
        _ => return Err(Unreadable::Malformed),
    };
    Ok((value, rest))
}

impl Value {
    /// The decimal number in a bulk string. `None` for any other value.
    pub(super) fn digits(&self) -> Option<u64> {
        let Value::Bulk(digits) = self else { return None };
        digits.parse().ok()
    }

    /// Whether it is this status or this string.
    pub(super) fn is(&self, expected: &str) -> bool {
        matches!(self, Value::Status(text) | Value::Bulk(text) if text == expected)
    }

    /// The first word, if it is an error.
    pub(super) fn error_code(&self) -> Option<&str> {
        let Value::Error(text) = self else { return None };
        text.split(' ').next()
    }
}
