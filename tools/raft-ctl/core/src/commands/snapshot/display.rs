//! Formats a snapshot id as text and JSON.

use raft_model::{LogTime, SnapshotId};
use serde::Serialize;

use crate::output;

/// A snapshot, as `--json` prints it. All fields are null if the snapshot is unknown.
#[derive(Default, Serialize)]
pub(super) struct SnapshotJson {
    index: Option<u64>,
    term: Option<u64>,
    time: Option<String>,
    time_nanoseconds: Option<u64>,
    bytes: Option<u64>,
    hash: Option<String>,
}

impl SnapshotJson {
    pub(super) fn new(id: SnapshotId, time: LogTime) -> SnapshotJson {
        SnapshotJson {
            index: Some(id.last.index.0),
            term: Some(id.last.term.0),
            time: Some(output::format_wall_time(time.0)),
            time_nanoseconds: Some(time.0),
            bytes: Some(id.bytes),
            hash: Some(format_hash(id)),
        }
    }
}

/// Formats the last index and term, as in `120,000@4`.
pub(super) fn format_id(id: SnapshotId) -> String {
    format!("{}@{}", output::format_count(id.last.index.0), id.last.term)
}

/// Formats the hash in hexadecimal.
pub(super) fn format_hash(id: SnapshotId) -> String {
    format!("{:032x}", id.hash)
}
