//! Tests that library clients and clients of the gate switch to a new leader, both when the old
//! leader stops responding and when leadership moves to the preferred node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_client::{AsyncClient, Client, Options, Pipeline};
use raft_state::kv::Operation;
use raft_test_cluster::harness::{
    Cluster, ClusterSpec, assert_contains, json_string_field, make_leader, wait_for_more_successes,
    wait_until,
};
use rustix::process::Signal;

use super::{Gate, etcd, redis_query};

/// Clients that each repeat one request. The test fails if a request fails or isn't applied exactly
/// once.
#[derive(Default)]
struct ClientPool {
    stop: Arc<AtomicBool>,
    /// Each client's number of completed requests, and its thread.
    workers: Vec<(Arc<AtomicU64>, JoinHandle<()>)>,
}

impl ClientPool {
    /// Starts a client. `request` receives its sequence number, and returns the new value of the
    /// counter that it increments.
    fn spawn(&mut self, mut request: impl FnMut(u64) -> u64 + Send + 'static) {
        let completed = Arc::new(AtomicU64::new(0));
        let (stop, count) = (Arc::clone(&self.stop), Arc::clone(&completed));
        let thread = thread::spawn(move || {
            for seq in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                assert_eq!(request(seq), seq);
                count.store(seq, Ordering::Relaxed);
            }
        });
        self.workers.push((completed, thread));
    }

    /// Starts a blocking, a pipelined and an async client, each with a session.
    fn spawn_library_clients(&mut self, options: &Options) {
        let mut client = Client::new(options.clone());
        client.open_session(b"blocking").expect("failed to open the session");
        self.spawn(move |_| client.put(b"blocking", b"").expect("the write should succeed").answer);
        let mut pipeline =
            Pipeline::open(options.clone(), b"pipeline").expect("failed to open the pipeline");
        self.spawn(move |seq| {
            pipeline
                .submit(&Operation::Put { key: b"pipeline", value: b"" })
                .expect("the pipeline is empty");
            let received = pipeline
                .receive()
                .expect("the node should respond")
                .expect("a write should be pending");
            received.1.map(|_| seq).expect("the write should succeed")
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("failed to build the runtime");
        let client = runtime.block_on(async { AsyncClient::new(options.clone()) });
        runtime.block_on(client.open_session(b"async")).expect("failed to open the session");
        self.spawn(move |_| {
            runtime.block_on(client.put(b"async", b"")).expect("the write should succeed").answer
        });
    }

    /// Starts Redis clients that write, read and subscribe.
    fn spawn_redis_clients(&mut self, gate: &Gate) {
        let [mut counter_client, mut hash_client, mut publisher, mut subscriber] =
            [(); 4].map(|()| gate.connect());
        self.spawn(move |_| {
            redis_query(&mut counter_client, "INCR counter").expect("the command should succeed")
        });
        self.spawn(move |_| {
            redis_query::<u64>(&mut hash_client, "HINCRBY hash field 1")
                .expect("the command should succeed");
            redis_query(&mut hash_client, "HGET hash field").expect("the command should succeed")
        });
        redis_query::<redis::Value>(&mut subscriber, "SUBSCRIBE news")
            .expect("the command should succeed");
        self.spawn(move |seq| {
            redis_query::<u64>(&mut publisher, &format!("PUBLISH news {seq}"))
                .expect("the command should succeed");
            let message = subscriber.recv_response().expect("the message should arrive");
            redis::Msg::from_value(&message).and_then(|msg| msg.get_payload().ok()).unwrap_or(0)
        });
    }

    /// Starts an etcd client that watches its own puts.
    fn spawn_etcd_client(&mut self, gate: &Gate) {
        let [mut writer, mut watcher] = [(); 2].map(|()| etcd::EtcdClient::connect(gate));
        watcher.send("watch", r#"{"create_request":{"key":"YQ=="}}"#);
        watcher.wait_for("created");
        self.spawn(move |_| {
            assert_contains(&writer.call("kv/put", r#"{"key":"YQ=="}"#), &["revision"]);
            let event = watcher.wait_for("events");
            json_string_field(&event, "version")
                .and_then(|version| version.parse().ok())
                .unwrap_or(0)
        });
    }

    #[track_caller]
    fn wait_for_progress(&self) {
        self.workers.iter().for_each(|(completed, _)| wait_for_more_successes(completed, 5));
    }

    fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.workers
            .into_iter()
            .for_each(|(_, thread)| thread.join().expect("the client thread panicked"));
    }
}

#[test]
fn clients_abandon_unresponsive_leader_long_before_their_timeouts() {
    let mut cluster = Cluster::start_and_elect(&ClusterSpec::DEFAULT);
    let gate = Gate::start_with(&cluster, &["--timeout", "1h"]);
    let mut clients = ClientPool::default();
    clients.spawn_library_clients(&Options {
        timeout: Duration::from_secs(3600),
        ..cluster.retrying_options()
    });
    clients.spawn_redis_clients(&gate);
    for _ in 0..2 {
        clients.wait_for_progress();
        let leader = cluster.wait_for_leader();
        cluster.node(leader).signal(Signal::STOP);
        clients.wait_for_progress();
        cluster.node(leader).signal(Signal::CONT);
    }
    clients.stop();
}

#[test]
fn leadership_returns_to_the_preferred_node_without_a_failed_request() {
    let mut cluster = Cluster::new(&ClusterSpec::DEFAULT);
    // Only node 3 knows its own priority. Its file also has a priority for node 1, which must be
    // ignored.
    let node_3_config =
        cluster.config().replace("[Node.A]", "[Node.A]\nPriority = 9") + "Priority = 5\n";
    std::fs::write(cluster.directory().join("own.ini"), node_3_config).unwrap();
    cluster.start_node_with_config(3, "own.ini", &[]);
    cluster.start_all();
    make_leader(&cluster, 2);
    let gate = Gate::start(&cluster);
    let mut clients = ClientPool::default();
    clients.spawn_library_clients(&cluster.retrying_options());
    clients.spawn_redis_clients(&gate);
    clients.spawn_etcd_client(&gate);
    let mut sessionless_client = cluster.retrying_client();
    clients.spawn(move |_| {
        sessionless_client.put(b"sessionless", b"").expect("the write should succeed").answer
    });
    clients.wait_for_progress();
    wait_until("node 3 to lead", || cluster.wait_for_leader() == 3);
    clients.wait_for_progress();

    // After a reload, the node announces its new priority to its peers.
    cluster.replace_in_config("[Node.A]", "[Node.A]\nPriority = 6");
    cluster.node(1).signal(Signal::HUP);
    wait_until("node 1 to lead", || cluster.wait_for_leader() == 1);
    clients.wait_for_progress();
    clients.stop();
    cluster.node(3).wait_for_output("the other node has a higher priority [transfer]");
    assert_contains(&cluster.ctl("explain"), &["to node 1, which has a higher Priority"]);
}
