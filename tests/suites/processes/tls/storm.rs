//! Many clients that connect at the same moment.

use std::io::ErrorKind;
use std::sync::Barrier;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use raft_client::Endpoint;
use raft_ops::daemon::raise_file_limit;
use raft_wire::HelloVerdict;

use super::client::Open;
use super::*;

/// How many clients connect at once.
const CLIENTS: usize = 2000;

/// Connects as soon as the node lets it.
fn open(endpoint: &Endpoint, credentials: &Credentials) -> Open {
    let mut pause_ms = 100;
    loop {
        match Open::new(endpoint, credentials, Instant::now() + PATIENCE) {
            Ok((mut open, answer)) => {
                let is_accepted = matches!(answer.verdict, HelloVerdict::Accepted { .. });
                if is_accepted && open.ping().is_ok() {
                    return open;
                }
            }
            Err(error) => assert_ne!(error.kind(), ErrorKind::ConnectionRefused, "the node ended"),
        }
        // Without back-off, these threads would leave the node no processor for any handshake.
        thread::sleep(Duration::from_millis(rand::random_range(0..pause_ms))); // polls
        pause_ms = (2 * pause_ms).min(10_000);
    }
}

/// Waits until all clients have connected. On a busy machine, all of them together may take longer than
/// a test waits for one thing.
fn wait_for_all(connected: &AtomicUsize) {
    let mut before = 0;
    while before < CLIENTS {
        before = wait_for("another client to connect", || {
            Some(connected.load(Ordering::Relaxed)).filter(|count| *count > before)
        });
    }
}

#[test]
#[ignore = "needs tools/test"]
fn many_clients_at_once_cost_no_leader_its_office() {
    raise_file_limit();
    let mut cluster = certified(&Shape::STEADY, &Authority::new("CA"), "require");
    cluster.configure("[Client]\nMaxConnections = 3000");
    cluster.start_all();
    let mut first = client(&cluster);
    wait_for("a write", || first.put("key", "value").ok());
    let leading = wait_for("a leader", || {
        let status = first.status().ok()?;
        status.leader.map(|leader| (leader, status.term))
    });
    let load = Load::start(client(&cluster));
    load.wait_for_writes();
    let endpoint = cluster.options([leading.0.number()]).endpoints.remove(0);
    let credentials = credentials(&cluster, "client");
    let all = Arc::new((Barrier::new(CLIENTS), AtomicUsize::new(0)));
    let connect = |_| {
        let (endpoint, credentials, all) = (endpoint.clone(), credentials.clone(), all.clone());
        let client = move || {
            let (start, connected) = &*all;
            start.wait();
            let open = open(&endpoint, &credentials);
            connected.fetch_add(1, Ordering::Relaxed);
            open
        };
        thread::Builder::new().stack_size(256 << 10).spawn(client).expect("a thread can be started")
    };
    let clients: Vec<JoinHandle<Open>> = (0..CLIENTS).map(connect).collect();
    wait_for_all(&all.1);
    let connected: Vec<Open> =
        clients.into_iter().map(|client| client.join().expect("it has connected")).collect();
    assert_eq!(connected.len(), CLIENTS);
    load.wait_for_writes();
    load.stop();
    let status = first.status().expect("the node answers");
    assert_eq!((status.leader, status.term), (Some(leading.0), leading.1), "nobody was elected");
}
