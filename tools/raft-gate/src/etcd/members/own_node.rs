//! Finds the node that a gate *stands for*, the one on its host, and checks its health.
//!
//! etcd's clients take the gates for the members of the cluster. An operator who waits for one of them to be
//! healthy before restarting the next host must really be waiting for the node on that host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use raft_client::{Ask, AsyncClient, Endpoint, Options};
use raft_commands::etcd::problem::{Code, Problem};
use raft_model::{MemberInfo, NodeId};
use raft_state::kv::UserQuery;
use raft_wire::{Consistency, HealthReason, ReplyBody, StatusReply};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::{Call, Gate, host};
use crate::etcd::upstream::Upstream;

/// A node whose name isn't resolved in this time counts as one on another machine.
const LOOKUP_TIME: Duration = Duration::from_millis(500);

/// The node that was last found to be the only one on this machine.
#[derive(Default)]
pub(super) struct LastLocal(Mutex<Option<NodeId>>);

/// A client that talks only to the node that the gate stands for. All checks share its connection.
#[derive(Default)]
pub(super) struct NodeClient(Mutex<Option<AsyncClient>>);

impl NodeClient {
    fn for_endpoint(&self, endpoint: Endpoint, own: &Upstream) -> AsyncClient {
        let endpoints = vec![endpoint];
        let mut client = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // The node's address may have changed since the last check.
        client.take_if(|client| client.options().endpoints != endpoints);
        let options = Options { endpoints, fixed: true, ..own.client.options().clone() };
        client.get_or_insert_with(|| AsyncClient::with(options.with(&own.access))).clone()
    }
}

impl Call {
    /// Succeeds if the gate stands for no node, or if its node works.
    ///
    /// It asks anew each time, since an answer from before a restart would release the next host too early.
    pub(super) async fn check_own_node(&self, leader: &StatusReply) -> Result<(), Problem> {
        let node = self.own_node(leader.configuration.members()).await;
        // If the node is the leader, it has just answered. Asking it again could even fail, since the gate
        // may reach it only at another address than its peers use.
        let Some(node) = node.filter(|node| node.id != leader.node.id) else { return Ok(()) };
        let Ok(endpoint) = Endpoint::parse(&node.address) else { return Ok(()) };
        let endpoint = Endpoint { node: Some(node.id), ..endpoint };
        let client = self.api.members.node_client.for_endpoint(endpoint, &self.api.upstreams.own);
        check_node(&client, leader).await.map_err(|trouble| {
            let MemberInfo { id, address, .. } = node;
            let text = format!("node {id} at {address}, which this gate stands for, {trouble}");
            Problem::new(Code::Unavailable, text)
        })
    }

    /// The node that this gate stands for, if that is unambiguous: the one with the host of the gate's listed
    /// URL, or else the only one whose address belongs to this machine.
    async fn own_node<'a>(&self, nodes: &'a [MemberInfo]) -> Option<&'a MemberInfo> {
        let members = &self.api.members;
        let own_id = members.own_id(&self.reached);
        let listed = members.listed.iter().find(|gate| gate.id == own_id);
        if let Some(node) = listed.and_then(|gate| node_of(gate, &members.listed, nodes)) {
            return Some(node);
        }
        let are_local = join_all(nodes.iter().map(|node| is_local(&node.address))).await;
        let local = nodes.iter().zip(are_local).filter(|(_, is_local)| *is_local);
        let local: Vec<&MemberInfo> = local.map(|(node, _)| node).collect();
        let mut last_local = members.last_local.0.lock().unwrap_or_else(PoisonError::into_inner);
        let only = match local[..] {
            // The name of a node that is down may no longer resolve, as in Kubernetes.
            [] => return nodes.iter().find(|node| Some(node.id) == *last_local),
            [only] => Some(only),
            _ => None,
        };
        *last_local = only.map(|node| node.id);
        only
    }
}

/// Succeeds if a follower has caught up and stores entries, so that the cluster can do without another
/// node. The error is a predicate for a sentence about the node.
async fn check_node(client: &AsyncClient, leader: &StatusReply) -> Result<(), String> {
    let is_down = |failure| format!("is down or hasn't caught up: {failure}");
    // A node answers this only when it has a leader and has applied all that is committed.
    let read = Ask::known_users(&UserQuery { tokens: Vec::new() }, Consistency::Linearizable);
    client.ask(read).await.map_err(is_down)?;
    // That says nothing about its disk: a node applies entries even if it can't store them.
    let ReplyBody::Status(status) = client.ask(Ask::status()).await.map_err(is_down)? else {
        return Err("hasn't told its status".to_owned());
    };
    // If the leader's disk is full, too, the alarm NOSPACE tells that.
    match (disk_trouble(&status), disk_trouble(leader)) {
        (Some(trouble), None) => Err(format!("can't store entries: {}", trouble.message)),
        _ => Ok(()),
    }
}

/// The health problem that says that a node's disk is full or stuck, if it has one.
fn disk_trouble(status: &StatusReply) -> Option<&HealthReason> {
    status.reasons.iter().find(|reason| matches!(&*reason.code, "disk_full" | "disk_still"))
}

/// The node that has the same host as a listed gate. Several nodes on one host pair up in order with as
/// many gates.
pub(super) fn node_of<'a>(
    gate: &Gate,
    listed: &[Gate],
    nodes: &'a [MemberInfo],
) -> Option<&'a MemberInfo> {
    let is_on_gate_host = |address: &str| host(address) == host(&gate.authority);
    let gates: Vec<_> = listed.iter().filter(|other| is_on_gate_host(&other.authority)).collect();
    let nodes: Vec<_> = nodes.iter().filter(|node| is_on_gate_host(&node.address)).collect();
    match nodes[..] {
        [only] => Some(only),
        _ if nodes.len() != gates.len() => None,
        _ => gates.iter().position(|other| other.id == gate.id).map(|position| nodes[position]),
    }
}

/// Whether `host:port` is on this machine.
async fn is_local(address: &str) -> bool {
    let Ok(Ok(mut resolved)) = timeout(LOOKUP_TIME, lookup_host(address)).await else {
        return false;
    };
    resolved.any(|target| target.ip().is_loopback() || source_for(target) == Some(target.ip()))
}

/// The address from which the system would send to `target`. Nothing is sent. Binding to `target` would
/// prove nothing, since hosts with floating addresses may bind to any.
fn source_for(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use raft_model::{MemberRole, NodeId};

    use super::*;

    /// The number of the node that each gate stands for.
    fn pairs(gates: &[&str], nodes: &[&str]) -> Vec<Option<u16>> {
        let gates: Vec<_> = gates.iter().map(|url| Gate::new(url)).collect();
        let member = |(number, address): (u16, &&str)| MemberInfo {
            id: NodeId::new(number).unwrap(),
            incarnation: None,
            standing: MemberRole::Voter,
            address: (*address).to_owned(),
        };
        let nodes: Vec<_> = (1..).zip(nodes).map(member).collect();
        let number = |gate| node_of(gate, &gates, &nodes).map(|node| node.id.number());
        gates.iter().map(number).collect()
    }

    #[test]
    fn a_gate_stands_for_the_node_on_its_host_if_that_is_unambiguous() {
        let apart = ["a:1", "b:1", "c:1"];
        assert_eq!(pairs(&["c:7", "a:7", "a:8", "d:7"], &apart), [Some(3), Some(1), Some(1), None]);
        let together = ["a:1", "a:2", "a:3"];
        assert_eq!(pairs(&["a:7", "a:8", "a:9"], &together), [Some(1), Some(2), Some(3)]);
        assert_eq!(pairs(&["a:7", "a:8"], &together), [None, None]);
    }
}
