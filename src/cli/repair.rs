//! Connects a corrupt node to its peers, and fetches the data that it has lost.
//!
//! The repair code in `storage` reads from peers through the [`LogProvider`] trait, which this
//! module implements with the client library. Both a node's automatic repair and `raft-ctl repair`
//! use it.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use raft_client::{
    AttemptResult, Client, ClientAuth, ClientError, DownloadClient, Endpoint, Options,
    RejectionReason,
};
use raft_model::{ByteReader, LogId, SnapshotId};
use raft_net::tls::TlsFiles;
use raft_ops::config::TlsMode;
use raft_server::{ExitReason, PeerConnection, StartupRepair};
use raft_storage::{LogProvider, PeerLineage, RemoteLog};
use raft_wire::{AdminRequest, HelloRejection, LogPage, LogRequest, PeerState};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay before retrying a request while the peer is still reading from disk.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The automatic repair, for [`StartOptions::repair`](raft_server::StartOptions::repair).
pub fn repair_from_peers(
    repair: StartupRepair<'_>,
    open_error: &str,
) -> Result<String, ExitReason> {
    let auth = match repair.tls.mode {
        TlsMode::Off | TlsMode::Allow => ClientAuth::new(),
        TlsMode::Prefer | TlsMode::Require => ClientAuth::new()
            .tls_files_with(
                TlsFiles::for_node(repair.tls, repair.node.id),
                repair.tls.names.clone(),
            )
            .map_err(|error| ExitReason::Configuration(error.to_string()))?,
    };
    repair.run(open_error, &|address, cluster, member| {
        connect(address, &auth.clone().member(cluster, member))
    })
}

fn connect(address: &str, auth: &ClientAuth) -> PeerConnection {
    let endpoint = Endpoint::parse(address).map_err(|error| error.to_string())?;
    let new_client = |timeout| {
        let options = Options::new(vec![endpoint.clone()]);
        // Contact only this node, and leave retries to the repair loop.
        let options = Options { fixed: true, patient: false, timeout, ..options };
        Client::from_setup(options.with_auth(auth))
    };
    let status = match new_client(CONNECT_TIMEOUT).status() {
        Ok(status) => status,
        Err(ClientError::Refused(rejection)) if may_be_member(&rejection.reason) => {
            return Ok(Err(rejection.to_string()));
        }
        Err(client_error) => return Err(describe_client_error(client_error)),
    };
    Ok(Ok((Box::new(RepairClient::new(address.to_owned(), new_client(REQUEST_TIMEOUT))), status)))
}

/// Whether a node that rejects the repair for this reason may belong to the cluster.
fn may_be_member(reason: &RejectionReason) -> bool {
    match reason {
        RejectionReason::Door { code, .. } => {
            !matches!(*code, HelloRejection::WRONG_CLUSTER | HelloRejection::STRANGER)
        }
        reason => matches!(reason, RejectionReason::Node { .. }),
    }
}

/// Fetches data from one peer. It uses the client protocol, because a corrupt node can't act as a
/// member yet.
#[derive(Debug)]
pub struct RepairClient {
    peer_name: String,
    client: DownloadClient,
}

impl RepairClient {
    /// `client` must be pinned to one node, and not follow the leader. `peer_name` identifies that
    /// node in messages.
    #[must_use]
    pub const fn new(peer_name: String, client: Client) -> RepairClient {
        RepairClient { peer_name, client: DownloadClient::new(client) }
    }
}

impl LogProvider for RepairClient {
    fn name(&self) -> String {
        self.peer_name.clone()
    }

    fn log(&mut self, after: &[LogId], until: Option<LogId>) -> Result<RemoteLog, String> {
        let request = LogRequest { behind: after.to_vec(), until };
        let LogPage { term, leads, last, behind: after, entries, .. } =
            self.client.log(request).map_err(describe_client_error)?;
        Ok(RemoteLog { term, leads, last, behind: after, entries })
    }

    /// Fetches the peer's lineage, which reveals whether two logs have forked.
    fn fetch_lineage(&mut self) -> Result<PeerLineage, String> {
        let response = self.client.idle_client().admin_request(&AdminRequest::PeerState);
        let response = response.map_err(describe_client_error)?;
        let state = PeerState::decode(&mut ByteReader::new(&response))
            .map_err(|error| error.to_string())?;
        Ok(PeerLineage {
            is_serving_leader: state.is_leader && state.is_serving,
            lineage: state.lineage,
        })
    }

    fn newest_snapshot(&mut self) -> Result<Option<SnapshotId>, String> {
        let retained = self.client.idle_client().snapshots().map_err(describe_client_error)?;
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

/// Describes why a request to a single node failed: the node's own message if it rejected the
/// request, and otherwise the result of the last attempt.
fn describe_client_error(error: ClientError) -> String {
    match error.attempts().last().map(|attempt| &attempt.result) {
        Some(AttemptResult::Refused { text, .. }) => text.clone(),
        Some(result) => result.to_string(),
        None => error.to_string(),
    }
}
