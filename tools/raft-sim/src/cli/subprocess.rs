//! Runs one simulation in a subprocess, since a simulation may abort its process or never finish.

use std::io;
use std::time::Duration;

use raft_sim::simulation::ScenarioOverrides;

use super::pool::{PoolConfig, WorkerPool};

/// A simulation that takes longer than this is considered hung.
const SIMULATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The violation that a simulation found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SeedFailure {
    pub(super) message: String,
    /// The simulated time of the violation, if the simulation was able to report it.
    pub(super) failed_at: Option<Duration>,
}

/// Simulates a seed, and returns its failure, if any.
pub(super) fn run_in_subprocess(
    seed: u64,
    overrides: &ScenarioOverrides,
) -> io::Result<Option<SeedFailure>> {
    let (seeds, overrides) = (seed..=seed, overrides.clone());
    let mut pool = WorkerPool::start(PoolConfig {
        seeds,
        worker_count: 1,
        overrides,
        seed_timeout: SIMULATION_TIMEOUT,
        detach_workers: false,
    })?;
    loop {
        if let Some((_, report)) = pool.poll_report()? {
            return Ok(report
                .violation
                .map(|message| SeedFailure { message, failed_at: report.found_at }));
        }
    }
}

impl SeedFailure {
    /// Returns the first words of the message that don't depend on the particular run. Failures
    /// with equal signatures are treated as the same bug.
    pub(super) fn signature(&self) -> Vec<&str> {
        let message =
            match self.message.strip_prefix("at ").and_then(|message| message.split_once(": ")) {
                Some((_, message)) => message,
                None => &self.message,
            };
        let words = message.split(' ').map(|word| word.trim_matches([':', ',', ';', '.']));
        let is_word = |word: &&str| {
            !word.is_empty() && word.chars().all(|letter| letter.is_ascii_lowercase())
        };
        words.filter(is_word).take(SIGNATURE_WORD_COUNT).collect()
    }
}

/// The number of words in a failure's signature.
const SIGNATURE_WORD_COUNT: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    fn signature(message: &str) -> Vec<String> {
        let failure = SeedFailure { message: message.to_owned(), failed_at: None };
        failure.signature().into_iter().map(str::to_owned).collect()
    }

    #[test]
    fn signature_ignores_time_node_and_key() {
        let first = "at 3.200000 s: node 2: the log has another entry at 17";
        let second = "at 0.100000 s: node 1: the log has another entry at 5";
        assert_eq!(signature(first), signature(second));
        assert_ne!(
            signature(first),
            signature("at 3.200000 s: liveness: no node leads 5s after all")
        );
        let key_messages =
            ["at 1.0 s: real time, key \"k1\": no order", "real time, key \"k2\": no order"];
        assert_eq!(signature(key_messages[0]), signature(key_messages[1]));
    }
}
