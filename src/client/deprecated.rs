//! The names of earlier versions.

use raft_model::SnapshotId;

use super::rules::{Ask, Call, Channel, Watching};
use super::{Client, Failure};

#[doc(hidden)]
impl Ask {
    #[deprecated = "use `snapshot_chunk`"]
    pub fn snapshot_piece(snapshot: SnapshotId, offset: u64) -> Ask {
        Ask::snapshot_chunk(snapshot, offset)
    }
}

#[doc(hidden)]
impl Client {
    #[deprecated = "use `snapshot_chunk`"]
    pub fn snapshot_piece(&mut self, id: SnapshotId, offset: u64) -> Result<bytes::Bytes, Failure> {
        self.snapshot_chunk(id, offset)
    }
}

#[doc(hidden)]
impl Call {
    #[deprecated = "use `write_request`"]
    pub fn gather(&self, channel: &mut Channel, id: u64) {
        self.write_request(channel, id);
    }
}

#[doc(hidden)]
impl Watching {
    #[deprecated = "use `write_request`"]
    pub fn gather(&self, channel: &mut Channel, id: u64) {
        self.write_request(channel, id);
    }
}
