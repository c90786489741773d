//! Formats a log entry that was selected for a listing, as text or as JSON, with its date and
//! outcome.

use raft_model::{EntryRef, Index};
use raft_state::kv::{Command, ExpiryPolicy, Operation};
use raft_storage::LocatedEntry;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::decoded::{DecodedEntry, EntryBody};
use super::filter::EntryDate;
use super::internal::EntryDescription;
use super::replay::{EntryOutcome, KeyChange, KeyExpiry, ReplayResult};
use super::style::LineStyle;
use super::{command, executed};
use crate::archive::WallTime;
use crate::output::{self, Blob};
use crate::transaction::format_expiry_policy;

/// An entry of a node's log, as opposed to an archive.
#[derive(Clone, Copy)]
pub(in crate::commands) struct NodeEntry<'a> {
    pub(in crate::commands) entry: EntryRef<'a>,
    pub(in crate::commands) date: EntryDate,
    pub(in crate::commands) is_committed: bool,
    /// The entry's position in the files. `None` if it was read over the network.
    pub(in crate::commands) location: Option<LocatedEntry<'a>>,
}

pub(in crate::commands) struct SelectedEntry<'a> {
    pub(in crate::commands) decoded: DecodedEntry<'a>,
    pub(in crate::commands) date: EntryDate,
    /// Whether the entry is known to be committed. If not, its outcome is hypothetical.
    pub(in crate::commands) is_committed: bool,
    /// The index of an earlier entry with the same request.
    pub(super) duplicate_of: Option<Index>,
    /// Whether an earlier entry requested to close this entry's session.
    pub(super) is_session_closed: bool,
    /// The result of applying the entry to a state machine. `None` if the log wasn't replayed.
    pub(super) replay_result: Option<ReplayResult>,
    /// False if the entry was selected only for the keys that expired when it was applied.
    pub(super) matches_filter: bool,
}

/// An entry, as `--json` prints it.
#[derive(Serialize)]
pub(in crate::commands) struct EntryJson<'a> {
    index: u64,
    term: u64,
    /// The log time for a node's log, or the wall-clock time for an archive.
    time: WallTime,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_nanoseconds: Option<u64>,
    #[serde(rename = "type")]
    type_name: String,
    #[serde(flatten)]
    stored: Option<StorageJson<'a>>,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

/// The fields that only entries from a node's log have.
#[derive(Serialize)]
struct StorageJson<'a> {
    bytes: usize,
    crc: String,
    segment: Option<&'a str>,
    offset: Option<u64>,
    ends_block: Option<bool>,
    date: Option<WallTime>,
    committed: bool,
}

impl<'a> SelectedEntry<'a> {
    /// Wraps a single entry whose outcome is unknown.
    pub(in crate::commands) fn without_outcome(
        NodeEntry { entry, date, is_committed, .. }: NodeEntry<'a>,
    ) -> SelectedEntry<'a> {
        SelectedEntry {
            decoded: DecodedEntry::new(entry),
            date,
            is_committed,
            duplicate_of: None,
            is_session_closed: false,
            replay_result: None,
            matches_filter: true,
        }
    }

    /// Whether only a replay can determine if the entry's writes took effect.
    pub(in crate::commands) fn is_outcome_uncertain(&self) -> bool {
        self.replay_result.is_none()
            && self.duplicate_of.is_none()
            && (self.is_session_closed || self.decoded.is_conditional())
    }

    /// Builds the JSON object. `stored` is `None` for an archived entry.
    pub(in crate::commands) fn to_json(&self, stored: Option<NodeEntry<'a>>) -> EntryJson<'a> {
        let entry = self.decoded.entry;
        let time_nanoseconds = stored.map(|_| entry.time().0);
        EntryJson {
            index: entry.id().index.0,
            term: entry.id().term.0,
            time: time_nanoseconds.map_or(self.date.estimate(), WallTime::from_nanos),
            time_nanoseconds,
            type_name: self.decoded.type_name().into_owned(),
            stored: stored.map(|NodeEntry { location, .. }| StorageJson {
                bytes: entry.bytes().len(),
                crc: format!("{:08x}", entry.checksum()),
                segment: location.map(|located| located.segment),
                offset: location.map(|located| located.offset),
                ends_block: location.map(|located| located.ends_block),
                date: self.date.wall_clock(),
                committed: self.is_committed,
            }),
            fields: self.json_fields(),
        }
    }

    /// Returns the JSON fields that depend on the entry type.
    pub(in crate::commands) fn json_fields(&self) -> Map<String, Value> {
        let mut fields = match &self.decoded.body {
            EntryBody::Command(command) => command::to_json(command),
            EntryBody::Executed(executed) => executed::to_json(executed),
            EntryBody::Custom { machine, command, .. } => command::custom_json(machine, command),
            EntryBody::Internal => EntryDescription::from_entry(self.decoded.entry).fields,
        };
        if let Some(user) = self.decoded.user {
            fields["user"] = json!(user);
        }
        if let Some(header) = self.decoded.session() {
            fields["session"] = json!(Blob(header.id.name));
            fields["opened_at"] = json!(header.id.opened_at.0);
            fields["number"] = json!(header.number);
            fields["lowest"] = json!(header.lowest);
        }
        if let Some(first_index) = self.duplicate_of {
            fields["repeats"] = json!(first_index.0);
        }
        if let Some(result) = &self.replay_result {
            if self.is_committed {
                fields["result"] = json!(outcome_name(result.outcome));
            } else {
                fields["result"] = json!("possibly_uncommitted");
                fields["would_apply"] = json!(result.outcome == EntryOutcome::Applied);
            }
            add_effect_fields(result, &mut fields);
        }
        let Value::Object(fields) = fields else { unreachable!("fields are an object") };
        fields
    }

    /// Returns a prefix such as `ann: `, or an empty string if the entry has no user.
    pub(super) fn user_prefix(&self) -> String {
        self.decoded.user.map_or_else(String::new, |user| format!("{user}: "))
    }

    /// Formats the user, any unexpected outcome, the content and, if it fits, the session.
    pub(super) fn to_text(&self, style: LineStyle<'_>) -> String {
        let mut text = self.user_prefix();
        text += &match (self.duplicate_of, self.outcome(style)) {
            (Some(first_index), _) => format!("REPEATS {first_index}: "),
            (_, Some(EntryOutcome::Rejected(reason))) => format!("REFUSED ({reason}): "),
            (_, Some(EntryOutcome::Unchanged)) => "UNCHANGED: ".to_owned(),
            _ => String::new(),
        };
        match self.content_text(style.reserve_for(&text)) {
            content if content.is_empty() => text.truncate(text.trim_end_matches(": ").len()),
            content => text += &content,
        }
        if let Some(header) = self.decoded.session() {
            let session = format!("  [{} #{}]", output::quote(header.id.name), header.number);
            if style
                .reserve_for(&text)
                .max_width
                .is_none_or(|width| width >= output::display_width(&session))
            {
                text += &session;
            }
        }
        text
    }

    /// Returns the outcome with respect to the keys that match the filter.
    fn outcome(&self, style: LineStyle<'_>) -> Option<EntryOutcome> {
        let result = self.replay_result.as_ref()?;
        let only_other_keys_changed =
            !result.changes.is_empty() && self.matching_changes(style).next().is_none();
        Some(if only_other_keys_changed { EntryOutcome::Unchanged } else { result.outcome })
    }

    fn matching_changes(&self, style: LineStyle<'_>) -> impl Iterator<Item = &KeyChange> {
        let changes = self.replay_result.iter().flat_map(|result| &result.changes);
        changes.filter(move |change| style.filter.matches_key(&change.key))
    }

    fn content_text(&self, style: LineStyle<'_>) -> String {
        let first_change = self.matching_changes(style).next();
        match (&self.decoded.body, first_change) {
            // Some steps of the transaction may have failed, so display the resulting changes.
            (EntryBody::Command(Command::Transact { .. }), Some(_)) => {
                style.join(self.matching_changes(style).map(|change| change_text(change, style)))
            }
            (
                EntryBody::Command(
                    command @ Command::Change { operation: Operation::Increment { .. }, .. },
                ),
                Some(KeyChange { value: Some(sum), .. }),
            ) => format!("{} = {}", command::to_text(command, style), output::escape_bytes(sum)),
            (EntryBody::Command(command), _) => command::to_text(command, style),
            (EntryBody::Executed(executed), _) => {
                executed::to_text(executed, self.decoded.entry.time(), style)
            }
            (EntryBody::Custom { machine, command, .. }, _) => {
                command::custom_text(machine, command)
            }
            (EntryBody::Internal, _) => EntryDescription::from_entry(self.decoded.entry).text,
        }
    }
}

fn change_text(change: &KeyChange, style: LineStyle<'_>) -> String {
    let text = format!("{} {}", change.type_name, style.half_width().quote(&change.key));
    let expiry = change.expiry.as_ref().map(|expiry| match expiry {
        KeyExpiry::Never => format_expiry_policy(ExpiryPolicy::Permanent),
        KeyExpiry::After(ttl) => format_expiry_policy(ExpiryPolicy::TimeToLive(*ttl)),
        KeyExpiry::WithSession(name) => format!("session {}", output::quote(name)),
    });
    let Some(value) = &change.value else {
        return text + &expiry.map(|expiry| format!(" {expiry}")).unwrap_or_default();
    };
    let expiry = expiry.filter(|_| !matches!(change.expiry, Some(KeyExpiry::Never)));
    let suffix = expiry.map(|expiry| format!(" for {expiry}")).unwrap_or_default();
    let value = style.reserve_for(&text).reserve_for(" ").reserve_for(&suffix).quote(value);
    format!("{text} {value}{suffix}")
}

const fn outcome_name(outcome: EntryOutcome) -> &'static str {
    match outcome {
        EntryOutcome::Applied => "applied",
        EntryOutcome::Unchanged => "unchanged",
        EntryOutcome::Rejected(_) => "refused",
        EntryOutcome::DuplicateOf(_) => "repeated",
    }
}

fn add_effect_fields(result: &ReplayResult, fields: &mut Value) {
    if let EntryOutcome::Rejected(reason) = result.outcome {
        fields["reason"] = json!(reason);
    }
    let change_json = |change: &KeyChange| {
        let value = change.value.as_deref().map(Blob);
        let mut object =
            json!({ "type": change.type_name, "key": Blob(&change.key), "value": value });
        match &change.expiry {
            Some(KeyExpiry::Never) => object["ttl_seconds"] = Value::Null,
            Some(KeyExpiry::After(ttl)) => object["ttl_seconds"] = json!(ttl.as_secs_f64()),
            Some(KeyExpiry::WithSession(name)) => object["session"] = json!(Blob(name)),
            None => {}
        }
        object
    };
    fields["changes"] = result.changes.iter().map(change_json).collect();
    fields["expired"] = result.expired_keys.iter().flatten().map(|key| json!(Blob(key))).collect();
}
