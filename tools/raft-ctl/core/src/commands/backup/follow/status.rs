//! Reports and queries the age of the archive. The archiver sends its status to the nodes, which
//! raise an alert when the reports stop.

use std::time::Duration;

use raft_client::{Client, ClientError, Endpoint};
use raft_wire::{AdminRequest, ArchiveState, ArchiverStatus};

use super::leader::wrong_cluster_error;
use crate::commands::cluster_status::ClusterStatus;
use crate::context::Context;

pub(super) fn send_status(
    client: &mut Client,
    status: ArchiverStatus,
) -> Result<Option<ArchiveState>, ClientError> {
    query_archive_state(client, &AdminRequest::ArchiverReport(status))
}

/// Returns the endpoints of the current members. A member that is down keeps its known address,
/// since its advertised address may not be reachable from here. An address that leads to another
/// cluster is left out, so that a later outage doesn't look like a restore.
pub(super) fn member_endpoints(
    cluster: &ClusterStatus,
    known_endpoints: &[Endpoint],
) -> Vec<Endpoint> {
    let mut endpoints = known_endpoints.to_vec();
    for node in &cluster.nodes {
        if wrong_cluster_error(node).is_some() {
            for endpoint in endpoints.extract_if(.., |endpoint| *endpoint == node.endpoint) {
                log::warn!("{endpoint} belongs to another cluster; continuing without it");
            }
            continue;
        }
        let is_new = known_endpoints.iter().all(|endpoint| endpoint.node != node.id());
        if (is_new || node.status().is_some()) && !known_endpoints.contains(&node.endpoint) {
            endpoints.push(node.endpoint.clone());
        }
    }
    endpoints.retain(|endpoint| cluster.may_be_member(endpoint.node));
    endpoints
}

/// Returns how long ago the archive was last up to date, according to the leader or else another
/// node. Returns `None` if there is no continuous backup.
pub fn archive_age(cluster: &ClusterStatus, context: &Context) -> Option<Duration> {
    let member = cluster.most_up_to_date()?.node;
    let node = cluster
        .nodes
        .iter()
        .find(|node| node.status().is_some_and(|status| status.node == member))?;
    query_archive_state(&mut node.client(context), &AdminRequest::Archive).ok()??.age
}

fn query_archive_state(
    client: &mut Client,
    request: &AdminRequest,
) -> Result<Option<ArchiveState>, ClientError> {
    let response = client.admin_request(request)?;
    Ok(ArchiveState::decode(&response).ok())
}
