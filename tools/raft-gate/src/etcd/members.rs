//! The gates, which etcd's clients take for the members of the cluster, and the cluster's state.

use raft_node::client::Ask;
use raft_node::etcd::problem::{Code, NO_LEADER, Problem};
use raft_node::wire::{ReplyBody, StatusReply};

use super::api::{Call, VERSION};
use super::failure::unreadable;
use super::messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Empty, Member,
    MemberListResponse, StatusResponse,
};
use super::upstream::Upstream;

/// The health problems of a node with which the cluster refuses more data.
const NO_SPACE_REASONS: [&str; 2] = ["disk_full", "memory_full"];

/// Knows the gates by their URLs.
pub(super) struct Members {
    /// This gate, at the address where it listens.
    own: Gate,
    /// All gates; empty if they aren't configured.
    listed: Vec<Gate>,
}

struct Gate {
    scheme: String,
    authority: String,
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
        Members { own: Gate::new(&own_url), listed: urls.iter().map(|it| Gate::new(it)).collect() }
    }

    /// `reached` is the address at which the client has just reached this gate, so it is certainly right.
    fn list(&self, reached: Option<&str>) -> Vec<Member> {
        match reached {
            _ if !self.listed.is_empty() => self.listed.iter().map(Gate::member).collect(),
            Some(reached) => vec![Gate::new(&format!("{}://{reached}", self.own.scheme)).member()],
            None => vec![self.own.member()],
        }
    }

    pub(super) fn own_id(&self, reached: Option<&str>) -> u64 {
        let own = &self.own;
        let reached = reached.unwrap_or(&own.authority);
        let listed = |address: &str| self.listed.iter().find(|it| it.authority == address);
        match listed(reached).or_else(|| listed(&own.authority)) {
            Some(gate) => gate.id,
            None if reached == own.authority => own.id,
            None => id_of(&own.scheme, reached),
        }
    }

    /// The id of the gate that stands for the leader at this address: the first one on its host, or
    /// else the first of all. So all gates of a list name the same one.
    fn leader_id(&self, reached: Option<&str>, leader: &str) -> u64 {
        let near = self.listed.iter().find(|it| host(&it.authority) == host(leader));
        near.or(self.listed.first()).map_or_else(|| self.own_id(reached), |gate| gate.id)
    }
}

fn id_of(scheme: &str, authority: &str) -> u64 {
    let mut url = sha1_smol::Sha1::new();
    [scheme, "://", authority].iter().for_each(|part| url.update(part.as_bytes()));
    let digest = url.digest().bytes();
    u64::from_be_bytes(*digest.first_chunk().expect("a digest has 20 bytes")) >> 1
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
        let header = self.header(0, term.unwrap_or(0));
        Ok(MemberListResponse { header, members: self.api.members.list(self.host.as_deref()) })
    }

    pub(super) async fn status(&self, _: Empty) -> Result<StatusResponse, Problem> {
        let header = self.now().await?;
        let status = self.node_status(&*self.upstream().await?).await?;
        let leader = status.leader.map(|node| {
            let member = status.configuration.members().iter().find(|member| member.id == node);
            let address = member.map_or("", |member| member.address.as_str());
            self.api.members.leader_id(self.host.as_deref(), address)
        });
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
        let status = self.node_status(&*self.upstream().await?).await?;
        let is_full = status.reasons.iter().any(|it| NO_SPACE_REASONS.contains(&it.code.as_str()));
        let member_id = self.api.members.own_id(self.host.as_deref());
        let alarm = is_full.then_some(AlarmMember { member_id, alarm: AlarmType::Nospace as i32 });
        Ok(AlarmResponse { header, alarms: alarm.into_iter().collect() })
    }

    /// Succeeds if the cluster has a leader that a majority follows, and knows etcd's calls.
    pub(super) async fn health(&self) -> Result<(), Problem> {
        self.known_users(Vec::new()).await?;
        self.api.cluster.advice().map_or(Ok(()), |text| Err(Problem::new(Code::Unavailable, text)))
    }

    /// The status of the node that this upstream is connected to.
    pub(super) async fn node_status(&self, upstream: &Upstream) -> Result<StatusReply, Problem> {
        match upstream.client.ask(Ask::status()).await.map_err(|failure| self.problem(failure))? {
            ReplyBody::Status(status) => Ok(*status),
            _ => Err(unreadable()),
        }
    }
}
