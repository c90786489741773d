//! etcd's calls about members and their state, and the health checks.
//!
//! etcd's clients connect to the members that `MemberList` names, so the gate presents the *gates* as the
//! members, not the Raft nodes. The operator may list all gates in `EtcdUrls`. Otherwise a gate names only
//! itself, at the address that the client has used. A gate *stands for* the node on its host: it is named as
//! the leader when that node leads, and is unhealthy when that node is.
//!
//! | Check | Used by | Asks the cluster |
//! |---|---|---|
//! | `check_ready` | `/readyz`, `grpc.health.v1` | no: it uses the gate's last probe of the leader |
//! | `check_health` | `/health` | through `check_member` |
//! | `check_endpoint` | `etcdctl endpoint health` | through `check_member` |
//! | `check_member` | `/health?exclude=NOSPACE` | the leader, and the node that this gate stands for |

mod own_node;

use std::sync::Arc;

use raft_client::Ask;
use raft_commands::etcd::problem::{Code, NO_LEADER, Problem};
use raft_model::{MemberInfo, NodeId};
use raft_state::kv::UserQuery;
use raft_wire::{Consistency, ReplyBody, StatusReply};

use self::own_node::{NodeClient, node_of};
use super::api::{Call, Protocol, VERSION};
use super::failure::{problem_of, unreadable};
use super::header::NO_TERM;
use super::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Empty, Headed, Member,
    MemberListResponse, StatusResponse,
};
use super::upstream::Upstream;
use crate::cluster::Obstacle;

/// The health problems of a node with which the cluster refuses more data.
const NO_SPACE_REASONS: [&str; 3] = ["disk_full", "memory_full", "volume_full"];

/// Knows the gates by their URLs.
pub(super) struct Members {
    /// This gate, at the address where it listens.
    own: Gate,
    /// All gates; empty if they aren't configured.
    listed: Vec<Gate>,
    /// The connection on which health checks ask the node that this gate stands for.
    node_client: NodeClient,
    /// The node that was last found on this machine, in case its name stops resolving.
    last_local: own_node::LastLocal,
}

/// The addresses at which a client has reached this gate.
#[derive(Clone)]
pub(super) struct Reached {
    /// An address that certainly belongs to this gate.
    certain: Arc<str>,
    /// Another one that the client may need, for a name in a certificate or for a forwarded port.
    possible: Option<Arc<str>>,
}

impl Reached {
    /// `local` is the address of the socket, and `named` the one in the request's `Host` or `:authority`.
    ///
    /// Over JSON, `named` is this gate's. Over gRPC it may be another gate's: the Go client 3.4 sends the
    /// address of its first endpoint to all endpoints.
    pub(super) fn new(protocol: Protocol, local: &Arc<str>, named: Option<&str>) -> Reached {
        let other = named.filter(|named| **named != **local).map(Arc::from);
        match (protocol, other) {
            (Protocol::Json, Some(certain)) => Reached { certain, possible: None },
            (_, possible) => Reached { certain: Arc::clone(local), possible },
        }
    }
}

/// A gate, as a member of etcd.
struct Gate {
    scheme: String,
    /// `host:port`.
    authority: String,
    /// etcd's member id, from [`id_of`].
    id: u64,
}

impl Gate {
    fn new(url: &str) -> Gate {
        let (scheme, authority) = url.split_once("://").unwrap_or(("http", url));
        Gate { scheme: scheme.into(), authority: authority.into(), id: id_of(scheme, authority) }
    }

    fn member(&self) -> Member {
        let urls = vec![format!("{}://{}", self.scheme, self.authority)];
        // The Go client skips members without a name, and some clients rely on `peer_urls`.
        let name = self.authority.clone();
        Member { id: self.id, name, peer_urls: urls.clone(), client_urls: urls }
    }
}

impl Members {
    pub(super) fn new(own_url: String, urls: &[String]) -> Members {
        let listed = urls.iter().map(|url| Gate::new(url)).collect();
        Members {
            own: Gate::new(&own_url),
            listed,
            node_client: NodeClient::default(),
            last_local: own_node::LastLocal::default(),
        }
    }

    /// The members for `MemberList`: the listed gates, or else this gate as the client has reached it.
    fn list(&self, reached: &Reached) -> Vec<Member> {
        if !self.listed.is_empty() {
            return self.listed.iter().map(Gate::member).collect();
        }
        let url = |address: &str| format!("{}://{address}", self.own.scheme);
        let mut member = Gate::new(&url(&reached.certain)).member();
        member.client_urls.extend(reached.possible.as_deref().map(url));
        vec![member]
    }

    /// The id of this gate, for a client that has reached it at these addresses.
    pub(super) fn own_id(&self, Reached { certain, possible }: &Reached) -> u64 {
        let own = &self.own;
        // The most reliable address comes first.
        let mut addresses = [&**certain, &own.authority].into_iter().chain(possible.as_deref());
        let listed_at = |address: &str| self.listed.iter().find(|gate| gate.authority == address);
        match addresses.find_map(listed_at) {
            Some(gate) => gate.id,
            // This gate isn't listed, so its id follows from the address that the client has used. The first
            // case only saves computing a hash for each answer.
            None if **certain == own.authority => own.id,
            None => id_of(&own.scheme, certain),
        }
    }

    /// The id of the gate that stands for the leader, or else of the first one on its host, or else of the
    /// first of all. So all gates of a list name the same one.
    fn leader_id(&self, reached: &Reached, leader: NodeId, nodes: &[MemberInfo]) -> u64 {
        let stands_for_leader =
            |gate: &&Gate| node_of(gate, &self.listed, nodes).is_some_and(|node| node.id == leader);
        let leader_host =
            nodes.iter().find(|node| node.id == leader).map(|node| host(&node.address));
        let is_on_leader_host = |gate: &&Gate| Some(host(&gate.authority)) == leader_host;
        let gate = (self.listed.iter().find(stands_for_leader))
            .or_else(|| self.listed.iter().find(is_on_leader_host))
            .or(self.listed.first());
        gate.map_or_else(|| self.own_id(reached), |gate| gate.id)
    }
}

/// The id of a gate is a hash of its URL, so all gates agree on it.
fn id_of(scheme: &str, authority: &str) -> u64 {
    let mut hasher = sha1_smol::Sha1::new();
    for part in [scheme, "://", authority] {
        hasher.update(part.as_bytes());
    }
    let digest = hasher.digest().bytes();
    let first_bytes = *digest.first_chunk().expect("a digest has 20 bytes");
    // With 63 bits, it is positive as a signed number, too.
    u64::from_be_bytes(first_bytes) >> 1
}

fn host(authority: &str) -> &str {
    authority.rsplit_once(':').map_or(authority, |(host, _)| host)
}

impl Call {
    /// Names the gates, also while the cluster has no leader: clients ask another one of them when this one
    /// doesn't answer. Patroni asks for this before it logs in.
    pub(super) async fn member_list(&self, _: Empty) -> Result<MemberListResponse, Problem> {
        let term = self.confirmed_term().await;
        if self.requires_leader && term.is_none() {
            return Err(NO_LEADER);
        }
        // As that of etcd, this header has no revision.
        let header = self.header(0, term.unwrap_or(NO_TERM));
        Ok(MemberListResponse { header, members: self.api.members.list(&self.reached) })
    }

    pub(super) async fn status(&self, _: Empty) -> Result<StatusResponse, Problem> {
        let header = self.now().await?;
        let upstream = self.upstream().await?;
        let status = self.node_status(&upstream).await?;
        let nodes = status.configuration.members();
        let leader = status.leader.map(|id| self.api.members.leader_id(&self.reached, id, nodes));
        let bytes = i64::try_from(status.state_bytes).unwrap_or(i64::MAX);
        Ok(StatusResponse {
            raft_term: header.as_ref().map_or(0, |header| header.raft_term),
            header,
            version: VERSION.to_owned(),
            db_size: bytes,
            db_size_in_use: bytes,
            leader: leader.unwrap_or_default(),
            raft_index: status.commit.0,
            raft_applied_index: status.applied.0,
        })
    }

    pub(super) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Problem> {
        if request.action != AlarmAction::Get as i32 {
            let text = "an alarm can't be set or disarmed: it ends by itself when the nodes have disk \
                        and memory again, and `raft-ctl health` says what they lack";
            return Err(Problem::new(Code::Unimplemented, text));
        }
        let header = self.now().await?;
        let is_full = lacks_space(&self.leader_status().await?);
        let member_id = self.api.members.own_id(&self.reached);
        let alarm = is_full.then_some(AlarmMember { member_id, alarm: AlarmType::Nospace as i32 });
        Ok(AlarmResponse { header, alarms: alarm.into_iter().collect() })
    }

    /// There is nothing to defragment. It succeeds, since maintenance jobs stop at an error.
    pub(super) async fn defragment(&self, _: Empty) -> Result<Headed, Problem> {
        Ok(Headed { header: self.now().await? })
    }

    /// Succeeds if the gate's background probe has found that it should get clients. It ignores the
    /// node that this gate stands for.
    pub(super) fn check_ready(&self) -> Result<(), Problem> {
        let health = &self.api.cluster.health;
        health.check_ready().map_err(unavailable)?;
        if !health.has_succeeded() {
            return Err(unavailable("the gate hasn't reached the leader yet"));
        }
        self.check_feature_level()
    }

    /// Succeeds if [`Call::check_member`] does, and the leader lacks neither disk space nor memory.
    pub(super) async fn check_health(&self) -> Result<(), Problem> {
        let leader = self.check_member().await?;
        if lacks_space(&leader) { Err(unavailable("ALARM NOSPACE")) } else { Ok(()) }
    }

    /// Succeeds if [`Call::check_member`] does, and clients can write now. It reports no alarm, because
    /// `etcdctl endpoint health` asks for those in a call of its own.
    pub(super) async fn check_endpoint(&self) -> Result<(), Problem> {
        self.api.cluster.health.check().map_err(unavailable)?;
        self.check_member().await.map(drop)
    }

    /// Succeeds if nothing but a full disk keeps clients from writing here, and the node that this gate
    /// stands for works. Returns the leader's status.
    pub(super) async fn check_member(&self) -> Result<StatusReply, Problem> {
        match self.api.cluster.health.check() {
            Ok(()) | Err(Obstacle::DiskFull) => {}
            Err(obstacle) => return Err(unavailable(obstacle)),
        }
        let leader = self.leader_status().await?;
        self.check_feature_level()?;
        self.check_own_node(&leader).await?;
        Ok(leader)
    }

    /// Succeeds unless the cluster is too old for etcd's calls. The error then says how to upgrade it.
    fn check_feature_level(&self) -> Result<(), Problem> {
        match self.api.cluster.advice() {
            Some(advice) => Err(unavailable(advice)),
            None => Ok(()),
        }
    }

    async fn leader_status(&self) -> Result<StatusReply, Problem> {
        let own = &self.api.upstreams.own;
        // Any node would tell its own status. But only the leader answers this read, and the client then
        // stays with it. The answer itself doesn't matter.
        let read = Ask::known_users(&UserQuery { tokens: Vec::new() }, Consistency::Lease);
        own.client.ask(read).await.map_err(problem_of)?;
        self.node_status(own).await
    }

    /// The status of the node that this upstream is connected to.
    pub(super) async fn node_status(&self, upstream: &Upstream) -> Result<StatusReply, Problem> {
        let reply = upstream.client.ask(Ask::status()).await;
        let ReplyBody::Status(status) = reply.map_err(|failure| self.problem(failure))? else {
            return Err(unreadable());
        };
        self.api.cluster.learn_id(&status);
        Ok(*status)
    }
}

fn lacks_space(status: &StatusReply) -> bool {
    status.reasons.iter().any(|reason| NO_SPACE_REASONS.contains(&reason.code.as_str()))
}

fn unavailable(reason: impl ToString) -> Problem {
    Problem::new(Code::Unavailable, reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_is_not_taken_for_the_one_that_a_grpc_client_names() {
        let urls = ["http://10.0.0.2:1", "http://10.0.0.1:1"].map(String::from);
        let reached = |protocol| Reached::new(protocol, &"10.0.0.2:1".into(), Some("10.0.0.1:1"));
        let (grpc, json) = (reached(Protocol::Grpc), reached(Protocol::Json));
        let alone = Members::new("http://0.0.0.0:1".into(), &[]);
        assert_eq!(alone.list(&grpc)[0].client_urls, urls);
        assert_eq!(alone.list(&grpc)[0].id, alone.own_id(&grpc));
        assert_eq!(alone.list(&json)[0].client_urls, urls[1..]);

        let listed = Members::new("http://0.0.0.0:1".into(), &urls);
        let ids = Vec::from_iter(listed.list(&grpc).iter().map(|member| member.id));
        assert_eq!(ids, [listed.own_id(&grpc), listed.own_id(&json)]);
        let forwarded = Reached::new(Protocol::Grpc, &"172.17.0.2:1".into(), Some("10.0.0.1:1"));
        assert_eq!(listed.own_id(&forwarded), ids[1]);
    }
}
