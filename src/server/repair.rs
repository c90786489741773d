//! Fetches what a damaged node has lost from another node. The repair in `storage` knows such a source only
//! as the trait [`LogProvider`], and this module implements that with the client library. A node that repairs
//! itself uses it, and so does `raft-ctl repair`.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_client::{AttemptResult, Client, ClientError, RejectionReason};
use raft_model::{ByteReader, LogId, SnapshotId};
use raft_storage::{LogProvider, PeerLineage, RemoteLog};
use raft_wire::{AdminRequest, LogPage, LogRequest, PeerState, RejectionCode};

/// The pause before a request is repeated because the other node is still reading its disk.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Another node, which is asked as a client asks it: a damaged node can't be a member yet.
#[derive(Debug)]
pub struct RepairClient {
    name: String,
    client: Client,
}

impl RepairClient {
    /// `client` must be fixed to one node, and not follow the leader. Messages call that node `name`.
    #[must_use]
    pub const fn new(name: String, client: Client) -> RepairClient {
        RepairClient { name, client }
    }
}

impl LogProvider for RepairClient {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn log(&mut self, after: &[LogId], until: Option<LogId>) -> Result<RemoteLog, String> {
        let request = LogRequest { behind: after.to_vec(), until };
        let LogPage { term, leads, last, behind: after, entries, .. } =
            self.client.log(request).map_err(describe_client_error)?;
        Ok(RemoteLog { term, leads, last, behind: after, entries })
    }

    fn fetch_lineage(&mut self) -> Result<PeerLineage, String> {
        let response = match self.client.admin_request(&AdminRequest::PeerState) {
            // Releases up to 0.10 don't know the question.
            Err(client_error) if is_unknown_request(&client_error) => {
                return Ok(PeerLineage::default());
            }
            response => response.map_err(describe_client_error)?,
        };
        let state = PeerState::decode(&mut ByteReader::new(&response))
            .map_err(|error| error.to_string())?;
        Ok(PeerLineage {
            is_serving_leader: state.is_leader && state.is_serving,
            lineage: state.lineage,
        })
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String> {
        let retained = self.client.snapshots().map_err(describe_client_error)?;
        // A node lists its newest snapshot first.
        Ok(retained.first().map(|retained| retained.id))
    }

    fn piece(&mut self, snapshot: SnapshotId, offset: u64) -> Result<Bytes, String> {
        self.client.snapshot_chunk(snapshot, offset).map_err(describe_client_error)
    }

    fn wait(&mut self) {
        thread::sleep(RETRY_DELAY);
    }
}

fn is_unknown_request(error: &ClientError) -> bool {
    let ClientError::Refused(rejection) = error else { return false };
    matches!(
        rejection.reason,
        RejectionReason::Node { code: RejectionCode::BadRequest | RejectionCode::Unsupported, .. }
    )
}

/// Says why a request to one node has failed: in the node's own words if it has refused, and otherwise by the
/// result of the last attempt.
pub(crate) fn describe_client_error(error: ClientError) -> String {
    match error.attempts().last().map(|attempt| &attempt.result) {
        Some(AttemptResult::Refused { text, .. }) => text.clone(),
        Some(result) => result.to_string(),
        None => error.to_string(),
    }
}
