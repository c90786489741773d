//! A simulated host, with its disk, its clock and the node process that runs on it. Times are in
//! nanoseconds of simulated time.

pub(super) mod clock;
pub(super) mod disks;
mod exits;
mod jobs;
pub(super) mod process;
pub(super) mod sim_io;
pub(super) mod state_machine_files;
mod workers;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use raft_consensus::Raft;
use raft_model::{Index, NodeId};
use raft_ops::config::{self, Config, Overrides};
use raft_server::driver::Driver;
use raft_server::{BootstrapMode, DataDirectory, Job, Readiness, Server, WorkerReport};

use self::clock::SimClock;
use self::disks::DATA_DIR;
use self::jobs::RunningJob;
use self::sim_io::SimIo;
use super::faults::auto_joins::LeaderView;
use super::faults::bootstraps::initial_bootstrap_mode;
use super::invariants::admission::AdmissionChecker;
use super::invariants::forks::{DirectoryView, ProcessView};
use super::invariants::retries::RetryChecker;
use super::invariants::stale_reads::{CommitKnowledge, ReadFloor};
use super::network::socket_addr;
use super::scenario::Scenario;
use crate::disk::SimulatedDisk;

/// The lifecycle state of a host's process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum HostState {
    Stopped,
    /// The process is reading its disk.
    Starting,
    Running,
    /// The host is permanently out of service, for the given reason.
    Retired(String),
}

pub(crate) struct SimHost {
    pub(crate) node_id: NodeId,
    pub(crate) config: Config,
    /// The index of the host's address in the simulated network.
    pub(crate) address_index: usize,
    /// How the node starts when its directory is empty.
    pub(crate) bootstrap_mode: BootstrapMode,
    /// Whether the node was removed from the cluster, so that its directory will be deleted.
    pub(crate) is_wipe_scheduled: bool,
    /// The highest feature level that the binary on this host supports.
    pub(crate) feature_level: u32,
    pub(crate) disk: SimulatedDisk,
    pub(crate) clock: Rc<Cell<SimClock>>,
    pub(crate) state: HostState,
    pub(crate) server: Option<Box<Server<SimIo>>>,
    pub(crate) process: ProcessState,
    /// Incremented whenever the process dies, so that events for an earlier process can be ignored.
    pub(crate) generation: u64,
    /// The number of the next event loop iteration. Scheduled iterations with a lower number are
    /// cancelled.
    pub(crate) iteration: u64,
    /// The time at which the current event loop iteration ends.
    pub(crate) busy_until: u64,
    pub(crate) paused_until: u64,
    /// The time until which I/O on all files except the log is slow.
    pub(crate) files_slow_until: u64,
    /// The time at which the last pending disk operation completes.
    pub(crate) disk_busy_until: u64,
    /// Whether the directory was wiped or corrupted, or is a copy, so that peers may reject the
    /// node.
    pub(crate) is_tainted: bool,
    /// The torn write that the last start had to leave in the file. Only a segment with a successor
    /// may be shortened, and the disk had no space for one.
    uncut_tail: Option<raft_storage::TornTail>,
    /// Whether `accidents.rs` installed this node under another node's id. The usual checks skip
    /// it.
    pub(crate) is_intruder: bool,
    /// Whether the host runs a clone of another host's node.
    pub(crate) is_clone: bool,
    /// What the checker knows about the data directory.
    pub(crate) directory: DirectoryView,
    pub(crate) read_floor: ReadFloor,
    /// Whether a file has disappeared since the last start.
    pub(crate) has_lost_file: bool,
    /// The number of log writes that were misdirected since the last start.
    pub(crate) misdirected_writes: usize,
}

/// How far a process has come with a graceful shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum StopProgress {
    #[default]
    NotRequested,
    /// As in the real event loop, the next iteration handles the signal after it has read the clock.
    SignalPending,
    StartedAt(u64),
}

/// The state that is discarded, along with the server, when a process dies.
#[derive(Default)]
pub(crate) struct ProcessState {
    pub(crate) next_iteration_at: Option<u64>,
    /// The timeout that the process requested after its last iteration.
    pub(crate) poll_timeout: Option<Duration>,
    /// Whether the process is paused in the middle of an iteration.
    pub(crate) is_mid_iteration: bool,
    pub(crate) ready_connections: Vec<(usize, Readiness)>,
    pub(crate) has_pending_accept: bool,
    pub(crate) stop: StopProgress,
    /// The results of background threads that the next iteration handles.
    pub(crate) reports: Vec<WorkerReport>,
    /// The next reports of the log thread, the file thread and the lineage thread.
    pub(crate) log_report: Option<WorkerReport>,
    pub(crate) file_report: Option<WorkerReport>,
    pub(crate) lineage_report: Option<WorkerReport>,
    /// The job of the executor thread, which runs commands outside the event loop.
    pub(crate) job: Option<RunningJob>,
    /// The report of a job whose time on a slow state machine hasn't passed yet.
    pub(crate) slow_job_report: Option<WorkerReport>,
    /// The job of the snapshot thread.
    pub(crate) snapshot_job: Option<Job>,
    /// When the log thread first attempted its current work. Work is retried while the disk is
    /// full.
    pub(crate) log_busy_since: Option<u64>,
    /// Until when the file thread holds the lock on the hard state, which the log thread needs.
    pub(crate) hard_state_locked_until: u64,
    /// What the process must know about its peers.
    pub(crate) admission: AdmissionChecker,
    /// The numbered writes that the process has appended as leader.
    pub(crate) retries: RetryChecker,
    /// The state of the process at the last check.
    pub(crate) view: ProcessView,
    pub(crate) commit_knowledge: CommitKnowledge,
    /// The host id and generation of each peer process that could prove, when this process started,
    /// that this node had lost entries or terms.
    pub(crate) loss_witnesses: Vec<(usize, u64)>,
    /// The leader's view after its last iteration. It is set only if no operator changes the
    /// membership.
    pub(crate) leader_view: Option<LeaderView>,
    /// The opened storage, until the server takes it over.
    pub(crate) data_directory: Option<DataDirectory>,
    /// Whether the process is a member of a cluster.
    pub(crate) is_member: bool,
    /// Whether the process appends to a reused segment.
    pub(crate) has_reused_segment: bool,
    /// The last log index at the time when the process became a member.
    pub(crate) last_index_at_start: Index,
    /// When the delay that was injected into the replay's first read ends. `None` until that read.
    pub(crate) replay_delayed_until: Option<u64>,
}

impl SimHost {
    pub(crate) fn new(scenario: &Scenario, host_id: usize) -> SimHost {
        let node_id = NodeId::new(host_id as u16 + 1).expect("node ids start at 1");
        let is_spare = (scenario.initial_nodes..scenario.initial_nodes + scenario.spare_nodes)
            .contains(&host_id);
        // Initial members know each other; a node that waits to be added knows all nodes.
        let known_node_count =
            scenario.initial_nodes + if is_spare { scenario.spare_nodes } else { 0 };
        SimHost {
            node_id,
            config: build_config(scenario, host_id, &Vec::from_iter(0..known_node_count)),
            address_index: host_id,
            bootstrap_mode: if is_spare {
                BootstrapMode::Join(None)
            } else {
                initial_bootstrap_mode(scenario)
            },
            is_wipe_scheduled: false,
            feature_level: scenario.initial_feature_level(host_id),
            disk: SimulatedDisk::for_host(scenario, host_id),
            clock: Rc::default(),
            state: HostState::Stopped,
            server: None,
            generation: 0,
            process: ProcessState::default(),
            iteration: 0,
            busy_until: 0,
            paused_until: 0,
            files_slow_until: 0,
            disk_busy_until: 0,
            is_tainted: false,
            uncut_tail: None,
            is_intruder: false,
            is_clone: false,
            directory: DirectoryView::default(),
            read_floor: ReadFloor::default(),
            has_lost_file: false,
            misdirected_writes: 0,
        }
    }

    pub(crate) fn address(&self) -> String {
        let node = self.config.node_by_id(self.node_id);
        node.map(|node| node.address().to_string()).unwrap_or_default()
    }

    /// Returns the node id minus 1.
    pub(crate) fn node_index(&self) -> usize {
        usize::from(self.node_id.number()) - 1
    }

    pub(crate) const fn is_retired(&self) -> bool {
        matches!(self.state, HostState::Retired(_))
    }

    /// Whether a process is starting or running.
    pub(crate) const fn is_alive(&self) -> bool {
        matches!(self.state, HostState::Running | HostState::Starting)
    }

    /// The driver, once the process is a member of a cluster.
    pub(crate) fn driver(&self) -> Option<&Driver> {
        self.server.as_ref()?.driver()
    }

    pub(crate) fn raft(&self) -> Option<&Raft> {
        Some(self.driver()?.raft())
    }
}

/// Builds a node's raft.ini configuration, with sizes that the file's validation wouldn't allow.
/// `address_indexes` has the address of each node.
pub(super) fn build_config(
    scenario: &Scenario,
    host_id: usize,
    address_indexes: &[usize],
) -> Config {
    let name_line = scenario.cluster_name().map_or(String::new(), |name| format!("Name = {name}"));
    let mut text = format!("[Cluster]\n{name_line}\nDataDirectory = {DATA_DIR}\n[Nodes]\n");
    for node_id in 1..=address_indexes.len() {
        text += &format!("Node{node_id} = N{node_id}\n");
    }
    for (node_id, address_index) in (1..).zip(address_indexes) {
        let address = socket_addr(*address_index);
        let (host, port) = (address.ip(), address.port());
        text += &format!("[Node.N{node_id}]\nHost = {host}\nPort = {port}\n");
    }
    let no_env: [(&str, &str); 0] = [];
    let loaded = config::parse("raft.ini", text.as_bytes(), &Overrides::default(), no_env);
    let mut config = loaded.expect("the file is well-formed").config;
    let cluster = &mut config.cluster;
    cluster.cluster_id = scenario.cluster_id();
    cluster.election_timeout = scenario.host_election_timeout(host_id);
    cluster.lease_reads = scenario.host_allows_lease_reads(host_id);
    cluster.heartbeat_interval = scenario.heartbeat_interval;
    cluster.max_batch_bytes = scenario.max_batch_bytes;
    cluster.max_inflight_bytes = scenario.host_max_inflight_bytes(host_id);
    cluster.max_unpersisted_bytes = scenario.max_unpersisted_bytes;
    cluster.recent_bytes = scenario.recent_bytes;
    cluster.shutdown_timeout = 20 * scenario.election_timeout;
    config.storage.segment_size = scenario.segment_bytes;
    config.storage.min_free_space = 0;
    config.snapshot = config::SnapshotConfig {
        min_log_size: scenario.snapshots.min_log_bytes,
        log_ratio: scenario.snapshots.log_ratio,
        keep_entries: scenario.keep_entries(host_id),
        max_lag_size: scenario.snapshots.max_lag_bytes,
        max_age: scenario.snapshots.max_age,
    };
    config
}
