//! Renders the effective configuration (file, overrides and defaults combined) as a raft.ini.

use super::diagnostics::sanitize;
use super::disk_space::describe_disk_requirement;
use super::gate::GATE_KEYS;
use super::keys::{KeySpec, ValueKind};
use super::load::LoadedConfig;
use super::report::Origin;
use super::schema::{self, NodeSection};
use super::tls::TLS_KEYS;
use crate::secrets;

pub(super) fn render(loaded: &LoadedConfig) -> String {
    let (config, settings) = (&loaded.config, loaded.common_settings());
    let mut writer = IniWriter { text: String::new(), loaded };
    writer.write_section("Cluster", schema::CLUSTER_KEYS, &settings);
    writer.write_section("Storage", schema::STORAGE_KEYS, &settings);
    writer.write_section("Snapshot", schema::SNAPSHOT_KEYS, &settings);
    if let Some(requirement) = describe_disk_requirement(config) {
        writer.push_line("");
        writer.push_line(&format!("; Disk of each node: {requirement}."));
    }
    writer.write_section("Client", schema::CLIENT_KEYS, &settings);
    if loaded.tls().is_mode_set {
        writer.write_section("Tls", TLS_KEYS, loaded.tls());
    } else {
        // No value of `Mode` stands for its absence, and the other keys need a `Mode`.
        writer.write_header("Tls");
        writer.push_line("; No Mode: no TLS, and only the cluster's own hosts are served.");
    }
    writer.write_section("Gate", GATE_KEYS, loaded.gate());
    writer.write_header("Nodes");
    for node in &config.nodes {
        writer.write_entry(&format!("Node{}", node.id), &node.label);
    }
    for node in &config.nodes {
        let section = NodeSection::from_node(node, loaded.http(node.id), loaded.priority(node.id));
        writer.write_section(&format!("Node.{}", node.label), schema::NODE_KEYS, &section);
    }
    writer.text
}

struct IniWriter<'a> {
    text: String,
    loaded: &'a LoadedConfig,
}

impl IniWriter<'_> {
    fn write_section<T: Clone>(&mut self, name: &str, keys: &[KeySpec<T>], values: &T) {
        self.write_header(name);
        for key in keys {
            let Some(value) = key.format(values) else { continue };
            if let Some(origin) = self.loaded.origins.get(&(name.to_owned(), key.name)) {
                let origin = self.describe_origin(origin);
                self.push_line(&format!("; {origin}"));
            }
            // Setting this key turns off the longer snapshot intervals, even with its default value.
            if key.name == "MinLogSize" && !self.loaded.has_explicit_min_log_size() {
                self.text.push_str("; ");
            }
            match key.kind {
                // The file's contents may have been given in place of its path.
                ValueKind::File(_) => self.write_entry(key.name, &secrets::redact(&value)),
                _ => self.write_entry(key.name, &secrets::redact_urls(&value)),
            }
        }
    }

    fn write_header(&mut self, name: &str) {
        if !self.text.is_empty() {
            self.push_line("");
        }
        self.push_line(&format!("[{name}]"));
    }

    fn write_entry(&mut self, key: &str, value: &str) {
        self.push_line(&format!("{key} = {}", value.replace('%', "%%")));
    }

    fn describe_origin(&self, origin: &Origin) -> String {
        match origin {
            Origin::Default => "default".to_owned(),
            Origin::File(position) => format!("{}:{}", sanitize(&self.loaded.file), position.line),
            Origin::Environment(name) => format!("environment {name}"),
            Origin::Flag(text) => sanitize(text),
        }
    }

    fn push_line(&mut self, line: &str) {
        self.text.extend([line, "\n"]);
    }
}
