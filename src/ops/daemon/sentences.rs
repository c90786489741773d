//! The sentences that the text log prints for a node's events.
//!
//! They are built from the templates in an event's definition and from its fields, so
//! `raft-ctl events` can also print them for the recorded events of any release.

use raft_model::events::LogEvent;
use raft_wire::cause_text::split_node_ids;

use super::readable::{format_nodes, format_seconds};

/// The sentence of any other event that has a `detail`.
const DETAIL_TEMPLATE: &str = "{detail}";

/// Settings that events carry for `raft-ctl explain`.
const SETTING_FIELDS: [&str; 2] = ["heartbeat_seconds", "election_timeout_seconds"];

pub(super) struct Sentence {
    /// Not escaped yet.
    pub(super) text: String,
    /// The fields that needn't be printed in addition.
    pub(super) covered_fields: Vec<&'static str>,
}

/// Returns the sentence for an event, if it has one. `field` looks up the event's fields.
pub(super) fn describe_event<'a>(
    event: &str,
    field: &impl Fn(&str) -> Option<&'a str>,
) -> Option<Sentence> {
    let sentences = LogEvent::parse(event).map_or(&[][..], |event| event.definition().sentences);
    let specific = sentences.iter().find_map(|&(condition, template)| {
        let Some((name, value)) = condition else { return fill_template(template, field) };
        let mut sentence = fill_template(template, field).filter(|_| field(name) == Some(value))?;
        sentence.covered_fields.push(name);
        Some(sentence)
    });
    specific.or_else(|| fill_template(DETAIL_TEMPLATE, field))
}

fn fill_template<'a>(
    template: &'static str,
    field: &impl Fn(&str) -> Option<&'a str>,
) -> Option<Sentence> {
    let mut parts = template.split('{');
    let mut text = parts.next()?.to_owned();
    let mut covered_fields = SETTING_FIELDS.to_vec();
    for part in parts {
        let (name, literal) = part.split_once('}')?;
        let value = field(name)?;
        match name {
            "silent" => text += &format_nodes(split_node_ids(value)),
            _ if name.ends_with("seconds") => text += &format_seconds(value.parse().ok()?),
            _ => text += value,
        }
        text += literal;
        covered_fields.push(name);
        if name == "text_votes" {
            // The reason only says that the vote was won.
            covered_fields.push("reason");
        }
    }
    Some(Sentence { text, covered_fields })
}
