//! The typed, validated configuration that other modules use, with all defaults filled in.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use raft_model::{ClusterId, NodeId};

/// A validated configuration.
///
/// ```
/// # mod raft_node { pub use raft_ops::config; }
/// use raft_node::config::{self, Overrides};
///
/// let file = "[Nodes]\nNode1 = A\n[Node.A]\nHost = 10.0.0.1\nPort = 3111\n";
/// let environment: [(&str, &str); 0] = [];
/// let loaded = config::parse("raft.ini", file.as_bytes(), &Overrides::default(), environment)?;
/// let node = loaded.config.node("A").expect("node A is in the file");
/// assert_eq!(node.address().to_string(), "10.0.0.1:3111");
/// # Ok::<(), config::Diagnostics>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// `[Cluster]`: settings that all nodes share.
    pub cluster: ClusterConfig,
    /// `[Storage]`: the log on disk.
    pub storage: StorageConfig,
    /// `[Snapshot]`: when the log is compacted into a snapshot.
    pub snapshot: SnapshotConfig,
    /// `[Client]`: limits for clients.
    pub client: ClientConfig,
    /// The nodes, ordered by id; at least one.
    pub nodes: Vec<NodeConfig>,
}

impl Config {
    /// Returns the node with this id or label.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeConfig> {
        let id = name.parse().ok().and_then(NodeId::new);
        self.nodes.iter().find(|node| Some(node.id) == id || node.label == name)
    }

    /// Returns the node with this id.
    #[must_use]
    pub fn node_by_id(&self, id: NodeId) -> Option<&NodeConfig> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the data directory of `node`: its own `DataDirectory` if set, otherwise
    /// `<cluster DataDirectory>/<node id>`. A relative path is relative to the working directory.
    #[must_use]
    pub fn data_directory(&self, node: &NodeConfig) -> PathBuf {
        match &node.data_directory {
            Some(directory) => directory.clone(),
            None => self.cluster.data_directory.join(node.id.to_string()),
        }
    }

    /// A hash of the nodes and the cluster name. Nodes compare it before they bootstrap a cluster,
    /// to detect differences between their files.
    ///
    /// The hash is 64-bit FNV-1a (offset basis 0xcbf29ce484222325, prime 0x100000001b3) over: the
    /// cluster name, the node count as 4 bytes, then for each node by ascending id: the id as 2
    /// bytes, label, host, the port as 2 bytes, and one byte for the role (0 learner, 1 voter).
    /// Integers are little-endian, and a string is prefixed with its byte length as 4 bytes. The
    /// hash is stable across versions.
    #[must_use]
    pub fn nodes_hash(&self) -> u64 {
        let mut nodes: Vec<&NodeConfig> = self.nodes.iter().collect();
        nodes.sort_by_key(|node| node.id);
        let mut hasher = FnvHasher::new();
        hasher.write_str(&self.cluster.name);
        hasher.write_len(nodes.len());
        for node in nodes {
            hasher.write_bytes(&node.id.number().to_le_bytes());
            hasher.write_str(&node.label);
            hasher.write_str(&node.host);
            hasher.write_bytes(&node.port.to_le_bytes());
            hasher.write_bytes(&[u8::from(node.role == Role::Voter)]);
        }
        hasher.0
    }
}

/// `[Cluster]`: settings that all nodes share. `Default` gives each key its default value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// Log at level debug.
    pub debug: bool,
    /// The cluster name, 1 to 64 bytes. Peers with a different cluster name are rejected.
    pub name: String,
    /// The required cluster id. If unset, a random id is chosen at bootstrap.
    pub cluster_id: Option<ClusterId>,
    /// The election timeout E. A follower starts an election after a random time between E and 2E
    /// without a message from the leader.
    pub election_timeout: Duration,
    /// A leader sends each follower a heartbeat at least this often.
    pub heartbeat_interval: Duration,
    /// Whether a node runs a pre-vote before it increments its term (dissertation, 9.6).
    pub pre_vote: bool,
    /// Whether a leader steps down after an election timeout without responses from a quorum
    /// (dissertation, 6.2).
    pub check_quorum: bool,
    /// Whether reads may rely on the leader's lease, and so on bounded clock drift (dissertation,
    /// 6.4.1).
    pub lease_reads: bool,
    /// How long a node may take to shut down cleanly.
    pub shutdown_timeout: Duration,
    /// Where the log is kept.
    pub storage_class: StorageClass,
    /// The parent of the nodes' data directories; see [`Config::data_directory`].
    pub data_directory: PathBuf,
    /// The maximum size of the in-flight entries per follower.
    pub max_inflight_bytes: u64,
    /// The maximum size of the entries that are written and synced together.
    pub max_batch_bytes: u64,
    /// The maximum size of the entries that wait for the disk. Above it, the leader responds with
    /// `busy`.
    pub max_unpersisted_bytes: u64,
    /// The size of the in-memory cache of recent entries.
    pub recent_bytes: u64,
    /// The expected number of nodes, if set. It has been checked against the node list.
    pub node_count: Option<u64>,
}

/// Where the log is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StorageClass {
    /// The durable log.
    File,
    /// In memory: nothing survives a restart.
    Memory,
}

/// `[Storage]`: the log on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageConfig {
    /// The segment size in bytes, a multiple of 4 KiB.
    pub segment_size: u64,
    /// Whether writes are synced before they are acknowledged.
    pub sync: SyncPolicy,
    /// The disk space, in bytes, that the log and the snapshots leave free.
    pub min_free_space: u64,
}

/// Whether writes are synced before they are acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPolicy {
    /// Every write is synced.
    Always,
    /// Writes aren't synced, so a power failure may lose acknowledged writes.
    None,
}

/// The value of [`SnapshotConfig::log_ratio`] for `LogRatio = auto`.
pub const AUTO_LOG_RATIO: u64 = 0;

/// `[Snapshot]`: when the log is compacted into a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotConfig {
    /// The minimum log size, in bytes, that triggers a snapshot.
    pub min_log_size: u64,
    /// A snapshot is taken when the log is this many times as large as the last snapshot. 0 stands
    /// for `auto`.
    pub log_ratio: u64,
    /// The number of entries before a snapshot that stay in the log, for followers that lag
    /// slightly.
    pub keep_entries: u64,
    /// The maximum log size, in bytes, that is retained for a follower that lags further.
    pub max_lag_size: u64,
    /// A snapshot is taken when the last one is this old, if anything has changed since.
    pub max_age: Duration,
}

/// `[Client]`: limits for clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientConfig {
    /// The maximum number of connected clients.
    pub max_connections: u64,
    /// The maximum size of a value, in bytes.
    pub max_value_size: u64,
    /// The timeout of a request that doesn't set a deadline.
    pub request_timeout: Duration,
}

/// `[Node.X]`: one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConfig {
    /// The node id: the N in `NodeN = X`.
    pub id: NodeId,
    /// The label: the X in `NodeN = X`.
    pub label: String,
    /// The advertised host name or IP address. An IPv6 address has no brackets.
    pub host: String,
    /// The advertised port.
    pub port: u16,
    /// The node's role at bootstrap.
    pub role: Role,
    /// Overrides the node's default data directory; see [`Config::data_directory`].
    pub data_directory: Option<PathBuf>,
    /// The bind address, if it differs from `host` and `port`.
    pub listen: Option<ListenAddress>,
}

impl NodeConfig {
    /// Returns the address at which peers and clients reach the node.
    #[must_use]
    pub fn address(&self) -> Address {
        Address { host: self.host.clone(), port: self.port }
    }

    /// Returns the address that the node binds.
    #[must_use]
    pub fn listen_address(&self) -> Address {
        match &self.listen {
            Some(ListenAddress { host, port }) => {
                Address { host: host.clone(), port: port.unwrap_or(self.port) }
            }
            None => self.address(),
        }
    }
}

/// The role of a node when the cluster is bootstrapped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A voting member.
    Voter,
    /// A non-voting member that receives the log.
    Learner,
}

/// The address that a node binds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenAddress {
    /// A name or address of this host.
    pub host: String,
    /// The port, if it isn't the node's `Port`.
    pub port: Option<u16>,
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => Address { host: self.host.clone(), port }.fmt(f),
            None => f.write_str(&self.host),
        }
    }
}

/// A host and a port, formatted as `host:port`, with brackets around an IPv6 address.
///
/// ```
/// # mod raft_node { pub use raft_ops::config; }
/// use raft_node::config::Address;
/// let address: Address = "[::1]:3111".parse()?;
/// assert_eq!(address, Address { host: "::1".to_owned(), port: 3111 });
/// assert_eq!(address.to_string(), "[::1]:3111");
/// # Ok::<(), String>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The port, 1 to 65535.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// A 64-bit FNV-1a hasher.
struct FnvHasher(u64);

impl FnvHasher {
    const fn new() -> FnvHasher {
        FnvHasher(0xcbf2_9ce4_8422_2325)
    }

    fn write_bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }
    }

    fn write_len(&mut self, length: usize) {
        let length =
            u32::try_from(length).expect("loading bounds the length of strings and node lists");
        self.write_bytes(&length.to_le_bytes());
    }

    fn write_str(&mut self, text: &str) {
        self.write_len(text.len());
        self.write_bytes(text.as_bytes());
    }
}
