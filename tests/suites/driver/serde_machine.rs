//! Tests clusters of a `SerdeMachine` whose state doesn't survive its encoding.

mod data_model;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use bytes::BytesMut;
use raft_model::Index;
use raft_server::driver::{FatalError, MachineType, NodeEvent};
use raft_state::machine::custom::{encode_command, encode_query, to_cbor};
use raft_state::machine::{Context, Error, SerdeMachine, SnapshotChunks, StateMachine};
use raft_storage::Disk;
use raft_wire::{Consistency, ReplyBody, RequestBody, StorageKind};
use serde::{Deserialize, Serialize};

use super::cluster::{Cluster, ClusterSpec};
use super::snapshots::{frequent_snapshots, install_count, request_snapshot};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Registry {
    entries: BTreeMap<u8, Entry>,
    limit: Option<Option<u8>>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Entry {
    Host {
        address: IpAddr,
    },
    /// serde can't decode a 128-bit integer in an internally tagged enum.
    Quota {
        bytes: u128,
    },
}

#[derive(Serialize, Deserialize)]
enum Command {
    AddHost(IpAddr),
    AddQuota,
    RemoveQuota,
    Insert(Entry),
    LiftLimit,
    Pad(String),
}

impl SerdeMachine for Registry {
    const NAME: &'static str = "registry";
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = Option<Option<u8>>;

    fn apply(&mut self, _: &Context<'_>, command: Command) {
        match command {
            Command::AddHost(address) => drop(self.entries.insert(0, Entry::Host { address })),
            Command::AddQuota => drop(self.entries.insert(1, Entry::Quota { bytes: 1 })),
            Command::RemoveQuota => drop(self.entries.remove(&1)),
            Command::Insert(entry) => drop(self.entries.insert(2, entry)),
            Command::LiftLimit => self.limit = Some(None),
            Command::Pad(_) => {}
        }
    }

    fn query(&self, _: &Context<'_>, (): ()) -> Option<Option<u8>> {
        self.limit
    }
}

/// Runs `M` as version 0.11 did, which wrote snapshots without verifying them.
#[derive(Default)]
struct Unverified<M>(M);

impl<M: StateMachine> StateMachine for Unverified<M> {
    const NAME: &'static str = M::NAME;
    type Command<'a> = M::Command<'a>;

    fn decode(command: &[u8]) -> Result<M::Command<'_>, Error> {
        M::decode(command)
    }
    fn apply(&mut self, context: &Context<'_>, command: M::Command<'_>, reply: &mut BytesMut) {
        self.0.apply(context, command, reply);
    }
    fn query(&self, context: &Context<'_>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        self.0.query(context, query, out)
    }
    fn snapshot(&self) -> SnapshotChunks {
        self.0.snapshot()
    }
    fn restore(&mut self, context: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        self.0.restore(context, chunk)
    }
}

thread_local! {
    /// Whether the nodes that start next run [`Unverified`].
    static RUNS_OLD_VERSION: Cell<bool> = const { Cell::new(false) };
    /// The details of the `machine_lossy_value` events on this thread.
    static WARNINGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

struct WarningLogger;

impl log::Log for WarningLogger {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }
    fn log(&self, record: &log::Record<'_>) {
        if record.args().as_str() == Some("machine_lossy_value") {
            let detail = record.key_values().get("detail".into()).unwrap();
            WARNINGS.with_borrow_mut(|warnings| warnings.push(detail.to_string()));
        }
    }
    fn flush(&self) {}
}

fn registry_cluster(spec: ClusterSpec) -> (Cluster, u16) {
    let machine_type = || {
        if RUNS_OLD_VERSION.get() {
            MachineType::of::<Unverified<Registry>>()
        } else {
            MachineType::of::<Registry>()
        }
    };
    let (mut cluster, leader) = Cluster::start_and_elect(ClusterSpec { machine_type, ..spec });
    cluster.wait_for_upgrade(leader);
    (cluster, leader)
}

fn propose(cluster: &mut Cluster, leader: u16, command: &Command) -> String {
    let mut bytes = Vec::new();
    encode_command(None, "registry", &to_cbor(command).unwrap(), &mut bytes);
    cluster.request(leader, RequestBody::Write(bytes.into()))
}

/// Writes enough for many snapshots under [`frequent_snapshots`].
fn grow_log(cluster: &mut Cluster, leader: u16) {
    for _ in 0..200 {
        assert_eq!(propose(cluster, leader, &Command::Pad("p".repeat(1000))), "done");
    }
}

fn restart(cluster: &mut Cluster, node_id: u16) {
    cluster.kill(node_id);
    cluster.start(node_id);
}

fn snapshot_problem(cluster: &mut Cluster, node_id: u16) -> Option<String> {
    let mut reasons = cluster.node(node_id).driver.status().reasons.into_iter();
    reasons.find(|reason| reason.code == "snapshot_unrestorable").map(|reason| reason.message)
}

fn address() -> IpAddr {
    IpAddr::from([192, 0, 2, 1])
}

#[test]
fn address_in_tagged_enum_survives_upgrade_transfer_and_restart() {
    RUNS_OLD_VERSION.set(true);
    let (mut cluster, leader) = registry_cluster(frequent_snapshots());
    let lagging = leader % 3 + 1;
    cluster.isolate(lagging);
    assert_eq!(propose(&mut cluster, leader, &Command::AddHost(address())), "done");
    grow_log(&mut cluster, leader);
    RUNS_OLD_VERSION.set(false);
    restart(&mut cluster, lagging);
    cluster.heal();
    cluster.converge();
    assert!(install_count(&cluster, lagging) > 0);
    for _ in 0..2 {
        (1..=3).for_each(|node_id| restart(&mut cluster, node_id));
        let leader = cluster.wait_for_leader();
        request_snapshot(&mut cluster, leader);
        cluster.converge();
    }
}

#[test]
fn unrestorable_snapshot_is_discarded_and_log_is_kept() {
    let (mut cluster, leader) = registry_cluster(frequent_snapshots());
    let lagging = leader % 3 + 1;
    cluster.isolate(lagging);
    let good_snapshot = request_snapshot(&mut cluster, leader);
    assert_eq!(propose(&mut cluster, leader, &Command::AddQuota), "done");
    let reply = cluster.call(leader, RequestBody::TakeSnapshot);
    let ReplyBody::Refused { text, .. } = reply else { panic!("{reply:?}") };
    assert!(text.contains("u128"), "{text}");
    assert!(snapshot_problem(&mut cluster, leader).is_some());
    assert!(cluster.node_events(leader).any(|event| {
        matches!(event, NodeEvent::SnapshotUnrestorable { error, .. } if error.contains("`entries`"))
    }));

    grow_log(&mut cluster, leader);
    cluster.heal();
    cluster.converge();
    assert_eq!(install_count(&cluster, lagging), 0);
    (1..=3).for_each(|node_id| restart(&mut cluster, node_id));
    let leader = cluster.wait_for_leader();
    cluster.converge();
    cluster.run_ms(100);
    for node_id in 1..=3 {
        let status = cluster.node(node_id).driver.status();
        assert!(status.snapshot <= good_snapshot.last.index && status.first <= Index(2));
        assert!(snapshot_problem(&mut cluster, node_id).is_some());
    }
    let files = cluster.disks[&leader].list(Path::new("/data/snapshots")).unwrap();
    assert_eq!(files.len(), 1, "{files:?}");

    assert_eq!(propose(&mut cluster, leader, &Command::RemoveQuota), "done");
    request_snapshot(&mut cluster, leader);
    assert_eq!(snapshot_problem(&mut cluster, leader), None);
    assert!(cluster.fatal_errors.is_empty(), "{:?}", cluster.fatal_errors);
}

#[test]
fn in_memory_log_without_snapshots_stays_within_the_memory_limit() {
    const MAX_MEMORY: u64 = 40 << 20;
    let spec = ClusterSpec { max_memory: Some(MAX_MEMORY), ..ClusterSpec::single_node() };
    let (mut cluster, leader) = registry_cluster(ClusterSpec {
        snapshot_policy: frequent_snapshots().snapshot_policy,
        ..spec
    });
    assert_eq!(propose(&mut cluster, leader, &Command::AddQuota), "done");
    let padding = Command::Pad("p".repeat(60_000));
    let mut outcomes = (0..800).map(|_| propose(&mut cluster, leader, &padding));
    assert_eq!(outcomes.find(|outcome| outcome != "done").as_deref(), Some("disk_full"));
    assert!(cluster.node(leader).driver.status().log_bytes < MAX_MEMORY);
}

#[test]
fn log_without_snapshots_leaves_space_for_the_next_one() {
    const VOLUME_BYTES: u64 = 12 << 20;
    let spec = ClusterSpec { storage: StorageKind::Synced, ..ClusterSpec::single_node() };
    let (mut cluster, leader) = registry_cluster(spec);
    cluster.usable_bytes.insert(leader, VOLUME_BYTES);
    // Wait for the next measurement of the free space.
    cluster.run_ms(1001);
    assert_eq!(propose(&mut cluster, leader, &Command::AddQuota), "done");
    let padding = Command::Pad("p".repeat(60_000));
    let mut outcomes = (0..300).map(|_| propose(&mut cluster, leader, &padding));
    assert_eq!(outcomes.find(|outcome| outcome != "done").as_deref(), Some("disk_full"));
    assert!(cluster.node(leader).driver.status().log_bytes < VOLUME_BYTES);

    cluster.usable_bytes.insert(leader, 2 * VOLUME_BYTES);
    cluster.run_ms(1001);
    assert_eq!(propose(&mut cluster, leader, &Command::RemoveQuota), "done");
    request_snapshot(&mut cluster, leader);
}

#[test]
fn follower_keeps_its_log_if_it_cannot_restore_a_received_snapshot() {
    RUNS_OLD_VERSION.set(true);
    let (mut cluster, leader) = registry_cluster(frequent_snapshots());
    let lagging = leader % 3 + 1;
    cluster.converge();
    cluster.isolate(lagging);
    let last = cluster.node(lagging).driver.status().last;
    assert_eq!(propose(&mut cluster, leader, &Command::AddQuota), "done");
    grow_log(&mut cluster, leader);
    RUNS_OLD_VERSION.set(false);
    restart(&mut cluster, lagging);
    cluster.heal();
    cluster.run_until("the follower stops", |cluster| !cluster.fatal_errors.is_empty());
    let (_, FatalError::UpgradeRequired(text)) = &cluster.fatal_errors[0] else {
        panic!("{:?}", cluster.fatal_errors)
    };
    assert!(text.contains("u128"), "{text}");

    restart(&mut cluster, lagging);
    let status = cluster.node(lagging).driver.status();
    assert_eq!((status.snapshot, status.last), (Index::ZERO, last));
}

/// A follower of version 0.11 would stop at such an entry, even where a snapshot is readable now.
#[test]
fn command_that_an_earlier_version_cannot_decode_is_not_logged() {
    let (mut cluster, leader) = registry_cluster(ClusterSpec::default());
    let last = cluster.node(leader).driver.status().last;
    for entry in [Entry::Host { address: address() }, Entry::Quota { bytes: 1 }] {
        assert_eq!(propose(&mut cluster, leader, &Command::Insert(entry)), "bad_request");
    }
    assert_eq!(cluster.node(leader).driver.status().last, last);
}

/// A process warns only once, so no other test in this suite may cause these warnings.
#[test]
fn lossy_state_is_reported_once_and_gives_no_snapshot_or_answer() {
    log::set_logger(&WarningLogger).unwrap();
    log::set_max_level(log::LevelFilter::Warn);
    let (mut cluster, leader) = registry_cluster(ClusterSpec::single_node());
    request_snapshot(&mut cluster, leader);
    assert_eq!(WARNINGS.take(), [""; 0]);
    for _ in 0..2 {
        assert_eq!(propose(&mut cluster, leader, &Command::LiftLimit), "done");
        // An idle second causes a checkpoint.
        cluster.run_ms(2500);
    }
    let warnings = WARNINGS.take();
    let [state] = &warnings[..] else { panic!("{warnings:?}") };
    assert!(
        state.starts_with("the state has `Some(None)`") && state.contains("`limit`"),
        "{state}"
    );

    let mut query = Vec::new();
    encode_query("registry", &to_cbor(&()).unwrap(), &mut query);
    let read = RequestBody::Read { consistency: Consistency::Linearizable, query: query.into() };
    for request in [read, RequestBody::TakeSnapshot] {
        let reply = cluster.call(leader, request);
        let ReplyBody::Refused { text, .. } = reply else { panic!("{reply:?}") };
        assert!(text.contains("has `Some(None)`"), "{text}");
    }
    assert!(snapshot_problem(&mut cluster, leader).is_some());
}
