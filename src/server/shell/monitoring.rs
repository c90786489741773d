//! Status reporting: the data behind the HTTP endpoints, responses to admin requests, and replies
//! while the node has no cluster.

use std::cmp::Reverse;
use std::fmt::Write;
use std::time::Duration;

use bytes::BytesMut;
use raft_model::events::LogEvent;
use raft_model::{ClusterId, Configuration, Epoch, Index, LogTime, Term, Time};
use raft_net::tls::Credentials;
use raft_ops::metrics::Histogram;
use raft_wire::{
    AdminRequest, ObservedAddress, Reply, ReplyBody, Request, RequestBody, StatusReply, StatusRole,
};

use super::Server;
use super::parts::certificate_report::{add_clients, certificate_report};
use super::parts::observed_addresses::observed_addresses;
use super::parts::phase::NodePhase;
use crate::connections::connection::{ConnectionId, ConnectionStage};
use crate::driver::{ClientId, DriverInput, Metrics, RequestError};
use crate::io_trait::Io;
use crate::monitoring::http::MonitoringView;

/// The maximum number of clients listed in a response.
const MAX_LISTED_CLIENTS: usize = 20;

impl<I: Io> Server<I> {
    /// Returns why new clients should use another node for now, or `None` if this node is ready.
    pub(crate) fn not_ready_reason(&self) -> Option<String> {
        self.tls.certificate_not_ready_reason(self.system_time()).or_else(|| match &self.phase {
            _ if self.is_stopping() => Some("the node is shutting down".to_owned()),
            NodePhase::Serving(serving) => serving.driver.unready_reason(),
            _ => Some(self.phase.describe_missing_nodes()),
        })
    }

    /// Collects the node state for the metrics pages.
    pub(crate) fn monitoring_view(&self, custom_metrics: String) -> MonitoringView<'_> {
        let driver = self.driver();
        let validity = self.tls.credentials().map(Credentials::validity);
        MonitoringView {
            status: driver.map_or_else(|| self.status_before_bootstrap(), |driver| driver.status()),
            lag: driver.map_or((0, Duration::ZERO), |driver| driver.apply_lag()),
            needed_memory: driver.map(|driver| driver.estimated_memory()),
            max_memory: self.settings.ini.max_memory,
            pending_writes: driver.map_or(0, |driver| driver.pending_work().proposal_count),
            metrics: driver.map(|driver| driver.metrics()),
            certificate_expiry: validity.map(|validity| validity.expires_at()),
            auto_join_record: self.join_policy.auto_join_record(),
            archive_age: driver.and_then(|driver| driver.archive_age()),
            quarantines: driver.map_or(&[], |driver| driver.quarantines()),
            max_feature_level: self
                .settings
                .effective_feature_level_cap(self.handshaker.local_node(), &self.phase),
            custom_metrics,
        }
    }

    pub(super) fn handle_admin_request(
        &mut self,
        client: ClientId,
        request_id: u64,
        admin_request: &AdminRequest,
    ) {
        let mut response = match admin_request {
            AdminRequest::ObservedAddresses => Ok(ObservedAddress::encode_list(
                &observed_addresses(&self.connections, &self.links),
            )
            .into()),
            AdminRequest::PeerState => Ok(self.encode_peer_state()),
            AdminRequest::Certificates { with_clients } => {
                let mut report = certificate_report(self.tls.credentials());
                if *with_clients {
                    add_clients(&mut report, &self.connections, client, self.now);
                }
                Ok(report.encode())
            }
            // The node has a cluster already.
            AdminRequest::Bootstrap { .. } => Ok(Vec::new()),
            _ => self.io.handle_admin_request(admin_request),
        };
        // Add the statistics that only the shell has, and log a change of log levels.
        match (admin_request, &mut response) {
            (AdminRequest::Clients, Ok(lines)) => {
                lines.extend(self.format_benchmark_settings().into_bytes());
                lines.extend(self.format_loop_time().into_bytes());
                lines.extend(self.format_client_stats(client).into_bytes());
            }
            (AdminRequest::LogLevels { set: Some(_) }, Ok(levels)) => {
                self.logger.log(LogEvent::LogLevels, &String::from_utf8_lossy(levels));
            }
            _ => {}
        }
        self.notify_driver(DriverInput::AdminResponse { client, request_id, response });
    }

    /// Encodes this member's `PeerState`, which another node requests for its repair. Empty before
    /// bootstrap.
    fn encode_peer_state(&mut self) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.protection.local_state(serving.driver.raft()).encode(&mut bytes);
        }
        bytes.into()
    }

    /// Formats the settings that a benchmark needs to describe its results.
    fn format_benchmark_settings(&self) -> String {
        let debug_build = u8::from(cfg!(debug_assertions));
        let lease_reads = u8::from(self.settings.config().cluster.lease_reads);
        format!("debug_build={debug_build}\nlease_reads={lease_reads}\n")
    }

    fn format_loop_time(&mut self) -> String {
        let Some(time) = self.io.thread_time() else { return String::new() };
        let (cpu, wait) = (time.cpu_time.as_secs_f64(), time.run_queue_time.as_secs_f64());
        let active = self.io.now().since(Time::ZERO + self.io.idle_time()).as_secs_f64();
        format!("loop_cpu_seconds={cpu}\nloop_wait_seconds={wait}\nloop_active_seconds={active}\n")
    }

    /// Formats the request totals, followed by the clients with the highest load since the last
    /// call, excluding `requester`. docs/specs/wire-protocol.md describes the format.
    fn format_client_stats(&mut self, requester: ClientId) -> String {
        let NodePhase::Serving(serving) = &mut self.phase else { return String::new() };
        let mut lines = format_totals(&serving.driver.metrics());
        lines += &format!("free_data_bytes={}\n", serving.driver.free_data_bytes());
        let mut clients: Vec<(u64, ConnectionId, ClientId)> = Vec::new();
        for (id, connection) in self.connections.iter_mut() {
            if let ConnectionStage::Client(client) = connection.stage
                && client != requester
            {
                clients.push((connection.traffic.load(), *id, client));
                connection.traffic.mark_reported();
            }
        }
        clients.sort_unstable_by_key(|(load, id, _)| (Reverse(*load), *id));
        for (_, id, client) in clients.into_iter().take(MAX_LISTED_CLIENTS) {
            let Some(connection) = self.connections.get(id) else { continue };
            let traffic = connection.traffic;
            let user = serving.driver.user_name(client);
            let user = user.map_or_else(String::new, |user| format!("user={user}\n"));
            write!(
                lines,
                "\naddress={}\n{user}requests={}\nbytes_in={}\nbytes_out={}\n",
                connection.remote_addr, traffic.request_count, traffic.bytes_in, traffic.bytes_out
            )
            .expect("writing to a String cannot fail");
        }
        lines
    }

    /// Replies to a request while the node has no cluster. Only `ping`, `status` and a few admin
    /// requests succeed, and the latter are rejected for a token that the node can't verify.
    pub(super) fn reply_before_bootstrap(&mut self, id: ConnectionId, request: &Request) -> Reply {
        let is_verified = self
            .connections
            .get(id)
            .is_some_and(|connection| !self.tls.is_unverified_client(&self.phase, connection));
        let body = match &request.body {
            RequestBody::Ping => Some(ReplyBody::Pong),
            RequestBody::Status => {
                Some(ReplyBody::Status(Box::new(self.status_before_bootstrap())))
            }
            RequestBody::Read { query, .. } if is_verified => {
                self.handle_query_before_bootstrap(id, query)
            }
            _ => None,
        };
        let body = body.unwrap_or_else(|| {
            let error = RequestError::NotBootstrapped(self.phase.describe_missing_nodes());
            ReplyBody::Refused { code: error.code(), leader: None, text: error.to_string() }
        });
        Reply { id: request.id, body }
    }

    /// Returns `None` for a query that needs a cluster.
    fn handle_query_before_bootstrap(
        &mut self,
        id: ConnectionId,
        query: &[u8],
    ) -> Option<ReplyBody> {
        let response = match AdminRequest::decode(query).ok()? {
            request @ AdminRequest::Events { .. } => self.io.handle_admin_request(&request).ok()?,
            // The node has no data yet, so no client depends on it.
            AdminRequest::Certificates { .. } => {
                certificate_report(self.tls.credentials()).encode()
            }
            AdminRequest::Bootstrap { is_dry_run } => {
                self.handle_bootstrap_request(id, is_dry_run).err().unwrap_or_default().into_bytes()
            }
            _ => return None,
        };
        let (read_index, log_time, heard_ago) = (Index::ZERO, LogTime(0), None);
        Some(ReplyBody::Answer { read_index, log_time, heard_ago, answer: response.into() })
    }

    pub(super) fn status_before_bootstrap(&self) -> StatusReply {
        let local_node = self.handshaker.local_node();
        let (log_bytes, segment_count) = (0, 0);
        let metadata = self.settings.node_metadata(
            self.handshaker.local_node(),
            ClusterId(0),
            Epoch::ZERO,
            local_node.boot,
            log_bytes,
            segment_count,
        );
        let clients = self.connections.values();
        let client_count = clients
            .filter(|connection| matches!(connection.stage, ConnectionStage::Client(_)))
            .count();
        StatusReply {
            node: metadata.local_member,
            label: metadata.label,
            address: metadata.address,
            version: metadata.version,
            boot: metadata.boot,
            uptime: self.now.since(Time::ZERO),
            cluster_name: metadata.cluster_name,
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
            storage: metadata.storage,
            disk_ok: true,
            sync_p99: None,
            feature_level: 0,
            state_hash: 0,
            state_hash_index: Index::ZERO,
            keys: 0,
            state_bytes: 0,
            clients: u32::try_from(client_count).unwrap_or(u32::MAX),
            configuration_index: Index::ZERO,
            configuration: Configuration::default(),
            peers: Vec::new(),
            waits_for: self.phase.missing_nodes(),
            reasons: self.phase.data_loss_reason(self.local_id).into_iter().collect(),
        }
    }
}

/// Formats the totals of requests, syncs and heartbeats, and the resource that is overloaded.
fn format_totals(metrics: &Metrics) -> String {
    let format_sum = |name: &str, suffix: &str, times: &Histogram| {
        let (count, seconds) = (times.count(), times.sum().as_secs_f64());
        format!("{name}s{suffix}={count}\n{name}_seconds{suffix}={seconds}\n")
    };
    let mut lines = format_sum("read", "", &metrics.read_latency)
        + &format_sum("write", "", &metrics.write_latency)
        + &format_sum("sync", "", &metrics.sync_latency);
    for (id, peer) in &metrics.peers {
        lines += &format_sum("heartbeat", &format!("_{id}"), &peer.round_trips);
    }
    lines += &format!("executor_seconds={}\n", metrics.executor_time.as_secs_f64());
    if let Some(best) = metrics.sync_latency.lowest_bound() {
        lines += &format!("best_sync_seconds={}\n", best.as_secs_f64());
    }
    if let Some(resource) = metrics.overloaded_resource {
        lines += &format!("overloaded={}\n", resource.as_str());
    }
    lines
}
