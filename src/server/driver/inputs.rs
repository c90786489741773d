//! Passes what has happened to the parts that it concerns.

use std::time::Duration;

use raft_consensus::Input;
use raft_model::{Boot, Incident, Member, Message, NodeId, Time};
use raft_state::machine::checkpoint::CheckpointReport;
use raft_storage::{FileReport, LogReport};
use raft_wire::Request;

use super::Driver;
use super::clients::{Identity, Origin, RequestRefusal};
use super::core::{ClientId, JobReport};

/// Something that has happened.
#[derive(Debug)]
pub enum DriverInput {
    /// Time has passed. This is the last input of each turn, except for [`DriverInput::Clock`].
    Tick,
    /// The clock was read again after all other inputs of this turn. Leases count from this time,
    /// so only a cluster with leases needs this input.
    Clock,
    /// A message from a member that has passed the handshake.
    Message(Message),
    /// A member reports its state hash at a checkpoint.
    CheckpointReport { from: Member, report: CheckpointReport },
    /// There is a new connection to a member, with what its hello says: `supports` is its highest
    /// feature level, and `max_memory` the most that it may take.
    PeerConnected {
        peer: Member,
        boot: Boot,
        address: String,
        supports: u32,
        max_memory: Option<u64>,
    },
    /// The last connection to a member has ended.
    PeerDisconnected(Member),
    /// The address at which a node was last reached has refused a connection.
    PortClosed(NodeId),
    /// The priority of this node, or the one in another node's latest hello.
    Priority { node: NodeId, priority: u16 },
    /// The `MaxFeatureLevel` of this node, or the one in another node's latest hello.
    MaxFeatureLevel { node: NodeId, level: Option<u32> },
    /// A client has connected.
    ClientConnected(ClientId),
    /// A client that has connected can read the answers up to this feature level. Without this
    /// input, it can read all.
    ClientSupports { client: ClientId, level: u32 },
    /// A client that has connected from this address has proved who it is.
    ClientIs { client: ClientId, identity: Identity, address: String },
    /// A caller wasn't admitted, because of its certificate or token.
    LoginFailed(Incident),
    /// Whether clients have taken all the places that there are for them.
    ClientsFull(bool),
    /// How many clients may connect, if the limit of open files allows fewer than `MaxConnections`.
    FewDescriptors(Option<u64>),
    /// What to say about the end of the node's certificate, if it is near.
    CertificateEnds(Option<String>),
    /// Why the changed files of `[Tls]` can't be loaded, if they can't.
    CertificatesNotLoaded(Option<String>),
    /// A client has sent a request.
    Request { client: ClientId, request: Request },
    /// The answer to a [question](super::DriverOutput::Question), or why there is none.
    Answer { client: ClientId, request: u64, answer: Result<Vec<u8>, String> },
    /// A client's socket has taken this many bytes of replies.
    ClientSent { client: ClientId, bytes: usize },
    /// A client has disconnected.
    ClientGone(ClientId),
    /// The log thread has finished its work, which took this long.
    LogDone { report: LogReport, took: Duration },
    /// The disk has no space for the entries that the log thread was to write. Term and vote are
    /// durable. `text` is the error of the operating system, with the file.
    LogFull { text: String },
    /// The file thread has finished its work.
    FileDone(FileReport),
    /// The executor thread has finished its job.
    JobDone(JobReport),
    /// The snapshot thread has finished its job.
    SnapshotJobDone(JobReport),
    /// Stand for election if there is no leader. For a node that has just bootstrapped the cluster.
    Campaign,
    /// Shut down in good order, by this time at the latest.
    Stop { by: Time },
}

impl Driver {
    /// Takes in something that has happened.
    pub fn handle(&mut self, now: Time, input: DriverInput) {
        let Driver { core, clients, log, replica, access, members, snapshots, capacity, .. } = self;
        core.advance_to(now);
        match input {
            DriverInput::Tick => self.tick(),
            DriverInput::Clock => core.handle(Input::Clock),
            DriverInput::Message(message) => {
                replica.note_message(core.now(), &message);
                core.receive(message);
            }
            DriverInput::CheckpointReport { from, report } => {
                replica.receive_report(core, from, report);
            }
            DriverInput::PeerConnected { peer, boot, address, supports, max_memory } => {
                capacity.note_limit(core, peer, max_memory);
                core.connect(peer, address, supports);
                log.peer_connected(peer);
                members.peer_connected(core, peer);
                snapshots.forget_chunk(peer);
                core.handle(Input::Connected { peer, boot });
            }
            DriverInput::PeerDisconnected(peer) => self.peer_disconnected(peer),
            DriverInput::PortClosed(node) => core.handle(Input::PortClosed(node)),
            DriverInput::Priority { node, priority } => members.note_priority(core, node, priority),
            DriverInput::MaxFeatureLevel { node, level } => members.note_max_level(node, level),
            DriverInput::ClientConnected(client) => clients.connect(client),
            DriverInput::ClientSupports { client, level } => clients.set_level(client, level),
            DriverInput::ClientIs { client, identity, address } => {
                clients.identify(client, Origin { identity, address });
            }
            DriverInput::LoginFailed(incident) => access.note_incident(core.outbox(), incident),
            DriverInput::ClientsFull(is_full) => clients.set_full(is_full),
            DriverInput::FewDescriptors(max_clients) => clients.limit_descriptors(max_clients),
            DriverInput::CertificateEnds(text) => access.note_certificate_end(text),
            DriverInput::CertificatesNotLoaded(text) => access.note_certificate_failure(text),
            DriverInput::Request { client, request } => self.request(client, request),
            DriverInput::Answer { client, request, answer } => match answer {
                Ok(answer) => self.answer_about_node(client, request, &answer),
                Err(text) => clients.refuse(client, request, &RequestRefusal::QuestionFailed(text)),
            },
            DriverInput::ClientSent { client, bytes } => {
                let parked = clients.sent(client, bytes);
                replica.resume(clients, client, parked);
            }
            DriverInput::ClientGone(client) => self.client_disconnected(client),
            DriverInput::LogDone { report, took } => self.log_done(report, took),
            DriverInput::LogFull { text } => self.log_full(text),
            DriverInput::FileDone(report) => self.file_done(report),
            DriverInput::JobDone(report) => self.job_done(report),
            DriverInput::SnapshotJobDone(report) => self.snapshot_job_done(report),
            DriverInput::Campaign => core.handle(Input::Campaign),
            DriverInput::Stop { by } => self.stop(by),
        }
    }

    fn peer_disconnected(&mut self, peer: Member) {
        self.core.disconnect(peer);
        self.log.peer_disconnected(peer);
        self.members.peer_disconnected(peer);
        self.snapshots.forget_chunk(peer);
        self.capacity.forget_excess(peer);
        if self.members.follows() == Some(peer) {
            self.replica.refuse_held_reads(&self.core, &mut self.clients);
        }
        self.core.handle(Input::Disconnected(peer));
    }

    fn client_disconnected(&mut self, client: ClientId) {
        self.clients.remove(client);
        self.execution.forget_long_answers(self.core.outbox(), client);
        let (streams, mut host) = self.streams();
        streams.forget(&mut host, client);
    }

    fn stop(&mut self, by: Time) {
        if !self.core.is_stopping() {
            self.core.begin_shutdown(by);
            self.end_streams(&RequestRefusal::Stopping);
        }
    }
}
