//! Formats the commands of clients, as the log holds them.

use raft_node::kv::{Action, Command, Expected, Lifetime, Operation, SessionPart, Transaction};
use serde_json::{Value, json};

use super::entry::Content;
use crate::output::{self, Blob};
use crate::transaction;

/// Formats a command in about `room` columns.
pub(super) fn command(command: &Command<'_>, room: Option<usize>) -> Content {
    let name = command.name();
    match command {
        Command::Change { session, operation } => {
            let fields = operation_json(operation);
            in_session(name, session.as_ref(), fields, room, |room| text(operation, room))
        }
        Command::Transact { session, transaction } => {
            let fields = transaction_json(transaction);
            in_session(name, session.as_ref(), fields, room, |room| {
                within(&transaction::show(transaction), room)
            })
        }
        Command::OpenSession { id, timeout } => {
            let mut fields = json!({ "session": Blob(id.name), "opened_at": id.opened_at.0 });
            let mut text =
                format!("{} opened {}", output::quoted(id.name), output::wall_time(id.opened_at.0));
            if let Some(timeout) = timeout {
                fields["timeout_seconds"] = json!(timeout.as_secs_f64());
                text += &format!(", timeout {}", output::duration(*timeout));
            }
            Content::new(name, text, fields)
        }
        Command::CloseSession(id) => {
            let text =
                format!("{} opened {}", output::quoted(id.name), output::wall_time(id.opened_at.0));
            let fields = json!({ "session": Blob(id.name), "opened_at": id.opened_at.0 });
            Content::new(name, text, fields)
        }
    }
}

/// Formats a change, followed by its session.
pub(super) fn in_session(
    name: &str,
    session: Option<&SessionPart<'_>>,
    mut fields: Value,
    room: Option<usize>,
    text: impl FnOnce(Option<usize>) -> String,
) -> Content {
    let mut behind = String::new();
    if let Some(part) = session {
        behind = format!("  [{} #{}]", output::quoted(part.id.name), part.number);
        fields["session"] = json!(Blob(part.id.name));
        fields["opened_at"] = json!(part.id.opened_at.0);
        fields["number"] = json!(part.number);
        fields["lowest"] = json!(part.lowest);
    }
    let room = room.map(|room| room.saturating_sub(output::columns(&behind)));
    Content::new(name, text(room) + &behind, fields)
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

/// Formats an operation in about `room` columns.
fn text(operation: &Operation<'_>, room: Option<usize>) -> String {
    let part = |taken, parts: usize| room.map(|room| room.saturating_sub(taken) / parts);
    let key = shown(operation.key(), part(0, 2));
    let taken = output::columns(&key);
    match operation {
        Operation::Put { value, .. } => {
            format!("{key} = {}", shown(value, part(taken + 3, 1)))
        }
        Operation::PutFor { value, lifetime, .. } => {
            let behind = format!("  for {}", transaction::show_lifetime(*lifetime));
            let value = shown(value, part(taken + 3 + output::columns(&behind), 1));
            format!("{key} = {value}{behind}")
        }
        Operation::CompareAndSwap { expected, value, .. } => {
            let half = part(taken + 5, 2);
            let old = match expected {
                Expected::Absent => "absent".to_owned(),
                Expected::Value(old) => shown(old, half),
                Expected::Version(version) => format!("version {version}"),
            };
            format!("{key} {old} -> {}", shown(value, half))
        }
        Operation::Increment { by, .. } => format!("{key} {by:+}"),
        Operation::SetLifetime { lifetime, .. } => {
            format!("{key} {}", transaction::show_lifetime(*lifetime))
        }
        Operation::Delete { key } => shown(key, room),
    }
}

fn shown(bytes: &[u8], room: Option<usize>) -> String {
    room.map_or_else(|| output::quoted(bytes), |room| output::quoted_within(bytes, room))
}

/// Cuts a text that has more than `room` columns.
fn within(text: &str, room: Option<usize>) -> String {
    match room {
        Some(room) if output::columns(text) > room => {
            let kept = text.chars().take(room.saturating_sub(3)).collect::<String>();
            kept + "..."
        }
        _ => text.to_owned(),
    }
}
