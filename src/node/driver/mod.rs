//! The driver: it carries out what the core asks for, and translates between the core and the
//! node's sockets, threads and clocks.
//!
//! Like the core, it is plain data without sockets, threads or clocks. [`Driver::handle`] takes
//! what has happened, [`Driver::poll`] returns what to do, and [`Driver::deadline`] says when the
//! next turn is due. So the event loop and a simulator can both run it.
//!
//! In each turn the caller passes any number of inputs, then [`DriverInput::Tick`], and then calls
//! [`Driver::poll`] until it returns nothing. Everything that arrives in one turn is handled
//! together: it becomes one write for the log thread, one confirmation for all reads, and one piece
//! of replies for each client.

mod access;
mod age;
mod archive;
mod asked;
mod audit;
mod authorize;
mod auto_join;
mod backlog;
mod checkpoints;
mod clients;
pub(crate) mod content;
mod denial;
mod disk;
mod disk_reads;
mod execution;
mod executor;
mod expired_keys;
mod figures;
mod files;
mod group_commit;
mod heavy_entries;
mod held_replies;
mod identity;
mod leadership;
mod lease_renewal;
mod levels;
mod log;
mod long_answers;
mod machine_jobs;
mod machine_type;
mod members;
mod memory;
mod notice;
mod outputs;
mod own_service;
mod peers;
mod preference;
mod proposals;
mod questions;
mod reads;
mod recent;
mod refusal;
mod repair_source;
mod replica;
mod reply_memory;
mod requests;
mod reserves;
mod roster;
mod service;
mod shutdown;
mod slow_jobs;
mod snapshot_install;
mod snapshot_jobs;
mod snapshot_pace;
mod snapshot_thread;
mod snapshot_transfers;
mod snapshot_writer;
mod snapshots;
mod status;
mod suspects;
mod turn;
mod volume;
mod wall_clock;

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use self::access::Access;
use self::age::Pause;
use self::asked::Asked;
use self::audit::Audit;
use self::backlog::Backlog;
use self::checkpoints::Checkpoints;
use self::clients::Origin;
use self::disk::DiskMonitor;
use self::execution::Execution;
use self::expired_keys::due_at;
use self::files::Files;
use self::identity::IdentityFindings;
use self::leadership::Leadership;
use self::lease_renewal::LeaseRenewal;
use self::log::Log;
use self::long_answers::LongAnswers;
use self::memory::Memory;
use self::peers::Peers;
use self::preference::Preference;
use self::recent::Recent;
use self::replica::{Applying, Replica};
use self::requests::Requests;
use self::roster::Rosters;
use self::shutdown::Stopping;
use self::snapshots::SnapshotState;
use self::status::Facts;
use self::suspects::Suspects;
use self::turn::Budget;
use self::volume::Volume;
use self::wall_clock::WallClock;
use crate::machine::checkpoint::CheckpointReport;
use crate::machine::settings::Settings;
use crate::machine::state::Common;
use crate::model::{
    Boot, BootstrapEntry, Incident, Index, Member, Message, NodeId, PeerMatch, Term, Time,
};
use crate::raft::{Input, Raft};
use crate::storage::{FileReport, FileWork, LogReport, LogWork};
use crate::wire::{KeptSnapshot, NodeQuestion, Request};

pub use self::archive::ArchiveWatch;
pub use self::audit::{AuditedChange, ChangeSubject, Download};
pub use self::authorize::Identity;
#[cfg(test)]
pub(crate) use self::authorize::authorize;
pub(crate) use self::authorize::{AuthorizeError, Requester};
pub(crate) use self::auto_join::Applicant;
pub(crate) use self::backlog::entries_to_replay;
pub use self::clients::ClientId;
pub(crate) use self::clients::{ClientRead, Clients};
pub(crate) use self::denial::Denial;
pub(crate) use self::executor::{
    Answered, Executed, Executor, Read, ReadReply, Submitted, Unread, Writes,
};
pub use self::executor::{Job, JobReport};
pub use self::figures::{Figures, PeerFigures};
pub(crate) use self::identity::Loss;
pub(crate) use self::long_answers::{AnswerParts, LongAnswer};
pub(crate) use self::machine_type::Instance;
pub use self::machine_type::MachineType;
pub use self::notice::Notice;
pub(crate) use self::refusal::RequestRefusal;
pub(crate) use self::reply_memory::Allowance;
pub use self::requests::Limits;
pub use self::service::Machine;
pub(crate) use self::service::{Growth, Host, Served, Service, Streams, Usage, Watch};
pub use self::shutdown::Halt;
pub use self::snapshots::SnapshotRules;
pub use self::status::{About, Waiting};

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
    /// The answer to a [`DriverOutput::Question`], or why there is none.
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
    /// Whether to stay out of elections from now on.
    Abstain(bool),
    /// Shut down in good order, by this time at the latest.
    Stop { by: Time },
}

/// Something that the caller must do.
#[derive(Debug)]
pub enum DriverOutput {
    /// Send complete frames to a member. They go before all entries.
    ToPeer { peer: Member, frames: Bytes },
    /// Send one frame with entries to a member. All receivers share the bytes of the entries.
    EntriesToPeer { peer: Member, head: Bytes, entries: Bytes },
    /// Send complete frames with replies to a client.
    ToClient { client: ClientId, replies: Bytes },
    /// Give this work to the log thread, which is idle.
    Log(LogWork),
    /// Give this work to the file thread, which is idle.
    File(FileWork),
    /// Give this job to the executor thread, which is idle.
    Execute(Job),
    /// Give this job to the snapshot thread, which is idle.
    SnapshotJob(Job),
    /// What this leader tells all members about each other, with its term and commit index. The module
    /// that checks peers needs it too.
    Matches { term: Term, commit: Index, matches: Vec<PeerMatch> },
    /// Write the frames for other members now. What follows may take a while.
    SendToPeers,
    /// Answer a client's question about this node, with [`DriverInput::Answer`].
    Question { client: ClientId, request: u64, question: NodeQuestion },
    /// Log this for the operator.
    Notice(Notice),
    /// The node has shut down in good order.
    Stopped,
    /// End the process, because the node can't go on.
    Halt(Halt),
}

/// The driver of one node that is part of a cluster.
#[derive(Debug)]
pub struct Driver {
    about: About,
    /// `None` for the key-value store.
    machine_name: Option<&'static str>,
    /// The cluster's first entry. Snapshots contain it, and nodes that missed it ask for it.
    bootstrap: BootstrapEntry,
    /// The feature level that all initial members support; 0 if it isn't known.
    initial_level: u32,
    /// The `MaxFeatureLevel` of the nodes that have one.
    max_levels: BTreeMap<NodeId, u32>,
    now: Time,
    wall_clock: WallClock,
    pause: Option<Pause>,
    raft: Raft,
    backlog: Backlog,
    leadership: Leadership,
    lease_renewal: LeaseRenewal,
    preference: Preference,
    peers: Peers,
    identity: IdentityFindings,
    /// When this node has last added a node by `AutoJoin`.
    applicant_added_at: Time,
    /// The end of the log.
    recent: Recent,
    log: Log,
    files: Files,
    disk: DiskMonitor,
    volume: Volume,
    memory: Memory,
    treats_as_large: bool,
    replica: Replica,
    snapshots: SnapshotState,
    clients: Clients,
    requests: Requests,
    execution: Execution,
    suspects: Suspects,
    long_answers: LongAnswers,
    access: Access,
    audit: Audit,
    archive: ArchiveWatch,
    rosters: Rosters,
    stopping: Stopping,
    facts: Facts,
    figures: Figures,
    budget: Budget,
    outputs: VecDeque<DriverOutput>,
}

/// What a driver is made from.
#[derive(Debug)]
pub struct Parts {
    pub about: About,
    /// What clients may ask.
    pub limits: Limits,
    /// The cluster's first entry.
    pub bootstrap: BootstrapEntry,
    /// The core, as restored from disk.
    pub raft: Raft,
    /// The state machine, with everything applied that the core regards as applied.
    pub machine: Machine,
    /// The most bytes of one block of the log.
    pub max_batch_bytes: u64,
    /// When snapshots are taken.
    pub snapshot_rules: SnapshotRules,
    /// The undamaged snapshots, the newest first.
    pub snapshots: Vec<KeptSnapshot>,
}

impl Driver {
    #[must_use]
    pub fn new(parts: Parts, now: Time) -> Driver {
        let Machine(machine) = parts.machine;
        let applied = machine.common().applied().index;
        let last = parts.raft.status().last.index;
        let replica = Replica {
            applying: Applying::new(applied, last),
            heavy: None,
            copied: 0,
            checkpoints: Checkpoints::new(parts.about.me, &*machine, now),
            machine,
        };
        let usage = replica.machine.usage();
        let first = Settings::decode_first(&parts.bootstrap.bootstrap().settings);
        let mut driver = Driver {
            machine_name: replica.machine.machine_type().name,
            initial_level: first.ok().and_then(|(_, level)| level).unwrap_or(0),
            max_levels: BTreeMap::new(),
            bootstrap: parts.bootstrap,
            now,
            wall_clock: WallClock::default(),
            pause: None,
            volume: Volume::new(parts.raft.log_limits()),
            raft: parts.raft,
            backlog: Backlog::new(applied, now),
            leadership: Leadership::default(),
            lease_renewal: LeaseRenewal::default(),
            preference: Preference::default(),
            peers: Peers::default(),
            identity: IdentityFindings::default(),
            applicant_added_at: Time::ZERO,
            recent: Recent::default(),
            log: Log::new(parts.max_batch_bytes),
            files: Files::default(),
            disk: DiskMonitor::new(parts.about.election_timeout),
            memory: Memory::default(),
            treats_as_large: false,
            replica,
            snapshots: SnapshotState::new(parts.snapshot_rules, parts.snapshots, usage),
            clients: Clients::default(),
            requests: Requests::new(parts.limits),
            execution: Execution::default(),
            suspects: Suspects::default(),
            long_answers: LongAnswers::default(),
            access: Access::default(),
            audit: Audit::default(),
            archive: ArchiveWatch::default(),
            rosters: Rosters::default(),
            stopping: Stopping::No,
            facts: Facts::new(&parts.about, now),
            figures: Figures::default(),
            about: parts.about,
            budget: Budget::default(),
            outputs: VecDeque::new(),
        };
        driver.count_resumed_log();
        driver.want_outlines();
        driver.check_backlog();
        driver
    }

    /// Takes in something that has happened.
    pub fn handle(&mut self, now: Time, input: DriverInput) {
        self.advance_to(now);
        match input {
            DriverInput::Tick => self.tick(),
            DriverInput::Clock => self.core(Input::Clock),
            DriverInput::Message(message) => self.hear(message),
            DriverInput::CheckpointReport { from, report } => self.hear_report(from, report),
            DriverInput::PeerConnected { peer, boot, address, supports, max_memory } => {
                self.note_limit(peer, max_memory);
                self.identity.lost_members.remove(&peer);
                self.peers.connect(peer, address, supports);
                self.announce_leader(Some(peer));
                self.peers.check_arrivals();
                self.core(Input::Connected { peer, boot });
            }
            DriverInput::PeerDisconnected(peer) => {
                self.forget_excess(peer);
                self.note_unsteady(peer);
                self.peers.disconnect(peer);
                self.files.reads.drop_for_peer(peer);
                self.peers.check_arrivals();
                if self.leadership.follows == Some(peer) {
                    self.refuse_held_reads();
                }
                self.core(Input::Disconnected(peer));
            }
            DriverInput::PortClosed(node) => self.core(Input::PortClosed(node)),
            DriverInput::Priority { node, priority } => self.note_priority(node, priority),
            DriverInput::MaxFeatureLevel { node, level } => self.note_max_level(node, level),
            DriverInput::ClientConnected(client) => self.clients.connect(client),
            DriverInput::ClientSupports { client, level } => self.clients.supports(client, level),
            DriverInput::ClientIs { client, identity, address } => {
                self.clients.identify(client, Origin { identity, address })
            }
            DriverInput::LoginFailed(incident) => self.note_incident(incident),
            DriverInput::ClientsFull(is_full) => self.clients.is_full = is_full,
            DriverInput::FewDescriptors(most) => self.facts.descriptors_for = most,
            DriverInput::CertificateEnds(text) => self.facts.certificate_ends = text,
            DriverInput::CertificatesNotLoaded(text) => self.facts.certificates_not_loaded = text,
            DriverInput::Request { client, request } => self.request(client, request),
            DriverInput::Answer { client, request, answer } => {
                let answer = answer.map_err(RequestRefusal::QuestionFailed);
                self.answer_about_node(client, request, answer);
            }
            DriverInput::ClientSent { client, bytes } => {
                for read in self.clients.sent(client, bytes) {
                    self.requests.reads.push_answerable(read);
                }
                self.replica.machine.resume(client, &self.clients);
            }
            DriverInput::ClientGone(client) => {
                self.clients.remove(client);
                self.forget_long_answers(client);
                let (machine, mut host) = self.streams();
                machine.forget(&mut host, client);
            }
            DriverInput::LogDone { report, took } => self.log_done(report, took),
            DriverInput::LogFull { text } => self.log_full(text),
            DriverInput::FileDone(report) => self.file_done(report),
            DriverInput::JobDone(report) => self.job_done(report),
            DriverInput::SnapshotJobDone(report) => self.snapshot_job_done(report),
            DriverInput::Campaign => self.core(Input::Campaign),
            DriverInput::Abstain(abstains) => self.core(Input::Abstain(abstains)),
            DriverInput::Stop { by } => self.stop(by),
        }
    }

    /// The next thing to do. `None` if nothing is left to do in this turn.
    #[must_use]
    pub fn poll(&mut self) -> Option<DriverOutput> {
        loop {
            if let Some(output) = self.outputs.pop_front() {
                return Some(output);
            }
            while let Some(output) = self.raft.poll() {
                self.carry_out(output);
            }
            // The core has decided by now. If it hasn't installed the snapshot, it never will.
            if let Some(received) = self.snapshots.received.take() {
                self.files.free(Box::new(received));
            }
            self.recent.seal();
            self.check_leadership();
            self.check_leader();
            self.refer_waiting_reads();
            self.answer_transfers();
            self.end_if_another_leads();
            if self.outputs.is_empty() && !self.work() {
                self.check_backlog();
                if self.outputs.is_empty() {
                    return None;
                }
            }
        }
    }

    /// When the next turn is due at the latest. This is the present time if this turn has left
    /// work.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        if self.has_work_left() {
            return Some(self.now);
        }
        let due_at = || due_at(&*self.replica.machine, &self.raft, self.now);
        let leader_only = self.may_propose().then(|| self.replica.checkpoints.deadline(due_at));
        [
            self.raft.deadline(),
            self.leadership.deadline(),
            self.peers.deadline(),
            self.log.deadline(),
            self.disk.deadline(),
            self.file_thread_deadline(),
            self.snapshots_deadline(),
            self.requests.deadline(),
            self.replica.machine.deadline(&self.clients, self.now),
            self.stopping.deadline(),
            self.execution.deadline(),
            self.suspects.deadline(),
            self.audit.deadline(),
            leader_only.flatten(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Whether to read more requests from this client.
    #[must_use]
    pub fn has_room(&self, client: ClientId) -> bool {
        self.clients.has_room(client)
    }

    /// The core, read-only.
    #[must_use]
    pub const fn raft(&self) -> &Raft {
        &self.raft
    }

    #[must_use]
    pub const fn bootstrap(&self) -> &BootstrapEntry {
        &self.bootstrap
    }

    /// The part of the replicated state that every machine has.
    #[must_use]
    pub fn state(&self) -> &Common {
        self.replica.machine.common()
    }

    #[must_use]
    pub fn state_hash(&self) -> u128 {
        self.replica.machine.state_hash()
    }

    #[must_use]
    pub fn machine_type(&self) -> MachineType {
        self.replica.machine.machine_type()
    }

    const fn runs_own_machine(&self) -> bool {
        self.machine_name.is_some()
    }

    /// The store, if it has this type.
    #[must_use]
    pub fn machine<M: Any>(&self) -> Option<&M> {
        self.replica.machine.as_any().downcast_ref()
    }

    /// Whether everything is durable, the other threads are idle, and no output waits.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.log.is_idle()
            && self.files.is_idle()
            && self.execution.is_idle()
            && self.outputs.is_empty()
            && self.raft.is_all_durable()
    }

    /// Makes the node handle small snapshots and entries as it does large ones.
    pub(crate) const fn treat_as_large(&mut self) {
        self.treats_as_large = true;
    }

    pub fn set_limits(&mut self, limits: Limits) {
        self.raft.set_recent_bytes(limits.history_bytes as u64);
        self.requests.limits = limits;
    }

    /// Whether this node leads, and no job relies on the end of its log.
    fn may_propose(&self) -> bool {
        self.leadership.leads.is_some() && !self.execution.holds_log()
    }

    fn core(&mut self, input: Input) {
        self.raft.handle(self.now, input);
    }

    fn notice(&mut self, notice: Notice) {
        self.outputs.push_back(DriverOutput::Notice(notice));
    }

    fn halt(&mut self, halt: Halt) {
        self.outputs.push_back(DriverOutput::Halt(halt));
    }
}
