//! Checks that a warmed-up node stays within a budget of heap allocations per write, both in its
//! driver and in its log thread.

mod largest_replies;
mod serde_snapshot;

use std::path::Path;
use std::time::Duration;

use allocation_counter::measure;
use bytes::{Bytes, BytesMut};
use raft_consensus::Config;
use raft_model::Time;
use raft_server::driver::{ClientId, Driver, DriverInput, DriverOutput};
use raft_state::kv::{Command, KeyRange, Operation};
use raft_storage::{FileWorker, LogWork, LogWriter, MemoryDisk};
use raft_test_cluster::driver_setup;
use raft_wire::{FrameReader, Request, RequestBody, TrafficKind};

const CLIENT: ClientId = ClientId(9);

const WARM_UP_WRITES: u64 = 20_000;

const MEASURED_WRITES: u64 = 20_000;

/// The number of distinct keys. Each is overwritten repeatedly.
const KEY_COUNT: u64 = 500;

/// A single-node cluster.
struct TestNode {
    now: Time,
    driver: Driver,
    writer: LogWriter<MemoryDisk>,
    file_worker: FileWorker<MemoryDisk>,
    log_queue: Vec<LogWork>,
    last_request_id: u64,
    /// The allocation counts of the driver and of the log thread, in that order.
    allocation_counts: [u64; 2],
    /// If set, requests take the direct path from this receive buffer.
    reader: Option<FrameReader>,
}

impl TestNode {
    fn new_leader() -> TestNode {
        let options = driver_setup::open_options(1, 16 << 20);
        let recovered =
            driver_setup::open_storage(MemoryDisk::default(), Path::new("/data"), options);
        let config = Config {
            election_timeout: Duration::from_millis(100),
            heartbeat_interval: Duration::from_millis(10),
            max_cache_bytes: 1 << 20,
            ..driver_setup::raft_config(1)
        };
        let mut setup = driver_setup::setup(&recovered, config, Time::ZERO, 1);
        setup.limits.max_memory = Some(1 << 30);
        let mut node = TestNode {
            now: Time::ZERO,
            driver: Driver::new(setup, Time::ZERO),
            writer: recovered.writer,
            file_worker: recovered.file_worker,
            log_queue: Vec::with_capacity(8),
            last_request_id: 0,
            allocation_counts: [0; 2],
            reader: None,
        };
        node.driver.handle(Time::ZERO, DriverInput::ClientConnected(CLIENT));
        while node.driver.raft().leadership_term().is_none()
            || node.driver.state().applied().index.0 < 3
        {
            node.run_iteration(&mut Vec::new());
        }
        node
    }

    /// The request that puts the next key.
    fn next_put(&mut self) -> DriverInput {
        self.last_request_id += 1;
        let (key, value) = (format!("key-{:06}", self.last_request_id % KEY_COUNT), [b'v'; 100]);
        let mut command = BytesMut::new();
        let operation = Operation::Put { key: key.as_bytes(), value: &value };
        Command::Change { session: None, operation }.encode(&mut command);
        let body = RequestBody::Write(command.freeze());
        let request = Request { id: self.last_request_id, timeout_ms: 0, body };
        DriverInput::Request { client: CLIENT, request }
    }

    /// Runs one event loop iteration: the log thread finishes its work, then the driver handles
    /// `inputs` and everything that follows from them.
    fn run_iteration(&mut self, inputs: &mut Vec<DriverInput>) {
        self.now = self.now + Duration::from_micros(100);
        let mut reports = Vec::with_capacity(8);
        let log_allocations = measure(|| {
            for work in self.log_queue.drain(..) {
                reports.push(self.writer.perform(work).expect("in-memory I/O can't fail"));
            }
        });
        let mut replies: Vec<Bytes> = Vec::with_capacity(8);
        let mut file_queue = Vec::with_capacity(8);
        let mut stream = BytesMut::new();
        for input in inputs.extract_if(.., |_| self.reader.is_some()) {
            let DriverInput::Request { request, .. } = input else { panic!("{input:?}") };
            request.encode(&mut stream);
        }
        let driver_allocations = measure(|| {
            for report in reports.drain(..) {
                let elapsed = Duration::ZERO;
                self.driver.handle(self.now, DriverInput::LogDone { report, elapsed });
            }
            let mut unread = &stream[..];
            while let Some(reader) = self.reader.as_mut().filter(|_| !unread.is_empty()) {
                reader.fill(&mut unread, usize::MAX).expect("a slice can be read");
                assert!(
                    self.driver.append_buffered_writes(self.now, CLIENT, reader, usize::MAX) > 0
                );
            }
            for input in inputs.drain(..) {
                self.driver.handle(self.now, input);
            }
            self.driver.handle(self.now, DriverInput::Tick);
            while let Some(output) = self.driver.poll() {
                match output {
                    DriverOutput::Log(work) => self.log_queue.push(work),
                    DriverOutput::File(work) => file_queue.push(work),
                    DriverOutput::SendToClient { replies: chunk, .. } => replies.push(chunk),
                    _ => {}
                }
            }
            for chunk in replies.drain(..) {
                let (client, bytes) = (CLIENT, chunk.len());
                drop(chunk);
                self.driver.handle(self.now, DriverInput::RepliesSent { client, bytes });
            }
        });
        for work in file_queue {
            let report = self.file_worker.perform(work).expect("in-memory I/O can't fail");
            self.driver.handle(self.now, DriverInput::FileDone(report));
        }
        self.allocation_counts[0] += driver_allocations.count_total;
        self.allocation_counts[1] += log_allocations.count_total;
    }

    /// Sends consecutive batches of `batch_size` puts. Returns the mean allocations per put of the
    /// driver and of the log thread.
    fn allocations_per_put(&mut self, batch_size: u64) -> [f64; 2] {
        for put_count in [WARM_UP_WRITES, MEASURED_WRITES] {
            self.allocation_counts = [0; 2];
            for _ in 0..put_count / batch_size {
                let mut inputs: Vec<DriverInput> =
                    (0..batch_size).map(|_| self.next_put()).collect();
                let target_index = self.driver.state().applied().index.0 + batch_size;
                while self.driver.state().applied().index.0 < target_index {
                    self.run_iteration(&mut inputs);
                }
            }
        }
        self.allocation_counts.map(|count| count as f64 / MEASURED_WRITES as f64)
    }
}

#[test]
fn watches_on_other_keys_add_few_allocations_per_put() {
    let mut node = TestNode::new_leader();
    for index in 0..100 {
        let (client, mut keys) = (ClientId(100 + index), BytesMut::new());
        KeyRange::prefix(format!("other-{index}/").as_bytes()).encode(&mut keys);
        let body = RequestBody::Watch { from: None, keys: keys.freeze() };
        let request = Request { id: 1, timeout_ms: 0, body };
        node.driver.handle(node.now, DriverInput::ClientConnected(client));
        node.driver.handle(node.now, DriverInput::Request { client, request });
    }
    let [driver_allocations, _] = node.allocations_per_put(32);
    println!("{driver_allocations:.2} allocations per put in the driver");
    assert!(driver_allocations <= 0.5, "{driver_allocations}");
}

#[test]
fn put_needs_few_allocations_after_warm_up() {
    // The number of puts per batch, and the limits for the driver and for the log thread.
    let cases = [(1, [2.1, 0.01]), (32, [0.1, 0.01])];
    for ((depth, limits), is_direct) in
        cases.into_iter().flat_map(|case| [(case, false), (case, true)])
    {
        let mut node = TestNode::new_leader();
        node.reader = is_direct.then(|| FrameReader::after_handshake(TrafficKind::Requests));
        let actual = node.allocations_per_put(depth);
        println!(
            "depth {depth}: {:.2} in the driver, {:.2} in the log thread",
            actual[0], actual[1]
        );
        assert!(
            actual[0] <= limits[0] && actual[1] <= limits[1],
            "depth {depth}: {actual:?} exceeds {limits:?}"
        );
    }
}
