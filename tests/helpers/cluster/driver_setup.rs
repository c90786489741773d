//! Fixtures for tests and benchmarks that run a driver without its shell.

use std::path::Path;
use std::time::Duration;

use raft_consensus::{Config, Raft};
use raft_kv_server::KV_STORE;
use raft_model::feature_level::MIN_FEATURE_LEVEL;
use raft_model::{
    Bootstrap, BootstrapEntry, ClusterId, Configuration, Epoch, Incarnation, LogTime, Member,
    MemberInfo, MemberRole, NodeId, Time,
};
use raft_server::driver::{DriverSetup, NodeLimits, NodeMetadata, SnapshotPolicy};
use raft_state::kv::{FEATURE_LEVEL, Settings};
use raft_storage::{
    Disk, OpenOptions, OpenOutcome, RecoveredStorage, SnapshotSink, StorageDirectory, StorageError,
    SyncMode,
};
use raft_wire::StorageKind;
use raft_wire::VersionRange;

/// Snapshots are only taken on request.
pub const MANUAL_SNAPSHOTS: SnapshotPolicy = SnapshotPolicy {
    stretches_intervals: false,
    min_log_bytes: u64::MAX,
    log_ratio: 1,
    max_age: Duration::MAX,
    max_lag_bytes: 0,
};

pub fn id(node_id: u16) -> NodeId {
    NodeId::new(node_id).expect("node ids start at 1")
}

/// Returns a member whose incarnation is derived from `node_id`.
pub fn member(node_id: u16) -> Member {
    Member { id: id(node_id), incarnation: Incarnation(1000 + u128::from(node_id)) }
}

pub fn voter(node_id: u16) -> MemberInfo {
    MemberInfo {
        id: id(node_id),
        incarnation: Some(member(node_id).incarnation),
        standing: MemberRole::Voter,
        address: format!("host{node_id}:3111"),
    }
}

pub fn open_options(node_id: u16, segment_bytes: u64) -> OpenOptions {
    OpenOptions {
        node: id(node_id),
        incarnation: member(node_id).incarnation,
        seed: u64::from(node_id),
        segment_bytes,
        sync: SyncMode::Always,
        maps_all_appends: false,
        min_free_bytes: 0,
    }
}

/// Opens the data directory of a single-node cluster that has no snapshot.
pub fn open_storage<D: Disk>(disk: D, path: &Path, options: OpenOptions) -> RecoveredStorage<D> {
    let mut new_sink = || -> Box<dyn SnapshotSink> { unreachable!("there is no snapshot") };
    ensure_bootstrapped(StorageDirectory::open(disk, path, options, &mut new_sink), 1, 0)
}

/// Returns the opened storage. An empty directory first gets the bootstrap entry of a cluster of
/// `node_count` voters, all of which support `initial_level`.
pub fn ensure_bootstrapped<D: Disk>(
    open_result: Result<OpenOutcome<D>, StorageError>,
    node_count: u16,
    initial_level: u32,
) -> RecoveredStorage<D> {
    let empty_dir = match open_result.expect("failed to open the data directory") {
        OpenOutcome::Empty(empty_dir) => empty_dir,
        OpenOutcome::Recovered(recovered) => return *recovered,
    };
    let mut settings = Settings::default().encode();
    Settings::append_feature_level(&mut settings, initial_level);
    let bootstrap = Bootstrap {
        cluster: ClusterId(7),
        epoch: Epoch(1),
        founder: id(1),
        name: "raft".to_owned(),
        configuration: Configuration::new((1..=node_count).map(voter).collect()),
        settings,
        restored: None,
    };
    let entry = BootstrapEntry::make(bootstrap, LogTime(1_000_000_000));
    empty_dir.bootstrap(&entry).expect("failed to store the bootstrap entry")
}

pub fn raft_config(node_id: u16) -> Config {
    Config::new(member(node_id))
}

/// Returns the driver setup for a node with an empty store.
pub fn setup<D: Disk>(
    storage: &RecoveredStorage<D>,
    config: Config,
    now: Time,
    seed: u64,
) -> DriverSetup {
    let node_id = config.local_member.id.number();
    let metadata = NodeMetadata {
        local_member: config.local_member,
        label: node_id.to_string(),
        address: voter(node_id).address,
        version: "0".to_owned(),
        feature_levels: VersionRange { lowest: MIN_FEATURE_LEVEL, highest: FEATURE_LEVEL },
        boot: storage.initial_state.boot,
        cluster_name: "raft".to_owned(),
        cluster: storage.cluster,
        epoch: storage.epoch,
        storage: StorageKind::Synced,
        durability_risk: None,
        election_timeout: config.election_timeout,
        log_bytes: storage.log_bytes,
        segment_count: 1,
    };
    let limits = NodeLimits {
        max_value_bytes: 64 << 10,
        max_script_time: Duration::from_secs(2),
        request_timeout: Duration::from_secs(10),
        history_bytes: config.max_cache_bytes as usize,
        max_memory: None,
        over_limit_usage: None,
    };
    DriverSetup {
        metadata,
        limits,
        bootstrap: storage.bootstrap.clone(),
        raft: Raft::new(config, storage.initial_state.clone(), now, seed),
        stored_commit: storage.stored_commit,
        machine: KV_STORE.empty(),
        max_batch_bytes: 4 << 20,
        snapshot_policy: MANUAL_SNAPSHOTS,
        snapshots: Vec::new(),
    }
}
