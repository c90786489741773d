//! The fuzz targets and the invariants that they check.
//!
//! libFuzzer calls the targets from the package in fuzz/, and the test suite calls them in a
//! bounded run. Each target accepts arbitrary bytes and panics if an invariant is violated.

mod checksums;
mod directory;
mod edits;
mod etcd_gate;
mod etcd_node;
mod fixtures;
mod lua;
mod node_files;
mod raft_ini;
mod rdb;
mod recovery;
mod redis_commands;
mod redis_requests;
mod snapshot;
mod tls_session;
mod wire;

pub use etcd_gate::{etcd_grpc, etcd_json};
pub use etcd_node::etcd_node;
pub use lua::{lua_cjson, lua_cmsgpack, lua_struct};
pub use node_files::node_files;
pub use raft_ini::raft_ini;
pub use rdb::rdb;
pub use recovery::recovery;
pub use redis_commands::redis_commands;
pub use redis_requests::redis_requests;
pub use snapshot::snapshot_loader;
pub use tls_session::tls_session;
pub use wire::wire;

/// A target's name, which also names its corpus, and its entry point.
pub type FuzzTarget = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: &[FuzzTarget] = &[
    ("etcd_grpc", etcd_grpc),
    ("etcd_json", etcd_json),
    ("etcd_node", etcd_node),
    ("lua_cjson", lua_cjson),
    ("lua_cmsgpack", lua_cmsgpack),
    ("lua_struct", lua_struct),
    ("node_files", node_files),
    ("raft_ini", raft_ini),
    ("rdb", rdb),
    ("recovery", recovery),
    ("redis_commands", redis_commands),
    ("redis_requests", redis_requests),
    ("snapshot_loader", snapshot_loader),
    ("tls_session", tls_session),
    ("wire", wire),
];

/// Asserts that a message is non-empty and safe to print: a sender must not be able to control the
/// reader's terminal.
fn assert_printable(message: &str) {
    let control_char = message.chars().find(|&c| c.is_control() && c != '\n' && c != '\t');
    assert_eq!(control_char, None, "a control character in {message:?}");
    assert!(!message.is_empty());
}
