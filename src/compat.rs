//! Compatibility re-exports of internal modules, under the paths that earlier releases exposed. New
//! code uses the inner crates directly.

#[cfg(feature = "lua")]
pub use raft_commands::lua;
#[cfg(feature = "redis")]
pub use raft_commands::redis;
#[cfg(feature = "server")]
pub use {
    raft_archive as archive, raft_kv_server as kv_server,
    raft_ops::{allocator, limit_huge_pages_at_start},
};
#[cfg(feature = "node")]
pub use {
    raft_cli::repair,
    raft_consensus as raft,
    raft_ops::{daemon, metrics},
    raft_server::{self as node, identity, replay},
};
#[cfg(feature = "etcd")]
pub use {
    raft_commands::etcd,
    raft_state::{enumerations, messages, shared_messages},
};

/// The storage crate, with the names that the `raft-ctl` of release 0.1 uses.
#[cfg(feature = "node")]
pub mod storage {
    pub use raft_storage::compat::*;
    pub use raft_storage::*;
}
