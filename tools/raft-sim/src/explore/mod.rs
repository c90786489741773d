//! Explores every state that a small cluster of consensus cores can reach.
//!
//! The nodes are those of the [scripts](crate::script): the core itself, on a disk and a network
//! that are plain data. Instead of drawing what happens next, the explorer tries everything that
//! can happen, and visits each state once. So what it doesn't find within a [`Scope`] isn't there.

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

/// How long to explore.
pub struct ExploreOptions<'a> {
    /// The most states to visit.
    pub max_states: usize,
    /// Called once for each million visited states.
    pub on_progress: &'a dyn Fn(&ExploreReport),
}

/// What was explored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ExploreReport {
    /// How many states of the cluster were reached.
    pub states: usize,
    /// How many of them were visited, so that everything was tried that can happen there.
    pub visited: usize,
    /// How many steps between them were taken.
    pub steps: u64,
    /// How many states single nodes had.
    pub node_states: usize,
    /// How often the core ran.
    pub core_runs: usize,
}

impl ExploreReport {
    /// Whether all reachable states were visited.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.visited == self.states
    }
}

/// A check that has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Counterexample {
    /// What is wrong.
    pub message: String,
    /// The shortest way there, as a script for `tests/data/scripts`. After a rollback it has only comments.
    pub script: String,
}

/// Explores a scope. Stops at the first finding.
///
/// # Panics
///
/// If the scope has a [problem](Scope::validation_error).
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

/// Runs a script and returns it with the output of its commands. The error says which command can't
/// be carried out.
pub fn run_script(text: &str) -> Result<String, String> {
    panics::catch_panic(|| script::run(text))
}
