//! Generates the tables of events.md and health-reasons.md from the types in `raft_model::events`.

use std::collections::BTreeMap;

use log::Level;
use raft_model::events::{EventDefinition, GateLogEvent, HealthCode, LogEvent, SupervisorLogEvent};

use super::page::{Rows, check_tables, name_rows};

/// These sections explain their fields in a table of their own.
const SECTIONS_WITH_FIELD_TABLE: [&str; 2] = ["## Audit events", "## Trace events"];

fn add_event(rows: &mut Rows, name: &str, meaning: &str, definition: &EventDefinition) {
    let mut meaning = meaning.to_owned();
    if definition.level == Level::Debug {
        let first_sentence_end = meaning.find(". ").unwrap_or(meaning.len() - 1);
        meaning.insert_str(first_sentence_end, " (level debug)");
    }
    let mut fields: Vec<String> =
        definition.fields.iter().map(|(field, _)| (*field).to_owned()).collect();
    // Only the text log's sentences use these values.
    fields.retain(|field| !field.starts_with("text_"));
    fields.sort();
    let cells = if SECTIONS_WITH_FIELD_TABLE.contains(&definition.heading) {
        rows.extend(name_rows(fields));
        vec![meaning]
    } else if fields.is_empty() {
        vec!["none".to_owned(), meaning]
    } else {
        vec![format!("`{}`", fields.join(", ")), meaning]
    };
    rows.insert(name.to_owned(), cells);
}

#[test]
fn events_page_is_up_to_date() {
    let mut sections = BTreeMap::new();
    let mut add = |name, meaning, definition: &'static EventDefinition| {
        add_event(sections.entry(definition.heading).or_default(), name, meaning, definition);
    };
    for event in LogEvent::ALL {
        add(event.as_str(), event.meaning(), event.definition());
    }
    for event in SupervisorLogEvent::ALL {
        add(event.as_str(), event.meaning(), event.definition());
    }
    for event in GateLogEvent::ALL {
        add(event.as_str(), event.meaning(), event.definition());
    }
    check_tables("events.md", sections.into_iter().collect());
}

#[test]
fn health_reasons_page_is_up_to_date() {
    let rows = HealthCode::ALL.iter().map(|code| (code.to_string(), vec![code.meaning().into()]));
    check_tables("health-reasons.md", vec![("# Health reasons", rows.collect())]);
}
