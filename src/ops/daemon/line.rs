//! Formats a log event as one line.
//!
//! The event's message is its name. Everything else is in key-value pairs, of which `term` and
//! `role` have columns of their own.

use std::fmt::{self, Display, Write as _};
use std::io::{self, Write};
use std::time::SystemTime;

use clap::ValueEnum;
use env_logger::fmt::style::{Effects, Style};
use log::Record;
use log::kv::{self, Error, Key, Value, VisitSource, VisitValue};
use raft_model::NodeId;

/// In JSON, this comes before the key of a detail if the frame of the line has the same key.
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
pub enum Speaker {
    Node {
        id: NodeId,
        label: String,
    },
    /// A process that isn't a node.
    Process,
}

/// The present time in UTC, with milliseconds.
pub(super) fn timestamp() -> impl Display {
    humantime::format_rfc3339_millis(SystemTime::now())
}

/// Writes a line for people: time, level, node, term, role, event, then `key=value` for each pair.
/// Unknown values are `-`.
pub fn write_event(
    out: &mut impl Write,
    time: &impl Display,
    style: Style,
    speaker: &Speaker,
    record: &Record<'_>,
) -> io::Result<()> {
    let pairs = Pairs::of(record);
    let level = record.level().as_str().to_lowercase();
    let label = match speaker {
        Speaker::Node { label, .. } => label,
        Speaker::Process => "-",
    };
    let term = pairs.term.as_ref().map_or("-", |term| term.plain());
    let role = pairs.role.as_ref().map_or("-", |role| role.plain());
    let bold = if style == Style::new() { style } else { Style::new().effects(Effects::BOLD) };
    write!(out, "{time} {style}{level:<5}{style:#} {label} {term} {role:<9} ")?;
    write!(out, "{bold}{}{bold:#}", OneLine(&record.args().to_string()))?;
    pairs.write(out)
}

/// Writes a short line for people who try things out: the event and its pairs.
pub(super) fn brief(out: &mut impl Write, record: &Record<'_>) -> io::Result<()> {
    write!(out, "{}", OneLine(&record.args().to_string()))?;
    Pairs::of(record).write(out)
}

/// Whether the banner or the next events tell people the same as this event.
pub(super) fn is_routine(record: &Record<'_>) -> bool {
    let event = record.args().to_string();
    ["listening", "founding_accepted", "founding_stored"].contains(&event.as_str())
}

/// Writes a line for programs: one JSON object.
pub(super) fn json(
    out: &mut impl Write,
    time: &impl Display,
    speaker: &Speaker,
    record: &Record<'_>,
) -> io::Result<()> {
    let pairs = Pairs::of(record);
    let level = record.level().as_str().to_lowercase();
    let mut fields = vec![
        ("v".to_owned(), Scalar::Bare("1".to_owned())),
        ("time".to_owned(), Scalar::Text(time.to_string())),
        ("level".to_owned(), Scalar::Text(level)),
    ];
    if let Speaker::Node { id, label } = speaker {
        fields.push(("node".to_owned(), Scalar::Bare(id.to_string())));
        fields.push(("label".to_owned(), Scalar::Text(label.clone())));
    }
    fields.extend(pairs.term.map(|term| ("term".to_owned(), term)));
    fields.extend(pairs.role.map(|role| ("role".to_owned(), role)));
    fields.push(("event".to_owned(), Scalar::Text(record.args().to_string())));
    for (mut key, value) in pairs.others {
        // Of two fields with one key, most parsers keep the last, and some reject the line.
        while fields.iter().any(|(taken, _)| *taken == key) {
            key.insert_str(0, DETAIL_PREFIX);
        }
        fields.push((key, value));
    }
    for (place, (key, value)) in fields.iter().enumerate() {
        let separator = if place == 0 { '{' } else { ',' };
        write!(out, "{separator}{}:{value}", Json(key))?;
    }
    writeln!(out, "}}")
}

/// The line that reports `count` missing lines.
pub(super) fn gap(format: LogFormat, count: u64) -> String {
    match format {
        LogFormat::Text => format!("{count} lines are missing here: the log's reader is slow\n"),
        LogFormat::Json => format!("{{\"v\":1,\"event\":\"lines_missing\",\"count\":{count}}}\n"),
    }
}

/// The key-value pairs of an event.
#[derive(Default)]
struct Pairs {
    term: Option<Scalar>,
    role: Option<Scalar>,
    others: Vec<(String, Scalar)>,
}

impl Pairs {
    fn of(record: &Record<'_>) -> Pairs {
        let mut pairs = Pairs::default();
        // This visitor never fails.
        let _ = record.key_values().visit(&mut pairs);
        pairs
    }

    /// Ends a line for people with the pairs that have no column.
    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        for (key, value) in &self.others {
            // People needn't read that an event wasn't repeated.
            if (key.as_ref(), value.plain()) == ("repeated", "0") {
                continue;
            }
            write!(out, " {key}={}", Quoted(value.plain()))?;
        }
        writeln!(out)
    }
}

impl<'kvs> VisitSource<'kvs> for Pairs {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), Error> {
        let mut scalar = Scalar::Text(String::new());
        value.visit(&mut scalar)?;
        match key.as_str() {
            "term" => self.term = Some(scalar),
            "role" => self.role = Some(scalar),
            other => self.others.push((other.to_owned(), scalar)),
        }
        Ok(())
    }
}

/// The value of a pair; its `Display` is JSON.
enum Scalar {
    /// A number, `true` or `false`: the same in text and in JSON.
    Bare(String),
    /// Anything else.
    Text(String),
}

impl Scalar {
    fn plain(&self) -> &str {
        let (Scalar::Bare(text) | Scalar::Text(text)) = self;
        text
    }
}

impl Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scalar::Bare(text) => f.write_str(text),
            Scalar::Text(text) => Json(text).fmt(f),
        }
    }
}

impl<'v> VisitValue<'v> for Scalar {
    fn visit_any(&mut self, value: Value<'_>) -> Result<(), kv::Error> {
        *self = Scalar::Text(value.to_string());
        Ok(())
    }

    fn visit_null(&mut self) -> Result<(), kv::Error> {
        *self = Scalar::Bare("null".to_owned());
        Ok(())
    }

    fn visit_u64(&mut self, value: u64) -> Result<(), kv::Error> {
        *self = Scalar::Bare(value.to_string());
        Ok(())
    }

    fn visit_i64(&mut self, value: i64) -> Result<(), kv::Error> {
        *self = Scalar::Bare(value.to_string());
        Ok(())
    }

    fn visit_f64(&mut self, value: f64) -> Result<(), kv::Error> {
        *self = match value.is_finite() {
            true => Scalar::Bare(value.to_string()),
            false => Scalar::Text(value.to_string()),
        };
        Ok(())
    }

    fn visit_bool(&mut self, value: bool) -> Result<(), kv::Error> {
        *self = Scalar::Bare(value.to_string());
        Ok(())
    }
}

/// Text as a value: without quotation marks if it can't be misread.
pub struct Quoted<'a>(pub &'a str);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bare = |c: char| !c.is_whitespace() && !c.is_control() && !matches!(c, '"' | '=');
        if !self.0.is_empty() && self.0.chars().all(bare) {
            return f.write_str(self.0);
        }
        write!(f, "\"{}\"", OneLine(&self.0.replace('\\', "\\\\").replace('"', "\\\"")))
    }
}

/// Text without characters that could begin a new line or control a terminal.
struct OneLine<'a>(&'a str);

impl Display for OneLine<'_> {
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

/// Text as a JSON string.
struct Json<'a>(&'a str);

impl Display for Json<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for character in self.0.chars() {
            match character {
                '"' => f.write_str("\\\"")?,
                '\\' => f.write_str("\\\\")?,
                '\n' => f.write_str("\\n")?,
                _ if character < ' ' || character == '\x7f' => {
                    write!(f, "\\u{:04x}", u32::from(character))?;
                }
                _ => f.write_char(character)?,
            }
        }
        f.write_char('"')
    }
}

#[cfg(test)]
mod tests {
    use log::Level;

    use super::*;

    const TIME: &str = "2026-11-23T13:05:17.204Z";

    fn record_of(event: &str, pairs: &[(&str, Value<'_>)], check: impl Fn(&Record<'_>, &Speaker)) {
        let id = NodeId::new(3).expect("not 0");
        let speaker = Speaker::Node { id, label: "C".to_owned() };
        let args = format_args!("{event}");
        let mut record = Record::builder();
        check(&record.args(args).level(Level::Info).key_values(&pairs).build(), &speaker);
    }

    #[track_caller]
    fn check_text(event: &str, pairs: &[(&str, Value<'_>)], expected: &str) {
        record_of(event, pairs, |record, speaker| {
            let mut line = Vec::new();
            write_event(&mut line, &TIME, Style::new(), speaker, record).expect("room");
            assert_eq!(String::from_utf8(line).expect("text"), format!("{TIME} {expected}\n"));
        });
    }

    #[track_caller]
    fn check_json(event: &str, pairs: &[(&str, Value<'_>)], expected: &str) {
        record_of(event, pairs, |record, speaker| {
            let mut line = Vec::new();
            json(&mut line, &TIME, speaker, record).expect("room");
            let expected = format!(
                "{{\"v\":1,\"time\":\"{TIME}\",\"level\":\"info\",\"node\":3,\"label\":\"C\",{expected}}}\n"
            );
            assert_eq!(String::from_utf8(line).expect("text"), expected);
        });
    }

    #[test]
    fn term_and_role_have_places_of_their_own() {
        let pairs =
            [("candidate", Value::from("B")), ("term", 7_u64.into()), ("role", "follower".into())];
        check_text("voted", &pairs, "info  C 7 follower  voted candidate=B");
        let expected = r#""term":7,"role":"follower","event":"voted","candidate":"B""#;
        check_json("voted", &pairs, expected);
    }

    #[test]
    fn no_detail_takes_a_key_of_the_frame() {
        for key in ["v", "time", "level", "node", "label", "event"] {
            let pairs = [(key, Value::from(9))];
            check_json("raised", &pairs, &format!(r#""event":"raised","detail_{key}":9"#));
            check_text("raised", &pairs, &format!("info  C - -         raised {key}=9"));
        }
    }

    #[test]
    fn a_process_that_is_no_node_names_nodes_in_its_details() {
        record_of("started", &[("node", Value::from(2))], |record, _| {
            let mut line = Vec::new();
            json(&mut line, &TIME, &Speaker::Process, record).expect("room");
            assert!(line.ends_with(b"\"event\":\"started\",\"node\":2}\n"));
        });
    }

    #[test]
    fn people_are_told_of_repetitions_where_there_were_any() {
        let pairs = [("peer", Value::from(2)), ("repeated", Value::from(3))];
        check_text("gone", &pairs, "info  C - -         gone peer=2 repeated=3");
        let pairs = [("peer", Value::from(2)), ("repeated", Value::from(0))];
        check_text("gone", &pairs, "info  C - -         gone peer=2");
        check_json("gone", &pairs, r#""event":"gone","peer":2,"repeated":0"#);
    }

    #[test]
    fn what_is_not_known_is_a_dash_or_left_out() {
        check_text("listening", &[], "info  C - -         listening");
        check_json("listening", &[], r#""event":"listening""#);
    }

    #[test]
    fn values_that_could_be_misread_stand_in_quotes() {
        let pairs =
            [("reason", Value::from("a \"bad\" one")), ("path", "a=b".into()), ("text", "".into())];
        let expected = r#"info  C - -         dropped reason="a \"bad\" one" path="a=b" text="""#;
        check_text("dropped", &pairs, expected);
        let expected = r#""event":"dropped","reason":"a \"bad\" one","path":"a=b","text":"""#;
        check_json("dropped", &pairs, expected);
    }

    #[test]
    fn numbers_and_switches_are_bare_in_json() {
        let pairs = [
            ("count", Value::from(-3_i64)),
            ("took_seconds", 0.25.into()),
            ("durable", true.into()),
        ];
        check_text(
            "synced",
            &pairs,
            "info  C - -         synced count=-3 took_seconds=0.25 durable=true",
        );
        check_json(
            "synced",
            &pairs,
            r#""event":"synced","count":-3,"took_seconds":0.25,"durable":true"#,
        );
        check_json("odd", &[("rate", f64::NAN.into())], r#""event":"odd","rate":"NaN""#);
    }

    #[test]
    fn nothing_from_outside_breaks_the_line_or_drives_the_terminal() {
        let pairs = [("name", Value::from("a\nb\x1b[2J"))];
        check_text(
            "hello\rthere",
            &pairs,
            r#"info  C - -         hello\rthere name="a\nb\u{1b}[2J""#,
        );
        check_json("hello", &pairs, r#""event":"hello","name":"a\nb\u001b[2J""#);
    }
}
