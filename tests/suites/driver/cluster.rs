//! The test harness: a cluster of drivers with a simulated network, disks and clients, and switches
//! for injecting faults.
//!
//! The harness does the work of the node's log, file, executor and snapshot threads inline; see
//! "Threads" in docs/architecture.md.

pub(crate) mod clients;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_consensus::{Config, RoleKind};
use raft_kv_server::{KV_STORE, kv_state_machine};
use raft_model::feature_level::MIN_FEATURE_LEVEL;
use raft_model::{Batch, Boot, Index, Member, Message, PeerMatch, SnapshotId, Time};
use raft_server::data::directory::{retained_snapshots, snapshot_state_or_empty};
use raft_server::driver::{
    ClientId, Driver, DriverInput, DriverOutput, FatalError, Job, MachineType, NodeEvent,
    SnapshotLoader, SnapshotPolicy,
};
use raft_state::kv::{FEATURE_LEVEL, Machine};
use raft_storage::{
    AccessMode, Disk, DiskFile, DiskSpace, FileReport, FileWork, FileWorker, LogWork, LogWriter,
    MemoryDisk, RecoveredStorage, StorageDirectory, StorageError,
};
use raft_test_cluster::driver_setup;
use raft_wire::{DecodedFrame, FrameReader, Reply, StorageKind, TrafficKind};

use self::clients::next_frame;
pub(super) use self::driver_setup::{MANUAL_SNAPSHOTS, id, member, voter};

const STEP_DURATION: Duration = Duration::from_millis(1);

const ETHERNET_MTU: usize = 1500;

/// The client that sends requests unless a test names another one.
pub(super) const CLIENT: ClientId = ClientId(9);

/// The settings of a test cluster.
#[derive(Clone, Copy)]
pub(super) struct ClusterSpec {
    pub(super) machine_type: fn() -> MachineType,
    pub(super) node_count: u16,
    pub(super) seed: u64,
    /// How many bytes of entries are kept in memory.
    pub(super) max_cache_bytes: u64,
    /// The maximum size of the entries that aren't on disk yet.
    pub(super) max_unpersisted_bytes: u64,
    pub(super) max_value_bytes: u64,
    /// The size of a log segment.
    pub(super) segment_bytes: u64,
    pub(super) snapshot_policy: SnapshotPolicy,
    pub(super) lease_reads: bool,
    /// The lowest feature level at which the nodes run a cluster.
    pub(super) lowest_level: u32,
    /// The feature level in the bootstrap entry.
    pub(super) initial_level: u32,
    /// The memory limit of each node.
    pub(super) max_memory: Option<u64>,
    /// The storage kind that the nodes report. Their disks are always in memory.
    pub(super) storage: StorageKind,
}

impl ClusterSpec {
    pub(super) fn single_node() -> ClusterSpec {
        ClusterSpec { node_count: 1, ..ClusterSpec::default() }
    }
}

impl Default for ClusterSpec {
    fn default() -> ClusterSpec {
        ClusterSpec {
            machine_type: || KV_STORE,
            node_count: 3,
            seed: 1,
            max_cache_bytes: 1 << 20,
            max_unpersisted_bytes: 1 << 20,
            max_value_bytes: 64 << 10,
            segment_bytes: 1 << 20,
            snapshot_policy: MANUAL_SNAPSHOTS,
            lease_reads: false,
            lowest_level: MIN_FEATURE_LEVEL,
            initial_level: 0,
            max_memory: None,
            storage: StorageKind::Memory,
        }
    }
}

/// A simulated cluster. Nodes are identified by their `u16` node id, starting at 1.
#[derive(Default)]
pub(super) struct Cluster {
    spec: ClusterSpec,
    pub(super) now: Time,
    pub(super) nodes: BTreeMap<u16, TestNode>,
    pub(super) disks: BTreeMap<u16, MemoryDisk>,
    /// Pairs of nodes without a connection.
    cut_links: BTreeSet<(u16, u16)>,
    /// Nodes that get only small messages. A large one blocks its connection in that direction,
    /// until [`Cluster::heal`] is called.
    pub(super) small_mtu_nodes: BTreeSet<u16>,
    /// Nodes whose process is paused. Messages to them are queued.
    pub(super) paused_nodes: BTreeSet<u16>,
    /// Nodes whose log thread is stalled.
    pub(super) stalled_log_threads: BTreeSet<u16>,
    /// Nodes whose file thread is stalled.
    pub(super) stalled_file_threads: BTreeSet<u16>,
    /// Nodes whose executor thread is stalled.
    pub(super) stalled_executors: BTreeSet<u16>,
    /// Nodes whose snapshot thread is stalled.
    pub(super) stalled_snapshot_threads: BTreeSet<u16>,
    /// Nodes whose disk has no space for entries.
    pub(super) no_space_for_log: BTreeSet<u16>,
    /// Nodes whose disk has no space for received snapshots.
    pub(super) no_space_for_chunks: BTreeSet<u16>,
    /// Nodes whose disk has no space for snapshots of their own state.
    pub(super) no_space_for_snapshots: BTreeSet<u16>,
    /// How long the removal of each MiB of a file keeps a file thread busy.
    pub(super) removal_time_per_mib: Duration,
    /// Overrides the free disk space that a node measures.
    pub(super) usable_bytes: BTreeMap<u16, u64>,
    /// Nodes that can't measure their disk space.
    pub(super) unmeasurable_volumes: BTreeSet<u16>,
    /// How many of a node's next log reads find that the entries have been compacted.
    pub(super) compacted_reads: BTreeMap<u16, usize>,
    /// The memory limit that a node advertises to its peers when it connects.
    pub(super) advertised_memory: BTreeMap<u16, u64>,
    /// Peers to reconnect to, one per iteration in which a node reads entries from disk. The flag
    /// says whether the driver is first notified that the old connection has closed.
    pub(super) pending_reconnects: Vec<(u16, bool)>,
    last_request_id: u64,
    /// The final reply to each request.
    pub(super) replies: BTreeMap<u64, Reply>,
    /// The replies that precede the final one, for streaming requests.
    partial_replies: BTreeMap<u64, Vec<Reply>>,
    /// Clients that don't read their replies.
    pub(super) stalled_clients: BTreeSet<ClientId>,
    /// The replies queued for stalled clients.
    unread_replies: Vec<(u16, ClientId, Bytes)>,
    pub(super) events: Vec<(u16, NodeEvent)>,
    /// The match indexes that each leader has reported.
    pub(super) match_reports: Vec<(u16, PeerMatch)>,
    pub(super) fatal_errors: Vec<(u16, FatalError)>,
    /// Nodes that have completed a graceful shutdown.
    pub(super) stopped_nodes: BTreeSet<u16>,
}

pub(super) struct TestNode {
    pub(super) driver: Driver,
    writer: LogWriter<MemoryDisk>,
    file_worker: FileWorker<MemoryDisk>,
    log_queue: VecDeque<LogWork>,
    file_queue: VecDeque<FileWork>,
    /// The report of a slow removal, and when it ends.
    delayed_report: Option<(Time, FileReport)>,
    /// The work that is queued for the executor thread.
    pub(super) executor_job: Option<Job>,
    /// The work that is queued for the snapshot thread.
    pub(super) snapshot_job: Option<Job>,
    /// The bytes in flight from each other node, and the reader for them.
    inbound: BTreeMap<u16, (BytesMut, FrameReader)>,
    /// The connected clients, with the readers for their replies.
    clients: BTreeMap<ClientId, FrameReader>,
}

impl TestNode {
    pub(super) fn store(&self) -> &Machine {
        kv_state_machine(&self.driver)
    }
}

impl Cluster {
    pub(super) fn new(spec: ClusterSpec) -> Cluster {
        let disks = (1..=spec.node_count).map(|node_id| (node_id, MemoryDisk::default())).collect();
        let mut cluster = Cluster { spec, disks, ..Cluster::default() };
        for node_id in 1..=spec.node_count {
            cluster.start(node_id);
        }
        cluster
    }

    /// Starts a cluster, and waits for a leader that takes writes. Returns the cluster and the
    /// leader.
    pub(super) fn start_and_elect(spec: ClusterSpec) -> (Cluster, u16) {
        let mut cluster = Cluster::new(spec);
        let leader = cluster.wait_for_leader();
        cluster.run_until("the first level", |cluster| cluster.feature_level(leader) > 0);
        (cluster, leader)
    }

    /// Like `start_and_elect`, then runs for 20 ms so that all nodes have the leader's first
    /// entries.
    pub(super) fn start_and_settle(spec: ClusterSpec) -> (Cluster, u16) {
        let (mut cluster, leader) = Cluster::start_and_elect(spec);
        cluster.run_ms(20);
        (cluster, leader)
    }

    /// Starts a node from its disk and connects it to the running nodes.
    pub(super) fn start(&mut self, node_id: u16) {
        let ClusterSpec { machine_type, segment_bytes, node_count, initial_level, .. } = self.spec;
        let (disk, path) = (self.disks[&node_id].clone(), Path::new("/data"));
        let options = driver_setup::open_options(node_id, segment_bytes);
        let open_result = StorageDirectory::open(disk, path, options, &mut || {
            SnapshotLoader::sink(&machine_type())
        });
        let recovered = driver_setup::ensure_bootstrapped(open_result, node_count, initial_level);
        let boot = recovered.initial_state.boot;
        let node = self.build_node(node_id, recovered);
        self.nodes.insert(node_id, node);
        for peer_id in self.peers(node_id) {
            self.connect(node_id, peer_id, Boot(1));
            self.connect(peer_id, node_id, boot);
        }
    }

    fn build_node(&self, node_id: u16, recovered: RecoveredStorage<MemoryDisk>) -> TestNode {
        let config = Config {
            election_timeout: Duration::from_millis(100),
            heartbeat_interval: Duration::from_millis(10),
            lease_reads: self.spec.lease_reads,
            max_inflight_bytes: 64 << 10,
            max_inflight_messages: 64,
            max_batch_bytes: 4 << 10,
            max_unpersisted_bytes: self.spec.max_unpersisted_bytes,
            max_cache_bytes: self.spec.max_cache_bytes,
            max_pending_reads: 100,
            keep_entries: 0,
            ..driver_setup::raft_config(node_id)
        };
        let seed =
            self.spec.seed.wrapping_mul(31) + u64::from(node_id) + recovered.initial_state.boot.0;
        let mut setup = driver_setup::setup(&recovered, config, self.now, seed);
        setup.metadata.feature_levels.lowest = self.spec.lowest_level;
        setup.metadata.storage = self.spec.storage;
        setup.limits.max_value_bytes = self.spec.max_value_bytes;
        setup.limits.max_memory = self.spec.max_memory;
        setup.max_batch_bytes = 256 << 10;
        setup.snapshot_policy = self.spec.snapshot_policy;
        let newest_snapshot = recovered.snapshot.as_ref();
        setup.snapshots = retained_snapshots(
            newest_snapshot,
            &recovered.initial_state.snapshots,
            recovered.older_snapshot_time,
        );
        setup.machine = snapshot_state_or_empty(&(self.spec.machine_type)(), recovered.snapshot);
        let mut driver = Driver::new(setup, self.now);
        driver.set_permission_entries(recovered.permissions);
        TestNode {
            driver,
            writer: recovered.writer,
            file_worker: recovered.file_worker,
            log_queue: VecDeque::new(),
            file_queue: VecDeque::new(),
            delayed_report: None,
            executor_job: None,
            snapshot_job: None,
            inbound: BTreeMap::new(),
            clients: BTreeMap::new(),
        }
    }

    /// Kills the node's process. Only what was synced is certain to remain.
    pub(super) fn kill(&mut self, node_id: u16) {
        self.nodes.remove(&node_id);
        for peer_id in self.peers(node_id) {
            self.disconnect(peer_id, node_id);
        }
    }

    /// Gives `node_id` a new connection to `peer_id`. `boot` is the number of times that the peer
    /// claims to have started.
    fn connect(&mut self, node_id: u16, peer_id: u16, boot: Boot) {
        let reader = FrameReader::after_handshake(TrafficKind::Peers);
        self.node(node_id).inbound.insert(peer_id, (BytesMut::new(), reader));
        let address = format!("host{peer_id}:3111");
        let (peer, max_feature_level) = (member(peer_id), FEATURE_LEVEL);
        let max_memory = self.advertised_memory.get(&peer_id).copied();
        let input =
            DriverInput::PeerConnected { peer, boot, address, max_feature_level, max_memory };
        self.handle(node_id, input);
    }

    fn disconnect(&mut self, node_id: u16, peer_id: u16) {
        self.node(node_id).inbound.remove(&peer_id);
        self.handle(node_id, DriverInput::PeerDisconnected(member(peer_id)));
    }

    /// Cuts the connections between two nodes until [`Cluster::heal`] is called.
    pub(super) fn cut_link(&mut self, node_id: u16, peer_id: u16) {
        self.cut_links.extend([(node_id, peer_id), (peer_id, node_id)]);
        self.disconnect(node_id, peer_id);
        self.disconnect(peer_id, node_id);
    }

    pub(super) fn isolate(&mut self, node_id: u16) {
        for peer_id in self.peers(node_id) {
            self.cut_link(node_id, peer_id);
        }
    }

    pub(super) fn heal(&mut self) {
        for (node_id, peer_id) in std::mem::take(&mut self.cut_links) {
            if self.nodes.contains_key(&node_id) && self.nodes.contains_key(&peer_id) {
                self.connect(node_id, peer_id, Boot(1));
            }
        }
    }

    pub(super) fn node(&mut self, node_id: u16) -> &mut TestNode {
        self.nodes.get_mut(&node_id).expect("the node isn't running")
    }

    /// The running nodes except `node_id`.
    pub(super) fn peers(&self, node_id: u16) -> Vec<u16> {
        self.nodes.keys().copied().filter(|peer_id| *peer_id != node_id).collect()
    }

    pub(super) fn handle(&mut self, node_id: u16, input: DriverInput) {
        let now = self.now;
        self.node(node_id).driver.handle(now, input);
    }

    /// Advances time by a millisecond: each node receives its in-flight messages and runs one event
    /// loop iteration.
    pub(super) fn step(&mut self) {
        self.now = self.now + STEP_DURATION;
        let node_ids: Vec<u16> = self.nodes.keys().copied().collect();
        for node_id in node_ids {
            if self.paused_nodes.contains(&node_id) {
                continue;
            }
            self.deliver_messages(node_id);
            if self.run_disk_threads(node_id)
                && let Some((peer_id, notify_disconnect)) = self.pending_reconnects.pop()
            {
                if notify_disconnect {
                    self.handle(node_id, DriverInput::PeerDisconnected(member(peer_id)));
                }
                self.connect(node_id, peer_id, Boot(2));
            }
            if !self.stalled_executors.contains(&node_id)
                && let Some(job) = self.node(node_id).executor_job.take()
            {
                self.handle(node_id, DriverInput::JobDone(job.run(&mut || Duration::ZERO)));
            }
            if !self.stalled_snapshot_threads.contains(&node_id)
                && let Some(job) = self.node(node_id).snapshot_job.take()
            {
                self.handle(node_id, DriverInput::SnapshotJobDone(job.run(&mut || Duration::ZERO)));
            }
            self.handle(node_id, DriverInput::Tick);
            self.drain_outputs(node_id);
        }
    }

    /// Steps until `condition` returns true. Panics after ten simulated seconds.
    #[track_caller]
    pub(super) fn run_until(
        &mut self,
        description: &str,
        mut condition: impl FnMut(&mut Cluster) -> bool,
    ) {
        for _ in 0..10_000 {
            if condition(self) {
                return;
            }
            self.step();
        }
        panic!("condition not reached within ten seconds: {description}");
    }

    /// Starts a graceful shutdown of the node.
    pub(super) fn stop(&mut self, node_id: u16, grace_period: Duration) {
        self.handle(node_id, DriverInput::Stop { deadline: self.now + grace_period });
    }

    pub(super) fn run_ms(&mut self, milliseconds: u32) {
        for _ in 0..milliseconds {
            self.step();
        }
    }

    fn deliver_messages(&mut self, node_id: u16) {
        let now = self.now;
        let TestNode { driver, inbound, .. } = self.node(node_id);
        for (from, (bytes, reader)) in inbound {
            while let Some(frame) = next_frame(reader, bytes) {
                let input = match frame.decode().expect("a driver sent an invalid frame") {
                    DecodedFrame::Message { term, body } => DriverInput::Message(Message {
                        from: member(*from),
                        to: member(node_id),
                        term,
                        body,
                    }),
                    DecodedFrame::PointReport { index, hash } => {
                        let report = raft_state::kv::CheckpointReport { index, hash };
                        DriverInput::CheckpointReport { from: member(*from), report }
                    }
                    DecodedFrame::Follows { .. } => continue,
                    other => panic!("members don't send {other:?}"),
                };
                driver.handle(now, input);
            }
        }
    }

    /// Does the work of the node's disk threads. Returns whether entries were read from disk.
    fn run_disk_threads(&mut self, node_id: u16) -> bool {
        let mut has_read_entries = false;
        let (now, is_log_stalled) = (self.now, self.stalled_log_threads.contains(&node_id));
        let is_file_thread_stalled = self.stalled_file_threads.contains(&node_id);
        let no_log_space = self.no_space_for_log.contains(&node_id);
        let no_chunk_space = self.no_space_for_chunks.contains(&node_id);
        let no_snapshot_space = self.no_space_for_snapshots.contains(&node_id);
        let usable_bytes = self.usable_bytes.get(&node_id);
        let space =
            usable_bytes.map(|bytes| DiskSpace { free_bytes: *bytes, usable_bytes: *bytes });
        let is_unmeasurable = self.unmeasurable_volumes.contains(&node_id);
        let mut compacted_reads = self.compacted_reads.remove(&node_id).unwrap_or(0);
        let (disk, removal_time_per_mib) =
            (self.disks[&node_id].clone(), self.removal_time_per_mib);
        let TestNode { driver, writer, file_worker, log_queue, file_queue, delayed_report, .. } =
            self.node(node_id);
        if let Some((_, report)) = delayed_report.take_if(|(ends_at, _)| *ends_at <= now) {
            driver.handle(now, DriverInput::FileDone(report));
        }
        while !is_log_stalled && let Some(work) = log_queue.pop_front() {
            if no_log_space
                && matches!(&work, LogWork::Write { batches, .. } if !batches.is_empty())
            {
                let source = std::io::ErrorKind::StorageFull.into();
                let error =
                    raft_storage::StorageError::NoSpace { path: "log".into(), bytes: 1, source };
                driver.handle(now, DriverInput::LogFull { error });
                continue;
            }
            let report = writer.perform(work).expect("unexpected disk error");
            driver.handle(now, DriverInput::LogDone { report, elapsed: Duration::ZERO });
        }
        while !is_file_thread_stalled && let Some(work) = file_queue.pop_front() {
            let report = match work {
                FileWork::StoreChunk { snapshot, offset, .. } if no_chunk_space => {
                    chunk_no_space_report(file_worker, snapshot, offset)
                }
                FileWork::StartSnapshot { .. } if no_snapshot_space => {
                    FileReport::NoSpaceForSnapshot(no_space_error())
                }
                FileWork::MeasureSpace if is_unmeasurable => {
                    FileReport::Space(Err(no_space_error()))
                }
                FileWork::MeasureSpace if space.is_some() => FileReport::Space(Ok(space.unwrap())),
                FileWork::ReadEntries { request_id, .. } if compacted_reads > 0 => {
                    compacted_reads -= 1;
                    FileReport::EntriesUnavailable { request_id }
                }
                FileWork::Compact { .. } | FileWork::DropSnapshots { .. }
                    if !removal_time_per_mib.is_zero() =>
                {
                    let bytes_before = data_bytes(&disk);
                    let report = file_worker.perform(work).expect("unexpected disk error");
                    let removed_mib = ((bytes_before - data_bytes(&disk)) >> 20) as u32;
                    *delayed_report = Some((now + removal_time_per_mib * removed_mib, report));
                    continue;
                }
                work => file_worker.perform(work).expect("unexpected disk error"),
            };
            has_read_entries |= matches!(report, FileReport::Entries { .. });
            driver.handle(now, DriverInput::FileDone(report));
        }
        if compacted_reads > 0 {
            self.compacted_reads.insert(node_id, compacted_reads);
        }
        has_read_entries
    }

    fn drain_outputs(&mut self, node_id: u16) {
        while let Some(output) = self.node(node_id).driver.poll() {
            match output {
                DriverOutput::SendToPeer { peer, frames } => self.transmit(node_id, peer, [frames]),
                DriverOutput::SendEntries { peer, header, entries } => {
                    self.transmit(node_id, peer, [header, entries]);
                }
                DriverOutput::SendToClient { client, replies }
                    if self.stalled_clients.contains(&client) =>
                {
                    self.unread_replies.push((node_id, client, replies));
                }
                DriverOutput::SendToClient { client, replies } => {
                    self.read_replies(node_id, client, &replies);
                }
                // Frames are transmitted immediately, so there is nothing to flush.
                DriverOutput::FlushPeers => {}
                DriverOutput::Log(work) => self.node(node_id).log_queue.push_back(work),
                DriverOutput::File(work) => self.node(node_id).file_queue.push_back(work),
                DriverOutput::Lineage(_) => unreachable!("only the shell saves the lineage"),
                DriverOutput::Execute(job) => self.node(node_id).executor_job = Some(job),
                DriverOutput::SnapshotJob(job) => self.node(node_id).snapshot_job = Some(job),
                DriverOutput::MatchIndexes { term, matches, .. } => {
                    assert_eq!(self.node(node_id).driver.raft().leadership_term(), Some(term));
                    self.match_reports
                        .extend(matches.into_iter().map(|peer_match| (node_id, peer_match)));
                }
                DriverOutput::AdminRequest { client, request_id, request } => {
                    let response = Ok(format!("{request:?}").into_bytes());
                    self.handle(
                        node_id,
                        DriverInput::AdminResponse { client, request_id, response },
                    );
                }
                DriverOutput::Event(event) => self.events.push((node_id, event)),
                DriverOutput::Stopped => {
                    self.stopped_nodes.insert(node_id);
                }
                DriverOutput::Halt(error) => self.fatal_errors.push((node_id, error)),
            }
        }
    }

    fn transmit<const N: usize>(&mut self, from: u16, to: Member, chunks: [Bytes; N]) {
        let is_large = chunks.iter().any(|chunk| chunk.len() > ETHERNET_MTU);
        if is_large && self.small_mtu_nodes.contains(&to.id.number()) {
            self.cut_links.insert((from, to.id.number()));
        }
        if self.cut_links.contains(&(from, to.id.number())) {
            return;
        }
        let Some(node) = self.nodes.get_mut(&to.id.number()) else { return };
        let Some((bytes, _)) = node.inbound.get_mut(&from) else { return };
        for chunk in chunks {
            bytes.extend_from_slice(&chunk);
        }
    }

    /// The number of entries in each write that is queued for the log thread.
    pub(super) fn queued_write_sizes(&mut self, node_id: u16) -> Vec<usize> {
        let queue = self.node(node_id).log_queue.iter();
        queue
            .filter_map(|work| match work {
                LogWork::Write { batches, .. } => Some(batches.iter().map(Batch::len).sum()),
                _ => None,
            })
            .collect()
    }

    /// The leader of the latest term that has one.
    pub(super) fn leader(&self) -> Option<u16> {
        let leader_term = |(node_id, node): (&u16, &TestNode)| {
            Some((node.driver.raft().leadership_term()?, *node_id))
        };
        self.nodes.iter().filter_map(leader_term).max().map(|(_, node_id)| node_id)
    }

    #[track_caller]
    pub(super) fn wait_for_leader(&mut self) -> u16 {
        self.run_until("a leader that can commit", |cluster| {
            cluster.leader().is_some_and(|leader| {
                let status = cluster.nodes[&leader].driver.raft().status();
                status.role == RoleKind::Leader && status.has_committed_in_term
            })
        });
        self.leader().expect("a leader was elected")
    }

    /// Waits until all running nodes have applied the same entries, and checks that their states
    /// are equal.
    #[track_caller]
    pub(super) fn converge(&mut self) {
        self.run_until("all nodes have applied the leader's log", |cluster| {
            let Some(leader) = cluster.leader() else { return false };
            let last_log_id = cluster.nodes[&leader].driver.raft().last_log_id();
            cluster.nodes.values().all(|node| node.driver.state().applied() == last_log_id)
        });
        let hashes: BTreeSet<u128> =
            self.nodes.values().map(|node| node.driver.state_hash()).collect();
        assert_eq!(hashes.len(), 1, "the states differ");
    }

    pub(super) fn feature_level(&self, node_id: u16) -> u32 {
        self.nodes[&node_id].driver.state().feature_level()
    }

    /// Waits until the node has applied the latest feature level.
    #[track_caller]
    pub(super) fn wait_for_upgrade(&mut self, node_id: u16) {
        self.run_until("the feature level", |cluster| {
            cluster.feature_level(node_id) == FEATURE_LEVEL
        });
    }

    /// The events that a node has emitted so far.
    pub(super) fn node_events(&self, node_id: u16) -> impl Iterator<Item = &NodeEvent> {
        self.events.iter().filter(move |(node, _)| *node == node_id).map(|(_, event)| event)
    }

    pub(super) fn applied_index(&self, node_id: u16) -> Index {
        self.nodes[&node_id].driver.state().applied().index
    }
}

/// The size of a node's log and snapshots.
pub(super) fn data_bytes(disk: &MemoryDisk) -> u64 {
    let directory_bytes = |directory: &Path| {
        let length = |name| disk.open(&directory.join(name), AccessMode::Read)?.length();
        disk.list(directory)?.into_iter().map(length).sum::<io::Result<u64>>()
    };
    let sizes = ["/data/log", "/data/snapshots"].map(|path| directory_bytes(Path::new(path)));
    sizes.into_iter().sum::<io::Result<u64>>().expect("the directory can be read")
}

/// The file thread's report on a chunk for which the disk has no space.
fn chunk_no_space_report(
    file_worker: &mut FileWorker<MemoryDisk>,
    snapshot: SnapshotId,
    offset: u64,
) -> FileReport {
    let empty_chunk = FileWork::StoreChunk { snapshot, offset, bytes: Bytes::new() };
    let Ok(FileReport::ChunkStored { snapshot, next_offset }) = file_worker.perform(empty_chunk)
    else {
        panic!("an empty chunk must report the stored length");
    };
    FileReport::NoSpaceForChunk { snapshot, next_offset, error: no_space_error() }
}

fn no_space_error() -> StorageError {
    let source = io::Error::from(io::ErrorKind::StorageFull);
    StorageError::NoSpace { path: "snapshots".into(), bytes: 1, source }
}
