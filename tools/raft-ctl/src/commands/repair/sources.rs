//! The other nodes, which can supply lost entries.

use raft_node::client::{Client, Options};
use raft_node::model::{ClusterId, Epoch, NodeId};
use raft_node::repair::RepairSource;

use crate::commands::nodes::Nodes;
use crate::context::Context;

/// The nodes of the cluster that are up, and why the others can't help.
pub(super) fn sources(
    context: &Context,
    me: NodeId,
    cluster: (ClusterId, Epoch),
) -> (Vec<RepairSource>, Vec<String>) {
    let (mut others, mut said) = (Vec::new(), Vec::new());
    let nodes = Nodes::ask(context).nodes;
    // The damaged node is stopped.
    for node in nodes.iter().filter(|node| node.id() != Some(me)) {
        let name = node.name();
        match node.status() {
            None => said.push(format!("{name}: {}", node.reason().unwrap_or_default())),
            Some(status) if (status.cluster, status.epoch) != (Some(cluster.0), cluster.1) => {
                said.push(format!("{name}: belongs to another cluster or epoch"));
            }
            Some(_) => {
                let endpoints = vec![node.endpoint.clone()];
                let options = Options { endpoints, fixed: true, ..context.options() };
                others.push(RepairSource::new(name, Client::with(options.with(&context.access))));
            }
        }
    }
    (others, said)
}
