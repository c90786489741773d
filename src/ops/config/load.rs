//! Combines the file, the environment and the flags into one configuration.

mod nodes;

use std::collections::{BTreeMap, HashMap};
use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_model::NodeId;

use super::check;
use super::diagnostics::{Diagnostic, Diagnostics, printable};
use super::gate::{GATE, Gate};
use super::ini::{self, Document, Section, SectionState, folded};
use super::keys::{Key, Kind};
use super::literal::{self, Literal};
use super::overrides::{Environment, Flags, Given, NODES_VARIABLE, Overrides};
use super::report::{Origin, Origins, Report};
use super::settings::{Address, Client, Config, Snapshot};
use super::table::{self, ClientDraft, ClusterDraft, MaxArchiveAge, StorageDraft};
use super::tls::{TLS, Tls};
use super::unknown;
use super::{effective, values};

/// The longest file that is read. A longer one can't be a configuration.
const LARGEST_FILE: u64 = 256 << 10;

/// Where programs look for the configuration if none is named.
pub const USUAL_FILES: [&str; 2] = ["raft.ini", "/etc/raft/raft.ini"];

/// Stands for the file if the environment and the flags are the whole configuration.
pub const NO_FILE: &str = "/dev/null";

/// The first of the [`USUAL_FILES`] that exists. If none does and `RAFT_NODES` lists the nodes, no
/// file is needed, and this is `/dev/null`.
#[must_use]
pub fn usual_file() -> Option<PathBuf> {
    let found = USUAL_FILES.iter().map(PathBuf::from).find(|path| path.exists());
    let has_list = env::var_os(NODES_VARIABLE).is_some_and(|list| !list.is_empty());
    found.or_else(|| has_list.then(|| PathBuf::from(NO_FILE)))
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
    #[doc(hidden)]
    pub auto_join: bool,
    #[doc(hidden)]
    pub form_cluster: bool,
    #[doc(hidden)]
    pub max_feature_level: Option<u32>,
    #[doc(hidden)]
    pub max_archive_age: MaxArchiveAge,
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
    /// The flags as environment variables, for a program that doesn't have these flags.
    #[doc(hidden)]
    pub flag_variables: BTreeMap<String, String>,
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
    if path == Path::new(NO_FILE) {
        return parse("environment", &[], overrides, environment);
    }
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
    /// The number of nodes that are listed, including those with mistakes.
    named: usize,
}

impl Loader<'_> {
    fn run(mut self, overrides: &Overrides) -> Result<Loaded, Diagnostics> {
        let mut cluster = ClusterDraft::default();
        self.fill("Cluster", table::CLUSTER, &mut cluster);
        let ClusterDraft { cluster, auto_join, form_cluster, max_feature_level, max_archive_age } =
            cluster;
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
        let labels = match self.environment.node_list.take() {
            Some(list) => self.nodes_of_environment(&list, overrides, &mut config.nodes),
            None => self.nodes_of_file(overrides, &mut config.nodes),
        };
        let labels = labels.iter().map(String::as_str);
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
            form_cluster,
            max_feature_level,
            max_archive_age,
            max_memory,
            max_script_time: client.max_script_time,
            tls,
            gate,
            http,
            priorities,
            file,
            origins,
            flag_variables: self.flags.as_variables(),
        })
    }

    /// Stores the values that the file, the environment and the flags have for the keys of a
    /// section. Each of the three overrides those before it.
    fn fill<T: Clone>(&mut self, name: &str, keys: &[Key<T>], target: &mut T) {
        self.fill_from_file(name, keys, target);
        self.fill_from_overrides(name, keys, target);
    }

    fn fill_from_file<T: Clone>(&mut self, name: &str, keys: &[Key<T>], target: &mut T) {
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
    }

    fn fill_from_overrides<T: Clone>(&mut self, name: &str, keys: &[Key<T>], target: &mut T) {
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
}
