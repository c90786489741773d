//! Loads the node list, from `[Nodes]` or `RAFT_NODES`, and each node's settings.
//!
//! The line `Node1 = A` declares the node with id 1 and *label* `A`, whose settings are in
//! `[Node.A]`. Errors accumulate in `Loader::report` while loading continues, so that all are
//! reported at once.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use raft_model::NodeId;

use super::Loader;
use crate::config::diagnostics::sanitize;
use crate::config::ini::{IniEntry, Position, SectionState, normalize_key};
use crate::config::keys::KeyDefault;
use crate::config::node_list::{self, ListedNode};
use crate::config::overrides::{NODES_VARIABLE, Overrides, to_env_case};
use crate::config::report::Origin;
use crate::config::schema::{self, NodeSection};
use crate::config::settings::{Address, NodeConfig};
use crate::config::suggest::closest_match;
use crate::config::{suspicious_values, values};

/// A `NodeN = X` line in `[Nodes]`.
struct NodeDeclaration {
    id: NodeId,
    label: String,
    position: Position,
}

impl Loader<'_> {
    /// Adds the nodes listed in `[Nodes]`. Returns all labels, including those of invalid nodes.
    pub(super) fn load_nodes_from_file(
        &mut self,
        overrides: &Overrides,
        nodes: &mut Vec<NodeConfig>,
    ) -> Vec<String> {
        let declarations = self.parse_declarations();
        let ids_and_labels = declarations.iter().map(|node| (node.id, node.label.as_str()));
        self.assign_node_flags(overrides, "[Nodes]", ids_and_labels);
        nodes.extend(
            declarations.iter().filter_map(|declaration| self.load_declared_node(declaration)),
        );
        self.report_unlisted_nodes(&declarations);
        declarations.into_iter().map(|node| node.label).collect()
    }

    /// Adds the nodes of `RAFT_NODES`. Returns their labels.
    pub(super) fn load_nodes_from_env(
        &mut self,
        list: &OsStr,
        overrides: &Overrides,
        nodes: &mut Vec<NodeConfig>,
    ) -> Vec<String> {
        let file_nodes = self.parse_declarations();
        let list = node_list::parse(list, &mut self.report);
        self.listed_node_count = list.entry_count;
        let ids_and_labels = list.nodes.iter().map(|node| (node.id, node.label.as_str()));
        self.assign_node_flags(overrides, NODES_VARIABLE, ids_and_labels);
        nodes.extend(list.nodes.iter().filter_map(|entry| self.load_env_node(entry)));
        // A section that appears in neither list is probably a typo.
        for section in &self.document.sections {
            let Some(label) = section.name.strip_prefix("Node.") else { continue };
            let is_in_env = list.nodes.iter().any(|node| node.label == label);
            let is_in_file = file_nodes.iter().any(|node| node.label == label);
            if !is_in_env && !is_in_file {
                let message =
                    format!("[Node.{}] isn't listed in {NODES_VARIABLE}", sanitize(label));
                self.report.error_at(section.position, message);
            }
        }
        list.nodes.into_iter().map(|node| node.label).collect()
    }

    /// Parses the lines of `[Nodes]`, and sorts them by node id.
    fn parse_declarations(&mut self) -> Vec<NodeDeclaration> {
        let mut declarations: Vec<NodeDeclaration> = Vec::new();
        for section in self.document.sections.iter().filter(|section| section.name == "Nodes") {
            let entries: Vec<NodeDeclaration> =
                section.entries.iter().filter_map(|entry| self.parse_declaration(entry)).collect();
            if section.state == SectionState::Valid {
                self.listed_node_count = section.entries.len();
                declarations.extend(entries);
            }
        }
        declarations.sort_by_key(|entry| entry.id);
        let mut seen_labels: BTreeMap<String, (String, Position)> = BTreeMap::new();
        declarations.retain(|NodeDeclaration { id, label, position }| {
            // Labels that differ only in case or punctuation would share their environment
            // variables.
            let (first_label, first_position) =
                seen_labels.entry(to_env_case(label)).or_insert((label.clone(), *position));
            if first_position == position {
                return true;
            }
            let message = if first_label == label {
                format!("Node{id} = {label}: line {} has this label already", first_position.line)
            } else {
                format!(
                    "Node{id} = {label}: differs only in case or punctuation from {first_label} on \
                     line {}",
                    first_position.line
                )
            };
            self.report.error_at(*position, message);
            false
        });
        declarations
    }

    fn parse_declaration(&mut self, entry: &IniEntry) -> Option<NodeDeclaration> {
        let key = sanitize(&entry.key);
        let digits =
            normalize_key(&entry.key).strip_prefix("node").map(str::to_owned).unwrap_or_default();
        if digits.is_empty() || digits.starts_with('0') {
            let message = format!("unknown key \"{key}\" in [Nodes]; nodes are Node1, Node2, ...");
            self.report.error_at(entry.key_position, message);
            return None;
        }
        let value = entry.value.as_deref()?;
        let id = match values::parse_node_id(&digits) {
            Ok(id) => id,
            Err(reason) => {
                let message = format!("\"{key}\" in [Nodes]: the number after Node {reason}");
                self.report.error_at(entry.key_position, message);
                return None;
            }
        };
        match values::parse_label(value) {
            Ok(label) => Some(NodeDeclaration { id, label, position: entry.key_position }),
            Err(reason) => {
                let hint =
                    suspicious_values::hint_suffix(value, &Origin::File(entry.value_position));
                let message = format!("Node{id} = {}: {reason}{hint}", sanitize(value));
                self.report.error_at(entry.value_position, message);
                None
            }
        }
    }

    /// Loads a node declared in `[Nodes]`. Returns `None` if a required key is missing.
    fn load_declared_node(&mut self, declaration: &NodeDeclaration) -> Option<NodeConfig> {
        let NodeDeclaration { id, label, position } = declaration;
        let section_name = format!("Node.{label}");
        let document = self.document;
        let Some(first_index) =
            self.section_indexes.get(section_name.as_str()).and_then(|indexes| indexes.first())
        else {
            let message = format!("Node{id} = {label}, but there is no section [{section_name}]");
            self.report.error_at(*position, message);
            // Load the section anyway and discard the result, so that this node's flags and
            // variables aren't also reported as unknown.
            self.load_section(&section_name, schema::NODE_KEYS, &mut NodeSection::new(label));
            return None;
        };
        let section = &document.sections[*first_index];
        let mut settings = NodeSection::new(label);
        self.load_section(&section_name, schema::NODE_KEYS, &mut settings);
        for key in
            schema::NODE_KEYS.iter().filter(|key| matches!(key.default, KeyDefault::Required))
        {
            if key.format(&settings).is_none() && !self.report.is_invalid(&section_name, key.name) {
                let message = format!("[{section_name}] has no {}", key.name);
                self.report.error_at(section.position, message);
            }
        }
        self.finish_node(*id, settings)
    }

    /// Loads a node listed in `RAFT_NODES`. The entry overrides the node's section, if there is
    /// one.
    fn load_env_node(&mut self, entry: &ListedNode) -> Option<NodeConfig> {
        let section_name = format!("Node.{}", entry.label);
        let mut settings = NodeSection::new(&entry.label);
        self.apply_file(&section_name, schema::NODE_KEYS, &mut settings);
        settings.host = Some(entry.address.host.clone());
        settings.port = Some(entry.address.port);
        for key in ["Host", "Port"] {
            self.origins.insert((section_name.clone(), key), node_list::origin());
        }
        self.apply_overrides(&section_name, schema::NODE_KEYS, &mut settings);
        self.finish_node(entry.id, settings)
    }

    /// Checks the keys of a node against each other. Returns the node if it has an address.
    fn finish_node(&mut self, id: NodeId, mut settings: NodeSection) -> Option<NodeConfig> {
        let label = settings.label;
        let section_name = format!("Node.{label}");
        if let Some(configured_id) = settings.id
            && configured_id != id
        {
            let origin = self.origin(&section_name, "Id");
            let message = format!("Id = {configured_id}: must be {id}, as in Node{id} = {label}");
            self.report.error(&origin, message);
        }
        let http = settings.http.take();
        self.priorities.insert(
            id,
            u16::try_from(settings.priority).expect("the priority's range was checked"),
        );
        let node = NodeConfig {
            id,
            label,
            host: settings.host?,
            port: settings.port?,
            role: settings.role,
            data_directory: settings.data_directory,
            listen: settings.listen,
        };
        if let Some(http) = http {
            self.check_http_address(&section_name, &http, &node.listen_address());
            self.http_addresses.insert(id, http);
        }
        Some(node)
    }

    /// Reports an HTTP address that conflicts with the node's listen address for peers and clients.
    fn check_http_address(&mut self, section: &str, http: &Address, listen_address: &Address) {
        let is_wildcard = |host: &str| ["0.0.0.0", "::"].contains(&host);
        let hosts_overlap = http.host == listen_address.host
            || is_wildcard(&http.host)
            || is_wildcard(&listen_address.host);
        if hosts_overlap && http.port == listen_address.port {
            let message = format!("Http = {http}: nodes and clients use this port; give another");
            self.report.error(&self.origin(section, "Http"), message);
        }
    }

    fn origin(&self, section: &str, key: &'static str) -> Origin {
        self.origins.get(&(section.to_owned(), key)).cloned().unwrap_or(Origin::Default)
    }

    /// Looks up the node being started in `nodes`, and assigns the per-node flags to it.
    /// `list_name` is for error messages.
    fn assign_node_flags<'n>(
        &mut self,
        overrides: &Overrides,
        list_name: &str,
        mut nodes: impl Iterator<Item = (NodeId, &'n str)>,
    ) {
        let label = match &overrides.node {
            Some(name) => {
                let wanted_id = values::parse_node_id(name).ok();
                let node = nodes.find(|(id, label)| Some(*id) == wanted_id || label == name);
                let label = node.map(|(_, label)| label);
                label.ok_or_else(|| format!("there is no node {} in {list_name}", sanitize(name)))
            }
            None => Err("applies to a single node; select that node with -n".to_owned()),
        };
        self.flags.assign_node(label, &mut self.report);
    }

    /// Reports node sections that `[Nodes]` doesn't list, and any errors in them.
    fn report_unlisted_nodes(&mut self, declarations: &[NodeDeclaration]) {
        let document = self.document;
        let next_id = declarations.last().map_or(1, |node| node.id.number().saturating_add(1));
        // A typo in a section's label leaves a listed node without a section.
        let has_no_section =
            |label: &&str| !self.section_indexes.contains_key(format!("Node.{label}").as_str());
        let labels_without_section: Vec<&str> =
            declarations.iter().map(|node| node.label.as_str()).filter(has_no_section).collect();
        let mut unlisted_labels: Vec<&str> = Vec::new();
        for section in &document.sections {
            let Some(label) = section.name.strip_prefix("Node.") else { continue };
            let is_listed = declarations.iter().any(|node| node.label == label);
            if is_listed || section.state != SectionState::Valid {
                continue;
            }
            let sanitized = sanitize(label);
            let message = match values::parse_label(label) {
                Ok(label) => {
                    let hint = match closest_match(&label, labels_without_section.iter().copied()) {
                        Some(suggestion) => format!("did you mean [Node.{suggestion}]?"),
                        None => {
                            format!("add \"Node{next_id} = {label}\" there, or remove the section")
                        }
                    };
                    format!("[Node.{label}] isn't listed in [Nodes]; {hint}")
                }
                Err(reason) => format!("[Node.{sanitized}]: the label \"{sanitized}\" {reason}"),
            };
            self.report.error_at(section.position, message);
            unlisted_labels.push(label);
        }
        for label in unlisted_labels {
            self.load_section(
                &format!("Node.{label}"),
                schema::NODE_KEYS,
                &mut NodeSection::new(label),
            );
        }
    }
}
