//! The settings with which a node starts and reloads, and the limits derived from them.

use std::time::Duration;

use raft_model::{Boot, ClusterId, Epoch, Member, NodeId};
use raft_ops::config::{
    Config, IniSettings, NodeConfig, StorageClass, SyncPolicy, is_loopback_host,
};
use raft_storage::FileSystemType;
use raft_wire::{MAX_BULK_FRAME_BYTES, StorageKind};

use super::phase::NodePhase;
use crate::connections::handshake::LocalNode;
use crate::driver::{Driver, DurabilityRisk, NodeLimits, NodeMetadata, SnapshotPolicy};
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

/// The settings of one node: its part of raft.ini, and what the host and the flags add to that.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeSettings {
    /// `MaxConnections` and `MaxMemory` are fitted to the host.
    pub ini: IniSettings,
    /// Whether all clients have full access, regardless of the cluster's permissions. This is meant
    /// for an operator who is locked out.
    pub ignore_permissions: bool,
    /// States how many clients can connect, if the open file limit has lowered `MaxConnections`.
    pub(crate) fd_warning: Option<String>,
    /// The file system of which the node warns its clients.
    pub(crate) unsupported_file_system: Option<FileSystemType>,
    /// The node whose data this host has, if raft.ini now gives the host another id.
    pub(crate) previous_id: Option<NodeId>,
    /// Why this empty node must not bootstrap a cluster by itself, and what to do.
    pub(crate) bootstrap_hold: Option<String>,
}

impl NodeSettings {
    /// Returns `ini` without any additions.
    #[must_use]
    pub const fn new(ini: IniSettings) -> NodeSettings {
        NodeSettings {
            ini,
            ignore_permissions: false,
            fd_warning: None,
            unsupported_file_system: None,
            previous_id: None,
            bootstrap_hold: None,
        }
    }

    pub(crate) const fn config(&self) -> &Config {
        &self.ini.config
    }

    /// Returns the client limit if it is imposed by the open file limit.
    pub(crate) fn fd_client_limit(&self) -> Option<u64> {
        self.fd_warning.is_some().then_some(self.ini.config.client.max_connections)
    }

    /// Passes the settings to a new driver, or after a change to a running one.
    pub(crate) fn configure_driver(&self, driver: &mut Driver, memory: &MemoryLimit) {
        driver.set_limits(self.limits(memory));
        driver.set_max_archive_age(self.ini.max_archive_age);
        if self.ini.requires_permissions {
            driver.require_permissions();
        }
        if self.ignore_permissions {
            driver.ignore_permissions();
        }
    }

    /// The limits for clients.
    pub(crate) fn limits(&self, memory: &MemoryLimit) -> NodeLimits {
        NodeLimits {
            max_value_bytes: self.ini.config.client.max_value_size,
            max_script_time: self.ini.max_script_time,
            request_timeout: self.ini.config.client.request_timeout,
            history_bytes: usize::try_from(self.entry_cache_bytes()).unwrap_or(usize::MAX),
            max_memory: self.ini.max_memory,
            over_limit_usage: memory.over_limit_usage,
        }
    }

    /// Returns how many bytes of recent entries are cached. When memory is scarce, the data takes
    /// precedence.
    fn entry_cache_bytes(&self) -> u64 {
        let max_bytes = self.ini.max_memory.map_or(u64::MAX, |limit| limit / CACHE_MEMORY_DIVISOR);
        self.ini.config.cluster.recent_bytes.min(max_bytes)
    }

    pub(crate) fn raft_config(&self, local_member: Member) -> raft_consensus::Config {
        let cluster = &self.ini.config.cluster;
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
            keep_entries: self.ini.config.snapshot.keep_entries,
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
        let node = self.ini.config.node_by_id(local_node.member.id);
        NodeMetadata {
            local_member: local_node.member,
            label: node.map(|node| node.label.clone()).unwrap_or_default(),
            address: local_node.address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_levels: local_node.feature_levels,
            boot,
            cluster_name: local_node.cluster_name.clone(),
            cluster,
            epoch,
            storage: self.storage_kind(),
            durability_risk: self.durability_risk(node),
            election_timeout: self.ini.config.cluster.election_timeout,
            log_bytes,
            segment_count: u32::try_from(segment_count).unwrap_or(u32::MAX),
        }
    }

    fn storage_kind(&self) -> StorageKind {
        match (self.config().cluster.storage_class, self.config().storage.sync) {
            (StorageClass::Memory, _) => StorageKind::Memory,
            (StorageClass::File, SyncPolicy::Always) if !self.has_files_in_memory() => {
                StorageKind::Synced
            }
            (StorageClass::File, _) => StorageKind::Unsynced,
        }
    }

    /// A node that only its own host can reach may be an experiment in /tmp, so it only warns of
    /// files in memory.
    fn durability_risk(&self, node: Option<&NodeConfig>) -> Option<DurabilityRisk> {
        let is_local = node.is_some_and(|node| {
            is_loopback_host(&node.host) && is_loopback_host(&node.listen_address().host)
        });
        if self.has_files_in_memory() && !is_local {
            return Some(DurabilityRisk::FilesInMemory);
        }
        let has_files = self.config().cluster.storage_class == StorageClass::File;
        (has_files && self.config().storage.sync == SyncPolicy::None)
            .then_some(DurabilityRisk::SyncNone)
    }

    fn has_files_in_memory(&self) -> bool {
        self.unsupported_file_system.is_some_and(FileSystemType::is_in_memory)
    }

    /// Returns the maximum number of entry bytes queued per connection. The core limits the bytes
    /// in flight to a member, but resets its count after each probe, so the queue needs its own
    /// limit.
    pub(crate) fn max_bulk_bytes(&self) -> usize {
        let window =
            usize::try_from(self.ini.config.cluster.max_inflight_bytes).unwrap_or(usize::MAX);
        window.saturating_mul(2).saturating_add(MAX_BULK_FRAME_BYTES)
    }

    /// How long sent data may stay unacknowledged before the connection is dropped.
    pub(crate) fn ack_timeout(&self) -> Duration {
        (2 * self.ini.config.cluster.election_timeout)
            .clamp(Duration::from_secs(2), Duration::from_secs(30))
    }

    /// Returns `MaxFeatureLevel` if it keeps the cluster below the level that this version
    /// supports.
    pub(crate) fn effective_feature_level_cap(
        &self,
        local_node: &LocalNode,
        phase: &NodePhase,
    ) -> Option<u32> {
        let supported = local_node.feature_levels.highest;
        let current = phase.driver().map_or(0, |driver| driver.state().feature_level());
        self.ini.max_feature_level.filter(|level| current.max(*level) < supported)
    }

    pub(crate) fn snapshot_policy(&self) -> SnapshotPolicy {
        let snapshot = &self.ini.config.snapshot;
        SnapshotPolicy {
            min_log_bytes: snapshot.min_log_size,
            log_ratio: snapshot.log_ratio,
            max_age: snapshot.max_age,
            max_lag_bytes: snapshot.max_lag_size,
            stretches_intervals: self.ini.stretches_intervals,
        }
    }
}
