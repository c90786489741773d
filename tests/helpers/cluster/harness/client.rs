//! Clients of a cluster under test.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_client::{ClientError, Endpoint, Options, Pipeline};
use raft_model::NodeId;
use raft_ops::config::Address;
use raft_state::kv::Scan;
use raft_wire::{Consistency, StatusReply, StatusRole};

use super::{Cluster, WAIT_TIMEOUT, wait_for, wait_until};

/// The outcome of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    Acknowledged,
    Rejected,
    /// The write may or may not have taken effect.
    Unknown,
}

/// A client whose keys and values are text.
pub struct TextClient(raft_client::Client);

impl TextClient {
    /// Puts a value, and returns the outcome.
    pub fn put(&mut self, key: &str, value: &str) -> WriteOutcome {
        write_outcome(self.0.put(key.as_bytes(), value.as_bytes()))
    }

    /// Retries a put until it is acknowledged. Putting the same value again is harmless.
    #[track_caller]
    pub fn put_until_acked(&mut self, key: &str, value: &str) {
        wait_until("a put to be acknowledged", || {
            self.put(key, value) == WriteOutcome::Acknowledged
        });
    }

    /// Returns the current value of `key`. Retries until the read succeeds.
    #[track_caller]
    pub fn get(&mut self, key: &str) -> Option<String> {
        wait_for("a get to succeed", || self.try_get(key).ok())
    }

    /// Returns the current value of `key`, without retries.
    pub fn try_get(&mut self, key: &str) -> Result<Option<String>, ClientError> {
        let response = self.0.get(&[key.as_bytes()])?;
        Ok(response.answer.into_iter().next().flatten().map(|value| into_string(value.value)))
    }

    /// Returns all keys and values. The result is the current state only if there are no concurrent
    /// writes.
    #[track_caller]
    pub fn scan(&mut self) -> BTreeMap<String, String> {
        let mut pairs = BTreeMap::new();
        let mut cursor = Some(Vec::new());
        while let Some(from) = cursor {
            let scan = Scan { from: &from, ..Scan::ALL };
            let page = wait_for("a scan to succeed", || self.0.scan(&scan).ok()).answer;
            for record in page.records {
                pairs.insert(
                    into_string(record.key),
                    into_string(record.value.expect("the scan requested values")),
                );
            }
            cursor = page.cursor;
        }
        pairs
    }
}

fn write_outcome<T>(result: Result<T, ClientError>) -> WriteOutcome {
    match result {
        Ok(_) => WriteOutcome::Acknowledged,
        Err(ClientError::Refused(_)) => WriteOutcome::Rejected,
        Err(ClientError::Unknown(_)) => WriteOutcome::Unknown,
    }
}

fn into_string(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).expect("tests write UTF-8")
}

impl Cluster {
    /// A client that knows all nodes.
    pub fn client(&self) -> TextClient {
        TextClient(self.library_client())
    }

    /// Like `client`, but returns the client library's type.
    pub fn library_client(&self) -> raft_client::Client {
        raft_client::Client::new(self.client_options(self.ids()))
    }

    /// Options for a client that retries until the outcome of a request is known.
    pub fn retrying_options(&self) -> Options {
        Options { timeout: WAIT_TIMEOUT, ..self.client_options(self.ids()) }
    }

    pub fn retrying_client(&self) -> raft_client::Client {
        raft_client::Client::new(self.retrying_options())
    }

    /// A client that allows stale reads from these nodes.
    pub fn stale_client_for(&self, ids: impl IntoIterator<Item = u16>) -> raft_client::Client {
        let (fixed, consistency) = (true, Consistency::Stale);
        raft_client::Client::new(Options { fixed, consistency, ..self.client_options(ids) })
    }

    /// A client that connects only to these nodes.
    pub fn client_for(&self, ids: impl IntoIterator<Item = u16>) -> TextClient {
        TextClient(raft_client::Client::new(Options { fixed: true, ..self.client_options(ids) }))
    }

    /// A client that pipelines writes in a session called `name`.
    #[track_caller]
    pub fn pipeline(&self, name: &str) -> Pipeline {
        wait_for("a session to be opened", || {
            Pipeline::open(self.client_options(self.ids()), name.as_bytes()).ok()
        })
    }

    /// Options for a client of the given nodes.
    pub fn client_options(&self, ids: impl IntoIterator<Item = u16>) -> Options {
        let endpoint = |id| {
            let (host, port) = self.address(id);
            let address = Address { host: host.to_string(), port };
            Endpoint { node: NodeId::new(id), label: None, address }
        };
        Options::new(ids.into_iter().map(endpoint).collect())
    }

    /// Returns the status of a node, or `None` if it doesn't respond.
    pub fn status(&self, id: u16) -> Option<StatusReply> {
        let timeout = Duration::from_secs(2);
        let options = Options { fixed: true, patient: false, timeout, ..self.client_options([id]) };
        raft_client::Client::new(options).status().ok().map(|status| *status)
    }

    /// Waits until a node responds, and returns its status.
    #[track_caller]
    pub fn wait_for_status(&self, id: u16) -> StatusReply {
        wait_for("the node to respond", || self.status(id))
    }

    /// Waits until there is a leader that has applied all committed entries. Returns its node id.
    #[track_caller]
    pub fn wait_for_leader(&self) -> u16 {
        self.wait_for_leader_status().node.id.number()
    }

    /// Like `wait_for_leader`, but returns the leader's status.
    #[track_caller]
    pub fn wait_for_leader_status(&self) -> StatusReply {
        wait_for("a leader", || {
            let is_ready_leader = |status: &StatusReply| {
                // A new cluster rejects writes until it commits an entry after the bootstrap entry.
                let has_committed = status.commit.0 > 1;
                status.role == StatusRole::Leader
                    && has_committed
                    && status.commit == status.applied
            };
            let leaders = self.ids().filter_map(|id| self.status(id)).filter(is_ready_leader);
            leaders.max_by_key(|status| status.term)
        })
    }

    /// Waits for a leader, and returns the ids of the other nodes in ascending order.
    #[track_caller]
    pub fn wait_for_followers(&self) -> Vec<u16> {
        let leader = self.wait_for_leader();
        self.ids().filter(|id| *id != leader).collect()
    }

    /// Waits until every node responds to status requests.
    #[track_caller]
    pub fn wait_until_all_respond(&self) {
        wait_until("all nodes to respond", || self.ids().all(|id| self.status(id).is_some()));
    }

    /// Waits for a leader other than `old_leader`, and returns its status. `old_leader` isn't
    /// queried, since it may be paused.
    #[track_caller]
    pub fn wait_for_successor(&self, old_leader: u16) -> StatusReply {
        wait_for("another leader", || {
            let mut statuses =
                self.ids().filter(|id| *id != old_leader).filter_map(|id| self.status(id));
            statuses.find(|status| status.role == StatusRole::Leader)
        })
    }

    /// Waits until all nodes know a leader and have applied the same entries, then asserts that
    /// their state hashes match. Equal entries alone aren't enough: nodes restored from a backup
    /// have them before there is a leader.
    #[track_caller]
    pub fn wait_for_convergence(&self) {
        let hashes = wait_for("all nodes to have the same entries", || {
            let statuses: Option<Vec<StatusReply>> = self.ids().map(|id| self.status(id)).collect();
            let statuses = statuses?;
            let progress = |status: &StatusReply| (status.applied, status.state_hash_index);
            let first_progress = progress(&statuses[0]);
            let has_converged = statuses
                .iter()
                .all(|status| status.leader.is_some() && progress(status) == first_progress);
            has_converged
                .then(|| statuses.iter().map(|status| status.state_hash).collect::<Vec<_>>())
        });
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "the states differ: {hashes:x?}");
    }
}
