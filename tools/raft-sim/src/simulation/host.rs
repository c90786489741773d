//! A machine with the process of its node.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use raft_consensus::Raft;
use raft_model::{Index, NodeId};
use raft_ops::config::{self, Config, Overrides};
use raft_server::driver::Driver;
use raft_server::{BootstrapMode, DataDirectory, Job, Readiness, Server, WorkerReport};

use super::admission::AdmissionChecker;
use super::auto_joins::LeaderView;
use super::bootstraps::initial_start_mode;
use super::clock::SimClock;
use super::disks::DATA_DIR;
use super::forks::{DirectoryView, ProcessView};
use super::jobs::RunningJob;
use super::network::socket_addr;
use super::scenario::{Fault, Scenario};
use super::sim_io::SimIo;
use crate::disk::SimulatedDisk;

/// The state of a machine's process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum HostState {
    Stopped,
    /// It reads its disk and then begins to run.
    Starting,
    Running,
    /// It has ended for good, for this reason.
    Retired(String),
}

pub(crate) struct SimHost {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    /// The number of its address.
    pub(crate) address_index: usize,
    /// How its node starts with an empty directory.
    pub(crate) start_mode: BootstrapMode,
    /// Whether its node was removed, so that its directory will be deleted.
    pub(crate) is_wipe_scheduled: bool,
    /// The highest feature level that the program on this machine supports.
    pub(crate) feature_level: u32,
    pub(crate) disk: SimulatedDisk,
    pub(crate) clock: Rc<Cell<SimClock>>,
    pub(crate) state: HostState,
    pub(crate) server: Option<Box<Server<SimIo>>>,
    pub(crate) process: ProcessState,
    /// Counts the processes of this machine.
    pub(crate) generation: u64,
    /// The number of the next turn. Turns with an earlier number are cancelled.
    pub(crate) iteration: u64,
    pub(crate) busy_until: u64,
    pub(crate) paused_until: u64,
    /// Until when all files except the log are slow.
    pub(crate) files_slow_until: u64,
    /// When the last present operation of its disk ends.
    pub(crate) disk_busy_until: u64,
    /// Whether its directory was wiped or damaged, or is a copy, so that other nodes may refuse it.
    pub(crate) is_tainted: bool,
    /// Whether an accident has brought it here, and checks it.
    pub(crate) is_intruder: bool,
    /// Whether it runs a clone of the node on another machine.
    pub(crate) is_clone: bool,
    pub(crate) directory: DirectoryView,
    /// Whether a file has disappeared since the last start.
    pub(crate) has_lost_file: bool,
    /// How many writes to its log were misdirected since the last start.
    pub(crate) misdirected_writes: usize,
}

/// What ends with a process, beside its server.
#[derive(Default)]
pub(crate) struct ProcessState {
    pub(crate) next_iteration_at: Option<u64>,
    /// How long the process said that it would wait.
    pub(crate) poll_timeout: Option<Duration>,
    /// Whether it is paused in the middle of a turn.
    pub(crate) is_mid_iteration: bool,
    pub(crate) ready_connections: Vec<(usize, Readiness)>,
    pub(crate) has_pending_accept: bool,
    pub(crate) reports: Vec<WorkerReport>,
    /// The next reports of the log thread and the file thread.
    pub(crate) log_report: Option<WorkerReport>,
    pub(crate) file_report: Option<WorkerReport>,
    pub(crate) job: Option<RunningJob>,
    pub(crate) snapshot_job: Option<Job>,
    /// Since when the log thread has tried its present work. Work that finds no room is tried again.
    pub(crate) log_busy_since: Option<u64>,
    /// What it must know of the other nodes.
    pub(crate) admission: AdmissionChecker,
    pub(crate) view: ProcessView,
    /// The machines, with their epochs, that knew at its start that it has lost entries or terms.
    pub(crate) witnesses: Vec<(usize, u64)>,
    /// What it knew after its last turn, if it leads and no operator changes the members.
    pub(crate) leader_view: Option<LeaderView>,
    /// What it has read from its disk and doesn't use yet.
    pub(crate) store: Option<DataDirectory>,
    /// Whether it is a member of a cluster.
    pub(crate) is_member: bool,
    /// The last entry of its log when it became a member.
    pub(crate) last_index_at_start: Index,
    /// Whether it has begun to read these entries, to apply them.
    pub(crate) has_started_replay: bool,
}

impl SimHost {
    pub(crate) fn new(scenario: &Scenario, host_id: usize) -> SimHost {
        let id = NodeId::new(host_id as u16 + 1).expect("machines are counted from 0");
        let is_spare = (scenario.nodes..scenario.nodes + scenario.spares).contains(&host_id);
        // Initial members know each other; a node that waits to be added knows all nodes.
        let known_nodes = scenario.nodes + if is_spare { scenario.spares } else { 0 };
        SimHost {
            id,
            config: build_config(scenario, host_id, &Vec::from_iter(0..known_nodes)),
            address_index: host_id,
            start_mode: if is_spare {
                BootstrapMode::Join(None)
            } else {
                initial_start_mode(scenario)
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
            is_intruder: false,
            is_clone: false,
            directory: DirectoryView::default(),
            has_lost_file: false,
            misdirected_writes: 0,
        }
    }

    /// The address of its node.
    pub(crate) fn address(&self) -> String {
        let node = self.config.node_by_id(self.id);
        node.map(|node| node.address().to_string()).unwrap_or_default()
    }

    /// The number of its node, counted from 0.
    pub(crate) fn node_index(&self) -> usize {
        usize::from(self.id.number()) - 1
    }

    /// Whether it has ended for good.
    pub(crate) const fn is_retired(&self) -> bool {
        matches!(self.state, HostState::Retired(_))
    }

    /// Whether it has a process.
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

/// The raft.ini of a node, with sizes that the file wouldn't allow. The nodes have these addresses.
pub(super) fn build_config(
    scenario: &Scenario,
    host_id: usize,
    address_indexes: &[usize],
) -> Config {
    let name = if scenario.has_fault(Fault::Accidents) { "" } else { "Name = simulated" };
    let mut text = format!("[Cluster]\n{name}\nDataDirectory = {DATA_DIR}\n[Nodes]\n");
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
    cluster.max_inflight_bytes = scenario.max_inflight_bytes;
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
