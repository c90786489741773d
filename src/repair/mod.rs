//! Another node as the source of what a damaged one has lost. A node that repairs itself uses it, and so
//! does `raft-ctl repair`.

use std::thread;
use std::time::Duration;

use bytes::Bytes;

use crate::client::{AttemptResult, Client, Failure};
use crate::model::{LogId, SnapshotId};
use crate::storage::{HeldLog, Holder};
use crate::wire::{LogPart, LogQuestion};

/// The pause before a request is repeated because the other node is still reading its disk.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Another node, which is asked as a client asks it: a damaged node can't be a member yet.
#[derive(Debug)]
pub struct RepairSource {
    name: String,
    client: Client,
}

impl RepairSource {
    /// `client` must stay with one node, which messages call `name`.
    #[must_use]
    pub const fn new(name: String, client: Client) -> RepairSource {
        RepairSource { name, client }
    }
}

impl Holder for RepairSource {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn log(&mut self, behind: &[LogId], until: Option<LogId>) -> Result<HeldLog, String> {
        let question = LogQuestion { behind: behind.to_vec(), until };
        let LogPart { term, leads, last, behind, entries, .. } =
            self.client.log(question).map_err(reason)?;
        Ok(HeldLog { term, leads, last, behind, entries })
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String> {
        let kept = self.client.snapshots().map_err(reason)?;
        Ok(kept.first().map(|kept| kept.id))
    }

    fn piece(&mut self, snapshot: SnapshotId, offset: u64) -> Result<Bytes, String> {
        self.client.snapshot_chunk(snapshot, offset).map_err(reason)
    }

    fn wait(&mut self) {
        thread::sleep(RETRY_PAUSE);
    }
}

/// Why the only attempt failed.
pub(crate) fn reason(failure: Failure) -> String {
    match failure.tried().last().map(|attempt| &attempt.result) {
        Some(AttemptResult::Refused { text, .. }) => text.clone(),
        Some(result) => result.to_string(),
        None => failure.to_string(),
    }
}
