//! A raft.ini, and the settings that override it.

use std::collections::BTreeSet;

use raft_model::MAX_ADDRESS_BYTES;
use raft_ops::config::{
    self, Config, Diagnostic, Diagnostics, Loaded, Overrides, Place, Role, Severity,
};

use super::assert_printable;

/// Reads a file as `raft --check-config` does.
///
/// The input is the file, followed by the settings that override it, each after a zero byte: flags
/// (`-` and the value of `--set`, or `n`, `h`, `p`, `d` and the value of `-n`, `--host`, `--port`,
/// `--data`), or environment variables (`NAME=VALUE`).
pub fn raft_ini(input: &[u8]) {
    let mut parts = input.split(|byte| *byte == 0);
    let file = parts.next().unwrap_or_default();
    let (overrides, environment) = above(parts);
    let read = || config::parse("raft.ini", file, &overrides, environment.clone());
    let text = match (read(), read()) {
        (Ok(loaded), Ok(again)) => {
            assert_eq!(loaded.config, again.config);
            check_loaded(file, &loaded);
            loaded.effective()
        }
        (Err(found), Err(again)) => {
            check_mistakes(file, &found);
            assert_eq!(found.to_string(), again.to_string());
            return;
        }
        _ => panic!("the same file is right and wrong"),
    };
    let nothing: [(&str, &str); 0] = [];
    let again = config::parse("effective", text.as_bytes(), &Overrides::default(), nothing)
        .unwrap_or_else(|error| panic!("what holds can't be read again:\n{error}\n{text}"));
    let Ok(loaded) = read() else { unreachable!("it was right before") };
    assert_eq!(again.config, loaded.config, "{text}");
    assert_eq!(again.gate(), loaded.gate(), "{text}");
    assert_eq!(again.config.nodes_hash(), loaded.config.nodes_hash());
}

/// The flags and the environment.
fn above<'a>(parts: impl Iterator<Item = &'a [u8]>) -> (Overrides, Vec<(String, String)>) {
    let mut overrides = Overrides::default();
    let mut environment = Vec::new();
    for part in parts {
        let text = String::from_utf8_lossy(part);
        let mut characters = text.chars();
        let flag = characters.next();
        let value = characters.as_str().to_owned();
        match flag {
            Some('-') => overrides.set.push(value),
            Some('n') => overrides.node = Some(value),
            Some('h') => overrides.host = Some(value),
            Some('p') => overrides.port = Some(value),
            Some('d') => overrides.data = Some(value),
            _ => {
                if let Some((name, value)) = text.split_once('=') {
                    environment.push((name.to_owned(), value.to_owned()));
                }
            }
        }
    }
    (overrides, environment)
}

fn check_loaded(file: &[u8], loaded: &Loaded) {
    for warning in &loaded.warnings {
        assert_eq!(warning.severity, Severity::Warning);
        check_finding(file, warning);
    }
    assert_printable(&loaded.effective());
    check_config(&loaded.config);
}

/// What the rest of the program relies on.
fn check_config(config: &Config) {
    let nodes = &config.nodes;
    assert!(nodes.iter().any(|node| node.role == Role::Voter), "nobody votes");
    assert!(nodes.is_sorted_by(|one, other| one.id < other.id), "nodes aren't in their order");
    let addresses: BTreeSet<_> = nodes.iter().map(|node| node.address()).collect();
    assert_eq!(addresses.len(), nodes.len(), "two nodes have one address");
    for node in nodes {
        assert_eq!(config.node(&node.label), Some(node));
        assert_eq!(config.node(&node.id.to_string()), Some(node));
        assert_eq!(config.node_by_id(node.id), Some(node));
        assert!(node.port > 0 && node.listen_address().port > 0);
        let shown = node.address().to_string();
        assert!(shown.len() <= usize::from(MAX_ADDRESS_BYTES), "{shown} fits nowhere");
        assert_eq!(shown.parse().as_ref(), Ok(&node.address()), "{shown}");
        assert_ne!(config.data_directory(node).as_os_str(), "");
    }
    let (cluster, storage) = (&config.cluster, &config.storage);
    assert!((1..=64).contains(&cluster.name.len()));
    assert!(cluster.heartbeat_interval < cluster.election_timeout);
    assert!(cluster.max_batch_bytes < storage.segment_size);
    assert!(cluster.max_batch_bytes <= cluster.max_unpersisted_bytes);
    assert!(storage.segment_size.is_multiple_of(4096));
    assert!(cluster.node_count.is_none_or(|count| count == nodes.len() as u64));
}

fn check_mistakes(file: &[u8], mistakes: &Diagnostics) {
    assert!(mistakes.error_count() > 0, "refused without a reason");
    for finding in mistakes.findings() {
        check_finding(file, finding);
    }
    assert_printable(&mistakes.to_string());
}

/// A finding must name an existing place in the file.
fn check_finding(file: &[u8], finding: &Diagnostic) {
    assert_printable(&finding.to_string());
    assert!(!finding.message.contains('\n'), "a message over several lines: {finding}");
    let Place::Line { line, column, text, .. } = &finding.place else { return };
    let ends = file.iter().filter(|byte| matches!(byte, b'\n' | b'\r')).count();
    assert!((1..=ends + 1).contains(&(*line as usize)), "{finding}: there is no such line");
    let characters = text.chars().count();
    assert!((1..=characters + 1).contains(&(*column as usize)), "{finding}: beside the line");
    let shown = text.chars().filter(|character| *character != '\u{fffd}').collect::<String>();
    let whole = String::from_utf8_lossy(file);
    let is_there = shown.len() < text.len() || whole.contains(text);
    assert!(is_there, "{finding}: isn't a line of the file");
}
