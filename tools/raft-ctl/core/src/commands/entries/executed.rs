//! Formats entries that the leader executed. For a Redis command or an etcd call, the log holds the
//! resulting effects rather than the request. Redis replies are formatted too.

use std::time::Duration;

use raft_commands::redis::FieldChange;
use raft_model::LogTime;
use raft_state::kv::{Effect, ExecutedCommand, Expiry};
use serde_json::{Value, json};

use super::decoded::KeyWrite;
use super::filter::EntryFilter;
use super::flush::{FlushSummary, effects_in_runs, is_flush_marker};
use super::style::LineStyle;
use crate::commands::redis_replies;
use crate::output::{self, Blob};

/// One item in the text of an entry: a single effect with its key, or the summary of a flush
/// (`FLUSHALL` or `FLUSHDB`).
pub(super) enum DisplayItem<'a> {
    Effect(&'a [u8], Effect<'a>),
    Flush(FlushSummary),
}

pub(super) fn to_json(executed: &ExecutedCommand<'_>) -> Value {
    let effects: Vec<Value> =
        executed.effects().map(|(key, effect)| effect_json(key, effect)).collect();
    let replies = redis_replies::format_batch_response(executed.response).map(|(json, _text)| json);
    json!({ "effects": effects, "replies": replies })
}

/// Formats the effects that match the filter. `time` is the entry's log time.
pub(super) fn to_text(
    executed: &ExecutedCommand<'_>,
    time: LogTime,
    style: LineStyle<'_>,
) -> String {
    let items = display_items(executed, style.filter);
    if items.is_empty() {
        return "no change".to_owned();
    }
    let text = style.join(items.iter().filter_map(|item| match *item {
        DisplayItem::Flush(ref flush) => Some(flush.to_text(style)),
        // A key and a value each get half of the line.
        DisplayItem::Effect(key, effect) => match FieldChange::from_effect(effect) {
            None => Some(effect_text(key, effect, time, style.half_width())),
            Some(FieldChange::Command(verb, args)) => {
                let args = [key].into_iter().chain(args.iter().map(|arg| &arg[..]));
                let args: Vec<String> =
                    args.map(|arg| style.half_width().truncate_for_error(arg)).collect();
                Some(format!("{verb} {}", args.join(" ")))
            }
            // Omit bookkeeping, which only keeps a collection's index or counters in sync.
            Some(_) => None,
        },
    }));
    match items[0] {
        DisplayItem::Effect(key, _) if text.is_empty() => {
            format!("update the counters of {}", style.quote(key))
        }
        _ => text,
    }
}

/// Returns the effects on keys that match the filter, with the deletions of a flush collapsed into
/// one item.
pub(super) fn display_items<'a>(
    executed: &ExecutedCommand<'a>,
    filter: &EntryFilter,
) -> Vec<DisplayItem<'a>> {
    let mut items = Vec::new();
    // A flush is logged as a *run* of deletions in ascending key order, followed by a marker
    // effect. When a marker ends a run, one summary replaces the run's items.
    let mut run_keys: Vec<&[u8]> = Vec::new();
    let mut run_start = 0;
    for (key, effect, continues_run) in effects_in_runs(executed) {
        if !continues_run {
            run_keys.clear();
            run_start = items.len();
        }
        let write = KeyWrite::from_effect((key, effect));
        if is_flush_marker(key, effect) {
            items.truncate(run_start);
            if !run_keys.is_empty() || !filter.filters_by_key() {
                add_flush(&mut items, FlushSummary::from_keys(&run_keys));
            }
        } else if write.map_or(!filter.filters_by_key(), |write| filter.matches_write(write)) {
            items.push(DisplayItem::Effect(key, effect));
            run_keys.push(key);
        }
    }
    items
}

fn add_flush(items: &mut Vec<DisplayItem<'_>>, flush: FlushSummary) {
    match items.last_mut() {
        Some(DisplayItem::Flush(previous)) if previous.is_continued_by(&flush) => {
            previous.extend(flush)
        }
        _ => items.push(DisplayItem::Flush(flush)),
    }
}

fn effect_text(key: &[u8], effect: Effect<'_>, time: LogTime, style: LineStyle<'_>) -> String {
    let quote = |bytes| style.quote(bytes);
    // An expiry is in log time rather than wall-clock time, so print the remaining TTL.
    let format_ttl = |expiry: LogTime| {
        output::format_duration(Duration::from_nanos(expiry.0.saturating_sub(time.0)))
    };
    let key = quote(key);
    match effect {
        Effect::Put(value) => format!("put {key} {}", quote(value)),
        Effect::Patch { offset, bytes } => format!("patch {key} at {offset} {}", quote(bytes)),
        Effect::Delete => format!("del {key}"),
        Effect::Expire => format!("expire {key}"),
        Effect::SetExpiry(None) => format!("ttl {key} ever"),
        Effect::SetExpiry(Some(expiry)) => format!("ttl {key} {}", format_ttl(expiry)),
        Effect::SetField { kind, field, value } => {
            format!("{} {key} {} = {}", kind.name(), quote(field), quote(value))
        }
        Effect::RemoveFields { first, last } if first == last => {
            format!("remove {key} {}", quote(first))
        }
        Effect::RemoveFields { first, last } => {
            format!("remove {key} {} to {}", quote(first), quote(last))
        }
        Effect::CopyMap(source) => format!("copy {} to {key}", quote(source)),
        Effect::Publish(message) => format!("publish {key} {}", quote(message)),
        Effect::JournaledPut { value, expiry } => {
            let expiry = match expiry {
                Expiry::Never => String::new(),
                Expiry::At(expiry) => format!(" for {}", format_ttl(expiry)),
                Expiry::WithSession(name) => format!(" for session {}", quote(name)),
            };
            format!("etcd put {key} {}{expiry}", quote(value))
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
        Effect::SetExpiry(expiry) => {
            ("ttl", json!({ "until": expiry.map(|expiry| output::format_wall_time(expiry.0)) }))
        }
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
        Effect::JournaledPut { value, expiry } => {
            let (until, session) = match expiry {
                Expiry::Never => (None, None),
                Expiry::At(expiry) => (Some(output::format_wall_time(expiry.0)), None),
                Expiry::WithSession(name) => (None, Some(Blob(name))),
            };
            ("etcd_put", json!({ "value": Blob(value), "until": until, "session": session }))
        }
        Effect::JournaledDelete => ("etcd_del", json!({})),
        Effect::Compact(revision) => return json!({ "type": "compact", "revision": revision.0 }),
    };
    if let Some(FieldChange::Command(verb, args)) = FieldChange::from_effect(effect) {
        fields["verb"] = json!(verb);
        fields["words"] = args.iter().map(|arg| json!(Blob(arg))).collect();
    }
    fields["type"] = json!(name);
    fields["key"] = json!(Blob(key));
    fields
}
