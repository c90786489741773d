//! Finds the *local node*, the node on the gate's host, and checks its health.
//!
//! etcd clients treat the gates as the members of the cluster. An operator who waits for a member
//! to become healthy before restarting the next host really needs to wait for the node on that
//! host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use raft_client::{AsyncClient, ClientRequest, Endpoint, Options, resolve};
use raft_commands::etcd::error::{Code, EtcdError};
use raft_model::events::HealthCode;
use raft_model::{MemberInfo, NodeId};
use raft_state::kv::UserQuery;
use raft_wire::{Consistency, HealthReason, ReplyBody, StatusReply};
use tokio::task::spawn_blocking;

use super::{CallContext, GateMember, host};
use crate::etcd::upstream::Upstream;

/// A node whose name doesn't resolve within this time is assumed to be on another host.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// The node that was last found to be the only one on this host.
#[derive(Default)]
pub(super) struct LastLocalNode(Mutex<Option<NodeId>>);

/// A client that is pinned to the local node. All health checks share its connection.
#[derive(Default)]
pub(super) struct LocalNodeClient(Mutex<Option<AsyncClient>>);

impl LocalNodeClient {
    fn for_endpoint(&self, endpoint: Endpoint, upstream: &Upstream) -> AsyncClient {
        let endpoints = vec![endpoint];
        let mut client = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // The node's address may have changed since the last check.
        client.take_if(|client| client.options().endpoints != endpoints);
        let options = Options { endpoints, fixed: true, ..upstream.client.options().clone() };
        client
            .get_or_insert_with(|| AsyncClient::from_setup(options.with_auth(&upstream.auth)))
            .clone()
    }
}

impl CallContext {
    /// Succeeds if there is no local node, or if the local node is healthy.
    ///
    /// The result is never cached, since a result from before a restart would let the operator
    /// restart the next host too early.
    pub(super) async fn check_local_node(&self, leader: &StatusReply) -> Result<(), EtcdError> {
        let node = self.find_local_node(leader.configuration.members()).await;
        // If the node is the leader, it has just responded. Querying it again could even fail,
        // since the gate may only be able to reach it at a different address than its peers use.
        let Some(node) = node.filter(|node| node.id != leader.node.id) else { return Ok(()) };
        let Ok(endpoint) = Endpoint::parse(&node.address) else { return Ok(()) };
        let endpoint = Endpoint { node: Some(node.id), ..endpoint };
        let client =
            self.api.members.node_client.for_endpoint(endpoint, &self.api.upstreams.gate_user);
        check_node(&client, leader).await.map_err(|reason| {
            let MemberInfo { id, address, .. } = node;
            let message = format!("node {id} at {address}, which this gate represents, {reason}");
            EtcdError::new(Code::Unavailable, message)
        })
    }

    /// Returns the local node, if it is unambiguous: the node with the same host as the gate's
    /// configured URL, or else the only node whose address belongs to this host.
    async fn find_local_node<'a>(&self, nodes: &'a [MemberInfo]) -> Option<&'a MemberInfo> {
        let members = &self.api.members;
        let local_id = members.local_id(&self.gate_addrs);
        let configured = members.configured.iter().find(|gate| gate.id == local_id);
        if let Some(node) =
            configured.and_then(|gate| node_for_gate(gate, &members.configured, nodes))
        {
            return Some(node);
        }
        let are_local = join_all(nodes.iter().map(|node| is_local_address(&node.address))).await;
        let local_nodes = nodes.iter().zip(are_local).filter(|(_, is_local)| *is_local);
        let local_nodes: Vec<&MemberInfo> = local_nodes.map(|(node, _)| node).collect();
        let mut last_local =
            members.last_local_node.0.lock().unwrap_or_else(PoisonError::into_inner);
        let single_node = match local_nodes[..] {
            // The name of a node that is down may no longer resolve, as in Kubernetes.
            [] => return nodes.iter().find(|node| Some(node.id) == *last_local),
            [single_node] => Some(single_node),
            _ => None,
        };
        *last_local = single_node.map(|node| node.id);
        single_node
    }
}

/// Succeeds if a follower has caught up and can store entries, so that the cluster can tolerate the
/// loss of another node. The error completes a sentence whose subject is the node.
async fn check_node(client: &AsyncClient, leader: &StatusReply) -> Result<(), String> {
    let down_reason = |error| format!("is down or hasn't caught up: {error}");
    // A node serves a linearizable read only if it has a leader and has applied all committed
    // entries. The query itself is empty.
    let read =
        ClientRequest::known_users(&UserQuery { tokens: Vec::new() }, Consistency::Linearizable);
    client.execute(read).await.map_err(down_reason)?;
    // The read proves nothing about the disk: a node applies entries even if it can't store them.
    let ReplyBody::Status(status) =
        client.execute(ClientRequest::status()).await.map_err(down_reason)?
    else {
        return Err("hasn't reported its status".to_owned());
    };
    // If the leader's disk is full too, the NOSPACE alarm reports it.
    match (disk_problem(&status), disk_problem(leader)) {
        (Some(reason), None) => Err(format!("can't store entries: {}", reason.message)),
        _ => Ok(()),
    }
}

/// Returns the health reason that reports a full or stalled disk, if any.
fn disk_problem(status: &StatusReply) -> Option<&HealthReason> {
    status
        .reasons
        .iter()
        .find(|reason| reason.has_any_code(&[HealthCode::DiskFull, HealthCode::DiskStill]))
}

/// Returns the node on the same host as a configured gate. Several nodes on one host are paired, in
/// order, with an equal number of gates.
pub(super) fn node_for_gate<'a>(
    gate: &GateMember,
    configured: &[GateMember],
    nodes: &'a [MemberInfo],
) -> Option<&'a MemberInfo> {
    let is_on_gate_host = |address: &str| host(address) == host(&gate.authority);
    let gates: Vec<_> =
        configured.iter().filter(|other| is_on_gate_host(&other.authority)).collect();
    let nodes: Vec<_> = nodes.iter().filter(|node| is_on_gate_host(&node.address)).collect();
    match nodes[..] {
        [single_node] => Some(single_node),
        _ if nodes.len() != gates.len() => None,
        _ => gates.iter().position(|other| other.id == gate.id).map(|position| nodes[position]),
    }
}

/// Whether `host:port` is an address of this host.
async fn is_local_address(address: &str) -> bool {
    let Ok(Endpoint { address, .. }) = Endpoint::parse(address) else { return false };
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let Ok(Ok(resolved)) = spawn_blocking(move || resolve(&address, deadline)).await else {
        return false;
    };
    resolved
        .into_iter()
        .any(|target| target.ip().is_loopback() || source_ip(target) == Some(target.ip()))
}

/// Returns the source address that the kernel would use to reach `target`. Nothing is sent. Binding
/// to `target` would prove nothing, since hosts with floating addresses may bind to any address.
fn source_ip(target: SocketAddr) -> Option<IpAddr> {
    let unspecified: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((unspecified, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use raft_model::{MemberRole, NodeId};

    use super::*;

    /// The id of each gate's local node.
    fn paired_node_ids(gates: &[&str], nodes: &[&str]) -> Vec<Option<u16>> {
        let gates: Vec<_> = gates.iter().map(|url| GateMember::new(url)).collect();
        let member = |(node_id, address): (u16, &&str)| MemberInfo {
            id: NodeId::new(node_id).unwrap(),
            incarnation: None,
            standing: MemberRole::Voter,
            address: (*address).to_owned(),
        };
        let nodes: Vec<_> = (1..).zip(nodes).map(member).collect();
        let node_id = |gate| node_for_gate(gate, &gates, &nodes).map(|node| node.id.number());
        gates.iter().map(node_id).collect()
    }

    #[test]
    fn gate_is_paired_with_node_on_its_host_if_unambiguous() {
        let separate_hosts = ["a:1", "b:1", "c:1"];
        assert_eq!(
            paired_node_ids(&["c:7", "a:7", "a:8", "d:7"], &separate_hosts),
            [Some(3), Some(1), Some(1), None]
        );
        let same_host = ["a:1", "a:2", "a:3"];
        assert_eq!(
            paired_node_ids(&["a:7", "a:8", "a:9"], &same_host),
            [Some(1), Some(2), Some(3)]
        );
        assert_eq!(paired_node_ids(&["a:7", "a:8"], &same_host), [None, None]);
    }
}
