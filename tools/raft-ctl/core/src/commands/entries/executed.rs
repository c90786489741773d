//! Formats what a leader has executed: the effects of Redis commands and of etcd's calls, and the replies
//! to the former.

use std::time::Duration;

use raft_commands::redis::FieldChange;
use raft_model::LogTime;
use raft_state::kv::{Effect, Executed, KeyEnd};
use serde_json::{Value, json};

use super::decoded::Write;
use super::filter::Filter;
use super::flush::{Flush, effects_in_runs, is_flush_mark};
use super::style::Style;
use crate::commands::replies;
use crate::output::{self, Blob};

/// A part of an entry's text.
pub(super) enum Part<'a> {
    Effect(&'a [u8], Effect<'a>),
    Flush(Flush),
}

pub(super) fn json(executed: &Executed<'_>) -> Value {
    let effects: Vec<Value> =
        executed.effects().map(|(key, effect)| effect_json(key, effect)).collect();
    let replies = replies::decode(executed.answer).map(|(json, _text)| json);
    json!({ "effects": effects, "replies": replies })
}

/// `time` is the log time of the entry.
pub(super) fn text(executed: &Executed<'_>, time: LogTime, style: Style<'_>) -> String {
    let parts = parts(executed, style.filter);
    if parts.is_empty() {
        return "no change".to_owned();
    }
    let text = style.joined(parts.iter().filter_map(|part| match *part {
        Part::Flush(ref flush) => Some(flush.text(style)),
        // A key and a value each get half of the line.
        Part::Effect(key, effect) => match FieldChange::of(effect) {
            None => Some(effect_text(key, effect, time, style.half())),
            Some(FieldChange::Command(verb, words)) => {
                let words = [key].into_iter().chain(words.iter().map(|word| &word[..]));
                let words: Vec<String> = words.map(|word| style.half().word(word)).collect();
                Some(format!("{verb} {}", words.join(" ")))
            }
            Some(_) => None,
        },
    }));
    match parts[0] {
        Part::Effect(key, _) if text.is_empty() => {
            format!("update the counters of {}", style.quoted(key))
        }
        _ => text,
    }
}

/// The effects on the wanted keys, with the deletions of a flush as one part.
pub(super) fn parts<'a>(executed: &Executed<'a>, filter: &Filter) -> Vec<Part<'a>> {
    let mut parts = Vec::new();
    let mut run_keys: Vec<&[u8]> = Vec::new();
    let mut run_start = 0;
    for (key, effect, continues_run) in effects_in_runs(executed) {
        if !continues_run {
            run_keys.clear();
            run_start = parts.len();
        }
        let write = Write::of_effect((key, effect));
        if is_flush_mark(key, effect) {
            parts.truncate(run_start);
            if !run_keys.is_empty() || !filter.has_keys() {
                add_flush(&mut parts, Flush::of(&run_keys));
            }
        } else if write.map_or(!filter.has_keys(), |write| filter.admits_write(write)) {
            parts.push(Part::Effect(key, effect));
            run_keys.push(key);
        }
    }
    parts
}

fn add_flush(parts: &mut Vec<Part<'_>>, flush: Flush) {
    match parts.last_mut() {
        Some(Part::Flush(earlier)) if earlier.is_continued_by(&flush) => earlier.extend(flush),
        _ => parts.push(Part::Flush(flush)),
    }
}

fn effect_text(key: &[u8], effect: Effect<'_>, time: LogTime, style: Style<'_>) -> String {
    let shown = |bytes| style.quoted(bytes);
    // An expiry is a log time, which isn't a date.
    let left = |end: LogTime| output::duration(Duration::from_nanos(end.0.saturating_sub(time.0)));
    let key = shown(key);
    match effect {
        Effect::Put(value) => format!("put {key} {}", shown(value)),
        Effect::Patch { offset, bytes } => format!("patch {key} at {offset} {}", shown(bytes)),
        Effect::Delete => format!("del {key}"),
        Effect::Expire => format!("expire {key}"),
        Effect::SetEnd(None) => format!("ttl {key} ever"),
        Effect::SetEnd(Some(end)) => format!("ttl {key} {}", left(end)),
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
                KeyEnd::At(end) => format!(" for {}", left(end)),
                KeyEnd::WithSession(name) => format!(" for session {}", shown(name)),
            };
            format!("etcd put {key} {}{end}", shown(value))
        }
        Effect::JournaledDelete => format!("etcd del {key}"),
        Effect::Compact(revision) => format!("etcd compact {revision}"),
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
    };
    if let Some(FieldChange::Command(verb, words)) = FieldChange::of(effect) {
        fields["verb"] = json!(verb);
        fields["words"] = words.iter().map(|word| json!(Blob(word))).collect();
    }
    fields["type"] = json!(name);
    fields["key"] = json!(Blob(key));
    fields
}
