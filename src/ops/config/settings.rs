//! The configuration as other modules use it: typed, checked, and with all defaults.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use raft_model::{ClusterId, NodeId};

/// A checked configuration.
///
/// ```
/// # mod raft_node { pub use raft_ops::config; }
/// use raft_node::config::{self, Overrides};
///
/// let file = "[Nodes]\nNode1 = A\n[NodeConfig.A]\nHost = 10.0.0.1\nPort = 3111\n";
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
    /// `[Snapshot]`: when a snapshot replaces the beginning of the log.
    pub snapshot: SnapshotConfig,
    /// `[Client]`: limits for clients.
    pub client: ClientConfig,
    /// The nodes, ordered by id; at least one.
    pub nodes: Vec<NodeConfig>,
}

impl Config {
    /// Returns the node with this number or label.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&NodeConfig> {
        let id = name.parse().ok().and_then(NodeId::new);
        self.nodes.iter().find(|node| Some(node.id) == id || node.label == name)
    }

    /// Returns the node with this number.
    #[must_use]
    pub fn node_by_id(&self, id: NodeId) -> Option<&NodeConfig> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the data directory of `node`: its own `DataDirectory`, else the subdirectory of the
    /// cluster's `DataDirectory` that is named by its number. A relative path is relative to the
    /// working directory.
    #[must_use]
    pub fn data_directory(&self, node: &NodeConfig) -> PathBuf {
        match &node.data_directory {
            Some(directory) => directory.clone(),
            None => self.cluster.data_directory.join(node.id.to_string()),
        }
    }

    /// A hash of the nodes and the cluster's name. Nodes compare it before they form a cluster, so
    /// that they notice if their files differ.
    ///
    /// It is FNV-1a of 64 bits (offset basis 0xcbf29ce484222325, prime 0x100000001b3) over:
    /// the cluster's name, the number of nodes as 4 bytes, then for each node by ascending id:
    /// the id in 2 bytes, label, host, the port in 2 bytes, and one byte for the role (0 learner,
    /// 1 voter). Numbers are little-endian; a text is preceded by its length in bytes as 4 bytes.
    /// It is the same in all versions.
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

/// `[Cluster]`: settings that all nodes share. The default has the default of each key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// Log at level debug.
    pub debug: bool,
    /// The cluster's name, 1 to 64 bytes. Nodes of a cluster with another name are refused.
    pub name: String,
    /// The id that the cluster must have. Without it, the id is chosen at random when it forms.
    pub cluster_id: Option<ClusterId>,
    /// E: a follower starts an election if it hears no leader for a random time between E and 2E.
    pub election_timeout: Duration,
    /// A leader sends each follower a heartbeat at least this often.
    pub heartbeat_interval: Duration,
    /// Whether a node asks if it could win an election before it raises the term (dissertation,
    /// 9.6).
    pub pre_vote: bool,
    /// Whether a leader steps down that hears no quorum for an election timeout (dissertation,
    /// 6.2).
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
    /// Bytes of entries that may be on the way to one follower.
    pub max_inflight_bytes: u64,
    /// Bytes of entries that are written and synced together.
    pub max_batch_bytes: u64,
    /// Bytes of entries that may wait for the disk before a leader answers `busy`.
    pub max_unpersisted_bytes: u64,
    /// How much memory recent entries may take.
    pub recent_bytes: u64,
    /// The number of nodes, if the file gives it; it was checked.
    pub node_count: Option<u64>,
}

/// Where the log is kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StorageClass {
    /// The durable log.
    File,
    /// In memory: nothing is kept over a restart.
    Memory,
}

/// `[Storage]`: the log on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageConfig {
    /// Bytes of one segment, a multiple of 4 KiB.
    pub segment_size: u64,
    /// Whether writes are synced before they are acknowledged.
    pub sync: SyncPolicy,
    /// Bytes of the file system that the log and the snapshots leave free.
    pub min_free_space: u64,
}

/// Whether writes are synced before they are acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPolicy {
    /// Always.
    Always,
    /// Never: a power failure may lose acknowledged writes.
    None,
}

/// The value of [`SnapshotConfig::log_ratio`] for `LogRatio = auto`.
pub const AUTO_LOG_RATIO: u64 = 0;

/// `[Snapshot]`: when a snapshot replaces the beginning of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotConfig {
    /// While the log has fewer bytes, its size triggers no snapshot.
    pub min_log_size: u64,
    /// A snapshot is taken when the log is this many times as large as the last snapshot. 0 stands
    /// for `auto`.
    pub log_ratio: u64,
    /// Entries before a snapshot that stay in the log, for followers that lag a little.
    pub keep_entries: u64,
    /// The most bytes of log that are kept for a follower that lags further.
    pub max_lag_size: u64,
    /// A snapshot is taken when the last one is this old, if anything has changed since.
    pub max_age: Duration,
}

/// `[Client]`: limits for clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientConfig {
    /// The most clients that may be connected at a time.
    pub max_connections: u64,
    /// The most bytes of one value.
    pub max_value_size: u64,
    /// How long a request may take that sets no deadline itself.
    pub request_timeout: Duration,
}

/// `[Node.X]`: one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConfig {
    /// Its number: N of the line `NodeN = X`.
    pub id: NodeId,
    /// X.
    pub label: String,
    /// The name or address at which others reach it; an IPv6 address has no brackets.
    pub host: String,
    /// The port at which others reach it.
    pub port: u16,
    /// Its role when the cluster forms.
    pub role: Role,
    /// Its own data directory, if it has one; see [`Config::data_directory`].
    pub data_directory: Option<PathBuf>,
    /// The address that it binds, if that isn't `host` and `port`.
    pub listen: Option<ListenAddress>,
}

impl NodeConfig {
    /// Returns the address at which others reach it.
    #[must_use]
    pub fn address(&self) -> Address {
        Address { host: self.host.clone(), port: self.port }
    }

    /// Returns the address that it binds.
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

/// The role of a node when the cluster forms.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It votes.
    Voter,
    /// It receives the log and doesn't vote.
    Learner,
}

/// The address that a node binds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenAddress {
    /// A name or address of this host.
    pub host: String,
    /// The port, if it isn't the node's `TestServer`.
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

/// A host and a port, shown as `host:port`, with brackets around an IPv6 address.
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

/// FNV-1a of 64 bits.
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
        let length = u32::try_from(length).expect("texts and node lists are bounded when read");
        self.write_bytes(&length.to_le_bytes());
    }

    fn write_str(&mut self, text: &str) {
        self.write_len(text.len());
        self.write_bytes(text.as_bytes());
    }
}
