//! etcd's membership and status calls, and the health checks.
//!
//! etcd clients connect to the members that `MemberList` returns, so the members are the gates, not
//! the Raft nodes. The operator may list all gates in `EtcdUrls`. Otherwise a gate lists only
//! itself, at the address that the client used. A gate represents its *local node*, the node on its
//! host: the gate is reported as the leader when that node leads, and is unhealthy when that node
//! is.
//!
//! | Check | Used by | Queries the cluster |
//! |---|---|---|
//! | `check_ready` | `/readyz`, `grpc.health.v1` | no: uses the last probe of the leader |
//! | `check_health` | `/health` | through `check_member` |
//! | `check_endpoint` | `etcdctl endpoint health` | through `check_member` |
//! | `check_member` | `/health?exclude=NOSPACE` | the leader and the local node |

mod local_node;

use std::sync::Arc;

use raft_client::{AsyncClient, ClientRequest};
use raft_commands::etcd::error::{Code, EtcdError, NO_LEADER};
use raft_model::events::HealthCode;
use raft_model::{MemberInfo, NodeId};
use raft_state::kv::UserQuery;
use raft_wire::{Consistency, ReplyBody, StatusReply};

use self::local_node::{LocalNodeClient, node_for_gate};
use super::api::{CallContext, ETCD_VERSION, Protocol};
use super::errors::{invalid_response_error, to_etcd_error};
use super::header::NO_TERM;
use super::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Empty, HeaderOnlyResponse,
    Member, MemberListResponse, StatusResponse,
};
use crate::cluster::HealthError;

/// The health reason codes that mean that the cluster rejects further data.
const NO_SPACE_REASONS: [HealthCode; 3] =
    [HealthCode::DiskFull, HealthCode::MemoryFull, HealthCode::VolumeFull];

/// The gates that are presented as etcd members, identified by their URLs.
pub(super) struct MemberDirectory {
    /// This gate, at the address where it listens.
    local: GateMember,
    /// All gates, from `EtcdUrls`. Empty if that isn't set.
    configured: Vec<GateMember>,
    /// The connection over which health checks query the local node.
    node_client: LocalNodeClient,
    /// The node that was last found on this host, in case its name stops resolving.
    last_local_node: local_node::LastLocalNode,
}

/// The addresses at which a client has reached this gate.
#[derive(Clone)]
pub(super) struct GateAddresses {
    /// An address that certainly belongs to this gate.
    primary: Arc<str>,
    /// A second address that the client may need, because of a certificate name or a forwarded
    /// port.
    alternate: Option<Arc<str>>,
}

impl GateAddresses {
    /// `local` is the socket address, and `authority` is the request's `Host` or `:authority`
    /// header.
    ///
    /// Over JSON, `authority` refers to this gate. Over gRPC it may refer to another gate: the Go
    /// client 3.4 sends the address of its first endpoint to all endpoints.
    pub(super) fn new(
        protocol: Protocol,
        local: &Arc<str>,
        authority: Option<&str>,
    ) -> GateAddresses {
        let distinct_authority =
            authority.filter(|authority| **authority != **local).map(Arc::from);
        match (protocol, distinct_authority) {
            (Protocol::Json, Some(primary)) => GateAddresses { primary, alternate: None },
            (_, alternate) => GateAddresses { primary: Arc::clone(local), alternate },
        }
    }
}

/// A gate in its role as an etcd member.
struct GateMember {
    scheme: String,
    /// `host:port`.
    authority: String,
    /// etcd's member id, from [`member_id_from_url`].
    id: u64,
}

impl GateMember {
    fn new(url: &str) -> GateMember {
        let (scheme, authority) = url.split_once("://").unwrap_or(("http", url));
        GateMember {
            scheme: scheme.into(),
            authority: authority.into(),
            id: member_id_from_url(scheme, authority),
        }
    }

    fn to_member(&self) -> Member {
        let urls = vec![format!("{}://{}", self.scheme, self.authority)];
        // The Go client skips members without a name, and some clients rely on `peer_urls`.
        let name = self.authority.clone();
        Member { id: self.id, name, peer_urls: urls.clone(), client_urls: urls }
    }
}

impl MemberDirectory {
    pub(super) fn new(local_url: String, urls: &[String]) -> MemberDirectory {
        let configured = urls.iter().map(|url| GateMember::new(url)).collect();
        MemberDirectory {
            local: GateMember::new(&local_url),
            configured,
            node_client: LocalNodeClient::default(),
            last_local_node: local_node::LastLocalNode::default(),
        }
    }

    /// The members for `MemberList`: the configured gates, or else this gate at the addresses that
    /// the client used.
    fn list(&self, gate_addrs: &GateAddresses) -> Vec<Member> {
        if !self.configured.is_empty() {
            return self.configured.iter().map(GateMember::to_member).collect();
        }
        let url = |address: &str| format!("{}://{address}", self.local.scheme);
        let mut member = GateMember::new(&url(&gate_addrs.primary)).to_member();
        member.client_urls.extend(gate_addrs.alternate.as_deref().map(url));
        vec![member]
    }

    /// The id of this gate, for a client that has reached it at these addresses.
    pub(super) fn local_id(&self, GateAddresses { primary, alternate }: &GateAddresses) -> u64 {
        let local = &self.local;
        // The most reliable address comes first.
        let mut addresses = [&**primary, &local.authority].into_iter().chain(alternate.as_deref());
        let find_configured =
            |address: &str| self.configured.iter().find(|gate| gate.authority == address);
        match addresses.find_map(find_configured) {
            Some(gate) => gate.id,
            // This gate isn't configured, so its id is derived from the address that the client
            // used. The first case only avoids computing a hash for each response.
            None if **primary == local.authority => local.id,
            None => member_id_from_url(&local.scheme, primary),
        }
    }

    /// The id of the gate that represents the leader. Falls back to the first gate on the leader's
    /// host, and then to the first configured gate, so all gates with the same list report the same
    /// leader.
    fn leader_id(&self, gate_addrs: &GateAddresses, leader: NodeId, nodes: &[MemberInfo]) -> u64 {
        let represents_leader = |gate: &&GateMember| {
            node_for_gate(gate, &self.configured, nodes).is_some_and(|node| node.id == leader)
        };
        let leader_host =
            nodes.iter().find(|node| node.id == leader).map(|node| host(&node.address));
        let is_on_leader_host = |gate: &&GateMember| Some(host(&gate.authority)) == leader_host;
        let gate = (self.configured.iter().find(represents_leader))
            .or_else(|| self.configured.iter().find(is_on_leader_host))
            .or(self.configured.first());
        gate.map_or_else(|| self.local_id(gate_addrs), |gate| gate.id)
    }
}

/// The id of a gate is a hash of its URL, so all gates agree on it.
fn member_id_from_url(scheme: &str, authority: &str) -> u64 {
    let mut hasher = sha1_smol::Sha1::new();
    for part in [scheme, "://", authority] {
        hasher.update(part.as_bytes());
    }
    let digest = hasher.digest().bytes();
    let first_bytes = *digest.first_chunk().expect("a digest has 20 bytes");
    // With 63 bits, the id is also positive as a signed integer.
    u64::from_be_bytes(first_bytes) >> 1
}

fn host(authority: &str) -> &str {
    authority.rsplit_once(':').map_or(authority, |(host, _)| host)
}

impl CallContext {
    /// Lists the gates, even while the cluster has no leader: clients fail over to another gate
    /// when this one doesn't respond. Patroni makes this call before it logs in.
    pub(super) async fn member_list(&self, _: Empty) -> Result<MemberListResponse, EtcdError> {
        let term = self.confirmed_term().await;
        if self.requires_leader && term.is_none() {
            return Err(NO_LEADER);
        }
        // As in etcd, this header has no revision.
        let header = self.header(0, term.unwrap_or(NO_TERM));
        Ok(MemberListResponse { header, members: self.api.members.list(&self.gate_addrs) })
    }

    pub(super) async fn status(&self, _: Empty) -> Result<StatusResponse, EtcdError> {
        let header = self.current_header().await?;
        let upstream = self.upstream().await?;
        let status = self.node_status(&upstream.client).await?;
        let nodes = status.configuration.members();
        let leader =
            status.leader.map(|id| self.api.members.leader_id(&self.gate_addrs, id, nodes));
        let db_size = i64::try_from(status.state_bytes).unwrap_or(i64::MAX);
        Ok(StatusResponse {
            raft_term: header.as_ref().map_or(0, |header| header.raft_term),
            header,
            version: ETCD_VERSION.to_owned(),
            db_size,
            db_size_in_use: db_size,
            leader: leader.unwrap_or_default(),
            raft_index: status.commit.0,
            raft_applied_index: status.applied.0,
        })
    }

    pub(super) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, EtcdError> {
        if request.action != AlarmAction::Get as i32 {
            let message = "an alarm can't be set or disarmed: it ends by itself when the nodes \
                           have disk and memory again, and `raft-ctl health` says what they lack";
            return Err(EtcdError::new(Code::Unimplemented, message));
        }
        let header = self.current_header().await?;
        let is_full = is_out_of_space(&self.leader_status().await?);
        let member_id = self.api.members.local_id(&self.gate_addrs);
        let alarm = is_full.then_some(AlarmMember { member_id, alarm: AlarmType::Nospace as i32 });
        Ok(AlarmResponse { header, alarms: alarm.into_iter().collect() })
    }

    /// Does nothing, since there is nothing to defragment. The call succeeds because maintenance
    /// jobs stop at an error.
    pub(super) async fn defragment(&self, _: Empty) -> Result<HeaderOnlyResponse, EtcdError> {
        Ok(HeaderOnlyResponse { header: self.current_header().await? })
    }

    /// Succeeds if, according to the background probe, the gate should receive traffic. Ignores the
    /// local node.
    pub(super) fn check_ready(&self) -> Result<(), EtcdError> {
        let health = &self.api.cluster.health;
        health.check_ready().map_err(unavailable)?;
        if !health.has_reached_leader() {
            return Err(unavailable("the gate hasn't reached the leader yet"));
        }
        Ok(())
    }

    /// Succeeds if [`CallContext::check_member`] does, and the leader lacks neither disk space nor memory.
    pub(super) async fn check_health(&self) -> Result<(), EtcdError> {
        let leader = self.check_member().await?;
        if is_out_of_space(&leader) { Err(unavailable("ALARM NOSPACE")) } else { Ok(()) }
    }

    /// Succeeds if [`CallContext::check_member`] does and clients can currently write. Ignores
    /// alarms, because `etcdctl endpoint health` fetches them in a separate call.
    pub(super) async fn check_endpoint(&self) -> Result<(), EtcdError> {
        self.api.cluster.health.check_writable().map_err(unavailable)?;
        self.check_member().await.map(drop)
    }

    /// Succeeds if nothing except a full disk prevents writes through this gate, and the local node
    /// is healthy. Returns the leader's status.
    pub(super) async fn check_member(&self) -> Result<StatusReply, EtcdError> {
        match self.api.cluster.health.check_writable() {
            Ok(()) | Err(HealthError::DiskFull) => {}
            Err(error) => return Err(unavailable(error)),
        }
        let leader = self.leader_status().await?;
        self.check_local_node(&leader).await?;
        Ok(leader)
    }

    async fn leader_status(&self) -> Result<StatusReply, EtcdError> {
        let upstream = &self.api.upstreams.gate_user;
        // Any node would report its own status. But only the leader serves a lease read, and the
        // client then stays connected to the leader. The result of the read doesn't matter.
        let read =
            ClientRequest::known_users(&UserQuery { tokens: Vec::new() }, Consistency::Lease);
        upstream.client.execute(read).await.map_err(to_etcd_error)?;
        self.node_status(&upstream.client).await
    }

    /// The status of the node that `client` is connected to. Also records the cluster's id, if it
    /// is still unknown.
    pub(super) async fn node_status(&self, client: &AsyncClient) -> Result<StatusReply, EtcdError> {
        let reply = client.execute(ClientRequest::status()).await;
        let ReplyBody::Status(status) = reply.map_err(|error| self.map_error(error))? else {
            return Err(invalid_response_error());
        };
        self.api.cluster.set_id_if_unknown(&status);
        Ok(*status)
    }
}

fn is_out_of_space(status: &StatusReply) -> bool {
    status.reasons.iter().any(|reason| reason.has_any_code(&NO_SPACE_REASONS))
}

fn unavailable(reason: impl ToString) -> EtcdError {
    EtcdError::new(Code::Unavailable, reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_authority_of_another_gate_does_not_change_member_id() {
        let urls = ["http://10.0.0.2:1", "http://10.0.0.1:1"].map(String::from);
        let gate_addrs =
            |protocol| GateAddresses::new(protocol, &"10.0.0.2:1".into(), Some("10.0.0.1:1"));
        let (grpc, json) = (gate_addrs(Protocol::Grpc), gate_addrs(Protocol::Json));
        let standalone = MemberDirectory::new("http://0.0.0.0:1".into(), &[]);
        assert_eq!(standalone.list(&grpc)[0].client_urls, urls);
        assert_eq!(standalone.list(&grpc)[0].id, standalone.local_id(&grpc));
        assert_eq!(standalone.list(&json)[0].client_urls, urls[1..]);

        let configured = MemberDirectory::new("http://0.0.0.0:1".into(), &urls);
        let ids = Vec::from_iter(configured.list(&grpc).iter().map(|member| member.id));
        assert_eq!(ids, [configured.local_id(&grpc), configured.local_id(&json)]);
        let forwarded =
            GateAddresses::new(Protocol::Grpc, &"172.17.0.2:1".into(), Some("10.0.0.1:1"));
        assert_eq!(configured.local_id(&forwarded), ids[1]);
    }
}
