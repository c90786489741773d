//! Fetches what a damaged node has lost from another node. The repair in `storage` knows such a source only
//! as the trait [`Holder`], and this module implements that with the client library. A node that repairs
//! itself uses it, and so does `raft-ctl repair`.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_client::{AttemptResult, Client, Failure, Reason};
use raft_model::{ByteReader, LogId, SnapshotId};
use raft_storage::{HeldLog, Holder, PeerLineage};
use raft_wire::{LogPart, LogQuestion, NodeQuestion, PeerState, RefusalCode};

/// The pause before a request is repeated because the other node is still reading its disk.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Another node, which is asked as a client asks it: a damaged node can't be a member yet.
#[derive(Debug)]
pub struct RepairSource {
    name: String,
    client: Client,
}

impl RepairSource {
    /// `client` must be fixed to one node, and not follow the leader. Messages call that node `name`.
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

    fn branch(&mut self) -> Result<PeerLineage, String> {
        let answer = match self.client.ask_node(&NodeQuestion::PeerState) {
            // Releases up to 0.10 don't know the question.
            Err(failure) if is_unknown_request(&failure) => return Ok(PeerLineage::default()),
            answer => answer.map_err(reason)?,
        };
        let state =
            PeerState::decode(&mut ByteReader::new(&answer)).map_err(|error| error.to_string())?;
        Ok(PeerLineage { is_serving_leader: state.leads && state.serves, lineage: state.lineage })
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String> {
        let kept = self.client.snapshots().map_err(reason)?;
        // A node lists its newest snapshot first.
        Ok(kept.first().map(|kept| kept.id))
    }

    fn piece(&mut self, snapshot: SnapshotId, offset: u64) -> Result<Bytes, String> {
        self.client.snapshot_chunk(snapshot, offset).map_err(reason)
    }

    fn wait(&mut self) {
        thread::sleep(RETRY_PAUSE);
    }
}

fn is_unknown_request(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    matches!(
        refused.reason,
        Reason::Node { code: RefusalCode::BadRequest | RefusalCode::Unsupported, .. }
    )
}

/// Says why a request to one node has failed: in the node's own words if it has refused, and otherwise by the
/// result of the last attempt.
pub(crate) fn reason(failure: Failure) -> String {
    match failure.tried().last().map(|attempt| &attempt.result) {
        Some(AttemptResult::Refused { text, .. }) => text.clone(),
        Some(result) => result.to_string(),
        None => failure.to_string(),
    }
}
