//! Loads and validates raft.ini, and applies overrides.
//!
//! The order of precedence is: flags, environment, file, defaults. [`load`] combines them into a
//! [`Config`] in which every value is in range and consistent with the others, or returns
//! [`Diagnostics`] with every error and its location. The caller passes in the environment and the
//! flags.
//!
//! The format is that of Python's `configparser`; docs/guide/reference/raft-ini.md lists all keys.

#[doc(no_inline)]
pub use raft_ops::config::GateConfig;
#[doc(inline)]
pub use raft_ops::config::{
    Address, CertificateNames, ClientConfig, ClusterConfig, Config, Diagnostic, Diagnostics,
    ListenAddress, LoadedConfig, Location, NodeConfig, Overrides, Role, Severity, SnapshotConfig,
    StorageClass, StorageConfig, SyncPolicy, TlsConfig, TlsMode, find_default_file, load, parse,
};
