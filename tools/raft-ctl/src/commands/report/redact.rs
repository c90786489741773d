//! Redacts the strings of a bug report that may quote a key, a value or a secret.
//!
//! A string field of an event is kept only if its definition marks it as `safe`. Events from
//! other versions, or from a program that embeds a node, therefore can't leak anything either.

use std::path::Path;

use raft_ctl_core::error::CliError;
use raft_model::events::LogEvent;
use raft_ops::daemon::exit::BUG;
use raft_ops::secrets::REDACTED;
use raft_wire::cause_text::{is_segment_error, panic_location};
use serde_json::Value;

use super::secrets;
use crate::commands::events::{Event, field};

/// The node exit codes whose reason is safe to print (docs/guide/how-to/troubleshooting.md lists the codes).
/// Other reasons may quote the data on which a state machine failed.
const SAFE_EXIT_CODES: [u64; 9] = [0, 6, 70, 71, 74, 75, 76, 130, 143];

/// The settings whose value is the path of a TLS file.
const TLS_FILE_SETTINGS: [&str; 5] = ["Ca", "Certificate", "ClientCa", "Key", "Revoked"];

/// The exit code for corrupt data.
const EXIT_CORRUPT: u64 = 65;

/// Redacts the fields of an event that aren't known to be safe. Numbers and booleans are kept.
pub(super) fn redact_event(event: &mut Event) {
    let is_stop = event.kind() == Some(LogEvent::Stopped);
    let fields = event.kind().map_or(&[][..], |kind| kind.definition().fields);
    let exit_code = event.detail(field!(Stopped, code)).and_then(Value::as_u64).filter(|_| is_stop);
    for (field, value) in &mut event.details {
        match (&*value, exit_code) {
            (Value::Null | Value::Bool(_) | Value::Number(_), _) => {}
            (Value::String(text), None) if fields.contains(&(field.as_str(), true)) => {
                *value = secrets::redact_text(text).into();
            }
            (Value::String(reason), Some(code)) if field == "reason" => {
                *value = secrets::redact_text(&redact_exit_reason(code, reason)).into();
            }
            _ => *value = REDACTED.into(),
        }
    }
    // The raw line still contains the unredacted strings.
    event.json_line.clear();
}

fn redact_exit_reason(code: u64, reason: &str) -> String {
    // An error about a segment comes from the log, which treats its entries as opaque.
    if SAFE_EXIT_CODES.contains(&code) || code == EXIT_CORRUPT && is_segment_error(reason) {
        return reason.to_owned();
    }
    let location = panic_location(reason).filter(|_| code == u64::from(BUG));
    location.map_or(REDACTED.to_owned(), |location| format!("{location} {REDACTED}"))
}

/// Redacts a configuration line. A TLS setting that names no existing file may hold the file's
/// contents instead of its path.
pub(super) fn redact_setting(line: &str) -> String {
    match line.split_once(" = ") {
        Some((name, path)) if TLS_FILE_SETTINGS.contains(&name) && !Path::new(path).exists() => {
            format!("{name} = {REDACTED}")
        }
        _ => line.to_owned(),
    }
}

/// Redacts an error that is printed instead of the report. Its details quote settings and lines of
/// raft.ini, so only their locations are kept.
pub(crate) fn redact_error(error: CliError) -> CliError {
    error.map_text(secrets::redact_text, |location| {
        format!("{}: error: {REDACTED}", secrets::redact_text(location))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use raft_model::events::OverloadedResource;

    use super::*;
    use crate::commands::events::{ClusterEvents, test_event};
    use crate::commands::explain;

    fn redacted_event(fields: &str) -> String {
        let mut event = test_event(1, 0, (1, "leader"), fields);
        redact_event(&mut event);
        format!("{event:?}")
    }

    #[test]
    fn unlisted_fields_are_redacted() {
        // "PLANTED" stands for a secret. The number 77 must survive the redaction.
        for fields in [
            r#""of_a_later_version","detail":"PLANTED","keys":["PLANTED"],"count":77"#,
            r#""role","new_detail":"PLANTED","reason":{"key":"PLANTED"},"count":77"#,
            r#""login_failed","user":"PLANTED","address":"PLANTED","reason":"PLANTED","count":77"#,
            r#""stopped","code":134,"reason":"no key PLANTED:\n","count":77"#,
            r#""stopped","code":65,"reason":"invalid string PLANTED","count":77"#,
            r#""stopped","reason":"PLANTED","count":77"#,
        ] {
            let redacted = redacted_event(fields);
            assert!(!redacted.contains("PLANTED") && redacted.contains("Number(77)"), "{redacted}");
        }
    }

    #[test]
    fn overload_events_are_quoted_in_full() {
        for resource in OverloadedResource::ALL {
            let fields = format!(r#""resource":"{resource}","seconds":2.5,"rejected":77"#);
            let reason = resource.diagnosis();
            for event in [
                format!(r#""overloaded",{fields},"reason":"{reason}""#),
                format!(r#""overload_ended",{fields}"#),
            ] {
                let redacted = redacted_event(&event);
                assert!(!redacted.contains(REDACTED), "{redacted}");
            }
        }
    }

    #[test]
    fn redaction_does_not_change_election_explanations() {
        let entries =
            fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/elections")).unwrap();
        let mut paragraph_count = 0;
        for path in entries.map(|entry| entry.unwrap().path()) {
            let lines = fs::read_to_string(&path).unwrap();
            let events = lines.lines().filter_map(Event::parse).collect();
            let mut cluster_events = ClusterEvents { events, ..ClusterEvents::default() };
            let before = explain::summary_paragraphs(&cluster_events);
            cluster_events.events.iter_mut().for_each(redact_event);
            assert_eq!(explain::summary_paragraphs(&cluster_events), before, "{}", path.display());
            paragraph_count += before.len();
        }
        assert!(paragraph_count > 40, "only {paragraph_count} paragraphs");
    }
}
