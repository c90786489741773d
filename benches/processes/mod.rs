//! Sets up clusters of real processes for benchmarks, using the test harness.

use std::time::Duration;

use harness::{Cluster, deadline};
pub(crate) use raft_test_cluster::harness;

/// Creates a cluster whose `[Cluster]` section has the extra lines in `settings`. No node is
/// started. As in the tests, the nodes ignore `RAFT_*` variables and log to a file.
pub(crate) fn new_cluster(node_count: u16, settings: &str) -> Cluster {
    // Disable the test deadline, since a benchmark's duration depends on its arguments.
    deadline::start_with_timeout(Duration::MAX);
    let spare_count = 0;
    Cluster::with_settings(node_count, spare_count, settings)
}
