//! Writes the effective configuration as a raft.ini.

use super::diagnostics::printable;
use super::disk_need::disk_need;
use super::gate::GATE;
use super::keys::Key;
use super::load::Loaded;
use super::report::Origin;
use super::table::{self, ClientDraft, ClusterDraft, NodeDraft, StorageDraft};
use super::tls::TLS;

pub(super) fn write(loaded: &Loaded) -> String {
    let Loaded { config, max_memory, max_script_time, tls, gate, .. } = loaded;
    let mut writer = Writer { text: String::new(), loaded };
    let cluster = ClusterDraft {
        cluster: config.cluster.clone(),
        auto_join: loaded.auto_join,
        form_cluster: loaded.form_cluster,
        max_feature_level: loaded.max_feature_level,
        max_archive_age: loaded.max_archive_age,
    };
    writer.section("Cluster", table::CLUSTER, &cluster);
    let storage = StorageDraft { log: config.storage.clone(), max_memory: *max_memory };
    writer.section("Storage", table::STORAGE, &storage);
    writer.section("Snapshot", table::SNAPSHOT, &config.snapshot);
    if let Some(need) = disk_need(config) {
        writer.push("");
        writer.push(&format!("; Disk of each node: {need}."));
    }
    let client = ClientDraft { limits: config.client.clone(), max_script_time: *max_script_time };
    writer.section("Client", table::CLIENT, &client);
    writer.section("Tls", TLS, tls);
    writer.section("Gate", GATE, gate);
    writer.header("Nodes");
    for node in &config.nodes {
        writer.line(&format!("Node{}", node.id), &node.label);
    }
    for node in &config.nodes {
        let draft = NodeDraft::of(node, loaded.http(node.id), loaded.priority(node.id));
        writer.section(&format!("Node.{}", node.label), table::NODE, &draft);
    }
    writer.text
}

struct Writer<'a> {
    text: String,
    loaded: &'a Loaded,
}

impl Writer<'_> {
    fn section<T: Clone>(&mut self, name: &str, keys: &[Key<T>], values: &T) {
        self.header(name);
        for key in keys {
            let Some(value) = key.show(values) else { continue };
            if let Some(origin) = self.loaded.origins.get(&(name.to_owned(), key.name)) {
                let origin = self.describe(origin);
                self.push(&format!("; {origin}"));
            }
            self.line(key.name, &value);
        }
    }

    fn header(&mut self, name: &str) {
        if !self.text.is_empty() {
            self.push("");
        }
        self.push(&format!("[{name}]"));
    }

    fn line(&mut self, key: &str, value: &str) {
        self.push(&format!("{key} = {}", value.replace('%', "%%")));
    }

    fn describe(&self, origin: &Origin) -> String {
        match origin {
            Origin::Default => "default".to_owned(),
            Origin::File(at) => format!("{}:{}", printable(&self.loaded.file), at.line),
            Origin::Environment(name) => format!("environment {name}"),
            Origin::Flag(text) => printable(text),
        }
    }

    fn push(&mut self, line: &str) {
        self.text.extend([line, "\n"]);
    }
}
