//! The age of the archive. The archiver tells it to the nodes, which raise the alarm when it falls silent.

use std::time::Duration;

use raft_node::client::{Client, Endpoint, Failure};
use raft_node::wire::{ArchiveReport, ArchiveState, NodeQuestion};

use super::Archiver;
use crate::commands::nodes::Nodes;
use crate::context::Context;

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Reports {
    has_warned: bool,
}

impl Reports {
    /// Returns the pause until the next call. A node that misses a report gets the next one.
    pub(super) fn send(&mut self, archiver: &Archiver) -> Duration {
        let context = archiver.context();
        let nodes = Nodes::ask(&context);
        // In time, all nodes that raft.ini named at the start may be replaced.
        if nodes.has_quorum() {
            archiver.set_endpoints(endpoints_of_members(&nodes, &context.endpoints));
        }
        let tail = *archiver.tail();
        let progress = tail.end.zip(tail.complete_at).filter(|_| tail.is_restorable());
        let Some((end, (complete_at, _))) = progress else { return INTERVAL };
        let report = || ArchiveReport { age: complete_at.elapsed(), last: end.last.index };
        let answers = nodes.ask_further(&context, |client| ask(client, Some(report())));
        let is_unexpected =
            |answer| matches!(answer, Ok(Some(ArchiveState { is_configured: false, .. })));
        if !self.has_warned && answers.into_iter().flatten().any(is_unexpected) {
            self.has_warned = true;
            log::warn!(
                "set MaxArchiveAge in [Cluster] of the nodes' raft.ini: without it, a node that \
                 restarts while this backup is down doesn't miss it"
            );
        }
        INTERVAL
    }
}

/// A member keeps its known address while it is down, since its own may not work from here.
fn endpoints_of_members(nodes: &Nodes, known: &[Endpoint]) -> Vec<Endpoint> {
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
pub(in crate::commands) fn archive_age(nodes: &Nodes, context: &Context) -> Option<Duration> {
    let best = nodes.best()?.node;
    let node =
        nodes.nodes.iter().find(|node| node.status().is_some_and(|status| status.node == best))?;
    // A node of an earlier version refuses the question.
    ask(&mut node.client(context), None).ok()??.age
}

fn ask(
    client: &mut Client,
    report: Option<ArchiveReport>,
) -> Result<Option<ArchiveState>, Failure> {
    let answer = client.ask_node(&NodeQuestion::Archive { report })?;
    Ok(ArchiveState::decode(&answer).ok())
}
