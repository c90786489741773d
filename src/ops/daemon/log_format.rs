//! Formats a log event as one line of text or JSON.
//!
//! The log record's message is the event name. Everything else is in key-value fields, of which
//! `term` and `role` have dedicated columns.

use std::fmt::{self, Display, Write as _};
use std::io::{self, Write};
use std::time::SystemTime;

use clap::ValueEnum;
use env_logger::fmt::style::{Effects, Style};
use log::Record;
use log::kv::{self, Error, Key, Value, VisitSource, VisitValue};
use raft_model::NodeId;
use raft_model::events::LogEvent;
use raft_wire::cause_text::strip_os_error_codes;
use serde::Serializer as _;
use serde_json::Value as Json;

use super::sentences::describe_event;

/// A field with this prefix exists only for the event's sentence, and is left out of JSON.
const TEXT_FIELD_PREFIX: &str = "text_";

/// The fields that may quote an I/O error.
const ERROR_FIELDS: [&str; 4] = ["reason", "detail", "error", "cause"];

/// In JSON, this is prepended to the key of an event field that collides with a standard key, such
/// as `time`.
pub const DETAIL_PREFIX: &str = "detail_";

/// How events are logged.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogFormat {
    /// A line of text.
    Text,
    /// One JSON object on a line.
    Json,
}

/// The source of an event.
#[derive(Clone, Debug)]
pub enum EventSource {
    Node {
        id: NodeId,
        label: String,
    },
    /// A process that isn't a node.
    Process,
}

/// Returns the current time in UTC, with milliseconds.
pub(super) fn timestamp() -> impl Display {
    humantime::format_rfc3339_millis(SystemTime::now())
}

/// Writes a human-readable line: time, level, node, term and role, then a sentence with the
/// event's name in brackets. An event without a sentence has its name, then `key=value` for each
/// field. Unknown values are written as `-`.
pub fn write_text_event(
    out: &mut impl Write,
    time: &impl Display,
    style: Style,
    source: &EventSource,
    record: &Record<'_>,
) -> io::Result<()> {
    let fields = EventFields::from_record(record).without_os_error_codes();
    let level = record.level().as_str().to_lowercase();
    let label = match source {
        EventSource::Node { label, .. } => label,
        EventSource::Process => "-",
    };
    let term = fields.term.as_ref().map_or("-", |term| term.as_str());
    let role = fields.role.as_ref().map_or("-", |role| role.as_str());
    // An empty style means that colors are disabled.
    let bold = if style == Style::new() { style } else { Style::new().effects(Effects::BOLD) };
    write!(out, "{time} {style}{level:<5}{style:#} {label} {term} {role:<9} ")?;
    write_message(out, bold, matches!(source, EventSource::Node { .. }), record, &fields)
}

/// Returns the part of a node's text line that follows the time, level, node, term and role.
#[must_use]
pub fn format_event_message(record: &Record<'_>) -> String {
    let fields = EventFields::from_record(record).without_os_error_codes();
    let mut line = Vec::new();
    write_message(&mut line, Style::new(), true, record, &fields)
        .expect("writing to a Vec can't fail");
    String::from_utf8_lossy(line.trim_ascii_end()).into_owned()
}

fn write_message(
    out: &mut impl Write,
    bold: Style,
    is_node: bool,
    record: &Record<'_>,
    fields: &EventFields,
) -> io::Result<()> {
    let event = record.args().to_string();
    if is_node && let Some(sentence) = describe_event(&event, &|name| fields.get(name)) {
        write!(out, "{bold}{}{bold:#}", EscapeControl(&sentence.text))?;
        write!(out, " [{}]", EscapeControl(&event))?;
        return fields.write_except(&sentence.covered_fields, out);
    }
    write!(out, "{bold}{}{bold:#}", EscapeControl(&event))?;
    fields.write_except(&[], out)
}

/// Writes a short line for interactive use: only the event name and its fields.
pub(super) fn write_brief(out: &mut impl Write, record: &Record<'_>) -> io::Result<()> {
    write!(out, "{}", EscapeControl(&record.args().to_string()))?;
    EventFields::from_record(record).without_os_error_codes().write_except(&[], out)
}

/// Whether the event only repeats what the startup banner or the adjacent events show. `founding`
/// in an event name means the cluster's bootstrap entry.
pub(super) fn is_routine(record: &Record<'_>) -> bool {
    match node_event(record) {
        Some(LogEvent::Listening | LogEvent::FoundingAccepted | LogEvent::FoundingStored) => true,
        Some(LogEvent::Leader) => EventFields::from_record(record).get("role") == Some("leader"),
        _ => false,
    }
}

/// The event in a node's log record. `None` for a free-form message.
pub(super) fn node_event(record: &Record<'_>) -> Option<LogEvent> {
    LogEvent::parse(&record.args().to_string())
}

/// Writes a machine-readable line: one JSON object.
pub(super) fn write_json(
    out: &mut impl Write,
    time: &impl Display,
    source: &EventSource,
    record: &Record<'_>,
) -> io::Result<()> {
    let event_fields = EventFields::from_record(record);
    let level = record.level().as_str().to_lowercase();
    let mut fields = vec![
        // The version of the JSON format.
        ("v".to_owned(), Json::from(1)),
        ("time".to_owned(), time.to_string().into()),
        ("level".to_owned(), level.into()),
    ];
    if let EventSource::Node { id, label } = source {
        fields.push(("node".to_owned(), id.number().into()));
        fields.push(("label".to_owned(), label.as_str().into()));
    }
    fields.extend(event_fields.term.map(|term| ("term".to_owned(), term.into_json())));
    fields.extend(event_fields.role.map(|role| ("role".to_owned(), role.into_json())));
    fields.push(("event".to_owned(), record.args().to_string().into()));
    for (mut key, value) in event_fields.extra {
        if key.starts_with(TEXT_FIELD_PREFIX) {
            continue;
        }
        // Avoid duplicate keys: most parsers keep only the last one, and some reject the line.
        while fields.iter().any(|(existing, _)| *existing == key) {
            key.insert_str(0, DETAIL_PREFIX);
        }
        fields.push((key, value.into_json()));
    }
    // A `serde_json::Map` would sort the keys.
    let mut line = Vec::new();
    serde_json::Serializer::new(&mut line).collect_map(fields)?;
    // DEL is the only ASCII control character that JSON doesn't escape.
    writeln!(out, "{}", String::from_utf8_lossy(&line).replace('\x7f', "\\u007f"))
}

/// Returns the line that reports `count` dropped lines.
pub(super) fn format_drop_warning(format: LogFormat, count: u64) -> String {
    match format {
        LogFormat::Text => format!("{count} lines are missing here: the log's reader is slow\n"),
        LogFormat::Json => format!("{{\"v\":1,\"event\":\"lines_missing\",\"count\":{count}}}\n"),
    }
}

/// The key-value pairs of an event.
#[derive(Default)]
struct EventFields {
    term: Option<FieldValue>,
    role: Option<FieldValue>,
    extra: Vec<(String, FieldValue)>,
}

impl EventFields {
    fn from_record(record: &Record<'_>) -> EventFields {
        let mut fields = EventFields::default();
        // This visitor never fails.
        let _ = record.key_values().visit(&mut fields);
        fields
    }

    fn without_os_error_codes(mut self) -> EventFields {
        for (key, value) in &mut self.extra {
            if let FieldValue::Text(text) = value
                && ERROR_FIELDS.contains(&key.as_str())
            {
                *text = strip_os_error_codes(text);
            }
        }
        self
    }

    /// Returns a field's value, unless it is empty or null.
    fn get(&self, name: &str) -> Option<&str> {
        let value = match name {
            "term" => self.term.as_ref(),
            "role" => self.role.as_ref(),
            _ => self.extra.iter().find(|(key, _)| key == name).map(|(_, value)| value),
        };
        value.map(FieldValue::as_str).filter(|text| !["", "null"].contains(text))
    }

    /// Finishes a text line with the fields that have no dedicated column, and aren't `covered`.
    fn write_except(&self, covered: &[&str], out: &mut impl Write) -> io::Result<()> {
        for (key, value) in &self.extra {
            let (key, text) = (key.as_str(), value.as_str());
            let is_noise = (key, text) == ("repeated", "0")
                || matches!(value, FieldValue::Unquoted(_, Json::Null));
            if is_noise || covered.contains(&key) || key.starts_with(TEXT_FIELD_PREFIX) {
                continue;
            }
            if key.ends_with("seconds")
                && let Ok(seconds) = text.parse::<f64>()
            {
                write!(out, " {key}={}", (seconds * 1e3).round() / 1e3)?;
            } else {
                write!(out, " {key}={}", QuotedValue(text))?;
            }
        }
        writeln!(out)
    }
}

impl<'kvs> VisitSource<'kvs> for EventFields {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), Error> {
        let mut field_value = FieldValue::Text(String::new());
        value.visit(&mut field_value)?;
        match key.as_str() {
            "term" => self.term = Some(field_value),
            "role" => self.role = Some(field_value),
            other => self.extra.push((other.to_owned(), field_value)),
        }
        Ok(())
    }
}

/// The value of a field.
enum FieldValue {
    /// A number, `true`, `false` or `null`, as text and as JSON.
    Unquoted(String, Json),
    /// Anything else.
    Text(String),
}

impl FieldValue {
    fn as_str(&self) -> &str {
        let (FieldValue::Unquoted(text, _) | FieldValue::Text(text)) = self;
        text
    }

    fn into_json(self) -> Json {
        match self {
            FieldValue::Unquoted(_, json) => json,
            FieldValue::Text(text) => text.into(),
        }
    }
}

impl<'v> VisitValue<'v> for FieldValue {
    fn visit_any(&mut self, value: Value<'_>) -> Result<(), kv::Error> {
        *self = FieldValue::Text(value.to_string());
        Ok(())
    }

    fn visit_null(&mut self) -> Result<(), kv::Error> {
        *self = FieldValue::Unquoted("null".to_owned(), Json::Null);
        Ok(())
    }

    fn visit_u64(&mut self, value: u64) -> Result<(), kv::Error> {
        *self = FieldValue::Unquoted(value.to_string(), value.into());
        Ok(())
    }

    fn visit_i64(&mut self, value: i64) -> Result<(), kv::Error> {
        *self = FieldValue::Unquoted(value.to_string(), value.into());
        Ok(())
    }

    fn visit_f64(&mut self, value: f64) -> Result<(), kv::Error> {
        *self = if value.is_finite() {
            FieldValue::Unquoted(value.to_string(), value.into())
        } else {
            FieldValue::Text(value.to_string())
        };
        Ok(())
    }

    fn visit_bool(&mut self, value: bool) -> Result<(), kv::Error> {
        *self = FieldValue::Unquoted(value.to_string(), value.into());
        Ok(())
    }
}

/// Displays a field value, with quotation marks only if it would otherwise be ambiguous.
pub struct QuotedValue<'a>(pub &'a str);

impl Display for QuotedValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_safe = |c: char| !c.is_whitespace() && !c.is_control() && !matches!(c, '"' | '=');
        if !self.0.is_empty() && self.0.chars().all(is_safe) {
            return f.write_str(self.0);
        }
        write!(f, "\"{}\"", EscapeControl(&self.0.replace('\\', "\\\\").replace('"', "\\\"")))
    }
}

/// Displays text with control characters escaped, so that it can't start a new line or control a
/// terminal.
struct EscapeControl<'a>(&'a str);

impl Display for EscapeControl<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars() {
            match character {
                _ if character.is_control() => write!(f, "{}", character.escape_default())?,
                _ => f.write_char(character)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use log::Level;

    use super::*;

    const TIME: &str = "2026-11-23T13:05:17.204Z";

    fn with_record(
        event: &str,
        fields: &[(&str, Value<'_>)],
        check: impl Fn(&Record<'_>, &EventSource),
    ) {
        let id = NodeId::new(3).expect("not 0");
        let source = EventSource::Node { id, label: "C".to_owned() };
        let args = format_args!("{event}");
        let mut record = Record::builder();
        check(&record.args(args).level(Level::Info).key_values(&fields).build(), &source);
    }

    #[track_caller]
    fn assert_text(event: &str, fields: &[(&str, Value<'_>)], expected: &str) {
        with_record(event, fields, |record, source| {
            let mut line = Vec::new();
            write_text_event(&mut line, &TIME, Style::new(), source, record)
                .expect("writing to a Vec can't fail");
            assert_eq!(
                String::from_utf8(line).expect("valid UTF-8"),
                format!("{TIME} {expected}\n")
            );
        });
    }

    #[track_caller]
    fn assert_json(event: &str, fields: &[(&str, Value<'_>)], expected: &str) {
        with_record(event, fields, |record, source| {
            let mut line = Vec::new();
            write_json(&mut line, &TIME, source, record).expect("writing to a Vec can't fail");
            let expected = format!(
                "{{\"v\":1,\"time\":\"{TIME}\",\"level\":\"info\",\"node\":3,\"label\":\"C\",{expected}}}\n"
            );
            assert_eq!(String::from_utf8(line).expect("valid UTF-8"), expected);
        });
    }

    #[test]
    fn term_and_role_have_dedicated_columns() {
        let fields =
            [("candidate", Value::from("B")), ("term", 7_u64.into()), ("role", "follower".into())];
        assert_text("voted", &fields, "info  C 7 follower  voted for node B in term 7 [voted]");
        let expected = r#""term":7,"role":"follower","event":"voted","candidate":"B""#;
        assert_json("voted", &fields, expected);
    }

    #[test]
    fn text_fields_appear_only_in_the_sentence() {
        let fields = [
            ("term", Value::from(3)),
            ("role", "leader".into()),
            ("reason", "won the vote".into()),
            ("text_votes", "3 of 5".into()),
        ];
        let elected = "info  C 3 leader    elected leader in term 3";
        assert_text("role", &fields, &format!("{elected} with 3 of 5 votes [role]"));
        assert_text("role", &fields[..3], &format!("{elected}: won the vote [role]"));
        let expected = r#""term":3,"role":"leader","event":"role","reason":"won the vote""#;
        assert_json("role", &fields, expected);
    }

    #[test]
    fn only_text_rounds_seconds_and_omits_os_error_codes() {
        let fields = [("seconds", Value::from(1.500_848)), ("reason", "Gone (os error 2)".into())];
        assert_text("odd", &fields, "info  C - -         odd seconds=1.501 reason=Gone");
        let expected = "info  C - -         stalled for 1.5 s [was_away] reason=Gone";
        assert_text("was_away", &fields, expected);
        let expected = r#""event":"odd","seconds":1.500848,"reason":"Gone (os error 2)""#;
        assert_json("odd", &fields, expected);
    }

    #[test]
    fn sentence_escapes_values_and_does_not_expand_them() {
        let fields = [("detail", Value::from("{term}\n\x1b (os error x)"))];
        assert_text("odd", &fields, r"info  C - -         {term}\n\u{1b} (os error x) [odd]");
    }

    #[test]
    fn fields_colliding_with_standard_keys_are_prefixed() {
        for key in ["v", "time", "level", "node", "label", "event"] {
            let fields = [(key, Value::from(9))];
            assert_json("raised", &fields, &format!(r#""event":"raised","detail_{key}":9"#));
            assert_text("raised", &fields, &format!("info  C - -         raised {key}=9"));
        }
    }

    #[test]
    fn node_field_is_not_prefixed_for_non_node_source() {
        with_record("started", &[("node", Value::from(2))], |record, _| {
            let mut line = Vec::new();
            write_json(&mut line, &TIME, &EventSource::Process, record)
                .expect("writing to a Vec can't fail");
            assert!(line.ends_with(b"\"event\":\"started\",\"node\":2}\n"));
        });
    }

    #[test]
    fn text_format_omits_zero_repeat_count() {
        let fields = [("peer", Value::from(2)), ("repeated", Value::from(3))];
        assert_text("gone", &fields, "info  C - -         gone peer=2 repeated=3");
        let fields = [("peer", Value::from(2)), ("repeated", Value::from(0))];
        assert_text("gone", &fields, "info  C - -         gone peer=2");
        assert_json("gone", &fields, r#""event":"gone","peer":2,"repeated":0"#);
    }

    #[test]
    fn missing_term_and_role_are_dashes_or_omitted() {
        assert_text("listening", &[], "info  C - -         listening");
        assert_json("listening", &[], r#""event":"listening""#);
    }

    #[test]
    fn ambiguous_values_are_quoted() {
        let fields =
            [("reason", Value::from("a \"bad\" one")), ("path", "a=b".into()), ("text", "".into())];
        let expected = r#"info  C - -         dropped reason="a \"bad\" one" path="a=b" text="""#;
        assert_text("dropped", &fields, expected);
        let expected = r#""event":"dropped","reason":"a \"bad\" one","path":"a=b","text":"""#;
        assert_json("dropped", &fields, expected);
    }

    #[test]
    fn numbers_and_booleans_are_unquoted_in_json() {
        let fields = [
            ("count", Value::from(-3_i64)),
            ("took_seconds", 0.25.into()),
            ("durable", true.into()),
        ];
        assert_text(
            "synced",
            &fields,
            "info  C - -         synced count=-3 took_seconds=0.25 durable=true",
        );
        assert_json(
            "synced",
            &fields,
            r#""event":"synced","count":-3,"took_seconds":0.25,"durable":true"#,
        );
        assert_json("odd", &[("rate", f64::NAN.into())], r#""event":"odd","rate":"NaN""#);
    }

    #[test]
    fn control_characters_are_escaped() {
        let fields = [("name", Value::from("a\nb\x1b[2J"))];
        assert_text(
            "hello\rthere",
            &fields,
            r#"info  C - -         hello\rthere name="a\nb\u{1b}[2J""#,
        );
        assert_json("hello", &fields, r#""event":"hello","name":"a\nb\u001b[2J""#);
        assert_json("\r\t\0\x7f", &[], r#""event":"\r\t\u0000\u007f""#);
    }
}
