//! A cluster of drivers, with its network, disks and clients.

mod clients;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use self::clients::next_frame;

use crate::kv::{FEATURE_LEVEL, Machine, Settings};
use crate::kv_server::{STORE, store_of};
use crate::model::{
    Batch, Boot, Bootstrap, BootstrapEntry, ClusterId, Configuration, Epoch, Incarnation, Index,
    LogTime, Member, MemberInfo, MemberRole, Message, NodeId, PeerMatch, SnapshotId, Time,
};
use crate::node::data::directory::loaded;
use crate::node::driver::content::Loading;
use crate::node::driver::{
    About, ClientId, Driver, DriverInput, DriverOutput, Halt, Limits, MachineType, Notice, Parts,
    SnapshotRules,
};
use crate::raft::{Config, Raft, RoleKind};
use crate::storage::{
    Directory, FileReport, FileWork, FileWorker, LogWork, LogWriter, MemoryDisk, OpenOptions,
    Opened, Recovered, StorageError, SyncMode,
};
use crate::wire::{FrameReader, Incoming, Reply, StorageKind, Traffic};

const ELECTION: Duration = Duration::from_millis(100);
const HEARTBEAT: Duration = Duration::from_millis(10);
const STEP: Duration = Duration::from_millis(1);

/// The client that sends requests unless a test names another one.
pub(super) const CLIENT: ClientId = ClientId(9);

/// The settings of a test cluster.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) machine: MachineType,
    pub(super) nodes: u16,
    pub(super) seed: u64,
    /// How many bytes of entries are kept in memory.
    pub(super) recent_bytes: u64,
    /// The most bytes of entries that may wait for the disk.
    pub(super) max_unpersisted_bytes: u64,
    /// The size of a segment of the log.
    pub(super) segment_bytes: u64,
    pub(super) snapshot_rules: SnapshotRules,
    pub(super) lease_reads: bool,
    /// The most memory that each node may take.
    pub(super) max_memory: Option<u64>,
    /// Where the nodes say that they keep their data.
    pub(super) storage: StorageKind,
}

impl Default for Shape {
    fn default() -> Shape {
        Shape {
            machine: STORE,
            nodes: 3,
            seed: 1,
            recent_bytes: 1 << 20,
            max_unpersisted_bytes: 1 << 20,
            segment_bytes: 1 << 20,
            snapshot_rules: SnapshotRules {
                min_log_bytes: u64::MAX,
                log_ratio: 1,
                max_age: Duration::MAX,
                max_lag_bytes: 0,
            },
            lease_reads: false,
            max_memory: None,
            storage: StorageKind::Memory,
        }
    }
}

pub(super) struct Cluster {
    shape: Shape,
    pub(super) now: Time,
    pub(super) nodes: BTreeMap<u16, Node>,
    pub(super) disks: BTreeMap<u16, MemoryDisk>,
    bootstrap: BootstrapEntry,
    /// Pairs of nodes without a connection.
    cut: BTreeSet<(u16, u16)>,
    /// Nodes whose process is paused. What is sent to them waits.
    pub(super) paused: BTreeSet<u16>,
    /// Nodes whose log thread is stalled.
    pub(super) still: BTreeSet<u16>,
    /// Nodes whose file thread is stalled.
    pub(super) files_still: BTreeSet<u16>,
    /// Nodes whose disk has no space for entries.
    pub(super) full: BTreeSet<u16>,
    /// Nodes whose disk has no space for received snapshots.
    pub(super) full_of_chunks: BTreeSet<u16>,
    /// Nodes whose disk has no space for snapshots of their own state.
    pub(super) full_of_snapshots: BTreeSet<u16>,
    /// How many of a node's next reads find that the entries were removed.
    pub(super) removed: BTreeMap<u16, usize>,
    /// How much memory some nodes may take, as they tell the others when they connect.
    pub(super) memory_of: BTreeMap<u16, u64>,
    /// Nodes to which the connection is replaced, each once, in a turn in which entries were read
    /// from disk. The flag says whether the driver first learns that the old connection has ended.
    pub(super) renewed: Vec<(u16, bool)>,
    last_request: u64,
    /// The last reply to each request.
    pub(super) replies: BTreeMap<u64, Reply>,
    /// The replies before the last one, for requests with many replies.
    parts: BTreeMap<u64, Vec<Reply>>,
    /// Clients that don't read their replies.
    pub(super) silent: BTreeSet<ClientId>,
    /// The replies that wait for these clients.
    held: Vec<(u16, ClientId, Bytes)>,
    pub(super) notices: Vec<(u16, Notice)>,
    /// The match indexes that each leader has reported.
    pub(super) matches: Vec<(u16, PeerMatch)>,
    pub(super) halts: Vec<(u16, Halt)>,
    pub(super) stopped: BTreeSet<u16>,
}

pub(super) struct Node {
    pub(super) driver: Driver,
    writer: LogWriter<MemoryDisk>,
    files: FileWorker<MemoryDisk>,
    log_works: VecDeque<LogWork>,
    file_works: VecDeque<FileWork>,
    /// The bytes in flight from each other node, and the reader for them.
    inbound: BTreeMap<u16, (BytesMut, FrameReader)>,
    /// The connected clients, with the readers for their replies.
    clients: BTreeMap<ClientId, FrameReader>,
}

pub(super) fn id(number: u16) -> NodeId {
    NodeId::new(number).expect("nodes are counted from 1")
}

pub(super) fn member(number: u16) -> Member {
    Member { id: id(number), incarnation: Incarnation(1000 + u128::from(number)) }
}

fn found(nodes: u16) -> BootstrapEntry {
    let info = |number| MemberInfo {
        id: id(number),
        incarnation: Some(member(number).incarnation),
        standing: MemberRole::Voter,
        address: format!("host{number}:3111"),
    };
    let bootstrap = Bootstrap {
        cluster: ClusterId(7),
        epoch: Epoch(1),
        founder: id(1),
        name: "raft".to_owned(),
        configuration: Configuration::new((1..=nodes).map(info).collect()),
        settings: Settings::default().encode(),
        restored: None,
    };
    BootstrapEntry::make(bootstrap, LogTime(1_000_000_000))
}

fn open(
    disk: &MemoryDisk,
    number: u16,
    bootstrap: &BootstrapEntry,
    Shape { machine, segment_bytes, .. }: Shape,
) -> Recovered<MemoryDisk> {
    let options = OpenOptions {
        node: id(number),
        incarnation: member(number).incarnation,
        seed: u64::from(number),
        segment_bytes,
        sync: SyncMode::Always,
        min_free_bytes: 0,
    };
    let opened =
        Directory::open(disk.clone(), Path::new("/data"), options, &mut || Loading::sink(machine));
    match opened.expect("the disk is good") {
        Opened::Unformed(unformed) => unformed.bootstrap(bootstrap).expect("the disk is good"),
        Opened::Formed(recovered) => *recovered,
    }
}

impl Node {
    pub(super) fn store(&self) -> &Machine {
        store_of(&self.driver)
    }
}

impl Cluster {
    pub(super) fn new(shape: Shape) -> Cluster {
        let mut cluster = Cluster {
            shape,
            now: Time::ZERO,
            nodes: BTreeMap::new(),
            disks: (1..=shape.nodes).map(|number| (number, MemoryDisk::default())).collect(),
            bootstrap: found(shape.nodes),
            cut: BTreeSet::new(),
            paused: BTreeSet::new(),
            still: BTreeSet::new(),
            files_still: BTreeSet::new(),
            full: BTreeSet::new(),
            full_of_chunks: BTreeSet::new(),
            full_of_snapshots: BTreeSet::new(),
            removed: BTreeMap::new(),
            memory_of: BTreeMap::new(),
            renewed: Vec::new(),
            last_request: 0,
            replies: BTreeMap::new(),
            parts: BTreeMap::new(),
            silent: BTreeSet::new(),
            held: Vec::new(),
            notices: Vec::new(),
            matches: Vec::new(),
            halts: Vec::new(),
            stopped: BTreeSet::new(),
        };
        for number in 1..=shape.nodes {
            cluster.start(number);
        }
        cluster
    }

    /// Starts a node from its disk and connects it to the running ones.
    pub(super) fn start(&mut self, number: u16) {
        let recovered = open(&self.disks[&number], number, &self.bootstrap, self.shape);
        let boot = recovered.restored.boot;
        let node = self.make(number, recovered);
        self.nodes.insert(number, node);
        let others: Vec<u16> =
            self.nodes.keys().copied().filter(|other| *other != number).collect();
        for other in others {
            self.connect(number, other, Boot(1));
            self.connect(other, number, boot);
        }
    }

    fn make(&self, number: u16, recovered: Recovered<MemoryDisk>) -> Node {
        let config = Config {
            me: member(number),
            election_timeout: ELECTION,
            heartbeat_interval: HEARTBEAT,
            pre_vote: true,
            check_quorum: true,
            lease_reads: self.shape.lease_reads,
            max_inflight_bytes: 64 << 10,
            max_inflight_messages: 64,
            max_batch_bytes: 4 << 10,
            max_unpersisted_bytes: self.shape.max_unpersisted_bytes,
            recent_bytes: self.shape.recent_bytes,
            max_waiting_reads: 100,
            keep_entries: 0,
        };
        let restored = recovered.restored.clone();
        let about = About {
            me: member(number),
            label: number.to_string(),
            address: format!("host{number}:3111"),
            version: "0".to_owned(),
            feature_level: FEATURE_LEVEL,
            boot: recovered.restored.boot,
            cluster_name: "raft".to_owned(),
            cluster: recovered.cluster,
            epoch: recovered.epoch,
            storage: self.shape.storage,
            election_timeout: ELECTION,
            log_bytes: recovered.log_bytes,
            segments: 1,
        };
        let limits = Limits {
            max_value_bytes: 64 << 10,
            request_timeout: Duration::from_secs(10),
            history_bytes: self.shape.recent_bytes as usize,
            max_memory: self.shape.max_memory,
            excess_memory: None,
        };
        let seed = self.shape.seed.wrapping_mul(31) + u64::from(number) + recovered.restored.boot.0;
        let raft = Raft::new(config, restored, self.now, seed);
        let (machine, snapshots) = loaded(
            self.shape.machine,
            recovered.snapshot,
            &recovered.restored.snapshots,
            recovered.older_time,
        );
        let parts = Parts {
            about,
            limits,
            bootstrap: recovered.bootstrap.clone(),
            raft,
            machine,
            max_batch_bytes: 256 << 10,
            snapshot_rules: self.shape.snapshot_rules,
            snapshots,
        };
        let mut driver = Driver::new(parts, self.now);
        driver.permissions_are_in(recovered.permissions);
        Node {
            driver,
            writer: recovered.writer,
            files: recovered.files,
            log_works: VecDeque::new(),
            file_works: VecDeque::new(),
            inbound: BTreeMap::new(),
            clients: BTreeMap::new(),
        }
    }

    /// Kills the node's process. Only what was synced is certain to remain.
    pub(super) fn kill(&mut self, number: u16) {
        self.nodes.remove(&number);
        for (other, node) in &mut self.nodes {
            if *other != number {
                node.inbound.remove(&number);
                node.driver.handle(self.now, DriverInput::PeerDisconnected(member(number)));
            }
        }
    }

    /// Gives `number` a new connection to `other`.
    fn connect(&mut self, number: u16, other: u16, boot: Boot) {
        let now = self.now;
        let reader = FrameReader::behind_greeting(Traffic::Peers);
        let node = self.node(number);
        node.inbound.insert(other, (BytesMut::new(), reader));
        let address = format!("host{other}:3111");
        let (peer, supports) = (member(other), FEATURE_LEVEL);
        let max_memory = self.memory_of.get(&other).copied();
        let input = DriverInput::PeerConnected { peer, boot, address, supports, max_memory };
        self.node(number).driver.handle(now, input);
    }

    /// Cuts the connections between two nodes until [`Cluster::heal`] is called.
    pub(super) fn cut(&mut self, one: u16, other: u16) {
        self.cut.extend([(one, other), (other, one)]);
        for (number, gone) in [(one, other), (other, one)] {
            let now = self.now;
            let node = self.node(number);
            node.inbound.remove(&gone);
            node.driver.handle(now, DriverInput::PeerDisconnected(member(gone)));
        }
    }

    pub(super) fn isolate(&mut self, number: u16) {
        let others: Vec<u16> =
            self.nodes.keys().copied().filter(|other| *other != number).collect();
        for other in others {
            self.cut(number, other);
        }
    }

    pub(super) fn heal(&mut self) {
        for (one, other) in std::mem::take(&mut self.cut) {
            if self.nodes.contains_key(&one) && self.nodes.contains_key(&other) {
                self.connect(one, other, Boot(1));
            }
        }
    }

    pub(super) fn node(&mut self, number: u16) -> &mut Node {
        self.nodes.get_mut(&number).expect("the node runs")
    }

    /// Lets a millisecond pass: each node receives what is in flight to it and has one turn.
    pub(super) fn step(&mut self) {
        self.now = self.now + STEP;
        let numbers: Vec<u16> = self.nodes.keys().copied().collect();
        for number in numbers {
            if self.paused.contains(&number) {
                continue;
            }
            self.deliver(number);
            if self.work(number)
                && let Some((other, is_told)) = self.renewed.pop()
            {
                if is_told {
                    let (now, gone) = (self.now, DriverInput::PeerDisconnected(member(other)));
                    self.node(number).driver.handle(now, gone);
                }
                self.connect(number, other, Boot(2));
            }
            let now = self.now;
            self.node(number).driver.handle(now, DriverInput::Tick);
            self.drain(number);
        }
    }

    /// Steps until `done` returns true, for at most ten seconds.
    #[track_caller]
    pub(super) fn until(&mut self, what: &str, mut done: impl FnMut(&mut Cluster) -> bool) {
        for _ in 0..10_000 {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("not within ten seconds: {what}");
    }

    /// Tells the node to shut down in good order.
    pub(super) fn stop(&mut self, number: u16, within: Duration) {
        let (now, by) = (self.now, self.now + within);
        self.node(number).driver.handle(now, DriverInput::Stop { by });
    }

    pub(super) fn run(&mut self, milliseconds: u32) {
        for _ in 0..milliseconds {
            self.step();
        }
    }

    fn deliver(&mut self, number: u16) {
        let now = self.now;
        let Node { driver, inbound, .. } = self.node(number);
        for (from, (bytes, reader)) in inbound {
            while let Some(frame) = next_frame(reader, bytes) {
                let input = match frame.decode().expect("drivers send good frames") {
                    Incoming::Message { term, body } => DriverInput::Message(Message {
                        from: member(*from),
                        to: member(number),
                        term,
                        body,
                    }),
                    Incoming::PointReport { index, hash } => {
                        let report = crate::kv::CheckpointReport { index, hash };
                        DriverInput::CheckpointReport { from: member(*from), report }
                    }
                    Incoming::Follows { .. } => continue,
                    other => panic!("members don't send {other:?}"),
                };
                driver.handle(now, input);
            }
        }
    }

    /// Does the work of the node's disk threads. Returns whether entries were read from disk.
    fn work(&mut self, number: u16) -> bool {
        let mut has_read = false;
        let (now, is_still) = (self.now, self.still.contains(&number));
        let are_files_still = self.files_still.contains(&number);
        let is_full = self.full.contains(&number);
        let takes_no_chunks = self.full_of_chunks.contains(&number);
        let takes_no_snapshots = self.full_of_snapshots.contains(&number);
        let mut removed = self.removed.remove(&number).unwrap_or(0);
        let Node { driver, writer, files, log_works, file_works, .. } = self.node(number);
        while !is_still && let Some(work) = log_works.pop_front() {
            if is_full && matches!(&work, LogWork::Write { batches, .. } if !batches.is_empty()) {
                driver.handle(now, DriverInput::LogFull { text: "no room".to_owned() });
                continue;
            }
            let report = writer.perform(work).expect("the disk is good");
            driver.handle(now, DriverInput::LogDone { report, took: Duration::ZERO });
        }
        while !are_files_still && let Some(work) = file_works.pop_front() {
            let report = match work {
                FileWork::StoreChunk { snapshot, offset, .. } if takes_no_chunks => {
                    no_room_for_chunk(files, snapshot, offset)
                }
                FileWork::BeginSnapshot { .. } if takes_no_snapshots => {
                    FileReport::NoRoomForSnapshot(no_room())
                }
                FileWork::Read { ticket, .. } if removed > 0 => {
                    removed -= 1;
                    FileReport::NotHeld { ticket }
                }
                work => files.perform(work).expect("the disk is good"),
            };
            has_read |= matches!(report, FileReport::Entries { .. });
            driver.handle(now, DriverInput::FileDone(report));
        }
        if removed > 0 {
            self.removed.insert(number, removed);
        }
        has_read
    }

    fn drain(&mut self, number: u16) {
        while let Some(output) = self.node(number).driver.poll() {
            match output {
                DriverOutput::ToPeer { peer, frames } => self.carry(number, peer, [frames]),
                DriverOutput::EntriesToPeer { peer, head, entries } => {
                    self.carry(number, peer, [head, entries]);
                }
                DriverOutput::ToClient { client, replies } if self.silent.contains(&client) => {
                    self.held.push((number, client, replies));
                }
                DriverOutput::ToClient { client, replies } => {
                    self.read_replies(number, client, &replies);
                }
                // Frames are carried at once.
                DriverOutput::SendToPeers => {}
                DriverOutput::Log(work) => self.node(number).log_works.push_back(work),
                DriverOutput::File(work) => self.node(number).file_works.push_back(work),
                DriverOutput::Matches { term, matches, .. } => {
                    assert_eq!(self.node(number).driver.raft().leads(), Some(term));
                    self.matches.extend(matches.into_iter().map(|peer_match| (number, peer_match)));
                }
                DriverOutput::Question { client, request, question } => {
                    let (now, answer) = (self.now, Ok(format!("{question:?}").into_bytes()));
                    let answer = DriverInput::Answer { client, request, answer };
                    self.node(number).driver.handle(now, answer);
                }
                DriverOutput::Notice(notice) => self.notices.push((number, notice)),
                DriverOutput::Stopped => {
                    self.stopped.insert(number);
                }
                DriverOutput::Halt(halt) => self.halts.push((number, halt)),
            }
        }
    }

    fn carry<const N: usize>(&mut self, from: u16, to: Member, chunks: [Bytes; N]) {
        if self.cut.contains(&(from, to.id.number())) {
            return;
        }
        let Some(node) = self.nodes.get_mut(&to.id.number()) else { return };
        let Some((bytes, _)) = node.inbound.get_mut(&from) else { return };
        for chunk in chunks {
            bytes.extend_from_slice(&chunk);
        }
    }

    /// Delivers replies that were held back.
    pub(super) fn deliver_replies(&mut self, number: u16, replies: &[Bytes]) {
        for chunk in replies {
            self.read_replies(number, CLIENT, chunk);
        }
    }

    /// How many entries there are in each write that the log thread was given.
    pub(super) fn blocks(&mut self, number: u16) -> Vec<usize> {
        let works = self.node(number).log_works.iter();
        works
            .filter_map(|work| match work {
                LogWork::Write { batches, .. } => Some(batches.iter().map(Batch::len).sum()),
                _ => None,
            })
            .collect()
    }

    /// The leader of the latest term that has one.
    pub(super) fn leader(&self) -> Option<u16> {
        let leads = |(number, node): (&u16, &Node)| Some((node.driver.raft().leads()?, *number));
        self.nodes.iter().filter_map(leads).max().map(|(_, number)| number)
    }

    #[track_caller]
    pub(super) fn elect(&mut self) -> u16 {
        self.until("a leader that can commit", |cluster| {
            cluster.leader().is_some_and(|leader| {
                let status = cluster.nodes[&leader].driver.raft().status();
                status.role == RoleKind::Leader && status.committed_in_term
            })
        });
        self.leader().expect("there is one")
    }

    /// Waits until all running nodes have applied the same entries, and checks that their states
    /// are equal.
    #[track_caller]
    pub(super) fn converge(&mut self) {
        self.until("all have applied what the leader has", |cluster| {
            let Some(leader) = cluster.leader() else { return false };
            let last = cluster.nodes[&leader].driver.raft().last();
            cluster.nodes.values().all(|node| node.driver.state().applied() == last)
        });
        let hashes: BTreeSet<u128> =
            self.nodes.values().map(|node| node.driver.state_hash()).collect();
        assert_eq!(hashes.len(), 1, "the states differ");
    }

    pub(super) fn applied(&self, number: u16) -> Index {
        self.nodes[&number].driver.state().applied().index
    }
}

/// The file thread's report on a chunk for which the disk has no space.
fn no_room_for_chunk(
    files: &mut FileWorker<MemoryDisk>,
    snapshot: SnapshotId,
    offset: u64,
) -> FileReport {
    let nothing = FileWork::StoreChunk { snapshot, offset, bytes: Bytes::new() };
    let Ok(FileReport::ChunkStored { snapshot, has }) = files.perform(nothing) else {
        panic!("it tells what it has");
    };
    FileReport::NoRoomForChunk { snapshot, has, error: no_room() }
}

fn no_room() -> StorageError {
    let source = io::Error::from(io::ErrorKind::StorageFull);
    StorageError::NoSpace { path: "snapshots".into(), bytes: 1, source }
}
