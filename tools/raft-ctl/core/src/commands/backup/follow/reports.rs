//! The age of the archive. The archiver tells it to the nodes, which raise the alarm when it falls silent.

use std::time::Duration;

use raft_client::{Client, Endpoint, Failure};
use raft_wire::{ArchiveState, ArchiverStatus, NodeQuestion};

use crate::commands::nodes::Nodes;
use crate::context::Context;

pub(super) fn send(
    client: &mut Client,
    status: ArchiverStatus,
) -> Result<Option<ArchiveState>, Failure> {
    match ask(client, &NodeQuestion::Archiver(status)) {
        // A node of version 0.9 doesn't know that question.
        Err(Failure::Refused(_)) => {
            ask(client, &NodeQuestion::Archive { report: status.as_report() })
        }
        answer => answer,
    }
}

/// A member keeps its known address while it is down, since its own may not work from here.
pub(super) fn endpoints_of_members(nodes: &Nodes, known: &[Endpoint]) -> Vec<Endpoint> {
    let mut endpoints = known.to_vec();
    for node in &nodes.nodes {
        let is_new = known.iter().all(|endpoint| endpoint.node != node.id());
        if (is_new || node.status().is_some()) && !known.contains(&node.endpoint) {
            endpoints.push(node.endpoint.clone());
        }
    }
    endpoints.retain(|endpoint| nodes.may_be_member(endpoint.node));
    endpoints
}

/// How long ago the archive had all entries, as the leader knows it, or else another node. `None` without
/// a continuous backup.
pub fn archive_age(nodes: &Nodes, context: &Context) -> Option<Duration> {
    let best = nodes.best()?.node;
    let node =
        nodes.nodes.iter().find(|node| node.status().is_some_and(|status| status.node == best))?;
    // A node of an earlier version refuses the question.
    ask(&mut node.client(context), &NodeQuestion::Archive { report: None }).ok()??.age
}

fn ask(client: &mut Client, question: &NodeQuestion) -> Result<Option<ArchiveState>, Failure> {
    let answer = client.ask_node(question)?;
    Ok(ArchiveState::decode(&answer).ok())
}
