//! The validated parameters of a benchmark, and the generator of its keys and values.

use std::time::Duration;

use raft_ctl_args::{BenchArgs, Workload};
use raft_ctl_core::error::CliError;
use raft_state::kv::{MAX_COMMAND_BYTES, MAX_KEY_BYTES, SESSION_WINDOW};
use raft_wire::Consistency;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

use super::timeline::LatencyKind;
use super::values::{MIN_TAGGED_BYTES, ValueGenerator, ValueTag};

/// The prefix of all keys.
pub(super) const KEY_PREFIX: &[u8] = b"bench:";

const DEFAULT_KEY_COUNT: u64 = 100_000;
const DEFAULT_CLIENT_COUNT: u16 = 64;
const DEFAULT_DEPTH: u16 = 32;

/// The defaults are lower if they would exceed these sizes.
const DEFAULT_DATA_BYTES: u64 = 32 << 20;
const DEFAULT_BYTES_IN_FLIGHT: u64 = 8 << 20;

/// A prime far larger than any key count. Multiplying by it scatters the hot keys across the key
/// space.
const SCATTER_PRIME: u64 = (1 << 61) - 1;

/// The maximum key count for `--check`, which needs 16 bytes per key and thread.
const MAX_CHECKED_KEYS: u64 = 100_000_000;

/// An upper bound of what a transaction adds to each key and value.
const STEP_OVERHEAD_BYTES: usize = 128;

/// The time limit of a run that ends after a number of requests.
const MAX_RUN_DURATION: Duration = Duration::from_secs(7 * 24 * 3600);

/// The parameters of one benchmark run.
#[derive(Clone, Debug)]
pub(super) struct BenchPlan {
    pub(super) workload: Workload,
    pub(super) client_count: u16,
    pub(super) pipeline_depth: u16,
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    pub(super) key_count: u64,
    /// The exponent of the Zipf distribution of keys. `None` for a uniform distribution.
    pub(super) zipf: Option<f64>,
    /// Whether keys are used in order instead of at random.
    pub(super) is_sequential: bool,
    /// Whether the run only writes the keys for a later run.
    pub(super) is_preload: bool,
    pub(super) keys_per_request: u32,
    pub(super) watcher_count: u16,
    /// Whether each connection writes in a session.
    pub(super) uses_sessions: bool,
    /// The number of requests after which the run ends.
    pub(super) request_count: Option<u64>,
    pub(super) duration: Duration,
    pub(super) warm_up: Duration,
    /// The requests per second of an open loop, which sends on a fixed schedule. `None` for a
    /// closed loop, which sends a request whenever another one completes.
    pub(super) rate: Option<f64>,
    /// Whether several rates up to that one are tried.
    pub(super) is_search: bool,
    pub(super) read_ratio: f64,
    pub(super) thread_count: u16,
    /// Whether everything is read back at the end.
    pub(super) verifies_writes: bool,
    pub(super) consistency: Consistency,
    /// The timeout of requests and of new connections.
    pub(super) timeout: Duration,
}

impl BenchPlan {
    /// One plan for each combination of `--clients` and `--rate`, so at least one.
    pub(super) fn for_each_run(
        args: &BenchArgs,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<Vec<BenchPlan>, CliError> {
        let rates = match &args.rate {
            Some(list) => list.0.iter().copied().map(Some).collect(),
            None => vec![None],
        };
        let default_clients = [requests_in_flight(args, 1, DEFAULT_CLIENT_COUNT)];
        let client_counts =
            if args.clients.is_empty() { &default_clients } else { &args.clients[..] };
        let runs =
            client_counts.iter().flat_map(|clients| rates.iter().map(|rate| (*clients, *rate)));
        let has_one_result = args.max_p99.is_some() || args.histogram.is_some() || args.per_second;
        if has_one_result && runs.clone().count() > 1 {
            let message =
                "--max-p99, --histogram and --per-second need one --rate and one --clients";
            return Err(CliError::usage(message));
        }
        runs.map(|run| BenchPlan::new(args, run, consistency, timeout)).collect()
    }

    fn new(
        args: &BenchArgs,
        (client_count, rate): (u16, Option<f64>),
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<BenchPlan, CliError> {
        let key_count = args.keys.unwrap_or_else(|| default_key_count(args));
        check_sizes(args, key_count)?;
        let read_ratio = match args.operation {
            Workload::Put | Workload::Txn | Workload::Watch | Workload::Clean => 0.0,
            Workload::Get | Workload::Scan => 1.0,
            Workload::Mixed => args.read_ratio,
        };
        let duration = match args.requests {
            Some(_) => MAX_RUN_DURATION,
            None => args.seconds,
        };
        // All runs have the same depth.
        let most_clients = args.clients.iter().copied().fold(client_count, u16::max);
        let default_depth = requests_in_flight(args, most_clients, DEFAULT_DEPTH);
        let plan = BenchPlan {
            workload: args.operation,
            client_count,
            pipeline_depth: args.depth.unwrap_or(default_depth),
            key_bytes: args.key_size,
            value_bytes: args.value_size,
            key_count,
            zipf: args.zipf,
            is_sequential: args.sequential,
            is_preload: false,
            keys_per_request: keys_per_request(args).min(key_count) as u32,
            watcher_count: if args.operation == Workload::Watch { args.watchers } else { 0 },
            uses_sessions: args.session,
            request_count: args.requests,
            duration,
            warm_up: args.warm_up,
            rate,
            is_search: args.max_p99.is_some(),
            read_ratio,
            thread_count: args.threads.min(client_count),
            verifies_writes: args.check,
            consistency,
            timeout,
        };
        plan.check_workload()?;
        Ok(plan)
    }

    fn check_workload(&self) -> Result<(), CliError> {
        if self.uses_sessions && !self.has_writes() {
            return Err(CliError::usage(
                "--session applies to writes, but this workload only reads",
            ));
        }
        if self.uses_sessions && u64::from(self.pipeline_depth) > SESSION_WINDOW {
            let message = format!("with --session, --depth may be at most {SESSION_WINDOW}");
            return Err(CliError::usage(message));
        }
        if self.watcher_count > 0 && self.value_bytes < MIN_TAGGED_BYTES {
            let message = format!("watch needs a --value-size of at least {MIN_TAGGED_BYTES}");
            return Err(CliError::usage(message).hint("each value carries the time of its put"));
        }
        // A transaction contains each key twice: in a condition and in a put.
        let max_keys =
            MAX_COMMAND_BYTES / (2 * self.key_bytes + self.value_bytes + STEP_OVERHEAD_BYTES);
        if self.workload == Workload::Txn && self.keys_per_request as usize > max_keys {
            let message = format!("with these sizes, --txn-keys may be at most {max_keys}");
            return Err(CliError::usage(message));
        }
        Ok(())
    }

    /// The plan for writing every key once before the keys are read.
    pub(super) fn preload_plan(&self) -> BenchPlan {
        BenchPlan {
            workload: Workload::Put,
            read_ratio: 0.0,
            rate: None,
            is_sequential: true,
            is_preload: true,
            keys_per_request: 1,
            uses_sessions: false,
            request_count: Some(self.key_count),
            duration: MAX_RUN_DURATION,
            warm_up: Duration::ZERO,
            ..self.clone()
        }
    }

    /// Whether the keys are written before the measurement.
    pub(super) fn needs_preload(&self) -> bool {
        matches!(self.workload, Workload::Get | Workload::Mixed | Workload::Scan)
    }

    /// An upper bound of how many keys the run writes.
    pub(super) fn max_put_count(&self) -> u64 {
        if self.needs_preload() || self.is_search {
            return u64::MAX;
        }
        let seconds = (self.warm_up + self.duration).as_secs_f64();
        let by_rate = self.rate.map_or(u64::MAX, |rate| (rate * seconds).ceil() as u64);
        let by_count = self.request_count.filter(|_| self.warm_up.is_zero()).unwrap_or(u64::MAX);
        by_rate.min(by_count).saturating_mul(self.keys_per_request.into())
    }

    pub(super) fn max_in_flight(&self) -> u64 {
        u64::from(self.client_count) * u64::from(self.pipeline_depth)
    }

    pub(super) fn has_writes(&self) -> bool {
        self.read_ratio < 1.0
    }

    /// The kinds of latency that make up the main result.
    pub(super) fn latency_kinds(&self) -> &'static [LatencyKind] {
        if self.watcher_count > 0 {
            &[LatencyKind::WatchEvent]
        } else {
            &[LatencyKind::Read, LatencyKind::Write]
        }
    }

    pub(super) fn routing(&self) -> RoutingPolicy {
        match self.consistency {
            Consistency::Stale if !self.has_writes() => RoutingPolicy::RoundRobin,
            Consistency::Linearizable if !self.has_writes() => RoutingPolicy::LeaderIfListed,
            _ => RoutingPolicy::Leader,
        }
    }

    /// The time between two requests of an open loop.
    pub(super) fn request_interval(&self) -> Duration {
        self.rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(1.0 / rate))
    }

    /// Returns the keys of the write whose first key is `first`. They are far apart, since adjacent
    /// keys would be cheaper for the store.
    pub(super) fn written_keys(&self, first: u64) -> impl Iterator<Item = u64> + use<> {
        let key_count = u128::from(self.key_count);
        let keys_per_request = u128::from(self.keys_per_request);
        (0..keys_per_request).map(move |step| {
            ((u128::from(first) + key_count / keys_per_request * step) % key_count) as u64
        })
    }
}

/// The number of decimal digits in the highest key number.
fn key_digits(key_count: u64) -> usize {
    (key_count - 1).to_string().len()
}

fn keys_per_request(args: &BenchArgs) -> u64 {
    match args.operation {
        Workload::Txn => args.txn_keys.into(),
        Workload::Scan => args.scan_keys.into(),
        _ => 1,
    }
}

fn record_bytes(args: &BenchArgs) -> u64 {
    (args.key_size.saturating_add(args.value_size) as u64).max(1)
}

/// How many requests each of `client_count` clients keeps in flight by default, up to `max`.
fn requests_in_flight(args: &BenchArgs, client_count: u16, max: u16) -> u16 {
    let count = DEFAULT_BYTES_IN_FLIGHT / record_bytes(args) / keys_per_request(args);
    (count / u64::from(client_count)).clamp(1, max.into()) as u16
}

/// Without `--keys`, a fixed number of sequential writes gets one key per put.
fn default_key_count(args: &BenchArgs) -> u64 {
    match (args.requests.filter(|_| args.sequential), args.operation) {
        (Some(requests), Workload::Put | Workload::Watch) => requests,
        (Some(requests), Workload::Txn) => requests.saturating_mul(args.txn_keys.into()),
        _ => (DEFAULT_DATA_BYTES / record_bytes(args))
            .clamp(keys_per_request(args), DEFAULT_KEY_COUNT),
    }
}

fn check_sizes(args: &BenchArgs, key_count: u64) -> Result<(), CliError> {
    let min_key_size = KEY_PREFIX.len() + key_digits(key_count);
    if args.key_size < min_key_size {
        let message = format!("--key-size {} is too small", args.key_size);
        return Err(CliError::usage(message)
            .hint(format!("{key_count} keys need at least {min_key_size} bytes each")));
    }
    let max_key_size = MAX_KEY_BYTES as usize;
    if args.key_size > max_key_size {
        return Err(CliError::usage(format!("--key-size may be at most {max_key_size}")));
    }
    if args.value_size == 0 {
        return Err(CliError::usage("--value-size must be at least 1")
            .hint("the benchmark recognizes its keys by their values"));
    }
    if args.value_size > MAX_COMMAND_BYTES / 2 {
        let max_value_size = MAX_COMMAND_BYTES / 2;
        return Err(CliError::usage(format!("--value-size may be at most {max_value_size}")));
    }
    if args.check && key_count > MAX_CHECKED_KEYS {
        return Err(CliError::usage(format!("--check supports at most {MAX_CHECKED_KEYS} keys")));
    }
    Ok(())
}

/// Selects the nodes that receive the load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RoutingPolicy {
    Leader,
    /// The leader if it is one of the endpoints, otherwise all of them.
    LeaderIfListed,
    /// All endpoints.
    RoundRobin,
}

/// Generates keys, values and random choices. It is deterministic for a given seed.
pub(super) struct DataGenerator {
    rng: SmallRng,
    key_count: u64,
    zipf: Option<Zipf<f64>>,
    key: Vec<u8>,
    /// The offset in `key` at which the zero padding ends and the key number starts.
    number_offset: usize,
    values: ValueGenerator,
}

impl DataGenerator {
    pub(super) fn new(plan: &BenchPlan, seed: u64) -> DataGenerator {
        let mut key = vec![b'0'; plan.key_bytes];
        key[..KEY_PREFIX.len()].copy_from_slice(KEY_PREFIX);
        let zipf = plan.zipf.map(|exponent| {
            Zipf::new(plan.key_count as f64, exponent)
                .expect("the key count is positive and the exponent is not negative")
        });
        let number_offset = plan.key_bytes - key_digits(plan.key_count);
        DataGenerator {
            rng: SmallRng::seed_from_u64(seed),
            key_count: plan.key_count,
            zipf,
            key,
            number_offset,
            values: ValueGenerator::new(plan.value_bytes),
        }
    }

    /// Draws a key number from the configured distribution.
    pub(super) fn random_key(&mut self) -> u64 {
        let Some(zipf) = &self.zipf else { return self.rng.random_range(0..self.key_count) };
        let rank = zipf.sample(&mut self.rng) as u64;
        (u128::from(rank) * u128::from(SCATTER_PRIME) % u128::from(self.key_count)) as u64
    }

    /// Returns `true` with the given probability.
    pub(super) fn random_bool(&mut self, probability: f64) -> bool {
        probability > 0.0 && self.rng.random_bool(probability)
    }

    /// Generates the tag of a new value.
    pub(super) fn random_tag(&mut self) -> ValueTag {
        ValueTag(self.rng.random())
    }

    /// Returns the key with the given number.
    pub(super) fn key(&mut self, number: u64) -> &[u8] {
        let mut rest = number;
        for digit in self.key[self.number_offset..].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        &self.key
    }

    /// Returns the key with the given number and the value with the given tag.
    pub(super) fn key_value(&mut self, number: u64, tag: ValueTag) -> (&[u8], &[u8]) {
        self.key(number);
        (&self.key, self.values.value(tag))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: BenchArgs,
    }

    pub(crate) fn parse_plan(arguments: &str) -> Result<BenchPlan, CliError> {
        let arguments = std::iter::once("bench").chain(arguments.split_whitespace());
        let args = TestCli::try_parse_from(arguments).unwrap().args;
        Ok(BenchPlan::for_each_run(&args, Consistency::Linearizable, Duration::from_secs(5))?
            .remove(0))
    }

    #[test]
    fn keys_and_values_have_requested_sizes() {
        let plan = parse_plan("put --key-size 20 --value-size 17 --keys 1000").unwrap();
        let mut generator = DataGenerator::new(&plan, 7);
        let (key, value) = generator.key_value(42, ValueTag(0x0403_0201));
        assert_eq!((key, value.len()), (&b"bench:00000000000042"[..], 17));
        assert_eq!(value[..3], [1, 2, 3]);
    }

    #[test]
    fn defaults_shrink_for_large_requests() {
        for (arguments, expected) in [
            ("put", (64, 32, 100_000)),
            ("get --value-size 4KiB", (64, 31, 8160)),
            ("put --value-size 1MiB", (7, 1, 31)),
            ("put --value-size 1MiB --clients 2", (2, 3, 31)),
            ("put --value-size 1MiB --clients 90 --depth 5 --keys 70", (90, 5, 70)),
            ("scan --value-size 1MiB", (1, 1, 100)),
        ] {
            let plan = parse_plan(arguments).unwrap();
            assert_eq!((plan.client_count, plan.pipeline_depth, plan.key_count), expected);
        }
    }

    /// How often each key is drawn, the most frequent first.
    fn key_frequencies(arguments: &str) -> Vec<u64> {
        let mut generator = DataGenerator::new(&parse_plan(arguments).unwrap(), 7);
        let mut counts = vec![0; 1000];
        for _ in 0..100_000 {
            counts[generator.random_key() as usize] += 1;
        }
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts
    }

    #[test]
    fn zipf_draws_first_key_twice_as_often_as_second() {
        let uniform = key_frequencies("put --keys 1000");
        assert!(uniform[0] < 200 && uniform[999] > 30, "{uniform:?}");
        let skewed = key_frequencies("put --keys 1000 --zipf 1");
        assert!((11_000..16_000).contains(&skewed[0]), "{skewed:?}");
        assert!((5_500..8_000).contains(&skewed[1]), "{skewed:?}");
        assert!(skewed[999] > 0, "every key is drawn: {skewed:?}");
    }

    #[test]
    fn values_do_not_depend_on_seed() {
        let plan = parse_plan("put --value-size 100").unwrap();
        let value = |seed| DataGenerator::new(&plan, seed).key_value(1, ValueTag(5)).1.to_vec();
        assert_eq!(value(1), value(2));
    }

    #[test]
    fn reads_match_requested_ratio() {
        let plan = parse_plan("mixed --read-ratio 0.25").unwrap();
        let mut generator = DataGenerator::new(&plan, 7);
        let read_count = (0..10_000).filter(|_| generator.random_bool(plan.read_ratio)).count();
        assert!((2300..2700).contains(&read_count), "{read_count}");
        assert!(generator.random_bool(1.0) && !generator.random_bool(0.0));
    }

    #[test]
    fn key_size_is_validated() {
        assert!(parse_plan("put --key-size 8 --keys 1000").is_err());
        assert!(parse_plan("put --key-size 9 --keys 1000").is_ok());
        assert!(parse_plan("put --key-size 5000").is_err());
    }

    #[test]
    fn only_read_workloads_can_bypass_leader() {
        assert_eq!(parse_plan("get").unwrap().routing(), RoutingPolicy::LeaderIfListed);
        let mut stale = parse_plan("get").unwrap();
        stale.consistency = Consistency::Stale;
        assert_eq!(stale.routing(), RoutingPolicy::RoundRobin);
        stale.read_ratio = 0.5;
        assert_eq!(stale.routing(), RoutingPolicy::Leader);
    }

    #[test]
    fn invalid_workloads_are_rejected() {
        for (arguments, reason) in [
            ("scan --session", "only reads"),
            ("put --session --depth 1025", "at most 1024"),
            ("watch --value-size 15", "at least 16"),
            ("put --clients 1,2 --max-p99 1s", "one --clients"),
            ("txn --txn-keys 8 --value-size 1MiB", "at most 7"),
        ] {
            assert!(parse_plan(arguments).unwrap_err().message().ends_with(reason), "{arguments}");
        }
    }

    #[test]
    fn transaction_keys_are_distinct() {
        let keys = |arguments| parse_plan(arguments).unwrap().written_keys(1).collect::<Vec<_>>();
        assert_eq!(keys("txn --keys 10 --txn-keys 3"), [1, 4, 7]);
        assert_eq!(keys("txn --keys 2 --txn-keys 3"), [1, 0]);
    }
}
