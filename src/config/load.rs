//! Combines the file, the environment and the flags into one configuration.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::check;
use super::diagnostics::{Diagnostic, Diagnostics, printable};
use super::gate::{GATE, Gate};
use super::ini::{self, Document, Entry, Position, Section, SectionState, folded};
use super::keys::{Fallback, Key, Kind};
use super::literal::{self, Literal};
use super::overrides::{Environment, Flags, Given, Overrides, node_flags, variable_part};
use super::report::{Origin, Origins, Report};
use super::settings::{Address, Client, Config, Node, Snapshot};
use super::suggest::nearest;
use super::table::{self, ClientDraft, ClusterDraft, NodeDraft, StorageDraft};
use super::tls::{TLS, Tls};
use super::unknown;
use super::{effective, values};
use crate::model::NodeId;

/// The longest file that is read. A longer one can't be a configuration.
const LARGEST_FILE: u64 = 256 << 10;

/// Where programs look for the configuration if none is named.
pub const USUAL_FILES: [&str; 2] = ["raft.ini", "/etc/raft/raft.ini"];

/// The first of the [`USUAL_FILES`] that exists.
#[must_use]
pub fn usual_file() -> Option<PathBuf> {
    USUAL_FILES.iter().map(PathBuf::from).find(|path| path.exists())
}

/// A configuration with its warnings.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// Warnings, in the order of the file. They don't prevent a node from starting.
    pub warnings: Vec<Diagnostic>,
    /// Paths and names that were probably not meant as they are written.
    pub(super) literals: Vec<Literal>,
    pub(crate) auto_join: bool,
    pub(crate) max_feature_level: Option<u32>,
    pub(super) max_memory: Option<u64>,
    pub(super) max_script_time: Duration,
    pub(super) tls: Tls,
    pub(super) gate: Gate,
    /// The HTTP addresses of the nodes that have one.
    http: BTreeMap<NodeId, Address>,
    priorities: BTreeMap<NodeId, u16>,
    /// The name of the file that was read.
    pub(super) file: String,
    pub(super) origins: Origins,
}

impl Loaded {
    /// The most memory that a node may take, in bytes, if the configuration gives it.
    #[must_use]
    pub const fn max_memory(&self) -> Option<u64> {
        self.max_memory
    }

    /// How long Lua may compute for the scripts of one Redis command or transaction.
    #[must_use]
    pub const fn max_script_time(&self) -> Duration {
        self.max_script_time
    }

    /// The settings of encrypted connections.
    #[must_use]
    pub const fn tls(&self) -> &Tls {
        &self.tls
    }

    /// The settings of `raft-gate`.
    #[must_use]
    pub const fn gate(&self) -> &Gate {
        &self.gate
    }

    /// The address at which a node answers HTTP, if it does.
    #[must_use]
    pub fn http(&self, node: NodeId) -> Option<&Address> {
        self.http.get(&node)
    }

    /// The priority of a node as a leader.
    #[must_use]
    pub fn priority(&self, node: NodeId) -> u16 {
        self.priorities.get(&node).copied().unwrap_or(0)
    }

    /// Whether the file, the environment or a flag gives this key, so that its value is no default.
    #[must_use]
    pub fn is_given(&self, section: &str, key: &str) -> bool {
        self.origins.keys().any(|(in_section, name)| in_section == section && *name == key)
    }

    /// The effective configuration as a raft.ini: every key with its value. A comment above each
    /// value that isn't a default says where the value comes from. Reading the text gives the same
    /// configuration.
    #[must_use]
    pub fn effective(&self) -> String {
        effective::write(self)
    }
}

/// Reads the file at `path` and applies the environment and the flags to it. The environment is
/// usually [`std::env::vars_os`].
///
/// # Errors
///
/// Returns all mistakes at once.
pub fn load<K: AsRef<OsStr>, V: AsRef<OsStr>>(
    path: &Path,
    overrides: &Overrides,
    environment: impl IntoIterator<Item = (K, V)>,
) -> Result<Loaded, Diagnostics> {
    let file = path.display().to_string();
    let read = || -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(path)?.take(LARGEST_FILE + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let bytes = read().map_err(|error| {
        let message = format!("can't be read: {error}; -c names another file");
        Diagnostics::unreadable(&file, message, Some(error))
    })?;
    parse(&file, &bytes, overrides, environment)
}

/// Like [`load`], for a file that is already in memory. Messages call it `file`.
///
/// # Errors
///
/// Returns all mistakes at once.
pub fn parse<K: AsRef<OsStr>, V: AsRef<OsStr>>(
    file: &str,
    bytes: &[u8],
    overrides: &Overrides,
    environment: impl IntoIterator<Item = (K, V)>,
) -> Result<Loaded, Diagnostics> {
    if bytes.len() as u64 > LARGEST_FILE {
        let size = values::show_size(LARGEST_FILE);
        let message = format!("is longer than {size}; no raft.ini is");
        return Err(Diagnostics::unreadable(file, message, None));
    }
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(Diagnostics::unreadable(file, "is UTF-16; save it as UTF-8".to_owned(), None));
    }
    let mut document = ini::read(bytes);
    let mut report = Report::new(file, std::mem::take(&mut document.lines));
    for mistake in std::mem::take(&mut document.mistakes) {
        report.error_at(mistake.at, mistake.message);
    }
    let mut sections: HashMap<&str, Vec<usize>> = HashMap::new();
    for (index, section) in document.sections.iter().enumerate() {
        sections.entry(&section.name).or_default().push(index);
    }
    let loader = Loader {
        document: &document,
        sections: &sections,
        environment: Environment::new(environment),
        flags: Flags::new(overrides, &mut report),
        report,
        origins: Origins::new(),
        literals: Vec::new(),
        http: BTreeMap::new(),
        priorities: BTreeMap::new(),
        named: 0,
    };
    loader.run(overrides)
}

struct Loader<'a> {
    document: &'a Document,
    /// The indexes of the sections with each name in the document.
    sections: &'a HashMap<&'a str, Vec<usize>>,
    environment: Environment,
    flags: Flags,
    report: Report<'a>,
    origins: Origins,
    literals: Vec<Literal>,
    http: BTreeMap<NodeId, Address>,
    priorities: BTreeMap<NodeId, u16>,
    /// The number of nodes that `[Nodes]` lists, including those with mistakes.
    named: usize,
}

/// A line of `[Nodes]`.
struct Listed {
    id: NodeId,
    label: String,
    at: Position,
}

impl Loader<'_> {
    fn run(mut self, overrides: &Overrides) -> Result<Loaded, Diagnostics> {
        let mut cluster = ClusterDraft::default();
        self.fill("Cluster", table::CLUSTER, &mut cluster);
        let ClusterDraft { cluster, auto_join, max_feature_level } = cluster;
        let mut storage = StorageDraft::default();
        let mut config = Config {
            cluster,
            storage: storage.log.clone(),
            snapshot: Snapshot::default(),
            client: Client::default(),
            nodes: Vec::new(),
        };
        self.fill("Storage", table::STORAGE, &mut storage);
        let StorageDraft { log, max_memory } = storage;
        config.storage = log;
        self.fill("Snapshot", table::SNAPSHOT, &mut config.snapshot);
        let mut client = ClientDraft::default();
        self.fill("Client", table::CLIENT, &mut client);
        config.client = client.limits;
        let mut tls = Tls::default();
        self.fill("Tls", TLS, &mut tls);
        let mut gate = Gate::default();
        self.fill("Gate", GATE, &mut gate);
        let listed = self.listed();
        self.add_node_flags(overrides, &listed);
        for entry in &listed {
            config.nodes.extend(self.node(entry));
        }
        self.unlisted_nodes(&listed);
        let labels = listed.iter().map(|node| node.label.as_str());
        let labels: Vec<&str> = labels.take(check::MAX_NODES).collect();
        unknown::sections(self.document, &labels, &mut self.report);
        unknown::flags(&self.flags, &labels, &mut self.report);
        unknown::variables(&self.environment, &labels, &mut self.report);
        tls.names.hosts = config.nodes.iter().map(|node| (node.id, node.host.clone())).collect();
        check::check(&config, &tls.names, self.named, &self.origins, &mut self.report);
        let file = self.report.file().to_owned();
        let warnings = self.report.finish()?;
        let Loader { literals, origins, http, priorities, .. } = self;
        Ok(Loaded {
            config,
            warnings,
            literals,
            auto_join,
            max_feature_level,
            max_memory,
            max_script_time: client.max_script_time,
            tls,
            gate,
            http,
            priorities,
            file,
            origins,
        })
    }

    /// Stores the values that the file, the environment and the flags have for the keys of a
    /// section. Each of the three overrides those before it.
    fn fill<T: Clone>(&mut self, name: &str, keys: &[Key<T>], target: &mut T) {
        let document = self.document;
        for index in self.sections.get(name).into_iter().flatten() {
            let section = &document.sections[*index];
            match section.state {
                SectionState::Good => self.fill_from_section(section, keys, target),
                SectionState::Repeated => {
                    self.fill_from_section(section, keys, &mut target.clone())
                }
                SectionState::Broken => {}
            }
        }
        for key in keys {
            let mut given: Vec<Given> = self.environment.take(name, key.name).into_iter().collect();
            given.extend(self.flags.take(name, key.name));
            for Given { origin, value } in given {
                self.store(name, key, target, value.as_deref(), origin);
            }
        }
    }

    fn fill_from_section<T: Clone>(&mut self, section: &Section, keys: &[Key<T>], target: &mut T) {
        for entry in &section.entries {
            let known = keys.iter().find(|key| folded(key.name) == folded(&entry.key));
            match known {
                Some(key) => {
                    let origin = Origin::File(entry.value_at);
                    self.store(&section.name, key, target, entry.value.as_deref(), origin);
                }
                None => {
                    let names: Vec<&str> = keys.iter().map(|key| key.name).collect();
                    let message = unknown::key(&entry.key, &section.name, &names);
                    self.report.error_at(entry.key_at, message);
                }
            }
        }
    }

    fn store<T: Clone>(
        &mut self,
        section: &str,
        key: &Key<T>,
        target: &mut T,
        value: Option<&str>,
        origin: Origin,
    ) {
        let stored = match value {
            Some(text) => key.store(target, text).map_err(|reason| {
                let shown = match text {
                    "" => format!("{} is empty", key.name),
                    _ => format!("{} = {}", key.name, printable(text)),
                };
                Some(format!("{shown}: {reason}{}", literal::hint(text, &origin)))
            }),
            // The reader of the file has reported this.
            None if matches!(origin, Origin::File(_)) => Err(None),
            None => Err(Some(format!("{}: the value isn't UTF-8", key.name))),
        };
        match stored {
            Ok(()) => {
                self.note_literal(section, key, value.unwrap_or_default(), &origin);
                self.origins.insert((section.to_owned(), key.name), origin);
            }
            Err(message) => {
                self.report.mark_broken(section, key.name);
                if let Some(message) = message {
                    self.report.error(&origin, message);
                }
            }
        }
    }

    /// Remembers a path or name that was probably not meant as it is written. A value that
    /// overrides one takes its place.
    fn note_literal<T>(&mut self, section: &str, key: &Key<T>, text: &str, origin: &Origin) {
        self.literals.retain(|known| (known.section.as_str(), known.key) != (section, key.name));
        if let Kind::Text { .. } | Kind::Directory(_) | Kind::File(_) = key.kind
            && let Some(remedy) = literal::remedy(text, origin)
        {
            self.literals.push(Literal {
                section: section.to_owned(),
                key: key.name,
                place: self.report.place(origin),
                shown: format!("{} = {}", key.name, printable(text)),
                remedy,
            });
        }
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
        if let Some(found) = draft.id
            && found != *id
        {
            let origin = self.origin(&name, "Id");
            let message = format!("Id = {found}: must be {id}, as in Node{id} = {label}");
            self.report.error(&origin, message);
        }
        for key in table::NODE.iter().filter(|key| matches!(key.default, Fallback::Required)) {
            if key.show(&draft).is_none() && !self.report.is_broken(&name, key.name) {
                let message = format!("[{name}] has no {}", key.name);
                self.report.error_at(section.at, message);
            }
        }
        let http = draft.http.take();
        self.priorities.insert(*id, u16::try_from(draft.priority).expect("its range is checked"));
        let node = Node {
            id: *id,
            label: label.clone(),
            host: draft.host?,
            port: draft.port?,
            role: draft.role,
            data_directory: draft.data_directory,
            listen: draft.listen,
        };
        if let Some(http) = http {
            self.check_http(&name, &http, &node.listen_address());
            self.http.insert(*id, http);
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

    fn add_node_flags(&mut self, overrides: &Overrides, listed: &[Listed]) {
        let Some((flag, _, value)) = node_flags(overrides).next() else { return };
        let origin = Origin::Flag(format!("{flag} {value}"));
        let Some(name) = &overrides.node else {
            self.report.error(&origin, "is about one node; name that node with -n".to_owned());
            return;
        };
        let number = values::parse_node_id(name).ok();
        match listed.iter().find(|node| Some(node.id) == number || node.label == *name) {
            Some(node) => self.flags.add_node(overrides, &node.label),
            None => {
                let message = format!("there is no node {} in [Nodes]", printable(name));
                self.report.error(&origin, message);
            }
        }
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
