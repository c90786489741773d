//! The parameters that a seed determines: the size of the cluster, its settings, and the kinds and
//! frequency of faults.
//!
//! `Random::stream(seed, purpose)` derives a separate generator for each purpose, so a method that
//! creates its own stream returns the same value on every call. `permille(n)` is true with
//! probability `n / 1000`.

mod flows;
mod groups;
mod overload;
mod sampling;

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use raft_state::kv::FEATURE_LEVEL;

pub(crate) use self::flows::{Conditions, FlowPlan};
pub(crate) use self::overload::{
    Bottleneck, GATE_BATCH_BYTES, OverloadPlan, Pace, Route, SLOW_MACHINE_NAME, WriterPlan,
};
pub(crate) use self::sampling::generate_network_conditions;
use self::sampling::{
    choose_faults, choose_segment_bytes, choose_spare_count, generate_short_log_settings,
    generate_snapshot_settings, min_duration_secs,
};
use super::network::NetworkConditions;
use super::random::Random;
use crate::simulation::faults::upgrades::PREVIOUS_LEVEL;

/// From this `RecentBytes` setting on, a node's history of recent changes doesn't fit into one
/// response to an etcd watch's poll.
const LONG_HISTORY_BYTES: u64 = 4 << 20;

/// The kinds of faults. A seed enables a subset of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Fault {
    /// Long delays, low bandwidth, and writes that arrive in fragments.
    Delays,
    /// Connections that break, at both ends or at one.
    Breaks,
    /// Network partitions, in one or both directions.
    Cuts,
    /// Processes that are killed and started again.
    Crashes,
    /// Hosts that lose power.
    PowerCuts,
    /// Processes that are paused for a while.
    Pauses,
    /// Clocks that run fast or slow, and wall time that jumps.
    Clocks,
    /// Slow syncs, and disks that stall.
    SlowDisks,
    /// Disk operations that fail.
    DiskErrors,
    /// Disks that fill up.
    FullDisks,
    /// Bit rot: flipped bits on disk.
    Rot,
    /// Misdirected writes, which land on the wrong page of their file.
    Misdirects,
    /// Files that disappear while the node is down.
    LostFiles,
    /// A node that loses its directory.
    Wipes,
    /// Rollbacks: an old copy of a node's directory is restored.
    Backups,
    /// A copy of a node's directory that runs as a second process.
    Clones,
    /// Graceful shutdowns and leadership transfers.
    Stops,
    /// Membership changes: nodes are added, removed, promoted and demoted. No disk then loses
    /// durable data, because every other voter may be needed. Combined with [`Fault::Wipes`], one
    /// member at a time may lose its data.
    Changes,
    /// Address changes: nodes restart at another address, or swap addresses.
    Moves,
    /// Firewalls: one node accepts no inbound connections, and receives messages only on the
    /// connections that it dials.
    Walls,
    /// Permanent host losses: a minority, chosen from the hosts that may lose durable data, never
    /// returns after the faults end.
    Losses,
    /// An initial member that crashes before it has stored the bootstrap entry, and returns much
    /// later.
    Latecomers,
    /// Competing bootstraps: nodes bootstrap a cluster as soon as there is a quorum, while links
    /// are cut and initial members crash. No disk then loses durable data, so that no node
    /// bootstraps a cluster next to nodes with data.
    #[value(name = "foundings")]
    Bootstraps,
    /// Nodes of an earlier version, which are upgraded one by one.
    Upgrades,
    /// Leaders whose latest entries are overwritten, and processes that are killed soon after that,
    /// or before their log has been reset after a snapshot.
    Interruptions,
    /// Worker clients send batches of Redis commands, and some jobs of the executor thread are
    /// slow.
    Executions,
    /// Worker clients call the etcd API, read earlier revisions and poll for changes.
    Etcd,
    /// Failover drills: the leader of a healthy cluster fails, or only seems to, and the time until
    /// the next leader commits is checked. Excludes all other faults.
    Drills,
    /// Nodes have priorities, so leadership moves to the preferred ones.
    Priorities,
    /// Most clients share a dispatcher of the client library, along with its leader probe.
    Dispatchers,
    /// Two gates serve Redis clients that pipeline, block, subscribe, retry and disconnect.
    Gates,
    /// Restarted nodes are slow to apply their logs. In some of these simulations the only other
    /// faults are crashes and shutdowns, and the clients' waiting time is checked.
    SlowReplays,
    /// Nodes join and rejoin automatically, usually without an operator. Implies `changes` and
    /// `wipes`.
    AutoJoins,
    /// One accident with an old copy, a clone, a late volume or a second cluster hits three nodes,
    /// and no check is relaxed. Excludes all other faults.
    Accidents,
    /// Archivers write to a target that loses files, and delays and rejects requests. Excludes all
    /// other faults, and uses only a model of the nodes.
    Archives,
    /// Rollbacks, clones of one or all nodes, power losses, partitions and member replacements in
    /// random order, so that the log often forks. Excludes all other faults.
    Copies,
    /// Clients offer more than ten times what the links, the disks or the state machine can take.
    /// If this is the only fault, throughput and latency are checked. A list of allowed faults that
    /// names it enables it for every seed.
    Overloads,
    /// Programs take locks and register ephemeral keys, and cancel their calls, through outages,
    /// pauses and restores. Excludes all other faults and clients.
    Guards,
    /// Clients saturate a healthy cluster with random links, disks and writes. Its throughput is
    /// compared with what fixed write windows achieve. Excludes all other faults and clients.
    Flows,
    /// Random loads run on a healthy cluster with random hardware, with and without gathering
    /// commit groups. Excludes all other faults and clients.
    Groups,
}

/// The faults that a calm scenario (see `is_calm`) may have. It always has the first two, so that
/// nodes replay their logs.
const CALM_FAULTS: [Fault; 8] = [
    Fault::Crashes,
    Fault::Stops,
    Fault::Executions,
    Fault::Etcd,
    Fault::Priorities,
    Fault::Dispatchers,
    Fault::Gates,
    Fault::SlowReplays,
];

impl Fault {
    /// Returns all fault kinds.
    #[must_use]
    pub fn all() -> &'static [Fault] {
        Fault::value_variants()
    }

    /// The name of the fault on the command line.
    #[must_use]
    pub fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }

    /// Returns the share of simulations that have this fault, in permille.
    const fn probability_permille(self) -> u64 {
        match self {
            // This fault leaves the cluster one node short for a long time.
            Fault::Latecomers => 150,
            // Competing bootstraps also leave the cluster one node short, and they rule out disks
            // that lose data.
            Fault::Bootstraps => 100,
            Fault::AutoJoins => 120,
            // Most simulations should run only the newest version.
            Fault::Upgrades => 200,
            Fault::Drills | Fault::Archives | Fault::Overloads | Fault::Guards => 40,
            // Such a seed consists of several long runs.
            Fault::Flows | Fault::Groups => 10,
            Fault::Accidents | Fault::Copies => 60,
            Fault::Gates => 250,
            Fault::Etcd | Fault::Priorities | Fault::SlowReplays => 300,
            Fault::Interruptions | Fault::Executions => 400,
            _ => 500,
        }
    }
}

/// Values that the user specified instead of letting the seed choose them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ScenarioOverrides {
    /// The number of nodes.
    pub node_count: Option<usize>,
    /// The number of clients.
    pub client_count: Option<usize>,
    /// How long faults are injected, in simulated time.
    pub duration: Option<Duration>,
    /// The allowed faults. The seed chooses among them as it would without this restriction.
    pub faults: Option<Vec<Fault>>,
    /// Lifts the rule that confines data loss to a minority (`--no-atlas`). More may then fail than
    /// a cluster can survive, in which case nodes must stop serving and the cluster needn't recover
    /// at the end.
    pub allows_any_data_loss: bool,
}

impl ScenarioOverrides {
    /// Whether the seed chooses the nodes and clients, and data loss is limited. The scenarios that
    /// exclude other faults need that.
    const fn keeps_cluster_defaults(&self) -> bool {
        self.node_count.is_none() && self.client_count.is_none() && !self.allows_any_data_loss
    }
}

/// The parameters of a simulation, derived from its seed.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed.
    pub seed: u64,
    /// How many nodes bootstrap the cluster.
    pub initial_nodes: usize,
    /// How many more nodes wait to be added.
    pub spare_nodes: usize,
    /// The number of clients.
    pub client_count: usize,
    /// How long faults are injected.
    pub duration: Duration,
    /// The enabled faults.
    pub faults: Vec<Fault>,
    /// Whether data loss is limited so that every committed entry keeps an intact copy.
    /// `--no-atlas` clears this.
    pub limits_data_loss: bool,
    /// The name of the state machine that the nodes run; `None` for the store.
    pub(crate) machine_name: Option<&'static str>,
    pub(crate) election_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    /// Whether reads may use leases. If so, clocks drift by nearly as much as leases tolerate.
    pub(crate) lease_reads: bool,
    pub(crate) segment_bytes: u64,
    pub(crate) max_batch_bytes: u64,
    pub(crate) max_inflight_bytes: u64,
    pub(crate) max_unpersisted_bytes: u64,
    /// The `RecentBytes` setting, which limits the recent entries that a node keeps in memory.
    pub(crate) recent_bytes: u64,
    pub(crate) snapshots: SnapshotSettings,
    pub(crate) network_conditions: NetworkConditions,
    /// The mean time between two faults, in nanoseconds.
    pub(crate) fault_interval_nanos: u64,
    /// Whether logs are short, so that a node that was offline for a while needs a snapshot.
    pub(crate) has_short_logs: bool,
    /// Whether replays are slow, and only crashes and shutdowns can keep clients waiting.
    pub(crate) is_calm: bool,
    pub(crate) overload: Option<OverloadPlan>,
    pub(crate) flows: Option<FlowPlan>,
    pub(crate) key_count: u64,
    pub(crate) value_bytes: u64,
    /// A client's mean think time between two operations.
    pub(crate) think_nanos: u64,
    /// The minimum and the typical maximum duration of a sync, in microseconds.
    pub(crate) sync_latency_us: (u64, u64),
}

/// When snapshots are taken, and how much of the log is kept.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotSettings {
    pub(crate) min_log_bytes: u64,
    pub(crate) log_ratio: u64,
    pub(crate) max_age: Duration,
    pub(crate) keep_entries: u64,
    pub(crate) max_lag_bytes: u64,
}

impl Scenario {
    /// Generates the scenario for a seed.
    #[must_use]
    #[cfg(feature = "store")]
    pub fn generate(seed: u64, overrides: &ScenarioOverrides) -> Scenario {
        Scenario::generate_for(None, seed, overrides).with_overload(overrides).with_flows(overrides)
    }

    fn generate_for(
        machine_name: Option<&'static str>,
        seed: u64,
        overrides: &ScenarioOverrides,
    ) -> Scenario {
        let mut rng = Random::stream(seed, "scenario");
        let nodes = if rng.permille(500) { 3 } else { 5 };
        let mut lag_rng = Random::stream(seed, "lags");
        let (faults, has_short_logs) = choose_faults(seed, overrides, &mut lag_rng);
        let nodes = if faults == [Fault::Accidents] { 3 } else { nodes };
        let is_calm = !has_short_logs
            && faults.contains(&Fault::SlowReplays)
            && faults.iter().all(|fault| CALM_FAULTS.contains(fault));
        let is_low_traffic = rng.permille(50);
        let election_ms = rng.log_uniform(100, 800);
        let seconds = if is_low_traffic { rng.between(60, 300) } else { rng.between(3, 20) };
        let seconds = seconds.max(min_duration_secs(&faults));
        let network_conditions = generate_network_conditions(&mut rng, election_ms, &faults);
        let segment_bytes = choose_segment_bytes(&mut rng, &faults, has_short_logs);
        // Some simulations write so much that a node that was offline for a while needs a snapshot.
        let is_write_heavy = Random::stream(seed, "values").permille(250);
        let spare_nodes = choose_spare_count(seed, &faults);
        let max_value_bytes = if is_write_heavy { segment_bytes / 4 } else { 2048 };
        let allows_long_history = faults.contains(&Fault::Etcd) && segment_bytes >= 64 << 10;
        let has_long_history = allows_long_history && Random::stream(seed, "history").permille(500);
        let client_count = rng.between(2, 8) as usize * usize::from(faults != [Fault::Guards]);
        Scenario {
            seed,
            initial_nodes: overrides.node_count.unwrap_or(nodes),
            spare_nodes,
            client_count: overrides.client_count.unwrap_or(client_count),
            duration: overrides.duration.unwrap_or(Duration::from_secs(seconds)),
            faults,
            limits_data_loss: !overrides.allows_any_data_loss,
            machine_name,
            election_timeout: Duration::from_millis(election_ms),
            heartbeat_interval: Duration::from_millis((election_ms / rng.between(5, 10)).max(10)),
            lease_reads: Random::stream(seed, "leases").permille(400),
            segment_bytes,
            max_batch_bytes: rng.log_uniform(1 << 10, if has_short_logs { 8 } else { 256 } << 10),
            max_inflight_bytes: if has_short_logs {
                // A small window splits a snapshot into many chunks.
                lag_rng.log_uniform(4 << 10, 32 << 10)
            } else {
                rng.log_uniform(4 << 10, 1 << 20)
            },
            max_unpersisted_bytes: rng.log_uniform(4 << 10, 1 << 20),
            recent_bytes: rng.log_uniform(1 << 10, 1 << 20)
                + u64::from(has_long_history) * LONG_HISTORY_BYTES,
            snapshots: if has_short_logs {
                generate_short_log_settings(&mut lag_rng)
            } else {
                generate_snapshot_settings(&mut Random::stream(seed, "snapshots"))
            },
            network_conditions,
            fault_interval_nanos: rng
                .log_uniform(election_ms / 2, election_ms * if has_short_logs { 5 } else { 10 })
                * 1_000_000
                * if is_low_traffic { 20 } else { 1 },
            has_short_logs,
            is_calm,
            overload: None,
            flows: None,
            key_count: rng.log_uniform(2, 64),
            value_bytes: if has_short_logs { 4096 } else { rng.log_uniform(8, max_value_bytes) },
            think_nanos: if has_short_logs && !is_low_traffic {
                lag_rng.log_uniform(3_000_000, 40_000_000)
            } else {
                rng.log_uniform(3_000_000, 200_000_000) * if is_low_traffic { 10 } else { 1 }
            },
            sync_latency_us: (rng.log_uniform(50, 400), rng.log_uniform(400, 4000)),
        }
    }

    /// Generates the scenario for a custom state machine. It always has crashes and partitions, and
    /// logs so short that a node that was offline needs a snapshot.
    pub(super) fn for_custom_machine(machine_name: &'static str, seed: u64) -> Scenario {
        let faults = vec![Fault::Delays, Fault::Breaks, Fault::Pauses, Fault::Clocks];
        let overrides = ScenarioOverrides {
            client_count: Some(3),
            faults: Some(faults),
            ..ScenarioOverrides::default()
        };
        let mut scenario = Scenario::generate_for(Some(machine_name), seed, &overrides);
        scenario.faults.extend([Fault::Cuts, Fault::Crashes, Fault::PowerCuts]);
        // Times scale with the election timeout, so that every seed does about the same amount of
        // work.
        let election_timeout_nanos = scenario.election_timeout.as_nanos() as u64;
        Scenario {
            duration: 80 * scenario.election_timeout,
            fault_interval_nanos: 8 * election_timeout_nanos,
            think_nanos: election_timeout_nanos / 8,
            has_short_logs: true,
            segment_bytes: 8 << 10,
            snapshots: SnapshotSettings {
                min_log_bytes: 4 << 10,
                log_ratio: 1,
                max_age: 10 * scenario.election_timeout,
                keep_entries: 0,
                max_lag_bytes: 256,
            },
            ..scenario
        }
    }

    /// Whether the nodes run the key-value store.
    pub(super) const fn runs_store(&self) -> bool {
        self.machine_name.is_none()
    }

    /// Whether there may be clients that would disturb a scenario which measures times.
    pub(super) fn has_usual_clients(&self) -> bool {
        !self.measures_throughput() && !self.has_fault(Fault::Guards)
    }

    pub(super) fn measures_throughput(&self) -> bool {
        self.lone_overload().is_some() || self.flows.is_some()
    }

    /// Whether nodes keep a long change history. If so, the etcd clients write large values.
    pub(super) const fn has_long_history(&self) -> bool {
        self.recent_bytes >= LONG_HISTORY_BYTES
    }

    /// Returns the number of worker clients that this fault adds, which is zero if committed data
    /// may be lost.
    pub(super) fn worker_count_for(&self, fault: Fault) -> usize {
        if self.has_fault(fault) && self.limits_data_loss { 3 } else { 0 }
    }

    /// Returns the number of workers: extra clients whose requests run on the leader's executor.
    /// The etcd workers come last.
    pub(super) fn worker_count(&self) -> usize {
        self.worker_count_for(Fault::Executions) + self.worker_count_for(Fault::Etcd)
    }

    /// Whether there are gates (Redis proxies). There are none if committed data may be lost, or if
    /// nodes may be too old for them.
    pub(super) fn has_gates(&self) -> bool {
        self.has_fault(Fault::Gates) && self.limits_data_loss && !self.has_fault(Fault::Upgrades)
    }

    /// Returns the number of clients, including the workers, which come last.
    pub(super) fn total_clients(&self) -> usize {
        self.client_count + self.worker_count()
    }

    /// Returns the election timeout in a host's raft.ini. With leases it varies between hosts,
    /// since each voter decides the length of its own lease grants.
    pub(crate) fn host_election_timeout(&self, host_id: usize) -> Duration {
        let mut rng = Random::stream(self.seed, &format!("timeout {host_id}"));
        let varies = self.lease_reads && !self.has_fault(Fault::Drills);
        let percent = if varies { rng.between(70, 100) } else { 100 };
        self.election_timeout * percent as u32 / 100
    }

    /// Whether a host's raft.ini allows lease reads. Individual hosts may lack the setting.
    pub(crate) fn host_allows_lease_reads(&self, host_id: usize) -> bool {
        let mut rng = Random::stream(self.seed, &format!("leases {host_id}"));
        self.lease_reads && (rng.permille(850) || self.has_fault(Fault::Drills))
    }

    /// Returns the priority of the node with this zero-based index. Priorities may be equal.
    pub(crate) fn node_priority(&self, node_index: usize) -> u16 {
        let priority = Random::stream(self.seed, &format!("priority {node_index}")).between(0, 3);
        if self.has_fault(Fault::Priorities) { priority as u16 } else { 0 }
    }

    /// Whether a host's node uses the code paths for large snapshots and entries even for small
    /// ones.
    pub(crate) fn treats_data_as_large(&self, host_id: usize) -> bool {
        Random::stream(self.seed, &format!("memory {host_id}")).permille(400)
    }

    /// Returns a host's `MaxInflightBytes`. It differs between hosts if snapshots are often sent.
    pub(crate) fn host_max_inflight_bytes(&self, host_id: usize) -> u64 {
        let is_larger = self.has_short_logs
            && Random::stream(self.seed, &format!("window {host_id}")).permille(500);
        self.max_inflight_bytes * if is_larger { 2 } else { 1 }
    }

    /// Returns the highest feature level that a host's binary supports before any upgrade.
    pub(crate) fn initial_feature_level(&self, host_id: usize) -> u32 {
        let is_older = Random::stream(self.seed, &format!("version {host_id}")).permille(700);
        if self.has_fault(Fault::Upgrades) && is_older { PREVIOUS_LEVEL } else { FEATURE_LEVEL }
    }

    /// Returns the number of entries that a host keeps before its snapshots. It may vary between
    /// hosts.
    pub(crate) fn keep_entries(&self, host_id: usize) -> u64 {
        let mut rng = Random::stream(self.seed, &format!("file {host_id}"));
        // If most logs are short, a node with a long one sends entries instead of a snapshot.
        let bounds = if self.has_short_logs { (100, 1000) } else { (1, 500) };
        let per_host = rng.log_uniform(bounds.0, bounds.1) - 1;
        if rng.permille(500) && self.runs_store() { per_host } else { self.snapshots.keep_entries }
    }

    /// Whether any member, one at a time, may lose durable data and be replaced by operators.
    /// Competing bootstraps rule that out, because a node that seems to belong to the cluster may
    /// not have stored anything yet.
    pub(crate) fn may_lose_members(&self) -> bool {
        let has_changes_and_wipes = self.has_fault(Fault::Changes) && self.has_fault(Fault::Wipes);
        self.limits_data_loss && has_changes_and_wipes && !self.has_fault(Fault::Bootstraps)
    }

    /// Whether this fault is enabled.
    #[must_use]
    pub fn has_fault(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    /// The cluster's `Name`, if one is set. Accidents need clusters that no name keeps apart.
    pub(crate) fn cluster_name(&self) -> Option<&'static str> {
        (!self.has_fault(Fault::Accidents)).then_some("simulated")
    }

    /// Returns the maximum drift of a node's clock, in parts per million.
    pub(crate) fn max_drift_ppm(&self) -> u64 {
        if !self.has_fault(Fault::Clocks) {
            return 0;
        }
        if self.lease_reads { 50_000 } else { 20_000 }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_fault(Fault::Archives) {
            return write!(f, "{:?}, faults: archives", self.duration);
        }
        let names: Vec<String> = self.faults.iter().map(|fault| fault.name()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(" ") };
        write!(
            f,
            "{} nodes and {} spares, {} clients, {:?}, election timeout {:?}, segments of {} \
             bytes, faults: {names}",
            self.initial_nodes,
            self.spare_nodes,
            self.client_count,
            self.duration,
            self.election_timeout,
            self.segment_bytes
        )?;
        self.overload.map_or(Ok(()), |plan| write!(f, ", {plan:?}"))?;
        self.flows.as_ref().map_or(Ok(()), |plan| write!(f, ", {plan}"))
    }
}
