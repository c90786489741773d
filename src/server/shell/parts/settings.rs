//! The settings with which a node starts and reloads, and the limits derived from them.

use std::time::Duration;

use raft_model::{Boot, ClusterId, Epoch, Member, NodeId};
use raft_ops::config::{
    Address, ClientConfig, Config, LoadedConfig, MaxArchiveAge, StorageClass, SyncPolicy,
    TlsConfig, default_max_script_time,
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

/// The settings of one node: its part of raft.ini, and what the host and the flags add to that.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeSettings {
    config: Config,
    pub tls: TlsConfig,
    /// The address of the HTTP monitoring server, if enabled.
    pub http_address: Option<Address>,
    /// The memory limit in bytes.
    pub max_memory: Option<u64>,
    /// The time limit for the Lua scripts of one request.
    pub max_script_time: Duration,
    /// Whether empty nodes become members without an operator.
    pub auto_join: bool,
    /// Whether the node may bootstrap a cluster if its data directory is empty.
    pub can_bootstrap: bool,
    /// The cap that this node places on the cluster's feature level, if any.
    pub max_feature_level: Option<u32>,
    /// The age at which the continuous backup counts as overdue.
    pub max_archive_age: MaxArchiveAge,
    /// The node's leadership priority.
    pub priority: u16,
    /// Whether all clients have full access, regardless of the cluster's permissions. This is meant
    /// for an operator who is locked out.
    pub ignore_permissions: bool,
    /// Whether snapshot intervals may be stretched under load.
    pub stretches_intervals: bool,
    /// `Append = mapping`.
    pub(crate) maps_all_appends: bool,
    /// States how many clients can connect, if the open file limit has lowered `MaxConnections`.
    pub(crate) fd_warning: Option<String>,
    /// The file system of which the node warns its clients.
    pub(crate) unsupported_file_system: Option<FileSystemType>,
}

/// Construction and updates.
impl NodeSettings {
    /// Returns `config`, with the defaults for all other settings.
    #[must_use]
    pub fn new(config: Config) -> NodeSettings {
        NodeSettings {
            config,
            tls: TlsConfig::default(),
            http_address: None,
            max_memory: None,
            max_script_time: default_max_script_time(),
            auto_join: false,
            can_bootstrap: true,
            max_feature_level: None,
            max_archive_age: MaxArchiveAge::Unset,
            priority: 0,
            ignore_permissions: false,
            stretches_intervals: false,
            maps_all_appends: false,
            fd_warning: None,
            unsupported_file_system: None,
        }
    }

    pub(crate) fn from_loaded(loaded: LoadedConfig, local_id: NodeId) -> NodeSettings {
        NodeSettings {
            tls: loaded.tls().clone(),
            http_address: loaded.http(local_id).cloned(),
            max_memory: loaded.max_memory(),
            max_script_time: loaded.max_script_time(),
            auto_join: loaded.auto_join,
            can_bootstrap: loaded.form_cluster,
            max_feature_level: loaded.max_feature_level,
            max_archive_age: loaded.max_archive_age,
            priority: loaded.priority(local_id),
            stretches_intervals: !loaded.has_explicit_min_log_size(),
            maps_all_appends: loaded.maps_all_appends,
            ..NodeSettings::new(loaded.config)
        }
    }

    /// Takes over `new`, except for the settings that are fixed while the node runs. Returns
    /// whether the operator must be told that some changes need a restart.
    pub(crate) fn reload(&mut self, new: NodeSettings, local_id: NodeId) -> bool {
        let mut config = self.config.clone();
        config.cluster.shutdown_timeout = new.config.cluster.shutdown_timeout;
        config.client.clone_from(&new.config.client);
        config.nodes.clone_from(&new.config.nodes);
        let needs_restart = config != new.config
            || self.config.node_by_id(local_id) != new.config.node_by_id(local_id)
            || self.http_address != new.http_address
            || self.stretches_intervals != new.stretches_intervals
            || self.maps_all_appends != new.maps_all_appends;
        *self = NodeSettings {
            config,
            http_address: self.http_address.take(),
            can_bootstrap: self.can_bootstrap,
            stretches_intervals: self.stretches_intervals,
            maps_all_appends: self.maps_all_appends,
            ignore_permissions: self.ignore_permissions,
            unsupported_file_system: self.unsupported_file_system,
            ..new
        };
        needs_restart
    }

    pub(crate) const fn client_config_mut(&mut self) -> &mut ClientConfig {
        &mut self.config.client
    }
}

/// Getters and derived values.
impl NodeSettings {
    pub(crate) const fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the client limit if it is imposed by the open file limit.
    pub(crate) fn fd_client_limit(&self) -> Option<u64> {
        self.fd_warning.is_some().then_some(self.config.client.max_connections)
    }

    /// Passes the settings to a new driver, or after a change to a running one.
    pub(crate) fn configure_driver(&self, driver: &mut Driver, memory: &MemoryLimit) {
        driver.set_limits(self.limits(memory));
        driver.set_max_archive_age(self.max_archive_age);
        if self.ignore_permissions {
            driver.ignore_permissions();
        }
    }

    /// The limits for clients.
    pub(crate) fn limits(&self, memory: &MemoryLimit) -> NodeLimits {
        NodeLimits {
            max_value_bytes: self.config.client.max_value_size,
            max_script_time: self.max_script_time,
            request_timeout: self.config.client.request_timeout,
            history_bytes: usize::try_from(self.entry_cache_bytes()).unwrap_or(usize::MAX),
            max_memory: self.max_memory,
            over_limit_usage: memory.over_limit_usage,
        }
    }

    /// Returns how many bytes of recent entries are cached. When memory is scarce, the data takes
    /// precedence.
    fn entry_cache_bytes(&self) -> u64 {
        let max_bytes = self.max_memory.map_or(u64::MAX, |limit| limit / CACHE_MEMORY_DIVISOR);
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
            stretches_intervals: self.stretches_intervals,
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

#[cfg(test)]
mod tests {
    use raft_ops::config::{Overrides, parse};

    use super::*;

    #[test]
    fn reload_keeps_the_settings_that_are_fixed() {
        let id = NodeId::new(1).unwrap();
        let load = |keys: &str| {
            let text =
                format!("[Nodes]\nNode1 = A\n[Node.A]\nHost = 127.0.0.1\nPort = 7001\n{keys}");
            let loaded = parse("raft.ini", text.as_bytes(), &Overrides::default(), [("", ""); 0]);
            NodeSettings::from_loaded(loaded.unwrap(), id)
        };
        let unsupported_file_system = Some(FileSystemType(1));
        let mut settings =
            NodeSettings { ignore_permissions: true, unsupported_file_system, ..load("") };
        assert!(!settings.reload(load("Priority = 3\n"), id));
        assert_eq!(settings.priority, 3);
        assert!(settings.reload(load("Http = 127.0.0.1:7101\n"), id));
        assert!(settings.reload(load("[Cluster]\nName = other\nFormCluster = off\n"), id));
        assert_eq!(settings.config, load("").config);
        assert!(settings.ignore_permissions && settings.can_bootstrap);
        assert_eq!(settings.unsupported_file_system, unsupported_file_system);
    }
}
