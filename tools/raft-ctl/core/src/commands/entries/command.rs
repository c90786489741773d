//! Formats logged client commands as text and JSON.

use raft_state::kv::{
    Action, Command, ExpectedState, ExpiryPolicy, Operation, SessionId, Transaction,
};
use raft_state::machine::custom;
use serde_json::{Value, json};

use super::decoded::KeyWrite;
use super::style::LineStyle;
use crate::output::{self, Blob};
use crate::transaction;

pub(super) fn to_json(command: &Command<'_>) -> Value {
    match command {
        Command::Change { operation, .. } => operation_json(operation),
        Command::Transact { transaction, .. } => transaction_json(transaction),
        Command::OpenSession { id, timeout: Some(timeout) } => {
            let mut fields = session_json(id);
            fields["timeout_seconds"] = json!(timeout.as_secs_f64());
            fields
        }
        Command::OpenSession { id, timeout: None } | Command::CloseSession(id) => session_json(id),
    }
}

pub(super) fn to_text(command: &Command<'_>, style: LineStyle<'_>) -> String {
    match command {
        Command::Change { operation, .. } => operation_text(operation, style),
        Command::Transact { transaction, .. } => transaction_text(transaction, style),
        Command::OpenSession { id, timeout: Some(timeout) } => {
            format!("{}, timeout {}", output::quote(id.name), output::format_duration(*timeout))
        }
        Command::OpenSession { id, timeout: None } | Command::CloseSession(id) => {
            output::quote(id.name)
        }
    }
}

pub(super) fn custom_json(machine_name: &str, command: &[u8]) -> Value {
    let decoded = custom::from_cbor::<Value>(command).ok();
    json!({ "machine": machine_name, "command": decoded, "payload": Blob(command) })
}

/// Formats a custom state machine's command as JSON if it is CBOR, and otherwise as escaped bytes.
pub(super) fn custom_text(machine_name: &str, command: &[u8]) -> String {
    let formatted = match custom::from_cbor::<Value>(command) {
        // JSON leaves some control characters unescaped.
        Ok(value) => value.to_string().replace(char::is_control, "?"),
        Err(_) => command.escape_ascii().to_string(),
    };
    format!("{machine_name} {formatted}")
}

fn session_json(id: &SessionId<'_>) -> Value {
    json!({ "session": Blob(id.name), "opened_at": id.opened_at.0 })
}

fn operation_json(operation: &Operation<'_>) -> Value {
    let mut fields = json!({ "key": Blob(operation.key()) });
    if let Some(value) = operation.value() {
        fields["value"] = json!(Blob(value));
    }
    match operation {
        Operation::Put { .. } | Operation::Delete { .. } => {}
        Operation::CompareAndSwap { expected, .. } => match expected {
            ExpectedState::Absent => fields["expected_absent"] = json!(true),
            ExpectedState::Value(old) => fields["expected_value"] = json!(Blob(old)),
            ExpectedState::Version(version) => fields["expected_version"] = json!(version),
        },
        Operation::Increment { by, .. } => fields["by"] = json!(by),
        Operation::PutFor { lifetime: expiry, .. }
        | Operation::SetLifetime { lifetime: expiry, .. } => match expiry {
            ExpiryPolicy::Permanent => fields["ttl_seconds"] = Value::Null,
            ExpiryPolicy::TimeToLive(ttl) => fields["ttl_seconds"] = json!(ttl.as_secs_f64()),
            ExpiryPolicy::Session => fields["with_session"] = json!(true),
        },
    }
    fields
}

fn transaction_json(transaction: &Transaction<'_>) -> Value {
    json!({
        "if": transaction.conditions().map(|condition| transaction::format_condition(&condition)).collect::<Vec<_>>(),
        "then": transaction.actions(true).map(action_json).collect::<Vec<_>>(),
        "else": transaction.actions(false).map(action_json).collect::<Vec<_>>(),
    })
}

fn action_json(action: Action<'_>) -> Value {
    let operation_name = |operation| Command::Change { session: None, operation }.name();
    let (name, mut fields) = match action {
        Action::Get { key } => ("get", json!({ "key": Blob(key) })),
        Action::Change(operation) => (operation_name(operation), operation_json(&operation)),
        Action::Replace { key, value } => {
            ("replace", json!({ "key": Blob(key), "value": Blob(value) }))
        }
        Action::PutWithSession { key, value, session } => {
            ("put", json!({ "key": Blob(key), "value": Blob(value), "session": Blob(session) }))
        }
        Action::DeleteRange { from, to, most: max_keys } => {
            ("del", json!({ "from": Blob(from), "to": Blob(to), "most": max_keys }))
        }
        Action::Attempt(operation) => {
            let mut fields = operation_json(&operation);
            fields["attempt"] = json!(true);
            (operation_name(operation), fields)
        }
        Action::Nested(transaction) => ("txn", transaction_json(&transaction)),
        _ => ("unknown", json!({})),
    };
    fields["type"] = json!(name);
    fields
}

fn transaction_text(transaction: &Transaction<'_>, style: LineStyle<'_>) -> String {
    if transaction.conditions().next().is_some() {
        return transaction::format_transaction(transaction);
    }
    if transaction.actions(true).next().is_none() {
        return "no change".to_owned();
    }
    // Without conditions, only the `then` actions run. A gate (`raft-gate`) batches the writes of
    // many clients into one entry, so display only those that match the key filter.
    let is_match = |action: &Action<'_>| {
        let mut is_match = !style.filter.filters_by_key();
        KeyWrite::for_each_in(*action, &mut |write| is_match |= style.filter.matches_write(write));
        is_match
    };
    let matching_actions = transaction.actions(true).filter(is_match);
    style.join(matching_actions.map(|action| transaction::format_action(&action)))
}

fn operation_text(operation: &Operation<'_>, style: LineStyle<'_>) -> String {
    let key = style.half_width().quote(operation.key());
    let value_style = style.reserve_for(&key);
    match operation {
        Operation::Put { value, .. } => {
            format!("{key} = {}", value_style.reserve_for(" = ").quote(value))
        }
        Operation::PutFor { value, lifetime: expiry, .. } => {
            let expiry = format!("  for {}", transaction::format_expiry_policy(*expiry));
            let value = value_style.reserve_for(" = ").reserve_for(&expiry).quote(value);
            format!("{key} = {value}{expiry}")
        }
        Operation::CompareAndSwap { expected, value, .. } => {
            let half_style = value_style.reserve_for("  -> ").half_width();
            let old = match expected {
                ExpectedState::Absent => "absent".to_owned(),
                ExpectedState::Value(old) => half_style.quote(old),
                ExpectedState::Version(version) => format!("version {version}"),
            };
            format!("{key} {old} -> {}", half_style.quote(value))
        }
        Operation::Increment { by, .. } => format!("{key} {by:+}"),
        Operation::SetLifetime { lifetime: expiry, .. } => {
            format!("{key} {}", transaction::format_expiry_policy(*expiry))
        }
        Operation::Delete { key } => style.quote(key),
    }
}
