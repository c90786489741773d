//! The setup of a driver, for the tests and benchmarks that run one without its shell.

use std::path::Path;
use std::time::Duration;

use raft_consensus::{Config, Raft};
use raft_kv_server::STORE;
use raft_model::{
    Bootstrap, BootstrapEntry, ClusterId, Configuration, Epoch, Incarnation, LogTime, Member,
    MemberInfo, MemberRole, NodeId, Time,
};
use raft_server::driver::{About, Limits, Setup, SnapshotRules};
use raft_state::kv::{FEATURE_LEVEL, Settings};
use raft_storage::{
    Directory, Disk, OpenOptions, Opened, Recovered, SnapshotSink, StorageError, SyncMode,
};
use raft_wire::StorageKind;

/// Snapshots are only taken on request.
pub const ON_REQUEST: SnapshotRules = SnapshotRules {
    min_log_bytes: u64::MAX,
    log_ratio: 1,
    max_age: Duration::MAX,
    max_lag_bytes: 0,
};

pub fn id(number: u16) -> NodeId {
    NodeId::new(number).expect("nodes are counted from 1")
}

pub fn member(number: u16) -> Member {
    Member { id: id(number), incarnation: Incarnation(1000 + u128::from(number)) }
}

pub fn voter(number: u16) -> MemberInfo {
    MemberInfo {
        id: id(number),
        incarnation: Some(member(number).incarnation),
        standing: MemberRole::Voter,
        address: format!("host{number}:3111"),
    }
}

pub fn options(number: u16, segment_bytes: u64) -> OpenOptions {
    OpenOptions {
        node: id(number),
        incarnation: member(number).incarnation,
        seed: u64::from(number),
        segment_bytes,
        sync: SyncMode::Always,
        min_free_bytes: 0,
    }
}

/// Opens the directory of a lone node that has no snapshot.
pub fn open<D: Disk>(disk: D, path: &Path, options: OpenOptions) -> Recovered<D> {
    let mut sinks = || -> Box<dyn SnapshotSink> { unreachable!("there is no snapshot") };
    formed(Directory::open(disk, path, options, &mut sinks), 1)
}

/// Gives a new directory the first entry of a cluster with this many nodes.
pub fn formed<D: Disk>(opened: Result<Opened<D>, StorageError>, nodes: u16) -> Recovered<D> {
    let unformed = match opened.expect("the disk is good") {
        Opened::Unformed(unformed) => unformed,
        Opened::Formed(recovered) => return *recovered,
    };
    let bootstrap = Bootstrap {
        cluster: ClusterId(7),
        epoch: Epoch(1),
        founder: id(1),
        name: "raft".to_owned(),
        configuration: Configuration::new((1..=nodes).map(voter).collect()),
        settings: Settings::default().encode(),
        restored: None,
    };
    let entry = BootstrapEntry::make(bootstrap, LogTime(1_000_000_000));
    unformed.bootstrap(&entry).expect("the disk is good")
}

pub fn config(number: u16) -> Config {
    Config::new(member(number))
}

/// The setup of a node with an empty store.
pub fn setup<D: Disk>(of: &Recovered<D>, config: Config, now: Time, seed: u64) -> Setup {
    let number = config.me.id.number();
    let about = About {
        me: config.me,
        label: number.to_string(),
        address: voter(number).address,
        version: "0".to_owned(),
        feature_level: FEATURE_LEVEL,
        boot: of.restored.boot,
        cluster_name: "raft".to_owned(),
        cluster: of.cluster,
        epoch: of.epoch,
        storage: StorageKind::Synced,
        election_timeout: config.election_timeout,
        log_bytes: of.log_bytes,
        segments: 1,
    };
    let limits = Limits {
        max_value_bytes: 64 << 10,
        max_script_time: Duration::from_secs(2),
        request_timeout: Duration::from_secs(10),
        history_bytes: config.recent_bytes as usize,
        max_memory: None,
        excess_memory: None,
    };
    Setup {
        about,
        limits,
        bootstrap: of.bootstrap.clone(),
        raft: Raft::new(config, of.restored.clone(), now, seed),
        machine: STORE.empty(),
        max_batch_bytes: 4 << 20,
        snapshot_rules: ON_REQUEST,
        snapshots: Vec::new(),
    }
}
