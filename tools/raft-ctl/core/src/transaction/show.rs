//! Shows transactions as text.

use raft_model::Index;
use raft_state::kv::{
    Action, Comparand, Condition, Expected, KeyRange, Lifetime, Operation, Sign, Transaction,
};

use crate::output;

/// Formats a transaction so that [`parse`](super::parse) can read it, unless it has a condition or a
/// step that `parse` doesn't know.
pub fn show(transaction: &Transaction<'_>) -> String {
    let mut parts = Vec::new();
    let conditions: Vec<String> =
        transaction.conditions().map(|condition| show_condition(&condition)).collect();
    if !conditions.is_empty() {
        parts.push(format!("if {}", conditions.join(" and ")));
    }
    for (word, steps) in [
        ("then", transaction.actions(true).collect::<Vec<_>>()),
        ("else", transaction.actions(false).collect()),
    ] {
        if !steps.is_empty() {
            let steps: Vec<String> = steps.iter().map(show_action).collect();
            parts.push(format!("{word} {}", steps.join("; ")));
        }
    }
    parts.join("; ")
}

pub fn show_condition(condition: &Condition<'_>) -> String {
    let key = output::quoted(condition.key);
    if *condition == Condition::absent(condition.key) {
        return format!("absent({key})");
    }
    if *condition == Condition::present(condition.key) {
        return format!("exists({key})");
    }
    let (subject, operand) = match condition.operand {
        Comparand::Value(value) => ("value", output::quoted(value)),
        Comparand::Number(number) => ("number", number.to_string()),
        Comparand::Version(version) => ("version", version.to_string()),
        Comparand::ModIndex(index) => ("modified", index.to_string()),
        Comparand::State { mod_index, expires_at } => {
            ("state", format!("modified {mod_index} expires {}", expires_at.0))
        }
        Comparand::Range { to, keys, newest } => {
            let sign = condition.sign.symbol();
            let is_count = matches!(condition.sign, Sign::Less | Sign::AtLeast)
                || (condition.sign, keys) == (Sign::Equal, 0);
            let prefix = KeyRange::prefix(condition.key);
            if is_count && newest == Index::ZERO && to == prefix.to().unwrap_or_default() {
                return format!("keys({key}) {sign} {keys}");
            }
            let to = show_end(to);
            return format!("range({key} to {to}) {sign} {keys} keys modified {newest}");
        }
        Comparand::SessionOpened(time) => ("session", format!("opened {}", time.0)),
        other => ("unknown", format!("{other:?}")),
    };
    format!("{subject}({key}) {} {operand}", condition.sign.symbol())
}

/// Formats the end of a range.
fn show_end(to: &[u8]) -> String {
    if to.is_empty() { "the end".to_owned() } else { output::quoted(to) }
}

/// Formats a step of any kind.
pub fn show_action(action: &Action<'_>) -> String {
    match action {
        Action::Get { key } => format!("get {}", output::quoted(key)),
        Action::Change(operation) => show_operation(operation),
        Action::Replace { key, value } => {
            format!("replace {} {}", output::quoted(key), output::quoted(value))
        }
        Action::PutWithSession { key, value, session } => {
            let [key, value, session] = [key, value, session].map(|bytes| output::quoted(bytes));
            format!("put {key} {value} with session {session}")
        }
        Action::DeleteRange { from, to, most } => {
            format!("del {} to {}, at most {most}", output::quoted(from), show_end(to))
        }
        Action::Attempt(operation) => format!("try {}", show_operation(operation)),
        Action::Nested(transaction) => format!("({})", show(transaction)),
        other => format!("unknown {other:?}"),
    }
}

fn show_operation(operation: &Operation<'_>) -> String {
    let key = output::quoted(operation.key());
    match operation {
        Operation::Put { value, .. } => format!("put {key} {}", output::quoted(value)),
        Operation::PutFor { value, lifetime, .. } => {
            format!("put {key} {} for {}", output::quoted(value), show_lifetime(*lifetime))
        }
        Operation::Delete { .. } => format!("del {key}"),
        Operation::Increment { by, .. } => format!("incr {key} {by}"),
        Operation::SetLifetime { lifetime, .. } => {
            format!("ttl {key} {}", show_lifetime(*lifetime))
        }
        // A transaction uses conditions instead.
        Operation::CompareAndSwap { expected, value, .. } => {
            let value = output::quoted(value);
            match expected {
                Expected::Absent => format!("cas {key} absent {value}"),
                Expected::Value(old) => format!("cas {key} {} {value}", output::quoted(old)),
                Expected::Version(version) => format!("cas {key} version {version} {value}"),
            }
        }
    }
}

/// Formats a time to live, as it follows `for` or a key.
pub fn show_lifetime(lifetime: Lifetime) -> String {
    match lifetime {
        Lifetime::Permanent => "ever".to_owned(),
        Lifetime::TimeToLive(time) => {
            // Without spaces between the units, the time is one word.
            humantime::format_duration(time).to_string().replace(' ', "")
        }
        Lifetime::Session => "session".to_owned(),
    }
}
