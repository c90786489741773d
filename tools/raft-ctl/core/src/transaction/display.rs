//! Formats transactions as text.

use raft_model::Index;
use raft_state::kv::{
    Action, Comparand, CompareOp, Condition, ExpectedState, ExpiryPolicy, KeyRange, Operation,
    Transaction,
};

use crate::output;

/// Formats a transaction so that [`parse`](super::parse) can read it, unless it has a condition or
/// an action that `parse` doesn't support.
pub fn format_transaction(transaction: &Transaction<'_>) -> String {
    let mut parts = Vec::new();
    let conditions: Vec<String> =
        transaction.conditions().map(|condition| format_condition(&condition)).collect();
    if !conditions.is_empty() {
        parts.push(format!("if {}", conditions.join(" and ")));
    }
    for (keyword, actions) in [
        ("then", transaction.actions(true).collect::<Vec<_>>()),
        ("else", transaction.actions(false).collect()),
    ] {
        if !actions.is_empty() {
            let actions: Vec<String> = actions.iter().map(format_action).collect();
            parts.push(format!("{keyword} {}", actions.join("; ")));
        }
    }
    parts.join("; ")
}

pub fn format_condition(condition: &Condition<'_>) -> String {
    let key = output::quote(condition.key);
    if *condition == Condition::absent(condition.key) {
        return format!("absent({key})");
    }
    if *condition == Condition::present(condition.key) {
        return format!("exists({key})");
    }
    let (subject, operand) = match condition.operand {
        Comparand::Value(value) => ("value", output::quote(value)),
        Comparand::Number(number) => ("number", number.to_string()),
        Comparand::Version(version) => ("version", version.to_string()),
        Comparand::ModIndex(index) => ("modified", index.to_string()),
        Comparand::State { mod_index, expires_at } => {
            ("state", format!("modified {mod_index} expires {}", expires_at.0))
        }
        Comparand::Range { to, keys: key_count, newest: max_mod_index } => {
            let operator = condition.sign.symbol();
            // Use the short form `keys(PREFIX)` if the condition only counts the keys with a
            // prefix.
            let is_count_comparison =
                matches!(condition.sign, CompareOp::Less | CompareOp::AtLeast)
                    || (condition.sign, key_count) == (CompareOp::Equal, 0);
            let prefix = KeyRange::prefix(condition.key);
            if is_count_comparison
                && max_mod_index == Index::ZERO
                && to == prefix.end().unwrap_or_default()
            {
                return format!("keys({key}) {operator} {key_count}");
            }
            let to = format_range_end(to);
            return format!(
                "range({key} to {to}) {operator} {key_count} keys modified {max_mod_index}"
            );
        }
        Comparand::SessionOpened(time) => ("session", format!("opened {}", time.0)),
        other => ("unknown", format!("{other:?}")),
    };
    format!("{subject}({key}) {} {operand}", condition.sign.symbol())
}

fn format_range_end(to: &[u8]) -> String {
    if to.is_empty() { "the end".to_owned() } else { output::quote(to) }
}

/// Formats an action of any kind, even one that the parser does not support.
pub fn format_action(action: &Action<'_>) -> String {
    match action {
        Action::Get { key } => format!("get {}", output::quote(key)),
        Action::Change(operation) => format_operation(operation),
        Action::Replace { key, value } => {
            format!("replace {} {}", output::quote(key), output::quote(value))
        }
        Action::PutWithSession { key, value, session } => {
            let [key, value, session] = [key, value, session].map(|bytes| output::quote(bytes));
            format!("put {key} {value} with session {session}")
        }
        Action::DeleteRange { from, to, most: limit } => {
            format!("del {} to {}, at most {limit}", output::quote(from), format_range_end(to))
        }
        Action::Attempt(operation) => format!("try {}", format_operation(operation)),
        Action::Nested(transaction) => format!("({})", format_transaction(transaction)),
        other => format!("unknown {other:?}"),
    }
}

fn format_operation(operation: &Operation<'_>) -> String {
    let key = output::quote(operation.key());
    match operation {
        Operation::Put { value, .. } => format!("put {key} {}", output::quote(value)),
        Operation::PutFor { value, lifetime, .. } => {
            format!("put {key} {} for {}", output::quote(value), format_expiry_policy(*lifetime))
        }
        Operation::Delete { .. } => format!("del {key}"),
        Operation::Increment { by, .. } => format!("incr {key} {by}"),
        Operation::SetLifetime { lifetime, .. } => {
            format!("ttl {key} {}", format_expiry_policy(*lifetime))
        }
        // A transaction uses conditions instead.
        Operation::CompareAndSwap { expected, value, .. } => {
            let value = output::quote(value);
            match expected {
                ExpectedState::Absent => format!("cas {key} absent {value}"),
                ExpectedState::Value(old) => format!("cas {key} {} {value}", output::quote(old)),
                ExpectedState::Version(version) => format!("cas {key} version {version} {value}"),
            }
        }
    }
}

/// Formats an expiry policy in the syntax used after `for` or `ttl KEY`.
pub fn format_expiry_policy(policy: ExpiryPolicy) -> String {
    match policy {
        ExpiryPolicy::Permanent => "ever".to_owned(),
        ExpiryPolicy::TimeToLive(ttl) => {
            // Remove the spaces between the units, so that the duration is a single token.
            humantime::format_duration(ttl).to_string().replace(' ', "")
        }
        ExpiryPolicy::Session => "session".to_owned(),
    }
}
