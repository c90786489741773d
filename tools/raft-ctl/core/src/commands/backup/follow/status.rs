//! The age of the archive. The archiver tells it to the nodes, which raise the alarm when it falls silent.

use std::time::Duration;

use raft_client::{Client, ClientError, Endpoint};
use raft_wire::{AdminRequest, ArchiveState, ArchiverStatus};

use crate::commands::cluster_status::ClusterStatus;
use crate::context::Context;

pub(super) fn send_status(
    client: &mut Client,
    status: ArchiverStatus,
) -> Result<Option<ArchiveState>, ClientError> {
    match query_archive_state(client, &AdminRequest::ArchiverReport(status)) {
        // A node of version 0.9 doesn't know that question.
        Err(ClientError::Refused(_)) => query_archive_state(
            client,
            &AdminRequest::Archive { report: status.to_legacy_report() },
        ),
        response => response,
    }
}

/// A member keeps its known address while it is down, since its own may not work from here.
pub(super) fn member_endpoints(nodes: &ClusterStatus, known: &[Endpoint]) -> Vec<Endpoint> {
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
pub fn archive_age(nodes: &ClusterStatus, context: &Context) -> Option<Duration> {
    let member = nodes.most_up_to_date()?.node;
    let node = nodes
        .nodes
        .iter()
        .find(|node| node.status().is_some_and(|status| status.node == member))?;
    // A node of an earlier version refuses the question.
    query_archive_state(&mut node.client(context), &AdminRequest::Archive { report: None })
        .ok()??
        .age
}

fn query_archive_state(
    client: &mut Client,
    request: &AdminRequest,
) -> Result<Option<ArchiveState>, ClientError> {
    let response = client.admin_request(request)?;
    Ok(ArchiveState::decode(&response).ok())
}
