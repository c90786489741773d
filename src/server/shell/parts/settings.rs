//! The settings in force, and the limits that follow from them.

use std::mem;
use std::time::Duration;

use raft_model::{Boot, ClusterId, Epoch, Member};
use raft_ops::config::{
    Config, MaxArchiveAge, Node, StorageClass, SyncPolicy, default_max_script_time,
};
use raft_wire::{MAX_BULK_FRAME_BYTES, StorageKind};

use super::phase::Phase;
use crate::connections::handshake::LocalNode;
use crate::driver::{About, Driver, Limits, SnapshotRules};
use crate::memory::MemoryLimit;

/// The most unanswered messages with entries to one member.
const INFLIGHT_MESSAGES: usize = 4096;

/// An upper bound for what a frame contains besides its entries.
const FRAME_OVERHEAD: u64 = 128;

/// The most reads that wait for a confirmation round. Each may contain any number of queries.
const WAITING_READS: usize = 4096;

/// Recent entries take at most one of so many parts of `MaxMemory`.
const RECENT_PART: u64 = 8;

pub(crate) struct NodeSettings {
    config: Config,
    /// The feature level at which this node holds the cluster, if it does.
    max_feature_level: Option<u32>,
    /// Whether all clients may do everything, whatever the cluster's permissions are.
    ignores_permissions: bool,
    /// Whether the limit of open files allows fewer clients than `MaxConnections`.
    has_few_descriptors: bool,
    memory: MemoryLimit,
    max_script_time: Duration,
    max_archive_age: MaxArchiveAge,
}

/// Changes.
impl NodeSettings {
    pub(crate) fn new(config: Config) -> NodeSettings {
        NodeSettings {
            config,
            max_feature_level: None,
            ignores_permissions: false,
            has_few_descriptors: false,
            memory: MemoryLimit::default(),
            max_script_time: default_max_script_time(),
            max_archive_age: MaxArchiveAge::Unset,
        }
    }

    /// Adopts the changes that need no restart, and returns whether there are others. `node` is this node in `new`.
    pub(crate) fn reload(&mut self, new: Config, node: &Node) -> bool {
        let has_node_changed = self.config.node_by_id(node.id) != Some(node);
        self.config.cluster.shutdown_timeout = new.cluster.shutdown_timeout;
        self.config.client.clone_from(&new.client);
        self.config.nodes.clone_from(&new.nodes);
        has_node_changed || self.config != new
    }

    /// Returns whether the level has changed.
    pub(crate) fn set_max_feature_level(&mut self, level: Option<u32>) -> bool {
        mem::replace(&mut self.max_feature_level, level) != level
    }

    /// Returns whether the driver and the peers must be told.
    pub(crate) fn set_max_memory(&mut self, limit: Option<u64>) -> bool {
        self.memory.set(limit)
    }

    /// Takes the size of the process. Returns whether the driver and the peers must be told.
    pub(crate) fn note_memory(&mut self, taken: u64) -> bool {
        self.memory.note(taken)
    }

    pub(crate) const fn set_max_script_time(&mut self, time: Duration) {
        self.max_script_time = time;
    }

    pub(crate) const fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.max_archive_age = max_age;
    }

    pub(crate) const fn set_few_descriptors(&mut self, has_few: bool) {
        self.has_few_descriptors = has_few;
    }

    pub(crate) const fn ignore_permissions(&mut self) {
        self.ignores_permissions = true;
    }
}

/// What follows from the settings.
impl NodeSettings {
    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) const fn memory(&self) -> &MemoryLimit {
        &self.memory
    }

    pub(crate) const fn max_feature_level(&self) -> Option<u32> {
        self.max_feature_level
    }

    /// How many clients may connect, if the limit of open files decides that.
    pub(crate) fn descriptor_limit(&self) -> Option<u64> {
        self.has_few_descriptors.then_some(self.config.client.max_connections)
    }

    /// Passes on the settings that a new driver doesn't get with its setup.
    pub(crate) fn configure(&self, driver: &mut Driver) {
        driver.set_max_archive_age(self.max_archive_age);
        if self.ignores_permissions {
            driver.ignore_permissions();
        }
    }

    /// The limits for clients.
    pub(crate) fn limits(&self) -> Limits {
        Limits {
            max_value_bytes: self.config.client.max_value_size,
            max_script_time: self.max_script_time,
            request_timeout: self.config.client.request_timeout,
            history_bytes: usize::try_from(self.recent_bytes()).unwrap_or(usize::MAX),
            max_memory: self.memory.limit,
            excess_memory: self.memory.excess,
        }
    }

    /// How many bytes of recent entries are kept. With little memory, the data needs it more.
    fn recent_bytes(&self) -> u64 {
        let most = self.memory.limit.map_or(u64::MAX, |limit| limit / RECENT_PART);
        self.config.cluster.recent_bytes.min(most)
    }

    pub(crate) fn core_config(&self, me: Member) -> raft_consensus::Config {
        let cluster = &self.config.cluster;
        raft_consensus::Config {
            me,
            election_timeout: cluster.election_timeout,
            heartbeat_interval: cluster.heartbeat_interval,
            pre_vote: cluster.pre_vote,
            check_quorum: cluster.check_quorum,
            lease_reads: cluster.lease_reads,
            max_inflight_bytes: cluster.max_inflight_bytes,
            max_inflight_messages: INFLIGHT_MESSAGES,
            max_batch_bytes: MAX_BULK_FRAME_BYTES as u64 - FRAME_OVERHEAD,
            max_unpersisted_bytes: cluster.max_unpersisted_bytes,
            recent_bytes: self.recent_bytes(),
            max_waiting_reads: WAITING_READS,
            keep_entries: self.config.snapshot.keep_entries,
        }
    }

    pub(crate) fn about(
        &self,
        me: &LocalNode,
        cluster: ClusterId,
        epoch: Epoch,
        boot: Boot,
        (log_bytes, segments): (u64, usize),
    ) -> About {
        let node = self.config.node_by_id(me.member.id);
        About {
            me: me.member,
            label: node.map(|node| node.label.clone()).unwrap_or_default(),
            address: me.address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: me.feature_level,
            boot,
            cluster_name: me.cluster_name.clone(),
            cluster,
            epoch,
            storage: storage_kind(&self.config),
            election_timeout: self.config.cluster.election_timeout,
            log_bytes,
            segments: u32::try_from(segments).unwrap_or(u32::MAX),
        }
    }

    /// The most bytes of entries that may wait for a connection. The core limits what is in flight to
    /// a member, but its count starts again at 0 after each probe, so they have a limit of their own.
    pub(crate) fn most_bulk_bytes(&self) -> usize {
        let window = usize::try_from(self.config.cluster.max_inflight_bytes).unwrap_or(usize::MAX);
        window.saturating_mul(2).saturating_add(MAX_BULK_FRAME_BYTES)
    }

    /// How long sent data may stay unacknowledged before the connection is dropped.
    pub(crate) fn patience(&self) -> Duration {
        (2 * self.config.cluster.election_timeout)
            .clamp(Duration::from_secs(2), Duration::from_secs(30))
    }

    /// `MaxFeatureLevel`, if it keeps the cluster from something that this version can do.
    pub(crate) fn held_level(&self, me: &LocalNode, phase: &Phase) -> Option<u32> {
        let supported = me.feature_level;
        let present = phase.driver().map_or(0, |driver| driver.state().feature_level());
        self.max_feature_level.filter(|level| present.max(*level) < supported)
    }

    pub(crate) fn snapshot_rules(&self) -> SnapshotRules {
        let snapshot = &self.config.snapshot;
        SnapshotRules {
            min_log_bytes: snapshot.min_log_size,
            log_ratio: snapshot.log_ratio,
            max_age: snapshot.max_age,
            max_lag_bytes: snapshot.max_lag_size,
        }
    }
}

fn storage_kind(config: &Config) -> StorageKind {
    match (config.cluster.storage_class, config.storage.sync) {
        (StorageClass::Memory, _) => StorageKind::Memory,
        (StorageClass::File, SyncPolicy::Always) => StorageKind::Synced,
        (StorageClass::File, SyncPolicy::None) => StorageKind::Unsynced,
    }
}
