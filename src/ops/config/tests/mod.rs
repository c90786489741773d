//! What raft.ini promises, seen from outside.

mod dialect;
mod errors;
mod loading;
mod node_list;
mod precedence;

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::*;

/// The file of the small Python project from which this one grew.
const ORIGINAL_INI: &str = include_str!("original.ini");

/// The file that comes with the program.
const SHIPPED_INI: &str = include_str!("../../../../raft.ini");

const EMPTY_ENV: [(&str, &str); 0] = [];

fn load(text: &str) -> Result<LoadedConfig, Diagnostics> {
    parse("raft.ini", text.as_bytes(), &Overrides::default(), EMPTY_ENV)
}

fn load_config(text: &str) -> Config {
    load(text).unwrap_or_else(|errors| panic!("{errors}")).config
}

/// The text of all mistakes of a file that has some.
fn load_errors(text: &str) -> String {
    match load(text) {
        Ok(_) => panic!("no mistake was found in\n{text}"),
        Err(errors) => errors.to_string(),
    }
}

/// The text of the warnings of a file without mistakes.
fn load_warnings(text: &str) -> String {
    format_warnings(&load(text).unwrap_or_else(|errors| panic!("{errors}"))).join("\n")
}

fn format_warnings(loaded: &LoadedConfig) -> Vec<String> {
    loaded.warnings.iter().map(ToString::to_string).collect()
}

/// A file of three nodes, with `prefix` above it.
fn three_node_ini(prefix: &str) -> String {
    let mut text = format!("{prefix}\n[Nodes]\nNode1 = A\nNode2 = B\nNode3 = C\n");
    for (label, port) in [("A", 1), ("B", 2), ("C", 3)] {
        text.push_str(&format!("[Node.{label}]\nHost = 127.0.0.1\nPort = 311{port}\n"));
    }
    text
}
