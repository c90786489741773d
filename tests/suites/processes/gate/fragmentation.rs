//! Tests that a node can use freed memory for data of any other type and size.

use std::{env, fs};

use raft_ops::proc_memory::parse_proc_size;
use raft_test_cluster::harness::{Cluster, ClusterSpec, number_after};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use redis::{Connection, Pipeline};

use super::{Gate, redis_query};

const MAX_MEMORY_BYTES: u64 = 160 << 20;

/// The size of the process at which docs/guide/reference/limits.md calls the store full.
const MAX_PROCESS_BYTES: u64 = MAX_MEMORY_BYTES + (24 << 20);

/// About how much data one pipeline adds.
const PIPELINE_BYTES: usize = 1 << 20;

/// The commands that add an element to each type, without its key and value. `#` is its number.
const WRITES: [&str; 7] = ["HSET #", "RPUSH", "SADD", "ZADD #", "XADD * f", "SET", "SETEX 3600"];

/// The keys of one round, which all have the same type and size.
#[derive(Debug)]
struct Keys {
    round: u64,
    write: &'static str,
    element_count: usize,
    element_bytes: usize,
}

impl Keys {
    fn random(round: u64, write: &'static str, rng: &mut StdRng) -> Keys {
        let element_count = if write.starts_with("SET") { 1 } else { rng.random_range(1..8) };
        let element_bytes = f64::exp2(rng.random_range(10.0..15.0)) as usize;
        Keys { round, write, element_count, element_bytes }
    }

    fn name(&self, number: usize) -> String {
        format!("round:{}:job:{number}", self.round)
    }

    fn add(&self, pipeline: &mut Pipeline, number: usize) {
        for element in (0..self.element_count).map(|element| element.to_string()) {
            let write = self.write.replace('#', &element);
            let args = Vec::from_iter(write.split(' '));
            let value = element + &"v".repeat(self.element_bytes);
            pipeline.cmd(args[0]).arg(self.name(number)).arg(&args[1..]).arg(value).ignore();
        }
    }
}

/// A node with its gate, and a client that checks the node after each pipeline.
struct Store {
    client: Connection,
    status_path: String,
    _gate: Gate,
    _cluster: Cluster,
}

impl Store {
    fn start() -> Store {
        let mut cluster = Cluster::new(&ClusterSpec::SINGLE_NODE);
        let settings = format!("MinFreeSpace = 0\nMaxMemory = {MAX_MEMORY_BYTES}");
        cluster.replace_in_config("MinFreeSpace = 0", &settings);
        cluster.start_all();
        cluster.wait_for_leader();
        let gate = Gate::start(&cluster);
        let status_path = format!("/proc/{}/status", cluster.node(1).pid());
        Store { client: gate.connect(), status_path, _gate: gate, _cluster: cluster }
    }

    fn estimated_bytes(&mut self) -> u64 {
        let info: String = redis_query(&mut self.client, "INFO memory").expect("INFO should work");
        number_after(&info, "\nused_memory:")
    }

    fn run(&mut self, pipeline: &Pipeline) {
        let result = pipeline.exec(&mut self.client);
        let status = fs::read_to_string(&self.status_path).expect("the node should be running");
        let process_bytes = parse_proc_size(&status, "RssAnon:").expect("Linux reports RssAnon");
        assert!(
            result.is_ok() && process_bytes <= MAX_PROCESS_BYTES,
            "the process takes {} MiB, and the data needs {} MiB: {:.200}",
            process_bytes >> 20,
            self.estimated_bytes() >> 20,
            format!("{result:?}")
        );
    }

    /// Adds keys until the store is nearly full, and returns their number.
    fn fill(&mut self, keys: &Keys) -> usize {
        let keys_per_pipeline = PIPELINE_BYTES / (keys.element_count * keys.element_bytes);
        let mut count = 0;
        while self.estimated_bytes() < MAX_MEMORY_BYTES - 8 * PIPELINE_BYTES as u64 {
            let mut pipeline = redis::pipe();
            (count..count + keys_per_pipeline).for_each(|number| keys.add(&mut pipeline, number));
            self.run(&pipeline);
            count += keys_per_pipeline;
        }
        count
    }

    fn delete(&mut self, names: &[String]) {
        for names in names.chunks(1000) {
            self.run(redis::pipe().del(names));
        }
    }
}

/// `FUZZ_SEED` and `FUZZ_RUNS` choose another history, and its number of rounds.
#[test]
fn node_stays_within_memory_limit_and_accepts_writes_as_types_and_sizes_change() {
    let env_number = |name| env::var(name).ok().map(|number| number.parse::<u64>().unwrap());
    let seed = env_number("FUZZ_SEED").unwrap_or(0);
    let rng = &mut StdRng::seed_from_u64(seed);
    let (mut store, mut names) = (Store::start(), Vec::new());
    for round in 0..env_number("FUZZ_RUNS").unwrap_or(3) {
        let keys = Keys::random(round, WRITES[(seed + round) as usize % WRITES.len()], rng);
        println!("FUZZ_SEED={seed} {keys:?}");
        names.extend((0..store.fill(&keys)).map(|number| keys.name(number)));
        names.shuffle(rng);
        let deleted = names.split_off(names.len() * rng.random_range(5..60) / 100);
        store.delete(&deleted);
    }
    // Otherwise the kernel would refill the freed memory, in a history of ten seconds or more.
    let status = fs::read_to_string(&store.status_path).expect("the node should be running");
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}
