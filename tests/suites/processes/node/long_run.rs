//! Runs a scaled-down version of the soak test in `tools/checks/long_run.py`.

use std::fs;
use std::process::Command;

use raft_test_cluster::harness::{assert_contains, binary_path, number_after, repo_path, run};

/// The bounds that such a short run may miss: durations, and growth before it has levelled off.
const OPTIONAL_BOUNDS: [&str; 3] = ["longest wait", "start until", "its growth"];

#[test]
#[ignore = "needs python3"]
fn long_run_restarts_each_node_three_times_and_plots_results() {
    let gate_binary = binary_path("raft-gate");
    let directory = tempfile::tempdir().unwrap();
    let plot = directory.path().join("plot.svg");
    let mut command = Command::new("python3");
    command.arg(repo_path("tools/checks/long_run.py"));
    command.args(["--gib", "0.005", "--minutes", "0.1", "--no-limit"]);
    command.arg("--programs").arg(gate_binary.parent().unwrap());
    command.arg("--directory").arg(directory.path());
    command.arg("--plot").arg(&plot);
    let result = run(&mut command);
    let output = result.combined();

    assert_contains(&output, &["start until ready"]);
    assert_eq!(number_after(&output, "failed requests"), 0, "{output}");
    let missed_bounds: Vec<&str> = output.lines().filter(|line| line.ends_with("MISSED")).collect();
    for line in &missed_bounds {
        assert!(OPTIONAL_BOUNDS.iter().any(|bound| line.starts_with(bound)), "{output}");
    }
    assert_eq!(result.code, i32::from(!missed_bounds.is_empty()), "{output}");
    assert_eq!(result.stderr, "");
    for node in 1..=3 {
        assert_eq!(output.matches(&format!("node {node} restarted")).count(), 3, "{output}");
    }
    // The plot has lines for requests and syncs, the memory of three nodes and the gate, and three
    // disks.
    assert_eq!(fs::read_to_string(plot).unwrap().matches("<polyline").count(), 2 + 4 + 3);
}
