//! Flags and environment variables, which override the configuration file, raft.ini.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};

use super::ini::normalize_key;
use super::near_misses::OPTION_VARIABLES;
use super::report::{DiagnosticReport, Origin};
use super::service_links::{self, ServiceLink};

/// Flags that override the configuration.
///
/// Flags override the environment, which overrides the file, which overrides the defaults.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Overrides {
    /// The values of `--set`, each `Section.Key=Value`. The last value for a key wins.
    pub set: Vec<String>,
    /// The node to start, by id or label. The three flags below apply to this node.
    pub node: Option<String>,
    /// The value of `--host`: the node's `Host`.
    pub host: Option<String>,
    /// The value of `--port`: the node's `Port`.
    pub port: Option<String>,
    /// The value of `--data`: the node's own `DataDirectory`.
    pub data: Option<String>,
}

/// The variable that lists the nodes.
pub const NODES_VARIABLE: &str = "RAFT_NODES";

/// In `--set`, this section name refers to the node being started.
const LOCAL_NODE_SECTION: &str = "Node";

/// Prefixes of variables that may override keys. Other `RAFT_` variables set command line flags.
const KEY_PREFIXES: &[&str] = &[
    "RAFT_CLUSTER_",
    "RAFT_STORAGE_",
    "RAFT_SNAPSHOT_",
    "RAFT_CLIENT_",
    "RAFT_GATE_",
    "RAFT_NODE_",
    "RAFT_TLS_",
];

/// A value that overrides the file.
#[derive(Clone, Debug)]
pub(super) struct OverrideValue {
    pub(super) origin: Origin,
    /// `None` if the value isn't UTF-8.
    pub(super) value: Option<String>,
}

/// The name of the variable for a key, as in `RAFT_NODE_A_PORT`.
pub(super) fn variable_name(section: &str, key: &str) -> String {
    format!("RAFT_{}_{}", to_env_case(section), to_env_case(key))
}

/// Converts a name for use in a variable: upper case, with `_` for anything but letters and digits.
pub(super) fn to_env_case(name: &str) -> String {
    name.chars()
        .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' })
        .collect()
}

/// The environment variables that may override keys. Tracks which of them are still unused.
#[derive(Default)]
pub(super) struct EnvOverrides {
    variables: BTreeMap<String, OsString>,
    unused_names: BTreeSet<String>,
    service_links: Vec<ServiceLink>,
    /// The value of `RAFT_NODES`, unless it is empty.
    pub(super) node_list: Option<OsString>,
}

impl EnvOverrides {
    pub(super) fn new<K, V>(variables: impl IntoIterator<Item = (K, V)>) -> EnvOverrides
    where
        K: AsRef<OsStr>,
        V: AsRef<OsStr>,
    {
        let mut key_variables = BTreeMap::new();
        let mut node_list = None;
        for (name, value) in variables {
            let Some(name) = name.as_ref().to_str() else { continue };
            if name == NODES_VARIABLE && !value.as_ref().is_empty() {
                node_list = Some(value.as_ref().to_owned());
            }
            let has_key_prefix = KEY_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
            if has_key_prefix && !OPTION_VARIABLES.contains(&name) {
                key_variables.insert(name.to_owned(), value.as_ref().to_owned());
            }
        }
        let service_links = service_links::take_service_links(&mut key_variables);
        let unused_names = key_variables.keys().cloned().collect();
        EnvOverrides { variables: key_variables, unused_names, service_links, node_list }
    }

    /// Returns the value of the variable for this key, if set, and marks the variable as used.
    pub(super) fn consume(&mut self, section: &str, key: &str) -> Option<OverrideValue> {
        let name = variable_name(section, key);
        let value = self.variables.get(&name)?;
        self.unused_names.remove(&name);
        let value = value.to_str().map(|value| value.trim().to_owned());
        Some(OverrideValue { origin: Origin::Environment(name), value })
    }

    /// The names and values of the variables that matched no key.
    pub(super) fn unused(&self) -> impl Iterator<Item = (&str, &OsStr)> {
        self.unused_names.iter().map(|name| (name.as_str(), self.variables[name].as_os_str()))
    }

    /// The variables that Kubernetes or Docker set for a service. They look like overrides, but are
    /// ignored.
    pub(super) fn service_links(&self) -> &[ServiceLink] {
        &self.service_links
    }
}

/// One flag that sets a key.
struct FlagOverride {
    section: String,
    key: String,
    setting: OverrideValue,
    is_used: bool,
}

/// The flags that set keys, in command line order. A later flag wins.
#[derive(Default)]
pub(super) struct FlagOverrides(Vec<FlagOverride>);

impl FlagOverrides {
    /// Splits the values of `--set`. Their names are checked later, once the sections are known.
    pub(super) fn new(overrides: &Overrides, report: &mut DiagnosticReport<'_>) -> FlagOverrides {
        let mut flags = FlagOverrides::default();
        for text in &overrides.set {
            let origin = Origin::Flag(format!("--set {text}"));
            let parts = text.split_once('=').and_then(|(name, value)| {
                let (section, key) = name.rsplit_once('.')?;
                Some((section.trim(), key.trim(), value))
            });
            match parts {
                Some((section, key, value)) if !section.is_empty() && !key.is_empty() => {
                    flags.push(section, key, value, origin);
                }
                _ => {
                    let message =
                        "must be Section.Key=Value, such as Cluster.ElectionTimeout=500ms";
                    report.error(&origin, message.to_owned());
                }
            }
        }
        for (flag, key, value) in node_flags(overrides) {
            flags.push(LOCAL_NODE_SECTION, key, value, Origin::Flag(format!("{flag} {value}")));
        }
        flags
    }

    /// Moves the flags for the node being started to the section `Node.{label}`. If there is no
    /// such node, drops them and reports the reason once.
    pub(super) fn assign_node(
        &mut self,
        label: Result<&str, String>,
        report: &mut DiagnosticReport<'_>,
    ) {
        let mut local_flags = self.0.iter_mut().filter(|flag| flag.section == LOCAL_NODE_SECTION);
        match label {
            Ok(label) => local_flags.for_each(|flag| flag.section = format!("Node.{label}")),
            Err(reason) => {
                if let Some(first) = local_flags.next() {
                    report.error(&first.setting.origin, reason);
                }
                self.0.retain(|flag| flag.section != LOCAL_NODE_SECTION);
            }
        }
    }

    /// Returns the values of the flags for this key, and marks the flags as used.
    pub(super) fn consume(&mut self, section: &str, key: &str) -> Vec<OverrideValue> {
        let key = normalize_key(key);
        let matching = self
            .0
            .iter_mut()
            .filter(|flag| flag.section == section && normalize_key(&flag.key) == key);
        matching
            .map(|flag| {
                flag.is_used = true;
                flag.setting.clone()
            })
            .collect()
    }

    /// The variables that would have the same effect as the flags.
    pub(super) fn to_variables(&self) -> BTreeMap<String, String> {
        let to_variable = |flag: &FlagOverride| {
            Some((variable_name(&flag.section, &flag.key), flag.setting.value.clone()?))
        };
        self.0.iter().filter_map(to_variable).collect()
    }

    /// The section, key and origin of each flag that matched no key.
    pub(super) fn unused(&self) -> impl Iterator<Item = (&str, &str, &Origin)> {
        self.0
            .iter()
            .filter(|flag| !flag.is_used)
            .map(|flag| (flag.section.as_str(), flag.key.as_str(), &flag.setting.origin))
    }

    fn push(&mut self, section: &str, key: &str, value: &str, origin: Origin) {
        // Values are trimmed, as in the file.
        let setting = OverrideValue { origin, value: Some(value.trim().to_owned()) };
        let (section, key) = (section.to_owned(), key.to_owned());
        self.0.push(FlagOverride { section, key, setting, is_used: false });
    }
}

/// Returns `(flag, key, value)` for each flag that applies to the node being started.
fn node_flags(overrides: &Overrides) -> impl Iterator<Item = (&'static str, &'static str, &str)> {
    [
        ("--host", "Host", &overrides.host),
        ("--port", "Port", &overrides.port),
        ("--data", "DataDirectory", &overrides.data),
    ]
    .into_iter()
    .filter_map(|(flag, key, value)| Some((flag, key, value.as_deref()?)))
}
