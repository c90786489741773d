//! Fuzzes the parsing of raft.ini and of the flags and environment variables that override it.

use std::collections::BTreeSet;

use raft_model::MAX_ADDRESS_BYTES;
use raft_ops::config::{
    self, Config, Diagnostic, Diagnostics, LoadedConfig, Location, Overrides, Role, Severity,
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
    let (overrides, environment) = parse_overrides(parts);
    let parse = || config::parse("raft.ini", file, &overrides, environment.clone());
    let effective_text = match (parse(), parse()) {
        (Ok(loaded), Ok(reparsed)) => {
            assert_eq!(loaded.config, reparsed.config);
            check_loaded(file, &loaded);
            loaded.effective()
        }
        (Err(diagnostics), Err(reparsed)) => {
            check_errors(file, &diagnostics);
            assert_eq!(diagnostics.to_string(), reparsed.to_string());
            return;
        }
        _ => panic!("the same file was both accepted and rejected"),
    };
    let empty_env: [(&str, &str); 0] = [];
    let reparsed =
        config::parse("effective", effective_text.as_bytes(), &Overrides::default(), empty_env)
            .unwrap_or_else(|error| {
                panic!("the effective configuration doesn't parse:\n{error}\n{effective_text}")
            });
    let Ok(loaded) = parse() else { unreachable!("the file parsed before") };
    assert_eq!(reparsed.config, loaded.config, "{effective_text}");
    assert_eq!(reparsed.gate(), loaded.gate(), "{effective_text}");
    assert_eq!(reparsed.config.nodes_hash(), loaded.config.nodes_hash());
}

/// Splits the overrides into flags and environment variables.
fn parse_overrides<'a>(
    parts: impl Iterator<Item = &'a [u8]>,
) -> (Overrides, Vec<(String, String)>) {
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

fn check_loaded(file: &[u8], loaded: &LoadedConfig) {
    for warning in &loaded.warnings {
        assert_eq!(warning.severity, Severity::Warning);
        check_diagnostic(file, warning);
    }
    assert_printable(&loaded.effective());
    check_config(&loaded.config);
}

/// Checks the invariants that the rest of the program relies on.
fn check_config(config: &Config) {
    let nodes = &config.nodes;
    assert!(nodes.iter().any(|node| node.role == Role::Voter), "there is no voter");
    assert!(nodes.is_sorted_by(|a, b| a.id < b.id), "the nodes aren't sorted by id");
    let addresses: BTreeSet<_> = nodes.iter().map(|node| node.address()).collect();
    assert_eq!(addresses.len(), nodes.len(), "two nodes share an address");
    for node in nodes {
        assert_eq!(config.node(&node.label), Some(node));
        assert_eq!(config.node(&node.id.to_string()), Some(node));
        assert_eq!(config.node_by_id(node.id), Some(node));
        assert!(node.port > 0 && node.listen_address().port > 0);
        let address_text = node.address().to_string();
        assert!(
            address_text.len() <= usize::from(MAX_ADDRESS_BYTES),
            "the address {address_text} is too long"
        );
        assert_eq!(address_text.parse().as_ref(), Ok(&node.address()), "{address_text}");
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

fn check_errors(file: &[u8], diagnostics: &Diagnostics) {
    assert!(diagnostics.error_count() > 0, "the file was rejected without an error");
    for diagnostic in diagnostics.as_slice() {
        check_diagnostic(file, diagnostic);
    }
    assert_printable(&diagnostics.to_string());
}

/// Checks that a diagnostic points at an existing location in the file.
fn check_diagnostic(file: &[u8], diagnostic: &Diagnostic) {
    assert_printable(&diagnostic.to_string());
    assert!(!diagnostic.message.contains('\n'), "multi-line message: {diagnostic}");
    let Location::Line { line, column, text, .. } = &diagnostic.place else { return };
    let line_break_count = file.iter().filter(|byte| matches!(byte, b'\n' | b'\r')).count();
    assert!(
        (1..=line_break_count + 1).contains(&(*line as usize)),
        "{diagnostic}: there is no such line"
    );
    let char_count = text.chars().count();
    assert!(
        (1..=char_count + 1).contains(&(*column as usize)),
        "{diagnostic}: the column is out of range"
    );
    // Invalid UTF-8 is quoted with replacement characters, so such a line isn't compared.
    let valid_text = text.chars().filter(|character| *character != '\u{fffd}').collect::<String>();
    let file_text = String::from_utf8_lossy(file);
    let is_in_file = valid_text.len() < text.len() || file_text.contains(text);
    assert!(is_in_file, "{diagnostic}: the quoted line isn't in the file");
}
