//! Explores every state that a small cluster of consensus cores can reach.
//!
//! The nodes are those of the [scripts](crate::script): the core itself, on a disk and a network
//! that are plain data. Instead of drawing what happens next, the explorer tries everything that
//! can happen, and visits each state once. So what it doesn't find within a [`Scope`] isn't there.

mod entries;
mod event;
mod fingerprint;
mod history;
mod nodes;
pub(crate) mod panics;
mod places;
mod rollback;
mod scope;
mod scopes;
mod search;
mod trace;

pub use self::scope::Scope;
pub use self::scopes::{Named, named};
use crate::script;

/// How long to explore.
pub struct Limits<'a> {
    /// The most states to visit.
    pub states: usize,
    /// Called once for each million visited states.
    pub progress: &'a dyn Fn(&Report),
}

/// What was explored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Report {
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

impl Report {
    /// Whether all reachable states were visited.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.visited == self.states
    }
}

/// A check that has failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// What is wrong.
    pub text: String,
    /// The shortest way there, as a script for `tests/data/scripts`. After a rollback it has only comments.
    pub script: String,
}

/// Explores a scope. Stops at the first finding.
///
/// # Panics
///
/// If the scope has a [problem](Scope::problem).
pub fn explore(scope: &Scope, limits: &Limits<'_>) -> Result<Report, Finding> {
    if let Some(terms) = scope.rollback {
        return rollback::search(scope, terms, limits);
    }
    let world = scope.begin().unwrap_or_else(|problem| panic!("{problem}"));
    match world.hosts.len() {
        1 => search::search::<1>(scope, world, limits),
        2 => search::search::<2>(scope, world, limits),
        3 => search::search::<3>(scope, world, limits),
        4 => search::search::<4>(scope, world, limits),
        _ => search::search::<5>(scope, world, limits),
    }
}

/// Runs a script and returns it with the output of its commands. The error says which command can't
/// be carried out.
pub fn run_script(text: &str) -> Result<String, String> {
    panics::attempt(|| script::run(text))
}
