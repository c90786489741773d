//! Counts the memory allocations for each write once a node has warmed up, and holds them to a
//! limit.

mod largest_replies;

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
use raft_wire::{Request, RequestBody};

const CLIENT: ClientId = ClientId(9);

/// Writes before anything is counted.
const WARM_UP: u64 = 20_000;

const COUNTED: u64 = 20_000;

/// How many keys there are; each is written again and again.
const KEYS: u64 = 500;

/// A cluster of one node.
struct Node {
    now: Time,
    driver: Driver,
    writer: LogWriter<MemoryDisk>,
    files: FileWorker<MemoryDisk>,
    log_works: Vec<LogWork>,
    last_request: u64,
    /// The allocations of the driver, and those of the log thread.
    counts: [u64; 2],
}

impl Node {
    fn leading() -> Node {
        let options = driver_setup::options(1, 16 << 20);
        let recovered = driver_setup::open(MemoryDisk::default(), Path::new("/data"), options);
        let config = Config {
            election_timeout: Duration::from_millis(100),
            heartbeat_interval: Duration::from_millis(10),
            recent_bytes: 1 << 20,
            ..driver_setup::config(1)
        };
        let mut setup = driver_setup::setup(&recovered, config, Time::ZERO, 1);
        setup.limits.max_memory = Some(1 << 30);
        let mut node = Node {
            now: Time::ZERO,
            driver: Driver::new(setup, Time::ZERO),
            writer: recovered.writer,
            files: recovered.files,
            log_works: Vec::with_capacity(8),
            last_request: 0,
            counts: [0; 2],
        };
        node.driver.handle(Time::ZERO, DriverInput::ClientConnected(CLIENT));
        while node.driver.raft().leads().is_none() || node.driver.state().applied().index.0 < 3 {
            node.turn(&mut Vec::new());
        }
        node
    }

    /// The request that puts the next key.
    fn put(&mut self) -> DriverInput {
        self.last_request += 1;
        let (key, value) = (format!("key-{:06}", self.last_request % KEYS), [b'v'; 100]);
        let mut command = BytesMut::new();
        let operation = Operation::Put { key: key.as_bytes(), value: &value };
        Command::Change { session: None, operation }.encode(&mut command);
        let body = RequestBody::Write(command.freeze());
        let request = Request { id: self.last_request, timeout_ms: 0, body };
        DriverInput::Request { client: CLIENT, request }
    }

    /// One turn of the event loop: the log thread finishes its work, then the driver handles
    /// `inputs` and everything that follows from them.
    fn turn(&mut self, inputs: &mut Vec<DriverInput>) {
        self.now = self.now + Duration::from_micros(100);
        let mut reports = Vec::with_capacity(8);
        let written = measure(|| {
            for work in self.log_works.drain(..) {
                reports.push(self.writer.perform(work).expect("the disk is good"));
            }
        });
        let mut replies: Vec<Bytes> = Vec::with_capacity(8);
        let mut file_works = Vec::with_capacity(8);
        let carried = measure(|| {
            for report in reports.drain(..) {
                let took = Duration::ZERO;
                self.driver.handle(self.now, DriverInput::LogDone { report, took });
            }
            for input in inputs.drain(..) {
                self.driver.handle(self.now, input);
            }
            self.driver.handle(self.now, DriverInput::Tick);
            while let Some(output) = self.driver.poll() {
                match output {
                    DriverOutput::Log(work) => self.log_works.push(work),
                    DriverOutput::File(work) => file_works.push(work),
                    DriverOutput::ToClient { replies: chunk, .. } => replies.push(chunk),
                    _ => {}
                }
            }
            for chunk in replies.drain(..) {
                let (client, bytes) = (CLIENT, chunk.len());
                drop(chunk);
                self.driver.handle(self.now, DriverInput::ClientSent { client, bytes });
            }
        });
        for work in file_works {
            let report = self.files.perform(work).expect("the disk is good");
            self.driver.handle(self.now, DriverInput::FileDone(report));
        }
        self.counts[0] += carried.count_total;
        self.counts[1] += written.count_total;
    }

    /// Sends batches of `depth` puts, one after the other, and returns the allocations for each
    /// put.
    fn allocations_per_put(&mut self, depth: u64) -> [f64; 2] {
        for puts in [WARM_UP, COUNTED] {
            self.counts = [0; 2];
            for _ in 0..puts / depth {
                let mut inputs: Vec<DriverInput> = (0..depth).map(|_| self.put()).collect();
                let last = self.driver.state().applied().index.0 + depth;
                while self.driver.state().applied().index.0 < last {
                    self.turn(&mut inputs);
                }
            }
        }
        self.counts.map(|count| count as f64 / COUNTED as f64)
    }
}

#[test]
fn a_put_costs_little_more_where_a_hundred_clients_watch_other_keys() {
    let mut node = Node::leading();
    for number in 0..100 {
        let (client, mut keys) = (ClientId(100 + number), BytesMut::new());
        KeyRange::prefix(format!("other-{number}/").as_bytes()).encode(&mut keys);
        let body = RequestBody::Watch { from: None, keys: keys.freeze() };
        let request = Request { id: 1, timeout_ms: 0, body };
        node.driver.handle(node.now, DriverInput::ClientConnected(client));
        node.driver.handle(node.now, DriverInput::Request { client, request });
    }
    let [driver, _] = node.allocations_per_put(32);
    println!("{driver:.2} of the driver");
    assert!(driver <= 0.5, "{driver}");
}

#[test]
fn a_put_costs_few_allocations_once_a_node_has_warmed_up() {
    for (depth, most) in [(1, [2.1, 0.01]), (32, [0.1, 0.01])] {
        let found = Node::leading().allocations_per_put(depth);
        println!("depth {depth}: {:.2} of the driver, {:.2} of the log thread", found[0], found[1]);
        assert!(found[0] <= most[0] && found[1] <= most[1], "depth {depth}: {found:?} of {most:?}");
    }
}
