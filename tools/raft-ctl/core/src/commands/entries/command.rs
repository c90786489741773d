//! Formats the commands of clients, as the log holds them.

use raft_state::kv::{Action, Command, Expected, Lifetime, Operation, SessionId, Transaction};
use raft_state::machine::own;
use serde_json::{Value, json};

use super::decoded::Write;
use super::style::Style;
use crate::output::{self, Blob};
use crate::transaction;

pub(super) fn json(command: &Command<'_>) -> Value {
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

pub(super) fn text(command: &Command<'_>, style: Style<'_>) -> String {
    match command {
        Command::Change { operation, .. } => operation_text(operation, style),
        Command::Transact { transaction, .. } => transaction_text(transaction, style),
        Command::OpenSession { id, timeout: Some(timeout) } => {
            format!("{}, timeout {}", output::quoted(id.name), output::duration(*timeout))
        }
        Command::OpenSession { id, timeout: None } | Command::CloseSession(id) => {
            output::quoted(id.name)
        }
    }
}

pub(super) fn own_json(machine: &str, command: &[u8]) -> Value {
    let decoded = own::from_cbor::<Value>(command).ok();
    json!({ "machine": machine, "command": decoded, "payload": Blob(command) })
}

/// The command of another machine is shown as JSON if it is CBOR, else as bytes.
pub(super) fn own_text(machine: &str, command: &[u8]) -> String {
    let shown = match own::from_cbor::<Value>(command) {
        // JSON leaves some control characters as they are.
        Ok(value) => value.to_string().replace(char::is_control, "?"),
        Err(_) => command.escape_ascii().to_string(),
    };
    format!("{machine} {shown}")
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
            Expected::Absent => fields["expected_absent"] = json!(true),
            Expected::Value(old) => fields["expected_value"] = json!(Blob(old)),
            Expected::Version(version) => fields["expected_version"] = json!(version),
        },
        Operation::Increment { by, .. } => fields["by"] = json!(by),
        Operation::PutFor { lifetime, .. } | Operation::SetLifetime { lifetime, .. } => {
            match lifetime {
                Lifetime::Permanent => fields["ttl_seconds"] = Value::Null,
                Lifetime::TimeToLive(time) => fields["ttl_seconds"] = json!(time.as_secs_f64()),
                Lifetime::Session => fields["with_session"] = json!(true),
            }
        }
    }
    fields
}

fn transaction_json(transaction: &Transaction<'_>) -> Value {
    json!({
        "if": transaction.conditions().map(|condition| transaction::show_condition(&condition)).collect::<Vec<_>>(),
        "then": transaction.actions(true).map(action_json).collect::<Vec<_>>(),
        "else": transaction.actions(false).map(action_json).collect::<Vec<_>>(),
    })
}

fn action_json(action: Action<'_>) -> Value {
    let name = |operation| Command::Change { session: None, operation }.name();
    let (name, mut fields) = match action {
        Action::Get { key } => ("get", json!({ "key": Blob(key) })),
        Action::Change(operation) => (name(operation), operation_json(&operation)),
        Action::Replace { key, value } => {
            ("replace", json!({ "key": Blob(key), "value": Blob(value) }))
        }
        Action::PutWithSession { key, value, session } => {
            ("put", json!({ "key": Blob(key), "value": Blob(value), "session": Blob(session) }))
        }
        Action::DeleteRange { from, to, most } => {
            ("del", json!({ "from": Blob(from), "to": Blob(to), "most": most }))
        }
        Action::Attempt(operation) => {
            let mut fields = operation_json(&operation);
            fields["attempt"] = json!(true);
            (name(operation), fields)
        }
        Action::Nested(transaction) => ("txn", transaction_json(&transaction)),
        _ => ("unknown", json!({})),
    };
    fields["type"] = json!(name);
    fields
}

fn transaction_text(transaction: &Transaction<'_>, style: Style<'_>) -> String {
    if transaction.conditions().next().is_some() {
        return transaction::show(transaction);
    }
    let is_wanted = |action: &Action<'_>| {
        let mut is_wanted = !style.filter.has_keys();
        Write::each_of(*action, &mut |write| is_wanted |= style.filter.admits_write(write));
        is_wanted
    };
    let wanted = transaction.actions(true).filter(is_wanted);
    style.joined(wanted.map(|action| transaction::show_action(&action)))
}

fn operation_text(operation: &Operation<'_>, style: Style<'_>) -> String {
    let key = style.half().quoted(operation.key());
    let rest = style.beside(&key);
    match operation {
        Operation::Put { value, .. } => format!("{key} = {}", rest.beside(" = ").quoted(value)),
        Operation::PutFor { value, lifetime, .. } => {
            let lifetime = format!("  for {}", transaction::show_lifetime(*lifetime));
            let value = rest.beside(" = ").beside(&lifetime).quoted(value);
            format!("{key} = {value}{lifetime}")
        }
        Operation::CompareAndSwap { expected, value, .. } => {
            let half = rest.beside("  -> ").half();
            let old = match expected {
                Expected::Absent => "absent".to_owned(),
                Expected::Value(old) => half.quoted(old),
                Expected::Version(version) => format!("version {version}"),
            };
            format!("{key} {old} -> {}", half.quoted(value))
        }
        Operation::Increment { by, .. } => format!("{key} {by:+}"),
        Operation::SetLifetime { lifetime, .. } => {
            format!("{key} {}", transaction::show_lifetime(*lifetime))
        }
        Operation::Delete { key } => style.quoted(key),
    }
}
