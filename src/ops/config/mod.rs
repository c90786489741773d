//! Loads and validates raft.ini, with overrides from flags and the environment.

mod certificate_names;
mod diagnostics;
mod disk_space;
mod effective;
mod gate;
mod host_memory;
mod ini;
mod keys;
mod load;
mod near_misses;
mod node_list;
mod overrides;
mod reference;
mod report;
mod schema;
mod service_links;
mod settings;
mod suggest;
mod suspicious_values;
mod tls;
mod unknown_names;
mod unlisted_members;
mod validate;
mod values;

pub use certificate_names::CertificateNames;
pub use diagnostics::{Diagnostic, Diagnostics, Location, Severity};
pub use disk_space::describe_disk_requirement;
pub use gate::GateConfig;
pub use ini::strip_bom;
pub use load::DEFAULT_PATHS;
pub use load::NO_FILE;
pub use load::{LoadedConfig, find_default_file, load, parse};
pub use load::{find_file_for_endpoints, load_for_endpoints};
pub use near_misses::{OPTION_VARIABLES, check_variables};
pub use overrides::NODES_VARIABLE;
pub use overrides::Overrides;
pub use reference::reference;
pub use schema::{IniSettings, MaxArchiveAge};
pub use settings::AUTO_LOG_RATIO;
pub use settings::{
    Address, ClientConfig, ClusterConfig, Config, ListenAddress, NodeConfig, Role, SnapshotConfig,
    StorageClass, StorageConfig, SyncPolicy,
};
pub use tls::{TlsConfig, TlsMode};
pub use unlisted_members::describe_unlisted_members;
pub use validate::is_loopback_host;
pub use values::{parse_duration, parse_size};

#[cfg(test)]
mod tests;

/// The cluster name if raft.ini doesn't set one.
pub const DEFAULT_NAME: &str = "raft";
