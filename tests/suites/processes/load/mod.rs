//! A background workload for tests. Its clients read and write until they are stopped, and their
//! history is then checked against what a correct store could have returned.

mod history_checker;
mod recorder;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use raft_client::Client;
use raft_state::kv::{ExpectedState, Operation, Scan};
use raft_test_cluster::harness::{Cluster, wait_for_more_successes};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::load::recorder::Recorder;

/// Clients on separate threads, which all use the same few keys.
pub(crate) struct Load {
    shared: Arc<SharedState>,
    clients: Vec<JoinHandle<()>>,
}

struct SharedState {
    recorder: Recorder,
    acked_writes: AtomicU64,
    stop: AtomicBool,
}

/// The prefix of all keys of a load.
const KEY_PREFIX: &[u8] = b"load/";

const TEXT_KEY_COUNT: u32 = 6;
const COUNTER_KEY_COUNT: u32 = 2;

impl Load {
    pub(crate) fn start(cluster: &Cluster, client_count: u32) -> Load {
        let shared = Arc::new(SharedState {
            recorder: Recorder::new(),
            acked_writes: AtomicU64::default(),
            stop: AtomicBool::default(),
        });
        let spawn_client = |id| {
            let shared = Arc::clone(&shared);
            let (client, stale_client) =
                (cluster.library_client(), cluster.stale_client_for(cluster.ids()));
            thread::spawn(move || LoadClient { id, client, stale_client, shared }.run())
        };
        let clients = (1..=client_count).map(spawn_client).collect();
        Load { shared, clients }
    }

    /// Starts two clients, and waits until their first writes are acknowledged.
    #[track_caller]
    pub(crate) fn start_and_warm_up(cluster: &Cluster) -> Load {
        let load = Load::start(cluster, 2);
        load.wait_for_writes(100);
        load
    }

    /// Waits until `count` more writes are acknowledged.
    #[track_caller]
    pub(crate) fn wait_for_writes(&self, count: u64) {
        wait_for_more_successes(&self.shared.acked_writes, count);
    }

    /// Stops the load, reads the final contents of `cluster`, and checks that a correct store could
    /// have returned all responses. An inconclusive check counts as a failure.
    #[track_caller]
    pub(crate) fn stop_and_check(mut self, cluster: &Cluster) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("the client thread panicked");
        }
        let recorder = &self.shared.recorder;
        let report = recorder.check(&mut cluster.library_client(), KEY_PREFIX);
        assert!(report.is_legal(), "history of {} calls:\n{report}", recorder.call_count());
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

struct LoadClient {
    id: u32,
    client: Client,
    /// For stale reads from any node.
    stale_client: Client,
    shared: Arc<SharedState>,
}

impl LoadClient {
    fn run(mut self) {
        // Every second client uses a session, which makes its writes exactly-once.
        if self.id.is_multiple_of(2) {
            let name = format!("load {}", self.id);
            // If this fails, the client's writes aren't retried, which is also a valid workload.
            let _ = self.client.open_session(name.as_bytes());
        }
        let mut rng = SmallRng::seed_from_u64(self.id.into());
        let mut request_count = 0;
        while !self.shared.stop.load(Ordering::Relaxed) {
            request_count += 1;
            self.send_random_request(request_count, &mut rng);
        }
    }

    fn send_random_request(&mut self, request_number: u64, rng: &mut SmallRng) {
        let mut random_below = |bound: u32| rng.random_range(0..bound);
        let text_key =
            [KEY_PREFIX, format!("text {}", random_below(TEXT_KEY_COUNT)).as_bytes()].concat();
        let counter_key =
            [KEY_PREFIX, format!("counter {}", random_below(COUNTER_KEY_COUNT)).as_bytes()]
                .concat();
        let value = format!("{}/{request_number}", self.id);
        let (key, value) = (text_key.as_slice(), value.as_bytes());
        let recorder = &self.shared.recorder;
        let operation = match random_below(100) {
            0..25 => Operation::Put { key, value },
            25..50 => {
                Operation::Increment { key: &counter_key, by: i64::from(1 + random_below(9)) }
            }
            50..55 => Operation::Delete { key },
            55..60 => Operation::CompareAndSwap { key, expected: ExpectedState::Absent, value },
            60..65 => {
                let expected = ExpectedState::Version(u64::from(1 + random_below(4)));
                Operation::CompareAndSwap { key, expected, value }
            }
            65..90 => return recorder.get(&mut self.client, self.id, &[key, &counter_key]),
            90..95 => {
                let scan = Scan { prefix: KEY_PREFIX, limit: 3, ..Scan::ALL };
                return recorder.scan(&mut self.client, self.id, scan);
            }
            _ => return recorder.get(&mut self.stale_client, self.id, &[key, &counter_key]),
        };
        if recorder.write(&mut self.client, self.id, operation) {
            self.shared.acked_writes.fetch_add(1, Ordering::Relaxed);
        }
    }
}
