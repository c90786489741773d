//! The node's current settings, and the limits derived from them.

use std::mem;
use std::time::Duration;

use raft_model::{Boot, ClusterId, Epoch, Member};
use raft_ops::config::{
    Config, MaxArchiveAge, NodeConfig, StorageClass, SyncPolicy, default_max_script_time,
};
use raft_storage::FileSystemType;
use raft_wire::{MAX_BULK_FRAME_BYTES, StorageKind};

use super::phase::NodePhase;
use crate::connections::handshake::LocalNode;
use crate::driver::{Driver, NodeLimits, NodeMetadata, SnapshotPolicy};
use crate::memory::MemoryLimit;

/// The maximum number of unacknowledged `AppendEntries` messages per member.
const MAX_INFLIGHT_MESSAGES: usize = 4096;

/// An upper bound on the size of a frame without its entries.
const FRAME_OVERHEAD_BYTES: u64 = 128;

/// The maximum number of reads waiting for a leadership confirmation round. Each may contain any
/// number of queries.
const MAX_PENDING_READS: usize = 4096;

/// The cache of recent entries uses at most `MaxMemory / CACHE_MEMORY_DIVISOR` bytes.
const CACHE_MEMORY_DIVISOR: u64 = 8;

pub(crate) struct NodeSettings {
    config: Config,
    /// The cap that this node places on the cluster's feature level, if any.
    max_feature_level: Option<u32>,
    unsupported_file_system: Option<FileSystemType>,
    /// Whether all clients have full access, regardless of the cluster's permissions.
    ignores_permissions: bool,
    /// Whether the open file limit allows fewer clients than `MaxConnections`.
    is_fd_limited: bool,
    memory: MemoryLimit,
    max_script_time: Duration,
    max_archive_age: MaxArchiveAge,
}

/// Construction and updates.
impl NodeSettings {
    pub(crate) fn new(config: Config) -> NodeSettings {
        NodeSettings {
            config,
            max_feature_level: None,
            unsupported_file_system: None,
            ignores_permissions: false,
            is_fd_limited: false,
            memory: MemoryLimit::default(),
            max_script_time: default_max_script_time(),
            max_archive_age: MaxArchiveAge::Unset,
        }
    }

    /// Applies the changes that need no restart, and returns whether other changes remain that need
    /// one. `node` is this node's section of `new_config`.
    pub(crate) fn reload(&mut self, new_config: Config, node: &NodeConfig) -> bool {
        let has_node_changed = self.config.node_by_id(node.id) != Some(node);
        self.config.cluster.shutdown_timeout = new_config.cluster.shutdown_timeout;
        self.config.client.clone_from(&new_config.client);
        self.config.nodes.clone_from(&new_config.nodes);
        has_node_changed || self.config != new_config
    }

    /// Returns whether the level has changed.
    pub(crate) fn set_max_feature_level(&mut self, level: Option<u32>) -> bool {
        mem::replace(&mut self.max_feature_level, level) != level
    }

    /// Sets `MaxMemory`. Returns whether the driver and the peers must be notified.
    pub(crate) fn set_max_memory(&mut self, limit: Option<u64>) -> bool {
        self.memory.set(limit)
    }

    /// Records the memory usage of the process. Returns whether the driver and the peers must be
    /// notified.
    pub(crate) fn record_memory_usage(&mut self, used_bytes: u64) -> bool {
        self.memory.record_usage(used_bytes)
    }

    pub(crate) const fn set_max_script_time(&mut self, limit: Duration) {
        self.max_script_time = limit;
    }

    pub(crate) const fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.max_archive_age = max_age;
    }

    pub(crate) const fn set_fd_limited(&mut self, is_limited: bool) {
        self.is_fd_limited = is_limited;
    }

    pub(crate) const fn ignore_permissions(&mut self) {
        self.ignores_permissions = true;
    }
}

/// Getters and derived values.
impl NodeSettings {
    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) const fn memory(&self) -> &MemoryLimit {
        &self.memory
    }

    pub(crate) const fn set_unsupported_file_system(
        &mut self,
        file_system: Option<FileSystemType>,
    ) {
        self.unsupported_file_system = file_system;
    }

    pub(crate) const fn unsupported_file_system(&self) -> Option<FileSystemType> {
        self.unsupported_file_system
    }

    pub(crate) const fn max_feature_level(&self) -> Option<u32> {
        self.max_feature_level
    }

    /// Returns the client limit if it is imposed by the open file limit.
    pub(crate) fn fd_client_limit(&self) -> Option<u64> {
        self.is_fd_limited.then_some(self.config.client.max_connections)
    }

    /// Applies the settings that aren't passed to the driver's constructor.
    pub(crate) fn configure_driver(&self, driver: &mut Driver) {
        driver.set_max_archive_age(self.max_archive_age);
        if self.ignores_permissions {
            driver.ignore_permissions();
        }
    }

    /// The limits for clients.
    pub(crate) fn limits(&self) -> NodeLimits {
        NodeLimits {
            max_value_bytes: self.config.client.max_value_size,
            max_script_time: self.max_script_time,
            request_timeout: self.config.client.request_timeout,
            history_bytes: usize::try_from(self.entry_cache_bytes()).unwrap_or(usize::MAX),
            max_memory: self.memory.limit,
            over_limit_usage: self.memory.over_limit_usage,
        }
    }

    /// Returns how many bytes of recent entries are cached. When memory is scarce, the data takes
    /// precedence.
    fn entry_cache_bytes(&self) -> u64 {
        let max_bytes = self.memory.limit.map_or(u64::MAX, |limit| limit / CACHE_MEMORY_DIVISOR);
        self.config.cluster.recent_bytes.min(max_bytes)
    }

    pub(crate) fn raft_config(&self, local_member: Member) -> raft_consensus::Config {
        let cluster = &self.config.cluster;
        raft_consensus::Config {
            local_member,
            election_timeout: cluster.election_timeout,
            heartbeat_interval: cluster.heartbeat_interval,
            pre_vote: cluster.pre_vote,
            check_quorum: cluster.check_quorum,
            lease_reads: cluster.lease_reads,
            max_inflight_bytes: cluster.max_inflight_bytes,
            max_inflight_messages: MAX_INFLIGHT_MESSAGES,
            max_batch_bytes: MAX_BULK_FRAME_BYTES as u64 - FRAME_OVERHEAD_BYTES,
            max_unpersisted_bytes: cluster.max_unpersisted_bytes,
            max_cache_bytes: self.entry_cache_bytes(),
            max_pending_reads: MAX_PENDING_READS,
            keep_entries: self.config.snapshot.keep_entries,
        }
    }

    pub(crate) fn node_metadata(
        &self,
        local_node: &LocalNode,
        cluster: ClusterId,
        epoch: Epoch,
        boot: Boot,
        log_bytes: u64,
        segment_count: usize,
    ) -> NodeMetadata {
        let node = self.config.node_by_id(local_node.member.id);
        NodeMetadata {
            local_member: local_node.member,
            label: node.map(|node| node.label.clone()).unwrap_or_default(),
            address: local_node.address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: local_node.feature_level,
            boot,
            cluster_name: local_node.cluster_name.clone(),
            cluster,
            epoch,
            storage: storage_kind(&self.config),
            election_timeout: self.config.cluster.election_timeout,
            log_bytes,
            segment_count: u32::try_from(segment_count).unwrap_or(u32::MAX),
        }
    }

    /// Returns the maximum number of entry bytes queued per connection. The core limits the bytes
    /// in flight to a member, but resets its count after each probe, so the queue needs its own
    /// limit.
    pub(crate) fn max_bulk_bytes(&self) -> usize {
        let window = usize::try_from(self.config.cluster.max_inflight_bytes).unwrap_or(usize::MAX);
        window.saturating_mul(2).saturating_add(MAX_BULK_FRAME_BYTES)
    }

    /// How long sent data may stay unacknowledged before the connection is dropped.
    pub(crate) fn ack_timeout(&self) -> Duration {
        (2 * self.config.cluster.election_timeout)
            .clamp(Duration::from_secs(2), Duration::from_secs(30))
    }

    /// Returns `MaxFeatureLevel` if it keeps the cluster below the level that this version
    /// supports.
    pub(crate) fn effective_feature_level_cap(
        &self,
        local_node: &LocalNode,
        phase: &NodePhase,
    ) -> Option<u32> {
        let supported = local_node.feature_level;
        let current = phase.driver().map_or(0, |driver| driver.state().feature_level());
        self.max_feature_level.filter(|level| current.max(*level) < supported)
    }

    pub(crate) fn snapshot_policy(&self) -> SnapshotPolicy {
        let snapshot = &self.config.snapshot;
        SnapshotPolicy {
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
