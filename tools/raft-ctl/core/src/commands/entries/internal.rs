//! Formats internal entries, which aren't client commands: membership, settings, permissions and so
//! on.

use std::time::Duration;

use raft_model::{Bootstrap, ClockOffset, ConfigurationEntry, EntryKind, EntryRef};
use raft_state::kv::{Checkpoint, FeatureLevel, PermissionChange, Settings};
use raft_state::machine::archiver::ArchiverRecord;
use raft_state::machine::users::Revocation;
use serde_json::{Value, json};

use crate::commands::member_list::{format_members, members_json};
use crate::output::{self, Blob};

/// An entry's content, as text and as the fields for `--json`.
pub(super) struct EntryDescription {
    pub(super) text: String,
    pub(super) fields: Value,
}

impl EntryDescription {
    pub(super) fn from_entry(entry: EntryRef<'_>) -> EntryDescription {
        let payload = entry.payload();
        let description = match entry.kind() {
            EntryKind::BOOTSTRAP => Bootstrap::decode(payload).ok().map(describe_bootstrap),
            EntryKind::CONFIGURATION => describe_configuration(payload),
            EntryKind::SETTINGS => Settings::decode(payload).ok().map(describe_settings),
            EntryKind::CHECKPOINT => Checkpoint::decode(payload).ok().map(describe_checkpoint),
            EntryKind::FEATURE_LEVEL => {
                FeatureLevel::decode(payload).ok().map(describe_feature_level)
            }
            EntryKind::PERMISSIONS => {
                PermissionChange::decode_entry(payload).ok().map(|(it, _)| describe_permissions(it))
            }
            EntryKind::CLOCK => ClockOffset::decode(payload).ok().map(describe_clock),
            EntryKind::ARCHIVER => {
                ArchiverRecord::decode_entry(payload).ok().map(describe_archiver)
            }
            EntryKind::NOOP => Some(EntryDescription::new(String::new(), json!({}))),
            _ => None,
        };
        description.unwrap_or_else(|| describe_unknown(payload))
    }

    const fn new(text: String, fields: Value) -> EntryDescription {
        EntryDescription { text, fields }
    }
}

/// Describes an entry whose kind or layout this version doesn't know.
fn describe_unknown(payload: &[u8]) -> EntryDescription {
    let text = format!("unknown to this version: {}", output::quote_short(payload));
    EntryDescription::new(text, json!({ "payload": Blob(payload), "known": false }))
}

/// Describes a clock entry, which records the offset between log time and wall-clock time.
fn describe_clock(offset: ClockOffset) -> EntryDescription {
    let skew = output::format_duration(Duration::from_nanos(offset.nanos.unsigned_abs()));
    let direction = if offset.nanos < 0 { "ahead" } else { "behind" };
    let text = format!("log time is {skew} {direction} since entry {}", offset.first_index);
    EntryDescription::new(
        text,
        json!({ "offset_nanoseconds": offset.nanos, "since_index": offset.first_index.0 }),
    )
}

fn describe_archiver(record: Option<ArchiverRecord>) -> EntryDescription {
    let (state, text) = match record {
        Some(record) if record.is_archive_old => ("old", "the continuous backup is out of date"),
        Some(_) => ("current", "the continuous backup is up to date"),
        None => ("off", "no continuous backup is expected"),
    };
    EntryDescription::new(text.to_owned(), json!({ "archive": state }))
}

fn describe_bootstrap(bootstrap: Bootstrap) -> EntryDescription {
    let text = format!(
        "cluster {} \"{}\" epoch {} by node {}: {}",
        bootstrap.cluster,
        bootstrap.name.escape_debug(),
        bootstrap.epoch,
        bootstrap.founder,
        format_members(bootstrap.configuration.members())
    );
    let fields = json!({
        "cluster": bootstrap.cluster.to_string(),
        "epoch": bootstrap.epoch.0,
        "founder": bootstrap.founder.number(),
        "cluster_name": bootstrap.name,
        "seats": members_json(bootstrap.configuration.members()),
        "settings": Settings::decode_bootstrap(&bootstrap.settings).ok().map(|(settings, _)| settings_json(settings)),
    });
    EntryDescription::new(text, fields)
}

fn describe_configuration(payload: &[u8]) -> Option<EntryDescription> {
    let configuration = ConfigurationEntry::decode(payload).ok()?.configuration;
    let fields = json!({ "seats": members_json(configuration.members()) });
    Some(EntryDescription::new(format_members(configuration.members()), fields))
}

fn describe_settings(settings: Settings) -> EntryDescription {
    let text = format!(
        "session timeout {}, {} sessions, {} of cached responses",
        output::format_exact_duration(settings.session_timeout),
        settings.max_sessions,
        output::format_bytes(settings.max_answer_bytes)
    );
    EntryDescription::new(text, settings_json(settings))
}

fn settings_json(settings: Settings) -> Value {
    json!({
        "session_timeout_seconds": settings.session_timeout.as_secs_f64(),
        "max_sessions": settings.max_sessions,
        "max_answer_bytes": settings.max_answer_bytes,
    })
}

/// Describes a checkpoint.
fn describe_checkpoint(checkpoint: Checkpoint) -> EntryDescription {
    let text = if checkpoint.snapshot {
        "compare state hashes, take a snapshot"
    } else {
        "compare state hashes"
    };
    EntryDescription::new(text.to_owned(), json!({ "snapshot": checkpoint.snapshot }))
}

fn describe_feature_level(level: FeatureLevel<'_>) -> EntryDescription {
    let text = format!("{} (supported since version {})", level.level, level.version);
    let fields = json!({ "feature_level": level.level, "since_version": level.version });
    EntryDescription::new(text, fields)
}

fn describe_permissions(change: PermissionChange<'_>) -> EntryDescription {
    if let PermissionChange::RevokeCertificates(revocations) = &change {
        let text = Revocation::describe_all(revocations);
        return EntryDescription::new(text.clone(), json!({ "name": text }));
    }
    let subject = change.subject();
    // The admin who enables permissions is already displayed as the entry's user.
    let text = subject.filter(|_| !matches!(change, PermissionChange::Enable { .. }));
    EntryDescription::new(text.unwrap_or_default().to_owned(), json!({ "name": subject }))
}
