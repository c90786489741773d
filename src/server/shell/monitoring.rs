//! What the node reports about itself: on its HTTP port, to clients, and while it is in no cluster.

use std::cmp::Reverse;
use std::fmt::Write;
use std::time::Duration;

use bytes::BytesMut;
use raft_client::tls::Credentials;
use raft_model::{ClusterId, Configuration, Epoch, Index, LogTime, Term, Time};
use raft_wire::{
    NodeQuestion, Reply, ReplyBody, Request, RequestBody, Sighting, StatusReply, StatusRole,
};

use super::Server;
use super::parts::phase::Phase;
use super::parts::sightings::sightings;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::driver::{ClientId, DriverInput, RequestRefusal};
use crate::monitoring::http::View;
use crate::outside::Outside;

/// The most clients that an answer lists.
const LISTED_CLIENTS: usize = 20;

impl<O: Outside> Server<O> {
    /// Why new clients should use another node for now, if there is a reason.
    pub(crate) fn unready(&self) -> Option<String> {
        self.tls.refused_certificate(self.system_time()).or_else(|| match &self.phase {
            _ if self.is_stopping() => Some("the node is shutting down".to_owned()),
            Phase::Serving(serving) => serving.driver.unready(),
            _ => Some(self.phase.missing_nodes()),
        })
    }

    /// The node as monitoring shows it.
    pub(crate) fn view(&self, program_metrics: String) -> View<'_> {
        let driver = self.driver();
        let own = self.tls.credentials().map(Credentials::validity);
        View {
            status: driver.map_or_else(|| self.not_formed_status(), |driver| driver.status()),
            behind: driver.map_or((0, Duration::ZERO), |driver| driver.behind()),
            needed_memory: driver.map(|driver| driver.needed_memory()),
            max_memory: self.settings.memory().limit,
            pending_writes: driver.map_or(0, |driver| driver.waiting().proposals),
            figures: driver.map(|driver| driver.figures()),
            certificate_end: own.map(|own| own.end()),
            auto_joined: self.joining.auto_joined(),
            archive_age: driver.and_then(|driver| driver.archive_age()),
            set_aside: driver.map_or(&[], |driver| driver.set_aside()),
            max_feature_level: self.settings.held_level(self.handshake.me(), &self.phase),
            program_metrics,
        }
    }

    pub(super) fn answer_question(
        &mut self,
        client: ClientId,
        request: u64,
        question: &NodeQuestion,
    ) {
        let mut answer = match question {
            NodeQuestion::Sightings => {
                Ok(Sighting::encode_list(&sightings(&self.connections, &self.links)).into())
            }
            NodeQuestion::PeerState => Ok(self.encoded_state()),
            _ => self.outside.tell(question),
        };
        match (question, &mut answer) {
            (NodeQuestion::Clients, Ok(lines)) => {
                lines.extend(self.setup_lines().into_bytes());
                lines.extend(self.busiest_clients(client).into_bytes());
            }
            (NodeQuestion::LogLevels { set: Some(_) }, Ok(levels)) => {
                self.journal.info("log_levels", &String::from_utf8_lossy(levels));
            }
            _ => {}
        }
        self.tell_driver(DriverInput::Answer { client, request, answer });
    }

    fn encoded_state(&mut self) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        if let Phase::Serving(serving) = &mut self.phase {
            serving.protection.state(serving.driver.raft()).encode(&mut bytes);
        }
        bytes.into()
    }

    /// What a benchmark must know to describe its result.
    fn setup_lines(&self) -> String {
        let debug_build = u8::from(cfg!(debug_assertions));
        let lease_reads = u8::from(self.settings.config().cluster.lease_reads);
        format!("debug_build={debug_build}\nlease_reads={lease_reads}\n")
    }

    /// How many requests were answered, then the clients with the highest load since this was last
    /// called, except for the one that asks. docs/wire-protocol.md describes the lines.
    fn busiest_clients(&mut self, asking: ClientId) -> String {
        let Phase::Serving(serving) = &mut self.phase else { return String::new() };
        let figures = serving.driver.figures();
        let (reads, writes) = (figures.reads.count(), figures.writes.count());
        let read = figures.reads.sum().as_secs_f64();
        let write = figures.writes.sum().as_secs_f64();
        let mut lines =
            format!("reads={reads}\nwrites={writes}\nread_seconds={read}\nwrite_seconds={write}\n");
        for (id, peer) in &figures.peers {
            lines += &format!("heartbeats_{id}={}\n", peer.round_trips.count());
        }
        let mut clients: Vec<(u64, ConnectionId, ClientId)> = Vec::new();
        for (id, connection) in self.connections.iter_mut() {
            if let ConnectionStage::Client(client) = connection.stage
                && client != asking
            {
                clients.push((connection.traffic.load(), *id, client));
                connection.traffic.list();
            }
        }
        clients.sort_unstable_by_key(|(load, id, _)| (Reverse(*load), *id));
        for (_, id, client) in clients.into_iter().take(LISTED_CLIENTS) {
            let Some(connection) = self.connections.get(id) else { continue };
            let traffic = connection.traffic;
            let user = serving.driver.user_of(client);
            let user = user.map_or_else(String::new, |user| format!("user={user}\n"));
            write!(
                lines,
                "\naddress={}\n{user}requests={}\nbytes_in={}\nbytes_out={}\n",
                connection.remote, traffic.requests, traffic.bytes_in, traffic.bytes_out
            )
            .expect("a string takes any text");
        }
        lines
    }

    /// Answers a request while the node is in no cluster. Only `ping`, `status` and `events` succeed,
    /// and `events` not with a token that the node can't check.
    pub(super) fn not_formed_reply(&mut self, id: ConnectionId, request: &Request) -> Reply {
        let is_verified = self
            .connections
            .get(id)
            .is_some_and(|connection| !self.tls.is_unverified(&self.phase, connection));
        let body = match &request.body {
            RequestBody::Ping => Some(ReplyBody::Pong),
            RequestBody::Status => Some(ReplyBody::Status(Box::new(self.not_formed_status()))),
            RequestBody::Read { query, .. } if is_verified => self.events_asked_for(query),
            _ => None,
        };
        let body = body.unwrap_or_else(|| {
            let refusal = RequestRefusal::NotFormed(self.phase.missing_nodes());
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

    pub(super) fn not_formed_status(&self) -> StatusReply {
        let me = self.handshake.me();
        let about =
            self.settings.about(self.handshake.me(), ClusterId(0), Epoch::ZERO, me.boot, (0, 0));
        let clients = self.connections.values();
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
            waits_for: self.phase.waits_for(),
            reasons: self.phase.lost_data(self.me).into_iter().collect(),
        }
    }
}
