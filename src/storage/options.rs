//! How a data directory is opened.

use raft_model::{Incarnation, NodeId};

/// The options for [`StorageDirectory::open`](super::StorageDirectory::open).
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// The node that the directory must belong to.
    pub node: NodeId,
    /// The incarnation for an empty directory: 128 random bits, drawn by the caller.
    pub incarnation: Incarnation,
    /// Random bits for the salts of new segments, drawn at each start.
    pub seed: u64,
    /// The length of a segment in bytes, a multiple of 4 KiB.
    pub segment_bytes: u64,
    pub sync: SyncMode,
    /// Free bytes that spares and snapshots must leave on the file system.
    pub min_free_bytes: u64,
}

/// Whether a block is synced before its write is reported as done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncMode {
    /// Every block is synced first.
    Always,
    /// The log is only synced at a rotation, a mark and a clean stop. A power cut may lose reported
    /// writes.
    Deferred,
}
