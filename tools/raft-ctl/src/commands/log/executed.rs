//! Formats what a leader has executed: the effects of Redis commands and of etcd's calls, and the replies
//! to the former.

use raft_node::kv::{Effect, Executed, KeyEnd};
use serde_json::{Value, json};

use super::command::in_session;
use super::entry::Content;
use crate::commands::replies;
use crate::output::{self, Blob};

const SEPARATOR: &str = "; ";

/// Formats the entry in about `room` columns.
pub(super) fn executed(executed: &Executed<'_>, room: Option<usize>) -> Content {
    let effects: Vec<Value> =
        executed.effects().map(|(key, effect)| effect_json(key, effect)).collect();
    let replies = replies::decode(executed.answer).map(|(json, _text)| json);
    let fields = json!({ "effects": effects, "replies": replies });
    in_session("exec", executed.session.as_ref(), fields, room, |room| effects_text(executed, room))
}

/// Lists the effects until they fill `room` columns. The caller cuts the line there.
fn effects_text(executed: &Executed<'_>, room: Option<usize>) -> String {
    let room = room.unwrap_or(usize::MAX);
    let mut texts = Vec::new();
    let mut used_columns = 0;
    for (key, effect) in executed.effects() {
        if used_columns > room {
            break;
        }
        // A key and a value each get half of the line.
        let text = effect_text(key, effect, room / 2);
        used_columns += output::columns(&text) + SEPARATOR.len();
        texts.push(text);
    }
    if texts.is_empty() { "no change".to_owned() } else { texts.join(SEPARATOR) }
}

fn effect_text(key: &[u8], effect: Effect<'_>, room: usize) -> String {
    let shown = |bytes| output::quoted_within(bytes, room);
    let key = shown(key);
    match effect {
        Effect::Put(value) => format!("put {key} {}", shown(value)),
        Effect::Patch { offset, bytes } => format!("patch {key} at {offset} {}", shown(bytes)),
        Effect::Delete => format!("del {key}"),
        Effect::Expire => format!("expire {key}"),
        Effect::SetEnd(None) => format!("ttl {key} ever"),
        Effect::SetEnd(Some(end)) => format!("ttl {key} until {}", output::wall_time(end.0)),
        Effect::SetField { kind, field, value } => {
            format!("{} {key} {} = {}", kind.name(), shown(field), shown(value))
        }
        Effect::RemoveFields { first, last } if first == last => {
            format!("remove {key} {}", shown(first))
        }
        Effect::RemoveFields { first, last } => {
            format!("remove {key} {} to {}", shown(first), shown(last))
        }
        Effect::CopyMap(source) => format!("copy {} to {key}", shown(source)),
        Effect::Publish(message) => format!("publish {key} {}", shown(message)),
        Effect::JournaledPut { value, end } => {
            let end = match end {
                KeyEnd::Never => String::new(),
                KeyEnd::At(end) => format!(" until {}", output::wall_time(end.0)),
                KeyEnd::WithSession(name) => format!(" for session {}", shown(name)),
            };
            format!("etcd put {key} {}{end}", shown(value))
        }
        Effect::JournaledDelete => format!("etcd del {key}"),
        Effect::Compact(revision) => format!("etcd compact {revision}"),
        _ => format!("unknown {key}"),
    }
}

fn effect_json(key: &[u8], effect: Effect<'_>) -> Value {
    let (name, mut fields) = match effect {
        Effect::Put(value) => ("put", json!({ "value": Blob(value) })),
        Effect::Patch { offset, bytes } => {
            ("patch", json!({ "offset": offset, "value": Blob(bytes) }))
        }
        Effect::Delete => ("del", json!({})),
        Effect::Expire => ("expire", json!({})),
        Effect::SetEnd(end) => ("ttl", json!({ "until": end.map(|end| output::wall_time(end.0)) })),
        Effect::SetField { kind, field, value } => (
            "set_field",
            json!({ "kind": kind.name(), "field": Blob(field), "value": Blob(value) }),
        ),
        Effect::RemoveFields { first, last } => {
            ("remove_fields", json!({ "first": Blob(first), "last": Blob(last) }))
        }
        Effect::CopyMap(source) => ("copy", json!({ "source": Blob(source) })),
        // The key of this effect is a channel.
        Effect::Publish(message) => {
            return json!({ "type": "publish", "channel": Blob(key), "message": Blob(message) });
        }
        Effect::JournaledPut { value, end } => {
            let (until, session) = match end {
                KeyEnd::Never => (None, None),
                KeyEnd::At(end) => (Some(output::wall_time(end.0)), None),
                KeyEnd::WithSession(name) => (None, Some(Blob(name))),
            };
            ("etcd_put", json!({ "value": Blob(value), "until": until, "session": session }))
        }
        Effect::JournaledDelete => ("etcd_del", json!({})),
        Effect::Compact(revision) => return json!({ "type": "compact", "revision": revision.0 }),
        _ => ("unknown", json!({})),
    };
    fields["type"] = json!(name);
    fields["key"] = json!(Blob(key));
    fields
}
