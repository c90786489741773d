//! A cluster of drivers, with its network, disks and clients.

mod clients;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_consensus::{Config, RoleKind};
use raft_kv_server::{STORE, store_of};
use raft_model::{Batch, Boot, Index, Member, Message, PeerMatch, SnapshotId, Time};
use raft_server::data::directory::{kept_snapshots, loaded};
use raft_server::driver::{
    ClientId, Driver, DriverInput, DriverOutput, Halt, Job, Loading, MachineType, Notice,
    SnapshotRules,
};
use raft_state::kv::{FEATURE_LEVEL, Machine};
use raft_storage::{
    Directory, FileReport, FileWork, FileWorker, LogWork, LogWriter, MemoryDisk, Recovered, Space,
    StorageError,
};
use raft_test_cluster::driver_setup;
use raft_wire::{FrameReader, Incoming, Reply, StorageKind, Traffic};

use self::clients::next_frame;
pub(super) use self::driver_setup::{ON_REQUEST, id, member, voter};

const STEP: Duration = Duration::from_millis(1);

/// The client that sends requests unless a test names another one.
pub(super) const CLIENT: ClientId = ClientId(9);

/// The settings of a test cluster.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) machine: fn() -> MachineType,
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

impl Shape {
    pub(super) fn lone() -> Shape {
        Shape { nodes: 1, ..Shape::default() }
    }
}

impl Default for Shape {
    fn default() -> Shape {
        Shape {
            machine: || STORE,
            nodes: 3,
            seed: 1,
            recent_bytes: 1 << 20,
            max_unpersisted_bytes: 1 << 20,
            segment_bytes: 1 << 20,
            snapshot_rules: ON_REQUEST,
            lease_reads: false,
            max_memory: None,
            storage: StorageKind::Memory,
        }
    }
}

#[derive(Default)]
pub(super) struct Cluster {
    shape: Shape,
    pub(super) now: Time,
    pub(super) nodes: BTreeMap<u16, Node>,
    pub(super) disks: BTreeMap<u16, MemoryDisk>,
    /// Pairs of nodes without a connection.
    cut: BTreeSet<(u16, u16)>,
    /// Nodes whose process is paused. What is sent to them waits.
    pub(super) paused: BTreeSet<u16>,
    /// Nodes whose log thread is stalled.
    pub(super) still: BTreeSet<u16>,
    /// Nodes whose file thread is stalled.
    pub(super) files_still: BTreeSet<u16>,
    /// Nodes whose executor thread is stalled.
    pub(super) executing: BTreeSet<u16>,
    /// Nodes whose snapshot thread is stalled.
    pub(super) snapshots_still: BTreeSet<u16>,
    /// Nodes whose disk has no space for entries.
    pub(super) full: BTreeSet<u16>,
    /// Nodes whose disk has no space for received snapshots.
    pub(super) full_of_chunks: BTreeSet<u16>,
    /// Nodes whose disk has no space for snapshots of their own state.
    pub(super) full_of_snapshots: BTreeSet<u16>,
    /// The space that some nodes measure.
    pub(super) usable_bytes: BTreeMap<u16, u64>,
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
    pub(super) job: Option<Job>,
    pub(super) snapshot_job: Option<Job>,
    /// The bytes in flight from each other node, and the reader for them.
    inbound: BTreeMap<u16, (BytesMut, FrameReader)>,
    /// The connected clients, with the readers for their replies.
    clients: BTreeMap<ClientId, FrameReader>,
}

impl Node {
    pub(super) fn store(&self) -> &Machine {
        store_of(&self.driver)
    }
}

impl Cluster {
    pub(super) fn new(shape: Shape) -> Cluster {
        let disks = (1..=shape.nodes).map(|number| (number, MemoryDisk::default())).collect();
        let mut cluster = Cluster { shape, disks, ..Cluster::default() };
        for number in 1..=shape.nodes {
            cluster.start(number);
        }
        cluster
    }

    /// A cluster with a leader that can commit, and that leader.
    pub(super) fn elected(shape: Shape) -> (Cluster, u16) {
        let mut cluster = Cluster::new(shape);
        let leader = cluster.elect();
        (cluster, leader)
    }

    /// The same 20 ms later, when all nodes have the leader's first entries.
    pub(super) fn settled(shape: Shape) -> (Cluster, u16) {
        let (mut cluster, leader) = Cluster::elected(shape);
        cluster.run(20);
        (cluster, leader)
    }

    /// Starts a node from its disk and connects it to the running ones.
    pub(super) fn start(&mut self, number: u16) {
        let Shape { machine, segment_bytes, nodes, .. } = self.shape;
        let (disk, path) = (self.disks[&number].clone(), Path::new("/data"));
        let options = driver_setup::options(number, segment_bytes);
        let opened = Directory::open(disk, path, options, &mut || Loading::sink(&machine()));
        let recovered = driver_setup::formed(opened, nodes);
        let boot = recovered.restored.boot;
        let node = self.make(number, recovered);
        self.nodes.insert(number, node);
        for other in self.others(number) {
            self.connect(number, other, Boot(1));
            self.connect(other, number, boot);
        }
    }

    fn make(&self, number: u16, recovered: Recovered<MemoryDisk>) -> Node {
        let config = Config {
            election_timeout: Duration::from_millis(100),
            heartbeat_interval: Duration::from_millis(10),
            lease_reads: self.shape.lease_reads,
            max_inflight_bytes: 64 << 10,
            max_inflight_messages: 64,
            max_batch_bytes: 4 << 10,
            max_unpersisted_bytes: self.shape.max_unpersisted_bytes,
            recent_bytes: self.shape.recent_bytes,
            max_waiting_reads: 100,
            keep_entries: 0,
            ..driver_setup::config(number)
        };
        let seed = self.shape.seed.wrapping_mul(31) + u64::from(number) + recovered.restored.boot.0;
        let mut setup = driver_setup::setup(&recovered, config, self.now, seed);
        setup.about.storage = self.shape.storage;
        setup.limits.max_memory = self.shape.max_memory;
        setup.max_batch_bytes = 256 << 10;
        setup.snapshot_rules = self.shape.snapshot_rules;
        let newest = recovered.snapshot.as_ref();
        setup.snapshots =
            kept_snapshots(newest, &recovered.restored.snapshots, recovered.older_time);
        setup.machine = loaded(&(self.shape.machine)(), recovered.snapshot);
        let mut driver = Driver::new(setup, self.now);
        driver.set_permission_entries(recovered.permissions);
        Node {
            driver,
            writer: recovered.writer,
            files: recovered.files,
            log_works: VecDeque::new(),
            file_works: VecDeque::new(),
            job: None,
            snapshot_job: None,
            inbound: BTreeMap::new(),
            clients: BTreeMap::new(),
        }
    }

    /// Kills the node's process. Only what was synced is certain to remain.
    pub(super) fn kill(&mut self, number: u16) {
        self.nodes.remove(&number);
        for other in self.others(number) {
            self.disconnect(other, number);
        }
    }

    /// Gives `number` a new connection to `other`.
    fn connect(&mut self, number: u16, other: u16, boot: Boot) {
        let reader = FrameReader::behind_greeting(Traffic::Peers);
        self.node(number).inbound.insert(other, (BytesMut::new(), reader));
        let address = format!("host{other}:3111");
        let (peer, supports) = (member(other), FEATURE_LEVEL);
        let max_memory = self.memory_of.get(&other).copied();
        let input = DriverInput::PeerConnected { peer, boot, address, supports, max_memory };
        self.handle(number, input);
    }

    fn disconnect(&mut self, number: u16, other: u16) {
        self.node(number).inbound.remove(&other);
        self.handle(number, DriverInput::PeerDisconnected(member(other)));
    }

    /// Cuts the connections between two nodes until [`Cluster::heal`] is called.
    pub(super) fn cut(&mut self, one: u16, other: u16) {
        self.cut.extend([(one, other), (other, one)]);
        self.disconnect(one, other);
        self.disconnect(other, one);
    }

    pub(super) fn isolate(&mut self, number: u16) {
        for other in self.others(number) {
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

    /// The running nodes except this one.
    pub(super) fn others(&self, number: u16) -> Vec<u16> {
        self.nodes.keys().copied().filter(|other| *other != number).collect()
    }

    pub(super) fn handle(&mut self, number: u16, input: DriverInput) {
        let now = self.now;
        self.node(number).driver.handle(now, input);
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
                    self.handle(number, DriverInput::PeerDisconnected(member(other)));
                }
                self.connect(number, other, Boot(2));
            }
            if !self.executing.contains(&number)
                && let Some(job) = self.node(number).job.take()
            {
                self.handle(number, DriverInput::JobDone(job.run(&mut || Duration::ZERO)));
            }
            if !self.snapshots_still.contains(&number)
                && let Some(job) = self.node(number).snapshot_job.take()
            {
                self.handle(number, DriverInput::SnapshotJobDone(job.run(&mut || Duration::ZERO)));
            }
            self.handle(number, DriverInput::Tick);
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
        self.handle(number, DriverInput::Stop { by: self.now + within });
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
                        let report = raft_state::kv::CheckpointReport { index, hash };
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
        let usable = self.usable_bytes.get(&number);
        let space = usable.map(|bytes| Space { free_bytes: *bytes, usable_bytes: *bytes });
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
                FileWork::MeasureSpace if space.is_some() => FileReport::Space(space),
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
                DriverOutput::Execute(job) => self.node(number).job = Some(job),
                DriverOutput::SnapshotJob(job) => self.node(number).snapshot_job = Some(job),
                DriverOutput::Matches { term, matches, .. } => {
                    assert_eq!(self.node(number).driver.raft().leads(), Some(term));
                    self.matches.extend(matches.into_iter().map(|peer_match| (number, peer_match)));
                }
                DriverOutput::Question { client, request, question } => {
                    let answer = Ok(format!("{question:?}").into_bytes());
                    self.handle(number, DriverInput::Answer { client, request, answer });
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

    pub(super) fn feature_level(&self, number: u16) -> u32 {
        self.nodes[&number].driver.state().feature_level()
    }

    /// Waits until the node has applied the present feature level.
    #[track_caller]
    pub(super) fn upgrade(&mut self, number: u16) {
        self.until("the feature level", |cluster| cluster.feature_level(number) == FEATURE_LEVEL);
    }

    /// The notices of a node so far.
    pub(super) fn notices_of(&self, number: u16) -> impl Iterator<Item = &Notice> {
        self.notices.iter().filter(move |(node, _)| *node == number).map(|(_, notice)| notice)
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
