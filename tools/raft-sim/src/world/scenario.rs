//! What a seed chooses: the size of the world, its faults, and how frequent they are.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use raft_state::kv::FEATURE_LEVEL;

use super::network::Weather;
use super::random::Random;

/// With so many `RecentBytes`, the history is too long for the answer to one poll.
const LONG_HISTORY_BYTES: u64 = 4 << 20;

/// The kinds of faults. A seed has each kind or not.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Fault {
    /// Long delays, low bandwidth, writes that arrive in pieces.
    Delays,
    /// Connections that break, at both ends or at one.
    Breaks,
    /// Links that are cut, in one or both directions.
    Cuts,
    /// Processes that are killed and started again.
    Crashes,
    /// Machines that lose their power.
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
    /// Flipped bits.
    Rot,
    /// Writes that go to the place of another page of their file.
    Misdirects,
    /// Files that disappear while the node is down.
    LostFiles,
    /// A node that loses its directory.
    Wipes,
    /// An old copy of a node's directory that is restored.
    Backups,
    /// A copy of a node's directory that runs as a second process.
    Clones,
    /// Processes that are asked to shut down, and leadership transfers.
    Stops,
    /// Changes of the members: other nodes vote, and nodes are added and removed. Then no disk
    /// loses durable data, because every other voter may be needed. Only together with
    /// [`Fault::Wipes`], any one member at a time may lose its data.
    Changes,
    /// Nodes that return at another address, or exchange their addresses.
    Moves,
    /// A node that the others can never call. It hears only what arrives on its own calls.
    Walls,
    /// Machines that never return after the faults end: a minority, chosen from those that may lose
    /// durable data.
    Losses,
    /// An initial member that crashes before it has stored the bootstrap entry, and returns much
    /// later.
    Latecomers,
    /// Nodes that form a cluster as soon as there is a quorum, while links are cut and initial
    /// members crash. Then no disk loses durable data: no node bootstraps a cluster beside nodes
    /// with data.
    #[value(name = "foundings")]
    Bootstraps,
    /// Nodes of an earlier version, which are upgraded one by one.
    Upgrades,
    /// Leaders whose latest entries are replaced, and processes that are killed soon after that, or
    /// before their log has begun anew after a snapshot.
    Interruptions,
    /// Workers send batches of Redis commands, and some jobs of the executor thread take long.
    Executions,
    /// Workers send the calls of etcd's API, read earlier revisions and poll for changes.
    Etcd,
    /// The leader of a healthy cluster fails, or only seems to, and the time until the next one
    /// commits is checked. Such a world has no other faults.
    Drills,
    /// Nodes have priorities, so leadership moves to the preferred ones.
    Priorities,
    /// Most clients share the client library's dispatcher, with its lookout.
    Dispatchers,
    /// Two gates serve Redis clients that pipeline, wait, subscribe, retry and leave.
    Gates,
    /// Nodes that start take long to apply their logs. In some of these worlds only crashes and stops
    /// happen besides, and it is checked how long clients wait.
    SlowReplays,
    /// Nodes join and take their places again by themselves, usually without any operator. Such a
    /// world always has `changes` and `wipes`.
    AutoJoins,
    /// One accident with an old copy, a clone, a late volume or a second cluster hits three nodes,
    /// and nothing is excused. Such a world has no other faults.
    Accidents,
    /// Archivers write to a target that loses, delays and refuses. Such a world has no other faults,
    /// and only a model of the nodes.
    Archives,
    /// Rollbacks, clones of one or all nodes, power cuts, partitions and replaced members, in any
    /// order, so that the log often forks. Such a world has no other faults.
    Copies,
}

/// The kinds that a calm world may have. It always has the first two, so that nodes replay their logs.
const OF_CALM_WORLDS: [Fault; 8] = [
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
    /// All kinds.
    #[must_use]
    pub fn all() -> &'static [Fault] {
        Fault::value_variants()
    }

    /// The name of the fault on the command line.
    #[must_use]
    pub fn name(self) -> String {
        self.to_possible_value().expect("none is skipped").get_name().to_owned()
    }

    /// The number of worlds in a thousand that have this fault.
    const fn permille(self) -> u64 {
        match self {
            // In these worlds the other nodes are without one for long.
            Fault::Latecomers => 150,
            // Here too, and nodes that bootstrap a cluster by quorum can't have disks that lose
            // data.
            Fault::Bootstraps => 100,
            Fault::AutoJoins => 120,
            // Most worlds should be of the newest version alone.
            Fault::Upgrades => 200,
            Fault::Drills | Fault::Archives => 40,
            Fault::Accidents | Fault::Copies => 60,
            Fault::Gates => 250,
            Fault::Etcd | Fault::Priorities | Fault::SlowReplays => 300,
            Fault::Interruptions | Fault::Executions => 400,
            _ => 500,
        }
    }
}

/// Values that the user chose instead of random ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Choices {
    /// The number of nodes.
    pub nodes: Option<usize>,
    /// The number of clients.
    pub clients: Option<usize>,
    /// How long faults happen, in simulated time.
    pub time: Option<Duration>,
    /// The faults that may happen. The seed chooses among them as it does without this.
    pub faults: Option<Vec<Fault>>,
    /// Without the atlas, more may fail than a cluster can survive. Then nodes must refuse to work,
    /// and the cluster needn't recover at the end.
    pub no_atlas: bool,
}

/// A world as its seed chooses it.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed.
    pub seed: u64,
    /// How many nodes bootstrap the cluster.
    pub nodes: usize,
    /// How many more nodes wait to be added.
    pub spares: usize,
    /// The number of clients.
    pub clients: usize,
    /// How long faults happen.
    pub time: Duration,
    /// The faults that happen.
    pub faults: Vec<Fault>,
    /// Whether there is always a good copy of everything committed.
    pub has_atlas: bool,
    /// The name of the state machine that the nodes run; `None` for the store.
    pub(crate) machine: Option<&'static str>,
    pub(crate) election_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    /// Whether reads may use leases. Then clocks differ by nearly as much as is allowed.
    pub(crate) lease_reads: bool,
    pub(crate) segment_bytes: u64,
    pub(crate) max_batch_bytes: u64,
    pub(crate) max_inflight_bytes: u64,
    pub(crate) max_unpersisted_bytes: u64,
    pub(crate) recent_bytes: u64,
    pub(crate) snapshots: SnapshotSettings,
    pub(crate) weather: Weather,
    /// The average pause between two faults, in nanoseconds.
    pub(crate) fault_pause: u64,
    /// Whether logs are short, so that a node that was away for a while needs a snapshot.
    pub(crate) has_short_logs: bool,
    /// Whether replays are slow, and nothing but crashes and stops can keep clients waiting.
    pub(crate) is_calm: bool,
    pub(crate) keys: u64,
    pub(crate) value_bytes: u64,
    /// The average pause of a client between two operations, in nanoseconds.
    pub(crate) think: u64,
    /// The shortest and the usual longest duration of a sync, in microseconds.
    pub(crate) sync_us: (u64, u64),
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
    /// Creates the world of a seed.
    #[must_use]
    #[cfg(feature = "store")]
    pub fn draw(seed: u64, choices: &Choices) -> Scenario {
        Scenario::draw_for(None, seed, choices)
    }

    fn draw_for(machine: Option<&'static str>, seed: u64, choices: &Choices) -> Scenario {
        let mut random = Random::stream(seed, "scenario");
        let nodes = if random.permille(500) { 3 } else { 5 };
        let mut lags = Random::stream(seed, "lags");
        let (faults, is_short) = draw_faults(seed, choices, &mut lags);
        let nodes = if faults == [Fault::Accidents] { 3 } else { nodes };
        let is_calm = !is_short
            && faults.contains(&Fault::SlowReplays)
            && faults.iter().all(|fault| OF_CALM_WORLDS.contains(fault));
        let is_quiet = random.permille(50);
        let election_ms = random.spread(100, 800);
        let seconds = if is_quiet { random.between(60, 300) } else { random.between(3, 20) };
        let seconds = seconds.max(least_seconds(&faults));
        let delays = faults.contains(&Fault::Delays);
        let weather = draw_weather(&mut random, election_ms, delays);
        let segment_bytes = random.spread(8 << 10, 256 << 10) & !4095;
        let segment_bytes = match is_short {
            true => 8 << 10,
            // What replaces entries then usually follows them in the same file.
            false if faults.contains(&Fault::Interruptions) => 256 << 10,
            false => segment_bytes,
        };
        // Some worlds write so much that a node that was away for a while needs a snapshot.
        let writes_much = Random::stream(seed, "values").permille(250);
        let spares = draw_spares(seed, &faults);
        let most_value_bytes = if writes_much { segment_bytes / 4 } else { 2048 };
        let may_be_long = faults.contains(&Fault::Etcd) && segment_bytes >= 64 << 10;
        let is_long = may_be_long && Random::stream(seed, "history").permille(500);
        Scenario {
            seed,
            nodes: choices.nodes.unwrap_or(nodes),
            spares,
            clients: choices.clients.unwrap_or(random.between(2, 8) as usize),
            time: choices.time.unwrap_or(Duration::from_secs(seconds)),
            faults,
            has_atlas: !choices.no_atlas,
            machine,
            election_timeout: Duration::from_millis(election_ms),
            heartbeat_interval: Duration::from_millis(
                (election_ms / random.between(5, 10)).max(10),
            ),
            lease_reads: Random::stream(seed, "leases").permille(400),
            segment_bytes,
            max_batch_bytes: random.spread(1 << 10, if is_short { 8 } else { 256 } << 10),
            max_inflight_bytes: match is_short {
                // A snapshot is sent in many pieces.
                true => lags.spread(4 << 10, 32 << 10),
                false => random.spread(4 << 10, 1 << 20),
            },
            max_unpersisted_bytes: random.spread(4 << 10, 1 << 20),
            recent_bytes: random.spread(1 << 10, 1 << 20) + u64::from(is_long) * LONG_HISTORY_BYTES,
            snapshots: match is_short {
                true => draw_short(&mut lags),
                false => draw_snapshots(&mut Random::stream(seed, "snapshots")),
            },
            weather,
            fault_pause: random
                .spread(election_ms / 2, election_ms * if is_short { 5 } else { 10 })
                * 1_000_000
                * if is_quiet { 20 } else { 1 },
            has_short_logs: is_short,
            is_calm,
            keys: random.spread(2, 64),
            value_bytes: match is_short {
                true => 4096,
                false => random.spread(8, most_value_bytes),
            },
            think: match is_short && !is_quiet {
                true => lags.spread(3_000_000, 40_000_000),
                false => random.spread(3_000_000, 200_000_000) * if is_quiet { 10 } else { 1 },
            },
            sync_us: (random.spread(50, 400), random.spread(400, 4000)),
        }
    }

    /// Creates the world of a seed for a program's own machine. It always has crashes and
    /// partitions, and logs so short that a node that was away needs a snapshot.
    pub(super) fn for_own(machine: &'static str, seed: u64) -> Scenario {
        let faults = vec![Fault::Delays, Fault::Breaks, Fault::Pauses, Fault::Clocks];
        let choices = Choices { clients: Some(3), faults: Some(faults), ..Choices::default() };
        let mut drawn = Scenario::draw_for(Some(machine), seed, &choices);
        drawn.faults.extend([Fault::Cuts, Fault::Crashes, Fault::PowerCuts]);
        // Times are in election timeouts, so that every seed does about as much work.
        let election = drawn.election_timeout.as_nanos() as u64;
        Scenario {
            time: 80 * drawn.election_timeout,
            fault_pause: 8 * election,
            think: election / 8,
            has_short_logs: true,
            segment_bytes: 8 << 10,
            snapshots: SnapshotSettings {
                min_log_bytes: 4 << 10,
                log_ratio: 1,
                max_age: 10 * drawn.election_timeout,
                keep_entries: 0,
                max_lag_bytes: 256,
            },
            ..drawn
        }
    }

    /// Whether the nodes run the key-value store.
    pub(super) const fn runs_store(&self) -> bool {
        self.machine.is_none()
    }

    /// Whether nodes keep many changes. Then the clients of etcd write large values.
    pub(super) const fn has_long_history(&self) -> bool {
        self.recent_bytes >= LONG_HISTORY_BYTES
    }

    /// How many more clients this fault adds: none where committed data may be lost.
    pub(super) fn workers_of(&self, fault: Fault) -> usize {
        if self.has(fault) && self.has_atlas { 3 } else { 0 }
    }

    /// How many more clients send what the leader executes. Those of etcd's API are the last ones.
    pub(super) fn workers(&self) -> usize {
        self.workers_of(Fault::Executions) + self.workers_of(Fault::Etcd)
    }

    /// Whether there are gates: not where committed data may be lost, or nodes are too old for them.
    pub(super) fn has_gates(&self) -> bool {
        self.has(Fault::Gates) && self.has_atlas && !self.has(Fault::Upgrades)
    }

    /// The number of clients, with the workers. These are the last ones.
    pub(super) fn all_clients(&self) -> usize {
        self.clients + self.workers()
    }

    /// The election timeout in a machine's raft.ini. With leases the files differ: each voter
    /// decides for itself what it promises.
    pub(crate) fn election_timeout_of(&self, machine: usize) -> Duration {
        let mut random = Random::stream(self.seed, &format!("timeout {machine}"));
        let differs = self.lease_reads && !self.has(Fault::Drills);
        let percent = if differs { random.between(70, 100) } else { 100 };
        self.election_timeout * percent as u32 / 100
    }

    /// Whether a machine's raft.ini allows lease reads. In one of the files that may be missing.
    pub(crate) fn lease_reads_of(&self, machine: usize) -> bool {
        let mut random = Random::stream(self.seed, &format!("leases {machine}"));
        self.lease_reads && (random.permille(850) || self.has(Fault::Drills))
    }

    /// The priority of a node, counted from 0. Some are equal.
    pub(crate) fn priority_of(&self, number: usize) -> u16 {
        let drawn = Random::stream(self.seed, &format!("priority {number}")).between(0, 3);
        if self.has(Fault::Priorities) { drawn as u16 } else { 0 }
    }

    /// Whether a machine's node handles small snapshots and entries as it does large ones.
    pub(crate) fn treats_as_large(&self, machine: usize) -> bool {
        Random::stream(self.seed, &format!("memory {machine}")).permille(400)
    }

    /// The highest feature level that a machine's program supports at first.
    pub(crate) fn feature_level_of(&self, machine: usize) -> u32 {
        let newest = u64::from(FEATURE_LEVEL);
        let older = Random::stream(self.seed, "earlier version").between(1, newest - 1) as u32;
        let is_older = Random::stream(self.seed, &format!("version {machine}")).permille(700);
        if self.has(Fault::Upgrades) && is_older { older } else { FEATURE_LEVEL }
    }

    /// How many entries a machine keeps before its snapshots. The raft.ini files may differ.
    pub(crate) fn keep_entries(&self, machine: usize) -> u64 {
        let mut random = Random::stream(self.seed, &format!("file {machine}"));
        // If most logs are short, a node with a long one sends entries instead of a snapshot.
        let own = if self.has_short_logs { (100, 1000) } else { (1, 500) };
        let own = random.spread(own.0, own.1) - 1;
        if random.permille(500) && self.runs_store() { own } else { self.snapshots.keep_entries }
    }

    /// Whether the disk of any member, one at a time, may lose durable data, so that operators
    /// replace it. Not in worlds with several bootstraps: there a node that seems to belong to the
    /// cluster may not have stored anything yet.
    pub(crate) fn loses_members(&self) -> bool {
        let has_both = self.has(Fault::Changes) && self.has(Fault::Wipes);
        self.has_atlas && has_both && !self.has(Fault::Bootstraps)
    }

    /// Whether this fault happens.
    #[must_use]
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    /// By how many millionths a node's clock may run fast or slow.
    pub(crate) fn max_drift_ppm(&self) -> u64 {
        match (self.has(Fault::Clocks), self.lease_reads) {
            (false, _) => 0,
            (true, false) => 20_000,
            (true, true) => 50_000,
        }
    }
}

/// Chooses the faults, and whether logs are short. Then nodes that were away need a snapshot again and
/// again, and there are fewer other faults, so that much is written meanwhile.
fn draw_faults(seed: u64, choices: &Choices, lags: &mut Random) -> (Vec<Fault>, bool) {
    // Each fault has its own random stream, so that a new kind doesn't affect the others.
    let has = |fault: &Fault| Random::stream(seed, &fault.name()).permille(fault.permille());
    let allowed =
        |fault: &Fault| choices.faults.as_ref().is_none_or(|faults| faults.contains(fault));
    if has(&Fault::Drills) && allowed(&Fault::Drills) {
        return (vec![Fault::Drills], false);
    }
    let is_usual = choices.nodes.is_none() && choices.clients.is_none() && !choices.no_atlas;
    let alone = [Fault::Accidents, Fault::Archives, Fault::Copies];
    for fault in alone {
        let is_chosen = choices.faults.as_deref() == Some(&[fault]);
        if is_usual && (is_chosen || has(&fault) && allowed(&fault)) {
            return (vec![fault], false);
        }
    }
    let has = |fault: &Fault| !alone.contains(fault) && has(fault);
    let has_slow_replays = has(&Fault::SlowReplays) && allowed(&Fault::SlowReplays);
    if has_slow_replays && Random::stream(seed, "calm").permille(200) {
        let is_on = |fault: &Fault| matches!(fault, Fault::Crashes | Fault::Stops) || has(fault);
        return (OF_CALM_WORLDS.into_iter().filter(is_on).filter(allowed).collect(), false);
    }
    let mut faults: Vec<Fault> = Fault::all().iter().copied().filter(has).collect();
    // Some interruptions need short logs, the others long ones.
    let has_interruptions = has(&Fault::Interruptions) && allowed(&Fault::Interruptions);
    let is_short =
        lags.permille(300) || has_interruptions && Random::stream(seed, "short").permille(300);
    if is_short {
        let staying = [
            Fault::Upgrades,
            Fault::Interruptions,
            Fault::Executions,
            Fault::Etcd,
            Fault::Priorities,
            Fault::Dispatchers,
            Fault::Gates,
            Fault::SlowReplays,
            Fault::AutoJoins,
        ];
        faults.retain(|fault| staying.contains(fault) || lags.permille(500));
    }
    faults.retain(allowed);
    if faults.contains(&Fault::AutoJoins) {
        // `AutoJoin` rules out `--form`.
        faults.retain(|fault| *fault != Fault::Bootstraps);
        faults.extend([Fault::Changes, Fault::Wipes]);
        faults.sort();
        faults.dedup();
    }
    (faults, is_short)
}

/// Chooses how many nodes wait to be added.
fn draw_spares(seed: u64, faults: &[Fault]) -> usize {
    if !faults.contains(&Fault::Changes) {
        return 0;
    }
    // Of three nodes only one may be lost, so none can be removed.
    let least = u64::from(faults.contains(&Fault::Wipes));
    Random::stream(seed, "spares").between(least, 2) as usize
}

/// How long these faults must last at least to have their effects.
fn least_seconds(faults: &[Fault]) -> u64 {
    match faults {
        [Fault::Drills] => 60,
        [Fault::Archives] => 600,
        // A member is replaced only after some seconds of silence.
        _ if faults.contains(&Fault::AutoJoins) => 20,
        _ => 0,
    }
}

fn draw_snapshots(random: &mut Random) -> SnapshotSettings {
    SnapshotSettings {
        min_log_bytes: random.spread(500, 50_000),
        // 0 stands for `LogRatio = auto`.
        log_ratio: random.between(0, 4),
        max_age: Duration::from_millis(random.spread(500, 60_000)),
        keep_entries: random.spread(1, 500) - 1,
        max_lag_bytes: random.spread(1 << 8, 1 << 20),
    }
}

/// Chooses snapshots that follow each other closely. For members that lag, the leader keeps next to
/// nothing of the log, or the entries of some seconds, or everything. With the last, a node needs a
/// snapshot only when it meets another leader.
fn draw_short(random: &mut Random) -> SnapshotSettings {
    SnapshotSettings {
        min_log_bytes: random.spread(500, 4_000),
        log_ratio: 1,
        max_age: Duration::from_millis(random.spread(500, 4_000)),
        keep_entries: random.spread(1, 20) - 1,
        max_lag_bytes: match random.below(3) {
            0 => random.spread(1 << 8, 1 << 13),
            1 => random.between(100 << 10, 250 << 10),
            _ => random.spread(1 << 18, 1 << 22),
        },
    }
}

fn draw_weather(random: &mut Random, election_ms: u64, delays: bool) -> Weather {
    let shortest = random.spread(20_000, 200_000);
    let longest = shortest + random.spread(20_000, election_ms * 50_000);
    let spikes = random.spread(1, 200);
    let spike = random.spread(1_000_000, election_ms * 4_000_000);
    let byte_time = random.spread(1, 2000);
    let window = random.spread(4 << 10, 256 << 10) as usize;
    let splits = random.spread(1, 500);
    match delays {
        true => Weather { delay: (shortest, longest), spikes, spike, byte_time, window, splits },
        false => Weather::CALM,
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has(Fault::Archives) {
            return write!(f, "{:?}, faults: archives", self.time);
        }
        let names: Vec<String> = self.faults.iter().map(|fault| fault.name()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(" ") };
        write!(
            f,
            "{} nodes and {} that wait, {} clients, {:?}, election timeout {:?}, segments of {} bytes, faults: {names}",
            self.nodes,
            self.spares,
            self.clients,
            self.time,
            self.election_timeout,
            self.segment_bytes
        )
    }
}
