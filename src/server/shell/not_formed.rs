//! Answers to clients while the node is in no cluster.

use raft_model::{ClusterId, Configuration, Epoch, Index, LogTime, Term, Time};
use raft_wire::{
    Awaited, HealthReason, NodeQuestion, Reply, ReplyBody, Request, RequestBody, StatusReply,
    StatusRole,
};

use super::Server;
use super::phase::Phase;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::driver::RequestRefusal;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Answers a request while the node is in no cluster. Only `ping`, `status` and `events` succeed,
    /// and `events` not with a token that the node can't check.
    pub(super) fn not_formed_reply(&mut self, id: ConnectionId, request: &Request) -> Reply {
        let is_verified = self
            .state
            .connections
            .get(&id)
            .is_some_and(|connection| !self.is_unverified(connection));
        let body = match &request.body {
            RequestBody::Ping => Some(ReplyBody::Pong),
            RequestBody::Status => Some(ReplyBody::Status(Box::new(self.not_formed_status()))),
            RequestBody::Read { query, .. } if is_verified => self.events_asked_for(query),
            _ => None,
        };
        let body = body.unwrap_or_else(|| {
            let refusal = RequestRefusal::NotFormed(self.missing_nodes());
            ReplyBody::Refused { code: refusal.code(), leader: None, text: refusal.to_string() }
        });
        Reply { id: request.id, body }
    }

    /// The answer to a query for the node's events, and to no other one.
    fn events_asked_for(&mut self, query: &[u8]) -> Option<ReplyBody> {
        let question = NodeQuestion::decode(query).ok()?;
        matches!(question, NodeQuestion::Events { .. }).then_some(())?;
        let answer = self.outside.tell(&question).ok()?.into();
        let (read_index, log_time, heard_ago) = (Index::ZERO, LogTime(0), None);
        Some(ReplyBody::Answer { read_index, log_time, heard_ago, answer })
    }

    /// Why the node is in no cluster yet.
    pub(super) fn missing_nodes(&self) -> String {
        let missing = self.waits_for().into_iter();
        let missing = missing.map(|node| format!("node {} ({})", node.id, node.why));
        let missing: Vec<String> = missing.collect();
        match missing.is_empty() {
            true => "the cluster is forming".to_owned(),
            false => format!("the cluster waits for {}", missing.join(", ")),
        }
    }

    fn waits_for(&self) -> Vec<Awaited> {
        match &self.phase {
            Phase::Forming(node) => node.forming.waits_for(),
            _ => Vec::new(),
        }
    }

    /// Tells Prometheus, which asks each node only about itself, that this one isn't the member with
    /// its number.
    fn lost_data(&self) -> Option<HealthReason> {
        let Phase::Forming(node) = &self.phase else { return None };
        let id = self.handshake.me().member.id;
        node.forming.has_lost_data().then(|| HealthReason {
            code: "data_lost".to_owned(),
            node: Some(id),
            message: "it has lost its data or is new, so it has no vote".to_owned(),
        })
    }

    pub(super) fn not_formed_status(&self) -> StatusReply {
        let me = self.handshake.me();
        let about = self.about(ClusterId(0), Epoch::ZERO, me.boot, (0, 0));
        let clients = self.state.connections.values();
        let clients = clients.filter(|one| matches!(one.stage, ConnectionStage::Client(_))).count();
        StatusReply {
            node: about.me,
            label: about.label,
            address: about.address,
            version: about.version,
            boot: about.boot,
            uptime: self.now.since(Time::ZERO),
            cluster_name: about.cluster_name,
            cluster: None,
            epoch: Epoch::ZERO,
            role: StatusRole::Forming,
            role_for: self.now.since(Time::ZERO),
            term: Term::ZERO,
            leader: None,
            heard_ago: None,
            voter: false,
            first: Index(1),
            last: Index::ZERO,
            durable: Index::ZERO,
            commit: Index::ZERO,
            applied: Index::ZERO,
            applied_time: LogTime(0),
            log_time: LogTime(0),
            snapshot: Index::ZERO,
            snapshot_time: LogTime(0),
            log_bytes: 0,
            segments: 0,
            writes: 0,
            storage: about.storage,
            disk_ok: true,
            sync_p99: None,
            feature_level: 0,
            state_hash: 0,
            state_hash_index: Index::ZERO,
            keys: 0,
            state_bytes: 0,
            clients: u32::try_from(clients).unwrap_or(u32::MAX),
            configuration_index: Index::ZERO,
            configuration: Configuration::default(),
            peers: Vec::new(),
            waits_for: self.waits_for(),
            reasons: self.lost_data().into_iter().collect(),
        }
    }
}
