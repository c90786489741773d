//! The options of a client.

use std::time::Duration;

use raft_model::NodeId;
use raft_model::log_target;
use raft_ops::config::Config;
use raft_wire::Consistency;

use super::Endpoint;

/// After this time, a call that has no answer yet logs which nodes it tries.
pub(super) const SLOW_CALL_THRESHOLD: Duration = Duration::from_secs(1);

/// Which nodes a client uses, how long it tries, and how fresh its reads are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The nodes to connect to, at least one. The leader may be another node: the client finds it
    /// through these.
    pub endpoints: Vec<Endpoint>,
    /// Use only these nodes, even if they name another one as the leader.
    pub fixed: bool,
    /// The expected name of the cluster, or `None` for any. If the cluster has another name, the
    /// client changes it all the same and logs a warning (crate `log`).
    pub cluster: Option<String>,
    /// The longest time that a call may take, including connecting and all retries.
    pub timeout: Duration,
    /// Whether to keep trying until the timeout if no node can do it at the moment.
    pub patient: bool,
    /// How fresh reads must be.
    pub consistency: Consistency,
}

impl Options {
    /// Options for these endpoints, with 5 seconds for each call and linearizable reads.
    #[must_use]
    pub fn new(endpoints: Vec<Endpoint>) -> Options {
        Options {
            endpoints,
            fixed: false,
            cluster: None,
            timeout: Duration::from_secs(5),
            patient: true,
            consistency: Consistency::Linearizable,
        }
    }

    /// Options for the nodes of a raft.ini. They have no place for its `ClusterId`: give that to
    /// [`ClientAuth::cluster_id`](super::ClientAuth::cluster_id).
    #[must_use]
    pub fn from_config(config: &Config) -> Options {
        let endpoints = config
            .nodes
            .iter()
            .map(|node| Endpoint {
                node: Some(node.id),
                label: Some(node.label.clone()),
                address: node.address(),
            })
            .collect();
        Options { cluster: Some(config.cluster.name.clone()), ..Options::new(endpoints) }
    }

    /// Logs a warning if the cluster that is being changed has this name, but another is expected.
    pub fn check_name(&self, name: &str) {
        if let Some(expected) =
            self.cluster.as_ref().filter(|configured| !name.is_empty() && *configured != name)
        {
            log::warn!(target: log_target::CLIENT,
                "the cluster that is being changed is named {name:?}, not {expected:?} as configured"
            );
        }
    }

    pub(super) fn find_endpoint(&self, node: NodeId) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.node == Some(node))
    }

    /// Logs which nodes a call without an answer is trying.
    pub(super) fn log_slow_call(&self) {
        // Such a call gets this late only if its process was paused, and it ends now.
        if self.timeout <= SLOW_CALL_THRESHOLD {
            return;
        }
        let nodes: Vec<String> = self.endpoints.iter().map(ToString::to_string).collect();
        log::info!(target: log_target::CLIENT, "no answer yet; trying {}", nodes.join(", "));
    }
}
