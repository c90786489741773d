//! The targets of diagnostic log records. `--log` and the loggers of embedding programs filter by
//! target, so the targets are independent of the inner crates' names.

#![allow(missing_docs, reason = "each constant is named after its value")]

pub const ARCHIVE: &str = "raft_node::archive";
pub const CLI: &str = "raft_node::cli";
pub const CLIENT: &str = "raft_node::client";
pub const DAEMON: &str = "raft_node::daemon";
pub const EMBEDDED: &str = "raft_node::embedded";
pub const HEARTBEAT: &str = "raft_node::wire::heartbeat";
pub const LUA: &str = "raft_node::lua";
pub const NODE: &str = "raft_node::node";
pub const RAFT: &str = "raft_node::raft";
pub const STORAGE: &str = "raft_node::storage";
pub const TLS: &str = "raft_node::tls";
pub const WIRE: &str = "raft_node::wire";
