//! A cluster of real processes with its configuration and its directories.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

use rustix::process::Signal;
use tempfile::TempDir;

use super::{Process, isolated_command, raft_command, wrapped_raft_command};

/// The name of the configuration that the cluster is formed with.
const DEFAULT_CONFIG_FILE: &str = "raft.ini";

/// The name of the configuration that contains the spare nodes, too.
pub const EXPANDED_CONFIG_FILE: &str = "grown.ini";

/// No entries before a snapshot stay in the log, not even for followers that lag.
pub const NO_LOG_RETENTION: &str = "[Snapshot]\nKeepEntries = 0\nMaxLagSize = 0B";

/// How a cluster differs from the usual one.
#[derive(Clone)]
pub struct ClusterSpec {
    /// How many nodes it has.
    pub nodes: u16,
    /// How many further nodes may join it. They have the next numbers, and a separate configuration
    /// that contains all nodes.
    pub spares: u16,
    /// The name of the cluster.
    pub name: &'static str,
    /// The election timeout. On an overloaded machine, a node may pause for longer than the usual
    /// one. Tests that need the same leader from beginning to end set a longer one.
    pub election_timeout: &'static str,
    /// Further lines of `[Cluster]`.
    pub extra_settings: &'static str,
}

impl ClusterSpec {
    pub const DEFAULT: ClusterSpec = ClusterSpec {
        nodes: 3,
        spares: 0,
        name: "test",
        election_timeout: "500ms",
        extra_settings: "",
    };
    pub const SINGLE_NODE: ClusterSpec = ClusterSpec { nodes: 1, ..ClusterSpec::DEFAULT };
    /// No election happens only because the machine is busy.
    pub const STABLE_LEADER: ClusterSpec =
        ClusterSpec { election_timeout: "3s", ..ClusterSpec::DEFAULT };
}

impl Default for ClusterSpec {
    fn default() -> ClusterSpec {
        ClusterSpec::DEFAULT
    }
}

/// A temporary directory with a raft.ini, and the processes that were started from it. Dropping it
/// ends the processes and removes the directory.
pub struct Cluster {
    /// Dropped before the directory in which they run.
    nodes: Vec<Option<Process>>,
    initial_members: u16,
    directory: TempDir,
    ports: Vec<u16>,
    /// The search for free ports goes on here.
    next_port: AtomicU16,
    host: IpAddr,
    start_count: AtomicU32,
    /// What its nodes run, at first `raft`.
    pub node_binary: PathBuf,
}

impl Cluster {
    /// A cluster whose nodes haven't been started yet.
    pub fn new(spec: &ClusterSpec) -> Cluster {
        let ClusterSpec { name, election_timeout, extra_settings, .. } = spec;
        let settings = format!(
            "Name = {name}\nElectionTimeout = {election_timeout}\nHeartbeatInterval = 50ms\n\
             {extra_settings}\n[Storage]\nSegmentSize = 16MiB\nMinFreeSpace = 0\n"
        );
        Cluster::with_settings(spec.nodes, spec.spares, &settings)
    }

    /// The same without the settings of the tests, as benchmarks need it. `settings`
    /// has lines of `[Cluster]`, then any further sections. All other keys keep their defaults.
    pub fn with_settings(initial_members: u16, spares: u16, settings: &str) -> Cluster {
        let directory = tempfile::Builder::new()
            .prefix("raft-")
            .tempdir_in(super::binaries::target_dir().join("tmp"))
            .expect("a directory can be made");
        let host = unique_loopback_address();
        let next_port = AtomicU16::new(FIRST_PORT);
        let ports = (0..initial_members + spares).map(|_| free_port(host, &next_port));
        let ports: Vec<u16> = ports.collect();
        let data_dir = directory.path().join("data");
        let initial_ports = &ports[..usize::from(initial_members)];
        for (config_file, ports) in
            [(DEFAULT_CONFIG_FILE, initial_ports), (EXPANDED_CONFIG_FILE, &ports)]
        {
            let text = render_config(settings, host, ports, &data_dir);
            fs::write(directory.path().join(config_file), text).expect("a file can be written");
        }
        let nodes = ports.iter().map(|_| None).collect();
        let (start_count, node_binary) = (0.into(), raft_command().get_program().into());
        Cluster {
            nodes,
            initial_members,
            directory,
            ports,
            next_port,
            host,
            start_count,
            node_binary,
        }
    }

    /// Adds lines to the configuration. A running node reads them only when it is told to.
    pub fn append_config(&self, lines: &str) {
        self.write_config(&format!("{}\n{lines}\n", self.config()));
    }

    /// Replaces a text in the configuration.
    #[track_caller]
    pub fn replace_in_config(&self, from: &str, to: &str) {
        assert!(self.config().contains(from), "{from}");
        self.write_config(&self.config().replace(from, to));
    }

    /// Gives each node another port, also in the configuration.
    pub fn reassign_ports(&mut self) {
        for index in 0..self.ports.len() {
            let port = self.allocate_port();
            self.replace_in_config(
                &format!("Port = {}\n", self.ports[index]),
                &format!("Port = {port}\n"),
            );
            self.ports[index] = port;
        }
    }

    /// A cluster with this mode of TLS and the files of `raft-ctl tls init`. No node runs yet.
    pub fn with_tls(spec: &ClusterSpec, mode: &str) -> Cluster {
        let cluster = Cluster::new(spec);
        let directory = cluster.directory().join("tls");
        cluster
            .append_config(&format!("[Tls]\nMode = {mode}\nDirectory = {}", directory.display()));
        cluster.ctl("tls init");
        cluster
    }

    /// A cluster whose nodes have all been started.
    pub fn start(spec: &ClusterSpec) -> Cluster {
        Cluster::start_with(spec, "")
    }

    /// The same with further lines in the configuration.
    pub fn start_with(spec: &ClusterSpec, lines: &str) -> Cluster {
        let mut cluster = Cluster::new(spec);
        cluster.append_config(lines);
        cluster.start_all();
        cluster
    }

    /// A cluster that has a leader.
    #[track_caller]
    pub fn start_and_elect(spec: &ClusterSpec) -> Cluster {
        let cluster = Cluster::start(spec);
        cluster.wait_for_leader();
        cluster
    }

    /// Sends all nodes a signal at once. Returns their exit codes.
    #[track_caller]
    pub fn stop_all(&mut self, signal: Signal) -> Vec<i32> {
        self.ids().for_each(|id| self.node(id).signal(signal));
        self.ids().map(|id| self.node(id).wait()).collect()
    }

    /// Starts all nodes that aren't running, except the spare ones.
    pub fn start_all(&mut self) {
        for id in 1..=self.initial_members {
            if !self.is_running(id) {
                self.start_node(id);
            }
        }
    }

    pub fn start_node(&mut self, id: u16) {
        self.start_node_with(id, &[]);
    }

    /// Starts a node with further flags.
    pub fn start_node_with(&mut self, id: u16, flags: &[&str]) {
        let config_file =
            if id > self.initial_members { EXPANDED_CONFIG_FILE } else { DEFAULT_CONFIG_FILE };
        self.start_node_with_config(id, config_file, flags);
    }

    /// Starts a node with another configuration.
    pub fn start_node_with_config(&mut self, id: u16, config_file: &str, flags: &[&str]) {
        self.start_node_with_command(isolated_command(&self.node_binary), id, config_file, flags);
    }

    /// Starts a node of another version, whose program is at this path.
    pub fn start_node_with_binary(&mut self, id: u16, path: &Path) {
        self.start_node_with_command(isolated_command(path), id, DEFAULT_CONFIG_FILE, &[]);
    }

    /// Starts a node through another program, which gets the node's command line as its last
    /// arguments. The program must replace itself with the node, so that ending this process ends
    /// the node.
    pub fn start_node_with_wrapper(&mut self, id: u16, wrapper: &[&str]) {
        self.start_node_with_command(wrapped_raft_command(wrapper), id, DEFAULT_CONFIG_FILE, &[]);
    }

    fn start_node_with_command(
        &mut self,
        command: Command,
        id: u16,
        config_file: &str,
        flags: &[&str],
    ) {
        assert!(!self.is_running(id), "node {id} runs already");
        self.nodes[usize::from(id) - 1] = Some(self.spawn(command, id, config_file, flags));
    }

    /// Writes a configuration that contains only this node.
    pub fn write_single_node_config(&self, id: u16) -> String {
        let (host, port) = self.address(id);
        let lines = self.config();
        let (preamble, _) = lines.split_once("[Nodes]").expect("it has nodes");
        let text = format!(
            "{preamble}[Nodes]\nNode{id} = {0}\n\n[Node.{0}]\nHost = {host}\nPort = {port}\n",
            node_label(id)
        );
        let config_file = format!("only-{id}.ini");
        fs::write(self.directory.path().join(&config_file), text).expect("a file can be written");
        config_file
    }

    /// A process that is started as node `id`, in addition to the cluster's own node `id`.
    pub fn spawn_node(&mut self, id: u16, flags: &[&str]) -> Process {
        self.spawn(isolated_command(&self.node_binary), id, DEFAULT_CONFIG_FILE, flags)
    }

    fn spawn(&self, mut command: Command, id: u16, config_file: &str, flags: &[&str]) -> Process {
        command.args(["-c", config_file, "-n", &id.to_string()]).args(flags);
        self.launch(command, &format!("node {id}"))
    }

    /// Starts all nodes under one supervisor, which this command runs.
    pub fn supervise(&self, mut command: Command, flags: &[&str]) -> Process {
        command.args(["-c", DEFAULT_CONFIG_FILE, "--all"]).args(flags);
        self.launch(command, "all nodes")
    }

    /// Starts any program in the cluster's directory.
    pub fn launch(&self, mut command: Command, name: &str) -> Process {
        let start_number = self.start_count.fetch_add(1, Ordering::Relaxed) + 1;
        command.current_dir(self.directory());
        let output = self.directory().join(format!("output-{start_number}"));
        Process::start(command, &format!("{name}, start {start_number}"), output)
    }

    /// The process of a node that has been started.
    #[track_caller]
    pub fn node(&mut self, id: u16) -> &mut Process {
        let node = &mut self.nodes[usize::from(id) - 1];
        node.as_mut().expect("the node has been started")
    }

    pub fn is_running(&mut self, id: u16) -> bool {
        self.nodes[usize::from(id) - 1].as_mut().is_some_and(Process::is_running)
    }

    pub fn ids(&self) -> impl Iterator<Item = u16> + use<> {
        1..=u16::try_from(self.nodes.len()).expect("few nodes")
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn config_path(&self) -> PathBuf {
        self.directory.path().join("raft.ini")
    }

    pub fn config(&self) -> String {
        fs::read_to_string(self.config_path()).expect("the file is there")
    }

    /// Replaces raft.ini at once, so that a node that is starting doesn't read half of it.
    pub fn write_config(&self, text: &str) {
        let temp_path = self.directory.path().join("raft.ini.new");
        fs::write(&temp_path, text).expect("it can be written");
        fs::rename(temp_path, self.config_path()).expect("it can be renamed");
    }

    pub fn data_directory(&self, id: u16) -> PathBuf {
        self.directory.path().join("data").join(id.to_string())
    }

    /// Where node `id` is reached.
    pub fn address(&self, id: u16) -> (IpAddr, u16) {
        (self.host, self.ports[usize::from(id) - 1])
    }

    /// A port at the nodes' address that nothing else in this test uses.
    pub fn allocate_port(&self) -> u16 {
        free_port(self.host, &self.next_port)
    }
}

/// An address of the loopback network that no other test on this machine uses, so that ports never
/// collide, outgoing ones included.
fn unique_loopback_address() -> IpAddr {
    static CLUSTER_COUNT: AtomicU32 = AtomicU32::new(0);
    let cluster_index = CLUSTER_COUNT.fetch_add(1, Ordering::Relaxed);
    let [_, high, middle, low] =
        process::id().wrapping_mul(251).wrapping_add(cluster_index).to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(127, high, middle, low))
}

/// The first port that a node gets. It lies outside the range from which the system chooses ports,
/// since it could choose that of a node that isn't running at the moment.
const FIRST_PORT: u16 = 20_000;

/// The next free port.
fn free_port(host: IpAddr, next: &AtomicU16) -> u16 {
    loop {
        let port = next.fetch_add(1, Ordering::Relaxed);
        if TcpListener::bind((host, port)).is_ok() {
            return port;
        }
    }
}

fn render_config(settings: &str, host: IpAddr, ports: &[u16], data_dir: &Path) -> String {
    let mut text =
        format!("[Cluster]\nDataDirectory = {}\n{settings}\n[Nodes]\n", data_dir.display());
    for (id, _) in (1..).zip(ports) {
        text += &format!("Node{id} = {}\n", node_label(id));
    }
    for (id, port) in (1..).zip(ports) {
        text += &format!("\n[Node.{}]\nHost = {host}\nPort = {port}\n", node_label(id));
    }
    text
}

/// Node 1 is A, as in the raft.ini that comes with the project.
pub fn node_label(id: u16) -> char {
    char::from(b'A' + id as u8 - 1)
}
