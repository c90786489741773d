//! The long run of `tools/compare`, at a small size.

use std::fs;
use std::process::Command;

use crate::bench::{assert_contains, run, tool};

/// Its verdict isn't asserted, since that depends on the speed of the machine.
#[test]
#[ignore = "needs python3"]
fn the_long_run_restarts_each_node_three_times_and_plots_what_it_has_measured() {
    let gate = tool("raft-gate");
    let directory = tempfile::tempdir().unwrap();
    let plot = directory.path().join("plot.svg");
    let mut command = Command::new("python3");
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/compare/long_run.py"));
    command.args(["--gib", "0.005", "--minutes", "0.1", "--no-limit"]);
    command.arg("--programs").arg(gate.parent().unwrap());
    command.arg("--directory").arg(directory.path());
    command.arg("--plot").arg(&plot);
    let output = run(&mut command).all();

    assert_contains(&output, &["failed requests", "start until ready"]);
    for node in 1..=3 {
        assert_eq!(output.matches(&format!("node {node} restarted")).count(), 3, "{output}");
    }
    // Requests and syncs, the memory of three nodes and the gate, and three disks.
    assert_eq!(fs::read_to_string(plot).unwrap().matches("<polyline").count(), 2 + 4 + 3);
}
