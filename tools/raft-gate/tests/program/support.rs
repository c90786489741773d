//! Test helpers that run the gate, and talk to it as a Redis or HTTP client.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::process::Command;

pub(crate) use lone_node::config_text;
use lone_node::{BootstrapMode, deadline, free_port, start_with_config};
use process::Process;
use raft_client::{Endpoint, Options};
pub(crate) use raft_test_cluster::lone_node;
use raft_test_support::process;
use raft_test_support::wait;
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;
pub(crate) use wait::{WAIT_TIMEOUT, wait_for};

/// A command that runs the gate, without environment variables that would change its settings.
pub(crate) fn gate_command(args: &[&str]) -> Command {
    deadline::start();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-gate"));
    command.args(args).env_clear();
    command
}

/// Starts a cluster of one node. Returns the node's address, and a client.
pub(crate) fn start_node() -> (SocketAddr, raft_client::Client) {
    let (node, _) = start_with_config(&config_text(free_port(), "", ""), BootstrapMode::AllNodes);
    let endpoint = Endpoint::parse(&node.to_string()).unwrap();
    (node, raft_client::Client::new(Options::new(vec![endpoint])))
}

/// Like `start_node`, but returns the contents of a raft.ini instead of the address.
pub(crate) fn start_cluster() -> (String, raft_client::Client) {
    let (node, client) = start_node();
    (config_text(node.port(), "", ""), client)
}

/// The body of an etcd client's request that sets the key `a`.
pub(crate) const PUT_BODY: &str = r#"{"key":"YQ==","value":"YQ=="}"#;

/// Formats a POST request for etcd's JSON API. Each line of `headers` must end with CRLF.
pub(crate) fn post_request(path: &str, headers: &str, body: &str) -> String {
    format!("POST /v3/{path} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

/// A running gate. Dropping it kills the process.
pub(crate) struct GateProcess {
    process: Process,
    _directory: TempDir,
}

impl GateProcess {
    /// Starts the gate on a free port, with `config` as its raft.ini.
    pub(crate) fn start(config: &str, args: &[&str]) -> GateProcess {
        GateProcess::start_with_setup("true", config, args)
    }

    /// Starts the gate from a shell that first runs the command `setup`.
    fn start_with_setup(setup: &str, config: &str, args: &[&str]) -> GateProcess {
        let redis_args = ["--redis", "127.0.0.1:0", "--etcd", "off"];
        GateProcess::start_with_args(setup, config, &[&redis_args[..], args].concat())
    }

    /// Like `start_with_setup`, but with an empty raft.ini and an unreachable node. The node's port
    /// refuses connections as long as the returned socket exists.
    pub(crate) fn without_cluster(setup: &str, args: &[&str]) -> (GateProcess, Socket) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let node = socket.local_addr().unwrap().as_socket().unwrap().to_string();
        (GateProcess::start_with_setup(setup, "", &[&["-e", &node], args].concat()), socket)
    }

    /// Starts the gate for etcd clients only.
    pub(crate) fn start_for_etcd(config: &str) -> GateProcess {
        GateProcess::start_for_etcd_with_setup("true", config)
    }

    /// Like `start_for_etcd`, from a shell that first runs the command `setup`.
    pub(crate) fn start_for_etcd_with_setup(setup: &str, config: &str) -> GateProcess {
        GateProcess::start_with_args(setup, config, &["--redis", "off", "--etcd", "127.0.0.1:0"])
    }

    /// Waits until the gate has reached the cluster.
    pub(crate) fn wait_until_serving(mut self) -> GateProcess {
        self.wait_for_output("cluster_serves");
        self
    }

    /// Starts the gate with exactly these arguments, from a shell that first runs the command
    /// `setup`.
    pub(crate) fn start_with_args(setup: &str, config: &str, args: &[&str]) -> GateProcess {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("raft.ini"), config).unwrap();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{setup}; exec \"$0\" \"$@\"")]);
        command.arg(env!("CARGO_BIN_EXE_raft-gate"));
        command.args(args).env_clear().current_dir(directory.path());
        GateProcess::spawn(command, directory)
    }

    /// Starts this command, with its output in this directory.
    pub(crate) fn spawn(command: Command, directory: TempDir) -> GateProcess {
        deadline::start();
        let process = Process::start(command, "raft-gate", directory.path().join("output"));
        GateProcess { process, _directory: directory }
    }

    /// The listen address that the gate has logged: the Redis address, or the etcd address if Redis
    /// is off.
    pub(crate) fn address(&mut self) -> SocketAddr {
        self.wait_for_output(" nodes=");
        let output = self.output();
        let (_, rest) = output.split_once(" serving redis=").unwrap();
        let (redis, rest) = rest.split_once(" etcd=").unwrap();
        let etcd = rest.split(' ').next().unwrap();
        if redis == "off" { etcd } else { redis }.parse().unwrap()
    }

    pub(crate) fn connect(&mut self) -> TestClient {
        TestClient::connect(self.address())
    }
}

impl Deref for GateProcess {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for GateProcess {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// A plain TCP connection to the gate, for Redis or HTTP requests.
pub(crate) struct TestClient(BufReader<TcpStream>);

impl TestClient {
    pub(crate) fn connect(gate: SocketAddr) -> TestClient {
        TestClient::from_stream(TcpStream::connect(gate).unwrap())
    }

    /// Connects from another address of the loopback interface.
    pub(crate) fn connect_from(host: [u8; 4], gate: SocketAddr) -> TestClient {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((host, 0)).into()).unwrap();
        socket.connect(&gate.into()).unwrap();
        TestClient::from_stream(socket.into())
    }

    fn from_stream(stream: TcpStream) -> TestClient {
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        TestClient(BufReader::new(stream))
    }

    /// Returns a second handle to the same connection.
    pub(crate) fn duplicate(&self) -> TestClient {
        TestClient(BufReader::new(self.0.get_ref().try_clone().unwrap()))
    }

    /// Sends commands, each on a line.
    pub(crate) fn send(&mut self, commands: &str) {
        self.try_send(commands).unwrap();
    }

    /// Like `send`, for when the gate may have closed the connection.
    pub(crate) fn try_send(&mut self, commands: &str) -> io::Result<()> {
        self.0.get_mut().write_all(commands.as_bytes())
    }

    /// Reads a line of a reply; it is empty if the gate has closed the connection.
    pub(crate) fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Stops sending, and reads all replies until the gate closes the connection.
    pub(crate) fn half_close_and_read(self) -> Vec<u8> {
        self.0.get_ref().shutdown(Shutdown::Write).unwrap();
        self.read_to_end()
    }

    /// Reads until the gate closes the connection.
    pub(crate) fn read_to_end(mut self) -> Vec<u8> {
        let mut replies = Vec::new();
        self.0.read_to_end(&mut replies).unwrap();
        replies
    }

    /// Reads an HTTP response that has a `Content-Length`. Returns its status and body.
    pub(crate) fn read_http_response(&mut self) -> (u16, String) {
        let status = self.read_line().split(' ').nth(1).unwrap().parse().unwrap();
        let headers: Vec<_> = std::iter::repeat_with(|| self.read_line())
            .take_while(|header| !header.is_empty())
            .collect();
        let length = headers.iter().find_map(|line| line.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        self.0.read_exact(&mut body).unwrap();
        (status, String::from_utf8(body).unwrap())
    }

    pub(crate) fn local_port(&self) -> u16 {
        self.0.get_ref().local_addr().unwrap().port()
    }

    pub(crate) fn call(&mut self, command: &str) -> String {
        self.send(&format!("{command}\n"));
        self.read_line()
    }
}
