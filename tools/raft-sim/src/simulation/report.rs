//! The result of a world.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// A check that has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// When it failed, in simulated time.
    pub at: Duration,
    /// What is wrong.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {:.6} s: {}", self.at.as_secs_f64(), self.text)
    }
}

/// The result of a world.
#[derive(Clone, Debug)]
pub struct RunReport {
    /// The seed of the world.
    pub seed: u64,
    /// A hash of everything that happened. Equal runs have equal hashes.
    pub hash: u64,
    /// The check that failed, if one did.
    pub violation: Option<Violation>,
    /// The checks of the history that were given up, one in each line.
    pub undecided_checks: Vec<String>,
    /// How many network pieces, disk operations and timers the world had.
    pub steps: u64,
    /// How much simulated time has passed.
    pub simulated_time: Duration,
    /// How many entries were committed.
    pub commits: u64,
    /// How many calls of clients were answered.
    pub response_count: u64,
    /// How often each marker was reached.
    pub markers: BTreeMap<&'static str, u64>,
    /// What happened, one event in each line, if it was recorded.
    pub timeline: Vec<String>,
}
