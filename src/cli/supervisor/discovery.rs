//! Finds the nodes that `--all` starts.

use log::Level;
use raft_model::events::{SupervisorLogEvent, log_event};
use raft_ops::config::{Config, NodeConfig, StorageClass};
use raft_ops::daemon::LineQueue;

use crate::{exit, local_host};

/// The configured nodes that are on this host.
pub(super) struct LocalNodes {
    pub(super) nodes: Vec<NodeConfig>,
    /// The nodes whose listen address is in use, each with the error message.
    port_conflicts: Vec<(NodeConfig, String)>,
}

/// Finds the nodes on this host, and logs each node that is skipped.
pub(super) fn find_local_nodes(config: &Config) -> LocalNodes {
    let mut nodes = Vec::new();
    for node in &config.nodes {
        let NodeConfig { id, label, host, .. } = node;
        match local_host::is_local(node) {
            Ok(true) => nodes.push(node.clone()),
            Ok(false) => {
                let reason = "its host is another machine";
                log_event!(SupervisorLogEvent::NotStarted, level: Level::Info; node:% = id, label,
                    host, reason);
            }
            Err(error) => {
                let reason = "its host can't be looked up";
                log_event!(SupervisorLogEvent::NotStarted, level: Level::Warn; node:% = id, label,
                    host, reason, error:%);
            }
        }
    }
    let conflicts =
        nodes.iter().filter_map(|node| Some((node.clone(), local_host::find_port_conflict(node)?)));
    LocalNodes { port_conflicts: conflicts.collect(), nodes }
}

impl LocalNodes {
    /// Checks that the nodes can be started. If not, logs the reason and returns the exit code.
    pub(super) fn check_can_start(&self, config: &Config, output: &LineQueue) -> Result<(), u8> {
        if self.nodes.is_empty() {
            let reason = "no configured node is on this host";
            log_event!(SupervisorLogEvent::NotStarted; reason, hint = "start a node with -n");
            return Err(exit::CONFIGURATION);
        }
        let all_ports_in_use = self.port_conflicts.len() == self.nodes.len();
        // An existing cluster can run without some of its nodes, but a new one needs all of them.
        if all_ports_in_use || !self.port_conflicts.is_empty() && self.is_new_cluster(config) {
            for (NodeConfig { id, label, .. }, reason) in &self.port_conflicts {
                log_event!(SupervisorLogEvent::NotStarted; node:% = id, label, reason);
            }
            let hint = if all_ports_in_use {
                "nothing was started or changed: the nodes run already, or another program uses \
                 their ports"
            } else {
                "nothing was started or changed, since a new cluster needs all of its nodes: stop \
                 the process that uses these ports (another raft --all?), or change the ports in \
                 raft.ini"
            };
            output.print_with_level(Level::Error, &format!("error: {hint}\n"));
            return Err(exit::UNAVAILABLE);
        }
        Ok(())
    }

    /// Whether none of the nodes has a directory yet, so that a start would create all of them.
    fn is_new_cluster(&self, config: &Config) -> bool {
        let has_directory = |node| config.data_directory(node).exists();
        config.cluster.storage_class == StorageClass::File && !self.nodes.iter().any(has_directory)
    }
}
