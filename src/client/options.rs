//! Client options: endpoints, timeout, retries and read consistency.

use std::time::Duration;

use raft_model::NodeId;
use raft_model::log_target;
use raft_ops::config::{Config, DEFAULT_NAME, LoadedConfig};
use raft_wire::Consistency;

use super::Endpoint;

/// A call that has had no response for this long logs the nodes that it is trying.
pub(super) const SLOW_CALL_THRESHOLD: Duration = Duration::from_secs(1);

/// Which nodes a client uses, how long it tries, and how fresh its reads are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The nodes to connect to; at least one is required. They needn't include the leader, which
    /// the client discovers through them.
    pub endpoints: Vec<Endpoint>,
    /// Whether to use only `endpoints`, even if they redirect to another node as the leader.
    pub fixed: bool,
    /// The expected cluster name, or `None` for any. The client rejects nodes with another name, as
    /// [`HelloRejection::WRONG_NAME`](raft_wire::HelloRejection::WRONG_NAME).
    pub cluster: Option<String>,
    /// The maximum duration of a call, including connecting and all retries.
    pub timeout: Duration,
    /// Whether to retry until the timeout when no node can currently serve a request.
    #[doc(alias = "retry")]
    pub patient: bool,
    /// The consistency level of reads.
    pub consistency: Consistency,
}

impl Options {
    /// Creates options for `endpoints`, with a 5-second timeout and linearizable reads.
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

    /// Creates options for the nodes in a raft.ini. The options don't carry its `ClusterId`; pass
    /// that to [`ClientAuth::cluster_id`](super::ClientAuth::cluster_id).
    ///
    /// They expect its `Name` unless that is the default, which a `Config` can't tell from no name.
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
        let cluster = Some(config.cluster.name.clone()).filter(|name| name != DEFAULT_NAME);
        Options { cluster, ..Options::new(endpoints) }
    }

    /// Like [`Options::from_config`], but also expects the default name if it was set explicitly.
    #[doc(hidden)]
    #[must_use]
    pub fn from_loaded(loaded: &LoadedConfig) -> Options {
        let mut options = Options::from_config(&loaded.config);
        if loaded.is_set("Cluster", "Name") {
            options.cluster = Some(loaded.config.cluster.name.clone());
        }
        options
    }

    pub(super) fn find_endpoint(&self, node: NodeId) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.node == Some(node))
    }

    /// Logs the nodes that a slow call is trying.
    pub(super) fn log_slow_call(&self) {
        // With such a short timeout, a call only gets here if the process was paused, and it is
        // about to fail.
        if self.timeout <= SLOW_CALL_THRESHOLD {
            return;
        }
        let nodes: Vec<String> = self.endpoints.iter().map(ToString::to_string).collect();
        log::info!(target: log_target::CLIENT, "no response yet; trying {}", nodes.join(", "));
    }
}
