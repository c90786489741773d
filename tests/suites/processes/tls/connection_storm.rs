//! Tests a leader under a burst of simultaneous TLS handshakes.

use std::io::ErrorKind;
use std::sync::Barrier;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use raft_client::Endpoint;
use raft_ops::daemon::raise_fd_limit;
use raft_wire::HelloResult;

use super::client::NodeConnection;
use super::*;

/// How many clients connect at once.
const CLIENT_COUNT: usize = 2000;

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

/// Waits until all clients have connected. The timeout restarts with each new connection, because
/// on a busy host the total time may exceed a single wait's timeout.
fn wait_until_all_connected(connected_count: &AtomicUsize) {
    let mut last_count = 0;
    while last_count < CLIENT_COUNT {
        last_count = wait_for("another client to connect", || {
            Some(connected_count.load(Ordering::Relaxed)).filter(|count| *count > last_count)
        });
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
    let endpoint = cluster.client_options([leader_and_term.0.number()]).endpoints.remove(0);
    let credentials = load_credentials(&cluster, "client");
    let shared = Arc::new((Barrier::new(CLIENT_COUNT), AtomicUsize::new(0)));
    let spawn_client = |_| {
        let (endpoint, credentials, shared) =
            (endpoint.clone(), credentials.clone(), shared.clone());
        let run_client = move || {
            let (barrier, connected_count) = &*shared;
            barrier.wait();
            let connection = connect_with_retry(&endpoint, &credentials);
            connected_count.fetch_add(1, Ordering::Relaxed);
            connection
        };
        thread::Builder::new()
            .stack_size(256 << 10)
            .spawn(run_client)
            .expect("a thread can be started")
    };
    let clients: Vec<JoinHandle<NodeConnection>> = (0..CLIENT_COUNT).map(spawn_client).collect();
    wait_until_all_connected(&shared.1);
    let connections: Vec<NodeConnection> = clients
        .into_iter()
        .map(|client| client.join().expect("a client thread panicked"))
        .collect();
    assert_eq!(connections.len(), CLIENT_COUNT);
    load.wait_for_writes();
    load.stop();
    let status = observer.status().expect("the status request failed");
    assert_eq!(
        (status.leader, status.term),
        (Some(leader_and_term.0), leader_and_term.1),
        "unexpected election"
    );
}
