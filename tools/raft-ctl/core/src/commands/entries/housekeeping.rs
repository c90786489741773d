//! Formats the entries that aren't commands: members, settings, users and the like.

use std::time::Duration;

use raft_model::{Bootstrap, ByteReader, ClockOffset, Configuration, EntryKind, EntryRef};
use raft_state::kv::{Checkpoint, FeatureLevel, PermissionChange, Settings};
use serde_json::{Value, json};

use crate::commands::member_list::{members_json, members_text};
use crate::output::{self, Blob};

pub(super) struct Content {
    pub(super) text: String,
    pub(super) fields: Value,
}

impl Content {
    pub(super) fn of(entry: EntryRef<'_>) -> Content {
        let payload = entry.payload();
        let content = match entry.kind() {
            EntryKind::BOOTSTRAP => Bootstrap::decode(payload).ok().map(bootstrap),
            EntryKind::CONFIGURATION => configuration_entry(payload),
            EntryKind::SETTINGS => Settings::decode(payload).ok().map(settings),
            EntryKind::CHECKPOINT => Checkpoint::decode(payload).ok().map(checkpoint),
            EntryKind::FEATURE_LEVEL => FeatureLevel::decode(payload).ok().map(feature_level),
            EntryKind::PERMISSIONS => PermissionChange::decode(payload).ok().map(permissions),
            EntryKind::CLOCK => ClockOffset::decode(payload).ok().map(clock),
            EntryKind::NOOP => Some(Content::new(String::new(), json!({}))),
            _ => None,
        };
        content.unwrap_or_else(|| unreadable(payload))
    }

    const fn new(text: String, fields: Value) -> Content {
        Content { text, fields }
    }
}

/// An entry of a kind or layout that this version doesn't know.
fn unreadable(payload: &[u8]) -> Content {
    let text = format!("unknown to this version: {}", output::quoted_briefly(payload));
    Content::new(text, json!({ "payload": Blob(payload), "known": false }))
}

fn clock(offset: ClockOffset) -> Content {
    let apart = output::duration(Duration::from_nanos(offset.nanos.unsigned_abs()));
    let direction = if offset.nanos < 0 { "ahead" } else { "behind" };
    let text = format!("log time is {apart} {direction} since entry {}", offset.since);
    Content::new(text, json!({ "offset_nanoseconds": offset.nanos, "since_index": offset.since.0 }))
}

fn bootstrap(bootstrap: Bootstrap) -> Content {
    let text = format!(
        "cluster {} \"{}\" epoch {} by node {}: {}",
        bootstrap.cluster,
        bootstrap.name.escape_debug(),
        bootstrap.epoch,
        bootstrap.founder,
        members_text(bootstrap.configuration.members())
    );
    let fields = json!({
        "cluster": bootstrap.cluster.to_string(),
        "epoch": bootstrap.epoch.0,
        "founder": bootstrap.founder.number(),
        "cluster_name": bootstrap.name,
        "seats": members_json(bootstrap.configuration.members()),
        "settings": Settings::decode_first(&bootstrap.settings).ok().map(|(settings, _)| settings_json(settings)),
    });
    Content::new(text, fields)
}

fn configuration_entry(payload: &[u8]) -> Option<Content> {
    let mut reader = ByteReader::new(payload);
    let configuration = Configuration::decode(&mut reader).ok()?;
    reader.finish().ok()?;
    let fields = json!({ "seats": members_json(configuration.members()) });
    Some(Content::new(members_text(configuration.members()), fields))
}

fn settings(settings: Settings) -> Content {
    let text = format!(
        "session timeout {}, {} sessions, {} of answers",
        output::seconds(settings.session_timeout),
        settings.max_sessions,
        output::bytes(settings.max_answer_bytes)
    );
    Content::new(text, settings_json(settings))
}

fn settings_json(settings: Settings) -> Value {
    json!({
        "session_timeout_seconds": settings.session_timeout.as_secs_f64(),
        "max_sessions": settings.max_sessions,
        "max_answer_bytes": settings.max_answer_bytes,
    })
}

fn checkpoint(checkpoint: Checkpoint) -> Content {
    let text = if checkpoint.snapshot { "hash and snapshot here" } else { "hash here" };
    Content::new(text.to_owned(), json!({ "snapshot": checkpoint.snapshot }))
}

fn feature_level(level: FeatureLevel<'_>) -> Content {
    let text = format!("{} (supported since version {})", level.level, level.version);
    let fields = json!({ "feature_level": level.level, "since_version": level.version });
    Content::new(text, fields)
}

fn permissions(change: PermissionChange<'_>) -> Content {
    let subject = change.subject();
    Content::new(subject.unwrap_or_default().to_owned(), json!({ "name": subject }))
}
