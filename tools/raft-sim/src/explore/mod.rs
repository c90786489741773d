//! A model checker that explores every state that a small cluster of consensus cores can reach.
//!
//! The nodes are the same as in [scripts](crate::script): the real core, with a disk and a network
//! that are plain data. Instead of choosing the next event at random, the model checker tries every
//! possible event, and visits each state once. So the search is exhaustive within a [`Scope`],
//! which defines the initial cluster and limits the number of events.

mod event;
mod fingerprint;
mod local_states;
mod named_scopes;
mod node_states;
mod packed_log;
pub(crate) mod panics;
mod rollback;
mod safety;
mod scope;
mod search;
mod trace;

pub use self::named_scopes::{NamedScope, predefined_scopes};
pub use self::scope::Scope;
use crate::script;

/// The state limit and the progress callback of an exploration.
pub struct ExploreOptions<'a> {
    /// The maximum number of states to visit.
    pub max_states: usize,
    /// Called once per million visited states.
    pub on_progress: &'a dyn Fn(&ExploreReport),
}

/// The statistics of an exploration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ExploreReport {
    /// The number of cluster states that were reached.
    pub reached_states: usize,
    /// The number of reached states in which every possible event was tried.
    pub visited_states: usize,
    /// The number of transitions taken between cluster states.
    pub transition_count: u64,
    /// The number of distinct states of individual nodes.
    pub node_state_count: usize,
    /// The number of times that the core was run.
    pub core_runs: usize,
}

impl ExploreReport {
    /// Whether all reachable states were visited.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.visited_states == self.reached_states
    }
}

/// A violation, and the trace that leads to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Counterexample {
    /// A description of the violation.
    pub message: String,
    /// The shortest trace, as a script for `tests/data/scripts`. For a rollback scope, the script
    /// contains only comments.
    pub script: String,
}

/// Explores a scope, and stops at the first violation.
///
/// # Panics
///
/// If the scope is [invalid](Scope::validation_error).
pub fn explore(
    scope: &Scope,
    options: &ExploreOptions<'_>,
) -> Result<ExploreReport, Counterexample> {
    if let Some(lost_terms) = scope.rollback_terms {
        return rollback::search(scope, lost_terms, options);
    }
    let runner = scope.run_setup().unwrap_or_else(|error| panic!("{error}"));
    match runner.hosts.len() {
        1 => search::search::<1>(scope, runner, options),
        2 => search::search::<2>(scope, runner, options),
        3 => search::search::<3>(scope, runner, options),
        4 => search::search::<4>(scope, runner, options),
        _ => search::search::<5>(scope, runner, options),
    }
}

/// Runs a script and returns it together with the output of its commands. The error identifies the
/// command that failed.
pub fn run_script(text: &str) -> Result<String, String> {
    panics::catch_panic(|| script::run(text))
}
