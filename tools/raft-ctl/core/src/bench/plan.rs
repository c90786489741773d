//! The plan of a benchmark, with the keys and values that it uses.

use std::time::Duration;

use raft_ctl_args::{BenchArgs, Operation};
use raft_state::kv::{MAX_COMMAND_BYTES, MAX_KEY_BYTES, SESSION_WINDOW};
use raft_wire::Consistency;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

use super::timeline::Kind;
use crate::error::CliError;

/// The prefix of all keys.
pub(super) const PREFIX: &[u8] = b"bench:";

/// A prime far above any number of keys. Multiplying by it scatters the keys that are chosen often.
const SCATTERING: u64 = (1 << 61) - 1;

/// The most keys whose values `--check` can remember: 16 bytes for each, in each thread.
const MAX_CHECKED_KEYS: u64 = 100_000_000;

/// An upper bound of what a transaction adds to each key and value.
const STEP_OVERHEAD_BYTES: usize = 128;

/// The time limit of a run that ends after a number of requests.
const MAX_COUNTED_TIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// The plan of a benchmark.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) operation: Operation,
    pub(super) clients: u16,
    pub(super) depth: u16,
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    pub(super) keys: u64,
    /// The exponent of Zipf's law for the choice of keys. Without it, all are equally likely.
    pub(super) zipf: Option<f64>,
    /// Whether the keys are used in order instead.
    pub(super) is_sequential: bool,
    pub(super) keys_per_request: u32,
    pub(super) watchers: u16,
    /// Whether each connection writes in a session.
    pub(super) session: bool,
    /// The number of requests after which the run ends.
    pub(super) requests: Option<u64>,
    pub(super) measured: Duration,
    pub(super) warm_up: Duration,
    /// The requests per second of an open loop.
    pub(super) rate: Option<f64>,
    pub(super) read_ratio: f64,
    pub(super) threads: u16,
    /// Whether everything is read back at the end.
    pub(super) check: bool,
    pub(super) consistency: Consistency,
    /// The timeout of requests and of new connections.
    pub(super) timeout: Duration,
}

impl Plan {
    pub(super) fn new(
        args: &BenchArgs,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<Plan, CliError> {
        check_sizes(args)?;
        let read_ratio = match args.operation {
            Operation::Put | Operation::Txn | Operation::Watch | Operation::Clean => 0.0,
            Operation::Get | Operation::Scan => 1.0,
            Operation::Mixed => args.read_ratio,
        };
        let keys_per_request = match args.operation {
            Operation::Txn => args.txn_keys,
            Operation::Scan => args.scan_keys,
            _ => 1,
        };
        let measured = match args.requests {
            Some(_) => MAX_COUNTED_TIME,
            None => Duration::from_secs(u64::from(args.seconds)),
        };
        let plan = Plan {
            operation: args.operation,
            clients: args.clients,
            depth: args.depth,
            key_bytes: args.key_size,
            value_bytes: args.value_size,
            keys: args.keys,
            zipf: args.zipf,
            is_sequential: false,
            keys_per_request: u64::from(keys_per_request).min(args.keys) as u32,
            watchers: if args.operation == Operation::Watch { args.watchers } else { 0 },
            session: args.session,
            requests: args.requests,
            measured,
            warm_up: Duration::from_secs(u64::from(args.warm_up)),
            rate: args.rate,
            read_ratio,
            threads: args.threads.min(args.clients),
            check: args.check,
            consistency,
            timeout,
        };
        plan.check_workload()?;
        Ok(plan)
    }

    fn check_workload(&self) -> Result<(), CliError> {
        if self.session && !self.writes() {
            return Err(CliError::usage("--session numbers writes, but this load only reads"));
        }
        if self.session && u64::from(self.depth) > SESSION_WINDOW {
            let message = format!("with --session, --depth may be at most {SESSION_WINDOW}");
            return Err(CliError::usage(message));
        }
        if self.watchers > 0 && self.value_bytes < Mark::BYTES {
            let message = format!("watch needs a --value-size of at least {}", Mark::BYTES);
            return Err(CliError::usage(message).hint("each value carries the time of its put"));
        }
        let most =
            MAX_COMMAND_BYTES / (2 * self.key_bytes + self.value_bytes + STEP_OVERHEAD_BYTES);
        if self.operation == Operation::Txn && self.keys_per_request as usize > most {
            let message = format!("with these sizes, --txn-keys may be at most {most}");
            return Err(CliError::usage(message));
        }
        Ok(())
    }

    /// The plan for writing every key once before the keys are read.
    pub(super) fn filling(&self) -> Plan {
        Plan {
            operation: Operation::Put,
            read_ratio: 0.0,
            rate: None,
            is_sequential: true,
            keys_per_request: 1,
            session: false,
            requests: Some(self.keys),
            measured: MAX_COUNTED_TIME,
            warm_up: Duration::ZERO,
            ..self.clone()
        }
    }

    /// Whether the keys are written before the measurement.
    pub(super) fn needs_keys(&self) -> bool {
        matches!(self.operation, Operation::Get | Operation::Mixed | Operation::Scan)
    }

    pub(super) fn writes(&self) -> bool {
        self.read_ratio < 1.0
    }

    /// The latencies that are the result.
    pub(super) fn kinds(&self) -> &'static [Kind] {
        if self.watchers > 0 { &[Kind::Event] } else { &[Kind::Read, Kind::Write] }
    }

    pub(super) fn route(&self) -> Route {
        match self.consistency {
            Consistency::Stale if !self.writes() => Route::Spread,
            Consistency::Linearizable if !self.writes() => Route::LeaderIfGiven,
            _ => Route::Leader,
        }
    }

    /// The time between two requests of an open loop.
    pub(super) fn request_interval(&self) -> Duration {
        self.rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(1.0 / rate))
    }

    /// The keys of the write that begins with this one. They lie far apart, since neighbours would be
    /// cheaper for the store.
    pub(super) fn written_keys(&self, first: u64) -> impl Iterator<Item = u64> + use<> {
        let keys = u128::from(self.keys);
        let count = u128::from(self.keys_per_request);
        (0..count).map(move |step| ((u128::from(first) + keys / count * step) % keys) as u64)
    }
}

/// How many digits tell this many keys apart.
fn digits(keys: u64) -> usize {
    (keys - 1).to_string().len()
}

fn check_sizes(args: &BenchArgs) -> Result<(), CliError> {
    let least = PREFIX.len() + digits(args.keys);
    if args.key_size < least {
        let message = format!("--key-size {} is too small", args.key_size);
        return Err(CliError::usage(message)
            .hint(format!("{} keys need at least {least} bytes each", args.keys)));
    }
    let longest = MAX_KEY_BYTES as usize;
    if args.key_size > longest {
        return Err(CliError::usage(format!("--key-size may be at most {longest}")));
    }
    if args.value_size > MAX_COMMAND_BYTES / 2 {
        let most = MAX_COMMAND_BYTES / 2;
        return Err(CliError::usage(format!("--value-size may be at most {most}")));
    }
    if args.check && args.keys > MAX_CHECKED_KEYS {
        return Err(CliError::usage(format!(
            "--check remembers what each key holds, of at most {MAX_CHECKED_KEYS} keys"
        )));
    }
    Ok(())
}

/// Which nodes get the load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Leader,
    /// The leader if it is one of the endpoints, otherwise all of them.
    LeaderIfGiven,
    /// All endpoints.
    Spread,
}

/// The first bytes of a value, which are different in each. All other bytes are the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Mark(pub(super) u64);

impl Mark {
    const BYTES: usize = size_of::<u64>();

    pub(super) fn of(value: &[u8]) -> Option<Mark> {
        value.first_chunk().map(|bytes| Mark(u64::from_le_bytes(*bytes)))
    }
}

/// Makes keys, values and random choices. The same seed gives the same results.
pub(super) struct Maker {
    random: SmallRng,
    keys: u64,
    zipf: Option<Zipf<f64>>,
    key: Vec<u8>,
    /// Where the digits begin that aren't always zero.
    number_offset: usize,
    value: Vec<u8>,
}

impl Maker {
    pub(super) fn new(plan: &Plan, seed: u64) -> Maker {
        let mut key = vec![b'0'; plan.key_bytes];
        key[..PREFIX.len()].copy_from_slice(PREFIX);
        // This doesn't depend on the seed: all threads make the same values.
        let mut value = vec![0; plan.value_bytes];
        SmallRng::seed_from_u64(0).fill(&mut value[..]);
        let zipf = plan.zipf.map(|exponent| {
            Zipf::new(plan.keys as f64, exponent)
                .expect("there are keys, the exponent is no less than 0")
        });
        let number_offset = plan.key_bytes - digits(plan.keys);
        Maker {
            random: SmallRng::seed_from_u64(seed),
            keys: plan.keys,
            zipf,
            key,
            number_offset,
            value,
        }
    }

    /// Chooses the next key.
    pub(super) fn choose(&mut self) -> u64 {
        let Some(zipf) = &self.zipf else { return self.random.random_range(0..self.keys) };
        let rank = zipf.sample(&mut self.random) as u64;
        (u128::from(rank) * u128::from(SCATTERING) % u128::from(self.keys)) as u64
    }

    /// Returns true with this probability.
    pub(super) fn chance(&mut self, share: f64) -> bool {
        share > 0.0 && self.random.random_bool(share)
    }

    /// The first bytes of a new value.
    pub(super) fn mark(&mut self) -> Mark {
        Mark(self.random.random())
    }

    /// The key of this number, and the value with this mark.
    pub(super) fn record(&mut self, number: u64, mark: Mark) -> (&[u8], &[u8]) {
        let mut rest = number;
        for digit in self.key[self.number_offset..].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        let mark = mark.0.to_le_bytes();
        let room = self.value.len().min(mark.len());
        self.value[..room].copy_from_slice(&mark[..room]);
        (&self.key, &self.value)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Only {
        #[command(flatten)]
        args: BenchArgs,
    }

    pub(in crate::bench) fn plan(arguments: &str) -> Result<Plan, CliError> {
        let arguments = std::iter::once("bench").chain(arguments.split_whitespace());
        let args = Only::try_parse_from(arguments).unwrap().args;
        Plan::new(&args, Consistency::Linearizable, Duration::from_secs(5))
    }

    #[test]
    fn keys_and_values_have_the_sizes_asked_for() {
        let plan = plan("put --key-size 20 --value-size 3 --keys 1000").unwrap();
        let mut maker = Maker::new(&plan, 7);
        let (key, value) = maker.record(42, Mark(0x0403_0201));
        assert_eq!((key, value), (&b"bench:00000000000042"[..], &[1, 2, 3][..]));
    }

    /// How often each key is drawn, the most frequent first.
    fn drawn(arguments: &str) -> Vec<u64> {
        let mut maker = Maker::new(&plan(arguments).unwrap(), 7);
        let mut counts = vec![0; 1000];
        for _ in 0..100_000 {
            counts[maker.choose() as usize] += 1;
        }
        counts.sort_unstable_by(|one, other| other.cmp(one));
        counts
    }

    #[test]
    fn by_zipfs_law_the_first_key_comes_twice_as_often_as_the_second() {
        let alike = drawn("put --keys 1000");
        assert!(alike[0] < 200 && alike[999] > 30, "{alike:?}");
        let steep = drawn("put --keys 1000 --zipf 1");
        assert!((11_000..16_000).contains(&steep[0]), "{steep:?}");
        assert!((5_500..8_000).contains(&steep[1]), "{steep:?}");
        assert!(steep[999] > 0, "every key has its turn: {steep:?}");
    }

    #[test]
    fn whoever_makes_a_value_makes_the_same_one() {
        let plan = plan("put --value-size 100").unwrap();
        let value = |seed| Maker::new(&plan, seed).record(1, Mark(5)).1.to_vec();
        assert_eq!(value(1), value(2));
    }

    #[test]
    fn choices_come_in_the_share_asked_for() {
        let plan = plan("mixed --read-ratio 0.25").unwrap();
        let mut maker = Maker::new(&plan, 7);
        let reads = (0..10_000).filter(|_| maker.chance(plan.read_ratio)).count();
        assert!((2300..2700).contains(&reads), "{reads}");
        assert!(maker.chance(1.0) && !maker.chance(0.0));
    }

    #[test]
    fn keys_that_cannot_tell_all_numbers_apart_are_refused() {
        assert!(plan("put --key-size 8 --keys 1000").is_err());
        assert!(plan("put --key-size 9 --keys 1000").is_ok());
        assert!(plan("put --key-size 5000").is_err());
    }

    #[test]
    fn only_reads_do_without_the_leader() {
        assert_eq!(plan("get").unwrap().route(), Route::LeaderIfGiven);
        let mut stale = plan("get").unwrap();
        stale.consistency = Consistency::Stale;
        assert_eq!(stale.route(), Route::Spread);
        stale.read_ratio = 0.5;
        assert_eq!(stale.route(), Route::Leader);
    }

    #[test]
    fn impossible_workloads_are_refused() {
        for (arguments, reason) in [
            ("scan --session", "only reads"),
            ("put --session --depth 1025", "at most 1024"),
            ("watch --value-size 7", "at least 8"),
            ("txn --txn-keys 8 --value-size 1MiB", "at most 7"),
        ] {
            assert!(plan(arguments).unwrap_err().message().ends_with(reason), "{arguments}");
        }
    }

    #[test]
    fn a_transaction_has_different_keys() {
        let keys = |arguments| plan(arguments).unwrap().written_keys(1).collect::<Vec<_>>();
        assert_eq!(keys("txn --keys 10 --txn-keys 3"), [1, 4, 7]);
        assert_eq!(keys("txn --keys 2 --txn-keys 3"), [1, 0]);
    }
}
