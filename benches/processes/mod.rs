//! Real processes for benchmarks, with the harness of the tests.

use std::time::Duration;

use harness::{Cluster, deadline};
pub(crate) use raft_test_cluster::harness;

/// A cluster with the default settings, except for these lines of `[Cluster]`. No node runs yet.
/// As in the tests, the nodes ignore `RAFT_*` variables and log to a file.
pub(crate) fn cluster(nodes: u16, settings: &str) -> Cluster {
    // Unlike a test, a benchmark runs for as long as its arguments demand.
    deadline::start_with_timeout(Duration::MAX);
    let spares = 0;
    Cluster::with_settings(nodes, spares, settings)
}
