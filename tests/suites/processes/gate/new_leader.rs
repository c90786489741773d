//! Clients of the library and of the gate reach a new leader: after the old one has gone silent, and when
//! leadership moves to the preferred node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_client::{AsyncClient, Client, Options, Pipeline};
use raft_state::kv::Operation;
use raft_test_cluster::harness::{
    Cluster, Shape, assert_contains, field, lead, wait_for_more, wait_until,
};
use rustix::process::Signal;

use super::{Gate, ask, etcd};

/// Clients that repeat one request each. They fail the test if it fails, or doesn't count exactly once.
#[derive(Default)]
struct Clients {
    stop: Arc<AtomicBool>,
    all: Vec<(Arc<AtomicU64>, JoinHandle<()>)>,
}

impl Clients {
    /// `request` gets its number, and returns the counter that it has raised.
    fn add(&mut self, mut request: impl FnMut(u64) -> u64 + Send + 'static) {
        let done = Arc::new(AtomicU64::new(0));
        let (stop, count) = (Arc::clone(&self.stop), Arc::clone(&done));
        let thread = thread::spawn(move || {
            for number in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                assert_eq!(request(number), number);
                count.store(number, Ordering::Relaxed);
            }
        });
        self.all.push((done, thread));
    }

    /// The three clients of the library, each with a session.
    fn add_library(&mut self, options: &Options) {
        let mut client = Client::new(options.clone());
        client.open_session(b"blocking").expect("there is a leader");
        self.add(move |_| client.put(b"blocking", b"").expect("it is done").answer);
        let mut pipeline = Pipeline::open(options.clone(), b"pipeline").expect("there is a leader");
        self.add(move |number| {
            pipeline.submit(&Operation::Put { key: b"pipeline", value: b"" });
            let received = pipeline.receive().expect("it ends").expect("it was submitted");
            received.1.map(|_| number).expect("it is done")
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("there are threads");
        let client = runtime.block_on(async { AsyncClient::new(options.clone()) });
        runtime.block_on(client.open_session(b"async")).expect("there is a leader");
        self.add(move |_| runtime.block_on(client.put(b"async", b"")).expect("it is done").answer);
    }

    /// Redis clients that write, read and subscribe.
    fn add_redis(&mut self, gate: &Gate) {
        let [mut direct, mut executed, mut publisher, mut subscriber] =
            [(); 4].map(|()| gate.connect());
        self.add(move |_| ask(&mut direct, "INCR counter").expect("it is done"));
        self.add(move |_| {
            ask::<u64>(&mut executed, "HINCRBY hash field 1").expect("it is done");
            ask(&mut executed, "HGET hash field").expect("it is answered")
        });
        ask::<redis::Value>(&mut subscriber, "SUBSCRIBE news").expect("it is done");
        self.add(move |number| {
            ask::<u64>(&mut publisher, &format!("PUBLISH news {number}")).expect("it is done");
            let message = subscriber.recv_response().expect("the message arrives");
            redis::Msg::from_value(&message).and_then(|it| it.get_payload().ok()).unwrap_or(0)
        });
    }

    /// A client of etcd that watches its own puts.
    fn add_etcd(&mut self, gate: &Gate) {
        let [mut writer, mut watcher] = [(); 2].map(|()| etcd::Client::connect(gate));
        watcher.send("watch", r#"{"create_request":{"key":"YQ=="}}"#);
        watcher.wait_for("created");
        self.add(move |_| {
            assert_contains(&writer.ask("kv/put", r#"{"key":"YQ=="}"#), &["revision"]);
            let event = watcher.wait_for("events");
            field(&event, "version").and_then(|it| it.parse().ok()).unwrap_or(0)
        });
    }

    #[track_caller]
    fn wait_for_all(&self) {
        self.all.iter().for_each(|(done, _)| wait_for_more(done, 5));
    }

    fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.all.into_iter().for_each(|(_, thread)| thread.join().expect("no request fails"));
    }
}

#[test]
fn clients_leave_a_silent_leader_long_before_their_timeouts() {
    let mut cluster = Cluster::elected(&Shape::USUAL);
    let gate = Gate::start_with(&cluster, &["--timeout", "1h"]);
    let mut clients = Clients::default();
    clients.add_library(&Options { timeout: Duration::from_secs(3600), ..cluster.patient() });
    clients.add_redis(&gate);
    for _ in 0..2 {
        clients.wait_for_all();
        let leader = cluster.wait_for_leader();
        cluster.node(leader).signal(Signal::STOP);
        clients.wait_for_all();
        cluster.node(leader).signal(Signal::CONT);
    }
    clients.stop();
}

#[test]
fn leadership_returns_to_the_preferred_node_without_a_failed_request() {
    let mut cluster = Cluster::new(&Shape::USUAL);
    // Only node 3 itself knows of its priority. Its file also has one for node 1, which doesn't count.
    let own = cluster.config().replace("[Node.A]", "[Node.A]\nPriority = 9") + "Priority = 5\n";
    std::fs::write(cluster.directory().join("own.ini"), own).unwrap();
    cluster.start_node_from(3, "own.ini", &[]);
    cluster.start_all();
    lead(&cluster, 2);
    let gate = Gate::start(&cluster);
    let mut clients = Clients::default();
    clients.add_library(&cluster.patient());
    clients.add_redis(&gate);
    clients.add_etcd(&gate);
    let mut sessionless = cluster.patient_client();
    clients.add(move |_| sessionless.put(b"sessionless", b"").expect("it is done").answer);
    clients.wait_for_all();
    wait_until("node 3 leads", || cluster.wait_for_leader() == 3);
    clients.wait_for_all();

    // A reload tells the others.
    cluster.reconfigure("[Node.A]", "[Node.A]\nPriority = 6");
    cluster.node(1).signal(Signal::HUP);
    wait_until("node 1 leads", || cluster.wait_for_leader() == 1);
    clients.wait_for_all();
    clients.stop();
    cluster.node(3).wait_for_output("reason=\"the other node has a higher priority\"");
    assert_contains(&cluster.ctl("explain"), &["to node 1, which has a higher Priority"]);
}
