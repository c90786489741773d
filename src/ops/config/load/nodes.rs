//! Loads the nodes: their list, from `[Nodes]` or `RAFT_NODES`, and the keys of each.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use raft_model::NodeId;

use super::Loader;
use crate::config::diagnostics::printable;
use crate::config::ini::{Entry, Position, SectionState, folded};
use crate::config::keys::Fallback;
use crate::config::node_list::{self, ListedNode};
use crate::config::overrides::{NODES_VARIABLE, Overrides, variable_part};
use crate::config::report::Origin;
use crate::config::settings::{Address, Node};
use crate::config::suggest::nearest;
use crate::config::table::{self, NodeDraft};
use crate::config::{literal, values};

/// A line of `[Nodes]`.
struct Listed {
    id: NodeId,
    label: String,
    at: Position,
}

impl Loader<'_> {
    /// Adds the nodes of `[Nodes]`. Returns all labels, also those of nodes with mistakes.
    pub(super) fn nodes_of_file(
        &mut self,
        overrides: &Overrides,
        nodes: &mut Vec<Node>,
    ) -> Vec<String> {
        let listed = self.listed();
        let names = listed.iter().map(|node| (node.id, node.label.as_str()));
        self.assign_node_flags(overrides, "[Nodes]", names);
        nodes.extend(listed.iter().filter_map(|entry| self.node(entry)));
        self.unlisted_nodes(&listed);
        listed.into_iter().map(|node| node.label).collect()
    }

    /// Adds the nodes of `RAFT_NODES`. Returns their labels.
    pub(super) fn nodes_of_environment(
        &mut self,
        list: &OsStr,
        overrides: &Overrides,
        nodes: &mut Vec<Node>,
    ) -> Vec<String> {
        let replaced = self.listed();
        let list = node_list::parse(list, &mut self.report);
        self.named = list.named;
        let names = list.nodes.iter().map(|node| (node.id, node.label.as_str()));
        self.assign_node_flags(overrides, NODES_VARIABLE, names);
        nodes.extend(list.nodes.iter().filter_map(|entry| self.node_of_entry(entry)));
        // A section that neither list names is probably mistyped.
        for section in &self.document.sections {
            let Some(label) = section.name.strip_prefix("Node.") else { continue };
            let is_listed = list.nodes.iter().any(|node| node.label == label);
            let is_replaced = replaced.iter().any(|node| node.label == label);
            if !is_listed && !is_replaced {
                let message =
                    format!("[Node.{}] isn't listed in {NODES_VARIABLE}", printable(label));
                self.report.error_at(section.at, message);
            }
        }
        list.nodes.into_iter().map(|node| node.label).collect()
    }

    /// The lines of `[Nodes]`, ordered by number.
    fn listed(&mut self) -> Vec<Listed> {
        let mut listed: Vec<Listed> = Vec::new();
        for section in self.document.sections.iter().filter(|section| section.name == "Nodes") {
            let entries: Vec<Listed> =
                section.entries.iter().filter_map(|entry| self.listed_node(entry)).collect();
            if section.state == SectionState::Good {
                self.named = section.entries.len();
                listed.extend(entries);
            }
        }
        listed.sort_by_key(|entry| entry.id);
        let mut seen: BTreeMap<String, (String, Position)> = BTreeMap::new();
        listed.retain(|Listed { id, label, at }| {
            // Labels that differ only in case or punctuation would share their environment
            // variables.
            let (first, first_at) =
                seen.entry(variable_part(label)).or_insert((label.clone(), *at));
            if first_at == at {
                return true;
            }
            let message = if first == label {
                format!("Node{id} = {label}: line {} has this label already", first_at.line)
            } else {
                format!(
                    "Node{id} = {label}: differs only in case or punctuation from {first} on \
                     line {}",
                    first_at.line
                )
            };
            self.report.error_at(*at, message);
            false
        });
        listed
    }

    fn listed_node(&mut self, entry: &Entry) -> Option<Listed> {
        let key = printable(&entry.key);
        let digits = folded(&entry.key).strip_prefix("node").map(str::to_owned).unwrap_or_default();
        if digits.is_empty() || digits.starts_with('0') {
            let message = format!("unknown key \"{key}\" in [Nodes]; nodes are Node1, Node2, ...");
            self.report.error_at(entry.key_at, message);
            return None;
        }
        let value = entry.value.as_deref()?;
        let id = match values::parse_node_id(&digits) {
            Ok(id) => id,
            Err(reason) => {
                let message = format!("\"{key}\" in [Nodes]: the number after Node {reason}");
                self.report.error_at(entry.key_at, message);
                return None;
            }
        };
        match values::parse_label(value) {
            Ok(label) => Some(Listed { id, label, at: entry.key_at }),
            Err(reason) => {
                let hint = literal::hint(value, &Origin::File(entry.value_at));
                let message = format!("Node{id} = {}: {reason}{hint}", printable(value));
                self.report.error_at(entry.value_at, message);
                None
            }
        }
    }

    /// The node of a line in `[Nodes]`, if it has all required keys.
    fn node(&mut self, listed: &Listed) -> Option<Node> {
        let Listed { id, label, at } = listed;
        let name = format!("Node.{label}");
        let document = self.document;
        let Some(first) = self.sections.get(name.as_str()).and_then(|found| found.first()) else {
            let message = format!("Node{id} = {label}, but there is no section [{name}]");
            self.report.error_at(*at, message);
            // Flags and variables for this node aren't unknown names, so they are marked as used.
            self.fill(&name, table::NODE, &mut NodeDraft::blank(label));
            return None;
        };
        let section = &document.sections[*first];
        let mut draft = NodeDraft::blank(label);
        self.fill(&name, table::NODE, &mut draft);
        for key in table::NODE.iter().filter(|key| matches!(key.default, Fallback::Required)) {
            if key.show(&draft).is_none() && !self.report.is_broken(&name, key.name) {
                let message = format!("[{name}] has no {}", key.name);
                self.report.error_at(section.at, message);
            }
        }
        self.finish_node(*id, draft)
    }

    /// The node of an entry in `RAFT_NODES`. The entry overrides the node's section, if there is one.
    fn node_of_entry(&mut self, entry: &ListedNode) -> Option<Node> {
        let name = format!("Node.{}", entry.label);
        let mut draft = NodeDraft::blank(&entry.label);
        self.fill_from_file(&name, table::NODE, &mut draft);
        draft.host = Some(entry.address.host.clone());
        draft.port = Some(entry.address.port);
        for key in ["Host", "Port"] {
            self.origins.insert((name.clone(), key), node_list::origin());
        }
        self.fill_from_overrides(&name, table::NODE, &mut draft);
        self.finish_node(entry.id, draft)
    }

    /// Checks the keys of a node against each other. Returns the node if it has an address.
    fn finish_node(&mut self, id: NodeId, mut draft: NodeDraft) -> Option<Node> {
        let label = draft.label;
        let name = format!("Node.{label}");
        if let Some(found) = draft.id
            && found != id
        {
            let origin = self.origin(&name, "Id");
            let message = format!("Id = {found}: must be {id}, as in Node{id} = {label}");
            self.report.error(&origin, message);
        }
        let http = draft.http.take();
        self.priorities.insert(id, u16::try_from(draft.priority).expect("its range is checked"));
        let node = Node {
            id,
            label,
            host: draft.host?,
            port: draft.port?,
            role: draft.role,
            data_directory: draft.data_directory,
            listen: draft.listen,
        };
        if let Some(http) = http {
            self.check_http(&name, &http, &node.listen_address());
            self.http.insert(id, http);
        }
        Some(node)
    }

    /// Reports a node whose HTTP address is also the one that it binds for nodes and clients.
    fn check_http(&mut self, section: &str, http: &Address, bound: &Address) {
        let is_any = |host: &str| ["0.0.0.0", "::"].contains(&host);
        let is_same = http.host == bound.host || is_any(&http.host) || is_any(&bound.host);
        if is_same && http.port == bound.port {
            let message = format!("Http = {http}: nodes and clients use this port; give another");
            self.report.error(&self.origin(section, "Http"), message);
        }
    }

    fn origin(&self, section: &str, key: &'static str) -> Origin {
        self.origins.get(&(section.to_owned(), key)).cloned().unwrap_or(Origin::Default)
    }

    /// Finds the node to start in the list named `list`, and gives it the flags that are about it.
    fn assign_node_flags<'n>(
        &mut self,
        overrides: &Overrides,
        list: &str,
        mut nodes: impl Iterator<Item = (NodeId, &'n str)>,
    ) {
        let label = match &overrides.node {
            Some(name) => {
                let number = values::parse_node_id(name).ok();
                let found = nodes.find(|(id, label)| Some(*id) == number || label == name);
                let label = found.map(|(_, label)| label);
                label.ok_or_else(|| format!("there is no node {} in {list}", printable(name)))
            }
            None => Err("is about one node; name that node with -n".to_owned()),
        };
        self.flags.assign_node(label, &mut self.report);
    }

    /// Reports sections of nodes that `[Nodes]` doesn't list, and any mistakes in them.
    fn unlisted_nodes(&mut self, listed: &[Listed]) {
        let document = self.document;
        let next = listed.last().map_or(1, |node| node.id.number().saturating_add(1));
        // A label that was mistyped in its section leaves a listed node without one.
        let has_no_section =
            |label: &&str| !self.sections.contains_key(format!("Node.{label}").as_str());
        let missing: Vec<&str> =
            listed.iter().map(|node| node.label.as_str()).filter(has_no_section).collect();
        let mut unlisted: Vec<&str> = Vec::new();
        for section in &document.sections {
            let Some(label) = section.name.strip_prefix("Node.") else { continue };
            let known = listed.iter().any(|node| node.label == label);
            if known || section.state != SectionState::Good {
                continue;
            }
            let shown = printable(label);
            let message = match values::parse_label(label) {
                Ok(label) => {
                    let hint = match nearest(&label, missing.iter().copied()) {
                        Some(meant) => format!("did you mean [Node.{meant}]?"),
                        None => {
                            format!("add \"Node{next} = {label}\" there, or remove the section")
                        }
                    };
                    format!("[Node.{label}] isn't listed in [Nodes]; {hint}")
                }
                Err(reason) => format!("[Node.{shown}]: the label \"{shown}\" {reason}"),
            };
            self.report.error_at(section.at, message);
            unlisted.push(label);
        }
        for label in unlisted {
            self.fill(&format!("Node.{label}"), table::NODE, &mut NodeDraft::blank(label));
        }
    }
}
