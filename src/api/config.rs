//! raft.ini: reading it, checking it, and overriding it.
//!
//! A value comes from a flag, else from the environment, else from the file, else it has its
//! default. [`load`] combines them into a [`Config`] in which every value is within its range and
//! consistent with the others, or returns [`Diagnostics`] with every mistake and its place. The
//! caller passes in the environment and the flags.
//!
//! The format is that of Python's `configparser`; docs/raft-ini.md lists all keys.

#[doc(inline)]
pub use raft_ops::config::{
    Address, Client, Cluster, Config, Diagnostic, Diagnostics, Listen, Loaded, Names, Node,
    Overrides, Place, Role, Severity, Snapshot, Storage, StorageClass, SyncPolicy, Tls, TlsMode,
    load, parse, usual_file,
};
#[doc(hidden)]
pub use raft_ops::config::{
    Gate, MaxArchiveAge, USUAL_FILES, parse_duration, parse_size, reference,
};
