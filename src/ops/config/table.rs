//! Every key of raft.ini except for those of `[Gate]`: its name, default, range and meaning. The
//! checks, the messages, the effective configuration and the reference page all come from these
//! tables.

mod cluster;

use std::path::PathBuf;
use std::time::Duration;

use raft_model::{MAX_ENTRY_BYTES, NodeId};

pub use self::cluster::MaxArchiveAge;
pub(super) use self::cluster::{CLUSTER, ClusterDraft};
use super::keys::Fallback::{Absent, Required, Text as Given};
use super::keys::{Key, Kind};
use super::settings::{
    AUTO_LOG_RATIO, Address, Client, Listen, Node, Role, Snapshot, Storage, SyncPolicy,
};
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

/// Space in a segment in addition to one batch: one entry of the largest size, and the headers.
pub(super) const SEGMENT_RESERVE: u64 = MAX_ENTRY_BYTES as u64 + MIB;

/// The highest limit for the size of a value. A transaction, which is one entry, holds several
/// values.
const LARGEST_VALUE: u64 = MAX_ENTRY_BYTES as u64 / 2;

/// The keys of `[Storage]`: those of the log, and the one of the memory.
#[derive(Clone, Debug)]
pub(super) struct StorageDraft {
    pub(super) log: Storage,
    pub(super) max_memory: Option<u64>,
}

pub(super) const STORAGE: &[Key<StorageDraft>] = &[
    Key {
        name: "SegmentSize",
        default: Given("64MiB"),
        kind: Kind::Pages(|storage| &mut storage.log.segment_size, 16 * MIB..=GIB),
        doc: "The maximum size of a log file. A node preallocates the open file and two spares, \
              which are smaller while the log is short.",
    },
    Key {
        name: "Sync",
        default: Given("always"),
        kind: Kind::Choice {
            words: &["always", "none"],
            store: |storage, word| {
                storage.log.sync = [SyncPolicy::Always, SyncPolicy::None][word];
            },
            show: |storage| usize::from(storage.log.sync == SyncPolicy::None),
        },
        doc: "With `none`, a power failure may lose acknowledged writes. Use it only for data that \
              you can recreate.",
    },
    Key {
        name: "MinFreeSpace",
        default: Given("256MiB"),
        kind: Kind::Size(|storage| &mut storage.log.min_free_space, 0..=TIB),
        doc: "The log and the snapshots leave this much space free. Writes that would need it are \
              refused.",
    },
    Key {
        name: "MaxMemory",
        default: Absent("80 % of the machine's or cgroup's memory"),
        kind: Kind::Text {
            allowed: "64MiB..64TiB",
            store: |storage, text| {
                values::parse_max_memory(text).map(|bytes| storage.max_memory = Some(bytes))
            },
            show: |storage| storage.max_memory.map(values::show_size),
        },
        doc: "The node's [memory limit](limits.md#memory). Set it if other programs need much \
              memory. Nodes that `--all` starts share the default.",
    },
];

pub(super) const SNAPSHOT: &[Key<Snapshot>] = &[
    Key {
        name: "MinLogSize",
        default: Given("64MiB"),
        kind: Kind::Size(|snapshot| &mut snapshot.min_log_size, MIB..=TIB),
        doc: "A smaller log triggers no snapshot, unless the volume is too small for it.",
    },
    Key {
        name: "LogRatio",
        default: Given("auto"),
        kind: Kind::Text {
            allowed: "auto or 1..1000",
            store: |snapshot, text| parse_log_ratio(text).map(|ratio| snapshot.log_ratio = ratio),
            show: |snapshot| match snapshot.log_ratio {
                AUTO_LOG_RATIO => Some("auto".to_owned()),
                ratio => Some(ratio.to_string()),
            },
        },
        doc: "`auto` [bounds disk space and replay time](limits.md#disk), and slows writes if \
              snapshots can't keep up. A number triggers a snapshot when the log is that many \
              times as large as the last one. Higher ratios mean fewer snapshots and slower \
              starts.",
    },
    Key {
        name: "KeepEntries",
        default: Given("0"),
        kind: Kind::Count(|snapshot| &mut snapshot.keep_entries, 0..=1_000_000_000),
        doc: "How many entries stay in the log although both snapshots cover them, if the volume \
              has room. Entries can be large, so prefer MaxLagSize.",
    },
    Key {
        name: "MaxLagSize",
        default: Given("128MiB"),
        kind: Kind::Size(|snapshot| &mut snapshot.max_lag_size, 0..=TIB),
        doc: "The leader lets its log grow to this size for a lagging follower or archiver. A \
              follower that needs more gets a snapshot.",
    },
    Key {
        name: "MaxAge",
        default: Given("24h"),
        kind: Kind::Duration(|snapshot| &mut snapshot.max_age, SECOND..=YEAR),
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

/// The keys of `[Client]`: those of [`Client`], and the one of scripts.
#[derive(Clone, Debug)]
pub(super) struct ClientDraft {
    pub(super) limits: Client,
    pub(super) max_script_time: Duration,
}

pub(super) const CLIENT: &[Key<ClientDraft>] = &[
    Key {
        name: "MaxConnections",
        default: Given("1000"),
        kind: Kind::Count(|client| &mut client.limits.max_connections, 1..=1_000_000),
        doc: "The limit of connected clients. Each takes a file descriptor.",
    },
    Key {
        name: "MaxValueSize",
        default: Given("1MiB"),
        kind: Kind::Size(|client| &mut client.limits.max_value_size, KIB..=LARGEST_VALUE),
        doc: "The size of the largest value.",
    },
    Key {
        name: "RequestTimeout",
        default: Given("5s"),
        kind: Kind::Duration(|client| &mut client.limits.request_timeout, millis(10)..=HOUR),
        doc: "The deadline of a request that sets none.",
    },
    Key {
        name: "MaxScriptTime",
        default: Given("2s"),
        kind: Kind::Duration(|client| &mut client.max_script_time, millis(10)..=MINUTE),
        doc: "The processor time for the [scripts](redis.md#scripts) of one command or \
              transaction, excluding the commands that they call. A script that exceeds it has no \
              effect. Other writes wait meanwhile, up to the gate's `Timeout`.",
    },
];

/// The keys of one `[Node.X]`, of which required ones may still be missing.
#[derive(Clone, Debug)]
pub(super) struct NodeDraft {
    pub(super) label: String,
    pub(super) id: Option<NodeId>,
    pub(super) host: Option<String>,
    pub(super) port: Option<u16>,
    pub(super) role: Role,
    pub(super) data_directory: Option<PathBuf>,
    pub(super) listen: Option<Listen>,
    pub(super) http: Option<Address>,
    pub(super) priority: u64,
}

impl NodeDraft {
    pub(super) fn blank(label: &str) -> NodeDraft {
        NodeDraft {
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

    pub(super) fn of(node: &Node, http: Option<&Address>, priority: u16) -> NodeDraft {
        NodeDraft {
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

pub(super) const NODE: &[Key<NodeDraft>] = &[
    Key {
        name: "Label",
        default: Absent("X"),
        kind: Kind::Text {
            allowed: "the X of [Node.X]",
            store: |node, text| {
                values::parse_label(text)?;
                if text == node.label {
                    Ok(())
                } else {
                    Err(format!("must be {}, as in the section's name", node.label))
                }
            },
            show: |node| Some(node.label.clone()),
        },
        doc: "Repeats the node's label.",
    },
    Key {
        name: "Id",
        default: Absent("N"),
        kind: Kind::Text {
            allowed: "the N of NodeN",
            store: |node, text| values::parse_node_id(text).map(|id| node.id = Some(id)),
            show: |node| node.id.map(|id| id.to_string()),
        },
        doc: "Repeats the node's number.",
    },
    Key {
        name: "Host",
        default: Required,
        kind: Kind::Text {
            allowed: "a host name or an IP address",
            store: |node, text| values::parse_host(text).map(|host| node.host = Some(host)),
            show: |node| node.host.clone(),
        },
        doc: "Where peers and clients reach the node.",
    },
    Key {
        name: "Port",
        default: Required,
        kind: Kind::Text {
            allowed: "1..65535",
            store: |node, text| values::parse_port(text).map(|port| node.port = Some(port)),
            show: |node| node.port.map(|port| port.to_string()),
        },
        doc: "The port for both nodes and clients.",
    },
    Key {
        name: "Role",
        default: Given("voter"),
        kind: Kind::Choice {
            words: &["voter", "learner"],
            store: |node, word| node.role = [Role::Voter, Role::Learner][word],
            show: |node| usize::from(node.role == Role::Learner),
        },
        doc: "Applies only when the cluster forms, or when AutoJoin adds the node. A learner \
              doesn't vote.",
    },
    Key {
        name: "Priority",
        default: Given("0"),
        kind: Kind::Count(|node| &mut node.priority, 0..=1000),
        doc: "Leadership [moves to the voter with the highest \
              priority](running.md#a-preferred-leader) once it has kept up for 10 election \
              timeouts. Each node reads only its own value.",
    },
    Key {
        name: "DataDirectory",
        default: Absent("N below [Cluster] DataDirectory"),
        kind: Kind::Text {
            allowed: "directory",
            store: |node, text| {
                values::parse_directory(text).map(|path| node.data_directory = Some(path))
            },
            show: |node| node.data_directory.as_ref().map(|path| path.display().to_string()),
        },
        doc: "The node's own directory.",
    },
    Key {
        name: "Listen",
        default: Absent("Host and Port"),
        kind: Kind::Text {
            allowed: "HOST or HOST:PORT",
            store: |node, text| values::parse_listen(text).map(|at| node.listen = Some(at)),
            show: |node| node.listen.as_ref().map(Listen::to_string),
        },
        doc: "The address to bind, such as `0.0.0.0` behind NAT.",
    },
    Key {
        name: "Http",
        default: Absent("none"),
        kind: Kind::Text {
            allowed: "HOST:PORT",
            store: |node, text| text.parse().map(|address| node.http = Some(address)),
            show: |node| node.http.as_ref().map(Address::to_string),
        },
        doc: "Serves [metrics and health](monitoring.md#http), without TLS or login.",
    },
];

impl Default for Storage {
    fn default() -> Storage {
        StorageDraft::default().log
    }
}

impl Default for StorageDraft {
    fn default() -> StorageDraft {
        let log = Storage { segment_size: 0, sync: SyncPolicy::Always, min_free_space: 0 };
        with_defaults(StorageDraft { log, max_memory: None }, STORAGE)
    }
}

impl Default for Snapshot {
    fn default() -> Snapshot {
        let blank = Snapshot {
            min_log_size: 0,
            log_ratio: 0,
            keep_entries: 0,
            max_lag_size: 0,
            max_age: Duration::ZERO,
        };
        with_defaults(blank, SNAPSHOT)
    }
}

impl Default for Client {
    fn default() -> Client {
        ClientDraft::default().limits
    }
}

impl Default for ClientDraft {
    fn default() -> ClientDraft {
        let limits =
            Client { max_connections: 0, max_value_size: 0, request_timeout: Duration::ZERO };
        with_defaults(ClientDraft { limits, max_script_time: Duration::ZERO }, CLIENT)
    }
}

/// `MaxScriptTime` if nothing sets it.
pub fn default_max_script_time() -> Duration {
    ClientDraft::default().max_script_time
}

pub(super) fn with_defaults<T: Clone>(mut target: T, keys: &[Key<T>]) -> T {
    for key in keys {
        if let Given(text) = key.default {
            key.store(&mut target, text).expect("each default of the table lies in its range");
        }
    }
    target
}
