//! An entry with its date and its outcome, as text and as JSON.

use raft_model::{EntryRef, Index};
use raft_state::kv::{Command, Operation};
use raft_storage::PlacedEntry;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::decoded::{Body, Decoded};
use super::filter::Date;
use super::housekeeping::Content;
use super::replay::{KeyChange, Replayed, Verdict};
use super::style::Style;
use super::{command, executed};
use crate::archive::WallTime;
use crate::output::{self, Blob};

pub(in crate::commands) struct Selected<'a> {
    pub(in crate::commands) decoded: Decoded<'a>,
    pub(in crate::commands) date: Date,
    /// An earlier entry with the same request.
    pub(super) repeats: Option<Index>,
    /// Whether an earlier entry has asked to close its session.
    pub(super) follows_closing: bool,
    pub(super) replayed: Option<Replayed>,
    /// False if it was selected only for the keys that have expired with it.
    pub(super) is_wanted: bool,
}

/// An entry, as `--json` prints it.
#[derive(Serialize)]
pub(in crate::commands) struct EntryObject<'a> {
    index: u64,
    term: u64,
    /// Log time in a node's log, and the date in an archive.
    time: WallTime,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_nanoseconds: Option<u64>,
    #[serde(rename = "type")]
    type_name: String,
    #[serde(flatten)]
    stored: Option<StoredObject<'a>>,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

/// What only the entries of a node's log have.
#[derive(Serialize)]
struct StoredObject<'a> {
    bytes: usize,
    crc: String,
    segment: &'a str,
    offset: u64,
    ends_block: bool,
    date: Option<WallTime>,
}

impl<'a> Selected<'a> {
    /// An entry on its own, whose outcome is unknown.
    pub(in crate::commands) fn alone(entry: EntryRef<'a>, date: Date) -> Selected<'a> {
        Selected {
            decoded: Decoded::of(entry),
            date,
            repeats: None,
            follows_closing: false,
            replayed: None,
            is_wanted: true,
        }
    }

    /// Whether only a replay can tell if its writes have happened.
    pub(super) fn is_uncertain(&self) -> bool {
        self.replayed.is_none()
            && self.repeats.is_none()
            && (self.follows_closing || self.decoded.is_conditional())
    }

    pub(in crate::commands) fn object(&self, placed: Option<PlacedEntry<'a>>) -> EntryObject<'a> {
        let entry = self.decoded.entry;
        let time_nanoseconds = placed.map(|_| entry.time().0);
        EntryObject {
            index: entry.id().index.0,
            term: entry.id().term.0,
            time: time_nanoseconds.map_or(self.date.estimate(), WallTime::of_nanos),
            time_nanoseconds,
            type_name: self.decoded.type_name().into_owned(),
            stored: placed.map(|placed| StoredObject {
                bytes: entry.bytes().len(),
                crc: format!("{:08x}", entry.checksum()),
                segment: placed.segment,
                offset: placed.offset,
                ends_block: placed.ends_block,
                date: self.date.known(),
            }),
            fields: self.fields(),
        }
    }

    /// The keys of its JSON that depend on its type.
    pub(in crate::commands) fn fields(&self) -> Map<String, Value> {
        let mut fields = match &self.decoded.body {
            Body::Command(command) => command::json(command),
            Body::Executed(executed) => executed::json(executed),
            Body::Own { machine, command, .. } => command::own_json(machine, command),
            Body::Housekeeping => Content::of(self.decoded.entry).fields,
        };
        if let Some(user) = self.decoded.user {
            fields["user"] = json!(user);
        }
        if let Some(part) = self.decoded.session() {
            fields["session"] = json!(Blob(part.id.name));
            fields["opened_at"] = json!(part.id.opened_at.0);
            fields["number"] = json!(part.number);
            fields["lowest"] = json!(part.lowest);
        }
        if let Some(first) = self.repeats {
            fields["repeats"] = json!(first.0);
        }
        if let Some(replayed) = &self.replayed {
            add_outcome(replayed, &mut fields);
        }
        let Value::Object(fields) = fields else { unreachable!("fields are an object") };
        fields
    }

    /// `ann: ` for an entry of that user.
    pub(super) fn user_text(&self) -> String {
        self.decoded.user.map_or_else(String::new, |user| format!("{user}: "))
    }

    /// The user, the outcome unless it is the expected one, the content, and the session if there is room.
    pub(super) fn text(&self, style: Style<'_>) -> String {
        let mut text = self.user_text();
        text += &match (self.repeats, self.verdict(style)) {
            (Some(first), _) => format!("REPEATS {first}: "),
            (_, Some(Verdict::Refused(reason))) => format!("REFUSED ({reason}): "),
            (_, Some(Verdict::Unchanged)) => "UNCHANGED: ".to_owned(),
            _ => String::new(),
        };
        text += &self.content_text(style.beside(&text));
        if let Some(part) = self.decoded.session() {
            let session = format!("  [{} #{}]", output::quoted(part.id.name), part.number);
            if style.beside(&text).room.is_none_or(|room| room >= output::columns(&session)) {
                text += &session;
            }
        }
        text
    }

    /// The outcome for the wanted keys.
    fn verdict(&self, style: Style<'_>) -> Option<Verdict> {
        let replayed = self.replayed.as_ref()?;
        let changes_only_others =
            !replayed.changes.is_empty() && self.changes(style).next().is_none();
        Some(if changes_only_others { Verdict::Unchanged } else { replayed.verdict })
    }

    fn changes(&self, style: Style<'_>) -> impl Iterator<Item = &KeyChange> {
        let all = self.replayed.iter().flat_map(|replayed| &replayed.changes);
        all.filter(move |change| style.filter.admits_key(&change.key))
    }

    fn content_text(&self, style: Style<'_>) -> String {
        let first_change = self.changes(style).next();
        match (&self.decoded.body, first_change) {
            // Some of its steps may have failed, so it is shown by its result.
            (Body::Command(Command::Transact { .. }), Some(_)) => {
                style.joined(self.changes(style).map(|change| change_text(change, style.half())))
            }
            (
                Body::Command(
                    command @ Command::Change { operation: Operation::Increment { .. }, .. },
                ),
                Some(KeyChange { value: Some(sum), .. }),
            ) => format!("{} = {}", command::text(command, style), output::escaped(sum)),
            (Body::Command(command), _) => command::text(command, style),
            (Body::Executed(executed), _) => {
                executed::text(executed, self.decoded.entry.time(), style)
            }
            (Body::Own { machine, command, .. }, _) => command::own_text(machine, command),
            (Body::Housekeeping, _) => Content::of(self.decoded.entry).text,
        }
    }
}

fn change_text(change: &KeyChange, style: Style<'_>) -> String {
    let text = format!("{} {}", change.type_name, style.quoted(&change.key));
    match &change.value {
        Some(value) => format!("{text} {}", style.quoted(value)),
        None => text,
    }
}

fn add_outcome(replayed: &Replayed, fields: &mut Value) {
    fields["result"] = json!(match replayed.verdict {
        Verdict::Applied => "applied",
        Verdict::Unchanged => "unchanged",
        Verdict::Refused(_) => "refused",
        Verdict::Repeats(_) => "repeated",
    });
    if let Verdict::Refused(reason) = replayed.verdict {
        fields["reason"] = json!(reason);
    }
    let change_json = |change: &KeyChange| {
        let value = change.value.as_deref().map(Blob);
        json!({ "type": change.type_name, "key": Blob(&change.key), "value": value })
    };
    fields["changes"] = replayed.changes.iter().map(change_json).collect();
    fields["expired"] = replayed.expired.iter().flatten().map(|key| json!(Blob(key))).collect();
}
