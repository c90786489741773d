//! Runs the gate, and talks to it as a Redis client does.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::process::Command;

pub(crate) use lone_node::file;
use lone_node::{Begin, deadline, free_port, start_from};
use process::Process;
use raft_client::{Endpoint, Options};
pub(crate) use raft_test_cluster::lone_node;
use raft_test_support::process;
use raft_test_support::wait;
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;
pub(crate) use wait::{PATIENCE, wait_for};

/// The program, without environment variables that would change its settings.
pub(crate) fn raft_gate(arguments: &[&str]) -> Command {
    deadline::start();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raft-gate"));
    command.args(arguments).env_clear();
    command
}

/// Starts a cluster of one node. Returns the node's address, and a client.
pub(crate) fn start_node() -> (SocketAddr, raft_client::Client) {
    let (node, _) = start_from(&file(free_port(), "", ""), Begin::Together);
    let endpoint = Endpoint::parse(&node.to_string()).unwrap();
    (node, raft_client::Client::new(Options::new(vec![endpoint])))
}

/// The same, but returns a raft.ini in place of the address.
pub(crate) fn cluster() -> (String, raft_client::Client) {
    let (node, client) = start_node();
    (file(node.port(), "", ""), client)
}

/// The body of an etcd client's request that sets the key `a`.
pub(crate) const PUT: &str = r#"{"key":"YQ==","value":"YQ=="}"#;

/// A request of an etcd client. Each of the `headers` ends its line.
pub(crate) fn post(path: &str, headers: &str, body: &str) -> String {
    format!("POST /v3/{path} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

/// A running gate. Dropping it kills the process.
pub(crate) struct Gate {
    process: Process,
    _directory: TempDir,
}

impl Gate {
    /// Starts the gate at a free port, in a directory with this raft.ini.
    pub(crate) fn start(file: &str, arguments: &[&str]) -> Gate {
        Gate::start_after("true", file, arguments)
    }

    /// Starts the gate from a shell that has run this command.
    fn start_after(shell: &str, file: &str, arguments: &[&str]) -> Gate {
        let for_redis = ["--redis", "127.0.0.1:0", "--etcd", "off"];
        Gate::run(shell, file, &[&for_redis[..], arguments].concat())
    }

    /// The same without a file, for a node whose port refuses connections as long as the socket exists.
    pub(crate) fn without_cluster(shell: &str, arguments: &[&str]) -> (Gate, Socket) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let node = socket.local_addr().unwrap().as_socket().unwrap().to_string();
        (Gate::start_after(shell, "", &[&["-e", &node], arguments].concat()), socket)
    }

    /// Starts the gate for etcd clients alone.
    pub(crate) fn start_for_etcd(file: &str) -> Gate {
        Gate::start_for_etcd_after("true", file)
    }

    /// The same from a shell that has run this command.
    pub(crate) fn start_for_etcd_after(shell: &str, file: &str) -> Gate {
        Gate::run(shell, file, &["--redis", "off", "--etcd", "127.0.0.1:0"])
    }

    /// Waits until it has reached the cluster.
    pub(crate) fn serving(mut self) -> Gate {
        self.wait_for_output("cluster_serves");
        self
    }

    /// Starts the gate with only these arguments, from a shell that has run this command.
    pub(crate) fn run(shell: &str, file: &str, arguments: &[&str]) -> Gate {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("raft.ini"), file).unwrap();
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{shell}; exec \"$0\" \"$@\"")]);
        command.arg(env!("CARGO_BIN_EXE_raft-gate"));
        command.args(arguments).env_clear().current_dir(directory.path());
        Gate::spawn(command, directory)
    }

    /// Starts this command, with its output in this directory.
    pub(crate) fn spawn(command: Command, directory: TempDir) -> Gate {
        deadline::start();
        let process = Process::start(command, "raft-gate", directory.path().join("output"));
        Gate { process, _directory: directory }
    }

    /// Where it listens, as it says.
    pub(crate) fn address(&mut self) -> SocketAddr {
        self.wait_for_output(" nodes=");
        let output = self.output();
        let (_, rest) = output.split_once(" serving redis=").unwrap();
        let (redis, rest) = rest.split_once(" etcd=").unwrap();
        let etcd = rest.split(' ').next().unwrap();
        if redis == "off" { etcd } else { redis }.parse().unwrap()
    }

    pub(crate) fn connect(&mut self) -> Client {
        Client::connect(self.address())
    }
}

impl Deref for Gate {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Gate {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}

/// A connection of a Redis client.
pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) fn connect(gate: SocketAddr) -> Client {
        Client::over(TcpStream::connect(gate).unwrap())
    }

    /// Connects from another address of the loopback interface.
    pub(crate) fn connect_from(host: [u8; 4], gate: SocketAddr) -> Client {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((host, 0)).into()).unwrap();
        socket.connect(&gate.into()).unwrap();
        Client::over(socket.into())
    }

    fn over(stream: TcpStream) -> Client {
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Client(BufReader::new(stream))
    }

    /// The same connection once more.
    pub(crate) fn another(&self) -> Client {
        Client(BufReader::new(self.0.get_ref().try_clone().unwrap()))
    }

    /// Sends commands, each on a line.
    pub(crate) fn send(&mut self, commands: &str) {
        self.try_send(commands).unwrap();
    }

    /// The same, where the gate may have closed the connection.
    pub(crate) fn try_send(&mut self, commands: &str) -> io::Result<()> {
        self.0.get_mut().write_all(commands.as_bytes())
    }

    /// Reads a line of a reply; it is empty if the gate has closed the connection.
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Stops sending, and reads all replies until the gate closes the connection.
    pub(crate) fn finish(self) -> Vec<u8> {
        self.0.get_ref().shutdown(Shutdown::Write).unwrap();
        self.rest()
    }

    /// Reads until the gate closes the connection.
    pub(crate) fn rest(mut self) -> Vec<u8> {
        let mut replies = Vec::new();
        self.0.read_to_end(&mut replies).unwrap();
        replies
    }

    /// Reads an answer of HTTP that has a length. Returns its status and its body.
    pub(crate) fn answer(&mut self) -> (u16, String) {
        let status = self.line().split(' ').nth(1).unwrap().parse().unwrap();
        let head: Vec<_> =
            std::iter::repeat_with(|| self.line()).take_while(|it| !it.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        self.0.read_exact(&mut body).unwrap();
        (status, String::from_utf8(body).unwrap())
    }

    /// The port at this end.
    pub(crate) fn port(&self) -> u16 {
        self.0.get_ref().local_addr().unwrap().port()
    }

    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.send(&format!("{command}\n"));
        self.line()
    }
}
