//! Tests a node under a burst of simultaneous TLS handshakes.

use std::io::ErrorKind;
use std::net::Shutdown;
use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use raft_client::rules::dial;
use raft_client::tls::ExpectedPeer;
use raft_client::{AsyncClient, ClientAuth, Endpoint};
use raft_ops::daemon::raise_fd_limit;
use raft_test_cluster::harness::{assert_contains, binary_path, isolated_command, run};
use raft_wire::HelloResult;
use tokio::task::JoinSet;

use super::client::NodeConnection;
use super::*;

/// Connects to `endpoint`, retrying until the node accepts the connection.
fn connect_with_retry(endpoint: &Endpoint, credentials: &Credentials) -> NodeConnection {
    let mut backoff_ms = 100;
    loop {
        match NodeConnection::connect(endpoint, credentials, Instant::now() + WAIT_TIMEOUT) {
            Ok((mut connection, hello_reply)) => {
                let is_accepted = matches!(hello_reply.verdict, HelloResult::Accepted { .. });
                if is_accepted && connection.ping().is_ok() {
                    return connection;
                }
            }
            Err(error) => {
                assert_ne!(error.kind(), ErrorKind::ConnectionRefused, "the node has exited")
            }
        }
        // Without backoff, these threads would leave the node no CPU time to complete any
        // handshake.
        thread::sleep(Duration::from_millis(rand::random_range(0..backoff_ms))); // polls
        backoff_ms = (2 * backoff_ms).min(10_000);
    }
}

/// Clients that all connect to one node at once.
struct ConnectionStorm {
    clients: Vec<JoinHandle<NodeConnection>>,
    connected_count: Arc<AtomicUsize>,
}

impl ConnectionStorm {
    fn start(cluster: &Cluster, node: u16, client_count: usize) -> ConnectionStorm {
        let endpoint = cluster.client_options([node]).endpoints.remove(0);
        let credentials = load_credentials(cluster, "client");
        let shared = Arc::new((Barrier::new(client_count), endpoint, credentials));
        let connected_count = Arc::new(AtomicUsize::new(0));
        let spawn_client = |_| {
            let (shared, connected_count) = (shared.clone(), connected_count.clone());
            let run_client = move || {
                let (barrier, endpoint, credentials) = &*shared;
                barrier.wait();
                let connection = connect_with_retry(endpoint, credentials);
                connected_count.fetch_add(1, Ordering::Relaxed);
                connection
            };
            let builder = thread::Builder::new().stack_size(256 << 10);
            builder.spawn(run_client).expect("a thread can be started")
        };
        ConnectionStorm { clients: (0..client_count).map(spawn_client).collect(), connected_count }
    }

    fn connected_count(&self) -> usize {
        self.connected_count.load(Ordering::Relaxed)
    }

    /// Waits until all clients have connected. The timeout restarts with each new connection,
    /// because on a busy host the total time may exceed a single wait's timeout.
    fn finish(self) -> Vec<NodeConnection> {
        let mut last_count = 0;
        while last_count < self.clients.len() {
            last_count = wait_for("another client to connect", || {
                Some(self.connected_count()).filter(|count| *count > last_count)
            });
        }
        self.clients.into_iter().map(|client| client.join().expect("a client panicked")).collect()
    }
}

#[test]
#[ignore = "needs tools/test"]
fn connection_storm_causes_no_election() {
    raise_fd_limit();
    let mut cluster = tls_cluster(&ClusterSpec::STABLE_LEADER, &TestCa::new("CA"), "require");
    cluster.append_config("[Client]\nMaxConnections = 3000");
    cluster.start_all();
    let mut observer = tls_client(&cluster);
    wait_for("a write", || observer.put("key", "value").ok());
    let leader_and_term = wait_for("a leader", || {
        let status = observer.status().ok()?;
        status.leader.map(|leader| (leader, status.term))
    });
    let load = WriteLoad::start(tls_client(&cluster));
    load.wait_for_writes();
    let storm = ConnectionStorm::start(&cluster, leader_and_term.0.number(), 2000);
    let _connections = storm.finish();
    load.wait_for_writes();
    load.stop();
    let status = observer.status().expect("the status request failed");
    assert_eq!(
        (status.leader, status.term),
        (Some(leader_and_term.0), leader_and_term.1),
        "unexpected election"
    );
}

fn start_cluster_for_many_clients() -> Cluster {
    raise_fd_limit();
    let mut cluster = Cluster::new(&ClusterSpec::default());
    cluster.append_config("[Client]\nMaxConnections = 6000");
    write_tls_mode(&cluster, "require");
    ctl(&cluster, "tls init");
    cluster.start_all();
    let mut client = tls_client(&cluster);
    wait_for("a write", || client.put("key", "value").ok());
    cluster
}

/// Returns clients with default timeouts, each of which has its own connection and retries. They
/// share a leader probe, because the threads of one for each would starve the nodes.
fn library_clients(cluster: &Cluster, count: usize) -> Vec<AsyncClient> {
    let auth = ClientAuth::new().tls(load_credentials(cluster, "client"));
    let setup = || cluster.client_options(cluster.ids()).with_auth(&auth);
    (0..count).map(|_| AsyncClient::from_setup(setup())).collect()
}

/// Writes with all `clients` at once. Fails if fewer than 500 succeed within a wait's timeout.
async fn write_with_each(clients: &[AsyncClient]) {
    let write =
        |client: AsyncClient| async move { while client.put(b"key", b"v").await.is_err() {} };
    let (started_at, mut writes) = (Instant::now(), JoinSet::new());
    writes.extend(clients.iter().cloned().map(write));
    while !writes.is_empty() {
        let join_some = async {
            for _ in 0..500 {
                writes.join_next().await.transpose().expect("a client panicked");
            }
        };
        let result = tokio::time::timeout(WAIT_TIMEOUT, join_some).await;
        assert!(result.is_ok(), "{} clients can't write", writes.len());
    }
    println!("{} clients have written after {:?}", clients.len(), started_at.elapsed());
}

#[tokio::test]
#[ignore = "needs idle CPUs and --full"]
async fn thousands_of_clients_return_after_a_failover() {
    let mut cluster = start_cluster_for_many_clients();
    let clients = library_clients(&cluster, 5000);
    write_with_each(&clients).await;
    let mut observer = tls_client(&cluster);
    let leader = wait_for("a leader", || observer.status().ok()?.leader);
    cluster.node(leader.number()).kill();
    write_with_each(&clients).await;
}

/// A node needs many seconds for the handshakes in its queue, but clients first wait only one. Their
/// key exchanges can take more than one CPU.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs idle CPUs and --full"]
async fn clients_with_default_timeouts_get_into_nodes_with_little_cpu_time() {
    let mut cluster = start_cluster_for_many_clients();
    let clients = library_clients(&cluster, 2000);
    let is_done = Arc::new(AtomicBool::new(false));
    let slow_down = thread::spawn({
        let is_done = Arc::clone(&is_done);
        move || {
            while !is_done.load(Ordering::Relaxed) {
                (1..=3).for_each(|id| cluster.node(id).signal(Signal::STOP));
                thread::sleep(Duration::from_millis(25)); // pauses a process
                (1..=3).for_each(|id| cluster.node(id).signal(Signal::CONT));
                thread::sleep(Duration::from_millis(5)); // is the work of a slow machine
            }
        }
    });
    let result = tokio::spawn(async move { write_with_each(&clients).await }).await;
    is_done.store(true, Ordering::Relaxed);
    slow_down.join().expect("the nodes should be running");
    result.expect("all clients should write");
}

#[test]
fn bench_opens_more_connections_than_the_soft_file_limit_before_it_measures() {
    let cluster = start_single_node();
    let mut command = isolated_command(Path::new("prlimit"));
    command.arg("--nofile=256:").arg(binary_path("raft-ctl")).current_dir(cluster.directory());
    command
        .args("--cert tls/client.pem bench put --clients 600 --depth 1 --requests 600".split(' '));
    let output = run(command.args(["--no-limits", "--json"])).expect_code(0);
    assert_contains(
        &output,
        &[r#""errors":0"#, r#""reconnects":0"#, r#""tls":true"#, r#""ops":600"#],
    );
}

fn start_single_node() -> Cluster {
    let mut cluster = tls_cluster(&ClusterSpec::SINGLE_NODE, &TestCa::new("CA"), "require");
    cluster.start_all();
    let mut client = tls_client(&cluster);
    wait_for("a write", || client.put("key", "value").ok());
    cluster
}

/// If the node started more handshakes than it can finish, all of them would time out.
#[test]
#[ignore = "needs --full"]
fn node_with_little_cpu_time_completes_handshakes() {
    raise_fd_limit();
    let mut cluster = start_single_node();
    cluster.node(1).freeze();
    let storm = ConnectionStorm::start(&cluster, 1, 500);
    wait_until("50 clients to connect", || {
        thread::sleep(Duration::from_millis(100)); // pauses a process
        cluster.node(1).signal(Signal::CONT);
        thread::sleep(Duration::from_millis(8)); // is the work of a slow machine
        cluster.node(1).signal(Signal::STOP);
        storm.connected_count() >= 50
    });
    cluster.node(1).signal(Signal::CONT);
    storm.finish();
}

#[test]
fn node_skips_the_handshake_of_a_client_that_has_left() {
    let mut cluster = start_single_node();
    let endpoint = cluster.client_options([1]).endpoints.remove(0);
    let expected_peer = ExpectedPeer::new(Some("test"), endpoint.node).unwrap();
    let mut session = load_credentials(&cluster, "client").connect(&expected_peer);

    cluster.node(1).freeze();
    let mut socket = dial(&endpoint.address, Instant::now() + WAIT_TIMEOUT).unwrap();
    session.flush(&mut socket).unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    cluster.node(1).signal(Signal::CONT);

    // The kernel resets a connection that is closed with unread data.
    assert_eq!(
        socket.read(&mut [0]).map_err(|error| error.kind()),
        Err(ErrorKind::ConnectionReset)
    );
}
