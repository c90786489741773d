//! Combines the file, the environment and the flags into one configuration.

mod nodes;

use std::collections::{BTreeMap, HashMap};
use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::iter;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_model::NodeId;

use super::diagnostics::{Diagnostic, Diagnostics, Location, sanitize};
use super::gate::{GATE_KEYS, GateConfig};
use super::ini::{self, Document, Section, SectionState, normalize_key};
use super::keys::{KeySpec, ValueKind};
use super::overrides::{EnvOverrides, FlagOverrides, NODES_VARIABLE, OverrideValue, Overrides};
use super::report::{DiagnosticReport, Origin, Origins};
use super::schema::{self, IniSettings};
use super::settings::{Address, Config, SnapshotConfig};
use super::suspicious_values::{self, SuspiciousValue};
use super::tls::{TLS_KEYS, TlsConfig, TlsMode};
use super::unknown_names;
use super::validate;
use super::{DEFAULT_NAME, effective, values};
use crate::secrets::PEM_PREFIX;

/// The maximum file size. A larger file can't be a raft.ini.
const MAX_FILE_BYTES: u64 = 256 << 10;

/// The paths that are searched if no configuration file is specified.
pub const DEFAULT_PATHS: [&str; 2] = ["raft.ini", "/etc/raft/raft.ini"];

/// The path to pass if the environment and the flags are the whole configuration.
pub const NO_FILE: &str = "/dev/null";

/// Returns the first of the [`DEFAULT_PATHS`] that exists. If none does and `RAFT_NODES` lists the
/// nodes, no file is needed, and this returns `/dev/null`.
#[must_use]
pub fn find_default_file() -> Option<PathBuf> {
    let existing = DEFAULT_PATHS.iter().map(PathBuf::from).find(|path| path.exists());
    let has_node_list = env::var_os(NODES_VARIABLE).is_some_and(|list| !list.is_empty());
    existing.or_else(|| has_node_list.then(|| PathBuf::from(NO_FILE)))
}

/// Returns the default file, for a program that has the nodes' addresses from elsewhere. They
/// replace only the file's addresses, and must not cancel a protection that it asks for. A file that
/// asks for nothing, like that of a fresh installation, may describe another cluster and is skipped.
#[must_use]
pub fn find_file_for_endpoints() -> Option<PathBuf> {
    let asks_for_nothing = |loaded: LoadedConfig| {
        let cluster = &loaded.config.cluster;
        loaded.tls().mode == TlsMode::Off
            && cluster.cluster_id.is_none()
            && cluster.name == DEFAULT_NAME
            && loaded.origins.keys().all(|(section, _)| section != "Gate")
    };
    let path = DEFAULT_PATHS.iter().map(PathBuf::from).find(|path| path.exists())?;
    // A pipe can be read only once.
    let no_variables = iter::empty::<(&str, &str)>();
    let is_skipped =
        path.is_file() && load_for_endpoints(&path, no_variables).is_ok_and(asks_for_nothing);
    (!is_skipped).then_some(path)
}

/// A configuration with its warnings.
#[derive(Clone, Debug)]
pub struct LoadedConfig {
    /// The configuration.
    pub config: Config,
    /// Warnings, in file order. They don't prevent a node from starting.
    pub warnings: Vec<Diagnostic>,
    /// Paths and names that were probably not meant literally.
    pub(super) suspicious_values: Vec<SuspiciousValue>,
    /// Its `config` is the original of the public field, which a caller may have changed since.
    settings: IniSettings,
    pub(super) max_memory_location: Location,
    gate: GateConfig,
    /// The HTTP addresses of the nodes that have one.
    http_addresses: BTreeMap<NodeId, Address>,
    priorities: BTreeMap<NodeId, u16>,
    /// The name of the file that was read.
    pub(super) file: String,
    pub(super) origins: Origins,
    /// The flags as environment variables, for a program that doesn't have these flags.
    #[doc(hidden)]
    pub flag_variables: BTreeMap<String, String>,
}

impl LoadedConfig {
    /// The settings with which `node` runs.
    #[doc(hidden)]
    #[must_use]
    pub fn node_settings(&self, node: NodeId) -> IniSettings {
        IniSettings {
            stretches_intervals: !self.has_explicit_min_log_size(),
            http_address: self.http(node).cloned(),
            priority: self.priority(node),
            ..self.common_settings()
        }
    }

    pub(super) fn common_settings(&self) -> IniSettings {
        IniSettings { config: self.config.clone(), ..self.settings.clone() }
    }

    /// The node's memory limit in bytes, if configured.
    #[must_use]
    pub const fn max_memory(&self) -> Option<u64> {
        self.settings.max_memory
    }

    /// The CPU time limit for the Lua scripts of one Redis command or transaction.
    #[must_use]
    pub const fn max_script_time(&self) -> Duration {
        self.settings.max_script_time
    }

    /// Whether the operator has set `MinLogSize`, even if to its default.
    pub(super) fn has_explicit_min_log_size(&self) -> bool {
        let is_default =
            self.config.snapshot.min_log_size == SnapshotConfig::default().min_log_size;
        !is_default || self.is_set("Snapshot", "MinLogSize")
    }

    /// The TLS settings.
    #[must_use]
    pub const fn tls(&self) -> &TlsConfig {
        &self.settings.tls
    }

    /// The settings of `raft-gate`.
    #[must_use]
    pub const fn gate(&self) -> &GateConfig {
        &self.gate
    }

    /// The address at which a node serves HTTP, if any.
    #[must_use]
    pub fn http(&self, node: NodeId) -> Option<&Address> {
        self.http_addresses.get(&node)
    }

    /// A node's leadership priority.
    #[must_use]
    pub fn priority(&self, node: NodeId) -> u16 {
        self.priorities.get(&node).copied().unwrap_or(0)
    }

    /// Whether the file, the environment or a flag sets this key explicitly.
    #[must_use]
    pub fn is_set(&self, section: &str, key: &str) -> bool {
        self.origins.keys().any(|(key_section, name)| key_section == section && *name == key)
    }

    /// Renders the effective configuration as a raft.ini with every key and its value. A comment
    /// above each explicit value gives its origin. Parsing the text yields the same configuration.
    #[must_use]
    pub fn effective(&self) -> String {
        effective::render(self)
    }
}

/// Reads the file at `path` and applies the environment and the flags to it. The environment is
/// usually [`std::env::vars_os`].
///
/// # Errors
///
/// Returns all errors at once.
pub fn load<K: AsRef<OsStr>, V: AsRef<OsStr>>(
    path: &Path,
    overrides: &Overrides,
    environment: impl IntoIterator<Item = (K, V)>,
) -> Result<LoadedConfig, Diagnostics> {
    let (file, bytes) = read_file(path)?;
    parse(&file, &bytes, overrides, environment)
}

/// Like [`load`], for a program that has the nodes' addresses from elsewhere. The configuration
/// needn't list any nodes.
///
/// # Errors
///
/// Returns all errors at once.
pub fn load_for_endpoints<K: AsRef<OsStr>, V: AsRef<OsStr>>(
    path: &Path,
    environment: impl IntoIterator<Item = (K, V)>,
) -> Result<LoadedConfig, Diagnostics> {
    let (file, bytes) = read_file(path)?;
    let environment = EnvOverrides::new(environment);
    parse_with(&file, &bytes, &Overrides::default(), environment, NodeList::Optional)
}

/// Returns the file's name in diagnostics, and its contents.
fn read_file(path: &Path) -> Result<(String, Vec<u8>), Diagnostics> {
    if path == Path::new(NO_FILE) {
        return Ok(("environment".to_owned(), Vec::new()));
    }
    let file = path.display().to_string();
    let read = || -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let bytes = read().map_err(|error| {
        let message = format!("can't be read: {error}; -c names another file");
        Diagnostics::unreadable(&file, message, Some(error))
    })?;
    Ok((file, bytes))
}

/// Like [`load`], for a file that is already in memory. `file` is its name in diagnostics.
///
/// # Errors
///
/// Returns all errors at once.
pub fn parse<K: AsRef<OsStr>, V: AsRef<OsStr>>(
    file: &str,
    bytes: &[u8],
    overrides: &Overrides,
    environment: impl IntoIterator<Item = (K, V)>,
) -> Result<LoadedConfig, Diagnostics> {
    parse_with(file, bytes, overrides, EnvOverrides::new(environment), NodeList::Required)
}

/// Whether a configuration must list nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeList {
    Required,
    Optional,
}

fn parse_with(
    file: &str,
    bytes: &[u8],
    overrides: &Overrides,
    environment: EnvOverrides,
    node_list: NodeList,
) -> Result<LoadedConfig, Diagnostics> {
    if bytes.len() as u64 > MAX_FILE_BYTES {
        let size = values::format_size(MAX_FILE_BYTES);
        let message = format!("is longer than {size}, the limit for a raft.ini");
        return Err(Diagnostics::unreadable(file, message, None));
    }
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(Diagnostics::unreadable(file, "is UTF-16; save it as UTF-8".to_owned(), None));
    }
    let mut document = ini::parse(bytes);
    // The errors would quote each line of a private key.
    if !document.errors.is_empty() && document.lines.iter().any(|line| line.contains(PEM_PREFIX)) {
        let message = "has a PEM section; a raft.ini takes only the paths of keys and certificates";
        return Err(Diagnostics::unreadable(file, message.to_owned(), None));
    }
    let mut report = DiagnosticReport::new(file, std::mem::take(&mut document.lines));
    for error in std::mem::take(&mut document.errors) {
        report.error_at(error.position, error.message);
    }
    let mut sections: HashMap<&str, Vec<usize>> = HashMap::new();
    for (index, section) in document.sections.iter().enumerate() {
        sections.entry(&section.name).or_default().push(index);
    }
    let loader = Loader {
        document: &document,
        section_indexes: &sections,
        environment,
        flags: FlagOverrides::new(overrides, &mut report),
        report,
        origins: Origins::new(),
        suspicious_values: Vec::new(),
        http_addresses: BTreeMap::new(),
        priorities: BTreeMap::new(),
        listed_node_count: 0,
    };
    loader.run(overrides, node_list)
}

/// The state while one configuration is loaded. Errors accumulate in `report`, so that all of them
/// are reported at once.
struct Loader<'a> {
    document: &'a Document,
    /// Maps each section name to its indexes in the document.
    section_indexes: &'a HashMap<&'a str, Vec<usize>>,
    environment: EnvOverrides,
    flags: FlagOverrides,
    report: DiagnosticReport<'a>,
    origins: Origins,
    suspicious_values: Vec<SuspiciousValue>,
    http_addresses: BTreeMap<NodeId, Address>,
    priorities: BTreeMap<NodeId, u16>,
    /// The number of listed nodes, including invalid ones.
    listed_node_count: usize,
}

impl Loader<'_> {
    fn run(
        mut self,
        overrides: &Overrides,
        node_list: NodeList,
    ) -> Result<LoadedConfig, Diagnostics> {
        let mut settings = IniSettings::default();
        self.load_section("Cluster", schema::CLUSTER_KEYS, &mut settings);
        self.load_section("Storage", schema::STORAGE_KEYS, &mut settings);
        self.load_section("Snapshot", schema::SNAPSHOT_KEYS, &mut settings);
        self.load_section("Client", schema::CLIENT_KEYS, &mut settings);
        let IniSettings { config, tls, requires_permissions, .. } = &mut settings;
        self.load_section("Tls", TLS_KEYS, tls);
        self.require_tls_mode();
        tls.is_mode_set = self.origins.contains_key(&("Tls".to_owned(), "Mode"));
        // This is no error, because `Mode = off` is the way in if no certificate works.
        if let Some(origin) = self.origins.get(&("Cluster".to_owned(), "RequirePermissions"))
            && *requires_permissions
            && tls.mode == TlsMode::Off
        {
            let message = "RequirePermissions = True: without TLS, only an admin's existing token \
                           or --ignore-permissions lets anyone in";
            self.report.warning(origin, message.to_owned());
        }
        let mut gate = GateConfig::default();
        self.load_section("Gate", GATE_KEYS, &mut gate);
        // A label is a node's name in the node list.
        let labels = match self.environment.node_list.take() {
            Some(list) => self.load_nodes_from_env(&list, overrides, &mut config.nodes),
            None => self.load_nodes_from_file(overrides, &mut config.nodes),
        };
        let labels = labels.iter().map(String::as_str);
        let labels: Vec<&str> = labels.take(validate::MAX_NODES).collect();
        unknown_names::report_sections(self.document, &labels, &mut self.report);
        unknown_names::report_flags(&self.flags, &labels, &mut self.report);
        unknown_names::report_variables(&self.environment, &labels, &mut self.report);
        tls.names.hosts = config.nodes.iter().map(|node| (node.id, node.host.clone())).collect();
        if node_list == NodeList::Required || self.listed_node_count > 0 {
            validate::check_constraints(
                config,
                &tls.names,
                self.listed_node_count,
                &self.origins,
                &mut self.report,
            );
        }
        let file = self.report.file().to_owned();
        let max_memory_origin = self.origins.get(&("Storage".to_owned(), "MaxMemory"));
        let max_memory_location =
            self.report.location(max_memory_origin.unwrap_or(&Origin::Default));
        let warnings = self.report.finish()?;
        let Loader { suspicious_values, origins, http_addresses, priorities, .. } = self;
        Ok(LoadedConfig {
            config: settings.config.clone(),
            warnings,
            suspicious_values,
            settings,
            max_memory_location,
            gate,
            http_addresses,
            priorities,
            file,
            origins,
            flag_variables: self.flags.to_variables(),
        })
    }

    /// Rejects keys of `[Tls]` without a `Mode`, since they would only seem to turn TLS on.
    fn require_tls_mode(&mut self) {
        let origin = |key| self.origins.get(&("Tls".to_owned(), key));
        if origin("Mode").is_none()
            && !self.report.is_invalid("Tls", "Mode")
            && let Some((key, origin)) =
                TLS_KEYS.iter().find_map(|key| Some((key.name, origin(key.name)?)))
        {
            let message = format!(
                "{key} has no effect without a Mode in [Tls]; set Mode = require to use TLS, or \
                 remove the key"
            );
            self.report.error(origin, message);
        }
    }

    /// Loads the keys of one section from the file, the environment and the flags, in increasing
    /// order of precedence.
    fn load_section<T: Clone>(&mut self, name: &str, keys: &[KeySpec<T>], target: &mut T) {
        self.apply_file(name, keys, target);
        self.apply_overrides(name, keys, target);
    }

    fn apply_file<T: Clone>(&mut self, name: &str, keys: &[KeySpec<T>], target: &mut T) {
        let document = self.document;
        for index in self.section_indexes.get(name).into_iter().flatten() {
            let section = &document.sections[*index];
            match section.state {
                SectionState::Valid => self.apply_section(section, keys, target),
                // Check the keys, but discard their values.
                SectionState::Duplicate => self.apply_section(section, keys, &mut target.clone()),
                SectionState::Invalid => {}
            }
        }
    }

    fn apply_overrides<T: Clone>(&mut self, name: &str, keys: &[KeySpec<T>], target: &mut T) {
        for key in keys {
            let mut overrides: Vec<OverrideValue> =
                self.environment.consume(name, key.name).into_iter().collect();
            overrides.extend(self.flags.consume(name, key.name));
            for OverrideValue { origin, value } in overrides {
                self.store_value(name, key, target, value.as_deref(), origin);
            }
        }
    }

    fn apply_section<T: Clone>(&mut self, section: &Section, keys: &[KeySpec<T>], target: &mut T) {
        for entry in &section.entries {
            let spec = keys.iter().find(|key| normalize_key(key.name) == normalize_key(&entry.key));
            match spec {
                Some(key) => {
                    let origin = Origin::File(entry.value_position);
                    self.store_value(&section.name, key, target, entry.value.as_deref(), origin);
                }
                None => {
                    let names: Vec<&str> = keys.iter().map(|key| key.name).collect();
                    let message =
                        unknown_names::unknown_key_message(&entry.key, &section.name, &names);
                    self.report.error_at(entry.key_position, message);
                }
            }
        }
    }

    fn store_value<T: Clone>(
        &mut self,
        section: &str,
        key: &KeySpec<T>,
        target: &mut T,
        value: Option<&str>,
        origin: Origin,
    ) {
        // The error is the message that remains to be reported, if any.
        let result = match value {
            Some(text) => key.store(target, text).map_err(|reason| {
                let setting = match text {
                    "" => format!("{} is empty", key.name),
                    _ => format!("{} = {}", key.name, sanitize(text)),
                };
                Some(format!(
                    "{setting}: {reason}{}",
                    suspicious_values::hint_suffix(text, &origin)
                ))
            }),
            // The parser has already reported a syntax error.
            None if matches!(origin, Origin::File(_)) => Err(None),
            None => Err(Some(format!("{}: the value isn't UTF-8", key.name))),
        };
        match result {
            Ok(()) => {
                if let Some(warning) = value.and_then(|text| key.missing_unit_warning(text)) {
                    self.report.warning(&origin, warning);
                }
                self.record_suspicious_value(section, key, value.unwrap_or_default(), &origin);
                self.origins.insert((section.to_owned(), key.name), origin);
            }
            Err(message) => {
                self.report.mark_invalid(section, key.name);
                if let Some(message) = message {
                    self.report.error(&origin, message);
                }
            }
        }
    }

    /// Records a path or name that was probably not meant literally. An override replaces any
    /// earlier record for the same key.
    fn record_suspicious_value<T>(
        &mut self,
        section: &str,
        key: &KeySpec<T>,
        text: &str,
        origin: &Origin,
    ) {
        self.suspicious_values
            .retain(|value| (value.section.as_str(), value.key) != (section, key.name));
        if let ValueKind::Text { .. } | ValueKind::Directory(_) | ValueKind::File(_) = key.kind
            && let Some(suggested_fix) = suspicious_values::suggest_fix(text, origin)
        {
            self.suspicious_values.push(SuspiciousValue {
                section: section.to_owned(),
                key: key.name,
                location: self.report.location(origin),
                setting: format!("{} = {}", key.name, sanitize(text)),
                suggested_fix,
            });
        }
    }
}
