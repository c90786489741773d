//! Reports unknown raft.ini sections and keys, and unknown environment variables, with a suggestion
//! or a list of the known names.
//!
//! Throughout, `labels` are the labels of the configured nodes: the X of each `[Node.X]`.

use super::diagnostics::sanitize;
use super::gate::GATE_KEYS;
use super::ini::{Document, SectionState, normalize_key};
use super::keys::KeySpec;
use super::near_misses::describe_near_miss;
use super::overrides::{EnvOverrides, FlagOverrides};
use super::report::{DiagnosticReport, Origin};
use super::schema;
use super::suggest::closest_match;
use super::tls::TLS_KEYS;

/// The sections other than `[Nodes]` and `[Node.X]`.
pub(super) const GLOBAL_SECTIONS: &[&str] =
    &["Cluster", "Storage", "Snapshot", "Client", "Tls", "Gate"];

/// Reports unknown sections in the file. `[Node.X]` sections are checked elsewhere.
pub(super) fn report_sections(
    document: &Document,
    labels: &[&str],
    report: &mut DiagnosticReport<'_>,
) {
    for section in &document.sections {
        let name = section.name.as_str();
        let is_known =
            GLOBAL_SECTIONS.contains(&name) || name == "Nodes" || name.starts_with("Node.");
        if !is_known && section.state == SectionState::Valid {
            report.error_at(section.position, unknown_section_message(name, labels));
        }
    }
}

/// Reports the flags that matched no key.
pub(super) fn report_flags(
    flags: &FlagOverrides,
    labels: &[&str],
    report: &mut DiagnosticReport<'_>,
) {
    for (section, key, origin) in flags.unused() {
        let message = match section_keys(section, labels) {
            _ if section == "Nodes" => "only the file and RAFT_NODES can list nodes".to_owned(),
            Some(valid_keys) => unknown_key_message(key, section, &valid_keys),
            None => unknown_section_message(section, labels),
        };
        report.error(origin, message);
    }
}

/// Reports the variables that matched no key. Only near misses are errors, since scripts and
/// container platforms set their own variables.
pub(super) fn report_variables(
    environment: &EnvOverrides,
    labels: &[&str],
    report: &mut DiagnosticReport<'_>,
) {
    for (name, value) in environment.unused() {
        let origin = Origin::Environment(name.to_owned());
        match describe_near_miss(name, value, labels) {
            Some(message) => report.error(&origin, message),
            None => report.warning(&origin, "no key has this name, so it has no effect".to_owned()),
        }
    }
    for service in environment.service_links() {
        let (first_variable, other_variables) =
            service.variables.split_first().expect("a service has a variable");
        let count_suffix = match other_variables.len() {
            0 => String::new(),
            1 => " with another one".to_owned(),
            count => format!(" with {count} others"),
        };
        let message = format!(
            "ignored{count_suffix}: Kubernetes or a Docker link sets it for a service, whose \
             variables begin with {}",
            service.name
        );
        report.warning(&Origin::Environment(first_variable.clone()), message);
    }
}

/// Formats the error for an unknown key in `section`, whose valid keys are `valid_keys`.
pub(super) fn unknown_key_message(key: &str, section: &str, valid_keys: &[&'static str]) -> String {
    let contains_key = |section: &&&str| {
        let keys = section_keys(section, &[]).unwrap_or_default();
        keys.iter().any(|name| normalize_key(name) == normalize_key(key))
    };
    let other_section = GLOBAL_SECTIONS.iter().find(contains_key);
    let hint = match (other_section, closest_match(key, valid_keys.iter().copied())) {
        (Some(section), _) => format!("; it belongs in [{section}]"),
        (None, Some(name)) => format!("; did you mean \"{name}\"?"),
        (None, None) => format!("; valid keys are {}", valid_keys.join(", ")),
    };
    format!("unknown key \"{}\" in [{}]{hint}", sanitize(key), sanitize(section))
}

fn unknown_section_message(name: &str, labels: &[&str]) -> String {
    let node_sections: Vec<String> = labels.iter().map(|label| format!("Node.{label}")).collect();
    let known = GLOBAL_SECTIONS
        .iter()
        .copied()
        .chain(["Nodes"])
        .chain(node_sections.iter().map(String::as_str));
    let hint = match closest_match(name, known) {
        Some(suggestion) => format!("; did you mean [{suggestion}]?"),
        None => {
            format!("; valid sections are [{}], [Nodes] and [Node.X]", GLOBAL_SECTIONS.join("], ["))
        }
    };
    format!("unknown section [{}]{hint}", sanitize(name))
}

/// The names of the keys in a section, if the section exists.
pub(super) fn section_keys(section: &str, labels: &[&str]) -> Option<Vec<&'static str>> {
    fn key_names<T>(keys: &[KeySpec<T>]) -> Vec<&'static str> {
        keys.iter().map(|key| key.name).collect()
    }
    match section {
        "Cluster" => Some(key_names(schema::CLUSTER_KEYS)),
        "Storage" => Some(key_names(schema::STORAGE_KEYS)),
        "Snapshot" => Some(key_names(schema::SNAPSHOT_KEYS)),
        "Client" => Some(key_names(schema::CLIENT_KEYS)),
        "Tls" => Some(key_names(TLS_KEYS)),
        "Gate" => Some(key_names(GATE_KEYS)),
        _ => {
            let label = section.strip_prefix("Node.")?;
            labels.contains(&label).then(|| key_names(schema::NODE_KEYS))
        }
    }
}
