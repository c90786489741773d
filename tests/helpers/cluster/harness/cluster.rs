//! A cluster of real processes with its configuration and its directories.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

use rustix::process::Signal;
use tempfile::TempDir;

use super::{Process, isolated_command, raft_command, wrapped_raft_command};

/// The configuration file that the cluster is bootstrapped with.
const DEFAULT_CONFIG_FILE: &str = "raft.ini";

/// The configuration file that also lists the spare nodes.
pub const EXPANDED_CONFIG_FILE: &str = "grown.ini";

/// Settings that compact the log right up to each snapshot, even if followers lag.
pub const NO_LOG_RETENTION: &str = "[Snapshot]\nKeepEntries = 0\nMaxLagSize = 0B";

/// The size and settings of a test cluster.
#[derive(Clone)]
pub struct ClusterSpec {
    /// The number of initial members.
    pub node_count: u16,
    /// The number of additional nodes that may join. They get the next node ids, and use a separate
    /// configuration file that lists all nodes.
    pub spare_count: u16,
    /// The name of the cluster.
    pub name: &'static str,
    /// The election timeout. On an overloaded host, a node may pause for longer than the default.
    /// Tests that need the same leader throughout set a longer timeout.
    pub election_timeout: &'static str,
    /// Additional lines for the `[Cluster]` section.
    pub extra_settings: &'static str,
}

impl ClusterSpec {
    pub const DEFAULT: ClusterSpec = ClusterSpec {
        node_count: 3,
        spare_count: 0,
        name: "test",
        election_timeout: "500ms",
        extra_settings: "",
    };
    pub const SINGLE_NODE: ClusterSpec = ClusterSpec { node_count: 1, ..ClusterSpec::DEFAULT };
    /// A long election timeout, so that a busy host doesn't cause elections.
    pub const STABLE_LEADER: ClusterSpec =
        ClusterSpec { election_timeout: "3s", ..ClusterSpec::DEFAULT };
}

impl Default for ClusterSpec {
    fn default() -> ClusterSpec {
        ClusterSpec::DEFAULT
    }
}

/// A temporary directory with a raft.ini, and the processes that were started from it. Dropping the
/// cluster kills the processes and removes the directory.
pub struct Cluster {
    /// Declared first, so that the processes are dropped before their working directory.
    nodes: Vec<Option<Process>>,
    initial_member_count: u16,
    directory: TempDir,
    ports: Vec<u16>,
    /// Where the search for a free port resumes.
    next_port: AtomicU16,
    host: IpAddr,
    /// The number of processes launched so far, which numbers their output files.
    launch_count: AtomicU32,
    /// The binary that the nodes run. Defaults to `raft`.
    pub node_binary: PathBuf,
}

impl Cluster {
    /// Creates a cluster without starting its nodes.
    pub fn new(spec: &ClusterSpec) -> Cluster {
        let ClusterSpec { name, election_timeout, extra_settings, .. } = spec;
        let settings = format!(
            "Name = {name}\nElectionTimeout = {election_timeout}\nHeartbeatInterval = 50ms\n\
             {extra_settings}\n[Storage]\nSegmentSize = 16MiB\nMinFreeSpace = 0\n"
        );
        Cluster::with_settings(spec.node_count, spec.spare_count, &settings)
    }

    /// Like `new`, but without the test settings, for benchmarks. `settings` holds lines for
    /// `[Cluster]`, followed by any other sections. All other keys keep their defaults.
    pub fn with_settings(initial_member_count: u16, spare_count: u16, settings: &str) -> Cluster {
        let directory = tempfile::Builder::new()
            .prefix("raft-")
            .tempdir_in(super::binaries::target_dir().join("tmp"))
            .expect("failed to create a temporary directory");
        let host = unique_loopback_address();
        let next_port = AtomicU16::new(FIRST_PORT);
        let ports = (0..initial_member_count + spare_count).map(|_| free_port(host, &next_port));
        let ports: Vec<u16> = ports.collect();
        let data_dir = directory.path().join("data");
        let initial_ports = &ports[..usize::from(initial_member_count)];
        for (config_file, ports) in
            [(DEFAULT_CONFIG_FILE, initial_ports), (EXPANDED_CONFIG_FILE, &ports)]
        {
            let text = render_config(settings, host, ports, &data_dir);
            fs::write(directory.path().join(config_file), text)
                .expect("failed to write the configuration");
        }
        let nodes = ports.iter().map(|_| None).collect();
        let (launch_count, node_binary) = (0.into(), raft_command().get_program().into());
        Cluster {
            nodes,
            initial_member_count,
            directory,
            ports,
            next_port,
            host,
            launch_count,
            node_binary,
        }
    }

    /// Appends lines to raft.ini. A running node sees them only when it reloads the file.
    pub fn append_config(&self, lines: &str) {
        self.write_config(&format!("{}\n{lines}\n", self.config()));
    }

    /// Replaces `from`, which must be present, with `to` in raft.ini.
    #[track_caller]
    pub fn replace_in_config(&self, from: &str, to: &str) {
        assert!(self.config().contains(from), "{from}");
        self.write_config(&self.config().replace(from, to));
    }

    /// Gives each node a new port, and updates raft.ini.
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

    /// Creates a cluster with the given TLS mode and runs `raft-ctl tls init`, without starting the
    /// nodes.
    pub fn with_tls(spec: &ClusterSpec, mode: &str) -> Cluster {
        let cluster = Cluster::new(spec);
        let directory = cluster.directory().join("tls");
        cluster
            .append_config(&format!("[Tls]\nMode = {mode}\nDirectory = {}", directory.display()));
        cluster.ctl("tls init");
        cluster
    }

    /// Creates a cluster and starts its initial members.
    pub fn start(spec: &ClusterSpec) -> Cluster {
        Cluster::start_with(spec, "")
    }

    /// Like `start`, with additional lines in raft.ini.
    pub fn start_with(spec: &ClusterSpec, lines: &str) -> Cluster {
        let mut cluster = Cluster::new(spec);
        cluster.append_config(lines);
        cluster.start_all();
        cluster
    }

    /// Starts a cluster and waits until it has a leader.
    #[track_caller]
    pub fn start_and_elect(spec: &ClusterSpec) -> Cluster {
        let cluster = Cluster::start(spec);
        cluster.wait_for_leader();
        cluster
    }

    /// Sends `signal` to all nodes, then waits for them to exit. Returns their exit codes.
    #[track_caller]
    pub fn stop_all(&mut self, signal: Signal) -> Vec<i32> {
        self.ids().for_each(|id| self.node(id).signal(signal));
        self.ids().map(|id| self.node(id).wait()).collect()
    }

    /// Starts all nodes that aren't running, except the spare ones.
    pub fn start_all(&mut self) {
        for id in 1..=self.initial_member_count {
            if !self.is_running(id) {
                self.start_node(id);
            }
        }
    }

    pub fn start_node(&mut self, id: u16) {
        self.start_node_with(id, &[]);
    }

    /// Starts a node with additional flags.
    pub fn start_node_with(&mut self, id: u16, flags: &[&str]) {
        let config_file =
            if id > self.initial_member_count { EXPANDED_CONFIG_FILE } else { DEFAULT_CONFIG_FILE };
        self.start_node_with_config(id, config_file, flags);
    }

    /// Starts a node with the given configuration file.
    pub fn start_node_with_config(&mut self, id: u16, config_file: &str, flags: &[&str]) {
        self.start_node_with_command(isolated_command(&self.node_binary), id, config_file, flags);
    }

    /// Starts a node from the binary at `path`, such as that of another release.
    pub fn start_node_with_binary(&mut self, id: u16, path: &Path) {
        self.start_node_with_command(isolated_command(path), id, DEFAULT_CONFIG_FILE, &[]);
    }

    /// Starts a node through a wrapper program, which gets the node's command line as its last
    /// arguments. The wrapper must `exec` the node, so that killing the process kills the node.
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
        assert!(!self.is_running(id), "node {id} is already running");
        self.nodes[usize::from(id) - 1] = Some(self.spawn(command, id, config_file, flags));
    }

    /// Writes a configuration file that lists only node `id`, and returns its name.
    pub fn write_single_node_config(&self, id: u16) -> String {
        let (host, port) = self.address(id);
        let full_config = self.config();
        let (preamble, _) =
            full_config.split_once("[Nodes]").expect("raft.ini has a [Nodes] section");
        let text = format!(
            "{preamble}[Nodes]\nNode{id} = {0}\n\n[Node.{0}]\nHost = {host}\nPort = {port}\n",
            node_label(id)
        );
        let config_file = format!("only-{id}.ini");
        fs::write(self.directory.path().join(&config_file), text)
            .expect("failed to write the configuration");
        config_file
    }

    /// Writes remote.ini, for a host without the nodes' data: its data directories are below
    /// `workstation`.
    pub fn write_remote_config(&self) {
        let data = self.directory().join("data").display().to_string();
        assert!(self.config().contains(&data), "raft.ini should name {data}");
        let text = self.config().replace(&data, "workstation");
        fs::write(self.directory().join("remote.ini"), text).expect("failed to write the file");
    }

    /// Starts an additional process as node `id`. The cluster doesn't track it.
    pub fn spawn_node(&mut self, id: u16, flags: &[&str]) -> Process {
        self.spawn(isolated_command(&self.node_binary), id, DEFAULT_CONFIG_FILE, flags)
    }

    fn spawn(&self, mut command: Command, id: u16, config_file: &str, flags: &[&str]) -> Process {
        command.args(["-c", config_file, "-n", &id.to_string()]).args(flags);
        self.launch(command, &format!("node {id}"))
    }

    /// Runs `command` with `--all`, which starts all nodes under one supervisor.
    pub fn supervise(&self, mut command: Command, flags: &[&str]) -> Process {
        command.args(["-c", DEFAULT_CONFIG_FILE, "--all"]).args(flags);
        self.launch(command, "all nodes")
    }

    /// Starts any program in the cluster's directory.
    pub fn launch(&self, mut command: Command, name: &str) -> Process {
        let launch_number = self.launch_count.fetch_add(1, Ordering::Relaxed) + 1;
        command.current_dir(self.directory());
        let output_path = self.directory().join(format!("output-{launch_number}"));
        Process::start(command, &format!("{name}, start {launch_number}"), output_path)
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

    /// The ids of all nodes, including the spare ones.
    pub fn ids(&self) -> impl Iterator<Item = u16> + use<> {
        1..=u16::try_from(self.nodes.len()).expect("the node count fits in a u16")
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn config_path(&self) -> PathBuf {
        self.directory.path().join("raft.ini")
    }

    pub fn config(&self) -> String {
        fs::read_to_string(self.config_path()).expect("failed to read raft.ini")
    }

    /// Replaces raft.ini atomically, so that a starting node doesn't read a partial file.
    pub fn write_config(&self, text: &str) {
        let temp_path = self.directory.path().join("raft.ini.new");
        fs::write(&temp_path, text).expect("failed to write the configuration");
        fs::rename(temp_path, self.config_path()).expect("failed to replace raft.ini");
    }

    pub fn data_directory(&self, id: u16) -> PathBuf {
        self.directory.path().join("data").join(id.to_string())
    }

    /// Makes the host forget that nodes were members, so that empty ones bootstrap a new cluster.
    pub fn remove_member_records(&self) {
        let directory = self.directory().join("raft.ini.state");
        fs::remove_dir_all(directory).expect("failed to remove the member records");
    }

    /// The host and port of node `id`.
    pub fn address(&self, id: u16) -> (IpAddr, u16) {
        (self.host, self.ports[usize::from(id) - 1])
    }

    /// Returns a port on the nodes' IP address that nothing else in this test uses.
    pub fn allocate_port(&self) -> u16 {
        free_port(self.host, &self.next_port)
    }
}

/// Returns a loopback address that no other test on this host uses, so that ports never collide,
/// including those of outbound connections.
fn unique_loopback_address() -> IpAddr {
    static CLUSTER_COUNT: AtomicU32 = AtomicU32::new(0);
    let cluster_index = CLUSTER_COUNT.fetch_add(1, Ordering::Relaxed);
    let [_, high, middle, low] =
        process::id().wrapping_mul(251).wrapping_add(cluster_index).to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(127, high, middle, low))
}

/// The first port assigned to a node. It is outside the ephemeral range, since the OS could
/// otherwise hand out the port of a stopped node.
const FIRST_PORT: u16 = 20_000;

fn free_port(host: IpAddr, next_port: &AtomicU16) -> u16 {
    loop {
        let port = next_port.fetch_add(1, Ordering::Relaxed);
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

/// Returns the label of a node. Node 1 is A, as in the project's sample raft.ini.
pub fn node_label(id: u16) -> char {
    char::from(b'A' + id as u8 - 1)
}
