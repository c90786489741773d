//! Black-box tests of raft.ini loading, and their shared helpers.

mod dialect;
mod errors;
mod loading;
mod node_list;
mod precedence;

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::*;

/// The raft.ini of the original Python project, which must still load.
const ORIGINAL_INI: &str = include_str!("original.ini");

/// The raft.ini that ships with the program.
const SHIPPED_INI: &str = include_str!("../../../../raft.ini");

const EMPTY_ENV: [(&str, &str); 0] = [];

fn load(text: &str) -> Result<LoadedConfig, Diagnostics> {
    parse("raft.ini", text.as_bytes(), &Overrides::default(), EMPTY_ENV)
}

fn load_config(text: &str) -> Config {
    load(text).unwrap_or_else(|errors| panic!("{errors}")).config
}

/// Loads an invalid file, and returns its formatted errors.
fn load_errors(text: &str) -> String {
    match load(text) {
        Ok(_) => panic!("expected an error in\n{text}"),
        Err(errors) => errors.to_string(),
    }
}

/// Loads a valid file, and returns its formatted warnings.
fn load_warnings(text: &str) -> String {
    format_warnings(&load(text).unwrap_or_else(|errors| panic!("{errors}"))).join("\n")
}

fn format_warnings(loaded: &LoadedConfig) -> Vec<String> {
    loaded.warnings.iter().map(ToString::to_string).collect()
}

/// Returns a three-node configuration that starts with `prefix`.
fn three_node_ini(prefix: &str) -> String {
    let mut text = format!("{prefix}\n[Nodes]\nNode1 = A\nNode2 = B\nNode3 = C\n");
    for (label, port_digit) in [("A", 1), ("B", 2), ("C", 3)] {
        text.push_str(&format!("[Node.{label}]\nHost = 127.0.0.1\nPort = 311{port_digit}\n"));
    }
    text
}
