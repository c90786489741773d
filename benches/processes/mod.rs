//! Real processes for benchmarks, with the harness of the tests.

#[expect(dead_code, unused_imports, reason = "the tests need more of it")]
#[path = "../../tests/processes/harness/mod.rs"]
pub(crate) mod harness;

use std::time::Duration;

use harness::{Cluster, deadline};

/// A cluster with the default settings, except for these lines of `[Cluster]`. No node runs yet.
/// As in the tests, the nodes ignore `RAFT_*` variables and log to a file.
pub(crate) fn cluster(nodes: u16, settings: &str) -> Cluster {
    // Unlike a test, a benchmark runs for as long as its arguments demand.
    deadline::start_with(Duration::MAX);
    let spares = 0;
    Cluster::with_settings(nodes, spares, settings)
}
