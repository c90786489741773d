//! The result of a simulation run.

pub(super) mod markers;
pub(crate) mod recorder;
mod regression_markers;
pub(super) mod trace;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// A failed check, such as a violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The simulated time at which the check failed.
    pub at: Duration,
    /// A description of the violation.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {:.6} s: {}", self.at.as_secs_f64(), self.text)
    }
}

/// The result of a simulation run.
#[derive(Clone, Debug)]
pub struct RunReport {
    /// The seed of the simulation.
    pub seed: u64,
    /// A hash of everything that happened. Equal runs have equal hashes.
    pub trace_hash: u64,
    /// The check that failed, if one did.
    pub violation: Option<Violation>,
    /// The checks of the clients' history that were abandoned without a verdict, one per element.
    pub undecided_checks: Vec<String>,
    /// The number of network events, disk operations and timers that were processed.
    pub steps: u64,
    /// How much simulated time has passed.
    pub simulated_time: Duration,
    /// How many entries were committed.
    pub commit_count: u64,
    /// How many client calls received a response.
    pub response_count: u64,
    /// How often each coverage marker was reached.
    pub markers: BTreeMap<&'static str, u64>,
    /// One line for each event, if the timeline was recorded.
    pub timeline: Vec<String>,
}
