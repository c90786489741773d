//! The names that earlier releases used. They keep old programs compiling; new code must not use
//! them.

use super::*;
pub use super::{
    CertificateNames as Names, ClientConfig as Client, ClusterConfig as Cluster,
    DEFAULT_PATHS as USUAL_FILES, GateConfig as Gate, ListenAddress as Listen,
    LoadedConfig as Loaded, Location as Place, NodeConfig as Node, SnapshotConfig as Snapshot,
    StorageConfig as Storage, TlsConfig as Tls, find_default_file as usual_file,
};

#[doc(hidden)]
impl CertificateNames {
    pub const fn are_given(&self) -> bool {
        self.has_rules()
    }
}

#[doc(hidden)]
impl Diagnostics {
    pub fn findings(&self) -> &[Diagnostic] {
        self.as_slice()
    }

    pub fn listing(&self) -> String {
        self.format_list()
    }
}

#[doc(hidden)]
impl LoadedConfig {
    pub fn is_given(&self, section: &str, key: &str) -> bool {
        self.is_set(section, key)
    }
}
