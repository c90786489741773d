//! Tests that the clients to which a gate without a leader has posed as a replica reconnect when
//! the leader is back, and that other clients keep their connections.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use raft_test_cluster::harness::{Cluster, ClusterSpec, WAIT_TIMEOUT, assert_contains, wait_until};

use super::{Gate, redis_query};

/// What StackExchange.Redis sends on its connection for commands.
const STACKEXCHANGE_HANDSHAKE: &str = "CLIENT SETNAME app(SE.Redis-v2.8.16)
    CLIENT SETINFO lib-name SE.Redis
    CLIENT SETINFO lib-ver 2.8.16
    CLIENT ID
    CONFIG GET replica-read-only
    CONFIG GET databases
    SENTINEL MASTERS
    INFO replication
    INFO server
    CLUSTER NODES
    GET __Booksleeve_TieBreak";

/// A connection that shows exactly what the gate sends, and how it closes.
struct RawClient(BufReader<TcpStream>);

impl RawClient {
    fn connect(gate: &Gate) -> RawClient {
        let stream = TcpStream::connect((gate.host, gate.redis_port)).expect("failed to connect");
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("failed to set the timeout");
        RawClient(BufReader::new(stream))
    }

    fn send(&mut self, commands: &str) {
        let lines = format!("{commands}\n");
        self.0.get_mut().write_all(lines.as_bytes()).expect("the connection should be open");
    }

    /// Sends commands, each on a line, and returns their replies.
    #[track_caller]
    fn call(&mut self, commands: &str) -> String {
        self.send(&format!("{commands}\nECHO end"));
        let mut replies = String::new();
        while !replies.ends_with("\nend\r\n") {
            let length = self.0.read_line(&mut replies).expect("the connection should be open");
            assert_ne!(length, 0, "the gate has closed the connection after {replies:?}");
        }
        replies
    }

    #[track_caller]
    fn read_to_end(mut self) -> String {
        let mut replies = String::new();
        self.0.read_to_string(&mut replies).expect("the gate should close the connection cleanly");
        replies
    }
}

/// Starts a node, and a gate that notices an outage quickly.
fn start_cluster() -> (Cluster, Gate) {
    let cluster = Cluster::start_and_elect(&ClusterSpec::SINGLE_NODE);
    let mut gate = Gate::start_with(&cluster, &["--timeout", "2s"]);
    gate.process.wait_for_output("cluster_serves");
    (cluster, gate)
}

fn stop_node(cluster: &mut Cluster, gate: &Gate) {
    cluster.node(1).kill();
    let mut client = RawClient::connect(gate);
    wait_until("the gate to lose the leader", || client.call("ROLE").contains("slave"));
}

#[test]
fn only_clients_that_were_told_replica_are_disconnected_when_the_leader_is_back() {
    let (mut cluster, gate) = start_cluster();
    let mut early_client = RawClient::connect(&gate);
    assert_contains(&early_client.call(STACKEXCHANGE_HANDSHAKE), &["role:master"]);
    stop_node(&mut cluster, &gate);
    let told = [
        (STACKEXCHANGE_HANDSHAKE, "role:slave"),
        ("INFO", "role:slave"),
        ("ROLE", "slave"),
        ("HELLO 3\nSUBSCRIBE news", "replica"),
    ]
    .map(|(commands, role)| {
        let mut client = RawClient::connect(&gate);
        assert_contains(&client.call(commands), &[role]);
        client
    });
    let mut untold = RawClient::connect(&gate);
    assert_contains(&untold.call("INFO server\nHELLO 9\nGET a"), &["-NOPROTO", "-LOADING"]);

    cluster.start_node(1);
    for client in told {
        assert_eq!(client.read_to_end(), "");
    }
    assert_contains(&RawClient::connect(&gate).call(STACKEXCHANGE_HANDSHAKE), &["role:master"]);
    for mut client in [early_client, untold] {
        wait_until("a write", || client.call("SET a b").starts_with("+OK"));
    }
}

#[test]
fn client_that_still_sends_gets_its_replies_before_it_is_disconnected() {
    // More than the client's socket takes, so that the rest waits in the gate's socket.
    let message = "x".repeat(1 << 20);
    let (mut cluster, mut gate) = start_cluster();
    stop_node(&mut cluster, &gate);
    let [mut reader, mut worker, idle] = [(); 3].map(|()| {
        let mut client = RawClient::connect(&gate);
        client.call("ROLE");
        client
    });
    worker.send("BLPOP jobs 0");
    let echo = redis::cmd("ECHO").arg(&message).get_packed_command();
    reader.0.get_mut().write_all(&echo).expect("the connection should be open");
    reader.0.fill_buf().expect("the reply should begin");

    cluster.start_node(1);
    assert_eq!(idle.read_to_end(), "");
    gate.process.wait_for_outputs(&["clients_dismissed clients=3 ", "the leader is back"]);
    reader.send("SET unread 1");
    assert_eq!(worker.read_to_end(), "", "a worker doesn't expect nil");
    let mut observer = gate.connect();
    wait_until("a read", || redis_query(&mut observer, "EXISTS unread") == Ok(0));
    assert!(reader.read_to_end() == format!("${}\r\n{message}\r\n", message.len()));
}

#[test]
fn stackexchange_client_that_asks_for_its_master_fails_over() {
    for lookup in ["GET-MASTER-ADDR-BY-NAME", "MASTER"] {
        let (mut cluster, gate) = start_cluster();
        let mut client = RawClient::connect(&gate);
        client.call(&format!("{STACKEXCHANGE_HANDSHAKE}\nSENTINEL {lookup} mymaster"));
        cluster.node(1).kill();
        assert_eq!(client.read_to_end(), "", "{lookup}");
    }
}

#[test]
fn disconnected_client_can_finish_its_pipeline_and_need_not_close() {
    // More than the sockets of both sides take.
    let pipeline = "INCR unread\n".repeat(1 << 20);
    let (mut cluster, gate) = start_cluster();
    stop_node(&mut cluster, &gate);
    let mut client = RawClient::connect(&gate);
    client.call("ROLE");
    cluster.start_node(1);
    assert_eq!(client.0.fill_buf().expect("the gate should end its output"), b"");
    client.send(&pipeline);

    let mut observer = RawClient::connect(&gate);
    wait_until("the gate to drop the client", || {
        observer.call("INFO clients").contains("connected_clients:1\r")
    });
    assert!(observer.call("EXISTS unread").starts_with(":0"));
}

#[test]
fn client_that_keeps_sending_gets_its_replies_after_idle_clients_are_dropped() {
    let message = "x".repeat(1 << 20);
    let (mut cluster, gate) = start_cluster();
    stop_node(&mut cluster, &gate);
    let [mut sender, _idle] = [(); 2].map(|()| {
        let mut client = RawClient::connect(&gate);
        client.call("ROLE");
        client
    });
    let echo = redis::cmd("ECHO").arg(&message).get_packed_command();
    sender.0.get_mut().write_all(&echo).expect("the connection should be open");
    sender.0.fill_buf().expect("the reply should begin");

    cluster.start_node(1);
    let mut observer = RawClient::connect(&gate);
    wait_until("the gate to drop the idle client", || {
        sender.send("");
        !observer.call("INFO clients").contains("connected_clients:3\r")
    });
    sender.send("");
    assert!(sender.read_to_end() == format!("${}\r\n{message}\r\n", message.len()));
}
