//! Parses and formats events. Each is one JSON line of a node's event log.

use std::fmt;
use std::time::SystemTime;

use anstyle::Style;
use log::{Level, Record, kv};
use raft_ctl_core::output::{BOLD, ERROR_STYLE, SUCCESS_STYLE, WARNING_STYLE, styled};
use raft_model::NodeId;
use raft_model::events::LogEvent;
use raft_ops::daemon::{DETAIL_PREFIX, EventSource, write_text_event};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value;

/// The value of the field `v` in the lines that this version understands.
const FORMAT_VERSION: u32 = 1;

/// An event that a node has recorded. docs/guide/reference/events.md lists all events.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Event {
    /// The timestamp from the node's wall clock, with millisecond precision.
    pub(crate) time: SystemTime,
    pub(crate) level: Level,
    pub(crate) node: NodeId,
    /// The node's label in raft.ini: the X of `[Node.X]`.
    pub(crate) label: String,
    pub(crate) term: Option<u64>,
    pub(crate) role: Option<String>,
    /// What happened, for example `voted`.
    pub(crate) name: String,
    /// The event-specific fields, in their original order.
    pub(crate) details: Vec<(String, Value)>,
    /// The complete JSON line, for `--json`.
    pub(crate) json_line: String,
}

/// The name of an event's field. Create it with [`field!`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field(pub(crate) &'static str);

/// Names a field of one or more events: `field!(Voted | VoteRefused, candidate)`. It is a compile
/// error if the definition of one of them lacks the field.
macro_rules! field {
    ($($event:ident)|+, $name:ident) => {{
        $(const _: () = assert!(
            raft_model::events::LogEvent::$event.definition().accepts_field(stringify!($name)),
            concat!(stringify!($event), " lacks the field ", stringify!($name))
        );)+
        $crate::commands::events::Field(stringify!($name))
    }};
}
pub(crate) use field;

/// The serde representation of an event.
#[derive(Deserialize)]
struct RawEvent {
    v: u32,
    time: String,
    level: String,
    node: u16,
    label: String,
    term: Option<u64>,
    role: Option<String>,
    event: String,
    #[serde(flatten)]
    details: OrderedDetails,
}

/// JSON fields in their original order, which `serde_json` doesn't preserve.
struct OrderedDetails(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for OrderedDetails {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<OrderedDetails, D::Error> {
        deserializer.deserialize_map(OrderedDetailsVisitor)
    }
}

/// The serde visitor for [`OrderedDetails`].
struct OrderedDetailsVisitor;

impl<'de> Visitor<'de> for OrderedDetailsVisitor {
    type Value = OrderedDetails;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<OrderedDetails, A::Error> {
        let mut details = Vec::new();
        while let Some(field) = map.next_entry()? {
            details.push(field);
        }
        Ok(OrderedDetails(details))
    }
}

/// Serializes the event in the log's JSON format. Unlike [`Event::json_line`], this reflects
/// changes to `details`.
impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("v", &FORMAT_VERSION)?;
        map.serialize_entry("time", &humantime::format_rfc3339_millis(self.time).to_string())?;
        map.serialize_entry("level", &self.level.as_str().to_lowercase())?;
        map.serialize_entry("node", &self.node.number())?;
        map.serialize_entry("label", &self.label)?;
        if let Some(term) = self.term {
            map.serialize_entry("term", &term)?;
        }
        if let Some(role) = &self.role {
            map.serialize_entry("role", role)?;
        }
        map.serialize_entry("event", &self.name)?;
        for (name, value) in &self.details {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

impl Event {
    /// Parses a line. Returns `None` if it isn't a valid event, for example because a crash tore
    /// it.
    pub(crate) fn parse(json_line: &str) -> Option<Event> {
        let json_line = rename_duplicate_level(json_line)?;
        let raw: RawEvent = serde_json::from_str(&json_line).ok()?;
        if raw.v != FORMAT_VERSION {
            return None;
        }
        Some(Event {
            time: humantime::parse_rfc3339(&raw.time).ok()?,
            level: raw.level.parse().ok()?,
            node: NodeId::new(raw.node)?,
            label: raw.label,
            term: raw.term,
            role: raw.role,
            name: raw.event,
            details: raw.details.0,
            json_line,
        })
    }

    /// Parses newline-separated events, skipping invalid lines.
    pub(super) fn parse_all(lines: &[u8]) -> impl Iterator<Item = Event> {
        lines
            .split(|byte| *byte == b'\n')
            .filter_map(|line| Event::parse(str::from_utf8(line).ok()?))
    }

    /// `None` for an event that only another release knows.
    pub(crate) fn kind(&self) -> Option<LogEvent> {
        LogEvent::parse(&self.name)
    }

    pub(crate) fn detail(&self, Field(name): Field) -> Option<&Value> {
        self.details.iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// Returns a detail as a node id.
    pub(super) fn node_detail(&self, field: Field) -> Option<NodeId> {
        let number = self.detail(field)?.as_u64()?;
        NodeId::new(number.try_into().ok()?)
    }

    /// Formats the event in the log's text format, with colours and without empty details.
    pub(crate) fn to_styled_text(&self) -> String {
        let line = self.to_plain_text();
        let level_style = match self.level {
            Level::Error => ERROR_STYLE,
            Level::Warn => WARNING_STYLE,
            Level::Info => SUCCESS_STYLE,
            Level::Debug | Level::Trace => return line,
        };
        // Add the styles afterwards, because the output escapes any that don't come from `styled`.
        let tag = format!("[{}]", self.name);
        let name = if line.contains(&tag) { tag } else { format!(" {}", self.name) };
        let level = self.level.as_str().to_lowercase();
        let line = line.replacen(&name, &styled(BOLD, &name), 1);
        line.replacen(&level, &styled(level_style, &level), 1)
    }

    /// Formats the event with the logger's own code, so that it looks the same as in the log.
    fn to_plain_text(&self) -> String {
        let mut pairs: Vec<(&str, kv::Value<'_>)> = Vec::new();
        pairs.extend(self.term.map(|term| ("term", term.into())));
        pairs.extend(self.role.as_deref().map(|role| ("role", role.into())));
        for (name, value) in &self.details {
            let is_empty = value.is_null() || value == "";
            if !is_empty {
                // Only JSON prefixes a detail whose name collides with a standard field.
                let name = name.strip_prefix(DETAIL_PREFIX).unwrap_or(name);
                pairs.push((name, to_log_value(value)));
            }
        }
        let source = EventSource::Node { id: self.node, label: self.label.clone() };
        let time = humantime::format_rfc3339_millis(self.time);
        let mut builder = Record::builder();
        builder.level(self.level).key_values(&pairs);
        let mut line = Vec::new();
        write_text_event(
            &mut line,
            &time,
            Style::new(),
            &source,
            &builder.args(format_args!("{}", self.name)).build(),
        )
        .expect("writing to memory can't fail");
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }
}

/// Earlier versions recorded a `level` detail in addition to the event's own level, and serde
/// rejects duplicate fields. This adds the prefix that the current version writes to the detail's
/// name.
fn rename_duplicate_level(line: &str) -> Option<String> {
    // The details follow the `event` field. No string value can look like a field, since JSON
    // escapes its quotes.
    let (common_fields, details) = line.split_at(line.find(r#""event":"#)?);
    let details = details.replace(r#","level":"#, &format!(r#","{DETAIL_PREFIX}level":"#));
    Some(format!("{common_fields}{details}"))
}

/// Converts a JSON detail back to the value that the node logged.
fn to_log_value(value: &Value) -> kv::Value<'_> {
    match value {
        Value::Bool(value) => (*value).into(),
        Value::String(text) => text.as_str().into(),
        other => kv::Value::from_display(other),
    }
}

/// Builds an event at `seconds` after 13:00. `payload` is the JSON for its name and details.
#[cfg(test)]
pub(crate) fn test_event(
    node: u16,
    seconds: u32,
    (term, role): (u64, &str),
    payload: &str,
) -> Event {
    let minute = seconds / 60;
    let second = seconds % 60;
    let line = format!(
        "{{\"v\":1,\"time\":\"2026-11-23T13:{minute:02}:{second:02}.000Z\",\"level\":\"info\",\
         \"node\":{node},\"label\":\"A\",\"term\":{term},\"role\":\"{role}\",\"event\":{payload}}}"
    );
    Event::parse(&line).expect(&line)
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const VOTED_LINE: &str = "{\"v\":1,\"time\":\"2026-11-23T13:05:17.204Z\",\"level\":\"info\",\
                        \"node\":3,\"label\":\"C\",\"term\":7,\"role\":\"follower\",\
                        \"event\":\"voted\",\"candidate\":2,\"a\":\"b c\",\"seconds\":0.25}";

    #[test]
    fn event_is_formatted_like_the_log() {
        let event = Event::parse(VOTED_LINE).unwrap();
        assert_eq!((event.node.number(), event.term, &event.name[..]), (3, Some(7), "voted"));
        assert_eq!(serde_json::to_string(&event).unwrap(), VOTED_LINE);
        let text = anstream::adapter::strip_str(&event.to_styled_text()).to_string();
        let expected = "2026-11-23T13:05:17.204Z info  C 7 follower  voted for node 2 in term 7 \
                        [voted] a=\"b c\" seconds=0.25";
        assert_eq!(text, expected);
        let minimal = "{\"v\":1,\"time\":\"2026-11-23T13:05:17.204Z\",\"level\":\"warn\",\"node\":3,\"label\":\"C\",\"event\":\"http_off\",\"cluster_id\":null,\"warnings\":\"\"}";
        let text = anstream::adapter::strip_str(&Event::parse(minimal).unwrap().to_styled_text())
            .to_string();
        assert!(text.ends_with("warn  C - -         http_off"), "{text}");
    }

    #[test]
    fn duplicate_level_from_earlier_version_is_accepted() {
        let legacy_event = test_event(3, 0, (1, "leader"), r#""feature_level","level":9"#);
        assert_eq!(
            legacy_event,
            test_event(3, 0, (1, "leader"), r#""feature_level","detail_level":9"#)
        );
        assert_eq!(legacy_event.level, Level::Info);
        assert!(
            legacy_event.to_plain_text().ends_with(" feature level 9 [feature_level]"),
            "{}",
            legacy_event.to_plain_text()
        );
    }

    #[test]
    fn torn_and_corrupt_lines_are_skipped() {
        for end in 0..VOTED_LINE.len() {
            assert_eq!(Event::parse(&VOTED_LINE[..end]), None, "{end}");
        }
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let mut bytes = VOTED_LINE.as_bytes().to_vec();
            for _ in 0..rng.random_range(1..4) {
                let index = rng.random_range(0..bytes.len());
                bytes[index] = rng.random();
            }
            // No input may cause a panic.
            Event::parse_all(&bytes).for_each(|event| drop(event.to_styled_text()));
        }
        let lines = format!(
            "{VOTED_LINE}\n\0\0\0\n\u{fffd}{VOTED_LINE}\n{VOTED_LINE}\n{}",
            &VOTED_LINE[..40]
        );
        assert_eq!(Event::parse_all(lines.as_bytes()).count(), 2);
    }
}
