//! A machine with the process of its node.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use raft_consensus::Raft;
use raft_model::{Index, NodeId};
use raft_ops::config::{self, Config, Overrides};
use raft_server::driver::Driver;
use raft_server::{Begin, Job, Readiness, Report, Server, Store};

use super::admission::Admission;
use super::auto_joins::LeaderView;
use super::bootstraps::initial_begin;
use super::branches::{DirectoryView, ProcessView};
use super::clock::Clock;
use super::disks::DATA;
use super::jobs::RunningJob;
use super::network::address;
use super::outside::Surroundings;
use super::scenario::{Fault, Scenario};
use crate::disk::SimulatedDisk;

/// The state of a machine's process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Off,
    /// It reads its disk and then begins to run.
    Starting,
    Up,
    /// It has ended for good, for this reason.
    Gone(String),
}

pub(crate) struct Host {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    /// The number of its address.
    pub(crate) place: usize,
    /// How its node starts with an empty directory.
    pub(crate) begin: Begin,
    /// Whether its node was removed, so that its directory will be deleted.
    pub(crate) is_thrown: bool,
    /// The highest feature level that the program on this machine supports.
    pub(crate) feature_level: u32,
    pub(crate) disk: SimulatedDisk,
    pub(crate) clock: Rc<Cell<Clock>>,
    pub(crate) state: State,
    pub(crate) server: Option<Box<Server<Surroundings>>>,
    pub(crate) process: Process,
    /// Counts the processes of this machine.
    pub(crate) epoch: u64,
    /// The number of the next turn. Turns with an earlier number are cancelled.
    pub(crate) turn: u64,
    pub(crate) busy_until: u64,
    pub(crate) paused_until: u64,
    /// Until when all files except the log are slow.
    pub(crate) files_slow_until: u64,
    /// When the last present operation of its disk ends.
    pub(crate) disk_until: u64,
    /// Whether its directory was wiped or damaged, or is a copy, so that other nodes may refuse it.
    pub(crate) may_end: bool,
    /// Whether an accident has brought it here, and checks it.
    pub(crate) is_intruder: bool,
    /// Whether it runs a clone of the node on another machine.
    pub(crate) is_copy: bool,
    pub(crate) directory: DirectoryView,
    /// Whether a file has disappeared since the last start.
    pub(crate) lacks_file: bool,
    /// How many writes to its log were misdirected since the last start.
    pub(crate) astray: usize,
}

/// What ends with a process, beside its server.
#[derive(Default)]
pub(crate) struct Process {
    pub(crate) turn_at: Option<u64>,
    /// How long the process said that it would wait.
    pub(crate) waited: Option<Duration>,
    /// Whether it is paused in the middle of a turn.
    pub(crate) is_in_turn: bool,
    pub(crate) ready: Vec<(usize, Readiness)>,
    pub(crate) is_called: bool,
    pub(crate) reports: Vec<Report>,
    /// The next reports of the log thread and the file thread.
    pub(crate) log_report: Option<Report>,
    pub(crate) file_report: Option<Report>,
    pub(crate) job: Option<RunningJob>,
    pub(crate) snapshot_job: Option<Job>,
    /// Since when the log thread has tried its present work. Work that finds no room is tried again.
    pub(crate) log_since: Option<u64>,
    /// What it must know of the other nodes.
    pub(crate) admission: Admission,
    pub(crate) view: ProcessView,
    /// The machines, with their epochs, that knew at its start that it has lost entries or terms.
    pub(crate) witnesses: Vec<(usize, u64)>,
    /// What it knew after its last turn, if it leads and no operator changes the members.
    pub(crate) leader_view: Option<LeaderView>,
    /// What it has read from its disk and doesn't use yet.
    pub(crate) store: Option<Store>,
    /// Whether it is a member of a cluster.
    pub(crate) serves: bool,
    /// The last entry of its log when it became a member.
    pub(crate) last_at_start: Index,
    /// Whether it has begun to read these entries, to apply them.
    pub(crate) has_begun_replay: bool,
}

impl Host {
    pub(crate) fn new(scenario: &Scenario, machine: usize) -> Host {
        let id = NodeId::new(machine as u16 + 1).expect("machines are counted from 0");
        let waits = (scenario.nodes..scenario.nodes + scenario.spares).contains(&machine);
        // Initial members know each other; a node that waits to be added knows all nodes.
        let known = scenario.nodes + if waits { scenario.spares } else { 0 };
        Host {
            id,
            config: configuration(scenario, machine, &Vec::from_iter(0..known)),
            place: machine,
            begin: if waits { Begin::Join(None) } else { initial_begin(scenario) },
            is_thrown: false,
            feature_level: scenario.feature_level_of(machine),
            disk: SimulatedDisk::of(scenario, machine),
            clock: Rc::default(),
            state: State::Off,
            server: None,
            epoch: 0,
            process: Process::default(),
            turn: 0,
            busy_until: 0,
            paused_until: 0,
            files_slow_until: 0,
            disk_until: 0,
            may_end: false,
            is_intruder: false,
            is_copy: false,
            directory: DirectoryView::default(),
            lacks_file: false,
            astray: 0,
        }
    }

    /// The address of its node.
    pub(crate) fn address(&self) -> String {
        let node = self.config.node_by_id(self.id);
        node.map(|node| node.address().to_string()).unwrap_or_default()
    }

    /// The number of its node, counted from 0.
    pub(crate) fn number(&self) -> usize {
        usize::from(self.id.number()) - 1
    }

    /// Whether it has ended for good.
    pub(crate) const fn is_gone(&self) -> bool {
        matches!(self.state, State::Gone(_))
    }

    /// Whether it has a process.
    pub(crate) const fn is_alive(&self) -> bool {
        matches!(self.state, State::Up | State::Starting)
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
pub(super) fn configuration(scenario: &Scenario, machine: usize, places: &[usize]) -> Config {
    let name = if scenario.has(Fault::Accidents) { "" } else { "Name = simulated" };
    let mut text = format!("[Cluster]\n{name}\nDataDirectory = {DATA}\n[Nodes]\n");
    for number in 1..=places.len() {
        text += &format!("Node{number} = N{number}\n");
    }
    for (number, place) in (1..).zip(places) {
        let address = address(*place);
        let (host, port) = (address.ip(), address.port());
        text += &format!("[Node.N{number}]\nHost = {host}\nPort = {port}\n");
    }
    let nothing: [(&str, &str); 0] = [];
    let loaded = config::parse("raft.ini", text.as_bytes(), &Overrides::default(), nothing);
    let mut config = loaded.expect("the file is well-formed").config;
    let cluster = &mut config.cluster;
    cluster.cluster_id = scenario.cluster_id();
    cluster.election_timeout = scenario.election_timeout_of(machine);
    cluster.lease_reads = scenario.lease_reads_of(machine);
    cluster.heartbeat_interval = scenario.heartbeat_interval;
    cluster.max_batch_bytes = scenario.max_batch_bytes;
    cluster.max_inflight_bytes = scenario.max_inflight_bytes;
    cluster.max_unpersisted_bytes = scenario.max_unpersisted_bytes;
    cluster.recent_bytes = scenario.recent_bytes;
    cluster.shutdown_timeout = 20 * scenario.election_timeout;
    config.storage.segment_size = scenario.segment_bytes;
    config.storage.min_free_space = 0;
    config.snapshot = config::Snapshot {
        min_log_size: scenario.snapshots.min_log_bytes,
        log_ratio: scenario.snapshots.log_ratio,
        keep_entries: scenario.keep_entries(machine),
        max_lag_size: scenario.snapshots.max_lag_bytes,
        max_age: scenario.snapshots.max_age,
    };
    config
}
