//! An in-process single-node cluster, for tests and for the library's doc examples.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc::channel;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_kv_server::KV_STORE;
use raft_model::NodeId;
use raft_node::embedded::TestCluster;
use raft_ops::config::{self, Overrides};
pub use raft_server::BootstrapMode;
use raft_server::{ExitReason, StartOptions, run};
pub use raft_test_support::deadline;
use socket2::{Domain, Socket, Type};

/// Reserves a port for a node to listen on. A socket that never listens stays bound to the port
/// until this process exits, so the OS won't hand it out as an ephemeral port.
pub fn free_port() -> u16 {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("failed to create a socket");
    // Otherwise the node couldn't use the same port.
    socket.set_reuse_address(true).expect("failed to set SO_REUSEADDR");
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    socket.bind(&any_port.into()).expect("failed to bind a free port");
    let address = socket.local_addr().expect("the socket is bound");
    std::mem::forget(socket);
    address.as_socket().expect("the socket has an IP address").port()
}

/// Returns a raft.ini for one in-memory voter on `port`. `extra_nodes` is appended to `[Nodes]`,
/// and `extra_sections` to the file.
pub fn config_text(port: u16, extra_nodes: &str, extra_sections: &str) -> String {
    format!(
        "[Cluster]\nName = test\nStorageClass = InMemoryStorage\nElectionTimeout = 100ms\n\
         HeartbeatInterval = 20ms\n[Nodes]\nNode1 = A\n{extra_nodes}[Node.A]\nHost = 127.0.0.1\n\
         Port = {port}\n{extra_sections}"
    )
}

/// Starts an in-memory single-node cluster on a free port. The returned thread keeps it running.
pub fn start() -> (SocketAddr, JoinHandle<ExitReason>) {
    deadline::start();
    let settings = [
        "Cluster.Name=test",
        "Cluster.StorageClass=InMemoryStorage",
        "Cluster.ElectionTimeout=100ms",
        "Cluster.HeartbeatInterval=20ms",
    ];
    let cluster = TestCluster::start_store(1, &settings).expect("the node failed to start");
    let address = cluster.addresses().parse().expect("there is one address");
    let keep_running = move || {
        cluster.node(1).wait().expect("the node has failed");
        ExitReason::Clean
    };
    (address, thread::spawn(keep_running))
}

/// Starts node 1 of the given raft.ini text. Unlike an embedded node, it handles the process's
/// signals, as in `raft`.
pub fn start_with_config(
    config_text: &str,
    bootstrap_mode: BootstrapMode,
) -> (SocketAddr, JoinHandle<ExitReason>) {
    deadline::start();
    let environment: [(&str, &str); 0] = [];
    let loaded_config =
        config::parse("raft.ini", config_text.as_bytes(), &Overrides::default(), environment)
            .expect("invalid configuration");
    let (address_tx, address_rx) = channel();
    let local_id = NodeId::new(1).expect("1 is a valid node id");
    let node_thread = thread::spawn(move || {
        run(StartOptions {
            bootstrap_mode,
            is_disposable: true,
            on_started: Box::new(move |banner| {
                address_tx.send(banner.listen_address).expect("the test is waiting for the address")
            }),
            ..StartOptions::new(
                KV_STORE,
                loaded_config,
                local_id,
                "raft.ini".into(),
                Overrides::default(),
            )
        })
    });
    (
        address_rx.recv_timeout(Duration::from_secs(20)).expect("the node failed to start"),
        node_thread,
    )
}
