//! The inputs of the driver, and their dispatch to its components. Among these, `replica` holds the
//! state machine, `execution` schedules the jobs of the executor thread, and `capacity` does
//! admission control.

use std::time::Duration;

use raft_consensus::Input;
use raft_model::{AuditRecord, Boot, CertificateId, Member, Message, NodeId, Time};
use raft_state::machine::checkpoint::CheckpointReport;
use raft_storage::{FileReport, LogReport, StorageError};
use raft_wire::Request;

use super::Driver;
use super::certificates::ClientCertificates;
use super::clients::{ClientIdentity, ClientOrigin, RequestError};
use super::consensus::{ClientId, JobReport};

/// An event that the shell passes to the driver.
#[derive(Debug)]
pub enum DriverInput {
    /// Time has passed. This is the last input of each event loop iteration, except for
    /// [`DriverInput::Clock`].
    Tick,
    /// The clock was read again after all other inputs of this iteration. Leases are measured from
    /// this time, so only a cluster with leases needs this input.
    Clock,
    /// A message from a member that has passed the handshake.
    Message(Message),
    /// A member reports its state hash at a checkpoint.
    CheckpointReport { from: Member, report: CheckpointReport },
    /// A new connection to a member was established. The fields come from the member's hello, its
    /// handshake message.
    PeerConnected {
        peer: Member,
        /// How many times the peer has started on its data directory.
        boot: Boot,
        address: String,
        max_feature_level: u32,
        max_memory: Option<u64>,
    },
    /// A member's window for receiving snapshots, from its latest hello.
    SnapshotWindow { peer: Member, bytes: Option<u64> },
    /// More bytes have arrived from a member, but its message is still incomplete.
    PartialMessage(Member),
    /// The last connection to a member has closed.
    PeerDisconnected(Member),
    /// The address at which a node was last reached has refused a connection.
    PortClosed(NodeId),
    /// This node's leader priority, or a peer's from its latest hello.
    Priority { node: NodeId, priority: u16 },
    /// This node's `MaxFeatureLevel`, or a peer's from its latest hello.
    MaxFeatureLevel { node: NodeId, level: Option<u32> },
    /// A client has connected.
    ClientConnected(ClientId),
    /// A connected client can decode responses up to this feature level. Without this input, it is
    /// assumed to support all levels.
    ClientFeatureLevel { client: ClientId, level: u32 },
    /// A client that connected from `address` has authenticated.
    ClientAuthenticated { client: ClientId, identity: ClientIdentity, address: String },
    /// A client has no TLS, although it or a member is on another host.
    ClientExposed(ClientId),
    /// The certificates of a client that has just authenticated.
    ClientCertificates { client: ClientId, certificates: ClientCertificates },
    /// This node's certificate, or a peer's from its latest handshake.
    NodeCertificate { node: Member, certificate: Option<CertificateId> },
    /// An inbound connection was rejected because of its certificate or token.
    LoginFailed(AuditRecord),
    /// Whether the client connection limit has been reached.
    ClientsFull(bool),
    /// The maximum number of clients, if the file descriptor limit allows fewer than
    /// `MaxConnections`.
    DescriptorLimit(Option<u64>),
    /// A warning if the node's certificate expires soon.
    CertificateExpiring(Option<String>),
    /// The error, if any, from reloading the changed `[Tls]` files.
    CertificateReloadFailed(Option<String>),
    /// A client has sent a request.
    Request { client: ClientId, request: Request },
    /// The result of an [admin request](super::DriverOutput::AdminRequest) that the shell has
    /// handled.
    AdminResponse { client: ClientId, request_id: u64, response: Result<Vec<u8>, String> },
    /// This many bytes of replies were written to a client's socket.
    RepliesSent { client: ClientId, bytes: usize },
    /// A client has disconnected.
    ClientDisconnected(ClientId),
    /// The log thread has finished its work.
    LogDone { report: LogReport, elapsed: Duration },
    /// The log thread couldn't write its entries because the disk is full. The term and vote are
    /// durable.
    LogFull { error: StorageError },
    /// The file thread has finished its work.
    FileDone(FileReport),
    /// The lineage thread has finished its work.
    LineageDone,
    /// The executor thread has finished its job.
    JobDone(JobReport),
    /// The snapshot thread has finished its job.
    SnapshotJobDone(JobReport),
    /// Start an election if there is no leader. Used by a node that has just bootstrapped the
    /// cluster.
    Campaign,
    /// Shut down gracefully, by `deadline` at the latest.
    Stop { deadline: Time },
}

impl Driver {
    /// Handles one input.
    pub fn handle(&mut self, now: Time, input: DriverInput) {
        let Driver {
            consensus, clients, log, replica, access, members, snapshots, capacity, ..
        } = self;
        consensus.advance_clock(now);
        match input {
            DriverInput::Tick => self.tick(),
            DriverInput::Clock => consensus.handle(Input::ClockUpdate),
            DriverInput::Message(message) => {
                replica.observe_message(consensus.now(), &message);
                consensus.handle_message(message);
            }
            DriverInput::CheckpointReport { from, report } => {
                replica.handle_checkpoint_report(consensus, from, report);
            }
            DriverInput::PeerConnected { peer, boot, address, max_feature_level, max_memory } => {
                capacity.set_peer_limit(consensus, peer, max_memory);
                consensus.on_peer_connected(peer, address, max_feature_level);
                log.on_peer_connected(peer);
                members.on_peer_connected(consensus, peer);
                // A snapshot chunk may still be buffered for the connection that this one replaces.
                snapshots.discard_chunk(peer);
                consensus.handle(Input::Connected { peer, boot });
            }
            DriverInput::SnapshotWindow { peer, bytes } => {
                consensus.handle(Input::SnapshotWindow { peer, bytes })
            }
            DriverInput::PeerDisconnected(peer) => self.on_peer_disconnected(peer),
            DriverInput::PartialMessage(peer) => consensus.handle(Input::PartialMessage(peer)),
            DriverInput::PortClosed(node) => consensus.handle(Input::PortClosed(node)),
            DriverInput::Priority { node, priority } => {
                members.set_priority(consensus, node, priority)
            }
            DriverInput::MaxFeatureLevel { node, level } => members.set_max_level(node, level),
            DriverInput::ClientConnected(client) => clients.connect(client),
            DriverInput::ClientFeatureLevel { client, level } => {
                clients.set_feature_level(client, level)
            }
            DriverInput::ClientAuthenticated { client, identity, address } => {
                clients.set_origin(client, ClientOrigin { identity, address });
            }
            DriverInput::ClientExposed(client) => clients.set_exposed(client),
            DriverInput::ClientCertificates { client, certificates } => {
                self.on_client_certificates(client, certificates)
            }
            DriverInput::NodeCertificate { node, certificate } => {
                self.certificates.set_node(consensus, node, certificate)
            }
            DriverInput::LoginFailed(record) => access.record_rejection(consensus.outbox(), record),
            DriverInput::ClientsFull(is_full) => clients.set_full(is_full),
            DriverInput::DescriptorLimit(max_clients) => clients.set_descriptor_limit(max_clients),
            DriverInput::CertificateExpiring(detail) => {
                access.set_certificate_expiry_warning(detail)
            }
            DriverInput::CertificateReloadFailed(detail) => {
                access.set_certificate_reload_error(detail)
            }
            DriverInput::Request { client, request } => self.handle_request(client, request),
            DriverInput::AdminResponse { client, request_id, response } => match response {
                Ok(response) => self.send_admin_response(client, request_id, &response),
                Err(detail) => {
                    clients.reject(client, request_id, &RequestError::AdminRequestFailed(detail))
                }
            },
            DriverInput::RepliesSent { client, bytes } => {
                let parked_reads = clients.on_sent(consensus.now(), client, bytes);
                replica.resume_client(clients, client, parked_reads);
            }
            DriverInput::ClientDisconnected(client) => self.on_client_disconnected(client),
            DriverInput::LogDone { report, elapsed } => self.on_log_done(report, elapsed),
            DriverInput::LogFull { error } => self.on_log_disk_full(&error),
            DriverInput::FileDone(report) => self.on_file_done(report),
            DriverInput::LineageDone => log.lineage().finish_work(),
            DriverInput::JobDone(report) => self.on_job_done(report),
            DriverInput::SnapshotJobDone(report) => self.on_snapshot_job_done(report),
            DriverInput::Campaign => consensus.handle(Input::Campaign),
            DriverInput::Stop { deadline } => self.start_shutdown(deadline),
        }
    }

    fn on_peer_disconnected(&mut self, peer: Member) {
        self.consensus.on_peer_disconnected(peer);
        self.log.on_peer_disconnected(peer);
        self.members.on_peer_disconnected(peer);
        self.snapshots.discard_chunk(peer);
        self.capacity.clear_over_limit(peer);
        self.replica.outdate_disconnected_peer(&self.consensus);
        if self.members.followed_leader() == Some(peer) {
            self.replica.reject_deferred_reads(&self.consensus, &mut self.clients);
        }
        self.consensus.handle(Input::Disconnected(peer));
    }

    fn on_client_certificates(&mut self, client: ClientId, certificates: ClientCertificates) {
        if !self.certificates.add_client(&self.access, client, certificates) {
            self.on_client_disconnected(client);
        }
    }

    pub(super) fn on_client_disconnected(&mut self, client: ClientId) {
        self.certificates.remove_client(client);
        self.clients.remove(client);
        self.flow.on_client_disconnected(self.consensus.now(), client);
        self.execution.drop_streaming_responses(self.consensus.outbox(), client);
        let (streams, mut context) = self.streams_and_context();
        streams.on_client_disconnected(&mut context, client);
    }

    fn start_shutdown(&mut self, deadline: Time) {
        if !self.consensus.is_stopping() {
            let close_log_at = self.consensus.start_shutdown(deadline);
            self.log.check_before_stop(self.consensus.now(), close_log_at);
            self.close_streams(&RequestError::Stopping);
        }
    }
}
