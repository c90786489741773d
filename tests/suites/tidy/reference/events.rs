//! Generates the event names and fields of events.md from the logging calls.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::TokenTree;

use super::page::{Rows, check_tables, name_rows};
use super::tokens::{
    children, find_groups, is_any, name_literal, name_literals, starts_with, tokenize_sources, walk,
};

const LOG_MACROS: &[&str] = &["event", "log", "error", "warn", "info", "debug", "trace"];

/// The calls that log an event without one of the macros.
const RECORD_BUILDERS: [&[&[&str]]; 2] =
    [&[&["log_audit_event"], &["("]], &[&["Record"], &[":"], &[":"], &["builder"], &["("]]];

/// These files build their records at run time, so their events have tables without fields.
const AUDIT_FILES: &[&str] =
    &["src/ops/daemon/audit.rs", "src/server/monitoring/event_log/audit.rs"];
const TRACE_FILE: &str = "src/server/shell/parts/trace.rs";

/// The first file logs the health reasons of the second as events.
const CONFLICT_LOGGER_FILE: &str = "src/server/shell/peer_identity.rs";
const CONFLICTS_FILE: &str = "src/server/identity/conflicts.rs";

/// Implements the methods of `EventLogger` that take an event's name.
const EVENT_LOGGER_FILE: &str = "src/server/monitoring/event_log.rs";

/// Excludes the keys that all events have, and the values that only a text log's sentence uses.
fn is_event_field(key: &str) -> bool {
    !["term", "role", "node", "label"].contains(&key) && !key.starts_with("text_")
}

/// Parses `[target: TARGET,] POSITIONAL, ... FIELD [= VALUE], ...; "NAME"`. Returns `None` for a
/// free-form message.
fn parse_log_macro(
    path: &str,
    macro_name: &TokenTree,
    arguments: &[TokenTree],
) -> Option<(String, Vec<String>)> {
    let Some(semicolon) = arguments.iter().position(|token| is_any(token, &[";"])) else {
        return Some((arguments.iter().find_map(name_literal)?, Vec::new()));
    };
    let name = name_literal(&arguments[semicolon + 1]);
    assert!(name.is_some() || path == EVENT_LOGGER_FILE, "{path}: an event name isn't a literal");
    let positional_count = match macro_name.to_string().as_str() {
        "event" => 3,
        "log" => 1,
        _ => 0,
    };
    let has_target = starts_with(arguments, &[&["target"], &[":"]]);
    let arguments = arguments[..semicolon].split(|token| is_any(token, &[","]));
    let fields = arguments.skip(positional_count + usize::from(has_target));
    Some((name?, fields.map(|field| field[0].to_string()).collect()))
}

/// Returns the events that a file passes to methods of `EventLogger`, whose only field is `detail`.
fn logger_method_events(path: &str, tokens: &[TokenTree]) -> Vec<String> {
    let mut names = Vec::new();
    for arguments in find_groups(tokens, &[&["."], &["info", "warn", "error"], &["("]]) {
        match arguments.first().map(name_literal) {
            None => {}
            Some(Some(name)) => names.push(name),
            Some(None) => {
                assert_eq!(path, CONFLICT_LOGGER_FILE, "an event name isn't a literal");
                names.extend(name_literals(&tokenize_sources(&[CONFLICTS_FILE])[0].1));
            }
        }
    }
    if path.starts_with(EVENT_LOGGER_FILE.trim_end_matches(".rs")) {
        let calls = find_groups(tokens, &[&["self"], &["."], &["write"], &["("]]);
        names.extend(calls.iter().filter_map(|arguments| arguments.iter().find_map(name_literal)));
    }
    names
}

fn event_rows(prefixes: &[&str], excluded_prefix: Option<&str>) -> Rows {
    let mut calls = Vec::new();
    for (path, tokens) in tokenize_sources(prefixes) {
        if excluded_prefix.is_some_and(|prefix| path.starts_with(prefix)) {
            continue;
        }
        let builds_records =
            RECORD_BUILDERS.iter().any(|call| !find_groups(&tokens, call).is_empty());
        assert!(
            !builds_records || AUDIT_FILES.contains(&&*path) || path == TRACE_FILE,
            "{path} logs without a macro, so its events can't be listed"
        );
        walk(&tokens, &mut |rest| {
            if starts_with(rest, &[LOG_MACROS, &["!"], &["("]]) {
                calls.extend(parse_log_macro(&path, &rest[0], &children(&rest[2])));
            }
        });
        if path.starts_with("src/server/") {
            let names = logger_method_events(&path, &tokens).into_iter();
            calls.extend(names.map(|name| (name, vec!["detail".to_owned()])));
        }
    }
    let mut events: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, fields) in calls {
        events
            .entry(name)
            .or_default()
            .extend(fields.into_iter().filter(|key| is_event_field(key)));
    }
    let format_fields = |fields: BTreeSet<String>| {
        if fields.is_empty() {
            "none".to_owned()
        } else {
            format!("`{}`", Vec::from_iter(fields).join(", "))
        }
    };
    events.into_iter().map(|(name, fields)| (name, vec![format_fields(fields)])).collect()
}

/// Returns the names of both the events and the fields in files that build records at run time.
fn literal_rows(files: &[&str]) -> Rows {
    let names = tokenize_sources(files).into_iter().flat_map(|(_, tokens)| name_literals(&tokens));
    name_rows(names.filter(|name| is_event_field(name)))
}

#[test]
fn events_page_is_up_to_date() {
    let supervisor = "src/cli/supervisor";
    check_tables(
        "events.md",
        vec![
            ("## Node events", event_rows(&["src/"], Some(supervisor))),
            ("## Audit events", literal_rows(AUDIT_FILES)),
            ("## Trace events", literal_rows(&[TRACE_FILE])),
            ("## Supervisor events", event_rows(&[supervisor], None)),
            (
                "## Gate events",
                event_rows(&["tools/raft-gate/src/", "src/ops/daemon/logging.rs"], None),
            ),
        ],
    );
}
