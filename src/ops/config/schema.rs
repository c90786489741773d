//! The schema of raft.ini: the name, default, range and documentation of every key outside `[Gate]`
//! and `[Tls]`. Validation, error messages, the effective configuration and the reference page are
//! all derived from these tables.

mod cluster;

use std::path::PathBuf;
use std::time::Duration;

use raft_model::{MAX_ENTRY_BYTES, NodeId};

pub(super) use self::cluster::CLUSTER_KEYS;
pub use self::cluster::MaxArchiveAge;
use super::keys::{KeyDefault, KeySpec, ValueKind};
use super::settings::{
    AUTO_LOG_RATIO, Address, ClientConfig, ClusterConfig, Config, ListenAddress, NodeConfig, Role,
    SnapshotConfig, StorageClass, StorageConfig, SyncPolicy,
};
use super::tls::TlsConfig;
use super::values;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(3600);
const YEAR: Duration = Duration::from_secs(366 * 24 * 3600);

pub(super) const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// The space that a log segment needs beyond one batch of entries (`MaxBatchBytes`): one
/// maximum-size entry, plus headers.
pub(super) const SEGMENT_RESERVE_BYTES: u64 = MAX_ENTRY_BYTES as u64 + MIB;

/// The upper bound of `MaxValueSize`. It is below the entry size limit because a transaction is a
/// single entry with several values.
const MAX_VALUE_BYTES: u64 = MAX_ENTRY_BYTES as u64 / 2;

/// All that raft.ini sets for one node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "a field's key describes it")]
pub struct IniSettings {
    /// The values in the stable structs, which can't gain fields.
    pub config: Config,
    pub tls: TlsConfig,
    pub auto_join: bool,
    pub form_cluster: bool,
    pub requires_permissions: bool,
    pub max_feature_level: Option<u32>,
    pub max_archive_age: MaxArchiveAge,
    pub maps_all_appends: bool,
    pub max_memory: Option<u64>,
    pub max_script_time: Duration,
    /// Whether snapshot intervals may be stretched under load, because `MinLogSize` isn't set.
    pub stretches_intervals: bool,
    pub http_address: Option<Address>,
    pub priority: u16,
}

/// Copies values from the second argument to the first.
type CopyValues = fn(&mut IniSettings, &IniSettings);

/// The keys that SIGHUP changes, as the event `reloaded` names them.
const RELOADABLE_KEYS: &[(&str, CopyValues)] = &[
    ("limits for clients", |ini, new| {
        ini.config.client.clone_from(&new.config.client);
        ini.max_script_time = new.max_script_time;
    }),
    ("AutoJoin", |ini, new| ini.auto_join = new.auto_join),
    ("MaxArchiveAge", |ini, new| ini.max_archive_age = new.max_archive_age),
    ("MaxFeatureLevel", |ini, new| ini.max_feature_level = new.max_feature_level),
    ("MaxMemory", |ini, new| ini.max_memory = new.max_memory),
    ("Priority", |ini, new| ini.priority = new.priority),
    ("ShutdownTimeout", |ini, new| {
        ini.config.cluster.shutdown_timeout = new.config.cluster.shutdown_timeout;
    }),
    ("addresses", |ini, new| ini.config.nodes.clone_from(&new.config.nodes)),
];

impl IniSettings {
    /// Takes `[Tls]` and the reloadable keys from `new`. Returns a description for the operator.
    pub fn reload(&mut self, new: IniSettings, local_id: NodeId) -> String {
        let has_node_changed = self.config.node_by_id(local_id) != new.config.node_by_id(local_id);
        self.tls.clone_from(&new.tls);
        RELOADABLE_KEYS.iter().for_each(|(_, copy)| copy(self, &new));
        // Operators turn `FormCluster` off in a running cluster, and it is only for the next start.
        let new = IniSettings { form_cluster: self.form_cluster, ..new };
        let needs_restart = has_node_changed || *self != new;
        let names: Vec<&str> = RELOADABLE_KEYS.iter().map(|(name, _)| *name).collect();
        let (last, others) = names.split_last().expect("some keys are reloadable");
        let remark = if needs_restart { "; other changes need a restart" } else { "" };
        format!("the new {} and {last} are in force{remark}", others.join(", "))
    }
}

pub(super) const STORAGE_KEYS: &[KeySpec<IniSettings>] = &[
    KeySpec {
        name: "SegmentSize",
        default: KeyDefault::Text("64MiB"),
        kind: ValueKind::PageAlignedSize(
            |ini| &mut ini.config.storage.segment_size,
            16 * MIB..=GIB,
        ),
        doc: "The maximum size of a log file. A node preallocates the open file and two spares, \
              which are smaller while the log is short.",
    },
    KeySpec {
        name: "Sync",
        default: KeyDefault::Text("always"),
        kind: ValueKind::Choice {
            choices: &["always", "none"],
            store: |ini, index| {
                ini.config.storage.sync = [SyncPolicy::Always, SyncPolicy::None][index];
            },
            selected_index: |ini| usize::from(ini.config.storage.sync == SyncPolicy::None),
        },
        doc: "Whether writes are synced to disk before they are acknowledged. With `none`, a power \
              failure may lose acknowledged writes, so use it only for data that you can recreate.",
    },
    KeySpec {
        name: "Append",
        default: KeyDefault::Text("mapping"),
        kind: ValueKind::Choice {
            choices: &["auto", "mapping"],
            store: |ini, index| ini.maps_all_appends = index == 1,
            selected_index: |ini| usize::from(ini.maps_all_appends),
        },
        doc: "How entries reach a log file. `mapping` copies them into the file's memory mapping. \
              `auto` writes large appends with `pwritev` instead, which \
              [can be faster](../benchmarks.md#the-mapping) if CPU time or the page cache is \
              short. The files and their durability are the same.",
    },
    KeySpec {
        name: "MinFreeSpace",
        default: KeyDefault::Text("256MiB"),
        kind: ValueKind::Size(|ini| &mut ini.config.storage.min_free_space, 0..=TIB),
        doc: "The disk space that the log and the snapshots leave free. Writes that would need it \
              are rejected.",
    },
    KeySpec {
        name: "MaxMemory",
        default: KeyDefault::Absent("80 % of the host's or cgroup's memory"),
        kind: ValueKind::Text {
            allowed: "64MiB..64TiB",
            store: |ini, text| {
                values::parse_max_memory(text).map(|bytes| ini.max_memory = Some(bytes))
            },
            format: |ini| ini.max_memory.map(values::format_size),
        },
        doc: "The node's [memory limit](limits.md#memory). Set it if other programs on the host \
              need much memory. With `raft --all`, the default is divided among the nodes.",
    },
];

pub(super) const SNAPSHOT_KEYS: &[KeySpec<IniSettings>] = &[
    KeySpec {
        name: "MinLogSize",
        default: KeyDefault::Text("64MiB"),
        kind: ValueKind::Size(|ini| &mut ini.config.snapshot.min_log_size, MIB..=TIB),
        doc: "The minimum log size that triggers a snapshot. On a volume that is too small for \
              such a log, snapshots are taken earlier. Unless you set this key, they are taken \
              [later under load](limits.md#disk) on a volume with ample space.",
    },
    KeySpec {
        name: "LogRatio",
        default: KeyDefault::Text("auto"),
        kind: ValueKind::Text {
            allowed: "auto or 1..1000",
            store: |ini, text| {
                parse_log_ratio(text).map(|ratio| ini.config.snapshot.log_ratio = ratio)
            },
            format: |ini| match ini.config.snapshot.log_ratio {
                AUTO_LOG_RATIO => Some("auto".to_owned()),
                ratio => Some(ratio.to_string()),
            },
        },
        doc: "How large the log may grow before the next snapshot. `auto` [bounds disk space and \
              replay time](limits.md#disk), and throttles writes if snapshots can't keep up. A \
              number N triggers a snapshot when the log reaches N * the size of the last snapshot. \
              Higher ratios mean fewer snapshots and slower restarts.",
    },
    KeySpec {
        name: "KeepEntries",
        default: KeyDefault::Text("0"),
        kind: ValueKind::Count(|ini| &mut ini.config.snapshot.keep_entries, 0..=1_000_000_000),
        doc: "How many log entries a node retains from before the older of its two snapshots, if \
              the volume has enough free space. Entries can be large, so prefer MaxLagSize, which \
              is a limit in bytes.",
    },
    KeySpec {
        name: "MaxLagSize",
        default: KeyDefault::Text("128MiB"),
        kind: ValueKind::Size(|ini| &mut ini.config.snapshot.max_lag_size, 0..=TIB),
        doc: "The leader retains up to this much log for a lagging follower or continuous backup. \
              A follower that is further behind receives a snapshot.",
    },
    KeySpec {
        name: "MaxAge",
        default: KeyDefault::Text("24h"),
        kind: ValueKind::Duration(|ini| &mut ini.config.snapshot.max_age, SECOND..=YEAR),
        doc: "A snapshot is taken when the last one is this old, if anything has changed.",
    },
];

fn parse_log_ratio(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("auto") {
        return Ok(AUTO_LOG_RATIO);
    }
    let ratio = values::parse_count(text).filter(|ratio| (1..=1000).contains(ratio));
    ratio.ok_or_else(|| "must be auto or 1..1000".to_owned())
}

pub(super) const CLIENT_KEYS: &[KeySpec<IniSettings>] = &[
    KeySpec {
        name: "MaxConnections",
        default: KeyDefault::Text("1000"),
        kind: ValueKind::Count(|ini| &mut ini.config.client.max_connections, 1..=1_000_000),
        doc: "The maximum number of connected clients. Each takes a file descriptor.",
    },
    KeySpec {
        name: "MaxValueSize",
        default: KeyDefault::Text("1MiB"),
        kind: ValueKind::Size(|ini| &mut ini.config.client.max_value_size, KIB..=MAX_VALUE_BYTES),
        doc: "The maximum size of a value.",
    },
    KeySpec {
        name: "RequestTimeout",
        default: KeyDefault::Text("5s"),
        kind: ValueKind::Duration(|ini| &mut ini.config.client.request_timeout, millis(10)..=HOUR),
        doc: "The timeout for requests that don't specify their own.",
    },
    KeySpec {
        name: "MaxScriptTime",
        default: KeyDefault::Text("2s"),
        kind: ValueKind::Duration(|ini| &mut ini.max_script_time, millis(10)..=MINUTE),
        doc: "The CPU time limit for the [scripts](redis.md#scripts) of one command or \
              transaction, excluding the commands that they call. A script that exceeds it has no \
              effect. Other writes wait meanwhile, up to the gate's `Timeout`.",
    },
];

/// The values of one `[Node.X]` section. Required values may still be missing.
#[derive(Clone, Debug)]
pub(super) struct NodeSection {
    pub(super) label: String,
    pub(super) id: Option<NodeId>,
    pub(super) host: Option<String>,
    pub(super) port: Option<u16>,
    pub(super) role: Role,
    pub(super) data_directory: Option<PathBuf>,
    pub(super) listen: Option<ListenAddress>,
    pub(super) http: Option<Address>,
    pub(super) priority: u64,
}

impl NodeSection {
    pub(super) fn new(label: &str) -> NodeSection {
        NodeSection {
            label: label.to_owned(),
            id: None,
            host: None,
            port: None,
            role: Role::Voter,
            data_directory: None,
            listen: None,
            http: None,
            priority: 0,
        }
    }

    pub(super) fn from_node(
        node: &NodeConfig,
        http: Option<&Address>,
        priority: u16,
    ) -> NodeSection {
        NodeSection {
            label: node.label.clone(),
            id: Some(node.id),
            host: Some(node.host.clone()),
            port: Some(node.port),
            role: node.role,
            data_directory: node.data_directory.clone(),
            listen: node.listen.clone(),
            http: http.cloned(),
            priority: priority.into(),
        }
    }
}

pub(super) const NODE_KEYS: &[KeySpec<NodeSection>] = &[
    KeySpec {
        name: "Label",
        default: KeyDefault::Absent("X"),
        kind: ValueKind::Text {
            allowed: "the X of [Node.X]",
            store: |node, text| {
                values::parse_label(text)?;
                if text == node.label {
                    Ok(())
                } else {
                    Err(format!("must be {}, as in the section's name", node.label))
                }
            },
            format: |node| Some(node.label.clone()),
        },
        doc: "If set, it must match the label in the section's name.",
    },
    KeySpec {
        name: "Id",
        default: KeyDefault::Absent("N"),
        kind: ValueKind::Text {
            allowed: "the N of NodeN",
            store: |node, text| values::parse_node_id(text).map(|id| node.id = Some(id)),
            format: |node| node.id.map(|id| id.to_string()),
        },
        doc: "If set, it must match the node's number in [Nodes].",
    },
    KeySpec {
        name: "Host",
        default: KeyDefault::Required,
        kind: ValueKind::Text {
            allowed: "a host name or an IP address",
            store: |node, text| values::parse_host(text).map(|host| node.host = Some(host)),
            format: |node| node.host.clone(),
        },
        doc: "Where peers and clients reach the node.",
    },
    KeySpec {
        name: "Port",
        default: KeyDefault::Required,
        kind: ValueKind::Text {
            allowed: "1..65535",
            store: |node, text| values::parse_port(text).map(|port| node.port = Some(port)),
            format: |node| node.port.map(|port| port.to_string()),
        },
        doc: "The port for both nodes and clients.",
    },
    KeySpec {
        name: "Role",
        default: KeyDefault::Text("voter"),
        kind: ValueKind::Choice {
            choices: &["voter", "learner"],
            store: |node, index| node.role = [Role::Voter, Role::Learner][index],
            selected_index: |node| usize::from(node.role == Role::Learner),
        },
        doc: "The node's role at bootstrap, or when AutoJoin adds it.",
    },
    KeySpec {
        name: "Priority",
        default: KeyDefault::Text("0"),
        kind: ValueKind::Count(|node| &mut node.priority, 0..=1000),
        doc: "Leadership [moves to the voter with the highest \
              priority](../how-to/running.md#a-preferred-leader) once that voter has kept up with \
              the log for 10 election timeouts. Each node reads only its own priority from its \
              raft.ini.",
    },
    KeySpec {
        name: "DataDirectory",
        default: KeyDefault::Absent("N below [Cluster] DataDirectory"),
        kind: ValueKind::Text {
            allowed: "directory",
            store: |node, text| {
                values::parse_directory(text).map(|path| node.data_directory = Some(path))
            },
            format: |node| node.data_directory.as_ref().map(|path| path.display().to_string()),
        },
        doc: "The data directory of this node.",
    },
    KeySpec {
        name: "Listen",
        default: KeyDefault::Absent("Host and Port"),
        kind: ValueKind::Text {
            allowed: "HOST or HOST:PORT",
            store: |node, text| {
                values::parse_listen_address(text).map(|listen| node.listen = Some(listen))
            },
            format: |node| node.listen.as_ref().map(ListenAddress::to_string),
        },
        doc: "The address to bind, such as `0.0.0.0` behind NAT.",
    },
    KeySpec {
        name: "Http",
        default: KeyDefault::Absent("none"),
        kind: ValueKind::Text {
            allowed: "HOST:PORT",
            store: |node, text| text.parse().map(|address| node.http = Some(address)),
            format: |node| node.http.as_ref().map(Address::to_string),
        },
        doc: "The address at which the node serves [metrics and health \
              checks](../how-to/monitoring.md#http), without TLS or authentication.",
    },
];

impl Default for IniSettings {
    fn default() -> IniSettings {
        // These are placeholders. The actual defaults come from the keys.
        let cluster = ClusterConfig {
            debug: false,
            name: String::new(),
            cluster_id: None,
            election_timeout: Duration::ZERO,
            heartbeat_interval: Duration::ZERO,
            pre_vote: false,
            check_quorum: false,
            lease_reads: false,
            shutdown_timeout: Duration::ZERO,
            storage_class: StorageClass::File,
            data_directory: PathBuf::new(),
            max_inflight_bytes: 0,
            max_batch_bytes: 0,
            max_unpersisted_bytes: 0,
            recent_bytes: 0,
            node_count: None,
        };
        let storage =
            StorageConfig { segment_size: 0, sync: SyncPolicy::Always, min_free_space: 0 };
        let snapshot = SnapshotConfig {
            min_log_size: 0,
            log_ratio: 0,
            keep_entries: 0,
            max_lag_size: 0,
            max_age: Duration::ZERO,
        };
        let client =
            ClientConfig { max_connections: 0, max_value_size: 0, request_timeout: Duration::ZERO };
        let blank = IniSettings {
            config: Config { cluster, storage, snapshot, client, nodes: Vec::new() },
            tls: TlsConfig::default(),
            auto_join: false,
            form_cluster: false,
            requires_permissions: false,
            max_feature_level: None,
            max_archive_age: MaxArchiveAge::Unset,
            maps_all_appends: true,
            max_memory: None,
            max_script_time: Duration::ZERO,
            stretches_intervals: false,
            http_address: None,
            priority: 0,
        };
        [CLUSTER_KEYS, STORAGE_KEYS, SNAPSHOT_KEYS, CLIENT_KEYS]
            .into_iter()
            .fold(blank, with_defaults)
    }
}

impl Default for ClusterConfig {
    fn default() -> ClusterConfig {
        IniSettings::default().config.cluster
    }
}

impl Default for StorageConfig {
    fn default() -> StorageConfig {
        IniSettings::default().config.storage
    }
}

impl Default for SnapshotConfig {
    fn default() -> SnapshotConfig {
        IniSettings::default().config.snapshot
    }
}

impl Default for ClientConfig {
    fn default() -> ClientConfig {
        IniSettings::default().config.client
    }
}

/// Overwrites the placeholder values in `target` with the defaults from `keys`, so that each
/// default is written only once.
pub(super) fn with_defaults<T: Clone>(mut target: T, keys: &[KeySpec<T>]) -> T {
    for key in keys {
        if let KeyDefault::Text(text) = key.default {
            key.store(&mut target, text).expect("every default is valid for its key");
        }
    }
    target
}
